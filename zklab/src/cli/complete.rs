//! Dynamic shell completion of the nodes, labs and faults that currently exist, in addition to
//! commands and options.
//!
//! The shell calls this program for candidates; `zklab completions` prints the script for that. An
//! argument's value name in the help (`NODE`, `FAULT`) selects its completer, so commands need no
//! completion code of their own.

use std::ffi::{OsStr, OsString};
use std::process::ExitCode;

use clap::Command;
use clap_complete::Shell;
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use clap_complete::env::{CompleteEnv, Shells};
use zklab_base::error::{ErrorContext as _, LabError};
use zklab_base::event::fault_kind::FaultGroup;
use zklab_ensemble::cluster::select::ROLES;
use zklab_ensemble::supervisor::client::Connection;
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};

use crate::cli;
use crate::output::Printer;

/// Environment variable that the shell sets when it requests completions.
const COMPLETE_ENV: &str = "ZKLAB_COMPLETE";

/// Handles a completion request from a shell. Returns `None` if this invocation is not one.
pub(super) fn handle_request() -> Option<ExitCode> {
    let completer = CompleteEnv::with_factory(command).var(COMPLETE_ENV);
    match completer.try_complete(std::env::args_os(), None) {
        Ok(false) => None,
        Ok(true) => Some(ExitCode::SUCCESS),
        // The shell would not display an error message.
        Err(_) => Some(ExitCode::FAILURE),
    }
}

/// Prints the script that registers the completions with `shell`.
pub(super) fn print_completion_script(out: &Printer, shell: Shell) -> Result<(), LabError> {
    let name = shell.to_string();
    let shells = Shells::builtins();
    let completer = shells
        .completer(&name)
        .ok_or_else(|| LabError::usage(format!("completions are not supported for {name}")))?;
    let mut text = Vec::new();
    completer
        .write_registration(
            COMPLETE_ENV,
            "zklab",
            "zklab",
            &own_program_path(),
            &mut text,
        )
        .doing(|| format!("cannot write a script for {name}"))?;
    out.raw(&text);
    Ok(())
}

/// Returns a name for this program that works from any directory.
fn own_program_path() -> String {
    let called = std::env::args().next().unwrap_or_default();
    if !called.contains('/') {
        return called;
    }
    let path = std::path::absolute(&called);
    path.map_or(called, |path| path.display().to_string())
}

fn command() -> Command {
    with_completers(cli::command_with_grouped_help())
}

fn with_completers(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        let names = arg.get_value_names().unwrap_or_default();
        let offer: fn() -> Vec<String> = match names.first().map(|name| name.as_str()) {
            Some("NODE" | "NODES" | "LINK") => nodes,
            Some("NAME") if matches!(arg.get_id().as_str(), "lab" | "name") => labs,
            Some("FAULT") => faults,
            _ => return arg,
        };
        arg.add(ArgValueCompleter::new(move |typed: &OsStr| {
            candidates(typed, offer)
        }))
    });
    command.mut_subcommands(with_completers)
}

/// Returns the completions for the last item of `typed`. Items are separated by `,`, `:` or `>`.
fn candidates(typed: &OsStr, offer: fn() -> Vec<String>) -> Vec<CompletionCandidate> {
    let Some(typed) = typed.to_str() else {
        return Vec::new();
    };
    let begin = typed.rfind([',', ':', '>']).map_or(0, |index| index + 1);
    let (before, word) = typed.split_at(begin);
    let is_listed = |one: &str| before.split([',', ':', '>']).any(|known| known == one);
    let fitting = offer().into_iter();
    let fitting = fitting.filter(|one| one.starts_with(word) && !is_listed(one));
    fitting
        .map(|one| CompletionCandidate::new(format!("{before}{one}")))
        .collect()
}

fn nodes() -> Vec<String> {
    let Some(info) = query_lab::<LabInfo>(&Request::Info) else {
        return Vec::new();
    };
    let nodes = info.nodes.iter().map(|node| node.id.to_string());
    // Application names are accepted in place of node names.
    let apps = info.apps.into_iter().map(|app| app.name);
    nodes.chain(apps).chain(ROLES.map(str::to_owned)).collect()
}

fn labs() -> Vec<String> {
    let labs = RuntimeDir::open().and_then(|root| root.list_running_and_clean_up());
    labs.unwrap_or_default()
}

fn faults() -> Vec<String> {
    let status: Option<zklab_ensemble::cluster::status::Status> = query_lab(&Request::Status);
    let ids = status.into_iter().flat_map(|status| status.faults);
    let ids = ids.map(|fault| fault.id);
    let groups = ["all"]
        .into_iter()
        .chain(FaultGroup::ALL.map(FaultGroup::name));
    ids.chain(groups.map(str::to_owned)).collect()
}

/// Sends a request to the lab that the command line selects. Errors are ignored during completion.
fn query_lab<T: serde::de::DeserializeOwned>(request: &Request) -> Option<T> {
    let args: Vec<OsString> = std::env::args_os().collect();
    let lab = lab_option_value(&args).or_else(|| std::env::var("ZKLAB_LAB").ok());
    let lab = lab.unwrap_or_else(|| "default".to_owned());
    let mut connection = Connection::open(&RuntimeDir::open().ok()?, &lab).ok()?;
    connection.call(request, |_| true).ok()?
}

/// Returns the value of `-L` or `--lab`.
fn lab_option_value(args: &[OsString]) -> Option<String> {
    let args: Vec<&str> = args.iter().filter_map(|word| word.to_str()).collect();
    let index = args.iter().position(|word| {
        matches!(*word, "-L" | "--lab") || word.starts_with("--lab=") || word.starts_with("-L")
    })?;
    match args[index] {
        "-L" | "--lab" => args.get(index + 1).map(|word| (*word).to_owned()),
        word => {
            let name = word.strip_prefix("--lab=").or(word.strip_prefix("-L"));
            name.map(str::to_owned)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Vec<String> {
        ["n1", "n2", "leader"].map(str::to_owned).to_vec()
    }

    #[test]
    fn completes_last_item_of_list() {
        let offered = |typed: &str| -> Vec<String> {
            let found = candidates(OsStr::new(typed), three).into_iter();
            let words = found.map(|one| one.get_value().to_string_lossy().into_owned());
            words.collect()
        };
        assert_eq!(offered("n"), ["n1", "n2"]);
        assert_eq!(offered("n1,l"), ["n1,leader"]);
        assert_eq!(offered("n1:"), ["n1:n2", "n1:leader"]);
        assert!(offered("x").is_empty());
    }

    #[test]
    fn lab_option_is_found_in_every_form() {
        for (line, lab) in [
            ("zklab -L one kill n", Some("one")),
            ("zklab kill --lab=two n", Some("two")),
            ("zklab -Lthree kill n", Some("three")),
            ("zklab kill n", None),
        ] {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(lab_option_value(&words).as_deref(), lab, "{line}");
        }
    }
}
