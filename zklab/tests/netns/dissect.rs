//! Tests the protocol dissector on a real ensemble, and the faults that hold or drop individual
//! messages.

use std::fs::File;
use std::path::Path;

use super::lab::json_lines;
use super::*;

/// Number of bytes to read from a transaction log. The few transactions fit into them; the rest is
/// preallocated zeros.
const LOG_BYTES: u64 = 64 << 10;

/// Returns the first `LOG_BYTES` of each transaction log of a node.
fn logs(data: &Path, node: &str) -> Vec<Vec<u8>> {
    let mut dirs = vec![data.join(node)];
    let mut logs = Vec::new();
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if path.is_dir() {
                dirs.push(path);
            } else if name.starts_with("log.") {
                let mut log = Vec::new();
                let file = File::open(path).unwrap();
                file.take(LOG_BYTES).read_to_end(&mut log).unwrap();
                logs.push(log);
            }
        }
    }
    logs
}

/// Returns true if the node's transaction logs contain `zxid`. After a 16-byte file header, each
/// record has a checksum, length, session id, cxid, zxid, further fields and a one-byte end marker.
fn has_txn(data: &Path, node: &str, zxid: u64) -> bool {
    logs(data, node).into_iter().any(|log| {
        let mut at = 16;
        while let Some(record) = log.get(at..at + 32) {
            let length = u32::from_be_bytes(record[8..12].try_into().unwrap());
            if length == 0 {
                break;
            }
            if record[24..32] == zxid.to_be_bytes() {
                return true;
            }
            at += 12 + length as usize + 1;
        }
        false
    })
}

/// Waits until a fault is active.
fn await_active_fault(lab: &LabFixture) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while lab.json("status")["faults"].as_array().unwrap().is_empty() {
        assert!(Instant::now() < deadline, "never armed");
    }
}

pub(super) fn election_phases_come_from_packets_and_add_up() {
    let lab = LabFixture::new();
    lab.up("--nodes 5");
    let kill = lab.json("kill-leader --restart");
    assert_eq!(kill["verdict"], "pass", "{kill}");
    assert_eq!(kill["ms_from"], "wire", "{kill}");
    let phase = |name: &str| kill["ms"][name].as_f64().unwrap();
    let leaderless: f64 = ["detect", "elect", "epoch", "sync"].map(phase).iter().sum();
    assert!((leaderless - phase("no_leader")).abs() < 0.05, "{kill}");
    let without_writes = leaderless + phase("serve");
    assert!((without_writes - phase("no_writes")).abs() < 0.05, "{kill}");
    assert_eq!(kill["feed_ms"]["no_writes"], kill["ms"]["no_writes"]);
    let events = json_lines(&lab.run("--json events --kind wire"));
    assert!(events.iter().all(|event| event["src"] == "wire"));
    let winner = kill["new_leader"].as_str().unwrap();
    let new_epoch = &kill["new_epoch"];
    let time_of = |kind: &str, node: Option<&str>| {
        let found = events.iter().rfind(|event| {
            event["kind"] == kind
                && node.is_none_or(|node| event["node"] == node)
                && (event["epoch"].is_null()
                    || kind == "election.vote"
                    || event["epoch"] == *new_epoch)
        });
        let found = found.unwrap_or_else(|| panic!("no {kind} of {node:?}"));
        found["t_us"].as_u64().unwrap()
    };
    let timeline = [
        time_of("election.ended", Some(winner)),
        time_of("epoch.acked", Some(winner)),
        time_of("leader.elected", Some(winner)),
        time_of("epoch.first_commit", Some(winner)),
    ];
    assert!(timeline.is_sorted(), "{timeline:?}");
    let synced = |event: &&Value| event["kind"] == "sync" && event["node"] == winner;
    assert!(
        events.iter().filter(synced).count() >= 3,
        "expected at least three learner synchronizations"
    );
    assert!(
        events
            .iter()
            .filter(synced)
            .all(|event| event["txns"].is_u64())
    );
    let messages = events
        .iter()
        .filter(|event| event["kind"] == "wire.message");
    let mut names: Vec<&str> = messages
        .map(|event| event["msg"].as_str().unwrap())
        .collect();
    names.sort_unstable();
    names.dedup();
    let wanted = [
        "ACK",
        "ACKEPOCH",
        "DIFF",
        "FOLLOWERINFO",
        "LEADERINFO",
        "NEWLEADER",
        "UPTODATE",
        "VOTE",
    ];
    assert!(wanted.iter().all(|name| names.contains(name)), "{names:?}");
    assert!(
        !names.contains(&"PROPOSAL"),
        "write traffic must not be reported as election messages"
    );
}

