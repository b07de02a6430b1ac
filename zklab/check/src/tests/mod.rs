//! Tests of the checker with valid histories, and with the same histories after one corruption.

mod model;
mod third_party_client;
mod unknown_writes;
mod watches;
mod whole_api;

use zkd_proto::ids::{SessionId, Zxid};
use zkd_proto::prng::Prng;

use self::model::{Model, THIRD_PARTY};
use crate::history::{
    EventLine, FinalLine, History, HistoryLine, OpKind, OpLine, Outcome, PartLine, SessionLine,
    WatchEventType,
};
use crate::{Rule, Verdict, check_history};

/// Builds a successful operation with the given client, times and zxid.
fn op(
    id: u32,
    client: u32,
    (t0, t1): (u64, u64),
    kind: OpKind,
    path: &str,
    zxid: i64,
) -> OpLine<'_> {
    let mut line = OpLine::new(kind);
    line.id = id;
    line.client = client;
    line.session = SessionId(i64::from(client));
    line.conn = 1;
    line.xid = id.cast_signed();
    line.pos = id;
    (line.t0, line.t1) = (t0, t1);
    line.path = (!path.is_empty()).then_some(path);
    line.zxid = Zxid(zxid);
    line.outcome = Outcome::Ok;
    if matches!(kind, OpKind::Set | OpKind::Create | OpKind::Multi) {
        line.value = id;
    }
    line
}

