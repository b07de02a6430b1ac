//! Tables of the keys that zkd supports: each row has the accepted values, a parser and a
//! formatter.
//!
//! Each key has one row, which holds its name and its error text. A value is parsed as Apache
//! ZooKeeper parses it, which differs from key to key. Units of the file (KiB, hours) are converted
//! here to those of [`Config`].

pub(crate) mod tls;

use std::path::PathBuf;

use crate::properties::escaped;
use crate::{Config, LearnerType, SnapshotCompression, Whitelist};

/// All settings tables, in the order in which the effective configuration is printed. Each
/// subsystem has its table in its own file.
const TABLES: &[&[Setting]] = &[
    GENERAL_SETTINGS,
    throttling::TABLE,
    features::TABLE,
    admin::ADMIN,
    auth::TABLE,
    quorum_auth::TABLE,
    kerberos::TABLE,
    tls::GENERAL_TLS_SETTINGS,
    tls::CLIENT_KEY_STORE_SETTINGS,
    tls::CLIENT_TRUST_STORE_SETTINGS,
    tls::CLIENT_OUTGOING_KEY_STORE_SETTINGS,
    tls::CLIENT_INCOMING_TRUST_STORE_SETTINGS,
    tls::CLIENT_TLS_SETTINGS,
    tls::QUORUM_KEY_STORE_SETTINGS,
    tls::QUORUM_TRUST_STORE_SETTINGS,
    tls::QUORUM_OUTGOING_KEY_STORE_SETTINGS,
    tls::QUORUM_INCOMING_TRUST_STORE_SETTINGS,
    tls::QUORUM_TLS_SETTINGS,
];

/// Returns all supported settings.
pub(crate) fn all() -> impl Iterator<Item = &'static Setting> {
    TABLES.iter().copied().flatten()
}

/// Definition of one `zoo.cfg` key.
pub(crate) struct Setting {
    /// The key, without the prefix `zookeeper.`.
    pub(crate) key: &'static str,
    /// Where Apache ZooKeeper reads the value from.
    pub(crate) source: SettingSource,
    /// Description of the valid values, for error messages.
    pub(crate) expected_value_text: &'static str,
    /// Parses and stores a value. Returns `None`, and changes nothing, if the value is invalid.
    pub(crate) parse_and_store: fn(&mut Config, &str) -> Option<()>,
    /// Formats the effective value. Returns `None` if it is not set.
    pub(crate) format_value: fn(&Config) -> Option<String>,
}

/// Where Apache ZooKeeper reads a key from, and how an invalid value is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettingSource {
    /// Read only from `zoo.cfg`. An invalid value prevents startup.
    ZooCfgOnly,
    /// Read from `zoo.cfg` or `-Dzookeeper.<key>`. An invalid value is ignored and the default
    /// applies.
    LenientProperty,
    /// Like `LenientProperty`, but Apache reads only `-D<key>`. zkd, which has no JVM, also reads
    /// it from `zoo.cfg`.
    UnprefixedProperty,
    /// Like `LenientProperty`, but an invalid value prevents startup. Used for security settings
    /// and for keys that only zkd has.
    StrictProperty,
}

use SettingSource::{LenientProperty, StrictProperty, UnprefixedProperty, ZooCfgOnly};

/// Returns the setting for `key`, if zkd supports it.
pub(crate) fn find(key: &str) -> Option<&'static Setting> {
    all().find(|setting| setting.key == key)
}

impl Setting {
    /// Returns true if a boolean's effective value, `shown`, differs from the text given. For
    /// example, `skipACL=true` means `no`.
    pub(crate) fn is_misleading_boolean(&self, value: &str, shown: &str) -> bool {
        matches!(self.expected_value_text, EXPECTED_BOOLEAN | EXPECTED_YES_NO)
            && !shown.eq_ignore_ascii_case(value)
    }

