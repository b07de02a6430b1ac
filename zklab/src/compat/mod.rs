//! Old names of released public items, kept so that existing programs still compile.
//!
//! `in_a_b` holds the old names of the module `a::b`, which re-exports them. Do not use these names
//! in new code.

#![doc(hidden)]

pub(crate) mod in_root;
pub(crate) mod in_scenario;
mod methods;

pub(crate) mod in_event {
    pub use crate::event::DeliveryStatus as MessageFate;
    pub use crate::event::EventSource as Source;
    pub use crate::event::FaultDetails as FaultNote;
    pub use crate::event::WireMessageDetails as WireNote;
}

pub(crate) mod in_history {
    pub use crate::history::FinalZnode as Final;
    pub use crate::history::HistoryLine as Line;
    pub use crate::history::OpKind as Kind;
    pub use crate::history::OpPart as Part;
    pub use crate::history::ParseError as Malformed;
    pub use crate::history::SessionLine as MarkLine;
    pub use crate::history::WatchEvent as Event;
    pub use crate::history::WatchEventType as Happened;
}

pub(crate) mod in_history_export {
    pub use crate::history::export::ExportedZnodeOp as Call;
}

pub(crate) mod in_disk {
    pub use crate::disk::DiskFaultConfig as Orders;
    pub use crate::disk::FlipTarget as Flip;
    pub use crate::disk::FlippedBit as Flipped;
    pub use crate::disk::InterceptMode as Watch;
    pub use crate::disk::PowerLossReport as CutReport;
    pub use crate::disk::check_host_support as check;
    pub mod room {
        pub use crate::disk::free_space::check_headroom as is_enough;
        pub use crate::disk::free_space::free_bytes as free;
        pub use crate::disk::free_space::*;
    }
}

pub(crate) mod in_net {
    pub use crate::net::ForwardState as Gate;
    pub use crate::net::NamespacePaths as Door;
    pub use crate::net::NamespacedNetwork as Emulated;
    pub use crate::net::UnconnectedSocket as Way;
    pub mod wire {
        pub use crate::net::dissect::CloseKind as Ending;
        pub use crate::net::dissect::MessageRule as Rule;
        pub use crate::net::dissect::MessageType as Name;
        pub use crate::net::dissect::Observation as Sighting;
        pub use crate::net::dissect::ObservationKind as What;
        pub use crate::net::dissect::REPORT_DELAY_MAX as TOLD_WITHIN;
        pub use crate::net::dissect::VoteState as Claim;
        pub use crate::net::dissect::*;
    }
}

pub(crate) mod in_net_capture {
    pub use crate::net::capture::CaptureBatch as Batch;
    pub use crate::net::capture::CaptureReceiver as Captured;
    pub use crate::net::capture::CapturedPacket as Packet;
    pub use crate::net::capture::Disposition as Passed;
}

pub(crate) mod in_net_emulator {
    pub use crate::net::emulator::LinkTraffic as Traffic;
}

pub(crate) mod in_net_matrix {
    pub use crate::net::matrix::FIRST_NON_NODE_ENDPOINT as GUESTS;
    pub use crate::net::matrix::HOST_CLIENTS_ENDPOINT as CLIENTS;
    pub use crate::net::matrix::LinkMatrix as Matrix;
}

pub(crate) mod in_net_pcapng {
    pub use crate::net::pcapng::PcapngWriter as Writer;
}

pub(crate) mod in_node {
    pub use crate::node::VotingRole as Membership;
    pub mod kin {
        pub use crate::node::descendants::is_group_alive as is_left;
        pub use crate::node::descendants::kill_marked_processes as end;
        pub use crate::node::descendants::marker_env_var as mark;
        pub use crate::node::descendants::*;
    }
}

pub(crate) mod in_node_config {
    pub use crate::node::config::CommonConfig as Shape;
    pub use crate::node::config::startup_file as for_start;
}

pub(crate) mod in_node_process {
    pub use crate::node::process::ExitReason as Ended;
    pub use crate::node::process::ProcessHandle as Handle;
    pub use crate::node::process::ShellCommand as Shell;
    pub use crate::node::process::SpawnedServer as Spawned;
}

