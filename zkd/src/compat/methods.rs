//! Old names of released public methods and constants. Each forwards to the current name.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use crate::auth::sasl::digest_md5::{Challenge, DigestResponse};
use crate::auth::sasl::kerberos::GssOutcome;
use crate::auth::sasl::{Exchange, SaslConfig, SaslError, SaslStep};
use crate::client::{Client, ClientEvent, Login, SessionState};
use crate::config::{
    AuthSettings, AuthToLocalRules, Config, ConfigError, ContainerImage, FourLetterWord, JaasRole,
    Scheme, SourceLocation, TlsSettings, Variables,
};
use crate::election::Election;
use crate::event::{PeerEvent, ServerState};
use crate::ids::{Epoch, LinkId, ServerId, SessionId, Xid, Zxid};
use crate::jute::{DecodeError, Writer};
use crate::metrics::{AckMeter, EventMeter, Metrics, Operations};
use crate::peer::{QuorumPeer, StartServing};
use crate::pipeline::{CloseReason, Prep, ServerCnxn, ZkServer};
use crate::quorum::View;
use crate::record::opcode::OpCode;
use crate::record::quorum::QuorumPacket;
use crate::record::txn::TxnHeader;
use crate::runtime::{LocalTlsClient, SecureStream, TlsClient};
use crate::session::SessionTracker;
use crate::status::{ProcessStatus, PrometheusExporter, Status, StatusQuery};
use crate::storage::{
    Disk, DiskFile, LogFile, LogItem, RecoveredData, Storage, StorageError, StorageOptions,
};
use crate::time::Instant;
use crate::tree::{
    DataTree, DecodedNodes, LoadProgress, NodeDecoder, SnapshotCursor, SnapshotLoader,
};
use crate::watch::WatchMode;
use crate::zab::leader::Leader;
use crate::zab::learner::Learner;
use crate::zab::observer_master::ObserverMaster;
use crate::zab::{LearnerMessage, Revalidation, StepDownReason};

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
impl Exchange {
    pub fn prove(&mut self, proof: Result<GssOutcome, String>) {
        self.set_outcome(proof)
    }
    pub fn proved(&mut self, config: &SaslConfig) -> Option<Result<SaslStep, SaslError>> {
        self.take_outcome(config)
    }
}

#[doc(hidden)]
impl Challenge {
    pub fn read(&self, token: &[u8]) -> Result<DigestResponse, SaslError> {
        self.parse_response(token)
    }
}

#[doc(hidden)]
impl Client {
    pub fn log_in_as(&mut self, login: Login) {
        self.set_sasl_login(login)
    }
    pub fn ticket(&self) -> &SessionState {
        self.session()
    }
    pub fn next_arrival(&mut self) -> Option<ClientEvent> {
        self.next_event()
    }
    pub fn ask(
        &mut self,
        op: OpCode,
        watch: Option<(WatchMode, String)>,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Xid {
        self.send_request(op, watch, body)
    }
}

#[doc(hidden)]
impl SessionState {
    pub fn hello(&self, timeout_ms: i32) -> Vec<u8> {
        self.connect_frame(timeout_ms)
    }
}

#[doc(hidden)]
impl AuthSettings {
    pub fn auditor(&self) -> Option<String> {
        self.audit_user()
    }
    pub fn obstacle(&self, section: &str, role: JaasRole) -> Option<String> {
        self.section_problem(section, role)
    }
}

#[doc(hidden)]
impl AuthToLocalRules {
    pub fn name(
        &self,
        (name, host, realm): (&str, Option<&str>, &str),
        default_realm: &str,
    ) -> Option<String> {
        self.short_name((name, host, realm), default_realm)
    }
}

#[doc(hidden)]
impl Config {
    pub fn quorum_auth_obstacle(&self) -> Option<String> {
        self.quorum_auth_problem()
    }
}

#[doc(hidden)]
impl ContainerImage {
    pub fn of(variables: Variables<'_>) -> Result<Option<Self>, ConfigError> {
        Self::from_env(variables)
    }
}

#[doc(hidden)]
impl Scheme {
    pub fn of(name: &str) -> Option<Self> {
        Self::from_name(name)
    }
}

#[doc(hidden)]
impl SourceLocation {
    pub fn whole(name: &str) -> Self {
        Self::without_line(name)
    }
}

#[doc(hidden)]
impl Election {
    pub fn look(&mut self, now: Instant, last_zxid: Zxid, current_epoch: Epoch) {
        self.look_for_leader(now, last_zxid, current_epoch)
    }
    pub fn look_in_doubt(&mut self, now: Instant, last_zxid: Zxid, current_epoch: Epoch) {
        self.look_as_diverged(now, last_zxid, current_epoch)
    }
    pub fn settle(&mut self, state: ServerState) {
        self.enter_role(state)
    }
    pub fn leader_is_gone(&self) -> bool {
        self.is_leader_lost()
    }
    pub fn quorum_is_gone(&self, joined: &BTreeSet<ServerId>) -> bool {
        self.is_quorum_lost(joined)
    }
    pub fn grant(&mut self, view: &View, is_granted: bool) {
        self.set_oracle_grant(view, is_granted)
    }
    pub fn expect(&mut self, next: Option<&View>) {
        self.set_next_view(next)
    }
}

#[doc(hidden)]
impl AckMeter {
    pub fn see_follower(&mut self, link: LinkId, sid: i64, metrics: &Metrics) {
        self.add_follower(link, sid, metrics)
    }
    pub fn see_closed(&mut self, link: LinkId) {
        self.remove_follower(link)
    }
    pub fn see_proposal(&mut self, zxid: Zxid, now_us: u64) {
        self.record_proposal(zxid, now_us)
    }
    pub fn see_ack(&mut self, link: LinkId, zxid: Zxid, now_us: impl FnOnce() -> u64) {
        self.record_ack(link, zxid, now_us)
    }
}

#[doc(hidden)]
impl EventMeter {
    pub fn see(&mut self, event: &PeerEvent, t_us: u64, metrics: &Metrics) {
        self.record(event, t_us, metrics)
    }
}

#[doc(hidden)]
impl Operations {
    pub fn see(&self, op: OpCode) {
        self.record(op)
    }
}

#[doc(hidden)]
impl QuorumPeer {
    pub fn takes_learners(&self) -> bool {
        self.accepts_learners()
    }
    pub fn takes_observers(&self) -> bool {
        self.accepts_observers()
    }
}

#[doc(hidden)]
impl StartServing {
    pub fn carry_out(self, server: &ZkServer, leader_serves: bool) {
        self.execute(server, leader_serves)
    }
}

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
}

