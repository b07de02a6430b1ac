//! Keys that Apache knows and zkd does not use, and suggestions for misspelled keys.
//!
//! Invariant: a key is never dropped silently, unless its value asks for what zkd does anyway
//! (`syncEnabled=true`). Security settings that cannot be honored are in `unsupported`.

use crate::properties::Property;
use crate::settings::{self, SettingSource};

/// Classification of a property's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyScope<'a> {
    /// A server key, by its canonical name.
    Key(&'a str),
    /// A key that has no effect in this form or location, with an explanation.
    Misplaced(&'a str, &'static str),
    /// A flag for the JVM or for another program, which `launch_inputs` reports.
    NotForZooKeeper,
}

/// How zkd handles a key that is not one of its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyDisposition {
    /// The value requests what zkd does anyway.
    MatchesBehavior,
    /// The value is an error. Holds the reason and the remedy.
    Rejected(&'static str),
    /// Apache supports the key, but this version of zkd ignores it.
    Unimplemented,
    /// The key tunes a component that zkd does not have.
    NotApplicable,
    /// Neither zkd nor Apache knows the key.
    Unknown,
}

/// Keys that are rejected: the key, its only accepted value, and the error message.
pub(crate) const KEYS_WITH_ONE_VALID_VALUE: &[(&str, &str, &str)] = &[(
    "electionAlg",
    "3",
    "Apache ZooKeeper has also removed the old election algorithms; set it to 3 or remove the key",
)];

/// Keys that zkd does not implement, each with the value that matches zkd's behavior, if any.
pub(crate) const UNIMPLEMENTED: &[(&str, Option<&str>)] = &[
    (
        "audit.impl.class",
        Some("org.apache.zookeeper.audit.Slf4jAuditLogger"),
    ),
    ("metricsProvider.httpsPort", None),
    ("multiAddress.reachabilityCheckEnabled", None),
    ("multiAddress.reachabilityCheckTimeoutMs", None),
    ("observer.syncEnabled", Some("true")),
    ("observerMaster.sizeLimit", None),
    ("serializeLastProcessedZxid.enabled", Some("true")),
    ("syncEnabled", Some("true")),
];

/// Prefixes of further keys that zkd does not implement.
const UNIMPLEMENTED_PREFIXES: &[&str] = &["metricsProvider."];

/// Keys that can grant access, open a port or disable a protection, separated by spaces. An entry
/// that ends with a dot is a prefix. Apache ignores `zookeeper.<key>` in `zoo.cfg` and zkd applies
/// such lines, so for these keys such a line is ambiguous and stops the start.
const SECURITY_KEYS: &str = "4lw. admin. allowSaslFailedClients audit. authProvider. client. clientPort \
    DigestAuthenticationProvider. dynamicConfigFile enforce.auth.enabled fips-mode forceSync \
    history.trust. IPAuthenticationProvider. java.net. java.security. kerberos. letAnySaslUserDoX \
    metricsProvider.className metricsProvider.httpPort observerMasterPort portUnification \
    quorum.auth. quorumListenOnAllIPs reconfigEnabled sasl. SASLAuthenticationProvider. \
    secureClientPort security. server. sessionRequireClientSASLAuth skipACL snapshot.trust. ssl. \
    sslQuorum sslQuorumReloadCertFiles superUser superUser. X509AuthenticationProvider.";

/// The exceptions to [`SECURITY_KEYS`]: settings that cannot admit more than the default does, as
/// `key` or `key=value`. An entry under `ssl.` also stands for the one under `ssl.quorum.`.
const NON_WEAKENING_SETTINGS: &str = "admin.forceHttps=true admin.needClientAuth=true \
    admin.restore.enabled=false admin.serverAddress admin.snapshot.enabled=false audit.enable=true \
    DigestAuthenticationProvider.enabled=false enforce.auth.enabled=true fips-mode=true \
    quorum.auth.enableSasl=true quorum.auth.learnerRequireSasl=true \
    quorum.auth.serverRequireSasl=true sessionRequireClientSASLAuth=true sslQuorum=true \
    ssl.allowReverseDnsLookup=false ssl.authProvider ssl.ciphersuites \
    ssl.clientHostnameVerification=true ssl.context.supplier.class ssl.crl=true ssl.crl.location \
    ssl.enabledProtocols ssl.keyStore. ssl.ocsp ssl.trustStore. ssl.protocol \
    ssl.handshakeDetectionTimeoutMillis admin.commandURL admin.idleTimeout admin.serverPort \
    authProvider. client.certReload kerberos.canonicalizeHostNames metricsProvider.httpPort \
    server.realm sslQuorumReloadCertFiles java.net.preferIPv4Stack";

