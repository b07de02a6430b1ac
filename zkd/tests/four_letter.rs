//! Compares the response to every four-letter word with a transcript in `testdata/four_letter`, and
//! to every admin command with one in `testdata/admin`, for each server role.
//!
//! `ZKD_REWRITE=1 cargo test --workspace --profile dev --test four_letter` regenerates the
//! transcripts; review the diff. The formats were compared with those of Apache ZooKeeper 3.8.0 and
//! 3.9.3; only names and numbers differ.

use std::path::Path;

use zkd::event::SyncMode;
use zkd::ids::{Epoch, ServerId, SessionId, Xid, Zxid};
use zkd::record::opcode::OpCode;
use zkd_config::{Config, FourLetterWord, Whitelist};
use zkd_runtime::status::{
    ConnectionStatus, LatencyStatus, LeaderStatus, LearnerConnection, PeerStatus, ServerMode,
    ServingStatus, SessionConnection, SessionPaths, SessionStatus, SideEffect, Status, StatusQuery,
    WatchStatus, ZabPhase, admin, respond,
};
use zkd_state::metrics::Metrics;
use zkd_state::tree::{Quota, QuotaValues};

const NOON_MS: i64 = 1_795_348_800_000;

fn config(text: &str) -> Config {
    let all = format!("4lw.commands.whitelist=*\ndataDir=/var/lib/zkd\nclientPort=2181\n{text}");
    Config::parse(&all, "zoo.cfg").unwrap().0
}

fn ensemble() -> Config {
    let text = "tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataLogDir=/var/log/zkd\n\
                server.1=10.0.0.1:2888:3888\nserver.2=10.0.0.2:2888:3888\n\
                server.3=10.0.0.3:2888:3888\nserver.4=10.0.0.4:2888:3888:observer";
    config(text).with_my_id("3\n", "myid").unwrap().0
}

fn session_paths(paths: &[&str], sessions: &[i64]) -> SessionPaths {
    let mut pairs = SessionPaths::default();
    for path in paths {
        pairs.push(path, sessions.iter().copied().map(SessionId));
    }
    pairs
}

fn connections() -> Vec<ConnectionStatus> {
    let latency = LatencyStatus {
        min_ms: 0,
        avg_ms: 1.75,
        max_ms: 20,
    };
    let connection = |peer: &str, session| ConnectionStatus {
        peer: peer.parse().unwrap(),
        reading: true,
        writing: false,
        queued: 0,
        received: 17,
        sent: 18,
        expires_wall_ms: NOON_MS + 10_000,
        session,
    };
    let session = SessionConnection {
        id: SessionId(0x0300_0027_ec62_0000),
        last_op: Some(OpCode::GetData),
        established_wall_ms: NOON_MS - 60_000,
        timeout_ms: 10_000,
        last_cxid: Xid(0x21),
        last_zxid: Zxid::new(Epoch(2), 0x40),
        last_response_ms: 2_624_649,
        last_latency_ms: 5,
        latency,
    };
    let fresh = SessionConnection {
        id: SessionId(0x0300_0027_ec62_0001),
        last_op: None,
        last_cxid: Xid(-1),
        ..session.clone()
    };
    vec![
        connection("127.0.0.1:40676", Some(session)),
        connection("[::1]:40677", Some(fresh)),
        ConnectionStatus {
            received: 1,
            sent: 0,
            reading: false,
            writing: true,
            ..connection("127.0.0.1:40714", None)
        },
    ]
}

fn serving(mode: ServerMode) -> ServingStatus {
    let phase = ZabPhase::Broadcast;
    let peer = PeerStatus {
        phase,
        sync: None,
        quorum_size: 3,
        observer_master: None,
        leader: Some(ServerId(3)),
    };
    ServingStatus {
        mode,
        zxid: Zxid::new(Epoch(2), 0x40),
        tree_digest: 0x51c6_d660,
        node_count: 6,
        approximate_data_size: 182,
        ephemerals_count: 1,
        global_sessions: 2,
        local_sessions: 0,
        watches: WatchStatus {
            connections: 2,
            paths: 1,
            data_watches: 2,
            watches: 3,
        },
        latency: LatencyStatus {
            min_ms: 0,
            avg_ms: 0.000_5,
            max_ms: 20,
        },
        packets_received: 35,
        packets_sent: 36,
        outstanding_requests: 0,
        connection_count: 3,
        uptime_ms: 8336,
        peer: Some(peer),
        leader: None,
    }
}

