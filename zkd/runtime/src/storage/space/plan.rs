//! Decides what a server does about the free space of a volume.
//!
//! All amounts follow from the space that the server can use: what is free, plus what its own files
//! take. The size of the volume and the rate of writes play no part.
//!
//! Invariants:
//! - Obsolete files are removed only if that restores an amount of free space that the server
//!   needs, or if the volume is full.
//! - Retained files are removed only if the server would stop otherwise, and only if their space
//!   prevents that.

/// Maximum bytes that stay free for the transactions that are logged until a purge has an effect.
const LOG_RESERVE_MAX: u64 = 256 << 20;
/// Bytes for what is written without a check: the transactions between two checks, the zeros after
/// the last one, and the small files.
const MARGIN_BYTES: u64 = 1 << 20;
/// Bytes for the small files alone: a sync marker, the epochs, the floor, the identity, and the
/// partly used blocks. A full volume needs no other margin, because each write is then checked and
/// no zeros follow it.
const SMALL_FILES_BYTES: u64 = 64 << 10;

/// What a server is about to store, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Demand {
    /// The largest size that a snapshot may have, or 0 on a volume without snapshots.
    pub(super) snapshot: u64,
    /// Bytes by which compression may make the snapshot smaller than that.
    pub(super) snapshot_saving: u64,
    /// True if the pending write cannot do without a snapshot, as a SNAP cannot.
    pub(super) writes_snapshot: bool,
    /// The size of the pending write, or `None` for a periodic check.
    pub(super) write: Option<u64>,
}

impl Demand {
    /// Returns this demand with a compressed snapshot. What the tree has gained since the `newest`
    /// snapshot was `logged`, unless a leader has sent it, and may not compress at all.
    pub(super) fn compressed(self, newest: u64, logged: u64) -> Self {
        let snapshot = match self.writes_snapshot {
            true => self.snapshot,
            false => self.snapshot.min(newest + logged),
        };
        Self {
            snapshot,
            snapshot_saving: snapshot.saturating_sub(newest),
            ..self
        }
    }
}

