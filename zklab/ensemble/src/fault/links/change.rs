//! Partial update of a link's settings, as given to `link set`, and parsers for its values.

use serde::{Deserialize, Serialize};

use crate::net::link::LinkFaults;

#[doc(hidden)]
pub use crate::compat::in_fault_links_change::*;

/// Partial update of a link's fault settings. Fields that are `None` stay unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkChange {
    /// One-way delay, in microseconds.
    pub delay_us: Option<u64>,
    /// Random variation of the delay, in microseconds.
    pub jitter_us: Option<u64>,
    /// Probability that a packet is lost.
    pub loss: Option<f64>,
    /// Mean length of a loss burst, in packets.
    pub burst: Option<f64>,
    /// Probability that a packet is duplicated.
    pub duplicate: Option<f64>,
    /// Probability that a packet is reordered.
    pub reorder: Option<f64>,
    /// Probability that a packet is corrupted.
    pub corrupt: Option<f64>,
    /// Bandwidth limit, in bits per second.
    pub rate_bps: Option<u64>,
    /// Size of the queue of a rate-limited link, in bytes.
    pub queue_bytes: Option<u64>,
}

impl LinkChange {
    /// Returns true if no field is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns true if this change sets every field that `other` sets.
    #[must_use]
    pub fn sets_all_fields_of(&self, other: &Self) -> bool {
        fn overrides<T>(new: Option<T>, old: Option<T>) -> bool {
            new.is_some() || old.is_none()
        }
        overrides(self.delay_us, other.delay_us)
            && overrides(self.jitter_us, other.jitter_us)
            && overrides(self.loss, other.loss)
            && overrides(self.burst, other.burst)
            && overrides(self.duplicate, other.duplicate)
            && overrides(self.reorder, other.reorder)
            && overrides(self.corrupt, other.corrupt)
            && overrides(self.rate_bps, other.rate_bps)
            && overrides(self.queue_bytes, other.queue_bytes)
    }

    /// Returns this change with its unset fields taken from `other`.
    #[must_use]
    pub fn with_defaults(&self, other: &Self) -> Self {
        Self {
            delay_us: self.delay_us.or(other.delay_us),
            jitter_us: self.jitter_us.or(other.jitter_us),
            loss: self.loss.or(other.loss),
            burst: self.burst.or(other.burst),
            duplicate: self.duplicate.or(other.duplicate),
            reorder: self.reorder.or(other.reorder),
            corrupt: self.corrupt.or(other.corrupt),
            rate_bps: self.rate_bps.or(other.rate_bps),
            queue_bytes: self.queue_bytes.or(other.queue_bytes),
        }
    }

    /// Returns a short description, such as `delay 20ms, loss 1%`.
    #[must_use]
    pub fn brief(&self) -> String {
        let mut parts = Vec::new();
        parts.extend(
            self.delay_us
                .map(|us| format!("delay {}", format_duration(us))),
        );
        parts.extend(
            self.jitter_us
                .map(|us| format!("jitter {}", format_duration(us))),
        );
        parts.extend(self.loss.map(|one| format!("loss {}", percent(one))));
        parts.extend(self.burst.map(|length| format!("burst {length}")));
        parts.extend(self.duplicate.map(|one| format!("dup {}", percent(one))));
        parts.extend(self.reorder.map(|one| format!("reorder {}", percent(one))));
        parts.extend(self.corrupt.map(|one| format!("corrupt {}", percent(one))));
        parts.extend(
            self.rate_bps
                .map(|bps| format!("rate {}", format_rate(bps))),
        );
        parts.extend(self.queue_bytes.map(|bytes| format!("queue {bytes}")));
        parts.join(", ")
    }

    /// Applies the change to a link's settings.
    pub fn apply(&self, to: &mut LinkFaults) {
        fn set_if_some<T: Copy>(field: &mut T, value: Option<T>) {
            *field = value.unwrap_or(*field);
        }
        set_if_some(&mut to.delay_us, self.delay_us);
        set_if_some(&mut to.jitter_us, self.jitter_us);
        set_if_some(&mut to.loss, self.loss);
        set_if_some(&mut to.burst, self.burst);
        set_if_some(&mut to.duplicate, self.duplicate);
        set_if_some(&mut to.reorder, self.reorder);
        set_if_some(&mut to.corrupt, self.corrupt);
        set_if_some(&mut to.rate_bps, self.rate_bps);
        set_if_some(&mut to.queue_bytes, self.queue_bytes);
    }
}

/// Formats a probability, such as `1%`.
#[must_use]
pub fn percent(probability: f64) -> String {
    // Two decimal places are enough to reproduce typical input.
    format!("{}%", (probability * 10_000.0).round() / 100.0)
}

