//! Old method and constant names of the types in `zab`.

use super::*;

#[doc(hidden)]
impl Leader {
    forward!(take_asked => take_messages(&mut self) -> Vec<LearnerMessage>);
    forward!(answer_revalidation => send_revalidation(&mut self, to: &Revalidation, valid: bool));
    forward!(ending => step_down_reason(&self) -> Option<StepDownReason>);
    forward!(on_unnumbered => on_zxids_exhausted(&mut self));
    forward!(hand_over => start_transfer(&mut self, now: Instant) -> bool);
    forward!(sync => queue_sync_request(&mut self, from: crate::zab::leader::SyncRequestOrigin));
    forward!(is_synced => has_synced_quorum(&self, rule: &crate::quorum::QuorumVerifier) -> bool);
}

#[doc(hidden)]
impl Learner {
    forward!(answer_ping => send_ping_reply(&mut self, touched: &[(SessionId, i32)]));
    forward!(wants_snapshot_in => epoch_requiring_snap(&self) -> Option<Epoch>);
    forward!(take_only_a_snapshot => accept_only_snap(&mut self));
    forward!(comes_back => should_reconnect(&self) -> bool);
    forward!(has_own_history => has_standalone_history(&self) -> bool);
    forward!(leave_stranger => reject_unrelated_leader(&mut self));
    forward!(is_stranger => has_standalone_conflict(&self) -> bool);
    forward!(took_snapshot => received_snapshot(&self) -> bool);
    forward!(ask_for_snapshot => force_snap_in_epoch(&mut self, epoch: Epoch));
    forward!(leader_config => newleader_config_text(&self) -> Option<bytes::Bytes>);
    forward!(awaits_leader => awaits_leader_info(&self) -> bool);
}

#[doc(hidden)]
impl ObserverMaster {
    forward!(on_heard => on_activity(&mut self, now: Instant, id: LinkId));
    forward!(tell => send_to(&mut self, id: LinkId, packet: QuorumPacket));
    forward!(ping => expire_and_ping_observers(&mut self, follower: &Learner));
}

#[doc(hidden)]
impl crate::zab::committed_log::CommittedLog {
    forward!(keep_from => retain_from(&mut self, zxid: Option<Zxid>));
    forward!(min => oldest_zxid(&self) -> Option<Zxid>);
    forward!(max => newest_zxid(&self) -> Option<Zxid>);
}
