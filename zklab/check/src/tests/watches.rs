//! Tests for child watches, persistent watches, and watches that are re-registered after a
//! reconnect.

use zkd_proto::ids::{SessionId, Zxid};

use super::{history, op, register, stat, violated, with_outcome};
use crate::Rule;
use crate::history::{EventLine, HistoryLine, OpKind, OpLine, Outcome, PartLine, WatchEventType};

/// Builds an event that client 3 receives.
fn event(
    conn: u32,
    pos: u32,
    what: WatchEventType,
    path: &'static str,
    zxid: i64,
) -> HistoryLine<'static> {
    HistoryLine::Event(EventLine {
        client: 3,
        session: SessionId(3),
        conn,
        pos,
        at: 70,
        what,
        path,
        zxid: Zxid(zxid),
    })
}

/// Assigns the operation to client 3, on connection `conn`, with the response at position `pos`.
fn on_conn(mut line: OpLine<'static>, conn: u32, pos: u32) -> OpLine<'static> {
    (line.client, line.session) = (3, SessionId(3));
    (line.conn, line.pos) = (conn, pos);
    line
}

fn violated_rules(ops: Vec<OpLine<'static>>, events: &[HistoryLine<'static>]) -> Vec<Rule> {
    let lines = ops.into_iter().map(HistoryLine::Op);
    let lines: Vec<HistoryLine<'static>> = lines.chain(events.iter().cloned()).collect();
    violated(&history(&lines))
}

