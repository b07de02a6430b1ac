//! Kerberos (the GSSAPI mechanism, RFC 4752): maps a verified principal to an ACL id. `runtime`
//! verifies the tokens.
//!
//! Invariant: a client's id comes from its ticket, never from a name that the client claims. The
//! Apache counterpart, `SaslServerCallbackHandler`, trusts the claimed name if no rule matches.

use super::SaslError;

/// Result of verifying a GSSAPI token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GssOutcome {
    /// Another round is needed: send this token and wait for the response.
    Challenge(Vec<u8>),
    /// The client is authenticated with this identity.
    Known(Identity),
}

/// Identity of a client that presented a valid Kerberos ticket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The ticket's client principal: `name@REALM` or `name/host@REALM`.
    pub principal: String,
    /// Short name from the `security.auth_to_local` rules, or `None` if no rule matches.
    pub local_name: Option<String>,
    /// Authorization id: the user that the client wants to act as. Empty means the client itself.
    pub acts_as: String,
}

/// Selects the parts of a principal that are removed to form its ACL id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrincipalMapping {
    /// Removes the host (`kerberos.removeHostFromPrincipal`).
    pub drops_host: bool,
    /// Removes the realm (`kerberos.removeRealmFromPrincipal`).
    pub drops_realm: bool,
}

/// Splits a principal into name, host and realm. Returns `None` if it has any other form.
#[must_use]
pub fn split_principal(principal: &str) -> Option<(&str, Option<&str>, &str)> {
    let (name, realm) = principal.split_once('@')?;
    let (name, host) = match name.split_once('/') {
        Some((name, host)) => (name, Some(host)),
        None => (name, None),
    };
    let is_plain = |part: &str| !part.contains(['/', '@', '\\']);
    let all = [name, realm, host.unwrap_or_default()];
    all.into_iter().all(is_plain).then_some((name, host, realm))
}

impl PrincipalMapping {
    /// Returns the ACL id for `identity`.
    pub(super) fn acl_id(self, identity: &Identity) -> Result<String, SaslError> {
        let principal = &identity.principal;
        let Some((_, host, realm)) = split_principal(principal) else {
            return Err(SaslError::Kerberos(format!(
                "principal {principal:?} cannot be used in an ACL: expected name@REALM or \
                 name/host@REALM"
            )));
        };
        let Some(name) = &identity.local_name else {
            return Ok(principal.clone());
        };
        let host = host.filter(|_| !self.drops_host);
        let host = host.map_or_else(String::new, |host| format!("/{host}"));
        let realm = if self.drops_realm {
            String::new()
        } else {
            format!("@{realm}")
        };
        Ok(format!("{name}{host}{realm}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_principals_to_acl_ids() {
        let id = |principal: &str, local_name: Option<&str>, drops_host, drops_realm| {
            let naming = PrincipalMapping {
                drops_host,
                drops_realm,
            };
            let identity = Identity {
                principal: principal.to_owned(),
                local_name: local_name.map(str::to_owned),
                acts_as: "super".to_owned(),
            };
            naming.acl_id(&identity).ok()
        };
        for (drops_host, drops_realm, expected) in [
            (false, false, "hb/h@R"),
            (true, false, "hb@R"),
            (false, true, "hb/h"),
            (true, true, "hb"),
        ] {
            let found = id("hbase/h@R", Some("hb"), drops_host, drops_realm);
            assert_eq!(found.as_deref(), Some(expected));
        }
        // A principal of a foreign realm keeps its realm, so it cannot pose as a local user.
        assert_eq!(id("bob@X", None, true, true).as_deref(), Some("bob@X"));
        for malformed in ["a/b/c@R", "a@b@R", "bob", "a\\@b@R"] {
            assert_eq!(id(malformed, Some("a"), false, false), None, "{malformed}");
        }
    }
}
