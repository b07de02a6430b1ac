//! Sequence diagrams of elections: one vertical lifeline per node, and one row per message or
//! event. Rows are evenly spaced, so only the timestamps at the left show durations.

use std::collections::BTreeSet;
use std::fmt::Display;

use zklab_account::views::elections::{self, DiagramRow, Election, ElectionOutcome, RowKind};
use zklab_account::views::playback::playbacks;
use zklab_account::{Account, NodeCatchUp, length_us};
use zklab_base::event::LabEvent;
use zklab_base::event::election::ElectionRecord;
use zklab_base::time_text::{format_duration, format_exact_offset};

use super::election_summary;
use super::player::{self, ElectionFocus};
use crate::output::markup::{Markup, format_coordinate};
use crate::report::analysis::timeline::RunTimeline;

/// Maximum number of rows drawn for one election.
const ROWS_MAX: usize = 160;
/// Maximum number of rows in all diagrams together. Further elections get only a summary line.
const ALL_ROWS_MAX: usize = 5_000;
const ROW_HEIGHT: f64 = 17.0;
const LEFT: f64 = 92.0;
const COLUMN_WIDTH: f64 = 74.0;
/// Approximate width of one character.
const CHAR_WIDTH: f64 = 6.6;

/// Writes the section with all elections, followed by the votes that produced no new leader.
/// Only the election in focus is expanded; with `may_jump`, the page also scrolls to it.
pub(super) fn elections_section(
    page: &mut Markup,
    events: &[LabEvent],
    timeline: &RunTimeline,
    focus: ElectionFocus,
    may_jump: bool,
) {
    if timeline.elections.is_empty() {
        return;
    }

    let nodes: Vec<&str> = timeline
        .lanes
        .iter()
        .map(|lane| lane.node.as_str())
        .collect();
    page.open("section", &[("id", &"elections")]);
    page.element("h2", &[], "Elections and their messages");
    page.element("p", &[("class", &"reason")], election_summary::LEGEND);

    let records = elections::records(events);
    let mut drawn = 0;
    let selected = focus.select(&timeline.elections, &records);
    let playbacks = playbacks(events, &timeline.elections, &records);
    let all = timeline.elections.iter().zip(&playbacks);
    let (won, others): (Vec<_>, Vec<_>) = all.partition(|(election, _)| election.is_won());
    for (index, (election, playback)) in won.iter().chain(&others).enumerate() {
        if index == won.len() {
            page.element("h3", &[], "Rejoins and votes without a result");
        }

        let rows = election.rows.len().min(ROWS_MAX);
        let fits = drawn + rows <= ALL_ROWS_MAX;
        let record = election.record_in(&records);
        let flags: &[&str] = match selected {
            Some(_) if record == selected && may_jump => &["open", "data-jump"],
            Some(_) if record == selected => &["open"],
            _ => &[],
        };

        let heading = summary(election, record, &timeline.account);
        open_election(page, index + 1, election, &heading, flags);
        player::write_frames(page, playback);
        match record {
            Some(record) => election_summary::write(page, record),
            None => write_reason_and_rejoins(page, &timeline.account, election),
        }
        write_messages(page, election, &nodes, fits);
        page.close("details");
        drawn += if fits { rows } else { 0 };
    }

    page.close("section");
    player::write_script(page);
}

/// Returns a one-line summary of an election.
fn summary(election: &Election, record: Option<&ElectionRecord>, account: &Account) -> String {
    let since = |t_us: u64| format_duration(t_us.saturating_sub(election.origin_us()));
    let who = Vec::from_iter(election.looking.iter().map(String::as_str)).join(" ");
    let mut parts =
        Vec::from_iter(record.and_then(|record| record.fault_us.and(record.fault.clone())));
    let is_start_known = record.is_none_or(|record| record.started_us.is_some());
    // Durations count from the part before the result.
    if is_start_known && parts.is_empty() {
        parts.push(format!("{who} entered LOOKING"));
    }

    parts.push(match &election.end {
        ElectionOutcome::Won { leader, epoch, .. } if parts.is_empty() => {
            format!("{leader} became leader of epoch {epoch}; the start was not observed")
        }
        ElectionOutcome::Won {
            leader,
            epoch,
            at_us,
        } => {
            let write = election.write_us.map_or_else(String::new, |write| {
                format!(", first write acknowledged after {}", since(write))
            });
            // The leader counts from when it serves, as in the account.
            let mut outages = account.outages().map(|outage| outage.during(*at_us));
            match outages.find(|outage| outage.start <= *at_us && *at_us <= outage.end) {
                Some(outage) => format!(
                    "{leader} became leader of epoch {epoch} after {} without quorum{write}",
                    format_duration(length_us(&outage))
                ),
                None => format!(
                    "{leader} became leader of epoch {epoch} after {}{write}",
                    since(*at_us)
                ),
            }
        }
        ElectionOutcome::Joined => "rejoined the existing leader".to_owned(),
        ElectionOutcome::Lost => format!("found no leader within {}", since(election.to_us)),
    });
    if election.is_won() && election.number.is_none() {
        parts.push("not counted, because it belongs to the setup or the final restart".to_owned());
    }
    parts.join("; ")
}

