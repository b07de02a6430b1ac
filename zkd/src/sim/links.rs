//! The simulated quorum port: dialing, accepting, and the traffic on its connections (*links*).
//!
//! A host accepts connections and data for a paused process. Peers are not notified when a host
//! loses power: its links look intact until something is sent on them. A snapshot is sent in steps
//! while the leader continues, and later packets queue after it, as in the runtime's send queue.

use std::collections::VecDeque;

use super::network::End;
use super::server::TICK_MS;
use super::world::{Event, World};
use crate::ids::{ServerId, Zxid};
use crate::jute::{Record, Writer};
use crate::peer::{Input, LinkDecoder, LinkItem, QuorumPeer, SNAPSHOT_SIGNATURE};
use crate::record::quorum::{QuorumPacket, packet};
use crate::tree::SnapshotCursor;

/// Number of znodes sent in one step of a snapshot.
const SNAPSHOT_STEP_NODES: usize = 8;
/// State of a learner's attempts to connect to its leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dial {
    from: End,
    incarnation: u64,
    leader: ServerId,
    /// Returns true if the given peer is listening on the dialed port.
    is_open: fn(&QuorumPeer) -> bool,
    give_up_us: u64,
    pause_us: u64,
}

/// Data or a FIN that is retransmitted on a link because the other host has not responded.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unanswered {
    at: End,
    incarnation: u64,
    /// The host of the other end.
    machine: ServerId,
    give_up_us: u64,
}

/// How long data may stay unacknowledged before the link is closed (`syncLimit` ticks).
const SILENCE_US: u64 = 5 * TICK_MS * 1000;
/// Interval between retransmissions.
const AGAIN_US: u64 = 200_000;

/// First id of the links that a peer dials itself. Accepted links have lower ids.
const FIRST_DIALLED: u64 = 1 << 63;

/// A snapshot that is being sent to a learner, and the output queued after it.
pub(super) struct SnapshotSending {
    cursor: SnapshotCursor,
    behind: VecDeque<Waiting>,
}

enum Waiting {
    Bytes(Vec<u8>),
    Snapshot(Zxid),
}

impl World {
    /// Starts connecting a learner to its leader or observer master.
    pub(super) fn dial(&mut self, from: End, leader: ServerId, is_open: fn(&QuorumPeer) -> bool) {
        let incarnation = self.server(from.server).incarnation;
        let delay = self.network.delay_us();
        let dial = Dial {
            from,
            incarnation,
            leader,
            is_open,
            give_up_us: self.now_us + 10 * TICK_MS * 1000,
            pause_us: 1_000,
        };
        if let Some(process) = &mut self.server(from.server).process {
            process.dialling.insert(from.link);
        }
        self.after(delay, Event::Dial(dial));
    }

    /// Makes one connection attempt. The quorum port listens only while its server leads: a host
    /// accepts for a paused leader, and refuses for a server that is still LOOKING.
    pub(super) fn on_dial(&mut self, dial: Dial) {
        let Dial { from, leader, .. } = dial;
        let process = self.server(from.server).process.as_ref();
        let wanted = process.is_some_and(|process| process.dialling.contains(&from.link));
        if !self.is_current(from.server, dial.incarnation) || !wanted {
            return;
        }
        if self.is_paused(from.server) {
            self.after(20_000, Event::Dial(dial));
            return;
        }
        let process = self.server(leader).process.as_ref();
        let open = process.is_some_and(|process| (dial.is_open)(&process.peer))
            && self.network.are_joined(from.server, leader);
        if !open {
            if self.now_us >= dial.give_up_us {
                let reason = "the connect budget is used up".to_owned();
                self.step(from.server, Input::LeaderClosed(from.link, reason));
            } else {
                let pause_us = (dial.pause_us * 2).min(100_000);
                self.after(dial.pause_us, Event::Dial(Dial { pause_us, ..dial }));
            }
            return;
        }
        let link = self.fresh_link(leader).expect("the leader's process is up");
        let accepted = End {
            server: leader,
            link,
        };
        self.network.connect(from, accepted);
        let leader_max = self.server(leader).settings.learner_packet_max();
        for (end, packet_max) in [(from, 1 << 20), (accepted, leader_max)] {
            if let Some(process) = &mut self.server(end.server).process {
                process
                    .decoders
                    .insert(end.link, LinkDecoder::new(packet_max));
            }
        }
        if let Some(process) = &mut self.server(leader).process {
            process.unaccepted.insert(link);
        }
        let incarnation = self.server(leader).incarnation;
        self.on_accept(accepted, incarnation);
        self.step(from.server, Input::LeaderConnected(from.link));
    }

