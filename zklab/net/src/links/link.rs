//! Model of one directed link: its faults, and their effect on each packet.
//!
//! [`Link`] does no I/O and reads no clock. It takes a packet's size and time and returns a
//! [`PacketAction`]. Each link has its own random generator, so a seed determines its choices
//! regardless of the traffic on other links.
//!
//! Invariant: a change of the faults applies at once to the packets that are on the link, so no
//! delivery time depends on a setting that is no longer in force.

use serde::{Deserialize, Serialize};
use zkd_proto::prng::Prng;

/// Default queue size of a rate-limited link.
pub const DEFAULT_QUEUE_BYTES: u64 = 64 << 10;

/// Minimum extra delay of a reordered packet, so that it is overtaken even on a link without delay.
const REORDER_DELAY_MIN_NS: u64 = 1_000_000;
/// Maximum delay and jitter, in microseconds. Larger values from a profile or trace are clamped.
const DELAY_MAX_US: u64 = 24 * 3600 * 1_000_000;

/// Faults of one directed link. The default has none. Probabilities range from 0 to 1.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkFaults {
    /// Drop every packet.
    pub cut: bool,
    /// Hold every packet until the fault is healed.
    pub jam: bool,
    /// Drop only quorum and election traffic.
    pub cut_servers: bool,
    /// Hold only quorum and election traffic.
    pub jam_servers: bool,
    /// Drop attempts to open a quorum or election connection. Established connections continue.
    pub firewall: bool,
    /// When the link is cut, reset the affected TCP connections at both ends.
    pub reset: bool,
    /// Delay of every packet, in microseconds.
    pub delay_us: u64,
    /// Maximum deviation from `delay_us` in either direction, in microseconds. Packets stay in
    /// order.
    pub jitter_us: u64,
    /// Probability that a packet is dropped.
    pub loss: f64,
    /// Mean length of a burst of losses, in packets. Values up to 1 mean independent losses.
    pub burst: f64,
    /// Probability that a packet is duplicated.
    pub duplicate: f64,
    /// Probability that a packet is overtaken by later ones.
    pub reorder: f64,
    /// Probability that one bit of a packet is flipped.
    pub corrupt: f64,
    /// Bandwidth in bits per second, or 0 for unlimited.
    pub rate_bps: u64,
    /// Queue size of a rate-limited link. Packets that do not fit are dropped.
    pub queue_bytes: u64,
}

impl Default for LinkFaults {
    fn default() -> Self {
        Self {
            cut: false,
            jam: false,
            cut_servers: false,
            jam_servers: false,
            firewall: false,
            reset: false,
            delay_us: 0,
            jitter_us: 0,
            loss: 0.0,
            burst: 0.0,
            duplicate: 0.0,
            reorder: 0.0,
            corrupt: 0.0,
            rate_bps: 0,
            queue_bytes: DEFAULT_QUEUE_BYTES,
        }
    }
}

impl LinkFaults {
    /// Returns true if the link has no faults.
    #[must_use]
    pub fn is_fault_free(&self) -> bool {
        *self == Self::default()
    }

    /// Returns true if the link is cut or jammed, at least for quorum and election traffic.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.cut || self.jam || self.cut_servers || self.jam_servers
    }

    /// Returns true if the link carries nothing from one server to another.
    #[must_use]
    pub fn separates_servers(&self) -> bool {
        self.is_blocked() || self.loss.max(self.corrupt) >= 1.0
    }

    /// Returns the faults that apply to a packet, depending on whether it is quorum or election
    /// traffic.
    #[must_use]
    pub(super) fn effective_for_packet(mut self, is_between_servers: bool) -> Self {
        self.cut |= self.cut_servers && is_between_servers;
        self.jam |= self.jam_servers && is_between_servers;
        self
    }

    /// Checks that the delay is in range and the loss settings are consistent.
    ///
    /// # Errors
    /// Fails if the delay or jitter exceeds 24 h, or the loss rate is too high for bursts of the
    /// given mean length.
    pub fn check(&self) -> Result<(), String> {
        if self.delay_us.max(self.jitter_us) > DELAY_MAX_US {
            return Err(
                "delay and jitter can be at most 24h; a partition blocks a link".to_owned(),
            );
        }
        // At least one packet is delivered between two bursts.
        let max_loss = self.burst / (self.burst + 1.0);
        if self.burst <= 1.0 || self.loss >= 1.0 || self.loss <= max_loss {
            return Ok(());
        }
        let percent = |fraction: f64| (fraction * 100.0).round();
        Err(format!(
            "with bursts of {} packets, loss can be at most {} %; a loss of {} % needs bursts of \
             at least {} packets",
            self.burst,
            percent(max_loss),
            percent(self.loss),
            // Round up, with a tolerance for floating-point error.
            (self.loss / (1.0 - self.loss) - 1e-6).ceil(),
        ))
    }

    /// Returns true if a fault acts on individual packets, so the sender must not use segmentation
    /// offload.
    #[must_use]
    pub(crate) fn has_per_packet_faults(&self) -> bool {
        let probabilities = self.loss + self.duplicate + self.reorder + self.corrupt;
        probabilities > 0.0 || self.rate_bps > 0 || self.jitter_us > 0
    }
}

