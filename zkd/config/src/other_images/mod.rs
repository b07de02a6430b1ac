//! Maps the variables of Bitnami's and Confluent's container images to keys of `zoo.cfg`.
//!
//! `sources` defines their precedence, and `protection` checks the result.
//!
//! Invariant: messages contain no values that may be passwords.
//!
//! No variable of these images moves the data. `config_files::volumes` finds their volumes.

mod authentication;
mod protection;
mod sources;
mod vendor;
mod vendor_files;

use self::authentication::{CLIENT_SWITCH, QUORUM_SWITCH, SASL_PROVIDER};
pub use self::sources::ImageSources;
use self::vendor::{TARGET_VAR, VENDORS, Vendor};
use crate::env::{self, SERVERS_VAR};
use crate::error::{ConfigError, ConfigWarning, SourceLocation};
use crate::launch_inputs::{self, LaunchInput};
use crate::{Config, EnvLookup, Property, settings, unknown_keys};

/// Variables with the server's id, in the order of their precedence.
const ID_VARIABLES: [&str; 3] = ["ZOO_MY_ID", "ZOO_SERVER_ID", "ZOOKEEPER_SERVER_ID"];
/// Confluent's variables with JVM flags. Of two equal flags, the later one applies.
const FLAG_VARIABLES: [&str; 7] = [
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS",
    "EXTRA_ARGS",
    "KAFKA_OPTS",
];
const UNCLEAR_SWITCH_MESSAGE: &str = "Bitnami's image reads this value as no; set yes or no";

/// Variables whose key does not follow from their name.
const KEYS: &[(&str, &str)] = &[
    ("ZOOKEEPER_SSL_OCPS", "ssl.ocsp"),
    ("ZOO_ADMIN_SERVER_ADDRESS", "admin.serverAddress"),
    ("ZOO_ADMIN_SERVER_PORT_NUMBER", "admin.serverPort"),
    ("ZOO_AUTOPURGE_INTERVAL", "autopurge.purgeInterval"),
    ("ZOO_AUTOPURGE_RETAIN_COUNT", "autopurge.snapRetainCount"),
    ("ZOO_MAX_CNXNS", "maxCnxns"),
    ("ZOO_MAX_SESSION_TIMEOUT", "maxSessionTimeout"),
    ("ZOO_PEER_TYPE", "peerType"),
    // The official image had this variable until ZooKeeper 3.4.
    ("ZOO_PORT", "clientPort"),
    ("ZOO_PORT_NUMBER", "clientPort"),
    ("ZOO_PRE_ALLOC_SIZE", "preAllocSize"),
    ("ZOO_SNAPCOUNT", "snapCount"),
];

/// Bitnami's variables that take `yes` or `no`, each with its boolean key.
const SWITCHES: &[(&str, &str)] = &[
    ("ZOO_ENABLE_ADMIN_SERVER", "admin.enableServer"),
    ("ZOO_FIPS_MODE", "fips-mode"),
    ("ZOO_LISTEN_ALLIPS_ENABLED", "quorumListenOnAllIPs"),
    ("ZOO_RECONFIG_ENABLED", "reconfigEnabled"),
    ("ZOO_TLS_QUORUM_ENABLE", "sslQuorum"),
];

/// Group of settings that one of Bitnami's variables enables.
struct Feature {
    switch: &'static str,
    /// Further variables, each with the key that takes its value.
    variables: &'static [(&'static str, &'static str)],
    /// Keys, each with the value that it has unless one of `variables` sets it.
    defaults: &'static [(&'static str, &'static str)],
}

