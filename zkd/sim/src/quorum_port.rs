//! The simulated quorum port: dialing, accepting, and the traffic on its connections (*links*).
//!
//! A host accepts connections and data for a paused process. Peers are not notified when a host
//! loses power: its links look intact until something is sent on them. A snapshot is sent in steps
//! while the leader continues, and later packets queue after it, as in the runtime's send queue.

use std::collections::VecDeque;

use zkd_proto::ids::{ServerId, Zxid};
use zkd_proto::jute::{Record, Writer};
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_replication::peer::{
    Input, LinkDecoder, LinkItem, PacketBatch, PacketSource, QuorumPeer, SNAPSHOT_SIGNATURE,
};
use zkd_state::tree::SnapshotCursor;

use crate::network::LinkEnd;
use crate::server::TICK_MS;
use crate::world::{Event, World};

/// Number of znodes sent in one step of a snapshot.
const SNAPSHOT_STEP_NODES: usize = 8;
/// State of a learner's attempts to connect to its leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderDialState {
    from: LinkEnd,
    incarnation: u64,
    leader: ServerId,
    /// Returns true if the given peer is listening on the dialed port.
    is_target_listening: fn(&QuorumPeer) -> bool,
    deadline_us: u64,
    backoff_us: u64,
}

/// Data or a FIN that is retransmitted on a link because the other host has not responded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retransmission {
    at: LinkEnd,
    incarnation: u64,
    /// The host of the other end.
    host: ServerId,
    deadline_us: u64,
}

/// How long data may stay unacknowledged before the link is closed (`syncLimit` ticks).
const USER_TIMEOUT_US: u64 = 5 * TICK_MS * 1000;
/// Interval between retransmissions.
const RETRANSMIT_US: u64 = 200_000;

/// First id of the links that a peer dials itself. Accepted links have lower ids.
const FIRST_OUTGOING_ID: u64 = 1 << 63;

/// A snapshot that is being sent to a learner, and the output queued after it.
pub(crate) struct SnapshotTransfer {
    cursor: SnapshotCursor,
    output_after_snapshot: VecDeque<QueuedOutput>,
}

enum QueuedOutput {
    Bytes(Vec<u8>),
    Snapshot(Zxid),
    Flush,
}

impl World {
    /// Starts connecting a learner to its leader or observer master.
    pub(crate) fn dial(
        &mut self,
        from: LinkEnd,
        leader: ServerId,
        is_open: fn(&QuorumPeer) -> bool,
    ) {
        let incarnation = self.server(from.server).incarnation;
        let delay = self.network.draw_delay_us();
        let process = self.server(from.server).process.as_ref();
        let limit_ms = process.map_or(0, |process| process.peer.dial_limit_ms());
        let dial = LeaderDialState {
            from,
            incarnation,
            leader,
            is_target_listening: is_open,
            deadline_us: self.now_us + limit_ms * 1000,
            backoff_us: 1_000,
        };
        if let Some(process) = &mut self.server(from.server).process {
            process.outgoing.insert(from.link);
        }
        self.schedule(delay, Event::Dial(dial));
    }

