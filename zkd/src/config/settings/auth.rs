//! Settings for authentication: schemes, SASL, super users and the audit log.
//!
//! Invariant: a setting that asks for a protection is honored or stops the start.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::Source::{Jvm, Property, Strict};
use super::kerberos::{self, KerberosSettings};
use super::{BOOLEAN, Setting, path, protection, quorum_auth, text, truth};
use crate::config::jaas::KERBEROS_MODULE;
use crate::config::properties::escaped;
use crate::config::{Config, ConfigError, ConfigWarning, Jaas, Place, Problem, Secret};

/// What a section of the JAAS file is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Others log in at this server.
    Accepts,
    /// This server logs in elsewhere.
    LogsIn,
}

/// How somebody can say who it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Scheme {
    /// By its address.
    Ip = 1,
    /// By a name and a password that nobody keeps a list of.
    Digest = 2,
    /// By a mechanism of SASL.
    Sasl = 4,
    /// By the certificate of its TLS connection.
    X509 = 8,
    /// Not at all: it names the ensemble that it means.
    Ensemble = 16,
}

/// Every scheme with its name and the Java class that stands for it in `authProvider.N`.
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

/// Where those classes are.
const PACKAGE: &str = "org.apache.zookeeper.server.auth.";

/// The login module for names and passwords.
const DIGEST_MODULE: &str = "org.apache.zookeeper.server.auth.DigestLoginModule";

const SASL_PROVIDER_MISSING: &str = "the scheme sasl is not available: expected \
     authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider beside it";
const JAAS_MISSING: &str = "nobody could log in, for java.security.auth.login.config is missing: expected the path of a JAAS \
     file with the users";

impl Scheme {
    /// Its name in an ACL.
    #[must_use]
    pub fn name(self) -> &'static str {
        let found = SCHEMES.iter().find(|(scheme, _, _)| *scheme == self);
        found.map_or("", |(_, name, _)| name)
    }

    /// The scheme of a name.
    #[must_use]
    pub fn of(name: &str) -> Option<Self> {
        let found = SCHEMES.iter().find(|(_, known, _)| *known == name);
        found.map(|(scheme, _, _)| *scheme)
    }

    pub(in crate::config) fn of_class(class: &str) -> Option<Self> {
        let class = class.strip_prefix(PACKAGE)?;
        let found = SCHEMES.iter().find(|(_, _, known)| *known == class);
        found.map(|(scheme, _, _)| *scheme)
    }
}

/// A set of schemes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schemes(u8);

impl Default for Schemes {
    /// Those that are there without being asked for.
    fn default() -> Self {
        let always = Self(0).with(Scheme::Ip).with(Scheme::X509);
        always.with(Scheme::Digest)
    }
}

impl Schemes {
    /// These and one more.
    #[must_use]
    pub fn with(self, scheme: Scheme) -> Self {
        Self(self.0 | scheme as u8)
    }

    /// These without one.
    #[must_use]
    pub fn without(self, scheme: Scheme) -> Self {
        Self(self.0 & !(scheme as u8))
    }

    /// Whether it is among them.
    #[must_use]
    pub fn has(self, scheme: Scheme) -> bool {
        self.0 & scheme as u8 != 0
    }
}

/// What the digest scheme makes of a password (`DigestAuthenticationProvider.digestAlg`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "they are called what they are")]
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

/// The names that Java has for them; the first one of each is told.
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

