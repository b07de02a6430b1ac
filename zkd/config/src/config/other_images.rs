//! Detects the variables of Bitnami's and Confluent's container images, which zkd does not apply.
//!
//! Invariant: a server does not start without the authentication, the TLS or the ensemble that such
//! a variable requests. Messages contain no values, which may be passwords.

use super::error::{ConfigError, ConfigWarning, SourceLocation};
use super::{Config, EnvLookup, settings};

const JAAS: &str = "-Djava.security.auth.login.config in JVMFLAGS";

/// Beginnings of variable names, and what to set instead. The first match applies.
const REPLACEMENTS: &[(&str, &str)] = &[
    ("KAFKA_OPTS", "JVMFLAGS"),
    (
        "ZOOKEEPER_AUTH_PROVIDER_",
        "authProvider.NAME in ZOO_CFG_EXTRA",
    ),
    ("ZOOKEEPER_CLIENT_PORT", "the client address in ZOO_SERVERS"),
    ("ZOOKEEPER_GROUPS", "group.N in ZOO_CFG_EXTRA"),
    ("ZOOKEEPER_SERVERS", "ZOO_SERVERS"),
    ("ZOOKEEPER_SERVER_ID", "ZOO_MY_ID"),
    ("ZOOKEEPER_WEIGHTS", "weight.N in ZOO_CFG_EXTRA"),
    ("ZOO_ADMIN_SERVER_", "the admin.* keys in ZOO_CFG_EXTRA"),
    ("ZOO_AUTOPURGE_INTERVAL", "ZOO_AUTOPURGE_PURGEINTERVAL"),
    (
        "ZOO_AUTOPURGE_RETAIN_COUNT",
        "ZOO_AUTOPURGE_SNAPRETAINCOUNT",
    ),
    ("ZOO_CLIENT_PASSWORD", JAAS),
    ("ZOO_CLIENT_USER", JAAS),
    ("ZOO_ENABLE_ADMIN_SERVER", "ZOO_ADMINSERVER_ENABLED"),
    ("ZOO_ENABLE_AUTH", JAAS),
    (
        "ZOO_ENABLE_PROMETHEUS_",
        "metricsProvider.className in ZOO_CFG_EXTRA",
    ),
    (
        "ZOO_ENABLE_QUORUM_AUTH",
        "the quorum.auth.* keys in ZOO_CFG_EXTRA",
    ),
    ("ZOO_HEAP_SIZE", "the container's memory limit"),
    (
        "ZOO_LISTEN_ALLIPS_",
        "quorumListenOnAllIPs in ZOO_CFG_EXTRA",
    ),
    ("ZOO_LOG_LEVEL", "ZKD_LOG"),
    ("ZOO_PORT_NUMBER", "the client address in ZOO_SERVERS"),
    (
        "ZOO_PROMETHEUS_",
        "metricsProvider.httpPort in ZOO_CFG_EXTRA",
    ),
    ("ZOO_QUORUM_LEARNER_", JAAS),
    ("ZOO_QUORUM_SERVER_", JAAS),
    ("ZOO_SERVER_ID", "ZOO_MY_ID"),
    ("ZOO_SERVER_PASSWORDS", JAAS),
    ("ZOO_SERVER_USERS", JAAS),
    ("ZOO_TLS_CLIENT_ENABLE", "secureClientPort in ZOO_CFG_EXTRA"),
    ("ZOO_TLS_PORT_NUMBER", "secureClientPort in ZOO_CFG_EXTRA"),
    ("ZOO_TLS_QUORUM_ENABLE", "sslQuorum in ZOO_CFG_EXTRA"),
    ("ZOO_TLS_", "the ssl.* keys in ZOO_CFG_EXTRA"),
];

/// Returns a warning for each variable among `names` that only another image applies.
///
/// # Errors
/// If `config` lacks a protection that such a variable requests.
pub fn check_variables_of_other_images(
    names: &[String],
    variables: EnvLookup<'_>,
    config: &Config,
) -> Result<Vec<ConfigWarning>, ConfigError> {
    let (mut warnings, mut problems) = (Vec::new(), Vec::new());
    for name in names {
        // Kubernetes sets ZOOKEEPER_CLIENT_PORT and more for a Service named zookeeper-client.
        let link = name
            .find("_PORT")
            .and_then(|at| variables(&name[..at + "_PORT".len()]));
        let is_service_link = link.is_some_and(|value| value.starts_with("tcp://"));
        let value = variables(name).filter(|value| !value.is_empty() && !is_service_link);
        let (Some(value), Some(replacement)) = (value, replacement(name)) else {
            continue;
        };
        let ignored = "zkd ignores this variable of Bitnami's or Confluent's image";
        if let Some(missing) = missing_protection(name, &value, config) {
            let what =
                format!("{ignored}, and would run without {missing}; set {replacement} instead");
            problems.extend(ConfigError::without_line_number(name, what).problems);
        } else {
            let place = SourceLocation::without_line(name);
            let what = format!("{ignored}; set {replacement} instead");
            warnings.push(ConfigWarning { place, what });
        }
    }
    match problems.is_empty() {
        true => Ok(warnings),
        false => Err(ConfigError { problems }),
    }
}

