//! The keys that zkd honours: each with what it expects, how Apache reads it, and how it is shown.
//!
//! Law kept here: one row per key; the key's name and the text of its error stand nowhere else. A value means what it means
//! to Apache ZooKeeper, whose tests differ from key to key. Units of the file (KiB, hours) become those of [`Config`] here.

pub(super) mod tls;

use std::path::PathBuf;

use super::properties::escaped;
use super::{Config, LearnerType, SnapshotCompression, Whitelist};

/// The tables, in the order in which the effective configuration is printed. What only one part of the server goes by is a
/// table in a file of its own.
const TABLES: &[&[Setting]] = &[
    SERVER,
    load::TABLE,
    modes::TABLE,
    admin::ADMIN,
    auth::TABLE,
    quorum_auth::TABLE,
    kerberos::TABLE,
    tls::PORTS,
    tls::CLIENT_KEYS,
    tls::CLIENT_TRUST,
    tls::CLIENTS,
    tls::SERVER_KEYS,
    tls::SERVER_TRUST,
    tls::SERVERS,
];

/// Every key that is honoured.
pub(super) fn all() -> impl Iterator<Item = &'static Setting> {
    TABLES.iter().copied().flatten()
}

/// One key of `zoo.cfg`.
pub(super) struct Setting {
    /// Its name, without `zookeeper.`.
    pub(super) key: &'static str,
    /// How Apache ZooKeeper comes by its value.
    pub(super) source: Source,
    /// What a value has to be, for the error.
    pub(super) expected: &'static str,
    /// Puts a value in; `None` if it cannot be read, and nothing is changed then.
    pub(super) set: fn(&mut Config, &str) -> Option<()>,
    /// The value in effect; `None` when there is none.
    pub(super) show: fn(&Config) -> Option<String>,
}

/// How Apache ZooKeeper comes by the value of a key, and what it makes of one that it cannot read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// From `zoo.cfg` alone; an unreadable value stops the start.
    File,
    /// From `zoo.cfg` or `-Dzookeeper.<key>`; an unreadable value is passed over, and the default counts.
    Property,
    /// From `-D<key>` alone, as `Property` otherwise. Here, where there is no JVM, from `zoo.cfg` too.
    Jvm,
    /// As `Property`, but an unreadable value stops the start: a key that guards something, or that Apache does not have.
    Strict,
}

use Source::{File, Jvm, Property, Strict};

/// The setting of a key.
pub(super) fn find(key: &str) -> Option<&'static Setting> {
    all().find(|setting| setting.key == key)
}

impl Setting {
    /// Whether a value in force was said in words that seem to mean something else: `skipACL=true` is no `yes`.
    pub(super) fn is_misleading(&self, value: &str, shown: &str) -> bool {
        matches!(self.expected, BOOLEAN | YES_NO) && !shown.eq_ignore_ascii_case(value)
    }

    /// The line of a `zoo.cfg` that says what is in effect, if there is anything to say.
    pub(super) fn line(&self, config: &Config) -> Option<String> {
        let value = (self.show)(config)?;
        // What is secret has to be put in by whoever knows it.
        let comment = if is_secret(self.key) { "#" } else { "" };
        Some(format!("{comment}{}={}", self.key, escaped(&value)))
    }
}

/// Returns true if the value of `key` may be a secret, which no error or listing may repeat.
pub(super) fn is_secret(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let parts = ["superdigest", "assword", "passwd", "passphrase"];
    parts.iter().any(|part| key.contains(part)) && !key.ends_with("passwordpath")
}

const BOOLEAN: &str = "true or false";
const YES_NO: &str = "yes or no";
const COUNT: &str = "a whole number";
const MILLISECONDS: &str = "a whole number of milliseconds";
const MILLISECONDS_FROM_ONE: &str = "a whole number of milliseconds, 1 or more";
const TICKS: &str = "a whole number of ticks, 0 or more";
const SESSION_TIMEOUT: &str = "a whole number of milliseconds, or -1 for the default";
const BYTES: &str = "a whole number of bytes";
const DIRECTORY: &str = "the path of a directory";

const KIB: i64 = 1024;
const HOUR_MS: u64 = 3_600_000;

