//! TLS settings: `ssl.*` for the client port, and `ssl.quorum.*` for the connections between
//! servers and the admin port.
//!
//! Invariant: a security setting is never ignored. An invalid or unsupported value prevents
//! startup.

use std::fmt;
use std::path::PathBuf;

use super::SettingSource::{StrictProperty, ZooCfgOnly};
use super::{EXPECTED_BOOLEAN, Setting, boolean, path};
use crate::{AdminConfig, Config, Secret};

/// The supported cipher suites by their Java names: first those of TLS 1.3, then those of TLS 1.2.
pub const CIPHER_SUITES: [&str; 9] = [
    "TLS_AES_256_GCM_SHA384",
    "TLS_AES_128_GCM_SHA256",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// The supported TLS versions, newest first.
const VERSIONS: [&str; 2] = ["TLSv1.3", "TLSv1.2"];

/// All TLS settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsConfig {
    /// The TLS-only client port (`secureClientPort`); `None` opens none.
    pub client_port: Option<u16>,
    /// Bind address of the TLS client port (`secureClientPortAddress`). `None` binds all addresses.
    pub client_port_address: Option<String>,
    /// The plaintext client port also accepts TLS (`client.portUnification`).
    pub client_port_unification: bool,
    /// Servers use TLS with each other, and require it unless `port_unification` is set
    /// (`sslQuorum`).
    pub quorum: bool,
    /// The quorum and election ports accept TLS and plaintext (`portUnification`).
    pub port_unification: bool,
    /// The subject that bypasses all ACLs (`X509AuthenticationProvider.superUser`).
    pub super_user: Option<String>,
    /// Settings for client connections (`ssl.*`).
    pub clients: TlsSettings,
    /// Settings for connections between servers (`ssl.quorum.*`).
    pub servers: TlsSettings,
}

impl Default for TlsConfig {
    fn default() -> Self {
        Self {
            client_port: None,
            client_port_address: None,
            client_port_unification: false,
            quorum: false,
            port_unification: false,
            super_user: None,
            clients: TlsSettings::new("ssl.", false),
            servers: TlsSettings {
                with: "servers",
                dials: true,
                auth_line: "ssl.quorum.clientAuth=need",
                reload_key: "sslQuorumReloadCertFiles",
                allow_reverse_dns_lookup: true,
                handshake_timeout_ms: 5000,
                ..TlsSettings::new("ssl.quorum.", true)
            },
        }
    }
}

impl TlsConfig {
    /// Returns the admin port's TLS settings, if it has TLS. As in Apache, these are the quorum
    /// settings with `admin.needClientAuth` in place of `clientAuth`, and without the stores for
    /// one direction.
    #[must_use]
    pub fn admin_port_settings(&self, admin: &AdminConfig) -> Option<TlsSettings> {
        admin.has_https().then(|| TlsSettings {
            with: "the admin port",
            dials: false,
            auth_line: "admin.needClientAuth=true",
            client_auth: if admin.need_client_auth {
                ClientAuth::Need
            } else {
                ClientAuth::None
            },
            client_key_store: StoreFile::default(),
            server_trust_store: StoreFile::default(),
            ..self.servers.clone()
        })
    }
}

