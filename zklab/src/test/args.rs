//! Arguments of `test`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use regex::Regex;
use zklab_scenario::apptest::sweep::Injection;

use crate::args::lab_options::{LabArgs, default_text, for_scenarios, remark};
use crate::args::value::duration;
use crate::run::args::{FirstSeed, KeepPolicy};

/// Options that describe one run with its own faults or one lab, which a sweep does not have.
const NOT_IN_SWEEP: [&str; 5] = ["scenario", "chaos", "calm", "every", "no-relay"];

/// Arguments of `zklab test`.
#[derive(Debug, Args)]
#[command(
    after_help = "Starts an ensemble, runs the command with ZK_HOSTS set, and injects \
    faults until the command exits: lost responses, elections that disconnect all clients, \
    expired sessions, and outages. The lab is torn down afterwards. With -L, \
    the command runs against an existing lab, which keeps running.\n\n\
    With --sweep, the command runs once without faults, and then once for each kind of request \
    and fault, each time on a new lab. The result names the request at which it fails.\n\n\
    Exit codes:\
    \n  0    the command passed, and no consistency violation was found\
    \n  1    consistency violation (takes precedence over the command's result)\
    \n  2    usage error\
    \n  3    the ensemble did not recover in time\
    \n  4    inconclusive: the host stalled, or the sweep is incomplete\
    \n  5    the ensemble could not be started; the command did not run\
    \n  6    a server exited unexpectedly\
    \n  7    your command failed\
    \n  130  interrupted\n\n\
    Examples:\
    \n  zklab test -- pytest -q\
    \n  zklab test --sweep -- pytest -q tests/test_lock.py\
    \n  zklab test --sweep --allow-errors --verify ./check -- ./app\
    \n  zklab test --scenario isolated-leader -- ./gradlew test\
    \n  zklab test --app web=./serve --ready ./ping --verify ./check -- ./workload\
    \n  zklab test --calm -- sh -c 'echo $ZK_HOSTS'"
)]
#[command(mut_args(for_scenarios))]
#[command(mut_arg("tick", |option| option.value_parser(duration)))]
#[command(mut_arg("tick", default_text("2s, or the scenario's setting")))]
#[command(mut_arg("nodes", default_text("3, the scenario's setting, or 1 in a sweep")))]
#[command(mut_arg("net", default_text("whatever the faults need")))]
#[command(mut_arg("publish", remark(". A sweep then runs one case at a time")))]
#[command(mut_arg("publish", |option| option.hide_short_help(false)))]
pub struct TestArgs {
    #[command(flatten)]
    pub(crate) lab: LabArgs,
    /// Repeat the faults of this scenario: a file, or a name from `zklab scenario ls`
    #[arg(long, value_name = "FILE")]
    pub scenario: Option<PathBuf>,
    /// Inject random faults of these types: net, proc, disk, clock (default: net,proc)
    #[arg(long, value_name = "KINDS", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "net,proc", conflicts_with = "scenario")]
    #[arg(hide_short_help = true)]
    pub chaos: Option<String>,
    /// Inject no faults
    #[arg(long, conflicts_with_all = ["scenario", "chaos"])]
    pub calm: bool,
    /// Maximum time between the ensemble's recovery and the next fault
    #[arg(long, default_value = "2s", value_parser = duration, value_name = "DURATION")]
    #[arg(conflicts_with_all = ["scenario", "chaos", "calm"])]
    #[arg(hide_short_help = true)]
    pub every: Duration,
    /// Stop the command after this time and count it as failed. Also limits --ready and --verify
    /// (default for those: 5m)
    #[arg(long, value_parser = zkd_proto::time::parse_wait, value_name = "DURATION")]
    pub timeout: Option<Duration>,
    /// Seed for the fault schedule, such as 8f21c0, or `random`
    #[arg(long, default_value = "random", value_name = "SEED", value_parser = crate::run::args::first_seed)]
    pub seed: FirstSeed,
    /// Directory for the results of a sweep, or of a run that is kept
    #[arg(long, default_value = "runs", value_name = "DIR")]
    #[arg(hide_short_help = true)]
    pub runs: PathBuf,
    /// When to keep the run's report and logs (default: on-fail)
    #[arg(long, value_name = "WHEN", conflicts_with = "per_request")]
    pub(crate) keep: Option<KeepPolicy>,
    /// Inject only these faults: drop-response, expire, outage. With --sweep also drop-request,
    /// disconnect, pause-client, reorder-children; without it also election, no-quorum, kill-leader
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["scenario", "chaos", "calm", "inject"])]
    pub(crate) faults: Vec<String>,
    /// Fail if the traffic shows a suspicious pattern, and exit with 4 if no fault reached the
    /// application, a kind of fault missed a service, or a case of a sweep passed only by a guess
    #[arg(long, conflicts_with = "no-relay")]
    pub(crate) strict: bool,
    #[command(flatten)]
    pub(crate) service: ServiceArgs,
    #[command(flatten)]
    pub(crate) sweep: SweepArgs,
    /// The command and its arguments
    #[arg(required = true, trailing_var_arg = true)]
    #[arg(value_name = "COMMAND", help_heading = None)]
    pub command: Vec<OsString>,
}

