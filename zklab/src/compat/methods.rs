//! Old names of released public methods and constants. Each forwards to the current name.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::Scope;
use std::time::Duration;

use serde_json::Value;
use tokio::process::Command;
use tokio::sync::oneshot::Receiver;
use tokio::time::Instant;
use zkd::client::SessionState;
use zkd::event::FeedLine;
use zkd::ids::Zxid;
use zkd::prng::Prng;
use zkd::record::proto::DataResponse;

use crate::bench::{BackgroundClients, HostLoad, HostLoadMeter, MntrResponses, PendingMntr};
use crate::check::trees::{Difference, TreeCopy};
use crate::clock_skew::{Skew, TimedWaits};
use crate::disk::{
    DiskFaultConfig, FlipTarget, FlippedBit, InterceptMode, NodeDisk, PowerLossReport,
};
use crate::ensemble::Ensemble;
use crate::ensemble::apps::App;
use crate::ensemble::event_log::EventLog;
use crate::ensemble::faults::Fault;
use crate::ensemble::status::{NodeStatus, Status};
use crate::error::{Exit, LabError};
use crate::event::{DeliveryStatus, FaultKind, HexZxid, WireMessageDetails};
use crate::fault::action::ActionReport;
use crate::fault::disk::PowerCut;
use crate::fault::links::active::{FaultLayer, HealOutcome};
use crate::fault::links::selector::SelectorResolver;
use crate::fault::message::InterceptRules;
use crate::fault::registry::ParsedStep;
use crate::fault::{LinkChange, LinkFaultSet, LinkProfile, PartitionStyle};
use crate::history::export::RegisterOp;
use crate::history::{History, Op, OpIndex, OpKind, WatchEventType};
use crate::id::NodeId;
use crate::load::writers::{ClientImpact, WriterStats, Writers};
use crate::load::{ClientKind, OpMix};
use crate::net::capture::CaptureReceiver;
use crate::net::dissect::{MessageType, Observation};
use crate::net::emulator::Emulator;
use crate::net::link::LinkFaults;
use crate::net::matrix::LinkMatrix;
use crate::net::{ForwardState, NamespacedNetwork, NetKind, Network};
use crate::node::process::ProcessHandle;
use crate::node::{NodeSpec, Settings};
use crate::observe::elections::{InferredEvent, WireObserver};
use crate::observe::txn_trace::{ServerProgress, TraceCoverage, TxnMessage, TxnTrace};
use crate::probe::feed::FeedReader;
use crate::probe::session::{Session, SessionError};
use crate::report::Printer;
use crate::report::bench::{BenchReport, Metric, Spread, Unit};
use crate::report::run::{FaultSpan, LaneState, RowKind, RunTimeline};
use crate::report::terminal::color::Colorizer;
use crate::report::terminal::progress::Progress;
use crate::scenario::artifacts::load_series::{LoadSeries, TimeBucket};
use crate::scenario::artifacts::read::{RecordedEvent, RunJson, RunOutcome};
use crate::scenario::plan::PlannedStep;
use crate::scenario::spec::expect::Expectations;
use crate::scenario::{Case, CheckResult, ExistingLab, Plan, RunDir, RunRecord, Scenario};
use crate::supervisor::ProgressSink;
use crate::supervisor::client::Connection;
use crate::supervisor::lab_dir::{CleanupList, LabDir, RuntimeDir};
use crate::supervisor::protocol::{HexSeed, ProgressMessage};
use crate::syscall::seccomp::{PendingSyscall, TimedWait};

#[doc(hidden)]
impl BackgroundClients {
    pub fn enough(&self) {
        self.stop_recording()
    }
}

#[doc(hidden)]
impl HostLoad {
    pub fn disturb(&self) -> bool {
        self.is_busy()
    }
    pub fn host_disturbs(&self) -> bool {
        self.has_high_steal()
    }
}

#[doc(hidden)]
impl HostLoadMeter {
    pub fn others(self) -> HostLoad {
        self.finish()
    }
}

#[doc(hidden)]
impl PendingMntr {
    pub fn ask(servers: &[SocketAddr]) -> Self {
        Self::send(servers)
    }
    pub fn answers(self) -> Option<MntrResponses> {
        self.wait()
    }
}

