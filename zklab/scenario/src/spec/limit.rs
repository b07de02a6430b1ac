//! Parses, renders and evaluates each kind of limit in the table.

use std::collections::BTreeMap;

use zklab_base::error::LabError;
use zklab_ensemble::fault::amount::{AmountDistribution, Unit};

use super::expect::{
    Bound, ExpectationResult, Expectations, LimitNumbers, LimitUnit, Period, Timing,
    render_measured,
};
use super::limit_table::{FindPeriod, LIMITS, Limit, LimitKind, Measurements, MissingFigure};
use super::reader::Value;
use super::toml_text::quoted;

/// The result of a limit, or its name and the reason why it has none.
pub(crate) type Evaluation = Result<ExpectationResult, (String, MissingFigure)>;

impl Limit {
    /// Returns the limit of a result with this name, such as `ops_min` or `takeover_max /lock`.
    pub(crate) fn of_result(name: &str) -> Option<&'static Self> {
        let key = name.split(' ').next()?;
        LIMITS.iter().find(|limit| limit.key == key)
    }

    /// Returns true if the limit is about the owners of znodes, and not about the ensemble.
    pub(crate) fn is_about_owners(&self) -> bool {
        matches!(self.kind, LimitKind::TimeByPath { .. })
    }

    pub(crate) fn is_set(&self, limits: &Expectations) -> bool {
        limits.has(self.key)
    }

    /// Parses the limit's value in a scenario.
    pub(super) fn parse(&self, value: &Value<'_>) -> Result<Bound, LabError> {
        Ok(match self.kind {
            LimitKind::Time { .. } => Bound::Time(value.amount(Unit::Time)?),
            LimitKind::TimeByPath { .. } => {
                Bound::TimeByPath(parse_times_by_path(self.key, value)?)
            }
            LimitKind::Count { .. } => Bound::Count(value.amount(Unit::Count)?),
            LimitKind::CountRange { .. } => Bound::CountRange(value.choice(Unit::Count)?),
        })
    }

    /// Returns the limit's value in TOML, if it is set.
    pub(crate) fn render(&self, limits: &Expectations) -> Option<String> {
        let time = |us: &u64| quoted(&Unit::Time.render(*us));
        Some(match limits.bounds.get(self.key)? {
            Bound::Time(us) => time(us),
            Bound::TimeByPath(times) => {
                let entries = times
                    .iter()
                    .map(|(path, us)| format!("{} = {}", quoted(path), time(us)));
                format!("{{ {} }}", Vec::from_iter(entries).join(", "))
            }
            Bound::Count(count) => count.to_string(),
            Bound::CountRange(range) => render_range(range),
        })
    }

    /// Returns the limit's results: none if it is not set, and one for each path if it has paths.
    fn evaluate(&self, limits: &Expectations, run: &Measurements) -> Vec<Evaluation> {
        let key = self.key;
        let Some(bound) = limits.bounds.get(key) else {
            return Vec::new();
        };

        match (&self.kind, bound) {
            (LimitKind::Time { during, measure }, &Bound::Time(limit_us)) => {
                let got_us = measure(run).map_err(|missing| (key.to_owned(), missing));
                vec![got_us.map(|us| compare_time(key, limit_us, us.ok_or("never"), *during))]
            }
            (LimitKind::TimeByPath { measure }, Bound::TimeByPath(times)) => {
                let evaluate = |(path, limit_us): (&String, &u64)| {
                    let name = format!("{key} {path}");
                    let Some(got) = measure(run).get(path) else {
                        return Err((name, MissingFigure::NotRecorded));
                    };
                    let got = got.as_ref().copied().map_err(String::as_str);
                    Ok(compare_time(&name, *limit_us, got, Period::Workload))
                };
                times.iter().map(evaluate).collect()
            }
            (
                LimitKind::Count {
                    is_minimum,
                    measure,
                    timing,
                },
                &Bound::Count(bound),
            ) => {
                let got = measure(run);
                let bounds = (is_minimum.then_some(bound), (!is_minimum).then_some(bound));
                vec![Ok(compare_count(key, bounds, got, timing(bound, got)))]
            }
            (LimitKind::CountRange { measure, timing }, Bound::CountRange(range)) => {
                let got = measure(run);
                let bounds = (Some(range.smallest()), Some(range.largest()));
                vec![Ok(compare_count(
                    key,
                    bounds,
                    got,
                    timing(range.largest(), got),
                ))]
            }
            _ => unreachable!("the kind of a limit has parsed its bound"),
        }
    }
}

