//! A scenario's expectations, and the guarantees that it checks.
//!
//! An expectation is a limit on a time or a count, and can be missed without any guarantee being
//! violated. A check verifies a safety guarantee. Only a failed check counts as a bug.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::checks;
use super::reader::{Section, Value};
use crate::check::Rule;
use crate::clock::ms;
use crate::error::LabError;
use crate::fault::amount::{AmountDistribution, Unit};

/// The expectations of a scenario. Times are in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expectations {
    /// Maximum time without an acknowledged write.
    pub no_writes_max: Option<u64>,
    /// Maximum 99th percentile of the request latency.
    pub p99_max: Option<u64>,
    /// Maximum number of sessions that expire while their client is running.
    pub sessions_lost: Option<u64>,
    /// Allowed number of newly established epochs, that is, of leader changes.
    pub epoch_bumps: Option<AmountDistribution>,
    /// Maximum time from the final heal until all nodes serve and have caught up.
    pub converge_within: Option<u64>,
    /// Maximum time to regain a lost quorum, counted from the last heal or node start.
    pub quorum_regained_within: Option<u64>,
    /// Minimum number of successful operations.
    pub ops_min: Option<u64>,
    /// Maximum time without an owner, by the path of an ephemeral znode or a lock.
    pub(crate) no_owner_max: BTreeMap<String, u64>,
    /// Maximum time from a fault until another application is the owner, by path.
    pub(crate) takeover_max: BTreeMap<String, u64>,
    /// Overrides for ensembles that include Apache ZooKeeper.
    pub apache: Option<Box<Self>>,
}

/// Key of the limits on the time without an owner. It also starts the names of their results.
pub const NO_OWNER_MAX: &str = "no_owner_max";
/// Key of the limits on the time from a fault to the takeover, and the start of their results' names.
pub const TAKEOVER_MAX: &str = "takeover_max";
/// Prefix of an application's name in its `ProgramResult` and its [`ExpectationResult`].
pub(crate) const APPLICATION_PREFIX: &str = "application ";

const KEYS: [&str; 9] = [
    TAKEOVER_MAX,
    NO_OWNER_MAX,
    "no_writes_max",
    "p99_max",
    "sessions_lost",
    "epoch_bumps",
    "converge_within",
    "quorum_regained_within",
    "ops_min",
];

/// Parses the `expect` table.
///
/// # Errors
/// Fails if a key or value is invalid.
pub(crate) fn parse_expectations(value: Option<Value<'_>>) -> Result<Expectations, LabError> {
    let Some(value) = value else {
        return Ok(Expectations::default());
    };
    let keys: Vec<&str> = KEYS.iter().copied().chain(["apache"]).collect();
    let section = value.section("expect", &keys)?;
    let mut expect = parse_limits(&section)?;
    if let Some(apache) = section.get("apache") {
        let section = apache.section("expect.apache", &KEYS)?;
        expect.apache = Some(Box::new(parse_limits(&section)?));
    }
    Ok(expect)
}

fn parse_limits(section: &Section<'_>) -> Result<Expectations, LabError> {
    let amount = |key, unit| section.get(key).map(|v| v.amount(unit)).transpose();
    Ok(Expectations {
        no_writes_max: amount("no_writes_max", Unit::Time)?,
        p99_max: amount("p99_max", Unit::Time)?,
        sessions_lost: amount("sessions_lost", Unit::Count)?,
        epoch_bumps: section
            .get("epoch_bumps")
            .map(|v| v.choice(Unit::Count))
            .transpose()?,
        converge_within: amount("converge_within", Unit::Time)?,
        quorum_regained_within: amount("quorum_regained_within", Unit::Time)?,
        ops_min: amount("ops_min", Unit::Count)?,
        no_owner_max: parse_owner_limits(section, NO_OWNER_MAX)?,
        takeover_max: parse_owner_limits(section, TAKEOVER_MAX)?,
        apache: None,
    })
}

