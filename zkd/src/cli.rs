//! The command line: the commands put together, and what the help says of all of them.

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

#[cfg(feature = "kerberos")]
use crate::command::kerberos;
use crate::command::{
    backup, check, init, manual, purge, serve, shell, snapshot, status, step_down, txnlog,
};

/// The version of zkd, and that of the ZooKeeper whose behaviour it has.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (as Apache ZooKeeper 3.9.5)");

/// Printed below the help of the program.
const AFTER_HELP: &str = "\
Exit codes:
   0  ended as it was told to (SIGTERM, SIGINT), the check found nothing wrong, or the server asked serves clients
   1  an unexpected failure, or the server asked does not serve clients
   2  wrong arguments or configuration
   3  a data directory cannot be used, or its contents are damaged
  12  a commit for a txn that was never proposed here: the ensemble's history differs
  13  a packet from the leader that breaks the protocol
  14  a port could not be opened

Examples:
  zkd serve                    standalone on 127.0.0.1:2181, data in ./zkd-data
  zkd serve zoo.cfg            as the file says; an Apache ZooKeeper configuration will do
  zkd check zoo.cfg            what each line of the file does, every default, and what is doubtful
  zkd status zoo.cfg           does the server of this file serve clients? For probes and health checks
  zkd cli ls -R /              every znode; without a command a shell, as zkCli.sh
  zkd txnlog show log.100000001   what was written when, and by which session
  zkd backup zoo.cfg monday    the database as one snapshot in the folder monday; the server may be running
  zkd serve zoo.cfg --log-format json --log zkd=debug";

/// A ZooKeeper server: Apache ZooKeeper's own bytes on every port and on disk.
#[derive(Debug, Parser)]
#[command(name = "zkd", version = VERSION, after_help = AFTER_HELP, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a server until it is told to stop.
    Serve(serve::ServeArgs),
    /// Read a configuration, print what it means, and change nothing.
    Check(check::CheckArgs),
    /// Ask a running server whether it serves clients.
    Status(status::StatusArgs),
    /// Let the leader on this machine hand over to another server.
    StepDown(step_down::StepDownArgs),
    /// Read and change znodes: zkCli's commands, from a terminal, a pipe or the command line.
    Cli(shell::ShellArgs),
    /// Make the folders and myid of a new server.
    Init(init::InitArgs),
    /// Look into snapshots: show, verify, diff.
    Snapshot(snapshot::SnapshotArgs),
    /// Look into txn logs: show, verify, chop.
    Txnlog(txnlog::TxnLogArgs),
    /// Remove old snapshots and the logs that only they need.
    Purge(purge::PurgeArgs),
    /// Copy a server's database into a folder of its own.
    Backup(backup::BackupArgs),
    /// Give a server without data those of a backup.
    Restore(backup::RestoreArgs),
    /// Complete words with Tab: eval "$(zkd completions bash)"
    Completions(manual::CompletionsArgs),
    /// Write manual pages.
    Man(manual::ManArgs),
    /// Speak Kerberos for the server that has started this process.
    #[cfg(feature = "kerberos")]
    #[command(hide = true)]
    Kerberos(kerberos::KerberosArgs),
}

impl Command {
    /// Does it, and says how it went.
    pub(crate) fn run(&self) -> ExitCode {
        match self {
            Self::Serve(args) => serve::run(args),
            Self::Check(args) => check::run(args),
            Self::Status(args) => status::run(args),
            Self::StepDown(args) => step_down::run(args),
            Self::Cli(args) => shell::run(args),
            Self::Init(args) => init::run(args),
            Self::Snapshot(args) => snapshot::run(args),
            Self::Txnlog(args) => txnlog::run(args),
            Self::Purge(args) => purge::run(args),
            Self::Backup(args) => backup::run_backup(args),
            Self::Restore(args) => backup::run_restore(args),
            Self::Completions(args) => manual::completions(args, Cli::command()),
            Self::Man(args) => manual::man(args, Cli::command()),
            #[cfg(feature = "kerberos")]
            Self::Kerberos(args) => kerberos::run(args),
        }
    }
}
