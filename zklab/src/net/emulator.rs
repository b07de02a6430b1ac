//! Control interface of the link emulator. One thread (`forwarder`) forwards all packets.
//!
//! Packets keep the form that the sender's kernel gave them, including the virtio header: on a
//! fault-free link, a 64 KiB segment crosses in one piece and its checksum is never computed. While
//! a fault acts on individual packets, segmentation offload is disabled on the sender's device.

use std::fmt;
use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;

use nix::sys::eventfd::{EfdFlags, EventFd};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::capture::{self, Capture, Captured};
use super::device::Device;
use super::forwarder::Forwarder;
use super::matrix::Matrix;
use super::wire::{Listening, Rule, Sighting, Tap};
use crate::failure::{Context, Failure};

/// Packet counters of one link since the lab started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// Number of packets delivered.
    pub sent: u64,
    /// Number of packets dropped by any fault.
    pub dropped: u64,
    /// Number of packets that a jam currently holds.
    pub held: u64,
    /// Monotonic time at which the first packet was delivered after the link was last healed, or 0
    /// if none has been.
    pub first_us: u64,
}

#[derive(Debug, Default)]
pub(super) struct Counter {
    pub(super) sent: AtomicU64,
    pub(super) dropped: AtomicU64,
    pub(super) held: AtomicU64,
    pub(super) first_us: AtomicU64,
}

/// State shared between the emulator thread and its [`Emulator`] handle.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) order: Mutex<Orders>,
    pub(super) has_order: AtomicBool,
    pub(super) wake: EventFd,
    /// Indexed by link number. Grows when endpoints are added.
    pub(super) counters: Mutex<Vec<Arc<Counter>>>,
}

#[derive(Debug, Default)]
pub(super) struct Orders {
    /// New link matrix to apply.
    pub(super) matrix: Option<Arc<Matrix>>,
    /// Channels that receive the time at which the commands took effect.
    pub(super) waiting: Vec<oneshot::Sender<u64>>,
    /// New tap, which observes all delivered packets from then on.
    pub(super) tap: Option<Tap>,
    /// Drop and hold rules to add or remove.
    pub(super) rules: Vec<RuleOrder>,
    /// New packet captures.
    pub(super) captures: Vec<Capture>,
    /// Endpoints to add or remove. These are applied before the matrix.
    pub(super) nodes: Vec<NodeOrder>,
    pub(super) stop: bool,
}

#[derive(Debug)]
pub(super) enum RuleOrder {
    Arm(Rule),
    Disarm(u32),
}

/// Command to add or remove an endpoint.
#[derive(Debug)]
pub(super) enum NodeOrder {
    /// Adds an endpoint.
    Join {
        place: usize,
        device: Device,
        address: Ipv4Addr,
        counters: Vec<Arc<Counter>>,
    },
    /// Removes the endpoint with this index.
    Leave(usize),
}

impl Counter {
    fn reset(&self) {
        for count in [&self.sent, &self.dropped, &self.held, &self.first_us] {
            count.store(0, Ordering::Relaxed);
        }
    }
}

impl Shared {
    fn counters(&self) -> MutexGuard<'_, Vec<Arc<Counter>>> {
        self.counters
            .lock()
            .expect("the counters lock is not poisoned")
    }

    pub(super) fn order(&self) -> MutexGuard<'_, Orders> {
        self.order
            .lock()
            .expect("the commands lock is not poisoned")
    }

    fn wake(&self) {
        self.has_order.store(true, Ordering::Release);
        // The write fails only if the eventfd counter is full, in which case the thread wakes
        // anyway.
        let _ = self.wake.write(1);
    }
}

/// Handle to the thread that emulates the links of a lab.
pub struct Emulator {
    shared: Arc<Shared>,
    /// Most recently requested link matrix.
    matrix: Mutex<Arc<Matrix>>,
    thread: Option<JoinHandle<()>>,
    /// Thread that decodes the traffic between servers.
    listening: Mutex<Option<Listening>>,
}

impl fmt::Debug for Emulator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let links = self.matrix().link_count();
        write!(f, "emulator of {links} links")
    }
}

