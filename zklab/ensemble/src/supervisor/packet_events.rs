//! Converts decoded packets to lab events, and serves requests that wait for a message.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use tokio::sync::mpsc;
use tokio::time::sleep;
use zkd_proto::log;
use zklab_base::error::LabError;
use zklab_base::event::{EventSource, LabEvent, LabEventKind, WireMessageDetails};
use zklab_base::id::NodeId;
use zklab_net::links::dissect::{Observation, ObservationKind, REPORT_DELAY_MAX};
use zklab_net::links::emulator::Emulator;

use super::protocol::{Frame, WriteTraceReport, WriteTraceRequest};
use super::{CommandConnection, Lab};
use crate::cluster::Ensemble;
use crate::fault::intercept::{InterceptRules, record_interception};
use crate::fault::message::{
    MessageFilter, MessageSelection, require_decoding_emulator, resolve_filter,
};
use crate::node::NodeSpec;
use crate::observe::elections::{ElectionEventInferrer, matches_message};
use crate::observe::last_commit::LastCommit;
use crate::observe::txn_trace::TxnTrace;

/// Shared state of the packet observer: waiting requests, intercept rules and the transaction
/// trace.
#[derive(Debug, Default)]
pub struct PacketObserverState {
    waiters: Mutex<Vec<MessageWaiter>>,
    /// Whether there may be waiters. Checked first, to avoid taking the lock.
    has_waiters: AtomicBool,
    /// The active rules that drop or hold messages.
    pub rules: Arc<InterceptRules>,
    /// The recorded messages about each transaction.
    txn_trace: Mutex<TxnTrace>,
}

/// A request that waits for matching messages.
#[derive(Debug)]
struct MessageWaiter {
    filter: MessageFilter,
    /// Number of matching messages so far, by link.
    matches: Vec<((usize, usize), u32)>,
    nth: u32,
    remaining: u32,
    sender: mpsc::UnboundedSender<LabEvent>,
}

impl PacketObserverState {
    fn waiters(&self) -> MutexGuard<'_, Vec<MessageWaiter>> {
        self.waiters
            .lock()
            .expect("the waiters mutex is not poisoned")
    }

    fn txn_trace(&self) -> MutexGuard<'_, TxnTrace> {
        self.txn_trace
            .lock()
            .expect("the transaction trace mutex is not poisoned")
    }
}

/// Starts converting decoded packets to events in the lab's event log.
///
/// # Errors
/// Fails if the decoder thread cannot be started.
pub(super) fn start_packet_observer(
    lab: &Arc<Ensemble>,
    wire: &Arc<PacketObserverState>,
) -> Result<(), LabError> {
    let Some(emulator) = lab.net.links() else {
        return Ok(());
    };

    let mut nodes = lab.nodes();
    let mut observer = ElectionEventInferrer::new(&voter_flags_by_slot(&nodes));
    let mut last_commit = LastCommit::default();
    // The lab owns the emulator, so a strong reference from its callback would form a cycle.
    let lab: Weak<Ensemble> = Arc::downgrade(lab);
    let wire = Arc::clone(wire);
    emulator.start_dissector(move |batch| {
        let Some(lab) = lab.upgrade() else {
            return;
        };
        let current = lab.nodes();
        if !Arc::ptr_eq(&current, &nodes) {
            observer.set_nodes(&voter_flags_by_slot(&current));
            nodes = current;
        }

        // Add the whole batch to the trace before emitting any event for it.
        let mut flow = wire.txn_trace();
        for observed in batch {
            flow.record(observed, wire.rules.delivery_status_and_rule(observed).0);
        }
        drop(flow);

        for observed in batch {
            on_observation(&lab, &wire, &mut observer, &mut last_commit, observed);
        }
    })
}

/// Returns, for each network slot, whether it holds a voter.
fn voter_flags_by_slot(nodes: &[NodeSpec]) -> Vec<bool> {
    let count = nodes.last().map_or(0, |node| node.id.index() + 1);
    let mut voters = vec![false; count];
    for node in nodes {
        voters[node.id.index()] = node.is_voter();
    }
    voters
}

fn on_observation(
    lab: &Ensemble,
    wire: &PacketObserverState,
    observer: &mut ElectionEventInferrer,
    last_commit: &mut LastCommit,
    observed: &Observation,
) {
    let from = NodeId::from_index(observed.from);
    let pid = match observed.what {
        ObservationKind::Vote(_) => lab
            .reported_state(from)
            .process
            .map(|process| process.pid()),
        ObservationKind::Missed => {
            log::warn!(?observed, "some messages were not captured");
            None
        }
        ObservationKind::Unreadable(why) => {
            log::warn!(?observed, why, "cannot decode a connection");
            None
        }
        _ => None,
    };

    let (fate, rule) = wire.rules.delivery_status_and_rule(observed);
    let has_waiters = wire.has_waiters.load(Ordering::Relaxed) || rule.is_some();
    let is_always_logged = ElectionEventInferrer::is_election_message(observed) || rule.is_some();
    if (is_always_logged || has_waiters)
        && let Some(note) = observer.message_details(observed, fate)
    {
        // Under this lock, a new waiter either finds a withheld message or is notified of it.
        let mut waiters = wire.waiters();
        if let Some(rule) = rule {
            record_interception(lab, &wire.rules, rule, observed, &note);
        }
        let is_awaited = notify_waiters(lab, &mut waiters, observed, &note);
        drop(waiters);

        if is_always_logged || is_awaited {
            let kind = LabEventKind::WireMessage(note);
            lab.event_log
                .push(observed.at_us, Some(from), EventSource::Wire, kind);
        }
    }

    if let Some(zxid) = last_commit.observe(observed) {
        let kind = LabEventKind::LastCommit { zxid };
        (lab.event_log).push(observed.at_us, None, EventSource::Wire, kind);
    }
    for (at_us, node, kind) in observer.on_observation(observed, pid) {
        if matches!(kind, LabEventKind::LeaderElected { .. }) {
            *last_commit = LastCommit::of_leader(node);
        }
        lab.record(at_us, node, EventSource::Wire, kind);
    }
}