/// What the emulator must do with a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PacketAction {
    /// Drop the packet.
    Drop,
    /// Hold the packet until the jam is healed.
    Hold,
    /// Deliver the packet.
    Deliver(Delivery),
}

/// Time and manner of a packet's delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    /// Delivery time in nanoseconds, never before the packet entered the link.
    pub(super) at_ns: u64,
    /// Time at which the packet's last bit leaves the queue, and its delay starts.
    sent_ns: u64,
    /// Whether later packets may overtake this one.
    is_reordered: bool,
    /// Deliver the packet twice.
    pub(super) duplicate: bool,
    /// Index of a bit to flip before delivery.
    pub(super) flip: Option<u64>,
}

/// The state of one link.
#[derive(Clone, Debug)]
pub(super) struct Link {
    prng: Prng,
    /// True during a burst of losses.
    in_burst: bool,
    /// Time at which the last queued byte will have been transmitted.
    busy_until_ns: u64,
    /// Latest delivery time of any packet that was not reordered. Later such packets are not
    /// delivered before it.
    last_in_order_delivery_ns: u64,
    jitter: Jitter,
}

/// Delay variation that interpolates linearly between random values.
///
/// The delay changes more slowly than time passes, so a packet never catches up with its
/// predecessor and the median delay is unaffected.
#[derive(Clone, Debug)]
struct Jitter {
    prng: Prng,
    /// Previous random value, as (time in nanoseconds, value).
    previous_point: (u64, f64),
    /// Next random value, as (time in nanoseconds, value).
    next_point: (u64, f64),
}

impl Jitter {
    /// Returns the current extra delay as a fraction of the jitter, from -1 to 1.
    fn sample(&mut self, now_ns: u64, jitter_ns: u64) -> f64 {
        // A full swing is 2 × jitter and takes 4 × jitter, which limits the slope to 1/2.
        let step_ns = (4 * jitter_ns).max(1);
        if now_ns >= self.next_point.0.saturating_add(step_ns) || now_ns < self.previous_point.0 {
            self.previous_point = (now_ns, self.draw());
            self.next_point = (now_ns + step_ns, self.draw());
        }
        if now_ns >= self.next_point.0 {
            self.previous_point = self.next_point;
            self.next_point = (self.previous_point.0 + step_ns, self.draw());
        }
        let progress = (now_ns - self.previous_point.0) as f64
            / (self.next_point.0 - self.previous_point.0) as f64;
        self.previous_point.1 + (self.next_point.1 - self.previous_point.1) * progress
    }

    fn draw(&mut self) -> f64 {
        self.prng.below(1 << 32) as f64 / (1_u64 << 31) as f64 - 1.0
    }
}

impl Link {
    /// Creates a link whose random choices are determined by the lab's seed and the link's number.
    pub(super) fn new(seed: u64, number: u64) -> Self {
        let mut seeds = Prng::new(seed ^ number.wrapping_mul(0xD6E8_FEB8_6659_FD93));
        Self {
            prng: seeds.fork(),
            in_burst: false,
            busy_until_ns: 0,
            last_in_order_delivery_ns: 0,
            jitter: Jitter {
                prng: seeds.fork(),
                previous_point: (0, 0.0),
                next_point: (0, 0.0),
            },
        }
    }

    /// Empties the link after its faults have changed. [`Self::revise_packet_action`] must then be
    /// called for the packets that were on it, oldest first.
    pub(super) fn reset(&mut self) {
        self.in_burst = false;
        self.busy_until_ns = 0;
        self.last_in_order_delivery_ns = 0;
        (self.jitter.previous_point, self.jitter.next_point) = ((0, 0.0), (0, 0.0));
    }

