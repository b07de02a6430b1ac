//! Top level of the command line: the list of subcommands and the general help text.

use clap::{CommandFactory, Parser, Subcommand};
use nix::sys::stat::{Mode, SFlag, fchmod, fstat, umask};
use zkd::error::ExitStatus;

use crate::command::{
    backup, check, data, du, end_session, history, init, kerberos, manual, purge, recover, restore,
    script_settings, serve, shell, snapshot, status, step_down, top, tree, txnlog,
};

/// The version of zkd, the Apache ZooKeeper version that it is compatible with, and the commit.
#[cfg(not(feature = "planted"))]
const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " (as Apache ZooKeeper 3.9.5)",
    env!("VERSION_COMMIT")
);

/// The version of a build with planted bugs, which must not be mistaken for a release.
#[cfg(feature = "planted")]
const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    "+planted (as Apache ZooKeeper 3.9.5)",
    env!("VERSION_COMMIT")
);

/// Text printed at the end of `zkd --help`.
const AFTER_HELP: &str = "\
Exit codes:
   0  success, including a clean shutdown after SIGTERM or SIGINT
   1  unexpected failure, or the queried server is not serving clients
   2  invalid arguments or configuration
   3  a data directory is unusable or corrupt
   4  no server responded to a client command; a write may still have been applied
  12  the leader committed a transaction that was never proposed to this server
  13  the leader sent a packet that violates the protocol
  14  failed to bind a port

Examples:
  zkd serve                       run standalone on 127.0.0.1:2181, with data in ./zkd-data
  zkd serve zoo.cfg               run with an Apache ZooKeeper configuration file
  zkd check zoo.cfg               validate the file; show effective settings and warnings
  zkd status zoo.cfg              check that the server is serving, for health probes
  zkd top zoo.cfg                 find the clients and paths that cause the load
  zkd cli ls -R /                 list all znodes; `zkd cli` alone opens a shell like zkCli.sh
  zkd txnlog show log.100000001   list transactions with their time and session
  zkd history /a --from zoo.cfg   list the changes to /a; the server may be running
  zkd backup zoo.cfg monday       save a snapshot in ./monday; the server may be running
  zkd serve zoo.cfg --log-format json --log zkd=debug";

/// A ZooKeeper server that is wire- and disk-compatible with Apache ZooKeeper.
#[derive(Debug, Parser)]
#[command(name = "zkd", version = VERSION, after_help = AFTER_HELP, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands of `zkd`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a server in the foreground.
    Serve(serve::ServeArgs),
    /// Validate a configuration and print the effective settings.
    Check(check::CheckArgs),
    /// Check whether a running server is serving clients.
    Status(status::StatusArgs),
    /// Show the busiest clients, sessions and paths of a server or an ensemble.
    Top(top::TopArgs),
    /// End one client session, as if it had expired.
    EndSession(end_session::EndSessionArgs),
    /// Transfer leadership from the server on this host to another server.
    StepDown(step_down::StepDownArgs),
    /// Let the server on this host lead without voters whose data is lost for good.
    Recover(recover::RecoverArgs),
    /// Read and change znodes with zkCli's commands, interactively or from a script.
    Cli(shell::ShellArgs),
    /// Create the data directories and the myid file of a new server.
    Init(init::InitArgs),
    /// Keep or discard the data of a stopped server, if it is incomplete or in conflict.
    Data(data::DataArgs),
    /// Show, verify or compare snapshots.
    Snapshot(snapshot::SnapshotArgs),
    /// Show or verify transaction logs, or copy one up to a zxid.
    Txnlog(txnlog::TxnLogArgs),
    /// List the changes to a znode, with their time, session and value.
    History(history::HistoryArgs),
    /// Show, compare, export or restore a subtree as it was at an earlier time.
    Tree(tree::TreeArgs),
    /// Show the largest subtrees and znodes, and the parents with the most children.
    Du(du::DuArgs),
    /// Delete old snapshots and transaction logs.
    Purge(purge::PurgeArgs),
    /// Back up a server's database to a directory.
    Backup(backup::BackupArgs),
    /// Restore a backup to a stopped server.
    Restore(restore::RestoreArgs),
    /// Print a shell completion script: eval "$(zkd completions bash)"
    Completions(manual::CompletionsArgs),
    /// Generate man pages.
    Man(manual::ManArgs),
    /// Print the settings that zkServer.sh needs (internal).
    #[command(hide = true)]
    ScriptSettings(script_settings::ScriptSettingsArgs),
    /// Run as the Kerberos helper process of a server (internal).
    #[command(hide = true)]
    Kerberos(kerberos::KerberosArgs),
}

/// Makes the files that this process creates private, and also an empty file to which stdout is
/// redirected. The source of a copy may be protected by ACLs or by any of its parent directories,
/// so only a private copy is sure to be no more readable.
fn restrict_output_to_owner() {
    let others = Mode::S_IRWXG | Mode::S_IRWXO;
    umask(others);
    let stdout = std::io::stdout();
    if let Ok(file) = fstat(&stdout)
        && file.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFREG.bits()
        && file.st_size == 0
    {
        // This fails for a file of another user, who has then chosen its mode.
        let _ = fchmod(&stdout, Mode::from_bits_truncate(file.st_mode) - others);
    }
}

impl Command {
    /// Returns true if the subcommand can write the contents of znodes to files or to stdout.
    fn copies_data(&self) -> bool {
        use Command::{Backup, History, Restore, Snapshot, Tree, Txnlog};
        matches!(
            self,
            Backup(_) | History(_) | Restore(_) | Snapshot(_) | Tree(_) | Txnlog(_)
        )
    }

    /// Runs the subcommand and returns its exit status.
    pub(crate) fn run(&self) -> ExitStatus {
        if self.copies_data() {
            restrict_output_to_owner();
        }
        if !matches!(self, Self::Serve(_) | Self::Kerberos(_)) {
            crate::command::out_of_memory::report_as_error();
        }

        match self {
            Self::Serve(args) => serve::run(args),
            Self::Check(args) => check::run(args),
            Self::Status(args) => status::run(args),
            Self::Top(args) => top::run(args),
            Self::EndSession(args) => end_session::run(args),
            Self::StepDown(args) => step_down::run(args),
            Self::Recover(args) => recover::run(args),
            Self::Cli(args) => shell::run(args),
            Self::Data(args) => data::run(args),
            Self::Init(args) => init::run(args),
            Self::Snapshot(args) => snapshot::run(args),
            Self::Txnlog(args) => txnlog::run(args),
            Self::History(args) => history::run(args),
            Self::Tree(args) => tree::run(args),
            Self::Du(args) => du::run(args),
            Self::Purge(args) => purge::run(args),
            Self::Backup(args) => backup::run_backup(args),
            Self::Restore(args) => restore::run(args),
            Self::Completions(args) => manual::completions(args, Cli::command()),
            Self::Man(args) => manual::man(args, Cli::command()),
            Self::ScriptSettings(args) => script_settings::run(args),
            Self::Kerberos(args) => kerberos::run(args),
        }
    }
}
