//! The [`MemberSummary`] in the trailer of a vote. The vote itself describes its candidate, which
//! need not be the sender.

use std::fmt;
use std::sync::Arc;

use serde_json::Value;
use zkd_proto::event::ServerState;
use zkd_proto::ids::{ServerId, Zxid};
use zkd_state::data_state::{Contact, DataReason, MemberSummary, has_no_client_changes};
use zkd_state::pipeline::ZkServer;

use super::SharedIdentity;
use crate::election::Notification;

/// The server whose data tree a summary describes.
#[derive(Clone, Default)]
pub struct TreeSource(pub Option<Arc<ZkServer>>);

impl fmt::Debug for TreeSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TreeSource").finish_non_exhaustive()
    }
}

impl SharedIdentity {
    /// Returns this server's summary. The peer publishes it at each election, so that of a serving
    /// server is completed from the tree.
    pub(super) fn own_summary(&self) -> Option<Value> {
        let mut summary = self.status.own_summary()?;
        if let Some(server) = self.tree.0.as_ref().filter(|_| summary.role.is_some()) {
            let tree = server.tree().read();
            let zxid = tree.last_processed_zxid();
            summary.history = Some((zxid.epoch(), zxid));
            summary.znodes = Some(tree.node_count() as u64);
            summary.is_unused = has_no_client_changes(&tree);
            summary.is_restored = false;
        }
        serde_json::to_value(summary).ok()
    }

    /// Returns the summary that `sid` has `announced`, or else what its `notification` shows.
    pub(super) fn read_summary(
        &self,
        sid: ServerId,
        announced: Option<Value>,
        notification: &[u8],
    ) -> MemberSummary {
        if let Some(summary) = announced.and_then(|it| serde_json::from_value(it).ok()) {
            return summary;
        }

        let mut summary = MemberSummary::default();
        let Ok(Notification { state, vote, .. }) = Notification::decode(notification) else {
            return summary;
        };
        if state == ServerState::Leading {
            summary.role = Some(state);
        } else if vote.leader != sid {
            // A server keeps its history while it has no leader.
            if let Some(Contact::Responding(earlier)) = self.status.members().contact(sid) {
                (summary.history, summary.is_unused) = (earlier.history, earlier.is_unused);
            }
        } else if vote.zxid == Zxid::NONE {
            // The vote shows no reason, so this is the one with the most careful advice.
            summary.reason = DataReason::LostLogDir;
        } else if vote.zxid >= Zxid::ZERO {
            summary.history = Some((vote.peer_epoch, vote.zxid));
            summary.is_unused = vote.zxid == Zxid::ZERO;
        }
        summary
    }
}
