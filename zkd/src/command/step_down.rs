//! `zkd step-down`: a leader hands over to another server, and follows it.
//!
//! The server is told by SIGUSR1, so that whoever may stop it may do this, and nobody who merely reaches its ports.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use zkd::config_files::{self, Purpose};

use super::data::VERSION_DIR;
use super::status::{duration, mode_of};
use super::{Failure, print};

/// How often the server is asked whether it follows.
const ASK_EVERY: Duration = Duration::from_millis(10);

const AFTER_HELP: &str = "\
Exit codes:
  0  the server serves, and another one leads
  1  it still leads, or does not serve
  2  wrong arguments or configuration, or no such server runs here

A leader that gets SIGTERM hands over by itself.";

/// Arguments of `step-down`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct StepDownArgs {
    /// The server's configuration. Without it: ./zoo.cfg, or what the variables of ZooKeeper's container image say.
    file: Option<PathBuf>,

    /// How long to wait until it follows: 5s, 500ms.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    timeout: Duration,
}

pub(crate) fn run(args: &StepDownArgs) -> ExitCode {
    match step_down(args) {
        Ok(text) => print(&text, ExitCode::SUCCESS),
        Err(failure) => failure.tell(),
    }
}

fn step_down(args: &StepDownArgs) -> Result<String, Failure> {
    let here = Some(Path::new("zoo.cfg")).filter(|file| file.exists());
    let config = config_files::load(
        args.file.as_deref().or(here),
        Purpose::Look,
        &config_files::variable,
    )?
    .config;
    if !config.is_distributed() {
        return Err(Failure::refused(
            "this server is alone, so nobody can lead instead: expected the zoo.cfg of a server of an ensemble",
        ));
    }
    let folder = config.data_dir.join(VERSION_DIR);
    let server = server_of(&folder).ok_or_else(|| Failure::refused(format!(
        "{}: no zkd that can hand over has this folder open; run this on the server's machine, as its user",
        folder.display()
    )))?;
    if let Ok(mode) = mode_of(&config, args.timeout)
        && mode != "leader"
    {
        return Ok(format!("this server does not lead: it serves as {mode}\n"));
    }
    kill(server, Signal::SIGUSR1)
        .map_err(|error| Failure::refused(format!("process {server}: {error}")))?;
    let deadline = Instant::now() + args.timeout;
    loop {
        std::thread::sleep(ASK_EVERY);
        let problems = match mode_of(&config, args.timeout) {
            Ok(mode) if mode != "leader" => return Ok(format!("handed over: this server serves as {mode} now\n")),
            Ok(_) => "this server still leads: no other voter is up to date (zk_synced_followers in mntr)".to_owned(),
            Err(problem) => problem,
        };
        if Instant::now() >= deadline {
            return Err(Failure { code: 1, problems });
        }
    }
}

/// The process that has locked this folder, if the signal would not end it.
fn server_of(folder: &Path) -> Option<Pid> {
    let folder = fs::canonicalize(folder).ok()?;
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let pid = process.file_name().to_str()?.parse().ok()?;
        let process = process.path();
        fs::read_dir(process.join("fd"))
            .ok()?
            .flatten()
            .find(|file| {
                fs::read_link(file.path()).is_ok_and(|open| open == folder)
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
