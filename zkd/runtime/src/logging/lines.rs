//! Formats each log event as a line, and passes it to the writer of its kind.

use std::io::{self, IsTerminal};
use std::sync::Arc;

use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;
use zkd_state::pipeline::audit;

use super::stderr::{AuditWriter, NonBlockingStderr};

type BoxedLayer<S> = Box<dyn Layer<S> + Send + Sync>;

/// Tracing layer that writes the audit log and the server log. The server has no spans.
pub(super) struct LineLayer<S> {
    audit: BoxedLayer<S>,
    other: BoxedLayer<S>,
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> LineLayer<S> {
    pub(super) fn new(stderr: &Arc<NonBlockingStderr>, is_json: bool) -> Self {
        let audit_writer = |is_continued| {
            let stderr = Arc::clone(stderr);
            move || AuditWriter {
                stderr: Arc::clone(&stderr),
                is_continued,
            }
        };
        let audit_writer = audit_writer(true)
            .with_filter(|metadata| metadata.name() == audit::CONTINUED_EVENT)
            .or_else(audit_writer(false));

        Self {
            // An audit line has no control characters, and the search for them is slow.
            audit: formatter(audit_writer, is_json, false),
            other: formatter(Arc::clone(stderr), is_json, true),
        }
    }
}

impl<S: Subscriber> Layer<S> for LineLayer<S> {
    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        if event.metadata().target() == "audit" {
            self.audit.on_event(event, context);
        } else {
            self.other.on_event(event, context);
        }
    }
}

fn formatter<S: Subscriber + for<'a> LookupSpan<'a>>(
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
    is_json: bool,
    escapes_control_characters: bool,
) -> BoxedLayer<S> {
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        // Do not report write errors on stderr: if stderr is closed, that would panic.
        .log_internal_errors(false)
        .with_ansi(io::stderr().is_terminal())
        .with_ansi_sanitization(escapes_control_characters);

    if is_json {
        lines.json().flatten_event(true).boxed()
    } else {
        lines.boxed()
    }
}
