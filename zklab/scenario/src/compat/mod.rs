//! Old names of released public items, kept so that existing programs still compile.
//!
//! `in_a_b` holds the old names of the module `a::b`, which re-exports them. Do not use these names
//! in new code.

#![doc(hidden)]

pub(crate) mod in_scenario;
mod methods;

pub(crate) mod in_scenario_plan {
    pub use crate::scenario::plan::PlannedStep as Step;
    pub use crate::scenario::plan::StepTrigger as Anchor;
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
