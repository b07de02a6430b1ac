//! The table of the limits in `expect`. The parser, the schema, saved scenarios, the verdict and the
//! reports all read it.
//!
//! A new limit needs a row here, and its figure in [`Measurements`].

use std::collections::BTreeMap;
use std::ops::Range;

use zklab_account::Account;
use zklab_base::event::WORKLOAD_CLIENT;

use super::expect::{APP_SESSIONS_LOST, NO_OWNER_MAX, Period, SESSIONS_LOST, TAKEOVER_MAX, Timing};

/// The figures of a run that the limits refer to. Times are in microseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurements {
    /// The longest write pause, or `None` if no client wrote.
    pub(crate) longest_write_pause_us: Option<u64>,
    pub(crate) p99: u64,
    pub(crate) sessions_lost: u64,
    /// The longest wait of any client, or 0 if none was notable.
    pub(crate) longest_wait_us: u64,
    /// Why a client may have waited longer.
    pub(crate) why_wait_is_undecided: Option<MissingFigure>,
    /// Number of sessions that the applications and the user's commands have lost.
    pub(crate) app_sessions_lost: u64,
    /// Why they may have lost more.
    pub(crate) why_losses_are_undecided: Option<MissingFigure>,
    pub(crate) epoch_bumps: u64,
    /// Time to converge, or `None` if the nodes never converged.
    pub(crate) time_to_converge_us: Option<u64>,
    /// Longest time to regain a quorum, or `None` if it was never regained.
    pub(crate) quorum_regain_time_us: Option<u64>,
    pub(crate) ops_ok: u64,
    pub(crate) longest_takeovers_us: TimesByPath,
    pub(crate) longest_owner_gaps_us: TimesByPath,
}

/// For each path that a run followed, a time or the reason why that time never ended.
pub(crate) type TimesByPath = BTreeMap<String, Result<u64, String>>;

/// Why a run has no figure for a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MissingFigure {
    NoWrites,
    /// The limit was added after the run.
    NotRecorded,
    /// The lab could not measure some clients.
    HiddenClients,
    /// The lab has not seen the end of a client's wait.
    OpenWait,
}

/// The form of a limit, and the figure that it applies to.
pub(super) enum LimitKind {
    /// A maximum time. The figure is `None` if that time never ended.
    Time {
        during: Period,
        measure: fn(&Measurements) -> Result<Option<u64>, MissingFigure>,
    },
    /// A maximum time for each path of a znode.
    TimeByPath {
        measure: fn(&Measurements) -> &TimesByPath,
    },
    /// A maximum or a minimum count. `timing` gets that bound and the figure.
    Count {
        is_minimum: bool,
        measure: fn(&Measurements) -> u64,
        timing: fn(u64, u64) -> Timing,
    },
    /// A range of counts. `timing` gets its maximum and the figure.
    CountRange {
        measure: fn(&Measurements) -> u64,
        timing: fn(u64, u64) -> Timing,
    },
}

/// The effect of the lab's writers on a figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriterEffect {
    None,
    /// The figure comes from the writers' waits.
    Measures,
    /// The writers' requests can raise the figure.
    Distorts,
}

/// One key of `expect`.
pub(crate) struct Limit {
    pub(crate) key: &'static str,
    /// Name of the figure in reports. A path follows it, if the limit has paths.
    pub(super) title: &'static str,
    pub(super) kind: LimitKind,
    pub(crate) writers: WriterEffect,
    /// Whether the time depends on the servers' timeouts.
    pub(super) scales_with_tick: bool,
    /// Whether a quorum that waits for its hosts makes a run miss the limit.
    pub(crate) is_missed_in_outage: bool,
    /// For a figure that the clients' bytes show: returns why it may be too low. A case with such a
    /// limit waits for its clients after the final heal.
    pub(crate) why_undecided: Option<fn(&Measurements) -> Option<MissingFigure>>,
    /// Finds the part of a run that explains a miss, if the account has one.
    pub(crate) find_period: Option<FindPeriod>,
}

/// Function that returns a part of a run, in microseconds since the lab was started.
pub(crate) type FindPeriod = fn(&Account) -> Option<Range<u64>>;

