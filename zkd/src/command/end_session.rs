//! `zkd end-session`: ends one client session, and waits until its ephemeral znodes are deleted.

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use zkd::error::ExitStatus;
use zkd::ids::SessionId;

use super::admin_client::{AdminArgs, AdminClient, AdminError, AdminRequest, Endpoint};
use super::{CommandError, print, print_stderr};

/// Limit on the wait for the result. The server gives up after two session timeouts, which this
/// command does not know.
const WAIT_MAX: Duration = Duration::from_secs(3600);

const AFTER_HELP: &str = "\
The session's writes fail at once, and its client is disconnected. Its ephemeral znodes are deleted
one session timeout later, so that the holder of a lock stops before another client gets the lock.

Exit codes:
  0  the session has ended
  1  the server rejected the command, does not know the session, or could not confirm its end
  2  invalid arguments or configuration
  4  the server did not respond

Examples:
  zkd end-session 0x1000a3f5c2e0004                     on the host of any member
  zkd end-session 0x1000a3f5c2e0004 http://zk1:8080     through the admin server, see --authorization";

/// Arguments of `end-session`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP, mut_arg("jaas", |arg| arg.hide(true)))]
pub(crate) struct EndSessionArgs {
    /// The session id, such as 0x1000a3f5c2e0004, from `zkd top` or a znode's ephemeralOwner.
    session: SessionId,

    /// Any member: the client address or zoo.cfg of a server on this host, or the URL of an admin
    /// server. The default is that of `zkd status`.
    #[arg(value_name = "ADDRESS|FILE|URL")]
    server: Option<String>,

    #[command(flatten)]
    admin: AdminArgs,
}

pub(crate) fn run(args: &EndSessionArgs) -> ExitStatus {
    match end_session(args) {
        Ok(()) => print(
            &format!("session {} has ended\n", args.session),
            ExitStatus::Success,
        ),
        Err(error) => error.report(),
    }
}

fn end_session(args: &EndSessionArgs) -> Result<(), CommandError> {
    let endpoint = Endpoint::find(args.server.as_deref())?;
    let client = AdminClient::new(&args.admin)?;
    if io::stderr().is_terminal() {
        print_stderr("ending a session takes as long as its timeout, so that its locks stay safe");
    }

    let request = AdminRequest {
        method: "POST",
        command: &format!("end_session?session={}", args.session),
        duration: WAIT_MAX,
    };
    match client.call(&endpoint, &request) {
        Ok(response) if response["session"] == args.session.to_string() => Ok(()),
        Ok(_) => {
            let problem =
                format!("{endpoint}: the response does not confirm the end of the session");
            Err(CommandError::new(ExitStatus::Failure, problem))
        }
        Err(error @ (AdminError::Io(_) | AdminError::TimedOut)) => Err(CommandError::new(
            error.exit_status(),
            format!("{endpoint}: {error}; the session may be alive, so repeat the command"),
        )),
        Err(error) => Err(CommandError::new(
            error.exit_status(),
            format!("{endpoint}: {error}"),
        )),
    }
}
