//! The items of `check`, `history` and `id` that other programs may use.

/// Node names: `n3` is the server with `myid` 3.
pub mod id {
    #[doc(inline)]
    pub use zklab_base::id::{NodeId, VotingRole};
}

/// Recorded requests and responses of clients.
///
/// [`zklab_check::history`] describes the format of `history.ndjson`.
pub mod history {
    #[doc(inline)]
    pub use zklab_check::history::{
        EventLine, FinalLine, FinalZnode, History, HistoryLine, Op, OpIndex, OpKind, OpLine,
        OpPart, Outcome, ParseError, PartLine, PathId, SessionIndex, SessionLine, WatchEvent,
        WatchEventType,
    };

    /// Exports a history for linearizability checkers. See [`zklab_check::history::export`].
    pub mod export {
        #[doc(inline)]
        pub use zklab_check::history::export::ExportedZnodeOp;
    }
}

/// Checks a history, the servers' transaction logs and their data trees.
///
/// [`zklab_check`] describes the method.
pub mod check {
    #[doc(inline)]
    pub use zklab_check::{Rule, RuleResult, Verdict, Violation, check_history};

    /// Compares the servers' transaction logs. See [`zklab_check::logs`].
    pub mod logs {
        #[doc(inline)]
        pub use zklab_check::logs::{
            LogSpan, LoggedTxn, LogsVerdict, LogsViolation, OnDiskState, compare, read,
        };
    }

    /// Reads the servers' data trees, computes their digests, and finds the first difference.
    pub mod trees {
        #[doc(inline)]
        pub use zklab_check::trees::{Difference, TreeCopy, Znode};
        #[doc(inline)]
        pub use zklab_ensemble::observe::tree_readers::TreeReaders;
    }
}
