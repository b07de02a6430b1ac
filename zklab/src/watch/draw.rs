//! Renders the live view: one scrolling lane per node, the active faults, two plots on the same
//! time axis, the last election, the end of the timeline or of the events, and the keys. Every
//! state has its own glyph, so the view also works without color.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};
use zklab_account::LineKind;
use zklab_account::views::fault_spans::FaultSpan;
use zklab_account::views::lanes::NodeDisplayState;
use zklab_base::event::{FaultKind, LabEventKind};
use zklab_base::time_text::{format_exact_offset, format_ms, format_offset};
use zklab_ensemble::cluster::status::{NodeStatus, Status};

use super::color::{BLUE, CYAN, GRAY, GREEN, MAGENTA, ORANGE, RED};
use super::model::{NodeLane, ViewModel};
use crate::lab::events;

/// Column at which the lanes and plots start. Labels are to its left.
const LABEL_WIDTH: u16 = 34;
/// Minimum terminal size: columns and rows.
const MIN_SIZE: (u16, u16) = (60, 16);
/// Height of a plot in rows.
const PLOT_ROWS: u16 = 3;
/// Number of rows used by everything except the lanes and the events.
const FIXED_ROWS: u16 = 12;

/// Text writer that clips at the edges of its area.
struct Painter<'b> {
    buffer: &'b mut Buffer,
    area: Rect,
}

impl Painter<'_> {
    /// Writes `text` at column `x` and row `y` of the area. Returns the column after the text.
    fn write_text(&mut self, x: u16, y: u16, text: &str, style: Style) -> u16 {
        if y >= self.area.height || x >= self.area.width {
            return x;
        }
        let available = usize::from(self.area.width - x);
        let (end, _) =
            self.buffer
                .set_stringn(self.area.x + x, self.area.y + y, text, available, style);
        end - self.area.x
    }
}

fn plain() -> Style {
    Style::default()
}

fn dim() -> Style {
    plain().fg(GRAY)
}

fn bold() -> Style {
    plain().add_modifier(Modifier::BOLD)
}

/// Draws the whole view.
pub(super) fn draw_screen(screen: &ViewModel, area: Rect, buffer: &mut Buffer) {
    let mut pen = Painter { buffer, area };
    if area.width < MIN_SIZE.0 || area.height < MIN_SIZE.1 {
        let text = format!(
            "the terminal is too small: at least {} × {}",
            MIN_SIZE.0, MIN_SIZE.1
        );
        pen.write_text(0, 0, &text, plain());
        pen.write_text(0, 1, "q quits", dim());
        return;
    }

    header(&mut pen, screen);
    let lanes_max = usize::from(area.height - FIXED_ROWS)
        .saturating_sub(2)
        .max(1);
    let shown = screen.lanes.len().min(lanes_max);
    // Scroll so that the selected lane is visible.
    let first = screen
        .selected
        .map_or(0, |index| (index + 1).saturating_sub(shown));
    let mut y = 2;
    for (index, lane) in screen.lanes.iter().enumerate().skip(first).take(shown) {
        draw_lane(&mut pen, screen, lane, Some(index) == screen.selected, y);
        y += 1;
    }

    let hidden = screen.lanes.len() - shown;
    // The faults take precedence over the events.
    let rows = area.height.saturating_sub(y + 2 * PLOT_ROWS + 2);
    let y = active_faults(&mut pen, screen, hidden, y, rows);
    draw_write_rates(&mut pen, screen, y + 1);
    latencies(&mut pen, screen, y + 1 + PLOT_ROWS);

    let top = y + 1 + 2 * PLOT_ROWS;
    let bottom = area.height - 2;
    // The last election gets up to half of the remaining rows.
    let middle = top + bottom.saturating_sub(top) / 2;
    let top = screen.last_election().map_or(top, |(t_us, record)| {
        draw_paragraph(&mut pen, *t_us, &record.lines(), top, middle)
    });
    match screen.shows_events {
        true => recent_events(&mut pen, screen, top, bottom),
        false => timeline(&mut pen, screen, top, bottom),
    }
    footer(&mut pen, screen, bottom);
    if screen.help {
        help(&mut pen);
    }
}

