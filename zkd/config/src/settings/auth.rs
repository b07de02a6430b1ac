//! Settings for authentication: schemes, SASL, superusers and the audit log.
//!
//! Invariant: a security setting either takes effect or prevents startup.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::SettingSource::{LenientProperty, StrictProperty, UnprefixedProperty};
use super::kerberos::{self, KerberosSettings};
use super::{
    EXPECTED_BOOLEAN, Setting, java_bool, parse_protection_switch, path, quorum_auth, text,
};
use crate::jaas::KERBEROS_MODULE;
use crate::properties::escaped;
use crate::{Config, ConfigError, ConfigWarning, Jaas, Problem, Secret, SourceLocation};

/// Which side of an authentication a JAAS section configures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JaasRole {
    /// Clients or other servers authenticate to this server.
    Accepts,
    /// This server authenticates to another server.
    LogsIn,
}

/// An authentication scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Scheme {
    /// Identifies a client by its IP address.
    Ip = 1,
    /// Identifies a client by a hash of its user name and password. Servers keep no user list.
    Digest = 2,
    /// Identifies a client through a SASL mechanism.
    Sasl = 4,
    /// Identifies a client by its TLS certificate.
    X509 = 8,
    /// Gives no identity. It checks that the client has connected to the intended ensemble.
    Ensemble = 16,
}

/// Each scheme with its name and the Java class that selects it in `authProvider.N`.
const SCHEMES: [(Scheme, &str, &str); 5] = [
    (Scheme::Ip, "ip", "IPAuthenticationProvider"),
    (Scheme::Digest, "digest", "DigestAuthenticationProvider"),
    (Scheme::Sasl, "sasl", "SASLAuthenticationProvider"),
    (Scheme::X509, "x509", "X509AuthenticationProvider"),
    (
        Scheme::Ensemble,
        "ensemble",
        "EnsembleAuthenticationProvider",
    ),
];

/// Java package of the provider classes.
const PROVIDER_PACKAGE: &str = "org.apache.zookeeper.server.auth.";

/// Apache's JAAS login module for user names and passwords.
const DIGEST_MODULE: &str = "org.apache.zookeeper.server.auth.DigestLoginModule";

const SASL_PROVIDER_MISSING: &str = "the scheme sasl is not available: also set \
     authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider";
const JAAS_MISSING: &str = "no client could authenticate, because java.security.auth.login.config is missing: expected \
     the path of a JAAS file that defines the users";

impl Scheme {
    /// Returns the scheme's name as used in ACLs.
    #[must_use]
    pub fn name(self) -> &'static str {
        let found = SCHEMES.iter().find(|(scheme, _, _)| *scheme == self);
        found.map_or("", |(_, name, _)| name)
    }

    /// Returns the scheme with the given name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let found = SCHEMES.iter().find(|(_, known, _)| *known == name);
        found.map(|(scheme, _, _)| *scheme)
    }

    pub(crate) fn from_class(class: &str) -> Option<Self> {
        let class = class.strip_prefix(PROVIDER_PACKAGE)?;
        let found = SCHEMES.iter().find(|(_, _, known)| *known == class);
        found.map(|(scheme, _, _)| *scheme)
    }
}

/// A set of schemes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schemes(u8);

impl Default for Schemes {
    /// Returns the schemes that need no `authProvider.N` line: `ip`, `x509` and `digest`.
    fn default() -> Self {
        let always = Self(0).with(Scheme::Ip).with(Scheme::X509);
        always.with(Scheme::Digest)
    }
}

impl Schemes {
    /// Returns the set with `scheme` added.
    #[must_use]
    pub fn with(self, scheme: Scheme) -> Self {
        Self(self.0 | scheme as u8)
    }

    /// Returns the set with `scheme` removed.
    #[must_use]
    pub fn without(self, scheme: Scheme) -> Self {
        Self(self.0 & !(scheme as u8))
    }

