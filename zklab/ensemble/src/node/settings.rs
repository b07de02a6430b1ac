//! The user's additional server settings: `zoo.cfg` entries, environment variables and JVM options.
//!
//! Invariants:
//! - A setting reaches the servers unchanged, or is rejected with a hint to the equivalent option.
//! - A port that a setting opens is bound to the node's own address, so that nodes do not conflict
//!   and are not reachable from outside.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use zkd_config::{FLAG_VARIABLES, Property, jvm_flags, system_properties};

use super::{OmittedSettings, SERVER_JVMFLAGS};

/// Settings of a server, in the order in which they were given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Keys of `zoo.cfg` and their values.
    pub config: Vec<(String, String)>,
    /// Environment variables of the servers.
    pub env: Vec<(String, String)>,
    /// JVM options, in addition to those in [`SERVER_JVMFLAGS`].
    pub jvm: Vec<String>,
    /// Further identities of the lab's own clients, each as `SCHEME:CREDENTIALS`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub auth: Vec<String>,
    /// JAAS file with the SASL user of the lab's own clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jaas: Option<PathBuf>,
    /// The settings of an imported ensemble that no server of the lab gets.
    #[serde(skip_serializing_if = "OmittedSettings::is_empty")]
    pub omitted: OmittedSettings,
}

const MEMBER_LIST_HINT: &str =
    "use --nodes, --observers, `zklab add` or `zklab rm` to change the server list";
const ADDRESS_HINT: &str = "each server has its own address and a fixed port; see `zklab env`";

/// Keys that zklab manages, each with a hint on what to use instead.
const MANAGED_KEYS: [(&str, &str); 8] = [
    (
        "tickTime",
        "use --tick, because zklab derives its timeouts from it",
    ),
    (
        "dataDir",
        "each server has its own directory; use --data for the location and --from for the \
         initial contents",
    ),
    (
        "dataLogDir",
        "disk faults need the transaction logs next to the snapshots; use --data for the location",
    ),
    ("clientPort", ADDRESS_HINT),
    ("clientPortAddress", ADDRESS_HINT),
    ("peerType", MEMBER_LIST_HINT),
    ("standaloneEnabled", MEMBER_LIST_HINT),
    ("dynamicConfigFile", MEMBER_LIST_HINT),
];
/// Prefixes of the keys that make up the member list.
const MEMBER_LIST_PREFIXES: [&str; 3] = ["server.", "group.", "weight."];

/// Prefixes of the keys that zkd reads in `zoo.cfg`, but Apache ZooKeeper only as system properties.
const JVM_PROPERTY_PREFIXES: [&str; 7] = [
    "jute.maxbuffer",
    "readonlymode.",
    "java.",
    "javax.",
    "jdk.",
    "sun.",
    "com.sun.",
];

/// Keys that open a port, each with the key of its bind address, which defaults to all addresses.
const PORT_AND_ADDRESS_KEYS: [(&str, &str); 4] = [
    ("admin.enableServer", "admin.serverAddress"),
    ("metricsProvider.className", "metricsProvider.httpHost"),
    ("metricsProvider.httpPort", "metricsProvider.httpHost"),
    ("secureClientPort", "secureClientPortAddress"),
];

/// Returns true if Apache ZooKeeper reads a key only as a system property.
pub(crate) fn is_jvm_property(key: &str) -> bool {
    JVM_PROPERTY_PREFIXES
        .iter()
        .any(|start| key.starts_with(start))
}

/// Parses a `zoo.cfg` entry such as `jute.maxbuffer=4194304`.
///
/// # Errors
/// Fails if the text has another form, or zklab manages the key.
pub fn parse_setting(text: &str) -> Result<(String, String), String> {
    let (key, value) = text
        .split_once('=')
        .map(|(key, value)| (key.trim(), value.trim()))
        .filter(|(key, _)| !key.is_empty() && !key.contains([' ', '\t', ':', '#', '!', '\n']))
        .ok_or_else(|| format!("{text:?} is not of the form key=value, as in zoo.cfg"))?;
    if value.contains(['\n', '\r']) || value.ends_with('\\') {
        return Err(format!(
            "the value of {key} must fit on one line of zoo.cfg"
        ));
    }
    let bare = key.strip_prefix("zookeeper.").unwrap_or(key);
    let managed = MANAGED_KEYS.iter().find(|(managed, _)| *managed == bare);
    let is_member_key = MEMBER_LIST_PREFIXES
        .iter()
        .any(|prefix| bare.starts_with(prefix));
    match managed
        .map(|(_, why)| *why)
        .or(is_member_key.then_some(MEMBER_LIST_HINT))
    {
        Some(why) => Err(format!("{key} is managed by zklab: {why}")),
        None => Ok((key.to_owned(), value.to_owned())),
    }
}

