//! Old method and constant names of the types in `peer`.

use super::*;

#[doc(hidden)]
impl QuorumPeer {
    forward!(takes_learners => accepts_learners(&self) -> bool);
    forward!(takes_observers => accepts_observers(&self) -> bool);
    forward!(master => observer_master_id(&self) -> Option<ServerId>);
    forward!(leading => zab_leader(&self) -> Option<&Leader>);
}

#[doc(hidden)]
impl StartServing {
    forward!(carry_out => execute(self, server: &ZkServer, leader_serves: bool));
}

#[doc(hidden)]
impl crate::peer::PeerConfig {
    forward!(delay_max_ms => connect_delay_max_ms(
        &self, kind: crate::zab::learner::LearnerKind
    ) -> u64);
}