/// Keys for which neither Apache nor any release of zkd applies `zookeeper.<key>` in `zoo.cfg`, so
/// that such a line only causes a warning. An entry that ends with a dot is a prefix.
const IGNORED_WITH_PREFIX: &str = "forceSync skipACL ssl.client.keyStore. ssl.server.trustStore. \
    ssl.quorum.client.keyStore. ssl.quorum.server.trustStore.";

/// Prefixes of keys outside the settings table that Apache reads only from `zoo.cfg`.
const ZOO_CFG_ONLY_PREFIXES: &[&str] = &[
    "electionAlg",
    "group.",
    "metricsProvider.",
    "multiAddress.reachabilityCheck",
    "quorum.auth.",
    "quorum.cnxn.threads.size",
    "server.",
    "syncEnabled",
    "weight.",
];

/// Keys outside the settings table that Apache reads only from `-D<key>`.
const JVM_ONLY: &[&str] = &["follower.nodelay", "leader.nodelay"];

/// Keys that are common in server configurations but that no server reads, each with an
/// explanation.
pub(crate) const NON_SERVER_KEYS: &[(&str, &str)] = &[
    ("client.secure", CLIENT_SETTING_REASON),
    ("clientCnxnSocket", CLIENT_SETTING_REASON),
    ("disableAutoWatchReset", CLIENT_SETTING_REASON),
    (
        "jaasLoginRenew",
        "Apache ZooKeeper does not recognize it either",
    ),
    ("request.timeout", CLIENT_SETTING_REASON),
    (
        "requireClientAuthScheme",
        "Apache ZooKeeper does not recognize it either; use sessionRequireClientSASLAuth=true to \
         require SASL authentication",
    ),
    ("sasl.client", CLIENT_SETTING_REASON),
    ("sasl.client.username", CLIENT_SETTING_REASON),
    ("sasl.clientconfig", CLIENT_SETTING_REASON),
];
const CLIENT_SETTING_REASON: &str = "it is a client setting";

/// Keys that tune the JVM, Netty or Apache's thread pools, which zkd does not have.
pub(crate) const NOT_APPLICABLE: &[&str] = &[
    "admin.httpVersion",
    "bitHashCacheSize",
    "commitProcessor.maxCommitBatchSize",
    "commitProcessor.maxReadBatchSize",
    "commitProcessor.numWorkerThreads",
    "commitProcessor.shutdownTimeout",
    "configuration",
    "console.threshold",
    "controllerPort",
    "enableEagerACLCheck",
    "flushDelay",
    "follower.nodelay",
    "follower.skipLearnerRequestToNextProcessor",
    "forceSnapshotSync",
    "forward_learner_requests_to_commit_processor_disabled",
    "intBufferStartingSizeBytes",
    "jmx.log4j.disable",
    "jmx.log4j.mbean",
    "kerberos.minReLoginTimeMs",
    "kinit",
    "leader.ackLoggingFrequency",
    "leader.closeSocketAsync",
    "leader.maxTimeToWaitForEpoch",
    "leaderConnectDelayDuringRetryMs",
    "leader.nodelay",
    "learner.asyncSending",
    "learner.closeSocketAsync",
    "log.dir",
    "log.file",
    "maxBatchSize",
    "maxGetChildrenResponseCacheSize",
    "maxInProcessingDeadWatchers",
    "maxResponseCacheSize",
    "maxWriteQueuePollTime",
    "messageTracker.BufferSize",
    "messageTracker.Enabled",
    "metricsProvider.maxQueueSize",
    "metricsProvider.numWorkerThreads",
    "metricsProvider.prometheusMetricsSummaryRotateIntervalSeconds",
    "metricsProvider.workerShutdownTimeoutMs",
    "netty.advancedFlowControl.enabled",
    "netty.server.earlyDropSecureConnectionHandshakes",
    "netty.server.outstandingHandshake.limit",
    "nio.directBufferBytes",
    "nio.numWorkerThreads",
    "nio.shutdownTimeout",
    "pathStats.delay",
    "pathStats.enabled",
    "pathStats.initialDelay",
    "pathStats.maxDepth",
    "pathStats.sampleRate",
    "pathStats.slotCapacity",
    "pathStats.slotDuration",
    "pathStats.topPathMax",
    "quorum.cnxn.threads.size",
    "request_throttle_stall_time",
    "request_throttler.shutdownTimeout",
    "requireKerberosConfig",
    "root.logger",
    "serverCnxnFactory",
    "test.allowDiscontinuousProposals",
    "testingonly.initialZxid",
    "watchManagerName",
    "watcherCleanIntervalInSeconds",
    "watcherCleanThreadsNum",
    "watcherCleanThreshold",
];