pub(crate) mod in_node_settings {
    pub use crate::node::settings::parse_setting as setting;
    pub use crate::node::settings::parse_variable as variable;
}

pub(crate) mod in_probe {
    pub use crate::probe::ProbeResult as Answer;
    pub use crate::probe::query as ask;
    pub mod client {
        pub use crate::probe::readiness::accepts_session as serves;
        pub use crate::probe::readiness::*;
    }
    pub mod words {
        pub use crate::probe::four_letter::parse_status as answer;
        pub use crate::probe::four_letter::send as ask;
        pub use crate::probe::four_letter::*;
    }
}

pub(crate) mod in_probe_feed {
    pub use crate::probe::feed::FeedReader as Feed;
}

pub(crate) mod in_probe_session {
    pub use crate::probe::session::handshake as greet;
    pub use zkd::client::SessionState as Ticket;
}

pub(crate) mod in_ensemble {
    pub use crate::ensemble::ProcessExit as End;
    pub use crate::ensemble::ReportedState as View;
    pub mod journal {
        pub use crate::ensemble::event_log::EventLog as Journal;
        pub use crate::ensemble::event_log::*;
    }
}

pub(crate) mod in_ensemble_apps {
    pub use crate::ensemble::apps::AppState as AppView;
    pub use crate::ensemble::apps::HOST_CLIENTS_SELECTOR as CLIENTS_WORD;
    pub use crate::ensemble::apps::network_slot as place;
}

pub(crate) mod in_ensemble_select {
    pub use crate::ensemble::select::find_node as among;
    pub use crate::ensemble::select::is_node_selector as is_node_word;
    pub use crate::ensemble::select::node_by_name as named;
}

pub(crate) mod in_ensemble_status {
    pub use crate::ensemble::status::NodeState as State;
    pub use crate::ensemble::status::probe_all_nodes as probe;
}

pub(crate) mod in_check {
    pub use crate::check::RuleResult as Judged;
    pub use crate::check::check_history as judge;
}

pub(crate) mod in_check_logs {
    pub use crate::check::logs::OnDiskState as Kept;
}

pub(crate) mod in_check_trees {
    pub use crate::check::trees::TreeCopy as Tree;
    pub use crate::check::trees::TreeReaders as Readers;
}

pub(crate) mod in_load {
    pub use crate::load::ClientKind as Via;
    pub use crate::load::LoadConfig as Plan;
    pub use crate::load::LoadHandle as Reins;
    pub use crate::load::LoadSummary as Summary;
    pub use crate::load::OpMix as Mix;
    pub use crate::load::WorkloadOp as Work;
    pub mod steady {
        pub use crate::load::writers::AckedWrite as Ack;
        pub use crate::load::writers::ClientImpact as Felt;
        pub use crate::load::writers::ContinuousWriters as Clients;
        pub use crate::load::writers::WriterStats as Tally;
        pub use crate::load::writers::*;
    }
}

pub(crate) mod in_observe {
    pub mod flow {
        pub use crate::observe::txn_trace::ServerProgress as FlowMark;
        pub use crate::observe::txn_trace::TraceCoverage as FlowScope;
        pub use crate::observe::txn_trace::TxnMessage as FlowNote;
        pub use crate::observe::txn_trace::TxnTrace as Flow;
        pub use crate::observe::txn_trace::*;
    }
    pub mod wire {
        pub use crate::observe::elections::InferredEvent as Told;
        pub use crate::observe::elections::matches_message as fits;
        pub use crate::observe::elections::*;
    }
    pub use crate::check::{self, logs, trees};
    pub use crate::history;
    pub use crate::load::{self, steady as clients};
}