    /// Makes one connection attempt to a leader or observer master. A quorum port listens only
    /// while its server leads: a host accepts for a paused leader, and refuses for a server that is
    /// still LOOKING.
    pub(crate) fn on_dial(&mut self, dial: LeaderDialState) {
        let LeaderDialState { from, leader, .. } = dial;
        let process = self.server(from.server).process.as_ref();
        let wanted = process.is_some_and(|process| process.outgoing.contains(&from.link));
        if !self.is_current_incarnation(from.server, dial.incarnation) || !wanted {
            return;
        }
        if self.is_paused(from.server) {
            self.schedule(20_000, Event::Dial(dial));
            return;
        }

        let process = self.server(leader).process.as_ref();
        let open = process.is_some_and(|process| (dial.is_target_listening)(&process.peer))
            && self.can_connect(from.server, leader);
        if !open {
            if self.now_us >= dial.deadline_us {
                let reason = "the connect budget is used up".to_owned();
                self.step(from.server, Input::LeaderClosed(from.link, reason));
            } else {
                let pause_us = (dial.backoff_us * 2).min(100_000);
                self.schedule(
                    dial.backoff_us,
                    Event::Dial(LeaderDialState {
                        backoff_us: pause_us,
                        ..dial
                    }),
                );
            }
            return;
        }

        let link = self
            .next_link_id(leader)
            .expect("the leader's process is up");
        let accepted = LinkEnd {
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
    pub(crate) fn on_accept(&mut self, at: LinkEnd, incarnation: u64) {
        if !self.is_current_incarnation(at.server, incarnation) {
            return;
        }
        if self.is_paused(at.server) {
            self.schedule(20_000, Event::Accept { at, incarnation });
            return;
        }
        self.accept(at);
    }

    fn accept(&mut self, at: LinkEnd) {
        let process = self.server(at.server).process.as_mut();
        if process.is_some_and(|process| process.unaccepted.remove(&at.link)) {
            self.step(at.server, Input::LearnerConnected(at.link));
        }
    }

    pub(crate) fn on_link_bytes(&mut self, from: LinkEnd) {
        let Some(to) = self.network.peer_of(from) else {
            return;
        };
        if !self.network.reaches(from.server, to.server) {
            return;
        }
        if self.is_paused(to.server) {
            self.schedule(20_000, Event::LinkBytes(from));
            return;
        }

        self.accept(to);
        let Some((bytes, more)) = self.network.take_random_prefix(from) else {
            return;
        };
        if more {
            self.schedule(200, Event::LinkBytes(from));
        }

        if let Some(process) = &mut self.server(to.server).process
            && let Some(decoder) = process.decoders.get_mut(&to.link)
        {
            decoder.buffer().extend_from_slice(&bytes);
        }
        self.deliver_received_packets(to);
    }

    /// Steps the peer with all received packets. Half of the time its `Ready` is executed only
    /// after the last one, as on a busy server.
    fn deliver_received_packets(&mut self, at: LinkEnd) {
        let is_batched = self.prng.one_in(2);
        loop {
            if let Some(batch) = self.decoder(at).and_then(LinkDecoder::next_batch) {
                self.deliver_batch(at, &batch, is_batched);
            }
            let Some(input) = self.input_after_batch(at) else {
                break;
            };

            let is_part = matches!(input, Input::LeaderSending(_));
            self.step_without_ready(at.server, input);
            if !is_batched {
                self.execute_ready(at.server);
            }
            if is_part {
                break;
            }
        }
        self.execute_ready(at.server);
    }

    /// Steps the peer with the packets of `batch`, until their link closes. Unless `is_batched`,
    /// the limit on undelivered transactions interrupts each run after one packet.
    fn deliver_batch(&mut self, at: LinkEnd, batch: &PacketBatch, is_batched: bool) {
        let source = if at.link.0 >= FIRST_OUTGOING_ID {
            PacketSource::Leader(at.link)
        } else {
            PacketSource::Learner(at.link)
        };
        let undelivered_max = if is_batched { usize::MAX } else { 0 };

        let mut packets = batch.packets();
        while !packets.is_empty() && self.decoder(at).is_some() {
            let now = self.now_at(at.server);
            let process = self.server(at.server).process.as_mut();
            let process = process.expect("only a process has a decoder");
            if let Some(run) = packets.next_run() {
                let mut count = 0;
                let run = run.inspect(|_| count += 1);
                process.peer.step_run(now, source, run, undelivered_max);
                self.checks.coverage.packet_runs += u64::from(count > 1);
            } else if let Some(packet) = packets.next() {
                process.has_leader_info |= packet.kind == packet::LEADERINFO;
                self.step_without_ready(at.server, source.input(packet));
            }

            if !is_batched {
                self.execute_ready(at.server);
            }
        }
    }

    fn decoder(&mut self, at: LinkEnd) -> Option<&mut LinkDecoder> {
        let process = self.server(at.server).process.as_mut()?;
        process.decoders.get_mut(&at.link)
    }

    /// Returns the input for the SNAP or the oversized packet that has ended a batch, if any.
    fn input_after_batch(&mut self, at: LinkEnd) -> Option<Input> {
        let server = self.server(at.server);
        let is_limited = server.settings.learner_packet_max() < 1 << 20;
        let process = server.process.as_mut()?;
        let decoder = process.decoders.get_mut(&at.link)?;
        let item = decoder.next_item();

        if item.is_err() && is_limited && at.link.0 < FIRST_OUTGOING_ID {
            self.trace(format_args!("n{} rejects a large packet", at.server));
            self.checks.coverage.oversized_requests += 1;
            self.liveness.restart(self.now_us);
            self.close_link(at);
            return Some(Input::LearnerClosed(at.link));
        }

        let Some(item) = item.expect("our own bytes decode") else {
            if decoder.in_snapshot()
                && process.frees_old_tree_before_load
                && process.tree_freed_for_link.replace(at.link) != Some(at.link)
            {
                return Some(Input::SnapshotNeedsMemory(at.link));
            }
            return decoder
                .in_snapshot()
                .then_some(Input::LeaderSending(at.link));
        };

        let LinkItem::Snapshot(zxid, tree) = item else {
            unreachable!("the batch has taken all packets")
        };
        assert!(at.link.0 >= FIRST_OUTGOING_ID, "learners send no snapshots");
        Some(Input::LeaderSnapshot(at.link, zxid, tree))
    }

    pub(crate) fn on_link_ended(&mut self, at: LinkEnd, incarnation: u64) {
        if !self.is_current_incarnation(at.server, incarnation) {
            return;
        }
        if self.is_paused(at.server) {
            self.schedule(20_000, Event::LinkEnded { at, incarnation });
            return;
        }
        self.accept(at);
        self.forget_link(at);
        let input = if at.link.0 >= FIRST_OUTGOING_ID {
            Input::LeaderClosed(at.link, "the link ended".to_owned())
        } else {
            Input::LearnerClosed(at.link)
        };
        self.step(at.server, input);
    }

    fn forget_link(&mut self, at: LinkEnd) {
        if let Some(process) = &mut self.server(at.server).process {
            process.decoders.remove(&at.link);
            process.outgoing.remove(&at.link);
            process.snapshot_transfers.remove(&at.link);
            process.half_open.remove(&at.link);
        }
    }

    /// Handles the loss of a link's other end on `host`. This end is notified within `notice_us`;
    /// if that is `None`, the link stays half-open until something is sent.
    pub(crate) fn lose_remote_end(&mut self, at: LinkEnd, host: ServerId, notice_us: Option<u64>) {
        let incarnation = self.server(at.server).incarnation;
        if let Some(within_us) = notice_us {
            let delay = self.prng.between(30, within_us);
            self.schedule(delay, Event::LinkEnded { at, incarnation });
        } else if let Some(process) = &mut self.server(at.server).process {
            process.half_open.insert(at.link, host);
        }
    }

    /// Retransmits the FIN of a link's closed other end until the partition heals.
    pub(crate) fn close_when_healed(&mut self, at: LinkEnd, host: ServerId) {
        let closed = Retransmission {
            at,
            incarnation: self.server(at.server).incarnation,
            host,
            deadline_us: u64::MAX,
        };
        self.schedule(RETRANSMIT_US, Event::Retransmit(closed));
    }

    /// Makes all peers drop their connections to a partitioned server, which does not notice.
    pub(crate) fn disconnect_silently(&mut self, id: ServerId) {
        for end in self.network.ends_of(id) {
            if let Some(other) = self.network.disconnect(end) {
                self.lose_remote_end(end, other.server, None);
                self.lose_remote_end(other, id, Some(2_000));
            }
        }
        self.notify_election_lost(id, |_, _| true, 2_000);
    }

    /// Retransmits on a link whose other end is gone. The link ends once that host responds, or the
    /// timeout expires.
    pub(crate) fn on_retransmit(&mut self, sent: Retransmission) {
        let Retransmission {
            at, host: machine, ..
        } = sent;
        let responds =
            !self.server(machine).is_powered_off && self.network.are_connected(at.server, machine);
        if responds || self.now_us >= sent.deadline_us {
            self.on_link_ended(at, sent.incarnation);
        } else {
            self.schedule(RETRANSMIT_US, Event::Retransmit(sent));
        }
    }

    /// Breaks a link. Both ends are notified shortly, and the data in flight is lost.
    pub(crate) fn break_link(&mut self, end: LinkEnd) {
        self.forget_link(end);
        if let Some(other) = self.network.disconnect(end) {
            for at in [end, other] {
                let incarnation = self.server(at.server).incarnation;
                let delay = self.network.draw_delay_us();
                self.schedule(delay, Event::LinkEnded { at, incarnation });
            }
        }
    }

    /// Closes a link at a peer's request. Only the other end is notified.
    pub(crate) fn close_link(&mut self, end: LinkEnd) {
        self.forget_link(end);
        if let Some(at) = self.network.disconnect(end) {
            if !self.network.reaches(end.server, at.server) {
                return self.close_when_healed(at, end.server);
            }
            let incarnation = self.server(at.server).incarnation;
            let delay = self.network.draw_delay_us();
            self.schedule(delay, Event::LinkEnded { at, incarnation });
        }
    }

    /// Sends bytes on a link, after any snapshot that is being sent on it.
    pub(crate) fn send_bytes(&mut self, from: LinkEnd, bytes: Vec<u8>) {
        if let Some(process) = &mut self.server(from.server).process
            && let Some(sending) = process.snapshot_transfers.get_mut(&from.link)
        {
            sending
                .output_after_snapshot
                .push_back(QueuedOutput::Bytes(bytes));
            return;
        }
        self.send_bytes_immediately(from, &bytes);
    }

    fn send_bytes_immediately(&mut self, from: LinkEnd, bytes: &[u8]) {
        if let Some(at_us) = self.network.send_bytes(from, bytes, self.now_us) {
            self.schedule_at(at_us, Event::LinkBytes(from));
            return;
        }
        let now_us = self.now_us;
        let server = self.server(from.server);
        let incarnation = server.incarnation;
        let process = server.process.as_mut();
        if let Some(host) = process.and_then(|process| process.half_open.remove(&from.link)) {
            let sent = Retransmission {
                at: from,
                incarnation,
                host,
                deadline_us: now_us + USER_TIMEOUT_US,
            };
            let delay = self.network.draw_delay_us();
            self.schedule(delay, Event::Retransmit(sent));
        }
    }

    /// Reports a flush mark once the bytes before it have arrived.
    pub(crate) fn flush(&mut self, at: LinkEnd) {
        let server = self.server(at.server);
        let (incarnation, process) = (server.incarnation, server.process.as_mut());
        if let Some(sending) = process.and_then(|it| it.snapshot_transfers.get_mut(&at.link)) {
            sending.output_after_snapshot.push_back(QueuedOutput::Flush);
        } else if let Some(at_us) = self.network.send_bytes(at, &[], self.now_us) {
            self.liveness.excuse((at_us - self.now_us) / 2);
            self.schedule_at(at_us, Event::Flushed { at, incarnation });
        }
    }

    pub(crate) fn on_flushed(&mut self, at: LinkEnd, incarnation: u64) {
        let is_running = self.is_current_incarnation(at.server, incarnation);
        let Some(to) = self.network.peer_of(at).filter(|_| is_running) else {
            return;
        };
        let is_blocked = self.is_paused(to.server) || !self.network.reaches(at.server, to.server);
        if is_blocked || self.is_paused(at.server) {
            self.schedule(20_000, Event::Flushed { at, incarnation });
        } else {
            self.step(at.server, Input::Flushed(at.link));
        }
    }

    /// Starts sending a fuzzy snapshot of the live tree.
    pub(crate) fn send_snapshot(&mut self, at: LinkEnd, zxid: Zxid) {
        let incarnation = self.server(at.server).incarnation;
        let Some(process) = &mut self.server(at.server).process else {
            return;
        };
        if let Some(sending) = process.snapshot_transfers.get_mut(&at.link) {
            sending
                .output_after_snapshot
                .push_back(QueuedOutput::Snapshot(zxid));
            return;
        }
        let sending = SnapshotTransfer {
            cursor: SnapshotCursor::new(),
            output_after_snapshot: VecDeque::new(),
        };
        process.snapshot_transfers.insert(at.link, sending);
        self.send_bytes_immediately(
            at,
            &QuorumPacket::without_payload(packet::SNAP, zxid).to_vec(),
        );
        self.schedule(0, Event::SnapshotPart { at, incarnation });
    }

    pub(crate) fn on_snapshot_part(&mut self, at: LinkEnd, incarnation: u64) {
        if !self.is_current_incarnation(at.server, incarnation) {
            return;
        }
        if self.is_paused(at.server) {
            self.schedule(20_000, Event::SnapshotPart { at, incarnation });
            return;
        }
        let Some(process) = &mut self.server(at.server).process else {
            return;
        };
        let Some(sending) = process.snapshot_transfers.get_mut(&at.link) else {
            return;
        };

        let mut bytes = Vec::new();
        let tree = process.zk.tree().read();
        if !sending.cursor.belongs_to(&tree) {
            drop(tree);
            // The tree was replaced, so this server no longer leads.
            self.break_link(at);
            return;
        }

        let done = sending
            .cursor
            .next_chunk(&tree, &mut bytes, SNAPSHOT_STEP_NODES);
        let reached = tree.last_processed_zxid();
        drop(tree);
        if let Some(to) = self.network.peer_of(at) {
            self.server(to.server).last_snap_sender_zxid = reached;
        }

        if done {
            Writer::new(&mut bytes).string(SNAPSHOT_SIGNATURE);
        }
        self.send_bytes_immediately(at, &bytes);
        if done {
            self.flush_after_snapshot(at);
        } else {
            let delay = self.network.draw_delay_us();
            self.schedule(delay, Event::SnapshotPart { at, incarnation });
        }
    }

    /// Sends the output that was queued after a finished snapshot, up to the next snapshot.
    fn flush_after_snapshot(&mut self, at: LinkEnd) {
        let process = self.server(at.server).process.as_mut();
        let sending = process.and_then(|process| process.snapshot_transfers.remove(&at.link));
        for output in sending
            .into_iter()
            .flat_map(|sending| sending.output_after_snapshot)
        {
            match output {
                QueuedOutput::Bytes(bytes) => self.send_bytes(at, bytes),
                QueuedOutput::Flush => self.flush(at),
                QueuedOutput::Snapshot(zxid) => self.send_snapshot(at, zxid),
            }
        }
        self.step(at.server, Input::SnapshotSent(at.link));
    }
}
