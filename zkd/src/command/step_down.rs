//! `zkd step-down`: makes a leader transfer leadership to another server and become its follower.
//!
//! The request is sent as SIGUSR1 or, with a target, through the server's local socket. Both need
//! the same privileges as stopping the server. Network access alone is not enough.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use zkd::error::ExitStatus;
use zkd_config::Config;
use zkd_runtime::config_files::{self, LoadMode};

use super::admin_client::{AdminError, call_local};
use super::data_dirs::VERSION_DIR;
use super::status::{configured_addresses, parse_duration, query_mode};
use super::{CommandError, print};

/// Interval for polling the server after the request.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time allowed for a response on the local socket, in addition to the command's own duration.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

const AFTER_HELP: &str = "\
With --to, the leader keeps its role if the target is an observer, has weight 0, or is down,
unhealthy or behind. A target may be 500 ms behind the quorum, and 200 ms behind followers that are a
quorum by themselves. Only the leader must be zkd, but an Apache target disconnects all clients.

Exit codes:
  0  another server leads; with --to, the target leads
  1  the transfer was rejected, the wrong server leads, or no leader is known
  2  invalid arguments or configuration, or the server is not running on this host

A leader also transfers leadership when it receives SIGTERM.";

/// Arguments of `step-down`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct StepDownArgs {
    /// The server's zoo.cfg. Default: ./zoo.cfg, then the environment variables of the official
    /// ZooKeeper image.
    file: Option<PathBuf>,

    /// The id of the server that should lead. Default: the followers elect one of themselves.
    #[arg(long, value_name = "ID")]
    to: Option<i64>,

    /// How long to wait for the next leader, such as 5s or 500ms. With --to, the target gets the
    /// same time to prepare.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    timeout: Duration,
}

/// A server's knowledge of the leadership.
struct Leadership {
    /// The established leader, if one is known.
    leader_id: Option<i64>,
    /// True if the server itself is that leader.
    is_leader: bool,
    /// True if the server leads, or has joined that leader.
    is_serving: bool,
}

impl Leadership {
    /// Returns the established leader if it is another server.
    fn successor(&self) -> Option<i64> {
        self.leader_id.filter(|_| !self.is_leader)
    }
}

pub(crate) fn run(args: &StepDownArgs) -> ExitStatus {
    match step_down(args) {
        Ok(text) => print(&text, ExitStatus::Success),
        Err(failure) => failure.report(),
    }
}

fn step_down(args: &StepDownArgs) -> Result<String, CommandError> {
    let default_file = Some(Path::new("zoo.cfg")).filter(|file| file.exists());
    let config = config_files::load(
        args.file.as_deref().or(default_file),
        LoadMode::Look,
        &config_files::env_var,
    )?
    .config;
    if !config.is_distributed() {
        return Err(CommandError::invalid(
            "a standalone server cannot transfer leadership: expected the zoo.cfg of an ensemble \
             member",
        ));
    }

    let dir = config.data_dir.join(VERSION_DIR);
    let server = find_server_pid(&dir).ok_or_else(|| {
        CommandError::invalid(format!(
            "{}: no zkd process that supports leader transfer is using this directory; run this \
         command on the server's host, as the server's user",
            dir.display()
        ))
    })?;

    match args.to {
        Some(target) => transfer_to(&config, target, args.timeout),
        None => transfer_to_any(&config, server, args.timeout),
    }
}

fn transfer_to_any(
    config: &Config,
    server: Pid,
    timeout: Duration,
) -> Result<String, CommandError> {
    if let Ok(mode) = query_mode(config, timeout)
        && mode != "leader"
    {
        return Ok(format!(
            "this server is not the leader; its mode is {mode}\n"
        ));
    }
    kill(server, Signal::SIGUSR1)
        .map_err(|error| CommandError::invalid(format!("process {server}: {error}")))?;

    let addresses = configured_addresses(config).unwrap_or_default();
    let deadline = Instant::now() + timeout;
    let mut successor = None;
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let problem = match query_mode(config, timeout) {
            Ok(mode) if mode != "leader" => {
                return Ok(format!(
                    "leadership transferred; this server's mode is now {mode}\n"
                ));
            }
            Ok(_) => "this server is still the leader: no other voter is up to date (see \
                 zk_synced_followers in mntr)"
                .to_owned(),
            Err(problem) => problem,
        };

        // The signal works without the local socket, so a failed query is no error.
        if let Ok(leadership) = query_leadership(&addresses) {
            let earlier = successor.filter(|_| !leadership.is_leader);
            successor = leadership.successor().or(earlier);
        }
        if Instant::now() >= deadline {
            return match successor {
                Some(successor) => Ok(describe_success(successor, false)),
                None => Err(CommandError::new(ExitStatus::Failure, problem)),
            };
        }
    }
}

