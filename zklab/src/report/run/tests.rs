//! Tests of the reports, using a real failed run and synthetic runs with minimal, hostile or very
//! large data. The real run has five servers, a kill, two partitions and a pause; one response in
//! its history was edited so that it goes back in time.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;
use zklab_account::views::elections::{self, ElectionOutcome};
use zklab_account::views::playback;
use zklab_base::event::LabEventKind;

use super::*;
use crate::report::analysis::test_events::test_event;

fn failing() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/report/failing")
}

/// Returns the record of a run that has a directory, from some of its fields.
pub(crate) fn partial_record(mut fields: serde_json::Value) -> RunRecord {
    let fill = |object: &mut serde_json::Value, defaults: serde_json::Value| {
        for (key, value) in defaults.as_object().unwrap() {
            object
                .as_object_mut()
                .unwrap()
                .entry(key)
                .or_insert(value.clone());
        }
    };
    fill(&mut fields, json!({"folder": "runs/x"}));
    fill(&mut fields, json!(RunRecord::default()));
    fill(&mut fields["load"], json!(RunRecord::default().load));
    for check in fields["checks"].as_array_mut().unwrap() {
        fill(
            check,
            json!({"count": 0, "ms": 0, "message": "", "witness": []}),
        );
    }

    let saved = zklab_scenario::artifacts::saved_record::SavedRecord::from_json(fields);
    assert_eq!(saved.damage, None);
    saved.record
}

/// Asserts that every element is closed, in the right order.
#[track_caller]
fn assert_well_formed(page: &str) {
    // Styles and scripts are not markup, so remove them first.
    let mut text = page.to_owned();
    for tag in ["style", "script"] {
        while let Some(begin) = text.find(&format!("<{tag}")) {
            let end = begin + text[begin..].find(&format!("</{tag}>")).unwrap() + tag.len() + 3;
            text.replace_range(begin..end, "");
        }
    }
    let mut open: Vec<&str> = Vec::new();
    for part in text.split('<').skip(1) {
        let (inside, _) = part.split_once('>').unwrap_or_else(|| panic!("<{part}"));
        let name = inside.split_whitespace().next().unwrap();
        if let Some(name) = name.strip_prefix('/') {
            assert_eq!(open.pop(), Some(name), "{part}");
        } else if !inside.ends_with('/') && !name.starts_with('!') {
            open.push(name);
        }
    }
    assert!(open.is_empty(), "{open:?}");
}

/// Asserts that the strings of `order` occur in `text` in this order.
#[track_caller]
pub(super) fn assert_in_order(text: &str, order: &[&str]) {
    let mut rest = text;
    for wanted in order {
        let at = rest.find(wanted);
        let at = at.unwrap_or_else(|| panic!("{wanted:?} is missing or out of order"));
        rest = &rest[at..];
    }
}

#[test]
fn report_explains_failure_in_order() {
    let text = page(&RunData::read(&failing()).unwrap());
    assert_well_formed(&text);
    let order = [
        "Server bug",
        "session order was violated",
        "Consistency violation",
        "The session had seen 0x300000017 and was then answered from 0x200000583",
        "Guarantee:",
        "Evidence, in time order",
        "op 4634",
        "op 4635",
        "active faults: isolate leader (n4) (since 3.117 s)",
        "Sequence of events",
        "no longer follower: the leader was silent for 1000 ms",
        "n5</b>\n leads epoch 3",
        "zklab run configs/scenarios/isolate-and-pause.toml --seed 8f21d1",
        "<h2>Timeline",
        "Elections and their messages",
        "n5 became leader of epoch 3 after 1.21 s without quorum",
        "<h2>Steps",
        "<h2>Expectations",
        "Consistency checks",
        "sessions are FIFO and monotonic",
        "<h2>Environment",
    ];
    assert_in_order(&text, &order);
}