    /// Returns the `zoo.cfg` line for the effective value, if it is set.
    pub(crate) fn line(&self, config: &Config) -> Option<String> {
        let value = (self.format_value)(config)?;
        // Comment out a secret, because its value is not printed.
        let comment = if is_secret(self.key) { "#" } else { "" };
        Some(format!("{comment}{}={}", self.key, escaped(&value)))
    }
}

/// Parts of a key, in lower case, that show that its value is a secret.
pub(crate) const SECRET_WORDS: [&str; 4] = ["superdigest", "assword", "passwd", "passphrase"];

/// Returns true if the value of `key` may be a secret, which no error or listing may repeat.
pub(crate) fn is_secret(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    SECRET_WORDS.iter().any(|part| key.contains(part)) && !key.ends_with("passwordpath")
}

const EXPECTED_BOOLEAN: &str = "true or false";
const EXPECTED_YES_NO: &str = "yes or no";
const EXPECTED_COUNT: &str = "a whole number";
const EXPECTED_MS: &str = "a whole number of milliseconds";
const EXPECTED_POSITIVE_MS: &str = "a whole number of milliseconds, 1 or more";
const EXPECTED_TICKS: &str = "a whole number of ticks, 0 or more";
const EXPECTED_SESSION_TIMEOUT: &str = "a whole number of milliseconds, or -1 for the default";
const EXPECTED_BYTES: &str = "a whole number of bytes";
const EXPECTED_DIRECTORY: &str = "the path of a directory";

const KIB: i64 = 1024;
const HOUR_MS: u64 = 3_600_000;

/// Defines a setting that is stored in a field without a unit conversion.
macro_rules! setting {
    ($key:literal, $source:expr, $($field:ident).+, $expected:expr, $parse:expr) => {
        Setting {
            key: $key,
            source: $source,
            expected_value_text: $expected,
            parse_and_store: |config, value| {
                config.$($field).+ = $parse(value)?;
                Some(())
            },
            format_value: |config| Some(config.$($field).+.to_string()),
        }
    };
}

// These modules must be declared after the `setting!` macro, which they use.
pub(crate) mod auth;
pub(crate) mod features;
pub(crate) mod kerberos;
pub(crate) mod quorum_auth;
mod throttling;

pub use throttling::ThrottleConfig;

/// Defines a `yes`/`no` setting, for which Apache recognizes only one exact word.
macro_rules! yes_no {
    ($key:literal, $field:ident, $parse:expr) => {
        Setting {
            key: $key,
            source: LenientProperty,
            expected_value_text: EXPECTED_YES_NO,
            parse_and_store: |config, value| {
                config.$field = $parse(value);
                Some(())
            },
            format_value: |config| Some(if config.$field { "yes" } else { "no" }.to_owned()),
        }
    };
}

pub(crate) mod admin;