/// Returns true if the lab derives the key's value from its current members.
pub(super) fn is_member_list_key(key: &str) -> bool {
    let has_prefix = |prefix: &&str| key.starts_with(prefix);
    let is_derived = |(managed, hint): &(&str, &str)| {
        *managed == key && [MEMBER_LIST_HINT, ADDRESS_HINT].contains(hint)
    };
    MEMBER_LIST_PREFIXES.iter().any(has_prefix) || MANAGED_KEYS.iter().any(is_derived)
}

/// Parses an environment variable such as `TZ=UTC`.
///
/// # Errors
/// Fails if the text has another form.
pub fn parse_variable(text: &str) -> Result<(String, String), String> {
    text.split_once('=')
        .filter(|(name, value)| {
            !name.trim().is_empty() && !name.contains('\0') && !value.contains('\0')
        })
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or_else(|| format!("{text:?} is not of the form NAME=VALUE"))
}

/// Returns entries as the lines of a `zoo.cfg`.
pub(super) fn lines_of(entries: &[(String, String)]) -> String {
    let lines = entries
        .iter()
        .map(|(key, value)| format!("{key}={value}\n"));
    lines.collect()
}

impl Settings {
    /// Returns true unless the settings keep the leader from accepting clients.
    #[must_use]
    pub fn has_serving_leader(&self) -> bool {
        let mut settings = self.config.iter();
        !settings.any(|(key, value)| key == "leaderServes" && value == "no")
    }

    /// Returns true if the servers may use addresses that the lab does not know, such as those of a
    /// KDC or a debugger, which network namespaces would cut off.
    pub fn may_need_host_network(&self) -> bool {
        let mut address_keys = PORT_AND_ADDRESS_KEYS.iter();
        !self.jvm.is_empty()
            || !self.env.is_empty()
            || address_keys.any(|(_, key)| self.value(key).is_some())
    }

    /// Returns the names and numbers of the ports that the settings open at each node's address.
    pub(crate) fn opened_ports(&self) -> Vec<(&'static str, u16)> {
        let has_admin = self
            .value("admin.enableServer")
            .is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let has_metrics = self
            .value("metricsProvider.className")
            .is_some_and(|class| class.contains("Prometheus"));

        let admin = self
            .value("admin.serverPort")
            .or(Some("8080"))
            .filter(|_| has_admin);
        let metrics = self
            .value("metricsProvider.httpPort")
            .or(has_metrics.then_some("7000"));
        let ports = [
            ("admin", admin, "admin.serverAddress"),
            ("metrics", metrics, "metricsProvider.httpHost"),
            (
                "secure client",
                self.value("secureClientPort"),
                "secureClientPortAddress",
            ),
        ];

        let at_node = ports
            .into_iter()
            .filter(|(_, _, address_key)| self.value(address_key).is_none());
        at_node
            .filter_map(|(name, port, _)| Some((name, port?.parse().ok()?)))
            .filter(|(_, port)| *port != 0)
            .collect()
    }

    /// Returns the last value of a `zoo.cfg` key.
    fn value(&self, key: &str) -> Option<&str> {
        let (_, value) = self.config.iter().rfind(|(other, _)| other == key)?;
        Some(value)
    }

    /// Returns the value of `reconfigEnabled`, if it is set.
    #[must_use]
    pub(crate) fn reconfig_enabled(&self) -> Option<bool> {
        Some(self.value("reconfigEnabled")?.eq_ignore_ascii_case("true"))
    }

    /// Returns true if the settings turn off a switch such as `db.autocreate`, which is on by default.
    pub(super) fn turns_off(&self, key: &str) -> bool {
        let properties = self.system_properties();
        let value = properties.get(&format!("zookeeper.{key}"));
        value.is_some_and(|value| !value.eq_ignore_ascii_case("true"))
    }

