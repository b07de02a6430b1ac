//! Measures how long each follower takes to acknowledge a transaction (`ack_latency`), to identify
//! a slow follower.
//!
//! To keep the write path cheap, at most one transaction per 10 ms is sampled. A follower gets a
//! new sample only after it has acknowledged the previous one.

use std::sync::Arc;

use zkd_proto::ids::{LinkId, Zxid};

use super::{Histogram, Metrics};

/// Minimum time between two sampled transactions.
const SAMPLE_INTERVAL_US: u64 = 10_000;

/// Samples the ACK latency of a leader's followers.
#[derive(Debug, Default)]
pub struct AckLatencySampler {
    followers: Vec<Follower>,
    /// Number of followers that have not yet acknowledged their sampled transaction.
    followers_awaiting_ack: usize,
    /// Earliest time at which the next transaction is sampled.
    next_sample_us: u64,
}

#[derive(Debug)]
struct Follower {
    link: LinkId,
    latency: Arc<Histogram>,
    /// The sampled zxid that awaits this follower's ACK, and the time of its proposal.
    unacked_sample: Option<(Zxid, u64)>,
}

impl AckLatencySampler {
    /// Starts tracking the follower `sid` on `link`.
    pub fn add_follower(&mut self, link: LinkId, sid: i64, metrics: &Metrics) {
        self.remove_follower(link);
        self.followers.push(Follower {
            link,
            latency: metrics.ack_latency(sid),
            unacked_sample: None,
        });
    }

    /// Stops tracking the learner on `link`.
    pub fn remove_follower(&mut self, link: LinkId) {
        self.followers.retain(|follower| follower.link != link);
        let pending = self
            .followers
            .iter()
            .filter(|one| one.unacked_sample.is_some());
        self.followers_awaiting_ack = pending.count();
    }

    /// Records a proposal, and samples it if the sampling interval has passed.
    #[inline]
    pub fn record_proposal(&mut self, zxid: Zxid, now_us: u64) {
        if now_us >= self.next_sample_us {
            self.next_sample_us = now_us + SAMPLE_INTERVAL_US;
            for follower in &mut self.followers {
                follower.unacked_sample.get_or_insert((zxid, now_us));
            }
            self.followers_awaiting_ack = self.followers.len();
        }
    }

    /// Records a learner's ACK, which covers all transactions up to `zxid`.
    #[inline]
    pub fn record_ack(&mut self, link: LinkId, zxid: Zxid, now_us: impl FnOnce() -> u64) {
        if self.followers_awaiting_ack == 0 {
            return;
        }
        let mut followers = self.followers.iter_mut();
        let follower = followers.find(|follower| follower.link == link);
        if let Some(follower) = follower
            && let Some((_, since_us)) =
                follower.unacked_sample.take_if(|(timed, _)| *timed <= zxid)
        {
            self.followers_awaiting_ack -= 1;
            let took_us = now_us().saturating_sub(since_us);
            follower.latency.record_us(took_us);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_each_follower_separately() {
        let metrics = Metrics::default();
        let mut meter = AckLatencySampler::default();
        let (quick, slow) = (LinkId(1), LinkId(2));
        meter.add_follower(quick, 1, &metrics);
        meter.add_follower(slow, 2, &metrics);
        for at_ms in 1..=100_u64 {
            let zxid = Zxid(at_ms.cast_signed());
            meter.record_proposal(zxid, at_ms * 1000);
            meter.record_ack(quick, zxid, || at_ms * 1000 + 300);
            meter.record_ack(slow, Zxid(zxid.0 - 40), || at_ms * 1000);
        }
        let latency = |sid| metrics.ack_latency(sid).summary_ms();
        assert_eq!((latency(1).cnt, latency(1).max), (10, 0));
        assert_eq!((latency(2).cnt, latency(2).min), (2, 40));
        meter.remove_follower(slow);
        meter.record_ack(slow, Zxid(500), || 0);
        assert_eq!(latency(2).cnt, 2);
    }
}
