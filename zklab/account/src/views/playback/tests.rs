//! Tests of the frames, on scripted events.

use serde_json::{Value, json};
use zklab_base::event::LabEvent;
use zklab_base::id::NodeId;

use super::frame::ServerCard;
use super::*;
use crate::views::elections;

/// n3 leads and is cut off with two transactions of its own. n1 lags, and n4 is an observer.
const FAILOVER: &str = r#"
    n3 wire leader.elected epoch=1
    n1 wire learner.uptodate leader=n3 epoch=1
    n2 wire learner.uptodate leader=n3 epoch=1
    n4 probe node.serving role=observer epoch=1 zxid=0x0
    - fault fault.on id=f1 fault=[a|b] what=partition links=["n3>n1","n3>n2"] effective_us=0
    n1 wire election.started reason=timeout
    n1 wire election.vote round=2 for=n1 epoch=1 zxid=0x100000002
    n2 wire wire.message to=n1 msg=VOTE state=looking for=n2
    n2 wire election.started reason=timeout
    n2 wire election.vote round=2 for=n2 epoch=1 zxid=0x100000005
    n1 wire election.vote round=2 for=n2 epoch=1 zxid=0x100000005
    #voted
    n1 wire election.ended winner=n2 round=2 votes=1 early=false
    n1 wire wire.message to=n2 msg=FOLLOWERINFO
    n2 wire election.ended winner=n2 round=2 votes=1 early=false
    n2 wire wire.message to=n1 msg=LEADERINFO epoch=2
    n1 wire wire.message to=n2 msg=ACKEPOCH epoch=2 zxid=0x100000002
    n2 wire epoch.acked epoch=2
    n2 wire wire.message to=n1 msg=DIFF
    n2 wire sync to=n1 mode=DIFF from_zxid=0x100000002 to_zxid=0x100000005 txns=3
    n1 wire wire.message to=n2 msg=ACK epoch=2
    n2 wire leader.elected epoch=2
    n1 wire learner.uptodate leader=n2 epoch=2
    #serving
    - fault fault.off id=f1 fault=[a|b] what=partition effective_us=0
    n3 wire election.started reason=timeout
    n3 wire election.ended winner=n2 round=2 votes=2 early=false
    n3 wire wire.message to=n2 msg=FOLLOWERINFO
    n2 wire sync to=n3 mode=TRUNC from_zxid=0x100000007 to_zxid=0x100000005 txns=4
    n3 wire learner.uptodate leader=n2 epoch=2"#;

/// Parses lines of the form `NODE SOURCE KIND KEY=VALUE...`, which are `pace_us` apart.
fn events_of(script: &str, pace_us: u64) -> Vec<LabEvent> {
    let event = |(number, line): (u64, &str)| {
        let mut words = line.split_whitespace();
        let (node, src, kind) = (words.next()?, words.next()?, words.next()?);
        let mut event = json!({"v": 1, "seq": 0, "lab": "", "t_us": number * pace_us, "node": Some(node).filter(|node| *node != "-"), "from": node, "src": src,
            "kind": kind, "fate": "delivered"});
        for (key, value) in words.filter_map(|word| word.split_once('=')) {
            event[key] = value.parse::<Value>().unwrap_or_else(|_| value.into());
        }
        Some(serde_json::from_value(event).unwrap())
    };
    (0..).zip(script.lines()).filter_map(event).collect()
}

fn play_all(events: &[LabEvent]) -> Vec<Playback> {
    playbacks(
        events,
        &elections::list(events),
        &elections::records(events),
    )
}

/// Plays the second election of [`FAILOVER`], with one part of it replaced.
fn play_with(old: &str, new: &str) -> Playback {
    assert!(FAILOVER.contains(old));
    play_all(&events_of(&FAILOVER.replace(old, new), 100)).remove(1)
}

fn texts(playback: &Playback) -> Vec<&str> {
    playback.frames.iter().map(|one| &one.text[..]).collect()
}

fn last_card(frames: &[Frame], id: u8) -> &ServerCard {
    let mut cards = frames.iter().flat_map(|frame| &frame.servers);
    cards.rfind(|card| card.id == NodeId(id)).unwrap()
}