/// One group of TLS settings: `ssl.*` or `ssl.quorum.*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// The prefix of its keys, for messages.
    pub prefix: &'static str,
    /// The kind of peer, for messages.
    pub with: &'static str,
    /// True if this server also makes outgoing connections with these settings.
    pub dials: bool,
    /// The configuration line that requires a peer certificate, for messages.
    pub auth_line: &'static str,
    /// This server's certificate and key (`keyStore.…`).
    pub key_store: StoreFile,
    /// The trusted certificates (`trustStore.…`).
    pub trust_store: StoreFile,
    /// Replaces `key_store` for outgoing connections, if it has a location (`client.keyStore.…`).
    pub client_key_store: StoreFile,
    /// Replaces `trust_store` for incoming connections, if it has a location
    /// (`server.trustStore.…`).
    pub server_trust_store: StoreFile,
    /// The highest TLS version to use (`protocol`).
    pub protocol: Option<String>,
    /// Explicit list of the enabled TLS versions (`enabledProtocols`).
    pub enabled_protocols: Option<Vec<String>>,
    /// The cipher suites by Java's names (`ciphersuites`).
    pub cipher_suites: Option<Vec<String>>,
    /// Whether a connecting peer must present a certificate (`clientAuth`).
    pub client_auth: ClientAuth,
    /// Requires a certificate to match the peer's host name (`hostnameVerification`).
    pub hostname_verification: bool,
    /// Also verifies the host name of a connecting peer (`clientHostnameVerification`).
    pub client_hostname_verification: bool,
    /// Allows reverse DNS lookups to verify a connecting peer's host name
    /// (`allowReverseDnsLookup`).
    pub allow_reverse_dns_lookup: bool,
    /// SHA-1 signatures and RSA keys of 1024 to 2047 bits are accepted (`allowWeakAlgorithms`).
    pub allow_weak_algorithms: bool,
    /// A Java class that replaces the stores (`context.supplier.class`), which zkd cannot load.
    pub context_supplier: Option<String>,
    /// Certificates are checked against CRLs (`crl`).
    pub crl: bool,
    /// The file with the CRLs (`crl.location`), if not in the trust store.
    pub crl_location: Option<PathBuf>,
    /// Handshake timeout in ms (`handshakeDetectionTimeoutMillis`).
    pub handshake_timeout_ms: u64,
    /// Changed files are reloaded automatically.
    pub reloads: bool,
    /// The key that sets `reloads`, for messages.
    pub reload_key: &'static str,
}

impl TlsSettings {
    fn new(prefix: &'static str, client_hostname_verification: bool) -> Self {
        Self {
            prefix,
            with: "clients",
            dials: false,
            auth_line: "ssl.clientAuth=need",
            key_store: StoreFile::default(),
            trust_store: StoreFile::default(),
            client_key_store: StoreFile::default(),
            server_trust_store: StoreFile::default(),
            protocol: None,
            enabled_protocols: None,
            cipher_suites: None,
            client_auth: ClientAuth::Need,
            hostname_verification: true,
            client_hostname_verification,
            allow_reverse_dns_lookup: false,
            allow_weak_algorithms: false,
            context_supplier: None,
            crl: false,
            crl_location: None,
            // Apache ZooKeeper's client port ignores the key, and allows Netty's 10 s.
            handshake_timeout_ms: 10_000,
            reloads: true,
            reload_key: "client.certReload",
        }
    }

    /// Returns true for the settings of the client ports (`ssl.*`).
    pub fn is_for_clients(&self) -> bool {
        self.prefix == "ssl."
    }

    /// Returns true if a trust store is required.
    #[must_use]
    pub fn needs_trust(&self) -> bool {
        self.dials || self.client_auth != ClientAuth::None
    }

    /// Returns the enabled versions that zkd supports, newest first.
    #[must_use]
    pub fn enabled_tls_versions(&self) -> Vec<&'static str> {
        let is_enabled = |version: &&str| match (&self.enabled_protocols, &self.protocol) {
            (Some(enabled), _) => enabled.iter().any(|enabled| enabled == version),
            (None, Some(newest)) if newest.starts_with("TLSv") => *version <= newest.as_str(),
            (None, _) => true,
        };
        VERSIONS.into_iter().filter(is_enabled).collect()
    }

    /// Returns the enabled cipher suites that zkd supports, by Java's names.
    #[must_use]
    pub fn suites(&self) -> Vec<&str> {
        match &self.cipher_suites {
            None => CIPHER_SUITES.to_vec(),
            Some(wanted) => {
                let wanted = wanted.iter().map(String::as_str);
                wanted.filter(|name| CIPHER_SUITES.contains(name)).collect()
            }
        }
    }
}

/// A key store or trust store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreFile {
    /// The file (`location`).
    pub location: Option<PathBuf>,
    /// The store's password (`password`).
    pub password: Secret,
    /// The file that has the password (`passwordPath`), which takes precedence.
    pub password_path: Option<PathBuf>,
    /// The declared format (`type`). The contents take precedence.
    pub kind: Option<String>,
}

