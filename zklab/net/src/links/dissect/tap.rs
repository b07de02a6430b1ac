//! Passes forwarded segments from the emulator thread to the decoder thread.
//!
//! The emulator copies the payloads on the election and quorum ports into a bounded queue. A second
//! thread decodes them in batches, so that it is not woken for every small packet. A full queue
//! loses copies but never real packets, and the affected flows resynchronize at the next
//! recognizable message. While a drop or hold rule is active, the emulator thread decodes each
//! segment itself before forwarding it.
//!
//! Each batch wakes the decoder thread twice and takes a CPU from a server, so broadcast traffic is
//! decoded in long batches. Segments that may affect an election (votes, SYN, FIN and RST) end a
//! batch early. Timestamps are always those of delivery, not of decoding.

use std::collections::BTreeSet;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fmt, io};

use zklab_base::clock::now_us;

use super::decoder::{Decoder, FlowKey, SegmentInfo};
use super::filter::MessageInterceptor;
pub(in crate::links) use super::filter::ReleasedFrame;
use super::rule::MessageRule;
use super::segment::Segment;
use super::{MessageType, Observation, ObservationKind};

/// Maximum number of payload bytes in the queue.
pub(super) const QUEUE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of segments in the queue.
pub(super) const QUEUE_SEGMENTS_MAX: usize = 1 << 16;
/// Minimum time for which the decoder thread lets a batch accumulate.
const BATCH_DELAY_MIN: Duration = Duration::from_millis(1);
/// Maximum batching delay, reached while there is only broadcast traffic.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(16);

/// Time within which a delivered message is reported, unless the host is overloaded.
pub const REPORT_DELAY_MAX: Duration = Duration::from_millis(50);

/// A batch ends early once the queue is filled to 1 / this fraction.
const URGENT_FILL_DIVISOR: usize = 4;

/// Copied segments that wait to be decoded.
#[derive(Debug, Default)]
struct SegmentQueue {
    bytes: Vec<u8>,
    segments: Vec<(SegmentInfo, usize)>,
    /// Flows that lost segments after those in the queue.
    flows_with_lost_segments: BTreeSet<FlowKey>,
    /// The emulator thread has decoded observations that are not yet reported.
    has_unreported_observations: bool,
    /// The batch must be decoded soon, because it may affect an election or the queue is filling
    /// up.
    urgent: bool,
    /// The decoder thread sleeps until anything arrives.
    is_decoder_asleep: bool,
    /// The decoder thread is accumulating a long batch and wakes early only if it becomes urgent.
    is_decoder_batching: bool,
    stop: bool,
}

impl SegmentQueue {
    fn is_empty(&self) -> bool {
        self.segments.is_empty()
            && self.flows_with_lost_segments.is_empty()
            && !self.has_unreported_observations
    }

    fn push(&mut self, info: SegmentInfo, payload: &[u8]) {
        let full = self.bytes.len() + payload.len() > QUEUE_BYTES_MAX
            || self.segments.len() >= QUEUE_SEGMENTS_MAX;
        if full {
            self.flows_with_lost_segments.insert(info.key);
            return;
        }
        self.bytes.extend_from_slice(payload);
        self.segments.push((info, payload.len()));
        self.urgent |= info.may_affect_election()
            || self.bytes.len() >= QUEUE_BYTES_MAX / URGENT_FILL_DIVISOR
            || self.segments.len() >= QUEUE_SEGMENTS_MAX / URGENT_FILL_DIVISOR;
    }

    /// Feeds all queued segments to the decoder.
    fn drain(&mut self, decoder: &mut Decoder) {
        let mut bytes = self.bytes.as_slice();
        for (info, length) in self.segments.drain(..) {
            let (payload, rest) = bytes.split_at(length);
            bytes = rest;
            decoder.feed(info, payload);
        }
        self.bytes.clear();
        for key in std::mem::take(&mut self.flows_with_lost_segments) {
            decoder.mark_gap(key);
        }
    }
}

