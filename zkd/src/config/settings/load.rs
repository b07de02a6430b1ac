//! Settings about overload: who is slowed down, sent away or refused, and from when on.
//!
//! All are off unless the file says otherwise, as in Apache ZooKeeper.

use super::Source::{File, Property, Strict};
use super::{Setting, int, java_int, java_long};

const COUNT_FROM_ONE: &str = "a whole number, 1 or more";
const NONE_FOR_ZERO: &str = "a whole number; 0 or less for no limit";
const DELAY: &str = "a whole number of milliseconds; 0 or less for none";
const PART: &str = "a number between 0 and 1";
/// Millionths of one.
const ONE: f64 = 1_000_000.0;
/// As Apache's, of the snapshot's size.
const DIFF_MAX: u32 = 330_000;

/// What guards the server against too much at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadConfig {
    /// Tokens of the bucket that each new connection takes from (`connection_throttle_tokens`); 0 is no throttle.
    pub connection_tokens: u32,
    /// Every so many ms tokens come back (`connection_throttle_fill_time`).
    pub connection_fill_time_ms: u64,
    /// As many of them (`connection_throttle_fill_count`).
    pub connection_fill_count: u32,
    /// The chance to be sent away changes every so many ms (`connection_throttle_freeze_time`); `None` leaves it at none.
    pub connection_freeze_time_ms: Option<u64>,
    /// By how much it grows while the bucket is empty, in millionths (`connection_throttle_drop_increase`).
    pub connection_drop_increase: u32,
    /// By how much it falls (`connection_throttle_drop_decrease`).
    pub connection_drop_decrease: u32,
    /// Up to which part of the bucket may be taken for it to fall (`connection_throttle_decrease_ratio`).
    pub connection_decrease_ratio: u32,
    /// A connection takes as many tokens as its kind weighs (`connection_throttle_weight_enabled`).
    pub connection_weights: bool,
    /// What a new session weighs (`connection_throttle_global_session_weight`).
    pub global_session_weight: i32,
    /// What a session that comes back weighs (`connection_throttle_renew_session_weight`).
    pub renew_session_weight: i32,
    /// What a local session weighs, and the least that any does (`connection_throttle_local_session_weight`).
    pub local_session_weight: i32,
    /// Requests under way from which on all others wait (`request_throttle_max_requests`); 0 is no limit.
    pub requests_max: u32,
    /// One that waited for too long is dropped with its connection (`request_throttle_drop_stale`).
    pub drops_stale: bool,
    /// Too long is the session's timeout (`request_stale_latency_check`).
    pub stale_by_latency: bool,
    /// So is waiting for longer than its client stays (`request_stale_connection_check`).
    pub stale_by_connection: bool,
    /// Beyond so many ms of waiting a request is answered with `THROTTLEDOP` (`throttled_op_wait_time`); 0 is never.
    pub throttled_op_wait_ms: u64,
    /// Bytes from which on a request is large (`largeRequestThreshold`); `None` takes none for large.
    pub large_request_threshold: Option<usize>,
    /// Bytes that all large requests may have together (`largeRequestMaxBytes`).
    pub large_request_max_bytes: usize,
    /// Observers that copy the leader's tree at a time (`leader.maxConcurrentSnapSyncs`).
    pub snap_syncs_max: usize,
    /// Observers that are sent the txns they lack at a time (`leader.maxConcurrentDiffSyncs`).
    pub diff_syncs_max: usize,
    /// Txns out of the log bring a learner up to date as long as they are no more than this part of the tree, in millionths
    /// (`snapshotSizeFactor`); `None` always sends the tree.
    pub diff_size_factor: Option<u32>,
    /// A txn log is followed by a new one from so many bytes on (`txnLogSizeLimitInKb`).
    pub txn_log_size_limit_bytes: Option<u64>,
    /// Ticks that a learner tries to reach its leader (`connectToLearnerMasterLimit`); 0 for `initLimit`.
    pub connect_limit: u32,
    /// What was sent to another server's election port and is not acknowledged for so many ms ends the connection
    /// (`quorumCnxnTimeoutMs`); `None` for `syncLimit`.
    pub election_silence_ms: Option<u64>,
    /// The system asks whether the other end of an idle election connection lives (`tcpKeepAlive`).
    pub election_keep_alive: bool,
    /// The same of clients (`clientTcpKeepAlive`).
    pub client_keep_alive: bool,
    /// An observer waits for a moment up to so many ms before it connects to a leader, so that not all come together
    /// (`observer.reconnectDelayMs`).
    pub observer_reconnect_delay_ms: u64,
    /// And up to so many ms more (`observer.election.DelayMs`).
    pub observer_election_delay_ms: u64,
    /// The log tells of pauses of the whole process (`jvm.pause.monitor`).
    pub pause_monitor: bool,
    /// From so many ms on (`jvm.pause.info-threshold.ms`).
    pub pause_info_ms: u64,
    /// As a warning from so many ms on (`jvm.pause.warn-threshold.ms`).
    pub pause_warn_ms: u64,
    /// It is looked for every so many ms (`jvm.pause.sleep.time.ms`).
    pub pause_sleep_ms: u64,
    /// Memory use above which the data tree may not grow (`memorySoftLimitBytes`). 0 is no limit;
    /// `None` derives the limit from the available memory.
    pub memory_soft_limit_bytes: Option<u64>,
}