/// Sets the `Stat` fields and the value that an operation returned.
fn stat(mut line: OpLine<'_>, czxid: i64, mzxid: i64, version: i32, value: u32) -> OpLine<'_> {
    (line.czxid, line.mzxid) = (Zxid(czxid), Zxid(mzxid));
    (line.version, line.value) = (version, value);
    line
}

fn with_outcome(mut line: OpLine<'_>, outcome: Outcome) -> OpLine<'_> {
    line.outcome = outcome;
    line
}

fn history(lines: &[HistoryLine<'_>]) -> History {
    let mut history = History::default();
    for line in lines {
        history.push(line).unwrap();
    }
    history
}

fn ops(lines: Vec<OpLine<'_>>) -> History {
    history(&lines.into_iter().map(HistoryLine::Op).collect::<Vec<_>>())
}

fn verdict(history: &History) -> Verdict {
    check_history(history, &Rule::ALL)
}

/// Returns the violated rules, each once.
fn violated(history: &History) -> Vec<Rule> {
    let verdict = verdict(history);
    let rules = verdict.rules.iter().filter(|result| result.broken > 0);
    rules.map(|result| result.rule).collect()
}

/// Builds a valid history: one client creates `/r`, another sets it twice, and two more read it.
fn register() -> Vec<OpLine<'static>> {
    vec![
        op(1, 1, (10, 20), OpKind::Create, "/r", 1),
        stat(op(2, 2, (30, 40), OpKind::Set, "/r", 2), 1, 2, 1, 2),
        stat(op(3, 2, (50, 60), OpKind::Set, "/r", 3), 1, 3, 2, 3),
        stat(op(4, 3, (45, 70), OpKind::Get, "/r", 3), 1, 3, 2, 3),
        // This read comes from a lagging server, which is allowed.
        stat(op(5, 4, (70, 80), OpKind::Get, "/r", 2), 1, 2, 1, 2),
    ]
}

#[test]
fn accepts_valid_register_and_names_rule_for_each_corruption() {
    assert_eq!(violated(&ops(register())), []);
    type Corruption = fn(&mut Vec<OpLine<'static>>);
    let corruptions: [(Rule, Corruption); 11] = [
        (Rule::ZxidOrder, |ops| ops[2].zxid = Zxid(2)),
        // A write that was sent after a read of zxid 3 gets zxid 3 or less.
        (Rule::ZxidOrder, |ops| {
            ops.push(op(9, 1, (90, 95), OpKind::Create, "/x", 0));
            ops[5].zxid = Zxid(3);
        }),
        (Rule::AckedWrites, |ops| ops[2].version = 3),
        (Rule::AckedWrites, |ops| ops[2].version = 1),
        (Rule::Reads, |ops| ops[3].value = 2),
        (Rule::Reads, |ops| ops[3].version = 1),
        (Rule::Reads, |ops| {
            (ops[3].mzxid, ops[3].version, ops[3].value) = (Zxid(2), 1, 2)
        }),
        (Rule::Reads, |ops| ops[4].mzxid = Zxid(3)),
        (Rule::Reads, |ops| ops[3].outcome = Outcome::Failed(-101)),
        (Rule::Reads, |ops| {
            // The write was rejected, but a read returns its value.
            ops[2] = with_outcome(ops[2].clone(), Outcome::Failed(-103));
        }),
        (Rule::SessionFifo, |ops| {
            ops.push(stat(op(9, 3, (80, 90), OpKind::Get, "/r", 2), 1, 2, 1, 2));
        }),
    ];
    for (number, (rule, corrupt)) in corruptions.into_iter().enumerate() {
        let mut lines = register();
        corrupt(&mut lines);
        let found = violated(&ops(lines));
        assert!(
            found.contains(&rule),
            "corruption {number}: {rule} is not in {found:?}"
        );
    }
}

#[test]
fn final_zxid_below_acknowledged_write_is_violation() {
    let end = |zxid| {
        let mut history = ops(register());
        history
            .push(&HistoryLine::End {
                zxid: Zxid(zxid),
                at: 99,
            })
            .unwrap();
        violated(&history)
    };
    // At zxid 0 the tree is empty, so no individual znode counts as missing.
    assert_eq!(end(0), [Rule::AckedWrites]);
    assert_eq!(end(2), [Rule::AckedWrites]);
}

#[test]
fn out_of_order_responses_violate_session_fifo() {
    let mut lines = register();
    (lines[1].pos, lines[2].pos) = (3, 2);
    let found = verdict(&ops(lines));
    let violation = found
        .violations
        .iter()
        .find(|v| v.rule == Rule::SessionFifo)
        .unwrap();
    assert_eq!(violation.witness, [3, 2]);
    assert!(violation.lines[0].contains("set /r"), "{violation:?}");
}

#[test]
fn acknowledged_write_must_be_in_final_state() {
    let last = |mzxid: i64, version: i32, value: u32| {
        HistoryLine::Final(FinalLine {
            path: "/r",
            value,
            version,
            czxid: Zxid(1),
            mzxid: Zxid(mzxid),
            owner: SessionId::NONE,
            zxid: Zxid(9),
        })
    };
    let end = HistoryLine::End {
        zxid: Zxid(9),
        at: 100,
    };
    let with = |more: &[HistoryLine<'static>]| {
        let mut lines: Vec<HistoryLine<'static>> =
            register().into_iter().map(HistoryLine::Op).collect();
        lines.extend(more.iter().cloned());
        violated(&history(&lines))
    };
    assert_eq!(with(&[last(3, 2, 3), end.clone()]), []);
    assert_eq!(with(&[last(2, 1, 2), end.clone()]), [Rule::AckedWrites]);
    assert_eq!(with(&[end]), [Rule::AckedWrites]);
}

#[test]
fn read_after_sync_must_be_fresh() {
    let with = |zxid: i64, version: i32| {
        let mut lines = register();
        lines.push(op(6, 4, (81, 83), OpKind::Sync, "/", zxid));
        lines.push(stat(
            op(7, 4, (84, 89), OpKind::Get, "/r", zxid),
            1,
            zxid,
            version,
            zxid.try_into().unwrap(),
        ));
        ops(lines)
    };
    assert_eq!(violated(&with(3, 2)), []);
    assert_eq!(violated(&with(2, 1)), [Rule::Sync]);
    let found = verdict(&with(2, 1));
    assert_eq!(found.violations[0].witness, [3, 6, 7]);
}

#[test]
fn stale_read_after_sync_is_a_violation_only_where_it_is_ruled_out() {
    for (epoch, promise, is_violation) in [
        (0, None, true),
        (1, None, false),
        (0, Some(false), false),
        (1, Some(false), false),
        (0, Some(true), true),
        (1, Some(true), true),
    ] {
        let next = Zxid::new(zkd_proto::ids::Epoch(epoch), 9).0;
        let mut lines = register();
        lines.push(stat(
            op(6, 2, (75, 80), OpKind::Set, "/r", next),
            1,
            next,
            3,
            6,
        ));
        lines.push(op(7, 4, (81, 83), OpKind::Sync, "/", 3));
        lines.push(stat(op(8, 4, (84, 89), OpKind::Get, "/r", 3), 1, 3, 2, 3));
        let mut history = ops(lines);
        history.promises_fresh_sync = promise;
        let found = verdict(&history);
        let rules = Vec::from_iter(found.violations.iter().map(|it| it.rule));
        assert_eq!(
            rules,
            Vec::from_iter(is_violation.then_some(Rule::Sync)),
            "{found:?}"
        );
        assert_eq!(found.notes.len(), usize::from(!is_violation));
    }
}

fn event(pos: u32, what: WatchEventType, zxid: i64) -> HistoryLine<'static> {
    HistoryLine::Event(EventLine {
        client: 3,
        session: SessionId(3),
        conn: 1,
        pos,
        at: 70,
        what,
        path: "/r",
        zxid: Zxid(zxid),
    })
}

#[test]
fn watch_fires_once_before_change_is_visible() {
    let with = |events: &[HistoryLine<'static>]| {
        let mut lines = register();
        let mut read = stat(op(6, 3, (31, 35), OpKind::Get, "/r", 1), 1, 1, 0, 1);
        read.watch = true;
        (read.pos, read.xid) = (1, 1);
        lines.push(read);
        let mut lines: Vec<HistoryLine<'static>> = lines.into_iter().map(HistoryLine::Op).collect();
        lines.extend(events.iter().cloned());
        violated(&history(&lines))
    };
    let changed = WatchEventType::Changed;
    assert_eq!(
        with(&[event(2, changed, 2)]),
        [],
        "the event precedes the response at position 4"
    );
    assert_eq!(
        with(&[event(2, changed, -1)]),
        [],
        "old servers send no zxid"
    );
    assert_eq!(with(&[]), [Rule::Watches], "lost");
    assert_eq!(with(&[event(5, changed, 2)]), [Rule::Watches], "late");
    assert_eq!(
        with(&[event(2, changed, 2), event(3, changed, 3)]),
        [Rule::Watches],
        "twice"
    );
    assert_eq!(
        with(&[event(2, changed, 3)]),
        [Rule::Watches],
        "not the first"
    );
    assert_eq!(with(&[event(2, changed, 1)]), [Rule::Watches], "old");
    assert_eq!(
        with(&[event(2, WatchEventType::Deleted, 2)]),
        [Rule::Watches],
        "wrong kind"
    );
}

/// Builds a valid history in which client 1 creates an ephemeral at zxid 5 and closes its session
/// at zxid 7.
fn ephemeral() -> Vec<OpLine<'static>> {
    let mut create = op(6, 1, (81, 82), OpKind::Create, "/e", 5);
    create.ephemeral = true;
    let mut read = stat(op(7, 3, (83, 84), OpKind::Get, "/e", 6), 5, 5, 0, 6);
    read.owner = SessionId(1);
    let close = op(8, 1, (85, 86), OpKind::Close, "", 7);
    let gone = with_outcome(
        op(9, 3, (87, 88), OpKind::Get, "/e", 7),
        Outcome::Failed(-101),
    );
    register()
        .into_iter()
        .chain([create, read, close, gone])
        .collect()
}

#[test]
fn write_on_old_connection_must_precede_write_on_new_one() {
    let moved = |old_zxid: i64| {
        let old_write = with_outcome(
            op(1, 1, (0, u64::MAX), OpKind::Set, "/r", 0),
            Outcome::Unknown,
        );
        let mut new_write = stat(op(2, 1, (10, 20), OpKind::Set, "/q", 5), 1, 5, 1, 2);
        new_write.conn = 2;
        let found = stat(op(3, 2, (30, 40), OpKind::Get, "/r", 9), 1, old_zxid, 1, 1);
        violated(&ops(vec![old_write, new_write, found]))
    };
    assert_eq!(moved(4), []);
    assert_eq!(moved(7), [Rule::SessionFifo]);
}

#[test]
fn ephemerals_are_deleted_exactly_when_session_ends() {
    assert_eq!(violated(&ops(ephemeral())), []);
    let mut outlives = ephemeral();
    outlives[8] = stat(op(9, 3, (87, 88), OpKind::Get, "/e", 8), 5, 5, 0, 6);
    outlives[8].owner = SessionId(1);
    assert_eq!(violated(&ops(outlives)), [Rule::Ephemerals]);
    let mut early = ephemeral();
    early[8].zxid = Zxid(6);
    assert_eq!(
        violated(&ops(early)),
        [Rule::Ephemerals],
        "gone at 6, closed at 7"
    );
    let mut wrong_owner = ephemeral();
    wrong_owner[6].owner = SessionId(2);
    assert!(violated(&ops(wrong_owner)).contains(&Rule::Ephemerals));

    // The session's end is unknown, but it wrote at zxid 8 and its ephemeral was gone at zxid 7.
    let mut expired = ephemeral();
    expired[7] = op(8, 1, (85, 86), OpKind::Create, "/z", 8);
    let expired = ops(expired);
    assert_eq!(violated(&expired), [Rule::Ephemerals]);
    assert!(format!("{:?}", verdict(&expired)).contains("an ephemeral znode was missing at 0x7"));

    let expiry = HistoryLine::Expired(SessionLine {
        client: 1,
        session: SessionId(1),
        conn: 0,
        at: 90,
        node: "",
    });
    let leftover = HistoryLine::Final(FinalLine {
        path: "/e",
        value: 6,
        version: 0,
        czxid: Zxid(5),
        mzxid: Zxid(5),
        owner: SessionId(1),
        zxid: Zxid(9),
    });
    let final_register = HistoryLine::Final(FinalLine {
        path: "/r",
        value: 3,
        version: 2,
        czxid: Zxid(1),
        mzxid: Zxid(3),
        owner: SessionId::NONE,
        zxid: Zxid(9),
    });
    let mut lines: Vec<HistoryLine<'_>> = ephemeral()
        .into_iter()
        .take(7)
        .map(HistoryLine::Op)
        .collect();
    lines.extend([
        expiry,
        final_register,
        HistoryLine::End {
            zxid: Zxid(9),
            at: 99,
        },
    ]);
    assert_eq!(violated(&history(&lines)), []);
    lines.push(leftover);
    assert_eq!(violated(&history(&lines)), [Rule::Ephemerals]);
}

#[test]
fn overlapping_operations_are_unordered() {
    let mut lines = register();
    // The `sync` request is sent in the same microsecond in which write 3 is acknowledged.
    lines.push(op(6, 5, (60, 83), OpKind::Sync, "/", 2));
    lines.push(stat(op(7, 5, (84, 89), OpKind::Get, "/r", 2), 1, 2, 1, 2));
    assert_eq!(violated(&ops(lines)), []);
}

#[test]
fn sequence_numbers_must_increase() {
    let made = |id: u32, zxid: i64, made: &'static str| {
        let at = u64::from(id) * 10;
        let mut line = op(id, id, (at, at + 5), OpKind::Create, "/s/q-", zxid);
        line.sequential = true;
        line.made = Some(made);
        line
    };
    let with = |second: &'static str| {
        violated(&ops(vec![
            made(1, 1, "/s/q-0000000004"),
            made(2, 2, second),
        ]))
    };
    assert_eq!(
        with("/s/q-0000000007"),
        [],
        "other clients may have used the numbers in between"
    );
    assert_eq!(with("/s/q-0000000003"), [Rule::Sequences]);
    assert!(with("/s/q-0000000004").contains(&Rule::Sequences));
    assert_eq!(with("/s/q-7"), [Rule::Sequences]);
}

