//! Maps the variables of Bitnami's and Confluent's container images to keys of `zoo.cfg`.
//!
//! Invariants:
//! - A setting in the official image's variables takes precedence, unless it is a default.
//! - A server does not start without the authentication, the TLS or the ensemble that a variable
//!   requests.
//! - Messages contain no values, which may be passwords.
//!
//! No variable of these images moves the data. `config_files::volumes` finds their volumes.

use super::env::{self, ContainerEnvConfig, SERVERS_VAR};
use super::error::{ConfigError, ConfigWarning, SourceLocation};
use super::{Config, EnvLookup, Property, settings, unknown_keys};

const DEFAULT_CLIENT_PORT: &str = "2181";
const WHITELIST_KEY: &str = "4lw.commands.whitelist";
/// Variables with the server's id, in the order of their precedence.
const ID_VARIABLES: [&str; 3] = ["ZOO_MY_ID", "ZOO_SERVER_ID", "ZOOKEEPER_SERVER_ID"];
/// Confluent's variables with JVM flags.
const FLAG_VARIABLES: [&str; 2] = ["EXTRA_ARGS", "KAFKA_OPTS"];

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
    ("ZOO_LISTEN_ALLIPS_ENABLED", "quorumListenOnAllIPs"),
    ("ZOO_RECONFIG_ENABLED", "reconfigEnabled"),
    ("ZOO_TLS_QUORUM_ENABLE", "sslQuorum"),
];

/// Bitnami's features: the variable that enables each one, and its settings as `VARIABLE:key`, with
/// an optional `=default`.
const FEATURES: &[(&str, &str)] = &[
    (
        "ZOO_ENABLE_PROMETHEUS_METRICS",
        "ZOO_PROMETHEUS_METRICS_PORT_NUMBER:metricsProvider.httpPort=7000 \
         :metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider",
    ),
    (
        "ZOO_TLS_CLIENT_ENABLE",
        "ZOO_TLS_PORT_NUMBER:secureClientPort=3181 \
         ZOO_TLS_CLIENT_AUTH:ssl.clientAuth \
         ZOO_TLS_CLIENT_KEYSTORE_FILE:ssl.keyStore.location \
         ZOO_TLS_CLIENT_KEYSTORE_PASSWORD:ssl.keyStore.password \
         ZOO_TLS_CLIENT_KEYSTORE_TYPE:ssl.keyStore.type \
         ZOO_TLS_CLIENT_TRUSTSTORE_FILE:ssl.trustStore.location \
         ZOO_TLS_CLIENT_TRUSTSTORE_PASSWORD:ssl.trustStore.password \
         ZOO_TLS_CLIENT_TRUSTSTORE_TYPE:ssl.trustStore.type",
    ),
    (
        "ZOO_TLS_QUORUM_ENABLE",
        "ZOO_TLS_QUORUM_CLIENT_AUTH:ssl.quorum.clientAuth \
         ZOO_TLS_QUORUM_KEYSTORE_FILE:ssl.quorum.keyStore.location \
         ZOO_TLS_QUORUM_KEYSTORE_PASSWORD:ssl.quorum.keyStore.password \
         ZOO_TLS_QUORUM_KEYSTORE_TYPE:ssl.quorum.keyStore.type \
         ZOO_TLS_QUORUM_TRUSTSTORE_FILE:ssl.quorum.trustStore.location \
         ZOO_TLS_QUORUM_TRUSTSTORE_PASSWORD:ssl.quorum.trustStore.password \
         ZOO_TLS_QUORUM_TRUSTSTORE_TYPE:ssl.quorum.trustStore.type",
    ),
];

/// Confluent's lists, each with the prefix of the numbered keys of its entries.
const LISTS: &[(&str, &str)] = &[
    ("ZOOKEEPER_GROUPS", "group"),
    ("ZOOKEEPER_SERVERS", "server"),
    ("ZOOKEEPER_WEIGHTS", "weight"),
];

/// Variables that zkd does not apply, separated by spaces, and what to set instead.
const UNSUPPORTED: &[(&str, &str)] = &[
    (
        "ZOO_CLIENT_PASSWORD ZOO_CLIENT_USER ZOO_ENABLE_AUTH ZOO_QUORUM_LEARNER_PASSWORD \
         ZOO_QUORUM_LEARNER_USER ZOO_QUORUM_SERVER_PASSWORDS ZOO_QUORUM_SERVER_USERS \
         ZOO_SERVER_PASSWORDS ZOO_SERVER_USERS",
        "-Djava.security.auth.login.config in JVMFLAGS",
    ),
    (
        "ZOO_ENABLE_QUORUM_AUTH",
        "the quorum.auth.* keys in ZOO_CFG_EXTRA",
    ),
    ("ZOO_HEAP_SIZE", "the container's memory limit"),
    (
        "ZOO_LOG_LEVEL ZOOKEEPER_LOG4J_LOGGERS ZOOKEEPER_LOG4J_ROOT_LOGLEVEL",
        "ZKD_LOG",
    ),
];

