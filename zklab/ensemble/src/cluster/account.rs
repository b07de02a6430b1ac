//! Keeps the account of a running lab, and records the events that only the account needs.

use std::ops::Range;
use std::sync::MutexGuard;
use std::time::Duration;

use tokio::sync::watch;
use zklab_account::state::EnsembleState;
use zklab_account::{Account, AccountBuilder, is_transfer, length_us};
use zklab_base::event::{EventSource, LabEvent, LabEventKind};
use zklab_base::id::NodeId;
use zklab_net::links::dissect::REPORT_DELAY_MAX;

use super::client_waits::RecordedWaits;
use super::{Ensemble, ServerStart};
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
    /// The write pause of `zklab load` that has not ended, on the event timeline.
    open_pause_us: Option<Range<u64>>,
    /// The time of the state's last change, on the event timeline.
    pub(super) changed_us: u64,
    pub(super) waits: RecordedWaits,
    /// The links that the active faults cut.
    cut_links: Option<watch::Receiver<Vec<String>>>,
}

impl LiveAccount {
    pub(super) fn new(nodes: &[NodeSpec]) -> Self {
        let members = nodes.iter().map(|node| (node.id, node.membership));
        Self {
            builder: AccountBuilder::with_members(members),
            recent: Vec::new(),
            state: EnsembleState::default(),
            last_seq: 0,
            longest_pause_us: 0,
            open_pause_us: None,
            changed_us: 0,
            waits: RecordedWaits::default(),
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
            if live.state.observe(&event).may_change_quorum {
                live.longest_pause_us = 0;
                live.changed_us = live.changed_us.max(event.t_us);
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
        let pending_waits = self.pending_waits();
        self.record_client_waits();
        let now_us = self.event_log.elapsed_us();
        self.await_accounted().await;

        let period = self.event_log.since_start(since_us)..now_us;
        let starts = self.server_starts();
        let mut live = self.live_account();
        let open_pause = live.open_pause_us.clone();
        live.builder.set_open_write_pause(open_pause);
        live.builder.set_pending_waits(pending_waits);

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

    /// Records a write pause of the lab's own clients, with times on the system clock.
    pub(crate) fn record_write_pause(&self, pause: &Range<u64>) {
        let took_us = length_us(pause);
        let kind = LabEventKind::WritePause { took_us };
        self.event_log
            .push(pause.end, None, EventSource::Client, kind);
    }

    /// Records a write pause of a workload, unless a longer one was offered since the last change of
    /// a role or a fault. Clients thus add few events, however long they write.
    pub(crate) fn offer_write_pause(&self, pause: &Range<u64>, is_open: bool) {
        let mut live = self.live_account();
        let [from_us, to_us] = [pause.start, pause.end].map(|us| self.event_log.since_start(us));
        live.open_pause_us = is_open.then_some(from_us..to_us);

        if !is_open && length_us(pause) > live.longest_pause_us {
            live.longest_pause_us = length_us(pause);
            self.record_write_pause(pause);
        }
    }

    /// Returns the time on the system clock since which the leader has exchanged data with a
    /// majority. Returns `None` if it needs no follower, or the lab does not carry its packets.
    pub(crate) fn last_majority_contact_us(&self, state: &EnsembleState) -> Option<u64> {
        let (links, leader) = self.net.links().zip(state.leader())?;
        let mut followers = state.nodes();
        followers.retain(|node| *node != leader && state.is_voter(*node));

        let contact_us = |node: &NodeId| links.last_contact_us(node.index(), leader.index());
        let mut contacts_us = Vec::from_iter(followers.iter().map(contact_us));
        contacts_us.sort_unstable();
        let needed = state.quorum_size().checked_sub(2)?;
        contacts_us
            .into_iter()
            .nth_back(needed)
            .filter(|us| *us > 0)
    }

    /// Returns the event with the leader's last contact, if `kind` shows that a server has given up
    /// its role by itself, and that ends the quorum.
    pub(super) fn silence_before(
        &self,
        at_us: u64,
        node: NodeId,
        src: EventSource,
        kind: &LabEventKind,
    ) -> Option<LabEventKind> {
        let gives_up = matches!(
            kind,
            LabEventKind::SteppedDown { .. }
                | LabEventKind::ElectionStarted { .. }
                | LabEventKind::NodeNotServing { .. }
        );
        if !gives_up || is_transfer(kind) {
            return None;
        }

        let mut state = self.live_account().state.clone();
        let leader = state.leader().filter(|_| state.has_quorum())?;
        let contact_us = self.last_majority_contact_us(&state)?;
        state.observe(&LabEvent {
            v: 1,
            seq: 0,
            t_us: 0,
            lab: String::new(),
            node: Some(node),
            src,
            kind: kind.clone(),
        });

        let is_stopped = [node, leader]
            .into_iter()
            .any(|node| state.obstacle(node).is_some() || state.is_stopping(node));
        (!state.has_quorum() && !is_stopped).then_some(LabEventKind::LinkSilent {
            leader,
            silent_us: at_us.saturating_sub(contact_us),
        })
    }
}
