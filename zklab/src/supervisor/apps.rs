//! The `start`, `stop`, `restart`, `kill`, `pause` and `resume` commands for applications in the
//! lab.

use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::Lab;
use super::protocol::{ActionReport, AppAction, Fault};
use crate::clock::{ms, now_us};
use crate::ensemble::Ensemble;
use crate::ensemble::apps::App;
use crate::error::LabError;
use crate::fault::action;
use crate::fault::process::{FailureMode, STOP_TIMEOUT};

/// Operation on an application.
#[derive(Clone, Copy, Debug)]
enum AppOperation {
    Start,
    /// Terminate with this signal, and optionally restart after this many milliseconds.
    Terminate(Signal, Option<u64>),
    /// Pause, and optionally resume after this many milliseconds.
    Pause(Option<u64>),
    Resume,
}

/// Handles a request that names applications. Returns `None` if it names none.
pub(super) async fn handle(
    lab: &Arc<Lab>,
    request: &Fault,
) -> Option<Result<ActionReport, LabError>> {
    let (Fault::Start { nodes }
    | Fault::Resume { nodes }
    | Fault::Stop { nodes, .. }
    | Fault::Restart { nodes, .. }
    | Fault::Kill { nodes, .. }
    | Fault::Pause { nodes, .. }) = request
    else {
        return None;
    };
    let names: Vec<&str> = nodes
        .iter()
        .flat_map(|word| word.split(','))
        .map(str::trim)
        .collect();
    let ensemble = &lab.ensemble;
    if !names.iter().any(|word| ensemble.app(word).is_some()) {
        return None;
    }
    Some(apply_to_apps(ensemble, request, &names).await)
}

async fn apply_to_apps(
    lab: &Arc<Ensemble>,
    request: &Fault,
    names: &[&str],
) -> Result<ActionReport, LabError> {
    let mut apps = Vec::new();
    for word in names {
        apps.push(lab.app(word).ok_or_else(|| {
            LabError::usage(format!(
                "cannot mix applications and servers in one command: {word} is not an application"
            ))
            .hint("use one command for the applications and another for the servers")
        })?);
    }
    let (cmd, operation, wait) = operation_for(request)?;
    let mut actions = Vec::new();
    for app in apps {
        let begin_us = now_us();
        let text = apply(lab, app, operation, wait).await?;
        actions.push(AppAction {
            name: app.request.name.clone(),
            text,
            ms: ms(now_us() - begin_us),
            pid: app.view().process.map(|process| process.pid()),
        });
    }
    let mut report = action::report(lab, cmd, Vec::new());
    report.apps = actions;
    Ok(report)
}

fn operation_for(request: &Fault) -> Result<(&'static str, AppOperation, bool), LabError> {
    let servers_only = |what: &str| {
        let text = format!("{what} applies only to servers, not to applications");
        Err(LabError::usage(text))
    };
    match request {
        Fault::Start { .. } => Ok(("start", AppOperation::Start, false)),
        Fault::Resume { .. } => Ok(("resume", AppOperation::Resume, false)),
        Fault::Stop { for_ms, wait, .. } => Ok((
            "stop",
            AppOperation::Terminate(Signal::SIGTERM, *for_ms),
            *wait,
        )),
        Fault::Pause { for_ms, wait, .. } => Ok(("pause", AppOperation::Pause(*for_ms), *wait)),
        Fault::Restart {
            server: Some(_), ..
        } => servers_only("--server"),
        Fault::Restart { hard, .. } => {
            let signal = if *hard {
                Signal::SIGKILL
            } else {
                Signal::SIGTERM
            };
            Ok(("restart", AppOperation::Terminate(signal, Some(0)), true))
        }
        Fault::Kill {
            lose_unsynced: true,
            ..
        } => servers_only("--lose-unsynced"),
        Fault::Kill {
            death: FailureMode::Host,
            ..
        } => servers_only("--as host"),
        Fault::Kill {
            signal,
            restart_after_ms,
            wait,
            ..
        } => {
            let signal = Signal::try_from(*signal).unwrap_or(Signal::SIGKILL);
            Ok((
                "kill",
                AppOperation::Terminate(signal, *restart_after_ms),
                *wait,
            ))
        }
        _ => servers_only("this command"),
    }
}

async fn apply(
    lab: &Arc<Ensemble>,
    app: &App,
    operation: AppOperation,
    wait: bool,
) -> Result<String, LabError> {
    let name = &app.request.name;
    let follow_up = match operation {
        AppOperation::Start => {
            let runs = app.view().process.is_some();
            lab.start_app(name)?;
            return Ok(if runs {
                "is already running"
            } else {
                "started"
            }
            .to_owned());
        }
        AppOperation::Resume => {
            lab.signal_app(app, Signal::SIGCONT)?;
            return Ok("resumed".to_owned());
        }
        AppOperation::Pause(for_ms) => {
            lab.signal_app(app, Signal::SIGSTOP)?;
            for_ms.map(|ms| (ms, false))
        }
        // Restarting an application that has exited just starts it.
        AppOperation::Terminate(_, Some(0)) if app.view().process.is_none() => Some((0, true)),
        AppOperation::Terminate(signal, after_ms) => {
            lab.signal_app(app, signal)?;
            if signal != Signal::SIGKILL {
                // A paused process does not handle the signal until it is resumed.
                lab.signal_app(app, Signal::SIGCONT)?;
            }
            lab.wait_for_app_exit(app, STOP_TIMEOUT).await?;
            after_ms.map(|ms| (ms, true))
        }
    };
    let status = match (operation, app.view().end) {
        (AppOperation::Pause(_), _) | (_, None) => "paused".to_owned(),
        (_, Some(end)) => format!("exited ({})", end.how),
    };
    let Some((after_ms, has_exited)) = follow_up else {
        return Ok(status);
    };
    let (lab, name) = (Arc::clone(lab), name.clone());
    let later = tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(after_ms)).await;
        if has_exited {
            return lab.start_app(&name);
        }
        // Ignore the error: the application may have exited in the meantime.
        let resumed = lab
            .app(&name)
            .map(|app| lab.signal_app(app, Signal::SIGCONT));
        drop(resumed);
        Ok(())
    });
    if !wait {
        return Ok(format!("{status} for {after_ms} ms"));
    }
    // The task cannot panic, and is cancelled only when the supervisor exits.
    later.await.unwrap_or(Ok(()))?;
    Ok(format!(
        "{status}, {}",
        if has_exited { "restarted" } else { "resumed" }
    ))
}