/// A setting held in a field as it stands in the file.
macro_rules! plain {
    ($key:literal, $source:expr, $($field:ident).+, $expected:expr, $read:expr) => {
        Setting {
            key: $key,
            source: $source,
            expected: $expected,
            set: |config, value| {
                config.$($field).+ = $read(value)?;
                Some(())
            },
            show: |config| Some(config.$($field).+.to_string()),
        }
    };
}

// Behind the macro that they use.
pub(super) mod auth;
pub(super) mod kerberos;
mod load;
pub(super) mod modes;
pub(super) mod quorum_auth;

pub use load::LoadConfig;

/// A switch that Apache turns by one word alone, and that says `yes` or `no`.
macro_rules! word {
    ($key:literal, $field:ident, $read:expr) => {
        Setting {
            key: $key,
            source: Property,
            expected: YES_NO,
            set: |config, value| {
                config.$field = $read(value);
                Some(())
            },
            show: |config| Some(if config.$field { "yes" } else { "no" }.to_owned()),
        }
    };
}

pub(super) mod admin;

/// Data, clients, ensemble and what has no table of its own.
const SERVER: &[Setting] = &[
    Setting {
        key: "dataDir",
        source: File,
        expected: DIRECTORY,
        set: |config, value| {
            config.data_dir = path(value)?;
            Some(())
        },
        show: |config| Some(config.data_dir.display().to_string()),
    },
    Setting {
        key: "dataLogDir",
        source: File,
        expected: DIRECTORY,
        set: |config, value| {
            config.data_log_dir = path(value)?;
            Some(())
        },
        show: |config| Some(config.data_log_dir.display().to_string()),
    },
    Setting {
        key: "clientPort",
        source: File,
        expected: "a port, 1 to 65535, or 0 for none",
        set: |config, value| {
            config.client_port = Some(value.parse::<u16>().ok()?).filter(|port| *port != 0);
            Some(())
        },
        show: |config| Some(config.client_port.unwrap_or(0).to_string()),
    },
    Setting {
        key: "clientPortAddress",
        source: File,
        expected: "a host name or an address",
        set: |config, value| {
            let host = value.trim_start_matches('[').trim_end_matches(']');
            // Java's address without a name.
            let host = if host.is_empty() { "127.0.0.1" } else { host };
            config.client_port_address = Some(host.to_owned());
            Some(())
        },
        show: |config| config.client_port_address.clone(),
    },
    Setting {
        key: "clientPortListenBacklog",
        source: File,
        expected: "a whole number, or -1 for the default",
        set: |config, value| {
            let backlog = u32::try_from(int(value)?);
            config.client_port_listen_backlog = backlog.ok().filter(|n| *n != 0);
            Some(())
        },
        show: |config| config.client_port_listen_backlog.map(|n| n.to_string()),
    },
    plain!("tickTime", File, tick_time_ms, MILLISECONDS_FROM_ONE, |v| {
        int(v).filter(|ms| *ms > 0).map(from_zero)
    }),
    plain!("initLimit", File, init_limit, TICKS, ticks),
    plain!("syncLimit", File, sync_limit, TICKS, ticks),
    plain!(
        "maxClientCnxns",
        File,
        max_client_cnxns,
        "a whole number; 0 or less for no limit",
        |v| int(v).map(from_zero)
    ),
    plain!(
        "maxCnxns",
        Property,
        max_cnxns,
        "a whole number; 0 or less for no limit",
        |v| java_int(v).map(from_zero)
    ),
    Setting {
        key: "clientMemoryMaxBytes",
        source: Strict,
        expected: "a whole number of bytes, 16777216 or more",
        set: |config, value| {
            let bytes = value.parse().ok().filter(|bytes| *bytes >= 16 << 20)?;
            config.client_memory_max_bytes = Some(bytes);
            Some(())
        },
        show: |config| config.client_memory_max_bytes.map(|n| n.to_string()),
    },
    Setting {
        key: "nio.numSelectorThreads",
        source: Property,
        expected: "a whole number of threads, 0 or more",
        set: |config, value| {
            let threads = u32::try_from(java_int(value)?).ok()?;
            config.client_threads = Some(threads.min(CLIENT_THREADS_MAX));
            Some(())
        },
        show: |config| config.client_threads.map(|n| n.to_string()),
    },
    plain!(
        "nio.sessionlessCnxnTimeout",
        Property,
        sessionless_timeout_ms,
        MILLISECONDS_FROM_ONE,
        positive_ms
    ),
    plain!(
        "minSessionTimeout",
        File,
        min_session_timeout_ms,
        SESSION_TIMEOUT,
        session_timeout
    ),
    plain!(
        "maxSessionTimeout",
        File,
        max_session_timeout_ms,
        SESSION_TIMEOUT,
        session_timeout
    ),
    plain!("snapCount", Property, snap_count, COUNT, |v| {
        java_int(v).map(|count| from_zero::<u32>(count).max(2))
    }),
    Setting {
        key: "snapSizeLimitInKb",
        source: Property,
        expected: "a whole number of KiB; 0 or less for no limit",
        set: |config, value| {
            let kib = java_long(value)?.clamp(0, i64::MAX / KIB);
            config.snap_size_limit_bytes = (kib * KIB).cast_unsigned();
            Some(())
        },
        show: |config| Some((config.snap_size_limit_bytes / KIB.cast_unsigned()).to_string()),
    },
    Setting {
        key: "preAllocSize",
        source: Property,
        expected: "a whole number of KiB; 0 or less for none",
        set: |config, value| {
            let kib = value.parse::<i64>().ok()?.clamp(0, PRE_ALLOC_KIB_MAX);
            config.pre_alloc_size_bytes = (kib * KIB).cast_unsigned();
            Some(())
        },
        show: |config| Some((config.pre_alloc_size_bytes / KIB.cast_unsigned()).to_string()),
    },
    plain!("commitLogCount", Property, commit_log_count, COUNT, |v| {
        int(v).map(|count| from_zero::<usize>(count).clamp(500, COMMIT_LOG_COUNT_MAX))
    }),
    Setting {
        key: "snapshot.compression.method",
        source: Property,
        expected: "gz, snappy, or nothing",
        set: |config, value| {
            config.snapshot_compression = match value.to_ascii_lowercase().as_str() {
                "" => SnapshotCompression::None,
                "gz" => SnapshotCompression::Gz,
                "snappy" => SnapshotCompression::Snappy,
                _ => return None,
            };
            Some(())
        },
        show: |config| match config.snapshot_compression {
            SnapshotCompression::None => None,
            SnapshotCompression::Gz => Some("gz".to_owned()),
            SnapshotCompression::Snappy => Some("snappy".to_owned()),
        },
    },
    plain!(
        "snapshot.trust.empty",
        Property,
        snapshot_trust_empty,
        BOOLEAN,
        truth
    ),
    plain!(
        "history.trust.damaged",
        Strict,
        history_trust_damaged,
        BOOLEAN,
        boolean
    ),
    plain!(
        "datadir.autocreate",
        Property,
        datadir_autocreate,
        BOOLEAN,
        truth
    ),
    plain!("db.autocreate", Property, db_autocreate, BOOLEAN, truth),
    plain!(
        "autopurge.snapRetainCount",
        File,
        snap_retain_count,
        COUNT,
        |v| int(v).map(|count| from_zero::<u32>(count).max(3))
    ),
    Setting {
        key: "autopurge.purgeInterval",
        source: File,
        expected: "a whole number of hours (0 or less for never), or with a unit: ms, s, m, h, d",
        set: |config, value| {
            config.purge_interval_ms = interval(value)?;
            Some(())
        },
        show: |config| {
            let ms = config.purge_interval_ms;
            Some(if ms % HOUR_MS == 0 {
                (ms / HOUR_MS).to_string()
            } else {
                format!("{ms}ms")
            })
        },
    },
    word!("forceSync", force_sync, |v| v != "no"),
    plain!(
        "fsync.warningthresholdms",
        Property,
        fsync_warning_threshold_ms,
        MILLISECONDS,
        |v| java_long(v).map(|ms| ms.max(0).cast_unsigned())
    ),
    plain!("jute.maxbuffer", Jvm, jute_max_buffer, BYTES, |v| {
        java_int(v).map(from_zero)
    }),
    plain!(
        "jute.maxbuffer.extrasize",
        Property,
        jute_max_buffer_extra,
        BYTES,
        |v| java_int(v).map(from_zero)
    ),
    plain!(
        "globalOutstandingLimit",
        Property,
        global_outstanding_limit,
        COUNT,
        |v| java_int(v).map(|count| from_zero::<u32>(count).max(1))
    ),
    plain!(
        "standaloneEnabled",
        File,
        standalone_enabled,
        BOOLEAN,
        boolean
    ),
    plain!("reconfigEnabled", File, reconfig_enabled, BOOLEAN, boolean),
    plain!(
        "quorumListenOnAllIPs",
        File,
        quorum_listen_on_all_ips,
        BOOLEAN,
        boolean
    ),
    plain!(
        "electionPortBindRetry",
        Property,
        election_port_bind_retry,
        "a whole number, 0 or more",
        |v| u32::try_from(java_int(v)?).ok()
    ),
    plain!(
        "cnxTimeout",
        Property,
        cnx_timeout_ms,
        MILLISECONDS_FROM_ONE,
        positive_ms
    ),
    plain!(
        "fastleader.minNotificationInterval",
        Property,
        min_notification_interval_ms,
        MILLISECONDS_FROM_ONE,
        positive_ms
    ),
    plain!(
        "fastleader.maxNotificationInterval",
        Property,
        max_notification_interval_ms,
        MILLISECONDS_FROM_ONE,
        positive_ms
    ),
    word!("leaderServes", leader_serves, |v| v != "no"),
    plain!(
        "peerType",
        File,
        peer_type,
        "participant or observer",
        LearnerType::parse
    ),
    Setting {
        key: "4lw.commands.whitelist",
        source: Property,
        expected: "four-letter words with commas between, or *",
        set: |config, value| {
            config.four_letter_whitelist = Whitelist::parse(value).0;
            Some(())
        },
        show: |config| Some(config.four_letter_whitelist.to_string()),
    },
    plain!(
        "extendedTypesEnabled",
        Property,
        extended_types_enabled,
        BOOLEAN,
        truth
    ),
    plain!(
        "emulate353TTLNodes",
        Property,
        emulate_353_ttl_nodes,
        BOOLEAN,
        truth
    ),
    plain!(
        "znode.container.checkIntervalMs",
        Jvm,
        container_check_interval_ms,
        MILLISECONDS_FROM_ONE,
        positive_ms
    ),
    plain!(
        "znode.container.maxPerMinute",
        Jvm,
        container_max_per_minute,
        "a whole number, 1 or more",
        |v| java_int(v).filter(|count| *count > 0).map(from_zero)
    ),
    plain!(
        "znode.container.maxNeverUsedIntervalMs",
        Jvm,
        container_max_never_used_ms,
        MILLISECONDS,
        |v| java_long(v).map(|ms| ms.max(0).cast_unsigned())
    ),
    plain!("enforceQuota", Property, enforce_quota, BOOLEAN, truth),
    Setting {
        key: "DigestAuthenticationProvider.superDigest",
        source: Strict,
        expected: "super: and the base64 digest of \"super:<password>\"",
        set: |config, value| {
            let (user, digest) = value.split_once(':')?;
            config.super_digest = Some(format!("{}:{}", text(user)?, text(digest)?));
            Some(())
        },
        show: |config| config.super_digest.as_ref().map(|_| "(hidden)".to_owned()),
    },
    plain!(
        "enforce.auth.enabled",
        Strict,
        enforce_auth,
        BOOLEAN,
        protection
    ),
    Setting {
        key: "enforce.auth.schemes",
        source: Strict,
        expected: "schemes with commas between, such as digest, sasl",
        set: |config, value| {
            let schemes: Vec<&str> = value.split(',').map(str::trim).collect();
            if schemes.contains(&"") {
                return None;
            }
            config.enforced_schemes = schemes.into_iter().map(str::to_owned).collect();
            Some(())
        },
        show: |config| {
            let schemes = &config.enforced_schemes;
            (!schemes.is_empty()).then(|| schemes.join(","))
        },
    },
    word!("skipACL", skip_acl, |v| v == "yes"),
    plain!("digest.enabled", Property, digest_enabled, BOOLEAN, truth),
    plain!(
        "closeSessionTxn.enabled",
        Property,
        close_session_txn_enabled,
        BOOLEAN,
        truth
    ),
    plain!(
        "multiAddress.enabled",
        Strict,
        multi_address_enabled,
        BOOLEAN,
        boolean
    ),
    Setting {
        key: "dynamicConfigFile",
        source: File,
        expected: "the path of a file",
        set: |config, value| {
            config.dynamic_config_file = Some(path(value)?);
            Some(())
        },
        show: |config| Some(config.dynamic_config_file.as_ref()?.display().to_string()),
    },
];