pub(crate) mod in_observe_waterfall {
    pub use crate::observe::waterfall::AnalysisBySource as BySide;
    pub use crate::observe::waterfall::LeaderKill as Kill;
    pub use crate::observe::waterfall::PhaseAnalysis as PhasesTold;
    pub use crate::observe::waterfall::PhaseNotes as Notes;
    pub use crate::observe::waterfall::analyze as read;
    pub use crate::observe::waterfall::analyze_by_source as read_both;
    pub use crate::observe::waterfall::explain_failed_epochs as failed_attempts;
    pub use crate::observe::waterfall::join_names as join;
    pub use crate::observe::waterfall::leader_of_epoch as elected;
}

pub(crate) mod in_fault {
    pub use crate::fault::ClientScope as Clients;
    pub use crate::fault::FaultContext as Faults;
    pub use crate::fault::LinkFaultSet as Board;
    pub use crate::fault::LinkProfile as Profile;
    pub use crate::fault::LinkSettingsTrace as Trace;
    pub use crate::fault::PartitionStyle as Style;
    pub mod acts {
        pub use crate::fault::action::ActionReport as ActReport;
        pub use crate::fault::action::AppAction as AppAct;
        pub use crate::fault::action::NodeAction as Act;
        pub use crate::fault::action::node_action as act;
        pub use crate::fault::action::running_voters as running;
        pub use crate::fault::action::select_nodes as choose;
        pub use crate::fault::action::was_leader as led;
        pub use crate::fault::action::*;
    }
    pub mod step {
        pub use crate::fault::registry::FaultDescriptor as Row;
        pub use crate::fault::registry::ParsedStep as Deed;
        pub use crate::fault::registry::RequiredLabFeatures as Needs;
        pub use crate::fault::registry::StepOptions as Options;
        pub use crate::fault::registry::StepParseError as Wrong;
        pub use crate::fault::registry::is_option_keyword as says_how;
        pub use crate::fault::registry::*;
    }
    pub use crate::fault::links::{board, change, profile, trace, words};
}

pub(crate) mod in_fault_heal {
    pub use crate::fault::heal::HealScope as Scope;
    pub use crate::fault::heal::heal_scope as scope;
}

pub(crate) mod in_fault_links {
    pub use crate::fault::links::ClientScope as Clients;
    pub use crate::fault::links::LinkFaultSet as Board;
    pub use crate::fault::links::LinkProfile as Profile;
    pub use crate::fault::links::LinkSettingsTrace as Trace;
    pub use crate::fault::links::PartitionStyle as Style;
    pub mod board {
        pub use crate::fault::links::active::FaultLayer as Layer;
        pub use crate::fault::links::active::HealOutcome as Healed;
        pub use crate::fault::links::active::LinkEffect as Effect;
        pub use crate::fault::links::active::LinkFaultSet as Board;
        pub use crate::fault::links::active::*;
    }
    pub mod words {
        pub use crate::fault::links::selector::SelectorResolver as Names;
        pub use crate::fault::links::selector::link_name as name;
        pub use crate::fault::links::selector::link_names as names;
        pub use crate::fault::links::selector::*;
    }
}

pub(crate) mod in_fault_links_change {
    pub use crate::fault::links::change::format_duration as span;
    pub use crate::fault::links::change::format_rate as bits;
    pub use crate::fault::links::change::parse_burst as burst;
    pub use crate::fault::links::change::parse_probability as chance;
    pub use crate::fault::links::change::parse_rate as rate;
    pub use crate::fault::links::change::parse_size as size;
}

pub(crate) mod in_fault_links_partition {
    pub use crate::fault::links::partition::ClientScope as Clients;
    pub use crate::fault::links::partition::LinkEnds as Pair;
    pub use crate::fault::links::partition::PARTITION_KIND_NAMES as KINDS;
    pub use crate::fault::links::partition::PartitionStyle as Style;
    pub use crate::fault::links::partition::bridge_partition_links as bridge;
    pub use crate::fault::links::partition::complement as rest;
    pub use crate::fault::links::partition::draw_flap_delay_ms as flap_ms;
    pub use crate::fault::links::partition::map_to_slots as among;
    pub use crate::fault::links::partition::random_half as half;
    pub use crate::fault::links::partition::ring_partition_links as ring;
}

pub(crate) mod in_fault_links_profile {
    pub use crate::fault::links::profile::LinkProfile as Profile;
}

