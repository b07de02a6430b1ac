//! Divides the driver's work into turns of limited time.
//!
//! The driver shares its thread with the quorum connections. Between two turns it lets them read and
//! write, and processes the packets of the heartbeat links ahead of all other inputs. A server with
//! seconds of queued work therefore keeps its role and its session leases.

use std::collections::VecDeque;

use tokio::sync::mpsc;
use zkd_proto::record::quorum::QuorumPacket;
use zkd_proto::time::Now;
use zkd_replication::peer::{BatchPackets, Input, PacketBatch, PacketSource};
use zkd_state::pipeline::DriverSubmission;

use super::{InputOutcome, RuntimeDriver, ShutdownCause};
use crate::inbox::DriverInput;
use crate::os::clock;

/// Length of a turn, in µs.
const TURN_US: u64 = 10_000;
/// Maximum number of inputs between two checks of the peer's timers.
const INPUT_BATCH_MAX: usize = 512;
/// Number of packets and requests after which the `Ready` is executed, although more are waiting,
/// so that the disk starts sooner.
const STEPS_PER_READY_MAX: usize = 512;
/// Size of the committed transactions at which the `Ready` is executed. Applying them cannot be
/// interrupted, and locks the tree.
const DELIVERY_BYTES_MAX: usize = 256 << 10;
/// Bytes of input between two reads of the clock.
const BYTES_PER_CLOCK_READ: usize = 4096;
/// Bytes that each step counts in addition to its payload.
const STEP_OVERHEAD_BYTES: usize = 256;

/// The inputs that wait for the driver, and the state of its turn.
pub(super) struct InputQueue {
    channel: mpsc::UnboundedReceiver<DriverInput>,
    /// Inputs taken from the channel, oldest first.
    received: VecDeque<DriverInput>,
    /// `None` until the first read of the clock in this turn.
    turn_began_us: Option<u64>,
    bytes_since_clock_read: usize,
    is_turn_over: bool,
}

impl InputQueue {
    pub(super) fn new(channel: mpsc::UnboundedReceiver<DriverInput>) -> Self {
        Self {
            channel,
            received: VecDeque::new(),
            turn_began_us: None,
            bytes_since_clock_read: 0,
            is_turn_over: false,
        }
    }

    /// Waits until there is an input. Returns false if the channel has closed.
    pub(super) async fn wait(&mut self) -> bool {
        if self.received.is_empty() {
            if self.channel.is_empty() {
                self.begin_turn();
            }
            self.received.extend(self.channel.recv().await);
        }
        !self.received.is_empty()
    }

    /// Returns how many inputs to process before the timers are checked.
    pub(super) fn begin_batch(&mut self) -> usize {
        self.receive_all();
        self.received.len().min(INPUT_BATCH_MAX)
    }

    pub(super) fn pop(&mut self) -> Option<DriverInput> {
        self.received.pop_front()
    }

    fn receive_all(&mut self) {
        while let Ok(input) = self.channel.try_recv() {
            self.received.push_back(input);
        }
    }

    fn begin_turn(&mut self) {
        self.turn_began_us = None;
        self.bytes_since_clock_read = 0;
        self.is_turn_over = false;
    }

    /// Counts work on `bytes` of data against the turn.
    #[inline]
    fn record_work(&mut self, bytes: usize) {
        self.bytes_since_clock_read += bytes;
        if self.bytes_since_clock_read >= BYTES_PER_CLOCK_READ {
            self.bytes_since_clock_read = 0;
            let now_us = clock::monotonic_us();
            self.is_turn_over = now_us - *self.turn_began_us.get_or_insert(now_us) >= TURN_US;
        }
    }
}

impl RuntimeDriver {
    /// Steps the peer with the requests of one client connection.
    pub(super) async fn step_submits(
        &mut self,
        submits: Vec<DriverSubmission>,
        submitted_us: u64,
        queue: &mut InputQueue,
    ) -> InputOutcome {
        let dequeued = self.metrics.record_queue_wait(submitted_us, &submits);

        let mut now = clock::now();
        for request in super::root_acl::due_requests(&self.server) {
            self.peer.step(now, Input::Request(request));
        }

        for submit in submits {
            let bytes = match &submit {
                DriverSubmission::Request(request) => request.payload.len(),
                DriverSubmission::Revalidate { .. } => 0,
            };
            if self.count_step(bytes, queue) {
                if let Some(cause) = self.execute_ready_and_yield(queue).await {
                    return InputOutcome::Exit(cause);
                }
                now = clock::now();
            }
            self.steps_since_ready += 1;
            self.peer.step(now, submit.into());
        }

        self.metrics.record_prepared(&dequeued, self.peer.state());
        InputOutcome::Continue
    }