const FEATURES: &[Feature] = &[
    Feature {
        switch: CLIENT_SWITCH,
        variables: &[],
        defaults: &[("authProvider.sasl", SASL_PROVIDER)],
    },
    Feature {
        switch: QUORUM_SWITCH,
        variables: &[],
        defaults: &[
            ("quorum.auth.enableSasl", "true"),
            ("quorum.auth.learnerRequireSasl", "true"),
            ("quorum.auth.serverRequireSasl", "true"),
        ],
    },
    Feature {
        switch: "ZOO_ENABLE_PROMETHEUS_METRICS",
        variables: &[(
            "ZOO_PROMETHEUS_METRICS_PORT_NUMBER",
            "metricsProvider.httpPort",
        )],
        defaults: &[
            ("metricsProvider.httpPort", "7000"),
            (
                "metricsProvider.className",
                "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider",
            ),
        ],
    },
    Feature {
        switch: "ZOO_TLS_CLIENT_ENABLE",
        variables: &[
            ("ZOO_TLS_PORT_NUMBER", "secureClientPort"),
            ("ZOO_TLS_CLIENT_AUTH", "ssl.clientAuth"),
            ("ZOO_TLS_CLIENT_KEYSTORE_FILE", "ssl.keyStore.location"),
            ("ZOO_TLS_CLIENT_KEYSTORE_PASSWORD", "ssl.keyStore.password"),
            ("ZOO_TLS_CLIENT_KEYSTORE_TYPE", "ssl.keyStore.type"),
            ("ZOO_TLS_CLIENT_TRUSTSTORE_FILE", "ssl.trustStore.location"),
            (
                "ZOO_TLS_CLIENT_TRUSTSTORE_PASSWORD",
                "ssl.trustStore.password",
            ),
            ("ZOO_TLS_CLIENT_TRUSTSTORE_TYPE", "ssl.trustStore.type"),
        ],
        defaults: &[("secureClientPort", "3181")],
    },
    Feature {
        switch: "ZOO_TLS_QUORUM_ENABLE",
        variables: &[
            ("ZOO_TLS_QUORUM_CLIENT_AUTH", "ssl.quorum.clientAuth"),
            (
                "ZOO_TLS_QUORUM_KEYSTORE_FILE",
                "ssl.quorum.keyStore.location",
            ),
            (
                "ZOO_TLS_QUORUM_KEYSTORE_PASSWORD",
                "ssl.quorum.keyStore.password",
            ),
            ("ZOO_TLS_QUORUM_KEYSTORE_TYPE", "ssl.quorum.keyStore.type"),
            (
                "ZOO_TLS_QUORUM_TRUSTSTORE_FILE",
                "ssl.quorum.trustStore.location",
            ),
            (
                "ZOO_TLS_QUORUM_TRUSTSTORE_PASSWORD",
                "ssl.quorum.trustStore.password",
            ),
            (
                "ZOO_TLS_QUORUM_TRUSTSTORE_TYPE",
                "ssl.quorum.trustStore.type",
            ),
        ],
        defaults: &[],
    },
];

/// Confluent's lists, each with the prefix of the numbered keys of its entries.
const LISTS: &[(&str, &str)] = &[
    ("ZOOKEEPER_GROUPS", "group"),
    ("ZOOKEEPER_SERVERS", "server"),
    ("ZOOKEEPER_WEIGHTS", "weight"),
];

/// The variables that are set in a container, with their values.
pub struct ImageVariables(Vec<(String, String)>);

impl std::fmt::Debug for ImageVariables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ImageVariables").finish_non_exhaustive()
    }
}

impl ImageVariables {
    /// The variable that names the image's target. It is also the place of the target's defaults.
    pub const TARGET: &str = TARGET_VAR;

    /// Reads the variables among `names`.
    #[must_use]
    pub fn new(names: &[String], variables: EnvLookup<'_>) -> Self {
        let pairs = names
            .iter()
            .filter_map(|name| Some((name.clone(), variables(name)?.trim().to_owned())));
        // Kubernetes sets ZOOKEEPER_CLIENT_PORT=tcp://… for a Service named zookeeper-client.
        let pairs = pairs.filter(|(_, value)| !value.is_empty() && !value.starts_with("tcp://"));
        let mut pairs = Vec::from_iter(pairs);
        pairs.sort();
        pairs.dedup();
        Self(pairs)
    }