pub(crate) mod in_fault_links_trace {
    pub use crate::fault::links::trace::LinkSettingsTrace as Trace;
}

pub(crate) mod in_fault_members {
    pub use crate::fault::members::is_add_step as adds;
}

pub(crate) mod in_fault_message {
    pub use crate::fault::message::DropOrHoldReport as WithholdReport;
    pub use crate::fault::message::DropOrHoldRequest as WithholdRequest;
    pub use crate::fault::message::InterceptRules as Rules;
    pub use crate::fault::message::InterceptedMessage as Catch;
    pub use crate::fault::message::MessageFilter as Want;
    pub use crate::fault::message::MessageSelection as MessageRequest;
    pub use crate::fault::message::install_drop_or_hold_rule as withhold;
    pub use crate::fault::message::parse_message_type as name;
    pub use crate::fault::message::record_interception as on_catch;
    pub use crate::fault::message::require_decoding_emulator as reader;
    pub use crate::fault::message::resolve_filter as want;
}

pub(crate) mod in_fault_network {
    pub use crate::fault::network::FaultDuration as Span;
    pub use crate::fault::network::LinkSpec as Wish;
    pub use crate::fault::network::inject_link_fault as set;
    pub use crate::fault::network::link_status_report as show;
    pub use crate::fault::network::new_link_fault_set as board;
    pub use crate::fault::network::record_healed as tell_healed;
}

pub(crate) mod in_fault_partition {
    pub use crate::fault::links::partition::{Clients, Pair, Style, among, between_all, rest};
    pub use crate::fault::partition::PARTITION_KIND_NAMES as KINDS;
    pub use crate::fault::partition::bridge_partition_links as bridge;
    pub use crate::fault::partition::draw_flap_delay_ms as flap_ms;
    pub use crate::fault::partition::parse_style as style;
    pub use crate::fault::partition::random_half as half;
    pub use crate::fault::partition::ring_partition_links as ring;
}

pub(crate) mod in_fault_process {
    pub use crate::fault::process::FailureMode as Death;
    pub use crate::fault::process::KillOptions as Way;
    pub use crate::fault::process::SERVE_TIMEOUT as SERVE_PATIENCE;
    pub use crate::fault::process::STOP_TIMEOUT as STOP_PATIENCE;
    pub use crate::fault::process::check_failure_mode as check_death;
    pub use crate::fault::process::terminate as end_with;
}

pub(crate) mod in_bench {
    pub use crate::bench::BackgroundClients as Bystanders;
    pub use crate::bench::BackgroundStats as Seen;
    pub use crate::bench::BenchPlan as Plan;
    pub use crate::bench::FailoverLoad as Pressure;
    pub use crate::bench::HostLoad as Others;
    pub use crate::bench::HostLoadMeter as Since;
    pub use crate::bench::Measurement as Outcome;
    pub use crate::bench::Milestone as Edge;
    pub use crate::bench::MntrResponses as Monitored;
    pub use crate::bench::PendingMntr as Syncs;
    pub use crate::bench::PerProcessResult as Part;
    pub use crate::bench::ResourceUsage as Usage;
    pub use crate::bench::TimeSlice as Slice;
    pub use crate::bench::Workload as Work;
    pub use crate::bench::create_large_tree as fill;
    pub use crate::bench::measure_idle_sessions as idle;
    pub use crate::bench::measure_idle_sessions_part as idle_part;
    pub use crate::bench::measure_session_churn as churn;
    pub use crate::bench::measure_watch_delivery as watchers;
    pub use crate::bench::overwrite_tree_znodes as overwrite;
    pub use crate::bench::time_first_read as first_read;
    pub mod floor {
        pub use crate::bench::baseline::RELAY_MODES as WAYS;
        pub use crate::bench::baseline::RelayMode as Way;
        pub use crate::bench::baseline::*;
    }
}

pub(crate) mod in_bench_contention {
    pub use crate::bench::contention::amdahl_speedup as growth;
    pub use crate::bench::contention::driver_and_client_cpu_ns as thread_times;
}

