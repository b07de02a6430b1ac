//! Old names of released public items, kept so that existing programs still compile.
//!
//! `in_a_b` holds the old names of the module `a::b`, which re-exports them. Do not use these names
//! in new code.

#![doc(hidden)]

mod methods;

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
    pub use crate::load::{self, steady as clients};
    pub mod check {
        pub use zklab_check::check::*;
        pub mod trees {
            pub use crate::observe::tree_readers::TreeReaders;
            pub use crate::observe::tree_readers::TreeReaders as Readers;
            pub use zklab_check::check::trees::*;
        }
    }
    pub use self::check::{logs, trees};
    pub use zklab_check::history;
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

pub(crate) mod in_clock_skew {
    pub use crate::clock_skew::check_host_support as check;
    pub use crate::clock_skew::set_process_skew as set;
}

pub(crate) mod in_disk_free_space {
    pub use crate::disk::free_space::check_space_to_start as check;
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

pub(crate) mod in_supervisor_lab_dir {
    pub use crate::supervisor::lab_dir::RUNTIME_DIR_ENV_VAR as ROOT_VARIABLE;
}
