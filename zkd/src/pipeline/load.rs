//! How many requests wait, and who may have how many of them: `globalOutstandingLimit`. And how much memory all
//! connections take together: unread answers and events, requests under way, requests of which a part has come.
//!
//! Law kept here: a lane with nothing on its way is always read, for nothing would wake it.
//!
//! Of memory there is one limit for all. In the upper half of it nobody is read from who has anything unread or under
//! way; beyond it [`ZkServer`](super::ZkServer) gives up whoever has most. A connection is counted in whole
//! [grains](GRAIN), so that small requests and answers cost nothing here.
//!
//! The room is shared. Were there no shares, whoever is woken first after a batch of commits would take all of it,
//! every time, and the others would get one request through in each round: with 256 clients of 64 writes the 99th
//! percentile of the latency was nine times the mean. Apache has no shares. Where so many ask that a share would be
//! a few requests, each may have [`GROUP`] all the same, as long as they are small: one at a time each of them costs
//! a wake-up and two system calls, which halved the rate of such clients.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::lane::Lane;
use super::throttle::RequestQueue;

/// Small requests that any connection may have on its way, unless the whole limit is less.
const GROUP: usize = 16;
/// What small is, in bytes: a group of them is 64 KiB at the most, where one large request may be a MiB.
const SMALL: usize = 4 << 10;

/// Bytes below which nothing is counted of a connection.
const GRAIN: usize = 16 << 10;
/// Bytes of requests that may be under way before each connection has only its share: enough to keep any disk busy,
/// and little enough for what a leader and the links to its learners make of them.
const ASKED_MAX: usize = 32 << 20;
/// What all connections may take together if nobody says more.
const KEPT_MAX: usize = 1 << 30;

/// Whole grains of so many bytes.
fn grains(bytes: usize) -> usize {
    bytes & !(GRAIN - 1)
}

/// What one lane adds to the load of its server.
#[derive(Clone, Copy, Default)]
pub(super) struct LaneLoad {
    /// Requests that wait.
    pub(super) pending: usize,
    /// More have come, and are not read for the sake of the limit.
    pub(super) held: bool,
    /// Answers are owed that need nothing but room.
    pub(super) owes: bool,
    /// Bytes of the requests that wait.
    pub(super) asked: usize,
    /// All bytes, those among them.
    pub(super) kept: usize,
    /// Bytes of the requests among them that are large (`largeRequestThreshold`).
    pub(super) large: usize,
}

impl LaneLoad {
    /// Whether a lane with this load counts for nothing.
    pub(super) fn is_none(self) -> bool {
        self.pending == 0 && !self.held && self.kept < GRAIN
    }

    fn busy(self) -> usize {
        usize::from(self.pending > 0 || self.held)
    }
}

/// What waits in all lanes of a server.
pub(super) struct Load {
    outstanding: AtomicUsize,
    /// Lanes that have requests, or would have.
    busy: AtomicUsize,
    /// Lanes that would have more.
    held: AtomicUsize,
    /// Lanes that owe answers.
    owing: AtomicUsize,
    asked: AtomicUsize,
    kept: AtomicUsize,
    kept_max: AtomicUsize,
    /// Connections with something large to answer or to send, which take turns.
    turns: AtomicUsize,
    /// Bytes of the large requests under way.
    large: AtomicUsize,
    /// Connections that wait for `request_throttle_max_requests`.
    pub(super) queue: RequestQueue,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            outstanding: AtomicUsize::default(),
            busy: AtomicUsize::default(),
            held: AtomicUsize::default(),
            owing: AtomicUsize::default(),
            asked: AtomicUsize::default(),
            kept: AtomicUsize::default(),
            kept_max: AtomicUsize::new(KEPT_MAX),
            turns: AtomicUsize::default(),
            large: AtomicUsize::default(),
            queue: RequestQueue::default(),
        }
    }
}

impl Load {
    /// Requests that wait.
    pub(super) fn outstanding(&self) -> usize {
        self.outstanding.load(Ordering::Relaxed)
    }

    /// A lane has changed.
    pub(super) fn change(&self, before: LaneLoad, after: LaneLoad) {
        let change = |counter: &AtomicUsize, before: usize, after: usize| {
            if after > before {
                counter.fetch_add(after - before, Ordering::Relaxed);
            } else if after < before {
                counter.fetch_sub(before - after, Ordering::Relaxed);
            }
        };
        change(&self.outstanding, before.pending, after.pending);
        change(&self.busy, before.busy(), after.busy());
        change(&self.held, before.held.into(), after.held.into());
        change(&self.owing, before.owes.into(), after.owes.into());
        // What was asked is a part of what is kept: mostly there is not a grain of either.
        if (before.kept | after.kept) >= GRAIN {
            change(&self.asked, grains(before.asked), grains(after.asked));
            change(&self.kept, grains(before.kept), grains(after.kept));
        }
        if (before.large | after.large) != 0 {
            change(&self.large, before.large, after.large);
        }
    }

