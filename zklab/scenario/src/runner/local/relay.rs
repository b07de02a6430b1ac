//! Connects a case to the client relay: enables it, routes the workload and saves the traffic.

use std::net::SocketAddr;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::Value;
use zklab_base::error::{ErrorContext, LabError};
use zklab_ensemble::fault::client::{ClientRequest, RulesReport};
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_net::relay::trace::TraceFollower;
use zklab_net::relay::{TRACE_FILE, WORKLOAD_APP_NAME, read_trace};
use zklab_net::traffic::is_from_application;
use zklab_net::traffic::summary::TrafficAnalyzer;

use crate::artifacts::RunDir;
use crate::executor::Executor;
use crate::lab::Lab;
use crate::plan::Plan;

/// Interval at which the [`TrafficMonitor`] reads the trace.
const MONITOR_INTERVAL: Duration = Duration::from_millis(200);

/// Decides which of a case's clients go through the relay.
pub(super) struct ClientRoutes<'a> {
    pub(super) plan: &'a Plan,
    pub(super) info: &'a LabInfo,
    pub(super) has_test_command: bool,
}

impl ClientRoutes<'_> {
    /// Returns true if the case has clients other than the lab's own.
    fn has_programs(&self) -> bool {
        self.has_test_command || !self.info.apps.is_empty() || self.plan.has_commands()
    }

    /// Returns true if a client fault of the plan is meant for the workload.
    pub(super) fn has_workload_faults(&self) -> bool {
        let is_only_client = !self.has_programs();
        self.plan
            .client_faults()
            .any(|fault| is_only_client || fault.app.as_deref() == Some(WORKLOAD_APP_NAME))
    }

    /// Returns the addresses for the workload. It uses the relay only if a step names it or the case
    /// has no other client, so that it cannot use up a fault that is meant for the user's program.
    /// Where the servers' addresses lead to the relay, its own ports set it apart from a test command.
    pub(super) fn workload_addresses(&self) -> Result<Vec<SocketAddr>, LabError> {
        let is_relayed =
            self.has_workload_faults() || self.plan.lab.setup.forces_relay && !self.has_programs();
        let shares_ports = self.has_test_command && self.is_transparent();
        match &self.info.relay {
            Some(relay) if is_relayed || shares_ports => {
                let addresses = relay.load.iter().map(|address| address.parse());
                (addresses.collect::<Result<_, _>>())
                    .doing(|| "the lab reported an invalid address".to_owned())
            }
            _ => self.info.addresses(),
        }
    }

    /// Returns true if the servers' own addresses lead to the relay, as in a lab that added it later.
    fn is_transparent(&self) -> bool {
        let servers = self.info.nodes.iter().map(|node| &node.addr);
        (self.info.relay.as_ref()).is_some_and(|relay| relay.hosts.iter().eq(servers))
    }

    /// Returns the addresses for the monitors and the probes, which bypass the relay if they can.
    pub(super) fn monitor_addresses(&self) -> Result<Vec<SocketAddr>, LabError> {
        if self.is_transparent() {
            return self.workload_addresses();
        }
        self.info.addresses()
    }

    /// Returns true if the monitors could use up a client fault that is meant for the workload.
    pub(super) fn do_monitors_share_faults(&self) -> bool {
        // A running lab without a relay adds a transparent one at its first client fault.
        self.has_workload_faults() && (self.info.relay.is_none() || self.is_transparent())
    }
}

/// Allows `pause-client` to pause the programs that this process starts.
pub(super) async fn allow_pausing_programs(lab: &Lab, info: &LabInfo) -> Result<(), LabError> {
    if info.relay.is_some() {
        let pid = std::process::id();
        let request = Request::Fault(FaultRequest::Client(ClientRequest::Adopt { pid }));
        lab.call::<Value>(request).await?;
    }
    Ok(())
}

/// Resolves the effects of the client faults, and copies the traffic of this run to the run
/// directory, with times on the run's timeline.
pub(super) async fn collect_relay_results(
    executor: &Executor,
    info: &LabInfo,
    run_dir: &RunDir,
) -> Result<(), LabError> {
    let lab = &executor.lab;
    if info.relay.is_none() && !executor.plan.needs_relay() {
        return Ok(());
    }

    // This request also flushes the trace. A lab that has stopped is reported by the verdict.
    let request = Request::Fault(FaultRequest::Client(ClientRequest::Rules));
    let Ok(report) = lab.call::<RulesReport>(request).await else {
        return Ok(());
    };
    for effect in &mut executor.records().effects {
        effect.apply_client_rules(&report.rules);
    }

    let Some(relay) = &info.relay else {
        return Ok(());
    };
    let mut records =
        read_trace(&relay.trace).doing(|| format!("cannot read {}", relay.trace.display()))?;

    let offset_us = lab.start_us.saturating_sub(info.start_us);
    records.retain(|record| record.t_us >= offset_us);
    for record in &mut records {
        record.t_us -= offset_us;
    }
    run_dir.write_ndjson(TRACE_FILE, &records)
}

/// Thread that analyzes the applications' traffic before the relay discards it.
pub(super) struct TrafficMonitor {
    /// Dropping this sender stops the thread.
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Option<TrafficAnalyzer>>,
}

impl TrafficMonitor {
    /// Starts the thread, unless the lab has no trace.
    pub(super) fn start(lab: &Lab, info: &LabInfo) -> Option<Self> {
        let mut trace = TraceFollower::open(&info.relay.as_ref()?.trace).ok()?;
        let offset_us = lab.start_us.saturating_sub(info.start_us);
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let (mut analyzer, mut is_running) = (TrafficAnalyzer::default(), true);
            while is_running {
                is_running =
                    stopped.recv_timeout(MONITOR_INTERVAL) == Err(RecvTimeoutError::Timeout);
                let read = trace.read_available(|mut record| {
                    if record.t_us >= offset_us && is_from_application(&record) {
                        record.t_us -= offset_us;
                        analyzer.observe(record);
                    }
                });
                read.ok()?;
            }
            Some(analyzer)
        });
        Some(Self { stop, thread })
    }

    /// Reads the rest of the trace. Returns `None` if the trace was unreadable.
    pub(super) fn finish(self) -> Option<TrafficAnalyzer> {
        drop(self.stop);
        self.thread.join().expect("the analysis does not panic")
    }
}
