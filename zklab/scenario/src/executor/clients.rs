//! Ends the observation of the clients' waits.

use serde_json::Value;
use zklab_base::clock::now_us;
use zklab_base::event::{EventSource, LabEvent, LabEventKind};
use zklab_ensemble::cluster::client_waits::UnfinishedWaits;
use zklab_ensemble::supervisor::protocol::Request;

use super::Executor;

impl Executor {
    /// Waits until every client has returned or is no longer expected, if a limit depends on that.
    pub(super) async fn await_clients(&self) {
        if self.limits.awaits_clients() && self.lab.cluster().is_none() {
            let _activity = self.lab.progress.begin("waiting for the clients to return");
            // After an error, the open waits become lower bounds, which leave the limit undecided.
            let _ = self.lab.call::<Value>(Request::AwaitClients).await;
        }
    }

    /// Adds the waits that are still open to the run's events. Only the first call
    /// does that, because the run's report ends there.
    pub(crate) async fn record_unfinished_waits(&self) {
        let is_repeated = std::mem::replace(&mut self.records().has_unfinished_waits, true);
        if is_repeated || self.lab.cluster().is_some() {
            return;
        }

        let response = self.lab.call(Request::UnfinishedWaits).await;
        let events = match response {
            Ok(UnfinishedWaits { last_seq, events }) => {
                self.await_events(last_seq).await;
                events
            }
            Err(error) => {
                let why = format!("the clients' last waits were not measured: {error}");
                vec![(now_us(), None, LabEventKind::WaitsUnmeasured { why })]
            }
        };

        for (at_us, node, kind) in events {
            self.lab.events.push(LabEvent {
                v: 1,
                seq: self.lab.events.last_seq(),
                t_us: self.lab.to_timeline_us(at_us),
                lab: self.lab.name.clone(),
                node,
                src: EventSource::Client,
                kind,
            });
        }
    }
}
