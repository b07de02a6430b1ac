//! The cause, the member lines and the advice in typical outages, and the invariants of the advice
//! in every combination of member states.

use zkd_proto::ids::{Epoch, Zxid};

use super::*;
use crate::data_state::{DataReport, RecoverError};
use crate::quorum::{CoverageRule, Responses, Roster, View, VoterFlags};

/// Returns the outage of server `me`. Each letter is a server: a digit is the counter of its last
/// zxid, `e` is empty, `r` restored, `l` without its logs, `n` without a database, `c` in conflict, `o` the leader of
/// another ensemble, and `-` down.
fn outage(me: i64, states: &str) -> Outage {
    let line = |id| format!("server.{id}=10.0.0.{id}:2888:3888\n");
    let view = View::parse(&String::from_iter((1..=states.len()).map(line))).unwrap();
    let contacts = (1..).map(ServerId).zip(states.chars().map(contact));
    let mut outage = Outage {
        my_id: ServerId(me),
        view,
        report: DataReport::default(),
        contacts: contacts.collect(),
        is_pod: false,
    };

    if let Some((candidate, _)) = outage.candidate() {
        let wait = wait_of(&outage, candidate);
        if let Some(Contact::Responding(summary)) = outage.contacts.get_mut(&candidate) {
            summary.wait = wait;
        }
    }
    outage
}

fn contact(state: char) -> Contact {
    let counter = state.to_digit(10);
    let summary = MemberSummary {
        role: (state == 'o').then_some(ServerState::Leading),
        reason: match state {
            'l' => DataReason::LostLogDir,
            'n' => DataReason::NoDatabase,
            'c' => DataReason::OtherHistory,
            _ => DataReason::Intact,
        },
        history: Some(match state {
            'e' => (Epoch(0), Zxid::ZERO),
            _ => (Epoch(1), Zxid::new(Epoch(1), counter.unwrap_or(1))),
        }),
        znodes: Some(5 + u64::from(counter.unwrap_or(1))),
        is_unused: state == 'e',
        is_restored: state == 'r',
        wait: None,
        has_local_socket: true,
    };
    match state {
        '-' => Contact::Refused,
        'o' => Contact::OtherEnsemble(summary),
        _ => Contact::Responding(summary),
    }
}

fn wait_of(outage: &Outage, candidate: ServerId) -> Option<ElectionWait> {
    let flags_of = |sid| {
        let summary = outage.summary(sid)?;
        let is_blank = summary.is_unused || summary.is_restored || !summary.can_vote();
        Some(VoterFlags {
            is_blank,
            has_roster: !is_blank,
        })
    };
    let own = flags_of(candidate)?;
    let rule = CoverageRule {
        roster: own.has_roster.then(|| Roster::from_view(&outage.view)),
        is_blank: own.is_blank,
        ..CoverageRule::default()
    };
    let coverage = rule.check(&Responses {
        my_id: candidate,
        configured: outage.view.verifier(),
        pending: None,
        flags_of: &flags_of,
    });
    coverage.into_missing().map(ElectionWait::Witnesses)
}

#[test]
fn typical_outages() {
    let mut text = String::new();
    for states in [
        "5--", "e--", "5e-", "25eee", "5r-", "lll", "5ll", "5le", "5n-", "5oo", "c5-", "cceee",
        "55-",
    ] {
        let outage = outage(1, states);
        let (members, advice) = (outage.describe_members(), outage.advice());
        text += &format!(
            "---- {states}\n{}\n  {}\n{}\n",
            outage.describe_cause(),
            members.join("\n  "),
            advice.join("\n")
        );
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/outages.txt");
    zkd_proto::golden::assert_golden(path, &text);
}

#[test]
fn recover_is_advised_exactly_where_it_is_accepted() {
    const STATES: [char; 7] = ['2', '5', 'e', 'r', 'l', 'c', '-'];
    for code in 0..STATES.len().pow(3) {
        let states = [0, 1, 2].map(|at| STATES[code / STATES.len().pow(at) % STATES.len()]);
        let running = (1..)
            .zip(states)
            .filter(|(_, state)| !"-c".contains(*state));
        let states = String::from_iter(states);
        let outages = Vec::from_iter(running.map(|(me, _)| outage(me, &states)));

        let accepting = outages.iter().filter(|it| it.check_recovery().is_ok());
        let accepting = Vec::from_iter(accepting.map(|it| it.my_id));
        for outage in &outages {
            let advice = outage.advice();
            assert!(!advice.is_empty(), "{states}");
            let step = advice.iter().position(|step| step.contains("zkd recover"));
            match accepting[..] {
                [] => assert_eq!(step, None, "{states}"),
                [sid] => {
                    assert_eq!(step, Some(advice.len() - 1), "{states}");
                    assert!(
                        advice
                            .concat()
                            .contains(&format!("recover` on server {sid}."))
                    );
                    assert!(outage.responders().all(|(other, summary)| {
                        summary.can_vote() && outage.last_zxid_of(other) <= outage.last_zxid_of(sid)
                    }));
                }
                _ => panic!("{states}: {accepting:?} accept"),
            }
        }
    }
}

#[test]
fn recover_refuses_while_an_observer_has_newer_data() {
    for (observer, is_ahead) in [('5', false), ('6', true)] {
        let mut outage = outage(1, "5e-");
        let lines = outage.view.members().member_lines();
        outage.view = View::parse(&format!("{lines}\nserver.4=h:1:2:observer")).unwrap();
        outage.contacts.insert(ServerId(4), contact(observer));

        assert_eq!(outage.check_recovery().is_err(), is_ahead);
        let advice = outage.advice().concat();
        assert_eq!(advice.contains("`zkd backup` on server 4"), is_ahead);
        assert_ne!(advice.contains("zkd recover"), is_ahead);
    }
}

#[test]
fn a_missing_voter_that_returns_as_an_observer_ends_no_wait() {
    let mut outage = outage(1, "5e-");
    let lines = outage.view.members().member_lines();
    let lines = lines.replace("3:2888:3888:participant", "3:2888:3888:observer");
    outage.view = View::parse(&lines).unwrap();
    outage.contacts.insert(ServerId(3), contact('5'));

    assert!(outage.view.is_observer(ServerId(3)));
    assert_eq!(outage.cause().name(), "waiting-for-voters");
}

#[test]
fn a_wait_ends_with_the_vote_of_a_missing_witness() {
    let mut outage = outage(1, "5e-");
    outage.contacts.insert(ServerId(3), contact('2'));
    assert_eq!(outage.cause(), OutageCause::Electing);
    assert!(outage.check_recovery().is_err());
}

#[test]
fn recover_refuses_while_a_quorum_of_the_previous_list_is_absent() {
    let mut outage = outage(1, "5e-");
    let Some(Contact::Responding(own)) = outage.contacts.get_mut(&ServerId(1)) else {
        panic!("this server responds");
    };
    let absent = vec![ServerId(4), ServerId(5)];
    own.wait = Some(ElectionWait::Witnesses(MissingWitnesses {
        absent: absent.clone(),
        blank: Vec::new(),
        is_quorum_absent: true,
    }));

    assert_eq!(
        outage.check_recovery(),
        Err(RecoverError::QuorumAbsent(absent))
    );
    let advice = outage.advice().concat();
    assert!(
        advice.contains("zkd data keep") && !advice.contains("recover"),
        "{advice}"
    );
}
