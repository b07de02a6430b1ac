//! Replays the transcripts in `testdata/election`.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use super::*;

fn testdata(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../testdata")
        .join(path)
}

fn number<T: std::str::FromStr>(token: Option<&str>, what: &str) -> T {
    token
        .and_then(|word| word.parse().ok())
        .unwrap_or_else(|| panic!("expected {what}, got {token:?}"))
}

fn hex(token: &str) -> i64 {
    if token == "-1" {
        return -1;
    }
    i64::from_str_radix(token.trim_start_matches("0x"), 16).expect("a hexadecimal number")
}

/// Parses `1=1:2 2=3 weights 1=2 2=1 3=0`: the members of each group, then the weight of each
/// server.
fn hierarchy(text: &str) -> QuorumVerifier {
    let (groups, weights) = text.split_once("weights").expect("weights");
    let groups: BTreeMap<i64, BTreeSet<ServerId>> = groups
        .split_whitespace()
        .map(|word| {
            let (group, sids) = word.split_once('=').expect("group=ids");
            let sids = sids.split(':').map(|s| ServerId(s.parse().unwrap()));
            (group.parse().unwrap(), sids.collect())
        })
        .collect();
    let weights = weights
        .split_whitespace()
        .map(|word| {
            let (sid, weight) = word.split_once('=').expect("id=weight");
            (ServerId(sid.parse().unwrap()), weight.parse().unwrap())
        })
        .collect();
    let voters: Vec<ServerId> = groups.values().flatten().copied().collect();
    QuorumVerifier::hierarchical(voters, [], &groups, &weights).unwrap()
}

/// Executes one command of a transcript.
fn command(network: &mut Option<TestNetwork>, line: &str) {
    let mut words = line.split_whitespace();
    let verb = words.next().expect("a command");
    if verb == "voters" {
        let verifier = QuorumVerifier::majority(words.map(|w| ServerId(number(Some(w), "an id"))));
        *network = Some(TestNetwork::new(verifier, 1));
        return;
    }
    if verb == "groups" {
        let verifier = hierarchy(&line["groups".len()..]);
        *network = Some(TestNetwork::new(verifier, 1));
        return;
    }
    let network = network
        .as_mut()
        .expect("the first command names the voters");
    let mut sid = || ServerId(number(words.next(), "a server"));
    match verb {
        "start" => {
            let sid = sid();
            let zxid = words.next().map_or(0, hex);
            let epoch = words.next().map_or(0, hex);
            network.start(sid, Zxid(zxid), Epoch(epoch));
        }
        "kill" => network.kill(sid()),
        "pause" => network.pause(sid()),
        "resume" => network.resume(sid()),
        "cut" => network.partition(sid(), sid()),
        "heal" => network.heal(sid(), sid()),
        "zxid" => {
            let sid = sid();
            let zxid = Zxid(hex(words.next().expect("a zxid")));
            network.servers.get_mut(&sid).expect("a known server").zxid = zxid;
        }
        "messages" => network.log_messages = words.next() == Some("on"),
        "run" => network.run_for_ms(number(words.next(), "milliseconds")),
        "forge" => {
            let (from, to) = (sid(), sid());
            let digits: String = words.collect();
            let bytes = (0..digits.len() / 2)
                .map(|i| u8::from_str_radix(&digits[2 * i..2 * i + 2], 16).expect("hex"))
                .collect();
            network.inject(from, to, bytes);
        }
        "show" => {
            for (sid, server) in &network.servers {
                let state = match server.role {
                    _ if !server.alive => "dead".into(),
                    None => "LOOKING".into(),
                    Some((state, leader)) if server.joined => {
                        format!("{state:?} {leader}, epoch {}", server.epoch)
                    }
                    Some((state, leader)) => format!("{state:?} {leader}, not joined"),
                };
                network.log.push(format!("{sid}: {state}"));
            }
        }
        _ => panic!("unknown command {line:?}"),
    }
}

/// Runs the commands of a transcript, and returns the transcript with their current output.
fn replay(text: &str) -> String {
    let mut network = None;
    let mut out = String::new();
    for line in text.lines() {
        if line.starts_with("  ") {
            continue;
        }
        writeln!(out, "{line}").unwrap();
        if let Some(line) = line.strip_prefix("> ") {
            command(&mut network, line);
            for line in network
                .as_mut()
                .map(|room| std::mem::take(&mut room.log))
                .unwrap_or_default()
            {
                writeln!(out, "  {line}").unwrap();
            }
        }
    }
    out
}

/// `ZKD_REWRITE=1` regenerates the files; review the diff afterwards.
#[test]
fn election_transcripts_match() {
    let mut paths: Vec<PathBuf> = std::fs::read_dir(testdata("election"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    paths.sort();
    assert!(!paths.is_empty(), "no transcripts");
    for path in paths {
        let expected = std::fs::read_to_string(&path).unwrap();
        zkd_proto::golden::assert_golden(&path, &replay(&expected));
    }
}
