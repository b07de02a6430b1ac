//! Settings for throttling and overload protection, and related timeouts and keep-alives.
//!
//! As in Apache ZooKeeper, the connection and request throttles are off by default.

use super::SettingSource::{LenientProperty, StrictProperty, ZooCfgOnly};
use super::{Setting, int, java_int, java_long};

const EXPECTED_POSITIVE_COUNT: &str = "a whole number, 1 or more";
const EXPECTED_OPTIONAL_LIMIT: &str = "a whole number; 0 or less for no limit";
const EXPECTED_DELAY: &str = "a whole number of milliseconds; 0 or less for none";
const EXPECTED_FRACTION: &str = "a number between 0 and 1";
/// 1.0 in millionths, the unit in which fractions are stored.
const MILLIONTHS: f64 = 1_000_000.0;
/// Apache's default `snapshotSizeFactor`, 0.33, in millionths.
const DEFAULT_DIFF_SIZE_FACTOR: u32 = 330_000;

/// Settings for throttling and overload protection, and related timeouts and keep-alives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ThrottleConfig {
    // New connections.
    /// Capacity of the token bucket for new connections (`connection_throttle_tokens`). 0 disables
    /// the throttle.
    pub connection_tokens: u32,
    /// Interval between refills of the bucket, in ms (`connection_throttle_fill_time`).
    pub connection_fill_time_ms: u64,
    /// Tokens added per refill (`connection_throttle_fill_count`).
    pub connection_fill_count: u32,
    /// Interval between adjustments of the drop probability, in ms
    /// (`connection_throttle_freeze_time`). `None` disables random drops.
    pub connection_freeze_time_ms: Option<u64>,
    /// Increase of the drop probability while the bucket is empty, in millionths
    /// (`connection_throttle_drop_increase`).
    pub connection_drop_increase: u32,
    /// Decrease of the drop probability, in millionths (`connection_throttle_drop_decrease`).
    pub connection_drop_decrease: u32,
    /// The drop probability decreases only while at most this fraction of the bucket is used, in
    /// millionths (`connection_throttle_decrease_ratio`).
    pub connection_decrease_ratio: u32,
    /// Makes a connection cost the weight of its session type instead of 1 token
    /// (`connection_throttle_weight_enabled`).
    pub connection_weights: bool,
    /// Tokens for a new global session (`connection_throttle_global_session_weight`).
    pub global_session_weight: i32,
    /// Tokens for resuming a session (`connection_throttle_renew_session_weight`).
    pub renew_session_weight: i32,
    /// Tokens for a local session, and the minimum for any session
    /// (`connection_throttle_local_session_weight`).
    pub local_session_weight: i32,

    // Requests.
    /// Number of requests in flight at which further ones must wait
    /// (`request_throttle_max_requests`). 0 means no limit.
    pub requests_max: u32,
    /// Drops a stale request and closes its connection (`request_throttle_drop_stale`).
    pub drops_stale: bool,
    /// A request is stale if it has waited longer than the session timeout
    /// (`request_stale_latency_check`).
    pub stale_by_latency: bool,
    /// A request is stale if its connection has closed (`request_stale_connection_check`).
    pub stale_by_connection: bool,
    /// A request that waits longer than this many ms fails with `THROTTLEDOP`
    /// (`throttled_op_wait_time`). 0 disables this.
    pub throttled_op_wait_ms: u64,
    /// Size in bytes at which a request counts as large (`largeRequestThreshold`). `None` disables
    /// the limit on large requests.
    pub large_request_threshold: Option<usize>,
    /// Maximum total bytes of large requests in flight (`largeRequestMaxBytes`).
    pub large_request_max_bytes: usize,

    // Learner synchronization and the transaction log.
    /// Maximum concurrent SNAP synchronizations of observers (`leader.maxConcurrentSnapSyncs`).
    pub snap_syncs_max: usize,
    /// Maximum concurrent DIFF synchronizations of observers (`leader.maxConcurrentDiffSyncs`).
    pub diff_syncs_max: usize,
    /// Maximum size of a DIFF that is read from the transaction log, in millionths of the data
    /// tree's size (`snapshotSizeFactor`). `None` always sends a snapshot instead.
    pub diff_size_factor: Option<u32>,
    /// Size in bytes at which a new transaction log file is started (`txnLogSizeLimitInKb`).
    pub txn_log_size_limit_bytes: Option<u64>,

    // Timeouts, keep-alives and reconnects.
    /// Ticks for which a learner tries to connect to its leader (`connectToLearnerMasterLimit`). 0
    /// means `initLimit`.
    pub connect_limit: u32,
    /// An election connection closes if sent data stays unacknowledged for this many ms
    /// (`quorumCnxnTimeoutMs`). `None` means `syncLimit`.
    pub election_silence_ms: Option<u64>,
    /// Enables TCP keep-alive on election connections (`tcpKeepAlive`).
    pub election_keep_alive: bool,
    /// Enables TCP keep-alive on client connections (`clientTcpKeepAlive`).
    pub client_keep_alive: bool,
    /// Maximum random delay in ms before an observer connects to a leader, to avoid a thundering
    /// herd (`observer.reconnectDelayMs`).
    pub observer_reconnect_delay_ms: u64,
    /// Maximum further delay in ms that is added to an observer's reconnect delay
    /// (`observer.election.DelayMs`).
    pub observer_election_delay_ms: u64,

    // Monitors of the process.
    /// Logs pauses of the entire process (`jvm.pause.monitor`).
    pub pause_monitor: bool,
    /// Minimum pause that is logged, in ms (`jvm.pause.info-threshold.ms`).
    pub pause_info_ms: u64,
    /// Minimum pause that is logged as a warning, in ms (`jvm.pause.warn-threshold.ms`).
    pub pause_warn_ms: u64,
    /// Interval between checks for pauses, in ms (`jvm.pause.sleep.time.ms`).
    pub pause_sleep_ms: u64,
    /// Memory use above which the data tree may not grow (`memorySoftLimitBytes`). 0 is no limit;
    /// `None` derives the limit from the available memory.
    pub memory_soft_limit_bytes: Option<u64>,
}

