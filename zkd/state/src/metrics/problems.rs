//! Partial failures of the ensemble's servers, as this server knows them.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use zkd_proto::ids::ServerId;

/// A partial failure of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    /// A write to its transaction log or epoch files does not finish.
    DiskStalled,
    /// Its acknowledgements are far behind the leader's proposals.
    Lagging,
    /// The leader cannot connect to its election or quorum port.
    Unreachable,
}

impl Problem {
    /// Every kind of problem.
    pub const ALL: [Self; 3] = [Self::DiskStalled, Self::Lagging, Self::Unreachable];

    /// Returns the name of the gauge that is 1 for each affected server.
    pub fn metric_name(self) -> &'static str {
        match self {
            Self::DiskStalled => "server_disk_stalled",
            Self::Lagging => "server_lagging",
            Self::Unreachable => "server_unreachable",
        }
    }
}

/// The set of current problems, each with the affected server.
#[derive(Debug, Default)]
pub struct Problems(Mutex<BTreeSet<(Problem, ServerId)>>);

impl Problems {
    /// Records whether `sid` has `problem`. Returns true if that is a change.
    pub fn set(&self, problem: Problem, sid: ServerId, is_present: bool) -> bool {
        match is_present {
            true => self.0.lock().insert((problem, sid)),
            false => self.0.lock().remove(&(problem, sid)),
        }
    }

    /// Returns the servers that have `problem`.
    pub fn servers_with(&self, problem: Problem) -> Vec<ServerId> {
        let all = self.0.lock();
        let found = all.iter().filter(|(kind, _)| *kind == problem);
        found.map(|(_, sid)| *sid).collect()
    }
}
