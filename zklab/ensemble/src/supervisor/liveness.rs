//! Observes what no server reports: suspended processes, and the clients' waits. Without a quorum, it
//! also reads the servers' warnings.

use std::sync::Weak;
use std::time::Duration;

use tokio::time::sleep;
use zkd_proto::log;
use zklab_base::clock::now_us;
use zklab_base::event::{EventSource, LabEventKind};
use zklab_base::id::NodeId;

use crate::cluster::Ensemble;
use crate::cluster::target::Target;
use crate::observe::warnings::WarningCounter;
use zklab_account::state::{EnsembleState, Obstacle};

/// Interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between two looks at the server logs, in microseconds.
const LOG_INTERVAL_US: u64 = 500_000;

/// Records the events of this module until the lab is gone.
pub(super) async fn observe_until_down(lab: Weak<Ensemble>) {
    let mut processes = ProcessWatch::default();
    let mut logs = LogWatch::default();
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(lab) = lab.upgrade() else {
            return;
        };

        let state = lab.live_account().state.clone();
        processes.check(&lab, &state);
        logs.check(&lab, &state);
        lab.record_client_waits();
    }
}

/// Records the servers' most frequent warning once an outage has lasted for two looks.
#[derive(Default)]
struct LogWatch {
    warnings: WarningCounter,
    due_us: u64,
    had_no_quorum: bool,
    /// What kept each server away at the last look.
    obstacles: Vec<Option<Obstacle>>,
}

impl LogWatch {
    fn check(&mut self, lab: &Ensemble, state: &EnsembleState) {
        if now_us() < self.due_us {
            return;
        }
        self.due_us = now_us() + LOG_INTERVAL_US;

        // A lab that is starting has no outage.
        let has_outage = state.epoch().is_some() && !state.has_quorum();
        let is_lasting = std::mem::replace(&mut self.had_no_quorum, has_outage) && has_outage;

        // The warnings about a server that has since returned explain nothing.
        let obstacles = Vec::from_iter(state.nodes().iter().map(|node| state.obstacle(*node)));
        if !is_lasting || obstacles != self.obstacles {
            self.warnings.clear();
        }
        self.obstacles = obstacles;

        for node in lab.nodes().iter() {
            if !has_outage {
                self.warnings.skip_log(node.id, &node.log_file());
            } else if let Err(error) = self.warnings.read_log(node.id, &node.log_file()) {
                log::debug!(node = %node.id, %error, "failed to read the server log");
            }
        }

        if is_lasting && let Some(kind) = self.warnings.take_change() {
            lab.event_log.push(now_us(), None, EventSource::Lab, kind);
        }
    }
}

/// Compares the states of the processes with what the lab's own signals explain.
#[derive(Default)]
struct ProcessWatch {
    /// The paused servers that were running at the last check. SIGSTOP takes effect with a delay.
    running: Vec<NodeId>,
}

impl ProcessWatch {
    fn check(&mut self, lab: &Ensemble, state: &EnsembleState) {
        let was_running = std::mem::take(&mut self.running);
        for (node, view) in lab.reported_states() {
            let Some(process) = view.process else {
                continue;
            };
            if view.ending || lab.is_terminating(Target::Node(node)) {
                continue;
            }
            let Some(is_stopped) = lab.is_stopped_unless_patched(process) else {
                continue;
            };

            let is_paused = state.obstacle(node) == Some(Obstacle::Paused);
            let kind = match (is_paused, is_stopped) {
                (false, true) => LabEventKind::NodeSuspended,
                (true, false) if state.is_suspended(node) || was_running.contains(&node) => {
                    LabEventKind::NodeContinued
                }
                (true, false) => {
                    self.running.push(node);
                    continue;
                }
                _ => continue,
            };
            (lab.event_log).push(now_us(), Some(node), EventSource::Proc, kind);
        }
    }
}