    /// Returns true if zkd's image gives the variable `name` this value, so that no user chose it.
    #[must_use]
    pub fn is_preset(name: &str, value: &str) -> bool {
        let is_conf_dir = ["/conf", "/opt/bitnami/zookeeper/conf"].contains(&value);
        value.is_empty() || is_conf_dir || env::is_image_default(&property(name, "", value))
    }

    /// Returns each variable NAME whose value is in a file, with the path from `NAME_FILE`.
    pub fn files(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter_map(|(name, path)| {
            let name = name.strip_suffix("_FILE").filter(|_| !is_applied(name))?;
            let is_known = is_applied(name)
                || env::is_image_setting(name)
                || authentication::is_credential(name)
                || [SERVERS_VAR, "JVMFLAGS", "ALLOW_ANONYMOUS_LOGIN"].contains(&name);
            is_known.then_some((name, path.as_str()))
        })
    }

    /// Returns the server's id, if a variable sets it.
    #[must_use]
    pub fn server_id(&self) -> Option<&str> {
        ID_VARIABLES.iter().find_map(|name| self.get(name))
    }

    /// Returns the JVM options in Confluent's variables.
    #[must_use]
    pub fn launch_inputs(&self) -> Vec<LaunchInput> {
        let inputs = FLAG_VARIABLES.iter().flat_map(|name| {
            let arguments = self.get(name).unwrap_or_default().split_whitespace();
            let arguments = Vec::from_iter(arguments.map(str::to_owned));
            launch_inputs::option_inputs(&arguments, &SourceLocation::without_line(name))
        });
        inputs.collect()
    }

    /// Returns a warning for each variable that has no effect on `config`. `has_file` is true if
    /// `config` comes from a `zoo.cfg`, which takes precedence over the variables.
    ///
    /// # Errors
    /// If Bitnami's image would not admit anonymous clients.
    pub fn check(
        &self,
        config: &Config,
        has_file: bool,
    ) -> Result<Vec<ConfigWarning>, ConfigError> {
        let mut warnings = Vec::from_iter(self.better_target());
        for (name, value) in &self.0 {
            if let Some(reason) = self.reason_to_ignore(name, value, config, has_file) {
                let what = format!("ignoring this variable of another ZooKeeper image; {reason}");
                warnings.push(warning(name, &what));
            } else if is_unclear_switch(name, value) {
                warnings.push(warning(name, UNCLEAR_SWITCH_MESSAGE));
            }
        }

        let anonymous_access = self.check_anonymous_access()?;
        warnings.extend(anonymous_access.map(|(name, what)| warning(name, what)));
        Ok(warnings)
    }

    /// Names the target for the vendor whose variables are set, unless this image is such a target.
    fn better_target(&self) -> Option<ConfigWarning> {
        let mut used = VENDORS
            .iter()
            .filter_map(|it| Some((it, self.variable_of(it)?)));
        if used.clone().any(|(vendor, _)| self.is_target_of(vendor)) {
            return None;
        }
        let (own, (Vendor { name, target, .. }, variable)) = (self.get(TARGET_VAR)?, used.next()?);
        let what = format!(
            "this variable is for {name}'s image, but zkd's image was built with `--target {own}`. \
             To replace {name}'s image, build with `--target {target}`, which has its volumes, \
             user, entry point and defaults"
        );
        Some(warning(variable, &what))
    }

