//! Old names of released public items, kept so that existing programs still compile.
//!
//! `in_a_b` holds the old names of the module `a::b`, which re-exports them. Do not use these names
//! in new code.

#![doc(hidden)]

mod methods;

pub(crate) mod in_auth {
    pub use crate::auth::CredentialsError as Refusal;
    pub use crate::auth::merge_ids as with_ids;
    pub use crate::auth::merge_ids_within_limit as add_ids;
}

pub(crate) mod in_auth_sasl {
    pub use crate::auth::sasl::CLIENT_REALM as CLIENTS;
    pub use crate::auth::sasl::SaslStep as Step;
}

pub(crate) mod in_auth_sasl_kerberos {
    pub use crate::auth::sasl::kerberos::GssOutcome as Proof;
    pub use crate::auth::sasl::kerberos::PrincipalMapping as Naming;
    pub use crate::auth::sasl::kerberos::split_principal as parts;
}

pub(crate) mod in_metrics {
    pub use crate::metrics::ALWAYS_EMPTY_SUMMARIES as NEVER_MEASURED;
    pub use crate::metrics::ALWAYS_ZERO_COUNTERS as NEVER_COUNTED;
    pub use crate::metrics::AckLatencySampler as AckMeter;
    pub use crate::metrics::DurationSummary as Timing;
    pub use crate::metrics::LastMinMaxSize as Sizes;
    pub use crate::metrics::METRIC_ALIASES as SAME;
    pub use crate::metrics::PROMETHEUS_STUB_SUMMARIES as NOT_MEASURED;
    pub use crate::metrics::TaggedDistribution as Recorded;
}

pub(crate) mod in_quorum {
    pub use crate::quorum::CommittedAndNextViews as Views;
    pub use crate::quorum::ReconfigError as Refusal;
}

pub(crate) mod in_tree {
    pub use crate::tree::DecodedNodes as Unpacked;
    pub use crate::tree::LoadProgress as Progress;
    pub use crate::tree::NodeDecoder as Unpacker;
    pub use crate::tree::QuotaValues as QuotaFigures;
    pub use crate::tree::TxnResult as Applied;
    pub use crate::tree::TxnResultBody as AppliedBody;
}

pub(crate) mod in_pipeline {
    pub use crate::pipeline::CloseReason as Fault;
    pub use crate::pipeline::ConnectError as Refusal;
    pub use crate::pipeline::DriverSubmission as Submit;
    pub use crate::pipeline::OutputStatus as OutState;
    pub use crate::pipeline::ReadInterest as Flow;
    pub mod moves {
        pub use crate::pipeline::session_move::is_move_to as is_to;
        pub use crate::pipeline::session_move::*;
    }
}

pub(crate) mod in_pipeline_audit {
    pub use crate::pipeline::audit::log_server_event as server;
}

pub(crate) mod in_tree_digest {
    pub use crate::tree::digest::is_included_in_digest as is_counted;
}

pub(crate) mod in_pipeline_session_move {
    pub use crate::pipeline::session_move::session_move_txn as record;
}
