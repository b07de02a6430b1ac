//! Converts decoded packets to lab events, and serves requests that wait for a message.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use tokio::sync::mpsc;
use tokio::time::sleep;

use super::protocol::{FlowReport, FlowRequest, Frame, MessageRequest};
use super::{Lab, Talk};
use crate::ensemble::Ensemble;
use crate::event::{LabEvent, LabEventKind, MessageFate, Source, WireNote};
use crate::failure::Failure;
use crate::fault::message::{Rules, Want, on_catch, reader, want};
use crate::id::NodeId;
use crate::net::emulator::Emulator;
use crate::net::wire::{Sighting, TOLD_WITHIN, What};
use crate::node::NodeSpec;
use crate::observe::flow::Flow;
use crate::observe::wire::{WireObserver, fits};

/// Shared state of the packet observer: waiting requests, intercept rules and the transaction
/// trace.
#[derive(Debug, Default)]
pub struct Wire {
    asked: Mutex<Vec<Asked>>,
    /// Whether there may be waiters. Checked first, to avoid taking the lock.
    is_asked: AtomicBool,
    /// The active rules that drop or hold messages.
    pub rules: Arc<Rules>,
    /// The recorded messages about each transaction.
    flow: Mutex<Flow>,
}

/// A request that waits for matching messages.
#[derive(Debug)]
struct Asked {
    want: Want,
    /// Number of matching messages so far, by link.
    seen: Vec<((usize, usize), u32)>,
    nth: u32,
    left: u32,
    tell: mpsc::UnboundedSender<LabEvent>,
}

impl Wire {
    fn asked(&self) -> MutexGuard<'_, Vec<Asked>> {
        self.asked
            .lock()
            .expect("the waiters mutex is not poisoned")
    }

    fn flow(&self) -> MutexGuard<'_, Flow> {
        self.flow
            .lock()
            .expect("the transaction trace mutex is not poisoned")
    }
}

/// Starts converting decoded packets to events in the lab's event log.
///
/// # Errors
/// Fails if the decoder thread cannot be started.
pub(super) fn listen(lab: &Arc<Ensemble>, wire: &Arc<Wire>) -> Result<(), Failure> {
    let Some(emulator) = lab.net.links() else {
        return Ok(());
    };
    let mut nodes = lab.nodes();
    let mut observer = WireObserver::new(&voters(&nodes));
    // The lab owns the emulator, so a strong reference from its callback would form a cycle.
    let lab: Weak<Ensemble> = Arc::downgrade(lab);
    let wire = Arc::clone(wire);
    emulator.listen(move |seen| {
        let Some(lab) = lab.upgrade() else {
            return;
        };
        let now = lab.nodes();
        if !Arc::ptr_eq(&now, &nodes) {
            observer.set_nodes(&voters(&now));
            nodes = now;
        }
        // Add the whole batch to the trace before emitting any event for it.
        let mut flow = wire.flow();
        for one in seen {
            flow.see(one, wire.rules.fate(one).0);
        }
        drop(flow);
        for one in seen {
            on_sighting(&lab, &wire, &mut observer, one);
        }
    })
}

/// Returns, for each network slot, whether it holds a voter.
fn voters(nodes: &[NodeSpec]) -> Vec<bool> {
    let count = nodes.last().map_or(0, |node| node.id.place() + 1);
    let mut voters = vec![false; count];
    for node in nodes {
        voters[node.id.place()] = node.votes();
    }
    voters
}

fn on_sighting(lab: &Ensemble, wire: &Wire, observer: &mut WireObserver, seen: &Sighting) {
    let from = NodeId::at(seen.from);
    let pid = match seen.what {
        What::Vote(_) => lab.view(from).process.map(|process| process.pid()),
        What::Missed => {
            tracing::warn!(?seen, "some messages were not captured");
            None
        }
        What::Unreadable(why) => {
            tracing::warn!(?seen, why, "cannot decode a connection");
            None
        }
        _ => None,
    };
    let (fate, rule) = wire.rules.fate(seen);
    let waits = wire.is_asked.load(Ordering::Relaxed) && fate == MessageFate::Delivered;
    let is_told = WireObserver::is_of_election(seen) || rule.is_some();
    if (is_told || waits)
        && let Some(note) = observer.note(seen, fate)
    {
        if let Some(rule) = rule {
            on_catch(lab, &wire.rules, rule, seen, &note);
        }
        let asked = waits && on_asked(lab, wire, seen, &note);
        if is_told || asked {
            let kind = LabEventKind::WireMessage(note);
            lab.journal.push(seen.at_us, Some(from), Source::Wire, kind);
        }
    }
    for (at_us, node, kind) in observer.on_sighting(seen, pid) {
        lab.record(at_us, node, Source::Wire, kind);
    }
}

