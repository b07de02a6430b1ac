//! Old method and constant names of the types in `session`.

use super::*;

#[doc(hidden)]
impl SessionTracker {
    forward!(check => check_and_claim_owner(
        &mut self, session: SessionId, owner: crate::session::Owner
    ) -> Result<(), crate::error::ErrorCode>);
    forward!(expired => mark_expired_as_closing(&mut self, now: Instant) -> Vec<SessionId>);
}

#[doc(hidden)]
impl crate::session::TouchCell {
    forward!(assign => bind_session(&self, session: SessionId, timeout_ms: i32));
    forward!(is_overdue => is_silent_past_timeout(&self, now: Instant) -> bool);
}