/// Whether a connecting peer must present a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// No certificate is requested.
    None,
    /// A certificate is requested but optional.
    Want,
    /// A certificate is required.
    Need,
}

impl fmt::Display for ClientAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Want => "want",
            Self::Need => "need",
        })
    }
}

/// Defines a boolean TLS setting for which an invalid value prevents startup.
macro_rules! boolean {
    ($key:expr, $source:expr, $($field:ident).+) => {
        Setting {
            key: $key,
            source: $source,
            expected_value_text: EXPECTED_BOOLEAN,
            parse_and_store: |config, value| {
                config.tls.$($field).+ = boolean(value)?;
                Some(())
            },
            format_value: |config| Some(config.tls.$($field).+.to_string()),
        }
    };
}

/// Defines an optional TLS setting. An empty value unsets it.
macro_rules! optional {
    ($key:expr, $expected:expr, $($field:ident).+, $parse:expr, $format:expr) => {
        Setting {
            key: $key,
            source: StrictProperty,
            expected_value_text: $expected,
            parse_and_store: |config, value| {
                config.tls.$($field).+ = if value.is_empty() { None } else { Some($parse(value)?) };
                Some(())
            },
            format_value: |config| config.tls.$($field).+.as_ref().map($format),
        }
    };
}

/// Defines the settings of a key store or trust store.
macro_rules! store {
    ($prefix:literal, $port:ident, $store:ident) => {
        [
            optional!(
                concat!($prefix, "location"),
                "the path of a file",
                $port.$store.location,
                path,
                |path| path.display().to_string()
            ),
            Setting {
                key: concat!($prefix, "password"),
                source: StrictProperty,
                expected_value_text: "a password",
                parse_and_store: |config, value| {
                    config.tls.$port.$store.password = Secret(value.to_owned());
                    Some(())
                },
                format_value: |config| {
                    let is_empty = config.tls.$port.$store.password.0.is_empty();
                    (!is_empty).then(|| "(hidden)".to_owned())
                },
            },
            optional!(
                concat!($prefix, "passwordPath"),
                "the path of a file",
                $port.$store.password_path,
                path,
                |path| path.display().to_string()
            ),
            optional!(
                concat!($prefix, "type"),
                "JKS, PKCS12 or PEM",
                $port.$store.kind,
                parse_store_type,
                Clone::clone
            ),
        ]
    };
}

/// Defines the settings under `ssl.` or `ssl.quorum.`, except for the stores.
macro_rules! port_settings {
    ($prefix:literal, $port:ident) => {
        [
            optional!(
                concat!($prefix, "protocol"),
                "TLSv1.3, TLSv1.2 or TLS",
                $port.protocol,
                protocol,
                Clone::clone
            ),
            optional!(
                concat!($prefix, "enabledProtocols"),
                "a comma-separated list of TLSv1.3 and TLSv1.2",
                $port.enabled_protocols,
                list,
                |names: &Vec<String>| names.join(",")
            ),
            optional!(
                concat!($prefix, "ciphersuites"),
                "a comma-separated list of cipher suites, by their Java names",
                $port.cipher_suites,
                list,
                |names: &Vec<String>| names.join(",")
            ),
            Setting {
                key: concat!($prefix, "clientAuth"),
                source: StrictProperty,
                expected_value_text: "need, want or none",
                parse_and_store: |config, value| {
                    config.tls.$port.client_auth = client_auth(value)?;
                    Some(())
                },
                format_value: |config| Some(config.tls.$port.client_auth.to_string()),
            },
            boolean!(
                concat!($prefix, "hostnameVerification"),
                StrictProperty,
                $port.hostname_verification
            ),
            boolean!(
                concat!($prefix, "clientHostnameVerification"),
                StrictProperty,
                $port.client_hostname_verification
            ),
            boolean!(
                concat!($prefix, "allowReverseDnsLookup"),
                StrictProperty,
                $port.allow_reverse_dns_lookup
            ),
            boolean!(
                concat!($prefix, "allowWeakAlgorithms"),
                StrictProperty,
                $port.allow_weak_algorithms
            ),
            optional!(
                concat!($prefix, "context.supplier.class"),
                "nothing, because zkd cannot load Java classes",
                $port.context_supplier,
                super::text,
                Clone::clone
            ),
            boolean!(concat!($prefix, "crl"), StrictProperty, $port.crl),
            optional!(
                concat!($prefix, "crl.location"),
                "the path of a file",
                $port.crl_location,
                path,
                |path| path.display().to_string()
            ),
            Setting {
                key: concat!($prefix, "ocsp"),
                source: StrictProperty,
                expected_value_text: "false, because zkd does not support OCSP; use CRLs (crl=true) instead",
                parse_and_store: |_, value| boolean(value).filter(|on| !on).map(|_| ()),
                format_value: |_| Some("false".to_owned()),
            },
            Setting {
                key: concat!($prefix, "handshakeDetectionTimeoutMillis"),
                source: StrictProperty,
                expected_value_text: "a whole number of milliseconds; 0 or less for the default",
                parse_and_store: |config, value| {
                    let ms = super::int(value)?;
                    let ms = u64::try_from(ms).ok().filter(|ms| *ms > 0);
                    let default_ms = TlsConfig::default().$port.handshake_timeout_ms;
                    config.tls.$port.handshake_timeout_ms = ms.unwrap_or(default_ms);
                    Some(())
                },
                format_value: |config| Some(config.tls.$port.handshake_timeout_ms.to_string()),
            },
        ]
    };
}