    /// Lets a process accept a connection that its host has queued. A paused process does so later.
    pub(super) fn on_accept(&mut self, at: End, incarnation: u64) {
        if !self.is_current(at.server, incarnation) {
            return;
        }
        if self.is_paused(at.server) {
            self.after(20_000, Event::Accept { at, incarnation });
            return;
        }
        self.accept(at);
    }

    fn accept(&mut self, at: End) {
        let process = self.server(at.server).process.as_mut();
        if process.is_some_and(|process| process.unaccepted.remove(&at.link)) {
            self.step(at.server, Input::LearnerConnected(at.link));
        }
    }

    pub(super) fn on_link_bytes(&mut self, from: End) {
        let Some(to) = self.network.peer_of(from) else {
            return;
        };
        if !self.network.reaches(from.server, to.server) {
            return;
        }
        if self.is_paused(to.server) {
            self.after(20_000, Event::LinkBytes(from));
            return;
        }
        self.accept(to);
        let Some((bytes, more)) = self.network.take(from) else {
            return;
        };
        if more {
            self.after(200, Event::LinkBytes(from));
        }
        if let Some(process) = &mut self.server(to.server).process
            && let Some(decoder) = process.decoders.get_mut(&to.link)
        {
            decoder.buffer().extend_from_slice(&bytes);
        }
        self.decode(to);
    }

    /// Steps the peer with all received packets. Half of the time its `Ready` is executed only
    /// after the last one, as on a busy server.
    fn decode(&mut self, at: End) {
        let in_one = self.prng.one_in(2);
        while let Some(input) = self.next_input(at) {
            let now = self.now_at(at.server);
            let Some(process) = &mut self.server(at.server).process else {
                return;
            };
            let is_part = matches!(input, Input::LeaderSending(_));
            process.peer.step(now, input);
            if !in_one {
                self.carry_out(at.server);
            }
            if is_part {
                break;
            }
        }
        self.carry_out(at.server);
    }

    fn next_input(&mut self, at: End) -> Option<Input> {
        let server = self.server(at.server);
        let is_limited = server.settings.learner_packet_max() < 1 << 20;
        let process = server.process.as_mut()?;
        let decoder = process.decoders.get_mut(&at.link)?;
        let item = decoder.next_item();
        if item.is_err() && is_limited && at.link.0 < FIRST_DIALLED {
            self.note(format_args!("n{} rejects a large packet", at.server));
            self.checks.coverage.oversized_requests += 1;
            self.liveness.on_loss(self.now_us);
            self.close_link(at);
            return Some(Input::LearnerClosed(at.link));
        }
        let Some(item) = item.expect("our own bytes decode") else {
            if decoder.in_snapshot()
                && process.is_memory_tight
                && process.freed_for.replace(at.link) != Some(at.link)
            {
                return Some(Input::SnapshotNeedsMemory(at.link));
            }
            return decoder
                .in_snapshot()
                .then_some(Input::LeaderSending(at.link));
        };
        if let LinkItem::Packet(packet) = &item {
            process.is_led |= packet.kind == packet::LEADERINFO;
        }
        Some(match (at.link.0 >= FIRST_DIALLED, item) {
            (true, LinkItem::Packet(packet)) => Input::LeaderPacket(at.link, packet),
            (true, LinkItem::Snapshot(zxid, tree)) => Input::LeaderSnapshot(at.link, zxid, tree),
            (false, LinkItem::Packet(packet)) => Input::LearnerPacket(at.link, packet),
            (false, LinkItem::Snapshot(..)) => unreachable!("learners send no snapshots"),
        })
    }

