//! Old names of released public items, kept so that existing programs still compile.
//!
//! `in_a_b` holds the old names of the module `a::b`, which re-exports them. Do not use these names
//! in new code.

#![doc(hidden)]

mod methods;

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

pub(crate) mod in_bench_baseline {
    pub use crate::bench::baseline::RELAY_SUBCOMMAND as RELAY;
}
