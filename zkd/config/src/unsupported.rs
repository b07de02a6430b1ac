//! Security settings that zkd cannot honor, and that therefore prevent startup.
//!
//! Invariant: a server never runs with less protection than its configuration asks for. A setting
//! is listed here if ignoring it could admit a client, expose data or lose an audit record. The
//! JVM's own flags are in `launch_inputs`.

use crate::properties::Property;
use crate::settings::auth::Scheme;
use crate::unknown_keys::KeyScope;
use crate::{Config, launch_inputs, unknown_keys};

/// A rule for keys that can request a protection which zkd does not provide.
pub(crate) struct UnsupportedProtectionRule {
    /// The keys, separated by spaces. One that ends with a dot is a prefix.
    pub(crate) keys: &'static str,
    /// True if the rule applies only to JVM flags.
    is_flag_only: bool,
    /// Returns true if the value requests a protection that would be missing.
    is_violated: fn(&str, &Config) -> bool,
    /// The cause and the remedy.
    pub(crate) reason: &'static str,
}

pub(crate) const UNSUPPORTED: &[UnsupportedProtectionRule] = &[
    UnsupportedProtectionRule {
        keys: "authProvider.",
        is_flag_only: false,
        is_violated: |class, _| !class.is_empty() && Scheme::from_class(class).is_none(),
        reason: "zkd cannot load a custom authentication provider; use the built-in digest, ip, \
                 sasl, x509 or ensemble provider, or remove the setting",
    },
    UnsupportedProtectionRule {
        keys: "metricsProvider.httpsPort metricsProvider.ssl.",
        is_flag_only: false,
        is_violated: |value, _| !value.is_empty(),
        reason: "zkd serves Prometheus metrics over plain HTTP only; remove the setting, bind \
                 metricsProvider.httpHost to a private address and use a TLS proxy",
    },
    UnsupportedProtectionRule {
        keys: "audit.impl.class",
        is_flag_only: false,
        is_violated: |class, config| {
            config.auth.audit && class != "org.apache.zookeeper.audit.Slf4jAuditLogger"
        },
        reason: "zkd cannot load a custom audit logger; remove the setting and collect the audit \
                 records from the server log",
    },
    UnsupportedProtectionRule {
        keys: "serverCnxnFactory",
        is_flag_only: false,
        is_violated: |class, _| {
            let name = class.strip_prefix("org.apache.zookeeper.server.");
            let is_standard = matches!(
                name,
                Some("NIOServerCnxnFactory" | "NettyServerCnxnFactory")
            );
            !class.is_empty() && !is_standard
        },
        reason: "zkd cannot load a custom connection factory, which may restrict connections; \
                 remove the setting if it does not",
    },
    UnsupportedProtectionRule {
        keys: "sslQuorum",
        is_flag_only: true,
        is_violated: |value, config| is_requested_but_disabled(value, config.tls.quorum, config),
        reason: ZOO_CFG_ONLY_MESSAGE,
    },
    UnsupportedProtectionRule {
        keys: "quorum.auth.enableSasl",
        is_flag_only: true,
        is_violated: |value, config| {
            is_requested_but_disabled(value, config.quorum_auth.enabled, config)
        },
        reason: ZOO_CFG_ONLY_MESSAGE,
    },
    UnsupportedProtectionRule {
        keys: "quorum.auth.learnerRequireSasl",
        is_flag_only: true,
        is_violated: |value, config| {
            is_requested_but_disabled(value, config.quorum_auth.logs_in, config)
        },
        reason: ZOO_CFG_ONLY_MESSAGE,
    },
    UnsupportedProtectionRule {
        keys: "quorum.auth.serverRequireSasl",
        is_flag_only: true,
        is_violated: |value, config| {
            is_requested_but_disabled(value, config.quorum_auth.required, config)
        },
        reason: ZOO_CFG_ONLY_MESSAGE,
    },
];

const ZOO_CFG_ONLY_MESSAGE: &str = "this protection applies only when it is set in zoo.cfg, in Apache \
                         ZooKeeper too; set it there or remove the flag";

