//! A weighted random sample of recent requests, of bounded size (threshold sampling).
//!
//! A request of cost `c` is in the sample with probability `min(1, c / threshold)` and then stands
//! for the inverse of that many requests, so every sum over the sample is an unbiased estimate.
//! Large and slow requests have a high cost and are therefore rarely missed. The threshold is 1
//! while all requests fit. It doubles whenever the sample is full, which drops about half of it.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use zkd_proto::ids::SessionId;
use zkd_proto::prng::Prng;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::time::Instant;

use super::Counts;
use super::window::{self, Window};

/// Maximum number of samples per time slot.
pub(super) const SAMPLES_MAX: usize = 1024;
/// Number of samples that a slot's initial threshold aims for, if the load stays the same.
const SAMPLES_TARGET: u64 = 768;
/// Limit on the cost of one request, so that large requests leave space for the others.
const COST_MAX: u64 = 256;
/// Limit on the threshold, so that its product with 32 random bits cannot overflow.
const THRESHOLD_MAX: u64 = 1 << 31;

/// Client that has sent a request or set a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Requester {
    /// The client's address.
    pub address: IpAddr,
    /// The client's session.
    pub session: SessionId,
}

/// One request, one watch, or the events of one change.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    /// `None` for events.
    pub(crate) requester: Option<Requester>,
    /// `None` for watches and events.
    pub(crate) op: Option<OpCode>,
    /// The bytes of the path as the client sent them, possibly shortened.
    pub(crate) path: Option<Box<[u8]>>,
    /// Whether `path` was chosen at random among the paths of a multi.
    pub(crate) has_other_paths: bool,
    pub(crate) counts: Counts,
}

/// The cost and the random number that together decide whether a request is sampled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SampleTicket {
    cost: u64,
    random: u64,
}

impl SampleTicket {
    /// Creates a ticket from a [`Counts::cost`] of at least 1 and 32 random bits.
    #[inline]
    pub(crate) fn new(cost: u64, random: u64) -> Self {
        Self {
            cost: cost.min(COST_MAX),
            random,
        }
    }

    #[inline]
    fn passes(self, threshold: u64) -> bool {
        (self.random * threshold) >> 32 < self.cost
    }

    /// Returns how many requests a sample with this ticket stands for.
    fn weight(self, threshold: u64) -> f64 {
        (threshold as f64 / self.cost as f64).max(1.0)
    }
}

/// The samples of one time slot.
#[derive(Debug, Default)]
struct SampleSlot {
    /// 0 until the slot is first used.
    threshold: u64,
    samples: Vec<(SampleTicket, Sample)>,
}

/// Sample of the requests and watch events of all connections.
#[derive(Debug, Default)]
pub(crate) struct Sampler {
    slots: Mutex<Window<SampleSlot>>,
    /// Copies of the current slot's threshold and end, with which most requests are skipped without
    /// the lock.
    threshold: AtomicU64,
    slot_end: AtomicU64,
    /// Seed for the next ticket that does not belong to a connection.
    next_seed: AtomicU64,
}

impl Sampler {
    /// Returns false if [`Self::offer`] would certainly reject the ticket.
    #[inline]
    pub(crate) fn may_accept(&self, ticket: SampleTicket, now: Instant) -> bool {
        ticket.passes(self.threshold.load(Ordering::Relaxed))
            || now.0 >= self.slot_end.load(Ordering::Relaxed)
    }

    /// Adds `sample` if its ticket passes the threshold. Returns how many requests it stands for.
    pub(crate) fn offer(&self, ticket: SampleTicket, sample: Sample, now: Instant) -> Option<f64> {
        let mut slots = self.slots.lock();
        if slots.current_mut(now).threshold == 0 {
            let [(_, previous), _] = slots.slots();
            let total_cost = previous.threshold * previous.samples.len() as u64;
            let threshold = total_cost.div_ceil(SAMPLES_TARGET);
            slots.latest_mut().threshold = threshold.clamp(1, THRESHOLD_MAX);
            let end = window::slot_end(now);
            self.slot_end.store(end.0, Ordering::Relaxed);
        }
        let slot = slots.latest_mut();
        while slot.samples.len() == SAMPLES_MAX && slot.threshold < THRESHOLD_MAX {
            let threshold = (2 * slot.threshold).min(THRESHOLD_MAX);
            slot.samples.retain(|(kept, _)| kept.passes(threshold));
            slot.threshold = threshold;
        }
        self.threshold.store(slot.threshold, Ordering::Relaxed);
        (ticket.passes(slot.threshold) && slot.samples.len() < SAMPLES_MAX).then(|| {
            slot.samples.push((ticket, sample));
            ticket.weight(slot.threshold)
        })
    }

    /// Offers the `events` that one change of `path` has caused, which have `bytes` in total.
    pub(crate) fn offer_events(&self, path: &str, events: u64, bytes: u64, now: Instant) {
        let counts = Counts {
            events,
            sent_bytes: bytes,
            ..Counts::default()
        };
        let seed = self.next_seed.fetch_add(1, Ordering::Relaxed);
        let ticket = SampleTicket::new(counts.cost(), Prng::new(seed).next_u64() >> 32);
        if self.may_accept(ticket, now) {
            self.offer(ticket, Sample::without_request(path, None, counts), now);
        }
    }

    /// Appends the recent samples with their weights to `out`. Returns true if they may be only a
    /// part of the requests.
    pub(super) fn copy_recent(&self, now: Instant, out: &mut Vec<(Sample, f64)>) -> bool {
        let mut is_sampled = false;
        for slot in self.slots.lock().recent(now) {
            is_sampled |= slot.threshold > 1;
            let samples = slot.samples.iter();
            out.extend(samples.map(|(ticket, it)| (it.clone(), ticket.weight(slot.threshold))));
        }
        is_sampled
    }
}

impl Sample {
    /// Maximum number of bytes of a path that a sample keeps.
    pub(super) const PATH_BYTES_MAX: usize = 256;

    /// Creates the sample of a watch or of events.
    pub(crate) fn without_request(
        path: &str,
        requester: Option<Requester>,
        counts: Counts,
    ) -> Self {
        Self {
            requester,
            op: None,
            path: Some(Self::shorten(path.as_bytes())),
            has_other_paths: false,
            counts,
        }
    }

    /// Copies the start of a path. One extra byte shows that the path was longer.
    pub(crate) fn shorten(path: &[u8]) -> Box<[u8]> {
        path[..path.len().min(Self::PATH_BYTES_MAX + 1)].into()
    }
}