/// Formats a duration, such as `20ms` or `1500µs`.
#[must_use]
pub fn format_duration(us: u64) -> String {
    if us.is_multiple_of(1000) {
        format!("{}ms", us / 1000)
    } else {
        format!("{us}µs")
    }
}

/// Formats a bit rate, such as `10mbit`.
#[must_use]
pub fn format_rate(bps: u64) -> String {
    match bps {
        _ if bps.is_multiple_of(1_000_000_000) => format!("{}gbit", bps / 1_000_000_000),
        _ if bps.is_multiple_of(1_000_000) => format!("{}mbit", bps / 1_000_000),
        _ if bps.is_multiple_of(1000) => format!("{}kbit", bps / 1000),
        _ => format!("{bps}bit"),
    }
}

/// Parses a probability: `1%`, `0.5 %` or `0.01`.
///
/// # Errors
/// Fails if the text is not a number between 0 and 1 (100 %).
pub fn parse_probability(text: &str) -> Result<f64, String> {
    let (number, scale) = match text.strip_suffix('%') {
        Some(number) => (number.trim(), 100.0),
        None => (text, 1.0),
    };
    let number: f64 = number
        .parse()
        .map_err(|_| format!("{text:?} is not a probability such as 1% or 0.01"))?;
    let probability = number / scale;
    if (0.0..=1.0).contains(&probability) {
        Ok(probability)
    } else if (0.0..=100.0).contains(&number) {
        Err(format!(
            "a number without % must be between 0 and 1; did you mean {text}%?"
        ))
    } else {
        Err(format!("{text:?} is not between 0 and 100%"))
    }
}

/// Parses a rate into bits per second: `10mbit`, `500kbit`, `1gbit`.
///
/// # Errors
/// Fails if the text is not a positive rate with a unit.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let units = [("gbit", 1e9), ("mbit", 1e6), ("kbit", 1e3), ("bit", 1.0)];
    parse_scaled(text, &units)
        .filter(|bits| *bits > 0)
        .ok_or_else(|| format!("{text:?} is not a rate such as 10mbit, 500kbit or 1gbit"))
}

/// Parses a size into bytes: `64k`, `1m`, `1500`.
///
/// # Errors
/// Fails if the text is not a valid size.
pub fn parse_size(text: &str) -> Result<u64, String> {
    parse_scaled(text, &[("m", 1_048_576.0), ("k", 1024.0), ("", 1.0)])
        .ok_or_else(|| format!("{text:?} is not a size such as 64k, 1m or 1500"))
}

/// Parses a mean burst length, in packets.
///
/// # Errors
/// Fails if the text is not a number from 1 to 1,000,000.
pub fn parse_burst(text: &str) -> Result<f64, String> {
    text.parse()
        .ok()
        .filter(|length| (1.0..=1e6).contains(length))
        .ok_or_else(|| format!("{text:?} is not a mean burst length such as 5"))
}

fn parse_scaled(text: &str, units: &[(&str, f64)]) -> Option<u64> {
    let lower = text.to_lowercase();
    let (number, scale) = units
        .iter()
        .find_map(|(unit, scale)| Some((lower.strip_suffix(unit)?, *scale)))?;
    let value = number.trim().parse::<f64>().ok()? * scale;
    // An `f64` represents every integer up to this bound exactly.
    (0.0..9e15).contains(&value).then_some(value as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_keeps_unset_fields() {
        let mut link = LinkFaults {
            loss: 0.5,
            delay_us: 7,
            ..LinkFaults::default()
        };
        let change = LinkChange {
            delay_us: Some(20_000),
            ..LinkChange::default()
        };
        assert!(!change.is_empty() && LinkChange::default().is_empty());
        change.apply(&mut link);
        assert!(link.delay_us == 20_000 && (link.loss - 0.5).abs() < f64::EPSILON);
    }

    #[test]
    fn parses_units_and_rejects_invalid_amounts() {
        assert_eq!(parse_probability("1%"), Ok(0.01));
        assert_eq!(parse_probability("0.25"), Ok(0.25));
        assert_eq!(parse_rate("10mbit"), Ok(10_000_000));
        assert_eq!(parse_rate("1.5Gbit"), Ok(1_500_000_000));
        assert_eq!(parse_size("64k"), Ok(65_536));
        assert_eq!(parse_size("1500"), Ok(1500));
        assert_eq!(parse_burst("5"), Ok(5.0));
        for wrong in ["", "x", "101%", "-1%", "1.1", "NaN", "inf"] {
            assert!(parse_probability(wrong).is_err(), "{wrong}");
        }
        for wrong in ["", "10", "mbit", "-1mbit", "0bit", "1e30gbit", "10mb"] {
            assert!(parse_rate(wrong).is_err(), "{wrong}");
        }
        assert!(parse_size("64q").is_err() && parse_size("-1").is_err());
        assert!(parse_burst("0").is_err() && parse_burst("NaN").is_err());
    }
}