/// Names from Apache's documentation or JMX, each with the key that it stands for.
pub(crate) const ALIASES: &[(&str, &str)] = &[
    ("connectionMaxTokens", "connection_throttle_tokens"),
    ("connectionTokenFillTime", "connection_throttle_fill_time"),
    ("connectionTokenFillCount", "connection_throttle_fill_count"),
    ("connectionFreezeTime", "connection_throttle_freeze_time"),
    (
        "connectionDropIncrease",
        "connection_throttle_drop_increase",
    ),
    (
        "connectionDropDecrease",
        "connection_throttle_drop_decrease",
    ),
    (
        "connectionDecreaseRatio",
        "connection_throttle_decrease_ratio",
    ),
    ("requestThrottleLimit", "request_throttle_max_requests"),
    ("requestThrottleStallTime", "request_throttle_stall_time"),
    ("requestThrottleDropStale", "request_throttle_drop_stale"),
    ("requestStaleLatencyCheck", "request_stale_latency_check"),
    (
        "requestStaleConnectionCheck",
        "request_stale_connection_check",
    ),
    ("throttledOpWaitTime", "throttled_op_wait_time"),
    (
        "advancedFlowControlEnabled",
        "netty.advancedFlowControl.enabled",
    ),
    (
        "outstandingHandshake.limit",
        "netty.server.outstandingHandshake.limit",
    ),
    ("maxConcurrentSnapSyncs", "leader.maxConcurrentSnapSyncs"),
    ("maxConcurrentDiffSyncs", "leader.maxConcurrentDiffSyncs"),
    ("maxTimeToWaitForEpoch", "leader.maxTimeToWaitForEpoch"),
    (
        "leader.leaderConnectDelayDuringRetryMs",
        "leaderConnectDelayDuringRetryMs",
    ),
];

/// Returns the canonical name of a key: removes the prefix `zookeeper.` and resolves aliases.
pub(crate) fn canonical_name(key: &str) -> &str {
    let key = key.strip_prefix("zookeeper.").unwrap_or(key);
    let alias = ALIASES.iter().find(|(alias, _)| *alias == key);
    alias.map_or(key, |(_, name)| *name)
}

fn listed_entry_matches_key(listed: &str, key: &str) -> bool {
    listed == key || listed.ends_with('.') && key.starts_with(listed)
}

/// Returns true if `key` controls access or a protection.
pub(crate) fn is_about_security(key: &str) -> bool {
    SECURITY_KEYS
        .split(' ')
        .any(|listed| listed_entry_matches_key(listed, key))
}

/// Returns true if `key` is a setting, or a key with a name or number of the user's choice.
fn is_supported_key(key: &str) -> bool {
    let mut families = "authProvider. group. server. superUser superUser. weight.".split(' ');
    settings::find(key).is_some() || families.any(|listed| listed_entry_matches_key(listed, key))
}

/// Returns true if zkd or Apache is known to read `key`.
pub(crate) fn is_known(key: &str) -> bool {
    is_supported_key(key)
        || NOT_APPLICABLE.contains(&key)
        || UNIMPLEMENTED.iter().any(|(name, _)| *name == key)
        || NON_SERVER_KEYS.iter().any(|(name, _)| *name == key)
}

/// Returns true if this value of the switch `key` turns on a protection.
pub(crate) fn enables_protection(key: &str, value: &str) -> bool {
    let entry = format!(
        "{}={}",
        key.replacen("ssl.quorum.", "ssl.", 1),
        value.to_ascii_lowercase()
    );
    NON_WEAKENING_SETTINGS
        .split(' ')
        .any(|listed| listed == entry)
}

