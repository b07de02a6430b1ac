//! Golden-file tests of the live view for a fictitious lab, and tests of the key bindings.

use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use serde_json::{Value, json};
use zklab_base::error::LabError;

use super::draw;
use super::feed::Update;
use super::model::{KeyAction, ViewModel};

/// Start time of the lab on the monotonic clock.
const START_US: u64 = 1_000_000_000;

fn info() -> zklab_ensemble::supervisor::protocol::LabInfo {
    let nodes: Vec<Value> = (1..=5)
        .map(|n| {
            json!({"id": format!("n{n}"), "addr": format!("127.0.1.{n}:2181"), "membership": "voter",
                "running": true, "leads": n == 5, "log": "log", "config": "zoo.cfg"})
        })
        .collect();
    serde_json::from_value(json!({"v": 1, "lab": "demo", "supervisor_pid": 1, "nodes": nodes}))
        .unwrap()
}

fn event(screen: &mut ViewModel, ms: u64, node: &str, src: &str, rest: Value) {
    let mut event = json!({"v": 1, "seq": 1, "t_us": ms * 1000, "lab": "demo", "src": src});
    if !node.is_empty() {
        event["node"] = node.into();
    }
    if rest["kind"].as_str().unwrap().starts_with("fault") {
        event["effective_us"] = (ms * 1000).into();
    }
    event
        .as_object_mut()
        .unwrap()
        .extend(rest.as_object().unwrap().clone());
    let event = serde_json::from_value(event).unwrap();
    screen.apply(START_US + ms * 1000, Update::Event(event));
}

fn status(screen: &mut ViewModel, ms: u64, leader: &str, zxid: u64, down: &str) {
    let nodes: Vec<Value> = (1..=5)
        .map(|n| {
            let id = format!("n{n}");
            let (state, role) = if id == down {
                ("down", Value::Null)
            } else if id == leader {
                ("serving", "leader".into())
            } else {
                ("serving", "follower".into())
            };
            json!({"id": id, "state": state, "role": role, "membership": "voter", "epoch": zxid >> 32,
                "zxid": format!("{zxid:#x}"), "lag": if n == 2 { 17 } else { 0 }, "addr": ""})
        })
        .collect();
    let status = json!({"v": 1, "cmd": "status", "lab": "demo", "net": "tun", "server": "zkd 0.1.0",
        "nodes": nodes, "quorum": true, "have": if down.is_empty() { 5 } else { 4 }, "need": 3, "voters": 5,
        "leader": leader, "epoch": zxid >> 32, "up_ms": ms});
    let status = serde_json::from_value(status).unwrap();
    screen.apply(START_US + ms * 1000, Update::Status(Box::new(status)));
}

/// Returns the model after 10 s in which five nodes start, the leader is killed and another node is
/// isolated.
fn sample_model() -> ViewModel {
    let mut screen = ViewModel::new(&info());
    add_startup(&mut screen);
    add_failover(&mut screen);

    let steps = json!([{"at_us": 4_500_000, "what": "kill leader (n5)", "is_active": true,
        "outages": [{"from_us": 4_500_000, "to_us": 4_528_000}],
        "elections": [{"at_us": 4_528_000, "epoch": 2, "leader": "n4"}]}]);
    let account = json!({"incidents": [{"from_us": 4_500_000, "steps": steps}],
        "costs": [{"at_us": 0, "faults": [], "elections": [], "is_quorum_missing": false,
            "waits": [{"node": "n5", "from_us": 4_500_000, "to_us": 4_700_000, "is_pending": false}],
            "lost_sessions": {}, "remarks": []}]});
    screen.apply(
        START_US,
        Update::Account(serde_json::from_value(account).unwrap()),
    );
    add_faults(&mut screen);
    screen.tick(START_US + 10_000_000);
    screen
}