fn parse_owner_limits(
    section: &Section<'_>,
    key: &'static str,
) -> Result<BTreeMap<String, u64>, LabError> {
    let Some(table) = section.get(key) else {
        return Ok(BTreeMap::new());
    };
    let example = &format!(r#"for example: {key} = {{ "/service/leader" = "10s" }}"#);
    let entries = (table.key_value_entries()).map_err(|failure| failure.hint(example))?;
    let limits = entries.iter().map(|(entry, _)| {
        let path = entry.key();
        let is_name = |name: &str| !name.is_empty();
        if path != "/" && !(path.strip_prefix('/')).is_some_and(|rest| rest.split('/').all(is_name))
        {
            let cause = format!("{path:?} is not the path of a znode");
            return Err(entry.error(cause).hint(example));
        }
        Ok((path.to_owned(), entry.amount(Unit::Time)?))
    });
    limits.collect()
}

impl Expectations {
    /// Returns the effective expectations, with the `apache` overrides applied if `is_apache` is
    /// set.
    #[must_use]
    pub fn for_server(&self, is_apache: bool) -> Self {
        let (Some(apache), true) = (&self.apache, is_apache) else {
            return Self {
                apache: None,
                ..self.clone()
            };
        };

        Self {
            no_writes_max: apache.no_writes_max.or(self.no_writes_max),
            p99_max: apache.p99_max.or(self.p99_max),
            sessions_lost: apache.sessions_lost.or(self.sessions_lost),
            epoch_bumps: apache.epoch_bumps.clone().or(self.epoch_bumps.clone()),
            converge_within: apache.converge_within.or(self.converge_within),
            quorum_regained_within: apache
                .quorum_regained_within
                .or(self.quorum_regained_within),
            ops_min: apache.ops_min.or(self.ops_min),
            takeover_max: (self.takeover_max.clone().into_iter())
                .chain(apache.takeover_max.clone())
                .collect(),
            no_owner_max: (self.no_owner_max.clone().into_iter())
                .chain(apache.no_owner_max.clone())
                .collect(),
            apache: None,
        }
    }
}

/// The enabled checks. All are enabled unless the scenario disables them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnabledChecks {
    /// Rules that are checked on the client history.
    pub rules: Vec<Rule>,
    /// Whether to check that all data trees are equal at the same zxid.
    pub digest: bool,
    /// Whether to check that the transaction logs agree.
    pub logs: bool,
    /// The other checks that are off.
    disabled: BTreeSet<&'static str>,
}

impl Default for EnabledChecks {
    fn default() -> Self {
        Self {
            rules: Rule::ALL.to_vec(),
            digest: true,
            logs: true,
            disabled: BTreeSet::new(),
        }
    }
}

impl EnabledChecks {
    /// Returns true unless the check with this name is off.
    pub(crate) fn is_on(&self, name: &str) -> bool {
        match Rule::ALL.into_iter().find(|rule| rule.name() == name) {
            Some(rule) => self.rules.contains(&rule),
            None if name == checks::DIGEST => self.digest,
            None if name == checks::LOGS => self.logs,
            None => !self.disabled.contains(name),
        }
    }

    fn turn_off(&mut self, name: &'static str) {
        match Rule::ALL.into_iter().find(|rule| rule.name() == name) {
            Some(rule) => self.rules.retain(|other| *other != rule),
            None if name == checks::DIGEST => self.digest = false,
            None if name == checks::LOGS => self.logs = false,
            None => _ = self.disabled.insert(name),
        }
    }
}

/// Returns the keys of the `check` table, including an alias, each with the name of its check.
pub(super) fn check_keys() -> impl Iterator<Item = (String, &'static str)> {
    checks::keys().chain([("sessions".to_owned(), Rule::SessionFifo.name())])
}

/// Returns a rule's key in the `check` table: its name with underscores.
#[must_use]
pub fn rule_key(rule: Rule) -> String {
    rule.name().replace('-', "_")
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
            checks.turn_off(name);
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
    /// How the result depends on time. Unavailable in a saved run.
    #[serde(skip)]
    pub timing: Timing,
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
        let is_limit = self
            .what
            .split(' ')
            .next()
            .is_some_and(|key| KEYS.contains(&key));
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

    /// Compares the texts, such as `0` and `1 to 3`, because a saved run has no [`Timing`].
    fn is_below_minimum(&self) -> bool {
        let range = self.wanted.trim_start_matches("at least ");
        let minimum = range.split(" to ").next().unwrap_or(range);
        match (self.got.parse::<u64>(), minimum.parse::<u64>()) {
            (Ok(got), Ok(minimum)) => got < minimum,
            _ => false,
        }
    }

    /// Describes the result, such as `epoch_bumps 2, expected 1`.
    pub(crate) fn describe(&self) -> String {
        format!("{} {}, expected {}", self.what, self.got, self.wanted)
    }
}

