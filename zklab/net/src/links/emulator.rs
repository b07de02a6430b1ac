//! Control interface of the link emulator. One thread (`forwarder`) forwards all packets.
//!
//! Packets keep the form that the sender's kernel gave them, including the virtio header: on a
//! fault-free link, a 64 KiB segment crosses in one piece and its checksum is never computed. While
//! a fault acts on individual packets, segmentation offload is disabled on the sender's device.

use std::fmt;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;

use nix::sys::eventfd::{EfdFlags, EventFd};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use zklab_base::error::{ErrorContext, LabError};

use super::capture::{self, CaptureReceiver, CaptureSender};
use super::device::Device;
use super::dissect::{DecoderThread, MessageRule, Observation, Tap};
use super::forwarder::Forwarder;
use super::matrix::LinkMatrix;
use super::proxy::StreamCarrier;
use super::waits::WaitMeter;

/// Packet counters of one link since the lab started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkTraffic {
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

impl LinkTraffic {
    /// Returns true if no packet has entered the link.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sent + self.dropped + self.held == 0
    }
}

#[derive(Debug, Default)]
pub(super) struct LinkCounters {
    pub(super) sent: AtomicU64,
    pub(super) dropped: AtomicU64,
    pub(super) held: AtomicU64,
    pub(super) first_delivery_after_heal_us: AtomicU64,
    pub(super) last_quorum_data_us: AtomicU64,
}

/// State shared between the emulator thread and its [`Emulator`] handle.
#[derive(Debug)]
pub(super) struct SharedState {
    pub(super) commands: Mutex<Commands>,
    pub(super) has_commands: AtomicBool,
    pub(super) wake: EventFd,
    pub(super) waits: Arc<WaitMeter>,
    /// Indexed by link number. Grows when endpoints are added.
    pub(super) counters: Mutex<Vec<Arc<LinkCounters>>>,
}

#[derive(Debug, Default)]
pub(super) struct Commands {
    /// New link matrix to apply.
    pub(super) matrix: Option<Arc<LinkMatrix>>,
    /// Channels that receive the time at which the commands took effect.
    pub(super) applied_at_senders: Vec<oneshot::Sender<u64>>,
    /// New tap, which observes all delivered packets from then on.
    pub(super) tap: Option<Tap>,
    /// Drop and hold rules to add or remove.
    pub(super) rules: Vec<RuleCommand>,
    /// New packet captures.
    pub(super) captures: Vec<CaptureSender>,
    /// Endpoints to add or remove. These are applied before the matrix.
    pub(super) endpoint_commands: Vec<EndpointCommand>,
    pub(super) stop: bool,
}

#[derive(Debug)]
pub(super) enum RuleCommand {
    Add(MessageRule),
    Remove(u32),
}

/// Command to add or remove an endpoint.
#[derive(Debug)]
pub(super) enum EndpointCommand {
    /// Adds an endpoint.
    Join {
        endpoint: usize,
        /// `None` if the proxy carries the endpoint's connections.
        device: Option<Device>,
        address: Ipv4Addr,
        counters: Vec<Arc<LinkCounters>>,
    },
    /// Removes the endpoint with this index.
    Leave(usize),
    /// Discards the sockets that the proxy holds for this endpoint.
    FailHost(usize),
}

impl LinkCounters {
    fn reset(&self) {
        for count in [
            &self.sent,
            &self.dropped,
            &self.held,
            &self.first_delivery_after_heal_us,
            &self.last_quorum_data_us,
        ] {
            count.store(0, Ordering::Relaxed);
        }
    }
}

impl SharedState {
    fn counters(&self) -> MutexGuard<'_, Vec<Arc<LinkCounters>>> {
        self.counters
            .lock()
            .expect("the counters lock is not poisoned")
    }

    pub(super) fn commands(&self) -> MutexGuard<'_, Commands> {
        self.commands
            .lock()
            .expect("the commands lock is not poisoned")
    }

    fn wake(&self) {
        self.has_commands.store(true, Ordering::Release);
        // The write fails only if the eventfd counter is full, in which case the thread wakes
        // anyway.
        let _ = self.wake.write(1);
    }
}