    /// Returns true if the set contains `scheme`.
    #[must_use]
    pub fn has(self, scheme: Scheme) -> bool {
        self.0 & scheme as u8 != 0
    }
}

/// Hash algorithm of the `digest` scheme (`DigestAuthenticationProvider.digestAlg`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are standard algorithm names")]
pub enum DigestAlgorithm {
    Md5,
    #[default]
    Sha1,
    Sha224,
    Sha256,
    Sha384,
    Sha512,
    Sha512_224,
    Sha512_256,
    Sha3_224,
    Sha3_256,
    Sha3_384,
    Sha3_512,
}

/// Java's names for the algorithms. The first name of each is used for output.
const ALGORITHMS: [(&str, DigestAlgorithm); 14] = [
    ("MD5", DigestAlgorithm::Md5),
    ("SHA1", DigestAlgorithm::Sha1),
    ("SHA-1", DigestAlgorithm::Sha1),
    ("SHA", DigestAlgorithm::Sha1),
    ("SHA-224", DigestAlgorithm::Sha224),
    ("SHA-256", DigestAlgorithm::Sha256),
    ("SHA-384", DigestAlgorithm::Sha384),
    ("SHA-512", DigestAlgorithm::Sha512),
    ("SHA-512/224", DigestAlgorithm::Sha512_224),
    ("SHA-512/256", DigestAlgorithm::Sha512_256),
    ("SHA3-224", DigestAlgorithm::Sha3_224),
    ("SHA3-256", DigestAlgorithm::Sha3_256),
    ("SHA3-384", DigestAlgorithm::Sha3_384),
    ("SHA3-512", DigestAlgorithm::Sha3_512),
];

/// Authentication settings other than those directly in `Config`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthSettings {
    /// Provider classes, by the suffix of their `authProvider.` key.
    pub providers: BTreeMap<String, String>,
    /// SASL users that bypass ACL checks, by the suffix of their `superUser` key.
    pub super_users: BTreeMap<String, String>,
    /// Enables the `digest` scheme (`DigestAuthenticationProvider.enabled`).
    pub digest_scheme: bool,
    /// Hash algorithm of the `digest` scheme (`DigestAuthenticationProvider.digestAlg`).
    pub digest_algorithm: DigestAlgorithm,
    /// The names of this ensemble (`ensembleAuthName`). `None` accepts any name.
    pub ensemble_names: Option<Vec<String>>,
    /// Overrides the JAAS file's password for the SASL user `super`
    /// (`SASLAuthenticationProvider.superPassword`).
    pub sasl_super_password: Option<Secret>,
    /// Requires every client to authenticate with SASL (`sessionRequireClientSASLAuth`).
    pub sasl_required: bool,
    /// Serves clients that fail SASL authentication (`allowSaslFailedClients`).
    pub sasl_failures_allowed: bool,
    /// ACL id that matches every SASL user (`letAnySaslUserDoX`).
    pub any_sasl_user: Option<String>,
    /// JAAS section for authenticating clients (`sasl.serverconfig`).
    pub sasl_section: String,
    /// Allows only FIPS-compliant mechanisms (`fips-mode`). `None` if the key is not set.
    pub fips_mode: Option<bool>,
    /// The JAAS file (`java.security.auth.login.config`).
    pub jaas_file: Option<PathBuf>,
    /// Contents of the JAAS file, once it is loaded.
    pub jaas: Jaas,
    /// Kerberos settings from outside the JAAS file.
    pub kerberos: KerberosSettings,
    /// Logs every change with the user who made it (`audit.enable`).
    pub audit: bool,
    /// The OS user of this process, once known. The audit log records it for changes that the
    /// server makes itself.
    pub process_user: String,
    /// SASL users to whom the root of a new database is restricted (Bitnami's `ZOO_SERVER_USERS`).
    pub root_users: Vec<String>,
}