/// Sends the message to the requests that wait for it. Returns true if there was one.
fn notify_waiters(
    lab: &Ensemble,
    waiters: &mut [MessageWaiter],
    observed: &Observation,
    note: &WireMessageDetails,
) -> bool {
    let mut notified = false;
    for waiter in waiters {
        let filter = &waiter.filter;
        let is_match = matches_message(observed, filter.name, filter.zxid)
            && filter.from.contains(&observed.from)
            && filter.to.contains(&observed.to);
        if !is_match || waiter.remaining == 0 {
            continue;
        }

        let link = (observed.from, observed.to);
        let index = waiter.matches.iter().position(|(other, _)| *other == link);
        let index = index.unwrap_or_else(|| {
            waiter.matches.push((link, 0));
            waiter.matches.len() - 1
        });
        waiter.matches[index].1 += 1;
        if waiter.matches[index].1 < waiter.nth {
            continue;
        }

        waiter.remaining -= 1;
        notified = true;
        // Ignore the error: the waiting command may have disconnected.
        let _ = waiter.sender.send(LabEvent {
            v: 1,
            seq: lab.event_log.last_seq() + 1,
            t_us: lab.event_log.since_start(observed.at_us),
            lab: lab.spec.name.clone(),
            node: Some(note.from),
            src: EventSource::Wire,
            kind: LabEventKind::WireMessage(note.clone()),
        });
    }
    notified
}

/// Returns the messages about the requested writes, and the servers' progress at the requested
/// times.
pub(super) async fn trace_writes(lab: &Lab, request: &WriteTraceRequest) -> WriteTraceReport {
    // Wait until the decoder has reported the packets that were just delivered.
    sleep(REPORT_DELAY_MAX).await;
    let count = lab.ensemble.slots().last().map_or(0, |last| last + 1);
    let nodes: Vec<NodeId> = (0..count).map(NodeId::from_index).collect();
    let start_us = lab.ensemble.start_us;
    let flow = lab.wire.txn_trace();
    let marks = request.marks.iter().filter_map(|(node, until_us)| {
        let slot = nodes.iter().position(|known| known == node)?;
        Some(flow.progress_at(slot, *node, *until_us, start_us))
    });
    let is_decoded = lab
        .ensemble
        .net
        .links()
        .is_some_and(Emulator::has_dissector);
    WriteTraceReport {
        scope: is_decoded.then(|| flow.coverage(start_us)),
        marks: marks.collect(),
        messages: flow.messages_for(&request.zxids, &nodes, start_us),
    }
}

/// Streams each matching message as an event, until the requested count is reached. Messages that
/// a rule withholds count too.
pub(super) async fn stream_matching_messages(
    lab: &Arc<Lab>,
    request: MessageSelection,
    connection: CommandConnection,
) {
    let ready = resolve_filter(&lab.ensemble, &request).await;
    let ready = ready.and_then(|filter| require_decoding_emulator(&lab.ensemble).map(|_| filter));
    let filter = match ready {
        Ok(filter) => filter,
        Err(failure) => return connection.send_final_response(Err::<u32, _>(failure)).await,
    };

    let (sender, mut receiver) = mpsc::unbounded_channel();
    {
        let mut waiters = lab.wire.waiters();
        waiters.retain(|waiter| waiter.remaining > 0 && !waiter.sender.is_closed());
        let mut waiter = [MessageWaiter {
            filter,
            matches: Vec::new(),
            nth: request.nth,
            remaining: request.count,
            sender,
        }];
        for (observed, note) in lab.wire.rules.withheld_messages() {
            notify_waiters(&lab.ensemble, &mut waiter, &observed, &note);
        }
        waiters.extend(waiter);
        lab.wire.has_waiters.store(true, Ordering::Relaxed);
    }

    let frames = connection.write_queue.clone();
    let work = async {
        for _ in 0..request.count {
            let Some(event) = receiver.recv().await else {
                break;
            };
            // Ignore the error: the command may have disconnected.
            let _ = frames.send(Frame::Event(event).into());
        }
        receiver.close();
        Ok(request.count)
    };
    connection.respond_unless_disconnected(work).await;

    drop(receiver);
    let mut waiters = lab.wire.waiters();
    waiters.retain(|waiter| waiter.remaining > 0 && !waiter.sender.is_closed());
    lab.wire
        .has_waiters
        .store(!waiters.is_empty(), Ordering::Relaxed);
}
