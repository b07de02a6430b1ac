//! The `start`, `stop`, `restart`, `kill`, `pause` and `resume` commands for applications in the
//! lab.

use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::Lab;
use super::protocol::{ActReport, AppAct, Fault};
use crate::clock::{ms, now_us};
use crate::ensemble::Ensemble;
use crate::ensemble::apps::App;
use crate::failure::Failure;
use crate::fault::acts;
use crate::fault::process::{Death, STOP_PATIENCE};

/// Operation on an application.
#[derive(Clone, Copy, Debug)]
enum Deed {
    Start,
    /// Terminate with this signal, and optionally restart after this many milliseconds.
    End(Signal, Option<u64>),
    /// Pause, and optionally resume after this many milliseconds.
    Pause(Option<u64>),
    Resume,
}

/// Handles a request that names applications. Returns `None` if it names none.
pub(super) async fn answer(lab: &Arc<Lab>, request: &Fault) -> Option<Result<ActReport, Failure>> {
    let (Fault::Start { nodes }
    | Fault::Resume { nodes }
    | Fault::Stop { nodes, .. }
    | Fault::Restart { nodes, .. }
    | Fault::Kill { nodes, .. }
    | Fault::Pause { nodes, .. }) = request
    else {
        return None;
    };
    let words: Vec<&str> = nodes
        .iter()
        .flat_map(|word| word.split(','))
        .map(str::trim)
        .collect();
    let ensemble = &lab.ensemble;
    if !words.iter().any(|word| ensemble.app(word).is_some()) {
        return None;
    }
    Some(act(ensemble, request, &words).await)
}

async fn act(lab: &Arc<Ensemble>, request: &Fault, words: &[&str]) -> Result<ActReport, Failure> {
    let mut apps = Vec::new();
    for word in words {
        apps.push(lab.app(word).ok_or_else(|| {
            Failure::usage(format!(
                "cannot mix applications and servers in one command: {word} is not an application"
            ))
            .hint("use one command for the applications and another for the servers")
        })?);
    }
    let (cmd, deed, wait) = deed(request)?;
    let mut done = Vec::new();
    for app in apps {
        let begin_us = now_us();
        let text = carry_out(lab, app, deed, wait).await?;
        done.push(AppAct {
            name: app.request.name.clone(),
            text,
            ms: ms(now_us() - begin_us),
            pid: app.view().process.map(|process| process.pid()),
        });
    }
    let mut report = acts::report(lab, cmd, Vec::new());
    report.apps = done;
    Ok(report)
}

fn deed(request: &Fault) -> Result<(&'static str, Deed, bool), Failure> {
    let of_servers = |what: &str| {
        let text = format!("{what} applies only to servers, not to applications");
        Err(Failure::usage(text))
    };
    match request {
        Fault::Start { .. } => Ok(("start", Deed::Start, false)),
        Fault::Resume { .. } => Ok(("resume", Deed::Resume, false)),
        Fault::Stop { for_ms, wait, .. } => {
            Ok(("stop", Deed::End(Signal::SIGTERM, *for_ms), *wait))
        }
        Fault::Pause { for_ms, wait, .. } => Ok(("pause", Deed::Pause(*for_ms), *wait)),
        Fault::Restart {
            server: Some(_), ..
        } => of_servers("--server"),
        Fault::Restart { hard, .. } => {
            let signal = if *hard {
                Signal::SIGKILL
            } else {
                Signal::SIGTERM
            };
            Ok(("restart", Deed::End(signal, Some(0)), true))
        }
        Fault::Kill {
            lose_unsynced: true,
            ..
        } => of_servers("--lose-unsynced"),
        Fault::Kill {
            death: Death::Host, ..
        } => of_servers("--as host"),
        Fault::Kill {
            signal,
            restart_after_ms,
            wait,
            ..
        } => {
            let signal = Signal::try_from(*signal).unwrap_or(Signal::SIGKILL);
            Ok(("kill", Deed::End(signal, *restart_after_ms), *wait))
        }
        _ => of_servers("this command"),
    }
}

async fn carry_out(
    lab: &Arc<Ensemble>,
    app: &App,
    deed: Deed,
    wait: bool,
) -> Result<String, Failure> {
    let name = &app.request.name;
    let again = match deed {
        Deed::Start => {
            let runs = app.view().process.is_some();
            lab.start_app(name)?;
            return Ok(if runs {
                "is already running"
            } else {
                "started"
            }
            .to_owned());
        }
        Deed::Resume => {
            lab.signal_app(app, Signal::SIGCONT)?;
            return Ok("resumed".to_owned());
        }
        Deed::Pause(for_ms) => {
            lab.signal_app(app, Signal::SIGSTOP)?;
            for_ms.map(|ms| (ms, false))
        }
        // Restarting an application that has exited just starts it.
        Deed::End(_, Some(0)) if app.view().process.is_none() => Some((0, true)),
        Deed::End(signal, after_ms) => {
            lab.signal_app(app, signal)?;
            if signal != Signal::SIGKILL {
                // A paused process does not handle the signal until it is resumed.
                lab.signal_app(app, Signal::SIGCONT)?;
            }
            lab.app_gone(app, STOP_PATIENCE).await?;
            after_ms.map(|ms| (ms, true))
        }
    };
    let how = match (deed, app.view().end) {
        (Deed::Pause(_), _) | (_, None) => "paused".to_owned(),
        (_, Some(end)) => format!("exited ({})", end.how),
    };
    let Some((after_ms, ended)) = again else {
        return Ok(how);
    };
    let (lab, name) = (Arc::clone(lab), name.clone());
    let later = tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(after_ms)).await;
        if ended {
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
        return Ok(format!("{how} for {after_ms} ms"));
    }
    // The task cannot panic, and is cancelled only when the supervisor exits.
    later.await.unwrap_or(Ok(()))?;
    Ok(format!(
        "{how}, {}",
        if ended { "restarted" } else { "resumed" }
    ))
}