fn add_startup(screen: &mut ViewModel) {
    status(screen, 500, "n5", 0x1_0000_0010, "");
    for node in ["n1", "n2", "n3", "n4", "n5"] {
        event(
            screen,
            40,
            node,
            "proc",
            json!({"kind": "node.spawned", "pid": 7}),
        );
        event(
            screen,
            60,
            node,
            "zkd",
            json!({"kind": "election.started", "reason": "started"}),
        );
        let role = if node == "n5" { "leader" } else { "follower" };
        event(
            screen,
            90,
            node,
            "zkd",
            json!({"kind": "node.serving", "role": role, "epoch": 1, "zxid": "0x100000001"}),
        );
    }
    for turn in 1..40 {
        status(
            screen,
            500 + turn * 100,
            "n5",
            0x1_0000_0010 + turn * 50,
            "",
        );
        let at_us = START_US + (500 + turn * 100) * 1000;
        screen.apply(
            at_us,
            Update::ProbeWrite {
                at_us,
                took_us: Some(1200 + turn * 40),
            },
        );
    }
}

fn add_failover(screen: &mut ViewModel) {
    event(
        screen,
        4500,
        "n5",
        "fault",
        json!({"kind": "fault.on", "id": "k1", "what": "kill", "fault": "SIGKILL to n5", "nodes": ["n5"]}),
    );
    event(
        screen,
        4502,
        "n5",
        "proc",
        json!({"kind": "node.exited", "code": null, "signal": 9, "expected": true}),
    );
    let at_us = START_US + 4_520_000;
    screen.apply(
        at_us,
        Update::ProbeWrite {
            at_us,
            took_us: None,
        },
    );
    for node in ["n1", "n2", "n3", "n4"] {
        event(
            screen,
            4505,
            node,
            "zkd",
            json!({"kind": "election.started", "reason": "leader lost"}),
        );
        let role = if node == "n4" { "leader" } else { "follower" };
        event(
            screen,
            4530,
            node,
            "zkd",
            json!({"kind": "node.serving", "role": role, "epoch": 2, "zxid": "0x200000000"}),
        );
    }
    event(
        screen,
        4528,
        "n4",
        "zkd",
        json!({"kind": "leader.elected", "epoch": 2}),
    );
}

fn add_faults(screen: &mut ViewModel) {
    event(
        screen,
        7000,
        "",
        "fault",
        json!({"kind": "fault.on", "id": "f2", "what": "partition", "fault": "isolate n1", "nodes": ["n1"]}),
    );
    event(
        screen,
        8000,
        "n2",
        "fault",
        json!({"kind": "fault.on", "id": "p3", "what": "pause", "fault": "pause n2", "nodes": ["n2"]}),
    );
    for turn in 1..55 {
        status(
            screen,
            4500 + turn * 100,
            "n4",
            0x2_0000_0000 + turn * 120,
            "n5",
        );
        let at_us = START_US + (4500 + turn * 100) * 1000;
        screen.apply(
            at_us,
            Update::ProbeWrite {
                at_us,
                took_us: (turn > 5).then_some(900),
            },
        );
    }
    event(
        screen,
        8900,
        "n2",
        "fault",
        json!({"kind": "fault.off", "id": "p3", "what": "pause", "fault": "pause n2", "nodes": ["n2"]}),
    );
}

fn render(screen: &ViewModel, width: u16, height: u16) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal
        .draw(|frame| draw::draw_screen(screen, frame.area(), frame.buffer_mut()))
        .unwrap();
    let buffer = terminal.backend().buffer().clone();
    let rows = (0..height).map(|y| {
        let row: String = (0..width).map(|x| buffer[(x, y)].symbol()).collect();
        row.trim_end().to_owned() + "\n"
    });
    rows.collect()
}

