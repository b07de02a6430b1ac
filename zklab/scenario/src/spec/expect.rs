//! A scenario's expectations, and the guarantees that it checks.
//!
//! An expectation is a limit on a time or a count, and can be missed without any guarantee being
//! violated. A check verifies a safety guarantee. Only a failed check counts as a bug.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use zklab_base::error::LabError;
use zklab_check::Rule;
use zklab_ensemble::fault::amount::AmountDistribution;

use super::checks;
use super::limit_table::{LIMITS, Limit};
use super::reader::{Section, Value};

/// The expectations of a scenario.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expectations {
    /// The limits that are set, by the key of their row in `LIMITS`.
    pub(super) bounds: BTreeMap<&'static str, Bound>,
    /// Overrides for ensembles that include Apache ZooKeeper.
    pub apache: Option<Box<Self>>,
}

/// The value of a limit. Times are in microseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Bound {
    Time(u64),
    TimeByPath(BTreeMap<String, u64>),
    Count(u64),
    CountRange(AmountDistribution),
}

/// Key of the limits on the time without an owner. It also starts the names of their results.
pub const NO_OWNER_MAX: &str = "no_owner_max";
/// Key of the limits on the time from a fault to the takeover, and the start of their results' names.
pub(crate) const TAKEOVER_MAX: &str = "takeover_max";
/// Key of the limit on the sessions that the workload loses.
pub(crate) const SESSIONS_LOST: &str = "sessions_lost";
/// Key of the limit on the sessions that the applications and the user's commands lose.
pub(crate) const APP_SESSIONS_LOST: &str = "app_sessions_lost";
/// Prefix of an application's name in its `ProgramResult` and its [`ExpectationResult`].
pub(crate) const APPLICATION_PREFIX: &str = "application ";

/// Parses the `expect` table.
///
/// # Errors
/// Fails if a key or value is invalid.
pub(crate) fn parse_expectations(value: Option<Value<'_>>) -> Result<Expectations, LabError> {
    let Some(value) = value else {
        return Ok(Expectations::default());
    };
    let own_keys = Vec::from_iter(LIMITS.iter().map(|limit| limit.key));
    let all_keys = [&own_keys[..], &["apache"]].concat();

    let section = value.section("expect", &all_keys)?;
    let mut expect = parse_limits(&section)?;
    if let Some(apache) = section.get("apache") {
        let section = apache.section("expect.apache", &own_keys)?;
        expect.apache = Some(Box::new(parse_limits(&section)?));
    }
    Ok(expect)
}

fn parse_limits(section: &Section<'_>) -> Result<Expectations, LabError> {
    let mut limits = Expectations::default();
    for limit in LIMITS {
        if let Some(value) = section.get(limit.key) {
            limits.set(limit.key, limit.parse(&value)?);
        }
    }
    Ok(limits)
}

impl Expectations {
    /// Returns the effective expectations, with the `apache` overrides applied if `is_apache` is
    /// set.
    #[must_use]
    pub(crate) fn for_server(&self, is_apache: bool) -> Self {
        let mut limits = self.clone();
        if let Some(apache) = limits.apache.take().filter(|_| is_apache) {
            for (key, bound) in apache.bounds {
                limits.set(key, bound);
            }
        }
        limits
    }

    /// Sets a limit. A limit for paths keeps its other paths, and is not set without any.
    fn set(&mut self, key: &'static str, bound: Bound) {
        match (self.bounds.get_mut(key), bound) {
            (Some(Bound::TimeByPath(times)), Bound::TimeByPath(more)) => times.extend(more),
            (_, Bound::TimeByPath(times)) if times.is_empty() => {}
            (_, bound) => _ = self.bounds.insert(key, bound),
        }
    }

    /// Returns true if the limit with this key is set.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.bounds.contains_key(key)
    }

    /// Returns true if a limit is decided only once the clients have returned.
    pub(crate) fn awaits_clients(&self) -> bool {
        (LIMITS.iter()).any(|limit| limit.why_undecided.is_some() && limit.is_set(self))
    }

    /// Returns the limit `no_writes_max`, in microseconds.
    pub(crate) fn write_pause_max_us(&self) -> Option<u64> {
        match self.bounds.get("no_writes_max") {
            Some(Bound::Time(us)) => Some(*us),
            _ => None,
        }
    }

    /// Returns the maximum times of a limit for paths, such as [`TAKEOVER_MAX`], in microseconds.
    pub(crate) fn times_by_path(&self, key: &str) -> &BTreeMap<String, u64> {
        static NONE: BTreeMap<String, u64> = BTreeMap::new();
        match self.bounds.get(key) {
            Some(Bound::TimeByPath(times)) => times,
            _ => &NONE,
        }
    }
}

