//! Old names of released public items, kept so that existing programs still compile.
//!
//! `in_a_b` holds the old names of the module `a::b`, which re-exports them. Do not use these names
//! in new code.

#![doc(hidden)]

pub(crate) mod in_root;
mod methods;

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