/// Returns the rule that covers the key of `property`, whatever its value is.
pub(crate) fn find(property: &Property) -> Option<&'static UnsupportedProtectionRule> {
    let key = unknown_keys::canonical_name(&property.key);
    let covers = |listed: &str| listed == key || listed.ends_with('.') && key.starts_with(listed);
    let mut rules = UNSUPPORTED.iter();
    rules.find(|rule| {
        (property.is_jvm_flag || !rule.is_flag_only) && rule.keys.split(' ').any(covers)
    })
}

/// Returns the reason why `property` stops a server with `config`, if it does.
pub(crate) fn startup_rejection_reason(
    property: &Property,
    config: &Config,
) -> Option<&'static str> {
    let Some(rule) = find(property) else {
        return launch_inputs::refusal(property, config);
    };
    (rule.is_violated)(&property.value, config).then_some(rule.reason)
}

/// Returns true if zkd ignores `property` whatever its value is.
pub(crate) fn is_ignored(property: &Property) -> bool {
    let is_unused = match unknown_keys::classify(property) {
        KeyScope::NotForZooKeeper => true,
        KeyScope::Key(key) => unknown_keys::NOT_APPLICABLE.contains(&key),
        KeyScope::Misplaced(..) => false,
    };
    is_unused && find(property).is_none() && launch_inputs::refusing_row(property).is_none()
}

fn is_true(value: &str) -> bool {
    value.eq_ignore_ascii_case("true")
}

/// Returns true if a flag asks for a protection between servers that `zoo.cfg` does not enable.
fn is_requested_but_disabled(value: &str, is_enabled: bool, config: &Config) -> bool {
    let has_peers = config.is_distributed() || config.dynamic_config_file.is_some();
    is_true(value) && !is_enabled && has_peers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env;

    const ENSEMBLE: &str = "dataDir=/d\ninitLimit=5\nsyncLimit=5\nserver.1=a:1:2\nserver.2=b:1:2\n";
    const TLS: &str = "ssl.keyStore.location=/k.p12\n";

    fn error(lines: &str, flags: &str) -> Option<String> {
        let text = format!("{ENSEMBLE}{lines}");
        let read = Config::parse_with_extra(&text, "zoo.cfg", env::split_flags("JVMFLAGS", flags));
        read.err().map(|error| error.to_string())
    }

    #[test]
    fn unsupported_protections_stop_the_start_from_the_file_and_from_flags() {
        for setting in [
            "authProvider.1=com.example.Provider",
            "authProvider.x509=com.example.Provider",
            "metricsProvider.httpsPort=7443",
            "metricsProvider.ssl.need.client.auth=true",
            "audit.impl.class=com.example.Logger",
            "serverCnxnFactory=com.example.Factory",
            "sessionRequireClientSASLAuth=yes",
            "enforce.auth.enabled=\"true\"",
        ] {
            let in_file = error(&format!("audit.enable=true\n{setting}"), "").unwrap();
            assert!(in_file.starts_with(&format!("zoo.cfg:7: {setting}: ")));
            let flag = format!("-Dzookeeper.{setting}");
            let in_flag = error("audit.enable=true", &flag).unwrap();
            assert!(in_flag.starts_with(&format!("JVMFLAGS: zookeeper.{setting}: ")));
        }
    }

    #[test]
    fn flags_stop_the_start_only_if_a_protection_would_be_missing() {
        for (lines, flag, stops) in [
            (TLS, "-Djdk.tls.server.protocols=TLSv1.3", true),
            ("", "-Djdk.tls.server.protocols=TLSv1.3", false),
            (TLS, "-Dcom.sun.net.ssl.checkRevocation=true", true),
            (TLS, "-Dcom.sun.net.ssl.checkRevocation=false", false),
            (TLS, "-Djava.security.properties=/etc/strict", true),
            ("", "-Djava.security.manager", true),
            ("", "-Djava.security.manager=allow", false),
            ("", "-Dzookeeper.sslQuorum=true", true),
            ("", "-Dzookeeper.sslQuorum=false", false),
            ("", "-Dzookeeper.quorum.auth.serverRequireSasl=true", true),
            ("", "-Dzookeeper.audit.impl.class=com.example.Logger", false),
            ("", "-Dzookeeper.audit.enable=no", false),
        ] {
            assert_eq!(error(lines, flag).is_some(), stops, "{lines} {flag}");
        }
    }
}
