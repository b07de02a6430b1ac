//! Old names of released public methods and constants. Each forwards to the current name.

#[cfg(any(test, feature = "sim"))]
#[doc(hidden)]
impl crate::sim::FaultyDisk {
    pub fn turn_bits(&self, prng: &mut crate::prng::Prng) -> Option<String> {
        self.flip_bits(prng)
    }
    pub fn doom(&self) {
        self.lose_power_in_fsync()
    }
    pub fn is_doomed(&self) -> bool {
        self.is_losing_power()
    }
}

#[cfg(any(test, feature = "sim"))]
#[doc(hidden)]
impl crate::sim::ScriptedEnsemble {
    pub fn say(&mut self, line: &str) {
        self.annotate(line)
    }
    pub fn has(&self, id: i64, path: &str) -> bool {
        self.has_znode(id, path)
    }
}

#[doc(hidden)]
impl crate::auth::sasl::Exchange {
    pub fn prove(&mut self, proof: Result<crate::auth::sasl::kerberos::GssOutcome, String>) {
        self.set_outcome(proof)
    }
    pub fn proved(
        &mut self,
        config: &crate::auth::sasl::SaslConfig,
    ) -> Option<Result<crate::auth::sasl::SaslStep, crate::auth::sasl::SaslError>> {
        self.take_outcome(config)
    }
}

#[doc(hidden)]
impl crate::auth::sasl::digest_md5::Challenge {
    pub fn read(
        &self,
        token: &[u8],
    ) -> Result<crate::auth::sasl::digest_md5::DigestResponse, crate::auth::sasl::SaslError> {
        self.parse_response(token)
    }
}

