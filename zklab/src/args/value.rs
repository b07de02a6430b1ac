//! Parsers for command-line values: nodes, zxids, ratios and directories. The duration parser
//! is re-exported from `clock`.

use std::time::{Duration, UNIX_EPOCH};

use zkd_proto::ids::Zxid;
use zkd_proto::time::parse_wall_time_ms;
pub(crate) use zklab_base::clock::duration;
use zklab_base::event::HexZxid;
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::select::expand_numbers;

/// Parses a node, such as `n3` or `3`.
pub(crate) fn parse_node(text: &str) -> Result<NodeId, String> {
    expand_numbers(text).parse()
}

/// Parses a hexadecimal zxid, such as `0x100000003`.
///
/// # Errors
/// Fails if the text is not a zxid.
pub(crate) fn zxid(text: &str) -> Result<HexZxid, String> {
    text.parse().map(|Zxid(zxid)| HexZxid(zxid))
}

/// Parses a point in time or a plain duration, and returns how long ago that is.
pub(crate) fn parse_age(text: &str) -> Result<Duration, String> {
    duration(text).or_else(|_| {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let now_ms = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
        let then_ms = parse_wall_time_ms(text, now_ms).map_err(|error| error.to_string())?;
        let age_ms = u64::try_from(now_ms.saturating_sub(then_ms));
        age_ms
            .map(Duration::from_millis)
            .map_err(|_| format!("{text:?} is in the future"))
    })
}

/// Parses a ratio of reads to writes, such as `9:1`.
///
/// # Errors
/// Fails if the text has another form, or if both numbers are 0.
pub(crate) fn parse_read_write_ratio(text: &str) -> Result<(u32, u32), String> {
    let wrong = || format!("{text:?} is not a ratio such as 9:1");
    let (reads, writes) = text.split_once(':').ok_or_else(wrong)?;
    let number = |text: &str| text.trim().parse::<u32>().map_err(|_| wrong());
    let (reads, writes) = (number(reads)?, number(writes)?);
    match reads.checked_add(writes) {
        Some(1..) => Ok((reads, writes)),
        _ => Err(wrong()),
    }
}

/// Converts a duration to whole milliseconds, saturating at `u64::MAX`.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zxids_are_hexadecimal() {
        assert_eq!(zxid("0x100000003"), Ok(HexZxid(0x1_0000_0003)));
        let error = zxid("12").unwrap_err();
        assert_eq!(error, "\"12\" is not a zxid such as 0x100000003");
    }

    #[test]
    fn ages_are_durations_or_points_in_time() {
        for text in ["1h", "1 hour ago"] {
            assert_eq!(parse_age(text), Ok(Duration::from_secs(3600)));
        }
        assert!(parse_age("2001-03-01T14:05Z").is_ok());
        assert!(parse_age("9001-03-01T14:05Z").is_err());
    }
}
