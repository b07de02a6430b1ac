//! Runs the textbook election scenarios in the simulator and compares them with the transcripts in
//! `testdata/sim/*.txt`. `ZKD_REWRITE=1` regenerates the transcripts.

use std::path::PathBuf;

use zkd::event::ServerState::{Following, Leading, Looking};
use zkd_sim::ScriptedEnsemble;

/// Compares the run's transcript with the stored one.
fn assert_transcript(name: &str, sim: ScriptedEnsemble) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("testdata/sim/{name}.txt"));
    zkd_proto::golden::assert_golden(path, &sim.transcript());
}

/// Servers 1 and 2 stay LOOKING. Server 3 completes a majority and wins with the highest id.
/// Servers 4 and 5 start later and follow it.
#[test]
fn five_servers_one_by_one() {
    let mut sim = ScriptedEnsemble::new(5);
    sim.annotate("server 1 starts: no other server is running");
    sim.start(1);
    sim.run_ms(1_000);
    assert_eq!(sim.state(1), Some(Looking));
    sim.annotate("server 2 starts: two of five are not a quorum");
    sim.start(2);
    sim.run_ms(1_000);
    assert_eq!((sim.state(1), sim.state(2)), (Some(Looking), Some(Looking)));
    sim.annotate("server 3 starts: three of five are a quorum, and 3 has the highest id");
    sim.start(3);
    sim.run_ms(1_000);
    assert_eq!(sim.state(3), Some(Leading));
    for late in [4, 5] {
        sim.annotate(&format!(
            "server {late} starts: it follows the existing leader despite its higher id"
        ));
        sim.start(late);
        sim.run_ms(1_000);
    }
    for follower in [1, 2, 4, 5] {
        assert_eq!(sim.state(follower), Some(Following), "server {follower}");
    }
    sim.annotate("a client writes");
    sim.send_create_request(5, "/a");
    sim.run_ms(100);
    assert!((1..=5).all(|id| sim.has_znode(id, "/a")));
    assert_transcript("five_servers_one_by_one", sim);
}

/// Of two surviving servers, the one with the newer zxid leads, although its id is lower.
#[test]
fn newer_zxid_beats_higher_id() {
    let mut sim = ScriptedEnsemble::new(3);
    sim.annotate("servers 1 and 2 start; 2 leads");
    sim.start(1);
    sim.start(2);
    sim.run_ms(1_000);
    assert_eq!(sim.state(2), Some(Leading));
    sim.annotate("server 3 joins, and dies");
    sim.start(3);
    sim.run_ms(1_000);
    sim.kill(3);
    sim.annotate("a client writes: 1 and 2 log the transaction");
    sim.send_create_request(1, "/a");
    sim.run_ms(100);
    sim.annotate("the leader dies");
    sim.kill(2);
    sim.run_ms(500);
    sim.annotate("server 3 starts: it has the higher id, but 1 has the higher zxid");
    sim.start(3);
    sim.run_ms(1_000);
    assert_eq!(sim.state(1), Some(Leading));
    assert_eq!(sim.state(3), Some(Following));
    assert!(
        sim.has_znode(3, "/a"),
        "server 3 must have received the leader's history"
    );
    assert_transcript("newer_zxid_beats_higher_id", sim);
}

/// A write that only the failed leader logged is never committed. That server truncates it when it
/// rejoins.
#[test]
fn leader_dies_with_a_half_proposed_write() {
    let mut sim = ScriptedEnsemble::new(3);
    sim.annotate("three servers start; 3 leads");
    for id in [1, 2, 3] {
        sim.start(id);
    }
    sim.run_ms(1_000);
    assert_eq!(sim.state(3), Some(Leading));
    sim.annotate("a client writes, and the write is acknowledged");
    sim.send_create_request(3, "/kept");
    sim.run_ms(100);
    sim.annotate(
        "the leader's packets are dropped, and it dies with an uncommitted proposal in its log",
    );
    sim.block_outgoing_traffic(3);
    sim.send_create_request(3, "/half-proposed");
    sim.run_ms(100);
    sim.kill(3);
    sim.heal();
    sim.run_ms(1_000);
    assert_eq!(sim.state(2), Some(Leading));
    assert!(!sim.has_znode(1, "/half-proposed") && !sim.has_znode(2, "/half-proposed"));
    sim.annotate("server 3 restarts and truncates the uncommitted proposal");
    sim.start(3);
    sim.run_ms(1_000);
    assert_eq!(sim.state(3), Some(Following));
    assert!(sim.has_znode(3, "/kept") && !sim.has_znode(3, "/half-proposed"));
    sim.annotate("the next write reaches all servers");
    sim.send_create_request(2, "/next");
    sim.run_ms(100);
    assert!((1..=3).all(|id| sim.has_znode(id, "/next")));
    assert_transcript("leader_dies_with_a_half_proposed_write", sim);
}