impl Default for ThrottleConfig {
    fn default() -> Self {
        Self {
            connection_tokens: 0,
            connection_fill_time_ms: 1,
            connection_fill_count: 1,
            connection_freeze_time_ms: None,
            connection_drop_increase: 20_000,
            connection_drop_decrease: 2_000,
            connection_decrease_ratio: 0,
            connection_weights: false,
            global_session_weight: 3,
            renew_session_weight: 2,
            local_session_weight: 1,
            requests_max: 0,
            drops_stale: true,
            stale_by_latency: false,
            stale_by_connection: true,
            throttled_op_wait_ms: 0,
            large_request_threshold: None,
            large_request_max_bytes: 100 << 20,
            snap_syncs_max: 10,
            diff_syncs_max: 100,
            diff_size_factor: Some(DEFAULT_DIFF_SIZE_FACTOR),
            txn_log_size_limit_bytes: None,
            connect_limit: 0,
            election_silence_ms: None,
            election_keep_alive: true,
            client_keep_alive: false,
            observer_reconnect_delay_ms: 0,
            observer_election_delay_ms: 0,
            pause_monitor: false,
            pause_info_ms: 1000,
            pause_warn_ms: 10_000,
            pause_sleep_ms: 500,
            memory_soft_limit_bytes: None,
        }
    }
}

/// Defines a setting for a fraction between 0 and 1, stored in millionths.
macro_rules! fraction {
    ($key:literal, $field:ident) => {
        Setting {
            key: $key,
            source: StrictProperty,
            expected_value_text: EXPECTED_FRACTION,
            parse_and_store: |config, value| {
                config.load.$field = parse_fraction(value)?;
                Some(())
            },
            format_value: |config| Some(format_fraction(config.load.$field)),
        }
    };
}

