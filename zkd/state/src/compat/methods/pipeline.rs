//! Old method and constant names of the types in `pipeline`.

use super::*;

#[doc(hidden)]
impl Prep {
    forward!(is_unfinished => has_unfinished(&self, applied: &[TxnHeader]) -> bool);
    forward!(can_read => can_decode(op: OpCode, record: &[u8]) -> bool);
    forward!(applied => on_applied(&mut self, header: &TxnHeader, sessions: &mut SessionTracker));
    forward!(begin => init_session_tracker(
        &mut self, tree: &DataTree, sessions: &mut SessionTracker, now: Instant
    ));
    forward!(set_full => set_over_memory_limit(&mut self, is_full: bool));
    forward!(reset => clear_outstanding_changes(&mut self));
}

#[doc(hidden)]
impl ServerCnxn {
    // After `ReadInterest::Large`, the next `on_bytes` serves the read without a grant.
    pub fn grant_slice(&self) {}
    pub fn take_turn(&self) {}
    forward!(prove => set_gss_outcome(&self, proof: Result<GssOutcome, String>));
    forward!(on_sign_of_life => touch_session(&self, server: &ZkServer, now: Instant));
    forward!(note_driven => set_buffered_bytes(&self, server: &ZkServer, bytes: usize));
    forward!(give_up => abort_stalled(&self, bytes: usize, ms: u64));
    forward!(drops_waiting => has_throttled_to_drop_on_eof(&self, server: &ZkServer) -> bool);
    forward!(is_given_up => is_aborted(&self) -> bool);
    forward!(take_fault => take_close_reason(&self) -> Option<CloseReason>);
    forward!(established => accepted_at(&self) -> Instant);
    forward!(take_token => take_unverified_gss_token(&self) -> Option<Vec<u8>>);
    forward!(on_waiting_bytes => touch_if_request_waiting(
        &self, server: &ZkServer, input: &[u8], scanned: &mut usize, now: Instant
    ));
}

#[doc(hidden)]
impl ZkServer {
    forward!(show_members => set_config_node(&self, text: String, version: i64, wall_ms: i64));
    forward!(is_settled => is_tree_committed(&self) -> bool);
    forward!(is_worth_keeping => can_snapshot(&self) -> bool);
    forward!(sweep => close_timed_out(&self, now: Instant));
    // A costly read yields whether or not other connections wait.
    pub fn adjust_time_slice_users(&self, _begins: bool) {}
    pub fn change_turns(&self, _begins: bool) {}
    forward!(pause_serving => stop_accepting_sessions(&self, state: ServerState));
    forward!(close_overdue => close_past_failover_deadline(&self, now: Instant) -> Option<Instant>);
    forward!(close_waiting => close_held_connections(&self, reason: &'static str));
    forward!(set_full => set_over_memory_limit(&self, is_full: bool));
    forward!(is_full => is_over_memory_limit(&self) -> bool);
    forward!(accept_tree => clear_digest_mismatch(&self));
    forward!(start_leading_only => start_leading_without_clients(&self));
    pub fn open(
        &self,
        conn: crate::ids::ConnId,
        peer: std::net::IpAddr,
        waker: std::sync::Arc<dyn crate::pipeline::Waker>,
        now: Instant,
    ) -> Result<std::sync::Arc<ServerCnxn>, crate::pipeline::ConnectError> {
        self.register_connection(conn, peer, waker, now)
    }
    forward!(close => unregister_connection(&self, conn: crate::ids::ConnId));
    forward!(limit_memory => set_client_memory_max(&self, bytes: usize));
    forward!(remove_more_watches => remove_stale_watch_batch(&self) -> bool);
    forward!(connections => connection_stats(&self) -> Vec<crate::pipeline::ConnectionStats>);
}

#[doc(hidden)]
impl crate::pipeline::Request {
    forward!(expire => expire_session_request(session: SessionId) -> Self);
    forward!(reap => reap_znode_request(path: &str) -> Self);
}
