//! Old method and constant names of the types in `auth`.

use super::*;

#[doc(hidden)]
impl Exchange {
    forward!(prove => set_gss_outcome(&mut self, proof: Result<GssOutcome, String>));
    forward!(proved => take_step_from_gss_outcome(
        &mut self, config: &SaslConfig
    ) -> Option<Result<SaslStep, SaslError>>);
    forward!(take_token => take_unverified_gss_token(&mut self) -> Option<Vec<u8>>);
}

#[doc(hidden)]
impl crate::auth::AuthConfig {
    forward!(permits => permits_or_skips_acl(
        &self, acl: &[crate::record::data::Acl], perm: i32, ids: &[crate::record::data::Id]
    ) -> bool);
    forward!(requires => is_enforced_scheme(&self, scheme: Scheme) -> bool);
    forward!(admits => meets_enforced_schemes(&self, ids: &[crate::record::data::Id]) -> bool);
}
