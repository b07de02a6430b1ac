//! `zkd serve`: runs a server until it receives SIGTERM or SIGINT.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use zkd::config_files::{self, Purpose};
use zkd::event::FeedTarget;
use zkd::runtime::ServeOptions;

use super::data::DataDirs;
use super::log::{Log, LogArgs};
use super::{EXIT_CONFIG, EXIT_DATA, say};

/// Arguments of `serve`.
#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    /// The configuration file (zoo.cfg). Default: the environment variables of the official
    /// ZooKeeper image (ZOO_MY_ID, ZOO_SERVERS, …) or, if none is set, a standalone server on
    /// 127.0.0.1:2181 with data in ./zkd-data.
    pub(crate) file: Option<PathBuf>,

    /// Write events as JSON lines to a file, a FIFO or an open descriptor (fd:N). The `serving`
    /// event means that the server is ready.
    #[arg(long, value_name = "PATH|fd:N")]
    pub(crate) events: Option<FeedTarget>,

    #[command(flatten)]
    pub(crate) log: LogArgs,
}

/// Runs the server. The exit code shows why it stopped.
pub(crate) fn run(args: &ServeArgs) -> ExitCode {
    zkd::runtime::grow_descriptor_table();
    let log = match Log::start(&args.log) {
        Ok(log) => log,
        Err(error) => {
            say(&format!("error: --log {}: {error}", args.log.log));
            return ExitCode::from(EXIT_CONFIG);
        }
    };
    #[cfg(feature = "planted")]
    if let Ok(name) = std::env::var("ZKD_PLANTED")
        && let Err(error) = zkd::planted::plant(&name)
    {
        say(&format!("error: ZKD_PLANTED: {error}"));
        return ExitCode::from(EXIT_CONFIG);
    }
    let file = args.file.as_deref();
    let reading = match config_files::load(file, Purpose::Start, &config_files::variable) {
        Ok(reading) => reading,
        Err(error) => {
            for problem in error.to_string().lines() {
                log.complain(problem);
            }
            return ExitCode::from(EXIT_CONFIG);
        }
    };
    for warning in reading.warnings {
        tracing::warn!("{warning}");
    }
    if let Err(failure) = DataDirs::of_config(&reading.config).refuse_apache() {
        log.complain(&failure.problems);
        return ExitCode::from(EXIT_DATA);
    }
    let options = ServeOptions {
        events: args.events.clone(),
    };
    match zkd::runtime::serve(&reading.config, &options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            for problem in error.message.lines() {
                log.complain(problem);
            }
            ExitCode::from(error.code)
        }
    }
}