impl Default for LoadConfig {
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
            diff_size_factor: Some(DIFF_MAX),
            txn_log_size_limit_bytes: None,
            connect_limit: 0,
            election_silence_ms: None,
            election_keep_alive: false,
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

/// A part of one, in millionths.
macro_rules! part {
    ($key:literal, $field:ident) => {
        Setting {
            key: $key,
            source: Strict,
            expected: PART,
            set: |config, value| {
                config.load.$field = part(value)?;
                Some(())
            },
            show: |config| Some(shown_part(config.load.$field)),
        }
    };
}

/// A limit that a negative number, or 0, takes away.
macro_rules! optional {
    ($key:literal, $source:expr, $field:ident, $expected:expr, $read:expr, $none:literal) => {
        Setting {
            key: $key,
            source: $source,
            expected: $expected,
            set: |config, value| {
                config.load.$field = $read(value)?;
                Some(())
            },
            show: |config| {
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

/// The table.
pub(super) const TABLE: &[Setting] = &[
    plain!(
        "connection_throttle_tokens",
        Property,
        load.connection_tokens,
        NONE_FOR_ZERO,
        count
    ),
    plain!(
        "connection_throttle_fill_time",
        Property,
        load.connection_fill_time_ms,
        super::MILLISECONDS_FROM_ONE,
        super::positive_ms
    ),
    plain!(
        "connection_throttle_fill_count",
        Property,
        load.connection_fill_count,
        super::COUNT,
        count
    ),
    optional!(
        "connection_throttle_freeze_time",
        Property,
        connection_freeze_time_ms,
        "a whole number of milliseconds, or -1 for no chance",
        unless_negative,
        "-1"
    ),
    part!(
        "connection_throttle_drop_increase",
        connection_drop_increase
    ),
    part!(
        "connection_throttle_drop_decrease",
        connection_drop_decrease
    ),
    part!(
        "connection_throttle_decrease_ratio",
        connection_decrease_ratio
    ),
    plain!(
        "connection_throttle_weight_enabled",
        Property,
        load.connection_weights,
        super::BOOLEAN,
        super::truth
    ),
    plain!(
        "connection_throttle_global_session_weight",
        Property,
        load.global_session_weight,
        COUNT_FROM_ONE,
        java_int
    ),
    plain!(
        "connection_throttle_renew_session_weight",
        Property,
        load.renew_session_weight,
        COUNT_FROM_ONE,
        java_int
    ),
    plain!(
        "connection_throttle_local_session_weight",
        Property,
        load.local_session_weight,
        COUNT_FROM_ONE,
        java_int
    ),
    plain!(
        "request_throttle_max_requests",
        Property,
        load.requests_max,
        NONE_FOR_ZERO,
        count
    ),
    plain!(
        "request_throttle_drop_stale",
        Property,
        load.drops_stale,
        super::BOOLEAN,
        super::truth
    ),
    plain!(
        "request_stale_latency_check",
        Property,
        load.stale_by_latency,
        super::BOOLEAN,
        super::truth
    ),
    plain!(
        "request_stale_connection_check",
        Property,
        load.stale_by_connection,
        super::BOOLEAN,
        super::truth
    ),
    plain!(
        "throttled_op_wait_time",
        Property,
        load.throttled_op_wait_ms,
        "a whole number of milliseconds; 0 or less for never",
        |v| java_int(v).map(super::from_zero)
    ),
    optional!(
        "largeRequestThreshold",
        Property,
        large_request_threshold,
        "a whole number of bytes, or -1 for none",
        |v| java_int(v).map(|bytes| usize::try_from(bytes).ok().filter(|bytes| *bytes > 0)),
        "-1"
    ),
    plain!(
        "largeRequestMaxBytes",
        Property,
        load.large_request_max_bytes,
        "a whole number of bytes, 1 or more",
        |v| usize::try_from(java_int(v)?)
            .ok()
            .filter(|bytes| *bytes > 0)
    ),
    plain!(
        "leader.maxConcurrentSnapSyncs",
        Property,
        load.snap_syncs_max,
        COUNT_FROM_ONE,
        learners
    ),
    plain!(
        "leader.maxConcurrentDiffSyncs",
        Property,
        load.diff_syncs_max,
        COUNT_FROM_ONE,
        learners
    ),
    Setting {
        key: "snapshotSizeFactor",
        source: Property,
        expected: "a number up to 1, or a negative one for no txns out of the log",
        set: |config, value| {
            let factor: f64 = value.parse().ok()?;
            config.load.diff_size_factor = if factor < 0.0 {
                None
            } else {
                // Apache takes its own factor for one that would make a DIFF longer than a SNAP.
                Some(part(value).unwrap_or(DIFF_MAX))
            };
            Some(())
        },
        show: |config| {
            let factor = config.load.diff_size_factor;
            Some(factor.map_or_else(|| "-1".to_owned(), shown_part))
        },
    },
    Setting {
        key: "txnLogSizeLimitInKb",
        source: Property,
        expected: "a whole number of KiB; 0 or less for no limit",
        set: |config, value| {
            let kib = u64::try_from(java_long(value)?).ok();
            let kib = kib.filter(|kib| *kib > 0);
            config.load.txn_log_size_limit_bytes = kib.map(|kib| kib.saturating_mul(1024));
            Some(())
        },
        show: |config| {
            let bytes = config.load.txn_log_size_limit_bytes;
            Some(bytes.map_or_else(|| "-1".to_owned(), |bytes| (bytes / 1024).to_string()))
        },
    },
    plain!(
        "connectToLearnerMasterLimit",
        File,
        load.connect_limit,
        "a whole number of ticks; 0 or less for initLimit",
        |v| int(v).map(|ticks| super::from_zero::<u32>(ticks).min(1_000_000))
    ),
    optional!(
        "quorumCnxnTimeoutMs",
        Property,
        election_silence_ms,
        "a whole number of milliseconds; 0 or less for syncLimit",
        |v| java_int(v).map(|ms| u64::try_from(ms).ok().filter(|ms| *ms > 0)),
        "-1"
    ),
    plain!(
        "tcpKeepAlive",
        Property,
        load.election_keep_alive,
        super::BOOLEAN,
        super::truth
    ),
    plain!(
        "clientTcpKeepAlive",
        Property,
        load.client_keep_alive,
        super::BOOLEAN,
        super::truth
    ),
    plain!(
        "observer.reconnectDelayMs",
        Property,
        load.observer_reconnect_delay_ms,
        DELAY,
        delay
    ),
    plain!(
        "observer.election.DelayMs",
        Property,
        load.observer_election_delay_ms,
        DELAY,
        delay
    ),
    plain!(
        "jvm.pause.monitor",
        File,
        load.pause_monitor,
        super::BOOLEAN,
        super::boolean
    ),
    plain!(
        "jvm.pause.info-threshold.ms",
        File,
        load.pause_info_ms,
        super::MILLISECONDS,
        milliseconds
    ),
    plain!(
        "jvm.pause.warn-threshold.ms",
        File,
        load.pause_warn_ms,
        super::MILLISECONDS,
        milliseconds
    ),
    plain!(
        "jvm.pause.sleep.time.ms",
        File,
        load.pause_sleep_ms,
        super::MILLISECONDS_FROM_ONE,
        |v| milliseconds(v).filter(|ms| *ms > 0)
    ),
    Setting {
        key: "memorySoftLimitBytes",
        source: Strict,
        expected: "a whole number of bytes, 16777216 or more, or 0 for no limit",
        set: |config, value| {
            let bytes = value.parse().ok();
            let bytes = bytes.filter(|bytes| *bytes == 0 || *bytes >= 16 << 20)?;
            config.load.memory_soft_limit_bytes = Some(bytes);
            Some(())
        },
        show: |config| config.load.memory_soft_limit_bytes.map(|n| n.to_string()),
    },
];

fn count(value: &str) -> Option<u32> {
    java_int(value).map(super::from_zero)
}

fn milliseconds(value: &str) -> Option<u64> {
    value.parse::<u64>().ok()
}

/// Nobody waits for longer than a minute only so that others go first.
fn delay(value: &str) -> Option<u64> {
    java_long(value).map(|ms| ms.clamp(0, 60_000).cast_unsigned())
}

fn learners(value: &str) -> Option<usize> {
    usize::try_from(java_int(value)?)
        .ok()
        .filter(|count| *count > 0)
}

/// A time in ms; a negative one stands for none.
#[expect(
    clippy::option_option,
    reason = "what cannot be read is not what says no"
)]
fn unless_negative(value: &str) -> Option<Option<u64>> {
    java_int(value).map(|ms| u64::try_from(ms).ok())
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "it lies between 0 and a million"
)]
fn part(value: &str) -> Option<u32> {
    let part: f64 = value.parse().ok()?;
    (0.0..=1.0)
        .contains(&part)
        .then(|| (part * ONE).round() as u32)
}

fn shown_part(millionths: u32) -> String {
    (f64::from(millionths) / ONE).to_string()
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    fn read(key: &str, value: &str) -> Option<String> {
        let setting = super::super::find(key).unwrap();
        let mut config = Config::default();
        (setting.set)(&mut config, value).map(|()| (setting.show)(&config).unwrap())
    }

    #[test]
    fn numbers_that_take_a_limit_away() {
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
    fn numbers_that_mean_nothing() {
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