/// Defines an optional limit, which a negative number (or, for some keys, 0) disables.
macro_rules! optional {
    ($key:literal, $source:expr, $field:ident, $expected:expr, $parse:expr, $none:literal) => {
        Setting {
            key: $key,
            source: $source,
            expected_value_text: $expected,
            parse_and_store: |config, value| {
                config.load.$field = $parse(value)?;
                Some(())
            },
            format_value: |config| {
                Some(
                    config
                        .load
                        .$field
                        .map_or_else(|| $none.to_owned(), |n| n.to_string()),
                )
            },
        }
    };
}

/// The throttling settings.
pub(super) const TABLE: &[Setting] = &[
    setting!(
        "connection_throttle_tokens",
        LenientProperty,
        load.connection_tokens,
        EXPECTED_OPTIONAL_LIMIT,
        count
    ),
    setting!(
        "connection_throttle_fill_time",
        LenientProperty,
        load.connection_fill_time_ms,
        super::EXPECTED_POSITIVE_MS,
        super::positive_ms
    ),
    setting!(
        "connection_throttle_fill_count",
        LenientProperty,
        load.connection_fill_count,
        super::EXPECTED_COUNT,
        count
    ),
    optional!(
        "connection_throttle_freeze_time",
        LenientProperty,
        connection_freeze_time_ms,
        "a whole number of milliseconds, or -1 to disable random drops",
        parse_none_if_negative,
        "-1"
    ),
    fraction!(
        "connection_throttle_drop_increase",
        connection_drop_increase
    ),
    fraction!(
        "connection_throttle_drop_decrease",
        connection_drop_decrease
    ),
    fraction!(
        "connection_throttle_decrease_ratio",
        connection_decrease_ratio
    ),
    setting!(
        "connection_throttle_weight_enabled",
        LenientProperty,
        load.connection_weights,
        super::EXPECTED_BOOLEAN,
        super::java_bool
    ),
    setting!(
        "connection_throttle_global_session_weight",
        LenientProperty,
        load.global_session_weight,
        EXPECTED_POSITIVE_COUNT,
        java_int
    ),
    setting!(
        "connection_throttle_renew_session_weight",
        LenientProperty,
        load.renew_session_weight,
        EXPECTED_POSITIVE_COUNT,
        java_int
    ),
    setting!(
        "connection_throttle_local_session_weight",
        LenientProperty,
        load.local_session_weight,
        EXPECTED_POSITIVE_COUNT,
        java_int
    ),
    setting!(
        "request_throttle_max_requests",
        LenientProperty,
        load.requests_max,
        EXPECTED_OPTIONAL_LIMIT,
        count
    ),
    setting!(
        "request_throttle_drop_stale",
        LenientProperty,
        load.drops_stale,
        super::EXPECTED_BOOLEAN,
        super::java_bool
    ),
    setting!(
        "request_stale_latency_check",
        LenientProperty,
        load.stale_by_latency,
        super::EXPECTED_BOOLEAN,
        super::java_bool
    ),
    setting!(
        "request_stale_connection_check",
        LenientProperty,
        load.stale_by_connection,
        super::EXPECTED_BOOLEAN,
        super::java_bool
    ),
    setting!(
        "throttled_op_wait_time",
        LenientProperty,
        load.throttled_op_wait_ms,
        "a whole number of milliseconds; 0 or less for never",
        |v| java_int(v).map(super::clamp_to_unsigned)
    ),
    optional!(
        "largeRequestThreshold",
        LenientProperty,
        large_request_threshold,
        "a whole number of bytes, or -1 for none",
        |v| java_int(v).map(|bytes| usize::try_from(bytes).ok().filter(|bytes| *bytes > 0)),
        "-1"
    ),
    setting!(
        "largeRequestMaxBytes",
        LenientProperty,
        load.large_request_max_bytes,
        "a whole number of bytes, 1 or more",
        |v| usize::try_from(java_int(v)?)
            .ok()
            .filter(|bytes| *bytes > 0)
    ),
    setting!(
        "leader.maxConcurrentSnapSyncs",
        LenientProperty,
        load.snap_syncs_max,
        EXPECTED_POSITIVE_COUNT,
        positive_count
    ),
    setting!(
        "leader.maxConcurrentDiffSyncs",
        LenientProperty,
        load.diff_syncs_max,
        EXPECTED_POSITIVE_COUNT,
        positive_count
    ),
    Setting {
        key: "snapshotSizeFactor",
        source: LenientProperty,
        expected_value_text: "a number up to 1, or a negative number to never send a DIFF from the transaction log",
        parse_and_store: |config, value| {
            let factor: f64 = value.parse().ok()?;
            config.load.diff_size_factor = if factor < 0.0 {
                None
            } else {
                // Like Apache, use the default if the factor would allow a DIFF larger than a SNAP.
                Some(parse_fraction(value).unwrap_or(DEFAULT_DIFF_SIZE_FACTOR))
            };
            Some(())
        },
        format_value: |config| {
            let factor = config.load.diff_size_factor;
            Some(factor.map_or_else(|| "-1".to_owned(), format_fraction))
        },
    },
    Setting {
        key: "txnLogSizeLimitInKb",
        source: LenientProperty,
        expected_value_text: "a whole number of KiB; 0 or less for no limit",
        parse_and_store: |config, value| {
            let kib = u64::try_from(java_long(value)?).ok();
            let kib = kib.filter(|kib| *kib > 0);
            config.load.txn_log_size_limit_bytes = kib.map(|kib| kib.saturating_mul(1024));
            Some(())
        },
        format_value: |config| {
            let bytes = config.load.txn_log_size_limit_bytes;
            Some(bytes.map_or_else(|| "-1".to_owned(), |bytes| (bytes / 1024).to_string()))
        },
    },
    setting!(
        "connectToLearnerMasterLimit",
        ZooCfgOnly,
        load.connect_limit,
        "a whole number of ticks; 0 or less for initLimit",
        |v| int(v).map(|ticks| super::clamp_to_unsigned::<u32>(ticks).min(1_000_000))
    ),
    optional!(
        "quorumCnxnTimeoutMs",
        LenientProperty,
        election_silence_ms,
        "a whole number of milliseconds; 0 or less for syncLimit",
        |v| java_int(v).map(|ms| u64::try_from(ms).ok().filter(|ms| *ms > 0)),
        "-1"
    ),
    setting!(
        "tcpKeepAlive",
        LenientProperty,
        load.election_keep_alive,
        super::EXPECTED_BOOLEAN,
        super::java_bool
    ),
    setting!(
        "clientTcpKeepAlive",
        LenientProperty,
        load.client_keep_alive,
        super::EXPECTED_BOOLEAN,
        super::java_bool
    ),
    setting!(
        "observer.reconnectDelayMs",
        LenientProperty,
        load.observer_reconnect_delay_ms,
        EXPECTED_DELAY,
        parse_observer_delay_ms
    ),
    setting!(
        "observer.election.DelayMs",
        LenientProperty,
        load.observer_election_delay_ms,
        EXPECTED_DELAY,
        parse_observer_delay_ms
    ),
    setting!(
        "jvm.pause.monitor",
        ZooCfgOnly,
        load.pause_monitor,
        super::EXPECTED_BOOLEAN,
        super::boolean
    ),
    setting!(
        "jvm.pause.info-threshold.ms",
        ZooCfgOnly,
        load.pause_info_ms,
        super::EXPECTED_MS,
        milliseconds
    ),
    setting!(
        "jvm.pause.warn-threshold.ms",
        ZooCfgOnly,
        load.pause_warn_ms,
        super::EXPECTED_MS,
        milliseconds
    ),
    setting!(
        "jvm.pause.sleep.time.ms",
        ZooCfgOnly,
        load.pause_sleep_ms,
        super::EXPECTED_POSITIVE_MS,
        |v| milliseconds(v).filter(|ms| *ms > 0)
    ),
    Setting {
        key: "memorySoftLimitBytes",
        source: StrictProperty,
        expected_value_text: "a whole number of bytes, 16777216 or more, or 0 for no limit",
        parse_and_store: |config, value| {
            let bytes = value.parse().ok();
            let bytes = bytes.filter(|bytes| *bytes == 0 || *bytes >= 16 << 20)?;
            config.load.memory_soft_limit_bytes = Some(bytes);
            Some(())
        },
        format_value: |config| config.load.memory_soft_limit_bytes.map(|n| n.to_string()),
    },
];

