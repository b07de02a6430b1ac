//! Queue through which the emulator thread passes copies of packets to a capture writer.
//!
//! The emulator never blocks on it: the queue is bounded, and packets that do not fit are only
//! counted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Notify;

use super::checksum::VIRTIO_HEADER;
use super::matrix::GUESTS;
use crate::clock::now_us;

/// Maximum number of bytes in a capture queue.
pub const QUEUE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of packets in a capture queue.
pub const QUEUE_PACKETS_MAX: usize = 1 << 16;

/// What the emulator did with a captured packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passed {
    /// The packet was delivered.
    Delivered,
    /// The emulator built and delivered the packet: a TCP reset, or a packet truncated before a
    /// withheld message.
    Made,
    /// The packet was dropped.
    Lost,
    /// The packet is held by a jam. It is captured again when the jam is healed.
    Held,
    /// The packet contains part of a withheld message.
    Withheld,
}

/// Metadata of a captured packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// Capture time on the monotonic clock.
    pub at_us: u64,
    /// Endpoint index of the sender.
    pub from: usize,
    /// Endpoint index of the receiver.
    pub to: usize,
    /// What the emulator did with the packet.
    pub passed: Passed,
    /// Length of the frame, including its virtio header.
    pub(super) length: usize,
}

/// Captured packets in order, with counts of those that were omitted.
#[derive(Debug, Default)]
pub struct Batch {
    pub(super) bytes: Vec<u8>,
    pub(super) packets: Vec<Packet>,
    /// Number of packets omitted because the queue was full, per link.
    pub left_out: BTreeMap<(usize, usize), u64>,
}

impl Batch {
    /// Returns true if no packet was captured or omitted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.packets.is_empty() && self.left_out.is_empty()
    }

    /// Returns the number of captured packets.
    #[must_use]
    pub fn len(&self) -> usize {
        self.packets.len()
    }

    /// Appends a copy of a packet. Returns false if the batch is full.
    fn push(&mut self, packet: Packet, frame: &[u8]) -> bool {
        let is_full = self.bytes.len() + frame.len() > QUEUE_BYTES_MAX
            || self.packets.len() >= QUEUE_PACKETS_MAX;
        if is_full {
            *self.left_out.entry((packet.from, packet.to)).or_default() += 1;
            return false;
        }
        self.bytes.extend_from_slice(frame);
        self.packets.push(packet);
        true
    }

    /// Iterates over the packets and their frames. Each frame starts with a virtio header.
    pub(super) fn frames(&mut self) -> impl Iterator<Item = (Packet, &mut [u8])> {
        let mut rest = self.bytes.as_mut_slice();
        self.packets.iter().map(move |packet| {
            let (frame, behind) = std::mem::take(&mut rest).split_at_mut(packet.length);
            rest = behind;
            (*packet, frame)
        })
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.packets.clear();
        self.left_out.clear();
    }
}

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Batch>,
    filled: Notify,
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Batch> {
        self.queue
            .lock()
            .expect("the capture queue lock is not poisoned")
    }
}

/// Sending end of a capture, owned by the emulator thread.
#[derive(Debug)]
pub(super) struct Capture {
    shared: Arc<Shared>,
    /// Endpoints whose links are captured. Empty means all links between nodes.
    places: Vec<usize>,
}

/// Receiving end of a capture. Dropping it ends the capture.
#[derive(Debug)]
pub struct Captured {
    shared: Arc<Shared>,
}

/// Creates a capture of the links from and to these endpoints, or of all links between nodes if the
/// list is empty.
pub(super) fn start(places: Vec<usize>) -> (Capture, Captured) {
    let shared = Arc::new(Shared::default());
    let captured = Captured {
        shared: Arc::clone(&shared),
    };
    (Capture { shared, places }, captured)
}

impl Capture {
    /// Returns true if the receiver has been dropped.
    pub(super) fn is_over(&self) -> bool {
        Arc::strong_count(&self.shared) == 1
    }

    /// Queues a copy of a packet if its link is being captured.
    pub(super) fn see(&self, from: usize, to: usize, passed: Passed, frame: &[u8]) {
        // Applications and clients produce much traffic, so their links are captured only if named
        // explicitly.
        let is_named = |place| self.places.contains(&place);
        let is_meant = match from.max(to) {
            GUESTS.. => is_named(from.max(to)),
            _ => self.places.is_empty() || is_named(from) || is_named(to),
        };
        if !is_meant || frame.len() <= VIRTIO_HEADER {
            return;
        }
        let packet = Packet {
            at_us: now_us(),
            from,
            to,
            passed,
            length: frame.len(),
        };
        let mut queue = self.shared.queue();
        let was_empty = queue.is_empty();
        queue.push(packet, frame);
        drop(queue);
        if was_empty {
            self.shared.filled.notify_one();
        }
    }
}

impl Captured {
    /// Waits until the queue has something for [`Self::take`].
    pub async fn filled(&self) {
        loop {
            let filled = self.shared.filled.notified();
            if !self.shared.queue().is_empty() {
                return;
            }
            filled.await;
        }
    }

    /// Replaces the contents of `batch` with the queued packets, reusing its buffers.
    pub fn take(&self, batch: &mut Batch) {
        batch.clear();
        std::mem::swap(&mut *self.shared.queue(), batch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_counts_by_link_what_it_leaves_out() {
        let (capture, captured) = start(Vec::new());
        let frame = vec![7; 4 << 20];
        for _ in 0..6 {
            capture.see(0, 1, Passed::Delivered, &frame);
        }
        capture.see(1, 0, Passed::Lost, &frame);
        capture.see(1, 0, Passed::Lost, &[1; 11]);
        let mut batch = Batch::default();
        captured.take(&mut batch);
        assert_eq!(batch.len(), 4, "the queue is full at 16 MiB");
        assert_eq!(batch.left_out[&(0, 1)], 2);
        assert_eq!(batch.left_out[&(1, 0)], 2);
        capture.see(1, 0, Passed::Lost, &[1; 11]);
        captured.take(&mut batch);
        let read: Vec<_> = batch.frames().map(|(packet, _)| packet.passed).collect();
        assert_eq!(read, [Passed::Lost]);
        assert!(batch.left_out.is_empty());
    }

    #[tokio::test]
    async fn only_links_of_the_places_meant_are_seen_and_the_reader_is_woken() {
        let (capture, captured) = start(vec![2]);
        capture.see(0, 1, Passed::Delivered, &[1; 20]);
        let mut batch = Batch::default();
        captured.take(&mut batch);
        assert!(batch.is_empty());
        let seen = tokio::spawn(async move {
            captured.filled().await;
            captured.take(&mut batch);
            batch
        });
        tokio::task::yield_now().await;
        capture.see(0, 2, Passed::Delivered, &[2; 20]);
        let mut batch = seen.await.unwrap();
        let frames: Vec<_> = batch
            .frames()
            .map(|(p, f)| (p.from, p.to, f.len()))
            .collect();
        assert_eq!(frames, [(0, 2, 20)]);
        assert!(capture.is_over(), "the receiver was dropped");
    }
}