/// The enabled checks. All are enabled unless the scenario disables them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EnabledChecks {
    /// The names of the checks that are off.
    disabled: BTreeSet<&'static str>,
}

impl EnabledChecks {
    /// Returns true unless the check with this name is off.
    pub(crate) fn is_on(&self, name: &str) -> bool {
        !self.disabled.contains(name)
    }

    /// Returns the rules that are checked on the client history.
    pub(crate) fn rules(&self) -> Vec<Rule> {
        Vec::from_iter(Rule::ALL.into_iter().filter(|rule| self.is_on(rule.name())))
    }
}

/// Returns the keys of the `check` table, including an alias, each with the name of its check.
pub(super) fn check_keys() -> impl Iterator<Item = (String, &'static str)> {
    checks::keys().chain([("sessions".to_owned(), Rule::SessionFifo.name())])
}

/// Parses the `check` table.
///
/// # Errors
/// Fails if a key or value is invalid.
pub(crate) fn parse_checks(value: Option<Value<'_>>) -> Result<EnabledChecks, LabError> {
    let mut checks = EnabledChecks::default();
    let Some(value) = value else {
        return Ok(checks);
    };

    let names = Vec::from_iter(check_keys());
    let keys = Vec::from_iter(names.iter().map(|(key, _)| key.as_str()));
    let section = value.section("check", &keys)?;
    for entry in section.entries() {
        let is_on = match entry.key() {
            "digest" if !entry.is_boolean() => {
                entry.one_of(&["every-zxid"])?;
                true
            }
            _ => entry.boolean()?,
        };
        if !is_on && let Some((_, name)) = names.iter().find(|(key, _)| key == entry.key()) {
            checks.disabled.insert(name);
        }
    }
    Ok(checks)
}

/// Result of evaluating one expectation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectationResult {
    /// Name of the expectation.
    pub what: String,
    /// The required value, as text.
    pub wanted: String,
    /// The measured value, as text.
    pub got: String,
    /// Whether the expectation was met.
    pub ok: bool,
    /// The numbers in `wanted` and `got`, if the expectation is a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numbers: Option<LimitNumbers>,
    /// How the result depends on time. Unavailable in a saved run.
    #[serde(skip)]
    pub timing: Timing,
}

/// The bounds of a limit, and the figure of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitNumbers {
    /// The unit of the other fields.
    pub unit: LimitUnit,
    /// The smallest figure that passes, if there is such a bound.
    pub minimum: Option<u64>,
    /// The largest figure that passes, if there is such a bound.
    pub maximum: Option<u64>,
    /// The figure, or `None` for a time that never ended.
    pub measured: Option<u64>,
}

/// Unit of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LimitUnit {
    /// Microseconds.
    Us,
    /// A number of events.
    Count,
}

/// Dependence of an expectation on time, which determines what a slow host can explain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Timing {
    /// An action failed for a reason that has no measure, such as a step that found no leader.
    #[default]
    Unmeasured,
    /// A duration with its limit. `got_us` is `None` if the wait for its end timed out.
    Duration {
        /// The part of the run that was measured.
        during: Period,
        /// The longest duration that passes.
        limit_us: u64,
        /// The measured duration.
        got_us: Option<u64>,
    },
    /// A count of session timeouts.
    Sessions,
    /// A count of the sessions that the user's programs have lost.
    AppSessions {
        /// The number of sessions above the maximum.
        extra: u64,
    },
    /// A count of elections, which the servers' timeouts trigger.
    Elections {
        /// The number of elections above the maximum.
        extra: u64,
    },
    /// A count of operations, with its minimum.
    Operations {
        /// The smallest count that passes.
        least: u64,
        /// The measured count.
        got: u64,
    },
}

/// Part of a run in which a duration is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Period {
    /// The whole workload.
    Workload,
    /// The longest time without an acknowledged write.
    WritePause,
    /// The time from the last heal until the servers agree.
    Convergence,
}

impl ExpectationResult {
    // Saved runs are classified by these two values, so they must not change.
    const PROGRAM_SUCCESS: &str = "exit code 0";
    const TEST_COMMAND: &str = "your command";

