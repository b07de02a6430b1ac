//! Authentication and authorization: schemes, identities and ACL checks.
//!
//! An identity belongs to a connection, never to a session: a client repeats its `auth` packets
//! after every reconnect. Every check is a pure function of an ACL, a permission and a set of
//! identities, so that the leader can authorize a request that a learner forwarded. `pipeline`
//! tracks the identities of each connection.
//!
//! Apache counterparts: `ZooKeeperServer.checkACL`, `PrepRequestProcessor.fixupACL`,
//! `DigestAuthenticationProvider`, `IPAuthenticationProvider`.

mod digest;
mod ip;
mod parsed_acl;
pub mod sasl;
mod x509;

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

pub use digest::digest_id;
use hashbrown::HashSet;
pub(crate) use ip::canonical_address;
pub use parsed_acl::ParsedAcl;
pub use x509::certificate_ids;
pub(crate) use x509::is_proven_by_certificate;
use zkd_config::{Config, DigestAlgorithm, JaasRole, Scheme, Schemes};
use zkd_proto::error::ErrorCode;
pub use zkd_proto::password::session_password;
use zkd_proto::record::data::{Acl, Id, perms};

use self::sasl::{Mechanism, SaslConfig};

/// Immutable set of a connection's identities. Each request keeps the set that was current when it
/// was parsed.
pub type Ids = Arc<[Id]>;

/// Authentication and authorization settings of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthConfig {
    /// The superuser's `user:base64(sha1(user:password))` (`superDigest`). `None` disables the
    /// digest superuser.
    pub super_digest: Option<String>,
    /// Disables ACL checks (`skipACL=yes`).
    pub skip_acl: bool,
    /// If not empty, a connection may only authenticate until it has an identity of one of these
    /// schemes (`enforce.auth.schemes`). Listing `ip` admits every client.
    pub enforced_schemes: Vec<String>,
    /// The enabled schemes, in addition to `world` and `auth`.
    pub schemes: Schemes,
    /// Hash algorithm of the `digest` scheme.
    pub digest_algorithm: DigestAlgorithm,
    /// Names accepted by the `ensemble` scheme (`ensembleAuthName`). `None` accepts any name.
    pub ensemble_names: Option<Vec<String>>,
    /// SASL settings for clients.
    pub sasl: SaslConfig,
    /// Enables the audit log. The value is the user recorded for changes that the server makes
    /// itself.
    pub audit: Option<String>,
    /// SASL users to whom the root of a new database is restricted (Bitnami's `ZOO_SERVER_USERS`).
    pub root_users: Vec<String>,
}

impl From<&Config> for AuthConfig {
    fn from(config: &Config) -> Self {
        let auth = &config.auth;
        let section = &auth.sasl_section;
        let mechanism = if !auth.jaas.sections.contains_key(section) {
            Mechanism::None
        } else if let Some(why) = auth.section_problem(section, JaasRole::Accepts) {
            Mechanism::Unusable(why)
        } else if auth.jaas.kerberos(section).is_some() {
            Mechanism::Kerberos(sasl::kerberos::PrincipalMapping {
                drops_host: auth.kerberos.drops_host,
                drops_realm: auth.kerberos.drops_realm,
            })
        } else {
            let password = auth.sasl_super_password.as_ref();
            Mechanism::DigestMd5 {
                users: sasl::with_super_password(auth.jaas.users(section), password),
                place: format!("section {section} of {}", auth.jaas.file),
            }
        };

        Self {
            super_digest: config.super_digest.clone(),
            skip_acl: config.skip_acl,
            enforced_schemes: config.enforced_schemes.clone(),
            schemes: auth.schemes(),
            digest_algorithm: auth.digest_algorithm,
            ensemble_names: auth.ensemble_names.clone(),
            sasl: SaslConfig {
                mechanism,
                super_users: auth.super_users.values().cloned().collect(),
                failures_allowed: auth.sasl_failures_allowed,
                any_user: auth.any_sasl_user.clone(),
            },
            audit: auth.server_audit_user(),
            root_users: auth.root_users.clone(),
        }
    }
}

impl AuthConfig {
    /// Returns true if `acl` grants any bit of `perm` to one of `ids`, or if ACL checks are
    /// disabled.
    #[must_use]
    #[inline]
    pub fn permits_or_skips_acl(&self, acl: &ParsedAcl, perm: i32, ids: &[Id]) -> bool {
        self.skip_acl || acl.is_open_for(perm) || self.grants_to_any(acl, perm, ids)
    }