/// The variables that are set, with their values.
struct Variables(Vec<(String, String)>);

/// Adds the settings from the variables among `names` to `image`, and returns their JVM flags.
pub fn apply_variables_of_other_images(
    names: &[String],
    variables: EnvLookup<'_>,
    image: &mut ContainerEnvConfig,
) -> Vec<Property> {
    let variables = Variables::new(names, variables);
    if let Some(id) = ID_VARIABLES.iter().find_map(|name| variables.get(name)) {
        id.clone_into(&mut image.my_id);
    }
    let (mut official, mut added) = (std::mem::take(&mut image.properties), variables.settings());
    official.retain(|it| !(env::is_image_default(it) && has_key(&added, &it.key)));
    if !variables.has_official_members() {
        official.retain(|it| it.place.name != SERVERS_VAR);
        let port = added.iter().rfind(|it| it.key == "clientPort");
        let members = variables.members(port.map_or(DEFAULT_CLIENT_PORT, |it| &it.value));
        added.extend(members);
    } else if official.iter().any(has_client_address) {
        added.retain(|it| it.key != "clientPort");
    }
    added.extend(official);
    variables.add_default_member_and_port(&mut added);
    let mut flags = Vec::new();
    if variables.is_for_bitnami() && !has_key(&added, WHITELIST_KEY) {
        let flag = format!("-Dzookeeper.{WHITELIST_KEY}=srvr,mntr");
        flags.extend(env::split_flags("the defaults of Bitnami's image", &flag));
    }
    for name in FLAG_VARIABLES {
        flags.extend(env::split_flags(name, variables.get(name).unwrap_or("")));
    }
    image.properties = added;
    flags
}

/// Returns a warning for each variable among `names` that has no effect on `config`. `has_file` is
/// true if `config` comes from a `zoo.cfg`, which takes precedence over the variables.
///
/// # Errors
/// If `config` lacks a protection that such a variable requests.
pub fn check_variables_of_other_images(
    names: &[String],
    variables: EnvLookup<'_>,
    config: &Config,
    has_file: bool,
) -> Result<Vec<ConfigWarning>, ConfigError> {
    let variables = Variables::new(names, variables);
    let (mut warnings, mut problems) = (Vec::new(), Vec::new());
    for (name, value) in &variables.0 {
        let reason = variables.reason_to_ignore(name, value, config, has_file);
        let ignored = "ignoring this variable of another ZooKeeper image";
        if let Some(missing) = missing_protection(name, value, config) {
            let reason = reason.as_deref().unwrap_or("another setting overrides it");
            let what = format!("{ignored} would leave the server without {missing}; {reason}");
            problems.extend(ConfigError::without_line_number(name, what).problems);
        } else if let Some(reason) = reason {
            let place = SourceLocation::without_line(name);
            let what = format!("{ignored}; {reason}");
            warnings.push(ConfigWarning { place, what });
        }
    }
    match problems.is_empty() {
        true => Ok(warnings),
        false => Err(ConfigError { problems }),
    }
}

impl Variables {
    fn new(names: &[String], variables: EnvLookup<'_>) -> Self {
        let pairs = names
            .iter()
            .filter_map(|name| Some((name.clone(), variables(name)?.trim().to_owned())));
        // Kubernetes sets ZOOKEEPER_CLIENT_PORT=tcp://… for a Service named zookeeper-client.
        let pairs = pairs.filter(|(_, value)| !value.is_empty() && !value.starts_with("tcp://"));
        let mut pairs = Vec::from_iter(pairs);
        pairs.sort();
        Self(pairs)
    }