pub(crate) mod in_bench_usage {
    pub use crate::bench::usage::MntrResponses as Monitored;
    pub use crate::bench::usage::PendingMntr as Syncs;
    pub use crate::bench::usage::ResourceUsage as Usage;
    pub use crate::bench::usage::reset_peaks as forget_peaks;
}

pub(crate) mod in_supervisor {
    pub use crate::supervisor::ProgressSink as NewsSink;
    pub mod guard {
        pub use crate::supervisor::reaper::REAPER_SUBCOMMAND as GUARD;
        pub use crate::supervisor::reaper::*;
    }
    pub mod home {
        pub use crate::supervisor::lab_dir::CleanupList as Belongings;
        pub use crate::supervisor::lab_dir::DataLocation as DataPlace;
        pub use crate::supervisor::lab_dir::LabDir as Home;
        pub use crate::supervisor::lab_dir::LabLock as Held;
        pub use crate::supervisor::lab_dir::RuntimeDir as Root;
        pub use crate::supervisor::lab_dir::*;
    }
    pub mod origin {
        pub use crate::supervisor::import::ImportSource as Origin;
        pub use crate::supervisor::import::*;
    }
    pub mod wire {
        pub use crate::fault::message::withhold;
        pub use crate::supervisor::packet_events::PacketObserverState as Wire;
        pub use crate::supervisor::packet_events::*;
    }
    pub use crate::fault::{disk as power, heal};
    pub mod network {
        pub use crate::fault::network::{Span, Wish, board, reset, set, show};
        pub use crate::fault::partition::{partition, style};
    }
    pub mod orders {
        pub use crate::fault::clock::ClockRequest;
        pub use crate::fault::disk::DiskRequest;
    }
}

pub(crate) mod in_supervisor_client {
    pub use crate::supervisor::client::InterimMessage as Early;
    pub use crate::supervisor::client::SUPERVISE_SUBCOMMAND as SUPERVISE;
}

pub(crate) mod in_supervisor_lifecycle {
    pub use crate::fault::process::{Way, kill, pause, resume, stop};
    pub use crate::supervisor::lifecycle::RestartOptions as Restart;
    pub use crate::supervisor::lifecycle::namespace_paths as door;
}

pub(crate) mod in_supervisor_protocol {
    pub use crate::supervisor::protocol::ActionReport as ActReport;
    pub use crate::supervisor::protocol::AppAction as AppAct;
    pub use crate::supervisor::protocol::AppInfo as InfoApp;
    pub use crate::supervisor::protocol::DropOrHoldReport as WithholdReport;
    pub use crate::supervisor::protocol::DropOrHoldRequest as WithholdRequest;
    pub use crate::supervisor::protocol::FailureMode as Death;
    pub use crate::supervisor::protocol::ImportedData as Beginning;
    pub use crate::supervisor::protocol::InterceptedMessage as Catch;
    pub use crate::supervisor::protocol::LabInfo as Info;
    pub use crate::supervisor::protocol::MessageSelection as MessageRequest;
    pub use crate::supervisor::protocol::NodeAction as Act;
    pub use crate::supervisor::protocol::NodeInfo as InfoNode;
    pub use crate::supervisor::protocol::NodeStateAfterStart as StepNode;
    pub use crate::supervisor::protocol::ProgressMessage as News;
    pub use crate::supervisor::protocol::StateAfterNodeStart as Step;
    pub use crate::supervisor::protocol::SyncDetails as Synced;
    pub use crate::supervisor::protocol::WriteTraceReport as FlowReport;
    pub use crate::supervisor::protocol::WriteTraceRequest as FlowRequest;
}

pub(crate) mod in_supervisor_up {
    pub use crate::supervisor::up::LabParts as Design;
    pub use crate::supervisor::up::build_parts as design;
}

pub(crate) mod in_scenario_plan {
    pub use crate::scenario::plan::PlannedStep as Step;
    pub use crate::scenario::plan::StepTrigger as Anchor;
}

