//! Finds settings that are valid but have no effect, because the feature they tune is off.

use crate::effective::LineStatus;
use crate::error::ConfigWarning;
use crate::{Config, MetricsProvider, ParsedConfig, Scheme, settings};

/// Keys that depend on a feature. The first rule that lists a key and is inactive applies.
struct FeatureDependentKeys {
    /// The keys, separated by spaces. One that ends with a dot is a prefix.
    keys: &'static str,
    is_active: fn(&Config) -> bool,
    reason: &'static str,
}

/// Keys that cause no warning when inactive, because Apache's standalone sample sets them.
const NO_WARNING_IF_INACTIVE_KEYS: [&str; 2] = ["initLimit", "syncLimit"];

const DEPENDENCIES: &[FeatureDependentKeys] = &[
    FeatureDependentKeys {
        keys: "admin. IPAuthenticationProvider.usexforwardedfor",
        is_active: |config| config.admin.enabled,
        reason: "the admin server is off; admin.enableServer=true turns it on",
    },
    FeatureDependentKeys {
        keys: "metricsProvider.httpHost metricsProvider.httpPort metricsProvider.exportJvmInfo",
        is_active: |config| config.admin.metrics == MetricsProvider::Prometheus,
        reason: "metricsProvider.className does not name the Prometheus provider",
    },
    FeatureDependentKeys {
        keys: "initLimit syncLimit leaderServes peerType quorumListenOnAllIPs cnxTimeout \
               electionPortBindRetry fastleader. quorum.auth. sslQuorum portUnification oraclePath \
               observerMasterPort localSessionsEnabled localSessionsUpgradingEnabled \
               readonlymode.enabled leaderGapMaxMs leaderTimeoutMs sessionLeases",
        is_active: Config::is_distributed,
        reason: "this server is standalone",
    },
    FeatureDependentKeys {
        keys: "ssl.quorum. sslQuorumReloadCertFiles",
        is_active: |config| config.tls.quorum || config.tls.port_unification || has_https(config),
        reason: "servers do not use TLS; sslQuorum=true turns it on",
    },
    FeatureDependentKeys {
        keys: "ssl. client.certReload X509AuthenticationProvider.superUser",
        is_active: |config| {
            let tls = &config.tls;
            let identifies_admins = has_https(config) && config.admin.need_client_auth;
            tls.client_port.is_some() || tls.client_port_unification || identifies_admins
        },
        reason: "no client port uses TLS; set secureClientPort or client.portUnification=true",
    },
    FeatureDependentKeys {
        keys: "ssl.client.keyStore.",
        is_active: |_| false,
        reason: "only clients use this store; the server presents ssl.keyStore",
    },
    FeatureDependentKeys {
        keys: "ssl.trustStore.",
        is_active: |config| config.tls.clients.server_trust_store.location.is_none(),
        reason: "the server verifies clients with ssl.server.trustStore",
    },
    FeatureDependentKeys {
        keys: "ssl.quorum.client.keyStore. ssl.quorum.server.trustStore.",
        is_active: |config| config.tls.quorum || config.tls.port_unification,
        reason: "the admin port uses only ssl.quorum.keyStore and ssl.quorum.trustStore",
    },
    FeatureDependentKeys {
        keys: "ssl.server.trustStore.",
        is_active: |config| config.tls.clients.server_trust_store.location.is_some(),
        reason: "ssl.server.trustStore.location is not set",
    },
    FeatureDependentKeys {
        keys: "ssl.quorum.server.trustStore.",
        is_active: |config| config.tls.servers.server_trust_store.location.is_some(),
        reason: "ssl.quorum.server.trustStore.location is not set",
    },
    FeatureDependentKeys {
        keys: "ssl.quorum.client.keyStore.",
        is_active: |config| config.tls.servers.client_key_store.location.is_some(),
        reason: "ssl.quorum.client.keyStore.location is not set",
    },
    FeatureDependentKeys {
        keys: "ssl.crl.location",
        is_active: |config| config.tls.clients.crl,
        reason: "revocation is not checked; ssl.crl=true turns it on",
    },
    FeatureDependentKeys {
        keys: "ssl.quorum.crl.location",
        is_active: |config| config.tls.servers.crl,
        reason: "revocation is not checked; ssl.quorum.crl=true turns it on",
    },
    FeatureDependentKeys {
        keys: "quorum.auth.learner. quorum.auth.server. quorum.auth.kerberos.",
        is_active: |config| config.quorum_auth.enabled,
        reason: "quorum.auth.enableSasl is false",
    },
    FeatureDependentKeys {
        keys: "enforce.auth.schemes",
        is_active: |config| config.enforce_auth || config.auth.sasl_required,
        reason: "enforce.auth.enabled is false, so clients need not authenticate",
    },
    FeatureDependentKeys {
        keys: "superUser superUser. SASLAuthenticationProvider.superPassword letAnySaslUserDoX \
               sasl.serverconfig kerberos.removeHostFromPrincipal security.auth_to_local \
               kerberos.removeRealmFromPrincipal",
        is_active: |config| config.auth.jaas_file.is_some(),
        reason: "SASL is off; java.security.auth.login.config is not set",
    },
    FeatureDependentKeys {
        keys: "DigestAuthenticationProvider.superDigest DigestAuthenticationProvider.digestAlg",
        is_active: |config| config.auth.schemes().has(Scheme::Digest),
        reason: "DigestAuthenticationProvider.enabled is false",
    },
    FeatureDependentKeys {
        keys: "ensembleAuthName",
        is_active: |config| config.auth.schemes().has(Scheme::Ensemble),
        reason: "no authProvider.N names the EnsembleAuthenticationProvider",
    },
    FeatureDependentKeys {
        keys: "localSessionsUpgradingEnabled",
        is_active: |config| config.modes.local_sessions,
        reason: "localSessionsEnabled is false",
    },
    FeatureDependentKeys {
        keys: "autopurge.snapRetainCount",
        is_active: |config| !config.never_purges,
        reason: "autopurge.purgeInterval=0 turns purging off",
    },
];

