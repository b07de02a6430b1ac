//! Partial update of a link's settings, as given to `link set`, and parsers for its values.
//!
//! Descriptions, profiles and random faults take their settings from `LINK_SETTINGS`.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use zklab_base::time_text::format_time_value;
use zklab_net::links::link::LinkFaults;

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

/// Table with one row for each field of [`LinkChange`], in the order of messages and descriptions.
/// Random faults draw their values in this order, so reordering changes the plan of a seed.
pub(crate) const LINK_SETTINGS: &[LinkSetting] = &[
    LinkSetting {
        name: "delay",
        kind: SettingKind::Time(SettingField {
            in_change: |change| &mut change.delay_us,
            in_link: |link| &mut link.delay_us,
        }),
    },
    LinkSetting {
        name: "jitter",
        kind: SettingKind::Time(SettingField {
            in_change: |change| &mut change.jitter_us,
            in_link: |link| &mut link.jitter_us,
        }),
    },
    LinkSetting {
        name: "loss",
        kind: SettingKind::Probability(SettingField {
            in_change: |change| &mut change.loss,
            in_link: |link| &mut link.loss,
        }),
    },
    LinkSetting {
        name: "burst",
        kind: SettingKind::BurstLength(SettingField {
            in_change: |change| &mut change.burst,
            in_link: |link| &mut link.burst,
        }),
    },
    LinkSetting {
        name: "dup",
        kind: SettingKind::Probability(SettingField {
            in_change: |change| &mut change.duplicate,
            in_link: |link| &mut link.duplicate,
        }),
    },
    LinkSetting {
        name: "reorder",
        kind: SettingKind::Probability(SettingField {
            in_change: |change| &mut change.reorder,
            in_link: |link| &mut link.reorder,
        }),
    },
    LinkSetting {
        name: "corrupt",
        kind: SettingKind::Probability(SettingField {
            in_change: |change| &mut change.corrupt,
            in_link: |link| &mut link.corrupt,
        }),
    },
    LinkSetting {
        name: "rate",
        kind: SettingKind::Rate(SettingField {
            in_change: |change| &mut change.rate_bps,
            in_link: |link| &mut link.rate_bps,
        }),
    },
    LinkSetting {
        name: "queue",
        kind: SettingKind::Size(SettingField {
            in_change: |change| &mut change.queue_bytes,
            in_link: |link| &mut link.queue_bytes,
        }),
    },
];

/// Names of all link settings, in the order of [`LINK_SETTINGS`].
pub(crate) static LINK_SETTING_NAMES: LazyLock<Vec<&str>> =
    LazyLock::new(|| LINK_SETTINGS.iter().map(|setting| setting.name).collect());

/// Row of [`LINK_SETTINGS`].
pub(crate) struct LinkSetting {
    /// Name in commands, steps, profiles and scenario files.
    pub(crate) name: &'static str,
    pub(crate) kind: SettingKind,
}

/// Kind of a link setting's value, which determines its syntax, with the field that stores it.
pub(crate) enum SettingKind {
    /// Duration in microseconds.
    Time(SettingField<u64>),
    /// Probability from 0 to 1.
    Probability(SettingField<f64>),
    /// Mean number of packets.
    BurstLength(SettingField<f64>),
    /// Bits per second.
    Rate(SettingField<u64>),
    /// Number of bytes.
    Size(SettingField<u64>),
}

/// Accessors for the field of one setting in [`LinkChange`] and in [`LinkFaults`].
pub(crate) struct SettingField<T> {
    in_change: fn(&mut LinkChange) -> &mut Option<T>,
    in_link: fn(&mut LinkFaults) -> &mut T,
}

impl<T: Copy> SettingField<T> {
    /// Returns the setting's value, if the change sets it.
    pub(crate) fn get(&self, change: &LinkChange) -> Option<T> {
        // The accessor needs a mutable reference.
        let mut copy = *change;
        *(self.in_change)(&mut copy)
    }

    fn set(&self, change: &mut LinkChange, value: T) {
        *(self.in_change)(change) = Some(value);
    }

    fn copy_if_set(&self, from: &LinkChange, to: &mut LinkChange) {
        if let Some(value) = self.get(from) {
            self.set(to, value);
        }
    }

    fn apply(&self, change: &LinkChange, link: &mut LinkFaults) {
        if let Some(value) = self.get(change) {
            *(self.in_link)(link) = value;
        }
    }
}

