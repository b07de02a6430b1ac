//! Quantities with a unit, and the lists and ranges from which a seed draws them.
//!
//! Every amount is an integer: durations in microseconds, probabilities in parts per million.
//! Random choices are therefore identical on every host, and can be saved without loss.

use zkd_proto::prng::Prng;
use zklab_base::clock;
use zklab_base::time_text::format_time_value;

use super::links::change;

/// Unit of an amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A plain count.
    Count,
    /// A duration in microseconds.
    Time,
    /// A probability in parts per million.
    Chance,
}

/// Probability 1, in parts per million.
const PPM_SCALE: f64 = 1e6;

impl Unit {
    /// Parses an amount in this unit, such as `5`, `250ms` or `1%`.
    ///
    /// # Errors
    /// Fails if the text is not a valid amount in this unit.
    pub fn parse(self, text: &str) -> Result<u64, String> {
        let text = text.trim();
        match self {
            Self::Count => text
                .parse()
                .map_err(|_| format!("{text:?} is not a whole number")),
            Self::Time if text == "0" => Ok(0),
            Self::Time => clock::duration(text)
                .map(|length| u64::try_from(length.as_micros()).unwrap_or(u64::MAX)),
            Self::Chance => {
                change::parse_probability(text).map(|chance| (chance * PPM_SCALE).round() as u64)
            }
        }
    }

    /// Formats an amount so that `parse` returns the same value.
    #[must_use]
    pub fn render(self, amount: u64) -> String {
        match self {
            Self::Count => amount.to_string(),
            Self::Time => format_time_value(amount),
            Self::Chance => {
                let (whole, rest) = (amount / 10_000, amount % 10_000);
                let digits = format!("{whole}.{rest:04}");
                format!("{}%", digits.trim_end_matches('0').trim_end_matches('.'))
            }
        }
    }

    /// Describes the accepted syntax, for error messages.
    #[must_use]
    pub fn example(self) -> &'static str {
        match self {
            Self::Count => "a number such as 5, a list or a range such as \"2..5\"",
            Self::Time => "a duration such as \"250ms\", a list or a range such as \"1s..2s\"",
            Self::Chance => "a probability such as \"1%\", a list or a range such as \"0..5%\"",
        }
    }
}

/// Set of values from which an amount is drawn at random.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AmountDistribution {
    /// One of the listed values.
    One(Vec<u64>),
    /// Any value in this inclusive range.
    Between(u64, u64),
}

impl AmountDistribution {
    /// Creates a choice with a single value.
    #[must_use]
    pub fn fixed(amount: u64) -> Self {
        Self::One(vec![amount])
    }

    /// Parses a single amount or a range.
    ///
    /// # Errors
    /// Fails if the text is neither, or the range's start is greater than its end.
    pub fn parse(text: &str, unit: Unit) -> Result<Self, String> {
        let Some((low, high)) = text.split_once("..") else {
            return unit.parse(text).map(Self::fixed);
        };
        let (low, high) = (low.trim(), high.trim());
        // In "20..40ms", the unit applies to both bounds.
        let low = if low.ends_with(|last: char| last.is_ascii_digit()) && low != "0" {
            let unit_suffix = high.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
            format!("{low}{unit_suffix}")
        } else {
            low.to_owned()
        };
        let (low, high) = (unit.parse(&low)?, unit.parse(high)?);
        if low > high {
            return Err(format!(
                "invalid range {text:?}: the start is greater than the end"
            ));
        }
        Ok(Self::Between(low, high))
    }

    /// Draws a value.
    pub fn draw(&self, prng: &mut Prng) -> u64 {
        match self {
            Self::One(amounts) => *prng.pick(amounts),
            Self::Between(low, high) => prng.between(*low, *high),
        }
    }

    /// Returns the largest possible value.
    #[must_use]
    pub fn largest(&self) -> u64 {
        match self {
            Self::One(amounts) => amounts.iter().copied().max().unwrap_or(0),
            Self::Between(_, high) => *high,
        }
    }

    /// Returns the smallest possible value.
    #[must_use]
    pub fn smallest(&self) -> u64 {
        match self {
            Self::One(amounts) => amounts.iter().copied().min().unwrap_or(0),
            Self::Between(low, _) => *low,
        }
    }

    /// Draws a duration, rounded down to whole milliseconds if that stays within the range.
    pub fn draw_time(&self, prng: &mut Prng) -> u64 {
        let drawn = self.draw(prng);
        let rounded = drawn / 1_000 * 1_000;
        if rounded >= self.smallest() && matches!(self, Self::Between(..)) {
            rounded
        } else {
            drawn
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_round_trip() {
        for (unit, text, amount) in [
            (Unit::Time, "250ms", 250_000),
            (Unit::Time, "3s", 3_000_000),
            (Unit::Time, "17us", 17),
            (Unit::Chance, "1%", 10_000),
            (Unit::Chance, "0.5%", 5_000),
            (Unit::Chance, "0%", 0),
            (Unit::Count, "7", 7),
        ] {
            assert_eq!(unit.parse(text), Ok(amount), "{text}");
            assert_eq!(unit.render(amount), text);
        }
        assert_eq!(Unit::Time.parse("0"), Ok(0));
        assert!(Unit::Time.parse("5").unwrap_err().contains("needs a unit"));
        assert!(Unit::Count.parse("-1").is_err() && Unit::Chance.parse("7").is_err());
    }

    #[test]
    fn parses_ranges_and_rejects_reversed_bounds() {
        let between = |low, high| Ok(AmountDistribution::Between(low, high));
        assert_eq!(
            AmountDistribution::parse("500ms..1500ms", Unit::Time),
            between(500_000, 1_500_000)
        );
        assert_eq!(
            AmountDistribution::parse("20..40ms", Unit::Time),
            between(20_000, 40_000)
        );
        assert_eq!(
            AmountDistribution::parse("0..5%", Unit::Chance),
            between(0, 50_000)
        );
        assert_eq!(
            AmountDistribution::parse("2..5", Unit::Count),
            between(2, 5)
        );
        assert!(
            AmountDistribution::parse("2s..1s", Unit::Time)
                .unwrap_err()
                .contains("the start is greater than the end")
        );
        assert!(AmountDistribution::parse("1..2", Unit::Time).is_err());
    }

    #[test]
    fn drawn_times_are_in_range_and_rounded() {
        let mut prng = Prng::new(3);
        let times = AmountDistribution::Between(500, 1_500_000);
        for _ in 0..1000 {
            let drawn = times.draw_time(&mut prng);
            assert!((500..=1_500_000).contains(&drawn));
            assert!(drawn.is_multiple_of(1000) || drawn < 1000);
        }
        assert_eq!((times.smallest(), times.largest()), (500, 1_500_000));
    }
}
