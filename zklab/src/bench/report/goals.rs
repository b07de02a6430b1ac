//! Performance goals: target values for the metrics of several reports, combined in one table.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tabled::builder::Builder;
use zklab_base::error::{Exit, LabError};

use super::metric::MinMedianMax;
use super::{BenchReport, Metric, plots};

/// List of performance goals, as read from a TOML file.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Goals {
    /// One goal per row of the table.
    pub goal: Vec<Goal>,
}

/// Target for one metric of one report.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Goal {
    /// Description of the workload, such as `one write at a time, 3 servers`.
    pub work: String,
    /// The name of the report.
    pub report: String,
    /// Key of the metric in that report.
    pub figure: String,
    /// Upper limit for the first server's value, in the metric's unit (µs or bytes).
    #[serde(default)]
    pub at_most: Option<f64>,
    /// Minimum factor by which the first server must be better than the second.
    #[serde(default)]
    pub times_better: Option<f64>,
    /// Maximum factor by which the first server may be worse than the baseline.
    #[serde(default)]
    pub times_floor: Option<f64>,
}

/// Result of comparing one goal with the measurements.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct GoalResult {
    /// Description of the workload.
    pub work: String,
    /// Description of the metric.
    pub figure: String,
    /// The goal as text, such as `≤ 300 µs`.
    pub goal: String,
    /// Formatted value of each server.
    pub measured: Vec<String>,
    /// Formatted value of the baseline.
    pub floor: Option<String>,
    /// Factor by which the first server is worse than the baseline.
    pub above_floor: Option<MinMedianMax>,
    /// Factor by which the first server is better than the second.
    pub better: Option<MinMedianMax>,
    /// Target for `better`.
    pub times_better: Option<f64>,
    /// Whether the goal is met, or `None` if it was not measured.
    pub met: Option<bool>,
}

impl Goals {
    /// Parses goals from TOML.
    ///
    /// # Errors
    /// Fails if the text is not a valid list of goals.
    pub fn read(text: &str) -> Result<Self, LabError> {
        toml::from_str(text).map_err(|error| {
            LabError::usage(format!("invalid benchmark table definition: {error}"))
        })
    }

    /// Compares the goals with `reports`, which are keyed by name.
    ///
    /// # Errors
    /// Fails if a report lacks the metric that a goal names.
    pub fn compare(
        &self,
        reports: &BTreeMap<String, BenchReport>,
    ) -> Result<Vec<GoalResult>, LabError> {
        let lines = self.goal.iter().map(|goal| {
            let Some(report) = reports.get(&goal.report) else {
                return Ok(goal.unmeasured());
            };
            let kind = report.kinds.iter().find(|kind| kind.key == goal.figure);
            let kind = kind.ok_or_else(|| {
                let keys: Vec<&str> = report.kinds.iter().map(|kind| kind.key.as_str()).collect();
                LabError::new(
                    Exit::Missed,
                    format!("report {:?} has no metric {:?}", goal.report, goal.figure),
                )
                .hint(format!("available metrics: {}", keys.join(", ")))
            })?;
            Ok(goal.evaluate(kind, report))
        });
        lines.collect()
    }
}

impl Goal {
    fn unmeasured(&self) -> GoalResult {
        GoalResult {
            work: self.work.clone(),
            figure: self.figure.clone(),
            goal: String::new(),
            measured: Vec::new(),
            floor: None,
            above_floor: None,
            better: None,
            times_better: self.times_better,
            met: None,
        }
    }

    fn evaluate(&self, kind: &Metric, report: &BenchReport) -> GoalResult {
        let spreads: Vec<Option<MinMedianMax>> = report
            .sides
            .iter()
            .map(|side| side.min_median_max(&kind.key))
            .collect();
        let better = report.first_server_advantage(kind);
        let own = spreads.first().copied().flatten();

        let mut conditions = Vec::new();
        let mut met = Some(true);
        let mut require = |is_met: Option<bool>| {
            met = match (met, is_met) {
                (Some(before), Some(now)) => Some(before && now),
                _ => None,
            };
        };

        if let Some(most) = self.at_most {
            conditions.push(format!("≤ {}", kind.unit.format(most)));
            require(own.map(|own| own.median <= most));
        }
        if let Some(times) = self.times_better {
            conditions.push(format!("≥ {times}×"));
            require(better.map(|better| better.median >= times));
        }

        let floor = report
            .floor
            .as_ref()
            .and_then(|floor| floor.min_median_max(&kind.key));
        let above_floor = report
            .above_floor
            .first()
            .and_then(|own| own.get(&kind.key))
            .copied();
        if let Some(times) = self.times_floor {
            conditions.push(format!("≤ {times}× baseline"));
            require(above_floor.map(|above| above.median <= times));
        }

        GoalResult {
            work: self.work.clone(),
            figure: kind.name.clone(),
            goal: conditions.join(", "),
            measured: spreads
                .iter()
                .map(|spread| {
                    spread.map_or("–".to_owned(), |spread| kind.unit.format(spread.median))
                })
                .collect(),
            floor: floor.map(|floor| kind.unit.format(floor.median)),
            above_floor,
            better,
            times_better: self.times_better,
            met,
        }
    }
}

