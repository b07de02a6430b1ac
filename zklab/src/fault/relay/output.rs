//! Terminal output for client faults, sessions and the traffic trace.

use zklab_ensemble::fault::client::{ClientFaultReport, RulesReport, SessionsReport};
use zklab_net::relay::{TraceKind, TraceRecord};

use crate::output::Printer;
use crate::output::text::table;

/// Maximum number of znodes in one line.
const LISTED_MAX: usize = 4;

/// Joins the first items, and counts the rest.
fn join_abbreviated(items: &[impl ToString]) -> String {
    let mut shown: Vec<String> = items
        .iter()
        .take(LISTED_MAX)
        .map(|i| i.to_string())
        .collect();
    if items.len() > LISTED_MAX {
        shown.push(format!("and {} more", items.len() - LISTED_MAX));
    }
    shown.join(" ")
}

/// Removes the padding at the end of each line of a table.
fn trimmed(table: &str) -> String {
    let lines: Vec<&str> = table.lines().map(str::trim_end).collect();
    lines.join("\n")
}

fn print_note(out: &Printer, note: Option<&str>) {
    if let Some(note) = note {
        out.line(&out.paint.yellow(&format!("note: {note}")));
    }
}

/// Prints the result of injecting a client fault.
pub(crate) fn fault(out: &Printer, report: &ClientFaultReport) {
    out.json(report);
    let rule = &report.rule;
    let state = rule.describe_hits();
    let heal = if rule.active {
        format!("; `zklab heal {}` removes it", rule.id)
    } else {
        String::new()
    };
    out.line(&format!("{} {}: {state}{heal}", rule.id, rule.fault));
    print_note(out, report.note.as_deref());
}

/// Prints the table of client faults.
pub(crate) fn rules(out: &Printer, report: &RulesReport) {
    out.json(report);
    if report.rules.is_empty() {
        return out.line("no client fault has been injected");
    }
    let rows = report.rules.iter().map(|rule| {
        let error = rule.error.as_ref().map(|error| format!(" ({error})"));
        vec![
            rule.id.clone(),
            if rule.active { "active" } else { "ended" }.to_owned(),
            rule.matched.to_string(),
            rule.fired.to_string(),
            format!("{}{}", rule.fault, error.unwrap_or_default()),
        ]
    });
    let head = ["ID", "STATE", "MATCHED", "FIRED", "FAULT"];
    out.line(&trimmed(&table(&head, rows.collect(), &[2, 3])));
}

/// Prints the table of sessions.
pub(crate) fn sessions(out: &Printer, report: &SessionsReport) {
    out.json(report);
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "–".to_owned());
    let rows = report.sessions.iter().map(|session| {
        vec![
            session.id.to_string(),
            or_dash(session.app.clone()),
            or_dash(session.server.map(|node| node.to_string())),
            or_dash(session.timeout_ms.map(|ms| format!("{ms} ms"))),
            join_abbreviated(&session.ephemerals),
        ]
    });
    if report.sessions.is_empty() {
        out.line("no client has a session");
    } else {
        let head = ["SESSION", "APP", "SERVER", "TIMEOUT", "EPHEMERALS"];
        out.line(&trimmed(&table(&head, rows.collect(), &[3])));
    }
    print_note(out, report.note.as_deref());
}

/// Prints one trace record.
pub(crate) fn record(out: &Printer, record: &TraceRecord) {
    out.json(record);
    let session = record.session.map_or("–".to_owned(), |id| id.to_string());
    // Clients choose the paths, so control characters must not reach the terminal.
    let mut text = describe(record).replace(char::is_control, "?");
    if let (Some(rule), Some(fault)) = (&record.rule, &record.fault) {
        text = out.paint.red(&format!("{text} [{rule} {fault}]"));
    }
    out.line(&format!(
        "+{}.{:06} {} {session:<17} {} {text}",
        record.t_us / 1_000_000,
        record.t_us % 1_000_000,
        record.app,
        record.node,
    ));
}

fn describe(record: &TraceRecord) -> String {
    let mut words: Vec<String> = record.op.iter().chain(&record.path).cloned().collect();
    let parts = record.ops.iter();
    words.extend(parts.map(|op| format!("({} {})", op.op, op.path.as_deref().unwrap_or(""))));
    let subject = words.join(" ");
    let timeout = record.timeout_ms.map(|ms| format!("timeout {ms} ms"));

    let mut details: Vec<String> = Vec::new();
    match record.kind {
        TraceKind::Open => "connection opened".to_owned(),
        TraceKind::Fault => "fault".to_owned(),
        TraceKind::Tls => "TLS connection: not traced, and request faults are unavailable".into(),
        TraceKind::Close => match record.by.as_deref().unwrap_or_default() {
            "unreachable" => "connection closed: the server is unreachable".to_owned(),
            "invalid" => "connection closed: invalid frame length".to_owned(),
            by => format!("connection closed by the {by}"),
        },
        TraceKind::Event => format!("! {} {subject}", record.event.as_deref().unwrap_or("")),
        TraceKind::Request => {
            details.push(subject);
            details.extend(record.mode.clone().into_iter().chain(timeout));
            let version = record.version.filter(|version| *version >= 0);
            details.extend(version.map(|version| format!("version {version}")));
            details.extend(record.watch.then(|| "watch".to_owned()));
            format!("> {}", details.join(", "))
        }
        TraceKind::Response => {
            let result = record.error.as_ref().or(record.created.as_ref());
            details.push(result.map_or("ok", String::as_str).to_owned());
            details.extend(timeout);
            let latency = record.latency_us.map(|us| (us / 1000, us % 1000 / 10));
            details.extend(latency.map(|(ms, rest)| format!("{ms}.{rest:02} ms")));
            format!("< {subject}: {}", details.join(", "))
        }
    }
}