#[derive(Debug, Default)]
struct TapState {
    queue: Mutex<SegmentQueue>,
    /// Lock order: `decoder` before `queue`.
    decoder: Mutex<Decoder>,
    filled: Condvar,
}

impl TapState {
    fn queue(&self) -> MutexGuard<'_, SegmentQueue> {
        self.queue
            .lock()
            .expect("the tap queue lock is not poisoned")
    }

    fn decoder(&self) -> MutexGuard<'_, Decoder> {
        self.decoder
            .lock()
            .expect("the decoder lock is not poisoned")
    }

    /// Wakes the decoder thread if it is idle, or if it is batching and must not wait any longer.
    fn wake(&self, mut queue: MutexGuard<'_, SegmentQueue>) {
        let idle = std::mem::take(&mut queue.is_decoder_asleep);
        let urgent = (queue.urgent || queue.stop) && std::mem::take(&mut queue.is_decoder_batching);
        drop(queue);
        if idle || urgent {
            self.filled.notify_one();
        }
    }

    /// Waits for up to `delay` while a batch accumulates.
    fn wait_for_batch(&self, delay: Duration) {
        if delay <= BATCH_DELAY_MIN {
            // The delay is too short to be worth interrupting.
            std::thread::sleep(BATCH_DELAY_MIN);
            return;
        }
        let mut queue = self.queue();
        queue.is_decoder_batching = true;
        let (mut queue, _) = self
            .filled
            .wait_timeout_while(queue, delay, |queue| !queue.urgent && !queue.stop)
            .expect("the tap queue lock is not poisoned");
        queue.is_decoder_batching = false;
    }
}

/// The emulator thread's handle for passing frames to the dissector.
pub(in crate::links) struct Tap {
    shared: Arc<TapState>,
    interceptor: MessageInterceptor,
}

impl fmt::Debug for Tap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("tap")
    }
}

/// The tap's decision about a frame that is about to be delivered.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::links) enum TapAction {
    /// Deliver the frame unchanged.
    Forward,
    /// Deliver these frames instead.
    Replace(Vec<Vec<u8>>),
}

/// Handle to the decoder thread. Dropping it stops the thread.
#[derive(Debug)]
pub(in crate::links) struct DecoderThread {
    shared: Arc<TapState>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for DecoderThread {
    fn drop(&mut self) {
        let mut queue = self.shared.queue();
        queue.stop = true;
        self.shared.wake(queue);
        // The decoder thread itself may drop the last reference to the lab, and must not join
        // itself.
        let is_other =
            |thread: &JoinHandle<()>| thread.thread().id() != std::thread::current().id();
        if let Some(thread) = self.thread.take().filter(is_other) {
            // If the thread panicked, it has already stopped.
            let _ = thread.join();
        }
    }
}

impl Tap {
    /// Starts the decoder thread, which passes observations to `sink` in batches.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub(in crate::links) fn start(
        sink: impl FnMut(&[Observation]) + Send + 'static,
    ) -> io::Result<(Self, DecoderThread)> {
        let shared = Arc::new(TapState::default());
        let reader = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("wire".to_owned())
            .spawn(move || run_decoder(&reader, sink))?;
        let tap = Self {
            shared: Arc::clone(&shared),
            interceptor: MessageInterceptor::default(),
        };
        let thread = Some(thread);
        Ok((tap, DecoderThread { shared, thread }))
    }