    fn grants_to_any(&self, acl: &ParsedAcl, perm: i32, ids: &[Id]) -> bool {
        ids.iter().any(|id| acl.perms_of(id, self) & perm != 0)
    }

    /// Returns true if `scheme` is one of the enforced schemes, of which a client needs at least
    /// one.
    #[must_use]
    pub(crate) fn is_enforced_scheme(&self, scheme: Scheme) -> bool {
        self.enforced_schemes
            .iter()
            .any(|name| name == scheme.name())
    }

    /// Validates the credentials of an `auth` packet and returns the identities that they prove.
    /// Returns none for `ip`, because the connection already has its address as an identity.
    ///
    /// # Errors
    /// Fails if the scheme is not enabled or cannot be used in an `auth` packet (`world`, `sasl`,
    /// `x509`), if required data is null, or if the client names a different ensemble.
    pub fn authenticate(
        &self,
        scheme: Option<&str>,
        data: Option<&[u8]>,
    ) -> Result<Vec<Id>, CredentialsError> {
        let Some(known) = scheme
            .and_then(Scheme::from_name)
            .filter(|known| self.schemes.has(*known))
        else {
            return Err(CredentialsError::Scheme(
                scheme.unwrap_or_default().to_owned(),
            ));
        };

        match known {
            Scheme::Ip => Ok(Vec::new()),
            Scheme::Digest => {
                let text = String::from_utf8_lossy(data.ok_or(CredentialsError::Credentials)?);
                let id = digest::digest_id_with_algorithm(&text, self.digest_algorithm);
                let mut ids = Vec::with_capacity(2);
                if self.super_digest.as_deref() == Some(id.as_str()) {
                    ids.push(Id::new("super", ""));
                }
                ids.push(Id::new("digest", &id));
                Ok(ids)
            }
            Scheme::Ensemble => {
                let name = String::from_utf8_lossy(data.unwrap_or_default());
                match &self.ensemble_names {
                    Some(names) if !name.is_empty() && !names.iter().any(|ours| *ours == name) => {
                        Err(CredentialsError::Ensemble(name.into_owned()))
                    }
                    _ => Ok(Vec::new()),
                }
            }
            Scheme::Sasl | Scheme::X509 => Err(CredentialsError::Credentials),
        }
    }

    /// Validates an ACL and converts it to its stored form. Drops exact duplicates and replaces
    /// each `auth` entry with the connection's authenticated identities (not `ip`).
    ///
    /// As in Apache, two different `auth` entries expand twice and the result is not deduplicated
    /// again. Because each `auth` entry expands to all identities, the serialized result is limited
    /// to `len_max` bytes.
    ///
    /// # Errors
    /// [`ErrorCode::MarshallingError`] if the result exceeds `len_max`, or for `world` with a null
    /// id. [`ErrorCode::InvalidAcl`] if the result is empty, a scheme is null or not enabled, or an
    /// id is invalid for its scheme.
    pub fn fixup_acl(
        &self,
        acl: Option<&[Acl]>,
        ids: &[Id],
        len_max: usize,
    ) -> Result<Vec<Acl>, ErrorCode> {
        let mut fixed = AclBuilder {
            acl: Vec::new(),
            bytes_left: len_max,
        };
        let entries = acl.unwrap_or_default();
        let mut seen = (entries.len() > LINEAR_SEARCH_MAX).then(HashSet::new);

        for (index, entry) in entries.iter().enumerate() {
            let is_new = match &mut seen {
                None => !entries[..index].contains(entry),
                Some(seen) => seen.insert(entry),
            };
            if !is_new {
                continue;
            }

            match (entry.id.scheme.as_deref(), entry.id.id.as_deref()) {
                (Some("world"), Some("anyone")) => fixed.add(entry.perms, &entry.id)?,
                (Some("world"), None) => return Err(ErrorCode::MarshallingError),
                (Some("auth"), _) => {
                    let before = fixed.acl.len();
                    for id in ids.iter().filter(|id| self.is_authenticated(id)) {
                        fixed.add(entry.perms, id)?;
                    }
                    if fixed.acl.len() == before {
                        return Err(ErrorCode::InvalidAcl);
                    }
                }
                (Some(scheme), Some(id)) if self.is_valid_acl_id(scheme, id) => {
                    fixed.add(entry.perms, &entry.id)?;
                }
                _ => return Err(ErrorCode::InvalidAcl),
            }
        }

        if fixed.acl.is_empty() {
            return Err(ErrorCode::InvalidAcl);
        }
        Ok(fixed.acl)
    }

