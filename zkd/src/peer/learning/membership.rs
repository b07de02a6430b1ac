//! What a leader's stream says of the ensemble, and what that makes of this learner.
//!
//! Counterpart: the reconfig cases of `Follower.processPacket`, `Observer.processPacket` and `Learner.syncWithLeader`.

use std::sync::Arc;

use super::Learning;
use crate::event::ServerState;
use crate::ids::Zxid;
use crate::jute::{Reader, Record};
use crate::peer::Core;
use crate::peer::configuration::version_of;
use crate::record::opcode::OpCode;
use crate::record::txn::{Txn, TxnHeader, TxnRecord};
use crate::zab::{LearnerReady, Proposal, Write};

impl Learning {
    pub(super) fn follow_membership(&mut self, core: &mut Core, ready: &LearnerReady) {
        if !self.serving && !ready.up_to_date {
            // The txns of a synchronization are committed only once a quorum has them: NEWLEADER alone counts.
            if ready
                .write
                .iter()
                .any(|write| matches!(write, Write::CurrentEpoch(_)))
            {
                core.expect_view(self.offered().and_then(|text| core.newer_view(&text)));
            }
            return;
        }
        let before = core.config.view.version();
        if ready.up_to_date
            && let Some(text) = self.offered()
        {
            // Apache's NEWLEADER also names a change of this epoch that is still under way.
            let committed = self
                .zab
                .last_committed()
                .max(Zxid::new(self.zab.epoch(), 0));
            let version = Zxid(version_of(&text).unwrap_or_default());
            if version <= committed || version.epoch() != committed.epoch() {
                core.on_committed_list(self.leader, &text);
            }
        }
        for text in ready.committed.iter().filter_map(new_ensemble) {
            core.on_committed_list(self.leader, &text);
        }
        for write in &ready.write {
            if let Write::Txn(proposal) = write
                && let Some(text) = new_ensemble(proposal)
            {
                core.expect_view(core.newer_view(&text));
            }
        }
        let view = &core.config.view;
        if view.version() == before {
            return;
        }
        let leader = ready.designated.unwrap_or(self.leader);
        let observes = core.config.my_id.is_some_and(|me| view.is_observer(me));
        let reason = if leader != self.leader || !view.may_lead(leader) {
            "the new ensemble has another leader"
        } else if observes != (self.state == ServerState::Observing) {
            "this server has another role in the new configuration"
        } else {
            return;
        };
        self.designated = Some(leader);
        self.closed = Some(reason.to_owned());
    }

    /// The ensemble that NEWLEADER named.
    fn offered(&self) -> Option<Arc<str>> {
        Some(str::from_utf8(&self.zab.leader_config()?).ok()?.into())
    }
}

/// The text of the ensemble that a txn makes, if it is a reconfiguration.
fn new_ensemble(proposal: &Proposal) -> Option<Arc<str>> {
    let header = TxnHeader::decode(&mut Reader::new(&proposal.txn)).ok()?;
    if header.kind != OpCode::Reconfig.code() {
        return None;
    }
    match TxnRecord::from_bytes(&proposal.txn).ok()?.txn {
        Txn::SetData(set) => Some(str::from_utf8(&set.data?).ok()?.into()),
        _ => None,
    }
}