/// Returns what to set instead of the variable `name`, if that belongs to another image.
fn replacement(name: &str) -> Option<String> {
    if super::env::is_image_setting(name) {
        return None;
    }
    if let Some((_, text)) = REPLACEMENTS.iter().find(|it| name.starts_with(it.0)) {
        return Some((*text).to_owned());
    }
    // Both images derive their other names from the keys of `zoo.cfg`.
    let letters = |text: &str| text.replace(['_', '.', '-'], "").to_ascii_lowercase();
    let mut prefixes = ["ZOOKEEPER_", "ZOO_CFG_", "ZOO_"].iter();
    let wanted = letters(prefixes.find_map(|prefix| name.strip_prefix(prefix))?);
    let setting = settings::all().find(|setting| letters(setting.key) == wanted)?;
    Some(format!("{} in ZOO_CFG_EXTRA", setting.key))
}

/// Returns the protection that a variable requests, if `config` lacks it.
fn missing_protection(name: &str, value: &str, config: &Config) -> Option<&'static str> {
    let is_on = !["no", "false", "0"].contains(&value.trim().to_ascii_lowercase().as_str());
    let authentication = ("authentication", config.auth.jaas_file.is_some());
    let (protection, is_present) = match name {
        "ZOO_ENABLE_AUTH" => authentication,
        "KAFKA_OPTS" if value.contains("java.security.auth.login.config") => authentication,
        "ZOO_ENABLE_QUORUM_AUTH" => ("quorum authentication", config.quorum_auth.enabled),
        "ZOO_TLS_CLIENT_ENABLE" | "ZOOKEEPER_SECURE_CLIENT_PORT" => {
            ("TLS", config.tls.client_port.is_some())
        }
        "ZOO_TLS_QUORUM_ENABLE" | "ZOOKEEPER_SSL_QUORUM" => ("quorum TLS", config.tls.quorum),
        "ZOOKEEPER_SERVERS" if value.matches(':').count() >= 4 && value.contains(';') => {
            ("the other members", config.is_distributed())
        }
        _ => return None,
    };
    (is_on && !is_present).then_some(protection)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(assignment: &str, lines: &str) -> Result<Vec<ConfigWarning>, ConfigError> {
        let (name, value) = assignment.split_once('=').unwrap();
        let text = format!("dataDir=/d\nclientPort=1\n{lines}");
        let (config, _) = Config::parse(&text, "zoo.cfg").unwrap();
        let variables = |wanted: &str| (wanted == name).then(|| value.to_owned());
        check_variables_of_other_images(&[name.to_owned()], &variables, &config)
    }

    #[test]
    fn a_warning_names_the_replacement() {
        for (assignment, expected) in [
            ("ZOOKEEPER_TICK_TIME=1", "tickTime"),
            (
                "ZOOKEEPER_SSL_KEYSTORE_PASSWORD=secret",
                "ssl.keyStore.password",
            ),
            ("ZOOKEEPER_CLIENT_PORT=32181", "ZOO_SERVERS"),
            ("ZOOKEEPER_SERVERS=a:1:2;", "ZOO_SERVERS"),
            ("ZOO_SNAPCOUNT=5", "snapCount"),
            ("ZOO_SERVER_PASSWORDS=secret", "JVMFLAGS"),
            ("ZOO_ENABLE_AUTH=no", "JVMFLAGS"),
            ("KAFKA_OPTS=-Xmx1g", "JVMFLAGS"),
        ] {
            let text = check(assignment, "").unwrap()[0].to_string();
            assert!(
                text.contains(expected) && !text.contains("secret"),
                "{text}"
            );
        }
    }

    #[test]
    fn variables_of_the_official_image_and_of_kubernetes_are_accepted() {
        for assignment in [
            "ZOO_TICK_TIME=1",
            "ZOO_4LW_COMMANDS_WHITELIST=*",
            "ZOO_SERVERS=server.1=a:1:2",
            "ZOO_CFG_EXTRA=a=b",
            "ZOO_LOG_DIR=/logs",
            "ZOOKEEPER_PREFIX=/opt",
            "ZOOKEEPER_SECURE_CLIENT_PORT=tcp://127.0.0.1:2281",
            "ZOO_ENABLE_AUTH=",
        ] {
            assert_eq!(check(assignment, ""), Ok(Vec::new()), "{assignment}");
        }
    }

    #[test]
    fn a_requested_protection_must_be_configured() {
        for assignment in [
            "ZOO_ENABLE_AUTH=yes",
            "KAFKA_OPTS=-Djava.security.auth.login.config=/j",
            "ZOO_ENABLE_QUORUM_AUTH=yes",
            "ZOO_TLS_CLIENT_ENABLE=true",
            "ZOO_TLS_QUORUM_ENABLE=true",
            "ZOOKEEPER_SECURE_CLIENT_PORT=2182",
            "ZOOKEEPER_SSL_QUORUM=true",
            "ZOOKEEPER_SERVERS=a:1:2;b:1:2",
        ] {
            check(assignment, "").expect_err(assignment);
        }
        let members = "initLimit=5\nsyncLimit=2\nserver.1=a:3:2\nserver.2=b:3:2";
        check("ZOOKEEPER_SERVERS=a:1:2;b:1:2", members).unwrap();
        check("ZOO_ENABLE_AUTH=yes", "java.security.auth.login.config=/j").unwrap();
    }
}
