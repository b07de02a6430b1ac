//! Records the waits and the lost sessions that the network measures as events of the lab.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use zklab_base::clock::now_us;
use zklab_base::event::{ClientWait, EventSource, LabEventKind};
use zklab_base::id::NodeId;
use zklab_net::links::waits::HiddenWaits;

use super::Ensemble;

/// Interval between two checks whether all clients have returned.
const RETURN_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between two lookups of the applications' sockets.
const APP_SOCKETS_INTERVAL: Duration = Duration::from_millis(50);
/// Time within which a server's wait is recorded only if it is longer than the earlier ones, in
/// microseconds. That limits the number of events while all requests are slow.
const RECORDING_PERIOD_US: u64 = 1_000_000;

/// Response to `Request::UnfinishedWaits`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct UnfinishedWaits {
    /// The sequence number up to which the lab's events have the waits that have ended.
    pub last_seq: u64,
    /// The events that a run adds to those, each with its time on the monotonic clock and its node.
    pub events: Vec<(u64, Option<NodeId>, LabEventKind)>,
}

/// What has been recorded of the clients' waits.
#[derive(Debug, Default)]
pub(super) struct RecordedWaits {
    /// The last recorded wait by server and client name, on the event timeline.
    last: BTreeMap<(NodeId, String), ClientWait>,
    hidden: BTreeSet<HiddenWaits>,
}

impl RecordedWaits {
    /// Returns true if a wait must be recorded. `changed_us` is the last change of a role or a
    /// fault, after which a shorter wait belongs to another line of the report.
    fn admit(&mut self, wait: ClientWait, changed_us: u64) -> bool {
        let key = (wait.node, wait.client.clone());
        let is_covered = self.last.get(&key).is_some_and(|last| {
            last.length_us() >= wait.length_us()
                && (last.is_lower_bound || !wait.is_lower_bound)
                && last.to_us > changed_us
                && wait.to_us < last.to_us + RECORDING_PERIOD_US
        });
        if !is_covered {
            self.last.insert(key, wait);
        }
        !is_covered
    }
}

impl Ensemble {
    /// Starts to measure the clients' waits, or records why the lab does not.
    pub(crate) fn measure_client_waits(self: &Arc<Self>) {
        let meter = match self.net.links() {
            Some(links) => Arc::clone(links.waits()),
            // On the loopback network, only the relay carries the clients' bytes.
            None if self.relay().trace_path().is_some() => Arc::default(),
            None => {
                return self.record_unmeasured(
                    "the clients' waits were not measured: the loopback network does not carry \
                     their connections; `--net proxy` does",
                );
            }
        };

        meter.enable((self.apps.iter()).map(|app| (app.place, app.request.name.as_str())));
        self.wait_meter.get_or_init(|| meter);
        if !self.apps.is_empty() && self.net.kind().has_namespaces() {
            tokio::spawn(inspect_app_sockets_periodically(Arc::downgrade(self)));
        }
    }

    /// Records the waits that have ended and the changes of sessions since the last call.
    pub(crate) fn record_client_waits(&self) {
        let Some(meter) = self.wait_meter.get() else {
            return;
        };
        let has_faults = !self.active_faults().is_empty();
        let mut live = self.live_account();
        let reports = meter.take_reports(has_faults || !live.state.has_quorum());

        for wait in reports.waits() {
            let changed_us = live.changed_us;
            if (live.waits).admit(self.on_event_timeline(wait.clone()), changed_us) {
                let kind = event_of(wait);
                (self.event_log).push(wait.to_us, Some(wait.node), EventSource::Client, kind);
            }
        }
        for (at_us, kind) in reports.sessions {
            self.event_log.push(at_us, None, EventSource::Client, kind);
        }

        for reason in meter.hidden() {
            if live.waits.hidden.insert(reason) {
                self.record_unmeasured(match reason {
                    HiddenWaits::Tls => "the waits of clients that use TLS were not measured",
                    HiddenWaits::MissedBytes => {
                        "the waits on an application's connection were not measured after too many \
                         of its packets arrived out of order"
                    }
                });
            }
        }
    }

    /// Returns the name of the application that has recently had this session.
    pub(crate) fn app_of_session(&self, session: i64) -> Option<&String> {
        let endpoint = self.wait_meter.get()?.app_of_session(session)?;
        let app = self.apps.iter().find(|app| app.place == endpoint)?;
        Some(&app.request.name)
    }