    pub(super) fn on_link_ended(&mut self, at: End, incarnation: u64) {
        if !self.is_current(at.server, incarnation) {
            return;
        }
        if self.is_paused(at.server) {
            self.after(20_000, Event::LinkEnded { at, incarnation });
            return;
        }
        self.accept(at);
        self.forget_link(at);
        let input = if at.link.0 >= FIRST_DIALLED {
            Input::LeaderClosed(at.link, "the link ended".to_owned())
        } else {
            Input::LearnerClosed(at.link)
        };
        self.step(at.server, input);
    }

    fn forget_link(&mut self, at: End) {
        if let Some(process) = &mut self.server(at.server).process {
            process.decoders.remove(&at.link);
            process.dialling.remove(&at.link);
            process.sending.remove(&at.link);
            process.half_open.remove(&at.link);
        }
    }

    /// Handles the loss of a link's other end on `host`. This end is notified within `notice_us`;
    /// if that is `None`, the link stays half-open until something is sent.
    pub(super) fn lose_end(&mut self, at: End, machine: ServerId, told_within_us: Option<u64>) {
        let incarnation = self.server(at.server).incarnation;
        if let Some(within_us) = told_within_us {
            let delay = self.prng.between(30, within_us);
            self.after(delay, Event::LinkEnded { at, incarnation });
        } else if let Some(process) = &mut self.server(at.server).process {
            process.half_open.insert(at.link, machine);
        }
    }

    /// Retransmits the FIN of a link's closed other end until the partition heals.
    pub(super) fn tell_when_healed(&mut self, at: End, machine: ServerId) {
        let closed = Unanswered {
            at,
            incarnation: self.server(at.server).incarnation,
            machine,
            give_up_us: u64::MAX,
        };
        self.after(AGAIN_US, Event::Unanswered(closed));
    }

    /// Makes all peers drop their connections to a partitioned server, which does not notice.
    pub(super) fn forsake(&mut self, id: ServerId) {
        for end in self.network.ends_of(id) {
            if let Some(other) = self.network.disconnect(end) {
                self.lose_end(end, other.server, None);
                self.lose_end(other, id, Some(2_000));
            }
        }
        self.tell_lost_wires(id, |_, _| true, 2_000);
    }

    /// Retransmits on a link whose other end is gone. The link ends once that host responds, or the
    /// timeout expires.
    pub(super) fn on_unanswered(&mut self, sent: Unanswered) {
        let Unanswered { at, machine, .. } = sent;
        let answers = !self.server(machine).dark && self.network.are_joined(at.server, machine);
        if answers || self.now_us >= sent.give_up_us {
            self.on_link_ended(at, sent.incarnation);
        } else {
            self.after(AGAIN_US, Event::Unanswered(sent));
        }
    }

    /// Breaks a link. Both ends are notified shortly, and the data in flight is lost.
    pub(super) fn end_link(&mut self, end: End) {
        self.forget_link(end);
        if let Some(other) = self.network.disconnect(end) {
            for at in [end, other] {
                let incarnation = self.server(at.server).incarnation;
                let delay = self.network.delay_us();
                self.after(delay, Event::LinkEnded { at, incarnation });
            }
        }
    }

    /// Closes a link at a peer's request. Only the other end is notified.
    pub(super) fn close_link(&mut self, end: End) {
        self.forget_link(end);
        if let Some(at) = self.network.disconnect(end) {
            let incarnation = self.server(at.server).incarnation;
            let delay = self.network.delay_us();
            self.after(delay, Event::LinkEnded { at, incarnation });
        }
    }