#[track_caller]
fn assert_golden(name: &str, rendered: &str) {
    let file = format!("{}/testdata/watch/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    zkd_proto::golden::assert_golden(file, rendered);
}

fn press(screen: &mut ViewModel, key: KeyCode) -> Option<KeyAction> {
    screen.on_key(KeyEvent::new(key, KeyModifiers::NONE))
}

fn type_(screen: &mut ViewModel, key: char) -> Option<KeyAction> {
    press(screen, KeyCode::Char(key))
}

#[test]
fn view_matches_golden_files() {
    let mut screen = sample_model();
    assert_golden("80x24", &render(&screen, 80, 24));
    assert_golden("120x32", &render(&screen, 120, 32));
    press(&mut screen, KeyCode::Down);
    type_(&mut screen, ' ');
    type_(&mut screen, '?');
    assert_golden("help", &render(&screen, 80, 24));
    assert!(render(&screen, 50, 10).contains("the terminal is too small: at least 60 × 16"));
}

#[test]
fn last_election_stays_on_the_screen_in_reading_order() {
    let mut screen = sample_model();
    type_(&mut screen, 'e');
    let result = json!({"kind": "election.result", "leader": "n4", "epoch": 2, "previous_epoch": 1,
        "fault": "the leader n5 was killed (k1)", "candidates": [{"id": "n4"}],
        "absent": [["n5", "down"]], "catch_ups": []});
    event(&mut screen, 4600, "n4", "lab", result);
    for ms in 9000..9050 {
        event(
            &mut screen,
            ms,
            "",
            "host",
            json!({"kind": "host.stall", "ms": 30}),
        );
    }
    let parts = [
        "was killed",
        "n4 won",
        "n5 took no part",
        "epoch 1 → 2",
        "host.stall",
    ];
    let text = render(&screen, 120, 32);
    assert!(
        parts.map(|part| text.find(part).expect(part)).is_sorted(),
        "{text}"
    );
    for height in 16..32 {
        let text = render(&screen, 60, height);
        assert!(text.contains("host.stall"), "{text}");
        assert!(height < 20 || text.contains("was killed"), "{text}");
    }
}

#[test]
fn frozen_view_does_not_change() {
    let mut screen = sample_model();
    type_(&mut screen, 'e');
    type_(&mut screen, ' ');
    let frozen = render(&screen, 100, 30);
    screen.tick(START_US + 15_000_000);
    event(
        &mut screen,
        14_000,
        "n1",
        "zkd",
        json!({"kind": "leader.elected", "epoch": 9}),
    );
    assert_eq!(render(&screen, 100, 30), frozen);
    type_(&mut screen, ' ');
    assert!(render(&screen, 100, 30).contains("epoch 9"));
}

#[test]
fn blocked_write_is_shown_beside_the_quorum() {
    let mut screen = sample_model();
    let mut probe = |took_us| {
        let at_us = START_US + 10_000_000;
        screen.apply(at_us, Update::ProbeWrite { at_us, took_us });
        render(&screen, 80, 24)
    };
    assert!(probe(None).contains("quorum 4/5, but writes blocked"));
    assert!(probe(Some(3_000_000)).contains("quorum 4/5"));
}

#[test]
fn keys_act_on_the_leader_until_a_node_is_selected() {
    let mut screen = sample_model();
    let action = |step: &str| Some(KeyAction::RunStep(step.to_owned()));
    assert_eq!(type_(&mut screen, 'k'), action("kill n4"));
    assert_eq!(type_(&mut screen, 'i'), action("isolate n4"));
    press(&mut screen, KeyCode::Up);
    assert_eq!(type_(&mut screen, 'k'), action("start n5"), "it is down");
    press(&mut screen, KeyCode::Up);
    assert_eq!(type_(&mut screen, 'p'), action("pause n4"));
    press(&mut screen, KeyCode::Esc);
    assert_eq!(type_(&mut screen, 'h'), action("heal"));
    assert_eq!(type_(&mut screen, 's'), Some(KeyAction::Save));
    assert_eq!(type_(&mut screen, 'q'), Some(KeyAction::Quit));
    let interrupt = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
    assert_eq!(screen.on_key(interrupt), Some(KeyAction::Quit));
}

#[test]
fn key_without_leader_shows_error() {
    let mut screen = ViewModel::new(&info());
    assert_eq!(type_(&mut screen, 'k'), None);
    assert_eq!(
        screen.message(),
        Some((
            "there is no leader; select a node with the arrow keys",
            false
        ))
    );
}

#[test]
fn keys_run_steps_and_show_their_results() {
    let mut screen = sample_model();
    let mut done = |key: char, words: &str, at_ms: u64, result: Result<String, LabError>| {
        screen.tick(START_US + at_ms * 1000);
        assert_eq!(
            type_(&mut screen, key),
            Some(KeyAction::RunStep(words.to_owned()))
        );
        let words = words.to_owned();
        screen.apply(
            START_US + at_ms * 1000,
            Update::ActionFinished {
                step: words,
                result,
            },
        );
    };
    done('k', "kill n4", 10_000, Ok("n4 killed".to_owned()));
    done(
        'i',
        "isolate n4",
        10_700,
        Err(LabError::usage("no links here")),
    );
    done('h', "heal", 11_250, Ok("healed f2".to_owned()));
    assert_eq!(screen.message(), Some(("heal: healed f2", true)));
}

#[test]
fn fault_that_is_reported_twice_ends_with_one_heal() {
    let mut screen = ViewModel::new(&info());
    let hold = |kind: &str| json!({"kind": kind, "id": "h1", "what": "hold", "fault": "hold ACK"});
    event(&mut screen, 100, "", "fault", hold("fault.on"));
    event(&mut screen, 200, "", "fault", hold("fault.on"));
    assert_eq!(screen.faults.active().count(), 1);
    event(&mut screen, 300, "", "fault", hold("fault.off"));
    assert_eq!(screen.faults.active().count(), 0);
}

#[test]
fn lane_is_paused_until_the_last_pause_or_signal_ends() {
    let mut screen = ViewModel::new(&info());
    let pause =
        |kind, id| json!({"kind": kind, "id": id, "what": "pause", "fault": "", "nodes": ["n1"]});
    let serving = json!({"kind": "node.serving", "role": "leader", "epoch": 1, "zxid": "0x0"});
    let steps = [
        (serving, "leader"),
        (pause("fault.on", "p1"), "paused"),
        (pause("fault.on", "p2"), "paused"),
        (pause("fault.off", "p1"), "paused"),
        (pause("fault.off", "p2"), "leader"),
        (json!({"kind": "node.suspended"}), "paused"),
        (json!({"kind": "node.continued"}), "leader"),
    ];

    for (ms, (change, state)) in (1..).zip(steps) {
        event(&mut screen, ms, "n1", "zkd", change);
        assert_eq!(screen.lanes[0].current_state().unwrap().as_str(), state);
    }
}

#[test]
fn every_active_fault_is_listed_or_counted() {
    let mut screen = sample_model();
    for number in 3..40 {
        let id = format!("l{number}");
        let fault =
            json!({"kind": "fault.on", "id": id, "what": "link", "fault": "throttle n1 64kbit"});
        event(&mut screen, 100, "", "fault", fault);
        for (width, height) in [(60, 16), (80, 24)] {
            let text = render(&screen, width, height);
            let (list, _) = text.split_once("writes/s").unwrap();
            assert!(
                list.contains(&id) || list.contains(&format!("lists all {number}")),
                "{text}"
            );
        }
    }
}

#[test]
fn first_frame_waits_for_the_past_events_and_the_status() {
    let event = |seq: u64| {
        let event = json!({"v": 1, "seq": seq, "t_us": seq, "lab": "demo", "node": "n1", "src": "proc",
            "kind": "node.spawned", "pid": 1});
        Update::Event(serde_json::from_value(event).unwrap())
    };
    for (has_status, last_seq, is_ready) in [(true, 2, true), (true, 3, false), (false, 2, false)] {
        let mut screen = ViewModel::new(&info());
        let (sender, updates) = std::sync::mpsc::channel();
        if let Some(status) = sample_model().status.filter(|_| has_status) {
            sender.send(Update::Status(Box::new(status))).unwrap();
        }
        for update in [event(1), event(2), Update::Ended(None)] {
            sender.send(update).unwrap();
        }

        assert_eq!(
            super::catch_up(&mut screen, &updates, last_seq).is_continue(),
            is_ready
        );
    }
}