impl Emulator {
    /// Starts forwarding between the devices, with fault-free links. `nodes` holds their addresses
    /// in the same order, which differ only in the last octet.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub(super) fn start(
        devices: Vec<Device>,
        nodes: &[Ipv4Addr],
        seed: u64,
    ) -> Result<Self, Failure> {
        let cannot = || "cannot start the emulator".to_owned();
        let count = devices.len();
        let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
        let shared = Arc::new(Shared {
            order: Mutex::default(),
            has_order: AtomicBool::new(false),
            wake: EventFd::from_value_and_flags(0, flags).doing(cannot)?,
            counters: Mutex::new(new_counters(count * count)),
        });
        let matrix = Arc::new(Matrix::clean(count));
        let mut forwarder = Forwarder::new(seed, Arc::clone(&matrix), Arc::clone(&shared));
        let counters = shared.counters().clone();
        for (place, (device, address)) in devices.into_iter().zip(nodes).enumerate() {
            forwarder.join(place, device, *address, counters.clone());
        }
        let thread = std::thread::Builder::new()
            .name("emulator".to_owned())
            .spawn(move || forwarder.run())
            .doing(cannot)?;
        Ok(Self {
            shared,
            matrix: Mutex::new(matrix),
            thread: Some(thread),
            listening: Mutex::default(),
        })
    }

    /// Starts decoding the traffic on the election and quorum ports. `sink` receives the
    /// observations on a separate thread, in batches to avoid a wake-up per message.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    ///
    /// # Panics
    /// Panics if the lock is poisoned.
    pub fn listen(&self, sink: impl FnMut(&[Sighting]) + Send + 'static) -> Result<(), Failure> {
        let (tap, listening) =
            Tap::start(sink).doing(|| "cannot start the packet decoder".to_owned())?;
        *self
            .listening
            .lock()
            .expect("the dissector lock is not poisoned") = Some(listening);
        self.shared.order().tap = Some(tap);
        self.shared.wake();
        Ok(())
    }

    /// Returns true if the traffic between servers is being decoded, which drop and hold rules
    /// require.
    ///
    /// # Panics
    /// Panics if the lock is poisoned.
    #[must_use]
    pub fn listens(&self) -> bool {
        self.listening
            .lock()
            .expect("the dissector lock is not poisoned")
            .is_some()
    }

    /// Adds a rule that withholds a message and everything after it in that direction of its
    /// connection. The returned channel yields the monotonic time at which the rule took effect.
    pub fn withhold(&self, rule: Rule) -> oneshot::Receiver<u64> {
        self.order_rule(RuleOrder::Arm(rule))
    }

    /// Removes a rule. Held messages are delivered, and connections with a dropped message are
    /// reset.
    pub fn let_go(&self, rule: u32) -> oneshot::Receiver<u64> {
        self.order_rule(RuleOrder::Disarm(rule))
    }

    fn order_rule(&self, rule: RuleOrder) -> oneshot::Receiver<u64> {
        let (tell, told) = oneshot::channel();
        let mut order = self.shared.order();
        order.rules.push(rule);
        order.waiting.push(tell);
        drop(order);
        self.shared.wake();
        told
    }

    /// Starts capturing the packets on the links from and to these endpoints, or on all links
    /// between nodes if the list is empty.
    pub fn capture(&self, places: Vec<usize>) -> Captured {
        let (capture, captured) = capture::start(places);
        self.shared.order().captures.push(capture);
        self.shared.wake();
        captured
    }

    /// Adds an endpoint at an unused index and resets the counters of its links.
    pub(super) fn join(
        &self,
        place: usize,
        device: Device,
        address: Ipv4Addr,
    ) -> oneshot::Receiver<u64> {
        self.change_with(|matrix| {
            matrix.join(place);
            let mut counters = self.shared.counters();
            let count = matrix.link_count();
            let more = new_counters(count.saturating_sub(counters.len()));
            counters.extend(more);
            for (number, counter) in counters.iter().enumerate().take(count) {
                let (from, to) = matrix.ends(number);
                if from == place || to == place {
                    counter.reset();
                }
            }
            Some(NodeOrder::Join {
                place,
                device,
                address,
                counters: counters.clone(),
            })
        })
    }

    /// Removes an endpoint and discards the packets in flight on its links.
    pub(super) fn leave(&self, place: usize) -> oneshot::Receiver<u64> {
        self.change_with(|_| Some(NodeOrder::Leave(place)))
    }

    /// Returns the most recently requested link matrix.
    ///
    /// # Panics
    /// Panics if the lock is poisoned.
    #[must_use]
    pub fn matrix(&self) -> Arc<Matrix> {
        Arc::clone(&self.locked_matrix())
    }

    /// Changes the links atomically. The returned channel yields the monotonic time at which the
    /// change took effect.
    ///
    /// # Panics
    /// Panics if `change` panics.
    pub fn change(&self, change: impl FnOnce(&mut Matrix)) -> oneshot::Receiver<u64> {
        self.change_with(|matrix| {
            change(matrix);
            None
        })
    }

    /// Like [`Self::change`], but can add or remove an endpoint in the same step.
    fn change_with(
        &self,
        change: impl FnOnce(&mut Matrix) -> Option<NodeOrder>,
    ) -> oneshot::Receiver<u64> {
        let (tell, told) = oneshot::channel();
        let mut current = self.locked_matrix();
        let mut matrix = Matrix::clone(&current);
        let node = change(&mut matrix);
        *current = Arc::new(matrix);
        let mut order = self.shared.order();
        order.matrix = Some(Arc::clone(&current));
        order.nodes.extend(node);
        order.waiting.push(tell);
        drop(order);
        drop(current);
        self.shared.wake();
        told
    }

    /// Returns the packet counters of a link.
    #[must_use]
    pub fn traffic(&self, from: usize, to: usize) -> Traffic {
        let number = self.matrix().number(from, to);
        let counter = Arc::clone(&self.shared.counters()[number]);
        Traffic {
            sent: counter.sent.load(Ordering::Relaxed),
            dropped: counter.dropped.load(Ordering::Relaxed),
            held: counter.held.load(Ordering::Relaxed),
            first_us: counter.first_us.load(Ordering::Relaxed),
        }
    }

    fn locked_matrix(&self) -> MutexGuard<'_, Arc<Matrix>> {
        self.matrix
            .lock()
            .expect("the matrix lock is not poisoned")
    }
}

impl Drop for Emulator {
    fn drop(&mut self) {
        self.shared.order().stop = true;
        self.shared.wake();
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, it has already stopped.
            let _ = thread.join();
        }
    }
}

fn new_counters(count: usize) -> Vec<Arc<Counter>> {
    (0..count).map(|_| Arc::default()).collect()
}

/// Converts the error from awaiting a change after the emulator has stopped.
impl From<oneshot::error::RecvError> for Failure {
    fn from(_: oneshot::error::RecvError) -> Self {
        Self::environment(format!(
            "the emulator has stopped: {}",
            io::Error::from(io::ErrorKind::BrokenPipe)
        ))
    }
}