/// Builds a `setWatches` of client 3, which has seen zxid `seen`. The response has position 5 and
/// zxid 3.
fn set_watches(seen: i64, watches: &[(OpKind, &'static str)]) -> OpLine<'static> {
    let mut line = op(6, 3, (81, 84), OpKind::Rewatch, "", 3);
    line.rel = Zxid(seen);
    line.parts = watches
        .iter()
        .map(|(kind, path)| PartLine {
            kind: *kind,
            path,
            expected: -1,
            version: -1,
        })
        .collect();
    on_conn(line, 2, 5)
}

#[test]
fn set_watches_reports_missed_changes() {
    let with = |request: OpLine<'static>, events: &[HistoryLine<'static>]| {
        let mut ops = register();
        // Mention the root, so that the checker knows the parent of /r.
        ops.push(op(7, 4, (81, 82), OpKind::Sync, "/", 3));
        ops.push(request);
        violated_rules(ops, events)
    };
    let changed = |pos, path| event(2, pos, WatchEventType::Changed, path, -1);
    let get = [(OpKind::Get, "/r")];
    assert_eq!(with(set_watches(1, &get), &[changed(1, "/r")]), []);
    assert_eq!(with(set_watches(1, &get), &[]), [Rule::Watches], "lost");
    assert_eq!(with(set_watches(3, &get), &[]), [], "nothing was missed");
    assert_eq!(
        with(set_watches(3, &get), &[changed(1, "/r")]),
        [Rule::Watches],
        "spurious"
    );
    let twice = [changed(1, "/r"), changed(2, "/r")];
    assert_eq!(with(set_watches(1, &get), &twice), [Rule::Watches], "twice");
    assert_eq!(
        with(set_watches(1, &get), &[changed(6, "/r")]),
        [Rule::Watches],
        "late"
    );
    let other = [changed(1, "/r"), changed(2, "/q")];
    assert_eq!(
        with(set_watches(1, &get), &other),
        [Rule::Watches],
        "no such watch"
    );

    let exists = [(OpKind::Exists, "/r")];
    let created = event(2, 1, WatchEventType::Created, "/r", -1);
    assert_eq!(with(set_watches(1, &exists), &[created]), []);
    assert_eq!(
        with(set_watches(1, &exists), &[]),
        [Rule::Watches],
        "/r exists"
    );
    let child = [(OpKind::Children, "/")];
    let children = event(2, 1, WatchEventType::Children, "/", -1);
    assert_eq!(with(set_watches(1, &child), &[]), []);
    assert_eq!(
        with(set_watches(1, &child), std::slice::from_ref(&children)),
        [Rule::Watches]
    );
    assert_eq!(with(set_watches(0, &child), &[children]), []);
    assert_eq!(
        with(set_watches(0, &child), &[]),
        [Rule::Watches],
        "/r was created at 1"
    );

    let persistent = [(OpKind::Persistent, "/r")];
    assert_eq!(
        with(set_watches(1, &persistent), &[]),
        [],
        "a persistent watch does not report missed changes"
    );
    assert_eq!(
        with(set_watches(1, &persistent), &[changed(1, "/r")]),
        [Rule::Watches]
    );
    let refused = with_outcome(set_watches(1, &get), Outcome::Failed(-127));
    assert_eq!(with(refused, &[]), [], "a refused request sets no watch");
    // The connection closed before the response: any event is allowed, but only for these watches.
    let mut lost = with_outcome(set_watches(1, &get), Outcome::Unknown);
    (lost.t1, lost.pos, lost.zxid) = (u64::MAX, 0, Zxid::ZERO);
    assert_eq!(with(lost.clone(), &[]), []);
    assert_eq!(with(lost.clone(), &[changed(1, "/r")]), []);
    assert_eq!(with(lost, &[changed(1, "/q")]), [Rule::Watches]);
}

#[test]
fn re_registered_watches_must_fire() {
    let with = |kind: OpKind, events: &[HistoryLine<'static>]| {
        let mut ops = register();
        ops.push(set_watches(3, &[(kind, "/r")]));
        ops.push(stat(op(7, 2, (85, 86), OpKind::Set, "/r", 4), 1, 4, 3, 7));
        let later = stat(op(8, 3, (87, 88), OpKind::Get, "/r", 4), 1, 4, 3, 7);
        ops.push(on_conn(later, 2, 9));
        violated_rules(ops, events)
    };
    let changed = event(2, 7, WatchEventType::Changed, "/r", 4);
    for kind in [OpKind::Get, OpKind::Persistent, OpKind::Recursive] {
        assert_eq!(with(kind, std::slice::from_ref(&changed)), [], "{kind:?}");
        assert_eq!(with(kind, &[]), [Rule::Watches], "{kind:?}");
    }
}

/// Builds a history that creates `/n/a` at zxid 2 and `/n/b` at zxid 3, and deletes `/n/a` at
/// zxid 4.
fn directory() -> Vec<OpLine<'static>> {
    vec![
        op(1, 1, (10, 11), OpKind::Create, "/n", 1),
        op(2, 1, (12, 13), OpKind::Create, "/n/a", 2),
        op(3, 1, (14, 15), OpKind::Create, "/n/b", 3),
        op(4, 1, (16, 17), OpKind::Delete, "/n/a", 4),
    ]
}

fn list(id: u32, zxid: i64, pzxid: i64, kids: &'static str) -> OpLine<'static> {
    let mut line = op(id, 3, (20, 30), OpKind::Children, "/n", zxid);
    (line.pzxid, line.kids) = (Zxid(pzxid), Some(kids));
    line
}

#[test]
fn listing_must_match_state_at_its_zxid() {
    let with = |line: OpLine<'static>| {
        let mut ops = directory();
        ops.push(line);
        violated_rules(ops, &[])
    };
    assert_eq!(with(list(5, 3, 3, "a,b")), []);
    assert_eq!(with(list(5, 4, 4, "b")), []);
    assert_eq!(with(list(5, 1, 1, "")), []);
    assert_eq!(with(list(5, 3, 3, "b")), [Rule::Reads], "one is missing");
    assert_eq!(with(list(5, 4, 4, "a,b")), [Rule::Reads], "one is gone");
    assert_eq!(with(list(5, 3, 2, "a,b")), [Rule::Reads], "pzxid too old");
    assert_eq!(with(list(5, 3, 4, "a,b")), [Rule::Reads], "pzxid too new");
    // The third-party client hides the zxid, so the listing is checked at its pzxid.
    let hidden = |pzxid, kids| list(5, 0, pzxid, kids);
    assert_eq!(with(hidden(3, "a,b")), [], "the server may lag");
    assert_eq!(with(hidden(3, "a")), [Rule::Reads]);
}

#[test]
fn child_watch_fires_once() {
    let with = |events: &[HistoryLine<'static>]| {
        let mut ops = directory();
        let mut read = on_conn(list(5, 2, 2, "a"), 1, 1);
        (read.watch, read.t0) = (true, 13);
        ops.push(read);
        ops.push(on_conn(list(6, 4, 4, "b"), 1, 5));
        violated_rules(ops, events)
    };
    let children = |pos, zxid| event(1, pos, WatchEventType::Children, "/n", zxid);
    assert_eq!(with(&[children(2, 3)]), []);
    assert_eq!(with(&[children(2, -1)]), []);
    assert_eq!(with(&[]), [Rule::Watches], "lost");
    assert_eq!(with(&[children(2, 4)]), [Rule::Watches], "not the first");
    assert_eq!(
        with(&[children(2, 3), children(3, 4)]),
        [Rule::Watches],
        "twice"
    );
    assert_eq!(with(&[children(6, 3)]), [Rule::Watches], "late");
    let data = event(1, 2, WatchEventType::Changed, "/n", 3);
    assert_eq!(with(&[data]), [Rule::Watches], "no data watch");
}

/// Returns the violated rules if a persistent watch on `/n` receives `events` before a listing that
/// reflects all changes.
fn check_persistent(kind: OpKind, events: &[HistoryLine<'static>]) -> Vec<Rule> {
    let mut ops = directory();
    let add_watch = op(5, 3, (12, 13), kind, "/n", 1);
    ops.push(on_conn(add_watch, 1, 1));
    ops.push(on_conn(list(6, 4, 4, "b"), 1, 9));
    violated_rules(ops, events)
}

/// Returns the events that a recursive watch on `/n` must receive.
fn recursive_events(zxids: [i64; 3]) -> Vec<HistoryLine<'static>> {
    vec![
        event(1, 2, WatchEventType::Created, "/n/a", zxids[0]),
        event(1, 3, WatchEventType::Created, "/n/b", zxids[1]),
        event(1, 4, WatchEventType::Deleted, "/n/a", zxids[2]),
    ]
}

#[test]
fn persistent_watch_must_report_every_change() {
    let children = |zxids: [i64; 3]| -> Vec<HistoryLine<'static>> {
        let events = [2, 3, 4].into_iter().zip(zxids);
        events
            .map(|(pos, zxid)| event(1, pos, WatchEventType::Children, "/n", zxid))
            .collect()
    };
    for (kind, all) in [
        (
            OpKind::Recursive,
            &recursive_events as &dyn Fn([i64; 3]) -> Vec<HistoryLine<'static>>,
        ),
        (OpKind::Persistent, &children),
    ] {
        assert_eq!(check_persistent(kind, &all([2, 3, 4])), [], "{kind:?}");
        assert_eq!(
            check_persistent(kind, &all([-1; 3])),
            [],
            "{kind:?}: old servers send no zxid"
        );
        for lost in 0..3 {
            for zxids in [[2, 3, 4], [-1; 3]] {
                let mut some = all(zxids);
                some.remove(lost);
                assert_eq!(
                    check_persistent(kind, &some),
                    [Rule::Watches],
                    "{kind:?}: lost {lost}"
                );
            }
        }
        let mut late = all([2, 3, 4]);
        late.remove(2);
        late.push(event(1, 10, WatchEventType::Deleted, "/n/a", 4));
        assert_eq!(
            check_persistent(kind, &late),
            [Rule::Watches],
            "{kind:?}: late"
        );
    }
}