/// Returns the parts of a multi that applies the same operation to `/a` and `/b`.
fn pair_parts(kind: OpKind, version: i32) -> Vec<PartLine<'static>> {
    let part = |path| PartLine {
        kind,
        path,
        expected: -1,
        version,
    };
    ["/a", "/b"].map(part).to_vec()
}

#[test]
fn multi_must_be_atomic() {
    let with_both = |outcome: Outcome, a: (i64, i32, u32), b: (i64, i32, u32)| {
        let mut multi = with_outcome(op(3, 1, (30, 40), OpKind::Multi, "", 3), outcome);
        if outcome == Outcome::Unknown {
            (multi.t1, multi.zxid) = (u64::MAX, Zxid::ZERO);
        }
        multi.parts = pair_parts(OpKind::Set, -1);
        violated(&ops(vec![
            op(1, 1, (10, 15), OpKind::Create, "/a", 1),
            op(2, 1, (16, 20), OpKind::Create, "/b", 2),
            multi,
            stat(op(4, 2, (50, 60), OpKind::Get, "/a", 4), 1, a.0, a.1, a.2),
            stat(op(5, 2, (70, 80), OpKind::Get, "/b", 4), 2, b.0, b.1, b.2),
        ]))
    };
    let with = |outcome, b| with_both(outcome, (3, 1, 3), b);
    assert_eq!(with(Outcome::Ok, (3, 1, 3)), []);
    assert_eq!(with(Outcome::Unknown, (3, 1, 3)), []);
    assert_eq!(with(Outcome::Ok, (2, 0, 2)), [Rule::Multi]);
    assert_eq!(with(Outcome::Unknown, (2, 0, 2)), [Rule::Multi]);
    assert_eq!(with(Outcome::Failed(-103), (2, 0, 2)), [Rule::Multi]);
    // No part of the multi is visible: it is lost, but atomicity holds.
    let lost = with_both(Outcome::Ok, (1, 0, 1), (2, 0, 2));
    assert_eq!(lost, [Rule::Reads]);
}