    /// Returns true if the servers encrypt their messages to each other.
    #[must_use]
    pub fn has_quorum_tls(&self) -> bool {
        self.value("sslQuorum")
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Returns true if no setting configures `DigestAuthenticationProvider`, so that the lab can
    /// set its own super user.
    #[must_use]
    pub(crate) fn allows_lab_super_user(&self) -> bool {
        let keys = self.config.iter().map(|(key, _)| key.clone());
        let flags = FLAG_VARIABLES.iter().filter_map(|name| self.variable(name));
        let values = self.env.iter().map(|(_, value)| value.clone());
        let mut texts = keys.chain(self.jvm.clone()).chain(flags).chain(values);
        !texts.any(|text| text.contains("DigestAuthenticationProvider"))
    }

    /// Merges the settings into a node's `zoo.cfg` entries, replacing existing values.
    pub(super) fn apply(&self, lines: &mut Vec<(String, String)>, address: &str) {
        let mut put =
            |key: &str, value: &str| match lines.iter_mut().find(|(known, _)| known == key) {
                Some((_, old)) => value.clone_into(old),
                None => lines.push((key.to_owned(), value.to_owned())),
            };
        for (port_key, address_key) in PORT_AND_ADDRESS_KEYS {
            if self.config.iter().any(|(key, _)| key == port_key) {
                put(address_key, address);
            }
        }
        for (key, value) in &self.config {
            put(key, value);
        }
    }

    /// Returns the entries that Apache ZooKeeper must get as system properties.
    pub(super) fn jvm_properties(&self) -> impl Iterator<Item = &(String, String)> {
        self.config.iter().filter(|(key, _)| is_jvm_property(key))
    }

    /// Returns the system properties that Apache ZooKeeper has with these settings.
    pub(super) fn system_properties(&self) -> BTreeMap<String, String> {
        let mut properties = system_properties(&self.flag_properties(), &lines_of(&self.config));
        properties.extend(self.jvm_properties().cloned());
        properties
    }

    /// Returns the `-D` flags that zkd finds in its environment.
    pub(super) fn flag_properties(&self) -> Vec<Property> {
        jvm_flags(&|name| match name {
            SERVER_JVMFLAGS => self.flags_for_zkd(),
            _ => self.variable(name),
        })
    }

    /// Returns the value of [`SERVER_JVMFLAGS`] for zkd, which includes the JVM options. A flag
    /// yields to an entry that replaces it on Apache ZooKeeper.
    pub(super) fn flags_for_zkd(&self) -> Option<String> {
        let texts = Vec::from_iter(self.jvm_flags().into_iter().chain(self.jvm.clone()));
        let is_replaced = |flag: &str| {
            (self.jvm_properties()).any(|(key, _)| flag.starts_with(&format!("-D{key}=")))
        };

        let mut flags = Vec::from_iter(texts.iter().flat_map(|text| text.split_whitespace()));
        flags.retain(|flag| !is_replaced(flag));
        (!texts.is_empty()).then(|| flags.join(" "))
    }

    /// Returns [`SERVER_JVMFLAGS`] from these settings, or else from this process's environment.
    pub(super) fn jvm_flags(&self) -> Option<String> {
        self.variable(SERVER_JVMFLAGS)
    }

    /// Returns a variable of the servers, which inherit this process's environment.
    pub(super) fn variable(&self, name: &str) -> Option<String> {
        let explicit = self.env.iter().rfind(|(other, _)| other == name);
        explicit
            .map(|(_, value)| value.clone())
            .or_else(|| std::env::var(name).ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn managed_keys_are_rejected_with_hint() {
        for (text, hint) in [
            ("tickTime=500", "--tick"),
            ("dataDir=/x", "--data"),
            ("zookeeper.clientPort=1", "zklab env"),
            ("server.4=host:1:2", "zklab add"),
            ("weight.1=2", "--nodes"),
        ] {
            let why = parse_setting(text).unwrap_err();
            assert!(why.contains(hint), "{why}");
        }
        for wrong in ["", "=1", "snapCount", "a b=1", "a=1\nserver.1=x", "a=1\\"] {
            assert!(parse_setting(wrong).is_err(), "{wrong:?}");
        }
        let pair = |key: &str, value: &str| Ok((key.to_owned(), value.to_owned()));
        assert_eq!(
            parse_setting("superDigest=a:b="),
            pair("superDigest", "a:b=")
        );
        assert_eq!(parse_variable("A= x "), pair("A", " x "));
        assert!(parse_variable("A").is_err() && parse_variable("=x").is_err());
    }

    #[test]
    fn settings_are_validated_by_zkd_parser() {
        let of = |key: &str, value: &str| Settings {
            config: vec![(key.to_owned(), value.to_owned())],
            ..Settings::default()
        };
        assert_eq!(of("snapCount", "1000").validate(), Ok(Vec::new()));
        for (key, value, valid_tick_ms) in [
            ("maxSessionTimeout", "3000", 200),
            ("minSessionTimeout", "5000", 2000),
        ] {
            for tick_ms in [200, 2000] {
                let result = of(key, value).validate_with_tick(tick_ms);
                assert_eq!(result.is_ok(), tick_ms == valid_tick_ms, "{key}, {tick_ms}");
            }
        }
        let failure = of("initLimit", "many").validate().unwrap_err();
        assert!(failure.cause.starts_with("initLimit=many: "), "{failure}");
        let warnings = of("snapCuont", "1000").validate().unwrap();
        assert!(warnings[0].contains("snapCount"), "{warnings:?}");
    }

    #[test]
    fn opened_port_binds_to_node_address() {
        let settings = Settings {
            config: vec![
                ("admin.enableServer".to_owned(), "true".to_owned()),
                ("initLimit".to_owned(), "20".to_owned()),
            ],
            ..Settings::default()
        };
        let mut lines = vec![
            ("initLimit".to_owned(), "10".to_owned()),
            ("admin.enableServer".to_owned(), "false".to_owned()),
        ];
        settings.apply(&mut lines, "127.0.1.3");
        let text: Vec<String> = lines
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        assert_eq!(
            text,
            [
                "initLimit=20",
                "admin.enableServer=true",
                "admin.serverAddress=127.0.1.3"
            ]
        );
    }
}