impl ExpectationResult {
    /// Returns the function that finds the part of a run that explains a miss of this limit.
    #[must_use]
    pub fn find_period(&self) -> Option<FindPeriod> {
        Limit::of_result(&self.what)?.find_period
    }
}

impl Expectations {
    /// Compares each limit that is set with the figure of a run.
    pub(crate) fn evaluate(&self, run: &Measurements) -> Vec<Evaluation> {
        let mut evaluations = Vec::new();
        for limit in LIMITS {
            // A figure that may be too low can miss a limit, but cannot meet it.
            let missing = limit.why_undecided.and_then(|why| why(run));
            let decide = |evaluation: Evaluation| match (evaluation, missing) {
                (Ok(result), Some(missing)) if result.ok => Err((result.what, missing)),
                (evaluation, _) => evaluation,
            };
            evaluations.extend(limit.evaluate(self, run).into_iter().map(decide));
        }
        evaluations
    }

    /// Applies `scale` to each time that depends on the servers' timeouts.
    pub(crate) fn scale_with_tick(&mut self, scale: &dyn Fn(&mut u64)) {
        for limit in LIMITS.iter().filter(|limit| limit.scales_with_tick) {
            match self.bounds.get_mut(limit.key) {
                Some(Bound::Time(us)) => scale(us),
                Some(Bound::TimeByPath(times)) => times.values_mut().for_each(scale),
                Some(Bound::Count(_) | Bound::CountRange(_)) | None => {}
            }
        }
        if let Some(apache) = &mut self.apache {
            apache.scale_with_tick(scale);
        }
    }

    /// Removes the limits on counts, which hold only for one round of the steps.
    pub fn remove_counts(&mut self) {
        self.bounds
            .retain(|_, bound| matches!(bound, Bound::Time(_) | Bound::TimeByPath(_)));
        if let Some(apache) = &mut self.apache {
            apache.remove_counts();
        }
    }
}

