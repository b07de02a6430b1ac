//! Checks the responses and watch events that a simulated client receives.

use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{Reader, Record};
use zkd_proto::record::data::Stat;
use zkd_proto::record::keeper::FEATURE_FLAGS;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{MultiHeader, ReplyHeader, WatcherEvent, xid};

use super::requests::{ATOMIC_PAIR_PATHS, INVALID_CREATE_PATH};
use super::{Client, PendingRequest};
use crate::check::{AckedWrite, CheckerState, Violation, WriteRequest};

impl Client {
    /// Handles a complete frame on an attached connection. Returns false if the session has ended.
    pub(super) fn on_frame(&mut self, frame: &[u8], checks: &mut CheckerState) -> bool {
        let mut from = Reader::new(frame);
        let header =
            ReplyHeader::decode(&mut from).expect("every frame begins with a reply header");
        if let Some(removed) = self.removed_history.clone() {
            return self.on_frame_after_history_loss(&header, &removed, checks);
        }
        match header.xid {
            xid::NOTIFICATION => {
                let event = WatcherEvent::decode(&mut from).expect("a notification holds an event");
                checks.coverage.events += 1;
                if let Some(evidence) = self.watches.on_event(event.kind, &event.path, header.zxid)
                {
                    self.report_violation(checks, "WatchOnce", evidence);
                }
                true
            }
            xid::PING => true,
            _ => self.on_reply(header, &mut from, checks),
        }
    }

    fn on_reply(
        &mut self,
        header: ReplyHeader,
        from: &mut Reader<'_>,
        checks: &mut CheckerState,
    ) -> bool {
        let Some(pending) = self.pending.pop_front() else {
            let evidence = format!("unexpected response without a pending request: {header:?}");
            self.report_violation(checks, "SessionFifo", evidence);
            return false;
        };
        if pending.xid != header.xid {
            let evidence = format!("expected the response to {:?}, got {header:?}", pending.xid);
            self.report_violation(checks, "SessionFifo", evidence);
            return false;
        }

        if header.zxid < self.session_state.last_zxid {
            let evidence = format!(
                "{header:?} after the client had seen {}",
                self.session_state.last_zxid
            );
            self.report_violation(checks, "MonotonicReads", evidence);
        }
        self.session_state.last_zxid = self.session_state.last_zxid.max(header.zxid);

        let err = ErrorCode::from_code(header.err).expect("a valid ZooKeeper error code");
        if pending.op.is_write() {
            self.on_write_response(&pending, header, err, from, checks);
        } else {
            self.record_read_after_reconnect(header.zxid, checks);
            self.on_read_response(&pending, header, err, from, checks);
        }
        pending.op != OpCode::CloseSession
    }

    fn on_write_response(
        &mut self,
        pending: &PendingRequest,
        header: ReplyHeader,
        err: ErrorCode,
        from: &mut Reader<'_>,
        checks: &mut CheckerState,
    ) {
        // With Keeper's extensions, the client's own server rejects this without a transaction.
        if self.keeper.is_some()
            && pending.may_be_oversized
            && is_bad_arguments(pending.op, err, from.clone())
        {
            return;
        }

        // The history cannot show this mix-up, because an error transaction has no path.
        if err == ErrorCode::BadArguments
            && matches!(pending.op, OpCode::Create | OpCode::SetData)
            && pending.path != INVALID_CREATE_PATH
        {
            let evidence = format!("{pending:?} got the error of an invalid create");
            self.report_violation(checks, "AnswerOfAnother", evidence);
        }
        self.check_keeper_response(pending, err, from, checks);

        let mut created = None;
        let mut changed = None;
        match pending.op {
            _ if err != ErrorCode::Ok || pending.keeper_write.is_some() => {}
            OpCode::Create => {
                // A response that belongs to another request may not decode as a path.
                let path = from.string("path").unwrap_or_default();
                self.seen_mzxids.insert(path.clone(), header.zxid);
                if pending.flag {
                    self.ephemerals.insert(path.clone());
                }
                changed = Some(path.clone());
                created = Some(path);
            }
            // Closing a local session produces no transaction.
            OpCode::CloseSession
                if self.starts_with_local_session && self.ephemerals.is_empty() =>
            {
                return;
            }
            OpCode::Reconfig => checks.coverage.reconfigured += 1,
            OpCode::SetData => {
                self.seen_mzxids.insert(pending.path.clone(), header.zxid);
                changed = Some(pending.path.clone());
            }
            OpCode::Multi if MultiHeader::decode(from).is_ok_and(|first| first.kind >= 0) => {
                for path in ATOMIC_PAIR_PATHS {
                    self.seen_mzxids.insert(path.to_owned(), header.zxid);
                }
            }
            // A failed multi has error code 0 in its header, and appears in the history as an
            // error.
            _ => {}
        }

        checks.on_acked(AckedWrite {
            zxid: header.zxid,
            session: self.session_state.id,
            xid: header.xid,
            asked: WriteRequest {
                op: pending.op,
                path: pending.path.clone(),
                data: pending.data.clone(),
            },
            err,
            created,
            changed,
        });
    }

