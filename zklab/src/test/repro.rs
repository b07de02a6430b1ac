//! Derives the command lines that reproduce a run from the command line of `zklab test`.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::Path;

use zklab_base::error::LabError;
use zklab_ensemble::node::secrets::{HIDDEN, conceal_arguments};
use zklab_ensemble::supervisor::protocol::HexSeed;
use zklab_scenario::{RunDir, shell_join};

use super::args::TestArgs;
use crate::output::CommandCompletion;

/// The option that chooses the faults of a single run, and that it takes a value.
const SEED_OPTION: [(&str, bool); 1] = [("--seed", true)];
/// The options that choose the cases of a sweep, and whether each takes a value.
const SWEEP_OPTIONS: [(&str, bool); 12] = [
    ("--sweep", false),
    ("--fail-fast", false),
    ("--json", false),
    ("--budget", true),
    ("--jobs", true),
    ("-j", true),
    ("--faults", true),
    ("--waive", true),
    ("--only", true),
    ("--ignore", true),
    ("--depth", true),
    ("--inject", true),
];

/// Returns the command line with `--seed` set. The last `command_len` arguments are the user's
/// command.
pub(super) fn with_seed(args: Vec<OsString>, command_len: usize, seed: HexSeed) -> String {
    let (options, command) = split(args, command_len, &SEED_OPTION).published();
    format!("{options} --seed {seed} {command}")
}

/// Returns the command line for one case of a sweep, before and after its `--inject` options.
pub(super) fn around_injections(args: Vec<OsString>, command_len: usize) -> (String, String) {
    split(args, command_len, &SWEEP_OPTIONS).published()
}

/// Returns the command line that runs the command of a sweep once, without faults.
pub(super) fn without_faults(args: Vec<OsString>, command_len: usize) -> String {
    let (options, command) = split(args, command_len, &fault_options()).published();
    format!("{options} --calm {command}")
}

/// Returns the options that a run without faults rejects.
fn fault_options() -> Vec<(&'static str, bool)> {
    [&SWEEP_OPTIONS[..], &[("--allow-errors", false)]].concat()
}

/// Returns what makes the published command lines runnable. A terminal shows the arguments of the
/// user's command. Elsewhere, a script in `kept_dir` has whatever may be a secret.
///
/// # Errors
/// Fails if a script cannot be written.
pub(super) fn completions(
    args: &TestArgs,
    kept_dir: Option<&Path>,
) -> Result<Vec<CommandCompletion>, LabError> {
    let forms = if args.is_per_request() {
        vec![
            ("command", SWEEP_OPTIONS.to_vec()),
            ("command-calm", fault_options()),
        ]
    } else {
        vec![("command", SEED_OPTION.to_vec())]
    };

    let mut completions: Vec<CommandCompletion> = Vec::new();
    for (name, removed) in forms {
        let line = split(std::env::args_os().collect(), args.command.len(), &removed);
        let published = line.published();
        let (options, command) = line.complete();
        let is_public = published.0 == options && published.1 == command;
        if is_public || completions.iter().any(|known| known.published == published) {
            continue;
        }

        let runnable = if published.0 == options && io::stderr().is_terminal() {
            (options, command)
        } else if let Some(dir) = kept_dir {
            let script = format!("exec {options} \"$@\" {command}");
            let path = RunDir::create(dir)?.save_private_command(name, &script)?;
            (shell_join(&["sh".into(), path.into()]), String::new())
        } else {
            continue;
        };
        completions.push(CommandCompletion {
            published,
            runnable,
        });
    }
    Ok(completions)
}

/// A command line of `zklab test`, to which options can be added.
struct CommandLine {
    /// `zklab` and its own arguments.
    options: Vec<OsString>,
    /// The user's program and its arguments.
    command: Vec<OsString>,
}

impl CommandLine {
    /// Returns the text before and after the added options.
    fn complete(&self) -> (String, String) {
        let command = format!("-- {}", shell_join(&self.command));
        (shell_join(&self.options), command)
    }

    /// Like [`Self::complete`], without what may be a secret.
    fn published(&self) -> (String, String) {
        let mut command = format!("-- {}", shell_join(&self.command[..1]));
        if self.command.len() > 1 {
            command += &format!(" {HIDDEN}");
        }
        (shell_join(&conceal_arguments(&self.options)), command)
    }
}

/// Returns the command line without the `removed` options.
fn split(mut args: Vec<OsString>, command_len: usize, removed: &[(&str, bool)]) -> CommandLine {
    let command = args.split_off(args.len() - command_len);
    let mut kept = vec![OsString::from("zklab")];
    let mut rest = args.into_iter().skip(1);
    while let Some(argument) = rest.next() {
        let text = argument.to_string_lossy();
        let option = removed.iter().find(|(name, _)| {
            let is_short = name.len() == 2;
            let value = text.strip_prefix(name);
            value.is_some_and(|value| value.is_empty() || value.starts_with('=') || is_short)
        });
        match option {
            Some((name, true)) if text == *name => drop(rest.next()),
            None if text != "--" => kept.push(argument),
            _ => {}
        }
    }

    CommandLine {
        options: kept,
        command,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn only_zklabs_own_options_are_replaced() {
        let line = args("/bin/zklab test --seed=1 -n 5 pytest --seed 2");
        assert_eq!(
            with_seed(line, 3, HexSeed(0xab_cdef)),
            "zklab test -n 5 --seed abcdef -- pytest …"
        );
        let line = args("zklab test --sweep -j4 --only /a --budget=1m --set a=b -- make -j 2");
        let (before, after) = around_injections(line, 3);
        assert_eq!([before, after], ["zklab test --set 'a=…'", "-- make …"]);
        let line = args("zklab test --sweep --allow-errors=75 --verify ./check -- ./app");
        assert_eq!(
            without_faults(line, 1),
            "zklab test --verify ./check --calm -- ./app"
        );
    }
}