    /// Steps the peer with the packets of one read.
    pub(super) async fn step_packets(
        &mut self,
        source: PacketSource,
        batch: &PacketBatch,
        queue: &mut InputQueue,
    ) -> InputOutcome {
        let mut now = clock::now();
        let mut packets = batch.packets();
        while !packets.is_empty() {
            // The later packets of a heartbeat link must not overtake these.
            if self.is_ready_due(queue) && !self.peer.is_heartbeat_link(source.link()) {
                if let Some(cause) = self.execute_ready_and_yield(queue).await {
                    return InputOutcome::Exit(cause);
                }
                now = clock::now();
            }

            let work_bytes = self.step_run_or_packet(now, source, &mut packets);
            queue.record_work(work_bytes);
        }
        InputOutcome::Continue
    }

    /// Steps the peer with the next run of `packets`, or else with the next packet. Returns the
    /// bytes to count against the turn.
    fn step_run_or_packet(
        &mut self,
        now: Now,
        source: PacketSource,
        packets: &mut BatchPackets<'_>,
    ) -> usize {
        let payload_len = |packet: &QuorumPacket| packet.data.as_ref().map_or(0, |data| data.len());
        let mut work_bytes = 0;
        if let Some(run) = packets.next_run() {
            let run = run.inspect(|packet| {
                work_bytes += payload_len(packet) + STEP_OVERHEAD_BYTES;
                self.steps_since_ready += 1;
                self.metrics.record_packet(source, packet, now);
            });
            self.peer.step_run(now, source, run, DELIVERY_BYTES_MAX);
        } else if let Some(packet) = packets.next() {
            work_bytes = payload_len(&packet) + STEP_OVERHEAD_BYTES;
            self.steps_since_ready += 1;
            let input = source.input(packet);
            if self.screen_identity(&input) {
                self.metrics.record_input(&input, now);
                self.peer.step(now, input);
            }
        }
        work_bytes
    }

    /// Counts a step with `bytes` of payload. Returns true if the pending `Ready` must be executed
    /// first.
    #[inline]
    pub(super) fn count_step(&self, bytes: usize, queue: &mut InputQueue) -> bool {
        queue.record_work(bytes + STEP_OVERHEAD_BYTES);
        self.is_ready_due(queue)
    }

    /// Returns true if the pending `Ready` must be executed before the next step.
    #[inline]
    fn is_ready_due(&self, queue: &InputQueue) -> bool {
        queue.is_turn_over
            || self.steps_since_ready >= STEPS_PER_READY_MAX
            || self.peer.undelivered_bytes() >= DELIVERY_BYTES_MAX
    }

    /// Executes the pending `Ready`, and starts a new turn if this one is over.
    pub(super) async fn execute_ready_and_yield(
        &mut self,
        queue: &mut InputQueue,
    ) -> Option<ShutdownCause> {
        let exit = self.execute_ready();
        queue.record_work(BYTES_PER_CLOCK_READ);
        if exit.is_some() || !queue.is_turn_over {
            return exit;
        }
        self.read_heartbeats(queue).await;
        self.peer.keep_alive(clock::now());
        self.execute_ready()
    }

    /// Lets the connections read, processes the packets of the heartbeat links, and starts a turn.
    pub(super) async fn read_heartbeats(&mut self, queue: &mut InputQueue) {
        tokio::task::yield_now().await;
        queue.begin_turn();
        queue.record_work(BYTES_PER_CLOCK_READ);
        queue.receive_all();
        queue
            .received
            .retain(|input| !self.step_if_heartbeat(input));
    }

    /// Processes `input` and returns true if it holds packets of a heartbeat link.
    fn step_if_heartbeat(&mut self, input: &DriverInput) -> bool {
        let DriverInput::Packets(source, batch, _) = input else {
            return false;
        };
        let is_heartbeat = self.peer.is_heartbeat_link(source.link());
        if is_heartbeat {
            for packet in batch.packets() {
                self.step(source.input(packet));
            }
        }
        is_heartbeat
    }
}
