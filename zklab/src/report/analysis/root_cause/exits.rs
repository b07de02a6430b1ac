//! Finds the error with which a server exited by itself.

use zklab_base::event::{LabEvent, LabEventKind};
use zklab_base::time_text::format_exact_offset;
use zklab_scenario::unexpected_exit;

use super::protocol::Action;
use super::{Evidence, Finding};

/// Maximum number of characters quoted from an error.
const ERROR_LENGTH_MAX: usize = 300;
/// Number of words of an error that form its signature.
const SIGNATURE_WORDS: usize = 6;

/// Returns the error of a server that is down after an exit that no fault explains.
/// Fails with the place where the evidence ends if there was such an exit, but its error is unknown.
pub(super) fn own_error(evidence: &Evidence<'_>, node: &str) -> Result<Option<Finding>, String> {
    let own = evidence
        .run_dir
        .events
        .iter()
        .filter(|event| event.node_name() == node);
    let events = Vec::from_iter(own.cloned());
    let log = std::fs::read(evidence.run_dir.dir.join(node).join("log")).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let Some(exit) = unexpected_exit(&events, &|_| log.clone().into_owned()) else {
        return Ok(None);
    };
    let why = "but the events and the end of its log show no error that belongs to that process";
    let exit = exit.split_once(": ").map_or(&*exit, |(exit, _)| exit);
    let found = last_exit(evidence, node, &events, &log);
    found.map(Some).ok_or_else(|| format!("{exit}, {why}"))
}

/// Returns the error with which the server's last process exited.
fn last_exit(
    evidence: &Evidence<'_>,
    node: &str,
    events: &[LabEvent],
    log: &str,
) -> Option<Finding> {
    let is_start = |event: &LabEvent| matches!(event.kind, LabEventKind::NodeSpawned { .. });
    let mut exit_us = None;
    let mut reason = None;
    let mut has_started = false;
    for event in &events[events.iter().rposition(is_start)?..] {
        match &event.kind {
            // A process that a signal has killed has logged no reason.
            LabEventKind::NodeExited {
                code: Some(_),
                expected: false,
                ..
            } => {
                exit_us = Some(event.t_us);
            }
            LabEventKind::NodeStopping { why, .. } => reason = Some(why.as_str()),
            LabEventKind::ElectionVote { .. } | LabEventKind::NodeServing { .. } => {
                has_started = true;
            }
            _ => {}
        }
    }

    let exit_us = exit_us?;
    let error = reason.or_else(|| last_error(log))?;
    let mut text = format!(
        "Its error is: {}",
        String::from_iter(error.chars().take(ERROR_LENGTH_MAX))
    );

    // The last event that changed the data, unless the server has used that data since.
    let mut steps = evidence.protocol.steps.iter().rev();
    let last = steps.find(|step| {
        step.node == node && !matches!(step.action, Action::Starts | Action::FailsFsync(_))
    });
    let rule = match last.map(|step| (step.at_us, &step.action)) {
        _ if has_started => ("exit", "exited"),
        Some((at_us, Action::LosesPower(what))) => {
            let at = format_exact_offset(at_us);
            text += &format!(". This depends on the lab's model of a power cut (at {at}, {what})");
            ("no-start-after-power-cut", "failed to start")
        }
        _ => ("no-start", "failed to start"),
    };

    Some(Finding::new(
        exit_us,
        node,
        rule,
        &signature_of(error),
        text,
    ))
}

/// Returns the error that ends a server log: the innermost cause of a Java exception, or else the
/// message. An error after which the server has continued to log is not the reason for its exit.
fn last_error(log: &str) -> Option<&str> {
    let is_farewell = |line: &&str| line.contains("Exiting JVM") || line.contains("AuditProvider");
    let lines: Vec<&str> = log.lines().filter(|line| !is_farewell(line)).collect();
    let is_error = |line: &str| line.contains(" ERROR ") || line.contains(" panicked at ");
    let is_record =
        |line: &&str| is_error(line) || line.contains(" WARN ") || line.contains(" INFO ");
    let at = lines
        .iter()
        .rposition(is_record)
        .filter(|at| is_error(lines[*at]))?;
    let mut trace = lines[at + 1..].iter();
    let outermost = trace.next().copied();
    let innermost = trace
        .rev()
        .find_map(|line| line.strip_prefix("Caused by: "));
    let message = lines[at]
        .split_once(" - ")
        .map_or(lines[at], |(_, message)| message);
    innermost.or(outermost).or(Some(message))
}

/// Returns the first words of an error, without its numbers, paths and Java packages.
fn signature_of(error: &str) -> String {
    let words = error.split_whitespace().filter(|word| !word.contains('/'));
    let words = words.filter_map(|word| {
        word.trim_matches(|it: char| it.is_ascii_punctuation())
            .rsplit('.')
            .next()
    });
    // A zxid may be printed without its prefix, and may consist of letters.
    let words = words.filter(|word| {
        word.chars().all(|it| it.is_ascii_alphabetic())
            && !word.chars().all(|it| it.is_ascii_hexdigit())
    });
    Vec::from_iter(words.take(SIGNATURE_WORDS))
        .join("-")
        .to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_error_is_the_innermost_cause_of_the_last_error_record() {
        let old = "[t] ERROR a.B - old\njava.io.IOException: Input/output error\n\tat a.B\n";
        let exit = "[main] ERROR a.ServiceUtils - Exiting JVM with code 1\n";
        let later = "[t] WARN a.B - closing\nCaused by: java.net.SocketException: closed\n";
        for (last, expected) in [
            (
                "[t] ERROR a.B - Not able to truncate\n",
                "Not able to truncate",
            ),
            (
                "[t] ERROR a.B - exiting\na.Outer: x\n\tat a.B\n",
                "a.Outer: x",
            ),
            (
                "[t] ERROR a.B - exiting\na.Outer: x\nCaused by: b\nCaused by: c\n\tat a.B\n",
                "c",
            ),
            ("thread 'main' panicked at a.rs:1:\nzxid gap\n", "zxid gap"),
        ] {
            assert_eq!(
                last_error(&[old, later, last, exit].concat()),
                Some(expected)
            );
        }
        assert_eq!(last_error(&[old, later, exit].concat()), None);
    }

    #[test]
    fn signature_ignores_numbers_and_paths() {
        for (epoch, zxid, path) in [
            ("2", "0x300000001", "/a/n1/log.1"),
            ("b", "12884901889", "/b"),
        ] {
            let error = format!(
                "java.io.IOException: {path}: The current epoch, {epoch}, {zxid} is older than the last zxid"
            );
            assert_eq!(
                signature_of(&error),
                "ioexception-the-current-epoch-is-older"
            );
        }
    }
}