impl Default for AuthSettings {
    fn default() -> Self {
        Self {
            providers: BTreeMap::new(),
            super_users: BTreeMap::new(),
            digest_scheme: true,
            digest_algorithm: DigestAlgorithm::Sha1,
            ensemble_names: None,
            sasl_super_password: None,
            sasl_required: false,
            sasl_failures_allowed: false,
            any_sasl_user: None,
            sasl_section: "Server".to_owned(),
            fips_mode: None,
            jaas_file: None,
            jaas: Jaas::default(),
            kerberos: KerberosSettings::default(),
            audit: false,
            process_user: "<NA>".to_owned(),
            root_users: Vec::new(),
        }
    }
}

impl AuthSettings {
    /// Returns the enabled schemes.
    #[must_use]
    pub fn schemes(&self) -> Schemes {
        let schemes = if self.digest_scheme {
            Schemes::default()
        } else {
            Schemes::default().without(Scheme::Digest)
        };
        let classes = self.providers.values();
        let named = classes.filter_map(|class| Scheme::from_class(class));
        named.fold(schemes, Schemes::with)
    }

    /// Returns the user that the audit log records for the server's own changes, or `None` if
    /// auditing is off.
    #[must_use]
    pub fn server_audit_user(&self) -> Option<String> {
        self.audit.then(|| self.process_user.clone())
    }

    /// Returns the reason why a JAAS section cannot be used for `role`, if there is one.
    #[must_use]
    pub fn section_problem(&self, section: &str, role: JaasRole) -> Option<String> {
        let file = &self.jaas.file;
        let Some(modules) = self.jaas.sections.get(section) else {
            let names = self.jaas.sections.keys().map(String::as_str);
            let names: Vec<&str> = names.collect();
            let contents = if names.is_empty() {
                "is empty".to_owned()
            } else {
                format!("has {}", names.join(", "))
            };
            return Some(format!("{file} has no section {section} (it {contents})"));
        };
        if let Some(login) = self.jaas.kerberos(section) {
            let what = kerberos::login_problem(&login, role)?;
            return Some(format!("section {section} of {file} {what}"));
        }

        // Like Apache, take names and passwords from the options of any login module.
        let has_passwords = !self.jaas.users(section).is_empty()
            || self.jaas.username_and_password(section).is_some();
        let is_usable = |class: &str| {
            class == DIGEST_MODULE || has_passwords && !class.ends_with("Krb5LoginModule")
        };
        if let Some(other) = modules.iter().find(|module| !is_usable(&module.class)) {
            return Some(format!(
                "section {section} of {file} uses the login module {}, which zkd does not \
                 support: expected user names and passwords in its options, or {KERBEROS_MODULE}",
                other.class
            ));
        }

        (self.fips_mode == Some(true)).then(|| {
            "fips-mode=true forbids DIGEST-MD5, the SASL mechanism for user names and passwords; \
             set fips-mode=false to allow it"
                .to_owned()
        })
    }
}

/// Applies an `authProvider.NAME` or `superUser[.NAME]` key; returns false for any other key.
pub(crate) fn apply_prefixed_key(config: &mut Config, key: &str, value: &str) -> bool {
    let (family, name) = match (
        key.strip_prefix("authProvider."),
        key.strip_prefix("superUser"),
    ) {
        (Some(name), _) => (&mut config.auth.providers, name),
        (_, Some(name)) if name.is_empty() || name.starts_with('.') => {
            (&mut config.auth.super_users, name)
        }
        _ => return false,
    };
    family.insert(name.to_owned(), value.to_owned());
    true
}

/// Returns the `zoo.cfg` lines for the `authProvider.NAME` and `superUser[.NAME]` keys.
pub(crate) fn prefixed_key_lines(config: &Config) -> String {
    let auth = &config.auth;
    let providers = auth.providers.iter();
    let providers =
        providers.map(|(name, class)| format!("authProvider.{name}={}\n", escaped(class)));
    let users = auth.super_users.iter();
    let users = users.map(|(name, user)| format!("superUser{name}={}\n", escaped(user)));
    providers.chain(users).collect()
}