    /// Decides what happens to a packet of `bytes` bytes that enters the link at `now_ns`.
    pub(super) fn decide_packet_action(
        &mut self,
        faults: &LinkFaults,
        now_ns: u64,
        bytes: usize,
    ) -> PacketAction {
        if faults.cut {
            return PacketAction::Drop;
        }
        if faults.jam {
            return PacketAction::Hold;
        }
        if self.draw_loss(faults) {
            return PacketAction::Drop;
        }

        let flip = self.draw_bool(faults.corrupt).then(|| self.prng.next_u64());
        let duplicate = self.draw_bool(faults.duplicate);
        let is_reordered = self.draw_bool(faults.reorder);

        let size = nanobits(bytes as u64);
        let Some(sent_ns) = self.schedule_transmission(faults, now_ns, size) else {
            // The link's queue is full.
            return PacketAction::Drop;
        };

        PacketAction::Deliver(Delivery {
            at_ns: self.schedule_arrival(faults, now_ns, sent_ns, is_reordered),
            sent_ns,
            is_reordered,
            duplicate,
            flip,
        })
    }

    /// Decides again what happens to a packet of `bytes` bytes that is on the link when its faults
    /// change from `old` to `new`. The packet keeps the progress that it has made, and the random
    /// choices whose probability is unchanged.
    pub(super) fn revise_packet_action(
        &mut self,
        (old, new): (&LinkFaults, &LinkFaults),
        now_ns: u64,
        bytes: usize,
        mut delivery: Delivery,
    ) -> PacketAction {
        if new.cut {
            return PacketAction::Drop;
        }
        if new.jam {
            return PacketAction::Hold;
        }

        // The packet has already survived the old probability.
        if new.loss > old.loss && self.draw_bool((new.loss - old.loss) / (1.0 - old.loss)) {
            return PacketAction::Drop;
        }

        let differs = |old: f64, new: f64| old.total_cmp(&new).is_ne();
        if differs(old.corrupt, new.corrupt) {
            delivery.flip = self.draw_bool(new.corrupt).then(|| self.prng.next_u64());
        }
        if differs(old.duplicate, new.duplicate) {
            delivery.duplicate = self.draw_bool(new.duplicate);
        }
        if differs(old.reorder, new.reorder) {
            delivery.is_reordered = self.draw_bool(new.reorder);
        }

        // The part of the packet that has not left the queue is transmitted at the new rate.
        if delivery.sent_ns > now_ns {
            let unsent = u128::from(delivery.sent_ns - now_ns) * u128::from(old.rate_bps);
            let unsent = unsent.min(nanobits(bytes as u64));
            let Some(sent_ns) = self.schedule_transmission(new, now_ns, unsent) else {
                return PacketAction::Drop;
            };
            delivery.sent_ns = sent_ns;
        }

        delivery.at_ns =
            self.schedule_arrival(new, now_ns, delivery.sent_ns, delivery.is_reordered);
        PacketAction::Deliver(delivery)
    }

    /// Returns the delivery time of a packet that leaves the queue at `sent_ns`.
    fn schedule_arrival(
        &mut self,
        faults: &LinkFaults,
        now_ns: u64,
        sent_ns: u64,
        is_reordered: bool,
    ) -> u64 {
        let at_ns = sent_ns + self.delay_ns(faults, sent_ns);
        if is_reordered {
            let extra_ns = REORDER_DELAY_MIN_NS.max(faults.delay_us.min(DELAY_MAX_US) * 500);
            return now_ns.max(at_ns + extra_ns);
        }
        self.last_in_order_delivery_ns = self.last_in_order_delivery_ns.max(at_ns).max(now_ns);
        self.last_in_order_delivery_ns
    }

    /// Decides whether to drop a packet, using the Gilbert model: a good state without losses and a
    /// bad state that drops everything. The transition probabilities follow from the mean loss rate
    /// and burst length.
    fn draw_loss(&mut self, faults: &LinkFaults) -> bool {
        if faults.loss <= 0.0 {
            return false;
        }
        if faults.burst <= 1.0 || faults.loss >= 1.0 {
            return self.draw_bool(faults.loss);
        }
        let leave = 1.0 / faults.burst;
        let enter = (leave * faults.loss / (1.0 - faults.loss)).min(1.0);
        let changes = self.draw_bool(if self.in_burst { leave } else { enter });
        self.in_burst ^= changes;
        self.in_burst
    }

