//! Tests the verdict of directories whose files were lost, cut short or edited.

use std::fs;

use super::*;
use crate::artifacts::availability::{self, Availability};
use crate::artifacts::checksums;
use crate::artifacts::read::RunData;
use crate::artifacts::record::CheckResult;
use crate::artifacts::write_pauses::IDLE_TIME_NOTE;

const SCENARIO: &str = "# Resolved with seed 1 from a.toml.\nname = \"a\"\n\
    expect = { no_writes_max = \"2s\", sessions_lost = 0, epoch_bumps = 0 }\ncheck = {}\n";

type RunChange = fn(&mut RunBuilder, &mut Availability);

/// The exit code, and the change that causes it. The last change gives a pass.
const OUTCOMES: [(u8, RunChange); 7] = [
    (1, |run, _| run.op(OpKind::Get, 2..3, Outcome::Failed(-102))),
    (1, |run, _| {
        run.facts.data.logs = Some(CheckResult::performed("logs", 1, Some("differ".to_owned())))
    }),
    (6, |run, _| {
        run.event(
            S,
            json!({"kind": "node.exited", "node": "n2", "signal": 11, "expected": false}),
        )
    }),
    (3, |run, _| run.write_except(S..4 * S)),
    (3, |run, _| {
        run.event(0, json!({"kind": "epoch.bumped", "from": 0, "to": 1}));
        run.event(S, json!({"kind": "epoch.bumped", "from": 1, "to": 2}));
    }),
    (3, |_, canaries| canaries.expired_on_healthy = 1),
    (0, |_, _| {}),
];

/// Saves a run with its own verdict, as this release does or, without checksums, as 0.7 did.
fn save(change: RunChange, has_checksums: bool) -> tempfile::TempDir {
    let mut run = RunBuilder::new(3, "");
    let mut canaries = Availability {
        lost_writes: Some(0),
        ..Availability::default()
    };
    run.facts.setup.canary_timeouts_us.push(4 * S);
    change(&mut run, &mut canaries);
    run.facts.convergence.reload_us = Some(END_US);
    run.event(END_US + 1, json!({"kind": "host.stall", "ms": 1}));
    run.end_history();

    let temporary = run.save(SCENARIO);
    let dir = RunDir::open(temporary.path()).unwrap();
    dir.write_json(availability::FILE, &canaries).unwrap();
    fs::create_dir(dir.file("n2")).unwrap();
    dir.write("n2/log", "the last line\n").unwrap();

    let mut record = dir.record().unwrap();
    compute(dir.path(), &mut record).unwrap();
    record
        .versions
        .insert("zklab".to_owned(), "0.7.0".to_owned());
    record.files = checksums::of_evidence(dir.path()).unwrap();
    record.files.retain(|_, _| has_checksums);
    dir.write_json("run.json", &record).unwrap();
    temporary
}

/// Returns a file's contents after its removal, and after cuts at its start, within a line and at
/// the end of a line.
fn damaged_versions<'a>(bytes: &'a [u8], prng: &mut Prng) -> Vec<Option<&'a [u8]>> {
    let content = bytes.trim_ascii_end();
    let mut lengths = vec![0];
    for _ in 0..2 {
        let length = prng.below(content.len().max(1) as u64) as usize;
        let line_end = content[..length].iter().rposition(|byte| *byte == b'\n');
        lengths.extend([length, line_end.map_or(0, |at| at + 1)]);
    }
    lengths.extend(
        content
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map(|at| at + 1),
    );
    lengths.retain(|length| *length < content.len());
    lengths.sort_unstable();
    lengths.dedup();

    let cuts = lengths.into_iter().map(|length| Some(&bytes[..length]));
    cuts.chain([None]).collect()
}

#[test]
fn damaged_file_is_named_and_never_passes() {
    let mut prng = Prng::new(1);
    for (exit, change) in OUTCOMES {
        for has_checksums in [true, false] {
            let dir = save(change, has_checksums);
            assert_eq!(recompute_verdict(dir.path()).unwrap().exit, exit);

            let mut names = Vec::from_iter(checksums::of_evidence(dir.path()).unwrap().into_keys());
            assert_eq!(names.len(), 7);
            names.extend(["run.json", "scenario.toml"].map(str::to_owned));
            for name in names {
                let path = dir.path().join(&name);
                let bytes = fs::read(&path).unwrap();
                for version in damaged_versions(&bytes, &mut prng) {
                    match version {
                        Some(rest) => fs::write(&path, rest).unwrap(),
                        None => fs::remove_file(&path).unwrap(),
                    }
                    println!("exit {exit}, {name}, {:?} bytes", version.map(<[u8]>::len));

                    // A directory of 0.7 has no end mark for its server logs.
                    let is_detectable = has_checksums || name != "n2/log";
                    match recompute_verdict(dir.path()) {
                        Ok(record) if is_detectable => {
                            assert_eq!(record.exit, if exit == 0 { 4 } else { exit });
                            assert!(record.message.contains(&name), "{}", record.message);
                        }
                        Ok(record) => assert_eq!(record.exit, exit),
                        Err(error) => {
                            assert!(
                                name == "run.json" || name == "scenario.toml" && !has_checksums
                            );
                            assert!(format!("{error:?}").contains(&name), "{error:?}");
                        }
                    }
                }
                fs::write(&path, bytes).unwrap();
            }
        }
    }
}