fn status(serving: ServingStatus) -> Status {
    let expires = serving.mode == ServerMode::Leader || serving.mode == ServerMode::Standalone;
    let session = |id, ms| SessionStatus {
        id: SessionId(id),
        timeout_ms: 10_000,
        expires_wall_ms: expires.then_some(NOON_MS + ms),
    };
    Status {
        serving: Some(serving),
        secure: Default::default(),
        connections: connections(),
        sessions: vec![
            session(0x0300_0027_ec62_0000, 10_000),
            session(0x0300_0027_ec62_0001, 8_000),
        ],
        ephemerals: session_paths(&["/a", "/e"], &[0x0300_0027_ec62_0000]),
        watched: session_paths(&["/e"], &[0x0300_0027_ec62_0000, 0x0300_0027_ec62_0001]),
        digests: vec![
            (Zxid::new(Epoch(2), 0x3f), -7),
            (Zxid::new(Epoch(2), 0x40), 1_371_985_504),
        ],
        data_dir_bytes: 67_109_474,
        data_log_dir_bytes: 67_109_475,
        open_files: Some(23),
        open_files_max: Some(20_000),
        quotas: [("/app/a", 5), ("/app/b c", 7), ("/two words", 9)]
            .map(|(path, count)| Quota {
                path: path.to_owned(),
                limits: QuotaValues {
                    count,
                    bytes_hard: 100,
                    ..QuotaValues::NONE
                },
                used: QuotaValues {
                    count: 2,
                    bytes: 30,
                    ..QuotaValues::NONE
                },
            })
            .into(),
        environment: vec![
            ("host.name".into(), "n3".into()),
            ("os.name".into(), "Linux".into()),
        ],
        last_snapshot: Some((Zxid::new(Epoch(2), 0x11), NOON_MS)),
        trace_mask: 306,
    }
}

fn metrics() -> Metrics {
    let metrics = Metrics::default();
    metrics.proposal_count.add(64);
    metrics.fsynctime.record_us(135);
    metrics.fsynctime.record_us(2228);
    metrics.election_time.record_us(31_400);
    metrics.sync_processor_batch_size.record(3);
    metrics.ack_latency(1).record_us(1700);
    metrics
}

/// Returns the transcript name, configuration and status of each tested server.
fn servers() -> Vec<(&'static str, Config, Status)> {
    let mut leader = serving(ServerMode::Leader);
    leader.leader = Some(LeaderStatus {
        learners: 3,
        followers: 2,
        synced_followers: 2,
        synced_observers: 1,
        uptime_ms: 8325,
        proposal_sizes: Some([87, 48, 90]),
        observers: vec![LearnerConnection {
            id: ServerId(4),
            last_zxid: Zxid::new(Epoch(2), 0x40),
        }],
        ..LeaderStatus::default()
    });
    let mut observer = serving(ServerMode::Observer);
    if let Some(peer) = &mut observer.peer {
        peer.phase = ZabPhase::Synchronization;
        peer.sync = Some(SyncMode::Snap);
        peer.observer_master = Some(ServerId(2));
    }
    let mut standalone = serving(ServerMode::Standalone);
    standalone.peer = None;
    let mut empty_whitelist = ensemble();
    // `srvr` is allowed regardless of the whitelist.
    empty_whitelist.four_letter_whitelist = Whitelist::parse("").0;
    vec![
        ("leader", ensemble(), status(leader)),
        (
            "follower",
            ensemble(),
            status(serving(ServerMode::Follower)),
        ),
        ("observer", ensemble(), status(observer)),
        ("standalone", config("tickTime=2000"), status(standalone)),
        (
            "read_only",
            ensemble(),
            status(serving(ServerMode::ReadOnly)),
        ),
        ("looking", ensemble(), Status::default()),
        (
            "refusing",
            empty_whitelist,
            status(serving(ServerMode::Follower)),
        ),
    ]
}

#[test]
fn four_letter_responses_match_transcripts() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/four_letter");
    for (name, config, status) in servers() {
        let mut transcript = String::new();
        for word in FourLetterWord::ALL {
            let (text, effect) = respond(*word, &status, &config, &metrics());
            transcript += &format!("---- {word}\n{text}");
            if !text.ends_with('\n') {
                transcript += "\\ no newline at the end\n";
            }
            if effect != SideEffect::None {
                transcript += &format!("---- then {effect:?}\n");
            }
        }
        let file = dir.join(format!("{name}.txt"));
        zkd_proto::golden::assert_golden(file, &transcript);
    }
}

#[test]
fn admin_responses_match_transcripts() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/admin");
    for (name, config, status) in servers() {
        let mut transcript = String::new();
        for command in admin::Command::ALL {
            use admin::Command::{Monitor, Restore, ShedConnections, Snapshot, SystemProperties};
            // The first three need I/O. The others return the same data as `mntr` and `zkd check`,
            // which have their own tests.
            if matches!(
                command,
                Restore | ShedConnections | Snapshot | Monitor | SystemProperties
            ) {
                continue;
            }
            let initial = Some("tickTime=2000\n");
            let text = admin::respond(*command, &status, &config, &metrics(), initial);
            transcript += &format!("---- {}\n{text}\n", command.names().join(" "));
        }
        let file = dir.join(format!("{name}.txt"));
        zkd_proto::golden::assert_golden(file, &transcript);
    }
}

