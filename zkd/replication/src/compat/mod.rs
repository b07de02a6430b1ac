//! Old names of released public items, kept so that existing programs still compile.
//!
//! `in_a_b` holds the old names of the module `a::b`, which re-exports them. Do not use these names
//! in new code.

#![doc(hidden)]

mod methods;

pub(crate) mod in_storage {
    pub use crate::storage::IntegrityError as Untrusted;
    pub use crate::storage::LogFileScanner as LogFile;
    pub use crate::storage::LogItem as LogPiece;
    pub use crate::storage::RecoveredData as Recovered;
    pub use crate::storage::SalvagedSnapshot as ReadableSnapshot;
    pub use crate::storage::rebuild_tree_at as tree_at;
}

pub(crate) mod in_zab {
    pub use crate::zab::BatchId as Mark;
    pub use crate::zab::LearnerMessage as Asked;
    pub use crate::zab::StepDownReason as Ending;
}

pub(crate) mod in_zab_wire {
    pub use crate::zab::wire::DEFAULT_PAYLOAD_MAX as DATA_MAX;
    pub use crate::zab::wire::ForwardedRequest as Forwarded;
    pub use crate::zab::wire::LearnerHello as Introduction;
    pub use crate::zab::wire::activate_packet as activate;
}

pub(crate) mod in_peer {
    pub use crate::peer::DriverCommand as Control;
    pub use crate::peer::HistoryDefect as Doubt;
    pub use crate::peer::StartServing as Serving;
    pub use crate::peer::WriteBatch as Batch;
}

pub(crate) mod in_zab_leader {
    pub use crate::zab::leader::SyncRequestOrigin as SyncFrom;
}
