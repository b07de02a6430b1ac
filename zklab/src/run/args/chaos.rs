//! Arguments of `chaos`, `replay`, `shrink` and `scenario`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{FirstSeed, ResultArgs};
use crate::args::lab_options::{LabArgs, default_text, for_scenarios};
use crate::args::value::duration;

/// Arguments of `zklab chaos`.
#[derive(Debug, Args)]
#[command(
    after_help = "Three rounds in four interrupt the synchronization of a server that has fallen \
        behind, and then change the leader. The fourth injects overlapping random faults. Each round \
        uses a new lab, so a failing round is short and can be replayed. A round is one case. The exit code is as for \
        `zklab run`, and 4 if no round finished.\n\n\
        Example: zklab chaos -n 3 --faults net,proc,disk --server apache:3.9.3 --for 10m"
)]
#[command(mut_args(for_scenarios))]
#[command(mut_arg("nodes", |option| option.default_value("5")))]
#[command(mut_arg("tick", default_text("500ms, and 200ms in a round of random faults")))]
pub struct ChaosArgs {
    #[command(flatten)]
    pub(crate) lab: LabArgs,
    /// Time limit, at which the running round is cut short. It counts only if it has failed by then.
    /// A limit below --round runs one whole round
    #[arg(long = "for", default_value = "1m", value_parser = duration, value_name = "DURATION")]
    pub for_: Duration,
    /// Fault types to inject: net, proc, disk, clock
    #[arg(
        long,
        default_value = "net,proc",
        value_delimiter = ',',
        value_name = "KIND"
    )]
    pub faults: Vec<String>,
    /// Frequency of random faults, from 0 (occasional) to 1 (overlapping)
    #[arg(long, default_value_t = 0.5, value_parser = parse_fraction, value_name = "N")]
    pub intensity: f64,
    /// Seed of the first round, or `random`
    #[arg(long, default_value = "random", value_name = "SEED", value_parser = super::first_seed)]
    pub seed: FirstSeed,
    /// How long a round injects random faults
    #[arg(long, default_value = "3s", value_parser = duration, value_name = "DURATION")]
    pub round: Duration,
    /// Directory for the results of rounds that did not pass
    #[arg(long, default_value = "runs", value_name = "DIR")]
    pub runs: PathBuf,
    /// Run only this round of the seed, counted from 1
    #[arg(long, value_name = "N", requires = "seed", conflicts_with = "for_")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) only_round: Option<u32>,
    #[command(flatten)]
    pub(crate) results: ResultArgs,
}

fn parse_fraction(text: &str) -> Result<f64, String> {
    text.parse()
        .ok()
        .filter(|number| (0.0..=1.0).contains(number))
        .ok_or_else(|| format!("{text:?} is not a number between 0 and 1"))
}

/// Arguments of `zklab replay`.
#[derive(Debug, Args)]
#[command(after_help = "The run directory describes the lab. Lab options override that.")]
#[command(mut_args(for_scenarios))]
#[command(mut_arg("server", default_text("the same as in the original run")))]
pub struct ReplayArgs {
    #[command(flatten)]
    pub(crate) lab: LabArgs,
    /// Run directory of a case: runs/TIME_SEED, runs/TIME/CASE or runs/last
    #[arg(value_name = "RUN")]
    pub run: PathBuf,
    /// Inject the faults at the recorded times and on the recorded nodes, instead of evaluating the
    /// scenario's conditions and roles again
    #[arg(long)]
    pub as_it_happened: bool,
    /// Number of attempts
    #[arg(long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub tries: u32,
    /// Directory for the results
    #[arg(long, default_value = "runs", value_name = "DIR")]
    pub runs: PathBuf,
}

/// Arguments of `zklab shrink`.
#[derive(Debug, Args)]
#[command(
    after_help = "A smaller case counts only if it fails in the same way: with the same \
        signature, missed limit, or error of your program. The directory RUN/bug-report always \
        holds the smallest one so far: the release, the cause, the steps in plain words, the \
        scenario and the logs. A later `zklab shrink RUN` continues from there."
)]
#[command(mut_args(for_scenarios))]
#[command(mut_arg("server", default_text("the same as in the original run")))]
pub struct ShrinkArgs {
    #[command(flatten)]
    pub(crate) lab: LabArgs,
    /// Run directory of a failed case
    #[arg(value_name = "RUN")]
    pub run: PathBuf,
    /// Attempts per candidate to reproduce the failure
    #[arg(long, default_value_t = 3, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub tries: u32,
    /// Total time budget
    #[arg(long, default_value = "10m", value_parser = duration, value_name = "DURATION")]
    pub budget: Duration,
}

/// Subcommand of `zklab scenario`.
#[derive(Debug, Subcommand)]
pub enum ScenarioCommand {
    /// Create a scenario file from a commented template, or from the running lab
    New {
        /// The file to create; it must not exist
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Write the running lab's options and its faults so far, with idle time shortened
        #[arg(long)]
        from_lab: bool,
    },
    /// Validate scenarios without running them
    Check {
        /// Built-in scenario names, files or directories, as for `zklab run`
        #[arg(required = true, value_name = "SCENARIO")]
        files: Vec<PathBuf>,
    },
    /// List the built-in scenarios
    Ls {
        /// List these files or directories instead
        #[arg(default_value = "all", value_name = "SCENARIO")]
        files: Vec<PathBuf>,
    },
    /// Print a scenario, for example to edit a copy: zklab scenario show swarm > mine.toml
    Show {
        /// A built-in scenario (see `zklab scenario ls`) or a file
        #[arg(value_name = "SCENARIO")]
        file: PathBuf,
    },
    /// Print the JSON Schema of scenario files, for editors
    Schema,
}
