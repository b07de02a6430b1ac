//! `zkd recover`: ends a quorum's wait for voters whose data is lost.
//!
//! The running server decides whether it may act, so that no election can happen between the
//! decision and its effect. The request goes through the local socket.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::Value;
use zkd::error::ExitStatus;
use zkd_runtime::config_files::{self, LoadMode};

use super::admin_client::{AdminError, call_local};
use super::status::{configured_addresses, format_members, format_members_and_advice};
use super::{CommandError, print, print_stderr};

/// Interval for polling the server.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time allowed for a response on the local socket.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

const AFTER_HELP: &str = "\
Run this only if `zkd status` advises it, and only on the server that it names. The writes that only
the missing voters had are given up. A voter that returns with such writes keeps them, and reports a
conflict.

Exit codes:
  0  a leader was elected
  1  nothing was changed, because a leader exists, no quorum responds, another server has newer
     data, or the absent voters could be serving; or no leader was elected within initLimit
  2  invalid arguments or configuration
  4  the server is not running on this host, or has no local socket";

/// Arguments of `recover`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct RecoverArgs {
    /// The server's zoo.cfg. Default: ./zoo.cfg, then the environment variables of the official
    /// ZooKeeper image.
    file: Option<PathBuf>,
}

/// The local socket of a running member.
struct Member {
    addresses: Vec<(String, u16)>,
    /// `initLimit`, for which the server may lead without the missing voters.
    limit: Duration,
}

pub(crate) fn run(args: &RecoverArgs) -> ExitStatus {
    let result = Member::find(args.file.as_deref()).and_then(|member| member.recover());
    result.unwrap_or_else(|failure| failure.report())
}

impl Member {
    fn find(file: Option<&Path>) -> Result<Self, CommandError> {
        let file = file.or(Some(Path::new("zoo.cfg")).filter(|file| file.exists()));
        let config = config_files::load(file, LoadMode::Look, &config_files::env_var)?.config;
        Ok(Self {
            addresses: configured_addresses(&config).map_err(CommandError::invalid)?,
            limit: Duration::from_millis(config.init_limit_ms()),
        })
    }

    fn recover(&self) -> Result<ExitStatus, CommandError> {
        // A server that has just started knows only after an election whether it waits.
        let outage = self.poll("outage", |outage| outage["outage_cause"] != "electing")?;
        let response = match call_local(&self.addresses, "recover", RESPONSE_TIMEOUT) {
            Err(AdminError::Rejected(reason)) => {
                let details = format_members_and_advice(&outage);
                print_stderr(&format!("error: nothing was changed: {reason}{details}"));
                return Ok(ExitStatus::Failure);
            }
            response => response.map_err(describe_error)?,
        };

        let zxid = response["zxid"].as_str().unwrap_or_default();
        let members = format_members(&outage);
        let plan = format!("electing a leader without the missing voters:{members}\n");
        print(&plan, ExitStatus::Success);

        let leadership = self.poll("leader", |leadership| leadership["is_serving"] == true)?;
        let leader = &leadership["leader_id"];
        let outcome = if leadership["is_serving"] != true {
            let problem = "no leader was elected within initLimit; run `zkd status`";
            return Err(CommandError::new(ExitStatus::Failure, problem));
        } else if *leader == leadership["server_id"] {
            format!(
                "server {leader} leads now, without any write after {zxid}. Restart the clients, \
                 which may have seen such writes.\n"
            )
        } else {
            format!("server {leader} leads now, because a missing voter has returned\n")
        };
        Ok(print(&outcome, ExitStatus::Success))
    }

    /// Repeats `command` until its response `is_final` or the time is up, and returns the last one.
    fn poll(
        &self,
        command: &str,
        is_final: impl Fn(&Value) -> bool,
    ) -> Result<Value, CommandError> {
        let deadline = Instant::now() + self.limit;
        loop {
            let response = call_local(&self.addresses, command, RESPONSE_TIMEOUT);
            let response = response.map_err(describe_error)?;
            if is_final(&response) || Instant::now() >= deadline {
                return Ok(response);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Describes a failed call. The general messages suggest the admin server, which lacks this command.
fn describe_error(error: AdminError) -> CommandError {
    let problem = match error {
        AdminError::NoSocket(_) => "no zkd with this configuration offers a local socket on this \
             host. Start the server, without admin.enableLocalSocket=false, and run this command on \
             its host or in its container"
            .to_owned(),
        _ => error.to_string(),
    };
    CommandError::new(error.exit_status(), problem)
}