    fn get(&self, name: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(other, _)| other == name)?;
        Some(value)
    }

    /// Returns true if `ZOO_SERVERS` has `server.N=` lines. Bitnami's has only addresses.
    fn has_official_members(&self) -> bool {
        self.get(SERVERS_VAR).is_some_and(|it| it.contains('='))
    }

    fn is_on(&self, name: &str) -> bool {
        self.get(name).is_some_and(is_on)
    }

    fn is_target_of(&self, vendor: &Vendor) -> bool {
        self.get(TARGET_VAR) == Some(vendor.target)
    }

    /// Returns a variable that shows that the container was set up for the vendor's image.
    fn variable_of(&self, vendor: &Vendor) -> Option<&'static str> {
        let mut names = vendor.typical_variables.iter().copied();
        names.find(|name| self.get(name).is_some())
    }

    /// Returns all settings except the member list.
    fn settings(&self) -> Vec<Property> {
        let mut found = Vec::new();
        for (name, value) in &self.0 {
            if let Some(key) = find(SWITCHES, name) {
                found.push(property(name, key, &is_on(value).to_string()));
            } else if let Some(key) = key_of(name).filter(|key| !is_directory(key)) {
                found.push(property(name, &key, value));
            }
        }
        for feature in FEATURES.iter().filter(|it| self.is_on(it.switch)) {
            let variables = feature.variables.iter();
            let set =
                variables.filter_map(|(name, key)| Some(property(name, key, self.get(name)?)));
            let set = Vec::from_iter(set);
            let defaults = feature.defaults.iter().filter(|it| !has_key(&set, it.0));
            found.extend(defaults.map(|(key, value)| property(feature.switch, key, value)));
            found.extend(set);
        }
        found
    }

    /// Returns the JVM flags that the vendors' images derive from their variables.
    fn flags(&self) -> Vec<Property> {
        let mut flags = Vec::from_iter(self.jaas_flag());
        for name in FLAG_VARIABLES {
            flags.extend(env::split_flags(name, self.get(name).unwrap_or("")));
        }
        flags
    }

    /// Returns the member list from Confluent's lists, or else from Bitnami's `ZOO_SERVERS`.
    fn members(&self, port: &str) -> Vec<Property> {
        let mut found = Vec::new();
        for (name, prefix) in LISTS {
            for (entry, id) in entries(self.get(name), &[';']).zip(1..) {
                // Users also write whole lines here, which works for a single server.
                let key = format!("{prefix}.{id}");
                let (key, value) = entry.split_once('=').unwrap_or((&key, entry));
                found.push(property(name, key, value));
            }
        }

        let bitnami = self
            .get(SERVERS_VAR)
            .filter(|_| found.is_empty() && !self.has_official_members());
        let bitnami = Vec::from_iter(entries(bitnami, &[';', ',', ' ', '\n']));
        // Bitnami's image runs a standalone server for a list of one, whatever its id is.
        if bitnami.len() == 1 {
            return found;
        }

        for (entry, position) in bitnami.into_iter().zip(1..) {
            let explicit = entry.rsplit_once("::");
            let explicit = explicit.and_then(|(address, id)| Some((address, id.parse().ok()?)));
            let (address, id): (&str, u64) = explicit.unwrap_or((entry, position));
            let key = format!("server.{id}");
            let value = format!("{address};{port}");
            found.push(property(SERVERS_VAR, &key, &value));
        }
        found
    }

    /// Returns why a variable of another image has no effect, or what to set instead.
    fn reason_to_ignore(
        &self,
        name: &str,
        value: &str,
        config: &Config,
        has_file: bool,
    ) -> Option<String> {
        // The switch restricts the root even with a zoo.cfg.
        if authentication::is_credential(name) || name == CLIENT_SWITCH {
            return self.reason_to_ignore_credential(name, config);
        }

        let key = key_of(name).unwrap_or_default();
        let differs = |actual: Option<String>| actual.as_deref() != Some(value);
        if ID_VARIABLES[1..].contains(&name) {
            differs(config.my_id.map(|id| id.to_string()))
                .then(|| "ZOO_MY_ID and the file myid take precedence".to_owned())
        } else if is_directory(&key) {
            Some("mount a volume, or set ZOO_DATA_DIR and ZOO_DATA_LOG_DIR instead".to_owned())
        } else if has_file && is_applied(name) {
            Some(format!("{} takes precedence", config.file))
        } else if key == "clientPort" && differs(config.client_port.map(|port| port.to_string()))
            || find(LISTS, name).is_some() && self.has_official_members()
        {
            Some("ZOO_SERVERS and ZOO_CFG_EXTRA take precedence".to_owned())
        } else {
            let is_misnamed = !is_applied(name) && !env::is_image_setting(name);
            let key = known_key(name.strip_prefix("ZOO_").filter(|_| is_misnamed)?)?;
            settings::find(key).map(|_| format!("set {key} in ZOO_CFG_EXTRA instead"))
        }
    }
}

