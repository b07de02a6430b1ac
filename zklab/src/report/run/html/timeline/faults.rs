//! Draws faults: a labeled bar above the lanes, and a band across the lanes of the affected nodes.

use zklab_account::views::fault_spans::FaultSpan;
use zklab_base::event::FaultKind;
use zklab_base::time_text::format_exact_offset;

use super::super::canvas::{Canvas, TimeScale, bar, text_width};
use super::lanes;
use crate::report::analysis::timeline::RunTimeline;

const ROW_SPACING: f64 = 18.0;
const HEIGHT: f64 = 14.0;
const ROWS_MAX: usize = 16;

/// Assignment of faults to rows, so that neither bars nor labels overlap.
pub(super) struct FaultRows {
    row_of_fault: Vec<usize>,
    top: f64,
}

/// Returns true if the fault's label fits inside its bar.
fn label_fits_in_bar(fault: &FaultSpan, scale: &TimeScale) -> bool {
    scale.width((fault.from_us, fault.to_us)) >= text_width(&fault.short_name())
}

/// Returns the interval of a fault's label: its bar, or the space after the bar if the label is wider.
/// A label that would cross the right edge precedes the bar instead, as far as there is space.
fn label_span(fault: &FaultSpan, scale: &TimeScale) -> (u64, u64) {
    let width = text_width(&fault.short_name()) + 4.0;
    if label_fits_in_bar(fault, scale) {
        (fault.from_us, fault.to_us)
    } else if scale.x(fault.to_us) + width <= scale.x(u64::MAX) {
        (fault.to_us, scale.time_beside_us(fault.to_us, width))
    } else {
        let end_us = fault.from_us.max(scale.time_beside_us(0, width));
        (scale.time_beside_us(end_us, -width), end_us)
    }
}

impl FaultRows {
    pub(super) fn of(faults: &[FaultSpan], scale: &TimeScale, top: f64) -> Self {
        let mut ends: Vec<f64> = Vec::new();
        let rows = faults.iter().map(|fault| {
            let (label_from_us, label_to_us) = label_span(fault, scale);
            let begin = scale.x(fault.from_us.min(label_from_us));
            let end = scale.x(label_to_us).max(begin + 1.5);
            let free = ends.iter().position(|end| *end <= begin);
            let row = free.unwrap_or(ends.len()).min(ROWS_MAX - 1);
            if row == ends.len() {
                ends.push(end);
            } else {
                ends[row] = end.max(ends[row]);
            }
            row
        });
        let rows = rows.collect();
        Self {
            row_of_fault: rows,
            top,
        }
    }

    /// Returns the y coordinate at which the lanes start.
    pub(super) fn end(&self) -> f64 {
        let rows = self.row_of_fault.iter().max().map_or(0, |row| row + 1);
        self.top + rows as f64 * ROW_SPACING + if rows > 0 { 8.0 } else { 0.0 }
    }

    pub(super) fn draw(&self, canvas: &mut Canvas, timeline: &RunTimeline, lanes_y: f64) {
        if !timeline.faults.is_empty() {
            canvas.draw_row_label("faults", self.top + 11.0);
        }
        for (fault, row) in timeline.faults.iter().zip(&self.row_of_fault) {
            let y = self.top + *row as f64 * ROW_SPACING;
            draw_fault(canvas, fault, y, timeline, lanes_y);
            // Faults in the last row may overlap, so they get only a tooltip.
            if row + 1 == ROWS_MAX {
                continue;
            }
            let times = label_span(fault, &canvas.scale);
            canvas.draw_interval_label(("onpage", &fault.short_name()), times, y + 11.0);
        }
    }
}

fn draw_fault(
    canvas: &mut Canvas,
    fault: &FaultSpan,
    y: f64,
    timeline: &RunTimeline,
    lanes_y: f64,
) {
    let until = if fault.is_active {
        "to the end".to_owned()
    } else {
        format!("to {}", format_exact_offset(fault.to_us))
    };
    let title = format!(
        "{}: from {} {until}{}{}",
        fault.name(),
        format_exact_offset(fault.from_us),
        listed("; nodes ", &fault.nodes),
        listed("; links ", &fault.links),
    );

    let span = (fault.from_us, fault.to_us);
    canvas.in_zoomable_group(|chart, scale| {
        bar(chart, scale, "fault", span, (y, HEIGHT), &title);

        // The lane of a killed or paused node already shows the fault.
        if matches!(fault.what, FaultKind::Kill | FaultKind::Pause) {
            return;
        }
        for (index, lane) in timeline.lanes.iter().enumerate() {
            if fault.affects(&lane.node) {
                let top = lanes_y + index as f64 * lanes::LANE_SPACING - 2.0;
                let extent = (top, lanes::HEIGHT + 4.0);
                bar(chart, scale, "struck", span, extent, &title);
            }
        }
    });
}

fn listed(prefix: &str, names: &[String]) -> String {
    if names.is_empty() {
        String::new()
    } else {
        format!("{prefix}{}", names.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::analysis::test_events::test_fault_span;

    #[test]
    fn wide_label_reserves_space_after_its_bar() {
        let scale = &TimeScale::shortened(1_000_000, Vec::new());
        let fault = |text: &str, from_us, to_us| FaultSpan {
            text: text.to_owned(),
            from_us,
            to_us,
            ..test_fault_span()
        };
        let (long, short) = (
            fault("pause n1", 0, 400_000),
            fault("pause n2", 400_000, 440_000),
        );
        assert!(label_fits_in_bar(&long, scale) && !label_fits_in_bar(&short, scale));
        // The short fault's label follows its bar, so a fault that starts there needs another row.
        let next = fault("pause n3", 450_000, 900_000);
        let late = fault("pause n1", 560_000, 900_000);
        let packed = FaultRows::of(&[long, short, next, late], scale, 0.0);
        assert_eq!(packed.row_of_fault, [0, 0, 1, 0]);
    }

    #[test]
    fn label_has_its_width_wherever_the_fault_is() {
        let scale = &TimeScale::shortened(1_000_000, Vec::new());
        for from_us in (0..1_000_000).step_by(1_000) {
            let fault = FaultSpan {
                text: "isolate leader (n3)".to_owned(),
                from_us,
                to_us: from_us + 1_000,
                ..test_fault_span()
            };
            let width = scale.width(label_span(&fault, scale));
            assert!(width >= text_width(&fault.short_name()), "{from_us}");
        }
    }
}