#[test]
fn multi_lost_in_leader_change_does_not_violate_atomicity() {
    let epoch = |epoch: i64, counter: i64| (epoch << 32) | counter;
    let (made, changed, state) = (epoch(1, 1), epoch(1, 2), epoch(2, 1));
    let with = |a_later: (i64, i32, u32)| {
        let mut multi = op(3, 1, (30, 40), OpKind::Multi, "", changed);
        multi.parts = pair_parts(OpKind::Set, 1);
        let mut create = op(1, 1, (10, 20), OpKind::Multi, "", made);
        create.parts = pair_parts(OpKind::Create, -1);
        let seen = op(4, 2, (50, 60), OpKind::Get, "/a", changed);
        let (mzxid, version, value) = a_later;
        let again = op(5, 3, (70, 80), OpKind::Get, "/a", state);
        let other = op(6, 3, (90, 95), OpKind::Get, "/b", state);
        violated(&ops(vec![
            create,
            multi,
            stat(seen, made, changed, 1, 3),
            stat(again, made, mzxid, version, value),
            stat(other, made, made, 0, 1),
        ]))
    };
    assert_eq!(with((made, 0, 1)), [Rule::Reads]);
    assert_eq!(with((changed, 1, 3)), [Rule::Multi]);
}

/// Picks the index of a random operation that satisfies `predicate`, if there is one.
fn pick(
    history: &History,
    prng: &mut Prng,
    predicate: impl Fn(&crate::history::Op) -> bool,
) -> Option<usize> {
    let found: Vec<usize> = (0..history.ops.len())
        .filter(|index| predicate(&history.ops[*index]))
        .collect();
    (!found.is_empty()).then(|| *prng.pick(&found))
}