    fn on_read_response(
        &mut self,
        pending: &PendingRequest,
        header: ReplyHeader,
        err: ErrorCode,
        from: &mut Reader<'_>,
        checks: &mut CheckerState,
    ) {
        let path = &pending.path;
        self.check_read_not_stale(header.zxid, checks);
        match (pending.op, err) {
            _ if path == FEATURE_FLAGS => self.on_keeper_flags(err, from, checks),
            (OpCode::GetData | OpCode::Exists, ErrorCode::Ok) => {
                if pending.op == OpCode::GetData {
                    from.buffer("data")
                        .expect("a getData response contains data");
                }
                let stat = Stat::decode(from).expect("a read response contains a Stat");
                self.versions.insert(path.clone(), stat.version);
                self.on_znode_found(path, stat.mzxid, checks);
                if pending.flag {
                    self.watches.arm_data(path, stat.mzxid);
                }
            }
            (OpCode::GetChildren2, ErrorCode::Ok) => {
                let names: Option<Vec<String>> = from
                    .vector("children")
                    .expect("a getChildren2 response contains names");
                drop(names);
                let stat = Stat::decode(from).expect("a getChildren2 response contains a Stat");
                let missed = self.watches.check_children_listed(path, stat.pzxid);
                self.report_missed_watch(missed, checks);
                if pending.flag {
                    self.watches.arm_child(path, stat.pzxid);
                }
            }
            (OpCode::GetData | OpCode::Exists | OpCode::GetChildren2, ErrorCode::NoNode) => {
                self.on_znode_missing(pending, checks);
            }
            (OpCode::MultiRead, ErrorCode::Ok) => self.check_pair_atomicity(from, checks),
            (OpCode::Sync, ErrorCode::Ok) => self.on_synced(pending, header.zxid, checks),
            (OpCode::AddWatch, ErrorCode::Ok) => {
                self.watches.arm_persistent(path, pending.flag, header.zxid);
            }
            (OpCode::SetWatches2, ErrorCode::Ok) => {
                self.watches.on_watches_reregistered(header.zxid)
            }
            _ => {}
        }
    }

    fn on_znode_missing(&mut self, pending: &PendingRequest, checks: &mut CheckerState) {
        let missed = self.watches.check_read_missing(&pending.path);
        self.report_missed_watch(missed, checks);
        if self.ephemerals.contains(&pending.path) {
            let evidence = format!("{} is gone although its session is alive", pending.path);
            self.report_violation(checks, "EphemeralVanished", evidence);
        }
        if pending.flag && pending.op == OpCode::Exists {
            self.watches.arm_exist(&pending.path);
        }
    }

    /// Handles a `sync` response. Later reads must reflect every write that was acknowledged to any
    /// client before the request was sent, even across a leader change.
    fn on_synced(&mut self, pending: &PendingRequest, zxid: Zxid, checks: &mut CheckerState) {
        let Some(watermark) = &pending.watermark else {
            return;
        };
        checks.coverage.fresh_reads += 1;
        // `sync` responses arrive in order, so the watermark only rises.
        self.sync_watermark = watermark.clone();
        self.check_read_not_stale(zxid, checks);
    }

    fn check_read_not_stale(&self, zxid: Zxid, checks: &mut CheckerState) {
        if zxid < self.sync_watermark.zxid {
            let evidence = format!(
                "a read at {zxid} after a sync to {}",
                self.sync_watermark.zxid
            );
            self.report_violation(checks, "SyncFreshness", evidence);
        }
    }

    fn check_pair_atomicity(&mut self, from: &mut Reader<'_>, checks: &mut CheckerState) {
        let has_keeper_form = self.keeper.as_ref().is_some_and(|keeper| keeper.has_reads);
        let values: Vec<_> = ATOMIC_PAIR_PATHS
            .iter()
            .map(|_| {
                let header = MultiHeader::decode(from).expect("one result for each read");
                if header.err != 0 {
                    assert_eq!(
                        header.kind >= 0,
                        has_keeper_form,
                        "the form of a failed read"
                    );
                    if !has_keeper_form {
                        from.int("err").expect("an error result holds its code");
                    }
                    return None;
                }
                let data = from.buffer("data").expect("a getData result contains data");
                Stat::decode(from).expect("a getData result contains a Stat");
                data
            })
            .collect();

        if values[0] != values[1] {
            let evidence = format!("one read shows {values:?}");
            self.report_violation(checks, "MultiAtomicity", evidence);
        }
    }

    fn on_znode_found(&mut self, path: &str, mzxid: Zxid, checks: &mut CheckerState) {
        let missed = self.watches.check_read_found(path, mzxid);
        self.report_missed_watch(missed, checks);
        let newest = self.seen_mzxids.entry(path.to_owned()).or_insert(mzxid);
        let before = *newest;
        *newest = before.max(mzxid);
        if mzxid < before {
            let evidence = format!("{path} at {mzxid}, seen before at {before}");
            self.report_violation(checks, "MonotonicReads", evidence);
        }
        if let Some(floor) = self
            .sync_watermark
            .zxid_by_path
            .get(path)
            .filter(|floor| mzxid < **floor)
        {
            let evidence = format!("{path} at {mzxid} after a sync, written at {floor}");
            self.report_violation(checks, "SyncFreshness", evidence);
        }
    }

    fn report_missed_watch(&self, missed: Option<String>, checks: &mut CheckerState) {
        if let Some(evidence) = missed {
            self.report_violation(checks, "WatchBeforeRead", evidence);
        }
    }

    pub(super) fn report_violation(
        &self,
        checks: &mut CheckerState,
        rule: &'static str,
        evidence: String,
    ) {
        let evidence = format!(
            "client {} (session {}): {evidence}",
            self.number, self.session_state.id
        );
        checks.on_client_violation(Violation { rule, evidence });
    }
}

/// Returns true if a write, or the first operation of a multi, failed with `BadArguments`.
fn is_bad_arguments(op: OpCode, err: ErrorCode, mut body: Reader<'_>) -> bool {
    let code = ErrorCode::BadArguments.code();
    err == ErrorCode::BadArguments
        || op == OpCode::Multi && MultiHeader::decode(&mut body).is_ok_and(|it| it.err == code)
}