    /// Inspects a frame that is about to be delivered.
    pub(in crate::links) fn inspect(&mut self, from: usize, to: usize, frame: &[u8]) -> TapAction {
        let Some(segment) = Segment::parse(frame) else {
            return TapAction::Forward;
        };
        // Ignore a corrupt segment, because its receiver will discard it.
        if !segment.has_valid_checksum(frame) {
            return TapAction::Forward;
        }

        let is_idle = self.interceptor.has_no_rules_or_held_data();
        // Pure ACKs matter only while a rule is active: on a blocked flow, their sequence number
        // must be rewritten.
        if is_idle && !segment.affects_stream() {
            return TapAction::Forward;
        }

        let info = SegmentInfo {
            at_us: now_us(),
            key: FlowKey::new(from, to, &segment),
            seq: segment.seq,
            flags: segment.flags,
        };
        if is_idle {
            let mut queue = self.shared.queue();
            queue.push(info, segment.payload(frame));
            self.shared.wake(queue);
            return TapAction::Forward;
        }

        // A rule may withhold this segment, so decode it here instead of in the decoder thread.
        let mut decoder = self.shared.decoder();
        let frames = self
            .interceptor
            .filter_frame(&mut decoder, info, &segment, frame);
        drop(decoder);

        let mut queue = self.shared.queue();
        queue.has_unreported_observations = true;
        queue.urgent = true;
        self.shared.wake(queue);
        TapAction::Replace(frames)
    }

    /// Adds a drop or hold rule.
    pub(in crate::links) fn add_rule(&mut self, rule: MessageRule) {
        if self.interceptor.has_no_rules_or_held_data() {
            // Decode the queued segments first, so that the position in each flow is known.
            let mut decoder = self.shared.decoder();
            let mut queue = self.shared.queue();
            queue.drain(&mut decoder);
            (queue.has_unreported_observations, queue.urgent) = (true, true);
            self.shared.wake(queue);
        }
        self.interceptor.add_rule(rule);
    }

    /// Removes a rule and returns the frames to deliver as a result.
    pub(in crate::links) fn remove_rule(&mut self, id: u32) -> Vec<ReleasedFrame> {
        self.interceptor.remove_rule(id)
    }
}

/// Returns true for the frequent messages of normal operation.
fn is_broadcast_phase_message(observation: &Observation) -> bool {
    let message_type = observation.message_type();
    observation.what == ObservationKind::Opaque
        || message_type.is_some_and(MessageType::is_broadcast_phase_message)
}