/// Duplicates a random event. Skips events without a zxid and child events, whose duplicates can be
/// legitimate.
fn duplicate_event(history: &mut History, prng: &mut Prng) -> Option<()> {
    let candidates: Vec<usize> = (0..history.events.len())
        .filter(|at| {
            let event = &history.events[*at];
            event.zxid > Zxid::ZERO && event.what != WatchEventType::Children
        })
        .collect();
    let at = *candidates.get(prng.below(candidates.len().max(1) as u64) as usize)?;
    let duplicate = history.events[at];
    history.events.insert(at, duplicate);
    Some(())
}

/// Sets the zxid of a random read to 1, after its session has already received a response.
fn make_read_stale(history: &mut History, prng: &mut Prng) -> Option<()> {
    let read = pick(history, prng, |op| {
        op.kind.is_read() && op.pos > 1 && op.client as usize != THIRD_PARTY
    })?;
    let op = history.ops[read];
    let is_older = |other: &crate::history::Op| other.session == op.session && other.has_response();
    history.ops[..read].iter().any(is_older).then_some(())?;
    history.ops[read].zxid = Zxid(1);
    Some(())
}

/// Applies corruption number `variant`. Returns the rules of which at least one must detect it, or
/// `None` if the history has nothing to corrupt.
fn corrupt_history(history: &mut History, prng: &mut Prng, variant: u64) -> Option<Vec<Rule>> {
    let is_ok = |op: &crate::history::Op| op.outcome == Outcome::Ok;
    match variant {
        0 => {
            let a = pick(history, prng, |op| op.kind == OpKind::Set && is_ok(op))?;
            let b = pick(history, prng, |op| {
                op.kind.is_write() && is_ok(op) && op.zxid > Zxid::ZERO
            })?;
            if a == b {
                return None;
            }
            history.ops[a].zxid = history.ops[b].zxid;
            Some(vec![Rule::ZxidOrder])
        }
        1 => {
            let read = pick(history, prng, |op| op.kind == OpKind::Get && is_ok(op))?;
            history.ops[read].value = history.ops[read].value.checked_sub(1).filter(|v| *v > 0)?;
            Some(vec![Rule::Reads, Rule::Multi])
        }
        2 => {
            duplicate_event(history, prng)?;
            Some(vec![Rule::Watches])
        }
        3 => {
            // Use a znode that is never deleted.
            let register = history.path_id("/r/0");
            let write = pick(history, prng, |op| {
                op.kind == OpKind::Set && op.path == register && is_ok(op)
            })?;
            history.ops[write].version += 100;
            Some(vec![Rule::AckedWrites])
        }
        4 => {
            let at = history
                .finals
                .iter()
                .position(|last| history.path_text(last.path) == "/r/0")?;
            history.finals.remove(at);
            Some(vec![Rule::AckedWrites])
        }
        5 => {
            let read = pick(history, prng, |op| {
                op.kind.is_read() && op.owner.is_some() && op.zxid > Zxid::ZERO
            })?;
            let (owner, zxid) = (history.ops[read].owner, history.ops[read].zxid);
            let close = pick(history, prng, |op| {
                op.kind == OpKind::Close && Some(op.session) == owner && is_ok(op)
            })?;
            history.ops[close].zxid = zxid;
            Some(vec![Rule::Ephemerals])
        }
        6 => {
            let a = pick(history, prng, |op| op.made.is_some())?;
            let b = pick(history, prng, |op| op.made.is_some())?;
            if a == b {
                return None;
            }
            history.ops[a].made = history.ops[b].made;
            Some(vec![Rule::Sequences])
        }
        _ => {
            make_read_stale(history, prng)?;
            Some(vec![Rule::SessionFifo, Rule::Reads, Rule::Sync])
        }
    }
}