/// General settings: data directories, clients and the ensemble.
const GENERAL_SETTINGS: &[Setting] = &[
    Setting {
        key: "dataDir",
        source: ZooCfgOnly,
        expected_value_text: EXPECTED_DIRECTORY,
        parse_and_store: |config, value| {
            config.data_dir = path(value)?;
            Some(())
        },
        format_value: |config| Some(config.data_dir.display().to_string()),
    },
    Setting {
        key: "dataLogDir",
        source: ZooCfgOnly,
        expected_value_text: EXPECTED_DIRECTORY,
        parse_and_store: |config, value| {
            config.data_log_dir = path(value)?;
            Some(())
        },
        format_value: |config| Some(config.data_log_dir.display().to_string()),
    },
    Setting {
        key: "clientPort",
        source: ZooCfgOnly,
        expected_value_text: "a port, 1 to 65535, or 0 for none",
        parse_and_store: |config, value| {
            config.client_port = Some(value.parse::<u16>().ok()?).filter(|port| *port != 0);
            Some(())
        },
        format_value: |config| Some(config.client_port.unwrap_or(0).to_string()),
    },
    Setting {
        key: "clientPortAddress",
        source: ZooCfgOnly,
        expected_value_text: "a host name or an address",
        parse_and_store: |config, value| {
            let host = value.trim_start_matches('[').trim_end_matches(']');
            // Java resolves an empty host name to the loopback address.
            let host = if host.is_empty() { "127.0.0.1" } else { host };
            config.client_port_address = Some(host.to_owned());
            Some(())
        },
        format_value: |config| config.client_port_address.clone(),
    },
    Setting {
        key: "clientPortListenBacklog",
        source: ZooCfgOnly,
        expected_value_text: "a whole number, or -1 for the default",
        parse_and_store: |config, value| {
            let backlog = u32::try_from(int(value)?);
            config.client_port_listen_backlog = backlog.ok().filter(|n| *n != 0);
            Some(())
        },
        format_value: |config| config.client_port_listen_backlog.map(|n| n.to_string()),
    },
    setting!(
        "tickTime",
        ZooCfgOnly,
        tick_time_ms,
        EXPECTED_POSITIVE_MS,
        |v| { int(v).filter(|ms| *ms > 0).map(clamp_to_unsigned) }
    ),
    setting!("initLimit", ZooCfgOnly, init_limit, EXPECTED_TICKS, ticks),
    setting!("syncLimit", ZooCfgOnly, sync_limit, EXPECTED_TICKS, ticks),
    setting!(
        "maxClientCnxns",
        ZooCfgOnly,
        max_client_cnxns,
        "a whole number; 0 or less for no limit",
        |v| int(v).map(clamp_to_unsigned)
    ),
    setting!(
        "maxCnxns",
        LenientProperty,
        max_cnxns,
        "a whole number; 0 or less for no limit",
        |v| java_int(v).map(clamp_to_unsigned)
    ),
    Setting {
        key: "clientMemoryMaxBytes",
        source: StrictProperty,
        expected_value_text: "a whole number of bytes, 16777216 or more",
        parse_and_store: |config, value| {
            let bytes = value.parse().ok().filter(|bytes| *bytes >= 16 << 20)?;
            config.client_memory_max_bytes = Some(bytes);
            Some(())
        },
        format_value: |config| config.client_memory_max_bytes.map(|n| n.to_string()),
    },
    Setting {
        key: "nio.numSelectorThreads",
        source: LenientProperty,
        expected_value_text: "a whole number of threads, 0 or more",
        parse_and_store: |config, value| {
            let threads = u32::try_from(java_int(value)?).ok()?;
            config.client_threads = Some(threads.min(CLIENT_THREADS_MAX));
            Some(())
        },
        format_value: |config| config.client_threads.map(|n| n.to_string()),
    },
    setting!(
        "nio.sessionlessCnxnTimeout",
        LenientProperty,
        sessionless_timeout_ms,
        EXPECTED_POSITIVE_MS,
        positive_ms
    ),
    setting!(
        "minSessionTimeout",
        ZooCfgOnly,
        min_session_timeout_ms,
        EXPECTED_SESSION_TIMEOUT,
        parse_session_timeout
    ),
    setting!(
        "maxSessionTimeout",
        ZooCfgOnly,
        max_session_timeout_ms,
        EXPECTED_SESSION_TIMEOUT,
        parse_session_timeout
    ),
    Setting {
        key: "snapCount",
        source: LenientProperty,
        expected_value_text: EXPECTED_COUNT,
        parse_and_store: |config, value| {
            config.snap_count = clamp_to_unsigned::<u32>(java_int(value)?).max(2);
            config.has_snapshot_limits = true;
            Some(())
        },
        format_value: |config| {
            config
                .has_snapshot_limits
                .then(|| config.snap_count.to_string())
        },
    },
    Setting {
        key: "snapSizeLimitInKb",
        source: LenientProperty,
        expected_value_text: "a whole number of KiB; 0 or less for no limit",
        parse_and_store: |config, value| {
            let kib = java_long(value)?.clamp(0, i64::MAX / KIB);
            config.snap_size_limit_bytes = (kib * KIB).cast_unsigned();
            config.has_snapshot_limits = true;
            Some(())
        },
        format_value: |config| {
            let kib = config.snap_size_limit_bytes / KIB.cast_unsigned();
            config.has_snapshot_limits.then(|| kib.to_string())
        },
    },
    Setting {
        key: "preAllocSize",
        source: LenientProperty,
        expected_value_text: "a whole number of KiB; 0 or less for none",
        parse_and_store: |config, value| {
            let kib = value.parse::<i64>().ok()?.clamp(0, PRE_ALLOC_KIB_MAX);
            config.pre_alloc_size_bytes = (kib * KIB).cast_unsigned();
            Some(())
        },
        format_value: |config| {
            Some((config.pre_alloc_size_bytes / KIB.cast_unsigned()).to_string())
        },
    },
    setting!(
        "commitLogCount",
        LenientProperty,
        commit_log_count,
        EXPECTED_COUNT,
        |v| {
            int(v).map(|count| clamp_to_unsigned::<usize>(count).clamp(500, COMMIT_LOG_COUNT_MAX))
        }
    ),
    Setting {
        key: "snapshot.compression.method",
        source: LenientProperty,
        expected_value_text: "gz, snappy, or empty for no compression",
        parse_and_store: |config, value| {
            config.snapshot_compression = match value.to_ascii_lowercase().as_str() {
                "" => SnapshotCompression::None,
                "gz" => SnapshotCompression::Gz,
                "snappy" => SnapshotCompression::Snappy,
                _ => return None,
            };
            Some(())
        },
        format_value: |config| match config.snapshot_compression {
            SnapshotCompression::None => None,
            SnapshotCompression::Gz => Some("gz".to_owned()),
            SnapshotCompression::Snappy => Some("snappy".to_owned()),
        },
    },
    setting!(
        "snapshot.trust.empty",
        LenientProperty,
        snapshot_trust_empty,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "history.trust.damaged",
        StrictProperty,
        history_trust_damaged,
        EXPECTED_BOOLEAN,
        boolean
    ),
    setting!(
        "java.net.preferIPv4Stack",
        UnprefixedProperty,
        is_ipv4_only,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "datadir.autocreate",
        LenientProperty,
        datadir_autocreate,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "db.autocreate",
        LenientProperty,
        db_autocreate,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "autopurge.snapRetainCount",
        ZooCfgOnly,
        snap_retain_count,
        EXPECTED_COUNT,
        |v| int(v).map(|count| clamp_to_unsigned::<u32>(count).max(3))
    ),
    Setting {
        key: "autopurge.purgeInterval",
        source: ZooCfgOnly,
        expected_value_text: "a whole number of hours (0 or less for never), or with a unit: ms, s, m, h, d",
        parse_and_store: |config, value| {
            config.purge_interval_ms = parse_purge_interval_ms(value)?;
            config.never_purges = config.purge_interval_ms == 0;
            Some(())
        },
        format_value: |config| {
            let ms = config.purge_interval_ms;
            match ms {
                0 if !config.never_purges => None,
                _ if ms % HOUR_MS == 0 => Some((ms / HOUR_MS).to_string()),
                _ => Some(format!("{ms}ms")),
            }
        },
    },
    yes_no!("forceSync", force_sync, |v| v != "no"),
    setting!(
        "fsync.warningthresholdms",
        LenientProperty,
        fsync_warning_threshold_ms,
        EXPECTED_MS,
        |v| java_long(v).map(|ms| ms.max(0).cast_unsigned())
    ),
    setting!(
        "jute.maxbuffer",
        UnprefixedProperty,
        jute_max_buffer,
        EXPECTED_BYTES,
        |v| { java_int(v).map(clamp_to_unsigned) }
    ),
    setting!(
        "jute.maxbuffer.extrasize",
        LenientProperty,
        jute_max_buffer_extra,
        EXPECTED_BYTES,
        |v| java_int(v).map(clamp_to_unsigned)
    ),
    setting!(
        "globalOutstandingLimit",
        LenientProperty,
        global_outstanding_limit,
        EXPECTED_COUNT,
        |v| java_int(v).map(|count| clamp_to_unsigned::<u32>(count).max(1))
    ),
    setting!(
        "standaloneEnabled",
        ZooCfgOnly,
        standalone_enabled,
        EXPECTED_BOOLEAN,
        boolean
    ),
    setting!(
        "reconfigEnabled",
        ZooCfgOnly,
        reconfig_enabled,
        EXPECTED_BOOLEAN,
        boolean
    ),
    setting!(
        "quorumListenOnAllIPs",
        ZooCfgOnly,
        quorum_listen_on_all_ips,
        EXPECTED_BOOLEAN,
        boolean
    ),
    setting!(
        "electionPortBindRetry",
        LenientProperty,
        election_port_bind_retry,
        "a whole number, 0 or more",
        |v| u32::try_from(java_int(v)?).ok()
    ),
    setting!(
        "cnxTimeout",
        LenientProperty,
        cnx_timeout_ms,
        EXPECTED_POSITIVE_MS,
        positive_ms
    ),
    setting!(
        "fastleader.minNotificationInterval",
        LenientProperty,
        min_notification_interval_ms,
        EXPECTED_POSITIVE_MS,
        positive_ms
    ),
    setting!(
        "fastleader.maxNotificationInterval",
        LenientProperty,
        max_notification_interval_ms,
        EXPECTED_POSITIVE_MS,
        positive_ms
    ),
    yes_no!("leaderServes", leader_serves, |v| v != "no"),
    setting!(
        "peerType",
        ZooCfgOnly,
        peer_type,
        "participant or observer",
        LearnerType::parse
    ),
    Setting {
        key: "4lw.commands.whitelist",
        source: LenientProperty,
        expected_value_text: "a comma-separated list of four-letter words, or *",
        parse_and_store: |config, value| {
            config.four_letter_whitelist = Whitelist::parse(value).0;
            Some(())
        },
        format_value: |config| Some(config.four_letter_whitelist.to_string()),
    },
    setting!(
        "extendedTypesEnabled",
        LenientProperty,
        extended_types_enabled,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "emulate353TTLNodes",
        LenientProperty,
        emulate_353_ttl_nodes,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "znode.container.checkIntervalMs",
        UnprefixedProperty,
        container_check_interval_ms,
        EXPECTED_POSITIVE_MS,
        positive_ms
    ),
    setting!(
        "znode.container.maxPerMinute",
        UnprefixedProperty,
        container_max_per_minute,
        "a whole number, 1 or more",
        |v| java_int(v)
            .filter(|count| *count > 0)
            .map(clamp_to_unsigned)
    ),
    setting!(
        "znode.container.maxNeverUsedIntervalMs",
        UnprefixedProperty,
        container_max_never_used_ms,
        EXPECTED_MS,
        |v| java_long(v).map(|ms| ms.max(0).cast_unsigned())
    ),
    setting!(
        "enforceQuota",
        LenientProperty,
        enforce_quota,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    Setting {
        key: "DigestAuthenticationProvider.superDigest",
        source: StrictProperty,
        expected_value_text: "super: and the base64 digest of \"super:<password>\"",
        parse_and_store: |config, value| {
            let (user, digest) = value.split_once(':')?;
            config.super_digest = Some(format!("{}:{}", text(user)?, text(digest)?));
            Some(())
        },
        format_value: |config| config.super_digest.as_ref().map(|_| "(hidden)".to_owned()),
    },
    setting!(
        "enforce.auth.enabled",
        StrictProperty,
        enforce_auth,
        EXPECTED_BOOLEAN,
        parse_protection_switch
    ),
    Setting {
        key: "enforce.auth.schemes",
        source: StrictProperty,
        expected_value_text: "a comma-separated list of schemes, such as digest,sasl",
        parse_and_store: |config, value| {
            let schemes: Vec<&str> = value.split(',').map(str::trim).collect();
            if schemes.contains(&"") {
                return None;
            }
            config.enforced_schemes = schemes.into_iter().map(str::to_owned).collect();
            Some(())
        },
        format_value: |config| {
            let schemes = &config.enforced_schemes;
            (!schemes.is_empty()).then(|| schemes.join(","))
        },
    },
    yes_no!("skipACL", skip_acl, |v| v == "yes"),
    setting!(
        "digest.enabled",
        LenientProperty,
        digest_enabled,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "closeSessionTxn.enabled",
        LenientProperty,
        close_session_txn_enabled,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "multiAddress.enabled",
        StrictProperty,
        multi_address_enabled,
        EXPECTED_BOOLEAN,
        boolean
    ),
    Setting {
        key: "dynamicConfigFile",
        source: ZooCfgOnly,
        expected_value_text: "the path of a file",
        parse_and_store: |config, value| {
            config.dynamic_config_file = Some(path(value)?);
            Some(())
        },
        format_value: |config| Some(config.dynamic_config_file.as_ref()?.display().to_string()),
    },
];

/// Upper bound to which `nio.numSelectorThreads` is clamped.
const CLIENT_THREADS_MAX: u32 = 64;
/// Upper bound of `preAllocSize` in KiB, just under 2 GiB.
const PRE_ALLOC_KIB_MAX: i64 = (1 << 21) - 1;
/// Upper bound to which `commitLogCount` is clamped.
const COMMIT_LOG_COUNT_MAX: usize = 100_000_000;
/// Largest accepted value of `initLimit` and `syncLimit`.
const TICKS_MAX: i32 = 1_000_000;

fn text(value: &str) -> Option<String> {
    (!value.is_empty()).then(|| value.to_owned())
}

fn path(value: &str) -> Option<PathBuf> {
    text(value).map(PathBuf::from)
}

/// Parses like Java's `Integer.parseInt`: decimal digits with an optional sign.
fn int(value: &str) -> Option<i32> {
    value.parse().ok()
}

/// Parses like `Long.decode`, which Java uses for system properties: `0x` and `#` mean hexadecimal,
/// and a leading `0` means octal.
fn java_long(value: &str) -> Option<i64> {
    let (sign, digits) = match value.as_bytes().first()? {
        b'-' => ("-", &value[1..]),
        b'+' => ("", &value[1..]),
        _ => ("", value),
    };
    let hexadecimal = ["0x", "0X", "#"]
        .iter()
        .find_map(|mark| digits.strip_prefix(mark));
    let (digits, radix) = match (hexadecimal, digits.strip_prefix('0')) {
        (Some(digits), _) => (digits, 16),
        (None, Some(digits)) if !digits.is_empty() => (digits, 8),
        _ => (digits, 10),
    };
    if digits.starts_with(['+', '-']) {
        return None;
    }
    i64::from_str_radix(&format!("{sign}{digits}"), radix).ok()
}

/// Parses like `Integer.decode`: as [`java_long`], but limited to 32 bits.
fn java_int(value: &str) -> Option<i32> {
    i32::try_from(java_long(value)?).ok()
}

/// Converts `number` to an unsigned type, mapping negative values to 0.
fn clamp_to_unsigned<T: TryFrom<i32> + Default>(number: i32) -> T {
    T::try_from(number.max(0)).unwrap_or_default()
}

fn positive_ms(value: &str) -> Option<u64> {
    java_int(value).filter(|ms| *ms > 0).map(clamp_to_unsigned)
}

fn ticks(value: &str) -> Option<u32> {
    let ticks = int(value).filter(|ticks| (0..=TICKS_MAX).contains(ticks));
    ticks.map(clamp_to_unsigned)
}

/// Parses `true` or `false`, ignoring case.
fn boolean(value: &str) -> Option<bool> {
    value.to_ascii_lowercase().parse().ok()
}

/// Parses a switch that enables a protection. Apache reads everything but `true` as false; here a
/// value that may be meant as true, such as `yes` or `"true"`, is invalid.
fn parse_protection_switch(value: &str) -> Option<bool> {
    let is_off = matches!(value.to_ascii_lowercase().as_str(), "" | "no" | "off" | "0");
    boolean(value).or(is_off.then_some(false))
}

/// Parses like Java's `Boolean.parseBoolean`: everything except `true` is false.
#[expect(
    clippy::unnecessary_wraps,
    reason = "must have the same signature as the parsers that can fail"
)]
fn java_bool(value: &str) -> Option<bool> {
    Some(value.eq_ignore_ascii_case("true"))
}