/// What a configuration says about identities, beside what `Config` itself has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthSettings {
    /// Java classes by the part of the key behind `authProvider.`.
    pub providers: BTreeMap<String, String>,
    /// SASL names that may do everything, by the part of the key behind `superUser`.
    pub super_users: BTreeMap<String, String>,
    /// There is a digest scheme (`DigestAuthenticationProvider.enabled`).
    pub digest_scheme: bool,
    /// `DigestAuthenticationProvider.digestAlg`.
    pub digest_algorithm: DigestAlgorithm,
    /// The names of this ensemble (`ensembleAuthName`); `None` takes every name.
    pub ensemble_names: Option<Vec<String>>,
    /// The password of the SASL user `super`, instead of that in the JAAS file (`SASLAuthenticationProvider.superPassword`).
    pub sasl_super_password: Option<Secret>,
    /// `sessionRequireClientSASLAuth`.
    pub sasl_required: bool,
    /// `allowSaslFailedClients`.
    pub sasl_failures_allowed: bool,
    /// Entries of this SASL name in an ACL are for every SASL user (`letAnySaslUserDoX`).
    pub any_sasl_user: Option<String>,
    /// The section with the clients (`sasl.serverconfig`).
    pub sasl_section: String,
    /// Only what FIPS allows (`fips-mode`); `None` if nothing is said.
    pub fips_mode: Option<bool>,
    /// The JAAS file (`java.security.auth.login.config`).
    pub jaas_file: Option<PathBuf>,
    /// What it says, once it is read.
    pub jaas: Jaas,
    /// Kerberos, as far as it is not in there.
    pub kerberos: KerberosSettings,
    /// Every change is logged with who made it (`audit.enable`).
    pub audit: bool,
    /// Who runs this process, once that is known; the audit log names it for what the server does by itself.
    pub process_user: String,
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
        }
    }
}

impl AuthSettings {
    /// The schemes that there are.
    #[must_use]
    pub fn schemes(&self) -> Schemes {
        let schemes = if self.digest_scheme {
            Schemes::default()
        } else {
            Schemes::default().without(Scheme::Digest)
        };
        let classes = self.providers.values();
        let named = classes.filter_map(|class| Scheme::of_class(class));
        named.fold(schemes, Schemes::with)
    }

    /// Whom the audit log names for what this server does by itself; `None` if there is no such log.
    #[must_use]
    pub fn auditor(&self) -> Option<String> {
        self.audit.then(|| self.process_user.clone())
    }

    /// Why this server could not log in by a section of the JAAS file, or nobody at it, if that is so.
    #[must_use]
    pub fn obstacle(&self, section: &str, role: Role) -> Option<String> {
        let file = &self.jaas.file;
        let Some(modules) = self.jaas.sections.get(section) else {
            let there = self.jaas.sections.keys().map(String::as_str);
            let there: Vec<&str> = there.collect();
            let there = if there.is_empty() {
                "is empty".to_owned()
            } else {
                format!("has {}", there.join(", "))
            };
            return Some(format!("{file} has no section {section} (it {there})"));
        };
        if let Some(login) = self.jaas.kerberos(section) {
            let what = kerberos::obstacle(&login, role)?;
            return Some(format!("section {section} of {file} {what}"));
        }
        // Like Apache, take names and passwords from the options of any login module.
        let has_passwords =
            !self.jaas.users(section).is_empty() || self.jaas.account(section).is_some();
        let is_usable = |class: &str| {
            class == DIGEST_MODULE || has_passwords && !class.ends_with("Krb5LoginModule")
        };
        if let Some(other) = modules.iter().find(|module| !is_usable(&module.class)) {
            return Some(format!(
                "section {section} of {file} has the login module {}, which zkd does not have: \
                 expected user names and passwords in its options, or {KERBEROS_MODULE}",
                other.class
            ));
        }
        (self.fips_mode == Some(true)).then(|| {
            "fips-mode=true forbids DIGEST-MD5, which names and passwords in SASL are told by: set fips-mode=false to \
             allow it"
                .to_owned()
        })
    }
}