impl SettingKind {
    /// Parses a setting's value and stores it in `change`. `parse_time` returns microseconds.
    pub(crate) fn parse_into(
        &self,
        change: &mut LinkChange,
        text: &str,
        parse_time: fn(&str) -> Result<u64, String>,
    ) -> Result<(), String> {
        match self {
            Self::Time(field) => field.set(change, parse_time(text)?),
            Self::Probability(field) => field.set(change, parse_probability(text)?),
            Self::BurstLength(field) => field.set(change, parse_burst(text)?),
            Self::Rate(field) => field.set(change, parse_rate(text)?),
            Self::Size(field) => field.set(change, parse_size(text)?),
        }
        Ok(())
    }

    /// Formats a setting's value, if the change sets it. Probabilities are rounded.
    pub(crate) fn format(&self, change: &LinkChange) -> Option<String> {
        match self {
            Self::Time(field) => field.get(change).map(format_time_value),
            Self::Probability(field) => field.get(change).map(percent),
            Self::BurstLength(field) => field.get(change).map(|length| length.to_string()),
            Self::Rate(field) => field.get(change).map(format_rate),
            Self::Size(field) => field.get(change).map(|bytes| bytes.to_string()),
        }
    }

    fn is_set(&self, change: &LinkChange) -> bool {
        match self {
            Self::Time(field) | Self::Rate(field) | Self::Size(field) => {
                field.get(change).is_some()
            }
            Self::Probability(field) | Self::BurstLength(field) => field.get(change).is_some(),
        }
    }

    fn copy_if_set(&self, from: &LinkChange, to: &mut LinkChange) {
        match self {
            Self::Time(field) | Self::Rate(field) | Self::Size(field) => {
                field.copy_if_set(from, to)
            }
            Self::Probability(field) | Self::BurstLength(field) => field.copy_if_set(from, to),
        }
    }

    fn apply(&self, change: &LinkChange, link: &mut LinkFaults) {
        match self {
            Self::Time(field) | Self::Rate(field) | Self::Size(field) => field.apply(change, link),
            Self::Probability(field) | Self::BurstLength(field) => field.apply(change, link),
        }
    }
}

impl LinkChange {
    /// Returns true if no field is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns true if this change sets every field that `other` sets.
    #[must_use]
    pub(crate) fn sets_all_fields_of(&self, other: &Self) -> bool {
        LINK_SETTINGS
            .iter()
            .filter(|setting| setting.kind.is_set(other))
            .all(|setting| setting.kind.is_set(self))
    }

    /// Returns this change with its unset fields taken from `other`.
    #[must_use]
    pub fn with_defaults(&self, other: &Self) -> Self {
        let mut merged = *other;
        for setting in LINK_SETTINGS {
            setting.kind.copy_if_set(self, &mut merged);
        }
        merged
    }

    /// Returns a short description, such as `delay 20ms, loss 1%`.
    #[must_use]
    pub fn brief(&self) -> String {
        let mut parts = Vec::new();
        for setting in LINK_SETTINGS {
            if let Some(value) = setting.kind.format(self) {
                parts.push(format!("{} {value}", setting.name));
            }
        }
        parts.join(", ")
    }

    /// Applies the change to a link's settings.
    pub fn apply(&self, to: &mut LinkFaults) {
        for setting in LINK_SETTINGS {
            setting.kind.apply(self, to);
        }
    }
}

/// Formats a probability, such as `1%`.
#[must_use]
pub fn percent(probability: f64) -> String {
    // Two decimal places are enough to reproduce typical input.
    format!("{}%", (probability * 10_000.0).round() / 100.0)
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
pub(crate) fn parse_probability(text: &str) -> Result<f64, String> {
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
pub(crate) fn parse_rate(text: &str) -> Result<u64, String> {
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
    fn table_has_one_row_for_each_field() {
        let unset = serde_json::to_value(LinkChange::default()).unwrap();
        let fields = unset.as_object().unwrap();
        assert_eq!(LINK_SETTINGS.len(), fields.len());

        for field in fields.keys() {
            let mut json = unset.clone();
            json[field] = serde_json::json!(7);
            let change: LinkChange = serde_json::from_value(json).unwrap();
            let rows = LINK_SETTINGS
                .iter()
                .filter(|setting| setting.kind.is_set(&change));
            assert_eq!(rows.count(), 1, "{field}");

            let mut link = LinkFaults::default();
            change.apply(&mut link);
            let applied = serde_json::to_value(link).unwrap();
            assert_eq!(applied[field].as_f64(), Some(7.0), "{field}");
        }
    }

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