    /// Returns true if `scheme:id` is valid in an ACL.
    fn is_valid_acl_id(&self, scheme: &str, id: &str) -> bool {
        let known = Scheme::from_name(scheme).filter(|scheme| self.schemes.has(*scheme));
        match known {
            Some(Scheme::Ip) => ip::is_valid_expression(id),
            Some(Scheme::Digest) => digest::is_valid_id(id),
            Some(Scheme::Sasl) => sasl::is_valid_name(id),
            Some(Scheme::X509) => x509::is_valid_subject(id),
            Some(Scheme::Ensemble) | None => false,
        }
    }

    fn is_authenticated(&self, id: &Id) -> bool {
        let scheme = id.scheme.as_deref().and_then(Scheme::from_name);
        scheme.is_some_and(|scheme| {
            self.schemes.has(scheme)
                && matches!(scheme, Scheme::Digest | Scheme::Sasl | Scheme::X509)
        })
    }

    /// Returns true if `ids` satisfy `enforce.auth.schemes`, so that the connection may send
    /// requests other than authentication.
    #[must_use]
    pub(crate) fn meets_enforced_schemes(&self, ids: &[Id]) -> bool {
        self.enforced_schemes.is_empty()
            || ids.iter().any(|id| {
                id.scheme
                    .as_ref()
                    .is_some_and(|scheme| self.enforced_schemes.contains(scheme))
            })
    }
}

/// Maximum number of identities per connection. Every write forwards all of them to the leader, and
/// every ACL check searches them.
pub const IDENTITIES_MAX: usize = 1024;

/// Maximum bytes of memory that the identities of one connection take ([`identity_bytes`]).
pub const IDENTITY_BYTES_MAX: usize = 128 << 10;

/// Maximum number of entries of an ACL, in a request and in a snapshot. Only a `jute.maxbuffer` of
/// many MiB leaves space for that many.
pub(crate) const ACL_ENTRIES_MAX: usize = 1 << 20;

/// ACLs up to this length are searched for duplicates linearly. Longer ones use a hash set.
const LINEAR_SEARCH_MAX: usize = 16;

/// Error: the connection would exceed [`IDENTITIES_MAX`] or [`IDENTITY_BYTES_MAX`]. The server
/// responds with `AuthFailed` (-115) and closes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooManyIdentities;

impl fmt::Display for TooManyIdentities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the client exceeded the limit of {IDENTITIES_MAX} identities per connection, or of \
             {IDENTITY_BYTES_MAX} bytes for them; add fewer credentials, or shorten the user names"
        )
    }
}

/// Error: the credentials of an `auth` packet were rejected. The server responds with `AuthFailed`
/// (-115) and closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthFailed;

/// Reason why the credentials of an `auth` packet were rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CredentialsError {
    /// The named scheme is unknown or not enabled.
    Scheme(String),
    /// The credentials are invalid for the scheme, or the scheme cannot be used in an `auth`
    /// packet.
    Credentials,
    /// The client named a different ensemble. The server closes the connection without a response,
    /// so that the client tries another server.
    Ensemble(String),
}

impl fmt::Display for CredentialsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scheme(name) => write!(
                f,
                "No authentication provider for scheme {name:?}; enable one with authProvider.N"
            ),
            Self::Credentials => f.write_str("the client's credentials were rejected"),
            Self::Ensemble(name) => write!(
                f,
                "Unexpected ensemble name {name:?}: it is not listed in ensembleAuthName"
            ),
        }
    }
}

/// Returns the initial identities of a connection: only its IP address.
#[must_use]
pub fn initial_ids(peer: IpAddr) -> Ids {
    Arc::new([Id::new("ip", &canonical_address(peer))])
}

/// Like [`AuthConfig::authenticate`], but discards the reason for a failure.
///
/// # Errors
/// Fails if [`AuthConfig::authenticate`] rejects the credentials.
pub fn authenticate(
    scheme: Option<&str>,
    data: Option<&[u8]>,
    config: &AuthConfig,
) -> Result<Vec<Id>, AuthFailed> {
    let ids = config.authenticate(scheme, data);
    ids.map_err(|_| AuthFailed)
}