/// More threads for clients are taken for so many.
const CLIENT_THREADS_MAX: u32 = 64;
/// A log grows by 2 GiB at a time at the most.
const PRE_ALLOC_KIB_MAX: i64 = (1 << 21) - 1;
/// So many txns are kept in memory at the most.
const COMMIT_LOG_COUNT_MAX: usize = 100_000_000;
/// A million ticks are longer than anybody waits.
const TICKS_MAX: i32 = 1_000_000;

fn text(value: &str) -> Option<String> {
    (!value.is_empty()).then(|| value.to_owned())
}

fn path(value: &str) -> Option<PathBuf> {
    text(value).map(PathBuf::from)
}

/// `Integer.parseInt`: decimal digits, with a sign if need be.
fn int(value: &str) -> Option<i32> {
    value.parse().ok()
}

/// `Long.decode`, by which Java reads numbers of system properties: `0x` and `#` are hexadecimal, a leading `0` is octal.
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

/// `Integer.decode`: as [`java_long`], and nothing that is too large.
fn java_int(value: &str) -> Option<i32> {
    i32::try_from(java_long(value)?).ok()
}

/// A number that counts something, of which there cannot be less than none.
fn from_zero<T: TryFrom<i32> + Default>(number: i32) -> T {
    T::try_from(number.max(0)).unwrap_or_default()
}

