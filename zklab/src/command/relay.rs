//! The commands for the lab's clients: request faults, `rules`, `sessions` and `trace`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::de::DeserializeOwned;
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_ensemble::fault::client::{ClientRequest, delay_action, set_duration};
use zklab_ensemble::supervisor::protocol::{Fault, LabInfo, Request};
use zklab_net::relay::spec::{has_operation, has_path, parse_request_selector, parse_times};
use zklab_net::relay::trace::{TraceReader, rotated_file_path};
use zklab_net::relay::{
    ClientAction, ClientFault, OTHER_CLIENTS_APP_NAME, TraceRecord, WORKLOAD_APP_NAME,
};

use super::up::millis;
use super::{Context, hangup};
use crate::cli::relay::{ClientFaultArgs, ClientSelectionArgs, RelayCommand, TraceArgs};
use crate::report::terminal::relay as terminal;

/// Interval at which `trace` checks for new records.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

pub(super) fn run(context: &Context, command: RelayCommand) -> Result<Exit, LabError> {
    let on_requests = |action, args| request_fault(context, action, args);
    match command {
        RelayCommand::DropRequest(args) => on_requests(ClientAction::DropRequest, args)?,
        RelayCommand::DropResponse(args) => on_requests(ClientAction::DropResponse, args)?,
        RelayCommand::Disconnect(args) => on_requests(ClientAction::Disconnect, args)?,
        RelayCommand::Expire(args) => on_requests(ClientAction::Expire, args)?,
        RelayCommand::PauseClient { expire, args } => {
            on_requests(ClientAction::Pause { ms: None, expire }, args)?;
        }
        RelayCommand::Delay {
            message,
            duration,
            args,
        } => {
            let action = delay_action(&message, millis(duration));
            on_requests(action.map_err(|error| LabError::usage(error.cause))?, args)?;
        }
        RelayCommand::Route { node: to, args } => {
            inject(context, ClientFault::new(ClientAction::Route { to }), args)?;
        }
        RelayCommand::Rewind(args) => {
            inject(context, ClientFault::new(ClientAction::Rewind), args)?;
        }
        RelayCommand::Rules => {
            terminal::rules(&context.out, &call_relay(context, ClientRequest::Rules)?)
        }
        RelayCommand::Sessions => {
            terminal::sessions(&context.out, &call_relay(context, ClientRequest::Sessions)?);
        }
        RelayCommand::Trace(args) => trace(context, &args)?,
    }
    Ok(Exit::Ok)
}

fn call_relay<T: DeserializeOwned>(
    context: &Context,
    request: ClientRequest,
) -> Result<T, LabError> {
    context.request_supervisor(&Request::Fault(Fault::Client(request)))
}

fn request_fault(
    context: &Context,
    action: ClientAction,
    args: ClientFaultArgs,
) -> Result<(), LabError> {
    let mut fault = ClientFault {
        mode: args.mode,
        watch: (args.watch || args.no_watch).then_some(args.watch),
        versioned: (args.versioned || args.unversioned).then_some(args.versioned),
        successful: args.successful,
        larger_than: args.larger_than,
        all: args.all,
        after_ms: args.after.map_or(0, millis),
        outage_ms: args.outage.map_or(0, millis),
        ..ClientFault::new(action)
    };
    let selector: Vec<&str> = args.op.iter().chain(&args.path).map(|a| &**a).collect();
    fault
        .set_request_selector(&selector)
        .map_err(LabError::usage)?;
    inject(context, fault, args.rule)
}

fn inject(
    context: &Context,
    mut fault: ClientFault,
    args: ClientSelectionArgs,
) -> Result<(), LabError> {
    (fault.app, fault.session, fault.owner) = (args.app, args.session, args.owner);
    fault.nth = args.nth;
    if let Some(times) = &args.times {
        fault.times = parse_times(times).map_err(LabError::usage)?;
    }
    if let Some(duration) = args.for_ {
        set_duration(&mut fault, millis(duration));
    }
    fault.validate().map_err(LabError::usage)?;
    let wait_ms = args.wait.then(|| millis(args.timeout));
    let report = call_relay(context, ClientRequest::Inject { fault, wait_ms })?;
    terminal::fault(&context.out, &report);
    Ok(())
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
            terminal::record(&context.out, &record);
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
