//! Tests of how the sources of a server's processes are ranked, and of the views that follow that.

use serde_json::{Value, json};
use zklab_base::event::{LabEvent, Role};
use zklab_base::id::NodeId;

use crate::interpretation::Interpretation;
use crate::sources::Rank;
use crate::transition::Stage;
use crate::views::elections;
use crate::views::lanes::{NodeDisplayState, TimelineLane};

/// n1 is elected as Apache ZooKeeper, and again after a restart as zkd.
const UPGRADE: &str = "proc node.spawned pid=1
    probe catchup.zxid zxid=0x0
    wire wire.message from=n1 to=n2 msg=VOTE fate=delivered
    wire election.started reason=vote
    wire leader.elected epoch=1
    probe node.serving role=leader epoch=1 zxid=0x0
    proc node.exited expected=true
    proc node.spawned pid=2
    zkd election.started reason=start
    wire election.started reason=vote
    wire leader.elected epoch=2
    zkd leader.elected epoch=2
    zkd node.serving role=leader epoch=2 zxid=0x0
    proc node.exited expected=true
    wire election.started reason=vote";

/// Parses the events of n1 from lines of the form `SOURCE KIND KEY=VALUE...`, which are 10 µs
/// apart.
fn events_of(script: &str) -> Vec<LabEvent> {
    let event = |(number, line): (u64, &str)| {
        let words = Vec::from_iter(line.split_whitespace());
        let mut event = json!({"v": 1, "seq": number, "t_us": number * 10, "lab": "", "node": "n1",
            "src": words[0], "kind": words[1]});
        for (key, value) in words.iter().filter_map(|word| word.split_once('=')) {
            event[key] = value.parse::<Value>().unwrap_or_else(|_| value.into());
        }
        serde_json::from_value(event).unwrap()
    };
    (0..).zip(script.lines()).map(event).collect()
}

#[test]
fn each_process_has_its_own_best_source() {
    let events = events_of(UPGRADE);
    let interpretation = Interpretation::of(&events);

    let lower_ranks = (interpretation.readings().iter())
        .map(|(event, reading)| (event.seq, reading.rank))
        .filter(|(_, rank)| *rank != Rank::Best);
    assert_eq!(
        Vec::from_iter(lower_ranks),
        [
            (5, Rank::Lagging),
            (9, Rank::Repeated),
            (10, Rank::Repeated),
            (14, Rank::Repeated)
        ]
    );

    let of_zkd = (interpretation.transitions())
        .filter(|transition| transition.process == 2)
        .map(|transition| (transition.t_us, transition.stage, transition.epoch));
    assert_eq!(
        Vec::from_iter(of_zkd),
        [
            (70, Stage::Starting, None),
            (80, Stage::Looking, None),
            (120, Stage::Serving(Role::Leader), Some(2)),
            (130, Stage::Exited, None),
        ]
    );
}

#[test]
fn upgrade_does_not_change_an_earlier_election() {
    let events = events_of(UPGRADE);
    let before = elections::list(&events[..6]).remove(0);
    assert_eq!(before.rows.len(), 2, "{:?}", before.rows);
    assert_eq!(elections::list(&events)[0], before);

    let interpretation = Interpretation::of(&events);
    let best_elections = (interpretation.readings().iter())
        .filter(|(event, _)| event.kind_name() == "leader.elected")
        .filter(|(event, reading)| interpretation.is_best_report(event, reading))
        .map(|(event, _)| event.seq);
    assert_eq!(Vec::from_iter(best_elections), [4, 11]);
}

#[test]
fn lane_uses_packets_and_samples_only_for_a_process_without_a_feed() {
    use NodeDisplayState::{Follower, Joining, Leader, Looking};

    let events = events_of(UPGRADE);
    let samples = [55, 75].map(|t_us| (t_us, Follower)).into_iter();
    let lane = TimelineLane::of(&Interpretation::of(&events), NodeId(1), samples, &[], 200);
    assert_eq!(
        [45, 57, 77, 105].map(|t_us| lane.at(t_us)),
        [Leader, Follower, Joining, Looking].map(Some)
    );
}