/// Returns true for a line `zookeeper.<key>` in `zoo.cfg` that could weaken security.
pub(crate) fn is_prefixed_and_weakening(property: &Property) -> bool {
    let (key, value) = (canonical_name(&property.key), &property.value);
    if property.is_jvm_flag || !property.key.starts_with("zookeeper.") {
        return false;
    }
    let general = key.replacen("ssl.quorum.", "ssl.", 1);
    let mut restrictive = NON_WEAKENING_SETTINGS.split(' ');
    let is_restrictive = restrictive.any(|listed| match listed.split_once('=') {
        Some((name, safe)) => name == general && safe.eq_ignore_ascii_case(value),
        None => listed_entry_matches_key(listed, &general),
    });
    is_supported_key(key) && is_about_security(key) && !is_restrictive
}

/// Classifies a property. JVM flags include the JVM's own properties, and Apache reads some keys
/// only from flags and others only from `zoo.cfg`.
pub(crate) fn classify(property: &Property) -> KeyScope<'_> {
    let name = canonical_name(&property.key);
    let has_prefix = property.key.starts_with("zookeeper.");
    if let Some((_, why)) = NON_SERVER_KEYS.iter().find(|(key, _)| *key == name) {
        // `JVMFLAGS` is shared with clients, so client flags are expected there.
        return if property.is_jvm_flag && *why == CLIENT_SETTING_REASON {
            KeyScope::NotForZooKeeper
        } else {
            KeyScope::Misplaced(name, why)
        };
    }

    if !property.is_jvm_flag {
        let mut ignored = IGNORED_WITH_PREFIX.split(' ');
        return if has_prefix && ignored.any(|listed| listed_entry_matches_key(listed, name)) {
            KeyScope::Misplaced(
                name,
                "in zoo.cfg, write this key without the prefix \"zookeeper.\"",
            )
        } else {
            KeyScope::Key(name)
        };
    }

    let source = settings::find(name).map(|setting| setting.source);
    let is_jvm = source == Some(SettingSource::UnprefixedProperty) || JVM_ONLY.contains(&name);
    if !has_prefix {
        // This key predates the prefix, and Apache still reads it without one.
        let is_old = name == "fsync.warningthresholdms";
        return if is_jvm || is_old {
            KeyScope::Key(name)
        } else if source.is_some_and(|source| source != SettingSource::ZooCfgOnly) {
            KeyScope::Misplaced(
                name,
                "as a JVM flag, this key needs the prefix \"zookeeper.\"",
            )
        } else {
            KeyScope::NotForZooKeeper
        };
    }

    if is_jvm {
        return KeyScope::Misplaced(
            name,
            "Apache ZooKeeper reads this flag only without \"zookeeper.\"",
        );
    }
    if source == Some(SettingSource::ZooCfgOnly)
        || ZOO_CFG_ONLY_PREFIXES
            .iter()
            .any(|start| name.starts_with(start))
    {
        return KeyScope::Misplaced(name, "this key applies only in zoo.cfg, not as a JVM flag");
    }
    KeyScope::Key(name)
}

/// Returns the precedence of a property. Of two with the same key, the higher one applies, or the
/// later one in a tie.
///
/// In Apache, `zoo.cfg` overrides a system property unless the key can only be a flag. Apache
/// ignores keys with the prefix `zookeeper.` in the file, so they rank lowest.
pub(crate) fn precedence(property: &Property) -> u8 {
    let name = canonical_name(&property.key);
    let is_jvm = settings::find(name)
        .is_some_and(|setting| setting.source == SettingSource::UnprefixedProperty);
    match (property.is_jvm_flag, property.key.starts_with("zookeeper.")) {
        (true, _) => 2,
        (false, true) => 0,
        (false, false) if is_jvm => 1,
        (false, false) => 3,
    }
}