fn has_https(config: &Config) -> bool {
    config.admin.enabled && config.admin.has_https()
}

impl FeatureDependentKeys {
    fn lists_key(&self, key: &str) -> bool {
        self.keys.split(' ').any(|listed| match listed {
            "admin." if key == "admin.enableServer" => false,
            "ssl." if key.starts_with("ssl.quorum.") => false,
            _ => listed == key || listed.ends_with('.') && key.starts_with(listed),
        })
    }
}

impl ParsedConfig {
    /// Marks the lines that have no effect in this configuration, with one warning for each cause.
    /// Call it once the member list and the server's id are known.
    pub fn mark_inactive_lines(&mut self) {
        let config = &self.config;
        let defaults = Config::default();
        for dependency in DEPENDENCIES
            .iter()
            .filter(|dependency| !(dependency.is_active)(config))
        {
            let mut affected = Vec::new();
            for line in &mut self.lines {
                if line.effect != LineStatus::Used || !dependency.lists_key(&line.key) {
                    continue;
                }
                line.effect = LineStatus::Idle(dependency.reason.to_owned());

                let is_default = settings::find(&line.key).is_some_and(|setting| {
                    let value = (setting.format_value)(config);
                    value.is_some() && value == (setting.format_value)(&defaults)
                });
                // Apache 3.9 enables the admin server by default, so these lines would take effect
                // there.
                let matters = !is_default || line.key.starts_with("admin.");
                if matters && !NO_WARNING_IF_INACTIVE_KEYS.contains(&line.key.as_str()) {
                    affected.push((line.place.clone(), line.key.as_str()));
                }
            }

            if let Some((place, _)) = affected.first() {
                let keys: Vec<&str> = affected.iter().map(|(_, key)| *key).collect();
                let verb = if keys.len() == 1 { "has" } else { "have" };
                let what = format!(
                    "{} {verb} no effect: {}",
                    keys.join(", "),
                    dependency.reason
                );
                let place = place.clone();
                self.warnings.push(ConfigWarning { place, what });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(lines: &str) -> Vec<String> {
        let text = format!("dataDir=/d\nclientPort=1\n{lines}");
        let mut reading = Config::parse_with_extra(&text, "zoo.cfg", Vec::new()).unwrap();
        reading.warnings.clear();
        reading.mark_inactive_lines();
        reading.warnings.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_line_is_reported_only_while_its_feature_is_off() {
        let client_tls = "secureClientPort=2\nssl.keyStore.location=/k\nssl.clientAuth=none";
        for (line, switch) in [
            ("admin.serverPort=8080", "admin.enableServer=true"),
            ("ssl.protocol=TLSv1.3", client_tls),
            ("enforce.auth.schemes=digest", "enforce.auth.enabled=true"),
            ("superUser.1=ann", "java.security.auth.login.config=/j"),
            (
                "autopurge.snapRetainCount=9\nautopurge.purgeInterval=0",
                "autopurge.purgeInterval=1",
            ),
        ] {
            let key = line.split('=').next().unwrap();
            let found = warnings(line);
            assert_eq!(found.len(), 1, "{line}");
            assert!(found[0].starts_with(&format!("zoo.cfg:3: {key} has no effect: ")));
            assert_eq!(warnings(&format!("{line}\n{switch}")), [""; 0], "{line}");
        }
        let crl = format!("{client_tls}\nssl.crl.location=/c");
        assert!(warnings(&crl)[0].contains("ssl.crl.location has no effect: revocation"));
        assert_eq!(warnings(&format!("{crl}\nssl.crl=true")), [""; 0]);
        assert_eq!(warnings("initLimit=10\nsslQuorum=false"), [""; 0]);
    }

    #[test]
    fn a_store_that_no_connection_uses_is_reported() {
        let clients = "secureClientPort=2\nssl.keyStore.location=/k\nssl.trustStore.location=/t";
        let stores = "ssl.quorum.keyStore.location=/k\nssl.quorum.trustStore.location=/t";
        let admin = &*format!("{stores}\nadmin.enableServer=true\nadmin.forceHttps=true");
        let quorum = &*format!("{stores}\nsslQuorum=true");
        for (base, key, reason) in [
            (clients, "client.keyStore.location", "only clients"),
            (clients, "server.trustStore.location", "verifies clients"),
            (clients, "server.trustStore.password", "is not set"),
            (admin, "quorum.server.trustStore.location", "admin port"),
            (quorum, "quorum.server.trustStore.password", "is not set"),
            (quorum, "quorum.client.keyStore.password", "is not set"),
        ] {
            assert!(!warnings(base).concat().contains(reason), "{key}");
            let found = warnings(&format!("{base}\nssl.{key}=x")).concat();
            assert!(found.contains(reason), "{key}: {found}");
        }
    }

    #[test]
    fn every_listed_key_exists() {
        let listed = DEPENDENCIES.iter().flat_map(|it| it.keys.split(' '));
        for key in listed.filter(|key| !key.starts_with("superUser")) {
            assert!(settings::all().any(|it| it.key.starts_with(key)), "{key}");
        }
    }
}