/// Handle to the thread that emulates the links of a lab.
pub struct Emulator {
    shared: Arc<SharedState>,
    /// Most recently requested link matrix.
    matrix: Mutex<Arc<LinkMatrix>>,
    thread: Option<JoinHandle<()>>,
    /// Thread that decodes the traffic between servers.
    dissector: Mutex<Option<DecoderThread>>,
}

impl fmt::Debug for Emulator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let links = self.matrix().link_count();
        write!(f, "emulator of {links} links")
    }
}

impl Emulator {
    /// Starts forwarding between the devices, with fault-free links. `nodes` holds their addresses
    /// in the same order, which differ only in the last octet. A proxied lab has a `carrier` instead
    /// of devices.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub(super) fn start(
        devices: Vec<Device>,
        nodes: &[Ipv4Addr],
        carrier: Option<StreamCarrier>,
        waits: Arc<WaitMeter>,
        seed: u64,
    ) -> Result<Self, LabError> {
        let context = || "cannot start the emulator".to_owned();
        let endpoint_count = devices.len();
        let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
        let shared = Arc::new(SharedState {
            commands: Mutex::default(),
            waits,
            has_commands: AtomicBool::new(false),
            wake: EventFd::from_value_and_flags(0, flags).doing(context)?,
            counters: Mutex::new(new_counters(endpoint_count * endpoint_count)),
        });

        let matrix = Arc::new(LinkMatrix::fault_free(endpoint_count));
        let mut forwarder = Forwarder::new(seed, Arc::clone(&matrix), Arc::clone(&shared));
        forwarder.carrier = carrier;
        let counters = shared.counters().clone();
        for (endpoint, (device, address)) in devices.into_iter().zip(nodes).enumerate() {
            forwarder.join(endpoint, Some(device), *address, counters.clone());
        }

        let thread = std::thread::Builder::new()
            .name("emulator".to_owned())
            .spawn(move || forwarder.run())
            .doing(context)?;

        Ok(Self {
            shared,
            matrix: Mutex::new(matrix),
            thread: Some(thread),
            dissector: Mutex::default(),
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
    pub fn start_dissector(
        &self,
        sink: impl FnMut(&[Observation]) + Send + 'static,
    ) -> Result<(), LabError> {
        let (tap, dissector) =
            Tap::start(sink).doing(|| "cannot start the packet decoder".to_owned())?;
        *self
            .dissector
            .lock()
            .expect("the dissector lock is not poisoned") = Some(dissector);
        self.shared.commands().tap = Some(tap);
        self.shared.wake();
        Ok(())
    }

    /// Returns true if the traffic between servers is being decoded, which drop and hold rules
    /// require.
    ///
    /// # Panics
    /// Panics if the lock is poisoned.
    #[must_use]
    pub fn has_dissector(&self) -> bool {
        self.dissector
            .lock()
            .expect("the dissector lock is not poisoned")
            .is_some()
    }

    /// Adds a rule that withholds a message and everything after it in that direction of its
    /// connection. The returned channel yields the monotonic time at which the rule took effect.
    pub fn add_withhold_rule(&self, rule: MessageRule) -> oneshot::Receiver<u64> {
        self.send_rule_command(RuleCommand::Add(rule))
    }

    /// Removes a rule. Held messages are delivered, and connections with a dropped message are
    /// reset.
    pub fn remove_rule(&self, rule: u32) -> oneshot::Receiver<u64> {
        self.send_rule_command(RuleCommand::Remove(rule))
    }

    fn send_rule_command(&self, rule: RuleCommand) -> oneshot::Receiver<u64> {
        let (sender, receiver) = oneshot::channel();
        let mut commands = self.shared.commands();
        commands.rules.push(rule);
        commands.applied_at_senders.push(sender);
        drop(commands);
        self.shared.wake();
        receiver
    }

    /// Starts capturing the packets on the links from and to these endpoints, or on all links
    /// between nodes if the list is empty.
    pub fn capture(&self, endpoints: Vec<usize>) -> CaptureReceiver {
        let (sender, receiver) = capture::start(endpoints);
        self.shared.commands().captures.push(sender);
        self.shared.wake();
        receiver
    }

    /// Adds an endpoint at an unused index and resets the counters of its links.
    pub(super) fn join(
        &self,
        endpoint: usize,
        device: Option<Device>,
        address: Ipv4Addr,
    ) -> oneshot::Receiver<u64> {
        self.change_links_and_endpoint(|matrix| {
            matrix.join(endpoint);

            let mut counters = self.shared.counters();
            let link_count = matrix.link_count();
            let added = new_counters(link_count.saturating_sub(counters.len()));
            counters.extend(added);

            for (number, counter) in counters.iter().enumerate().take(link_count) {
                let (from, to) = matrix.ends(number);
                if from == endpoint || to == endpoint {
                    counter.reset();
                }
            }

            Some(EndpointCommand::Join {
                endpoint,
                device,
                address,
                counters: counters.clone(),
            })
        })
    }

    /// Removes an endpoint and discards the packets in flight on its links.
    pub(super) fn leave(&self, endpoint: usize) -> oneshot::Receiver<u64> {
        self.change_links_and_endpoint(|_| Some(EndpointCommand::Leave(endpoint)))
    }

    /// Discards the sockets that the proxy holds for an endpoint, as a host failure would.
    pub(super) fn discard_proxied_connections(&self, endpoint: usize) {
        drop(self.change_links_and_endpoint(|_| Some(EndpointCommand::FailHost(endpoint))));
    }

    /// Returns the most recently requested link matrix.
    ///
    /// # Panics
    /// Panics if the lock is poisoned.
    #[must_use]
    pub fn matrix(&self) -> Arc<LinkMatrix> {
        Arc::clone(&self.locked_matrix())
    }

    /// Changes the links atomically. The returned channel yields the monotonic time at which the
    /// change took effect.
    ///
    /// # Panics
    /// Panics if `change` panics.
    pub fn change_links(&self, change: impl FnOnce(&mut LinkMatrix)) -> oneshot::Receiver<u64> {
        self.change_links_and_endpoint(|matrix| {
            change(matrix);
            None
        })
    }

    /// Like [`Self::change_links`], but can add or remove an endpoint in the same step.
    fn change_links_and_endpoint(
        &self,
        change: impl FnOnce(&mut LinkMatrix) -> Option<EndpointCommand>,
    ) -> oneshot::Receiver<u64> {
        let (sender, receiver) = oneshot::channel();
        let mut current = self.locked_matrix();
        let mut matrix = LinkMatrix::clone(&current);
        let node = change(&mut matrix);
        *current = Arc::new(matrix);
        let mut commands = self.shared.commands();
        commands.matrix = Some(Arc::clone(&current));
        commands.endpoint_commands.extend(node);
        commands.applied_at_senders.push(sender);
        drop(commands);
        drop(current);
        self.shared.wake();
        receiver
    }

    /// Returns the packet counters of a link.
    #[must_use]
    pub fn traffic(&self, from: usize, to: usize) -> LinkTraffic {
        let number = self.matrix().link_number(from, to);
        let counter = Arc::clone(&self.shared.counters()[number]);
        LinkTraffic {
            sent: counter.sent.load(Ordering::Relaxed),
            dropped: counter.dropped.load(Ordering::Relaxed),
            held: counter.held.load(Ordering::Relaxed),
            first_us: counter.first_delivery_after_heal_us.load(Ordering::Relaxed),
        }
    }

    /// Returns the monotonic time since which two servers have both received data from each other on
    /// the quorum port, or 0 if they never have.
    #[must_use]
    pub fn last_contact_us(&self, first: usize, second: usize) -> u64 {
        let last_us = |from, to| {
            let number = self.matrix().link_number(from, to);
            (self.shared.counters()[number].last_quorum_data_us).load(Ordering::Relaxed)
        };
        last_us(first, second).min(last_us(second, first))
    }

    /// Returns the meter of the clients' waits.
    #[must_use]
    pub fn waits(&self) -> &Arc<WaitMeter> {
        &self.shared.waits
    }

    fn locked_matrix(&self) -> MutexGuard<'_, Arc<LinkMatrix>> {
        self.matrix.lock().expect("the matrix lock is not poisoned")
    }
}

impl Drop for Emulator {
    fn drop(&mut self) {
        self.shared.commands().stop = true;
        self.shared.wake();
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, it has already stopped.
            let _ = thread.join();
        }
    }
}

fn new_counters(count: usize) -> Vec<Arc<LinkCounters>> {
    (0..count).map(|_| Arc::default()).collect()
}