pub(crate) mod in_report {
    pub use crate::report::Printer as Out;
    pub use crate::report::check_written as is_written;
    pub use crate::report::format_bytes as bytes;
    pub use crate::report::format_ms as time;
    pub use crate::report::format_uptime as age;
    pub mod apps {
        pub use crate::report::terminal::apps::print_actions as acted;
        pub use crate::report::terminal::apps::*;
    }
    pub mod beside {
        pub use crate::report::terminal::test::print_result as ended;
        pub use crate::report::terminal::test::print_start as begins;
        pub use crate::report::terminal::test::*;
    }
    pub mod cases {
        pub use crate::report::terminal::cases::comparison as side_by_side;
        pub use crate::report::terminal::cases::*;
    }
    pub mod election {
        pub use crate::report::terminal::election::print_result as killed;
        pub use crate::report::terminal::election::table_row as one_line;
        pub use crate::report::terminal::election::*;
    }
    pub mod ensemble {
        pub use crate::report::terminal::ensemble::format_action as act;
        pub use crate::report::terminal::ensemble::membership_changed as changed;
        pub use crate::report::terminal::ensemble::print_actions as acted;
        pub use crate::report::terminal::ensemble::*;
    }
    pub mod history {
        pub use crate::report::terminal::history::format_count as count;
        pub use crate::report::terminal::history::print_verdict as judged;
        pub use crate::report::terminal::history::*;
    }
    pub mod network {
        pub use crate::report::terminal::network::*;
    }
    pub mod paint {
        pub use crate::report::terminal::color::Colorizer as Paint;
        pub use crate::report::terminal::color::is_color_allowed as is_wanted;
        pub use crate::report::terminal::color::*;
    }
    pub mod progress {
        pub use crate::report::terminal::progress::*;
    }
}

pub(crate) mod in_report_bench {
    pub use crate::report::bench::BenchReport as Report;
    pub use crate::report::bench::Chart as Picture;
    pub use crate::report::bench::ComparedServer as Side;
    pub use crate::report::bench::Metric as Kind;
    pub use crate::report::bench::MinMedianMax as Spread;
    pub use crate::report::bench::UsagePerOp as Used;
    pub use crate::report::bench::charts as pictures;
}

pub(crate) mod in_report_bench_goals {
    pub use crate::report::bench::goals::GoalResult as Line;
    pub use crate::report::bench::goals::chart as picture;
}

pub(crate) mod in_report_run {
    pub use crate::report::run::CaseEntry as Case;
    pub use crate::report::run::ComparisonRow as Compared;
    pub use crate::report::run::DiagramRow as Row;
    pub use crate::report::run::DiscardedRuns as Gone;
    pub use crate::report::run::ElectionOutcome as End;
    pub use crate::report::run::EpochStart as Epoch;
    pub use crate::report::run::FaultSpan as Fault;
    pub use crate::report::run::HostStall as Stall;
    pub use crate::report::run::InconclusiveMapping as Doubt;
    pub use crate::report::run::LagSeries as Lag;
    pub use crate::report::run::LoadSeries as Load;
    pub use crate::report::run::NodeDisplayState as LaneState;
    pub use crate::report::run::RecordedAction as Deed;
    pub use crate::report::run::RecordedEvent as Event;
    pub use crate::report::run::RecordedSample as Sample;
    pub use crate::report::run::RowKind as Tone;
    pub use crate::report::run::RunData as Folder;
    pub use crate::report::run::RunIndex as Index;
    pub use crate::report::run::RunOutcome as Outcome;
    pub use crate::report::run::RunTimeline as Story;
    pub use crate::report::run::StateSpan as Span;
    pub use crate::report::run::TimeBucket as Column;
    pub use crate::report::run::TimelineLane as Lane;
    pub use crate::report::run::WitnessEntry as Proof;
    pub use crate::report::run::WriteGap as Gap;
    pub use crate::report::run::comparison_markdown as compared;
    pub use crate::report::run::discarded_runs as gone;
    pub use crate::report::run::read_root_cause as cause;
}

