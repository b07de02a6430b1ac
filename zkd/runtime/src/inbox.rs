//! The driver's input channel. Ports and threads depend on this module, not on the driver itself.

use std::collections::BTreeSet;
use std::task::Poll;

use hashbrown::HashMap;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use zkd_proto::event::ServerState;
use zkd_proto::ids::{ServerId, SessionId, Zxid};
use zkd_proto::record::proto::ReconfigRequest;
use zkd_proto::time::Instant;
use zkd_replication::peer::{
    Input, PacketBatch, PacketSource, RestoreState, TransferError, UnsupportedByLeader,
};
use zkd_replication::storage::{RecoveredData, StorageError};
use zkd_state::data_state::RecoverError;
use zkd_state::pipeline::DriverSubmission;
use zkd_state::quorum::{ReconfigError, View};

use crate::error::SnapshotError;
use crate::net::ReservedPort;
use crate::os::clock;
use crate::status::{LeaderStatus, ZabPhase};

/// Message to the driver's event loop.
pub(crate) enum DriverInput {
    /// Input for the peer.
    Peer(Input),
    /// A read that failed during recovery has succeeded now.
    FilesReadable,
    /// Input for the peer from another server. The permit accounts for it in the sender's share of
    /// the queue.
    PeerWithPermit(Input, OwnedSemaphorePermit),
    /// Packets from the leader or a learner, with their share of the queue.
    Packets(PacketSource, PacketBatch, OwnedSemaphorePermit),
    /// Writes and `sync` requests of one client connection, with their submission time in
    /// microseconds.
    Submits(Vec<DriverSubmission>, u64),
    /// Everything that arrived at the sockets before this time precedes this message.
    ArrivalsRead(Instant),
    /// Status request. If the flag is true, the response includes the session deadlines.
    StatusRequest(bool, oneshot::Sender<PeerStatus>),
    /// A restored database is on disk. Its zxid is sent to the requester.
    Restored(
        Box<RecoveredData>,
        oneshot::Sender<Result<Zxid, SnapshotError>>,
    ),
    /// A request that concerns the member list.
    Members(MemberRequest),
    /// An operator ends a session.
    EndSession(SessionId, oneshot::Sender<Result<(), UnsupportedByLeader>>),
    /// An operator transfers the leadership to this server, with a timeout in ms.
    Transfer(ServerId, u32, oneshot::Sender<Result<(), TransferError>>),
    /// An operator lets this server lead without the voters that it waits for.
    Recover(oneshot::Sender<Result<Zxid, RecoverError>>),
    /// The quorum port was bound to a new address.
    QuorumPort(ReservedPort),
    /// A disk operation failed.
    StorageFailed(StorageError),
    /// Finishes the work in flight and stops the server.
    Shutdown,
}

/// Request of the server's own tasks to read or change the member list.
pub(crate) enum MemberRequest {
    Status(oneshot::Sender<MemberStatus>),
    Propose(ReconfigRequest, oneshot::Sender<Result<(), ReconfigError>>),
}

/// The member list and this server's part in it.
pub(crate) struct MemberStatus {
    /// The committed member list.
    pub(crate) view: View,
    /// True if this server leads or follows in an established epoch.
    pub(crate) is_serving: bool,
    /// The synchronized followers, including those that are not members. `None` unless this server
    /// is the established leader.
    pub(crate) followers: Option<BTreeSet<ServerId>>,
}

/// Status information that only the driver can provide.
#[derive(Clone, Debug)]
pub(crate) struct PeerStatus {
    /// The server's state, as ZooKeeper names it.
    pub(crate) state: ServerState,
    /// The current Zab phase.
    pub(crate) phase: ZabPhase,
    /// When the server started serving clients.
    pub(crate) serving_since: Instant,
    /// Leader statistics; `None` unless this server is the leader.
    pub(crate) leader_stats: Option<LeaderStatus>,
    /// The current leader, if known.
    pub(crate) leader_id: Option<ServerId>,
    /// The leader whose epoch is known to be established.
    pub(crate) established_leader_id: Option<ServerId>,
    /// The outcome of the last transfer to a chosen server.
    pub(crate) transfer: Poll<Result<(), TransferError>>,
    /// The follower that this observer is connected to.
    pub(crate) observer_master_id: Option<ServerId>,
    /// The progress of the last restore on this server.
    pub(crate) restore: Option<RestoreState>,
    /// Expiry time of each session. Present only if requested and if this server tracks session
    /// expiry.
    pub(crate) deadlines: Option<HashMap<SessionId, Instant>>,
}