#[doc(hidden)]
impl TreeCopy {
    pub fn is_still(&self) -> bool {
        self.is_consistent()
    }
    pub fn differs(&self, other: &Self) -> Option<(String, Difference)> {
        self.first_difference(other)
    }
}

#[doc(hidden)]
impl Skew {
    pub fn shown_at(&self, true_ns: i64) -> i64 {
        self.apply(true_ns)
    }
}

#[doc(hidden)]
impl TimedWaits {
    pub fn trap(self: &Arc<Self>, command: &mut Command) -> std::io::Result<()> {
        self.intercept(command)
    }
    pub fn answer<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        listener: &'scope OwnedFd,
        held: PendingSyscall,
        wait: TimedWait,
    ) {
        self.handle(scope, listener, held, wait)
    }
}

#[doc(hidden)]
impl FlipTarget {
    pub const WORDS: [&str; 2] = Self::NAMES;
    pub fn one(self, root: &Path, prng: &mut Prng) -> std::io::Result<Option<FlippedBit>> {
        self.flip_bit(root, prng)
    }
}

#[doc(hidden)]
impl NodeDisk {
    pub fn trap(
        self: &Arc<Self>,
        command: &mut Command,
        waits: &Arc<TimedWaits>,
    ) -> std::io::Result<()> {
        self.intercept(command, waits)
    }
    pub fn order(&self, orders: DiskFaultConfig) {
        self.set_faults(orders)
    }
    pub fn take_stock(&self) -> std::io::Result<()> {
        self.mark_all_durable()
    }
    pub fn cut(&self, torn: bool, seed: u64) -> Result<PowerLossReport, LabError> {
        self.cut_power(torn, seed)
    }
}

#[doc(hidden)]
impl Ensemble {
    pub fn guest(&self, name: &str) -> Option<usize> {
        self.client_slot(name)
    }
    pub fn name_at(&self, place: usize) -> String {
        self.slot_name(place)
    }
    pub async fn app_gone(&self, app: &App, timeout: Duration) -> Result<(), LabError> {
        self.wait_for_app_exit(app, timeout).await
    }
    pub fn fault_happened(&self, at_us: u64, fault: &Fault) {
        self.record_instant_fault(at_us, fault)
    }
    pub fn fault_shrunk(&self, at_us: u64, id: &str, links: Vec<String>) {
        self.set_fault_links(at_us, id, links)
    }
    pub fn fault_reworded(&self, at_us: u64, id: &str, words: &str) {
        self.set_fault_description(at_us, id, words)
    }
    pub fn standing(&self) -> Vec<Fault> {
        self.active_faults()
    }
    pub fn standing_on(&self, node: NodeId, is_meant: impl Fn(FaultKind) -> bool) -> Vec<Fault> {
        self.active_faults_on(node, is_meant)
    }
    pub fn places(&self) -> Vec<usize> {
        self.slots()
    }
    pub fn has(&self, id: NodeId) -> bool {
        self.has_node(id)
    }
    pub fn join(&self, node: NodeSpec) {
        self.add_node(node)
    }
    pub fn leave(&self, id: NodeId) {
        self.remove_node(id)
    }
    pub async fn until(&self, deadline: Instant, condition: impl Fn(&Self) -> bool) -> bool {
        self.wait_until(deadline, condition).await
    }
    pub fn describe(&self) -> Result<(), LabError> {
        self.write_zoo_cfgs()
    }
    pub async fn gone(&self, id: NodeId, timeout: Duration) -> Result<(), LabError> {
        self.wait_for_exit(id, timeout).await
    }
    pub async fn end_all(&self, gently: bool) -> Result<(), LabError> {
        self.stop_all(gently).await
    }
}

#[doc(hidden)]
impl EventLog {
    pub fn tip(&self) -> u64 {
        self.last_seq()
    }
}

#[doc(hidden)]
impl Fault {
    pub fn shown(&self) -> String {
        self.table_label()
    }
}

#[doc(hidden)]
impl NodeStatus {
    pub fn leads(&self) -> bool {
        self.is_leader()
    }
}

#[doc(hidden)]
impl Status {
    pub fn advice(&self) -> Option<String> {
        self.recovery_hint()
    }
}

#[doc(hidden)]
impl Exit {
    pub fn of(code: i32) -> Option<Self> {
        Self::from_code(code)
    }
}