/// Returns true if zkd applies the variable `name` of another image when there is no `zoo.cfg`.
fn is_applied(name: &str) -> bool {
    [SWITCHES, LISTS]
        .iter()
        .any(|table| find(table, name).is_some())
        || key_of(name).is_some()
        || FLAG_VARIABLES.contains(&name)
        || ID_VARIABLES.contains(&name)
        || FEATURES
            .iter()
            .any(|it| it.switch == name || find(it.variables, name).is_some())
}

/// Returns the key that takes the value of the variable `name` unchanged.
fn key_of(name: &str) -> Option<String> {
    if let Some(key) = find(KEYS, name) {
        return Some(key.to_owned());
    }
    if let Some(provider) = name.strip_prefix("ZOOKEEPER_AUTH_PROVIDER_") {
        return Some(format!("authProvider.{}", provider.to_ascii_lowercase()));
    }
    if let Some(rest) = name.strip_prefix("ZOO_CFG_").filter(|it| *it != "EXTRA") {
        return Some(known_key(rest).map_or_else(|| rest.replace('_', "."), str::to_owned));
    }
    known_key(name.strip_prefix("ZOOKEEPER_")?).map(str::to_owned)
}

/// Returns the key of `zoo.cfg` that has the letters and digits of `name`.
fn known_key(name: &str) -> Option<&'static str> {
    let letters = |text: &str| text.replace(['_', '.', '-'], "").to_ascii_lowercase();
    let wanted = letters(name);
    // The parser reports the keys that zkd lacks, and rejects those that ask for a protection.
    let mut keys = settings::all()
        .map(|setting| setting.key)
        .chain(unknown_keys::NOT_APPLICABLE.iter().copied())
        .chain(unknown_keys::UNIMPLEMENTED.iter().map(|it| it.0))
        .chain(unknown_keys::NON_SERVER_KEYS.iter().map(|it| it.0));
    keys.find(|key| letters(key) == wanted)
}

/// Returns the second column of the row whose first column is `name`.
fn find(table: &[(&str, &'static str)], name: &str) -> Option<&'static str> {
    let mut rows = table.iter();
    let row = rows.find(|(first, _)| *first == name);
    row.map(|(_, value)| *value)
}

fn warning(variable: &str, what: &str) -> ConfigWarning {
    let (place, what) = (SourceLocation::without_line(variable), what.to_owned());
    ConfigWarning { place, what }
}

fn entries<'t>(list: Option<&'t str>, separators: &'t [char]) -> impl Iterator<Item = &'t str> {
    let entries = list.unwrap_or("").split(separators).map(str::trim);
    entries.filter(|entry| !entry.is_empty())
}

/// Returns true for the values that Bitnami's `is_boolean_yes` accepts.
fn is_on(value: &str) -> bool {
    ["yes", "true", "1"].contains(&value.to_ascii_lowercase().as_str())
}

fn is_off(value: &str) -> bool {
    ["", "no", "false", "0", "off"].contains(&value.to_ascii_lowercase().as_str())
}

/// Returns true if one of Bitnami's switches is off, although its value may have meant on.
fn is_unclear_switch(name: &str, value: &str) -> bool {
    let is_feature = FEATURES.iter().any(|feature| feature.switch == name);
    (is_feature || find(SWITCHES, name).is_some()) && !is_on(value) && !is_off(value)
}

fn is_directory(key: &str) -> bool {
    matches!(key, "dataDir" | "dataLogDir")
}

fn has_key(properties: &[Property], key: &str) -> bool {
    properties.iter().any(|it| it.key == key)
}

fn property(variable: &str, key: &str, value: &str) -> Property {
    Property {
        place: SourceLocation::without_line(variable),
        key: key.to_owned(),
        value: value.to_owned(),
        is_jvm_flag: false,
    }
}

#[cfg(test)]
mod tests;
