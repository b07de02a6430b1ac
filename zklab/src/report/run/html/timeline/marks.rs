//! Draws the markers that cross all lanes: elections, each with a number that links to its diagram,
//! and the operations that prove the violation.

use super::super::canvas::{Canvas, bar};
use super::super::format_time;
use crate::analysis::elections::{Election, ElectionOutcome};
use crate::analysis::witness::WitnessEntry;
use crate::report::markup::px;

/// Draws a line across all lanes for each election.
pub(super) fn elections(canvas: &mut Canvas, elections: &[Election], (top, y): (f64, f64)) {
    if elections.is_empty() {
        return;
    }
    canvas.name("elections", y + 10.0);
    let scale = canvas.scale;
    for (index, election) in elections.iter().enumerate() {
        let number = index + 1;
        let (outcome, class) = match &election.end {
            ElectionOutcome::Won { leader, epoch, .. } => {
                (format!("{leader} leads epoch {epoch}"), "won")
            }
            ElectionOutcome::Joined => ("a node rejoined the existing leader".to_owned(), "joined"),
            ElectionOutcome::Lost => ("no leader was elected".to_owned(), "lost"),
        };
        let title = format!(
            "election {number} at {}: {outcome}; click to see its messages",
            format_time(election.from_us)
        );
        let target = format!("#election-{number}");
        let class = format!("election {class}");
        let chart = &mut canvas.chart;
        chart.open("a", &[("href", &target), ("class", &class)]);
        let transform = format!("translate({},0)", px(scale.x(election.from_us)));
        let at = scale.ms(election.from_us);
        chart.open("g", &[("data-g", &at), ("transform", &transform)]);
        chart.empty(
            "line",
            &[
                ("x1", &0),
                ("x2", &0),
                ("y1", &px(top - 2.0)),
                ("y2", &px(y)),
            ],
        );
        chart.titled(
            "circle",
            &[("cx", &0), ("cy", &px(y + 6.0)), ("r", &8)],
            title,
        );
        chart.element("text", &[("x", &0), ("y", &px(y + 9.6))], number);
        chart.close("g").close("a");
    }
}

/// Draws the operations that prove the violation. The last one is highlighted as the offender.
pub(super) fn proofs(canvas: &mut Canvas, proofs: &[WitnessEntry], height: f64) {
    for (index, proof) in proofs.iter().enumerate() {
        let Some(from_us) = proof.from_us else {
            continue;
        };
        let span = (from_us, proof.to_us.unwrap_or(from_us));
        let last = index + 1 == proofs.len();
        let class = if last { "proof offending" } else { "proof" };
        canvas.chart.open("g", &[("class", &class)]);
        canvas.zoomed(|chart, scale| {
            bar(chart, scale, "", span, (22.0, height - 24.0), proof.line());
        });
        // Stagger the labels, so that those of nearby operations do not overlap.
        let y = 31.0 + (index % 3) as f64 * 11.0;
        let scale = canvas.scale;
        canvas.chart.element(
            "text",
            &[
                ("x", &px(scale.x(from_us) + 3.0)),
                ("y", &px(y)),
                ("data-t", &scale.ms(from_us)),
                ("data-u", &scale.ms(u64::MAX)),
                ("data-w", &0),
            ],
            &proof.name,
        );
        canvas.chart.close("g");
    }
}