#[doc(hidden)]
impl LinkChange {
    pub fn over(&self, other: &Self) -> Self {
        self.with_defaults(other)
    }
}

#[doc(hidden)]
impl LinkFaultSet {
    pub fn join(&self, net: &dyn Network, node: NodeId, profile: Option<&LinkProfile>) {
        self.add_node(net, node, profile)
    }
    pub fn leave(&self, net: &dyn Network, node: NodeId) -> HealOutcome {
        self.remove_node(net, node)
    }
    pub fn draw<T>(&self, draw: impl FnOnce(&mut Prng) -> T) -> T {
        self.with_prng(draw)
    }
    pub fn put(&self, net: &dyn Network, layer: FaultLayer) -> (Vec<String>, Receiver<u64>) {
        self.inject(net, layer)
    }
    pub fn alter(
        &self,
        net: &dyn Network,
        id: &str,
        alter: impl FnOnce(&mut FaultLayer),
    ) -> Option<Receiver<u64>> {
        self.modify(net, id, alter)
    }
    pub fn has(&self, id: &str) -> bool {
        self.contains(id)
    }
}

#[doc(hidden)]
impl LinkProfile {
    pub fn change(&self, from: usize, to: usize) -> LinkChange {
        self.link_settings(from, to)
    }
}

#[doc(hidden)]
impl PartitionStyle {
    pub fn gate(self) -> ForwardState {
        self.forward_state()
    }
    pub fn done(self) -> &'static str {
        self.past_tense()
    }
}

#[doc(hidden)]
impl PowerCut {
    pub async fn cut(&self, lab: &Ensemble, report: &mut ActionReport) -> Result<(), LabError> {
        self.apply(lab, report).await
    }
}

#[doc(hidden)]
impl InterceptRules {
    pub fn fate(&self, seen: &Observation) -> (DeliveryStatus, Option<u32>) {
        self.outcome(seen)
    }
}

#[doc(hidden)]
impl History {
    pub fn calls(&self) -> Vec<RegisterOp<'_>> {
        self.register_ops()
    }
}

#[doc(hidden)]
impl Op {
    pub fn is_answered(&self) -> bool {
        self.has_response()
    }
}

#[doc(hidden)]
impl OpIndex {
    pub fn at(self) -> usize {
        self.get()
    }
}

