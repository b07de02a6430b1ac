//! Collects the results and the output of the applications that ran in a case's lab.

use std::fs;
use std::ops::Range;

use super::effect::StepAttempt;
use super::executor::Executor;
use super::program;
use crate::clock::ms;
use crate::error::{ErrorContext, LabError};
use crate::event::{LabEvent, LabEventKind};
use crate::node::process::ExitReason;
use crate::scenario::artifacts::RunDir;
use crate::scenario::artifacts::record::ProgramResult;
use crate::supervisor::protocol::{Fault, LabInfo, LinksReport, NetworkRequest, Request};

/// Prefix of an application's name in [`ProgramResult::step`].
pub(super) const STEP_PREFIX: &str = "application ";

/// Saves each application's output as `apps/NAME.log`, and records its first crash as a failed
/// program. An exit with status 0, or one that the lab caused, is not a crash.
///
/// # Errors
/// Fails if the run directory cannot be written.
pub(super) fn save_logs_and_record_crashes(
    executor: &Executor,
    info: &LabInfo,
    run_dir: &RunDir,
    events: &[LabEvent],
) -> Result<(), LabError> {
    for app in &info.apps {
        let dir = run_dir.file("apps");
        fs::create_dir_all(&dir).doing(|| format!("cannot create {}", dir.display()))?;
        // Ignore the error: an application that was never started has no log.
        let _ = fs::copy(&app.log, dir.join(format!("{}.log", app.name)));
        let Some((end, period)) = first_crash(&app.name, events) else {
            continue;
        };
        let mut requests = executor.plan.own.apps.iter();
        let request = requests.find(|request| request.name == app.name);
        let result = ProgramResult {
            step: format!("{STEP_PREFIX}{}", app.name),
            command: request
                .map_or(&app.name, |request| &request.command)
                .clone(),
            end: end.to_string(),
            ok: false,
            ms: ms(period.end.saturating_sub(period.start)),
            ended_us: Some(executor.lab.start_us + period.end),
            tail: program::tail(&app.log),
        };
        executor.records().programs.push((result, true));
    }
    Ok(())
}

/// Marks the faults between applications as ineffective whose links no connection has used.
pub(super) async fn resolve_link_effects(executor: &Executor) {
    let links: Vec<String> = (executor.records().effects.iter())
        .flat_map(StepAttempt::awaited_links)
        .cloned()
        .collect();
    if links.is_empty() {
        return;
    }
    let request = Request::Fault(Fault::Network(NetworkRequest::LinkShow { links }));
    let report = executor.lab.call::<LinksReport>(request).await;
    let traffic = report.map(|report| report.links).unwrap_or_default();
    for effect in &mut executor.records().effects {
        effect.apply_link_traffic(&traffic);
    }
}

/// Returns how an application first crashed, and when it had run, on the event timeline.
pub(super) fn first_crash(name: &str, events: &[LabEvent]) -> Option<(ExitReason, Range<u64>)> {
    let mut started_us = 0;
    events.iter().find_map(|event| match &event.kind {
        LabEventKind::AppStarted { app, .. } if app == name => {
            started_us = event.t_us;
            None
        }
        LabEventKind::AppEnded {
            app,
            code,
            signal,
            expected: false,
        } if app == name && *code != Some(0) => {
            let end = ExitReason {
                code: *code,
                signal: *signal,
            };
            Some((end, started_us..event.t_us))
        }
        _ => None,
    })
}