/// The options of `zklab test` for a long-running service.
#[derive(Debug, Args)]
#[command(next_help_heading = "Service options")]
pub(crate) struct ServiceArgs {
    /// Repeat this shell command until it succeeds, before and after the faults
    #[arg(long, value_name = "COMMAND", conflicts_with = "per_request")]
    pub(crate) ready: Option<String>,
    /// Run this shell command after at least one round of faults has been healed. In a sweep, it
    /// runs after every case, and must pass even if the command gave up
    #[arg(long, value_name = "COMMAND")]
    pub(crate) verify: Option<String>,
    /// Run the scenario's steps once, and then stop the command with SIGTERM
    #[arg(long, requires = "scenario")]
    #[arg(conflicts_with_all = ["per_request", "chaos", "calm", "faults", "every"])]
    pub(crate) once: bool,
}

impl ServiceArgs {
    /// Returns true if a service is under test, and the command is only its workload.
    pub(crate) fn has_checks(&self) -> bool {
        self.ready.is_some() || self.verify.is_some()
    }
}

/// The options of `zklab test` for faults at single requests.
#[derive(Debug, Args)]
#[command(next_help_heading = "Sweep options")]
pub(crate) struct SweepArgs {
    /// Run the command once for each combination of a kind of request and a fault, and report the
    /// combinations that make it fail
    #[arg(long, group = "per_request", conflicts_with_all = NOT_IN_SWEEP)]
    pub(crate) sweep: bool,
    /// Count a case as passed if the command gave up. With =75, it must exit with 75, and with
    /// =REGEX, it may also print a matching line. Without a value, any error code counts if
    /// --verify passes; without --verify, zklab guesses from the last message. An uncaught
    /// exception counts only if a connection error caused it
    #[arg(
        long,
        requires = "per_request",
        value_name = "REGEX",
        require_equals = true
    )]
    #[arg(value_parser = parse_declaration)]
    pub(crate) allow_errors: Option<Option<Regex>>,
    /// Skip these faults, which the command was not written for
    #[arg(long, value_name = "LIST", value_delimiter = ',', requires = "sweep")]
    pub(crate) waive: Vec<String>,
    /// Stop the sweep after this time (default: 2m plus twice the session timeout, and longer on a
    /// busy host)
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    #[arg(requires = "sweep")]
    pub(crate) budget: Option<Duration>,
    /// Number of cases that run in parallel (default: as many as keep the CPUs busy)
    #[arg(short, long, value_name = "N", requires = "sweep")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=64))]
    #[arg(hide_short_help = true)]
    pub(crate) jobs: Option<u8>,
    /// Stop at the first confirmed failure
    #[arg(long, requires = "sweep")]
    pub(crate) fail_fast: bool,
    /// Target only these requests: an operation, a path or both, such as 'create /locks/*'
    /// (repeatable)
    #[arg(long, value_name = "PATTERN", requires = "sweep")]
    pub(crate) only: Vec<String>,
    /// Do not target these requests, such as those of a test's setup (repeatable)
    #[arg(long, value_name = "PATTERN", requires = "sweep")]
    #[arg(hide_short_help = true)]
    pub(crate) ignore: Vec<String>,
    /// Target the first N requests of each kind
    #[arg(long, default_value_t = 1, value_name = "N", requires = "sweep")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(crate) depth: u16,
    /// Run one case of a sweep, such as 'drop-response:setData /counter (versioned)' (repeatable)
    #[arg(long, value_name = "FAULT:REQUEST", conflicts_with = "sweep")]
    #[arg(group = "per_request", conflicts_with_all = NOT_IN_SWEEP)]
    pub(crate) inject: Vec<Injection>,
}

fn parse_declaration(text: &str) -> Result<Regex, String> {
    // Exit code 75 counts with every pattern, and any pattern turns the guess off.
    let text = if text == "75" { "^exit code 75$" } else { text };
    let pattern = Regex::new(text).map_err(|error| error.to_string())?;
    if pattern.is_match("") {
        return Err("the pattern matches an empty line, so it would excuse any failure".to_owned());
    }
    Ok(pattern)
}

impl TestArgs {
    /// Returns the given options that apply only to a new lab.
    pub(crate) fn new_lab_options(&self) -> Vec<&str> {
        let mut flags = self.lab.flags(&[]);
        flags.extend(self.sweep.sweep.then_some("--sweep"));
        flags.extend(self.sweep.inject.first().map(|_| "--inject"));
        flags
    }

    /// Returns true if each run has a new lab and faults at single requests.
    pub(crate) fn is_per_request(&self) -> bool {
        self.sweep.sweep || !self.sweep.inject.is_empty()
    }
}