#[test]
fn valid_random_histories_have_no_violations() {
    for seed in 0..10_000 {
        let history = Model::run(seed, 60);
        let verdict = verdict(&history);
        assert!(verdict.is_clean(), "seed {seed}: {:#?}", verdict.violations);
    }
}

#[test]
fn corrupted_random_histories_are_detected() {
    let mut planted = [0_u32; 8];
    for seed in 0..2_000 {
        let mut prng = Prng::new(seed);
        let variant = seed % 8;
        let mut history = Model::run(prng.next_u64(), 80);
        if variant == 2 && history.events.is_empty() {
            continue;
        }
        let Some(rules) = corrupt_history(&mut history, &mut prng, variant) else {
            continue;
        };
        let found = violated(&history);
        assert!(
            rules.iter().any(|rule| found.contains(rule)),
            "seed {seed}: none of {rules:?} in {found:?}"
        );
        planted[variant as usize] += 1;
    }
    assert!(planted.iter().all(|count| *count > 20), "{planted:?}");
}

#[test]
fn history_file_round_trips_and_torn_last_line_is_ignored() {
    let mut text = String::from(
        "{\"k\":\"history\",\"v\":1,\"lab\":\"x\",\"seed\":\"0x7\",\"start_us\":5,\"root\":\"/\"}\n",
    );
    for line in ephemeral() {
        HistoryLine::Op(line).encode(&mut text);
    }
    HistoryLine::End {
        zxid: Zxid(9),
        at: 99,
    }
    .encode(&mut text);
    let complete = History::read(text.as_bytes(), "h").unwrap();
    assert_eq!((complete.ops.len(), complete.end), (9, Some(Zxid(9))));
    assert_eq!(
        (
            complete.lab.as_str(),
            complete.root.as_str(),
            complete.start_us
        ),
        ("x", "/", 5)
    );
    let torn = History::read(&text.as_bytes()[..text.len() - 8], "h").unwrap();
    assert_eq!((torn.ops.len(), torn.end), (9, None));
    let lines: Vec<&str> = text.lines().collect();
    for invalid in [
        "",
        "{\"k\":\"op\"}\n",
        "{\"k\":\"history\",\"v\":3}\n",
        "history\n",
    ] {
        assert!(History::read(invalid.as_bytes(), "h").is_err(), "{invalid}");
    }
    let corrupt = format!("{}\n{}\nnonsense\n{}\n", lines[0], lines[1], lines[2]);
    let error = History::read(corrupt.as_bytes(), "h").unwrap_err();
    assert!(error.cause.starts_with("h:3: "), "{error}");
}

