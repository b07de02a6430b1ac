//! Invariant: a packet in [`WriteBatch::send_after_write`] reaches [`Driver::send`] only after the
//! storage has reported its batch as durable, and before the peer receives that report. The first
//! half keeps a crash from losing acknowledged state. The second keeps later packets from
//! overtaking the held ones.

use std::collections::VecDeque;

use zkd_proto::error::ExitStatus;
use zkd_proto::event::PeerEvent;
use zkd_state::pipeline::{Delivery, TxnDecodeError};
use zkd_state::quorum::CommittedAndNextViews;

use super::{DriverCommand, Envelope, Input, Ready, StartServing, WriteBatch};
use crate::zab::{BatchId, Write};

/// Batches that are not durable yet, oldest first, each with the packets that wait for it.
pub type BatchesAwaitingFsync = VecDeque<(BatchId, Vec<Envelope>)>;

/// The I/O that a peer needs. No method may step the peer.
pub trait Driver {
    /// Returns the queue in which this module holds packets back.
    fn batches_awaiting_fsync(&mut self) -> &mut BatchesAwaitingFsync;

    /// Switches to a new member list and stores it ahead of all later batches.
    fn adopt_and_store_views(&mut self, views: CommittedAndNextViews);

    /// Opens or closes a link, or starts a read from the disk.
    fn control(&mut self, control: DriverCommand);

    /// Sends a packet now.
    fn send(&mut self, envelope: Envelope);

    /// Sends packets now, in order. A driver overrides this if a batch is cheaper for it.
    fn send_all(&mut self, envelopes: Vec<Envelope>) {
        for envelope in envelopes {
            self.send(envelope);
        }
    }

    /// Queues writes for the storage. The batch is already the last entry of
    /// [`Self::batches_awaiting_fsync`].
    fn store(&mut self, writes: Vec<Write>, batch_id: BatchId);

    /// Applies [`Ready::deliver`], which may be empty, to the server.
    fn deliver(&mut self, deliveries: &[Delivery]) -> Result<(), TxnDecodeError>;

    /// Applies [`Ready::replay`], which may be empty, to the server.
    fn replay(&mut self, deliveries: &[Delivery]) -> Result<(), TxnDecodeError>;

    /// Opens the server to clients.
    fn serve(&mut self, serving: StartServing);

    /// Logs or records an event.
    fn report(&mut self, event: PeerEvent);
}

/// Executes `ready`. Returns the exit code and the reason if the server must stop.
#[inline]
pub fn execute(driver: &mut impl Driver, ready: Ready) -> Option<(i32, String)> {
    let Ready {
        view,
        control,
        send,
        batches,
        deliver,
        replay,
        serve,
        events,
        exit,
    } = ready;

    if let Some(views) = view {
        driver.adopt_and_store_views(*views);
    }
    for control in control {
        driver.control(control);
    }
    driver.send_all(send);

    for batch in batches {
        let WriteBatch {
            write,
            batch_id,
            send_after_write,
        } = batch;
        let awaiting = driver.batches_awaiting_fsync();
        debug_assert!(
            awaiting.back().is_none_or(|(last, _)| *last < batch_id),
            "batch ids increase, so that an fsync releases no packet of a later batch"
        );
        awaiting.push_back((batch_id, send_after_write));
        driver.store(write, batch_id);
    }

    if let Err(error) = driver
        .deliver(&deliver)
        .and_then(|()| driver.replay(&replay))
    {
        // The events describe a state that this server has not reached.
        return Some(exit_for(&error));
    }
    if let Some(serving) = serve {
        driver.serve(serving);
    }

    for event in events {
        driver.report(event);
    }
    exit
}

/// Returns the exit code and the reason for a committed transaction that cannot be applied.
pub(super) fn exit_for(error: &TxnDecodeError) -> (i32, String) {
    (
        ExitStatus::InvalidQuorumPacket.code().into(),
        error.to_string(),
    )
}

/// Sends the packets that waited for the batches that `input` reports as durable. Call this before
/// stepping the peer with `input`.
#[inline]
pub fn release_durable_packets(driver: &mut impl Driver, input: &Input) {
    let (Input::Wrote(durable) | Input::Reloaded(durable, _)) = input else {
        return;
    };
    while let Some((_, held)) = driver
        .batches_awaiting_fsync()
        .pop_front_if(|(batch_id, _)| *batch_id <= *durable)
    {
        driver.send_all(held);
    }
}
