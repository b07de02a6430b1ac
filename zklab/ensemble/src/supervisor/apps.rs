//! The `start`, `stop`, `restart`, `kill`, `pause` and `resume` commands for applications in the
//! lab.

use std::sync::Arc;

use nix::sys::signal::Signal;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{Exit, LabError};
use zklab_base::event::FaultKind;

use super::lab::Lab;
use super::lifecycle;
use crate::cluster::target::Target;
use crate::cluster::{Ensemble, select};
use crate::fault::action;
use crate::fault::action::{ActionReport, AppAction};
use crate::fault::context::FaultContext;
use crate::fault::process::{
    KillRequest, PauseRequest, RestartRequest, ResumeRequest, StartRequest, StopRequest,
};
use crate::fault::request::FaultRequest;
use crate::fault::signal::{self, FailureMode, Termination};
use crate::fault::timer::HealTimer;

/// Operation on an application.
#[derive(Clone, Copy, Debug)]
enum AppOperation {
    Start,
    /// Terminate with this signal, and optionally restart after this many milliseconds.
    Terminate(Signal, Option<u64>),
    /// Pause, and optionally resume after this many milliseconds.
    Pause(Option<u64>),
    Resume,
    /// Restart, with SIGKILL if `hard` is set.
    Restart {
        hard: bool,
    },
}

/// Handles a request that names applications. Returns `None` if it names none.
pub(super) async fn handle(
    lab: &Arc<Lab>,
    request: &FaultRequest,
) -> Option<Result<ActionReport, LabError>> {
    let (FaultRequest::Start(StartRequest { nodes })
    | FaultRequest::Resume(ResumeRequest { nodes })
    | FaultRequest::Stop(StopRequest { nodes, .. })
    | FaultRequest::Restart(RestartRequest { nodes, .. })
    | FaultRequest::Kill(KillRequest { nodes, .. })
    | FaultRequest::Pause(PauseRequest { nodes, .. })) = request
    else {
        return None;
    };
    let ensemble = &lab.ensemble;
    let has_app = select::split(nodes).any(|name| ensemble.app(name).is_some());
    if !has_app {
        return None;
    }
    Some(apply_to_apps(&lab.faults, request, nodes).await)
}

/// Returns the applications with these names, without duplicates.
fn select_apps(lab: &Ensemble, selectors: &[String]) -> Result<Vec<Target>, LabError> {
    let mut apps = Vec::new();
    for name in select::split(selectors) {
        match lab.non_node_target(name) {
            Some(Target::HostClients) => return Err(lab.unsupported(Target::HostClients)),
            Some(app) if apps.contains(&app) => {}
            Some(app) => apps.push(app),
            None => {
                return Err(LabError::usage(format!(
                    "cannot mix applications and servers in one command: {name} is not an \
                     application"
                ))
                .hint("use one command for the applications and another for the servers"));
            }
        }
    }
    Ok(apps)
}

async fn apply_to_apps(
    faults: &Arc<FaultContext>,
    request: &FaultRequest,
    selectors: &[String],
) -> Result<ActionReport, LabError> {
    let lab = &*faults.ensemble;
    let apps = select_apps(lab, selectors)?;
    let RequestedOperation {
        cmd,
        operation,
        wait,
    } = operation_for(request)?;

    let begin_us = now_us();
    let mut report = action::build_action_report(lab, cmd, Vec::new());
    let unaffected = apps
        .iter()
        .filter(|app| is_already_in_target_state(lab, **app, operation));
    report.unaffected = unaffected.map(|app| lab.target_name(*app)).collect();

    let timer = apply(faults, &apps, operation).await?;
    for app in &apps {
        let name = lab.target_name(*app);
        report.apps.push(AppAction {
            text: describe(lab, &name, operation, report.unaffected.contains(&name)),
            name,
            ms: 0.0,
            pid: None,
        });
    }

    let has_waited = wait && timer.is_some();
    if wait && let Some(timer) = timer {
        timer.wait().await?;
    }

    for (app, act) in apps.iter().zip(&mut report.apps) {
        let others = lab.effects_on(*app, FaultKind::is_of_process);
        act.text += &match (operation, others.first()) {
            (_, Some((other, _))) if has_waited => {
                report.exit = Exit::Missed;
                format!(", still held by fault {other}")
            }
            (AppOperation::Pause(_), _) if has_waited => ", resumed".to_owned(),
            (AppOperation::Terminate(..), _) if has_waited => ", restarted".to_owned(),
            (AppOperation::Pause(Some(for_ms)) | AppOperation::Terminate(_, Some(for_ms)), _) => {
                format!(" for {for_ms} ms")
            }
            _ => String::new(),
        };
        act.ms = ms(now_us() - begin_us);
        act.pid = lab.process_of(*app).map(|process| process.pid());
    }
    Ok(report)
}

/// Operation that a fault request specifies for applications.
struct RequestedOperation {
    /// Name of the command, for the report.
    cmd: &'static str,
    operation: AppOperation,
    /// Whether to respond only after a timed fault has ended.
    wait: bool,
}