#[test]
fn local_session_may_close_between_consecutive_zxids() {
    let mut history = ops(vec![
        op(1, 1, (10, 20), OpKind::Create, "/a", 5),
        op(2, 1, (30, 40), OpKind::Close, "", 5),
        op(3, 2, (50, 60), OpKind::Create, "/b", 6),
    ]);
    crate::hide_local_session_close_zxids(&mut history);
    assert!(verdict(&history).is_clean());
}

#[test]
fn ephemeral_whose_create_was_not_acknowledged_must_end_with_the_close() {
    let mut create = op(1, 1, (10, u64::MAX), OpKind::Create, "/e", 0);
    (create.ephemeral, create.outcome) = (true, Outcome::Unknown);
    let mut close = op(2, 1, (30, 40), OpKind::Close, "", 6);
    close.conn = 2;
    let mut read = stat(op(3, 2, (42, 45), OpKind::Get, "/e", 6), 5, 5, 0, 1);
    read.owner = SessionId(1);
    let later = op(4, 2, (50, 60), OpKind::Create, "/b", 7);
    let mut history = ops(vec![create, close, read, later]);
    crate::hide_local_session_close_zxids(&mut history);
    assert_eq!(violated(&history), [Rule::Ephemerals]);
}

#[test]
fn close_of_a_local_session_is_not_a_write() {
    let check = |ephemeral| {
        let mut create = op(1, 1, (10, 20), OpKind::Create, "/a", 5);
        create.ephemeral = ephemeral;
        let mut history = ops(vec![create, op(2, 1, (30, 40), OpKind::Close, "", 5)]);
        crate::hide_local_session_close_zxids(&mut history);
        verdict(&history).is_clean()
    };
    assert!(check(false));
    assert!(
        !check(true),
        "the owner of an ephemeral has a global session"
    );
}
