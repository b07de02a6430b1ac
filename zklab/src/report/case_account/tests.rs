//! Tests which rows a result shows, and their layout.

use serde_json::{Value, json};

use super::*;
use crate::output::color::Colorizer;
use crate::report::costs::TABLE_LINES_MAX;
use crate::report::run::tests::partial_record;

/// Returns a run with one fault of 1 s every 10 s, each with an outage of up to 7 ms.
fn run_with(count: u64, mut run: Value) -> RunRecord {
    let incidents = (1..=count).map(|number| {
        let at_us = number * 10_000_000;
        let outage = json!({"from_us": at_us, "to_us": at_us + (1 + number % 7) * 1000});
        let step = json!({"at_us": at_us, "what": format!("fault {number}"), "fault": "f",
            "healed_us": at_us + 1_000_000, "outages": [outage], "is_crash": number == 3});
        json!({"from_us": at_us, "to_us": at_us + 1_000_000, "steps": [step]})
    });
    run["account"] = json!({"v": 1, "has_waits": true, "settings": ["forceSync=no"], "end_us": 100_000_000,
        "incidents": Vec::from_iter(incidents),
        "longest_write_pause_us": {"start": 20_000_100, "end": 20_900_000}});
    partial_record(run)
}

fn missed(what: &str) -> Value {
    json!({"verdict": "missed", "expects": [{"what": what, "wanted": "", "got": "", "ok": false}]})
}

fn format(width: usize, style: RowStyle) -> TableFormat {
    let paint = Colorizer { on: false };
    TableFormat {
        width,
        style,
        paint,
    }
}

fn lines(run: &RunRecord) -> Vec<String> {
    let case = CaseAccount::of(run).unwrap();
    case.table_lines(format(80, RowStyle::default()))
}

#[test]
fn failure_shows_the_rows_of_its_faults_unless_a_program_has_failed() {
    let mut program = missed("your command");
    program["verdict"] = "failed".into();
    program["programs"] = json!([{"step": "", "command": "", "end": "", "ok": false, "ms": 0,
        "tail": [], "ended_us": 40_500_000}]);
    let bug = |times_us: &[u64]| {
        let op = |t_us| json!({"k": "op", "id": 1, "t0": t_us, "t1": t_us});
        let witness = Vec::from_iter(times_us.iter().map(op));
        json!({"verdict": "bug", "checks": [{"rule": "", "verdict": "fail", "witness": witness}]})
    };

    for (run, faults) in [
        (bug(&[35_000_000]), "45"),
        (bug(&[15_000_000, 25_000_000]), "2"),
        (bug(&[21_000_000, 21_000_000]), "2"),
        (bug(&[21_000_001, 21_000_001]), "12345"),
        (missed("no_writes_max"), "2"),
        (missed("quorum_regained_within"), "5"),
        (json!({"verdict": "died"}), "3"),
        (program, "12345"),
        (missed("ops_min"), "12345"),
        (json!({"verdict": "pass"}), "12345"),
    ] {
        let run = run_with(5, run);
        let text = lines(&run).join("\n");
        let (table, excerpt) = text.split_once("around").unwrap_or((&text, ""));
        let shown = table.split("s  fault ").skip(1).map(|rest| &rest[..1]);

        assert_eq!(String::from_iter(shown), faults, "{text}");
        assert_eq!(table.contains("more row"), faults.len() < 5, "{text}");
        assert_eq!(excerpt.is_empty(), run.verdict != Verdict::Bug, "{text}");
    }
}

#[test]
fn pause_with_a_majority_is_shown_only_if_its_limit_is_missed() {
    for (limit, is_shown) in [("quorum_regained_within", true), ("ops_min", false)] {
        let mut run = run_with(2, missed(limit));
        run.account.as_mut().unwrap().unexplained_pause_us = Some(20_000_000..20_720_000);
        let summary = CaseAccount::of(&run).unwrap().summary().join("\n");
        assert_eq!(summary.contains("no write for 720 ms"), is_shown);
    }
}

#[test]
fn table_is_shortened_only_beyond_its_limit() {
    let table = |count| lines(&run_with(count as u64, json!({"verdict": "pass"})));
    assert_eq!(table(TABLE_LINES_MAX).len(), 1 + TABLE_LINES_MAX);

    let long = table(TABLE_LINES_MAX + 1);
    assert_eq!(long.len(), 2 + TABLE_LINES_MAX);
    assert_eq!(
        long[long.len() - 1],
        "      …  1 more row: no quorum up to 1 ms"
    );
}

#[test]
fn table_fits_its_width_and_keeps_its_columns() {
    let mut run = run_with(2, json!({"verdict": "pass"}));
    let account = run.account.as_mut().unwrap();
    account.incidents[0].steps[0].what =
        "throttle follower[0] 64kbit for 1s \u{1b}both ways (n1)".into();
    account.update_costs();

    let expected = [
        "    AT  FAULT                               EPOCH  NO QUORUM  CLIENT WAIT",
        "10.0 s  throttle follower[0] 64kbit for 1s  –           2 ms            –",
        "          both ways (n1)",
        "20.0 s  fault 2                             –           3 ms            –",
    ];
    let case = CaseAccount::of(&run).unwrap();
    assert_eq!(case.table_lines(format(73, RowStyle::default())), expected);
    for width in 63..100 {
        let lines = case.table_lines(format(width, RowStyle::default()));
        assert!(
            lines.iter().all(|line| line.chars().count() <= width),
            "{lines:#?}"
        );
    }
}

#[test]
fn complete_table_has_each_fault_once_among_the_timeline() {
    let run = run_with(30, json!({"verdict": "pass"}));
    let case = CaseAccount::of(&run).unwrap();
    let lines = case.table_lines(format(100, RowStyle::COMPLETE));

    assert_eq!(lines.len(), 1 + 30 * 3);
    assert!(lines[1].contains("fault 1 ") && lines[2].contains("without a quorum"));
    assert!(lines[3].ends_with("11.0 s  healed: fault 1"), "{lines:#?}");
}
