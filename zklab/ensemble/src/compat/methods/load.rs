//! Old method and constant names of the types in `load`.

use super::*;

#[doc(hidden)]
impl ClientKind {
    forward!(word => as_str(self) -> &'static str);
    forward!(words => names() -> [&'static str; 3]);
    forward!(foreign => third_party_count(self, clients: u32) -> u32);
}

#[doc(hidden)]
impl ContinuousWriters {
    forward!(async warm => wait_for_first_acks(&self, deadline: Instant) -> bool);
    forward!(async one_more => wait_for_next_ack(&self, deadline: Instant));
    forward!(felt => impact(&self, victim: NodeId) -> ClientImpact);
    forward!(async all_above => wait_for_all_acks_after_epoch(
        &self, epoch: i64, deadline: Instant
    ) -> bool);
    forward!(tally => stats(&self) -> WriterStats);
    forward!(async spread => move_clients_to_home_nodes(&self, deadline: Instant));
    forward!(async first_ack_above => first_ack_after_epoch(
        &self, epoch: i64, deadline: Instant
    ) -> Option<crate::load::writers::AckedWrite>);
    forward!(longest_pause_us => longest_write_gap_us(&self) -> u64);
}

#[doc(hidden)]
impl OpMix {
    forward!(words => op_names() -> [&'static str; 11]);
}