    /// Returns the longest wait that has not ended, by server and client name, on the event
    /// timeline.
    pub(super) fn pending_waits(&self) -> Vec<ClientWait> {
        let Some(meter) = self.wait_meter.get() else {
            return Vec::new();
        };

        // This ends the waits of the clients that have just exited.
        self.record_client_waits();
        let pending = meter.pending();
        Vec::from_iter((pending.waits()).map(|wait| self.on_event_timeline(wait.clone())))
    }

    /// Waits until every client has returned, or for as long as the lab expects one.
    pub(crate) async fn await_clients(&self) {
        let start = Instant::now();
        while let Some(limit) = self.wait_meter.get().and_then(|meter| meter.expected_for())
            && start.elapsed() < limit
        {
            sleep(RETURN_CHECK_INTERVAL).await;
        }
    }

    /// Returns the events that complete a run which ends now. The lab keeps following the clients.
    pub(crate) fn unfinished_waits(&self) -> UnfinishedWaits {
        let Some(meter) = self.wait_meter.get() else {
            return UnfinishedWaits::default();
        };

        self.record_client_waits();
        let reports = meter.unfinished();
        self.record_client_waits();

        let waits = (reports.waits()).map(|wait| (wait.to_us, Some(wait.node), event_of(wait)));
        let losses = (reports.sessions.iter()).map(|(at_us, kind)| (*at_us, None, kind.clone()));
        UnfinishedWaits {
            last_seq: self.event_log.last_seq(),
            events: waits.chain(losses).collect(),
        }
    }

    fn on_event_timeline(&self, wait: ClientWait) -> ClientWait {
        ClientWait {
            from_us: self.event_log.since_start(wait.from_us),
            to_us: self.event_log.since_start(wait.to_us),
            ..wait
        }
    }

    /// Records why some waits are missing from the account.
    fn record_unmeasured(&self, why: &str) {
        let why = why.to_owned();
        let kind = LabEventKind::WaitsUnmeasured { why };
        self.event_log.push(now_us(), None, EventSource::Lab, kind);
    }
}

/// Lets the meter look at the applications' sockets, for as long as the lab exists.
async fn inspect_app_sockets_periodically(lab: Weak<Ensemble>) {
    while let Some(lab) = lab.upgrade() {
        let inspect = move || {
            for app in &lab.apps {
                if let Some(meter) = lab.wait_meter.get()
                    && let Some(process) = app.state_snapshot().process
                {
                    meter.inspect_app_sockets(app.place, process.pid());
                }
            }
        };
        let _ = tokio::task::spawn_blocking(inspect).await;
        sleep(APP_SOCKETS_INTERVAL).await;
    }
}

fn event_of(wait: &ClientWait) -> LabEventKind {
    LabEventKind::ClientWaited {
        took_us: wait.length_us(),
        client: wait.client.clone(),
        is_lower_bound: wait.is_lower_bound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_is_left_out_only_soon_after_a_longer_one_of_the_same_line() {
        let wait = |node, length_us, to_us: u64| ClientWait {
            node: NodeId(node),
            from_us: to_us - length_us,
            to_us,
            client: String::new(),
            is_lower_bound: false,
        };
        let of_other_name = ClientWait {
            client: "web".to_owned(),
            ..wait(1, 100, 1001)
        };
        let lower_bound = ClientWait {
            is_lower_bound: true,
            ..wait(1, 100, 1001)
        };
        for (second, changed_us, is_admitted) in [
            (of_other_name, 999, true),
            (lower_bound, 999, true),
            (wait(1, 100, 1001), 999, false),
            (wait(1, 101, 1001), 999, true),
            (wait(2, 100, 1001), 999, true),
            (wait(1, 100, 1001), 1000, true),
            (wait(1, 100, 999 + RECORDING_PERIOD_US), 999, false),
            (wait(1, 100, 1000 + RECORDING_PERIOD_US), 999, true),
        ] {
            let mut recorded = RecordedWaits::default();
            assert!(recorded.admit(wait(1, 100, 1000), 0));
            assert_eq!(
                recorded.admit(second.clone(), changed_us),
                is_admitted,
                "{second:?}"
            );
        }
    }
}