    /// Returns the result of expecting a user's program to succeed. The command of `zklab test` has
    /// no name.
    pub(crate) fn for_program(name: Option<String>, end: String, ok: bool) -> Self {
        Self {
            what: name.unwrap_or_else(|| Self::TEST_COMMAND.to_owned()),
            wanted: Self::PROGRAM_SUCCESS.to_owned(),
            got: end,
            numbers: None,
            timing: Timing::Unmeasured,
            ok,
        }
    }

    /// Returns true if the expectation is about a user's program, and not about the ensemble.
    pub(crate) fn is_about_program(&self) -> bool {
        self.wanted == Self::PROGRAM_SUCCESS
    }

    /// Returns true if the expectation is that a step succeeds or that the servers recover. A
    /// server's exit makes a case miss these too.
    pub fn is_about_recovery(&self) -> bool {
        let is_limit = Limit::of_result(&self.what).is_some();
        let is_recovery = matches!(
            self.timing,
            Timing::Unmeasured
                | Timing::Duration {
                    during: Period::Convergence,
                    ..
                }
        );
        is_recovery && !is_limit && !self.is_about_program()
    }

    /// Returns true if the expectation is about the command of `zklab test`.
    pub fn is_about_test_command(&self) -> bool {
        self.what == Self::TEST_COMMAND
    }

    /// Returns the name that identifies this miss in a smaller case. All applications share one,
    /// because the replica that fails can vary between runs.
    ///
    /// Returns `None` for a met expectation, and for a count that is too low, which any case misses
    /// if it is small enough.
    pub fn miss_name(&self) -> Option<&str> {
        if self.ok || self.is_below_minimum() {
            return None;
        }
        if self.what.starts_with(APPLICATION_PREFIX) {
            return Some(APPLICATION_PREFIX);
        }
        Some(&self.what)
    }

    fn is_below_minimum(&self) -> bool {
        let figure_and_minimum = |numbers: LimitNumbers| numbers.measured.zip(numbers.minimum);
        let pair = self.numbers.and_then(figure_and_minimum);
        pair.is_some_and(|(measured, minimum)| measured < minimum)
    }

    /// Describes the result, such as `epoch_bumps 2, expected 1`.
    pub fn describe(&self) -> String {
        format!("{} {}, expected {}", self.what, self.got, self.wanted)
    }
}

/// Returns the title of a limit's result, given its name, such as `takeover_max /lock`.
pub fn limit_title(name: &str) -> Option<String> {
    let limit = Limit::of_result(name)?;
    Some(name.replacen(limit.key, limit.title, 1))
}

/// Returns true if a text starts with the key of a limit on the owners of a znode.
pub fn is_about_owners(text: &str) -> bool {
    Limit::of_result(text).is_some_and(Limit::is_about_owners)
}

/// Formats a measured time for a result.
pub(crate) fn render_measured(us: u64) -> String {
    zklab_base::time_text::format_duration(us).replace(' ', "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::limit_table::Measurements;
    use crate::spec::limits::ScenarioLimits;

    #[test]
    fn only_a_count_above_its_limit_identifies_a_miss() {
        for (limit, maximum) in [
            ("epoch_bumps = 2", 2),
            ("epoch_bumps = '2..10'", 10),
            ("sessions_lost = 2", 2),
            ("ops_min = 2", u64::MAX),
        ] {
            let text = format!("name = 'a'\nexpect.{limit}");
            let limits = ScenarioLimits::parse("a.toml", text.as_bytes()).unwrap();
            for count in 0..13 {
                let measured = Measurements {
                    epoch_bumps: count,
                    sessions_lost: count,
                    ops_ok: count,
                    ..Measurements::default()
                };
                let result = limits.expect.evaluate(&measured).remove(0).unwrap();
                assert_eq!(result.miss_name().is_some(), count > maximum, "{result:?}");
            }
        }
    }

    #[test]
    fn applications_share_a_miss_name_but_steps_do_not() {
        let results = ["application a", "application b", "step 1", "step 2"].map(|name| {
            ExpectationResult::for_program(Some(name.to_owned()), "exit code 1".to_owned(), false)
        });
        let names = results.each_ref().map(|result| result.miss_name().unwrap());
        assert_eq!(names[0], names[1]);
        assert_eq!(BTreeSet::from(names).len(), 3);
    }
}