#[test]
fn failover_runs_from_the_fault_to_the_last_synchronization() {
    let playback = play_with("#voted", "");
    let expected = "At first, n3 leads; a quorum is 2 of the 3 voters.
        The lab cuts the links marked ✕: “[a|b]”.
        n1 and n2 have no leader, and vote for themselves.
        n1 now votes for n2: newer zxid.
        A quorum votes for n2, so n1 takes n2 as the winner.
        n1 connects to n2, and reports its last accepted epoch.
        n2 proposes epoch 2, which is newer than any in its quorum.
        n1 accepts epoch 2, and reports its last zxid to n2.
        n1 receives 3 transactions that it lacked (DIFF).
        A quorum has confirmed n2's log, so n2 now leads epoch 2.
        n1 is up to date, and serves clients.
        The lab heals “[a|b]”.
        n3 has no leader, and enters LOOKING.
        n3 finds that n2 already leads, and joins it.
        n3 discards 2 transactions that the leader does not have (TRUNC), and receives 4 \
            transactions that it lacked.
        Among n1 and n2, n2 won: its zxid 0x100000005 was the newest (n1 lacked 3 transactions).";
    assert_eq!(
        texts(&playback),
        Vec::from_iter(expected.lines().map(str::trim))
    );
    let frames = &playback.frames;
    assert_eq!([0, 1, 11].map(|at| frames[at].cuts.len()), [0, 2, 0]);
    assert_eq!(
        [2, 3, 6, 7, 8, 9].map(|at| frames[at].tally[0].1.len()),
        [1, 2, 1, 2, 1, 2]
    );
    assert_eq!(
        [2, 3].map(|at| frames[at].messages[0].is_earlier),
        [false, true]
    );
    assert_eq!(last_card(&frames[..2], 1).zxid, None, "not recorded yet");
    assert_eq!(last_card(&frames[..10], 3).activity, "outdated leader");
    assert_eq!(last_card(frames, 3).sync.as_deref(), Some("TRUNC −2 +4"));
    assert_eq!(
        last_card(frames, 1).log[2],
        ("unknown", HexZxid(0x2_0000_0004))
    );
}

#[test]
fn each_step_can_be_read_whatever_its_real_time() {
    for pace_us in [1, 250, 400_000] {
        let playback = play_all(&events_of(FAILOVER, pace_us)).remove(1);
        for frame in &playback.frames {
            let words_per_minute = frame.text.split(' ').count() * 60_000 / frame.show_ms;
            assert!((20..200).contains(&words_per_minute), "{frame:?}");
        }
    }
}

#[test]
fn two_leaders_are_explained_whenever_they_are_drawn() {
    let frames = play_with("#voted", "").frames;
    let mut explained = 0;
    for (index, frame) in frames.iter().enumerate() {
        let leaders = (1..=3).filter(|id| last_card(&frames[..=index], *id).state == "LEADING");
        let is_explained = frame
            .details
            .iter()
            .any(|line| line.contains("That is safe"));
        assert_eq!(is_explained, leaders.count() > 1, "{frame:?}");
        explained += usize::from(is_explained);
    }
    assert!(explained > 0);
}

#[test]
fn changed_vote_names_the_first_value_that_differs() {
    for (own, reason) in [
        ("epoch=0 zxid=0x100000006", ": newer epoch"),
        ("epoch=1 zxid=0x100000004", ": newer zxid"),
        ("epoch=1 zxid=0x100000005", ": same zxid, higher id"),
        ("epoch=1 zxid=0x100000006", ""),
    ] {
        let playback = play_with("epoch=1 zxid=0x100000002", own);
        assert_eq!(texts(&playback)[3], format!("n1 now votes for n2{reason}."));
    }
}

#[test]
fn log_after_a_trunc_follows_the_history_of_the_leader() {
    for (sync, end) in [
        ("0x100000003 txns=0", Some(0x1_0000_0003)),
        ("0x100000003 txns=2", Some(0x1_0000_0005)),
        ("0x100000003 txns=3", Some(0x2_0000_0001)),
        ("0x100000003", None),
        ("0x3 txns=3", None),
    ] {
        let playback = play_with("0x100000005 txns=4", sync);
        assert_eq!(
            last_card(&playback.frames, 3).zxid,
            end.map(HexZxid),
            "{sync}"
        );
    }
}