fn open_election(
    page: &mut Markup,
    number: usize,
    election: &Election,
    heading: &str,
    flags: &[&str],
) {
    let id = format!("election-{number}");
    let from = format_coordinate(election.from_us as f64 / 1e3);
    let to = format_coordinate(election.to_us as f64 / 1e3);
    let mut attributes: Vec<(&str, &dyn Display)> = vec![
        ("id", &id),
        ("class", &"electing"),
        ("data-from", &from),
        ("data-to", &to),
    ];
    attributes.extend(flags.iter().map(|flag| (*flag, &"" as &dyn Display)));

    page.open("details", &attributes);
    page.open("summary", &[]);
    if election.is_won() {
        page.element("b", &[], election.label());
    }
    page.element("time", &[], format_exact_offset(election.origin_us()));
    page.text(" ").text(heading).close("summary");
}

fn write_reason_and_rejoins(page: &mut Markup, account: &Account, election: &Election) {
    if !election.reason.is_empty() {
        page.element(
            "p",
            &[("class", &"reason")],
            format!("Started by {}", election.reason),
        );
    }
    let is_rejoin = |catch_up: &&NodeCatchUp| {
        catch_up.from_us <= election.to_us
            && catch_up.to_us.is_none_or(|us| us >= election.to_us)
            && election.looking.contains(&catch_up.node.to_string())
    };
    for sync in account
        .catch_ups()
        .filter(is_rejoin)
        .filter_map(|catch_up| catch_up.sync)
    {
        let text = format!(
            "{} had zxid {}. {}.",
            sync.id,
            sync.from_zxid,
            sync.describe()
        );
        page.element("p", &[], text);
    }
}

/// Writes the folded message diagram.
fn write_messages(page: &mut Markup, election: &Election, nodes: &[&str], fits: bool) {
    page.open("details", &[("class", &"messages")]);
    page.element("summary", &[], "Messages");
    if fits {
        // Parsing all diagrams would take seconds, so the script does that when one is opened.
        page.open("noscript", &[]);
        diagram(page, election, nodes);
        page.close("noscript");
        if election.rows.len() > ROWS_MAX {
            let more = election.rows.len() - ROWS_MAX;
            page.element(
                "p",
                &[("class", &"note")],
                format!("{more} more messages are in events.ndjson."),
            );
        }
    } else {
        page.element(
            "p",
            &[("class", &"note")],
            "The messages are in events.ndjson.",
        );
    }
    page.close("details");
}

