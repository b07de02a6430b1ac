//! Collects the facts of a run so far.

use zklab_base::error::LabError;
use zklab_ensemble::supervisor::protocol::Request;

use super::Executor;
use crate::artifacts::facts::RunFacts;
use crate::observe::host_monitor::HostMonitor;

impl Executor {
    /// Asks the supervisor for its facts, and returns all facts so far.
    pub(crate) async fn current_facts(&self) -> RunFacts {
        if self.lab.cluster().is_none() {
            let request = Request::Facts {
                origin_us: self.lab.start_us,
            };
            let response = self.lab.call(request).await;

            let facts = &mut self.records().facts;
            if let Err(error) = &response {
                let note = format!("failed to read the supervisor's facts: {error}");
                if !facts.notes.contains(&note) {
                    facts.notes.push(note);
                }
            }
            // The verdict reports the checks that cannot run without them.
            facts.lab = response.unwrap_or_default();
        }
        self.own_facts()
    }

    /// Like [`Self::current_facts`], with the supervisor's facts as they were last received.
    pub(crate) fn own_facts(&self) -> RunFacts {
        let mut facts = self.records().facts.clone();
        facts.begin_us = self.begin_us;
        facts.end_us = self.lab.timeline_now_us();
        facts.sessions = self.sessions.log();
        facts.host.stalls = HostMonitor::start().lost_since(self.lab.start_us);
        facts.host.cpu_waits_us = self.cpu_waits_us();

        let stopped_us = self.load.stopped_us().filter(|_| self.load.is_setup_done());
        facts.workload.stop_us = stopped_us.map(|us| self.lab.to_timeline_us(us));
        facts.workload.malformed_response = self.load.malformed_response();
        facts
    }

    /// Fails the case like a failed step if the scenario's `key` could not be applied.
    pub(crate) fn record_failed_key(&self, key: &str, result: Result<(), LabError>) {
        if let Err(failure) = result {
            (self.records().facts.steps.failed).push((key.to_owned(), failure.cause));
        }
    }
}
