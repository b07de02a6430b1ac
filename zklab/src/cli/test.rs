//! Arguments of `test`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::run::FirstSeed;
use super::value::duration;
use crate::net::NetKind;

/// Arguments of `zklab test`.
#[derive(Debug, Args)]
#[command(
    after_help = "Starts an ensemble, runs the command with ZK_HOSTS set, and injects \
    faults until the command exits. By default the leader is killed about every 2 s and \
    restarted. The lab is torn down afterwards. With -L, the command runs against an existing \
    lab, which keeps running.\n\n\
    Exit codes:\
    \n  0    the command passed, and no consistency violation was found\
    \n  1    consistency violation (takes precedence over the command's result)\
    \n  2    usage error\
    \n  3    the ensemble did not recover in time (4 if the host stalled)\
    \n  5    the ensemble could not be started; the command did not run\
    \n  6    a server exited unexpectedly\
    \n  7    your command failed\
    \n  130  interrupted\n\n\
    Examples:\
    \n  zklab test -- pytest -q\
    \n  zklab test --scenario isolated-leader -- ./gradlew test\
    \n  zklab test --calm -- sh -c 'echo $ZK_HOSTS'"
)]
pub struct TestArgs {
    /// Number of voting servers (default: 3, or the scenario's setting)
    #[arg(short, long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=25))]
    pub nodes: Option<u8>,
    /// Repeat the faults of this scenario: a file, or a name from `zklab scenario ls`
    #[arg(long, value_name = "FILE")]
    pub scenario: Option<PathBuf>,
    /// Inject random faults of these types: net, proc, disk, clock (default: net,proc)
    #[arg(long, value_name = "KINDS", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "net,proc", conflicts_with = "scenario")]
    pub chaos: Option<String>,
    /// Inject no faults
    #[arg(long, conflicts_with_all = ["scenario", "chaos"])]
    pub calm: bool,
    /// Maximum time between the ensemble's recovery and the next leader kill
    #[arg(long, default_value = "2s", value_parser = duration, value_name = "DURATION")]
    #[arg(conflicts_with_all = ["scenario", "chaos", "calm"])]
    pub every: Duration,
    /// Stop the command after this time and count it as failed
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub timeout: Option<Duration>,
    /// Server to run: zkd, apache, mixed, or a path
    #[arg(long, value_name = "SERVER")]
    pub server: Option<String>,
    /// Network type: tun, packet, loopback, or auto (whatever the faults need)
    #[arg(long, default_value = "auto", value_name = "NET")]
    pub net: NetKind,
    /// Seed for the fault schedule, such as 8f21c0, or `random`
    #[arg(long, default_value = "random", value_name = "SEED", value_parser = super::run::first_seed)]
    pub seed: FirstSeed,
    /// Directory for the results of a run that did not pass
    #[arg(long, default_value = "runs", value_name = "DIR")]
    pub runs: PathBuf,
    /// The command and its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    #[arg(value_name = "COMMAND")]
    pub command: Vec<OsString>,
}