/// Like [`merge_ids`], but enforces the limit on identities that a client adds.
///
/// # Errors
/// Fails if the total would exceed [`IDENTITIES_MAX`] or [`IDENTITY_BYTES_MAX`].
pub(crate) fn merge_ids_within_limit(ids: &Ids, more: Vec<Id>) -> Result<Ids, TooManyIdentities> {
    if more.iter().all(|id| ids.contains(id)) {
        return Ok(Arc::clone(ids));
    }
    let merged = merge_ids(ids, more);
    if merged.len() > IDENTITIES_MAX || identity_bytes(&merged) > IDENTITY_BYTES_MAX {
        return Err(TooManyIdentities);
    }
    Ok(merged)
}

/// Returns the bytes of memory that a connection's `ids` take, without the first: its address.
#[inline]
pub(crate) fn identity_bytes(ids: &[Id]) -> usize {
    let length = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    let added = ids.iter().skip(1);
    added
        .map(|id| size_of::<Id>() + length(&id.scheme) + length(&id.id))
        .sum()
}

/// Returns the union of `ids` and `more`, without duplicates.
#[must_use]
pub fn merge_ids(ids: &Ids, more: Vec<Id>) -> Ids {
    let mut all = ids.to_vec();
    for id in more {
        if !all.contains(&id) {
            all.push(id);
        }
    }
    all.into()
}

/// Calls [`AuthConfig::fixup_acl`] with the default configuration.
///
/// # Errors
/// See [`AuthConfig::fixup_acl`].
pub fn fixup_acl(acl: Option<&[Acl]>, ids: &[Id], len_max: usize) -> Result<Vec<Acl>, ErrorCode> {
    AuthConfig::default().fixup_acl(acl, ids, len_max)
}

/// Size-limited builder for the result of [`AuthConfig::fixup_acl`].
struct AclBuilder {
    acl: Vec<Acl>,
    /// Serialized bytes left before the size limit.
    bytes_left: usize,
}

impl AclBuilder {
    fn add(&mut self, perms: i32, id: &Id) -> Result<(), ErrorCode> {
        let length = |text: &Option<String>| 4 + text.as_ref().map_or(0, String::len);
        let length = 4 + length(&id.scheme) + length(&id.id);
        let bytes_left = self.bytes_left.checked_sub(length);
        let bytes_left = bytes_left.filter(|_| self.acl.len() < ACL_ENTRIES_MAX);
        self.bytes_left = bytes_left.ok_or(ErrorCode::MarshallingError)?;
        let id = id.clone();
        self.acl.push(Acl { perms, id });
        Ok(())
    }
}

/// Returns the ACL as shown to a client without the ADMIN permission: digest hashes are replaced
/// with `x`.
#[must_use]
pub fn redact(acl: &[Acl]) -> Vec<Acl> {
    acl.iter()
        .map(|entry| match (&entry.id.scheme, &entry.id.id) {
            (Some(scheme), Some(id)) if scheme == "digest" && id.contains(':') => {
                let user = id.split(':').next().unwrap_or_default();
                Acl {
                    perms: entry.perms,
                    id: Id::new("digest", &format!("{user}:x")),
                }
            }
            _ => entry.clone(),
        })
        .collect()
}

/// Returns the result of `getACL`: the full ACL with ADMIN, a redacted one with only READ, and
/// otherwise `None`.
#[must_use]
pub fn visible_acl(config: &AuthConfig, acl: &ParsedAcl, ids: &[Id]) -> Option<Vec<Acl>> {
    if config.permits_or_skips_acl(acl, perms::ADMIN, ids) {
        Some(acl.to_vec())
    } else if config.permits_or_skips_acl(acl, perms::READ, ids) {
        Some(redact(acl))
    } else {
        None
    }
}