/// Settings that enable TLS on each port, and other general TLS settings.
pub(super) const GENERAL_TLS_SETTINGS: &[Setting] = &[
    Setting {
        key: "secureClientPort",
        source: ZooCfgOnly,
        expected_value_text: "a port, 1 to 65535, or 0 for none",
        parse_and_store: |config, value| {
            config.tls.client_port = Some(value.parse::<u16>().ok()?).filter(|port| *port != 0);
            Some(())
        },
        format_value: |config| config.tls.client_port.map(|port| port.to_string()),
    },
    Setting {
        key: "secureClientPortAddress",
        source: ZooCfgOnly,
        expected_value_text: "a host name or an address",
        parse_and_store: |config, value| {
            let host = value.trim_start_matches('[').trim_end_matches(']');
            config.tls.client_port_address = Some(host.to_owned()).filter(|host| !host.is_empty());
            Some(())
        },
        format_value: |config| config.tls.client_port_address.clone(),
    },
    boolean!(
        "client.portUnification",
        StrictProperty,
        client_port_unification
    ),
    boolean!("sslQuorum", ZooCfgOnly, quorum),
    boolean!("portUnification", ZooCfgOnly, port_unification),
    optional!(
        "X509AuthenticationProvider.superUser",
        "the subject of a certificate, such as CN=admin,O=Example",
        super_user,
        super::text,
        Clone::clone
    ),
    Setting {
        key: "ssl.authProvider",
        source: StrictProperty,
        expected_value_text: "x509, because zkd cannot load a Java class that decides which certificates to \
                   accept",
        parse_and_store: |_, value| (value == "x509").then_some(()),
        format_value: |_| Some("x509".to_owned()),
    },
    // This key selects Java's TLS implementation and has no effect on what is accepted.
    Setting {
        key: "ssl.sslProvider",
        source: super::SettingSource::LenientProperty,
        expected_value_text: "JDK, OPENSSL or OPENSSL_REFCNT",
        parse_and_store: |_, value| {
            matches!(
                &*value.to_ascii_uppercase(),
                "JDK" | "OPENSSL" | "OPENSSL_REFCNT"
            )
            .then_some(())
        },
        format_value: |_| None,
    },
    boolean!("client.certReload", StrictProperty, clients.reloads),
    boolean!("sslQuorumReloadCertFiles", ZooCfgOnly, servers.reloads),
];

pub(super) const CLIENT_KEY_STORE_SETTINGS: &[Setting] =
    &store!("ssl.keyStore.", clients, key_store);