#[doc(hidden)]
impl OpKind {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl WatchEventType {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
    pub fn of_code(code: i32) -> Option<Self> {
        Self::from_code(code)
    }
}

#[doc(hidden)]
impl NodeId {
    pub fn place(self) -> usize {
        self.index()
    }
    pub fn at(place: usize) -> Self {
        Self::from_index(place)
    }
}

#[doc(hidden)]
impl ClientKind {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
    pub fn words() -> [&'static str; 3] {
        Self::names()
    }
    pub fn foreign(self, clients: u32) -> u32 {
        self.third_party_count(clients)
    }
}

#[doc(hidden)]
impl OpMix {
    pub fn words() -> [&'static str; 11] {
        Self::op_names()
    }
}

#[doc(hidden)]
impl Writers {
    pub async fn warm(&self, deadline: Instant) -> bool {
        self.wait_for_first_acks(deadline).await
    }
    pub async fn one_more(&self, deadline: Instant) {
        self.wait_for_next_ack(deadline).await
    }
    pub fn felt(&self, victim: NodeId) -> ClientImpact {
        self.impact(victim)
    }
    pub async fn all_above(&self, epoch: i64, deadline: Instant) -> bool {
        self.wait_for_all_above(epoch, deadline).await
    }
    pub fn tally(&self) -> WriterStats {
        self.stats()
    }
}

#[doc(hidden)]
impl NamespacedNetwork {
    pub fn publish(&mut self, wanted: Option<u16>) -> Result<(), LabError> {
        self.forward_ports(wanted)
    }
}

#[doc(hidden)]
impl CaptureReceiver {
    pub async fn filled(&self) {
        self.wait_for_packets().await
    }
}

#[doc(hidden)]
impl MessageType {
    pub fn is_of_broadcast(self) -> bool {
        self.is_broadcast()
    }
}

#[doc(hidden)]
impl Observation {
    pub fn name(&self) -> Option<MessageType> {
        self.message_type()
    }
}

#[doc(hidden)]
impl Emulator {
    pub fn listen(
        &self,
        sink: impl FnMut(&[Observation]) + Send + 'static,
    ) -> Result<(), LabError> {
        self.start_dissector(sink)
    }
    pub fn listens(&self) -> bool {
        self.has_dissector()
    }
    pub fn let_go(&self, rule: u32) -> Receiver<u64> {
        self.remove_rule(rule)
    }
}

#[doc(hidden)]
impl LinkFaults {
    pub fn needs_real_packets(&self) -> bool {
        self.needs_segmentation()
    }
}

#[doc(hidden)]
impl LinkMatrix {
    pub fn number(&self, from: usize, to: usize) -> usize {
        self.link_number(from, to)
    }
    pub fn needs_real_packets(&self, from: usize) -> bool {
        self.needs_segmentation(from)
    }
}

#[doc(hidden)]
impl NodeSpec {
    pub fn votes(&self) -> bool {
        self.is_voter()
    }
}

#[doc(hidden)]
impl Settings {
    pub fn judge(&self) -> Result<Vec<String>, LabError> {
        self.validate()
    }
    pub fn leave_super_user(&self) -> bool {
        self.allows_lab_super_user()
    }
}

#[doc(hidden)]
impl ProcessHandle {
    pub fn is_left(self) -> bool {
        self.is_group_alive()
    }
}

#[doc(hidden)]
impl WireObserver {
    pub fn on_sighting(&mut self, seen: &Observation, pid: Option<u32>) -> Vec<InferredEvent> {
        self.on_observation(seen, pid)
    }
    pub fn note(&self, seen: &Observation, fate: DeliveryStatus) -> Option<WireMessageDetails> {
        self.message_note(seen, fate)
    }
    pub fn is_of_election(seen: &Observation) -> bool {
        Self::is_election_message(seen)
    }
}

#[doc(hidden)]
impl TxnTrace {
    pub fn see(&mut self, seen: &Observation, fate: DeliveryStatus) {
        self.record(seen, fate)
    }
    pub fn scope(&self, start_us: u64) -> TraceCoverage {
        self.coverage(start_us)
    }
    pub fn about(&self, zxids: &[HexZxid], nodes: &[NodeId], start_us: u64) -> Vec<TxnMessage> {
        self.messages_for(zxids, nodes, start_us)
    }
    pub fn until(
        &self,
        place: usize,
        node: NodeId,
        until_us: u64,
        start_us: u64,
    ) -> ServerProgress {
        self.progress_at(place, node, until_us, start_us)
    }
}

#[doc(hidden)]
impl FeedReader {
    pub fn rest(self) -> Vec<FeedLine> {
        self.drain()
    }
}

#[doc(hidden)]
impl Session {
    pub fn ticket(&self) -> SessionState {
        self.session_state()
    }
}

#[doc(hidden)]
impl Printer {
    pub fn folded(&self, text: &str, indent: usize) -> String {
        self.wrap(text, indent)
    }
    pub fn doing(&self, text: &str) {
        self.detail(text)
    }
    pub fn aside(&self, text: &str) {
        self.stderr_line(text)
    }
    pub fn paint_aside(&self) -> Colorizer {
        self.stderr_paint()
    }
    pub fn failure(&self, failure: &LabError) {
        self.error(failure)
    }
}

#[doc(hidden)]
impl BenchReport {
    pub fn complaints(&self) -> Vec<String> {
        self.problems()
    }
    pub fn disturbance(&self) -> Option<String> {
        self.busy_host_warning()
    }
}

#[doc(hidden)]
impl Metric {
    pub fn more(self) -> Self {
        self.higher_is_better()
    }
    pub fn aside(self) -> Self {
        self.informational()
    }
}

#[doc(hidden)]
impl Spread {
    pub fn times(&self) -> String {
        self.format_ratio()
    }
    pub fn median_times(&self) -> String {
        self.format_median_ratio()
    }
    pub fn verdict(&self) -> String {
        self.format_advantage()
    }
}

#[doc(hidden)]
impl Unit {
    pub fn text(self, value: f64) -> String {
        self.format(value)
    }
}

#[doc(hidden)]
impl FaultSpan {
    pub fn hits(&self, node: &str) -> bool {
        self.affects(node)
    }
}

#[doc(hidden)]
impl LaneState {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
    pub fn meaning(self) -> &'static str {
        self.description()
    }
}