    fn get(&self, name: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(other, _)| other == name)?;
        Some(value)
    }

    /// Returns true if `ZOO_SERVERS` has `server.N=` lines. Bitnami's has only addresses.
    fn has_official_members(&self) -> bool {
        self.get(SERVERS_VAR).is_some_and(|it| it.contains('='))
    }

    fn is_for_bitnami(&self) -> bool {
        ["ALLOW_ANONYMOUS_LOGIN", "ZOO_PORT_NUMBER", "ZOO_SERVER_ID"]
            .iter()
            .any(|name| self.get(name).is_some())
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
            let feature = find(FEATURES, name).filter(|_| is_on(value));
            for (variable, key, default) in feature.into_iter().flat_map(feature_settings) {
                found.extend(match self.get(variable) {
                    Some(value) => Some(property(variable, key, value)),
                    None => default.map(|value| property(name, key, value)),
                });
            }
        }
        found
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
        let bitnami = self.get(SERVERS_VAR).filter(|_| found.is_empty());
        let bitnami = Vec::from_iter(entries(bitnami, &[';', ',', ' ', '\n']));
        // Bitnami's image runs a standalone server for a list of one, whatever its id is.
        if bitnami.len() == 1 {
            return found;
        }
        for (entry, position) in bitnami.into_iter().zip(1..) {
            let explicit = entry.rsplit_once("::");
            let explicit = explicit.and_then(|(address, id)| Some((address, id.parse().ok()?)));
            let (address, id): (&str, u64) = explicit.unwrap_or((entry, position));
            let (key, value) = (format!("server.{id}"), format!("{address};{port}"));
            found.push(property(SERVERS_VAR, &key, &value));
        }
        found
    }

    /// Completes settings that have no member list or no client port.
    fn add_default_member_and_port(&self, settings: &mut Vec<Property>) {
        let is_ensemble = settings
            .iter()
            .rfind(|it| it.key == "standaloneEnabled")
            .is_some_and(|it| !it.value.eq_ignore_ascii_case("true"));
        let has_other_members = (settings.iter())
            .any(|it| it.key.starts_with("server.") && it.place.name == env::CFG_EXTRA_VAR);
        let is_tls_only = self.get("ZOOKEEPER_SECURE_CLIENT_PORT").is_some()
            || self.has_official_members() && has_key(settings, "secureClientPort");
        let has_port = has_key(settings, "clientPort") || settings.iter().any(has_client_address);
        if !has_port && !is_tls_only {
            settings.push(property(SERVERS_VAR, "clientPort", DEFAULT_CLIENT_PORT));
        }
        let has_list = self.get(SERVERS_VAR).is_some() || has_key(settings, "server.1");
        if (is_ensemble || has_other_members) && !has_list {
            let port = settings.iter().rfind(|it| it.key == "clientPort");
            let port = port.map_or_else(String::new, |it| format!(";{}", it.value));
            let line = format!("localhost:2888:3888{port}");
            settings.push(property(SERVERS_VAR, "server.1", &line));
        }
    }

    /// Returns why a variable of another image has no effect, or what to set instead.
    fn reason_to_ignore(
        &self,
        name: &str,
        value: &str,
        config: &Config,
        has_file: bool,
    ) -> Option<String> {
        // Bitnami's image reads the value of NAME from the file in NAME_FILE.
        let direct = name.strip_suffix("_FILE").filter(|_| !is_applied(name));
        if let Some(instead) = find(UNSUPPORTED, direct.unwrap_or(name)) {
            return Some(format!("set {instead} instead"));
        }
        if let Some(direct) = direct.filter(|it| is_applied(it) || *it == SERVERS_VAR) {
            return Some(format!("set {direct} instead"));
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
    let mut features = FEATURES.iter().flat_map(|it| feature_settings(it.1));
    [SWITCHES, FEATURES, LISTS]
        .iter()
        .any(|table| find(table, name).is_some())
        || key_of(name).is_some()
        || FLAG_VARIABLES.contains(&name)
        || ID_VARIABLES.contains(&name)
        || features.any(|(variable, ..)| variable == name)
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

/// Returns the protection that a variable requests, if `config` lacks it.
fn missing_protection(name: &str, value: &str, config: &Config) -> Option<&'static str> {
    let authentication = ("authentication", config.auth.jaas_file.is_some());
    let (protection, is_present) = match name.strip_suffix("_FILE").unwrap_or(name) {
        "ZOO_ENABLE_AUTH" => authentication,
        "EXTRA_ARGS" | "KAFKA_OPTS" if value.contains("java.security.auth.login.config") => {
            authentication
        }
        "ZOO_ENABLE_QUORUM_AUTH" => ("quorum authentication", config.quorum_auth.enabled),
        "ZOO_TLS_CLIENT_ENABLE" | "ZOOKEEPER_SECURE_CLIENT_PORT" => {
            ("TLS", config.tls.client_port.is_some())
        }
        "ZOO_TLS_QUORUM_ENABLE" | "ZOOKEEPER_SSL_QUORUM" => ("quorum TLS", config.tls.quorum),
        "ZOO_SERVERS" if name != SERVERS_VAR => ("the other members", config.is_distributed()),
        "ZOOKEEPER_SERVERS" if entries(Some(value), &[';']).count() > 1 => {
            ("the other members", config.is_distributed())
        }
        _ => return None,
    };
    (is_on(value) && !is_present).then_some(protection)
}

/// Returns the second column of the row whose first column lists `name`.
fn find(table: &[(&str, &'static str)], name: &str) -> Option<&'static str> {
    let mut rows = table.iter();
    let row = rows.find(|(names, _)| names.split(' ').any(|it| it == name));
    row.map(|(_, value)| *value)
}

/// Returns the variable, the key and the default of each setting in a row of [`FEATURES`].
fn feature_settings(row: &str) -> impl Iterator<Item = (&str, &str, Option<&str>)> {
    let settings = row.split(' ').filter_map(|it| it.split_once(':'));
    settings.map(|(variable, rest)| match rest.split_once('=') {
        Some((key, default)) => (variable, key, Some(default)),
        None => (variable, rest, None),
    })
}

fn entries<'t>(list: Option<&'t str>, separators: &'t [char]) -> impl Iterator<Item = &'t str> {
    let entries = list.unwrap_or("").split(separators).map(str::trim);
    entries.filter(|entry| !entry.is_empty())
}

fn is_on(value: &str) -> bool {
    !["no", "false", "0"].contains(&value.to_ascii_lowercase().as_str())
}

fn is_directory(key: &str) -> bool {
    matches!(key, "dataDir" | "dataLogDir")
}

fn has_key(properties: &[Property], key: &str) -> bool {
    properties.iter().any(|it| it.key == key)
}

fn has_client_address(property: &Property) -> bool {
    property.key.starts_with("server.") && property.value.contains(';')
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
mod tests {
    use super::*;
    use crate::config::{FourLetterWord, LearnerType};
    use crate::ids::ServerId;

    /// Loads assignments that are separated by `|`, as the image does with or without `zoo.cfg`.
    fn load(assignments: &str, zoo_cfg: Option<&str>) -> Result<(Config, String), ConfigError> {
        let pairs = assignments.split('|').filter_map(|it| it.split_once('='));
        let pairs = Vec::from_iter(pairs.chain([("ZOO_TICK_TIME", "2000")]));
        let names = Vec::from_iter(pairs.iter().map(|it| it.0.to_owned()));
        let variables = |name: &str| Some(pairs.iter().find(|it| it.0 == name)?.1.to_owned());
        let mut image = ContainerEnvConfig::from_env(&variables)?.unwrap();
        let flags = apply_variables_of_other_images(&names, &variables, &mut image);
        let config = match zoo_cfg {
            Some(text) => Config::parse(text, "zoo.cfg")?.0,
            None => Config::parse_with_extra("", "", [flags, image.properties].concat())?.config,
        };
        let (config, _) = config.with_my_id(&image.my_id, "myid")?;
        let warnings =
            check_variables_of_other_images(&names, &variables, &config, zoo_cfg.is_some())?;
        Ok((config, warnings.iter().map(ToString::to_string).collect()))
    }

    /// Returns the configuration from variables that must cause no warning.
    fn config(assignments: &str) -> Config {
        let (config, warnings) = load(assignments, None).expect(assignments);
        assert_eq!(warnings, "", "{assignments}");
        config
    }

    fn value(assignments: &str, key: &str) -> Option<String> {
        (settings::find(key).unwrap().format_value)(&config(assignments))
    }

    #[test]
    fn every_table_names_a_setting() {
        let features = FEATURES.iter().flat_map(|it| feature_settings(it.1));
        let keys = KEYS.iter().chain(SWITCHES).map(|it| it.1);
        for key in keys.chain(features.map(|it| it.1)) {
            assert!(settings::find(key).is_some(), "{key}");
        }
    }

    #[test]
    fn every_key_has_a_variable_in_both_images() {
        for key in settings::all().map(|setting| setting.key) {
            let name = key.replace(['.', '-'], "_");
            let confluent = format!("ZOOKEEPER_{}", name.to_ascii_uppercase());
            assert_eq!(key_of(&confluent).as_deref(), Some(key));
            assert_eq!(key_of(&format!("ZOO_CFG_{name}")).as_deref(), Some(key));
        }
    }

    #[test]
    fn applies_variables_unless_the_official_ones_are_set() {
        for row in [
            "ZOOKEEPER_TICK_TIME=500 -> tickTime=500",
            "ZOOKEEPER_TICK_TIME=500|ZOO_TICK_TIME=700 -> tickTime=700",
            "ZOOKEEPER_SNAP_COUNT=5|ZOO_CFG_EXTRA=snapCount=7 -> snapCount=7",
            "ZOOKEEPER_AUTOPURGE_SNAP_RETAIN_COUNT=9 -> autopurge.snapRetainCount=9",
            "ZOO_AUTOPURGE_RETAIN_COUNT=8 -> autopurge.snapRetainCount=8",
            "ZOO_CFG_maxCnxns=4 -> maxCnxns=4",
            "ZOO_RECONFIG_ENABLED=yes -> reconfigEnabled=true",
            "ZOO_ADMINSERVER_ENABLED=true|ZOO_ENABLE_ADMIN_SERVER=no -> admin.enableServer=false",
            "ZOO_ENABLE_PROMETHEUS_METRICS=yes -> metricsProvider.httpPort=7000",
            "ZOO_ENABLE_PROMETHEUS_METRICS=1|ZOO_PROMETHEUS_METRICS_PORT_NUMBER=9141 -> \
             metricsProvider.httpPort=9141",
        ] {
            let (assignments, line) = row.split_once(" -> ").unwrap();
            let (key, expected) = line.split_once('=').unwrap();
            assert_eq!(value(assignments, key).as_deref(), Some(expected), "{row}");
        }
        let unused = "ZOO_TLS_CLIENT_ENABLE=no|ZOO_TLS_PORT_NUMBER=1";
        assert_eq!(config(unused).tls.client_port, None);
    }

    #[test]
    fn applies_four_letter_words() {
        let allows = |assignments, word| config(assignments).four_letter_whitelist.allows(word);
        assert!(!allows("", FourLetterWord::Mntr));
        assert!(allows("ALLOW_ANONYMOUS_LOGIN=yes", FourLetterWord::Mntr));
        for assignments in [
            "KAFKA_OPTS=-Xmx1g -Dzookeeper.4lw.commands.whitelist=ruok",
            "ZOOKEEPER_4LW_COMMANDS_WHITELIST=srvr,ruok",
            "ALLOW_ANONYMOUS_LOGIN=yes|ZOO_4LW_COMMANDS_WHITELIST=srvr, ruok",
        ] {
            assert!(allows(assignments, FourLetterWord::Ruok), "{assignments}");
            assert!(!allows(assignments, FourLetterWord::Mntr), "{assignments}");
        }
    }

    #[test]
    fn every_combination_of_id_members_and_port_has_its_client_port() {
        for id in ID_VARIABLES {
            for (members, count) in [
                ("", 0),
                ("ZOO_SERVERS=a:1:2", 0),
                ("ZOO_SERVERS=a:1:2,b:1:2,c:1:2", 3),
                ("ZOO_SERVERS=a:1:2::7 b:1:2::2", 2),
                ("ZOO_SERVERS=server.1=a:1:2 server.2=b:1:2", 2),
                ("ZOOKEEPER_SERVERS=a:1:2; b:1:2;c:1:2;", 3),
                ("ZOOKEEPER_SERVERS=server.2=b:1:2", 1),
            ] {
                for port in ["", "ZOO_PORT", "ZOO_PORT_NUMBER", "ZOOKEEPER_CLIENT_PORT"] {
                    let assignments = format!("{id}=2|{members}|{port}=32181");
                    let config = config(&assignments);
                    let expected = if port.is_empty() { 2181 } else { 32181 };
                    assert_eq!(config.client_port, Some(expected), "{assignments}");
                    assert_eq!(config.my_id, Some(ServerId(2)), "{assignments}");
                    assert_eq!(config.servers.servers.len(), count, "{assignments}");
                    let host = config.my_spec().map(|it| it.first_address().host.as_str());
                    assert_eq!(host, (count > 0).then_some("b"), "{assignments}");
                }
            }
        }
    }

    #[test]
    fn keeps_observers_and_an_ensemble_of_one() {
        let observer = config("ZOO_SERVER_ID=3|ZOO_SERVERS=a:1:2,b:1:2,[::1]:1:2:observer");
        assert_eq!(observer.peer_type, LearnerType::Observer);
        let lines = config("ZOO_STANDALONE_ENABLED=false")
            .servers
            .member_lines();
        assert_eq!(
            lines,
            "server.1=localhost:2888:3888:participant;0.0.0.0:2181\n"
        );
    }

    #[test]
    fn a_secure_port_alone_closes_the_plain_one_only_in_confluents_image() {
        let confluent = "ZOOKEEPER_SECURE_CLIENT_PORT=2182|ZOOKEEPER_SSL_KEYSTORE_LOCATION=/k.jks|\
                         ZOOKEEPER_SSL_TRUSTSTORE_LOCATION=/t.jks";
        let bitnami = "ZOO_TLS_CLIENT_ENABLE=yes|ZOO_TLS_CLIENT_KEYSTORE_FILE=/k.jks|\
                       ZOO_TLS_CLIENT_TRUSTSTORE_FILE=/t.jks";
        let ports = |config: Config| (config.client_port, config.tls.client_port);
        assert_eq!(ports(config(confluent)), (None, Some(2182)));
        assert_eq!(ports(config(bitnami)), (Some(2181), Some(3181)));
    }

    #[test]
    fn a_warning_explains_each_ignored_variable() {
        for (assignments, expected) in [
            ("ZOO_SERVER_PASSWORDS=secret", "JVMFLAGS"),
            (
                "ZOO_TLS_CLIENT_KEYSTORE_PASSWORD_FILE=secret",
                "set ZOO_TLS",
            ),
            ("ZOO_ENABLE_AUTH=no", "JVMFLAGS"),
            ("ZOO_SKIP_ACL=yes", "skipACL"),
            ("ZOOKEEPER_LOG4J_ROOT_LOGLEVEL=WARN", "ZKD_LOG"),
            ("ZOOKEEPER_DATA_DIR=/elsewhere", "ZOO_DATA_DIR"),
            ("ZOO_MY_ID=1|ZOO_SERVER_ID=2", "ZOO_MY_ID"),
            ("ZOO_SERVERS=server.1=a:1:2;3|ZOO_PORT=4", "ZOO_SERVERS"),
        ] {
            let (config, text) = load(assignments, None).unwrap();
            assert!(
                text.contains(expected) && !text.contains("secret"),
                "{text}"
            );
            assert!(!config.skip_acl && config.data_dir.as_os_str() == "/data");
        }
        let (_, text) = load("ZOOKEEPER_TICK_TIME=1", Some("dataDir=/d")).unwrap();
        assert!(text.contains("zoo.cfg takes precedence"), "{text}");
    }

    #[test]
    fn variables_of_the_official_image_and_of_kubernetes_change_nothing() {
        for assignment in [
            "ZOO_LOG_DIR=/logs",
            "ZOO_CONF_DIR=/conf",
            "ZOO_MAX_CLIENT_CNXNS=60",
            "ZOOKEEPER_PREFIX=/opt",
            "ZOOKEEPER_SECURE_CLIENT_PORT=tcp://127.0.0.1:2281",
            "ZOOKEEPER_CLIENT_PORT_2181_TCP_PORT=2181",
            "ZOO_ENABLE_AUTH=",
        ] {
            assert_eq!(config(assignment), config(""), "{assignment}");
        }
    }

    #[test]
    fn a_requested_protection_must_be_configured() {
        let unsupported = [
            "ZOO_ENABLE_AUTH=yes",
            "ZOO_ENABLE_AUTH_FILE=/run/secrets/auth",
            "ZOO_ENABLE_QUORUM_AUTH=yes",
            "ZOO_SERVERS_FILE=/run/secrets/servers",
        ];
        let custom = "ZOOKEEPER_AUTH_PROVIDER_1=com.example.Provider";
        for assignment in unsupported.into_iter().chain([custom]) {
            load(assignment, None).expect_err(assignment);
        }
        for assignment in unsupported.into_iter().chain([
            "KAFKA_OPTS=-Djava.security.auth.login.config=/j",
            "ZOO_TLS_CLIENT_ENABLE=true",
            "ZOO_TLS_QUORUM_ENABLE=true",
            "ZOOKEEPER_SECURE_CLIENT_PORT=2182",
            "ZOOKEEPER_SSL_QUORUM=true",
            "ZOOKEEPER_SERVERS=a:1:2;b:1:2",
        ]) {
            load(assignment, Some("dataDir=/d")).expect_err(assignment);
        }
        let jaas = "KAFKA_OPTS=-Djava.security.auth.login.config=/j";
        load(&format!("ZOO_ENABLE_AUTH=yes|{jaas}"), None).unwrap();
    }
}
