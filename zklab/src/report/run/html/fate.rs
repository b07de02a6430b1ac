//! Renders the root-cause analysis: the findings, one table row per server, and the sequence of
//! events.

use super::super::fate::{Fate, Held, ServerFate, Stay, Step, Subject};
use super::moment;
use crate::report::markup::Markup;
use crate::report::run::sheet::Table;

/// Maximum number of lines of one kind in a server's row.
const LINES_MAX: usize = 4;

/// Writes the findings, and highlights those that are protocol violations.
pub(super) fn findings(page: &mut Markup, fate: &Fate) {
    if fate.findings.is_empty() {
        return;
    }
    page.element(
        "h3",
        &[],
        "Analysis of transaction logs, messages and client history",
    );
    page.open("ul", &[("class", &"findings")]);
    for finding in &fate.findings {
        let class = if finding.is_wrong { "wrong" } else { "" };
        page.element("li", &[("class", &class)], format!("{}.", finding.text));
    }
    page.close("ul");
}

/// Writes the table with the history of the write on each server.
pub(super) fn table(page: &mut Markup, fate: &Fate) {
    let Some(subject) = &fate.subject else {
        return;
    };
    page.open("h3", &[]).text("History of ");
    page.element("code", &[], subject.zxid);
    page.text(" on each server").close("h3");
    page.element("p", &[("class", &"meaning")], about(subject));
    let was = match &subject.acked {
        Some((at_us, ..)) => format!("state when acknowledged ({})", moment(*at_us)),
        None => "state when requested".to_owned(),
    };
    let mut titles = vec!["server", was.as_str()];
    if fate.is_recorded {
        titles.extend(["proposed", "acknowledged (ACK)", "committed"]);
    }
    titles.extend(["later synchronizations", "last zxid on its disk"]);
    if fate.servers.iter().any(|server| server.held.is_some()) {
        titles.push("in its log at the end");
    }
    let mut table = Table::begin(page, "cards fate", titles);
    for server in &fate.servers {
        row(&mut table, fate, subject, server);
    }
    table.end();
    let note = if fate.is_recorded {
        "Messages were captured in transit; the times are arrival times. An ACK means that the \
         write is durable on the sender's disk. The leader sends no ACK for its own copy."
    } else {
        "Per-write messages were not recorded in this run, so it is unknown which servers \
         proposed, acknowledged and committed this write."
    };
    page.element("p", &[("class", &"note")], note);
}

/// Describes the write: its zxid, why it is analyzed, what it does, and when it was acknowledged.
fn about(subject: &Subject) -> String {
    let mut text = format!("{} is {}", subject.zxid, subject.why);
    if !subject.what.is_empty() {
        text.push_str(&format!(": {}", subject.what));
    }
    match &subject.acked {
        Some((at_us, server, who)) => {
            let server = if server.starts_with('n') {
                server
            } else {
                "its server"
            };
            text.push_str(&format!(
                "; {who} received the acknowledgement from {server} at {}.",
                moment(*at_us)
            ));
        }
        None => text.push_str(&format!("{}.", subject.otherwise)),
    }
    text
}

fn row(table: &mut Table<'_>, fate: &Fate, subject: &Subject, server: &ServerFate) {
    let is_guilty = fate
        .findings
        .iter()
        .any(|finding| finding.is_wrong && finding.node == server.node);
    let class = if is_guilty { "offending" } else { "" };
    let then = if server.then.is_empty() {
        "unknown"
    } else {
        &server.then
    };
    table.row(class).cell("", &server.node).cell("", then);
    if fate.is_recorded {
        for list in [&server.proposed, &server.acked, &server.committed] {
            let lines: Vec<String> = list
                .iter()
                .map(|(at_us, text)| format!("{} {text}", moment(*at_us)))
                .collect();
            cell(table, "", &lines, "not seen");
        }
    }
    let since = since(fate, subject);
    let syncs = server.syncs.iter().filter(|sync| sync.at_us >= since);
    let mut syncs: Vec<String> = syncs
        .map(|sync| {
            format!(
                "{} from {}: {}",
                moment(sync.at_us),
                sync.leader,
                sync.text()
            )
        })
        .collect();
    let more = syncs.len().saturating_sub(LINES_MAX);
    syncs.truncate(LINES_MAX);
    if more > 0 {
        syncs.push(format!("and {more} more"));
    }
    cell(table, "long", &syncs, "none");
    cell(
        table,
        "long",
        &lives(server, subject, since),
        "not restarted since",
    );
    if let Some(held) = server.held {
        let (class, text) = match held {
            Held::Yes => ("mark ok", "yes"),
            Held::No => ("mark fail", "no"),
            Held::Covered => ("mark skip", "unknown (covered by a later snapshot)"),
            Held::Unknown => ("mark skip", "unknown (log not kept)"),
        };
        table.cell(class, text);
    }
}