pub(crate) mod in_cli {
    pub use crate::cli::GlobalArgs as Global;
    pub use crate::cli::MessageFaultArgs as MessageArgs;
    pub use crate::cli::absolute_data_dir as data_dir;
    pub use crate::cli::command_with_grouped_help as command;
    pub use crate::cli::parse_node_server as version_of;
    pub mod wire {
        pub use crate::cli::message::*;
    }
}

pub(crate) mod in_cli_bench {
    pub use crate::cli::bench::BenchMode as Mode;
}

pub(crate) mod in_cli_run {
    pub use crate::cli::run::KeepPolicy as Keep;
}

pub(crate) mod in_id {
    pub use crate::id::VotingRole as Membership;
}

pub(crate) mod in_clock_skew {
    pub use crate::clock_skew::check_host_support as check;
    pub use crate::clock_skew::set_process_skew as set;
}

pub(crate) mod in_disk_free_space {
    pub use crate::disk::free_space::check_space_to_start as check;
}

pub(crate) mod in_net_link {
    pub use crate::net::link::DEFAULT_QUEUE_BYTES as QUEUE_BYTES;
}

pub(crate) mod in_probe_readiness {
    pub use crate::probe::readiness::first_accepting_session as first_to_serve;
}

pub(crate) mod in_syscall {
    pub use crate::syscall::wait_for_intercepted_call as wait;
}

pub(crate) mod in_syscall_seccomp {
    pub use crate::syscall::seccomp::let_kernel_execute as resume;
}

pub(crate) mod in_observe_elections {
    pub use crate::observe::elections::ElectionEventInferrer as WireObserver;
}

pub(crate) mod in_fault_action {
    pub use crate::fault::action::build_action_report as report;
}

pub(crate) mod in_fault_amount {
    pub use crate::fault::amount::AmountDistribution as Choice;
}

pub(crate) mod in_fault_clock {
    pub use crate::fault::clock::skew_or_restore_clocks as clock;
}

pub(crate) mod in_fault_disk {
    pub use crate::fault::disk::PowerCutOptions as PowerCut;
    pub use crate::fault::disk::heal_disk_faults as clear;
    pub use crate::fault::disk::inject_disk_fault as disk;
}

pub(crate) mod in_bench_baseline {
    pub use crate::bench::baseline::RELAY_SUBCOMMAND as RELAY;
}

pub(crate) mod in_supervisor_lab_dir {
    pub use crate::supervisor::lab_dir::RUNTIME_DIR_ENV_VAR as ROOT_VARIABLE;
}

pub(crate) mod in_scenario_artifacts_record {
    pub use crate::scenario::artifacts::record::root_cause_distance as rank;
}

pub(crate) mod in_scenario_chaos_mesh {
    pub use crate::scenario::chaos_mesh::InexactStepNote as Remark;
    pub use crate::scenario::chaos_mesh::KubernetesTarget as Cluster;
}

pub(crate) mod in_scenario_spec {
    pub use crate::scenario::spec::RandomFaultSpec as FaultModel;
    pub use crate::scenario::spec::UnresolvedStep as StepModel;
}

pub(crate) mod in_scenario_spec_condition {
    pub use crate::scenario::spec::condition::AWAITABLE_EVENTS as EVENTS;
    pub use crate::scenario::spec::condition::WhenCondition as Condition;
}

pub(crate) mod in_scenario_spec_discover {
    pub use crate::scenario::spec::discover::read_scenario_text as text;
}

pub(crate) mod in_report_terminal_ensemble {
    pub use crate::report::terminal::ensemble::format_startup_step as step;
}

pub(crate) mod in_report_terminal_history {
    pub use crate::report::terminal::history::print_log_comparison as logs;
}

pub(crate) mod in_report_terminal_network {
    pub use crate::report::terminal::network::print_drop_or_hold_report as withheld;
}

pub(crate) mod in_cli_message {
    pub use crate::cli::message::MessageFaultArgs as MessageArgs;
}

pub(crate) mod in_cli_value {
    pub use crate::cli::value::absolute_data_dir as data_dir;
    pub use crate::cli::value::parse_node_server as version_of;
    pub use crate::cli::value::parse_read_write_ratio as ratio;
}