#[doc(hidden)]
impl crate::client::Client {
    pub fn log_in_as(&mut self, login: crate::client::Login) {
        self.set_sasl_login(login)
    }
    pub fn ticket(&self) -> &crate::client::SessionState {
        self.session()
    }
    pub fn next_arrival(&mut self) -> Option<crate::client::ClientEvent> {
        self.next_event()
    }
    pub fn ask(
        &mut self,
        op: crate::record::opcode::OpCode,
        watch: Option<(crate::watch::WatchMode, String)>,
        body: impl FnOnce(&mut crate::jute::Writer<'_>),
    ) -> crate::ids::Xid {
        self.send_request(op, watch, body)
    }
}

#[doc(hidden)]
impl crate::client::SessionState {
    pub fn hello(&self, timeout_ms: i32) -> Vec<u8> {
        self.connect_frame(timeout_ms)
    }
}

#[doc(hidden)]
impl crate::config::AuthSettings {
    pub fn auditor(&self) -> Option<String> {
        self.audit_user()
    }
    pub fn obstacle(&self, section: &str, role: crate::config::JaasRole) -> Option<String> {
        self.section_problem(section, role)
    }
}

#[doc(hidden)]
impl crate::config::AuthToLocalRules {
    pub fn name(
        &self,
        (name, host, realm): (&str, Option<&str>, &str),
        default_realm: &str,
    ) -> Option<String> {
        self.short_name((name, host, realm), default_realm)
    }
}

#[doc(hidden)]
impl crate::config::Config {
    pub fn quorum_auth_obstacle(&self) -> Option<String> {
        self.quorum_auth_problem()
    }
}

#[doc(hidden)]
impl crate::config::ContainerImage {
    pub fn of(
        variables: crate::config::Variables<'_>,
    ) -> Result<Option<Self>, crate::config::ConfigError> {
        Self::from_env(variables)
    }
}

#[doc(hidden)]
impl crate::config::Scheme {
    pub fn of(name: &str) -> Option<Self> {
        Self::from_name(name)
    }
}

#[doc(hidden)]
impl crate::config::SourceLocation {
    pub fn whole(name: &str) -> Self {
        Self::without_line(name)
    }
}

#[doc(hidden)]
impl crate::election::Election {
    pub fn look(
        &mut self,
        now: crate::time::Instant,
        last_zxid: crate::ids::Zxid,
        current_epoch: crate::ids::Epoch,
    ) {
        self.look_for_leader(now, last_zxid, current_epoch)
    }
    pub fn look_in_doubt(
        &mut self,
        now: crate::time::Instant,
        last_zxid: crate::ids::Zxid,
        current_epoch: crate::ids::Epoch,
    ) {
        self.look_as_diverged(now, last_zxid, current_epoch)
    }
    pub fn settle(&mut self, state: crate::event::ServerState) {
        self.enter_role(state)
    }
    pub fn leader_is_gone(&self) -> bool {
        self.is_leader_lost()
    }
    pub fn quorum_is_gone(
        &self,
        joined: &std::collections::BTreeSet<crate::ids::ServerId>,
    ) -> bool {
        self.is_quorum_lost(joined)
    }
    pub fn grant(&mut self, view: &crate::quorum::View, is_granted: bool) {
        self.set_oracle_grant(view, is_granted)
    }
    pub fn expect(&mut self, next: Option<&crate::quorum::View>) {
        self.set_next_view(next)
    }
}

#[doc(hidden)]
impl crate::metrics::AckMeter {
    pub fn see_follower(
        &mut self,
        link: crate::ids::LinkId,
        sid: i64,
        metrics: &crate::metrics::Metrics,
    ) {
        self.add_follower(link, sid, metrics)
    }
    pub fn see_closed(&mut self, link: crate::ids::LinkId) {
        self.remove_follower(link)
    }
    pub fn see_proposal(&mut self, zxid: crate::ids::Zxid, now_us: u64) {
        self.record_proposal(zxid, now_us)
    }
    pub fn see_ack(
        &mut self,
        link: crate::ids::LinkId,
        zxid: crate::ids::Zxid,
        now_us: impl FnOnce() -> u64,
    ) {
        self.record_ack(link, zxid, now_us)
    }
}

#[doc(hidden)]
impl crate::metrics::EventMeter {
    pub fn see(
        &mut self,
        event: &crate::event::PeerEvent,
        t_us: u64,
        metrics: &crate::metrics::Metrics,
    ) {
        self.record(event, t_us, metrics)
    }
}

#[doc(hidden)]
impl crate::metrics::Operations {
    pub fn see(&self, op: crate::record::opcode::OpCode) {
        self.record(op)
    }
}

#[doc(hidden)]
impl crate::peer::QuorumPeer {
    pub fn takes_learners(&self) -> bool {
        self.accepts_learners()
    }
    pub fn takes_observers(&self) -> bool {
        self.accepts_observers()
    }
}

#[doc(hidden)]
impl crate::peer::StartServing {
    pub fn carry_out(self, server: &crate::pipeline::ZkServer, leader_serves: bool) {
        self.execute(server, leader_serves)
    }
}

#[doc(hidden)]
impl crate::pipeline::Prep {
    pub fn is_unfinished(&self, applied: &[crate::record::txn::TxnHeader]) -> bool {
        self.has_unfinished(applied)
    }
    pub fn can_read(op: crate::record::opcode::OpCode, record: &[u8]) -> bool {
        Self::can_decode(op, record)
    }
    pub fn applied(
        &mut self,
        header: &crate::record::txn::TxnHeader,
        sessions: &mut crate::session::SessionTracker,
    ) {
        self.on_applied(header, sessions)
    }
}

#[doc(hidden)]
impl crate::pipeline::ServerCnxn {
    pub fn take_turn(&self) {
        self.grant_slice()
    }
    pub fn prove(&self, proof: Result<crate::auth::sasl::kerberos::GssOutcome, String>) {
        self.set_gss_outcome(proof)
    }
    pub fn on_sign_of_life(&self, server: &crate::pipeline::ZkServer, now: crate::time::Instant) {
        self.touch_session(server, now)
    }
    pub fn note_driven(&self, server: &crate::pipeline::ZkServer, bytes: usize) {
        self.set_buffered_bytes(server, bytes)
    }
    pub fn give_up(&self, bytes: usize, ms: u64) {
        self.abort_stalled(bytes, ms)
    }
    pub fn drops_waiting(&self, server: &crate::pipeline::ZkServer) -> bool {
        self.should_drop_throttled(server)
    }
    pub fn is_given_up(&self) -> bool {
        self.is_aborted()
    }
    pub fn take_fault(&self) -> Option<crate::pipeline::CloseReason> {
        self.take_close_reason()
    }
}

#[doc(hidden)]
impl crate::pipeline::ZkServer {
    pub fn show_members(&self, text: String, version: i64, wall_ms: i64) {
        self.set_config_node(text, version, wall_ms)
    }
    pub fn is_settled(&self) -> bool {
        self.is_tree_committed()
    }
    pub fn is_worth_keeping(&self) -> bool {
        self.can_snapshot()
    }
    pub fn sweep(&self, now: crate::time::Instant) {
        self.close_timed_out(now)
    }
    pub fn change_turns(&self, begins: bool) {
        self.set_slice_demand(begins)
    }
}

#[doc(hidden)]
impl crate::runtime::LocalTlsClient {
    pub fn of(settings: &crate::config::TlsSettings) -> Result<Self, String> {
        Self::from_settings(settings)
    }
    pub fn enter(
        &self,
        stream: std::net::TcpStream,
    ) -> std::io::Result<impl std::io::Read + std::io::Write + use<>> {
        self.connect(stream)
    }
}

#[doc(hidden)]
impl crate::runtime::TlsClient {
    pub fn of(
        settings: &crate::config::TlsSettings,
        key: Option<&std::path::Path>,
    ) -> Result<Self, String> {
        Self::from_settings(settings, key)
    }
    pub fn enter(
        &self,
        socket: std::net::TcpStream,
        host: &str,
    ) -> std::io::Result<crate::runtime::SecureStream> {
        self.connect(socket, host)
    }
}

#[doc(hidden)]
impl crate::status::PrometheusExporter {
    pub fn answer(
        &mut self,
        status: &crate::status::Status,
        metrics: &crate::metrics::Metrics,
        process: Option<&crate::status::ProcessStatus>,
        now_ms: u64,
    ) -> String {
        self.render(status, metrics, process, now_ms)
    }
}

#[doc(hidden)]
impl crate::status::StatusQuery {
    pub fn of(word: crate::config::FourLetterWord) -> Self {
        Self::for_word(word)
    }
}

#[doc(hidden)]
impl crate::tree::NodeDecoder {
    pub fn unpack(
        &mut self,
        input: &[u8],
        out: &mut crate::tree::DecodedNodes,
    ) -> Result<crate::tree::LoadProgress, crate::jute::DecodeError> {
        self.decode(input, out)
    }
}

#[doc(hidden)]
impl crate::tree::SnapshotCursor {
    pub fn is_of(&self, tree: &crate::tree::DataTree) -> bool {
        self.belongs_to(tree)
    }
}

#[doc(hidden)]
impl crate::tree::SnapshotLoader {
    pub fn into_part(self) -> Option<crate::tree::DataTree> {
        self.into_partial_tree()
    }
}

#[doc(hidden)]
impl crate::zab::leader::Leader {
    pub fn take_asked(&mut self) -> Vec<crate::zab::LearnerMessage> {
        self.take_messages()
    }
    pub fn answer_revalidation(&mut self, to: &crate::zab::Revalidation, valid: bool) {
        self.send_revalidation(to, valid)
    }
    pub fn ending(&self) -> Option<crate::zab::StepDownReason> {
        self.step_down_reason()
    }
    pub fn on_unnumbered(&mut self) {
        self.on_zxids_exhausted()
    }
    pub fn hand_over(&mut self, now: crate::time::Instant) -> bool {
        self.start_transfer(now)
    }
}

#[doc(hidden)]
impl crate::zab::learner::Learner {
    pub fn answer_ping(&mut self, touched: &[(crate::ids::SessionId, i32)]) {
        self.send_ping_reply(touched)
    }
    pub fn wants_snapshot_in(&self) -> Option<crate::ids::Epoch> {
        self.snapshot_epoch()
    }
    pub fn take_only_a_snapshot(&mut self) {
        self.require_snapshot()
    }
    pub fn comes_back(&self) -> bool {
        self.should_reconnect()
    }
    pub fn has_own_history(&self) -> bool {
        self.has_standalone_history()
    }
    pub fn leave_stranger(&mut self) {
        self.reject_unrelated_leader()
    }
    pub fn is_stranger(&self) -> bool {
        self.has_standalone_conflict()
    }
    pub fn took_snapshot(&self) -> bool {
        self.received_snapshot()
    }
    pub fn ask_for_snapshot(&mut self, epoch: crate::ids::Epoch) {
        self.request_snapshot(epoch)
    }
}

#[doc(hidden)]
impl crate::zab::observer_master::ObserverMaster {
    pub fn on_heard(&mut self, now: crate::time::Instant, id: crate::ids::LinkId) {
        self.on_activity(now, id)
    }
    pub fn tell(&mut self, id: crate::ids::LinkId, packet: crate::record::quorum::QuorumPacket) {
        self.send_to(id, packet)
    }
}

#[doc(hidden)]
impl<D: crate::storage::Disk> crate::storage::Storage<D> {
    pub fn open_damaged(
        disk: D,
        options: crate::storage::StorageOptions,
    ) -> Result<(Self, crate::storage::RecoveredData), crate::storage::StorageError> {
        Self::open_trusting_damaged(disk, options)
    }
    pub fn take_over(
        &mut self,
        zxid: crate::ids::Zxid,
    ) -> Result<(), crate::storage::StorageError> {
        self.install_snapshot(zxid)
    }
}

#[doc(hidden)]
impl<F: crate::storage::DiskFile> crate::storage::LogFile<F> {
    pub fn next_piece(
        &mut self,
    ) -> Result<Option<crate::storage::LogItem>, crate::storage::StorageError> {
        self.next_item()
    }
}
