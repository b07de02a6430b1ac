//! Keeps the account of a running lab, and records the events that only the account needs.

use std::ops::Range;
use std::sync::MutexGuard;
use std::time::Duration;

use tokio::sync::watch;

use super::Ensemble;
use crate::account::election_recorder::ElectionRecorder;
use crate::account::state::EnsembleState;
use crate::account::{Account, AccountBuilder, length_us};
use crate::event::{EventSource, LabEvent, LabEventKind};
use crate::net::dissect::REPORT_DELAY_MAX;
use crate::node::NodeSpec;

/// The account so far, and the present state.
#[derive(Debug)]
pub(crate) struct LiveAccount {
    /// The account of the events that are older than [`REPORT_DELAY_MAX`].
    pub(crate) builder: AccountBuilder,
    /// The other events, which a late one from another source may still precede.
    recent: Vec<LabEvent>,
    /// The state after all events, in the order of their arrival.
    pub(crate) state: EnsembleState,
    last_seq: u64,
    /// The longest write pause that was offered since the state last changed.
    longest_pause_us: u64,
    /// The links that the active faults cut.
    cut_links: Option<watch::Receiver<Vec<String>>>,
}

impl LiveAccount {
    pub(super) fn new(nodes: &[NodeSpec]) -> Self {
        let recorder = ElectionRecorder::new(nodes.iter().map(|node| (node.id, node.membership)));
        Self {
            builder: AccountBuilder::with_recorder(recorder),
            recent: Vec::new(),
            state: EnsembleState::default(),
            last_seq: 0,
            longest_pause_us: 0,
            cut_links: None,
        }
    }

    /// Returns true if the builder has processed every event.
    pub(crate) fn is_up_to_date(&self) -> bool {
        self.recent.is_empty()
    }
}

impl Ensemble {
    /// Processes the new events, and returns the result.
    pub(crate) fn live_account(&self) -> MutexGuard<'_, LiveAccount> {
        let mut guard = (self.account.lock()).expect("the account mutex is not poisoned");
        let live = &mut *guard;

        for event in self.journal.after(live.last_seq) {
            live.last_seq = event.seq;
            if live.state.observe(&event) {
                live.longest_pause_us = 0;
            }
            let position = (live.recent).partition_point(|known| known.t_us <= event.t_us);
            live.recent.insert(position, event);
        }

        let old_us = self.accounted_until_us();
        let old_count = live.recent.partition_point(|event| event.t_us <= old_us);
        for event in live.recent.drain(..old_count) {
            live.builder.observe(&event);
        }
        guard
    }

    fn accounted_until_us(&self) -> u64 {
        let delay_us = REPORT_DELAY_MAX.as_micros() as u64;
        self.journal.elapsed_us().saturating_sub(delay_us)
    }

    /// Waits until the account includes all events so far.
    pub(crate) async fn await_accounted(&self) {
        let last_us = self.live_account().recent.last().map(|event| event.t_us);
        if let Some(last_us) = last_us {
            let wait_us = last_us.saturating_sub(self.accounted_until_us());
            tokio::time::sleep(Duration::from_micros(wait_us)).await;
        }
    }

    /// Returns the account from `since_us` on the system clock until now.
    pub(crate) async fn account_since(&self, since_us: u64) -> Account {
        let now_us = self.journal.elapsed_us();
        self.await_accounted().await;

        let period = self.journal.since_start(since_us)..now_us;
        self.live_account().builder.account(period)
    }

    /// Sets the source of the links that [`Self::record_cut_links`] records.
    pub(crate) fn follow_cut_links(&self, mut links: watch::Receiver<Vec<String>>) {
        // A profile can cut links from the start.
        if !links.borrow().is_empty() {
            links.mark_changed();
        }
        self.live_account().cut_links = Some(links);
        self.record_cut_links(self.start_us);
    }

    /// Records which links are cut from `at_us` on the system clock, if that has changed.
    pub(crate) fn record_cut_links(&self, at_us: u64) {
        let mut live = self.live_account();
        let Some(source) = &mut live.cut_links else {
            return;
        };
        let current = source.borrow_and_update();
        if current.has_changed() {
            let links = current.clone();
            let kind = LabEventKind::LinksCut { links };
            self.journal.push(at_us, None, EventSource::Fault, kind);
        }
    }

    /// Records a write pause with times on the system clock.
    pub(crate) fn record_write_pause(&self, pause: &Range<u64>) {
        let took_us = length_us(pause);
        let kind = LabEventKind::WritePause { took_us };
        (self.journal).push(pause.end, None, EventSource::Client, kind);
    }

    /// Records a workload's write pause, unless a longer one was offered since the last change of a
    /// role or a fault. A workload thus adds few events, however long it runs.
    pub(crate) fn offer_write_pause(&self, pause: &Range<u64>) {
        let mut live = self.live_account();
        if length_us(pause) > live.longest_pause_us {
            live.longest_pause_us = length_us(pause);
            self.record_write_pause(pause);
        }
    }
}
