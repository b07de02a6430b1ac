//! Old method and constant names of the types in `election`.

use super::*;

#[doc(hidden)]
impl Election {
    forward!(look => look_for_leader(
        &mut self, now: Instant, last_zxid: Zxid, current_epoch: Epoch
    ));
    forward!(look_in_doubt => look_as_diverged(
        &mut self, now: Instant, last_zxid: Zxid, current_epoch: Epoch
    ));
    forward!(settle => enter_role(&mut self, state: ServerState));
    forward!(leader_is_gone => is_elected_leader_gone(&self) -> bool);
    forward!(quorum_is_gone => cannot_gather_quorum(&self, joined: &BTreeSet<ServerId>) -> bool);
    forward!(grant => set_oracle_grant(&mut self, view: &View, is_granted: bool));
    forward!(expect => set_next_view(&mut self, next: Option<&View>));
    forward!(appoint => enter_role_without_election(
        &mut self, now: Instant, leader: ServerId
    ) -> ServerState);
    forward!(stay_out => refuse_established_leader(&mut self));
    forward!(is_winning => is_about_to_be_elected(&self) -> bool);
}