    /// Returns the time at which the packet's last bit is transmitted, or `None` if the queue is
    /// full.
    fn schedule_transmission(
        &mut self,
        faults: &LinkFaults,
        now_ns: u64,
        size_nanobits: u128,
    ) -> Option<u64> {
        if faults.rate_bps == 0 {
            return Some(now_ns);
        }
        let to_ns =
            |size: u128| u64::try_from(size / u128::from(faults.rate_bps)).unwrap_or(u64::MAX);
        let begin = self.busy_until_ns.max(now_ns);
        let waiting_ns = begin - now_ns;
        if waiting_ns > to_ns(nanobits(faults.queue_bytes)) {
            return None;
        }
        self.busy_until_ns = begin.saturating_add(to_ns(size_nanobits));
        Some(self.busy_until_ns)
    }

    fn delay_ns(&mut self, faults: &LinkFaults, now_ns: u64) -> u64 {
        let delay_ns = faults.delay_us.min(DELAY_MAX_US) * 1000;
        if faults.jitter_us == 0 {
            return delay_ns;
        }
        let jitter_ns = faults.jitter_us.min(DELAY_MAX_US) * 1000;
        let deviation = self.jitter.sample(now_ns, jitter_ns) * jitter_ns as f64;
        delay_ns.saturating_add_signed(deviation as i64)
    }

    /// Returns true with the given probability. Consumes no random number if that is 0.
    fn draw_bool(&mut self, probability: f64) -> bool {
        if probability <= 0.0 {
            return false;
        }
        // An `f64` represents 53 bits exactly.
        let drawn = self.prng.below(1 << 53);
        (drawn as f64) < probability * (1_u64 << 53) as f64
    }
}

