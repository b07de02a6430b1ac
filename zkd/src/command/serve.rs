//! `zkd serve`: runs a server until it receives SIGTERM or SIGINT.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use nix::sys::stat::{Mode, umask};
use zkd::error::ExitStatus;
use zkd::event::FeedTarget;
use zkd_config::Config;
use zkd_runtime::config_files::{self, LoadMode};
use zkd_runtime::{IgnoredSignals, KubernetesOptions, LoggingGuard, ServeError, ServeOptions};

use super::data_dirs::DataDirs;
use super::print_stderr;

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

    /// Run as a pod of this StatefulSet, as the Helm chart does. The server.N lines then list all
    /// pods that may exist, and the members follow the StatefulSet's replicas.
    #[arg(long, value_name = "STATEFULSET", value_parser = parse_object_name)]
    kubernetes: Option<String>,

    /// With --kubernetes: the port of the HTTP probes /live and /ready.
    #[arg(
        long,
        value_name = "PORT",
        default_value_t = 2180,
        requires = "kubernetes"
    )]
    probe_port: u16,

    /// Use this `kubectl proxy` and the namespace `default` instead of the pod's service account.
    #[arg(long, value_name = "HOST:PORT", requires = "kubernetes", hide = true)]
    kubernetes_proxy: Option<String>,

    #[command(flatten)]
    pub(crate) log: LogArgs,
}

/// Options for the server log on stderr.
#[derive(Debug, Args)]
pub(crate) struct LogArgs {
    /// Format of the server log on stderr.
    #[arg(long, value_enum, default_value_t = LogFormat::Human)]
    pub(crate) log_format: LogFormat,

    /// Log level: error, warn, info, debug, trace or off. Also accepts per-module levels, such as
    /// info,zkd::election=debug. Default: the variable ZKD_LOG, or else info.
    #[arg(long, value_name = "LEVEL")]
    pub(crate) log: Option<String>,
}

/// Output format of the server log.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum LogFormat {
    /// Human-readable text.
    Human,
    /// One JSON object per line.
    Json,
}

/// Runs the server. The exit code shows why it stopped.
pub(crate) fn run(args: &ServeArgs) -> ExitStatus {
    zkd_runtime::grow_descriptor_table();
    let signals = IgnoredSignals::block();

    // The configuration comes first, because its scripts may set the log level.
    let loaded = config_files::load(
        args.file.as_deref(),
        LoadMode::Start,
        &config_files::env_var,
    );
    // The server log starts the first thread.
    if let Ok(parsed) = &loaded {
        zkd_runtime::configure_allocator(&parsed.config.load);
    }

    let process = loaded.as_ref().ok().map(|parsed| &parsed.config.process);
    let log_levels = process.and_then(|process| process.log_levels.as_deref());
    let log = match start_log(&args.log, log_levels) {
        Ok(log) => log,
        Err(error) => {
            print_stderr(&format!("error: {error}"));
            return ExitStatus::InvalidInput;
        }
    };
    signals.start_logging();

    #[cfg(feature = "planted")]
    if let Ok(name) = std::env::var("ZKD_PLANTED")
        && let Err(error) = zkd_proto::planted::plant(&name)
    {
        print_stderr(&format!("error: ZKD_PLANTED: {error}"));
        return ExitStatus::InvalidInput;
    }
    #[cfg(feature = "planted")]
    tracing::warn!(
        bug = std::env::var("ZKD_PLANTED").as_deref().unwrap_or("none"),
        "this is a test build with planted bugs, which ZKD_PLANTED enables; do not use it in \
         production"
    );

    let parsed = match loaded {
        Ok(parsed) => parsed,
        Err(error) => {
            for problem in error.to_string().lines() {
                log.report_fatal(problem);
            }
            return ExitStatus::InvalidInput;
        }
    };
    for warning in parsed.warnings {
        tracing::warn!("{warning}");
    }

    if let Some(mask) = parsed.config.process.umask {
        umask(Mode::from_bits_truncate(mask));
    }

    if let Err(failure) = DataDirs::from_config(&parsed.config).ensure_no_apache_server() {
        log.report_fatal(&failure.problems);
        return ExitStatus::UnusableData;
    }

    let options = ServeOptions {
        events: args.events.clone(),
    };
    match serve(args, &parsed.config, &options) {
        Ok(()) => ExitStatus::Success,
        Err(error) => {
            for problem in error.message.lines() {
                log.report_fatal(problem);
            }
            error.status()
        }
    }
}

/// Starts the server log. `of_script` is the value that an operator's script gives `ZKD_LOG`.
fn start_log(args: &LogArgs, of_script: Option<&str>) -> Result<LoggingGuard, String> {
    let is_json = matches!(args.log_format, LogFormat::Json);
    let start = |source: &str, levels: &str| {
        LoggingGuard::start(levels, is_json).map_err(|error| format!("{source}{levels}: {error}"))
    };
    if let Some(levels) = &args.log {
        return start("--log ", levels);
    }

    let script_error = match of_script.map(|levels| start("ZKD_LOG=", levels)) {
        Some(Ok(log)) => return Ok(log),
        Some(Err(error)) => Some(error),
        None => None,
    };
    let inherited = config_files::env_var("ZKD_LOG").filter(|levels| !levels.is_empty());
    let log = start("ZKD_LOG=", inherited.as_deref().unwrap_or("info"))?;

    // `zkd check` does not validate log levels, so a script's mistake must not stop a restart.
    if let Some(error) = script_error {
        tracing::warn!("ignoring a script's {error}");
    }
    Ok(log)
}

fn serve(args: &ServeArgs, config: &Config, options: &ServeOptions) -> Result<(), ServeError> {
    let Some(stateful_set) = args.kubernetes.clone() else {
        return zkd_runtime::serve(config, options);
    };
    let kubernetes = KubernetesOptions {
        stateful_set,
        probe_port: args.probe_port,
        api_proxy: args.kubernetes_proxy.clone(),
    };
    zkd_runtime::serve_in_kubernetes(config, options, &kubernetes)
}

fn parse_object_name(text: &str) -> Result<String, &'static str> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if text.is_empty() || !text.chars().all(is_allowed) {
        return Err("expected the name of a StatefulSet: lower-case letters, digits and hyphens");
    }
    Ok(text.to_owned())
}
