//! Tests the verdicts at startup, and the comparison of generated histories.

use zkd_proto::ids::{SessionId, Xid, Zxid};
use zkd_proto::prng::Prng;
use zkd_proto::record::data::Acl;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{
    CreateTxn, DeleteTxn, SetAclTxn, SetDataTxn, Txn, TxnHeader, TxnRecord,
};

use super::*;

/// Builds a tree from runs of random writes, each given by its seed and its length.
fn history(runs: &[(u64, u64)]) -> DataTree {
    history_of(12, runs)
}

fn history_of(name_count: u64, runs: &[(u64, u64)]) -> DataTree {
    let mut tree = DataTree::new();
    for &(seed, count) in runs {
        let mut prng = Prng::new(seed);
        for _ in 0..count {
            let path = format!("/n{}", prng.below(name_count));
            let op = if tree.node(&path).is_some() {
                "set"
            } else {
                "create"
            };
            write(&mut tree, op, path, seed.cast_signed());
        }
    }
    tree
}

fn write(tree: &mut DataTree, op: &str, path: String, time: i64) {
    let stat = tree.node(&path).map(|node| node.stat()).unwrap_or_default();
    let (data, acl) = (None, Some(Acl::open()));
    let (op, txn) = match op {
        "create" => (
            OpCode::Create,
            Txn::Create(CreateTxn {
                path,
                data,
                acl,
                ephemeral: false,
                parent_cversion: -1,
            }),
        ),
        "set" => (
            OpCode::SetData,
            Txn::SetData(SetDataTxn {
                path,
                data,
                version: stat.version + 1,
            }),
        ),
        "setAcl" => (
            OpCode::SetAcl,
            Txn::SetAcl(SetAclTxn {
                path,
                acl,
                version: stat.aversion + 1,
            }),
        ),
        "delete" => (OpCode::Delete, Txn::Delete(DeleteTxn { path })),
        _ => panic!("unknown operation {op}"),
    };
    let header = TxnHeader {
        client_id: SessionId(1),
        cxid: Xid(1),
        zxid: Zxid(tree.last_processed_zxid().0 + 1),
        time,
        kind: op.code(),
    };
    let applied = tree.apply(
        &TxnRecord {
            header,
            txn,
            digest: None,
        },
        &mut (),
    );
    assert_eq!(applied.err, zkd_proto::error::ErrorCode::Ok);
}

/// Builds a tree from lists of commands, each of which runs at another time.
fn scripted(runs: &[&str]) -> DataTree {
    let mut tree = DataTree::new();
    for (run, time) in runs.iter().zip(1..) {
        for (op, path) in run.split(", ").filter_map(|it| it.split_once(' ')) {
            write(&mut tree, op, path.to_owned(), time);
        }
    }
    tree
}

#[test]
fn later_deletes_and_overwrites_are_no_conflict() {
    for (own, later) in [
        ("create /b, create /c", "delete /c"),
        ("create /b, create /c", "delete /c, create /c"),
        (
            "create /b, create /c, create /c/d",
            "delete /c/d, delete /c",
        ),
        ("create /b, set /a", "delete /a"),
        ("set /a", "create /b"),
        ("create /b", "set /b"),
        ("setAcl /a", "create /b"),
        ("setAcl /, create /b, delete /b", "create /c"),
    ] {
        let writes = ClientWrites::collect(&scripted(&["create /a", own]), Zxid(1), None);
        assert!(!writes.is_empty());
        assert!(
            writes.are_in(&scripted(&["create /a", own, later])),
            "{own}; {later}"
        );
    }
}

#[test]
fn similar_writes_of_another_history_are_a_conflict() {
    let common = "create /a, create /b";
    for (since, own, other) in [
        (0, "create /c", "create /c"),
        (0, "create /c", "create /d, create /e"),
        (0, "delete /b", "set /a, create /c"),
        (0, "set /a", "create /c, set /a"),
        (0, "set /b, set /a", "set /a, set /a, set /b, set /b"),
        (0, "set /b", "delete /b"),
        (2, "set /b", "set /b, set /b"),
        (2, "setAcl /a", "set /a"),
    ] {
        let then = Some(ClientWrites::fingerprint(&scripted(&[common])));
        let writes = ClientWrites::collect(&scripted(&[common, own]), Zxid(since), then);
        assert!(
            !writes.are_in(&scripted(&[common, "", other])),
            "{own}; {other}"
        );
    }
}

#[test]
fn only_the_acl_of_the_configuration_is_a_client_change() {
    let written = scripted(&["set /zookeeper/config"]);
    assert!(has_no_client_changes(&written));
    assert!(ClientWrites::collect(&written, Zxid::ZERO, None).is_empty());
    assert!(!has_no_client_changes(&scripted(&[
        "setAcl /zookeeper/config"
    ])));
}

