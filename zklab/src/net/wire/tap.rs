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

use super::decoder::{Arrival, Decoder, Key};
use super::gate::Gate;
pub(in crate::net) use super::gate::Released;
use super::rule::Rule;
use super::segment::Segment;
use super::{Name, Sighting};
use crate::clock::now_us;

/// Maximum number of payload bytes in the queue.
pub(super) const QUEUE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of segments in the queue.
pub(super) const QUEUE_SEGMENTS_MAX: usize = 1 << 16;
/// Minimum time for which the decoder thread lets a batch accumulate.
const BATCH: Duration = Duration::from_millis(1);
/// Maximum batching delay, reached while there is only broadcast traffic.
const BATCH_MAX: Duration = Duration::from_millis(16);

/// Time within which a delivered message is reported, unless the host is overloaded.
pub const TOLD_WITHIN: Duration = Duration::from_millis(50);

/// A batch ends early once the queue is filled to 1 / this fraction.
const HURRY_PART: usize = 4;

/// Copied segments that wait to be decoded.
#[derive(Debug, Default)]
struct Queue {
    bytes: Vec<u8>,
    segments: Vec<(Arrival, usize)>,
    /// Flows that lost segments after those in the queue.
    missed: BTreeSet<Key>,
    /// The emulator thread has decoded observations that are not yet reported.
    decoded: bool,
    /// The batch must be decoded soon, because it may affect an election or the queue is filling
    /// up.
    hurry: bool,
    /// The decoder thread sleeps until anything arrives.
    idle: bool,
    /// The decoder thread is accumulating a long batch and wakes early only if it becomes urgent.
    naps: bool,
    stop: bool,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.segments.is_empty() && self.missed.is_empty() && !self.decoded
    }

    fn push(&mut self, arrival: Arrival, payload: &[u8]) {
        let full = self.bytes.len() + payload.len() > QUEUE_BYTES_MAX
            || self.segments.len() >= QUEUE_SEGMENTS_MAX;
        if full {
            self.missed.insert(arrival.key);
            return;
        }
        self.bytes.extend_from_slice(payload);
        self.segments.push((arrival, payload.len()));
        self.hurry |= arrival.may_be_of_election()
            || self.bytes.len() >= QUEUE_BYTES_MAX / HURRY_PART
            || self.segments.len() >= QUEUE_SEGMENTS_MAX / HURRY_PART;
    }

    /// Feeds all queued segments to the decoder.
    fn drain(&mut self, decoder: &mut Decoder) {
        let mut bytes = self.bytes.as_slice();
        for (arrival, length) in self.segments.drain(..) {
            let (payload, rest) = bytes.split_at(length);
            bytes = rest;
            decoder.take(arrival, payload);
        }
        self.bytes.clear();
        for key in std::mem::take(&mut self.missed) {
            decoder.miss(key);
        }
    }
}

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    /// Lock order: `decoder` before `queue`.
    decoder: Mutex<Decoder>,
    filled: Condvar,
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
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
    fn wake(&self, mut queue: MutexGuard<'_, Queue>) {
        let idle = std::mem::take(&mut queue.idle);
        let hurry = (queue.hurry || queue.stop) && std::mem::take(&mut queue.naps);
        drop(queue);
        if idle || hurry {
            self.filled.notify_one();
        }
    }

    /// Waits for up to `delay` while a batch accumulates.
    fn nap(&self, pace: Duration) {
        if pace <= BATCH {
            // The delay is too short to be worth interrupting.
            std::thread::sleep(BATCH);
            return;
        }
        let mut queue = self.queue();
        queue.naps = true;
        let (mut queue, _) = self
            .filled
            .wait_timeout_while(queue, pace, |queue| !queue.hurry && !queue.stop)
            .expect("the tap queue lock is not poisoned");
        queue.naps = false;
    }
}

/// The emulator thread's handle for passing frames to the dissector.
pub(in crate::net) struct Tap {
    shared: Arc<Shared>,
    gate: Gate,
}

impl fmt::Debug for Tap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("tap")
    }
}

/// The tap's decision about a frame that is about to be delivered.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::net) enum Pass {
    /// Deliver the frame unchanged.
    Whole,
    /// Deliver these frames instead.
    Instead(Vec<Vec<u8>>),
}