#[test]
fn events_that_show_no_progress_add_no_step() {
    let expected = play_with("#voted", "");
    for (place, lines) in [
        (
            "#voted",
            "n2 wire wire.message to=n4 msg=VOTE state=looking for=n3
            n2 wire election.vote round=1 for=n3 epoch=1 zxid=0x0",
        ),
        (
            "#voted",
            "- fault fault.on id=k2 fault=app what=kill effective_us=0",
        ),
        ("#serving", "n1 probe election.started reason=late"),
        (
            "#voted",
            r#"- fault fault.on id=f1 fault=[a|b] what=partition links=["n3>n2"] effective_us=0"#,
        ),
        (
            "#serving",
            "n1 wire wire.message to=n3 msg=VOTE state=looking for=n1 epoch=1
            n1 wire election.started reason=old
            n1 wire election.vote round=2 for=n1 epoch=1 zxid=0x0
            n1 wire election.ended winner=n2 round=2 votes=0 early=false",
        ),
        ("#serving", "n2 zkd leader.elected epoch=2"),
        ("#serving", "n1 wire wire.message to=n3 msg=FOLLOWERINFO"),
    ] {
        assert_eq!(texts(&play_with(place, lines)), texts(&expected), "{lines}");
    }
}

#[test]
fn poll_shows_the_state_of_an_isolated_server() {
    let playback = play_with("#voted", "n3 probe election.started reason=poll");
    assert_eq!(last_card(&playback.frames[..5], 3).state, "LOOKING");
}

#[test]
fn dropped_message_is_marked_and_has_no_effect() {
    let playback = play_with("msg=ACKEPOCH", "msg=ACKEPOCH fate=dropped");
    let frame = &playback.frames[7];
    assert_eq!(frame.text, "The lab drops ACKEPOCH.");
    assert!(frame.messages[0].fate.is_some() && frame.tally[0].1 == [NodeId(2)]);
}

#[test]
fn later_fault_is_no_part_of_the_election() {
    let kill = r#"- fault fault.on id=k2 fault=kill what=kill nodes=["n1"] effective_us=0"#;
    assert_eq!(
        last_card(&play_with("#serving", kill).frames, 1).activity,
        "follows n2"
    );
}

#[test]
fn server_that_joins_a_leader_leaves_the_tally_of_its_vote() {
    let joins = "n3 wire election.ended";
    let vote = format!("n3 wire election.vote round=2 for=n3 epoch=1 zxid=0x100000007\n{joins}");
    let frames = play_with(joins, &vote).frames;
    assert_eq!([12, 13].map(|at| frames[at].tally.len()), [2, 1]);
}

#[test]
fn serving_learner_never_gets_the_leader_of_an_earlier_epoch() {
    for (line, activity) in [
        ("n1 zkd node.serving role=follower epoch=2", "follows n2"),
        (
            "n1 probe node.serving role=follower epoch=1",
            "follows a leader",
        ),
    ] {
        let script = format!(
            "n3 probe leader.elected epoch=1
            n1 probe node.serving role=follower epoch=1 zxid=0x0
            n3 proc node.exited expected=true
            n2 probe leader.elected epoch=2
            {line} zxid=0x0"
        );
        let playback = play_all(&events_of(&script, 100)).remove(1);
        assert_eq!(last_card(&playback.frames, 1).activity, activity);
    }
}

#[test]
fn quorum_follows_the_membership() {
    let playback = play_with("#voted", "n5 lab node.added membership=voter");
    assert_eq!([3, 4].map(|at| playback.frames[at].quorum), [2, 3]);
}

#[test]
fn no_message_is_drawn_without_packets() {
    let lines = FAILOVER
        .lines()
        .filter(|line| !line.contains("wire.message"));
    let script = Vec::from_iter(lines).join("\n").replace(" wire ", " zkd ");
    let playback = play_all(&events_of(&script, 100)).remove(1);
    assert!(playback.gap.is_some() && playback.frames.iter().all(|one| one.messages.is_empty()));
    assert_eq!(last_card(&playback.frames, 2).activity, "leads epoch 2");
}

#[test]
fn incomplete_events_give_ordered_frames_of_recorded_messages() {
    let all = events_of(FAILOVER, 100);
    for (period, offset) in (2..9).flat_map(|period| (0..=period).map(move |at| (period, at))) {
        let kept = (0..).zip(&all).filter(|(at, _)| at % period != offset);
        let events = Vec::from_iter(kept.map(|(_, event)| event.clone()));
        for Playback { frames, .. } in play_all(&events) {
            assert!(frames.is_sorted_by_key(|frame| frame.t_us));
            for drawn in frames.iter().flat_map(|frame| &frame.messages) {
                assert!(events.iter().any(|event| {
                    matches!(&event.kind, LabEventKind::WireMessage(sent)
                        if (event.t_us, sent.from, sent.to) == (drawn.t_us, drawn.from, drawn.to))
                }));
            }
        }
    }
}
