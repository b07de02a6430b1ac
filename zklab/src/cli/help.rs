//! Layout of `zklab --help`, which groups the commands by task, and of the short help.

use std::fmt::Write;

use clap::builder::Styles;
use clap::builder::styling::Style;
use clap::{Command, CommandFactory};

use super::Cli;

/// The commands of the short help.
const MAIN_COMMANDS: [&str; 13] = [
    "demo",
    "up",
    "status",
    "kill-leader",
    "watch",
    "heal",
    "cli",
    "env",
    "down",
    "test",
    "run",
    "report",
    "doctor",
];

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

/// Template of `zklab run -h`.
const SHORT_RUN_HELP: &str = "\
{about-with-newline}
{usage-heading} {usage}

A scenario is a file, a directory, a name from `zklab scenario ls`, or `all`.

  --seed <SEED>           First seed (default: random)
  --count <N>             Number of seeds per scenario
  --jobs <N>              Number of cases to run in parallel
  --nodes <N>             Number of voting servers
  --server <SERVER>       A zkd binary, `apache`, `apache:VERSION` or `mixed`
  --from <ZOO_CFG>        Copy an ensemble's settings, size and data
  --set <KEY=VALUE>       Add a setting to every server's zoo.cfg
  --app <NAME=COMMAND>    Run your application in the lab
  --junit <FILE>          Write the results as JUnit XML
  --inconclusive-as fail  Fail unless every scenario ran and passed
  --dry-run               Print the schedule without running it

  zklab run leader-kill-loop
  zklab run scenarios@all --retries 3 --inconclusive-as fail

`zklab run --help` lists all options.";

/// Replaces the help with one that fits on a screen, if these words ask for the short help.
pub(super) fn shorten_help(root: Command, words: &[&str]) -> Command {
    match words {
        [] | ["-h", ..] => {
            let template = short_template(&root);
            root.help_template(template)
        }
        ["run", rest @ ..] if rest.contains(&"-h") && !rest.contains(&"--help") => {
            root.mut_subcommand("run", |run| run.help_template(SHORT_RUN_HELP))
        }
        _ => root,
    }
}

/// Describes the commands that a new user needs, and only names those for faults.
fn short_template(root: &Command) -> String {
    let styles = Styles::styled();
    let mut text = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");

    let commands = MAIN_COMMANDS
        .iter()
        .filter_map(|name| root.find_subcommand(name));
    for command in commands {
        let name = styled(styles.get_literal(), &format!("{:11}", command.get_name()));
        let about = command.get_about().map(ToString::to_string);
        let _ = writeln!(text, "  {name}  {}", about.unwrap_or_default());
    }

    text + "\nFaults: kill, restart, pause, isolate, partition, throttle, link, disk, clock,\n        \
            expire\n\n\
            `zklab --help` lists all commands, and `zklab COMMAND -h` explains one."
}

/// Returns the command-line definition with the grouped help template.
#[must_use]
pub(crate) fn command_with_grouped_help() -> Command {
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

    #[test]
    fn short_help_fits_on_one_screen() {
        for words in [&[][..], &["-h"], &["run", "-h"]] {
            let root = shorten_help(command_with_grouped_help().term_width(80), words);
            let help = root.try_get_matches_from([&["zklab"], words].concat());
            let help = help.unwrap_err().to_string();

            assert!(help.lines().count() < 24, "{help}");
            assert!(help.contains("--help` lists all"), "{help}");
        }
    }

    #[test]
    fn short_help_names_only_what_exists() {
        let root = command_with_grouped_help();
        for name in MAIN_COMMANDS {
            assert!(root.find_subcommand(name).is_some(), "{name}");
        }

        let run = root.find_subcommand("run").unwrap();
        let words = SHORT_RUN_HELP.split_whitespace();
        for name in words.filter_map(|word| word.strip_prefix("--")) {
            let exists = run
                .get_arguments()
                .any(|option| option.get_long() == Some(name));
            assert!(exists || name == "help`", "{name}");
        }
    }
}
