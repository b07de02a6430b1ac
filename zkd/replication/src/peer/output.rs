//! The actions that several roles add to the peer's next [`Ready`](super::Ready).

use zkd_proto::event::{PeerEvent, ServerState};
use zkd_proto::ids::{Epoch, LinkId, Zxid};
use zkd_proto::log;
use zkd_proto::record::quorum::QuorumPacket;

use super::startup_load::StartupLoad;
use super::{DriverCommand, Envelope, PeerCore, StartServing, WriteBatch};
use crate::zab::{BatchId, Outgoing, Write};

impl PeerCore {
    /// Allocates the id of an outgoing connection.
    pub(super) fn allocate_link_id(&mut self) -> LinkId {
        self.next_link += 1;
        LinkId(self.next_link - 1)
    }

    /// Allocates a batch id for a disk operation that the peer requests outside Zab.
    pub(super) fn allocate_batch_id(&mut self) -> BatchId {
        self.next_batch.0 += 1;
        BatchId(self.next_batch.0 - 1)
    }

    #[inline]
    pub(super) fn log_zab_output(
        &mut self,
        notes: &[String],
        warnings: &[String],
        events: Vec<PeerEvent>,
    ) {
        notes.iter().for_each(|note| log::info!("{note}"));
        warnings.iter().for_each(|text| log::warn!("{text}"));
        self.out.events.extend(events);
    }

    #[inline]
    pub(super) fn close_learners(&mut self, links: impl IntoIterator<Item = LinkId>) {
        self.out
            .control
            .extend(links.into_iter().map(DriverCommand::CloseLearner));
    }

    /// Queues a packet for the leader that does not pass through Zab.
    pub(super) fn send_to_leader(&mut self, link: LinkId, packet: QuorumPacket) {
        let envelope = Envelope::Leader(link, Outgoing::Packet(packet));
        self.out.send.push(envelope);
    }

    /// Queues the messages in `send`, and a write batch with the messages that wait for it.
    #[inline]
    pub(super) fn send_and_write<T>(
        &mut self,
        send: Vec<T>,
        batch: Option<(BatchId, Vec<Write>, Vec<T>)>,
        address: impl Fn(T) -> Envelope,
    ) {
        self.out.send.extend(send.into_iter().map(&address));
        if let Some((batch_id, write, after)) = batch {
            self.out.batches.push(WriteBatch {
                write,
                batch_id,
                send_after_write: after.into_iter().map(address).collect(),
            });
        }
    }

    /// Opens the server to clients, and sets the established epoch in its election notifications
    /// (Apache's `updateElectionVote`).
    pub(super) fn start_serving(&mut self, state: ServerState, epoch: Epoch, zxid: Zxid) {
        self.election
            .iter_mut()
            .for_each(|it| it.set_peer_epoch(epoch));
        self.awaits_first_commit = true;
        self.startup_load = StartupLoad::default();
        self.out.serve = Some(StartServing { state, zxid });
        let (epoch, zxid) = (epoch.0, zxid.0);
        self.out
            .events
            .push(PeerEvent::Serving { state, epoch, zxid });
    }

    #[inline]
    pub(super) fn report_if_first_commit(&mut self, Zxid(zxid): Zxid) {
        if std::mem::take(&mut self.awaits_first_commit) {
            self.out.events.push(PeerEvent::FirstCommit { zxid });
        }
    }
}