pub(super) const CLIENT_TRUST_STORE_SETTINGS: &[Setting] =
    &store!("ssl.trustStore.", clients, trust_store);
pub(super) const CLIENT_OUTGOING_KEY_STORE_SETTINGS: &[Setting] =
    &store!("ssl.client.keyStore.", clients, client_key_store);
pub(super) const CLIENT_INCOMING_TRUST_STORE_SETTINGS: &[Setting] =
    &store!("ssl.server.trustStore.", clients, server_trust_store);
pub(super) const CLIENT_TLS_SETTINGS: &[Setting] = &port_settings!("ssl.", clients);
pub(super) const QUORUM_KEY_STORE_SETTINGS: &[Setting] =
    &store!("ssl.quorum.keyStore.", servers, key_store);
pub(super) const QUORUM_TRUST_STORE_SETTINGS: &[Setting] =
    &store!("ssl.quorum.trustStore.", servers, trust_store);
pub(super) const QUORUM_OUTGOING_KEY_STORE_SETTINGS: &[Setting] =
    &store!("ssl.quorum.client.keyStore.", servers, client_key_store);
pub(super) const QUORUM_INCOMING_TRUST_STORE_SETTINGS: &[Setting] =
    &store!("ssl.quorum.server.trustStore.", servers, server_trust_store);
pub(super) const QUORUM_TLS_SETTINGS: &[Setting] = &port_settings!("ssl.quorum.", servers);

fn list(value: &str) -> Option<Vec<String>> {
    let names = value.split(',').map(str::trim);
    let names: Vec<String> = names
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect();
    (!names.is_empty()).then_some(names)
}

fn parse_store_type(value: &str) -> Option<String> {
    let kind = value.to_ascii_uppercase();
    matches!(kind.as_str(), "JKS" | "PKCS12" | "PEM").then_some(kind)
}

fn protocol(value: &str) -> Option<String> {
    matches!(value, "TLS" | "TLSv1.2" | "TLSv1.3").then(|| value.to_owned())
}

fn client_auth(value: &str) -> Option<ClientAuth> {
    match value.to_ascii_lowercase().as_str() {
        "none" => Some(ClientAuth::None),
        "want" => Some(ClientAuth::Want),
        "need" | "" => Some(ClientAuth::Need),
        _ => None,
    }
}

/// A problem with a combination of TLS settings, and whether it prevents startup.
pub(crate) struct TlsFinding {
    pub(crate) key: &'static str,
    pub(crate) is_fatal: bool,
    pub(crate) message: String,
}

/// The settings under `ssl.` or `ssl.quorum.`, and the stores that the enabled ports require.
struct StoreRequirements<'a> {
    settings: &'a TlsSettings,
    keys: &'a TlsConfigKeyNames,
    needs_key_store: bool,
    needs_trust_store: bool,
}