fn transfer_to(config: &Config, target: i64, timeout: Duration) -> Result<String, CommandError> {
    let addresses = configured_addresses(config).map_err(CommandError::invalid)?;
    let failure = |reason: String| {
        let problem = format!("failed to transfer leadership to server {target}: {reason}");
        CommandError::new(ExitStatus::Failure, problem)
    };
    let call_failure = |error| failure(describe_error(&error));

    let before = query_leadership(&addresses).map_err(call_failure)?;
    let Some(leader) = before.leader_id else {
        return Err(failure(
            "this server has no leader; check it with `zkd status`".to_owned(),
        ));
    };
    if leader == target && before.is_serving {
        return Ok(format!("server {target} already leads\n"));
    }
    if !before.is_leader {
        return Err(failure(format!(
            "server {leader} leads; run this command there"
        )));
    }

    let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    let command = format!("transfer?to={target}&timeout_ms={timeout_ms}");
    call_local(&addresses, &command, timeout + RESPONSE_TIMEOUT).map_err(call_failure)?;

    let after = await_successor(&addresses, timeout).map_err(call_failure)?;
    match after.leader_id {
        Some(winner) if winner == target => Ok(describe_success(target, after.is_serving)),
        Some(winner) => Err(failure(format!(
            "server {winner} has won the election, and leads now; check that the target runs, and \
             reaches the other servers quickly"
        ))),
        None => Err(failure(format!(
            "this server has stepped down, but knows of no new leader after {timeout:?}; check the \
             other servers with `zkd status`"
        ))),
    }
}

/// Waits until the server has stepped down and serves again. After `timeout`, returns the last
/// leader that it has known of since: over slow links, joining takes much longer.
fn await_successor(
    addresses: &[(String, u16)],
    timeout: Duration,
) -> Result<Leadership, AdminError> {
    let deadline = Instant::now() + timeout;
    let mut successor = None;
    let mut has_stepped_down = false;
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let mut leadership = query_leadership(addresses)?;
        successor = leadership.successor().or(successor);
        has_stepped_down |= !leadership.is_leader;

        if has_stepped_down && leadership.is_serving || Instant::now() >= deadline {
            leadership.leader_id = leadership.leader_id.or(successor);
            return Ok(leadership);
        }
    }
}

fn query_leadership(addresses: &[(String, u16)]) -> Result<Leadership, AdminError> {
    let response = call_local(addresses, "leader", RESPONSE_TIMEOUT)?;
    Ok(Leadership {
        leader_id: response["leader_id"].as_i64(),
        is_leader: response["leader_id"] == response["server_id"],
        is_serving: response["is_serving"] == true,
    })
}

fn describe_success(leader: i64, has_joined: bool) -> String {
    let remark = if has_joined {
        ""
    } else {
        ", and this server has not joined it yet"
    };
    format!("leadership transferred; server {leader} leads now{remark}\n")
}

/// Describes a failed call. The general messages suggest the admin server, which lacks this command.
fn describe_error(error: &AdminError) -> String {
    match error {
        AdminError::NoSocket(_) => "the server offers no local socket; remove \
             admin.enableLocalSocket=false from its configuration, or omit --to"
            .to_owned(),
        AdminError::UnknownCommand => {
            "the server is an older zkd; upgrade it, or omit --to".to_owned()
        }
        _ => error.to_string(),
    }
}

/// Finds the process that holds the lock on `dir`, provided that it handles SIGUSR1. Without a
/// handler, the signal would kill it.
fn find_server_pid(dir: &Path) -> Option<Pid> {
    let dir = fs::canonicalize(dir).ok()?;
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let pid = process.file_name().to_str()?.parse().ok()?;
        let process = process.path();
        fs::read_dir(process.join("fd"))
            .ok()?
            .flatten()
            .find(|file| {
                fs::read_link(file.path()).is_ok_and(|open| open == dir)
                    && fs::read_to_string(process.join("fdinfo").join(file.file_name()))
                        .is_ok_and(|info| info.contains("FLOCK"))
            })?;
        let status = fs::read_to_string(process.join("status")).ok()?;
        let caught = status
            .lines()
            .find_map(|line| line.strip_prefix("SigCgt:"))?;
        let caught = u64::from_str_radix(caught.trim(), 16).ok()?;
        (caught >> (Signal::SIGUSR1 as u32 - 1) & 1 == 1).then_some(Pid::from_raw(pid))
    })
}
