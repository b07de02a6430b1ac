//! Selects the transactions that stand for the differences between the servers' logs. A failed run
//! saves the messages about them, and the root-cause analysis follows them.

use std::collections::BTreeSet;

use zkd_proto::ids::Zxid;
use zklab_check::logs::OnDiskState;

/// Returns the first and the last zxid of each series of one epoch that one log has and another
/// log skips.
pub fn divergence_points(logs: &[OnDiskState]) -> BTreeSet<Zxid> {
    let mut points = BTreeSet::new();
    for own in logs {
        let logged = BTreeSet::from_iter(&own.zxids);
        let (Some(first), Some(last)) = (logged.first(), logged.last()) else {
            continue;
        };
        let is_skipped = |zxid: &Zxid| *first < zxid && zxid < *last && !logged.contains(zxid);
        let is_alike =
            |a: &Zxid, b: &Zxid| a.epoch() == b.epoch() && is_skipped(a) == is_skipped(b);
        let series = logs.iter().flat_map(|other| other.zxids.chunk_by(is_alike));
        for skipped in series.filter(|series| is_skipped(&series[0])) {
            points.extend([skipped[0], skipped[skipped.len() - 1]]);
        }
    }
    points
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_skipped_series_of_an_epoch_has_two_points() {
        let log = |zxids: &[i64]| OnDiskState {
            zxids: zxids
                .iter()
                .map(|it| Zxid((it / 10) << 32 | (it % 10)))
                .collect(),
            ..OnDiskState::default()
        };
        let whole = log(&[11, 12, 13, 14, 21, 22, 23, 24]);
        let points =
            |other: &[i64]| Vec::from_iter(divergence_points(&[whole.clone(), log(other)]));
        assert_eq!(points(&[11, 23]), log(&[12, 14, 21, 22]).zxids);
        // A log may begin later and end earlier.
        assert_eq!(points(&[13, 14, 21]), []);
        assert_eq!(points(&[]), []);
    }
}