/// Handle to the decoder thread. Dropping it stops the thread.
#[derive(Debug)]
pub(in crate::net) struct Listening {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Listening {
    fn drop(&mut self) {
        let mut queue = self.shared.queue();
        queue.stop = true;
        self.shared.wake(queue);
        // The decoder thread itself may drop the last reference to the lab, and must not join
        // itself.
        let other = |thread: &JoinHandle<()>| thread.thread().id() != std::thread::current().id();
        if let Some(thread) = self.thread.take().filter(other) {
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
    pub(in crate::net) fn start(
        sink: impl FnMut(&[Sighting]) + Send + 'static,
    ) -> io::Result<(Self, Listening)> {
        let shared = Arc::new(Shared::default());
        let reader = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("wire".to_owned())
            .spawn(move || read(&reader, sink))?;
        let tap = Self {
            shared: Arc::clone(&shared),
            gate: Gate::default(),
        };
        let thread = Some(thread);
        Ok((tap, Listening { shared, thread }))
    }

    /// Inspects a frame that is about to be delivered.
    pub(in crate::net) fn see(&mut self, from: usize, to: usize, frame: &[u8]) -> Pass {
        let Some(segment) = Segment::read(frame) else {
            return Pass::Whole;
        };
        // Ignore a corrupt segment, because its receiver will discard it.
        if !segment.is_intact(frame) {
            return Pass::Whole;
        }
        let is_open = self.gate.is_open();
        // Pure ACKs matter only while a rule is active: on a blocked flow, their sequence number
        // must be rewritten.
        if is_open && !segment.matters() {
            return Pass::Whole;
        }
        let arrival = Arrival {
            at_us: now_us(),
            key: Key::of(from, to, &segment),
            seq: segment.seq,
            flags: segment.flags,
        };
        if is_open {
            let mut queue = self.shared.queue();
            queue.push(arrival, segment.payload(frame));
            self.shared.wake(queue);
            return Pass::Whole;
        }
        let mut decoder = self.shared.decoder();
        let frames = self.gate.pass(&mut decoder, arrival, &segment, frame);
        drop(decoder);
        let mut queue = self.shared.queue();
        (queue.decoded, queue.hurry) = (true, true);
        self.shared.wake(queue);
        Pass::Instead(frames)
    }

    /// Adds a drop or hold rule.
    pub(in crate::net) fn arm(&mut self, rule: Rule) {
        if self.gate.is_open() {
            // Decode the queued segments first, so that the position in each flow is known.
            let mut decoder = self.shared.decoder();
            let mut queue = self.shared.queue();
            queue.drain(&mut decoder);
            (queue.decoded, queue.hurry) = (true, true);
            self.shared.wake(queue);
        }
        self.gate.arm(rule);
    }

    /// Removes a rule and returns the frames to deliver as a result.
    pub(in crate::net) fn disarm(&mut self, id: u32) -> Vec<Released> {
        self.gate.disarm(id)
    }
}

/// Returns true for the frequent messages of normal operation.
fn is_calm(seen: &Sighting) -> bool {
    seen.name().is_some_and(Name::is_of_broadcast)
}

fn read(shared: &Shared, mut sink: impl FnMut(&[Sighting])) {
    let mut batch = Queue::default();
    let mut pace = BATCH;
    loop {
        let mut queue = shared.queue();
        while queue.is_empty() && !queue.stop {
            queue.idle = true;
            queue = shared
                .filled
                .wait(queue)
                .expect("nobody panics while holding the queue");
        }
        let stop = queue.stop;
        drop(queue);
        if !stop {
            shared.nap(pace);
        }
        let mut decoder = shared.decoder();
        std::mem::swap(&mut *shared.queue(), &mut batch);
        batch.drain(&mut decoder);
        (batch.decoded, batch.hurry) = (false, false);
        let seen = decoder.take_seen();
        drop(decoder);
        pace = if seen.iter().all(is_calm) {
            (pace * 2).min(BATCH_MAX)
        } else {
            BATCH
        };
        sink(&seen);
        if stop || std::mem::take(&mut batch.stop) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{RecvTimeoutError, channel};

    use zkd::ids::Zxid;
    use zkd::jute::Record;
    use zkd::record::quorum::{QuorumPacket, packet};

    use super::super::What;
    use super::super::segment::tests::frame;
    use super::super::segment::{ACK, FIN, RST, SYN};
    use super::*;
    use crate::net::{ELECTION_PORT, QUORUM_PORT};

    /// Timeout that is far longer than any of these tests takes.
    const LONG: Duration = Duration::from_secs(60);

    fn arrival(port: u16, flags: u8) -> Arrival {
        let segment = frame((40_000, port), 1, flags, &[]);
        let segment = Segment::read(&segment).unwrap();
        Arrival {
            at_us: 1,
            key: Key::of(0, 1, &segment),
            seq: 1,
            flags,
        }
    }

    #[test]
    fn votes_and_connections_hurry_and_so_does_a_queue_that_fills() {
        let hurries = |port, flags| {
            let mut queue = Queue::default();
            queue.push(arrival(port, flags), &[7; 20]);
            queue.hurry
        };
        assert!(!hurries(QUORUM_PORT, ACK));
        assert!(hurries(ELECTION_PORT, ACK));
        for flags in [SYN, SYN | ACK, FIN | ACK, RST] {
            assert!(hurries(QUORUM_PORT, flags));
        }
        let pushes_until_hurry = |payload: &[u8]| {
            let mut queue = Queue::default();
            let mut count = 0;
            while !queue.hurry {
                queue.push(arrival(QUORUM_PORT, ACK), payload);
                count += 1;
            }
            assert!(
                queue.missed.is_empty(),
                "the queue must become urgent before it overflows"
            );
            count
        };
        assert_eq!(pushes_until_hurry(&[7; 1 << 20]), 4);
        assert_eq!(pushes_until_hurry(&[7]), QUEUE_SEGMENTS_MAX / 4);
    }

    #[test]
    fn a_hurry_and_the_end_wake_the_reader_from_a_long_nap_and_writes_do_not() {
        let wakes = |end: &dyn Fn(&mut Queue)| {
            let shared = Arc::new(Shared::default());
            let (woken, waking) = channel();
            let reader = Arc::clone(&shared);
            let thread = std::thread::spawn(move || {
                reader.nap(2 * LONG);
                woken.send(()).unwrap();
            });
            while !shared.queue().naps {
                std::thread::yield_now();
            }
            let mut queue = shared.queue();
            queue.push(arrival(QUORUM_PORT, ACK), &[7; 20]);
            shared.wake(queue);
            assert!(shared.queue().naps, "broadcast traffic woke the decoder thread");
            let mut queue = shared.queue();
            end(&mut queue);
            shared.wake(queue);
            assert_ne!(waking.recv_timeout(LONG), Err(RecvTimeoutError::Timeout));
            thread.join().unwrap();
            assert!(!shared.queue().naps);
        };
        wakes(&|queue| queue.push(arrival(ELECTION_PORT, ACK), &[7; 20]));
        wakes(&|queue| queue.stop = true);
    }

    #[test]
    fn everything_is_told_once_and_in_order_whatever_the_batches() {
        let (tell, told) = channel();
        let (mut tap, listening) =
            Tap::start(move |seen| tell.send(seen.to_vec()).unwrap()).unwrap();
        let mut seq = 1;
        tap.see(0, 1, &frame((40_000, QUORUM_PORT), 0, SYN, &[]));
        let all: Vec<i64> = (1..=5_000).collect();
        for zxid in &all {
            let message = QuorumPacket::bare(packet::ACK, Zxid(*zxid)).to_vec();
            tap.see(0, 1, &frame((40_000, QUORUM_PORT), seq, ACK, &message));
            seq += message.len() as u32;
            if zxid % 1_000 == 0 {
                // Force the queue to be drained, so that there are several batches.
                tap.see(0, 1, &frame((40_001, ELECTION_PORT), 0, SYN, &[]));
                while !tap.shared.queue().is_empty() {
                    std::thread::yield_now();
                }
            }
        }
        drop(listening);
        let seen: Vec<Vec<Sighting>> = told.iter().collect();
        assert!(seen.iter().filter(|batch| !batch.is_empty()).count() > 1);
        let zxids = seen.iter().flatten().filter_map(|seen| match seen.what {
            What::Packet { zxid, .. } => Some(zxid),
            _ => None,
        });
        assert!(zxids.eq(all));
    }
}