/// Measurements of a run that the expectations refer to. Times are in microseconds.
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
}

/// Evaluates each expectation that is set against the measurements.
pub(crate) fn evaluate(expect: &Expectations, measured: &Measurements) -> Vec<ExpectationResult> {
    let mut results = evaluate_durations(expect, measured);
    let mut record = |what: &str, wanted: String, got: u64, ok: bool, timing| {
        results.push(ExpectationResult {
            what: what.to_owned(),
            wanted,
            got: got.to_string(),
            ok,
            timing,
        });
    };

    if let Some(limit) = expect.sessions_lost {
        let wanted = format!("at most {limit}");
        let got = measured.sessions_lost;
        record("sessions_lost", wanted, got, got <= limit, Timing::Sessions);
    }

    if let Some(wanted) = &expect.epoch_bumps {
        let got = measured.epoch_bumps;
        let low = wanted.smallest();
        let high = wanted.largest();
        let text = if low == high {
            low.to_string()
        } else {
            format!("{low} to {high}")
        };
        let ok = (low..=high).contains(&got);
        let extra = got.saturating_sub(high);
        record("epoch_bumps", text, got, ok, Timing::Elections { extra });
    }

    if let Some(least) = expect.ops_min {
        let wanted = format!("at least {least}");
        let got = measured.ops_ok;
        let timing = Timing::Operations { least, got };
        record("ops_min", wanted, got, got >= least, timing);
    }
    results
}

/// Evaluates the limit `key` for one path, given its longest time or the reason why there is none.
pub(crate) fn evaluate_owner_limit(
    key: &str,
    path: &str,
    limit_us: u64,
    got: &Result<u64, String>,
) -> ExpectationResult {
    let got = got.as_ref().copied().map_err(String::as_str);
    evaluate_duration(&format!("{key} {path}"), limit_us, got, Period::Workload)
}

/// Formats a measured time for a result.
pub(crate) fn render_measured(us: u64) -> String {
    match us {
        ..10_000 => format!("{:.1}ms", ms(us)),
        _ => Unit::Time.render(ms(us).round_ties_even() as u64 * 1000),
    }
}

fn evaluate_duration(
    what: &str,
    limit_us: u64,
    got: Result<u64, &str>,
    during: Period,
) -> ExpectationResult {
    ExpectationResult {
        what: what.to_owned(),
        wanted: format!("at most {}", Unit::Time.render(limit_us)),
        got: got.map_or_else(str::to_owned, render_measured),
        ok: got.is_ok_and(|got_us| got_us <= limit_us),
        timing: Timing::Duration {
            during,
            limit_us,
            got_us: got.ok(),
        },
    }
}

fn evaluate_durations(expect: &Expectations, measured: &Measurements) -> Vec<ExpectationResult> {
    let at_most = |what: &str, limit_us: Option<u64>, got_us: Option<u64>, during| {
        limit_us.map(|limit_us| evaluate_duration(what, limit_us, got_us.ok_or("never"), during))
    };
    let results = [
        at_most(
            "no_writes_max",
            measured.longest_write_pause_us.and(expect.no_writes_max),
            measured.longest_write_pause_us,
            Period::WritePause,
        ),
        at_most(
            "p99_max",
            expect.p99_max,
            Some(measured.p99),
            Period::Workload,
        ),
        at_most(
            "converge_within",
            expect.converge_within,
            measured.time_to_converge_us,
            Period::Convergence,
        ),
        at_most(
            "quorum_regained_within",
            expect.quorum_regained_within,
            measured.quorum_regain_time_us,
            Period::Workload,
        ),
    ];
    results.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::spec::limits::ScenarioLimits;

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
                let result = evaluate(&limits.expect, &measured).remove(0);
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
