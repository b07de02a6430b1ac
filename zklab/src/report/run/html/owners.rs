//! Shows who owned the applications' ephemeral znodes and locks: as lanes of the timeline, and as a
//! table for each path.

use zklab_base::time_text::{format_duration, format_exact_offset, format_ms};
use zklab_net::traffic::count_noun;

use super::canvas::{Canvas, bar};
use crate::output::markup::Markup;
use crate::output::page::Table;
use crate::report::analysis::owners::OwnerHistory;
use crate::report::analysis::timeline::RunTimeline;
use crate::report::takeover::describe_outcome;

/// Maximum number of paths in the timeline, and in the tables.
const LANES_MAX: usize = 5;
const TABLES_MAX: usize = 20;
/// Maximum number of changes in one table, and in one lane.
const ROWS_MAX: usize = 100;
const BARS_MAX: usize = 2000;
/// Height of a path above its lane, and of both together.
const TITLE_HEIGHT: f64 = 20.0;
const LANE_SPACING: f64 = 48.0;
const BAR_HEIGHT: f64 = 24.0;

/// Returns the height of the lanes.
pub(super) fn lanes_height(histories: &[OwnerHistory]) -> f64 {
    histories.len().min(LANES_MAX) as f64 * LANE_SPACING
}

/// Draws one lane for each of the first paths.
pub(super) fn draw_lanes(canvas: &mut Canvas, histories: &[OwnerHistory], end_us: u64, top: f64) {
    for (index, history) in histories.iter().take(LANES_MAX).enumerate() {
        let y = top + index as f64 * LANE_SPACING + TITLE_HEIGHT;
        let skipped = history.changes.len().saturating_sub(BARS_MAX);
        let title = match skipped {
            0 => history.path.clone(),
            _ => format!("{} (the last {BARS_MAX} changes)", history.path),
        };
        canvas.heading(&title, y - 5.0);
        canvas.draw_row_label("owner", y + 16.0);

        for (span, change) in history.spans(end_us).skip(skipped) {
            let (class, tone, label) = match &change.owner {
                Some(owner) if owner.has_exited => {
                    ("fault", "ongap", format!("{} has exited", owner.name()))
                }
                Some(owner) => ("lane leader", "onleader", owner.name()),
                None => ("fault", "ongap", "no owner".to_owned()),
            };
            let title = format!(
                "{} at {}, for {}",
                change.describe(),
                format_exact_offset(span.start),
                format_duration(span.end - span.start)
            );

            let times = (span.start, span.end);
            canvas.in_zoomable_group(|chart, scale| {
                bar(chart, scale, class, times, (y, BAR_HEIGHT), title);
            });
            canvas.draw_interval_label((tone, &label), times, y + 16.0);
        }
    }
}

/// Writes the section, unless no owner was recorded.
pub(super) fn section(page: &mut Markup, histories: &[OwnerHistory], timeline: &RunTimeline) {
    if histories.is_empty() {
        return;
    }

    page.open("section", &[("id", &"owners")]);
    page.element("h2", &[], "Owners of ephemeral znodes and locks");
    let meaning = "The lab sees who owns a znode, not who acts as the leader: only your own check \
                   finds a split brain. A gap is a time without an owner, or with one whose \
                   application has exited. A paused or isolated owner stays the owner until its \
                   session ends, so a takeover counts from the fault instead.";
    page.element("p", &[("class", &"meaning")], meaning);

    for history in histories.iter().take(TABLES_MAX) {
        if history.is_prominent {
            page.open("details", &[("open", &"")]);
        } else {
            page.open("details", &[]);
        }
        page.element("summary", &[], summarize(history));
        write_takeovers(page, history);
        write_changes(page, history, timeline);
        page.close("details");
    }

    if let more @ 1.. = histories.len().saturating_sub(TABLES_MAX) {
        let text = format!("events.ndjson has {}.", count_noun(more, "more path"));
        page.element("p", &[("class", &"note")], text);
    }
    page.close("section");
}

fn summarize(history: &OwnerHistory) -> String {
    let (path, gaps) = (&history.path, count_noun(history.gaps.len(), "gap"));
    let gaps = match history.gaps.iter().map(|gap| gap.end - gap.start).max() {
        Some(us) => format!("{gaps}, the longest {}", format_duration(us)),
        None => "no gap".to_owned(),
    };
    match history.takeovers.iter().max_by_key(|one| one.observed_us) {
        Some(longest) => format!("{path}: {}; {gaps}", describe_outcome(longest)),
        None => format!("{path}: {gaps}"),
    }
}

fn write_takeovers(page: &mut Markup, history: &OwnerHistory) {
    if history.takeovers.is_empty() {
        return;
    }
    let columns = ["time", "fault", "owner", "session ended after", "takeover"];
    let mut table = Table::begin(page, "cards", columns);
    for record in &history.takeovers {
        table
            .row("")
            .cell("number", format_exact_offset(record.fault.t_us));
        table
            .cell("", &record.fault.text)
            .cell("", record.victim.name());
        table.cell(
            "number",
            record.session_ended_ms.map(format_ms).unwrap_or_default(),
        );
        table.cell("", describe_outcome(record));
    }
    table.end();
}

fn write_changes(page: &mut Markup, history: &OwnerHistory, timeline: &RunTimeline) {
    let skipped = history.changes.len().saturating_sub(ROWS_MAX);
    if skipped > 0 {
        let text = format!("The last {ROWS_MAX} of {} changes:", history.changes.len());
        page.element("p", &[("class", &"note")], text);
    }

    let columns = [
        "",
        "time",
        "UTC",
        "change",
        "for",
        "active faults",
        "ZooKeeper's elections",
    ];
    let mut table = Table::begin(page, "cards", columns);
    for (span, change) in history.spans(timeline.end_us).skip(skipped) {
        let (class, word) = match change.live_owner() {
            Some(_) => ("mark ok", "owned"),
            None => ("mark fail", "gap"),
        };
        table.row("").cell(class, word);
        table.cell("number", format_exact_offset(span.start));
        table.cell("number", &change.at).cell("", change.describe());
        table.cell("number", format_duration(span.end - span.start));

        let faults = timeline
            .active_faults(span.start)
            .map(|fault| fault.short_name());
        table.cell("", Vec::from_iter(faults).join(", "));
        let epochs = timeline
            .epochs
            .iter()
            .filter(|epoch| span.contains(&epoch.at_us));
        let epochs =
            epochs.map(|epoch| format!("{} at {}", epoch.leader, format_exact_offset(epoch.at_us)));
        table.cell("", Vec::from_iter(epochs).join(", "));
    }
    table.end();
}