/// Validates the combination of TLS settings.
pub(crate) fn validate(config: &Config) -> Vec<TlsFinding> {
    let tls = &config.tls;
    let mut findings = Vec::new();
    let mut report = |is_fatal, key, message: String| {
        findings.push(TlsFinding {
            key,
            is_fatal,
            message,
        })
    };

    if tls.client_port_address.is_some() && tls.client_port.is_none() {
        let what = "requires secureClientPort".to_owned();
        report(true, "secureClientPortAddress", what);
    }

    let for_clients = tls.client_port.is_some() || tls.client_port_unification;
    let for_servers = tls.quorum || tls.port_unification;
    let admin = tls
        .admin_port_settings(&config.admin)
        .filter(|_| config.admin.enabled);
    let admin_needs_trust = admin.as_ref().is_some_and(TlsSettings::needs_trust);
    let has_separate_trust = tls.clients.server_trust_store.location.is_some();
    let clients = StoreRequirements {
        settings: &tls.clients,
        keys: &CLIENT_KEY_NAMES,
        needs_key_store: for_clients,
        needs_trust_store: for_clients && tls.clients.needs_trust() && !has_separate_trust,
    };
    let servers = StoreRequirements {
        settings: &tls.servers,
        keys: &SERVER_KEY_NAMES,
        needs_key_store: for_servers || admin.is_some(),
        needs_trust_store: for_servers || admin_needs_trust,
    };

    for requirements in [clients, servers] {
        let side = requirements.settings;
        let keys = requirements.keys;
        if requirements.needs_key_store && side.key_store.location.is_none() {
            let what = "missing: expected the file with this server's certificate and key";
            let what = if for_servers || side.is_for_clients() {
                what.to_owned()
            } else {
                format!(
                    "{what}, which the admin port presents (admin.forceHttps, \
                     admin.portUnification)"
                )
            };
            report(true, keys.key_store, what);
        }

        if requirements.needs_trust_store && side.trust_store.location.is_none() {
            let what = "missing: expected the file with the trusted CA certificates";
            let alternative = if side.is_for_clients() {
                ", or ssl.clientAuth=none"
            } else if for_servers && side.server_trust_store.location.is_some() {
                "; ssl.quorum.server.trustStore applies only to incoming connections"
            } else if for_servers {
                ""
            } else {
                ", or admin.needClientAuth=false"
            };
            report(true, keys.trust_store, format!("{what}{alternative}"));
        }

        if requirements.needs_key_store && side.context_supplier.is_some() {
            let what = "zkd cannot load Java classes; remove this key and configure a key store \
                        and a trust store";
            report(true, keys.context_supplier, what.to_owned());
        }
        validate_algorithms(side, keys, &mut report);
    }
    findings
}

/// Names of the keys under `ssl.` or `ssl.quorum.` that validation reports on.
struct TlsConfigKeyNames {
    key_store: &'static str,
    trust_store: &'static str,
    context_supplier: &'static str,
    protocols: &'static str,
    suites: &'static str,
}

const CLIENT_KEY_NAMES: TlsConfigKeyNames = TlsConfigKeyNames {
    key_store: "ssl.keyStore.location",
    trust_store: "ssl.trustStore.location",
    context_supplier: "ssl.context.supplier.class",
    protocols: "ssl.enabledProtocols",
    suites: "ssl.ciphersuites",
};

const SERVER_KEY_NAMES: TlsConfigKeyNames = TlsConfigKeyNames {
    key_store: "ssl.quorum.keyStore.location",
    trust_store: "ssl.quorum.trustStore.location",
    context_supplier: "ssl.quorum.context.supplier.class",
    protocols: "ssl.quorum.enabledProtocols",
    suites: "ssl.quorum.ciphersuites",
};