fn header(pen: &mut Painter<'_>, screen: &ViewModel) {
    let reversed = bold().add_modifier(Modifier::REVERSED);
    let mut x = pen.write_text(0, 0, " zklab watch ", reversed);
    x = pen.write_text(x + 1, 0, screen.lab(), bold());
    let Some(status) = &screen.status else {
        pen.write_text(x + 2, 0, "querying the nodes …", dim());
        return;
    };

    let about = format!(
        "{} · net {} · up {}",
        status.server,
        status.net,
        crate::output::format_uptime(status.up_ms)
    );
    let (text, style) = match quorum_status_text(screen, status) {
        Ok(text) => (text, plain().fg(GREEN)),
        Err(text) => (text, bold().fg(RED)),
    };
    let text = format!(" {text} ");
    let length = |text: &str| u16::try_from(text.chars().count()).unwrap_or(u16::MAX);
    let right_x = pen.area.width.saturating_sub(length(&text));

    // Show the longest variant that fits; truncated text would be useless.
    for about in [about, status.server.clone()] {
        if (x + 2).saturating_add(length(&about)) <= right_x {
            pen.write_text(x + 2, 0, &about, plain());
            break;
        }
    }
    pen.write_text(right_x, 0, &text, style);
    draw_time_axis(pen, screen);
}

/// Returns the quorum status (`Ok`), or why writes are unavailable (`Err`). Writes can also be
/// blocked with a quorum, for example by a slow disk.
fn quorum_status_text(screen: &ViewModel, status: &Status) -> Result<String, String> {
    let voters = format!("{}/{}", status.have, status.voters);
    match (status.leader, status.epoch) {
        (None, _) => Err("no quorum: no leader".to_owned()),
        _ if !status.quorum => Err(format!("no quorum  {voters} voters")),
        _ if screen.is_write_blocked() => Err(format!("quorum {voters}, but writes blocked")),
        (Some(leader), None) => Ok(format!("quorum {voters}  leader {leader}")),
        (Some(leader), Some(epoch)) => {
            Ok(format!("quorum {voters}  leader {leader}  epoch {epoch}"))
        }
    }
}

/// Draws the time axis, in seconds before now.
fn draw_time_axis(pen: &mut Painter<'_>, screen: &ViewModel) {
    let width = pen.area.width - LABEL_WIDTH;
    let mut back = 12;
    while back < width {
        let us = u64::from(back) * screen.column_us();
        let text = format!("-{} s", us as f64 / 1e6);
        pen.write_text(pen.area.width - back, 1, &text, dim());
        back += 12;
    }
    if screen.view_frozen_at_us.is_some() {
        let style = bold().fg(ORANGE).add_modifier(Modifier::REVERSED);
        pen.write_text(0, 1, " FROZEN ", style);
        pen.write_text(9, 1, "space resumes", dim());
    }
}

/// Returns the glyph and style of a node state.
fn glyph(state: Option<NodeDisplayState>) -> (&'static str, Style) {
    let style = plain();
    match state {
        Some(NodeDisplayState::Leader) => ("█", style.fg(GREEN)),
        Some(NodeDisplayState::Follower) => ("▆", style.fg(BLUE)),
        Some(NodeDisplayState::Observer) => ("▃", style.fg(CYAN)),
        Some(NodeDisplayState::Looking) => ("?", bold().fg(ORANGE)),
        Some(NodeDisplayState::Joining) => ("~", style.fg(ORANGE)),
        Some(NodeDisplayState::Paused) => ("=", bold().fg(MAGENTA)),
        Some(NodeDisplayState::Down) => ("x", style.fg(GRAY)),
        None => (" ", style),
    }
}

/// Returns the time interval that a column covers.
fn column_time_range(screen: &ViewModel, column: u16, columns: u16) -> Option<(u64, u64)> {
    let width = screen.column_us();
    // Columns are aligned to fixed times, so that their contents do not flicker while scrolling.
    let edge = screen.right_edge_us() / width + 1;
    let back = u64::from(columns - column);
    let begin = edge.checked_sub(back)? * width;
    Some((begin, begin + width))
}

/// Draws a node's last zxid, and its vote during an election, a mark if it is stale, or its lag.
fn draw_position(pen: &mut Painter<'_>, lane: &NodeLane, y: u16) {
    if let Some(zxid) = lane.zxid {
        pen.write_text(14, y, &zxid.to_string(), dim());
    }
    let lag = lane.status.as_ref().and_then(|status| status.lag);
    let (text, color) = match (&lane.vote, lag) {
        (Some(vote), _) if lane.current_state() == Some(NodeDisplayState::Looking) => {
            (format!("for {vote}"), ORANGE)
        }
        _ if lane.status.as_ref().is_some_and(NodeStatus::is_stale) => ("stale".to_owned(), RED),
        (_, Some(lag @ 1..)) => (format!("-{lag}"), RED),
        _ => return,
    };
    pen.write_text(26, y, &format!("{text:>7}"), plain().fg(color));
}