/// Sets the enforced schemes, and returns the problems that would lock out every client.
pub(crate) fn resolve_and_validate_auth(config: &mut Config) -> Vec<(&'static str, String)> {
    let source_key = if config.auth.sasl_required {
        config.enforced_schemes = vec![Scheme::Sasl.name().to_owned()];
        "sessionRequireClientSASLAuth"
    } else if !config.enforce_auth {
        // `enforce.auth.schemes` has no effect without `enforce.auth.enabled`.
        config.enforced_schemes.clear();
        return Vec::new();
    } else if config.enforced_schemes.is_empty() {
        let what = "enforce.auth.schemes is missing: expected the schemes to require, such as digest or \
             sasl";
        return vec![("enforce.auth.enabled", what.to_owned())];
    } else {
        "enforce.auth.schemes"
    };

    let enabled = config.auth.schemes();
    let mut problems = Vec::new();
    for name in &config.enforced_schemes {
        match Scheme::from_name(name) {
            Some(scheme) if enabled.has(scheme) => {}
            Some(Scheme::Sasl) => problems.push((source_key, SASL_PROVIDER_MISSING.to_owned())),
            _ => {
                let what = format!(
                    "the scheme {name} is not available: expected digest, ip, or a scheme enabled \
                     by authProvider.N"
                );
                problems.push((source_key, what));
            }
        }
    }

    if problems.is_empty() && config.needs_sasl() && config.auth.jaas_file.is_none() {
        problems.push((source_key, JAAS_MISSING.to_owned()));
    }
    problems
}

impl Config {
    /// Returns true if every client must authenticate with SASL.
    fn needs_sasl(&self) -> bool {
        self.enforced_schemes == [Scheme::Sasl.name()]
    }

    /// Applies the text of the JAAS file named by [`AuthSettings::jaas_file`].
    ///
    /// # Errors
    /// Fails on a syntax error, or if SASL is required and the file lets no client or server
    /// authenticate.
    pub fn with_jaas(
        self,
        text: &str,
        file: &str,
    ) -> Result<(Self, Vec<ConfigWarning>), ConfigError> {
        self.with_expanded_jaas(text, file, &BTreeMap::new())
    }

    /// Returns the names of the JAAS sections that this server reads.
    pub(crate) fn jaas_sections(&self) -> Vec<&str> {
        let quorum = &self.quorum_auth;
        let mut sections = vec![self.auth.sasl_section.as_str()];
        if quorum.enabled {
            sections.extend([&quorum.server_section, &quorum.learner_section].map(String::as_str));
        }
        sections
    }

    /// Like [`Config::with_jaas`], and replaces `${name}` with the value in `properties`.
    pub fn with_expanded_jaas(
        mut self,
        text: &str,
        file: &str,
        properties: &BTreeMap<String, String>,
    ) -> Result<(Self, Vec<ConfigWarning>), ConfigError> {
        self.auth.jaas = Jaas::parse_expanded(text, file, properties, &self.jaas_sections())?;
        let error = |what| ConfigError {
            problems: vec![Problem {
                place: SourceLocation::without_line(file),
                key: None,
                value: None,
                what,
            }],
        };
        if let Some(what) = quorum_auth::jaas_problem(&self) {
            return Err(error(what));
        }

        let auth = &self.auth;
        let section = &auth.sasl_section;
        let has_provider = auth.schemes().has(Scheme::Sasl);
        let is_kerberos = auth.jaas.kerberos(section).is_some();
        let warning = match auth.section_problem(section, JaasRole::Accepts) {
            Some(what) if self.needs_sasl() => {
                return Err(error(format!(
                    "SASL is required, but no client can authenticate: {what}"
                )));
            }
            Some(what) if has_provider => {
                Some(format!("no client can authenticate with SASL: {what}"))
            }
            Some(_) => None,
            None if !has_provider => Some(format!(
                "clients can authenticate with SASL, but no ACL can refer to them: \
                 {SASL_PROVIDER_MISSING}"
            )),
            None if auth.fips_mode.is_none() && !is_kerberos => Some(
                "clients authenticate with DIGEST-MD5, which later ZooKeeper versions reject by \
                 default; set fips-mode=false explicitly"
                    .to_owned(),
            ),
            None => None,
        };

        let place = SourceLocation::without_line(file);
        let warnings = warning.map(|what| ConfigWarning { place, what });
        Ok((self, warnings.into_iter().collect()))
    }
}

