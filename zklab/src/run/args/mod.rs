//! Arguments of `zklab run`, which runs scenarios.

pub(crate) mod chaos;
pub(crate) mod check;
pub(crate) mod export;
pub(crate) mod kubernetes;

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args, ValueEnum};
use zklab_ensemble::supervisor::protocol::HexSeed;

use self::kubernetes::KubernetesArgs;
use crate::args::lab_options::{LabArgs, for_scenarios, remark};
use crate::args::value::duration;

/// Arguments of `zklab run`.
#[derive(Debug, Args)]
#[command(
    after_help = "A case is one scenario run with one seed. The exit code is 0 if every case \
        passed. A case that this host cannot run is skipped. If a case is skipped or \
        inconclusive, the exit code is 4 unless --inconclusive-as is given. Lab options override \
        the scenario's `lab` table.\n\n\
        Examples:\
        \n  zklab run leader-kill-loop\
        \n  zklab run clean --nodes 3 --set snapCount=100\
        \n  zklab run all --count 20 --jobs 2 --junit junit.xml\
        \n  zklab run scenarios@all --retries 3 --inconclusive-as fail\
        \n  zklab run leader-kill-loop --kubernetes default/zkd"
)]
#[command(mut_args(for_scenarios))]
#[command(mut_arg("server", |option| option.action(ArgAction::Append)))]
#[command(mut_arg("server", remark("; repeat the option to compare servers")))]
#[command(mut_arg(
    "tick",
    remark(
        ". With --kubernetes, that of the pods, to which the scenario's \
    times are scaled (default there: from their zoo.cfg or ZOO_TICK_TIME, or 2s)"
    )
))]
pub struct RunArgs {
    #[command(flatten)]
    pub(crate) lab: LabArgs,
    /// Built-in scenarios (see `zklab scenario ls`) or `all`; TOML or JSON files; directories of
    /// such files; or - for standard input. NAME@all selects every variant of a matrix, and also
    /// the subdirectories of a directory
    #[arg(required = true, value_name = "SCENARIO")]
    pub files: Vec<PathBuf>,
    /// First seed, such as 8f21c0, or `random`
    #[arg(long, default_value = "random", value_name = "SEED", value_parser = first_seed)]
    pub seed: FirstSeed,
    /// Number of consecutive seeds per scenario (default: the scenario's `seeds`, or 1)
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
    /// Number of cases to run in parallel
    #[arg(long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=64))]
    pub jobs: u8,
    /// Total time budget; cases that are estimated to exceed it are not started
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub for_at_most: Option<Duration>,
    /// Run only scenarios whose file name contains this text
    #[arg(long, value_name = "TEXT")]
    pub filter: Option<String>,
    #[command(flatten)]
    pub(crate) results: ResultArgs,
    /// Write an HTML report for every case into this directory
    #[arg(long, value_name = "DIR")]
    pub html: Option<PathBuf>,
    /// Directory for the results
    #[arg(long, default_value = "runs", value_name = "DIR")]
    pub runs: PathBuf,
    /// Repeat a case up to N times while a slow host makes it inconclusive. A failure, or a step
    /// without an effect, is never repeated
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub(crate) retries: u8,
    /// Host stalls up to this length excuse nothing; longer ones excuse the time that they took
    #[arg(long, default_value = "100ms", value_parser = duration, value_name = "DURATION")]
    pub stall_limit: Duration,
    /// Print the resolved schedule for each scenario and seed without running it
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub(crate) kubernetes: KubernetesArgs,
}

/// The options of `run` and `chaos` that decide how the results of cases count and are kept.
#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
pub(crate) struct ResultArgs {
    /// Write the results as JUnit XML, and update the file after each case
    #[arg(long, value_name = "FILE")]
    pub(crate) junit: Option<PathBuf>,
    /// Which run directories to keep (default: on-fail; all if there is only one case)
    #[arg(long, value_name = "WHEN")]
    pub(crate) keep: Option<KeepPolicy>,
    /// Stop at the first case that fails
    #[arg(long)]
    pub(crate) fail_fast: bool,
    /// How to count inconclusive and skipped cases
    #[arg(long, value_name = "VERDICT")]
    pub(crate) inconclusive_as: Option<InconclusiveAs>,
    /// TOML file of known bugs, such as configs/apache-signatures.toml. A case whose failures all
    /// have one of their signatures is shown, but does not fail
    #[arg(long, value_name = "FILE")]
    pub(crate) accept: Option<PathBuf>,
}

/// Value of `--seed`: the first seed to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstSeed {
    /// A randomly chosen seed.
    Random,
    /// The seed given on the command line.
    Given(HexSeed),
}

pub(crate) fn first_seed(text: &str) -> Result<FirstSeed, String> {
    if text == "random" {
        return Ok(FirstSeed::Random);
    }
    text.parse().map(FirstSeed::Given)
}

/// Value of `--keep`: which run directories to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum KeepPolicy {
    /// Keep all run directories
    All,
    /// Keep those of cases that did not pass
    OnFail,
    /// Keep none
    Never,
}

impl KeepPolicy {
    /// Returns true if the run directory of a case with this result is kept.
    #[must_use]
    pub(crate) fn keeps(self, has_passed: bool) -> bool {
        match self {
            Self::All => true,
            Self::OnFail => !has_passed,
            Self::Never => false,
        }
    }
}

/// Value of `--inconclusive-as`: how to count inconclusive and skipped cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum InconclusiveAs {
    /// Exit as if they had passed; the reports still show them
    Pass,
    /// Count them as failed
    Fail,
}

impl InconclusiveAs {
    /// Returns the value on the command line and in `summary.json`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Fail => "fail",
        }
    }
}