/// Parses a session timeout. -1 selects the default. Other values are at least 1 ms, because a
/// timeout of 0 signals an expired session.
fn parse_session_timeout(value: &str) -> Option<i32> {
    int(value).map(|timeout| if timeout == -1 { -1 } else { timeout.max(1) })
}

/// Parses a purge interval into ms: hours as in 3.9, or a number with a unit as in 3.10.
fn parse_purge_interval_ms(value: &str) -> Option<u64> {
    let digits = value
        .find(|c: char| c.is_ascii_alphabetic())
        .unwrap_or(value.len());
    let (count, unit) = value.split_at(digits);
    let unit_ms = match unit {
        "ms" | "MS" => 1,
        "s" | "S" => 1000,
        "m" | "M" => 60_000,
        "" | "h" | "H" => HOUR_MS,
        "d" | "D" => 24 * HOUR_MS,
        _ => return None,
    };
    let count: u64 = clamp_to_unsigned(int(count)?);
    count.checked_mul(unit_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_as_java_decodes_them() {
        for (text, number) in [
            ("4194304", Some(4_194_304)),
            ("0x400000", Some(4_194_304)),
            ("0X10", Some(16)),
            ("#ff", Some(255)),
            ("-0x10", Some(-16)),
            ("+7", Some(7)),
            ("010", Some(8)),
            ("0", Some(0)),
            ("-0", Some(0)),
            ("09", None),
            ("", None),
            ("-", None),
            ("0x", None),
            ("--1", None),
            ("0x-1", None),
            ("1_000", None),
            ("1k", None),
        ] {
            assert_eq!(java_long(text), number, "{text:?}");
        }
        assert_eq!(java_int("0x7fffffff"), Some(i32::MAX));
        assert_eq!(java_int("0x80000000"), None);
    }

    #[test]
    fn booleans_are_parsed_as_in_apache() {
        let read = |key: &str, value: &str| {
            let setting = find(key).unwrap();
            let mut config = Config::default();
            (setting.parse_and_store)(&mut config, value)
                .map(|()| (setting.format_value)(&config).unwrap())
        };
        for (key, value, expected) in [
            ("skipACL", "yes", "yes"),
            ("skipACL", "true", "no"),
            ("skipACL", "YES", "no"),
            ("forceSync", "no", "no"),
            ("forceSync", "false", "yes"),
            ("leaderServes", "no", "no"),
            ("leaderServes", "false", "yes"),
            ("digest.enabled", "TRUE", "true"),
            ("digest.enabled", "yes", "false"),
            ("standaloneEnabled", "False", "false"),
        ] {
            assert_eq!(read(key, value).as_deref(), Some(expected), "{key}={value}");
        }
        for key in [
            "standaloneEnabled",
            "reconfigEnabled",
            "quorumListenOnAllIPs",
        ] {
            assert_eq!(read(key, "yes"), None, "{key}");
        }
    }
}