/// Converts bytes to the unit in which a size is the product of bits per second and nanoseconds.
fn nanobits(bytes: u64) -> u128 {
    u128::from(bytes) * 8_000_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKETS: u64 = 20_000;

    fn delivery(action: PacketAction) -> Option<Delivery> {
        match action {
            PacketAction::Deliver(arrival) => Some(arrival),
            PacketAction::Drop | PacketAction::Hold => None,
        }
    }

    /// Asserts that `count` is within 4 standard deviations of a binomial mean. That fails for 1
    /// seed in 16,000, and the seeds are fixed.
    fn assert_near(count: u64, trials: u64, probability: f64) {
        let mean = trials as f64 * probability;
        let bound = 4.0 * (mean * (1.0 - probability)).sqrt() + 1.0;
        let count = count as f64;
        assert!(
            (count - mean).abs() < bound,
            "{count} of {trials} at {probability}"
        );
    }

    #[test]
    fn clean_link_delivers_immediately() {
        let mut link = Link::new(1, 2);
        let clean = LinkFaults::default();
        assert!(clean.is_fault_free() && !clean.has_per_packet_faults());
        for now_ns in 0..100 {
            let expected = Delivery {
                at_ns: now_ns,
                sent_ns: now_ns,
                is_reordered: false,
                duplicate: false,
                flip: None,
            };
            assert_eq!(
                link.decide_packet_action(&clean, now_ns, 1500),
                PacketAction::Deliver(expected)
            );
        }
    }

    #[test]
    fn cut_overrides_jam_and_jam_overrides_loss() {
        let mut link = Link::new(1, 2);
        let mut faults = LinkFaults {
            jam: true,
            loss: 1.0,
            ..LinkFaults::default()
        };
        assert_eq!(link.decide_packet_action(&faults, 0, 1), PacketAction::Hold);
        faults.cut = true;
        assert_eq!(link.decide_packet_action(&faults, 0, 1), PacketAction::Drop);
    }

    #[test]
    fn probabilities_and_burst_lengths_match_settings() {
        for burst in [0.0, 1.0, 5.0] {
            let mut link = Link::new(7, 3);
            let faults = LinkFaults {
                loss: 0.1,
                burst,
                ..LinkFaults::default()
            };
            let lost: Vec<bool> = (0..PACKETS)
                .map(|_| link.decide_packet_action(&faults, 0, 100) == PacketAction::Drop)
                .collect();
            let count = lost.iter().filter(|lost| **lost).count() as u64;
            let bursts = lost.windows(2).filter(|pair| !pair[0] && pair[1]).count();
            let mean = count as f64 / bursts as f64;
            if burst <= 1.0 {
                assert_near(count, PACKETS, 0.1);
                assert!((1.0..1.2).contains(&mean), "{mean}");
            } else {
                assert!((1_500..2_500).contains(&count), "{count}");
                assert!((4.0..6.0).contains(&mean), "{mean}");
            }
        }
        let mut link = Link::new(9, 3);
        let faults = LinkFaults {
            duplicate: 0.02,
            corrupt: 0.05,
            ..LinkFaults::default()
        };
        let all: Vec<Delivery> = (0..PACKETS)
            .filter_map(|_| delivery(link.decide_packet_action(&faults, 0, 100)))
            .collect();
        assert_eq!(all.len() as u64, PACKETS);
        assert_near(
            all.iter().filter(|a| a.duplicate).count() as u64,
            PACKETS,
            0.02,
        );
        let flipped = all.iter().filter(|a| a.flip.is_some()).count();
        assert_near(flipped as u64, PACKETS, 0.05);
    }

    #[test]
    fn jitter_preserves_order_and_stays_in_bounds() {
        let mut link = Link::new(5, 1);
        let faults = LinkFaults {
            delay_us: 20_000,
            jitter_us: 5_000,
            ..LinkFaults::default()
        };
        let mut last = 0;
        for packet in 0..1000 {
            let now_ns = packet * 20_000_000;
            let at_ns = delivery(link.decide_packet_action(&faults, now_ns, 100))
                .unwrap()
                .at_ns;
            assert!((15_000_000..=25_000_000).contains(&(at_ns - now_ns)));
            assert!(at_ns >= last);
            last = at_ns;
        }
    }

    #[test]
    fn jitter_preserves_median_delay_at_any_packet_rate() {
        for apart_ns in [1_000, 200_000, 100_000_000] {
            let mut link = Link::new(5, 1);
            let faults = LinkFaults {
                delay_us: 20_000,
                jitter_us: 10_000,
                ..LinkFaults::default()
            };
            let count = 400_000_000_000 / apart_ns.max(2_000_000);
            let apart = |packet: u64| packet * 2_000_000_u64.max(apart_ns) + packet % 2 * apart_ns;
            let mut delays: Vec<u64> = (0..count)
                .map(|packet| {
                    let now_ns = apart(packet);
                    delivery(link.decide_packet_action(&faults, now_ns, 100))
                        .unwrap()
                        .at_ns
                        - now_ns
                })
                .collect();
            delays.sort_unstable();
            let median = delays[delays.len() / 2];
            assert!(
                (19_000_000..21_000_000).contains(&median),
                "{apart_ns}: {median}"
            );
            assert!(delays[0] < 12_000_000 && delays[delays.len() - 1] > 28_000_000);
        }
    }

    #[test]
    fn rejects_loss_rate_too_high_for_burst_length() {
        let link = |loss, burst| LinkFaults {
            loss,
            burst,
            ..LinkFaults::default()
        };
        let why = link(0.8, 2.0).check().unwrap_err();
        assert!(
            why.contains("loss can be at most 67 %; a loss of 80 % needs bursts of at least 4"),
            "{why}"
        );
        for (loss, burst) in [(0.8, 4.0), (0.8, 0.0), (0.8, 1.0), (1.0, 3.0), (0.5, 2.0)] {
            assert_eq!(link(loss, burst).check(), Ok(()), "{loss} {burst}");
        }
    }

    #[test]
    fn reordered_packets_are_delayed() {
        let mut link = Link::new(5, 1);
        let faults = LinkFaults {
            reorder: 0.1,
            ..LinkFaults::default()
        };
        let times: Vec<u64> = (0..PACKETS)
            .map(|now| {
                delivery(link.decide_packet_action(&faults, now, 100))
                    .unwrap()
                    .at_ns
            })
            .collect();
        let late = (0..).zip(&times).filter(|(now, at)| *now < **at).count();
        assert_near(late as u64, PACKETS, 0.1);
    }

    #[test]
    fn rate_limit_spaces_packets_and_drops_on_full_queue() {
        let mut link = Link::new(5, 1);
        let faults = LinkFaults {
            rate_bps: 8_000_000,
            queue_bytes: 10_000,
            ..LinkFaults::default()
        };
        // Each byte takes 1 µs. 11 packets fit: 10 in the queue and 1 in transmission.
        let times: Vec<Option<u64>> = (0..15)
            .map(|_| delivery(link.decide_packet_action(&faults, 0, 1000)).map(|a| a.at_ns))
            .collect();
        for (number, at_ns) in (1..=11).zip(&times) {
            assert_eq!(*at_ns, Some(number * 1_000_000));
        }
        assert!(times[11..].iter().all(Option::is_none));
        let later = delivery(link.decide_packet_action(&faults, 20_000_000, 1000)).unwrap();
        assert_eq!(later.at_ns, 21_000_000);
    }

    #[test]
    fn seed_and_link_number_determine_choices() {
        let faults = LinkFaults {
            loss: 0.3,
            corrupt: 0.2,
            jitter_us: 100,
            delay_us: 200,
            ..LinkFaults::default()
        };
        let run = |seed, number| {
            let mut link = Link::new(seed, number);
            (0..100)
                .map(|_| link.decide_packet_action(&faults, 0, 9))
                .collect::<Vec<_>>()
        };
        assert_eq!(run(1, 1), run(1, 1));
        assert_ne!(run(1, 1), run(1, 2));
        assert_ne!(run(1, 1), run(2, 1));
    }

    /// Changes the faults of a link that has these packets of 1,000 bytes.
    fn change(
        link: &mut Link,
        faults: (&LinkFaults, &LinkFaults),
        now_ns: u64,
        packets: &[Delivery],
    ) -> Vec<Delivery> {
        link.reset();
        let revise = |it: &Delivery| delivery(link.revise_packet_action(faults, now_ns, 1000, *it));
        packets.iter().filter_map(revise).collect()
    }

    fn send(link: &mut Link, faults: &LinkFaults, count: u64) -> Vec<Delivery> {
        let actions = (0..count).map(|_| link.decide_packet_action(faults, 0, 1000));
        actions.filter_map(delivery).collect()
    }

    #[test]
    fn queue_drains_at_the_rate_and_with_the_delay_of_each_moment() {
        for seed in 0..200 {
            let mut prng = Prng::new(seed);
            let mut draw = || LinkFaults {
                // From 1 to 8 bytes per millisecond.
                rate_bps: 8000 << prng.below(4),
                delay_us: prng.below(1 << 30),
                ..LinkFaults::default()
            };
            let (mut link, mut old) = (Link::new(seed, 1), draw());
            let mut packets = send(&mut link, &old, 20);
            let (mut now_ns, mut sent_bytes) = (0, 0);
            for _ in 0..20 {
                let new = draw();
                now_ns += 30_000_000;
                sent_bytes += 30 * old.rate_bps / 8000;
                packets = change(&mut link, (&old, &new), now_ns, &packets);
                assert_eq!(packets.len(), 20);
                for (number, packet) in (1..).zip(&packets) {
                    if number * 1000 > sent_bytes {
                        let wait_ns = (number * 1000 - sent_bytes) * 8_000_000_000 / new.rate_bps;
                        assert_eq!(packet.sent_ns, now_ns + wait_ns, "seed {seed}");
                    }
                    let at_ns = now_ns.max(packet.sent_ns + new.delay_us * 1000);
                    assert_eq!(packet.at_ns, at_ns, "seed {seed}");
                }
                old = new;
            }
            let healed = change(&mut link, (&old, &LinkFaults::default()), now_ns, &packets);
            assert!(healed.iter().all(|packet| packet.at_ns == now_ns));
        }
    }

    #[test]
    fn changed_probabilities_and_queue_size_apply_to_packets_on_the_link() {
        let slow = LinkFaults {
            rate_bps: 8000,
            queue_bytes: 1 << 30,
            ..LinkFaults::default()
        };
        let with = |probability| LinkFaults {
            loss: probability,
            corrupt: probability,
            duplicate: probability,
            reorder: probability,
            ..slow
        };
        let mut link = Link::new(3, 1);
        let packets = send(&mut link, &with(0.2), PACKETS);
        let packets = change(&mut link, (&with(0.2), &with(0.6)), 1, &packets);
        assert_near(packets.len() as u64, PACKETS, 0.4);
        let duplicates = packets.iter().filter(|it| it.duplicate).count();
        assert_near(duplicates as u64, packets.len() as u64, 0.6);
        let healed = change(&mut link, (&with(0.6), &slow), 2, &packets);
        assert_eq!(healed.len(), packets.len());
        let is_affected = |it: &Delivery| it.duplicate || it.is_reordered || it.flip.is_some();
        assert!(!healed.iter().any(is_affected));
        let short = LinkFaults {
            queue_bytes: 2500,
            ..slow
        };
        assert_eq!(change(&mut link, (&slow, &short), 3, &healed).len(), 3);
    }
}