pub(super) fn held_proposal_is_not_committed() {
    const RUNS: usize = 8;
    let lab = LabFixture::new();
    let up = lab.up("--nodes 5");
    let leader = up["leader"].as_str().unwrap();
    let followers: Vec<&str> = up["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| node["id"].as_str().unwrap())
        .filter(|id| *id != leader)
        .collect();
    let data = Path::new(up["data_dir"].as_str().unwrap()).to_owned();
    let (first, others) = followers.split_first().unwrap();
    for run in 0..RUNS {
        // The previous closeSession may still be in flight to a slow follower, and would be held.
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let status = lab.json("status");
            let nodes = status["nodes"].as_array().unwrap();
            if nodes.iter().all(|node| node["zxid"] == nodes[0]["zxid"]) {
                break;
            }
            assert!(Instant::now() < deadline, "{status}");
        }
        let hold = format!(
            "--json hold PROPOSAL --from leader --to {} --count 3 --wait",
            others.join(",")
        );
        let mut hold = lab.command(&hold);
        let hold = hold.stdout(Stdio::piped()).spawn().unwrap();
        await_active_fault(&lab);
        let create = format!("cli {leader} create /run{run} x");
        let mut create = lab.command(&create).stdout(Stdio::piped()).spawn().unwrap();
        let held: Value = serde_json::from_slice(&hold.wait_with_output().unwrap().stdout).unwrap();
        let caught = held["caught"].as_array().unwrap();
        assert_eq!(caught.len(), 3, "{held}");
        let zxid = caught[0]["zxid"].as_str().unwrap();
        assert!(caught.iter().all(|one| one["zxid"] == zxid), "{held}");
        let number = u64::from_str_radix(zxid.trim_start_matches("0x"), 16).unwrap();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !has_txn(&data, first, number) {
            assert!(Instant::now() < deadline, "{first} never got the proposal");
        }
        for other in others {
            assert!(
                !has_txn(&data, other, number),
                "{other} logged the held proposal in run {run}"
            );
        }
        // Only two of five servers have the proposal, so it is not committed and the client gets no
        // response.
        assert!(
            create.try_wait().unwrap().is_none(),
            "the client got a response in run {run}"
        );
        lab.json("heal --wait");
        assert!(create.wait().unwrap().success());
    }
    let read = lab.json("status");
    let digests = read["digest"]["equal"].as_bool();
    assert_ne!(digests, Some(false), "{read}");
}

pub(super) fn messages_can_be_held_and_dropped() {
    let lab = LabFixture::new();
    let up = lab.up(&format!("--nodes 3 {FREQUENT_PINGS}"));
    let leader = up["leader"].as_str().unwrap();
    let follower = if leader == "n1" { "n2" } else { "n1" };
    let mut hold = lab.command(&format!("--json hold ACKEPOCH --from {follower} --wait"));
    let hold = hold.stdout(Stdio::piped()).spawn().unwrap();
    await_active_fault(&lab);
    lab.json(&format!("kill {follower} --restart-after 10ms"));
    let hold: Value = serde_json::from_slice(&hold.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!(hold["id"], "h1");
    let caught = &hold["caught"][0];
    assert_eq!(
        (&caught["from"], &caught["to"]),
        (&follower.into(), &leader.into())
    );
    assert_eq!(caught["epoch"], up["epoch"]);
    let status = lab.json("status");
    let node = status["nodes"].as_array().unwrap().iter();
    let node = node.clone().find(|node| node["id"] == follower).unwrap();
    assert_eq!(
        node["faults"],
        serde_json::json!(["holds ACKEPOCH (fault h1)"])
    );
    assert_ne!(
        node["role"], "follower",
        "the node cannot follow while its ACKEPOCH is held"
    );
    let heal = lab.json("heal h1 --wait");
    assert_eq!(heal["serving"], 3, "{heal}");
    // A stalled leader sends no PING before the fault ends.
    let args = format!("--json drop PING --from leader --to {follower} --for 500ms --wait");
    let mut drop = Value::Null;
    retry_until("a PING is dropped", || {
        let output = lab.run(&args);
        drop = json_lines(&output).remove(0);
        let is_caught = drop["caught"][0].is_object();
        assert_eq!(output.status.success(), is_caught, "{output:?}");
        is_caught
    });
    assert_eq!(drop["caught"].as_array().unwrap().len(), 1, "{drop}");
    assert_eq!(drop["healed"]["serving"], 3, "{drop}");
    assert_eq!(lab.json("status")["faults"], serde_json::json!([]));
    for (args, expected) in [
        ("hold ACKEPOHC", "did you mean ACKEPOCH?"),
        ("drop VOTE --from n7", "no node \"n7\""),
        ("drop VOTE --nth 0", "--nth"),
        (
            "drop VOTE --from n1 --to n1",
            "n1 does not send messages to itself",
        ),
        ("drop VOTE --zxid 7", "is not a zxid such as 0x100000003"),
    ] {
        let output = lab.run(args);
        let text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{args}: {text}");
        assert!(text.contains(expected), "{args}: {text}");
    }
}