/// Checks that at least one supported version and cipher suite remains.
fn validate_algorithms(
    side: &TlsSettings,
    keys: &TlsConfigKeyNames,
    report: &mut impl FnMut(bool, &'static str, String),
) {
    for (key, wanted, known) in [
        (keys.protocols, &side.enabled_protocols, &VERSIONS[..]),
        (keys.suites, &side.cipher_suites, &CIPHER_SUITES[..]),
    ] {
        let wanted = wanted.iter().flatten();
        let (supported, unsupported): (Vec<&str>, Vec<&str>) = wanted
            .map(String::as_str)
            .partition(|name| known.contains(name));
        if unsupported.is_empty() {
            continue;
        }

        let unsupported = unsupported.join(", ");
        if supported.is_empty() {
            let known = known.join(", ");
            report(
                true,
                key,
                format!("none of these is supported: expected some of {known}"),
            );
        } else {
            report(
                false,
                key,
                format!("{key}: ignoring unsupported {unsupported}"),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<(Config, String), String> {
        let text = format!("dataDir=/d\nclientPort=2181\nautopurge.purgeInterval=1\n{text}");
        let read = Config::parse(&text, "zoo.cfg").map_err(|error| error.to_string())?;
        let warnings = read.1.iter().map(ToString::to_string);
        Ok((read.0, warnings.collect::<Vec<_>>().join("\n")))
    }

    #[test]
    fn selects_enabled_protocol_versions() {
        for (text, versions) in [
            ("", &["TLSv1.3", "TLSv1.2"][..]),
            ("ssl.protocol=TLSv1.3", &["TLSv1.3", "TLSv1.2"]),
            ("ssl.protocol=TLSv1.2", &["TLSv1.2"]),
            ("ssl.protocol=TLS", &["TLSv1.3", "TLSv1.2"]),
            ("ssl.enabledProtocols=TLSv1.3", &["TLSv1.3"]),
            ("ssl.enabledProtocols=TLSv1.1,TLSv1.2", &["TLSv1.2"]),
        ] {
            let (config, _) = read(text).unwrap();
            assert_eq!(
                config.tls.clients.enabled_tls_versions(),
                versions,
                "{text}"
            );
        }
    }

    #[test]
    fn client_handshake_has_the_time_that_apache_allows() {
        for (text, clients_ms, servers_ms) in [
            ("", 10_000, 5000),
            ("ssl.handshakeDetectionTimeoutMillis=0", 10_000, 5000),
            ("ssl.quorum.handshakeDetectionTimeoutMillis=0", 10_000, 5000),
            ("ssl.handshakeDetectionTimeoutMillis=700", 700, 5000),
        ] {
            let tls = read(text).unwrap().0.tls;
            assert_eq!(tls.clients.handshake_timeout_ms, clients_ms, "{text}");
            assert_eq!(tls.servers.handshake_timeout_ms, servers_ms, "{text}");
        }
    }

    #[test]
    fn unsupported_suites_warn_or_fail_if_none_remains() {
        let known = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        let old = "TLS_RSA_WITH_AES_128_CBC_SHA";
        let (config, warnings) = read(&format!("ssl.quorum.ciphersuites={old},{known}")).unwrap();
        assert_eq!(config.tls.servers.suites(), [known]);
        assert!(
            warnings.contains(old) && !warnings.contains(known),
            "{warnings}"
        );
        let error = read(&format!("ssl.ciphersuites={old}")).unwrap_err();
        assert!(error.contains("ssl.ciphersuites"), "{error}");
        assert!(read("ssl.enabledProtocols=SSLv3").is_err());
    }

    #[test]
    fn rejects_missing_stores_and_invalid_security_values() {
        let stores = "ssl.keyStore.location=/k\nssl.trustStore.location=/t\n";
        assert!(read("secureClientPort=2281").is_err());
        assert!(read(&format!("secureClientPort=2281\n{stores}")).is_ok());
        assert!(
            read("secureClientPort=2281\nssl.keyStore.location=/k\nssl.clientAuth=none").is_ok()
        );
        assert!(read(&format!("sslQuorum=true\n{stores}")).is_err());
        for bad in [
            "ssl.clientAuth=perhaps",
            "ssl.hostnameVerification=yes",
            "ssl.keyStore.type=BCFKS",
            "ssl.ocsp=true",
            "ssl.quorum.ocsp=true",
            "ssl.authProvider=listed",
            &format!("secureClientPort=2281\n{stores}ssl.context.supplier.class=a.B"),
            "secureClientPortAddress=h",
        ] {
            assert!(read(bad).is_err(), "{bad}");
        }
        assert!(read("ssl.sslProvider=jdk").is_ok() && read("ssl.sslProvider=other").is_ok());
    }

    #[test]
    fn a_server_trust_store_suffices_only_without_outgoing_connections() {
        let stores = "ssl.keyStore.location=/k\nssl.server.trustStore.location=/t\n";
        assert!(read(&format!("{stores}secureClientPort=2281")).is_ok());
        let stores = stores.replace("ssl.", "ssl.quorum.");
        let error = read(&format!("{stores}sslQuorum=true")).unwrap_err();
        assert!(error.contains("only to incoming connections"), "{error}");
    }

    #[test]
    fn a_password_is_never_shown() {
        let (config, _) = read("ssl.keyStore.password=mellon").unwrap();
        assert_eq!(config.tls.clients.key_store.password.0, "mellon");
        assert!(!format!("{config:?}").contains("mellon"));
        let lines = super::super::all().filter_map(|setting| setting.line(&config));
        let lines: Vec<String> = lines.filter(|line| line.contains("keyStore")).collect();
        assert_eq!(lines, ["#ssl.keyStore.password=(hidden)"]);
    }
}
