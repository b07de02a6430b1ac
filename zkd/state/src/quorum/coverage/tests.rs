//! Compares the decision with its definition, for every set of responses to several member lists.

use super::*;
use crate::quorum::View;

const ME: ServerId = ServerId(1);

fn view(voters: impl IntoIterator<Item = i64>, more: &str) -> View {
    let line = |id| format!("server.{id}=10.0.0.{id}:2888:3888\n");
    let lines: String = voters.into_iter().map(line).collect();
    View::parse(&(lines + more)).unwrap()
}

fn served_under(view: &View) -> CoverageRule {
    CoverageRule {
        roster: Some(Roster::from_view(view)),
        ..CoverageRule::default()
    }
}

/// `others` has a letter for each server from 2 on: witness, blank, `c` for a witness
/// whose files were copied, or `-` for no response.
fn check(rule: &CoverageRule, lists: (&View, Option<&View>), others: &str) -> Coverage {
    let flags_of = |sid: ServerId| {
        let letter = others.chars().nth((sid.0 as usize).checked_sub(2)?)?;
        (letter != '-').then_some(VoterFlags {
            is_blank: letter == 'b',
            has_roster: letter == 'w',
        })
    };
    rule.check(&Responses {
        my_id: ME,
        configured: lists.0.verifier(),
        pending: lists.1.map(View::verifier),
        flags_of: &flags_of,
    })
}

fn must_wait(coverage: Coverage) -> bool {
    coverage.into_missing().is_some()
}

#[test]
fn a_candidate_waits_exactly_if_some_quorum_has_no_witness() {
    let mut lists: Vec<_> = (1..=6).map(|count| view(1..=count, "")).collect();
    lists.push(view(1..=4, "group.1=1:2:3:4\nweight.2=2\nweight.4=0\n"));
    lists.push(view(1..=6, "group.1=1:2\ngroup.2=3:4\ngroup.3=5:6\n"));
    lists.push(view(1..=3, "server.4=h:1:2:observer\ngroup.1=1:2:3:4\n"));

    for list in lists {
        let rule = served_under(&list);
        assert_eq!(rule.roster.as_ref().unwrap().verifier(), *list.verifier());

        let count = list.verifier().voters().len() as u32;
        for code in 0..3_usize.pow(count - 1) {
            let letter = |at| ['w', 'b', '-'][code / 3_usize.pow(at) % 3];
            let others: String = (0..count - 1).map(letter).collect();
            let is_witness = |sid: ServerId| sid == ME || letter(sid.0 as u32 - 2) == 'w';
            let may_have_committed = (0..1 << count).any(|set: u32| {
                let is_in_set = |sid: ServerId| set >> (sid.0 - 1) & 1 == 1;
                let mut voters = list.verifier().voters().iter();
                list.verifier().is_quorum(is_in_set)
                    && !voters.any(|sid| is_in_set(*sid) && is_witness(*sid))
            });

            // The configured list does not matter to a server with a roster.
            let coverage = check(&rule, (&view([1], ""), None), &others);
            assert_eq!(must_wait(coverage), may_have_committed, "{others}");
        }
    }
}

#[test]
fn a_candidate_without_a_roster_waits_only_if_another_voter_has_one() {
    let three = view(1..=3, "");
    let restored = CoverageRule {
        is_blank: true,
        ..CoverageRule::default()
    };
    for (others, waits) in [("b-", false), ("w-", true), ("wb", true), ("ww", false)] {
        let coverage = check(&restored, (&three, None), others);
        assert_eq!(must_wait(coverage), waits, "{others}");
    }
}

#[test]
fn a_pending_list_must_be_covered_too() {
    let (old, new) = (view(1..=3, ""), view([1, 4, 5], ""));
    for (others, waits) in [("w-b-", true), ("b-w-", true), ("w-w-", false)] {
        let coverage = check(&served_under(&old), (&old, Some(&new)), others);
        assert_eq!(must_wait(coverage), waits, "{others}");
    }
}

#[test]
fn only_a_running_server_continues_with_blank_voters_and_only_with_all() {
    let three = view(1..=3, "");
    let restarted = served_under(&three);
    let running = CoverageRule {
        has_served: true,
        ..restarted.clone()
    };
    assert_eq!(check(&running, (&three, None), "bb"), Coverage::Survivor);
    assert!(must_wait(check(&running, (&three, None), "b-")));
    assert!(must_wait(check(&restarted, (&three, None), "bb")));
}

#[test]
fn data_without_any_roster_needs_a_covered_list_or_all_voters() {
    let three = view(1..=3, "");
    for (is_blank, has_unconfirmed_data, others, waits) in [
        (false, true, "b-", true),
        (true, true, "c-", true),
        (false, true, "c-", false),
        (false, true, "bb", false),
        (true, true, "b-", false),
        (false, false, "b-", false),
    ] {
        let rule = CoverageRule {
            is_blank,
            has_unconfirmed_data,
            ..CoverageRule::default()
        };
        let coverage = check(&rule, (&three, None), others);
        assert_eq!(must_wait(coverage), waits, "{rule:?} {others}");
    }
}

#[test]
fn absent_voters_are_a_quorum_only_of_a_list_that_has_changed() {
    let rule = served_under(&view(1..=3, ""));
    for (configured, others, is_quorum) in [(1..=3, "b-", false), (1..=1, "--", true)] {
        let missing = check(&rule, (&view(configured, ""), None), others).into_missing();
        assert_eq!(missing.unwrap().is_quorum_absent, is_quorum);
    }
}

#[test]
fn only_a_newer_list_replaces_a_roster() {
    let first = Roster::from_view(&view(1..=3, "").at_version(5));
    for (version, voters) in [(4, 3), (5, 3), (6, 1)] {
        let mut roster = first.clone();
        roster.advance_to(&view([1], "").at_version(version));
        assert_eq!(roster.verifier().voters().len(), voters);
    }
}

#[test]
fn one_server_covers_a_roster_of_at_most_two() {
    for voters in 1..=5 {
        let roster = Roster::from_view(&view(1..=voters, ""));
        assert_eq!(roster.is_covered_by(ServerId(1)), voters <= 2, "{voters}");
    }
}
