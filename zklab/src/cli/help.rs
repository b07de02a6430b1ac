//! Layout of `zklab --help`, which groups the commands by task.

use std::fmt::Write;

use clap::builder::Styles;
use clap::builder::styling::Style;
use clap::error::{ContextKind, ContextValue};
use clap::{Command, CommandFactory};

use super::Cli;
use crate::fault::registry::TABLE;

/// Headings and their commands. Commands that are in no group are listed last.
const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Labs",
        &[
            "demo", "up", "down", "ls", "status", "wait", "watch", "env", "add", "rm",
        ],
    ),
    (
        "Process faults",
        &[
            "kill-leader",
            "kill",
            "stop",
            "start",
            "restart",
            "pause",
            "resume",
        ],
    ),
    (
        "Network, disk and clock faults",
        &[
            "partition",
            "throttle",
            "link",
            "drop",
            "hold",
            "disk",
            "clock",
            "heal",
        ],
    ),
    (
        "Request faults and client traffic",
        &[
            "drop-request",
            "drop-response",
            "delay",
            "disconnect",
            "expire",
            "pause-client",
            "route",
            "rewind",
            "rules",
            "sessions",
            "trace",
        ],
    ),
    (
        "Inspection",
        &["cli", "logs", "events", "digest", "pcap", "exec", "shell"],
    ),
    (
        "Testing",
        &[
            "test", "run", "chaos", "replay", "shrink", "scenario", "export", "report", "load",
            "check",
        ],
    ),
    (
        "Other commands",
        &["bench", "doctor", "completions", "help"],
    ),
];

/// Returns the command-line definition with the grouped help template.
#[must_use]
pub fn command_with_grouped_help() -> Command {
    let command = Cli::command();
    let template = template(&command);
    command.help_template(template)
}

/// Adds the right command to the error for a kind of partition that was used as a command. Only a
/// scenario step may omit `partition`.
pub(crate) fn suggest_partition(mut error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(verb)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };
    let mut verbs = TABLE.iter().map(|row| row.verbs);
    if verbs.any(|verbs| verbs[0] == "partition" && verbs[1..].contains(&verb.as_str())) {
        let tip = format!("{verb} is a kind of partition; use 'zklab partition {verb} …'");
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![tip.into()]),
        );
    }
    error
}

fn template(command: &Command) -> String {
    let styles = Styles::styled();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut text = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    let mut rest: Vec<(&str, String)> = command
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
        .map(|command| {
            let about = command.get_about().map(ToString::to_string);
            let mut about = about.unwrap_or_default();
            for alias in command.get_visible_aliases() {
                let _ = write!(about, " (or {alias})");
            }
            (command.get_name(), about)
        })
        .chain([(
            "help",
            "Print this help, or the help of a command".to_owned(),
        )])
        .collect();
    let width = rest.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let mut group = |title: &str, commands: Vec<(&str, String)>| {
        if commands.is_empty() {
            return;
        }
        let _ = write!(text, "\n{}:\n", styled(header, title));
        for (name, about) in commands {
            let pad = " ".repeat(width - name.len());
            let _ = writeln!(text, "  {}{pad}  {about}", styled(literal, name));
        }
    };
    for (title, names) in GROUPS {
        let mut commands = Vec::new();
        for name in names {
            if let Some(index) = rest.iter().position(|(known, _)| known == name) {
                commands.push(rest.remove(index));
            }
        }
        group(title, commands);
    }
    group("More", rest);
    let options = styled(header, "Global options");
    let _ = write!(text, "\n{options}:\n{{options}}{{after-help}}");
    text
}

fn styled(style: &Style, text: &str) -> String {
    format!("{}{text}{}", style.render(), style.render_reset())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_shown_once_and_fits_a_small_terminal() {
        let mut command = command_with_grouped_help().term_width(80);
        let help = command.render_help().to_string();
        for known in command.get_subcommands() {
            let begin = format!("  {} ", known.get_name());
            let lines = help.lines().filter(|line| line.starts_with(&begin));
            assert_eq!(lines.count(), 1, "{begin:?} in {help}");
        }
        for line in help.lines() {
            assert!(line.chars().count() <= 80, "{line:?}");
        }
    }

    #[test]
    fn kind_of_partition_as_a_command_gets_the_right_command() {
        let error = |line: &str| {
            let parsed = command_with_grouped_help().try_get_matches_from(line.split(' '));
            suggest_partition(parsed.unwrap_err()).to_string()
        };
        assert!(error("zklab isolate n2 --for 1s").contains("zklab partition isolate"));
        assert!(error("zklab -q halves").contains("zklab partition halves"));
        assert!(!error("zklab stauts").contains("partition"));
    }
}
