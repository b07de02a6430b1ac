//! Tests with histories of the third-party client (the zookeeper-client crate), which hides zxids.

use zkd_proto::ids::{SessionId, Zxid};

use super::{history, op, ops, register, stat, violated, with_outcome};
use crate::Rule;
use crate::history::{EventLine, HistoryLine, OpKind, OpLine, Outcome, WatchEventType};

/// Assigns the operation to client 5, a third-party client, and removes the response's zxid.
fn hidden(mut line: OpLine<'static>) -> OpLine<'static> {
    (line.client, line.session) = (5, SessionId(5));
    line.zxid = Zxid::ZERO;
    line
}

/// Builds a read of `/r` by the third-party client.
fn hidden_get(id: u32, times: (u64, u64), mzxid: i64, version: i32, value: u32) -> OpLine<'static> {
    let get = op(id, 5, times, OpKind::Get, "/r", 0);
    hidden(stat(get, 1, mzxid, version, value))
}

#[test]
fn reads_without_zxid_are_checked_by_their_stat() {
    let with = |more: Vec<OpLine<'static>>| {
        let mut lines = register();
        lines.extend(more);
        violated(&ops(lines))
    };
    let old = hidden_get(6, (81, 83), 2, 1, 2);
    let new = hidden_get(7, (84, 86), 3, 2, 3);
    assert_eq!(
        with(vec![old.clone(), new.clone()]),
        [],
        "the server may lag"
    );
    let wrong = hidden_get(6, (81, 83), 3, 2, 2);
    assert_eq!(with(vec![wrong]), [Rule::Reads], "wrong value");
    let unwritten = hidden_get(6, (81, 83), 4, 3, 77);
    assert_eq!(
        with(vec![unwritten]),
        [],
        "undecidable without a final state"
    );
    let (mut first, mut second) = (new.clone(), old.clone());
    (first.id, first.pos, second.id, second.pos) = (6, 6, 7, 7);
    assert_eq!(
        with(vec![first, second]),
        [Rule::SessionFifo],
        "goes back in time"
    );
    // The client wrote another znode at zxid 4, so it must see the register's write at zxid 3.
    let mut own = op(6, 5, (81, 82), OpKind::Create, "/x", 4);
    own.mzxid = Zxid(4);
    let mut late = old.clone();
    (late.id, late.pos, late.xid) = (7, 7, 7);
    assert_eq!(with(vec![own.clone(), late.clone()]), [Rule::SessionFifo]);
    // After a `sync` request, a read must reflect all previously acknowledged writes.
    let sync = hidden(op(6, 5, (81, 83), OpKind::Sync, "/", 0));
    assert_eq!(with(vec![sync.clone(), late]), [Rule::Sync]);
    assert_eq!(with(vec![sync, new]), []);
    let gone = |own_write_at: i64| {
        let mut own = own.clone();
        (own.zxid, own.mzxid) = (Zxid(own_write_at), Zxid(own_write_at));
        let get = hidden(op(7, 5, (83, 84), OpKind::Get, "/r", 0));
        with(vec![own, with_outcome(get, Outcome::Failed(-101))])
    };
    assert_eq!(gone(4), [Rule::Reads], "the znode was never deleted");
    let rejected = hidden(op(7, 5, (83, 84), OpKind::Set, "/r", 0));
    let mut rejected = with_outcome(rejected, Outcome::Failed(-103));
    rejected.expected = 2;
    assert_eq!(
        with(vec![own.clone(), rejected.clone()]),
        [Rule::Reads],
        "version 2 was current"
    );
    rejected.expected = 1;
    assert_eq!(with(vec![own, rejected]), []);
}