fn count(value: &str) -> Option<u32> {
    java_int(value).map(super::clamp_to_unsigned)
}

fn milliseconds(value: &str) -> Option<u64> {
    value.parse::<u64>().ok()
}

/// Parses an observer delay in ms, clamped to 60 s.
fn parse_observer_delay_ms(value: &str) -> Option<u64> {
    java_long(value).map(|ms| ms.clamp(0, 60_000).cast_unsigned())
}

fn positive_count(value: &str) -> Option<usize> {
    usize::try_from(java_int(value)?)
        .ok()
        .filter(|count| *count > 0)
}

/// Parses a duration in ms. A negative value disables the setting.
#[expect(
    clippy::option_option,
    reason = "distinguishes an invalid value from a disabled setting"
)]
fn parse_none_if_negative(value: &str) -> Option<Option<u64>> {
    java_int(value).map(|ms| u64::try_from(ms).ok())
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the value is between 0 and 1,000,000"
)]
fn parse_fraction(value: &str) -> Option<u32> {
    let fraction: f64 = value.parse().ok()?;
    (0.0..=1.0)
        .contains(&fraction)
        .then(|| (fraction * MILLIONTHS).round() as u32)
}

fn format_fraction(millionths: u32) -> String {
    (f64::from(millionths) / MILLIONTHS).to_string()
}