#[test]
fn persistent_watch_must_report_only_real_changes_in_order() {
    let created = WatchEventType::Created;
    let swapped = [
        event(1, 2, created, "/n/b", 3),
        event(1, 3, created, "/n/a", 2),
        event(1, 4, WatchEventType::Deleted, "/n/a", 4),
    ];
    assert_eq!(
        check_persistent(OpKind::Recursive, &swapped),
        [Rule::Watches],
        "out of order"
    );
    let mut more = recursive_events([2, 3, 4]);
    more.insert(1, event(1, 2, created, "/n/a", 2));
    assert_eq!(
        check_persistent(OpKind::Recursive, &more),
        [Rule::Watches],
        "twice"
    );
    let mut more = recursive_events([2, 3, 4]);
    more.push(event(1, 5, WatchEventType::Changed, "/n/b", 5));
    assert_eq!(
        check_persistent(OpKind::Recursive, &more),
        [Rule::Watches],
        "no such change"
    );
    more.pop();
    more.push(event(1, 5, created, "/m", 4));
    assert_eq!(
        check_persistent(OpKind::Recursive, &more),
        [Rule::Watches],
        "outside the watched subtree"
    );
}

#[test]
fn listed_child_of_the_root_has_one_slash() {
    let mut line = list(1, 1, 1, "a");
    line.path = Some("/");
    let history = history(&[HistoryLine::Op(line)]);
    let children = history.parts_of(&history.ops[0]);
    assert_eq!(history.path_text(children[0].path), "/a");
}
