//! Lists the requests of all sessions around each fault, with the command's output between them.

use zklab_base::time_text::format_exact_offset;
use zklab_net::relay::{OTHER_CLIENTS_APP_NAME, TraceKind, TraceRecord};
use zklab_net::traffic::incidents::{Incident, describe_request};
use zklab_net::traffic::op;
use zklab_net::traffic::sessions::completes_handshake;

use super::{RecordedApplications, title};
use crate::output::markup::Markup;
use crate::output::page::Table;

/// Number of faults that get a table. The last ones are closest to a failure.
const INCIDENTS_MAX: usize = 12;
/// Number of records shown before a fault, and after it.
const RECORDS_BEFORE_FAULT: usize = 8;
const RECORDS_AFTER_FAULT: usize = 20;
/// Maximum number of output lines in one table.
const OUTPUT_LINES_PER_TABLE_MAX: usize = 12;

/// One row of a table.
struct RequestRow {
    t_us: u64,
    class: &'static str,
    source: String,
    action: String,
    result: String,
}

/// Writes a table for each of the last faults. The last one is expanded.
pub(super) fn write_incident_tables(page: &mut Markup, apps: &RecordedApplications<'_>) {
    let count = apps.incidents.len();
    if count == 0 {
        return;
    }

    let heading = match count {
        1 => "Requests around the fault".to_owned(),
        ..=INCIDENTS_MAX => "Requests around the faults".to_owned(),
        _ => format!("Requests around the last {INCIDENTS_MAX} of {count} faults"),
    };
    page.element("h3", &[], heading);

    let numbered = apps.incidents.iter().enumerate();
    for (number, incident) in numbered.skip(count.saturating_sub(INCIDENTS_MAX)) {
        if number + 1 == count {
            page.open("details", &[("open", &"")]);
        } else {
            page.open("details", &[]);
        }
        page.open("summary", &[]);
        page.element(
            "time",
            &[],
            format_exact_offset(apps.trace[incident.index].t_us),
        );
        page.text(format!(" {}", incident.text.replace('`', "")));
        page.close("summary");

        let mut table = Table::begin(
            page,
            "cards requests",
            ["time", "session", "request", "result"],
        );
        for row in rows(apps, incident) {
            table
                .row(row.class)
                .cell("number", format_exact_offset(row.t_us));
            table.cell("number", row.source).cell("code", row.action);
            table.cell("code", row.result);
        }
        table.end();
        page.close("details");
    }
}

/// Returns the rows around one fault, in time order.
fn rows(apps: &RecordedApplications<'_>, incident: &Incident) -> Vec<RequestRow> {
    let row = |record: &TraceRecord| {
        let is_incident = *record == apps.trace[incident.index];
        let closed = || ("connection closed".to_owned(), String::new());
        let (action, result) = describe(record).or_else(|| is_incident.then(closed))?;
        let is_fault = is_incident || record.dropped || record.kind == TraceKind::Fault;
        let label = apps.session_label(record);
        Some(RequestRow {
            t_us: record.t_us,
            class: if is_fault { "offending" } else { "" },
            source: match apps.names.len() {
                1 => label,
                _ => format!("{} {label}", title(&record.app)),
            },
            action,
            result,
        })
    };

    let (before, after) = apps.trace.split_at(incident.index);
    let mut rows: Vec<_> = before
        .iter()
        .rev()
        .filter_map(row)
        .take(RECORDS_BEFORE_FAULT)
        .collect();
    rows.reverse();
    let earlier = rows.len();
    rows.extend(after.iter().filter_map(row).take(RECORDS_AFTER_FAULT));

    let from_us = rows.first().map_or(0, |row| row.t_us);
    let is_cut = rows.len() == earlier + RECORDS_AFTER_FAULT;
    let to_us = rows
        .last()
        .filter(|_| is_cut)
        .map_or(u64::MAX, |row| row.t_us);
    let lines = apps.timed_output(OTHER_CLIENTS_APP_NAME).iter();
    let lines =
        lines.filter(|line| (from_us..=to_us).contains(&line.t_us) && !line.text.is_empty());
    rows.extend(
        lines
            .take(OUTPUT_LINES_PER_TABLE_MAX)
            .map(|line| RequestRow {
                t_us: line.t_us,
                class: "printed",
                source: "output".to_owned(),
                action: line.text.clone(),
                result: String::new(),
            }),
    );

    rows.sort_by_key(|row| row.t_us);
    rows
}

/// Returns the action and the result of a record that gets a row. A request gets its row from its
/// response, and failed connection attempts get none.
fn describe(record: &TraceRecord) -> Option<(String, String)> {
    record.session?;
    let outcome = record.error.as_ref().or(record.created.as_ref());
    let outcome = outcome.map_or("ok", String::as_str);

    let (action, result) = match record.kind {
        TraceKind::Request if record.dropped => (describe_request(record), "request lost"),
        TraceKind::Response if record.dropped => {
            return Some((
                describe_request(record),
                format!("{outcome}; response lost"),
            ));
        }
        TraceKind::Response if op(record) == "connect" => {
            let result = if completes_handshake(record) {
                "connected"
            } else {
                outcome
            };
            (format!("connect to {}", record.node), result)
        }
        TraceKind::Response => (describe_request(record), outcome),
        TraceKind::Event => {
            let path = record.path.as_deref().unwrap_or_default();
            (format!("watch event {path}"), record.event.as_deref()?)
        }
        TraceKind::Fault => (format!("fault: {}", record.fault.as_deref()?), ""),
        _ => return None,
    };
    Some((action, result.to_owned()))
}
