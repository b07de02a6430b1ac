//! Old names of released public methods and constants. Each forwards to the current name.

#[doc(hidden)]
impl crate::bench::BackgroundClients {
    pub fn enough(&self) {
        self.stop_recording()
    }
}

#[doc(hidden)]
impl crate::bench::HostLoad {
    pub fn disturb(&self) -> bool {
        self.is_busy()
    }
    pub fn host_disturbs(&self) -> bool {
        self.has_high_steal()
    }
}

#[doc(hidden)]
impl crate::bench::HostLoadMeter {
    pub fn others(self) -> crate::bench::HostLoad {
        self.finish()
    }
}

#[doc(hidden)]
impl crate::bench::PendingMntr {
    pub fn ask(servers: &[std::net::SocketAddr]) -> Self {
        Self::send(servers)
    }
    pub fn answers(self) -> Option<crate::bench::MntrResponses> {
        self.wait()
    }
}

#[doc(hidden)]
impl crate::check::trees::TreeCopy {
    pub fn is_still(&self) -> bool {
        self.is_consistent()
    }
    pub fn differs(&self, other: &Self) -> Option<(String, crate::check::trees::Difference)> {
        self.first_difference(other)
    }
}

#[doc(hidden)]
impl crate::clock_skew::Skew {
    pub fn shown_at(&self, true_ns: i64) -> i64 {
        self.apply(true_ns)
    }
}

#[doc(hidden)]
impl crate::clock_skew::TimedWaits {
    pub fn trap(
        self: &std::sync::Arc<Self>,
        command: &mut tokio::process::Command,
    ) -> std::io::Result<()> {
        self.intercept(command)
    }
    pub fn answer<'scope>(
        &'scope self,
        scope: &'scope std::thread::Scope<'scope, '_>,
        listener: &'scope std::os::fd::OwnedFd,
        held: crate::syscall::seccomp::PendingSyscall,
        wait: crate::syscall::seccomp::TimedWait,
    ) {
        self.handle(scope, listener, held, wait)
    }
}

#[doc(hidden)]
impl crate::disk::FlipTarget {
    pub const WORDS: [&str; 2] = Self::NAMES;
    pub fn one(
        self,
        root: &std::path::Path,
        prng: &mut zkd::prng::Prng,
    ) -> std::io::Result<Option<crate::disk::FlippedBit>> {
        self.flip_bit(root, prng)
    }
}

#[doc(hidden)]
impl crate::disk::NodeDisk {
    pub fn trap(
        self: &std::sync::Arc<Self>,
        command: &mut tokio::process::Command,
        waits: &std::sync::Arc<crate::clock_skew::TimedWaits>,
    ) -> std::io::Result<()> {
        self.intercept(command, waits)
    }
    pub fn order(&self, orders: crate::disk::DiskFaultConfig) {
        self.set_faults(orders)
    }
    pub fn take_stock(&self) -> std::io::Result<()> {
        self.mark_all_durable()
    }
    pub fn cut(
        &self,
        torn: bool,
        seed: u64,
    ) -> Result<crate::disk::PowerLossReport, crate::error::LabError> {
        self.cut_power(torn, seed)
    }
}

#[doc(hidden)]
impl crate::ensemble::Ensemble {
    pub fn guest(&self, name: &str) -> Option<usize> {
        self.client_slot(name)
    }
    pub fn name_at(&self, place: usize) -> String {
        self.slot_name(place)
    }
    pub async fn app_gone(
        &self,
        app: &crate::ensemble::apps::App,
        patience: std::time::Duration,
    ) -> Result<(), crate::error::LabError> {
        self.wait_for_app_exit(app, patience).await
    }
    pub fn fault_happened(&self, at_us: u64, fault: &crate::ensemble::faults::Fault) {
        self.record_instant_fault(at_us, fault)
    }
    pub fn fault_shrunk(&self, at_us: u64, id: &str, links: Vec<String>) {
        self.set_fault_links(at_us, id, links)
    }
    pub fn fault_reworded(&self, at_us: u64, id: &str, words: &str) {
        self.set_fault_description(at_us, id, words)
    }
    pub fn standing(&self) -> Vec<crate::ensemble::faults::Fault> {
        self.active_faults()
    }
    pub fn standing_on(
        &self,
        node: crate::id::NodeId,
        is_meant: impl Fn(crate::event::FaultKind) -> bool,
    ) -> Vec<crate::ensemble::faults::Fault> {
        self.active_faults_on(node, is_meant)
    }
    pub fn places(&self) -> Vec<usize> {
        self.slots()
    }
    pub fn has(&self, id: crate::id::NodeId) -> bool {
        self.has_node(id)
    }
    pub fn join(&self, node: crate::node::NodeSpec) {
        self.add_node(node)
    }
    pub fn leave(&self, id: crate::id::NodeId) {
        self.remove_node(id)
    }
    pub async fn until(
        &self,
        deadline: tokio::time::Instant,
        condition: impl Fn(&Self) -> bool,
    ) -> bool {
        self.wait_until(deadline, condition).await
    }
    pub fn describe(&self) -> Result<(), crate::error::LabError> {
        self.write_zoo_cfgs()
    }
    pub async fn gone(
        &self,
        id: crate::id::NodeId,
        patience: std::time::Duration,
    ) -> Result<(), crate::error::LabError> {
        self.wait_for_exit(id, patience).await
    }
    pub async fn end_all(&self, gently: bool) -> Result<(), crate::error::LabError> {
        self.stop_all(gently).await
    }
}

