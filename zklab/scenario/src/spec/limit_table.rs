//! The table of the limits in `expect`. The parser, the schema, saved scenarios, the verdict and the
//! reports all read it.
//!
//! A new limit needs a field of [`Expectations`], a row here, and its figure in [`Measurements`].

use std::collections::BTreeMap;

use zklab_ensemble::fault::amount::AmountDistribution;

use super::expect::{Expectations, NO_OWNER_MAX, Period, TAKEOVER_MAX, Timing};

/// The figures of a run that the limits refer to. Times are in microseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurements {
    /// The longest write pause, or `None` if no client wrote.
    pub(crate) longest_write_pause_us: Option<u64>,
    pub(crate) p99: u64,
    pub(crate) sessions_lost: u64,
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
}

/// One field of [`Expectations`].
pub(super) struct Field<T> {
    pub(super) get: fn(&Expectations) -> &T,
    pub(super) get_mut: fn(&mut Expectations) -> &mut T,
}

macro_rules! field {
    ($name:ident) => {
        Field {
            get: |limits| &limits.$name,
            get_mut: |limits| &mut limits.$name,
        }
    };
}

/// The form of a limit, where it is stored, and the figure that it applies to.
pub(super) enum LimitKind {
    /// A maximum time. The figure is `None` if that time never ended.
    Time {
        field: Field<Option<u64>>,
        during: Period,
        measure: fn(&Measurements) -> Result<Option<u64>, MissingFigure>,
    },
    /// A maximum time for each path of a znode.
    TimeByPath {
        field: Field<BTreeMap<String, u64>>,
        measure: fn(&Measurements) -> &TimesByPath,
    },
    /// A maximum or a minimum count. `timing` gets that bound and the figure.
    Count {
        field: Field<Option<u64>>,
        is_minimum: bool,
        measure: fn(&Measurements) -> u64,
        timing: fn(u64, u64) -> Timing,
    },
    /// A range of counts. `timing` gets its maximum and the figure.
    CountRange {
        field: Field<Option<AmountDistribution>>,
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
}

/// The limits, in the order in which a verdict names their misses.
pub(crate) static LIMITS: &[Limit] = &[
    Limit {
        key: "no_writes_max",
        title: "longest write pause",
        kind: LimitKind::Time {
            field: field!(no_writes_max),
            during: Period::WritePause,
            measure: |run| {
                let pause_us = run.longest_write_pause_us;
                pause_us.map(Some).ok_or(MissingFigure::NoWrites)
            },
        },
        writers: WriterEffect::Measures,
        scales_with_tick: true,
        is_missed_in_outage: true,
    },
    Limit {
        key: "p99_max",
        title: "p99 latency",
        kind: LimitKind::Time {
            field: field!(p99_max),
            during: Period::Workload,
            measure: |run| Ok(Some(run.p99)),
        },
        writers: WriterEffect::Distorts,
        scales_with_tick: false,
        is_missed_in_outage: true,
    },
    Limit {
        key: "converge_within",
        title: "time until all servers converged",
        kind: LimitKind::Time {
            field: field!(converge_within),
            during: Period::Convergence,
            measure: |run| Ok(run.time_to_converge_us),
        },
        writers: WriterEffect::None,
        scales_with_tick: true,
        is_missed_in_outage: false,
    },
    Limit {
        key: "quorum_regained_within",
        title: "time until quorum was regained",
        kind: LimitKind::Time {
            field: field!(quorum_regained_within),
            during: Period::Workload,
            measure: |run| Ok(run.quorum_regain_time_us),
        },
        writers: WriterEffect::Measures,
        scales_with_tick: true,
        is_missed_in_outage: false,
    },
    Limit {
        key: "sessions_lost",
        title: "sessions lost",
        kind: LimitKind::Count {
            field: field!(sessions_lost),
            is_minimum: false,
            measure: |run| run.sessions_lost,
            timing: |_, _| Timing::Sessions,
        },
        writers: WriterEffect::None,
        scales_with_tick: false,
        is_missed_in_outage: true,
    },
    Limit {
        key: "epoch_bumps",
        title: "new epochs",
        kind: LimitKind::CountRange {
            field: field!(epoch_bumps),
            measure: |run| run.epoch_bumps,
            timing: |most, got| Timing::Elections {
                extra: got.saturating_sub(most),
            },
        },
        writers: WriterEffect::None,
        scales_with_tick: false,
        is_missed_in_outage: false,
    },
    Limit {
        key: "ops_min",
        title: "successful operations",
        kind: LimitKind::Count {
            field: field!(ops_min),
            is_minimum: true,
            measure: |run| run.ops_ok,
            timing: |least, got| Timing::Operations { least, got },
        },
        writers: WriterEffect::None,
        scales_with_tick: false,
        is_missed_in_outage: false,
    },
    Limit {
        key: TAKEOVER_MAX,
        title: "time from a fault to the takeover of",
        kind: LimitKind::TimeByPath {
            field: field!(takeover_max),
            measure: |run| &run.longest_takeovers_us,
        },
        writers: WriterEffect::None,
        scales_with_tick: false,
        is_missed_in_outage: false,
    },
    Limit {
        key: NO_OWNER_MAX,
        title: "longest time without an owner of",
        kind: LimitKind::TimeByPath {
            field: field!(no_owner_max),
            measure: |run| &run.longest_owner_gaps_us,
        },
        writers: WriterEffect::None,
        scales_with_tick: false,
        is_missed_in_outage: false,
    },
];