/// Decides how to handle a key that is neither a setting nor a member line.
pub(crate) fn disposition(key: &str, value: &str) -> KeyDisposition {
    let is = |harmless: &str| harmless.eq_ignore_ascii_case(value);
    if let Some((_, harmless, why)) = KEYS_WITH_ONE_VALID_VALUE
        .iter()
        .find(|(name, _, _)| *name == key)
    {
        return if is(harmless) {
            KeyDisposition::MatchesBehavior
        } else {
            KeyDisposition::Rejected(why)
        };
    }
    if let Some((_, harmless)) = UNIMPLEMENTED.iter().find(|(name, _)| *name == key) {
        return if harmless.is_some_and(is) {
            KeyDisposition::MatchesBehavior
        } else {
            KeyDisposition::Unimplemented
        };
    }
    if NOT_APPLICABLE.contains(&key) {
        return KeyDisposition::NotApplicable;
    }
    if UNIMPLEMENTED_PREFIXES
        .iter()
        .any(|family| key.starts_with(family))
    {
        return KeyDisposition::Unimplemented;
    }
    KeyDisposition::Unknown
}

/// Returns the known key that is most similar to `key`, if one is close enough to suggest.
pub(crate) fn most_similar_known_key(key: &str) -> Option<&'static str> {
    let lower = key.to_ascii_lowercase();
    let settings = settings::all().map(|setting| setting.key);
    let known = settings
        .chain([
            "server.1",
            "group.1",
            "weight.1",
            "authProvider.1",
            "superUser",
        ])
        .chain(KEYS_WITH_ONE_VALID_VALUE.iter().map(|(name, _, _)| *name))
        .chain(UNIMPLEMENTED.iter().map(|(name, _)| *name))
        .chain(NOT_APPLICABLE.iter().copied())
        .chain(ALIASES.iter().map(|(alias, _)| *alias));

    let length = key.chars().count();
    let distance_max = (length / 3).max(1);
    // Filter cheaply before computing edit distances: a file that is not a configuration may have
    // thousands of keys.
    let letters = |word: &str| {
        word.bytes().fold(0_u32, |set, c| {
            set | u32::from(c.is_ascii_alphabetic()) << (c % 32)
        })
    };
    let typed = letters(key);

    let (distance, name) = known
        .filter(|name| name.len().abs_diff(length) <= distance_max)
        .filter(|name| (letters(name) & !typed).count_ones() as usize <= distance_max)
        .map(|name| {
            (
                strsim::osa_distance(&lower, &name.to_ascii_lowercase()),
                name,
            )
        })
        .min_by_key(|(distance, _)| *distance)?;
    (distance <= distance_max).then_some(name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_key_is_in_two_tables() {
        let mut seen = BTreeSet::new();
        let all = settings::all()
            .map(|setting| setting.key)
            .chain(KEYS_WITH_ONE_VALID_VALUE.iter().map(|(name, _, _)| *name))
            .chain(UNIMPLEMENTED.iter().map(|(name, _)| *name))
            .chain(NOT_APPLICABLE.iter().copied())
            .chain(ALIASES.iter().map(|(alias, _)| *alias));
        for key in all {
            assert!(seen.insert(key), "{key} is listed twice");
        }
        for (alias, name) in ALIASES {
            assert!(
                seen.contains(name),
                "{alias} is an alias for the unknown key {name}"
            );
        }
    }

    #[test]
    fn a_prefixed_line_can_only_tighten_security() {
        let parse = |line: &str| {
            let text = format!("dataDir=/d\nclientPort=1\n{line}\n");
            crate::Config::parse(&text, "zoo.cfg").unwrap()
        };
        let weakening = "ssl.clientAuth=none ssl.quorum.clientAuth=want superUser=a superUser.1=a \
            DigestAuthenticationProvider.superDigest=super:x X509AuthenticationProvider.superUser=a \
            SASLAuthenticationProvider.superPassword=x ssl.hostnameVerification=false \
            ssl.quorum.clientHostnameVerification=false client.portUnification=true \
            portUnification=true ssl.allowWeakAlgorithms=true \
            4lw.commands.whitelist=* admin.enableServer=true reconfigEnabled=true fips-mode=false \
            allowSaslFailedClients=true letAnySaslUserDoX=a kerberos.removeRealmFromPrincipal=true \
            java.security.auth.login.config=/j IPAuthenticationProvider.usexforwardedfor=true";
        for line in weakening.split(' ') {
            let text = format!("dataDir=/d\nclientPort=1\nzookeeper.{line}\n");
            let error = crate::Config::parse(&text, "zoo.cfg").expect_err(line);
            assert!(error.to_string().contains("remove the prefix"), "{error}");
        }
        for line in [
            "skipACL=yes",
            "forceSync=no",
            "admin.enableServer=false",
            "ssl.server.trustStore.location=/t",
            "ssl.quorum.client.keyStore.location=/k",
        ] {
            assert_eq!(parse(&format!("zookeeper.{line}")).0, parse("").0, "{line}");
        }
        let overridden = parse("zookeeper.superUser=a\nsuperUser=b");
        assert_eq!(overridden.0, parse("superUser=b").0);
        for line in [
            "audit.enable=true",
            "ssl.quorum.enabledProtocols=TLSv1.3",
            "ssl.trustStore.location=/t",
            "snapCount=9",
        ] {
            assert_eq!(parse(&format!("zookeeper.{line}")).0, parse(line).0);
        }
        for listed in SECURITY_KEYS
            .split(' ')
            .chain(NON_WEAKENING_SETTINGS.split(' '))
        {
            let key = listed.split('=').next().unwrap();
            let exists = is_supported_key(key)
                || settings::all().any(|it| listed_entry_matches_key(key, it.key));
            assert!(exists, "{key}");
        }
    }

    #[test]
    fn suggests_nearest_key() {
        for (wrong, right) in [
            ("tickTIme", "tickTime"),
            ("ticktime", "tickTime"),
            ("tikcTime", "tickTime"),
            ("maxClientCnxn", "maxClientCnxns"),
            ("autopurge.snapRetain", "autopurge.snapRetainCount"),
            ("4lw.command.whitelist", "4lw.commands.whitelist"),
            ("dataLogdir", "dataLogDir"),
            ("server1", "server.1"),
            ("sslquorum", "sslQuorum"),
        ] {
            assert_eq!(most_similar_known_key(wrong), Some(right), "{wrong}");
        }
        for wrong in ["x", "frobnicate", "my.own.key", ""] {
            assert_eq!(most_similar_known_key(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn classifies_unsupported_keys() {
        assert_eq!(
            disposition("syncEnabled", "TRUE"),
            KeyDisposition::MatchesBehavior
        );
        assert!(matches!(
            disposition("electionAlg", "0"),
            KeyDisposition::Rejected(_)
        ));
        assert_eq!(
            disposition("syncEnabled", "false"),
            KeyDisposition::Unimplemented
        );
        assert_eq!(
            disposition("syncEnabled", "true"),
            KeyDisposition::MatchesBehavior
        );
        assert_eq!(
            disposition("nio.numWorkerThreads", "4"),
            KeyDisposition::NotApplicable
        );
        assert_eq!(disposition("frobnicate", "1"), KeyDisposition::Unknown);
        assert_eq!(
            canonical_name("zookeeper.maxConcurrentSnapSyncs"),
            "leader.maxConcurrentSnapSyncs"
        );
    }

    #[test]
    fn classifies_jvm_flags() {
        let about = |flag: &str| {
            let flags = crate::env::split_flags("JVMFLAGS", flag);
            match classify(&flags[0]) {
                KeyScope::Key(key) => format!("key {key}"),
                KeyScope::Misplaced(key, _) => format!("elsewhere {key}"),
                KeyScope::NotForZooKeeper => "foreign".to_owned(),
            }
        };
        for (flag, subject) in [
            ("-Djute.maxbuffer=5", "key jute.maxbuffer"),
            ("-Dzookeeper.jute.maxbuffer=5", "elsewhere jute.maxbuffer"),
            ("-Dzookeeper.snapCount=5", "key snapCount"),
            ("-DsnapCount=5", "elsewhere snapCount"),
            ("-Dzookeeper.clientPort=5", "elsewhere clientPort"),
            ("-Dzookeeper.sslQuorum=true", "elsewhere sslQuorum"),
            (
                "-Dfsync.warningthresholdms=5",
                "key fsync.warningthresholdms",
            ),
            ("-Dreadonlymode.enabled=true", "key readonlymode.enabled"),
            ("-Dcom.sun.management.jmxremote", "foreign"),
            ("-Dzookeeper.frobnicate=1", "key frobnicate"),
            ("-Dzookeeper.client.secure=true", "foreign"),
            (
                "-Dzookeeper.requireClientAuthScheme=sasl",
                "elsewhere requireClientAuthScheme",
            ),
        ] {
            assert_eq!(about(flag), subject, "{flag}");
        }
    }
}
