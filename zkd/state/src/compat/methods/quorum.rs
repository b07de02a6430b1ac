//! Old method and constant names of the types in `quorum`.

use super::*;

#[doc(hidden)]
impl crate::quorum::QuorumVerifier {
    forward!(granted_to => with_oracle_grant(&self, sid: ServerId) -> Self);
    forward!(and => joint_with(&self, other: &Self) -> Self);
}

#[doc(hidden)]
impl crate::quorum::ReconfigRules {
    pub fn next(
        self,
        current: &View,
        request: &crate::record::proto::ReconfigRequest,
        zxid: Zxid,
        is_synced: impl FnOnce(&crate::quorum::QuorumVerifier) -> bool,
    ) -> Result<View, crate::quorum::ReconfigError> {
        self.next_view(current, request, zxid, is_synced)
    }
}
