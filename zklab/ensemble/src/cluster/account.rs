//! Keeps the account of a running lab, and records the events that only the account needs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::MutexGuard;
use std::time::Duration;

use tokio::sync::watch;
use zklab_base::event::{EventSource, LabEvent, LabEventKind};
use zklab_base::id::NodeId;
use zklab_net::links::dissect::REPORT_DELAY_MAX;

use super::{Ensemble, ServerStart};
use crate::account::election_recorder::ElectionRecorder;
use crate::account::state::EnsembleState;
use crate::account::{Account, AccountBuilder, length_us};
use crate::node::{EffectiveConfig, NodeSpec};

/// Observer of a write pause that has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WaitSource {
    /// The servers' packets or their status.
    Servers,
    /// The clients of `zklab load`.
    Workload,
}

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
    /// The last offered pause that was recorded, with its source.
    last_pause: Option<(Range<u64>, EventSource)>,
    /// The write pauses that have not ended, on the event timeline.
    open_pauses: BTreeMap<WaitSource, Range<u64>>,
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
            last_pause: None,
            open_pauses: BTreeMap::new(),
            cut_links: None,
        }
    }

    /// Returns true if the builder has processed every event.
    pub(crate) fn is_up_to_date(&self) -> bool {
        self.recent.is_empty()
    }
}

impl ServerStart {
    /// Returns the `initLimit` of a server at `t_us`, according to the starts in time order.
    pub fn init_limit_us(starts: &[Self], node: NodeId, t_us: u64) -> Option<u64> {
        let start = (starts.iter()).rfind(|start| start.node == node && start.t_us <= t_us)?;
        Some(start.config.as_ref()?.init_limit_us)
    }
}

impl Ensemble {
    /// Processes the new events, and returns the result.
    pub(crate) fn live_account(&self) -> MutexGuard<'_, LiveAccount> {
        let mut guard = (self.account.lock()).expect("the account mutex is not poisoned");
        let live = &mut *guard;

        for event in self.event_log.after(live.last_seq) {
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
        self.event_log.elapsed_us().saturating_sub(delay_us)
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
        let now_us = self.event_log.elapsed_us();
        self.await_accounted().await;

        let period = self.event_log.since_start(since_us)..now_us;
        let starts = self.server_starts();
        let mut live = self.live_account();
        let open_pause = live.open_pauses.values().cloned().max_by_key(length_us);
        live.builder.set_open_write_pause(open_pause);

        let mut account = live.builder.account(period);
        account.set_init_limits(|node, t_us| {
            ServerStart::init_limit_us(&starts, node, self.start_us + t_us)
        });
        account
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
            self.event_log.push(at_us, None, EventSource::Fault, kind);
        }
    }

    /// Records a write pause with times on the system clock.
    pub(crate) fn record_write_pause(&self, pause: &Range<u64>, src: EventSource) {
        let took_us = length_us(pause);
        let kind = LabEventKind::WritePause { took_us };
        self.event_log.push(pause.end, None, src, kind);
    }

    /// Records a write pause, unless a longer one was offered since the last change of a role or a
    /// fault. Clients thus add few events, however long they write.
    pub(crate) fn offer_write_pause(&self, pause: &Range<u64>, src: EventSource) {
        let mut live = self.live_account();

        // The packets and a client can show the same pause, whose first figure may have been printed.
        let is_near =
            |one: u64, other: u64| one.abs_diff(other) < REPORT_DELAY_MAX.as_micros() as u64;
        let is_repeated = live.last_pause.as_ref().is_some_and(|(known, known_src)| {
            *known_src != src && is_near(known.start, pause.start) && is_near(known.end, pause.end)
        });

        if length_us(pause) > live.longest_pause_us && !is_repeated {
            live.last_pause = Some((pause.clone(), src));
            live.longest_pause_us = length_us(pause);
            self.record_write_pause(pause, src);
        }
    }

    /// Sets the write pause that `source` is observing, with times on the system clock.
    pub(crate) fn set_open_write_pause(&self, source: WaitSource, pause: Option<Range<u64>>) {
        let pauses = &mut self.live_account().open_pauses;
        pauses.remove(&source);
        if let Some(pause) = pause {
            let [from_us, to_us] =
                [pause.start, pause.end].map(|us| self.event_log.since_start(us));
            pauses.insert(source, from_us..to_us);
        }
    }

    /// Names what keeps the lab from decoding the packets between its servers, if anything does.
    pub(crate) fn why_packets_are_hidden(&self) -> Option<&'static str> {
        match self.net.links() {
            None => Some("the loopback network does not show the packets"),
            Some(links) if !links.has_dissector() => Some("the lab was started with --no-wire"),
            Some(_) if self.has_quorum_tls() => Some("sslQuorum encrypts the packets"),
            Some(_) => None,
        }
    }

    /// Returns the settings of a server's last process.
    pub(crate) fn effective_config(&self, node: NodeId) -> Option<EffectiveConfig> {
        let observed = self.observed();
        let start = (observed.server_starts.iter()).rfind(|start| start.node == node)?;
        start.config.clone()
    }
}
