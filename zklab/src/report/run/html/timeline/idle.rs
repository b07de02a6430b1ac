//! Shortens the time in which nothing happened in a lab that was used by hand, and marks it.

use zklab_base::event::LabEventKind;
use zklab_base::time_text::format_exact_offset;
use zklab_scenario::artifacts::read::RunData;

use super::super::canvas::{Canvas, IDLE_DRAWN_US, bar};
use crate::report::analysis::timeline::RunTimeline;

const SECOND_US: u64 = 1_000_000;
/// Minimum time that stays to scale before and after each activity.
const MARGIN_US: u64 = 250_000;
/// Height of the row with the durations.
pub(super) const ROW_HEIGHT: f64 = 20.0;
/// Returns true for the events that recur in a lab that is left alone.
fn is_recurring(kind: &LabEventKind) -> bool {
    matches!(
        kind,
        LabEventKind::HostStall { .. }
            | LabEventKind::WireMessage(_)
            | LabEventKind::ElectionVote { .. }
            | LabEventKind::FaultFlipped { .. }
    )
}

/// Returns the intervals without events, workload, outages or catch-ups.
pub(super) fn intervals(run_dir: &RunData, timeline: &RunTimeline) -> Vec<(u64, u64)> {
    let end_us = timeline.end_us;
    let events = run_dir.events.iter();
    let events = events.filter(|event| !is_recurring(&event.kind));
    let mut busy = Vec::from_iter(events.map(|event| event.t_us.min(end_us)));
    for (second, ops) in (0..).zip(run_dir.load.buckets(SECOND_US, run_dir.load.end_us())) {
        if ops.ok + ops.refused + ops.unknown > 0 {
            busy.extend([second * SECOND_US, (second + 1) * SECOND_US]);
        }
    }
    busy.retain(|us| *us >= timeline.begin_us);
    busy.extend([0, end_us]);
    busy.sort_unstable();

    let catch_ups = timeline.account.catch_ups();
    let catch_ups = catch_ups.map(|catch_up| catch_up.from_us..catch_up.to_us.unwrap_or(end_us));
    let mut to_scale = Vec::from_iter(timeline.outages().chain(catch_ups));
    to_scale.retain(|period| period.start >= timeline.begin_us);
    let is_idle = |&(from_us, to_us): &(u64, u64)| {
        to_us >= from_us + 2 * IDLE_DRAWN_US
            && !to_scale
                .iter()
                .any(|period| period.start < to_us && period.end > from_us)
    };

    // An interval ends at a whole second, at which the axis resumes with a label.
    let gaps = busy.windows(2).map(|pair| {
        let to_us = pair[1].saturating_sub(MARGIN_US);
        (pair[0] + MARGIN_US, to_us - to_us % SECOND_US)
    });
    gaps.filter(is_idle).collect()
}

/// Draws a band down to `bottom` for each shortened interval, with its real duration at `y`.
/// The events before `begin_us` are unknown.
pub(super) fn draw(canvas: &mut Canvas, begin_us: u64, y: f64, bottom: f64) {
    let intervals = canvas.scale.idle.clone();
    if !intervals.is_empty() {
        canvas.draw_row_label("shortened", y + 11.0);
    }
    for span in intervals {
        let length = match (span.1 - span.0 + SECOND_US / 2) / SECOND_US {
            seconds @ ..120 => format!("{seconds} s"),
            seconds => format!("{} min", (seconds + 30) / 60),
        };
        let [from, to] = [span.0, span.1].map(format_exact_offset);
        canvas.in_zoomable_group(|chart, scale| {
            let what = if span.1 <= begin_us {
                "not drawn"
            } else {
                "no event"
            };
            let title = format!("{what} for {length}, from {from} to {to}; not to scale");
            bar(chart, scale, "idle", span, (y, 15.0), title);
            bar(chart, scale, "idle across", span, (y, bottom - y), "");
        });
        canvas.draw_interval_label(("onpage", &length), span, y + 11.0);
    }
}