/// Formats the measured rows as a table. Goals appear only in the JSON form of a [`GoalResult`].
#[must_use]
pub fn table(lines: &[GoalResult], sides: [&str; 2]) -> String {
    let mut table = Builder::new();
    table.push_record([
        "WORKLOAD",
        "METRIC",
        "BASELINE",
        sides[0],
        sides[1],
        "VS BASELINE",
        "BETTER BY",
    ]);

    let mut last = "";
    for line in lines.iter().filter(|line| !line.measured.is_empty()) {
        let measured = |side: usize| line.measured.get(side).map_or("–", String::as_str);
        let better = line
            .better
            .map_or(String::new(), |better| better.format_ratio());
        let work = if line.work == last { "" } else { &line.work };
        last = &line.work;
        table.push_record([
            work,
            &line.figure,
            line.floor.as_deref().unwrap_or("–"),
            measured(0),
            measured(1),
            &line
                .above_floor
                .map_or(String::new(), |above| above.format_ratio()),
            &better,
        ]);
    }
    super::render_table(table, 2..7)
}

/// Renders the ratios of all rows as an SVG bar chart. Returns `None` if there are none.
#[must_use]
pub fn chart(lines: &[GoalResult], title: &str) -> Option<String> {
    let bar = |line: &GoalResult| Some((format!("{}: {}", line.work, line.figure), line.better?));
    let bars: Vec<(String, MinMedianMax)> = lines.iter().filter_map(bar).collect();
    plots::ratio_bar_chart(title, &bars)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::report::{ComparedServer, Round, Unit};

    fn report(ours: f64, theirs: f64) -> BenchReport {
        let side = |name: &str, value: f64| {
            let mut round = Round::default();
            round.put("p50", value);
            let mut side = ComparedServer::new(name);
            side.rounds.push(round);
            side
        };
        let kinds = vec![Metric::new("p50", "P50", "median latency", Unit::Micros)];
        let sides = vec![side("zkd", ours), side("other", theirs)];
        BenchReport::new("writes".to_owned(), Vec::new(), kinds, sides)
    }

    fn met(ours: f64, theirs: f64) -> Option<bool> {
        let text = "[[goal]]\nwork = \"one write\"\nreport = \"one\"\nfigure = \"p50\"\n\
            at_most = 300.0\ntimes_better = 2.2\n";
        let goals = Goals::read(text).unwrap();
        let reports = BTreeMap::from([("one".to_owned(), report(ours, theirs))]);
        let lines = goals.compare(&reports).unwrap();
        assert_eq!(lines[0].goal, "≤ 300 µs, ≥ 2.2×");
        let table = table(&lines, ["zkd", "other"]);
        assert!(
            table.contains("one write") && !table.contains("2.2×"),
            "{table}"
        );
        lines[0].met
    }

    #[test]
    fn all_conditions_of_a_goal_must_hold() {
        assert_eq!(met(200.0, 640.0), Some(true));
        assert_eq!(met(400.0, 1640.0), Some(false));
        assert_eq!(met(200.0, 340.0), Some(false));
    }

    #[test]
    fn baseline_goal_needs_a_close_baseline() {
        let text = "[[goal]]\nwork = \"a\"\nreport = \"b\"\nfigure = \"p50\"\ntimes_floor = 1.3\n";
        for (floor, met) in [
            (None, None),
            (Some(100.0), Some(true)),
            (Some(90.0), Some(false)),
        ] {
            let mut measured = report(120.0, 500.0);
            if let Some(floor) = floor {
                measured.set_baseline(report(floor, 0.0).sides.remove(0));
            }
            let reports = BTreeMap::from([("b".to_owned(), measured)]);
            assert_eq!(
                Goals::read(text).unwrap().compare(&reports).unwrap()[0].met,
                met
            );
        }
    }

    #[test]
    fn unmeasured_goal_is_undecided() {
        let text = "[[goal]]\nwork = \"a\"\nreport = \"b\"\nfigure = \"c\"\n";
        let lines = Goals::read(text)
            .unwrap()
            .compare(&BTreeMap::new())
            .unwrap();
        assert_eq!(lines[0].met, None);
    }

    #[test]
    fn unknown_metric_error_lists_available_ones() {
        let text = "[[goal]]\nwork = \"a\"\nreport = \"b\"\nfigure = \"c\"\n";
        let reports = BTreeMap::from([("b".to_owned(), report(1.0, 1.0))]);
        let failure = Goals::read(text).unwrap().compare(&reports).unwrap_err();
        assert!(failure.cause.contains("\"c\"") && failure.hint.unwrap().contains("p50"));
    }
}
