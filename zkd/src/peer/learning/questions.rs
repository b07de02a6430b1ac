//! What a learner asks its leader, and for whom. Answers carry no name: they come in the order of the questions.

use super::Learning;
use crate::ids::{ConnId, LinkId, SessionId, Xid, Zxid};
use crate::peer::Core;
use crate::peer::gap::RECORDS_MOVES;
use crate::pipeline::{Delivery, Origin, Request, SYNC_ROOT};
use crate::planted::{self, Planted};
use crate::record::opcode::OpCode;
use crate::record::quorum::{QuorumPacket, packet};
use crate::zab::wire;

/// Who waits for an answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Asker {
    Client(ConnId),
    Observer(LinkId),
    /// This server itself, when it begins to serve.
    Server,
}

impl Learning {
    pub(super) fn on_request(&mut self, request: Request) {
        let Request {
            session,
            cxid,
            op,
            payload,
            ids,
            origin,
        } = request;
        if op == OpCode::Sync
            && let Origin::Local(conn) = origin
        {
            self.syncs.push_back(Asker::Client(conn));
        } else if self.has_left(session, None) {
            return;
        }
        self.zab.request(session, cxid, op.code(), payload, &ids);
    }

    /// Asks whether a session lives; without an `asker` for whichever connection came with it.
    pub(super) fn revalidate(
        &mut self,
        core: &Core,
        asker: Option<Asker>,
        session: SessionId,
        timeout_ms: i32,
    ) {
        if self.takes_observers(core) {
            self.came_back.insert(session, asker);
        }
        self.revalidations.push_back(asker);
        self.zab.revalidate(session, timeout_ms);
    }

    /// Finds out whether connections can be kept when this leader is lost, and when those go on that were kept for it.
    pub(super) fn greet(&mut self, core: &mut Core) {
        // Moves between the observers of one master are not recorded.
        if !core.keeps_connections() || self.master.is_some() {
            return core.give_up_gap("this observer is served by a follower now");
        }
        self.revalidate(core, Some(Asker::Server), RECORDS_MOVES, 0);
        if core.gap.is_some_and(|gap| gap.epoch == self.zab.epoch())
            && !planted::is(Planted::DoubleWrite)
        {
            // The same leader. It takes nothing from the old link any more, and what it took is committed before this.
            self.syncs.push_back(Asker::Server);
            self.zab.request(
                SessionId::NONE,
                Xid(0),
                OpCode::Sync.code(),
                SYNC_ROOT.into(),
                &[],
            );
        }
    }

    pub(super) fn on_synced(&mut self, core: &mut Core) {
        match self.syncs.pop_front() {
            Some(Asker::Client(conn)) => core.out.deliver.push(Delivery::SyncDone(conn)),
            Some(Asker::Server) => core.end_gap(self.zab.epoch(), true),
            Some(Asker::Observer(link)) => self
                .observers
                .tell(link, QuorumPacket::bare(packet::SYNC, Zxid::ZERO)),
            None => {}
        }
    }

    pub(super) fn on_revalidated(&mut self, core: &mut Core, session: SessionId, valid: bool) {
        if !valid {
            self.came_back.remove(&session);
        }
        match self.revalidations.pop_front().flatten() {
            Some(Asker::Observer(link)) => {
                self.observers.tell(link, wire::revalidated(session, valid))
            }
            Some(Asker::Server) => {
                self.records_moves = valid;
                if self.syncs.front() != Some(&Asker::Server) {
                    core.end_gap(self.zab.epoch(), valid);
                }
            }
            _ => core
                .out
                .deliver
                .push(Delivery::Revalidated { session, valid }),
        }
    }
}
