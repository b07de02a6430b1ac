//! Old names in the module `scenario`, including its old submodules.

pub use crate::scenario::CheckResult as Check;
pub use crate::scenario::ExistingLab as Guest;
pub use crate::scenario::ExpectationResult as Expected;
pub use crate::scenario::HostMonitor as HostMeter;
pub use crate::scenario::RunDir as Folder;
pub use crate::scenario::ServerSelection as Servers;
pub use crate::scenario::UserCommand as Subject;
pub use crate::scenario::root_cause_distance as rank;
pub use crate::scenario::shell_join as typed;
pub use crate::scenario::utc_timestamp as stamp;
pub mod chaos {
    pub use crate::scenario::spec::chaos::ChaosSpec as Chaos;
    pub use crate::scenario::spec::chaos::*;
}
pub mod condition {
    pub use crate::scenario::spec::condition::AfterTrigger as After;
    pub use crate::scenario::spec::condition::MessageTrigger as MessageWish;
    pub use crate::scenario::spec::condition::*;
}
pub mod expect {
    pub use crate::scenario::spec::expect::EnabledChecks as Checks;
    pub use crate::scenario::spec::expect::ExpectationResult as Expected;
    pub use crate::scenario::spec::expect::Expectations as Expect;
    pub use crate::scenario::spec::expect::*;
}
pub mod file {
    pub use crate::scenario::spec::DEFAULT_MIX as MIX;
    pub use crate::scenario::spec::FinalCondition as Demand;
    pub use crate::scenario::spec::FinalHeal as Healing;
    pub use crate::scenario::spec::*;
    /// Kinds of random faults, as `fault::registry::random_kinds` returns them.
    pub const FAULT_KINDS: [&str; 5] = ["partition", "process", "link", "disk", "clock"];
}
pub mod find {
    pub use crate::scenario::spec::discover::*;
}
pub mod folder {
    pub use crate::scenario::artifacts::RunDir as Folder;
    pub use crate::scenario::artifacts::*;
    pub mod load {
        pub use crate::scenario::artifacts::load_series::LoadSeries as Load;
        pub use crate::scenario::artifacts::load_series::TimeBucket as Column;
        pub use crate::scenario::artifacts::load_series::WriteGap as Gap;
        pub use crate::scenario::artifacts::load_series::*;
    }
    pub mod read {
        pub use crate::scenario::artifacts::read::DiscardedRuns as Gone;
        pub use crate::scenario::artifacts::read::RecordedAction as Deed;
        pub use crate::scenario::artifacts::read::RecordedEvent as Event;
        pub use crate::scenario::artifacts::read::RecordedSample as Sample;
        pub use crate::scenario::artifacts::read::RunData as Folder;
        pub use crate::scenario::artifacts::read::RunOutcome as Outcome;
        pub use crate::scenario::artifacts::read::discarded_runs as gone;
        pub use crate::scenario::artifacts::read::*;
    }
}
pub mod host {
    pub use crate::scenario::runner::host_monitor::HostMonitor as HostMeter;
    pub use crate::scenario::runner::host_monitor::IntervalStart as Mark;
    pub use crate::scenario::runner::host_monitor::describe_host as machine;
    pub use crate::scenario::runner::host_monitor::*;
}
pub mod program {
    pub use crate::scenario::runner::program::kill_leftover_programs as end_all;
    pub use crate::scenario::runner::program::*;
}
pub mod record {
    pub use crate::scenario::artifacts::record::CheckResult as Check;
    pub use crate::scenario::artifacts::record::ProgramResult as Ran;
    pub use crate::scenario::artifacts::record::*;
}
pub mod schema {
    pub use crate::scenario::spec::schema::*;
}
pub mod shipped {
    pub use crate::scenario::spec::builtin::BuiltinScenario as Shipped;
    pub use crate::scenario::spec::builtin::by_name as called;
    pub use crate::scenario::spec::builtin::*;
}
pub mod shrink {
    pub use crate::scenario::plan::shrink::ShrinkResult as Shrunk;
    pub use crate::scenario::plan::shrink::*;
}
pub use crate::fault::amount;
pub mod words {
    pub use crate::fault::step::*;
    /// Keywords that start a step. `fault::registry::TABLE` also has the newer ones.
    pub const VERBS: [&str; 22] = [
        "kill",
        "stop",
        "start",
        "restart",
        "pause",
        "resume",
        "partition",
        "majority",
        "minority",
        "halves",
        "isolate",
        "leader",
        "bridge",
        "ring",
        "one-way",
        "flap",
        "link",
        "heal",
        "drop",
        "hold",
        "disk",
        "clock",
    ];
}
