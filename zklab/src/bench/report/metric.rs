//! Benchmark metrics: their names, units and aggregation over rounds.

use serde::{Deserialize, Serialize};

use crate::output::text::format_count;

/// Unit of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// Operations or znodes per second.
    PerSecond,
    /// Microseconds.
    Micros,
    /// Bytes.
    Bytes,
    /// A plain number.
    Count,
}

impl Unit {
    /// Formats a value with a suitable prefix and precision.
    #[must_use]
    pub fn format(self, value: f64) -> String {
        if !value.is_finite() {
            return "–".to_owned();
        }
        match self {
            Self::PerSecond => format_count(value.round() as u64),
            Self::Micros => match value {
                ..9.95 => format!("{value:.1} µs"),
                ..999.5 => format!("{value:.0} µs"),
                ..9_995.0 => format!("{:.2} ms", value / 1e3),
                ..99_950.0 => format!("{:.1} ms", value / 1e3),
                ..9_999_500.0 => format!("{:.0} ms", value / 1e3),
                _ => format!("{:.1} s", value / 1e6),
            },
            Self::Bytes => match value {
                ..1023.5 => format!("{value:.0} B"),
                ..1_048_064.0 => format!("{:.1} KiB", value / 1024.0),
                ..10_480_000.0 => format!("{:.1} MiB", value / 1_048_576.0),
                ..1_073_741_824.0 => format!("{:.0} MiB", value / 1_048_576.0),
                _ => format!("{:.2} GiB", value / 1_073_741_824.0),
            },
            Self::Count if value >= 100.0 || value.fract() == 0.0 => {
                format_count(value.round() as u64)
            }
            Self::Count => format!("{value:.2}"),
        }
    }
}

/// Definition of a metric that every round measures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metric {
    /// Key of the metric in JSON.
    pub key: String,
    /// Column heading, such as `P99`.
    pub head: String,
    /// Description for use in a sentence, such as `p99 latency`.
    pub name: String,
    /// Unit of the values.
    pub unit: Unit,
    /// Whether higher values are better.
    pub more_is_better: bool,
    /// Whether servers are compared by this metric. Otherwise it is only informational.
    pub compared: bool,
}

impl Metric {
    /// Creates a compared metric for which lower values are better.
    #[must_use]
    pub fn new(key: &str, head: &str, name: &str, unit: Unit) -> Self {
        Self {
            key: key.to_owned(),
            head: head.to_owned(),
            name: name.to_owned(),
            unit,
            more_is_better: false,
            compared: true,
        }
    }

    /// Marks higher values as better.
    #[must_use]
    pub(crate) fn higher_is_better(mut self) -> Self {
        self.more_is_better = true;
        self
    }

    /// Marks the metric as informational, which excludes it from comparisons.
    #[must_use]
    pub(crate) fn exclude_from_comparison(mut self) -> Self {
        self.compared = false;
        self
    }
}

/// Minimum, median and maximum of a set of values.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct MinMedianMax {
    /// The smallest value.
    pub min: f64,
    /// The median value.
    pub median: f64,
    /// The largest value.
    pub max: f64,
}

impl MinMedianMax {
    /// Summarizes the finite values. Returns `None` if there are none.
    #[must_use]
    pub fn of(values: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut values: Vec<f64> = values.into_iter().filter(|v| v.is_finite()).collect();
        values.sort_by(f64::total_cmp);
        let middle = values.len() / 2;
        let upper = *values.get(middle)?;
        let median = if values.len().is_multiple_of(2) {
            f64::midpoint(values[middle - 1], upper)
        } else {
            upper
        };
        Some(Self {
            min: values[0],
            median,
            max: values[values.len() - 1],
        })
    }

    /// Formats a ratio with its range, such as `2.99× (2.82–3.25)`.
    #[must_use]
    pub(crate) fn format_ratio(&self) -> String {
        match self.range() {
            Some(range) => format!("{} {range}", self.format_median_ratio()),
            None => self.format_median_ratio(),
        }
    }

    /// Formats the median ratio, such as `2.99×`.
    #[must_use]
    pub(crate) fn format_median_ratio(&self) -> String {
        format!("{}×", three_digits(self.median))
    }

    /// Formats an advantage as `2.99× better  (2.82–3.25)`, `1.20× worse` or `the same`, padded to
    /// a fixed width.
    #[must_use]
    pub(crate) fn format_advantage(&self) -> String {
        // For "worse", invert the range along with the median.
        let (shown, text) = match self.median {
            0.995..1.005 => (*self, "the same".to_owned()),
            1.0.. => (*self, format!("{}× better", three_digits(self.median))),
            _ => {
                let worse = self.inverse();
                (worse, format!("{}× worse", three_digits(worse.median)))
            }
        };
        match shown.range() {
            Some(range) => format!("{text:<12}  {range:<11}"),
            None => format!("{text:<12}"),
        }
    }

    /// Formats the range, or returns `None` if the minimum equals the maximum.
    fn range(&self) -> Option<String> {
        (self.min < self.max)
            .then(|| format!("({}–{})", three_digits(self.min), three_digits(self.max)))
    }

    /// Returns the reciprocals, which swaps the two sides of a ratio.
    #[must_use]
    pub(crate) fn inverse(&self) -> Self {
        Self {
            min: 1.0 / self.max,
            median: 1.0 / self.median,
            max: 1.0 / self.min,
        }
    }
}

/// Formats a ratio with about three significant digits.
fn three_digits(value: f64) -> String {
    match value {
        ..10.0 => format!("{value:.2}"),
        ..100.0 => format!("{value:.1}"),
        _ => format!("{value:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_advantage_as_better_or_worse() {
        let verdict = |values: &[f64]| {
            MinMedianMax::of(values.iter().copied())
                .unwrap()
                .format_advantage()
        };
        assert_eq!(verdict(&[3.0]), "3.00× better");
        assert_eq!(verdict(&[0.8]).trim_end(), "1.25× worse");
        assert_eq!(verdict(&[0.5, 0.8, 1.0]), "1.25× worse   (1.00–2.00)");
        assert_eq!(verdict(&[1.0, 1.0]).trim_end(), "the same");
        assert_eq!(verdict(&[0.5, 3.0, 4.0]), "3.00× better  (0.50–4.00)");
    }

    #[test]
    fn computes_median() {
        let median = |values: &[f64]| MinMedianMax::of(values.iter().copied()).unwrap().median;
        assert!((median(&[3.0, 1.0, 2.0]) - 2.0).abs() < 1e-9);
        assert!((median(&[4.0, 1.0]) - 2.5).abs() < 1e-9);
        assert_eq!(MinMedianMax::of([f64::NAN]), None);
    }

    #[test]
    fn formats_values_with_units() {
        assert_eq!(Unit::Micros.format(5.67), "5.7 µs");
        assert_eq!(Unit::Micros.format(1_754.0), "1.75 ms");
        assert_eq!(Unit::Micros.format(7_600_000.0), "7600 ms");
        assert_eq!(Unit::Bytes.format(1e9), "954 MiB");
        assert_eq!(Unit::PerSecond.format(121_763.4), "121,763");
        assert_eq!(Unit::Count.format(1.136), "1.14");
        assert_eq!(Unit::Count.format(3.0), "3");
    }
}
