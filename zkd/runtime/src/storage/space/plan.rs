//! Decides what a server does about the free space of a volume.
//!
//! All amounts follow from the space that the server can use: what is free, plus what its own files
//! take. The size of the volume and the rate of writes play no part.
//!
//! Invariant: files are removed only if that restores an amount of free space that the server
//! needs, or if the next write may not fit otherwise.

/// Maximum bytes that stay free for the transactions that are logged until a purge has an effect.
const LOG_RESERVE_MAX: u64 = 256 << 20;
/// Bytes for what is written without a check: the transactions between two checks, the zeros after
/// the last one, and the small files.
const MARGIN_BYTES: u64 = 1 << 20;

/// What a server is about to store, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Demand {
    /// The size of a snapshot, or 0 on a volume without snapshots.
    pub(super) snapshot: u64,
    /// The size of the pending write, or `None` for a periodic check.
    pub(super) write: Option<u64>,
}

/// The space of one volume, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct VolumeUse {
    pub(super) free: u64,
    /// A snapshot that is being written.
    pub(super) unfinished: u64,
    /// Files that the retained snapshots do not need.
    pub(super) obsolete: u64,
    /// Further files that the newest snapshot does not need.
    pub(super) retained: u64,
    /// The newest snapshot.
    pub(super) newest_snapshot: u64,
    /// The transaction logs that the newest snapshot needs, and a new one would not.
    pub(super) current_logs: u64,
}

/// Lack of free space, from the mildest to the most severe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Shortage {
    #[default]
    None,
    /// The volume lacks its reserve. The remedies run in the background.
    Low,
    /// The remedies might be too late, so writes wait for them.
    Urgent,
    /// The write leaves no room for a snapshot, without which no log becomes obsolete.
    Critical,
    /// The write may not fit.
    Full,
}

/// What to do about one volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SpacePlan {
    pub(super) shortage: Shortage,
    /// Bytes to remove, starting with the obsolete files.
    pub(super) purge_bytes: u64,
    /// True if a snapshot would make enough of the transaction log obsolete.
    pub(super) is_snapshot_due: bool,
}

/// Returns the free bytes from which a volume has no shortage, whatever files it holds.
pub(super) fn ample_bytes(demand: Demand) -> u64 {
    free_bytes_needed(demand, LOG_RESERVE_MAX)[0].1
}

/// Returns the free bytes below which each shortage begins, the mildest first.
fn free_bytes_needed(demand: Demand, log_reserve: u64) -> [(Shortage, u64); 4] {
    let write = demand.write.unwrap_or(0);
    // A write may also make the snapshot larger.
    let critical = MARGIN_BYTES + 2 * write + demand.snapshot;
    [
        (Shortage::Low, critical + demand.snapshot + log_reserve),
        (Shortage::Urgent, critical + log_reserve / 2),
        (Shortage::Critical, critical),
        (Shortage::Full, MARGIN_BYTES + write),
    ]
}