/// Defines a setting whose value is optional text.
macro_rules! optional_text {
    ($key:literal, $field:ident, $expected:literal) => {
        Setting {
            key: $key,
            source: LenientProperty,
            expected_value_text: $expected,
            parse_and_store: |config, value| {
                config.auth.$field = Some(text(value)?);
                Some(())
            },
            format_value: |config| config.auth.$field.clone(),
        }
    };
}

/// Defines a setting whose value is the name of a JAAS section.
macro_rules! section {
    ($key:literal, $source:expr, $($field:ident).+) => {
        setting!(
            $key,
            $source,
            auth.$($field).+,
            "the name of a section of the JAAS file",
            text
        )
    };
}

/// The authentication settings.
pub(super) const TABLE: &[Setting] = &[
    setting!(
        "DigestAuthenticationProvider.enabled",
        LenientProperty,
        auth.digest_scheme,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    Setting {
        key: "DigestAuthenticationProvider.digestAlg",
        source: StrictProperty,
        expected_value_text: "SHA1, SHA-256, SHA-384, SHA-512, SHA3-256 or another Java digest algorithm",
        parse_and_store: |config, value| {
            let mut known = ALGORITHMS.iter();
            let (_, algorithm) = known.find(|(name, _)| name.eq_ignore_ascii_case(value))?;
            config.auth.digest_algorithm = *algorithm;
            Some(())
        },
        format_value: |config| {
            let mut known = ALGORITHMS.iter();
            let found = known.find(|(_, known)| *known == config.auth.digest_algorithm);
            found.map(|(name, _)| (*name).to_owned())
        },
    },
    Setting {
        key: "ensembleAuthName",
        source: StrictProperty,
        expected_value_text: "a comma-separated list of ensemble names",
        parse_and_store: |config, value| {
            let names = value.split(',').map(|name| name.trim().to_owned());
            config.auth.ensemble_names = (!value.is_empty()).then(|| names.collect());
            Some(())
        },
        format_value: |config| Some(config.auth.ensemble_names.as_ref()?.join(",")),
    },
    Setting {
        key: "java.security.auth.login.config",
        source: UnprefixedProperty,
        expected_value_text: "the path of a JAAS file",
        parse_and_store: |config, value| {
            // The JVM also accepts a URL, and a second = to mean that only this file applies.
            let value = value.trim_start_matches('=');
            let value = value.strip_prefix("file:").unwrap_or(value);
            let value = value.strip_prefix("//").unwrap_or(value);
            config.auth.jaas_file = Some(path(value)?);
            Some(())
        },
        format_value: |config| Some(config.auth.jaas_file.as_ref()?.display().to_string()),
    },
    section!("sasl.serverconfig", LenientProperty, sasl_section),
    Setting {
        key: "SASLAuthenticationProvider.superPassword",
        source: StrictProperty,
        expected_value_text: "the password of the SASL user super",
        parse_and_store: |config, value| {
            config.auth.sasl_super_password = Some(Secret::from(text(value)?.as_str()));
            Some(())
        },
        format_value: |config| {
            let password = config.auth.sasl_super_password.as_ref();
            password.map(|_| "(hidden)".to_owned())
        },
    },
    setting!(
        "sessionRequireClientSASLAuth",
        StrictProperty,
        auth.sasl_required,
        EXPECTED_BOOLEAN,
        parse_protection_switch
    ),
    setting!(
        "allowSaslFailedClients",
        LenientProperty,
        auth.sasl_failures_allowed,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    optional_text!(
        "letAnySaslUserDoX",
        any_sasl_user,
        "the ACL id that matches every SASL user"
    ),
    Setting {
        key: "fips-mode",
        source: StrictProperty,
        expected_value_text: EXPECTED_BOOLEAN,
        parse_and_store: |config, value| {
            config.auth.fips_mode = Some(parse_protection_switch(value)?);
            Some(())
        },
        format_value: |config| config.auth.fips_mode.map(|on| on.to_string()),
    },
    setting!(
        "audit.enable",
        StrictProperty,
        auth.audit,
        EXPECTED_BOOLEAN,
        parse_protection_switch
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    const SASL: &str =
        "dataDir=/d\nauthProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n";
    const USERS: &str =
        "Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_bob=\"pw\"; };";

    fn jaas_messages(text: &str, jaas: &str) -> Vec<String> {
        let (config, _) = Config::parse(text, "zoo.cfg").unwrap();
        match config.with_jaas(jaas, "jaas.conf") {
            Ok((_, warnings)) => warnings.iter().map(ToString::to_string).collect(),
            Err(error) => vec![format!("error: {error}")],
        }
    }

    #[test]
    fn jaas_problems_are_reported_and_fatal_if_sasl_is_required() {
        let valid = format!("{SASL}fips-mode=false\n");
        assert_eq!(jaas_messages(&valid, USERS), [""; 0]);
        let kafka = "Server { org.apache.kafka.common.security.plain.PlainLoginModule required \
                     username=\"admin\" password=\"a\" user_bob=\"b\"; };";
        assert_eq!(jaas_messages(&valid, kafka), [""; 0]);
        for (text, jaas, expected) in [
            (
                SASL.to_owned(),
                USERS,
                "jaas.conf: clients authenticate with DIGEST-MD5",
            ),
            (
                format!("{SASL}fips-mode=true"),
                USERS,
                "jaas.conf: no client can authenticate with SASL: fips-mode=true",
            ),
            (
                "dataDir=/d".to_owned(),
                USERS,
                "jaas.conf: clients can authenticate with SASL, but no ACL",
            ),
            (
                valid.clone(),
                "Client {};",
                "jaas.conf: no client can authenticate with SASL: jaas.conf has no section Server \
                 (it has Client)",
            ),
            (
                format!(
                    "{valid}sessionRequireClientSASLAuth=true\njava.security.auth.login.config=jaas.conf"
                ),
                "Server { com.example.Other required; };",
                "error: jaas.conf: SASL is required, but no client can authenticate: section \
                 Server of jaas.conf uses the login module com.example",
            ),
        ] {
            let found = jaas_messages(&text, jaas);
            assert!(
                found.len() == 1 && found[0].starts_with(expected),
                "{text}: {found:?}"
            );
        }
    }

    #[test]
    fn accepts_jaas_path_in_all_jvm_forms() {
        for name in [
            "/etc/j.conf",
            "=/etc/j.conf",
            "file:/etc/j.conf",
            "=file:///etc/j.conf",
        ] {
            let flags = crate::env::split_flags(
                "JVMFLAGS",
                &format!("-Djava.security.auth.login.config={name}"),
            );
            let config = Config::parse_with_extra("dataDir=/d", "zoo.cfg", flags)
                .unwrap()
                .config;
            assert_eq!(
                config.auth.jaas_file,
                Some(PathBuf::from("/etc/j.conf")),
                "{name}"
            );
        }
    }

    #[test]
    fn prefixed_keys_round_trip() {
        let text = format!("{SASL}superUser=ann\nsuperUser.2=bob\n");
        let (config, _) = Config::parse(&text, "zoo.cfg").unwrap();
        assert!(config.auth.schemes().has(Scheme::Sasl));
        assert_eq!(config.auth.super_users.len(), 2);
        let (again, _) = Config::parse(&config.effective_text(), "zoo.cfg").unwrap();
        assert_eq!(again.auth, config.auth);
    }
}
