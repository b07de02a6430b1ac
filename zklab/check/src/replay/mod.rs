//! Replays a history in zxid order on one model of the data tree, and compares every response and
//! every watch event with that model.
//!
//! The model uses no transaction log, and ignores gaps between zxids. A field of a znode is unknown
//! until a create or a response supplies it, and is compared only if the history has recorded it.
//!
//! A write without a response is replayed if its value was read. Any other is a *doubt*, which can
//! only excuse a difference (see `doubts`). The model therefore has one state instead of one for
//! each combination of lost writes, and the replay takes linear time.
//!
//! A read that contradicts the model leaves it unchanged. After a write that contradicts it, the
//! model forgets that znode and follows the server.

mod contradiction;
mod doubts;
mod effects;
mod final_state;
mod observation;
mod outcomes;
mod schedule;
pub(crate) mod sessions;
mod set_watches;
mod tree;
mod watches;

use std::cell::OnceCell;

use hashbrown::HashMap;
use zkd_proto::ids::Zxid;

use self::contradiction::MultiSightings;
use self::doubts::DoubtTable;
use self::schedule::Step;
use self::sessions::SessionLifetime;
use self::tree::{Znode, ZnodeState};
use self::watches::WatchTable;
use crate::bounds::UNBOUNDED;
use crate::history::{History, OpIndex, PathId};
use crate::real_time::ResponseIndex;
use crate::writes::WriteIndex;
use crate::{CheckContext, Findings};

/// Model of the data tree, the sessions and the watches, at one zxid of a history.
struct Replay<'h, 'f> {
    history: &'h History,
    writes: &'h WriteIndex<'h>,
    responses: &'h ResponseIndex,
    findings: &'f mut Findings<'h>,
    /// Zxid of the current step.
    now: Zxid,
    /// After this zxid, the history may lack writes.
    recorded_until: Zxid,
    /// Indexed by path. The ancestors that the history does not name follow its own paths.
    znodes: Vec<Znode<'h>>,
    doubts: DoubtTable,
    /// Indexed by session.
    sessions: Vec<SessionLifetime>,
    watches: WatchTable<'h>,
    /// For each znode, the operations with a hidden zxid whose outcome no state has explained yet.
    unexplained_outcomes: HashMap<PathId, Vec<OpIndex>>,
    /// While the first parts of a failed multi are applied, the states to restore afterwards.
    undo_log: Option<Vec<(PathId, ZnodeState)>>,
    multi_sightings: OnceCell<MultiSightings>,
}

pub(crate) fn check<'h>(ctx: &CheckContext<'h>, findings: &mut Findings<'h>) {
    let writes = ctx.writes;
    let unrecorded_us = writes.first_unrecorded_us();
    let mut replay = Replay {
        history: writes.history,
        writes,
        responses: ctx.responses,
        findings,
        now: Zxid::ZERO,
        recorded_until: unrecorded_us.map_or(UNBOUNDED, |us| ctx.responses.committed_before(us)),
        znodes: tree::unknown_znodes(writes),
        doubts: DoubtTable::default(),
        sessions: sessions::lifetimes(writes),
        watches: WatchTable::new(ctx),
        unexplained_outcomes: HashMap::new(),
        undo_log: None,
        multi_sightings: OnceCell::new(),
    };

    for (zxid, step) in replay.schedule(ctx.sessions) {
        replay.now = zxid;
        replay.run(step);
    }
}

impl Replay<'_, '_> {
    fn run(&mut self, step: Step) {
        match step {
            Step::Write(index) => self.apply_write(index),
            Step::Close(index) => self.apply_close(index),
            Step::HiddenDelete(index, after) => self.complete_hidden_delete(index, after),
            Step::Read(index) => self.check_read(index),
            Step::Rejection(index) => self.check_rejection(index),
            Step::FinalZnode(index) => self.check_final_znode(index),
            Step::OutcomeRangeStart(index) => self.start_outcome_range(index),
            Step::Events(conn, checkpoint) => self.check_events(conn, checkpoint),
            Step::Doubt(index, end) => self.doubt_write(index, end),
            Step::OutcomeRangeEnd(index) => self.end_outcome_range(index),
            Step::End => self.check_end(),
        }
    }

    /// Returns true if all servers are known to be zkd, which guarantees more than Apache ZooKeeper.
    fn is_zkd(&self) -> bool {
        self.history.promises_fresh_sync == Some(true)
    }
}
