//! Queue through which the emulator thread passes copies of packets to a capture writer.
//!
//! The emulator never blocks on it: the queue is bounded, and packets that do not fit are only
//! counted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Notify;
use zklab_base::clock::now_us;

use super::checksum::VIRTIO_HEADER;
use super::matrix::FIRST_NON_NODE_ENDPOINT;

/// Maximum number of bytes in a capture queue.
pub(crate) const QUEUE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of packets in a capture queue.
pub(crate) const QUEUE_PACKETS_MAX: usize = 1 << 16;

/// What the emulator did with a captured packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposition {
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
pub struct CapturedPacket {
    /// Capture time on the monotonic clock.
    pub at_us: u64,
    /// Endpoint index of the sender.
    pub from: usize,
    /// Endpoint index of the receiver.
    pub to: usize,
    /// What the emulator did with the packet.
    pub passed: Disposition,
    /// Length of the frame, including its virtio header.
    pub(super) length: usize,
}

/// Captured packets in order, with counts of those that were omitted.
#[derive(Debug, Default)]
pub struct CaptureBatch {
    pub(super) bytes: Vec<u8>,
    pub(super) packets: Vec<CapturedPacket>,
    /// Number of packets omitted because the queue was full, per link.
    pub left_out: BTreeMap<(usize, usize), u64>,
}

impl CaptureBatch {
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
    fn push(&mut self, packet: CapturedPacket, frame: &[u8]) -> bool {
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
    pub(super) fn frames(&mut self) -> impl Iterator<Item = (CapturedPacket, &mut [u8])> {
        let mut rest = self.bytes.as_mut_slice();
        self.packets.iter().map(move |packet| {
            let (frame, remaining) = std::mem::take(&mut rest).split_at_mut(packet.length);
            rest = remaining;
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
struct CaptureQueue {
    queue: Mutex<CaptureBatch>,
    packets_available: Notify,
}

impl CaptureQueue {
    fn queue(&self) -> MutexGuard<'_, CaptureBatch> {
        self.queue
            .lock()
            .expect("the capture queue lock is not poisoned")
    }
}

/// Sending end of a capture, owned by the emulator thread.
#[derive(Debug)]
pub(super) struct CaptureSender {
    shared: Arc<CaptureQueue>,
    /// Endpoints whose links are captured. Empty means all links between nodes.
    endpoints: Vec<usize>,
}

/// Receiving end of a capture. Dropping it ends the capture.
#[derive(Debug)]
pub struct CaptureReceiver {
    shared: Arc<CaptureQueue>,
}

/// Creates a capture of the links from and to these endpoints, or of all links between nodes if the
/// list is empty.
pub(super) fn start(endpoints: Vec<usize>) -> (CaptureSender, CaptureReceiver) {
    let shared = Arc::new(CaptureQueue::default());
    let receiver = CaptureReceiver {
        shared: Arc::clone(&shared),
    };
    (CaptureSender { shared, endpoints }, receiver)
}

impl CaptureSender {
    /// Returns true if the receiver has been dropped.
    pub(super) fn is_closed(&self) -> bool {
        Arc::strong_count(&self.shared) == 1
    }

    /// Queues a copy of a packet if its link is being captured.
    pub(super) fn record(&self, from: usize, to: usize, disposition: Disposition, frame: &[u8]) {
        // Applications and clients produce much traffic, so their links are captured only if named
        // explicitly.
        let is_named = |endpoint| self.endpoints.contains(&endpoint);
        let is_captured = match from.max(to) {
            FIRST_NON_NODE_ENDPOINT.. => is_named(from.max(to)),
            _ => self.endpoints.is_empty() || is_named(from) || is_named(to),
        };
        if !is_captured || frame.len() <= VIRTIO_HEADER {
            return;
        }

        let packet = CapturedPacket {
            at_us: now_us(),
            from,
            to,
            passed: disposition,
            length: frame.len(),
        };

        let mut queue = self.shared.queue();
        let was_empty = queue.is_empty();
        queue.push(packet, frame);
        drop(queue);

        // The receiver waits only while the queue is empty.
        if was_empty {
            self.shared.packets_available.notify_one();
        }
    }
}

impl CaptureReceiver {
    /// Waits until the queue has something for [`Self::take`].
    pub async fn wait_for_packets(&self) {
        loop {
            let filled = self.shared.packets_available.notified();
            if !self.shared.queue().is_empty() {
                return;
            }
            filled.await;
        }
    }

    /// Replaces the contents of `batch` with the queued packets, reusing its buffers.
    pub fn take(&self, batch: &mut CaptureBatch) {
        batch.clear();
        std::mem::swap(&mut *self.shared.queue(), batch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_counts_omitted_packets_per_link() {
        let (capture, captured) = start(Vec::new());
        let frame = vec![7; 4 << 20];
        for _ in 0..6 {
            capture.record(0, 1, Disposition::Delivered, &frame);
        }
        capture.record(1, 0, Disposition::Lost, &frame);
        capture.record(1, 0, Disposition::Lost, &[1; 11]);
        let mut batch = CaptureBatch::default();
        captured.take(&mut batch);
        assert_eq!(batch.len(), 4, "the queue is full at 16 MiB");
        assert_eq!(batch.left_out[&(0, 1)], 2);
        assert_eq!(batch.left_out[&(1, 0)], 2);
        capture.record(1, 0, Disposition::Lost, &[1; 11]);
        captured.take(&mut batch);
        let read: Vec<_> = batch.frames().map(|(packet, _)| packet.passed).collect();
        assert_eq!(read, [Disposition::Lost]);
        assert!(batch.left_out.is_empty());
    }

    #[tokio::test]
    async fn captures_only_selected_links_and_wakes_receiver() {
        let (capture, captured) = start(vec![2]);
        capture.record(0, 1, Disposition::Delivered, &[1; 20]);
        let mut batch = CaptureBatch::default();
        captured.take(&mut batch);
        assert!(batch.is_empty());
        let seen = tokio::spawn(async move {
            captured.wait_for_packets().await;
            captured.take(&mut batch);
            batch
        });
        tokio::task::yield_now().await;
        capture.record(0, 2, Disposition::Delivered, &[2; 20]);
        let mut batch = seen.await.unwrap();
        let frames: Vec<_> = batch
            .frames()
            .map(|(p, f)| (p.from, p.to, f.len()))
            .collect();
        assert_eq!(frames, [(0, 2, 20)]);
        assert!(capture.is_closed(), "the receiver was dropped");
    }
}