fn operation_for(request: &FaultRequest) -> Result<RequestedOperation, LabError> {
    let servers_only = |what: &str| {
        let text = format!("{what} applies only to servers, not to applications");
        Err(LabError::usage(text))
    };
    match request {
        FaultRequest::Start(_) => Ok(RequestedOperation {
            cmd: "start",
            operation: AppOperation::Start,
            wait: false,
        }),
        FaultRequest::Resume(_) => Ok(RequestedOperation {
            cmd: "resume",
            operation: AppOperation::Resume,
            wait: false,
        }),
        FaultRequest::Stop(StopRequest { for_ms, wait, .. }) => Ok(RequestedOperation {
            cmd: "stop",
            operation: AppOperation::Terminate(Signal::SIGTERM, *for_ms),
            wait: *wait,
        }),
        FaultRequest::Pause(PauseRequest { for_ms, wait, .. }) => Ok(RequestedOperation {
            cmd: "pause",
            operation: AppOperation::Pause(*for_ms),
            wait: *wait,
        }),
        FaultRequest::Restart(RestartRequest {
            server: Some(_), ..
        })
        | FaultRequest::Restart(RestartRequest {
            named_server: Some(_),
            ..
        }) => servers_only("--server"),
        FaultRequest::Restart(RestartRequest { changes, .. }) if !changes.is_empty() => {
            servers_only("--set or --unset")
        }
        FaultRequest::Restart(RestartRequest { rolling: true, .. }) => servers_only("--rolling"),
        FaultRequest::Restart(RestartRequest { hard, .. }) => Ok(RequestedOperation {
            cmd: "restart",
            operation: AppOperation::Restart { hard: *hard },
            wait: false,
        }),
        FaultRequest::Kill(KillRequest {
            lose_unsynced: true,
            ..
        }) => servers_only("--lose-unsynced"),
        FaultRequest::Kill(KillRequest {
            failure_mode: FailureMode::Host,
            ..
        }) => servers_only("--as host"),
        FaultRequest::Kill(KillRequest {
            signal,
            restart_after_ms,
            wait,
            ..
        }) => {
            let signal = Signal::try_from(*signal).unwrap_or(Signal::SIGKILL);
            Ok(RequestedOperation {
                cmd: "kill",
                operation: AppOperation::Terminate(signal, *restart_after_ms),
                wait: *wait,
            })
        }
        _ => servers_only("this command"),
    }
}

/// Returns true if the application is already in the state that the operation produces.
fn is_already_in_target_state(lab: &Ensemble, app: Target, operation: AppOperation) -> bool {
    match operation {
        AppOperation::Start => lab.process_of(app).is_some(),
        AppOperation::Pause(_) => signal::is_paused(lab, app),
        AppOperation::Resume => !signal::is_paused(lab, app) && !lab.has_client_pause(app),
        AppOperation::Terminate(..) | AppOperation::Restart { .. } => false,
    }
}

/// Applies the operation to all the applications. Returns the timer of a fault with a duration.
async fn apply(
    faults: &Arc<FaultContext>,
    apps: &[Target],
    operation: AppOperation,
) -> Result<Option<HealTimer>, LabError> {
    let lab = &faults.ensemble;
    match operation {
        AppOperation::Start => signal::start_down_targets(faults, apps).await?,
        AppOperation::Restart { hard } => {
            lifecycle::restart_targets(faults, apps.to_vec(), hard).await?;
        }
        AppOperation::Resume => {
            lab.require_running(apps)?;
            for app in apps {
                lab.end_client_pauses(*app);
                signal::resume(lab, *app);
            }
        }
        AppOperation::Pause(for_ms) => {
            let ids = signal::pause(lab, apps, for_ms.is_some())?;
            let timer = for_ms.map(|for_ms| HealTimer::for_pauses(lab, for_ms, ids));
            signal::wait_until_stopped(lab, apps).await;
            return Ok(timer);
        }
        AppOperation::Terminate(signal, for_ms) => {
            lab.require_running(apps)?;
            let how = Termination {
                heals_on_timer: for_ms.is_some(),
                ..Termination::with_signal(signal)
            };
            let _busy = lab.mark_terminating(apps);
            let outage = signal::terminate_all(faults, apps, how).await;
            let timer =
                for_ms.map(|for_ms| HealTimer::for_kills_and_stops(faults, for_ms, outage.ids));
            return outage.first_error.map_or(Ok(timer), Err);
        }
    }
    Ok(None)
}

/// Describes the result of an operation that has just been applied to an application.
fn describe(lab: &Ensemble, name: &str, operation: AppOperation, is_unaffected: bool) -> String {
    let end = lab.app(name).and_then(|app| app.state_snapshot().end);
    let exited = end.map(|end| format!("exited ({})", end.how));
    match operation {
        AppOperation::Start if is_unaffected => "is already running".to_owned(),
        AppOperation::Start => "started".to_owned(),
        AppOperation::Resume if is_unaffected => "was not paused".to_owned(),
        AppOperation::Resume => "resumed".to_owned(),
        AppOperation::Pause(_) => "paused".to_owned(),
        AppOperation::Terminate(..) => exited.unwrap_or_default(),
        AppOperation::Restart { .. } => format!("{}, restarted", exited.unwrap_or_default()),
    }
}