    /// Sends bytes on a link, after any snapshot that is being sent on it.
    pub(super) fn send_bytes(&mut self, from: End, bytes: Vec<u8>) {
        if let Some(process) = &mut self.server(from.server).process
            && let Some(sending) = process.sending.get_mut(&from.link)
        {
            sending.behind.push_back(Waiting::Bytes(bytes));
            return;
        }
        self.put_bytes(from, &bytes);
    }

    fn put_bytes(&mut self, from: End, bytes: &[u8]) {
        if let Some(at_us) = self.network.put(from, bytes, self.now_us) {
            self.at(at_us, Event::LinkBytes(from));
            return;
        }
        let now_us = self.now_us;
        let server = self.server(from.server);
        let incarnation = server.incarnation;
        let process = server.process.as_mut();
        if let Some(machine) = process.and_then(|process| process.half_open.remove(&from.link)) {
            let sent = Unanswered {
                at: from,
                incarnation,
                machine,
                give_up_us: now_us + SILENCE_US,
            };
            let delay = self.network.delay_us();
            self.after(delay, Event::Unanswered(sent));
        }
    }

    /// Starts sending a fuzzy snapshot of the live tree.
    pub(super) fn send_snapshot(&mut self, at: End, zxid: Zxid) {
        let incarnation = self.server(at.server).incarnation;
        let Some(process) = &mut self.server(at.server).process else {
            return;
        };
        if let Some(sending) = process.sending.get_mut(&at.link) {
            sending.behind.push_back(Waiting::Snapshot(zxid));
            return;
        }
        let sending = SnapshotSending {
            cursor: SnapshotCursor::new(),
            behind: VecDeque::new(),
        };
        process.sending.insert(at.link, sending);
        self.put_bytes(at, &QuorumPacket::bare(packet::SNAP, zxid).to_vec());
        self.after(0, Event::SnapshotPart { at, incarnation });
    }

    pub(super) fn on_snapshot_part(&mut self, at: End, incarnation: u64) {
        if !self.is_current(at.server, incarnation) {
            return;
        }
        if self.is_paused(at.server) {
            self.after(20_000, Event::SnapshotPart { at, incarnation });
            return;
        }
        let Some(process) = &mut self.server(at.server).process else {
            return;
        };
        let Some(sending) = process.sending.get_mut(&at.link) else {
            return;
        };
        let mut bytes = Vec::new();
        let tree = process.zk.tree().read();
        if !sending.cursor.is_of(&tree) {
            drop(tree);
            // The tree was replaced, so this server no longer leads.
            self.end_link(at);
            return;
        }
        let done = sending
            .cursor
            .next_chunk(&tree, &mut bytes, SNAPSHOT_STEP_NODES);
        let reached = tree.last_processed_zxid();
        drop(tree);
        if let Some(to) = self.network.peer_of(at) {
            self.server(to.server).copied_up_to = reached;
        }
        if done {
            Writer::new(&mut bytes).string(SNAPSHOT_SIGNATURE);
        }
        self.put_bytes(at, &bytes);
        if done {
            self.snapshot_sent(at);
        } else {
            let delay = self.network.delay_us();
            self.after(delay, Event::SnapshotPart { at, incarnation });
        }
    }

    /// Sends the output that was queued after a finished snapshot, up to the next snapshot.
    fn snapshot_sent(&mut self, at: End) {
        let process = self.server(at.server).process.as_mut();
        let sending = process.and_then(|process| process.sending.remove(&at.link));
        for waiting in sending.into_iter().flat_map(|sending| sending.behind) {
            match waiting {
                Waiting::Bytes(bytes) => self.send_bytes(at, bytes),
                Waiting::Snapshot(zxid) => self.send_snapshot(at, zxid),
            }
        }
        self.step(at.server, Input::SnapshotSent(at.link));
    }
}