/// The limits, in the order in which a verdict names their misses.
pub(crate) static LIMITS: &[Limit] = &[
    Limit {
        key: "no_writes_max",
        title: "longest write pause",
        kind: LimitKind::Time {
            during: Period::WritePause,
            measure: |run| {
                let pause_us = run.longest_write_pause_us;
                pause_us.map(Some).ok_or(MissingFigure::NoWrites)
            },
        },
        writers: WriterEffect::Measures,
        scales_with_tick: true,
        is_missed_in_outage: true,
        why_undecided: None,
        find_period: Some(|account| account.longest_write_pause_us.clone()),
    },
    Limit {
        key: "wait_max",
        title: "longest client wait",
        kind: LimitKind::Time {
            during: Period::Workload,
            measure: |run| Ok(Some(run.longest_wait_us)),
        },
        writers: WriterEffect::None,
        scales_with_tick: true,
        is_missed_in_outage: true,
        why_undecided: Some(|run| run.why_wait_is_undecided),
        find_period: Some(|account| account.longest_wait().map(|wait| wait.from_us..wait.to_us)),
    },
    Limit {
        key: "p99_max",
        title: "p99 latency",
        kind: LimitKind::Time {
            during: Period::Workload,
            measure: |run| Ok(Some(run.p99)),
        },
        writers: WriterEffect::Distorts,
        scales_with_tick: false,
        is_missed_in_outage: true,
        why_undecided: None,
        find_period: None,
    },
    Limit {
        key: "converge_within",
        title: "time until all servers converged",
        kind: LimitKind::Time {
            during: Period::Convergence,
            measure: |run| Ok(run.time_to_converge_us),
        },
        writers: WriterEffect::None,
        scales_with_tick: true,
        is_missed_in_outage: false,
        why_undecided: None,
        find_period: Some(Account::convergence_period),
    },
    Limit {
        key: "quorum_regained_within",
        title: "time until quorum was regained",
        kind: LimitKind::Time {
            during: Period::Workload,
            measure: |run| Ok(run.quorum_regain_time_us),
        },
        writers: WriterEffect::Measures,
        scales_with_tick: true,
        is_missed_in_outage: false,
        why_undecided: None,
        find_period: Some(|account| {
            let end_us = account.end_us;
            let outage = account
                .outages()
                .max_by_key(|outage| outage.regain_us(end_us));
            let outage = outage.map(|outage| outage.during(end_us));
            account.unexplained_pause_us.clone().or(outage)
        }),
    },
    Limit {
        key: SESSIONS_LOST,
        title: "sessions lost",
        kind: LimitKind::Count {
            is_minimum: false,
            measure: |run| run.sessions_lost,
            timing: |_, _| Timing::Sessions,
        },
        writers: WriterEffect::None,
        scales_with_tick: false,
        is_missed_in_outage: true,
        why_undecided: None,
        find_period: None,
    },
    Limit {
        key: APP_SESSIONS_LOST,
        title: "sessions lost by applications",
        kind: LimitKind::Count {
            is_minimum: false,
            measure: |run| run.app_sessions_lost,
            timing: |most, got| Timing::AppSessions {
                extra: got.saturating_sub(most),
            },
        },
        writers: WriterEffect::None,
        scales_with_tick: false,
        is_missed_in_outage: true,
        why_undecided: Some(|run| run.why_losses_are_undecided),
        find_period: Some(|account| {
            let mut losses = account.lost_sessions.iter();
            let first = losses.find(|loss| loss.client != WORKLOAD_CLIENT)?;
            Some(first.from_us..first.to_us)
        }),
    },
    Limit {
        key: "epoch_bumps",
        title: "new epochs",
        kind: LimitKind::CountRange {
            measure: |run| run.epoch_bumps,
            timing: |most, got| Timing::Elections {
                extra: got.saturating_sub(most),
            },
        },
        writers: WriterEffect::None,
        scales_with_tick: false,
        is_missed_in_outage: false,
        why_undecided: None,
        find_period: None,
    },
    Limit {
        key: "ops_min",
        title: "successful operations",
        kind: LimitKind::Count {
            is_minimum: true,
            measure: |run| run.ops_ok,
            timing: |least, got| Timing::Operations { least, got },
        },
        writers: WriterEffect::None,
        scales_with_tick: false,
        is_missed_in_outage: false,
        why_undecided: None,
        find_period: None,
    },
    Limit {
        key: TAKEOVER_MAX,
        title: "time from a fault to the takeover of",
        kind: LimitKind::TimeByPath {
            measure: |run| &run.longest_takeovers_us,
        },
        writers: WriterEffect::None,
        scales_with_tick: false,
        is_missed_in_outage: false,
        why_undecided: None,
        find_period: None,
    },
    Limit {
        key: NO_OWNER_MAX,
        title: "longest time without an owner of",
        kind: LimitKind::TimeByPath {
            measure: |run| &run.longest_owner_gaps_us,
        },
        writers: WriterEffect::None,
        scales_with_tick: false,
        is_missed_in_outage: false,
        why_undecided: None,
        find_period: None,
    },
];