    /// Requests that wait, with what is not counted yet of this lane.
    pub(super) fn outstanding_with(&self, lane: &Lane) -> usize {
        self.outstanding() + lane.load().pending - lane.counted.pending
    }

    /// Bytes of large requests under way, with what is not counted yet of this lane.
    pub(super) fn large_with(&self, lane: &Lane) -> usize {
        self.large.load(Ordering::Relaxed) + lane.load().large - lane.counted.large
    }

    /// Whether any lane owes answers that need nothing but room.
    pub(super) fn has_owing(&self) -> bool {
        self.owing.load(Ordering::Relaxed) > 0
    }

    /// Whether large answers wait for their turn.
    pub(super) fn has_turns(&self) -> bool {
        self.turns.load(Ordering::Relaxed) > 0
    }

    /// A connection waits for a turn, or has one; or it has had it.
    pub(super) fn change_turns(&self, begins: bool) {
        if begins {
            self.turns.fetch_add(1, Ordering::Relaxed);
        } else {
            self.turns.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Limits the memory of all connections together.
    pub(super) fn set_kept_max(&self, bytes: usize) {
        self.kept_max.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn kept_max(&self) -> usize {
        self.kept_max.load(Ordering::Relaxed)
    }

    /// Whether all connections together have more than `parts` eighths of what they may have.
    pub(super) fn is_beyond(&self, parts: usize) -> bool {
        self.kept.load(Ordering::Relaxed) > self.kept_max() / 8 * parts
    }

    /// Whether a lane with this load must not have another request, of so many bytes: there are as many as
    /// `limit` allows, or somebody else waits for room, and it has its share. `counted` is what is counted of it
    /// here.
    pub(super) fn is_full_for(
        &self,
        lane: LaneLoad,
        bytes: usize,
        counted: LaneLoad,
        limit: usize,
    ) -> bool {
        let waiting = lane.pending;
        if waiting == 0 {
            return false;
        }
        let over = self.outstanding() + (waiting - counted.pending) > limit;
        let others_wait = self.held.load(Ordering::Relaxed) > usize::from(counted.held);
        let busy = self.busy.load(Ordering::Relaxed) + 1 - counted.busy();
        if bytes > SMALL {
            let max = ASKED_MAX.min(self.kept_max() / 8);
            let others = self.asked.load(Ordering::Relaxed) - grains(counted.asked);
            if others + lane.asked + bytes > max && lane.asked + bytes > max / busy {
                return true;
            }
        }
        let group = if bytes <= SMALL { GROUP.min(limit) } else { 0 };
        (over || others_wait) && waiting >= group.max(limit / busy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asking(pending: usize, grains: usize) -> LaneLoad {
        let asked = grains * GRAIN;
        LaneLoad {
            pending,
            asked,
            kept: asked,
            ..LaneLoad::default()
        }
    }

    fn load_of(lanes: &[LaneLoad]) -> Load {
        let load = Load::default();
        load.set_kept_max(80 * GRAIN);
        for &lane in lanes {
            load.change(LaneLoad::default(), lane);
        }
        load
    }

    #[test]
    fn beyond_an_eighth_of_the_memory_large_requests_get_only_their_share() {
        for (mine, others, bytes, is_full) in [
            (7, 2, GRAIN, false),
            (7, 2, GRAIN + 1, true),
            (4, 9, GRAIN, false),
            (4, 9, GRAIN + 1, true),
            (9, 9, SMALL, false),
            (9, 9, SMALL + 1, true),
        ] {
            let lane = asking(1, mine);
            let load = load_of(&[lane, asking(1, others)]);
            assert_eq!(
                load.is_full_for(lane, bytes, lane, 1000),
                is_full,
                "{mine} {others} {bytes}"
            );
        }
    }

    #[test]
    fn a_share_counts_once_somebody_waits() {
        let waiter = LaneLoad {
            held: true,
            ..LaneLoad::default()
        };
        for (pending, other, is_full) in [
            (90, asking(1, 0), false),
            (49, waiter, false),
            (50, waiter, true),
        ] {
            let lane = asking(pending, 0);
            assert_eq!(
                load_of(&[lane, other]).is_full_for(lane, 10, lane, 100),
                is_full,
                "{pending}"
            );
        }
    }

    #[test]
    fn memory_is_counted_in_grains_and_judged_in_eighths() {
        assert!(asking(0, 0).is_none() && !asking(0, 1).is_none());
        let load = load_of(&[asking(0, 40)]);
        assert!(load.is_beyond(3) && !load.is_beyond(4));
    }

    #[test]
    fn what_is_asked_is_counted_also_while_what_is_kept_stays() {
        let asked = asking(1, 2);
        let answered = LaneLoad { asked: 0, ..asked };
        let load = load_of(&[asked]);
        load.change(asked, answered);
        assert_eq!(load.asked.load(Ordering::Relaxed), 0);
    }
}
