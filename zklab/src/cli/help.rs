//! Layout of `zklab --help`, which groups the commands by task.

use std::fmt::Write;

use clap::builder::Styles;
use clap::builder::styling::Style;
use clap::{Command, CommandFactory};

use super::Cli;

/// Headings and their commands. Commands that are in no group are listed last.
const GROUPS: [(&str, &[&str]); 8] = [
    (
        "First steps",
        &["up", "status", "kill-leader", "watch", "down"],
    ),
    ("Labs", &["demo", "ls", "wait", "env", "add", "rm"]),
    (
        "Process faults",
        &["kill", "stop", "start", "restart", "pause", "resume"],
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
            "sessions",
            "trace",
        ],
    ),
    (
        "Inspection",
        &["cli", "logs", "events", "digest", "pcap", "exec"],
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

fn template(command: &Command) -> String {
    let styles = Styles::styled();
    let header = styles.get_header();
    let literal = styles.get_literal();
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
            assert_eq!(
                lines.count(),
                usize::from(!known.is_hide_set()),
                "{begin:?} in {help}"
            );
        }
        for line in help.lines() {
            assert!(line.chars().count() <= 80, "{line:?}");
        }
    }
}