/// Returns the time from which events can have affected the write.
fn since(fate: &Fate, subject: &Subject) -> u64 {
    let of_story = fate
        .steps
        .iter()
        .filter(|step| step.is_key)
        .map(|step| step.at_us);
    let acked = subject.acked.as_ref().map(|(at_us, ..)| *at_us);
    acked.or_else(|| of_story.min()).unwrap_or_default()
}

fn cell(table: &mut Table<'_>, class: &str, lines: &[String], none: &str) {
    table.rich(class, |page| {
        if lines.is_empty() {
            page.element("span", &[("class", &"promise")], none);
        }
        for line in lines {
            page.element("div", &[], line);
        }
    });
}

/// Lists a server's last zxid before and after each restart.
fn lives(server: &ServerFate, subject: &Subject, since_us: u64) -> Vec<String> {
    let mut lines = Vec::new();
    for (index, stay) in server.stays.iter().enumerate() {
        if stay.ended_us.is_some_and(|ended_us| ended_us < since_us) {
            continue;
        }
        if lines.len() >= 2 * LINES_MAX {
            lines.push("and so on".to_owned());
            break;
        }
        let is_later = |found: &(u64, _)| index > 0 && found.0 >= since_us;
        if let Some((at_us, zxid)) = stay.found.filter(is_later) {
            let lacks = if zxid < subject.zxid {
                " (before this write)"
            } else {
                ""
            };
            lines.push(format!("{} restarted at {zxid}{lacks}", moment(at_us)));
        }
        if index + 1 < server.stays.len() {
            lines.extend(end(stay));
        }
    }
    lines
}

fn end(stay: &Stay) -> Option<String> {
    let how = if stay.power_cut {
        "killed, power cut"
    } else {
        "killed"
    };
    let far = match (stay.seen, stay.said) {
        (Some(zxid), _) => format!(", had ACKed or proposed {zxid}"),
        (None, Some((_, zxid))) => format!(", had applied at least {zxid}"),
        _ => String::new(),
    };
    Some(format!("{} {how}{far}", moment(stay.ended_us?)))
}

/// Writes the sequence of events.
pub(super) fn tale(page: &mut Markup, steps: &[Step]) {
    page.element("h3", &[], "Sequence of events");
    page.open("ul", &[("class", &"before tale")]);
    for step in steps {
        let class = if step.is_key { "key" } else { "" };
        page.open("li", &[("class", &class)]);
        page.element("time", &[], moment(step.at_us));
        page.open("span", &[]);
        page.element("b", &[], step.who.join(" "));
        let text = match step.who.len() {
            1 => step.text.clone(),
            _ => plural(&step.text),
        };
        page.text(format!(" {text}"));
        page.close("span").close("li");
    }
    page.close("ul");
}

/// Converts a step to the plural: `starts; … on its disk` becomes `start; … on their disk`.
fn plural(text: &str) -> String {
    let (verb, rest) = text.split_once(' ').unwrap_or((text, ""));
    let verb = match verb {
        "is" => "are",
        "has" => "have",
        verb => verb.strip_suffix('s').unwrap_or(verb),
    };
    format!("{verb} {rest}").replace(" its ", " their ")
}

#[cfg(test)]
mod tests {
    use super::plural;

    #[test]
    fn several_do_things_together() {
        let is = "is killed, and its power is cut";
        assert_eq!(plural(is), "are killed, and their power is cut");
        assert_eq!(plural("loses the leader"), "lose the leader");
    }
}
