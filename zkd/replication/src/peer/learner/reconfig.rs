//! Applies the reconfigurations that a learner receives from its leader.
//!
//! Apache counterparts: the reconfig cases of `Follower.processPacket`, `Observer.processPacket`
//! and `Learner.syncWithLeader`.

use std::sync::Arc;

use zkd_proto::event::ServerState;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{Reader, Record};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{Txn, TxnHeader, TxnRecord};

use super::LearnerRole;
use crate::peer::PeerCore;
use crate::peer::configuration::version_of;
use crate::zab::{LearnerReady, Proposal, Write};

impl LearnerRole {
    /// Updates the pending and the committed configuration from Zab's output. Ends the role if the
    /// new configuration changes the leader or this server's role.
    pub(super) fn apply_reconfigs(&mut self, core: &mut PeerCore, ready: &LearnerReady) {
        if !self.serving && !ready.up_to_date {
            // Transactions received during learner synchronization are committed only once a quorum
            // has them. Until then, only the configuration in NEWLEADER counts, as pending.
            if ready
                .write
                .iter()
                .any(|write| matches!(write, Write::CurrentEpoch(_)))
            {
                let text = self.newleader_config_text();
                core.set_next_view(text.and_then(|text| core.parse_view_if_newer(&text)));
            }
            return;
        }

        let old_version = core.config.view.version();
        if ready.up_to_date
            && let Some(text) = self.committed_newleader_text()
        {
            core.on_committed_list(self.leader, &text);
        }
        for text in ready.committed.iter().filter_map(reconfig_text) {
            core.on_committed_list(self.leader, &text);
        }

        for write in &ready.write {
            if let Write::Txn(proposal) = write
                && let Some(text) = reconfig_text(proposal)
            {
                core.set_next_view(core.parse_view_if_newer(&text));
            }
        }

        let view = &core.config.view;
        if view.version() == old_version {
            return;
        }

        let leader = ready.designated.unwrap_or(self.leader);
        let observes = core.config.my_id.is_some_and(|me| view.is_observer(me));
        let reason = if leader != self.leader || !view.may_lead(leader) {
            "the new configuration has a different leader"
        } else if observes != (self.state == ServerState::Observing) {
            "this server has another role in the new configuration"
        } else {
            return;
        };
        self.designated = Some(leader);
        self.close_reason = Some(reason.to_owned());
    }

    /// Returns the configuration text that NEWLEADER carried and UPTODATE has committed. An Apache
    /// leader's NEWLEADER may name a change of this epoch that is not committed yet.
    pub(super) fn committed_newleader_text(&self) -> Option<Arc<str>> {
        let text = self.newleader_config_text()?;
        let committed = Zxid::new(self.zab.epoch(), 0).max(self.zab.last_committed());
        let version = Zxid(version_of(&text).unwrap_or_default());
        (version <= committed || version.epoch() != committed.epoch()).then_some(text)
    }

    /// Returns the configuration text that NEWLEADER carried.
    fn newleader_config_text(&self) -> Option<Arc<str>> {
        let text = self.zab.newleader_config_text()?;
        Some(str::from_utf8(&text).ok()?.into())
    }
}

/// Returns the configuration text that a transaction sets, if it is a reconfiguration.
fn reconfig_text(proposal: &Proposal) -> Option<Arc<str>> {
    let header = TxnHeader::decode(&mut Reader::new(&proposal.txn)).ok()?;
    if header.kind != OpCode::Reconfig.code() {
        return None;
    }
    match TxnRecord::from_bytes(&proposal.txn).ok()?.txn {
        Txn::SetData(set) => Some(str::from_utf8(&set.data?).ok()?.into()),
        _ => None,
    }
}