#[doc(hidden)]
impl crate::ensemble::event_log::EventLog {
    pub fn tip(&self) -> u64 {
        self.last_seq()
    }
}

#[doc(hidden)]
impl crate::ensemble::faults::Fault {
    pub fn shown(&self) -> String {
        self.table_label()
    }
}

#[doc(hidden)]
impl crate::ensemble::status::NodeStatus {
    pub fn leads(&self) -> bool {
        self.is_leader()
    }
}

#[doc(hidden)]
impl crate::ensemble::status::Status {
    pub fn advice(&self) -> Option<String> {
        self.recovery_hint()
    }
}

#[doc(hidden)]
impl crate::error::Exit {
    pub fn of(code: i32) -> Option<Self> {
        Self::from_code(code)
    }
}

#[doc(hidden)]
impl crate::fault::LinkChange {
    pub fn over(&self, other: &Self) -> Self {
        self.with_defaults(other)
    }
}

#[doc(hidden)]
impl crate::fault::LinkFaultSet {
    pub fn join(
        &self,
        net: &dyn crate::net::Network,
        node: crate::id::NodeId,
        profile: Option<&crate::fault::LinkProfile>,
    ) {
        self.add_node(net, node, profile)
    }
    pub fn leave(
        &self,
        net: &dyn crate::net::Network,
        node: crate::id::NodeId,
    ) -> crate::fault::links::active::HealOutcome {
        self.remove_node(net, node)
    }
    pub fn draw<T>(&self, draw: impl FnOnce(&mut zkd::prng::Prng) -> T) -> T {
        self.with_prng(draw)
    }
    pub fn put(
        &self,
        net: &dyn crate::net::Network,
        layer: crate::fault::links::active::FaultLayer,
    ) -> (Vec<String>, tokio::sync::oneshot::Receiver<u64>) {
        self.inject(net, layer)
    }
    pub fn alter(
        &self,
        net: &dyn crate::net::Network,
        id: &str,
        alter: impl FnOnce(&mut crate::fault::links::active::FaultLayer),
    ) -> Option<tokio::sync::oneshot::Receiver<u64>> {
        self.modify(net, id, alter)
    }
    pub fn has(&self, id: &str) -> bool {
        self.contains(id)
    }
}

#[doc(hidden)]
impl crate::fault::LinkProfile {
    pub fn change(&self, from: usize, to: usize) -> crate::fault::LinkChange {
        self.link_settings(from, to)
    }
}

#[doc(hidden)]
impl crate::fault::PartitionStyle {
    pub fn gate(self) -> crate::net::ForwardState {
        self.forward_state()
    }
    pub fn done(self) -> &'static str {
        self.past_tense()
    }
}

#[doc(hidden)]
impl crate::fault::disk::PowerCut {
    pub async fn cut(
        &self,
        lab: &crate::ensemble::Ensemble,
        report: &mut crate::fault::action::ActionReport,
    ) -> Result<(), crate::error::LabError> {
        self.apply(lab, report).await
    }
}

#[doc(hidden)]
impl crate::fault::message::InterceptRules {
    pub fn fate(
        &self,
        seen: &crate::net::dissect::Observation,
    ) -> (crate::event::DeliveryStatus, Option<u32>) {
        self.outcome(seen)
    }
}

