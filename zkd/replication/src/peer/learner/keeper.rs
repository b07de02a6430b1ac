//! Finds out whether the leader supports ClickHouse Keeper's write extensions.
//!
//! The probe is a REVALIDATE for the reserved session of the lease probe, with another argument.
//! Apache ZooKeeper and earlier releases of zkd respond "invalid".

use zkd_proto::log;
use zkd_state::pipeline::KeeperSupport;

use super::LearnerRole;
use super::pending_requests::Requester;
use crate::peer::PeerCore;
use crate::peer::lease::{LEASE_PROBE_SESSION_ID, keeper_probe_argument};

impl LearnerRole {
    /// Probes a new leader, if this server has the extensions enabled. Client requests, including
    /// those that a failover resends, wait for the response.
    pub(super) fn begin_keeper_probe(&mut self, core: &PeerCore) {
        if core.server.options().modes.keeper_extensions {
            self.features.may_lack_keeper_writes = true;
            core.server.set_keeper_support(KeeperSupport::Unknown);
            self.probe_keeper(core, Requester::KeeperProbe);
        }
    }

    /// Sends the probe, for this server or for one of its observers.
    pub(super) fn probe_keeper(&mut self, core: &PeerCore, requester: Requester) {
        let argument = keeper_probe_argument(core.server.options().server_id);
        self.revalidate(core, Some(requester), LEASE_PROBE_SESSION_ID, argument);
    }

    pub(super) fn on_keeper_probe_response(&mut self, core: &PeerCore, is_supported: bool) {
        self.features.may_lack_keeper_writes = !is_supported;
        if is_supported {
            return core
                .server
                .set_keeper_support(KeeperSupport::ReadsAndWrites);
        }
        let or_master = self.observer_master_id.map_or(String::new(), |master| {
            format!(" or the observer master (server {master})")
        });
        log::warn!(
            "offering only the reads of clickhouseKeeperExtensions: the leader \
             (server {}){or_master} lacks the writes; run zkd with this setting on every voter",
            self.leader
        );
        core.server.set_keeper_support(KeeperSupport::Reads);
    }
}
