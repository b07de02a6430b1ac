//! Collects the results and the output of the applications that ran in a case's lab.

use std::fs;
use std::ops::Range;

use zklab_base::clock::ms;
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::event::{LabEvent, LabEventKind};
use zklab_base::exit_reason::ExitReason;
use zklab_ensemble::fault::link_settings::{LinkShowRequest, LinksReport};
use zklab_ensemble::fault::process::StartRequest;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_net::traffic::count_noun;

use super::{AppTest, reconnects};
use crate::artifacts::RunDir;
use crate::artifacts::applications::ApplicationRecord;
use crate::artifacts::record::ProgramResult;
use crate::case::Case;
use crate::executor::Executor;
use crate::executor::effect::StepAttempt;
use crate::lab::Lab;
use crate::plan::Plan;
use crate::program;
use crate::spec::expect::APPLICATION_PREFIX;
use crate::spec::private;

/// Saves each application's output as `apps/NAME.log`, and records its first crash as a failed
/// program. An exit with status 0, one that the lab caused, or one after which the lab restarts
/// the application, is not a crash.
///
/// # Errors
/// Fails if the run directory cannot be written.
pub(crate) fn save_logs_and_record_crashes(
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

        let Some((end, period)) = first_crash(&app.name, events).filter(|_| !app.restarts) else {
            continue;
        };
        let mut requests = executor.plan.lab.setup.apps.iter();
        let request = requests.find(|request| request.name == app.name);
        let result = ProgramResult {
            step: format!("{APPLICATION_PREFIX}{}", app.name),
            command: request.map_or_else(|| app.name.clone(), private::shown_command),
            end: end.to_string(),
            ok: false,
            ms: ms(period.end.saturating_sub(period.start)),
            ended_us: Some(executor.lab.start_us + period.end),
            tail: program::tail(&app.log),
        };
        executor.records().facts.steps.programs.push((result, true));
    }
    Ok(())
}

/// Starts the applications of a new lab that has first elected the node in `lab.leader`.
pub(crate) async fn start_deferred(lab: &Lab, plan: &Plan) -> Result<(), LabError> {
    if plan.lab.setup.leader.is_none() || plan.lab.setup.apps.is_empty() {
        return Ok(());
    }
    let start = Request::Fault(FaultRequest::Start(StartRequest {
        nodes: plan.lab.setup.app_names(),
    }));
    lab.call::<serde_json::Value>(start).await.map(drop)
}

/// Returns the takeovers of a finished run, and the notes on its applications.
pub(crate) fn record(
    executor: &Executor,
    case: &Case,
    test: Option<&AppTest>,
    info: &LabInfo,
    events: &[LabEvent],
) -> ApplicationRecord {
    let mut notes = restart_notes(&case.plan, info, events);
    notes.extend(reconnects::note(case, test, info));
    let takeovers = executor.records().takeovers.clone();
    ApplicationRecord { takeovers, notes }
}

/// Describes the exits of each application that the lab restarts.
fn restart_notes(plan: &Plan, info: &LabInfo, events: &[LabEvent]) -> Vec<String> {
    if plan.lab.setup.restart_apps_us.is_some() && !info.apps.iter().any(|app| app.restarts) {
        return vec![
            "lab.restart_apps was not applied; start the lab with --restart-apps".to_owned(),
        ];
    }

    let restarted = info.apps.iter().filter(|app| app.restarts);
    let notes = restarted.filter_map(|app| {
        let mut exits = Vec::new();
        let mut restarts = 0;
        for event in events {
            match event.kind {
                LabEventKind::AppEnded {
                    app: ref name,
                    code,
                    signal,
                    expected: false,
                } if *name == app.name => exits.push(ExitReason { code, signal }),
                LabEventKind::AppStarted { app: ref name, .. } if *name == app.name => {
                    restarts = exits.len()
                }
                _ => {}
            }
        }

        Some(format!(
            "{} exited on its own {} (last: {}), and was restarted {}",
            app.name,
            count_noun(exits.len(), "time"),
            exits.last()?,
            count_noun(restarts, "time")
        ))
    });
    notes.collect()
}

/// Marks the faults between applications as ineffective whose links no connection has used.
pub(crate) async fn resolve_link_effects(executor: &Executor) {
    let links: Vec<String> = (executor.records().effects.iter())
        .flat_map(StepAttempt::awaited_links)
        .cloned()
        .collect();
    if links.is_empty() {
        return;
    }
    let request = Request::Fault(FaultRequest::LinkShow(LinkShowRequest { links }));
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
