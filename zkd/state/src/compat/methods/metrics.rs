//! Old method and constant names of the types in `metrics`.

use super::*;

#[doc(hidden)]
impl AckLatencySampler {
    forward!(see_follower => add_follower(&mut self, link: LinkId, sid: i64, metrics: &Metrics));
    forward!(see_closed => remove_follower(&mut self, link: LinkId));
    forward!(see_proposal => record_proposal(&mut self, zxid: Zxid, now_us: u64));
    pub fn see_ack(&mut self, link: LinkId, zxid: Zxid, now_us: impl FnOnce() -> u64) {
        self.record_ack(link, zxid, now_us)
    }
}

#[doc(hidden)]
impl EventMeter {
    forward!(see => record(&mut self, event: &PeerEvent, t_us: u64, metrics: &Metrics));
}

#[doc(hidden)]
impl Operations {
    forward!(see => record(&self, op: OpCode));
}

#[doc(hidden)]
impl crate::metrics::Histogram {
    forward!(record_us_times => record_us_repeated(&self, us: u64, count: u64));
}

#[doc(hidden)]
impl crate::metrics::Summary {
    forward!(record_times => record_repeated(&self, value: u64, count: u64));
}