#[cfg(test)]
mod tests {
    use crate::Config;

    fn read(key: &str, value: &str) -> Option<String> {
        let setting = super::super::find(key).unwrap();
        let mut config = Config::default();
        (setting.parse_and_store)(&mut config, value)
            .map(|()| (setting.format_value)(&config).unwrap())
    }

    #[test]
    fn special_values_disable_limits() {
        for (key, value, shown) in [
            ("connection_throttle_drop_increase", "0.02", "0.02"),
            ("connection_throttle_freeze_time", "-1", "-1"),
            ("connection_throttle_freeze_time", "0", "0"),
            ("largeRequestThreshold", "0", "-1"),
            ("largeRequestThreshold", "1024", "1024"),
            ("snapshotSizeFactor", "-1", "-1"),
            ("snapshotSizeFactor", "0.5", "0.5"),
            ("snapshotSizeFactor", "3", "0.33"),
            ("txnLogSizeLimitInKb", "-1", "-1"),
            ("txnLogSizeLimitInKb", "64", "64"),
            ("memorySoftLimitBytes", "0", "0"),
        ] {
            assert_eq!(read(key, value).as_deref(), Some(shown), "{key}={value}");
        }
    }

    #[test]
    fn rejects_out_of_range_values() {
        for (key, value) in [
            ("connection_throttle_drop_increase", "2"),
            ("connection_throttle_drop_increase", "a lot"),
            ("connection_throttle_fill_time", "0"),
            ("largeRequestMaxBytes", "-5"),
            ("leader.maxConcurrentSnapSyncs", "0"),
            ("memorySoftLimitBytes", "4096"),
        ] {
            assert_eq!(read(key, value), None, "{key}={value}");
        }
    }
}