/// Sends the message to the requests that wait for it. Returns true if there was one.
fn on_asked(lab: &Ensemble, wire: &Wire, seen: &Sighting, note: &WireNote) -> bool {
    let mut told = false;
    let mut asked = wire.asked();
    for one in asked.iter_mut() {
        let want = &one.want;
        let is_meant = fits(seen, want.name, want.zxid)
            && want.from.contains(&seen.from)
            && want.to.contains(&seen.to);
        if !is_meant || one.left == 0 {
            continue;
        }
        let link = (seen.from, seen.to);
        let place = one.seen.iter().position(|(other, _)| *other == link);
        let place = place.unwrap_or_else(|| {
            one.seen.push((link, 0));
            one.seen.len() - 1
        });
        one.seen[place].1 += 1;
        if one.seen[place].1 < one.nth {
            continue;
        }
        one.left -= 1;
        told = true;
        // Ignore the error: the waiting command may have disconnected.
        let _ = one.tell.send(LabEvent {
            v: 1,
            seq: lab.journal.tip() + 1,
            t_us: lab.journal.since_start(seen.at_us),
            lab: lab.spec.name.clone(),
            node: Some(note.from),
            src: Source::Wire,
            kind: LabEventKind::WireMessage(note.clone()),
        });
    }
    told
}

/// Returns the messages about the requested writes, and the servers' progress at the requested
/// times.
pub(super) async fn flow(lab: &Lab, request: &FlowRequest) -> FlowReport {
    // Wait until the decoder has reported the packets that were just delivered.
    sleep(TOLD_WITHIN).await;
    let count = lab.ensemble.places().last().map_or(0, |last| last + 1);
    let nodes: Vec<NodeId> = (0..count).map(NodeId::at).collect();
    let start_us = lab.ensemble.start_us;
    let flow = lab.wire.flow();
    let marks = request.marks.iter().filter_map(|(node, until_us)| {
        let place = nodes.iter().position(|known| known == node)?;
        Some(flow.until(place, *node, *until_us, start_us))
    });
    let is_read = lab.ensemble.net.links().is_some_and(Emulator::listens);
    FlowReport {
        scope: is_read.then(|| flow.scope(start_us)),
        marks: marks.collect(),
        messages: flow.about(&request.zxids, &nodes, start_us),
    }
}

/// Streams each matching message as an event, until the requested count is reached.
pub(super) async fn watch(lab: &Arc<Lab>, request: MessageRequest, talk: Talk) {
    let ready = want(&lab.ensemble, &request).await;
    let ready = ready.and_then(|want| reader(&lab.ensemble).map(|_| want));
    let want = match ready {
        Ok(want) => want,
        Err(failure) => return talk.finish(Err::<u32, _>(failure)).await,
    };
    let (tell, mut told) = mpsc::unbounded_channel();
    {
        let mut asked = lab.wire.asked();
        asked.retain(|one| one.left > 0 && !one.tell.is_closed());
        asked.push(Asked {
            want,
            seen: Vec::new(),
            nth: request.nth,
            left: request.count,
            tell,
        });
        lab.wire.is_asked.store(true, Ordering::Relaxed);
    }
    let frames = talk.frames.clone();
    let work = async {
        for _ in 0..request.count {
            let Some(event) = told.recv().await else {
                break;
            };
            // Ignore the error: the command may have disconnected.
            let _ = frames.send(Frame::Event(event).into());
        }
        told.close();
        Ok(request.count)
    };
    talk.finish_unless_gone(work).await;
    drop(told);
    let mut asked = lab.wire.asked();
    asked.retain(|one| one.left > 0 && !one.tell.is_closed());
    lab.wire
        .is_asked
        .store(!asked.is_empty(), Ordering::Relaxed);
}