#[doc(hidden)]
impl ServerCnxn {
    pub fn take_turn(&self) {
        self.grant_slice()
    }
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
        self.should_drop_throttled(server)
    }
    pub fn is_given_up(&self) -> bool {
        self.is_aborted()
    }
    pub fn take_fault(&self) -> Option<CloseReason> {
        self.take_close_reason()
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
    pub fn change_turns(&self, begins: bool) {
        self.set_slice_demand(begins)
    }
}

#[doc(hidden)]
impl LocalTlsClient {
    pub fn of(settings: &TlsSettings) -> Result<Self, String> {
        Self::from_settings(settings)
    }
    pub fn enter(&self, stream: TcpStream) -> std::io::Result<impl Read + Write + use<>> {
        self.connect(stream)
    }
}

#[doc(hidden)]
impl TlsClient {
    pub fn of(settings: &TlsSettings, key: Option<&Path>) -> Result<Self, String> {
        Self::from_settings(settings, key)
    }
    pub fn enter(&self, socket: TcpStream, host: &str) -> std::io::Result<SecureStream> {
        self.connect(socket, host)
    }
}

#[doc(hidden)]
impl PrometheusExporter {
    pub fn answer(
        &mut self,
        status: &Status,
        metrics: &Metrics,
        process: Option<&ProcessStatus>,
        now_ms: u64,
    ) -> String {
        self.render(status, metrics, process, now_ms)
    }
}

#[doc(hidden)]
impl StatusQuery {
    pub fn of(word: FourLetterWord) -> Self {
        Self::for_word(word)
    }
}

#[doc(hidden)]
impl NodeDecoder {
    pub fn unpack(
        &mut self,
        input: &[u8],
        out: &mut DecodedNodes,
    ) -> Result<LoadProgress, DecodeError> {
        self.decode(input, out)
    }
}

#[doc(hidden)]
impl SnapshotCursor {
    pub fn is_of(&self, tree: &DataTree) -> bool {
        self.belongs_to(tree)
    }
}

#[doc(hidden)]
impl SnapshotLoader {
    pub fn into_part(self) -> Option<DataTree> {
        self.into_partial_tree()
    }
}

#[doc(hidden)]
impl Leader {
    pub fn take_asked(&mut self) -> Vec<LearnerMessage> {
        self.take_messages()
    }
    pub fn answer_revalidation(&mut self, to: &Revalidation, valid: bool) {
        self.send_revalidation(to, valid)
    }
    pub fn ending(&self) -> Option<StepDownReason> {
        self.step_down_reason()
    }
    pub fn on_unnumbered(&mut self) {
        self.on_zxids_exhausted()
    }
    pub fn hand_over(&mut self, now: Instant) -> bool {
        self.start_transfer(now)
    }
}

#[doc(hidden)]
impl Learner {
    pub fn answer_ping(&mut self, touched: &[(SessionId, i32)]) {
        self.send_ping_reply(touched)
    }
    pub fn wants_snapshot_in(&self) -> Option<Epoch> {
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
    pub fn ask_for_snapshot(&mut self, epoch: Epoch) {
        self.request_snapshot(epoch)
    }
}

#[doc(hidden)]
impl ObserverMaster {
    pub fn on_heard(&mut self, now: Instant, id: LinkId) {
        self.on_activity(now, id)
    }
    pub fn tell(&mut self, id: LinkId, packet: QuorumPacket) {
        self.send_to(id, packet)
    }
}

#[doc(hidden)]
impl<D: Disk> Storage<D> {
    pub fn open_damaged(
        disk: D,
        options: StorageOptions,
    ) -> Result<(Self, RecoveredData), StorageError> {
        Self::open_trusting_damaged(disk, options)
    }
    pub fn take_over(&mut self, zxid: Zxid) -> Result<(), StorageError> {
        self.install_snapshot(zxid)
    }
}

#[doc(hidden)]
impl<F: DiskFile> LogFile<F> {
    pub fn next_piece(&mut self) -> Result<Option<LogItem>, StorageError> {
        self.next_item()
    }
}