#[doc(hidden)]
impl crate::history::History {
    pub fn calls(&self) -> Vec<crate::history::export::RegisterOp<'_>> {
        self.register_ops()
    }
}

#[doc(hidden)]
impl crate::history::Op {
    pub fn is_answered(&self) -> bool {
        self.has_response()
    }
}

#[doc(hidden)]
impl crate::history::OpIndex {
    pub fn at(self) -> usize {
        self.get()
    }
}

#[doc(hidden)]
impl crate::history::OpKind {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl crate::history::WatchEventType {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
    pub fn of_code(code: i32) -> Option<Self> {
        Self::from_code(code)
    }
}

#[doc(hidden)]
impl crate::id::NodeId {
    pub fn place(self) -> usize {
        self.index()
    }
    pub fn at(place: usize) -> Self {
        Self::from_index(place)
    }
}

#[doc(hidden)]
impl crate::load::ClientKind {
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
impl crate::load::OpMix {
    pub fn words() -> [&'static str; 11] {
        Self::op_names()
    }
}

#[doc(hidden)]
impl crate::load::writers::Writers {
    pub async fn warm(&self, deadline: tokio::time::Instant) -> bool {
        self.wait_for_first_acks(deadline).await
    }
    pub async fn one_more(&self, deadline: tokio::time::Instant) {
        self.wait_for_next_ack(deadline).await
    }
    pub fn felt(&self, victim: crate::id::NodeId) -> crate::load::writers::ClientImpact {
        self.impact(victim)
    }
    pub async fn all_above(&self, epoch: i64, deadline: tokio::time::Instant) -> bool {
        self.wait_for_all_above(epoch, deadline).await
    }
    pub fn tally(&self) -> crate::load::writers::WriterStats {
        self.stats()
    }
}

#[doc(hidden)]
impl crate::net::NamespacedNetwork {
    pub fn publish(&mut self, wanted: Option<u16>) -> Result<(), crate::error::LabError> {
        self.forward_ports(wanted)
    }
}

#[doc(hidden)]
impl crate::net::capture::CaptureReceiver {
    pub async fn filled(&self) {
        self.wait_for_packets().await
    }
}

#[doc(hidden)]
impl crate::net::dissect::MessageType {
    pub fn is_of_broadcast(self) -> bool {
        self.is_broadcast()
    }
}

#[doc(hidden)]
impl crate::net::dissect::Observation {
    pub fn name(&self) -> Option<crate::net::dissect::MessageType> {
        self.message_type()
    }
}

#[doc(hidden)]
impl crate::net::emulator::Emulator {
    pub fn listen(
        &self,
        sink: impl FnMut(&[crate::net::dissect::Observation]) + Send + 'static,
    ) -> Result<(), crate::error::LabError> {
        self.start_dissector(sink)
    }
    pub fn listens(&self) -> bool {
        self.has_dissector()
    }
    pub fn let_go(&self, rule: u32) -> tokio::sync::oneshot::Receiver<u64> {
        self.remove_rule(rule)
    }
}

#[doc(hidden)]
impl crate::net::link::LinkFaults {
    pub fn needs_real_packets(&self) -> bool {
        self.needs_segmentation()
    }
}

#[doc(hidden)]
impl crate::net::matrix::LinkMatrix {
    pub fn number(&self, from: usize, to: usize) -> usize {
        self.link_number(from, to)
    }
    pub fn needs_real_packets(&self, from: usize) -> bool {
        self.needs_segmentation(from)
    }
}

#[doc(hidden)]
impl crate::node::NodeSpec {
    pub fn votes(&self) -> bool {
        self.is_voter()
    }
}

#[doc(hidden)]
impl crate::node::Settings {
    pub fn judge(&self) -> Result<Vec<String>, crate::error::LabError> {
        self.validate()
    }
    pub fn leave_super_user(&self) -> bool {
        self.allows_lab_super_user()
    }
}

#[doc(hidden)]
impl crate::node::process::ProcessHandle {
    pub fn is_left(self) -> bool {
        self.is_group_alive()
    }
}

#[doc(hidden)]
impl crate::observe::elections::WireObserver {
    pub fn on_sighting(
        &mut self,
        seen: &crate::net::dissect::Observation,
        pid: Option<u32>,
    ) -> Vec<crate::observe::elections::InferredEvent> {
        self.on_observation(seen, pid)
    }
    pub fn note(
        &self,
        seen: &crate::net::dissect::Observation,
        fate: crate::event::DeliveryStatus,
    ) -> Option<crate::event::WireMessageDetails> {
        self.message_note(seen, fate)
    }
    pub fn is_of_election(seen: &crate::net::dissect::Observation) -> bool {
        Self::is_election_message(seen)
    }
}

#[doc(hidden)]
impl crate::observe::txn_trace::TxnTrace {
    pub fn see(
        &mut self,
        seen: &crate::net::dissect::Observation,
        fate: crate::event::DeliveryStatus,
    ) {
        self.record(seen, fate)
    }
    pub fn scope(&self, start_us: u64) -> crate::observe::txn_trace::TraceCoverage {
        self.coverage(start_us)
    }
    pub fn about(
        &self,
        zxids: &[crate::event::HexZxid],
        nodes: &[crate::id::NodeId],
        start_us: u64,
    ) -> Vec<crate::observe::txn_trace::TxnMessage> {
        self.messages_for(zxids, nodes, start_us)
    }
    pub fn until(
        &self,
        place: usize,
        node: crate::id::NodeId,
        until_us: u64,
        start_us: u64,
    ) -> crate::observe::txn_trace::ServerProgress {
        self.progress_at(place, node, until_us, start_us)
    }
}

#[doc(hidden)]
impl crate::probe::feed::FeedReader {
    pub fn rest(self) -> Vec<zkd::event::FeedLine> {
        self.drain()
    }
}

#[doc(hidden)]
impl crate::probe::session::Session {
    pub fn ticket(&self) -> zkd::client::SessionState {
        self.session_state()
    }
}

#[doc(hidden)]
impl crate::report::Printer {
    pub fn folded(&self, text: &str, indent: usize) -> String {
        self.wrap(text, indent)
    }
    pub fn doing(&self, text: &str) {
        self.detail(text)
    }
    pub fn aside(&self, text: &str) {
        self.stderr_line(text)
    }
    pub fn paint_aside(&self) -> crate::report::terminal::color::Colorizer {
        self.stderr_paint()
    }
    pub fn failure(&self, failure: &crate::error::LabError) {
        self.error(failure)
    }
}

#[doc(hidden)]
impl crate::report::bench::BenchReport {
    pub fn complaints(&self) -> Vec<String> {
        self.problems()
    }
    pub fn disturbance(&self) -> Option<String> {
        self.busy_host_warning()
    }
}

#[doc(hidden)]
impl crate::report::bench::Metric {
    pub fn more(self) -> Self {
        self.higher_is_better()
    }
    pub fn aside(self) -> Self {
        self.informational()
    }
}

#[doc(hidden)]
impl crate::report::bench::Spread {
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
impl crate::report::bench::Unit {
    pub fn text(self, value: f64) -> String {
        self.format(value)
    }
}

#[doc(hidden)]
impl crate::report::run::FaultSpan {
    pub fn hits(&self, node: &str) -> bool {
        self.affects(node)
    }
}

#[doc(hidden)]
impl crate::report::run::LaneState {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
    pub fn meaning(self) -> &'static str {
        self.description()
    }
}

#[doc(hidden)]
impl crate::report::run::RowKind {
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl crate::report::run::RunTimeline {
    pub fn standing(&self, t_us: u64) -> impl Iterator<Item = &crate::report::run::FaultSpan> {
        self.active_faults(t_us)
    }
}

#[doc(hidden)]
impl crate::report::terminal::progress::Progress {
    pub fn say(&self, text: &str) {
        self.set_message(text)
    }
}

#[doc(hidden)]
impl crate::scenario::Case {
    pub fn leave(&self) {
        self.clean_up()
    }
    pub fn not_done(&self, why: &str) -> crate::scenario::RunRecord {
        self.skipped_record(why)
    }
}

#[doc(hidden)]
impl crate::scenario::ExistingLab {
    pub fn of(name: &str) -> Result<Self, crate::error::LabError> {
        Self::inspect(name)
    }
    pub fn fit(&self, scenario: &mut crate::scenario::Scenario) {
        self.adapt_scenario(scenario)
    }
    pub fn allows(&self, plan: &crate::scenario::Plan) -> Result<(), crate::error::LabError> {
        self.check_support(plan)
    }
    pub fn leave(&self) -> Result<(), crate::error::LabError> {
        self.restore()
    }
}

#[doc(hidden)]
impl crate::scenario::Plan {
    pub fn of(
        scenario: &crate::scenario::Scenario,
        seed: crate::supervisor::protocol::HexSeed,
    ) -> Result<Self, crate::error::LabError> {
        Self::from_scenario(scenario, seed)
    }
    pub fn total(&self) -> u8 {
        self.total_nodes()
    }
    pub fn watched(&self) -> crate::disk::InterceptMode {
        self.intercept_mode()
    }
}

#[doc(hidden)]
impl crate::scenario::RunDir {
    pub fn json(
        &self,
        name: &str,
        value: &impl serde::Serialize,
    ) -> Result<(), crate::error::LabError> {
        self.write_json(name, value)
    }
    pub fn lines<T: serde::Serialize>(
        &self,
        name: &str,
        values: impl IntoIterator<Item = T>,
    ) -> Result<(), crate::error::LabError> {
        self.write_ndjson(name, values)
    }
}

#[doc(hidden)]
impl crate::scenario::artifacts::load_series::LoadSeries {
    pub fn columns(
        &self,
        width_us: u64,
        end_us: u64,
    ) -> Vec<crate::scenario::artifacts::load_series::TimeBucket> {
        self.buckets(width_us, end_us)
    }
}

#[doc(hidden)]
impl crate::scenario::artifacts::read::RecordedEvent {
    pub fn of(value: serde_json::Value) -> Self {
        Self::from_json(value)
    }
}

#[doc(hidden)]
impl crate::scenario::artifacts::read::RunJson {
    pub fn of(value: &serde_json::Value) -> Self {
        Self::from_json(value)
    }
    pub fn broken(&self) -> Vec<&crate::scenario::CheckResult> {
        self.failed_checks()
    }
}

#[doc(hidden)]
impl crate::scenario::artifacts::read::RunOutcome {
    pub fn of(word: &str) -> Self {
        Self::from_name(word)
    }
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl crate::scenario::plan::PlannedStep {
    pub fn deed(
        &self,
        nodes: u8,
    ) -> Result<Option<crate::fault::registry::ParsedStep>, crate::error::LabError> {
        self.parse_action(nodes)
    }
}

#[doc(hidden)]
impl crate::scenario::spec::expect::Expectations {
    pub fn of(&self, is_apache: bool) -> Self {
        self.for_server(is_apache)
    }
}

#[doc(hidden)]
impl crate::supervisor::ProgressSink {
    pub fn tell(&self, news: crate::supervisor::protocol::ProgressMessage) {
        self.send(news)
    }
}

#[doc(hidden)]
impl crate::supervisor::client::Connection {
    pub fn launch_to_measure(net: crate::net::NetKind) -> Result<Self, crate::error::LabError> {
        Self::launch_for_benchmark(net)
    }
    pub fn ender(&self) -> Result<impl FnOnce() + Send + use<>, crate::error::LabError> {
        self.finish_handle()
    }
}

#[doc(hidden)]
impl crate::supervisor::lab_dir::LabDir {
    pub fn note(
        &self,
        belongings: &crate::supervisor::lab_dir::CleanupList,
    ) -> Result<(), crate::error::LabError> {
        self.save_cleanup_list(belongings)
    }
}

#[doc(hidden)]
impl crate::supervisor::lab_dir::RuntimeDir {
    pub fn home(
        &self,
        name: &str,
    ) -> Result<crate::supervisor::lab_dir::LabDir, crate::error::LabError> {
        self.lab_dir(name)
    }
    pub fn last_words(&self, lab: &str) -> Result<std::path::PathBuf, crate::error::LabError> {
        self.startup_logs_dir(lab)
    }
}

#[doc(hidden)]
impl<'a> crate::fault::links::selector::SelectorResolver<'a> {
    pub async fn of(lab: &'a crate::ensemble::Ensemble, words: &[String]) -> Self {
        Self::new(lab, words).await
    }
}

#[doc(hidden)]
impl crate::probe::session::Session {
    pub async fn look(
        &mut self,
        path: &str,
    ) -> Result<
        (zkd::ids::Zxid, zkd::record::proto::DataResponse),
        crate::probe::session::SessionError,
    > {
        self.get_with_zxid(path).await
    }
}