/// Applies an `authProvider.NAME` or `superUser[.NAME]` key; returns false for any other key.
pub(in crate::config) fn take_family(config: &mut Config, key: &str, value: &str) -> bool {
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

/// The lines of a `zoo.cfg` for such keys.
pub(in crate::config) fn family_lines(config: &Config) -> String {
    let auth = &config.auth;
    let providers = auth.providers.iter();
    let providers =
        providers.map(|(name, class)| format!("authProvider.{name}={}\n", escaped(class)));
    let users = auth.super_users.iter();
    let users = users.map(|(name, user)| format!("superUser{name}={}\n", escaped(user)));
    providers.chain(users).collect()
}

/// Puts the schemes in that somebody has to use, and finds what would lock everybody out.
pub(in crate::config) fn judge(config: &mut Config) -> Vec<(&'static str, String)> {
    let asked_by = if config.auth.sasl_required {
        config.enforced_schemes = vec![Scheme::Sasl.name().to_owned()];
        "sessionRequireClientSASLAuth"
    } else if !config.enforce_auth {
        // Schemes alone enforce nothing.
        config.enforced_schemes.clear();
        return Vec::new();
    } else if config.enforced_schemes.is_empty() {
        let what = "enforce.auth.schemes is missing: expected the schemes that count, such as digest or sasl";
        return vec![("enforce.auth.enabled", what.to_owned())];
    } else {
        "enforce.auth.schemes"
    };
    let there = config.auth.schemes();
    let mut problems = Vec::new();
    for name in &config.enforced_schemes {
        match Scheme::of(name) {
            Some(scheme) if there.has(scheme) => {}
            Some(Scheme::Sasl) => problems.push((asked_by, SASL_PROVIDER_MISSING.to_owned())),
            _ => {
                let what = format!(
                    "the scheme {name} is not available: expected digest, ip, or one that an authProvider.N names"
                );
                problems.push((asked_by, what));
            }
        }
    }
    if problems.is_empty() && config.needs_sasl() && config.auth.jaas_file.is_none() {
        problems.push((asked_by, JAAS_MISSING.to_owned()));
    }
    problems
}

impl Config {
    /// Whether clients can do nothing without SASL.
    fn needs_sasl(&self) -> bool {
        self.enforced_schemes == [Scheme::Sasl.name()]
    }

    /// Takes the text of the JAAS file that [`AuthSettings::jaas_file`] names.
    ///
    /// # Errors
    /// It cannot be read, or it lets nobody log in where everybody has to.
    pub fn with_jaas(
        self,
        text: &str,
        file: &str,
    ) -> Result<(Self, Vec<ConfigWarning>), ConfigError> {
        self.with_expanded_jaas(text, file, &BTreeMap::new())
    }

    /// Returns the names of the JAAS sections that this server reads.
    pub(in crate::config) fn jaas_sections(&self) -> Vec<&str> {
        let quorum = &self.quorum_auth;
        let mut sections = vec![self.auth.sasl_section.as_str()];
        if quorum.enabled {
            sections.extend([&quorum.server_section, &quorum.learner_section].map(String::as_str));
        }
        sections
    }

    /// Like [`Config::with_jaas`], and replaces `${name}` with the value in `properties`.
    pub(crate) fn with_expanded_jaas(
        mut self,
        text: &str,
        file: &str,
        properties: &BTreeMap<String, String>,
    ) -> Result<(Self, Vec<ConfigWarning>), ConfigError> {
        self.auth.jaas = Jaas::parse_expanded(text, file, properties, &self.jaas_sections())?;
        let refuse = |what| ConfigError {
            problems: vec![Problem {
                place: Place::whole(file),
                key: None,
                value: None,
                what,
            }],
        };
        if let Some(what) = quorum_auth::obstacle(&self) {
            return Err(refuse(what));
        }
        let auth = &self.auth;
        let section = &auth.sasl_section;
        let has_provider = auth.schemes().has(Scheme::Sasl);
        let is_kerberos = auth.jaas.kerberos(section).is_some();
        let told = match auth.obstacle(section, Role::Accepts) {
            Some(what) if self.needs_sasl() => {
                return Err(refuse(format!(
                    "every client has to log in by SASL, and none could: {what}"
                )));
            }
            Some(what) if has_provider => Some(format!("no client can log in by SASL: {what}")),
            Some(_) => None,
            None if !has_provider => Some(format!(
                "clients can log in by SASL, but no ACL can name them: {SASL_PROVIDER_MISSING}"
            )),
            None if auth.fips_mode.is_none() && !is_kerberos => Some(
                "clients log in by DIGEST-MD5, which later versions of ZooKeeper refuse unless fips-mode=false is set: set it"
                    .to_owned(),
            ),
            None => None,
        };
        let place = Place::whole(file);
        let warnings = told.map(|what| ConfigWarning { place, what });
        Ok((self, warnings.into_iter().collect()))
    }
}

/// A setting that is some text, or not there.
macro_rules! optional_text {
    ($key:literal, $field:ident, $expected:literal) => {
        Setting {
            key: $key,
            source: Property,
            expected: $expected,
            set: |config, value| {
                config.auth.$field = Some(text(value)?);
                Some(())
            },
            show: |config| config.auth.$field.clone(),
        }
    };
}

/// The name of a section of the JAAS file.
macro_rules! section {
    ($key:literal, $source:expr, $($field:ident).+) => {
        plain!(
            $key,
            $source,
            auth.$($field).+,
            "the name of a section of the JAAS file",
            text
        )
    };
}

/// The settings of this file.
pub(super) const TABLE: &[Setting] = &[
    plain!(
        "DigestAuthenticationProvider.enabled",
        Property,
        auth.digest_scheme,
        BOOLEAN,
        truth
    ),
    Setting {
        key: "DigestAuthenticationProvider.digestAlg",
        source: Strict,
        expected: "SHA1, SHA-256, SHA-384, SHA-512, SHA3-256 or another digest that Java knows",
        set: |config, value| {
            let mut known = ALGORITHMS.iter();
            let (_, algorithm) = known.find(|(name, _)| name.eq_ignore_ascii_case(value))?;
            config.auth.digest_algorithm = *algorithm;
            Some(())
        },
        show: |config| {
            let mut known = ALGORITHMS.iter();
            let found = known.find(|(_, known)| *known == config.auth.digest_algorithm);
            found.map(|(name, _)| (*name).to_owned())
        },
    },
    Setting {
        key: "ensembleAuthName",
        source: Strict,
        expected: "the name of the ensemble, or several with commas between",
        set: |config, value| {
            let names = value.split(',').map(|name| name.trim().to_owned());
            config.auth.ensemble_names = Some(names.collect()).filter(|_| !value.is_empty());
            Some(())
        },
        show: |config| Some(config.auth.ensemble_names.as_ref()?.join(",")),
    },
    Setting {
        key: "java.security.auth.login.config",
        source: Jvm,
        expected: "the path of a JAAS file",
        set: |config, value| {
            // A JVM takes a URL too, and a second = in its flag says that no other file counts.
            let value = value.trim_start_matches('=');
            let value = value.strip_prefix("file:").unwrap_or(value);
            let value = value.strip_prefix("//").unwrap_or(value);
            config.auth.jaas_file = Some(path(value)?);
            Some(())
        },
        show: |config| Some(config.auth.jaas_file.as_ref()?.display().to_string()),
    },
    section!("sasl.serverconfig", Property, sasl_section),
    Setting {
        key: "SASLAuthenticationProvider.superPassword",
        source: Strict,
        expected: "the password of the SASL user super",
        set: |config, value| {
            config.auth.sasl_super_password = Some(Secret::from(text(value)?.as_str()));
            Some(())
        },
        show: |config| {
            let password = config.auth.sasl_super_password.as_ref();
            password.map(|_| "(hidden)".to_owned())
        },
    },
    plain!(
        "sessionRequireClientSASLAuth",
        Strict,
        auth.sasl_required,
        BOOLEAN,
        protection
    ),
    plain!(
        "allowSaslFailedClients",
        Property,
        auth.sasl_failures_allowed,
        BOOLEAN,
        truth
    ),
    optional_text!(
        "letAnySaslUserDoX",
        any_sasl_user,
        "the SASL name in ACLs that means all of them"
    ),
    Setting {
        key: "fips-mode",
        source: Strict,
        expected: BOOLEAN,
        set: |config, value| {
            config.auth.fips_mode = Some(protection(value)?);
            Some(())
        },
        show: |config| config.auth.fips_mode.map(|on| on.to_string()),
    },
    plain!("audit.enable", Strict, auth.audit, BOOLEAN, protection),
];

#[cfg(test)]
mod tests {
    use super::*;

    const SASL: &str =
        "dataDir=/d\nauthProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n";
    const USERS: &str =
        "Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_bob=\"pw\"; };";

    fn told(text: &str, jaas: &str) -> Vec<String> {
        let (config, _) = Config::parse(text, "zoo.cfg").unwrap();
        match config.with_jaas(jaas, "jaas.conf") {
            Ok((_, warnings)) => warnings.iter().map(ToString::to_string).collect(),
            Err(error) => vec![format!("error: {error}")],
        }
    }

    #[test]
    fn what_a_jaas_file_lacks_is_told_and_stops_whom_nobody_could_reach() {
        let sound = format!("{SASL}fips-mode=false\n");
        assert_eq!(told(&sound, USERS), [""; 0]);
        let kafka = "Server { org.apache.kafka.common.security.plain.PlainLoginModule required \
                     username=\"admin\" password=\"a\" user_bob=\"b\"; };";
        assert_eq!(told(&sound, kafka), [""; 0]);
        for (text, jaas, expected) in [
            (
                SASL.to_owned(),
                USERS,
                "jaas.conf: clients log in by DIGEST-MD5",
            ),
            (
                format!("{SASL}fips-mode=true"),
                USERS,
                "jaas.conf: no client can log in by SASL: fips-mode=true",
            ),
            (
                "dataDir=/d".to_owned(),
                USERS,
                "jaas.conf: clients can log in by SASL, but no ACL",
            ),
            (
                sound.clone(),
                "Client {};",
                "jaas.conf: no client can log in by SASL: jaas.conf has no section Server (it has Client)",
            ),
            (
                format!(
                    "{sound}sessionRequireClientSASLAuth=true\njava.security.auth.login.config=jaas.conf"
                ),
                "Server { com.example.Other required; };",
                "error: jaas.conf: every client has to log in by SASL, and none could: section Server of jaas.conf has the login module com.example",
            ),
        ] {
            let found = told(&text, jaas);
            assert!(
                found.len() == 1 && found[0].starts_with(expected),
                "{text}: {found:?}"
            );
        }
    }

    #[test]
    fn jaas_files_by_every_name_that_a_jvm_takes() {
        for name in [
            "/etc/j.conf",
            "=/etc/j.conf",
            "file:/etc/j.conf",
            "=file:///etc/j.conf",
        ] {
            let flags = crate::config::flags::of(
                "JVMFLAGS",
                &format!("-Djava.security.auth.login.config={name}"),
            );
            let config = Config::read("dataDir=/d", "zoo.cfg", flags).unwrap().config;
            assert_eq!(
                config.auth.jaas_file,
                Some(PathBuf::from("/etc/j.conf")),
                "{name}"
            );
        }
    }

    #[test]
    fn families_are_shown_as_they_were_said() {
        let text = format!("{SASL}superUser=ann\nsuperUser.2=bob\n");
        let (config, _) = Config::parse(&text, "zoo.cfg").unwrap();
        assert!(config.auth.schemes().has(Scheme::Sasl));
        assert_eq!(config.auth.super_users.len(), 2);
        let (again, _) = Config::parse(&config.effective_text(), "zoo.cfg").unwrap();
        assert_eq!(again.auth, config.auth);
    }
}