fn draw_lane(pen: &mut Painter<'_>, screen: &ViewModel, lane: &NodeLane, selected: bool, y: u16) {
    let now = lane.current_state();
    let mark = if selected { "▶" } else { " " };
    let style = if selected {
        bold().add_modifier(Modifier::REVERSED)
    } else {
        bold()
    };
    pen.write_text(0, y, mark, bold());
    pen.write_text(1, y, &lane.node, style);
    let label = now.map_or("", NodeDisplayState::as_str);
    pen.write_text(5, y, label, glyph(now).1);
    draw_position(pen, lane, y);

    let columns = pen.area.width - LABEL_WIDTH;
    let faults: Vec<&FaultSpan> = screen
        .faults
        .all()
        .iter()
        .filter(|fault| {
            fault.affects(&lane.node) && !matches!(fault.what, FaultKind::Kill | FaultKind::Pause)
        })
        .collect();
    for column in 0..columns {
        let Some((from, to)) = column_time_range(screen, column, columns) else {
            continue;
        };
        let (letter, mut style) = glyph(lane.display_state_between(from, to));
        if faults
            .iter()
            .any(|fault| fault.from_us < to && from < fault.to_us)
        {
            // The glyph shows the node's state; red marks an active fault.
            style = style.fg(RED);
        }
        pen.write_text(LABEL_WIDTH + column, y, letter, style);
    }
}

/// Lists the active faults on up to `rows` rows from `top`, and returns the last row that it used.
fn active_faults(
    pen: &mut Painter<'_>,
    screen: &ViewModel,
    hidden: usize,
    top: u16,
    rows: u16,
) -> u16 {
    let active = Vec::from_iter(screen.faults.active().map(FaultSpan::short_name));
    let (mut text, style) = match active[..] {
        [] => ("none".to_owned(), dim()),
        _ => (active.join(" · "), plain().fg(RED)),
    };
    if hidden > 0 {
        text += &format!("  ({hidden} more nodes)");
    }

    let x = pen.write_text(1, top, "active faults:", dim()) + 1;
    let mut lines = textwrap::wrap(&text, usize::from(pen.area.width - x));
    if lines.len() > usize::from(rows) {
        lines.truncate(usize::from(rows.saturating_sub(1)));
        lines.push(format!("… `zklab status` lists all {}", active.len()).into());
    }

    let mut last = top;
    for (y, line) in (top..).zip(lines) {
        pen.write_text(x, y, &line, style);
        last = y;
    }
    last
}

const BARS: [&str; 9] = [" ", "▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"];

/// Draws one bar of a plot that is [`PLOT_ROWS`] high. `share` is its height, from 0 to 1.
fn bar(pen: &mut Painter<'_>, x: u16, y: u16, share: f64, style: Style) {
    let eighths = (share.clamp(0.0, 1.0) * f64::from(PLOT_ROWS) * 8.0).round() as usize;
    for row in 0..PLOT_ROWS {
        let here = eighths.saturating_sub(usize::from(row) * 8).min(8);
        pen.write_text(x, y + PLOT_ROWS - 1 - row, BARS[here], style);
    }
}

/// Draws a plot's name, current value and maximum.
fn draw_plot_title(pen: &mut Painter<'_>, y: u16, name: &str, now: &str, max: &str) {
    pen.write_text(1, y, name, bold());
    pen.write_text(1, y + 1, now, plain());
    pen.write_text(1, y + 2, max, dim());
}

fn draw_write_rates(pen: &mut Painter<'_>, screen: &ViewModel, y: u16) {
    let columns = pen.area.width - LABEL_WIDTH;
    // Average over 1 s around the column, because samples are not aligned with columns.
    let rate_at = |from: u64, to: u64| {
        let from = from.saturating_sub(500_000);
        let to = to + 500_000;
        let near = screen.write_rate_samples.iter().rev();
        let near = near
            .skip_while(|sample| sample.from_us >= to)
            .take_while(|sample| sample.to_us > from);
        let (time, writes) = near.fold((0.0, 0.0), |(time, writes), sample| {
            let length = (sample.to_us.min(to) - sample.from_us.max(from)) as f64;
            (time + length, writes + sample.per_second * length)
        });
        (time > 0.0).then(|| writes / time)
    };
    let values: Vec<Option<f64>> = (0..columns)
        .map(|column| {
            column_time_range(screen, column, columns).and_then(|(from, to)| rate_at(from, to))
        })
        .collect();

    let most = values.iter().flatten().copied().fold(1.0, f64::max);
    let now = values.iter().rev().flatten().next();
    let now = now.map_or("–".to_owned(), |rate| format!("{rate:.0} now"));
    draw_plot_title(pen, y, "writes/s", &now, &format!("{most:.0} max"));
    for (column, value) in (0..columns).zip(&values) {
        if let Some(rate) = value {
            bar(pen, LABEL_WIDTH + column, y, rate / most, plain().fg(CYAN));
        }
    }
}