fn run_decoder(shared: &TapState, mut sink: impl FnMut(&[Observation])) {
    let mut batch = SegmentQueue::default();
    let mut delay = BATCH_DELAY_MIN;
    loop {
        let mut queue = shared.queue();
        while queue.is_empty() && !queue.stop {
            queue.is_decoder_asleep = true;
            queue = shared
                .filled
                .wait(queue)
                .expect("the queue lock is not poisoned");
        }
        let stop = queue.stop;
        drop(queue);

        if !stop {
            shared.wait_for_batch(delay);
        }

        // Swap the queue out, so that the emulator can keep filling it during the decoding.
        let mut decoder = shared.decoder();
        std::mem::swap(&mut *shared.queue(), &mut batch);
        batch.drain(&mut decoder);
        batch.has_unreported_observations = false;
        batch.urgent = false;
        let observations = decoder.take_observations();
        drop(decoder);

        // Decoding a batch competes with the servers for a CPU. While there is only broadcast
        // traffic, deliberately wait longer, so that there are fewer batches.
        delay = if observations.iter().all(is_broadcast_phase_message) {
            (delay * 2).min(BATCH_DELAY_MAX)
        } else {
            BATCH_DELAY_MIN
        };

        sink(&observations);
        if stop || std::mem::take(&mut batch.stop) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{RecvTimeoutError, channel};

    use zkd_proto::ids::Zxid;
    use zkd_proto::jute::Record;
    use zkd_proto::record::quorum::{QuorumPacket, packet};

    use super::super::ObservationKind;
    use super::super::segment::tests::frame;
    use super::super::segment::{ACK, FIN, RST, SYN};
    use super::*;
    use crate::links::{ELECTION_PORT, QUORUM_PORT};

    /// Timeout that is far longer than any of these tests takes.
    const LONG: Duration = Duration::from_secs(60);

    fn segment_info(port: u16, flags: u8) -> SegmentInfo {
        let segment = frame((40_000, port), 1, flags, &[]);
        let segment = Segment::parse(&segment).unwrap();
        SegmentInfo {
            at_us: 1,
            key: FlowKey::new(0, 1, &segment),
            seq: 1,
            flags,
        }
    }

    #[test]
    fn votes_connection_changes_and_filling_queue_are_urgent() {
        let is_urgent = |port, flags| {
            let mut queue = SegmentQueue::default();
            queue.push(segment_info(port, flags), &[7; 20]);
            queue.urgent
        };
        assert!(!is_urgent(QUORUM_PORT, ACK));
        assert!(is_urgent(ELECTION_PORT, ACK));
        for flags in [SYN, SYN | ACK, FIN | ACK, RST] {
            assert!(is_urgent(QUORUM_PORT, flags));
        }
        let pushes_until_urgent = |payload: &[u8]| {
            let mut queue = SegmentQueue::default();
            let mut count = 0;
            while !queue.urgent {
                queue.push(segment_info(QUORUM_PORT, ACK), payload);
                count += 1;
            }
            assert!(
                queue.flows_with_lost_segments.is_empty(),
                "the queue must become urgent before it overflows"
            );
            count
        };
        assert_eq!(pushes_until_urgent(&[7; 1 << 20]), 4);
        assert_eq!(pushes_until_urgent(&[7]), QUEUE_SEGMENTS_MAX / 4);
    }

    #[test]
    fn only_urgent_segments_and_stop_end_batch_early() {
        let wakes = |end: &dyn Fn(&mut SegmentQueue)| {
            let shared = Arc::new(TapState::default());
            let (woken, waking) = channel();
            let reader = Arc::clone(&shared);
            let thread = std::thread::spawn(move || {
                reader.wait_for_batch(2 * LONG);
                woken.send(()).unwrap();
            });
            while !shared.queue().is_decoder_batching {
                std::thread::yield_now();
            }
            let mut queue = shared.queue();
            queue.push(segment_info(QUORUM_PORT, ACK), &[7; 20]);
            shared.wake(queue);
            assert!(
                shared.queue().is_decoder_batching,
                "broadcast traffic woke the decoder thread"
            );
            let mut queue = shared.queue();
            end(&mut queue);
            shared.wake(queue);
            assert_ne!(waking.recv_timeout(LONG), Err(RecvTimeoutError::Timeout));
            thread.join().unwrap();
            assert!(!shared.queue().is_decoder_batching);
        };
        wakes(&|queue| queue.push(segment_info(ELECTION_PORT, ACK), &[7; 20]));
        wakes(&|queue| queue.stop = true);
    }

    #[test]
    fn reports_each_message_once_and_in_order_across_batches() {
        let (sender, receiver) = channel();
        let (mut tap, decoder_thread) =
            Tap::start(move |seen| sender.send(seen.to_vec()).unwrap()).unwrap();
        let mut seq = 1;
        tap.inspect(0, 1, &frame((40_000, QUORUM_PORT), 0, SYN, &[]));
        let all: Vec<i64> = (1..=5_000).collect();
        for zxid in &all {
            let message = QuorumPacket::without_payload(packet::ACK, Zxid(*zxid)).to_vec();
            tap.inspect(0, 1, &frame((40_000, QUORUM_PORT), seq, ACK, &message));
            seq += message.len() as u32;
            if zxid % 1_000 == 0 {
                // Force the queue to be drained, so that there are several batches.
                tap.inspect(0, 1, &frame((40_001, ELECTION_PORT), 0, SYN, &[]));
                while !tap.shared.queue().is_empty() {
                    std::thread::yield_now();
                }
            }
        }
        drop(decoder_thread);
        let seen: Vec<Vec<Observation>> = receiver.iter().collect();
        assert!(seen.iter().filter(|batch| !batch.is_empty()).count() > 1);
        let zxids = seen.iter().flatten().filter_map(|seen| match seen.what {
            ObservationKind::Packet { zxid, .. } => Some(zxid),
            _ => None,
        });
        assert!(zxids.eq(all));
    }
}