/// The admin command `monitor` returns the values of `mntr` as JSON.
#[test]
fn monitor_matches_mntr() {
    for (name, config, status) in servers() {
        if status.serving.is_none() || name == "refusing" {
            continue;
        }
        let (text, _) = respond(FourLetterWord::Mntr, &status, &config, &metrics());
        let monitor = admin::Command::Monitor;
        let json = admin::respond(monitor, &status, &config, &metrics(), None);
        let value: serde_json::Value = serde_json::from_str(&json).unwrap();
        for line in text.lines() {
            let (key, mntr_value) = line.split_once('\t').unwrap();
            let json_value = &value[&key[3..]];
            let same = match json_value.as_f64() {
                Some(number) => (mntr_value.parse::<f64>().unwrap() - number).abs() < 1e-9,
                None => json_value == mntr_value,
            };
            assert!(same, "{line}: {json_value}");
        }
    }
}

/// Scrapers expect non-numeric values only for three known keys. For any other key, Datadog's check
/// logs a warning and Prometheus exporters pass the value on, which invalidates the entire scrape.
/// Old Telegraf versions and the OpenTelemetry receiver require integers or `[word . -]+`.
#[test]
fn every_other_value_of_mntr_is_a_decimal_number() {
    let is_key_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    for (name, config, status) in servers() {
        let (text, _) = respond(FourLetterWord::Mntr, &status, &config, &metrics());
        let Some(("zk_version", _)) = text.lines().next().and_then(|line| line.split_once('\t'))
        else {
            assert!(
                status.serving.is_none() || name == "refusing",
                "{name}: {text}"
            );
            continue;
        };
        let mut seen = std::collections::BTreeSet::new();
        for line in text.lines().skip(1) {
            let (key, value) = line.split_once('\t').expect("a tab in every line");
            assert!(
                key.starts_with("zk_") && key.chars().all(is_key_char),
                "{line}"
            );
            assert!(seen.insert(key), "duplicate key {key}");
            if key == "zk_server_state" || key == "zk_peer_state" {
                continue;
            }
            let number = value.strip_prefix('-').unwrap_or(value);
            assert!(number.starts_with(|c: char| c.is_ascii_digit()), "{line}");
            assert!(value.parse::<f64>().is_ok(), "{line}");
        }
    }
}

/// Apache's own check for Nagios, Ganglia and Cacti reads only the first 2,048 bytes of the
/// response.
#[test]
fn most_monitored_keys_come_first_in_mntr() {
    let (_, config, status) = servers().swap_remove(0);
    let (text, _) = respond(FourLetterWord::Mntr, &status, &config, &metrics());
    for key in [
        "avg_latency",
        "outstanding_requests",
        "approximate_data_size",
        "open_file_descriptor_count",
        "max_file_descriptor_count",
        "followers",
        "synced_followers",
        "pending_syncs",
        "max_proposal_size",
    ] {
        assert!(text[..2048].contains(&format!("\nzk_{key}\t")), "{key}");
    }
}

/// kazoo parses the leading `[\d.]*` of `zookeeper.version`, and the Go client parses this entire
/// line.
#[test]
fn version_line_is_parseable_by_clients() {
    let (_, config, status) = servers().swap_remove(0);
    let (text, _) = respond(FourLetterWord::Srvr, &status, &config, &metrics());
    let line = text.lines().next().unwrap();
    let (version, built) = line
        .strip_prefix("Zookeeper version: ")
        .and_then(|rest| rest.split_once(", built on "))
        .expect("a version line");
    let numbers = version.split_once('-').map(|(numbers, _)| numbers).unwrap();
    assert_eq!(
        numbers
            .split('.')
            .filter_map(|n| n.parse::<u32>().ok())
            .count(),
        3
    );
    let shape: String = built
        .chars()
        .map(|c| if c.is_ascii_digit() { 'd' } else { c })
        .collect();
    assert_eq!(shape, "dd/dd/dddd dd:dd UTC");
}

#[test]
fn cheap_four_letter_words_need_no_expensive_status() {
    for word in [
        FourLetterWord::Ruok,
        FourLetterWord::Srvr,
        FourLetterWord::Isro,
    ] {
        assert_eq!(StatusQuery::for_word(word), StatusQuery::default());
    }
    assert!(StatusQuery::for_word(FourLetterWord::Stat).connections);
}