/// Plots the latency of the probe's writes. A write that is still pending is a red column.
fn latencies(pen: &mut Painter<'_>, screen: &ViewModel, y: u16) {
    let columns = pen.area.width - LABEL_WIDTH;
    let latency_at = |from: u64, to: u64| {
        let begin = screen.probe_samples.partition_point(|(at, _)| *at < from);
        let probes = screen.probe_samples.range(begin..);
        let mut here = probes.take_while(|(at, _)| *at < to).map(|(_, took)| *took);
        let first = here.next()?;
        // A response replaces the pending samples before it, and its latency covers that wait.
        Some(here.fold(first, |worst, took| {
            took.map(|took| took.max(worst.unwrap_or(0)))
        }))
    };
    let values: Vec<Option<Option<u64>>> = (0..columns)
        .map(|column| {
            column_time_range(screen, column, columns).and_then(|(from, to)| latency_at(from, to))
        })
        .collect();

    let most = values
        .iter()
        .flatten()
        .flatten()
        .max()
        .copied()
        .unwrap_or(0);
    let now = match values.iter().rev().flatten().next() {
        None => "–".to_owned(),
        Some(None) => "NO REPLY".to_owned(),
        Some(Some(us)) => format!("{} now", format_ms(*us as f64 / 1e3)),
    };
    let most_text = format!("{} max", format_ms(most as f64 / 1e3));
    draw_plot_title(pen, y, "write latency", &now, &most_text);

    for (column, value) in (0..columns).zip(&values) {
        match value {
            None => {}
            Some(None) => {
                for row in 0..PLOT_ROWS {
                    pen.write_text(LABEL_WIDTH + column, y + row, "!", bold().fg(RED));
                }
            }
            Some(Some(us)) => {
                let share = *us as f64 / most.max(1) as f64;
                bar(pen, LABEL_WIDTH + column, y, share, plain().fg(ORANGE));
            }
        }
    }
}

/// Draws as many of the timeline's last lines as fit.
fn timeline(pen: &mut Painter<'_>, screen: &ViewModel, top: u16, bottom: u16) {
    let mut rows = Vec::new();
    for line in &screen.timeline {
        let style = if line.kind == LineKind::Step {
            bold()
        } else {
            plain()
        };
        let mut time = format_offset(line.at_us());
        for text in wrap(pen, &line.text) {
            rows.push((std::mem::take(&mut time), text, style));
        }
    }

    let hidden = rows.len().saturating_sub(bottom.saturating_sub(top).into());
    for (y, (time, text, style)) in (top..).zip(&rows[hidden..]) {
        pen.write_text(1, y, time, dim());
        pen.write_text(11, y, text, *style);
    }
}

/// Breaks a text into the rows that fit beside a time.
fn wrap(pen: &Painter<'_>, text: &str) -> Vec<String> {
    let options = textwrap::Options::new(usize::from(pen.area.width) - 13);
    let parts = textwrap::wrap(text, options.subsequent_indent("  "));
    parts.into_iter().map(String::from).collect()
}

fn recent_events(pen: &mut Painter<'_>, screen: &ViewModel, top: u16, bottom: u16) {
    let rows = usize::from(bottom.saturating_sub(top));
    let edge = screen.right_edge_us();
    let frozen = screen.view_frozen_at_us.is_some();
    let events = screen
        .events
        .iter()
        .filter(|event| !frozen || event.t_us <= edge);
    let events: Vec<_> = events.rev().take(rows).collect();
    for (y, event) in (top..).zip(events.into_iter().rev()) {
        pen.write_text(1, y, &format_exact_offset(event.t_us), dim());
        let node = event.node.map_or("–".to_owned(), |node| node.to_string());
        pen.write_text(11, y, &node, bold());
        let kind = event.kind_name();
        let x = pen.write_text(15, y, &format!("{kind:<18}"), event_style(&event.kind));
        pen.write_text(x + 1, y, &events::describe(&event.kind), plain());
    }
}

