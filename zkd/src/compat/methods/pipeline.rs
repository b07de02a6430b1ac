//! Old method and constant names of the types in `pipeline`.

use super::*;

#[doc(hidden)]
impl Prep {
    pub fn is_unfinished(&self, applied: &[TxnHeader]) -> bool {
        self.has_unfinished(applied)
    }
    pub fn can_read(op: OpCode, record: &[u8]) -> bool {
        Self::can_decode(op, record)
    }
    pub fn applied(&mut self, header: &TxnHeader, sessions: &mut SessionTracker) {
        self.on_applied(header, sessions)
    }
    pub fn begin(&mut self, tree: &DataTree, sessions: &mut SessionTracker, now: Instant) {
        self.init_session_tracker(tree, sessions, now)
    }
    pub fn set_full(&mut self, is_full: bool) {
        self.set_over_memory_limit(is_full)
    }
    pub fn reset(&mut self) {
        self.clear_outstanding_changes()
    }
}

#[doc(hidden)]
impl ServerCnxn {
    // After `ReadInterest::Large`, the next `on_bytes` serves the read without a grant.
    pub fn grant_slice(&self) {}
    pub fn take_turn(&self) {}
    pub fn prove(&self, proof: Result<GssOutcome, String>) {
        self.set_gss_outcome(proof)
    }
    pub fn on_sign_of_life(&self, server: &ZkServer, now: Instant) {
        self.touch_session(server, now)
    }
    pub fn note_driven(&self, server: &ZkServer, bytes: usize) {
        self.set_buffered_bytes(server, bytes)
    }
    pub fn give_up(&self, bytes: usize, ms: u64) {
        self.abort_stalled(bytes, ms)
    }
    pub fn drops_waiting(&self, server: &ZkServer) -> bool {
        self.has_throttled_to_drop_on_eof(server)
    }
    pub fn is_given_up(&self) -> bool {
        self.is_aborted()
    }
    pub fn take_fault(&self) -> Option<CloseReason> {
        self.take_close_reason()
    }
    pub fn established(&self) -> Instant {
        self.accepted_at()
    }
    pub fn take_token(&self) -> Option<Vec<u8>> {
        self.take_unverified_gss_token()
    }
    pub fn on_waiting_bytes(
        &self,
        server: &ZkServer,
        input: &[u8],
        scanned: &mut usize,
        now: Instant,
    ) {
        self.touch_if_request_waiting(server, input, scanned, now)
    }
}

#[doc(hidden)]
impl ZkServer {
    pub fn show_members(&self, text: String, version: i64, wall_ms: i64) {
        self.set_config_node(text, version, wall_ms)
    }
    pub fn is_settled(&self) -> bool {
        self.is_tree_committed()
    }
    pub fn is_worth_keeping(&self) -> bool {
        self.can_snapshot()
    }
    pub fn sweep(&self, now: Instant) {
        self.close_timed_out(now)
    }
    // A costly read yields whether or not other connections wait.
    pub fn adjust_time_slice_users(&self, _begins: bool) {}
    pub fn change_turns(&self, _begins: bool) {}
    pub fn pause_serving(&self, state: ServerState) {
        self.stop_accepting_sessions(state)
    }
    pub fn close_overdue(&self, now: Instant) -> Option<Instant> {
        self.close_past_failover_deadline(now)
    }
    pub fn close_waiting(&self, reason: &'static str) {
        self.close_held_connections(reason)
    }
    pub fn set_full(&self, is_full: bool) {
        self.set_over_memory_limit(is_full)
    }
    pub fn is_full(&self) -> bool {
        self.is_over_memory_limit()
    }
    pub fn accept_tree(&self) {
        self.clear_digest_mismatch()
    }
    pub fn start_leading_only(&self) {
        self.start_leading_without_clients()
    }
    pub fn open(
        &self,
        conn: crate::ids::ConnId,
        peer: std::net::IpAddr,
        waker: std::sync::Arc<dyn crate::pipeline::Waker>,
        now: Instant,
    ) -> Result<std::sync::Arc<ServerCnxn>, crate::pipeline::ConnectError> {
        self.register_connection(conn, peer, waker, now)
    }
    pub fn close(&self, conn: crate::ids::ConnId) {
        self.unregister_connection(conn)
    }
    pub fn limit_memory(&self, bytes: usize) {
        self.set_client_memory_max(bytes)
    }
    pub fn remove_more_watches(&self) -> bool {
        self.remove_stale_watch_batch()
    }
    pub fn connections(&self) -> Vec<crate::pipeline::ConnectionStats> {
        self.connection_stats()
    }
}

#[doc(hidden)]
impl crate::pipeline::Request {
    pub fn expire(session: SessionId) -> Self {
        Self::expire_session_request(session)
    }
    pub fn reap(path: &str) -> Self {
        Self::reap_znode_request(path)
    }
}