fn parse_times_by_path(key: &str, table: &Value<'_>) -> Result<BTreeMap<String, u64>, LabError> {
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

fn render_range(range: &AmountDistribution) -> String {
    match range {
        AmountDistribution::One(amounts) if amounts.len() == 1 => amounts[0].to_string(),
        AmountDistribution::One(amounts) => format!("{amounts:?}"),
        AmountDistribution::Between(low, high) => quoted(&format!("{low}..{high}")),
    }
}

/// Returns the result of a maximum time, given the time or the reason why it never ended.
pub(crate) fn compare_time(
    name: &str,
    limit_us: u64,
    got: Result<u64, &str>,
    during: Period,
) -> ExpectationResult {
    ExpectationResult {
        what: name.to_owned(),
        wanted: format!("at most {}", Unit::Time.render(limit_us)),
        got: got.map_or_else(str::to_owned, render_measured),
        ok: got.is_ok_and(|got_us| got_us <= limit_us),
        numbers: Some(LimitNumbers {
            unit: LimitUnit::Us,
            minimum: None,
            maximum: Some(limit_us),
            measured: got.ok(),
        }),
        timing: Timing::Duration {
            during,
            limit_us,
            got_us: got.ok(),
        },
    }
}

fn compare_count(
    name: &str,
    (minimum, maximum): (Option<u64>, Option<u64>),
    got: u64,
    timing: Timing,
) -> ExpectationResult {
    let low = minimum.unwrap_or(0);
    let high = maximum.unwrap_or(u64::MAX);
    ExpectationResult {
        what: name.to_owned(),
        wanted: match (minimum, maximum) {
            (None, _) => format!("at most {high}"),
            (_, None) => format!("at least {low}"),
            _ if low == high => low.to_string(),
            _ => format!("{low} to {high}"),
        },
        got: got.to_string(),
        ok: (low..=high).contains(&got),
        numbers: Some(LimitNumbers {
            unit: LimitUnit::Count,
            minimum,
            maximum,
            measured: Some(got),
        }),
        timing,
    }
}

#[cfg(test)]
mod tests {
    use zklab_ensemble::supervisor::protocol::HexSeed;

    use super::*;
    use crate::plan::to_toml::render_plan;
    use crate::spec::limits::ScenarioLimits;
    use crate::{Plan, Scenario};

    /// Returns the limit with this bound, in TOML.
    fn entry(limit: &Limit, bound: u64) -> String {
        let value = match limit.kind {
            LimitKind::Time { .. } => format!("'{bound}us'"),
            LimitKind::TimeByPath { .. } => format!("{{ '/a' = '{bound}us' }}"),
            LimitKind::Count { .. } | LimitKind::CountRange { .. } => bound.to_string(),
        };
        format!("{} = {value}", limit.key)
    }

    /// Returns the limits that a run of this scenario saves.
    fn saved(text: &str) -> Expectations {
        let scenario = Scenario::parse("a.toml", text).unwrap();
        let plan = Plan::from_scenario(&scenario, HexSeed(1)).unwrap();
        let saved = ScenarioLimits::parse("a.toml", render_plan(&plan).as_bytes());
        saved.unwrap().expect
    }

    fn run_with(figure: u64) -> Measurements {
        Measurements {
            longest_write_pause_us: Some(figure),
            p99: figure,
            sessions_lost: figure,
            longest_wait_us: figure,
            why_wait_is_undecided: None,
            app_sessions_lost: figure,
            why_losses_are_undecided: None,
            epoch_bumps: figure,
            time_to_converge_us: Some(figure),
            quorum_regain_time_us: Some(figure),
            ops_ok: figure,
            longest_takeovers_us: [("/a".to_owned(), Ok(figure))].into(),
            longest_owner_gaps_us: [("/a".to_owned(), Ok(figure))].into(),
        }
    }

    #[test]
    fn every_limit_is_saved_and_checked_on_both_sides_of_its_bound() {
        for limit in LIMITS {
            let own = entry(limit, 5);
            let limits = saved(&format!("expect = {{ {own}, apache.{} }}", entry(limit, 7)));
            let (has_minimum, has_maximum) = match limit.kind {
                LimitKind::Count { is_minimum, .. } => (is_minimum, !is_minimum),
                LimitKind::CountRange { .. } => (true, true),
                _ => (false, true),
            };

            for (is_apache, bound) in [(false, 5), (true, 7)] {
                for figure in bound - 1..=bound + 1 {
                    let results = limits.for_server(is_apache).evaluate(&run_with(figure));
                    let [Ok(result)] = &results[..] else {
                        panic!("{own}: {results:?}")
                    };
                    let is_too_low = has_minimum && figure < bound;
                    let is_too_high = has_maximum && figure > bound;
                    assert_eq!(result.ok, !is_too_low && !is_too_high, "{result:?}");
                    assert_eq!(result.miss_name().is_some(), is_too_high, "{result:?}");
                    assert_eq!(result.numbers.unwrap().measured, Some(figure));
                    assert_eq!(Limit::of_result(&result.what).unwrap().key, limit.key);
                }
            }
        }
    }

    #[test]
    fn figure_that_may_be_too_low_can_only_miss_its_limit() {
        let limits = saved("expect = { wait_max = '5us', app_sessions_lost = 5 }");
        let evaluate = |figure| {
            limits.evaluate(&Measurements {
                why_wait_is_undecided: Some(MissingFigure::OpenWait),
                why_losses_are_undecided: Some(MissingFigure::HiddenClients),
                ..run_with(figure)
            })
        };

        assert_eq!(
            evaluate(5),
            [
                Err(("wait_max".to_owned(), MissingFigure::OpenWait)),
                Err(("app_sessions_lost".to_owned(), MissingFigure::HiddenClients)),
            ]
        );
        assert!(matches!(&evaluate(6)[..], [Ok(wait), Ok(losses)] if !wait.ok && !losses.ok));
        assert!(limits.awaits_clients() && !saved("expect.sessions_lost = 0").awaits_clients());
    }

    #[test]
    fn limit_without_a_figure_is_named() {
        let limits = saved("expect = { no_writes_max = '1s', takeover_max = { '/b' = '1s' } }");
        assert_eq!(
            limits.evaluate(&Measurements::default()),
            [
                Err(("no_writes_max".to_owned(), MissingFigure::NoWrites)),
                Err(("takeover_max /b".to_owned(), MissingFigure::NotRecorded)),
            ]
        );
    }
}