#[test]
fn report_lists_all_violations_and_traces_the_write() {
    let mut folder = RunData::read(&failing()).unwrap();
    let first = folder.run.root_failed_check().unwrap().clone();
    let mut second = first.clone();
    let write = json!({"k": "op", "id": 3, "c": 1, "s": "0x100", "conn": 1, "op": "set", "path": "/a", "t0": 1, "t1": 2,
        "out": "ok", "z": "0x300000017"});
    second.rule = "acked-writes".to_owned();
    second.message = "/a is lost".to_owned();
    second.witness = vec![write.clone()];
    let mut third = second.clone();
    third.rule = "watches".to_owned();
    third.message = "no event for /a".to_owned();
    third.witness = vec![write];
    folder.run.checks = vec![first, third, second];
    folder.run.rule = Some("acked-writes".to_owned());
    let text = page(&folder);
    assert_well_formed(&text);
    for wanted in [
        "A watch notification was missing or wrong",
        "no event for /a",
        "same write as above",
        "2 more guarantees were violated",
        "received the acknowledgement from its server at 0.000 s",
        "<div class=\"promise\">0x100</div>",
    ] {
        assert!(text.contains(wanted), "{wanted}");
    }
    let table = text.split("History of <code>0x300000017</code>").nth(1);
    let rows = table.unwrap().split("</table>").next().unwrap();
    assert_eq!(rows.matches("<tr").count(), 1 + 5, "a row for every server");
    assert!(
        rows.contains("s catches up from n4: ") || rows.contains("s catches up from n5: "),
        "{rows}"
    );
}

#[test]
fn report_has_no_external_resources() {
    let text = page(&RunData::read(&failing()).unwrap());
    for wrong in ["http:", "https:", "//cdn", "src=", "<link", "@import"] {
        assert!(!text.contains(wrong), "{wrong}");
    }
}

#[test]
fn timeline_has_lanes_faults_and_elections() {
    let timeline = RunTimeline::of(&RunData::read(&failing()).unwrap());
    let lane = |node: &str| {
        let lane = timeline.lanes.iter().find(|lane| lane.node == node);
        let states = lane.unwrap().spans.iter().filter(|span| {
            // Ignore transitional states of 100 ms or less.
            span.to_us - span.from_us > 100_000
        });
        let states: Vec<&str> = states.map(|span| span.state.as_str()).collect();
        states.join(" ")
    };
    assert_eq!(lane("n5"), "leader follower looking leader");
    assert_eq!(
        lane("n4"),
        "follower leader looking follower joining follower"
    );
    assert_eq!(
        lane("n2"),
        "follower follower looking follower paused follower"
    );
    let faults: Vec<String> = timeline
        .faults
        .iter()
        .map(|fault| fault.what.to_string())
        .collect();
    assert_eq!(faults, ["kill", "partition", "pause", "link", "partition"]);
    let cut = &timeline.faults[1];
    assert!(cut.affects("n4") && !cut.affects("n1"));
    let leaders: Vec<String> = timeline
        .epochs
        .iter()
        .map(|epoch| format!("{} {}", epoch.epoch, epoch.leader))
        .collect();
    assert_eq!(leaders, ["1 n5", "2 n4", "3 n5"]);
    let ends: Vec<bool> = timeline
        .elections
        .iter()
        .map(|election| matches!(election.end, ElectionOutcome::Won { .. }))
        .collect();
    assert_eq!(
        ends,
        [true, true, false, true, false, false, false],
        "old leaders rejoin, and then two followers"
    );
}

#[test]
fn real_run_with_events_removed_gives_ordered_frames() {
    let all = RunData::read(&failing()).unwrap().events;
    for (period, offset) in (2..9).flat_map(|period| (0..=period).map(move |at| (period, at))) {
        let kept = (0..).zip(&all).filter(|(at, _)| at % period != offset);
        let events = Vec::from_iter(kept.map(|(_, event)| event.clone()));
        let records = elections::records(&events);

        for playback in playback::playbacks(&events, &elections::list(&events), &records) {
            let playback = json!(playback);
            let frames = playback["frames"].as_array().unwrap();
            assert!(frames.is_sorted_by_key(|frame| frame["t_us"].as_u64().unwrap()));
            // The run has recorded no packets.
            assert!(frames.iter().all(|frame| frame["messages"] == json!([])));
        }
    }
}

#[test]
fn messages_become_rows_and_lost_ones_are_marked() {
    let message = |t_us: u64, from: &str, to: &str, msg: &str, delivery: &str| {
        test_event(
            json!({"t_us": t_us, "src": "wire", "kind": "wire.message", "from": from, "to": to,
            "msg": msg, "for": "n5", "round": 2, "fate": delivery}),
        )
    };
    let events = [
        test_event(
            json!({"t_us": 5, "node": "n5", "src": "wire", "kind": "election.started", "reason": ""}),
        ),
        message(10, "n1", "n2", "VOTE", "delivered"),
        message(12, "n1", "n3", "VOTE", "delivered"),
        message(20, "n2", "n1", "VOTE", "dropped"),
        test_event(
            json!({"t_us": 30, "node": "n5", "src": "wire", "kind": "leader.elected", "epoch": 2}),
        ),
    ];
    let elections = elections::list(&events);
    let [election] = elections.as_slice() else {
        panic!("{elections:?}");
    };
    let rows: Vec<String> = election
        .rows
        .iter()
        .map(|row| {
            format!(
                "{} > {}: {} ({})",
                row.from,
                row.to.join(" "),
                row.text,
                row.tone.as_str()
            )
        })
        .collect();
    assert_eq!(
        rows,
        [
            "n5 > : enters LOOKING (plain)",
            "n1 > n2 n3: vote for n5 (round 2) (vote)",
            "n2 > n1: vote for n5 (round 2) – dropped (bad)",
            "n5 > : leads epoch 2: a quorum is synchronized (good)",
        ]
    );
}

