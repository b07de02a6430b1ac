//! Parses the command line, dispatches to the subcommand and sets the exit code.

use std::io::Write as _;
use std::process::ExitCode;

use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_bench::baseline;
use zklab_ensemble::supervisor::client::{SUPERVISE_SUBCOMMAND, TRY_NETWORK, try_network};
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_ensemble::supervisor::reaper::{self, REAPER_SUBCOMMAND};
use zklab_scenario::apptest::sweep::framework;
use zklab_scenario::kubernetes;
use zklab_scenario::program::{WATCHDOG, run_watchdog};

use super::parse::{Invocation, ParseError, parse};
use super::{Color, Command, complete, import};
use crate::args::guide;
use crate::client::{cli, load};
use crate::context::{Context, call_supervisor, hangup};
use crate::fault::{kill_leader, relay};
use crate::lab::{demo, digest, doctor, events, exec, labs, logs, pcap, up, wait};
use crate::output::Printer;
use crate::run::{again, chaos, check, export, scenario};
use crate::{bench, fault, report, run, test, watch};

/// Runs the internal subcommand that the first argument names, if any. zklab starts its child
/// processes this way.
fn run_internal_command() -> Option<ExitCode> {
    let mut args = std::env::args_os().skip(1);
    let name = args.next()?;
    let arg = args.next().unwrap_or_default();
    let arg = arg.to_string_lossy();

    let done = match name.to_str()? {
        SUPERVISE_SUBCOMMAND => zklab_ensemble::supervisor::run(),
        REAPER_SUBCOMMAND => {
            reaper::run(&arg).doing(|| "the lab's cleanup process failed".to_owned())
        }
        WATCHDOG => run_watchdog(&arg),
        kubernetes::AGENT => kubernetes::run_agent(&arg),
        kubernetes::CLEANUP_WATCHDOG => kubernetes::run_cleanup_watchdog(&arg),
        framework::SUBCOMMAND => framework::serve(),
        TRY_NETWORK => try_network(&arg),
        bench::WORKER_COMMAND => bench::run_worker(),
        baseline::RELAY_SUBCOMMAND => {
            baseline::relay(&arg).doing(|| "a relay process exited".to_owned())
        }
        _ => return None,
    };

    Some(match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => ExitCode::from(failure.exit.code()),
    })
}

/// Runs `zklab` and returns its exit code.
pub fn main() -> ExitCode {
    let asked_us = now_us();
    if let Some(exit) = run_internal_command() {
        return exit;
    }
    if let Some(exit) = complete::handle_request() {
        return exit;
    }

    let has_app = |lab: &str, name: &str| {
        let info = call_supervisor::<LabInfo>(lab, &Request::Info);
        info.is_ok_and(|info| info.apps.iter().any(|app| app.name == name))
    };
    let Invocation {
        cli,
        is_lab_explicit,
        action,
    } = match parse(&Vec::from_iter(std::env::args_os()), has_app) {
        Ok(invocation) => invocation,
        Err(ParseError::Help(help)) => help.exit(),
        Err(ParseError::Ambiguous(error)) => {
            let is_json = std::env::args_os().any(|arg| arg == "--json");
            Printer::new(is_json, false, false, false, None).error(&error);
            return ExitCode::from(error.exit.code());
        }
        Err(ParseError::Usage(text)) => {
            let _ = write!(std::io::stderr(), "{text}");
            return ExitCode::from(Exit::Usage.code());
        }
    };

    let color = match cli.global.color {
        Color::Auto => None,
        Color::Always => Some(true),
        Color::Never => Some(false),
    };
    let out = Printer::new(
        cli.global.json,
        cli.global.quiet,
        cli.global.verbose,
        !cli.global.no_progress,
        color,
    );
    let mut context = Context {
        started_us: asked_us,
        lab: cli.global.lab,
        is_lab_explicit,
        out,
    };

    let done = import::with_imported_config(&mut context, cli.command, dispatch);
    let done = hangup::check_lab_is_running()
        .and(done)
        .and_then(|exit| match exit {
            Exit::Ok => crate::output::check_written().map(|()| exit),
            // A failure exit code is more informative than a report of incomplete output.
            _ => Ok(exit),
        });

    let exit = done.unwrap_or_else(|failure| {
        context.out.error(&failure);
        let names_command = failure.hint.is_some_and(|hint| hint.contains("zklab "));
        if let Some(verb) = action.filter(|_| failure.exit == Exit::Usage && !names_command) {
            context.out.stderr_line(&guide::format_examples(&verb));
        }
        failure.exit
    });
    ExitCode::from(exit.code())
}

fn dispatch(context: &mut Context, command: Command) -> Result<Exit, LabError> {
    match command {
        Command::Up(args) => up::run(context, args),
        Command::Down(args) => labs::down(context, args),
        Command::Ls => labs::ls(context),
        Command::Status(args) => labs::status(context, &args),
        Command::Relay(command) => relay::run(context, command),
        Command::Pcap(args) => pcap::run(context, args),
        Command::Exec(args) => exec::run(context, &args),
        Command::Demo => demo::run(context),
        Command::Wait(args) => wait::run(context, &args),
        Command::Env(args) => labs::env(context, &args),
        Command::KillLeader(args) => kill_leader::run(context, &args),
        Command::Digest(args) => digest::run(context, &args),
        Command::Fault(command) => fault::run(context, command),
        Command::Logs(args) => logs::run(context, &args),
        Command::Events(args) => events::run(context, &args),
        Command::Load(args) => load::run(context, args),
        Command::Run(args) => run::run(context, &args),
        Command::Test(args) => test::run(context, args),
        Command::Bench(args) => bench::run(context, &args),
        Command::Chaos(args) => chaos::run(context, &args),
        Command::Replay(args) => again::replay(context, &args),
        Command::Shrink(args) => again::shrink(context, &args),
        Command::Scenario { command } => scenario::run(context, command),
        Command::Export { command } => export::run(context, command),
        Command::Check(args) => check::run(context, &args),
        Command::Report(args) => report::run(context, &args),
        Command::Watch(args) => watch::run(context, args),
        Command::Cli(args) => cli::run(context, args),
        Command::Doctor => Ok(doctor::run(context)),
        Command::Completions { shell } => {
            complete::print_completion_script(&context.out, shell)?;
            Ok(Exit::Ok)
        }
    }
}