/// Draws a time and its lines from row `top`, and returns the row after them. If the lines would
/// reach `bottom`, their end is left out.
fn draw_paragraph(
    pen: &mut Painter<'_>,
    t_us: u64,
    lines: &[String],
    top: u16,
    bottom: u16,
) -> u16 {
    if top >= bottom {
        return top;
    }
    let mut lines = Vec::from_iter(lines.iter().flat_map(|line| wrap(pen, line)));
    let rows = usize::from(bottom - top);
    if lines.len() > rows {
        lines.truncate(rows);
        lines[rows - 1].push_str(" …");
    }
    pen.write_text(1, top, &format_offset(t_us), dim());
    let mut y = top;
    for line in lines {
        pen.write_text(11, y, &line, dim());
        y += 1;
    }
    y
}

fn event_style(kind: &LabEventKind) -> Style {
    let color = match kind {
        LabEventKind::NodeServing { .. }
        | LabEventKind::LeaderElected { .. }
        | LabEventKind::QuorumRegained { .. }
        | LabEventKind::FaultOff(_) => GREEN,
        LabEventKind::FaultOn(_)
        | LabEventKind::NodeExited { .. }
        | LabEventKind::QuorumLost { .. }
        | LabEventKind::SteppedDown { .. } => RED,
        LabEventKind::ElectionStarted { .. }
        | LabEventKind::HostStall { .. }
        | LabEventKind::NodeNotServing { .. } => ORANGE,
        _ => Color::Reset,
    };
    plain().fg(color)
}

fn footer(pen: &mut Painter<'_>, screen: &ViewModel, y: u16) {
    let target = screen
        .key_target_lane()
        .map_or("–", |lane| lane.node.as_str());
    let whose = if screen.selected.is_some() {
        "selected"
    } else {
        "leader"
    };
    match screen.message() {
        Some((text, good)) => {
            let color = if good { GREEN } else { RED };
            pen.write_text(1, y, text, plain().fg(color));
        }
        None => {
            let text = format!("keys act on {target} ({whose})");
            pen.write_text(1, y, &text, dim());
        }
    }

    // Quit and help come first, so that even the narrowest terminal shows them.
    let keys = [
        ("q", "quit"),
        ("?", "help"),
        ("k", "kill"),
        ("p", "pause"),
        ("i", "isolate"),
        ("t", "throttle"),
        ("h", "heal"),
        ("↑↓", "select"),
        ("space", "freeze"),
        ("e", "events"),
        ("s", "save"),
        ("l", "leader"),
    ];
    let mut x = 1;
    for (key, word) in keys {
        let length = key.chars().count() + 1 + word.len();
        if usize::from(x) + length > usize::from(pen.area.width) {
            break;
        }
        x = pen.write_text(x, y + 1, key, bold());
        x = pen.write_text(x, y + 1, &format!(" {word}  "), dim());
    }
}

const HELP: [(&str, &str); 14] = [
    ("k", "kill the node, or start it if it is down"),
    ("p", "pause the node (SIGSTOP), or resume it"),
    ("i", "isolate the node from all other nodes"),
    ("t", "throttle the node's links to 64 kbit/s"),
    ("h", "heal all faults"),
    ("↑ ↓", "select a node (default: keys act on the leader)"),
    ("l", "select the current leader"),
    ("esc", "clear the selection"),
    ("+ -", "zoom in, zoom out"),
    ("space", "freeze or unfreeze the display"),
    ("e", "show the raw events, or the timeline again"),
    ("s", "save your actions as a scenario (TOML)"),
    ("q", "quit; the lab keeps running"),
    ("█ ▆ ▃", "leader, follower, observer; red: active fault"),
];

fn help(pen: &mut Painter<'_>) {
    let width = 62;
    let height = u16::try_from(HELP.len()).unwrap_or(u16::MAX) + 3;
    let x = (pen.area.width.saturating_sub(width)) / 2;
    let y = (pen.area.height.saturating_sub(height)) / 2;
    let style = plain().add_modifier(Modifier::REVERSED);
    let blank = " ".repeat(usize::from(width));
    for row in 0..height {
        pen.write_text(x, y + row, &blank, style);
    }
    for (row, (key, text)) in (1..).zip(HELP) {
        pen.write_text(x + 2, y + row, key, style.add_modifier(Modifier::BOLD));
        pen.write_text(x + 10, y + row, text, style);
    }
    let last = "? looking   ~ joining   = paused   x down   any key: back";
    pen.write_text(x + 2, y + height - 2, last, style);
}
