//! The commands for the lab's clients: `rules`, `sessions` and `trace`.

pub(crate) mod args;
pub(crate) mod output;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::de::DeserializeOwned;
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_ensemble::fault::client::ClientRequest;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_net::relay::spec::{has_operation, has_path, parse_request_selector};
use zklab_net::relay::trace::{TraceReader, rotated_file_path};
use zklab_net::relay::{OTHER_CLIENTS_APP_NAME, TraceRecord, WORKLOAD_APP_NAME};

use self::args::{RelayCommand, TraceArgs};
use crate::context::{Context, hangup};

/// Interval at which `trace` checks for new records.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

pub(crate) fn run(context: &Context, command: RelayCommand) -> Result<Exit, LabError> {
    match command {
        RelayCommand::Rules => {
            output::rules(&context.out, &call_relay(context, ClientRequest::Rules)?)
        }
        RelayCommand::Sessions => {
            output::sessions(&context.out, &call_relay(context, ClientRequest::Sessions)?);
        }
        RelayCommand::Trace(args) => trace(context, &args)?,
    }
    Ok(Exit::Ok)
}

fn call_relay<T: DeserializeOwned>(
    context: &Context,
    request: ClientRequest,
) -> Result<T, LabError> {
    context.request_supervisor(&Request::Fault(FaultRequest::Client(request)))
}

fn trace(context: &Context, args: &TraceArgs) -> Result<(), LabError> {
    let selector: Vec<&str> = args
        .op
        .iter()
        .chain(&args.path)
        .map(|word| &**word)
        .collect();
    let (ops, pattern) = parse_request_selector(&selector).map_err(LabError::usage)?;
    let info: LabInfo = context.request_supervisor(&Request::Info)?;
    let apps = info.apps.iter().map(|app| app.name.as_str());
    let apps: Vec<&str> = apps
        .chain([OTHER_CLIENTS_APP_NAME, WORKLOAD_APP_NAME])
        .collect();
    if let Some(app) = args.app.as_deref().filter(|app| !apps.contains(app)) {
        return Err(LabError::usage(format!("unknown application {app:?}"))
            .hint(format!("one of {}", apps.join(", "))));
    }

    hangup::exit_when_output_closes()?;
    let has_stopped = Arc::new(AtomicBool::new(args.no_follow));
    let flag = Arc::clone(&has_stopped);
    hangup::when_lab_stops(&context.lab, move || flag.store(true, Ordering::Relaxed))?;

    let report: serde_json::Value = call_relay(context, ClientRequest::Trace)?;
    if let Some(note) = report["note"].as_str() {
        context.out.stderr_line(&format!("note: {note}"));
    }

    let file = Path::new(report["trace"].as_str().unwrap_or_default());
    let show = |record: TraceRecord| {
        if (ops.is_empty() || has_operation(&ops, &record))
            && (pattern.as_ref()).is_none_or(|pattern| has_path(pattern, &record))
            && args.app.as_ref().is_none_or(|app| *app == record.app)
            && args.session.is_none_or(|id| Some(id) == record.session)
        {
            output::record(&context.out, &record);
        }
    };
    read_records(file, &has_stopped, show).doing(|| format!("cannot read {}", file.display()))
}

/// Reads a trace file, and follows it until `has_stopped` is set.
fn read_records(
    path: &Path,
    has_stopped: &AtomicBool,
    show: impl Fn(TraceRecord),
) -> io::Result<()> {
    let mut reader = TraceReader::new(File::open(path)?);
    if let Ok(older) = File::open(rotated_file_path(path)) {
        TraceReader::new(older).read_available(&show)?;
    }
    reader.read_available(&show)?;
    while !has_stopped.load(Ordering::Relaxed) {
        std::thread::sleep(POLL_INTERVAL);
        let inode = reader.file().metadata()?.ino();
        let is_rotated = fs::metadata(path).is_ok_and(|current| current.ino() != inode);
        reader.read_available(&show)?;
        if is_rotated {
            reader = TraceReader::new(File::open(path)?);
        }
    }
    reader.read_available(&show)
}
