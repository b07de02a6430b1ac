//! Old method and constant names of the types in `observe`.

use super::*;

#[doc(hidden)]
impl ElectionEventInferrer {
    forward!(on_sighting => on_observation(
        &mut self, seen: &Observation, pid: Option<u32>
    ) -> Vec<InferredEvent>);
    forward!(note => message_details(
        &self, seen: &Observation, fate: DeliveryStatus
    ) -> Option<WireMessageDetails>);
    forward!(is_of_election => is_election_message(seen: &Observation) -> bool);
}

#[doc(hidden)]
impl TxnTrace {
    forward!(see => record(&mut self, seen: &Observation, fate: DeliveryStatus));
    forward!(scope => coverage(&self, start_us: u64) -> TraceCoverage);
    forward!(about => messages_for(
        &self, zxids: &[HexZxid], nodes: &[NodeId], start_us: u64
    ) -> Vec<TxnMessage>);
    forward!(until => progress_at(
        &self, place: usize, node: NodeId, until_us: u64, start_us: u64
    ) -> ServerProgress);
}

#[doc(hidden)]
impl crate::observe::stall::StallMeter {
    forward!(max_us => longest_stall_us(&self, from_us: u64, to_us: u64) -> u64);
    forward!(longest => longest_stall(&self, from_us: u64, to_us: u64) -> Option<(u64, u64)>);
}