/// The space of one volume, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct VolumeUse {
    pub(super) free: u64,
    /// A snapshot that is being written.
    pub(super) unfinished: u64,
    /// Files that the retained snapshots do not need.
    pub(super) obsolete: u64,
    /// Further files that the newest snapshot does not need, and recently discarded ones.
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
    /// The write leaves no margin for unchecked writes.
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
    /// True if that snapshot cannot wait, because the log is about to take all space that a purge
    /// can free.
    pub(super) is_last_chance: bool,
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

        let missing = needed - free;
        if plan.purge_bytes == 0 && (missing <= volume.obsolete || shortage == Shortage::Full) {
            plan.purge_bytes = missing.min(volume.obsolete);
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

    let Some(write) = demand.write else {
        return plan;
    };
    let for_write = SMALL_FILES_BYTES + write;
    let for_snapshot = SMALL_FILES_BYTES + demand.snapshot.saturating_sub(volume.unfinished);
    let reachable = volume.free + removable;

    // Retained files can still go later, so a snapshot that needs their space waits until the log
    // is about to take that too. Without a snapshot by then, the log could only grow.
    let [_, (_, urgent), ..] = free_bytes_needed(demand, log_reserve);
    plan.is_last_chance = plan.is_snapshot_due && reachable + volume.unfinished < urgent;
    let can_hold = |bytes: u64| reachable + demand.snapshot_saving >= bytes;
    let vital = if demand.writes_snapshot {
        Some(for_snapshot + write).filter(|bytes| can_hold(*bytes))
    } else if plan.is_last_chance && can_hold(for_snapshot) {
        Some(for_snapshot.max(for_write))
    } else {
        Some(for_write).filter(|bytes| reachable >= *bytes)
    };
    let missing = vital.unwrap_or(0).saturating_sub(volume.free);
    plan.purge_bytes = plan.purge_bytes.max(missing.min(removable));

    let has_room = volume.free + plan.purge_bytes >= for_snapshot + write;
    plan.is_snapshot_due &= plan.is_last_chance || has_room;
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
                ..Demand::default()
            };
            (volume, demand)
        })
    }

    #[test]
    fn a_purge_ends_a_shortage_unless_the_write_is_in_danger() {
        let mut purge_count = 0;
        for (volume, demand) in generated_cases() {
            let plan = plan_space(volume, demand, 3);
            let is_vital = plan.shortage >= Shortage::Critical
                && volume.free + plan.purge_bytes <= SMALL_FILES_BYTES + demand.snapshot;
            if plan.purge_bytes == 0 || plan.shortage == Shortage::Full || is_vital {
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
    fn retained_files_go_exactly_if_the_write_needs_their_space_and_then_fits() {
        for (seed, (volume, demand)) in generated_cases().enumerate() {
            let volume = VolumeUse {
                current_logs: 0,
                ..volume
            };
            let writes_snapshot = seed % 3 == 0;
            let stored = if writes_snapshot { demand.snapshot } else { 0 };
            let ample = VolumeUse {
                free: ample_bytes(demand),
                ..volume
            };
            assert_eq!(plan_space(ample, demand, 3), SpacePlan::default());

            let without_retained = volume.free + volume.obsolete;
            let with_retained = without_retained + volume.retained;
            let limits = [without_retained, with_retained];
            for needed in limits.into_iter().flat_map(|limit| [limit, limit + 1]) {
                let demand = Demand {
                    write: needed.checked_sub(SMALL_FILES_BYTES + stored),
                    writes_snapshot,
                    ..demand
                };
                let plan = plan_space(volume, demand, 3);
                let helps = needed > without_retained && needed <= with_retained;
                if demand.write.is_some() && helps {
                    assert_eq!(volume.free + plan.purge_bytes, needed);
                } else {
                    assert!(plan.purge_bytes <= volume.obsolete, "{volume:?} {demand:?}");
                }
            }
        }
    }

    #[test]
    fn a_snapshot_takes_the_space_of_retained_files_only_at_its_last_chance() {
        for (volume, demand) in generated_cases() {
            let demand = Demand {
                snapshot: 2 * MIB + demand.snapshot,
                write: Some(10),
                ..demand
            };
            let fitting = SMALL_FILES_BYTES + demand.snapshot;
            let last = MIB + 20 + demand.snapshot + LOG_RESERVE_MAX / 2;
            for (reachable, is_purged, is_due) in [
                (fitting - 1, false, true),
                (fitting, true, true),
                (last - 1, true, true),
                (last, false, false),
            ] {
                let free = SMALL_FILES_BYTES + 10 + volume.free % MIB;
                let volume = VolumeUse {
                    free,
                    retained: reachable - free,
                    current_logs: 4 * LOG_RESERVE_MAX,
                    ..VolumeUse::default()
                };
                let plan = plan_space(volume, demand, 3);
                let purge_bytes = if is_purged { fitting - free } else { 0 };
                assert_eq!(
                    (plan.purge_bytes, plan.is_snapshot_due),
                    (purge_bytes, is_due)
                );
            }
        }
    }

    #[test]
    fn a_compressed_snapshot_grows_with_the_log_up_to_the_size_of_the_tree() {
        let tree = Demand {
            snapshot: 40 * MIB,
            ..Demand::default()
        };
        for (logged, expected) in [(0, 1), (38, 39), (39, 40), (40, 40)] {
            assert_eq!(tree.compressed(MIB, logged * MIB).snapshot, expected * MIB);
        }
        let received = Demand {
            writes_snapshot: true,
            ..tree
        };
        assert_eq!(received.compressed(MIB, 0).snapshot, 40 * MIB);
    }

    #[test]
    fn an_unfinished_snapshot_causes_no_shortage() {
        let demand = Demand {
            snapshot: 2000 * MIB,
            write: Some(100),
            ..Demand::default()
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