#[test]
fn limit_that_a_run_without_checksums_missed_passes_only_after_an_edit() {
    let dir = save(OUTCOMES[4].1, false);
    let path = dir.path().join("events.ndjson");
    let events = fs::read_to_string(&path).unwrap();
    let rest = Vec::from_iter(events.lines().filter(|line| !line.contains("epoch.bumped")));
    fs::write(&path, rest.join("\n") + "\n").unwrap();

    let record = recompute_verdict(dir.path()).unwrap();
    assert!(
        record.exit == 3 && record.message.contains("the miss of epoch_bumps"),
        "{record:?}"
    );

    for limit in ["epoch_bumps = '0..1'", "ops_min = 0"] {
        let edited = SCENARIO.replace("epoch_bumps = 0", limit);
        fs::write(dir.path().join("scenario.toml"), edited).unwrap();
        assert_eq!(recompute_verdict(dir.path()).unwrap().exit, 0, "{limit}");
    }
}

#[test]
fn idle_time_is_a_write_pause_only_in_an_older_run_without_writers() {
    let write_once: RunChange = |run, canaries| {
        run.facts.setup.has_writers = false;
        run.op(OpKind::Set, 40 * S - 1..40 * S, Outcome::Ok);
        canaries.longest_gap_ms = 100_000.0;
    };

    for (has_checksums, limit, is_met) in [
        (false, "59999ms", false),
        (false, "60s", true),
        (true, "1ms", true),
    ] {
        let dir = save(write_once, has_checksums);
        let edited = SCENARIO.replace("2s", limit);
        fs::write(dir.path().join("scenario.toml"), edited).unwrap();

        let record = recompute_verdict(dir.path()).unwrap();
        let mut results = record.expects.iter();
        let result = results.find(|result| result.what == "no_writes_max");
        assert_eq!(result.unwrap().ok, is_met, "{limit}: {record:?}");
        assert_eq!(record.message.contains(IDLE_TIME_NOTE), !has_checksums);
    }
}

#[test]
fn pause_that_only_the_canaries_measured_mentions_their_interval() {
    let is_note = |text: &String| text.contains("up to 200 ms between two writes of a canary");
    let only_canaries: RunChange = |run, canaries| {
        run.facts.setup.has_writers = false;
        canaries.longest_gap_ms = 3000.0;
    };
    let with_writers: RunChange = |run, canaries| {
        run.write_except(S..4 * S);
        canaries.longest_gap_ms = 1.0;
    };

    for has_checksums in [false, true] {
        for (change, has_note) in [(only_canaries, true), (with_writers, false)] {
            let record = recompute_verdict(save(change, has_checksums).path()).unwrap();
            assert_eq!(record.exit, 3, "{record:?}");
            assert_eq!(is_note(&record.message), has_note);
            assert_eq!(record.account.unwrap().notes.iter().any(is_note), has_note);
        }
    }
}

#[test]
fn report_of_an_older_run_mentions_idle_time_only_without_writers() {
    let without_writers: RunChange = |run, canaries| {
        run.facts.setup.has_writers = false;
        canaries.longest_gap_ms = 100_000.0;
        run.op(OpKind::Set, 40 * S - 1..40 * S, Outcome::Ok);
        run.op(OpKind::Set, 50 * S - 1..50 * S, Outcome::Ok);
    };
    let with_writers: RunChange = |run, _| run.write_except(S..4 * S);

    for (change, has_note) in [(without_writers, true), (with_writers, false)] {
        let dir = save(change, false);
        let run_dir = RunDir::open(dir.path()).unwrap();
        let mut record = run_dir.record().unwrap();
        record.account = None;
        run_dir.write_json("run.json", &record).unwrap();

        let account = RunData::read(dir.path()).unwrap().run.account.unwrap();
        assert!(account.longest_write_pause_us.is_some());
        let mut notes = account.notes.iter();
        assert_eq!(notes.any(|note| note == IDLE_TIME_NOTE), has_note);
    }
}

#[test]
fn changed_byte_is_damage() {
    let dir = save(|_, _| {}, true);
    let path = dir.path().join("history.ndjson");
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.replace("/absent", "/absenT")).unwrap();

    let record = recompute_verdict(dir.path()).unwrap();
    assert!(record.exit == 4 && record.message.starts_with("history.ndjson has changed"));
}

#[test]
fn edited_limits_apply_and_are_named() {
    let dir = save(|run, _| run.write_except(S..4 * S), true);
    for (from, to, exit, edits) in [
        (
            "\"2s\"",
            "'5s'",
            0,
            "removed no_writes_max = \"2s\", added no_writes_max = \"5s\"",
        ),
        (
            "no_writes_max = \"2s\",",
            "",
            0,
            "removed no_writes_max = \"2s\"",
        ),
        ("check = {}", "check.logs = false", 3, "added logs = false"),
        ("\n", "\r\n", 3, ""),
    ] {
        fs::write(dir.path().join("scenario.toml"), SCENARIO.replace(from, to)).unwrap();
        let record = recompute_verdict(dir.path()).unwrap();
        let named = record.message.split_once("scenario.toml was edited: ");
        assert_eq!(
            (record.exit, named.map_or("", |(_, edits)| edits)),
            (exit, edits)
        );
    }
}
