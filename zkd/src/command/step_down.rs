//! `zkd step-down`: makes a leader transfer leadership to another server and become its follower.
//!
//! The request is sent as SIGUSR1, so it needs the same privileges as stopping the server. Network
//! access alone is not enough.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use zkd::config_files::{self, LoadMode};
use zkd::error::ExitStatus;

use super::data_dirs::VERSION_DIR;
use super::status::{parse_duration, query_mode};
use super::{CommandError, print};

/// Interval for polling the server's mode after the signal.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const AFTER_HELP: &str = "\
Exit codes:
  0  the server is serving and is not the leader
  1  the server is still the leader, or is not serving
  2  invalid arguments or configuration, or the server is not running on this host

A leader also transfers leadership when it receives SIGTERM.";

/// Arguments of `step-down`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct StepDownArgs {
    /// The server's zoo.cfg. Default: ./zoo.cfg, then the environment variables of the official
    /// ZooKeeper image.
    file: Option<PathBuf>,

    /// How long to wait for the transfer, such as 5s or 500ms.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    timeout: Duration,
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

    if let Ok(mode) = query_mode(&config, args.timeout)
        && mode != "leader"
    {
        return Ok(format!(
            "this server is not the leader; its mode is {mode}\n"
        ));
    }
    kill(server, Signal::SIGUSR1)
        .map_err(|error| CommandError::invalid(format!("process {server}: {error}")))?;

    let deadline = Instant::now() + args.timeout;
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let problems = match query_mode(&config, args.timeout) {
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
        if Instant::now() >= deadline {
            return Err(CommandError::new(ExitStatus::Failure, problems));
        }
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