#[test]
fn delete_without_zxid_takes_effect_within_its_bounds() {
    // Created at zxid 4, deleted by the third-party client between 4 and 6, re-created at 8.
    let with = |more: Vec<OpLine<'static>>| {
        let mut lines = register();
        lines.push(op(6, 1, (81, 82), OpKind::Create, "/n", 4));
        lines.push(hidden(op(7, 5, (85, 86), OpKind::Delete, "/n", 0)));
        lines.push(op(8, 1, (87, 88), OpKind::Create, "/x", 7));
        lines.extend(more);
        violated(&ops(lines))
    };
    let seen = |id, zxid| stat(op(id, 2, (90, 95), OpKind::Get, "/n", zxid), 4, 4, 0, 6);
    let gone = |id, zxid| {
        with_outcome(
            op(id, 2, (90, 95), OpKind::Get, "/n", zxid),
            Outcome::Failed(-101),
        )
    };
    assert_eq!(with(vec![seen(9, 5)]), [], "not yet");
    assert_eq!(with(vec![gone(9, 5)]), [], "already");
    assert_eq!(
        with(vec![seen(9, 7)]),
        [Rule::Reads],
        "the delete completed before the write at 7 was sent"
    );
    assert_eq!(
        with(vec![gone(9, 4)]),
        [Rule::Reads],
        "the delete was sent after zxid 4 had been received"
    );
    let again = op(9, 1, (90, 92), OpKind::Create, "/n", 8);
    assert_eq!(with(vec![again.clone()]), []);
    let twice = op(10, 1, (93, 95), OpKind::Create, "/n", 9);
    assert_eq!(
        with(vec![again, twice]),
        [Rule::AckedWrites],
        "one delete, two creates"
    );
}

#[test]
fn third_party_watches_fire_before_change_is_visible() {
    let with = |znode_exists: bool, event: Option<(u32, WatchEventType, i64)>| {
        let mut lines = register();
        lines.push(op(6, 1, (81, 82), OpKind::Create, "/x", 4));
        let (mut read, mut later);
        if znode_exists {
            read = hidden_get(7, (31, 35), 1, 0, 1);
            later = hidden_get(8, (83, 84), 3, 2, 3);
        } else {
            let exists = hidden(op(7, 5, (31, 35), OpKind::Exists, "/x", 0));
            read = with_outcome(exists, Outcome::Failed(-101));
            later = hidden(stat(op(8, 5, (83, 84), OpKind::Get, "/x", 0), 4, 4, 0, 6));
        }
        (read.watch, read.pos, later.pos) = (true, 1, 3);
        lines.extend([read, later]);
        let mut lines: Vec<HistoryLine<'static>> = lines.into_iter().map(HistoryLine::Op).collect();
        lines.extend(event.map(|(pos, what, zxid)| {
            HistoryLine::Event(EventLine {
                client: 5,
                session: SessionId(5),
                conn: 1,
                pos,
                at: 82,
                what,
                path: if znode_exists { "/r" } else { "/x" },
                zxid: Zxid(zxid),
            })
        }));
        violated(&history(&lines))
    };
    assert_eq!(with(true, Some((2, WatchEventType::Changed, 2))), []);
    assert_eq!(
        with(true, Some((2, WatchEventType::Changed, -1))),
        [],
        "caught up"
    );
    assert_eq!(with(true, None), [Rule::Watches], "lost");
    assert_eq!(
        with(true, Some((4, WatchEventType::Changed, 2))),
        [Rule::Watches],
        "late"
    );
    assert_eq!(
        with(true, Some((2, WatchEventType::Changed, 3))),
        [Rule::Watches],
        "not the first"
    );
    assert_eq!(with(false, Some((2, WatchEventType::Created, 4))), []);
    assert_eq!(with(false, None), [Rule::Watches], "lost");
}

/// Regression test: only Porcupine rejected a `NoNode` for a znode that another client had created.
#[test]
fn rejected_write_follows_the_acknowledged_writes_of_other_clients() {
    let no_node = |kind, sent| {
        let create = op(1, 1, (10, 20), OpKind::Create, "/r", 1);
        let rejected = with_outcome(op(2, 2, (sent, 40), kind, "/r", 0), Outcome::Failed(-101));
        violated(&ops(vec![create, rejected]))
    };
    assert_eq!(no_node(OpKind::Set, 30), [Rule::Reads]);
    assert_eq!(no_node(OpKind::Set, 15), []);
    assert_eq!(no_node(OpKind::Get, 30), []);
}