fn positive_ms(value: &str) -> Option<u64> {
    java_int(value).filter(|ms| *ms > 0).map(from_zero)
}

fn ticks(value: &str) -> Option<u32> {
    let ticks = int(value).filter(|ticks| (0..=TICKS_MAX).contains(ticks));
    ticks.map(from_zero)
}

/// What has to be `true` or `false`, in any case.
fn boolean(value: &str) -> Option<bool> {
    value.to_ascii_lowercase().parse().ok()
}

/// Parses a switch that enables a protection. Apache reads everything but `true` as false; here a
/// value that may be meant as true, such as `yes` or `"true"`, is invalid.
fn protection(value: &str) -> Option<bool> {
    let is_off = matches!(value.to_ascii_lowercase().as_str(), "" | "no" | "off" | "0");
    boolean(value).or(is_off.then_some(false))
}

/// `Boolean.parseBoolean`: whatever is not `true` is false.
#[expect(
    clippy::unnecessary_wraps,
    reason = "it stands among readers that may fail"
)]
fn truth(value: &str) -> Option<bool> {
    Some(value.eq_ignore_ascii_case("true"))
}

/// -1 is the default. A session has to last for a moment at least, or nobody could tell it from one that is closed.
fn session_timeout(value: &str) -> Option<i32> {
    int(value).map(|timeout| if timeout == -1 { -1 } else { timeout.max(1) })
}

/// Hours, as in 3.9, or a number with a unit, as from 3.10 on; in milliseconds.
fn interval(value: &str) -> Option<u64> {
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
    let count: u64 = from_zero(int(count)?);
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
    fn each_switch_has_its_own_words() {
        let read = |key: &str, value: &str| {
            let setting = find(key).unwrap();
            let mut config = Config::default();
            (setting.set)(&mut config, value).map(|()| (setting.show)(&config).unwrap())
        };
        for (key, value, meant) in [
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
            assert_eq!(read(key, value).as_deref(), Some(meant), "{key}={value}");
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
