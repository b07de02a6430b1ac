//! Tests the verdicts at startup, and the comparison of generated histories.

use super::*;
use crate::ids::{SessionId, Xid, Zxid};
use crate::prng::Prng;
use crate::record::data::Acl;
use crate::record::opcode::OpCode;
use crate::record::txn::{CreateTxn, SetDataTxn, Txn, TxnHeader, TxnRecord};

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
            let (op, txn) = match tree.node(&path).map(|node| node.stat().version + 1) {
                Some(version) => (
                    OpCode::SetData,
                    Txn::SetData(SetDataTxn {
                        path,
                        data: None,
                        version,
                    }),
                ),
                None => (
                    OpCode::Create,
                    Txn::Create(CreateTxn {
                        path,
                        data: None,
                        acl: Some(Acl::open()),
                        ephemeral: false,
                        parent_cversion: -1,
                    }),
                ),
            };
            let zxid = Zxid(tree.last_processed_zxid().0 + 1);
            let header = TxnHeader {
                client_id: SessionId(1),
                cxid: Xid(1),
                zxid,
                time: seed.cast_signed(),
                kind: op.code(),
            };
            let _ = tree.apply(
                &TxnRecord {
                    header,
                    txn,
                    digest: None,
                },
                &mut (),
            );
        }
    }
    tree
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