#[test]
fn nearly_empty_run_directory_has_a_report() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("run.json"), "{}").unwrap();
    let text = page(&RunData::read(dir.path()).unwrap());
    assert_well_formed(&text);
    assert!(text.contains("Why there is no verdict"));
    assert!(text.contains("run.json is damaged: missing field"));
    assert!(text.contains("events.ndjson is missing from the run directory"));
    assert!(!text.contains("<h2>Timeline"), "there is nothing to draw");
}

#[test]
fn invalid_run_directory_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let failure = RunData::read(dir.path()).unwrap_err();
    assert!(failure.cause.contains("is not a run directory"));
    assert!(failure.hint.unwrap().contains("zklab run"));
    fs::write(dir.path().join("run.json"), "{\"v\":1,\n oh").unwrap();
    let failure = RunData::read(dir.path()).unwrap_err();
    assert!(failure.cause.contains("run.json:2: "), "{}", failure.cause);
    assert!(find(&dir.path().join("none")).is_err());
    assert_eq!(find(dir.path()).unwrap(), [dir.path()]);
}

#[test]
fn file_contents_are_always_escaped() {
    let dir = tempfile::tempdir().unwrap();
    let evil = "</script><script>alert('1')</script>\"&";
    let op = json!({"k": "op", "id": 1, "c": 1, "op": "get", "path": evil, "t0": 5, "t1": 9, "out": "ok"});
    let run = json!({"name": evil, "seed": evil, "server": evil, "servers": {evil: evil}, "verdict": "bug",
        "rule": evil, "message": evil, "repro": evil, "machine": evil,
        "checks": [{"rule": evil, "verdict": "fail", "count": 1, "ms": 1, "message": evil, "witness": [op]}],
        "expects": [{"what": evil, "wanted": evil, "got": evil, "ok": false}]});
    fs::write(dir.path().join("run.json"), run.to_string()).unwrap();
    let event = |t_us: u64, rest: serde_json::Value| {
        let mut event =
            json!({"v": 1, "seq": t_us, "lab": evil, "t_us": t_us, "node": "n1", "src": "zkd"});
        event
            .as_object_mut()
            .unwrap()
            .extend(rest.as_object().unwrap().clone());
        event.to_string() + "\n"
    };
    let events = event(1, json!({"kind": "election.started", "reason": evil}))
        + &event(
            2,
            json!({"kind": "fault.on", "id": evil, "what": "link", "fault": evil,
                "links": [evil], "effective_us": 2}),
        )
        + &event(3, json!({"kind": "leader.elected", "epoch": 1}))
        + &event(4, json!({"kind": evil}));
    fs::write(dir.path().join("events.ndjson"), events).unwrap();
    fs::write(dir.path().join("scenario.toml"), evil).unwrap();
    let folder = RunData::read(dir.path()).unwrap();
    assert_eq!(folder.events.len(), 3);
    assert!(
        folder
            .notes
            .iter()
            .any(|note| note.starts_with("left out 1 of the lines in events"))
    );
    for text in [page(&folder), compare(&[folder.clone(), folder.clone()])] {
        assert_well_formed(&text);
        assert!(!text.contains("<script>alert"));
        assert!(text.contains("&lt;script&gt;alert(&#39;1&#39;)"));
    }
}