/// Decides on the purge and the snapshot of a server that retains `retain_count` snapshots.
pub(super) fn plan_space(volume: VolumeUse, demand: Demand, retain_count: usize) -> SpacePlan {
    let removable = volume.obsolete + volume.retained;
    let own = volume.unfinished + removable + volume.newest_snapshot + volume.current_logs;
    let log_reserve = LOG_RESERVE_MAX.min((volume.free + own) / 4);

    let mut plan = SpacePlan::default();
    for (shortage, needed) in free_bytes_needed(demand, log_reserve) {
        // The room for a snapshot includes what an unfinished one has taken.
        let free = match shortage {
            Shortage::Full => volume.free,
            _ => volume.free + volume.unfinished.min(demand.snapshot),
        };
        // An idle server is in no danger, and another program may free the space again.
        if free >= needed || demand.write.is_none() && shortage > Shortage::Low {
            continue;
        }
        plan.shortage = shortage;

        let available = match shortage {
            Shortage::Critical | Shortage::Full => removable,
            _ => volume.obsolete,
        };
        let missing = needed - free;
        if plan.purge_bytes == 0 && (missing <= available || shortage == Shortage::Full) {
            plan.purge_bytes = missing.min(available);
        }
    }

    // The logs of the retained snapshots then take at most half of the reserve. Snapshots still
    // write no more than twice the bytes of the log, as at the default interval.
    let log_bytes_max = log_reserve / (2 * (retain_count as u64 + 1));
    let log_bytes_max = match plan.shortage {
        Shortage::None => u64::MAX,
        Shortage::Low | Shortage::Urgent => log_bytes_max.max(demand.snapshot / 2),
        Shortage::Critical | Shortage::Full => 0,
    };
    plan.is_snapshot_due = volume.current_logs > log_bytes_max.max(MARGIN_BYTES / 2);
    plan
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Draws sizes from 0 to 4 GiB, with the same probability for each order of magnitude.
    fn generated_cases() -> impl Iterator<Item = (VolumeUse, Demand)> {
        (0..20_000).map(|seed| {
            let mut prng = Prng::new(seed);
            let mut bytes = || {
                let bits = prng.between(10, 32);
                prng.below(1 << bits)
            };
            let volume = VolumeUse {
                free: bytes(),
                unfinished: 0,
                obsolete: bytes(),
                retained: bytes(),
                newest_snapshot: bytes(),
                current_logs: bytes(),
            };
            let demand = Demand {
                snapshot: bytes(),
                write: (seed % 4 != 0).then(|| bytes() >> 8),
            };
            (volume, demand)
        })
    }

    #[test]
    fn a_purge_ends_a_shortage_unless_the_write_is_in_danger() {
        let mut purge_count = 0;
        for (volume, demand) in generated_cases() {
            let plan = plan_space(volume, demand, 3);
            if plan.purge_bytes == 0 || plan.shortage == Shortage::Full {
                continue;
            }
            purge_count += 1;

            let of_obsolete = plan.purge_bytes.min(volume.obsolete);
            let purged = VolumeUse {
                free: volume.free + plan.purge_bytes,
                obsolete: volume.obsolete - of_obsolete,
                retained: volume.retained - (plan.purge_bytes - of_obsolete),
                ..volume
            };
            let next = plan_space(purged, demand, 3);
            assert!(next.shortage < plan.shortage, "{volume:?} {demand:?}");
            assert_eq!(next.purge_bytes, 0, "{volume:?} {demand:?}");
        }
        assert!(purge_count > 500, "{purge_count}");
    }

    #[test]
    fn retained_snapshots_go_exactly_if_a_write_and_a_snapshot_need_their_space() {
        for (volume, demand) in generated_cases() {
            let plan = plan_space(volume, demand, 3);
            let needed = (demand.write).map_or(0, |write| MIB + 2 * write + demand.snapshot);
            let context = format!("{volume:?} {demand:?}");

            if volume.free + volume.obsolete >= needed {
                assert!(plan.purge_bytes <= volume.obsolete, "{context}");
            } else if volume.free + volume.obsolete + volume.retained >= needed {
                assert_eq!(volume.free + plan.purge_bytes, needed, "{context}");
            }
            if volume.free >= ample_bytes(demand) {
                assert_eq!(plan, SpacePlan::default(), "{context}");
            }
        }
    }

    #[test]
    fn an_unfinished_snapshot_causes_no_shortage() {
        let demand = Demand {
            snapshot: 2000 * MIB,
            write: Some(100),
        };
        for unfinished in [0, 1000 * MIB, 2000 * MIB] {
            let volume = VolumeUse {
                free: 2500 * MIB - unfinished,
                unfinished,
                retained: 4000 * MIB,
                ..VolumeUse::default()
            };
            let plan = plan_space(volume, demand, 3);
            assert_eq!((plan.shortage, plan.purge_bytes), (Shortage::Low, 0));
        }
    }
}