/// Sends inputs to the driver. The queue is unbounded because every sender is bounded: a client
/// connection by its outstanding requests, the storage thread by its batches in flight, and quorum
/// and election connections by a permit per input ([`DriverSender::send_with_permit`]).
#[derive(Clone)]
pub(crate) struct DriverSender(mpsc::UnboundedSender<DriverInput>);

impl DriverSender {
    pub(crate) fn new() -> (Self, mpsc::UnboundedReceiver<DriverInput>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self(sender), receiver)
    }

    /// Sends an input to the peer. The input is dropped if the driver has stopped.
    pub(crate) fn send_input(&self, input: Input) {
        let _ = self.0.send(DriverInput::Peer(input));
    }

    /// Sends an input to the peer. `permit` is released when the driver dequeues the input.
    pub(crate) fn send_with_permit(&self, input: Input, permit: OwnedSemaphorePermit) {
        let _ = self.0.send(DriverInput::PeerWithPermit(input, permit));
    }

    /// Sends any message. It is dropped if the driver has stopped.
    pub(crate) fn send(&self, message: DriverInput) {
        let _ = self.0.send(message);
    }

    pub(crate) fn storage_failed(&self, error: StorageError) {
        let _ = self.0.send(DriverInput::StorageFailed(error));
    }

    pub(crate) fn send_restored_database(
        &self,
        recovered: RecoveredData,
        reply: oneshot::Sender<Result<Zxid, SnapshotError>>,
    ) {
        let _ = self
            .0
            .send(DriverInput::Restored(Box::new(recovered), reply));
    }

    /// Passes a newly bound quorum port to the driver.
    pub(crate) fn send_bound_quorum_port(&self, port: ReservedPort) {
        let _ = self.0.send(DriverInput::QuorumPort(port));
    }

    pub(crate) fn shutdown(&self) {
        let _ = self.0.send(DriverInput::Shutdown);
    }

    /// Returns the member list and this server's part in it, or `None` if the driver has stopped.
    pub(crate) async fn member_status(&self) -> Option<MemberStatus> {
        let (reply, response) = oneshot::channel();
        let _ = self
            .0
            .send(DriverInput::Members(MemberRequest::Status(reply)));
        response.await.ok()
    }

    /// Makes the leader propose `member_lines` in place of the list of version `from_version`. `Ok`
    /// does not mean that the change will be committed. Returns `None` if the driver has stopped.
    pub(crate) async fn propose_members(
        &self,
        from_version: i64,
        member_lines: String,
    ) -> Option<Result<(), ReconfigError>> {
        let request = ReconfigRequest {
            joining: None,
            leaving: None,
            new_members: Some(member_lines),
            config_id: from_version,
        };
        let (reply, response) = oneshot::channel();
        let _ = self
            .0
            .send(DriverInput::Members(MemberRequest::Propose(request, reply)));
        response.await.ok()
    }

    /// Asks the peer to end a session. Returns `None` if the driver has stopped.
    pub(crate) async fn end_session(
        &self,
        session: SessionId,
    ) -> Option<Result<(), UnsupportedByLeader>> {
        let (reply, response) = oneshot::channel();
        self.0.send(DriverInput::EndSession(session, reply)).ok()?;
        response.await.ok()
    }

    /// Starts a leader transfer to `target`. Returns `None` if the driver has stopped.
    pub(crate) async fn transfer_to(
        &self,
        target: ServerId,
        timeout_ms: u32,
    ) -> Option<Result<(), TransferError>> {
        let (reply, response) = oneshot::channel();
        self.0
            .send(DriverInput::Transfer(target, timeout_ms, reply))
            .ok()?;
        response.await.ok()
    }

    /// Ends a wait for voters. Returns `None` if the driver has stopped.
    pub(crate) async fn recover(&self) -> Option<Result<Zxid, RecoverError>> {
        let (reply, response) = oneshot::channel();
        self.0.send(DriverInput::Recover(reply)).ok()?;
        response.await.ok()
    }

    /// Requests the peer's status, optionally with session deadlines. Returns `None` if the driver
    /// has stopped.
    pub(crate) async fn request_status(&self, with_deadlines: bool) -> Option<PeerStatus> {
        let (reply, response) = oneshot::channel();
        self.0
            .send(DriverInput::StatusRequest(with_deadlines, reply))
            .ok()?;
        response.await.ok()
    }
}

/// Sends the requests of one connection to the driver as a single input.
impl Extend<DriverSubmission> for &DriverSender {
    fn extend<T: IntoIterator<Item = DriverSubmission>>(&mut self, submits: T) {
        let submits = submits.into_iter().collect();
        let now_us = clock::monotonic_us();
        let _ = self.0.send(DriverInput::Submits(submits, now_us));
    }
}
