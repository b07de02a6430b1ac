//! Adds an `election.result` event to the lab's events after each election.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use zklab_base::clock::now_us;
use zklab_base::event::{EventSource, LabEventKind};
use zklab_net::links::dissect::REPORT_DELAY_MAX;

use crate::cluster::Ensemble;

/// Time after an election within which learners still count as catching up with it.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// Publishes each record once its learners have caught up, until the lab is gone.
pub(super) async fn publish_until_down(lab: Weak<Ensemble>) {
    let subscribe = |lab: Arc<Ensemble>| lab.event_log.subscribe();
    let Some(mut changes) = lab.upgrade().map(subscribe) else {
        return;
    };
    let mut publisher = ResultPublisher::default();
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

/// Names the part of the lab's configuration that keeps it from decoding votes, if there is one.
fn why_votes_are_hidden(lab: &Ensemble) -> Option<&'static str> {
    match lab.net.links() {
        None => Some("the loopback network does not show the votes"),
        Some(links) if !links.has_dissector() => Some("the lab was started with --no-wire"),
        Some(_) => lab
            .has_quorum_tls()
            .then_some("sslQuorum encrypts the votes"),
    }
}

#[derive(Default)]
struct ResultPublisher {
    published_count: usize,
    /// When the first unpublished record was noticed.
    waiting_since: Option<Instant>,
}

impl ResultPublisher {
    /// Processes new events and publishes finished records. Returns true if nothing is left to do.
    fn advance(&mut self, lab: &Ensemble) -> bool {
        let live = lab.live_account();
        while let [record, later @ ..] = &live.builder.election_records()[self.published_count..] {
            let since = self.waiting_since.get_or_insert_with(Instant::now);
            let may_grow = record.caught_up_us.is_none() && later.is_empty();
            if may_grow && since.elapsed() < CATCH_UP_TIMEOUT {
                return false;
            }

            let mut published = Box::new(record.clone());
            published.hidden_by = why_votes_are_hidden(lab).map(str::to_owned);
            let kind = LabEventKind::ElectionResult(published);
            lab.event_log
                .push(now_us(), Some(record.leader), EventSource::Lab, kind);
            self.published_count += 1;
            self.waiting_since = None;
        }

        live.is_up_to_date()
    }
}