/// Returns the part of an identity that `whoAmI` shows: the user name of a digest, otherwise the
/// full id.
#[must_use]
pub fn user_name(id: &Id) -> &str {
    let full_id = id.id.as_deref().unwrap_or_default();
    if id.scheme.as_deref() == Some("digest") {
        full_id.split(':').next().unwrap_or_default()
    } else {
        full_id
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns true if `acl` grants any bit of `perm` to one of `ids` under the default configuration.
    fn check_acl(acl: &[Acl], perm: i32, ids: &[Id]) -> bool {
        AuthConfig::default().permits_or_skips_acl(&ParsedAcl::new(acl), perm, ids)
    }

    fn acl(perms: i32, scheme: &str, id: &str) -> Acl {
        Acl {
            perms,
            id: Id::new(scheme, id),
        }
    }

    fn local() -> Ids {
        initial_ids("127.0.0.1".parse().unwrap())
    }

    #[test]
    fn certificate_subject_is_an_identity() {
        let ids = certificate_ids("CN=a,O=b", None);
        let stored = fixup_acl(Some(&[acl(perms::READ, "auth", "")]), &ids, 100).unwrap();
        assert_eq!(stored, [acl(perms::READ, "x509", "CN=a,O=b")]);
        assert!(check_acl(&stored, perms::READ, &ids));
        assert!(!check_acl(
            &stored,
            perms::READ,
            &certificate_ids("CN=a", None)
        ));
        let named = [acl(perms::READ, "x509", "unknown")];
        assert!(fixup_acl(Some(&named), &ids, 100).is_err());
    }

    #[test]
    fn auth_packets() {
        let config = AuthConfig::default();
        assert_eq!(
            authenticate(Some("ip"), Some(b"whatever"), &config),
            Ok(vec![])
        );
        assert_eq!(authenticate(Some("digest"), None, &config), Err(AuthFailed));
        assert!(authenticate(Some("digest"), Some(b""), &config).is_ok());
        for scheme in [
            None,
            Some("world"),
            Some("sasl"),
            Some("x509"),
            Some("FOO"),
            Some("super"),
        ] {
            assert_eq!(authenticate(scheme, Some(b"x"), &config), Err(AuthFailed));
        }
    }

    #[test]
    fn super_passes_everything() {
        let config = AuthConfig {
            super_digest: Some("super:D/InIHSb7yEEbrWz8b9l71RjZJU=".into()),
            ..AuthConfig::default()
        };
        let ids = authenticate(Some("digest"), Some(b"super:test"), &config).unwrap();
        assert_eq!(ids[0], Id::new("super", ""));
        assert!(check_acl(&[acl(0, "digest", "a:b")], perms::WRITE, &ids));
        let other = authenticate(Some("digest"), Some(b"super:wrong"), &config).unwrap();
        assert!(!check_acl(
            &[acl(31, "digest", "a:b")],
            perms::WRITE,
            &other
        ));
    }

    #[test]
    fn any_requested_permission_bit_suffices() {
        let only_read = [acl(perms::READ, "world", "anyone")];
        assert!(check_acl(&only_read, perms::READ | perms::ADMIN, &local()));
        assert!(!check_acl(&only_read, perms::WRITE, &local()));
        assert!(!check_acl(&[], perms::WRITE, &local()));
    }

    #[test]
    fn fixup_rejects_invalid_acls() {
        let ids = local();
        let bad = |entry: Acl| fixup_acl(Some(&[entry]), &ids, 1000);
        assert_eq!(fixup_acl(None, &ids, 1000), Err(ErrorCode::InvalidAcl));
        assert_eq!(fixup_acl(Some(&[]), &ids, 1000), Err(ErrorCode::InvalidAcl));
        for (scheme, id) in [
            ("auth", ""),
            ("world", "someone"),
            ("digest", "u:"),
            ("digest", "a:b:c"),
            ("digest", ""),
            ("ip", "1.2.3"),
            ("foo", "bar"),
            ("super", ""),
        ] {
            assert_eq!(
                bad(acl(31, scheme, id)),
                Err(ErrorCode::InvalidAcl),
                "{scheme}:{id}"
            );
        }
        let null = |scheme: Option<&str>| Acl {
            perms: 31,
            id: Id {
                scheme: scheme.map(str::to_owned),
                id: None,
            },
        };
        assert_eq!(bad(null(None)), Err(ErrorCode::InvalidAcl));
        assert_eq!(bad(null(Some("world"))), Err(ErrorCode::MarshallingError));
        assert!(bad(acl(31, "digest", ":h")).is_ok());
        assert!(bad(acl(31, "digest", "u:h:")).is_ok());
    }

    #[test]
    fn auth_expands_to_proven_identities_only() {
        let ids = merge_ids(
            &local(),
            vec![Id::new("digest", "u:h"), Id::new("digest", "v:h")],
        );
        let null = Acl {
            perms: 5,
            id: Id {
                scheme: Some("auth".into()),
                id: None,
            },
        };
        let expanded = fixup_acl(
            Some(&[null.clone(), null.clone(), acl(5, "auth", "x")]),
            &ids,
            1000,
        );
        let users: Vec<_> = expanded
            .unwrap()
            .into_iter()
            .map(|a| a.id.id.unwrap())
            .collect();
        assert_eq!(
            users,
            ["u:h", "v:h", "u:h", "v:h"],
            "the exact duplicate is dropped, the other auth entry expands again"
        );
    }

    #[test]
    fn get_acl_redacts_hashes_without_admin() {
        let config = AuthConfig::default();
        let list = [
            acl(perms::READ, "world", "anyone"),
            acl(31, "digest", "u:hash:more"),
        ];
        assert_eq!(
            visible_acl(&config, &ParsedAcl::new(&list[..]), &local()).unwrap()[1]
                .id
                .id
                .as_deref(),
            Some("u:x")
        );
        let ids = merge_ids(&local(), vec![Id::new("digest", "u:hash:more")]);
        assert_eq!(
            visible_acl(&config, &ParsedAcl::new(&list[..]), &ids).unwrap(),
            list
        );
        assert_eq!(
            visible_acl(&config, &ParsedAcl::new(&list[1..]), &local()),
            None
        );
    }

    #[test]
    fn disabled_scheme_grants_nothing() {
        let bob = merge_ids(&local(), vec![Id::new("sasl", "bob")]);
        let entry = [acl(31, "sasl", "bob")];
        let without = AuthConfig::default();
        assert!(!without.permits_or_skips_acl(&ParsedAcl::new(entry.clone()), perms::READ, &bob));
        assert!(without.fixup_acl(Some(&entry), &bob, 1000).is_err());
        assert!(
            without
                .fixup_acl(Some(&[acl(31, "auth", "")]), &bob, 1000)
                .is_err()
        );
        let with = AuthConfig {
            schemes: Schemes::default().with(Scheme::Sasl),
            ..AuthConfig::default()
        };
        assert!(with.permits_or_skips_acl(&ParsedAcl::new(entry.clone()), perms::READ, &bob));
        assert!(!with.permits_or_skips_acl(
            &ParsedAcl::new([acl(31, "sasl", "ann")]),
            perms::READ,
            &bob
        ));
        assert_eq!(
            with.fixup_acl(Some(&[acl(31, "auth", "")]), &bob, 1000),
            Ok(entry.to_vec())
        );
        let named_super = merge_ids(&local(), vec![Id::new("sasl", "super")]);
        assert!(with.permits_or_skips_acl(
            &ParsedAcl::new(entry.clone()),
            perms::READ,
            &named_super
        ));
        assert!(!with.permits_or_skips_acl(
            &ParsedAcl::new([acl(31, "digest", "a:b")]),
            perms::READ,
            &named_super
        ));
    }

    #[test]
    fn rejects_wrong_ensemble_name() {
        let config = AuthConfig {
            schemes: Schemes::default().with(Scheme::Ensemble),
            ensemble_names: Some(vec!["a".to_owned(), "b".to_owned()]),
            ..AuthConfig::default()
        };
        for (name, ok) in [
            (None, true),
            (Some("b"), true),
            (Some(""), true),
            (Some("c"), false),
        ] {
            let found = config.authenticate(Some("ensemble"), name.map(str::as_bytes));
            assert_eq!(found.is_ok(), ok, "{name:?}");
        }
    }

    #[test]
    fn enforced_schemes() {
        let config = AuthConfig {
            enforced_schemes: vec!["digest".into()],
            ..AuthConfig::default()
        };
        assert!(!config.meets_enforced_schemes(&local()));
        assert!(
            config.meets_enforced_schemes(&merge_ids(&local(), vec![Id::new("digest", "u:h")]))
        );
        let with_ip = AuthConfig {
            enforced_schemes: vec!["digest".into(), "ip".into()],
            ..AuthConfig::default()
        };
        assert!(with_ip.meets_enforced_schemes(&local()));
    }
}
