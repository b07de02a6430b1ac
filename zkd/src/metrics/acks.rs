//! Measures how long each follower takes to acknowledge a transaction (`ack_latency`), to identify
//! a slow follower.
//!
//! To keep the write path cheap, at most one transaction per 10 ms is sampled. A follower gets a
//! new sample only after it has acknowledged the previous one.

use std::sync::Arc;

use crate::ids::{LinkId, Zxid};

use super::{Histogram, Metrics};

/// Minimum time between two sampled transactions.
const PAUSE_US: u64 = 10_000;

/// Samples the ACK latency of a leader's followers.
#[derive(Debug, Default)]
pub struct AckMeter {
    followers: Vec<Follower>,
    /// Number of followers that have not yet acknowledged their sampled transaction.
    open: usize,
    /// Earliest time at which the next transaction is sampled.
    next_us: u64,
}

#[derive(Debug)]
struct Follower {
    link: LinkId,
    latency: Arc<Histogram>,
    /// The sampled zxid that awaits this follower's ACK, and the time of its proposal.
    timed: Option<(Zxid, u64)>,
}

impl AckMeter {
    /// Starts tracking the follower `sid` on `link`.
    pub fn see_follower(&mut self, link: LinkId, sid: i64, metrics: &Metrics) {
        self.see_closed(link);
        self.followers.push(Follower {
            link,
            latency: metrics.ack_latency(sid),
            timed: None,
        });
    }

    /// Stops tracking the learner on `link`.
    pub fn see_closed(&mut self, link: LinkId) {
        self.followers.retain(|follower| follower.link != link);
        let open = self.followers.iter().filter(|one| one.timed.is_some());
        self.open = open.count();
    }

    /// Records a proposal, and samples it if the sampling interval has passed.
    #[inline]
    pub fn see_proposal(&mut self, zxid: Zxid, now_us: u64) {
        if now_us >= self.next_us {
            self.next_us = now_us + PAUSE_US;
            for follower in &mut self.followers {
                follower.timed.get_or_insert((zxid, now_us));
            }
            self.open = self.followers.len();
        }
    }

    /// Records a learner's ACK, which covers all transactions up to `zxid`.
    #[inline]
    pub fn see_ack(&mut self, link: LinkId, zxid: Zxid, now_us: impl FnOnce() -> u64) {
        if self.open == 0 {
            return;
        }
        let mut followers = self.followers.iter_mut();
        let follower = followers.find(|follower| follower.link == link);
        if let Some(follower) = follower
            && let Some((_, since_us)) = follower.timed.take_if(|(timed, _)| *timed <= zxid)
        {
            self.open -= 1;
            let took_us = now_us().saturating_sub(since_us);
            follower.latency.record_us(took_us);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_follower_is_timed_by_itself() {
        let metrics = Metrics::default();
        let mut meter = AckMeter::default();
        let (quick, slow) = (LinkId(1), LinkId(2));
        meter.see_follower(quick, 1, &metrics);
        meter.see_follower(slow, 2, &metrics);
        for at_ms in 1..=100_u64 {
            let zxid = Zxid(at_ms.cast_signed());
            meter.see_proposal(zxid, at_ms * 1000);
            meter.see_ack(quick, zxid, || at_ms * 1000 + 300);
            meter.see_ack(slow, Zxid(zxid.0 - 40), || at_ms * 1000);
        }
        let latency = |sid| metrics.ack_latency(sid).summary_ms();
        assert_eq!((latency(1).cnt, latency(1).max), (10, 0));
        assert_eq!((latency(2).cnt, latency(2).min), (2, 40));
        meter.see_closed(slow);
        meter.see_ack(slow, Zxid(500), || 0);
        assert_eq!(latency(2).cnt, 2);
    }
}