#[doc(hidden)]
impl RowKind {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl RunTimeline {
    pub fn standing(&self, t_us: u64) -> impl Iterator<Item = &FaultSpan> {
        self.active_faults(t_us)
    }
}

#[doc(hidden)]
impl Progress {
    pub fn say(&self, text: &str) {
        self.set_message(text)
    }
}

#[doc(hidden)]
impl Case {
    pub fn leave(&self) {
        self.clean_up()
    }
    pub fn not_done(&self, why: &str) -> RunRecord {
        self.skipped_record(why)
    }
}

#[doc(hidden)]
impl ExistingLab {
    pub fn of(name: &str) -> Result<Self, LabError> {
        Self::inspect(name)
    }
    pub fn fit(&self, scenario: &mut Scenario) {
        self.adapt_scenario(scenario)
    }
    pub fn allows(&self, plan: &Plan) -> Result<(), LabError> {
        self.check_support(plan)
    }
    pub fn leave(&self) -> Result<(), LabError> {
        self.restore()
    }
}

#[doc(hidden)]
impl Plan {
    pub fn of(scenario: &Scenario, seed: HexSeed) -> Result<Self, LabError> {
        Self::from_scenario(scenario, seed)
    }
    pub fn total(&self) -> u8 {
        self.total_nodes()
    }
    pub fn watched(&self) -> InterceptMode {
        self.intercept_mode()
    }
}

#[doc(hidden)]
impl RunDir {
    pub fn json(&self, name: &str, value: &impl serde::Serialize) -> Result<(), LabError> {
        self.write_json(name, value)
    }
    pub fn lines<T: serde::Serialize>(
        &self,
        name: &str,
        values: impl IntoIterator<Item = T>,
    ) -> Result<(), LabError> {
        self.write_ndjson(name, values)
    }
}

#[doc(hidden)]
impl LoadSeries {
    pub fn columns(&self, width_us: u64, end_us: u64) -> Vec<TimeBucket> {
        self.buckets(width_us, end_us)
    }
}

#[doc(hidden)]
impl RecordedEvent {
    pub fn of(value: Value) -> Self {
        Self::from_json(value)
    }
}

#[doc(hidden)]
impl RunJson {
    pub fn of(value: &Value) -> Self {
        Self::from_json(value)
    }
    pub fn broken(&self) -> Vec<&CheckResult> {
        self.failed_checks()
    }
}

#[doc(hidden)]
impl RunOutcome {
    pub fn of(word: &str) -> Self {
        Self::from_name(word)
    }
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl PlannedStep {
    pub fn deed(&self, nodes: u8) -> Result<Option<ParsedStep>, LabError> {
        self.parse_action(nodes)
    }
}

#[doc(hidden)]
impl Expectations {
    pub fn of(&self, is_apache: bool) -> Self {
        self.for_server(is_apache)
    }
}

#[doc(hidden)]
impl ProgressSink {
    pub fn tell(&self, news: ProgressMessage) {
        self.send(news)
    }
}

#[doc(hidden)]
impl Connection {
    pub fn launch_to_measure(net: NetKind) -> Result<Self, LabError> {
        Self::launch_for_benchmark(net)
    }
    pub fn ender(&self) -> Result<impl FnOnce() + Send + use<>, LabError> {
        self.finish_handle()
    }
}

#[doc(hidden)]
impl LabDir {
    pub fn note(&self, belongings: &CleanupList) -> Result<(), LabError> {
        self.save_cleanup_list(belongings)
    }
}

#[doc(hidden)]
impl RuntimeDir {
    pub fn home(&self, name: &str) -> Result<LabDir, LabError> {
        self.lab_dir(name)
    }
    pub fn last_words(&self, lab: &str) -> Result<PathBuf, LabError> {
        self.startup_logs_dir(lab)
    }
}

#[doc(hidden)]
impl<'a> SelectorResolver<'a> {
    pub async fn of(lab: &'a Ensemble, words: &[String]) -> Self {
        Self::new(lab, words).await
    }
}

#[doc(hidden)]
impl Session {
    pub async fn look(&mut self, path: &str) -> Result<(Zxid, DataResponse), SessionError> {
        self.get_with_zxid(path).await
    }
}
