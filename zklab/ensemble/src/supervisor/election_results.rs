//! Adds an `election.result` event to the lab's events after each election.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::clock::now_us;
use crate::ensemble::Ensemble;
use crate::event::{EventSource, LabEvent, LabEventKind};
use crate::net::dissect::REPORT_DELAY_MAX;
use crate::observe::election_recorder::ElectionRecorder;

/// Time after an election within which learners still count as catching up with it.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// Publishes each record once its learners have caught up, until the lab is gone.
pub(super) async fn publish_until_down(lab: Weak<Ensemble>) {
    let start = |lab: Arc<Ensemble>| (lab.journal.subscribe(), new_recorder(&lab));
    let Some((mut changes, recorder)) = lab.upgrade().map(start) else {
        return;
    };
    let mut publisher = ResultPublisher {
        recorder,
        ..ResultPublisher::default()
    };
    loop {
        sleep(REPORT_DELAY_MAX).await;
        changes.mark_unchanged();
        let Some(is_idle) = lab.upgrade().map(|lab| publisher.advance(&lab)) else {
            return;
        };
        if is_idle && changes.changed().await.is_err() {
            return;
        }
    }
}

fn new_recorder(lab: &Ensemble) -> ElectionRecorder {
    ElectionRecorder::new(lab.nodes().iter().map(|node| (node.id, node.membership)))
}

/// Names the part of the lab's configuration that keeps it from decoding votes, if there is one.
fn why_votes_are_hidden(lab: &Ensemble) -> Option<&'static str> {
    match lab.net.links() {
        None => Some("the loopback network does not show the votes"),
        Some(links) if !links.has_dissector() => Some("the lab was started with --no-wire"),
        Some(_) => (lab.spec.settings.has_quorum_tls()).then_some("sslQuorum encrypts the votes"),
    }
}

#[derive(Default)]
struct ResultPublisher {
    recorder: ElectionRecorder,
    last_seq: u64,
    /// Events that may still be preceded by a late one from another source.
    recent: Vec<LabEvent>,
    published_count: usize,
    /// When the first unpublished record was noticed.
    waiting_since: Option<Instant>,
}

impl ResultPublisher {
    /// Processes new events and publishes finished records. Returns true if nothing is left to do.
    fn advance(&mut self, lab: &Ensemble) -> bool {
        let new = lab.journal.after(self.last_seq);
        self.last_seq = new.last().map_or(self.last_seq, |event| event.seq);
        self.recent.extend(new);
        self.recent.sort_by_key(|event| event.t_us);

        let now = Duration::from_micros(lab.journal.elapsed_us());
        let is_old = |event: &LabEvent| Duration::from_micros(event.t_us) + REPORT_DELAY_MAX <= now;
        for event in self.recent.drain(..self.recent.partition_point(is_old)) {
            (self.recorder).observe(event.t_us, event.node, event.src, &event.kind);
        }

        while let [record, later @ ..] = &self.recorder.records()[self.published_count..] {
            let since = self.waiting_since.get_or_insert_with(Instant::now);
            let may_grow = record.caught_up_us.is_none() && later.is_empty();
            if may_grow && since.elapsed() < CATCH_UP_TIMEOUT {
                return false;
            }

            let mut published = Box::new(record.clone());
            published.hidden_by = why_votes_are_hidden(lab).map(str::to_owned);
            let kind = LabEventKind::ElectionResult(published);
            lab.journal
                .push(now_us(), Some(record.leader), EventSource::Lab, kind);
            self.published_count += 1;
            self.waiting_since = None;
        }

        self.recent.is_empty()
    }
}
