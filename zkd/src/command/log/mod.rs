//! The log of a server: where its lines go, and which are held back.
//!
//! Law kept here: the log never stops the server, neither by a reader that stands still (`stderr`) nor by somebody who
//! causes the same line again and again (`repeats`). Whoever logs only writes `tracing::warn!(%peer, …)`.
//! Only audit lines wait for the reader, because none may be lost.

mod repeats;
mod stderr;

use std::io::{self, IsTerminal};
use std::panic;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use nix::poll::PollTimeout;
use parking_lot::Mutex;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use repeats::{Line, Repeats};
use stderr::{AuditWriter, Stderr};

/// How often it is looked whether something is still to be told.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How the log on stderr looks.
#[derive(Debug, Args)]
pub(crate) struct LogArgs {
    /// The form of the log on stderr.
    #[arg(long, value_enum, default_value_t = LogFormat::Human)]
    pub(crate) log_format: LogFormat,

    /// The least important level that is logged: error, warn, info, debug, trace or off; or a list for single
    /// parts, such as info,zkd::election=debug.
    #[arg(long, value_name = "LEVEL", default_value = "info", env = "ZKD_LOG")]
    pub(crate) log: String,
}

/// A form of the log.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum LogFormat {
    /// For people.
    Human,
    /// One JSON object a line.
    Json,
}

/// The log of this process, until it is dropped at the end.
#[derive(Debug)]
pub(super) struct Log {
    format: LogFormat,
    stderr: Arc<Stderr>,
    repeats: Arc<Mutex<Repeats>>,
}

impl Log {
    /// Logs from now on as `args` say.
    ///
    /// # Errors
    /// If the level is none.
    pub(super) fn start(args: &LogArgs) -> Result<Self, ParseError> {
        let mut filter = EnvFilter::builder().parse(&args.log)?;
        // `audit.enable=true` applies at every log level, unless the filter names the audit log.
        if !args.log.contains("audit") {
            filter = filter.add_directive("audit=info".parse()?);
        }
        let log = Self {
            format: args.log_format,
            stderr: Arc::new(Stderr::new()),
            repeats: Arc::default(),
        };
        let stderr = Arc::clone(&log.stderr);
        let writer = (move || AuditWriter(Arc::clone(&stderr)))
            .with_filter(|metadata| metadata.target() == "audit")
            .or_else(Arc::clone(&log.stderr));
        let lines = tracing_subscriber::fmt::layer()
            .with_writer(writer)
            // A log that nobody can read is no reason to end: complaining about it on stderr would be one.
            .log_internal_errors(false)
            .with_ansi(io::stderr().is_terminal());
        let held_back = HoldBack(Arc::clone(&log.repeats));
        let layers = tracing_subscriber::registry().with(filter).with(held_back);
        match args.log_format {
            LogFormat::Human => layers.with(lines).init(),
            LogFormat::Json => layers.with(lines.json().flatten_event(true)).init(),
        }
        let (stderr, repeats) = (Arc::clone(&log.stderr), Arc::clone(&log.repeats));
        let looking = thread::Builder::new().name("log".to_owned());
        let started = looking.spawn(move || {
            loop {
                thread::sleep(LOOK_EVERY);
                tell_repeats(&repeats, false);
                tell_dropped(&stderr);
            }
        });
        if let Err(error) = started {
            tracing::warn!(%error, "the log's thread cannot be started: what is held back is told at the end");
        }
        let say = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            // The panic ends the server, which must not wait for a reader either.
            if stderr::has_room(PollTimeout::ZERO) {
                say(panic);
            }
        }));
        Ok(log)
    }

    /// Tells why nothing comes of it: to people as a plain line, to programs as a line of their log.
    pub(super) fn complain(&self, problem: &str) {
        match self.format {
            LogFormat::Human => self.stderr.line(format!("error: {problem}\n").as_bytes()),
            LogFormat::Json => tracing::error!("{problem}"),
        }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        tell_repeats(&self.repeats, true);
        tell_dropped(&self.stderr);
    }
}

fn tell_repeats(repeats: &Mutex<Repeats>, all: bool) {
    // Told without the lock, which every line wants.
    let due = repeats.lock().due(Instant::now(), all);
    for summary in due {
        match summary.level {
            Level::ERROR => tracing::error!("{}", summary.text),
            Level::WARN => tracing::warn!("{}", summary.text),
            _ => tracing::info!("{}", summary.text),
        }
    }
}

fn tell_dropped(stderr: &Stderr) {
    stderr.tell_dropped(|lines| {
        tracing::warn!(lines, "lines of this log are missing: nobody read it");
    });
}

/// Decides of every line whether it is told now.
struct HoldBack(Arc<Mutex<Repeats>>);

impl<S: Subscriber> Layer<S> for HoldBack {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        if *metadata.level() > Level::INFO {
            return true;
        }
        let Some(line) = Line::of(event) else {
            return true;
        };
        let place = (metadata.file().unwrap_or_default(), metadata.line());
        let mut repeats = self.0.lock();
        repeats.tells(place, *metadata.level(), line, Instant::now())
    }
}