#[test]
fn a_minute_with_a_hundred_thousand_operations_stays_small() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("run.json"), "{\"verdict\":\"pass\"}").unwrap();
    let mut history = "{\"k\":\"history\",\"v\":1}\n".to_owned();
    for id in 1..=100_000_u64 {
        let t0 = id * 600;
        let t1 = t0 + 700 + id * 7919 % 3000;
        history.push_str(&format!(
            "{{\"k\":\"op\",\"id\":{id},\"c\":1,\"op\":\"set\",\"path\":\"/a\",\"t0\":{t0},\"out\":\"ok\",\"t1\":{t1}}}\n"
        ));
    }
    fs::write(dir.path().join("history.ndjson"), history).unwrap();
    let mut events = String::new();
    for turn in 0..100_u64 {
        for node in 1..=5 {
            let t_us = turn * 600_000 + node * 50;
            events.push_str(&format!(
                "{{\"v\":1,\"seq\":0,\"lab\":\"\",\"t_us\":{t_us},\"node\":\"n{node}\",\"src\":\"zkd\",\"kind\":\"election.started\",\"reason\":\"leader lost\"}}\n"
            ));
            let t_us = t_us + 20_000;
            events.push_str(&format!(
                "{{\"v\":1,\"seq\":0,\"lab\":\"\",\"t_us\":{t_us},\"node\":\"n{node}\",\"src\":\"zkd\",\"kind\":\"node.serving\",\"role\":\"follower\",\"epoch\":1,\"zxid\":\"0x0\"}}\n"
            ));
        }
    }
    fs::write(dir.path().join("events.ndjson"), events).unwrap();
    let folder = RunData::read(dir.path()).unwrap();
    assert_eq!(folder.load.op_count(), 100_000);
    let text = page(&folder);
    assert!(text.len() < 3_000_000, "{}", text.len());
}

#[test]
fn compares_two_runs() {
    let one = RunData::read(&failing()).unwrap();
    let mut other = one.clone();
    other.run.server = "apache 3.8.0".to_owned();
    other.run.verdict = Verdict::Pass;
    let folders = [one, other];
    let text = compare(&folders);
    assert_well_formed(&text);
    assert_eq!(text.matches("class=\"runname\"").count(), 2);
    assert_eq!(text.matches("isolate leader (n4)").count() % 2, 0);
    let table = comparison_markdown(&folders);
    assert!(table.starts_with("| | zkd 0.1.0 · 8f21d1 | apache 3.8.0 · 8f21d1 |\n|---|---|---|\n"));
    assert!(table.contains("| verdict | Server bug: session-fifo | Passed |"));
    assert!(table.contains("| expected: longest write pause | 1213 ms, 1 s (NOT MET) |"));
}

#[test]
fn comparison_aligns_first_faults() {
    let one = RunData::read(&failing()).unwrap();
    let mut later = one.clone();
    for event in &mut later.events {
        event.t_us += 1_500_000;
        if let LabEventKind::FaultOn(fault) = &mut event.kind {
            fault.effective_us += 1_500_000;
        }
    }
    let text = compare(&[one, later]);
    assert!(text.contains("first fault is at 0 s."));
    let fault_x = |run: &str| -> f64 {
        let (_, rest) = run.split_once("class=\"fault\" x=\"").unwrap();
        rest.split_once('"').unwrap().0.parse().unwrap()
    };
    let runs: Vec<f64> = text
        .split("class=\"runname\"")
        .skip(1)
        .map(fault_x)
        .collect();
    assert_eq!(runs.len(), 2);
    assert!((runs[0] - runs[1]).abs() < 0.1, "{runs:?}");
}

#[test]
fn markdown_names_rule_and_evidence() {
    let run = RunData::read(&failing()).unwrap();
    let style = crate::report::account::RowStyle::default();
    let text = markdown_of_cases(&[(&run, InconclusiveMapping::Skipped)], &[], style);
    assert!(text.contains("| ❌ Server bug | isolate and pause | 8f21d1 | zkd 0.1.0 | 1.21 s |"));
    assert!(text.contains("**session-fifo** the session had seen"));
    assert!(text.contains("- `op 4635  client 4  at n1  get /load-0000000001/e/5"));
}

#[test]
fn each_election_is_listed_once_at_any_pace_and_a_rejoin_is_none() {
    for step_us in [100, 5_000, 40_000, 200_000, 3_000_000] {
        let mut run = RunData::default();
        for epoch in 1..=4 {
            for (node, src, kind) in [
                ("n1", "zkd", "election.started"),
                ("n1", "wire", "leader.elected"),
                ("n1", "zkd", "leader.elected"),
                ("n1", "zkd", "node.serving"),
                ("n2", "zkd", "election.started"),
                ("n2", "zkd", "node.serving"),
            ] {
                let t_us = run.events.len() * step_us;
                run.events.push(test_event(
                    json!({"t_us": t_us, "node": node, "src": src, "kind": kind, "epoch": epoch,
                        "reason": "", "role": "follower", "zxid": "0x0"}),
                ));
            }
        }
        let text = page(&run);
        let (elections, rejoins) = text.split_once("Rejoins and votes").unwrap();
        let counts = [
            elections.matches("href=\"#election-").count(),
            elections.matches("n1 entered LOOKING; n1 became").count(),
            rejoins.matches("n2 entered LOOKING; rejoined").count(),
        ];
        assert_eq!(counts, [4; 3], "events {step_us} µs apart");
    }
}

