//! Parses the command line, dispatches to the subcommand and sets the exit code. Each group of
//! subcommands has its own file.

mod again;
mod bench;
mod check;
mod cli;
mod complete;
mod demo;
mod digest;
mod doctor;
mod events;
mod exec;
mod export;
mod interrupt;
mod kill_leader;
mod labs;
mod load;
mod logs;
mod members;
mod named;
mod network;
mod nodes;
mod pcap;
mod prune;
mod queue;
mod report;
mod run;
mod scenario;
mod test;
mod up;
mod wait;
mod watch;
mod wire;

use std::process::ExitCode;

use clap::FromArgMatches;
use clap::parser::ValueSource;
use serde::de::DeserializeOwned;

use crate::bench::floor;
use crate::cli::{Cli, Color, Command, command};
use crate::clock::now_us;
use crate::ensemble::select;
use crate::ensemble::status::Status;
use crate::failure::{Context as _, Exit, Failure};
use crate::id::NodeId;
use crate::report::Out;
use crate::supervisor::client::{Connection, SUPERVISE, TRY_NETWORK, try_network};
use crate::supervisor::guard::{self, GUARD};
use crate::supervisor::home::Root;
use crate::supervisor::protocol::{Fault, Info, InfoNode, Request};

/// Global options and output settings passed to every command.
#[derive(Debug)]
struct Context {
    /// Time at which the program started.
    asked_us: u64,
    /// Name of the target lab.
    lab: String,
    /// Whether the lab was named on the command line, rather than by `ZKLAB_LAB` or by default.
    is_named: bool,
    /// Output for results and messages.
    out: Out,
}

impl Context {
    /// Sends a request to the lab's supervisor and returns its response.
    fn ask<T: DeserializeOwned>(&self, request: &Request) -> Result<T, Failure> {
        ask(&self.lab, request)
    }

    /// Resolves node selectors; no selectors means all nodes. Queries the lab's status only if a
    /// selector is not a node name.
    fn nodes<'a>(&self, info: &'a Info, words: &[String]) -> Result<Vec<&'a InfoNode>, Failure> {
        let ids: Vec<NodeId> = info.nodes.iter().map(|node| node.id).collect();
        let is_name = |word: &str| word.parse::<NodeId>().is_ok();
        let chosen = if words.is_empty() {
            ids
        } else if select::split(words).all(is_name) {
            let names = select::split(words);
            let names = names.map(|word| select::among(&info.lab, &ids, word));
            names.collect::<Result<_, _>>()?
        } else {
            select::nodes(&self.ask::<Status>(&Request::Status)?, words)?
        };
        let nodes = info.nodes.iter();
        Ok(nodes.filter(|node| chosen.contains(&node.id)).collect())
    }
}

/// Sends a request to the supervisor of `lab` and returns its response.
fn ask<T: DeserializeOwned>(lab: &str, request: &Request) -> Result<T, Failure> {
    Connection::open(&Root::open()?, lab)?
        .call(request, |_| true)?
        .ok_or_else(|| Failure::new(Exit::Interrupted, "interrupted"))
}

/// Runs the internal subcommand that the first argument names, if any. zklab starts its child
/// processes this way.
fn hidden() -> Option<ExitCode> {
    let mut words = std::env::args_os().skip(1);
    let (what, word) = (words.next()?, words.next().unwrap_or_default());
    let word = word.to_string_lossy();
    let done = match what.to_str()? {
        SUPERVISE => crate::supervisor::run(),
        GUARD => guard::run(&word).doing(|| "the lab's cleanup process failed".to_owned()),
        TRY_NETWORK => try_network(&word),
        bench::PART => bench::part(),
        floor::RELAY => floor::relay(&word).doing(|| "a relay process exited".to_owned()),
        _ => return None,
    };
    Some(match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => ExitCode::from(failure.exit.code()),
    })
}

/// Runs `zklab` and returns its exit code.
#[must_use]
pub fn main() -> ExitCode {
    let asked_us = now_us();
    if let Some(exit) = hidden() {
        return exit;
    }
    if let Some(exit) = complete::answer() {
        return exit;
    }
    let mut command = command();
    let parsed = command.try_get_matches_from_mut(std::env::args_os());
    let mut is_named = false;
    let parsed = parsed.and_then(|matches| {
        is_named = matches.value_source("lab") == Some(ValueSource::CommandLine);
        Cli::from_arg_matches(&matches)
    });
    let cli = match parsed {
        Ok(cli) => cli,
        Err(error) => error.format(&mut command).exit(),
    };
    let color = match cli.global.color {
        Color::Auto => None,
        Color::Always => Some(true),
        Color::Never => Some(false),
    };
    let out = Out::new(
        cli.global.json,
        cli.global.quiet,
        cli.global.verbose,
        !cli.global.no_progress,
        color,
    );
    let mut context = Context {
        asked_us,
        lab: cli.global.lab,
        is_named,
        out,
    };
    let done = dispatch(&mut context, cli.command).and_then(|exit| match exit {
        Exit::Ok => crate::report::is_written().map(|()| exit),
        // A failure exit code is more informative than a report of incomplete output.
        _ => Ok(exit),
    });
    let exit = done.unwrap_or_else(|failure| {
        context.out.failure(&failure);
        failure.exit
    });
    ExitCode::from(exit.code())
}

fn dispatch(context: &mut Context, command: Command) -> Result<Exit, Failure> {
    match command {
        Command::Up(args) => up::run(context, args),
        Command::Down(args) => labs::down(context, args),
        Command::Ls => labs::ls(context),
        Command::Status(args) => labs::status(context, &args),
        Command::Link { command } => network::link(context, command),
        Command::Partition(args) => network::partition(context, args),
        Command::Drop(args) => wire::withhold(context, args, false),
        Command::Hold(args) => wire::withhold(context, args, true),
        Command::Pcap(args) => pcap::run(context, args),
        Command::Heal(args) => network::heal(context, args),
        Command::Exec(args) => exec::run(context, &args),
        Command::Shell(args) => exec::shell(context, args.node),
        Command::Demo => demo::run(context),
        Command::Wait(args) => wait::run(context, &args),
        Command::Env(args) => labs::env(context, &args),
        Command::Add(args) => members::add(context, &args),
        Command::Rm(args) => members::rm(context, args),
        Command::KillLeader(args) => kill_leader::run(context, &args),
        Command::Kill(args) => nodes::kill(context, args),
        Command::Digest(args) => digest::run(context, &args),
        Command::Disk(args) => nodes::disk(context, args),
        Command::Clock(args) => nodes::clock(context, args),
        Command::Start(args) => {
            nodes::act(context, &Request::Fault(Fault::Start { nodes: args.nodes }))
        }
        Command::Stop(args) => nodes::stop(context, args),
        Command::Resume(args) => nodes::act(
            context,
            &Request::Fault(Fault::Resume { nodes: args.nodes }),
        ),
        Command::Pause(args) => nodes::pause(context, args),
        Command::Restart(args) => nodes::restart(context, args),
        Command::Logs(args) => logs::run(context, &args),
        Command::Events(args) => events::run(context, &args),
        Command::Load(args) => load::run(context, args),
        Command::Run(args) => run::run(context, &args),
        Command::Test(args) => test::run(context, args),
        Command::Bench(args) => bench::run(context, &args),
        Command::Chaos(args) => again::chaos(context, &args),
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
            complete::script(&context.out, shell)?;
            Ok(Exit::Ok)
        }
    }
}
