//! Records the waits that the network measures as events of the lab.

use std::collections::{BTreeMap, BTreeSet};

use zklab_base::clock::now_us;
use zklab_base::event::{ClientWait, EventSource, LabEventKind};
use zklab_base::id::NodeId;
use zklab_net::links::waits::HiddenWaits;

use super::Ensemble;

/// Time within which a server's wait is recorded only if it is longer than the earlier ones, in
/// microseconds. That limits the number of events while all requests are slow.
const RECORDING_PERIOD_US: u64 = 1_000_000;

/// What has been recorded of the clients' waits.
#[derive(Debug, Default)]
pub(super) struct RecordedWaits {
    /// Each server's last recorded wait, on the event timeline.
    last: BTreeMap<NodeId, ClientWait>,
    hidden: BTreeSet<HiddenWaits>,
}

impl RecordedWaits {
    /// Returns true if a wait must be recorded. `changed_us` is the last change of a role or a
    /// fault, after which a shorter wait belongs to another line of the report.
    fn admit(&mut self, wait: ClientWait, changed_us: u64) -> bool {
        let is_covered = self.last.get(&wait.node).is_some_and(|last| {
            last.length_us() >= wait.length_us()
                && last.to_us > changed_us
                && wait.to_us < last.to_us + RECORDING_PERIOD_US
        });
        if !is_covered {
            self.last.insert(wait.node, wait);
        }
        !is_covered
    }
}

impl Ensemble {
    /// Starts to measure the clients' waits, or records why the lab does not.
    pub(crate) fn measure_client_waits(&self) {
        match self.net.links() {
            Some(links) => links.waits().enable(),
            None => self.record_unmeasured(
                "the clients' waits were not measured: the loopback network does not carry their \
                 connections; `--net proxy` does",
            ),
        }
    }

    /// Records the waits that have ended since the last call.
    pub(crate) fn record_client_waits(&self) {
        let Some(links) = self.net.links() else {
            return;
        };
        let mut live = self.live_account();

        for wait in links.waits().take_ended() {
            let changed_us = live.changed_us;
            if live
                .waits
                .admit(self.on_event_timeline(wait.clone()), changed_us)
            {
                let kind = LabEventKind::ClientWaited {
                    took_us: wait.length_us(),
                    client: wait.client,
                    is_lower_bound: wait.is_lower_bound,
                };
                (self.event_log).push(wait.to_us, Some(wait.node), EventSource::Client, kind);
            }
        }

        for reason in links.waits().hidden() {
            if live.waits.hidden.insert(reason) {
                self.record_unmeasured(match reason {
                    HiddenWaits::Tls => "the waits of clients that use TLS were not measured",
                    HiddenWaits::FailedFirstHandshake => {
                        "a client failed to open a session; its attempts were timed singly"
                    }
                    HiddenWaits::MissedBytes => {
                        "the waits on an application's connection were not measured after too many \
                         of its packets arrived out of order"
                    }
                });
            }
        }
    }

    /// Returns each server's longest wait that has not ended, on the event timeline.
    pub(super) fn pending_waits(&self) -> Vec<ClientWait> {
        let waits = self.net.links().map(|links| links.waits().pending());
        let waits = waits.into_iter().flatten();
        waits.map(|wait| self.on_event_timeline(wait)).collect()
    }

    /// Returns a note if a client may be waiting without a connection, or may have exited.
    pub(super) fn lost_sessions_note(&self) -> Option<String> {
        let note =
            "a client has lost its connection; the rest of its wait is known when it returns";
        let has_lost_sessions = self.net.links()?.waits().has_lost_sessions();
        has_lost_sessions.then(|| note.to_owned())
    }

    fn on_event_timeline(&self, wait: ClientWait) -> ClientWait {
        ClientWait {
            from_us: self.event_log.since_start(wait.from_us),
            to_us: self.event_log.since_start(wait.to_us),
            ..wait
        }
    }

    /// Records why some waits are missing from the account.
    pub(crate) fn record_unmeasured(&self, why: &str) {
        let why = why.to_owned();
        let kind = LabEventKind::WaitsUnmeasured { why };
        self.event_log.push(now_us(), None, EventSource::Lab, kind);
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
        for (second, changed_us, is_admitted) in [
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
