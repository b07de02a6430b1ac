//! Renders the root-cause analysis: the findings, one table row per server, and the sequence of
//! events.

use crate::output::markup::Markup;
use crate::output::page::Table;
use crate::report::analysis::root_cause::{
    NarrativeStep, RootCause, SuspectWrite, TxnPresence, WriteHistoryOnServer,
};
use zklab_base::time_text::format_exact_offset;

/// Maximum number of lines of one kind in a server's row.
const LINES_MAX: usize = 10;

/// Writes the causes with their signatures, or else where the evidence ends.
pub(super) fn findings(page: &mut Markup, analysis: &RootCause) {
    if analysis.findings.is_empty() && analysis.evidence_end.is_none() {
        return;
    }
    page.element("h3", &[], "Cause");
    page.open("ul", &[("class", &"findings")]);
    for (cause, signature) in analysis.causes() {
        let Some(signature) = signature else {
            page.element("li", &[], crate::output::text::capitalize(&cause) + ".");
            continue;
        };
        page.open("li", &[("class", &"wrong")]);
        page.text(format!("{cause}. Signature: "));
        page.element("code", &[], signature).close("li");
    }
    page.close("ul");
}

/// Writes the table with the history of the write on each server.
pub(super) fn table(page: &mut Markup, analysis: &RootCause) {
    let Some(write) = &analysis.write else {
        return;
    };

    page.open("h3", &[]).text("History of ");
    page.element("code", &[], write.zxid);
    page.text(" on each server").close("h3");
    page.element("p", &[("class", &"meaning")], describe_write(write));

    let was = match &write.ack {
        Some(ack) => format!(
            "state when acknowledged ({})",
            format_exact_offset(ack.at_us)
        ),
        None => "state when requested".to_owned(),
    };
    let mut titles = vec!["server", was.as_str()];
    if analysis.has_message_capture {
        titles.push("messages about it");
    }
    titles.push("later synchronizations and restarts");
    if analysis
        .servers
        .iter()
        .any(|server| server.final_log_presence.is_some())
    {
        titles.push("in its log at the end");
    }

    let mut table = Table::begin(page, "cards fate", titles);
    for server in &analysis.servers {
        row(&mut table, analysis, server);
    }
    table.end();

    let note = if analysis.has_message_capture {
        "Messages were captured in transit; the times are arrival times. An ACK means that the \
         write is durable on the sender's disk. The leader sends no ACK for its own copy."
    } else {
        "Per-write messages were not recorded in this run, so it is unknown which servers \
         proposed, acknowledged and committed this write."
    };
    page.element("p", &[("class", &"note")], note);
}

/// Describes the write: its zxid, why it is analyzed, what it does, and when it was acknowledged.
fn describe_write(write: &SuspectWrite) -> String {
    let mut text = format!("{} is {}", write.zxid, write.analysis_reason);
    if !write.description.is_empty() {
        text.push_str(&format!(": {}", write.description));
    }
    match &write.ack {
        Some(ack) => {
            let server = if ack.server.starts_with('n') {
                ack.server.as_str()
            } else {
                "its server"
            };
            text.push_str(&format!(
                "; {} received the acknowledgement from {server} at {}.",
                ack.client,
                format_exact_offset(ack.at_us)
            ));
        }
        None => text.push_str(&format!("{}.", write.unacked_outcome_note)),
    }
    text
}

fn row(table: &mut Table<'_>, analysis: &RootCause, server: &WriteHistoryOnServer) {
    let is_at_fault = analysis.findings.iter().any(|it| it.node == server.node);
    table.row(if is_at_fault { "offending" } else { "" });
    table.cell("", &server.node);
    cell(table, "", &server.state_at_write, "unknown");
    if analysis.has_message_capture {
        cell(table, "long", &server.messages, "not seen");
    }
    cell(table, "long", &server.later, "none");
    if let Some(held) = server.final_log_presence {
        let (class, text) = match held {
            TxnPresence::Present => ("mark ok", "yes"),
            TxnPresence::Absent => ("mark fail", "no"),
            TxnPresence::MaybeInSnapshot => ("mark skip", "unknown (covered by a later snapshot)"),
            TxnPresence::Unknown => ("mark skip", "unknown (log not kept)"),
        };
        table.cell(class, text);
    }
}

fn cell(table: &mut Table<'_>, class: &str, lines: &[String], none: &str) {
    table.markup_cell(class, |page| {
        if lines.is_empty() {
            page.element("span", &[("class", &"promise")], none);
        }
        for line in lines.iter().take(LINES_MAX) {
            page.element("div", &[], line);
        }
        if lines.len() > LINES_MAX {
            page.element("div", &[], format!("and {} more", lines.len() - LINES_MAX));
        }
    });
}

/// Writes the sequence of events.
pub(super) fn narrative(page: &mut Markup, steps: &[NarrativeStep]) {
    page.element("h3", &[], "Sequence of events");
    page.open("ul", &[("class", &"before tale")]);
    for step in steps {
        let class = if step.concerns_suspect_write {
            "key"
        } else {
            ""
        };
        page.open("li", &[("class", &class)]);
        page.element("time", &[], format_exact_offset(step.at_us));
        page.open("span", &[]);
        page.element("b", &[], step.actors.join(" "));
        let text = match step.actors.len() {
            1 => step.text.clone(),
            _ => pluralize_step_text(&step.text),
        };
        page.text(format!(" {text}"));
        page.close("span").close("li");
    }
    page.close("ul");
}

/// Converts a step to the plural: `starts; … on its disk` becomes `start; … on their disk`.
fn pluralize_step_text(text: &str) -> String {
    let (verb, rest) = text.split_once(' ').unwrap_or((text, ""));
    let verb = match verb {
        "is" => "are",
        "has" => "have",
        "catches" => "catch",
        verb => verb.strip_suffix('s').unwrap_or(verb),
    };
    format!("{verb} {rest}").replace(" its ", " their ")
}

#[cfg(test)]
mod tests {
    use super::pluralize_step_text;

    #[test]
    fn converts_step_to_plural() {
        let is = "is killed, and its power is cut";
        assert_eq!(
            pluralize_step_text(is),
            "are killed, and their power is cut"
        );
        assert_eq!(pluralize_step_text("loses the leader"), "lose the leader");
    }
}
