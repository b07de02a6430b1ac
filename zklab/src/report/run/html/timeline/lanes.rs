//! Draws one lane per node with its states over time, the quorum and the epochs below them, and
//! host stalls in the background.

use zklab_account::length_us;
use zklab_account::views::lanes::{NodeDisplayState, TimelineLane};
use zklab_base::time_text::{format_duration, format_exact_offset};

use super::super::canvas::{Canvas, bar};
use crate::report::analysis::timeline::{HostStall, RunTimeline};

/// Height of a lane, and distance from one lane to the next.
pub(super) const HEIGHT: f64 = 24.0;
pub(super) const LANE_SPACING: f64 = 29.0;
const WAIT_HEIGHT: f64 = 5.0;
/// Shorter stalls appear only in the stall plot.
const STALL_MIN_US: u64 = 20_000;

pub(super) fn lane(canvas: &mut Canvas, lane: &TimelineLane, y: f64) {
    canvas.draw_row_label(&lane.node, y + 16.0);
    canvas.in_zoomable_group(|chart, scale| {
        for span in &lane.spans {
            let times = (span.from_us, span.to_us);
            let title = format_args!(
                "{} {} for {}, from {} to {}",
                lane.node,
                span.state.as_str(),
                format_duration(span.to_us - span.from_us),
                format_exact_offset(span.from_us),
                format_exact_offset(span.to_us)
            );
            let class = format!("lane {}", span.state.as_str());
            bar(chart, scale, &class, times, (y, HEIGHT), title);
        }
    });

    for span in &lane.spans {
        let tone = match span.state {
            NodeDisplayState::Leader => "onleader",
            NodeDisplayState::Down => "ondown",
            _ => "onlane",
        };
        let text = (tone, span.state.as_str());
        canvas.draw_interval_label(text, (span.from_us, span.to_us), y + 16.0);
    }
}

/// Draws the waits of a server's clients along the lower edge of its lane.
pub(super) fn waits(canvas: &mut Canvas, timeline: &RunTimeline, lane: &TimelineLane, y: f64) {
    let waits = (timeline.waits.iter()).filter(|wait| wait.node.to_string() == lane.node);
    canvas.in_zoomable_group(|chart, scale| {
        for wait in waits {
            let client = if wait.client.is_empty() {
                "a client"
            } else {
                &wait.client
            };
            let title = format_args!(
                "{client} waited {}{} on {}, from {}",
                if wait.is_lower_bound { "at least " } else { "" },
                format_duration(wait.length_us()),
                lane.node,
                format_exact_offset(wait.from_us)
            );
            let place = (y + HEIGHT - WAIT_HEIGHT, WAIT_HEIGHT);
            bar(
                chart,
                scale,
                "lane wait",
                (wait.from_us, wait.to_us),
                place,
                title,
            );
        }
    });
}

/// Draws when a leader had a quorum, and the outages on top of that.
pub(super) fn quorum(canvas: &mut Canvas, timeline: &RunTimeline, y: f64) {
    let Some(first) = &timeline.account.first_leader else {
        return;
    };
    canvas.draw_row_label("quorum", y + 13.0);
    let whole = (first.at_us.max(timeline.begin_us), timeline.end_us);
    canvas.in_zoomable_group(|chart, scale| {
        bar(
            chart,
            scale,
            "lane quorum",
            whole,
            (y, 18.0),
            "a leader has a quorum",
        );
    });

    for outage in timeline.outages() {
        let span = (outage.start, outage.end);
        let text = format!("no quorum for {}", format_duration(length_us(&outage)));
        let title = format!("{text}, from {}", format_exact_offset(outage.start));
        canvas.in_zoomable_group(|chart, scale| {
            bar(chart, scale, "lane outage", span, (y, 18.0), title);
        });
        canvas.draw_interval_label(("onoutage", &text), span, y + 13.0);
    }
}

pub(super) fn epochs(canvas: &mut Canvas, timeline: &RunTimeline, y: f64) {
    if !timeline.epochs.is_empty() {
        canvas.draw_row_label("epoch", y + 13.0);
    }
    for (index, epoch) in timeline.epochs.iter().enumerate() {
        let next = timeline.epochs.get(index + 1);
        let span = (epoch.at_us, next.map_or(timeline.end_us, |next| next.at_us));
        let class = if index % 2 == 0 { "reign" } else { "reign odd" };
        let under = if epoch.leader.is_empty() {
            String::new()
        } else {
            format!(" led by {}", epoch.leader)
        };
        let title = format!(
            "epoch {}{under} from {}",
            epoch.epoch,
            format_exact_offset(epoch.at_us)
        );
        canvas.in_zoomable_group(|chart, scale| bar(chart, scale, class, span, (y, 18.0), title));
        let text = format!("{}{under}", epoch.epoch);
        canvas.draw_interval_label(("onpage", &text), span, y + 13.0);
    }
}

/// Draws long host stalls as gray bands across the whole timeline.
pub(super) fn stalls(canvas: &mut Canvas, stalls: &[HostStall], (top, end): (f64, f64)) {
    canvas.in_zoomable_group(|chart, scale| {
        for stall in stalls {
            let took = stall.to_us - stall.from_us;
            if took >= STALL_MIN_US {
                let title = format_args!("the host stalled for {}", format_duration(took));
                let span = (stall.from_us, stall.to_us);
                bar(chart, scale, "stalled", span, (top, end - top), title);
            }
        }
    });
}
