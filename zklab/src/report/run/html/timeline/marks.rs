//! Draws the markers that cross all lanes: elections, each with a number that links to its diagram,
//! and the operations that prove the violation.

use zklab_account::views::elections::{Election, ElectionOutcome};
use zklab_base::time_text::format_exact_offset;

use super::super::canvas::{Canvas, bar};
use crate::output::markup::format_coordinate;
use crate::report::analysis::witness::WitnessEntry;

/// Draws a line across all lanes for each election that produced a leader.
pub(super) fn elections(canvas: &mut Canvas, elections: &[Election], (top, y): (f64, f64)) {
    if elections.is_empty() {
        return;
    }

    canvas.draw_row_label("elections", y + 10.0);
    let scale = &canvas.scale;
    let won = elections.iter().filter_map(|election| match &election.end {
        ElectionOutcome::Won { leader, epoch, .. } => Some((election, leader, epoch)),
        ElectionOutcome::Joined | ElectionOutcome::Lost => None,
    });
    for (index, (election, leader, epoch)) in won.enumerate() {
        let number = election.label();
        let title = format!(
            "election {number} at {}: {leader} leads epoch {epoch}; click for details",
            format_exact_offset(election.from_us)
        );

        let target = format!("#election-{}", index + 1);
        let chart = &mut canvas.chart;
        chart.open("a", &[("href", &target), ("class", &"election won")]);
        let transform = format!(
            "translate({},0)",
            format_coordinate(scale.x(election.from_us))
        );
        let at = scale.format_offset_ms(election.from_us);
        chart.open("g", &[("data-g", &at), ("transform", &transform)]);

        chart.self_closing(
            "line",
            &[
                ("x1", &0),
                ("x2", &0),
                ("y1", &format_coordinate(top - 2.0)),
                ("y2", &format_coordinate(y)),
            ],
        );
        chart.shape_with_tooltip(
            "circle",
            &[("cx", &0), ("cy", &format_coordinate(y + 6.0)), ("r", &8)],
            title,
        );
        chart.element(
            "text",
            &[("x", &0), ("y", &format_coordinate(y + 9.6))],
            number,
        );
        chart.close("g").close("a");
    }
}

/// Draws the operations that prove the violation. The last one is highlighted as the offender.
pub(super) fn draw_witness_ops(canvas: &mut Canvas, proofs: &[WitnessEntry], height: f64) {
    for (index, proof) in proofs.iter().enumerate() {
        let Some(from_us) = proof.from_us else {
            continue;
        };

        let span = (from_us, proof.to_us.unwrap_or(from_us));
        let last = index + 1 == proofs.len();
        let class = if last { "proof offending" } else { "proof" };
        canvas.chart.open("g", &[("class", &class)]);
        canvas.in_zoomable_group(|chart, scale| {
            bar(chart, scale, "", span, (22.0, height - 24.0), proof.line());
        });

        // Stagger the labels, so that those of nearby operations do not overlap.
        let y = 31.0 + (index % 3) as f64 * 11.0;
        let scale = &canvas.scale;
        canvas.chart.element(
            "text",
            &[
                ("x", &format_coordinate(scale.x(from_us) + 3.0)),
                ("y", &format_coordinate(y)),
                ("data-t", &scale.format_offset_ms(from_us)),
                ("data-u", &scale.format_offset_ms(u64::MAX)),
                ("data-w", &0),
            ],
            &proof.name,
        );
        canvas.chart.close("g");
    }
}