#[test]
fn election_has_a_duration_only_from_an_observed_start() {
    let started = json!({"kind": "election.started", "reason": ""});
    let first = json!({"kind": "leader.elected", "epoch": 1, "node": "n3"});
    let kill = json!({"kind": "fault.on", "id": "k1", "what": "kill", "fault": "",
        "nodes": ["n3"], "effective_us": 0});
    for (src, before, heading) in [
        (
            "wire",
            vec![],
            "n2 entered LOOKING; n2 became leader of epoch 2 after 2",
        ),
        (
            "probe",
            vec![],
            "n2 became leader of epoch 2; the start was not observed",
        ),
        (
            "wire",
            vec![first.clone(), kill.clone()],
            "was killed (k1); n2 became leader of epoch 2 after 4",
        ),
        (
            "probe",
            vec![first, kill],
            "was killed (k1); n2 became leader of epoch 2 after 4",
        ),
    ] {
        let last = vec![
            started.clone(),
            json!({"kind": "leader.elected", "epoch": 2}),
        ];
        let mut run = RunData::default();
        for (index, mut event) in [before, last].concat().into_iter().enumerate() {
            event["node"] = event["node"].as_str().unwrap_or("n2").into();
            event["src"] = src.into();
            event["t_us"] = (index * 2_000_000).into();
            run.events.push(test_event(event));
        }
        let text = page(&run);
        assert!(
            text.contains(heading) && !text.contains("Rejoins"),
            "{heading}"
        );
    }
}

#[test]
fn changed_fault_ends_with_its_heal() {
    let event = |(t_us, kind)| {
        test_event(
            json!({"t_us": t_us, "kind": kind, "id": "l1", "what": "link",
            "fault": "", "effective_us": t_us}),
        )
    };
    let timeline = RunTimeline::of(&RunData {
        events: [(1, "fault.on"), (2, "fault.on"), (3, "fault.off")]
            .map(event)
            .into(),
        ..RunData::default()
    });
    let spans = timeline.faults.iter().map(|one| (one.from_us, one.to_us));
    assert_eq!(Vec::from_iter(spans), [(1, 2), (2, 3)]);
}

/// Returns a run in which each fault is followed by an election of the given length.
fn run_with_failovers(failovers: &[(u64, u64)], is_live: bool) -> RunData {
    let elected = |t_us, epoch| json!({"t_us": t_us, "node": "n1", "src": "zkd", "kind": "leader.elected", "epoch": epoch});
    let mut events = vec![elected(0, 1)];
    for (epoch, (t_us, length_us)) in (2..).zip(failovers) {
        events.push(
            json!({"t_us": t_us, "src": "fault", "kind": "fault.on", "id": format!("p{epoch}"),
            "fault": "</script><b>", "what": "pause", "nodes": ["n1"], "effective_us": t_us}),
        );
        events.push(elected(t_us + length_us, epoch));
    }
    let mut data = RunData {
        events: events.into_iter().map(test_event).collect(),
        ..RunData::default()
    };
    if is_live {
        data.run.file = zklab_scenario::artifacts::source::RunSource::RunningLab;
    }
    data
}

#[test]
fn report_opens_at_the_election_that_matters() {
    let failovers = [(1_000, 10), (2_000, 500), (3_000, 10)];
    for (count, is_live, epoch, expected) in [
        (0, true, None, None),
        (3, true, None, Some("4")),
        (3, true, Some(2), Some("2")),
        (3, false, None, Some("3")),
    ] {
        let text = page_at_epoch(&run_with_failovers(&failovers[..count], is_live), epoch);
        assert_well_formed(&text);
        let tags = text.split("<details id=\"election-").skip(1);
        let open = tags.filter(|rest| rest.split('>').next().unwrap().contains(" open="));
        assert_eq!(
            Vec::from_iter(open.map(|rest| &rest[..1])),
            expected.as_slice()
        );
        // Otherwise the page starts with its account.
        assert_eq!(text.contains(" data-jump="), epoch.is_some());
    }
}

#[test]
fn only_a_running_lab_has_its_idle_time_shortened() {
    for (t_us, is_live, expected) in [
        (3_249_999, true, None),
        (3_250_000, true, Some("3 s")),
        (900_000_000, true, Some("15 min")),
        (900_000_000, false, None),
    ] {
        let text = page(&run_with_failovers(&[(t_us, 10)], is_live));
        let mark = text.split_once("no event for ");
        assert_eq!(mark.and_then(|(_, rest)| rest.split(',').next()), expected);
    }
}
