//! Sets up the server log: format, level filter and rate limiting.
//!
//! Invariant: logging never blocks the server, whether the reader of stderr stalls (`stderr`) or a
//! peer triggers the same message repeatedly (`rate_limit`). A call site only needs a `peer` field,
//! as in `log::warn!(%peer, …)`. Audit lines are the exception: they wait for the reader,
//! because none may be lost.

mod lines;
mod log_file;
mod panic_hook;
mod rate_limit;
mod stderr;

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use zkd_proto::log;

use self::lines::LineLayer;
use self::rate_limit::{HostTriggeredMessage, RateLimiter};
use self::stderr::NonBlockingStderr;

/// Interval between reports of suppressed and dropped lines.
const SUPPRESSED_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Target of the lines that this module logs itself, which operators' filters may name.
const TARGET: &str = "zkd::command::logging";

/// Handle to the process's logging. Dropping it reports the remaining suppressed and dropped lines.
#[derive(Debug)]
pub struct LoggingGuard {
    is_json: bool,
    stderr: Arc<NonBlockingStderr>,
    limiter: Arc<Mutex<RateLimiter>>,
}

impl LoggingGuard {
    /// Installs the global log subscriber, with the level filter `levels`.
    ///
    /// # Errors
    /// Fails if the level filter is invalid.
    pub fn start(levels: &str, is_json: bool) -> Result<Self, ParseError> {
        let mut filter = EnvFilter::builder().parse(levels)?;
        // `audit.enable=true` applies at every log level, unless the filter names the audit log.
        if !levels.contains("audit") {
            filter = filter.add_directive("audit=info".parse()?);
        }

        let log = Self {
            is_json,
            stderr: Arc::new(NonBlockingStderr::new()),
            limiter: Arc::default(),
        };
        tracing_subscriber::registry()
            .with(filter)
            .with(RateLimitLayer(Arc::clone(&log.limiter)))
            .with(LineLayer::new(&log.stderr, is_json))
            .init();

        let stderr = Arc::clone(&log.stderr);
        let limiter = Arc::clone(&log.limiter);
        let builder = thread::Builder::new().name("log".to_owned());
        let started = builder.spawn(move || {
            loop {
                thread::sleep(SUPPRESSED_REPORT_INTERVAL);
                log_suppressed(&limiter, false);
                log_dropped(&stderr);
                if let Some(failure) = stderr.check_rotation() {
                    log::warn!(target: TARGET, "{failure}");
                }
            }
        });
        if let Err(error) = started {
            log::warn!(target: TARGET, %error, "failed to start the log reporting thread; suppressed messages will be reported \
                 only at shutdown");
        }

        panic_hook::install();
        Ok(log)
    }

    /// Reports a fatal error: as a plain `error:` line in the human format, or as a JSON log
    /// record.
    pub fn report_fatal(&self, problem: &str) {
        if self.is_json {
            log::error!(target: TARGET, "{problem}");
        } else {
            let line = format!("error: {problem}\n");
            self.stderr.write_line(line.as_bytes());
        }
    }
}

impl Drop for LoggingGuard {
    fn drop(&mut self) {
        log_suppressed(&self.limiter, true);
        log_dropped(&self.stderr);
    }
}

fn log_suppressed(limiter: &Mutex<RateLimiter>, all: bool) {
    // Release the lock before logging, because logging takes it too.
    let due = limiter.lock().take_summaries(Instant::now(), all);
    for summary in due {
        match summary.level {
            Level::ERROR => log::error!(target: TARGET, "{}", summary.text),
            Level::WARN => log::warn!(target: TARGET, "{}", summary.text),
            _ => log::info!(target: TARGET, "{}", summary.text),
        }
    }
}

fn log_dropped(stderr: &NonBlockingStderr) {
    stderr.report_dropped(|lines| {
        log::warn!(target: TARGET, lines, "dropped log lines because stderr was not being read");
    });
}

/// Tracing layer that suppresses rate-limited events.
struct RateLimitLayer(Arc<Mutex<RateLimiter>>);

impl<S: Subscriber> Layer<S> for RateLimitLayer {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        if *metadata.level() > Level::INFO {
            return true;
        }
        let Some(line) = HostTriggeredMessage::from_event(event) else {
            return true;
        };
        let callsite = (metadata.file().unwrap_or_default(), metadata.line());
        let mut repeats = self.0.lock();
        repeats.admit_or_count_suppressed(callsite, *metadata.level(), line, Instant::now())
    }
}
