//! Starts the lab's own clients: the workload, the monitors and the canaries.

use std::sync::Arc;
use std::time::Duration;

use zklab_base::error::LabError;
use zklab_ensemble::cluster::status::NodeStatus;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::load::request_probe::ServerFeatures;
use zklab_ensemble::load::{self, LoadHandle, OpMix, TreeFeatures};
use zklab_ensemble::supervisor::lab_facts::LabFacts;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};

use super::relay::ClientRoutes;
use crate::executor::{Executor, canaries};
use crate::lab::Lab;
use crate::observe::host_monitor::CpuWaitMeter;
use crate::program::ProgramRunner;
use crate::program::scratch::ScratchDir;
use crate::runner::recording::CaseRun;
use crate::runner::site::Stage;
use crate::workload::{LOAD_MAX, LoadTask, wait_for_first_writes, wait_for_setup};

/// Starts the clients, and waits for the workload's first writes.
pub(super) async fn start(
    run: &CaseRun<'_>,
    lab: Lab,
    info: &LabInfo,
    scratch: &ScratchDir,
) -> Stage {
    let plan = &run.case.plan;
    let stop = run.stop;
    let routes = ClientRoutes {
        plan,
        info,
        has_test_command: run.driver.test().is_some(),
    };

    // The verdict covers every request, so the meter starts before the first one.
    let nodes = lab
        .status()
        .await
        .map(|status| status.nodes)
        .unwrap_or_default();
    let pids = nodes.iter().filter_map(|node| node.pid).collect();
    let cpu_meter = CpuWaitMeter::start(pids, lab.start_us);

    let handle = LoadHandle::default();
    let features = tree_features(run, &lab, &nodes).await;
    let load = start_load(run, &lab, &routes, &handle, features);
    stop.limit(wait_for_setup(&handle, load.as_ref())).await;

    let mut programs = ProgramRunner::new(info, run.dir.path());
    scratch.pass_to_programs(&mut programs);

    let mut facts = run.initial_facts(&lab);
    facts.setup.has_workload_faults = routes.has_workload_faults();
    if plan.via != load::ClientKind::Own && lab.login().credentials().sasl.is_some() {
        let note = "load.via is \"own\", because only the built-in client logs in with SASL";
        facts.notes.push(note.to_owned());
    }

    let mut executor = Executor::new(lab, plan.clone(), handle, programs, facts);
    executor.cpu_meter = Some(cpu_meter);
    executor.limits = plan.expect.for_server(run.case.servers.has_apache());
    let addresses = routes.monitor_addresses().unwrap_or_default();
    executor.addresses = executor.lab.nodes.iter().copied().zip(addresses).collect();

    stop.limit(wait_for_first_writes(&executor.load, load.as_ref()))
        .await;
    stop.limit(executor.start_monitors(routes.do_monitors_share_faults()))
        .await;
    let canaries = canaries::start_canaries(&executor, info).await;
    executor.begin_us = executor.lab.timeline_now_us();
    executor.follow_owners().await;

    Stage {
        canaries,
        ..Stage::new(&Arc::new(executor), load)
    }
}

/// Returns what the `tree` operations may expect. That is the least if anything other than the plan
/// controls the servers, or if a step changes their programs or settings.
async fn tree_features(run: &CaseRun<'_>, lab: &Lab, nodes: &[NodeStatus]) -> TreeFeatures {
    let plan = &run.case.plan;
    let changes_servers = plan.parsed_steps().any(|(_, step)| match &step.request {
        FaultRequest::Restart(restart) => {
            restart.server.is_some()
                || restart.named_server.is_some()
                || !restart.changes.is_empty()
        }
        FaultRequest::Add(add) => add.server.is_some(),
        _ => false,
    });
    if changes_servers || plan.has_commands() || run.driver.test().is_some() || !lab.is_own() {
        return TreeFeatures::default();
    }

    let origin_us = lab.start_us;
    let facts = lab.call::<LabFacts>(Request::Facts { origin_us }).await;
    let are_clocks_right = plan.first_step_skewing_clock().is_none();
    let features =
        facts.map(|facts| ServerFeatures::of(&facts.starts, nodes).for_tree(are_clocks_right));
    features.unwrap_or_default()
}

fn start_load(
    run: &CaseRun<'_>,
    lab: &Lab,
    routes: &ClientRoutes<'_>,
    handle: &LoadHandle,
    tree_features: TreeFeatures,
) -> Result<LoadTask, LabError> {
    let plan = &run.case.plan;
    let config = load::LoadConfig {
        lab: routes.info.lab.clone(),
        addresses: routes.workload_addresses()?,
        clients: plan.clients,
        via: plan.via,
        rate: plan.rate,
        mix: OpMix::parse(&plan.mix)?,
        for_: LOAD_MAX + Duration::from_micros(plan.duration_us),
        session_timeout: Duration::from_micros(plan.session_timeout_us),
        history: run.dir.file("history.ndjson"),
        seed: plan.load_seed(),
    };
    let handle = handle.clone();
    let access = Arc::new(load::ConnectionSettings {
        tree_features,
        ..load::ConnectionSettings::of_lab(&lab.login())
    });
    Ok(tokio::spawn(async move {
        load::run_with(&config, &access, true, &handle).await
    }))
}
