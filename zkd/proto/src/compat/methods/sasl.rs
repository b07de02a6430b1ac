//! Old method and constant names of the types in `sasl`.

use super::*;

#[doc(hidden)]
impl Challenge {
    forward!(read => parse_response(&self, token: &[u8]) -> Result<DigestResponse, SaslError>);
}

#[doc(hidden)]
impl DigestResponse {
    forward!(check => verify_and_build_rspauth(
        &self, password: &crate::sasl::Secret
    ) -> Result<Vec<u8>, SaslError>);
}
