//! What the `tree` operations may expect of the servers.

use std::time::Duration;

/// The requests and guarantees of all servers, throughout a workload. The default fits every
/// release of Apache ZooKeeper, with any settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TreeFeatures {
    /// The `digest` scheme works, so that ACLs can grant a user more than the world.
    pub(in crate::load) has_user: bool,
    /// The servers accept clients without the credentials of the lab, which are a super user's.
    pub(in crate::load) accepts_anonymous: bool,
    /// The servers check each request against the current ACL.
    pub(in crate::load) enforces_acls: bool,
    pub(in crate::load) has_create2: bool,
    /// The servers have containers, and delete none that has never had a child.
    pub(in crate::load) has_containers: bool,
    /// The servers have TTL znodes, and their clocks are right.
    pub(in crate::load) has_ttl_znodes: bool,
    /// A connection can have watches of several modes on one znode (ZOOKEEPER-4466).
    pub(in crate::load) mixes_watches: bool,
    /// The longest interval between two runs of the reaper, if it is known.
    pub(in crate::load) reaper_interval: Option<Duration>,
    /// The servers have no local sessions.
    pub(in crate::load) has_only_global_sessions: bool,
}