#[test]
fn another_ensemble_is_a_conflict_only_without_a_quorum() {
    for (is_synchronized, state) in [(true, DataState::Ok), (false, DataState::Conflict)] {
        let status = DataStatus::default();
        status.update(|facts| facts.is_synchronized = is_synchronized);
        status.record_other_ensemble(None, None);
        assert_eq!(status.report().reason.state(), state);
    }
}

#[test]
fn only_a_descendant_or_an_unused_tree_is_no_conflict() {
    for seed in (0..900).step_by(3) {
        let mut prng = Prng::new(seed);
        let [common, own, other] = [0, 1, 2].map(|run| (seed + run, prng.between(1, 20)));
        let verdict = |since: u64, theirs: &[(u64, u64)]| {
            let writes =
                ClientWrites::collect(&history(&[common, own]), Zxid(since.cast_signed()), None);
            ProtectedData::Writes(writes).assess_leader_tree(&history(theirs))
        };
        assert_eq!(
            verdict(0, &[common, own, other]),
            LeaderVerdict::Compatible,
            "{seed}"
        );
        assert_eq!(
            verdict(common.1, &[common, own]),
            LeaderVerdict::Compatible,
            "{seed}"
        );
        assert_eq!(
            verdict(common.1, &[common, other]),
            LeaderVerdict::Conflict,
            "{seed}"
        );
        assert_eq!(verdict(0, &[common]), LeaderVerdict::Conflict, "{seed}");
        assert_eq!(verdict(0, &[other]), LeaderVerdict::Conflict, "{seed}");
        assert_eq!(verdict(0, &[]), LeaderVerdict::ReplaceLeader, "{seed}");
    }
}

#[test]
fn a_sample_of_many_writes_shows_where_two_histories_part() {
    let limit = 4 * client_writes::SAMPLE_ZNODES as u64;
    for count in [limit - 2, limit - 1, limit, 2 * limit] {
        let ours = history_of(u64::MAX, &[(1, count)]);
        let protected = ProtectedData::Writes(ClientWrites::collect(&ours, Zxid::ZERO, None));
        let verdict =
            |common| protected.assess_leader_tree(&history_of(u64::MAX, &[(1, common), (2, 9)]));
        assert_eq!(verdict(count), LeaderVerdict::Compatible, "{count}");
        assert_eq!(verdict(count - 1), LeaderVerdict::Conflict, "{count}");
    }
}

#[test]
fn the_most_severe_finding_decides_the_start() {
    use DataReason::{DigestMismatch, Intact, LostLogDir, MixedIds, OtherServer, Unreadable};
    let assess = |reasons: &[DataReason], change: fn(&mut StartFacts)| {
        let findings = reasons.iter().map(|it| (*it, String::new())).collect();
        let mut facts = StartFacts {
            findings,
            is_member: true,
            ..StartFacts::default()
        };
        change(&mut facts);
        let verdict = facts.assess();
        (verdict.reason, verdict.may_start)
    };
    assert_eq!(assess(&[Unreadable], |_| {}), (Unreadable, true));
    assert_eq!(
        assess(&[Unreadable], |it| it.may_be_only_copy = true),
        (Unreadable, false)
    );
    assert_eq!(
        assess(&[Unreadable], |it| it.trusts_damaged = true),
        (Unreadable, true)
    );
    assert_eq!(
        assess(&[DataReason::NoDatabase], |it| it.is_member = false),
        (Intact, true)
    );
    assert_eq!(assess(&[Unreadable, MixedIds], |_| {}), (MixedIds, false));
    assert_eq!(
        assess(&[DigestMismatch, LostLogDir], |_| {}),
        (LostLogDir, true)
    );
    assert_eq!(
        assess(&[LostLogDir], |it| it.is_member = false),
        (LostLogDir, false)
    );
    assert_eq!(
        assess(&[LostLogDir], |it| it.trusts_damaged = true),
        (Intact, true)
    );
    assert_eq!(
        assess(&[MixedIds], |it| it.is_unused = true),
        (Intact, true)
    );
    assert_eq!(
        assess(&[OtherServer], |it| it.is_unused = true),
        (OtherServer, true)
    );
}

#[test]
fn forbidden_files_get_the_advice_to_change_their_owner() {
    for is_access_denied in [false, true] {
        let report = DataReport {
            reason: DataReason::Unreadable,
            is_fatal: true,
            is_access_denied,
            ..DataReport::default()
        };
        let text = report.to_string();
        assert_eq!(text.contains("`chown -R`"), is_access_denied);
        assert_ne!(text.contains("`zkd data keep`"), is_access_denied);
    }
}

#[test]
fn the_start_of_an_epoch_is_no_committed_transaction() {
    let status = DataStatus::default();
    for (zxid, is_transaction) in [
        (0, false),
        (1, true),
        (2 << 32, false),
        (0x2_0000_0001, true),
    ] {
        let zxid = Zxid(zxid);
        status.set_committed(Some(zxid));
        assert_eq!(status.committed(), is_transaction.then_some(zxid));
    }
}