fn diagram(page: &mut Markup, election: &Election, nodes: &[&str]) {
    let involved: BTreeSet<&str> = election
        .rows
        .iter()
        .flat_map(|row| row.to.iter().chain([&row.from]))
        .map(String::as_str)
        .collect();
    let nodes: Vec<&str> = nodes
        .iter()
        .copied()
        .filter(|node| involved.contains(node))
        .collect();

    let rows = &election.rows[..election.rows.len().min(ROWS_MAX)];
    let height = 34.0 + rows.len() as f64 * ROW_HEIGHT + 8.0;
    let columns = nodes.len() as f64 * COLUMN_WIDTH;
    let texts = LEFT + columns;
    let longest = rows.iter().map(|row| row_text(row).chars().count()).max();
    let text_width = longest.unwrap_or(0) as f64 * CHAR_WIDTH + 24.0;
    let width = texts + text_width;

    // On a narrow screen, the style sheet swaps the texts and the arrows.
    let style = format!(
        "--arrows: {}px; --texts: {}px",
        format_coordinate(columns),
        format_coordinate(text_width)
    );
    let svg_width = format_coordinate(width);
    let svg_height = format_coordinate(height);
    page.open("div", &[("class", &"wide")]);
    page.open(
        "svg",
        &[
            ("class", &"diagram"),
            ("style", &style),
            ("viewBox", &format!("0 0 {svg_width} {svg_height}")),
            ("width", &svg_width),
            ("height", &svg_height),
            ("role", &"img"),
            (
                "aria-label",
                &"Messages of this election, from top to bottom",
            ),
        ],
    );

    let x = |node: &str| {
        let index = nodes.iter().position(|known| *known == node);
        index.map(|index| LEFT + (index as f64 + 0.5) * COLUMN_WIDTH)
    };
    for node in &nodes {
        lifeline(page, node, x(node).unwrap_or(LEFT), height);
    }

    let mut labeled_us = None;
    for (index, row) in rows.iter().enumerate() {
        let y = 40.0 + index as f64 * ROW_HEIGHT;
        // Show a timestamp only if it differs from the previous one by at least 100 µs.
        if labeled_us.is_none_or(|previous| row.at_us - previous >= 100) {
            let since = row.at_us - election.from_us;
            let text = format!("+{}", format_duration(since));
            page.element(
                "text",
                &[
                    ("class", &"time"),
                    ("x", &(LEFT - 10.0)),
                    ("y", &format_coordinate(y + 4.0)),
                ],
                text,
            );
            labeled_us = Some(row.at_us);
        }
        draw(page, row, y, texts + 8.0, &x);
    }
    page.close("svg").close("div");
}

/// Draws a node's lifeline.
fn lifeline(page: &mut Markup, node: &str, x: f64, height: f64) {
    let at = format_coordinate(x);
    page.element("text", &[("class", &"head"), ("x", &at), ("y", &16)], node);
    page.self_closing(
        "line",
        &[
            ("class", &"life"),
            ("x1", &at),
            ("x2", &at),
            ("y1", &24),
            ("y2", &format_coordinate(height - 4.0)),
        ],
    );
}

fn draw(
    page: &mut Markup,
    row: &DiagramRow,
    y: f64,
    text_x: f64,
    x: &impl Fn(&str) -> Option<f64>,
) {
    let class = format!("said {}", row.tone.as_str());
    page.open("g", &[("class", &class)]);
    if let Some(from) = x(&row.from) {
        for to in row.to.iter().filter_map(|to| x(to)) {
            // The arrow of an undelivered message stops before its receiver.
            let lost = row.tone == RowKind::Bad;
            let end = if lost { from + (to - from) * 0.6 } else { to };
            let class = if lost { "arrow lostarrow" } else { "arrow" };
            page.self_closing(
                "line",
                &[
                    ("class", &class),
                    ("x1", &format_coordinate(from)),
                    ("x2", &format_coordinate(end)),
                    ("y1", &format_coordinate(y)),
                    ("y2", &format_coordinate(y)),
                ],
            );

            let back = (from - end).signum() * 7.0;
            let tip = format!(
                "M{} {}l{} -3.5v7Z",
                format_coordinate(end),
                format_coordinate(y),
                format_coordinate(back)
            );
            page.self_closing("path", &[("class", &"tip"), ("d", &tip)]);
            if lost {
                page.element(
                    "text",
                    &[
                        ("class", &"cross"),
                        ("x", &format_coordinate(end)),
                        ("y", &format_coordinate(y + 4.5)),
                    ],
                    "✕",
                );
            }
        }

        page.self_closing(
            "circle",
            &[
                ("cx", &format_coordinate(from)),
                ("cy", &format_coordinate(y)),
                ("r", &3.6),
            ],
        );
    }

    page.element(
        "text",
        &[
            ("class", &"what"),
            ("x", &format_coordinate(text_x)),
            ("y", &format_coordinate(y + 4.0)),
        ],
        row_text(row),
    );
    page.close("g");
}

/// Formats a row as text.
fn row_text(row: &DiagramRow) -> String {
    let to = if row.to.is_empty() {
        String::new()
    } else {
        format!(" → {}", row.to.join(" "))
    };
    format!("{}{to}: {}", row.from, row.text)
}
