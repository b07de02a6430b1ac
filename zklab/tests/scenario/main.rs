//! Tests scenarios on real processes: the verdict, the run directory, the same schedule for the
//! same seed, and invalid input without side effects.
//!
//! The labs use the loopback network, which is available on every host.

mod chaos;
mod ci_jobs;
mod exit_codes;
mod finds;
mod first_write;
#[path = "../fixture/mod.rs"]
mod fixture;
mod lab_options;
mod late_status;
mod recovery_steps;
mod relayed_server;
mod reports;
mod untested_steps;
#[path = "../verdict/mod.rs"]
mod verdict;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use fixture::LabFixture;
use serde_json::Value;
use verdict::assert_not_failed;

impl LabFixture {
    fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    fn zklab(&self, args: &[&str]) -> Output {
        self.command("").args(args).output().unwrap()
    }

    /// Runs zklab and returns its exit code and its combined stdout and stderr.
    fn run(&self, args: &[&str]) -> (i32, String) {
        let output = self.zklab(args);
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text).into_owned();
        (output.status.code().unwrap(), text)
    }

    /// Like `run`, but with `input` on standard input.
    fn run_with_stdin(&self, args: &[&str], input: &[u8]) -> (i32, String) {
        let mut command = self.command("");
        command.args(args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        let output = child.wait_with_output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text).into_owned();
        (output.status.code().unwrap(), text)
    }

    /// Returns the names of the lab directories that still exist.
    fn labs(&self) -> Vec<String> {
        let Ok(entries) = std::fs::read_dir(self.dir().join("run")) else {
            return Vec::new();
        };
        entries
            .map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned())
            .collect()
    }
}

const KILLS: &str = r#"
name = "a leader dies"
lab = { nodes = 3 }
load = { clients = 3, rate = 300 }
step = [
  { id = "kill", at = "100ms", do = "kill leader", repeat = 2, every = "300ms..500ms", restart_after = "100ms" },
]
expect = { epoch_bumps = "1..9" }
"#;

#[test]
fn run_gives_verdict_saves_run_directory_and_cleans_up() {
    let lab = LabFixture::new();
    let file = lab.file("kills.toml", KILLS);
    let file = file.to_str().unwrap();
    let result = lab.run(&[
        "run", file, "--seed", "7", "--net", "loopback", "--junit", "j.xml",
    ]);
    assert_not_failed(&result);
    assert_eq!(result.1.matches(" s  start n").count(), 2, "{}", result.1);
    let last = result
        .1
        .lines()
        .rfind(|line| !line.starts_with(' '))
        .unwrap();
    assert!(
        last == "1 passed, 0 failed, 0 skipped"
            || last == "0 passed, 0 failed, 0 skipped, 1 inconclusive",
        "{}",
        result.1
    );
    let run_dir = lab.dir().join("runs/last");
    for name in [
        "run.json",
        "scenario.toml",
        "events.ndjson",
        "history.ndjson",
        "schedule.ndjson",
        "samples.ndjson",
        "report.html",
        "n1/log",
    ] {
        assert!(run_dir.join(name).is_file(), "{name} is missing");
    }
    let record = std::fs::read_to_string(run_dir.join("run.json")).unwrap();
    let record: Value = serde_json::from_str(&record).unwrap();
    assert_eq!(record["seed"], "000007");
    let checks = record["checks"].as_array().unwrap();
    assert_eq!(checks.len(), 13, "{record}");
    assert!(checks.iter().all(|check| check["verdict"] != "fail"));
    let schedule = std::fs::read_to_string(run_dir.join("schedule.ndjson")).unwrap();
    assert_eq!(
        schedule
            .matches("\"do\":\"kill leader restart-after 100ms\"")
            .count(),
        2
    );
    let junit = std::fs::read_to_string(lab.dir().join("j.xml")).unwrap();
    assert!(junit.contains("<testsuite "), "{junit}");

    // A history without its final state cannot show that no write was lost.
    let history = std::fs::read_to_string(run_dir.join("history.ndjson")).unwrap();
    let first_lines: String = history.split_inclusive('\n').take(20).collect();
    lab.file("cut.ndjson", &first_lines);
    assert_eq!(lab.run(&["check", "cut.ndjson"]).0, 4);

    // A replay must save the same plan as the original run with that seed.
    let plan = std::fs::read(run_dir.join("scenario.toml")).unwrap();
    let replay = lab.run(&["replay", "runs/last", "--net", "loopback"]);
    assert_not_failed(&replay);
    assert_eq!(std::fs::read(run_dir.join("scenario.toml")).unwrap(), plan);
    assert!(lab.labs().is_empty(), "{:?}", lab.labs());

    // Deleting the last tables is an edit, but losing the end of the file is damage.
    let plan = String::from_utf8(plan).unwrap();
    let cut = &plan[..plan.find("expect = ").unwrap()];
    let is_kept = |line: &&str| !line.starts_with("expect = ") && !line.starts_with("check = ");
    let edited: String = plan.split_inclusive('\n').filter(is_kept).collect();
    let verdict_with = |text: &str| {
        std::fs::write(run_dir.join("scenario.toml"), text).unwrap();
        lab.run(&["check", "runs/last", "--verdict"])
    };
    let (code, output) = verdict_with(cut);
    assert!(code == 4 && output.contains("cut short"), "{output}");

    let result = verdict_with(&edited);
    assert_not_failed(&result);
    assert!(!result.1.contains("cut short"), "{}", result.1);
}

/// Invalid scenario lines, each with the expected error message.
const INVALID_LINES: &[(&str, &str)] = &[
    (
        "lab = { nodse = 3 }",
        "3: unknown key in lab \"nodse\"; did you mean nodes?",
    ),
    (
        "lab = { nodes = 3, tick = \"5\" }",
        "3: tick: \"5\" needs a unit: 250ms, 2s, 1m",
    ),
    (
        "step = [{ do = \"kil leader\" }]",
        "3: unknown action \"kil\"; did you mean kill?",
    ),
    (
        "step = [{ do = \"kill n9\" }]",
        "3: unknown node \"n9\"; did you mean n1?",
    ),
    (
        "step = [{ do = \"drop PROPOSLA\" }]",
        "3: unknown message type \"PROPOSLA\"; did you mean PROPOSAL?",
    ),
    (
        "step = [{ after = \"kil\", do = \"heal\" }]",
        "3: unknown step or event in after \"kil\"",
    ),
    (
        "step = [{ id = \"a\", after = \"a\", do = \"heal\" }]",
        "3: unknown step or event in after \"a\"",
    ),
    (
        "step = [{ exec = \"true\", do = \"heal\" }]",
        "3: a step with \"exec\" does not accept \"do\"",
    ),
    ("step = [{ exec = \"  \" }]", "3: \"exec\" has no command"),
    (
        "step = [{ do = \"heal\", within = \"1s\" }]",
        "3: \"within\" applies only to a step with \"exec\"",
    ),
    (
        "expect = { sesions_lost = 0 }",
        "3: unknown key in expect \"sesions_lost\"; did you mean sessions_lost?",
    ),
    (
        "check = { zxid_ordr = true }",
        "3: unknown key in check \"zxid_ordr\"; did you mean zxid_order?",
    ),
    (
        "load = { mix = { sett = 1 } }",
        "3: unknown key in mix \"sett\"; did you mean set?",
    ),
    (
        "fault = [{ kind = \"proces\", do = \"kill\" }]",
        "3: unknown kind \"proces\"; did you mean process?",
    ),
    (
        "final = { then = [\"core servs within 2s\"] }",
        "3: unknown final step",
    ),
    ("x = [", "3: "),
];

#[test]
fn invalid_scenario_is_reported_with_line_and_has_no_effect() {
    let lab = LabFixture::new();
    for (line, wanted) in INVALID_LINES {
        let second = if line.starts_with("lab") {
            ""
        } else {
            "lab = { nodes = 5 }"
        };
        lab.file("bad.toml", &format!("name = \"x\"\n{second}\n{line}\n"));
        let (code, text) = lab.run(&["run", "bad.toml"]);
        assert_eq!(code, 2, "{line}\n{text}");
        assert!(
            text.contains(&format!("bad.toml:{wanted}")),
            "{line}\n{text}"
        );
    }
    lab.file("links.toml", "name = \"x\"\nstep = [{ do = \"ring\" }]\n");
    let (code, text) = lab.run(&["run", "links.toml", "--net", "loopback"]);
    assert_eq!(code, 2, "{text}");
    assert!(text.contains("needs emulated links"), "{text}");
    assert!(lab.labs().is_empty());
    assert!(!lab.dir().join("runs").exists());
}

#[test]
fn plans_are_deterministic_and_builtin_scenarios_are_valid() {
    let lab = LabFixture::new();
    let builtin = Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/scenarios");
    let builtin = builtin.to_str().unwrap();
    let (code, text) = lab.run(&["scenario", "check", builtin]);
    assert_eq!(code, 0, "{text}");
    assert!(text.lines().count() >= 10, "{text}");
    // Without `--server`, the scenario `upgrade` would download Apache ZooKeeper.
    let plan = |seed| {
        let options = ["--dry-run", "--server=zkd", "--count=3", "--seed", seed];
        let (code, text) = lab.run(&[&["run", builtin], &options[..]].concat());
        assert_eq!(code, 0, "{text}");
        text
    };
    assert_eq!(plan("8f21c0"), plan("8f21c0"));
    assert_ne!(plan("8f21c0"), plan("8f21c1"));
    let (code, text) = lab.run(&["scenario", "new", "mine.toml"]);
    assert_eq!(code, 0, "{text}");
    assert_eq!(
        lab.run(&["scenario", "new", "mine.toml"]).0,
        2,
        "an existing file must not be overwritten"
    );
    assert_eq!(lab.run(&["scenario", "check", "mine.toml"]).0, 0);
    let schema = lab.expect(0, "scenario schema");
    serde_json::from_str::<Value>(&schema).unwrap();
}

/// Both followers are down for 2 s, so the healthy leader must close its clients' connections.
const LOST_QUORUM: &str = r#"
name = "lost quorum"
lab = { nodes = 3, leader = "n2", tick = "100ms", set = { maxSessionTimeout = 60000, leaderGapMaxMs = 200 } }
load = { clients = 1, rate = 50, via = "own", canaries = ["60s"], burst = { at = "0", node = "n2", count = 5, size = "10k" } }
step = [{ at = "500ms", do = "kill {down}", restart_after = "2s" }]
matrix.down = { one = "n1", both = "n1 n3" }
"#;

#[test]
fn canaries_measure_the_selected_variant_on_each_server() {
    let lab = LabFixture::new();
    lab.file("lost.toml", LOST_QUORUM);
    let args = "run lost.toml@both --seed 1 --net loopback --server zkd --server zkd --jobs 2";
    let result = lab.run(&args.split(' ').collect::<Vec<_>>());
    assert_not_failed(&result);
    let row = result
        .1
        .lines()
        .find(|line| line.starts_with("| lost@both/000001"));
    let cells: Vec<&str> = row.expect(&result.1).split('|').map(str::trim).collect();
    assert_eq!(
        (cells[3], cells[5]),
        ("0 (0) / 0 (0)", "0 / 0"),
        "{}",
        result.1
    );
    let file = lab
        .dir()
        .join("runs/last/lost@both-000001-zkd/availability.json");
    let figures: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let number = |key: &str| figures[key].as_f64().unwrap();
    assert_eq!(figures["clients"], 7);
    assert!(number("longest_gap_ms") > 1000.0, "{figures}");
    assert!(number("disconnected_from_healthy") >= 3.0, "{figures}");
    assert!(number("acked_writes") > 0.0, "{figures}");
}

/// The scenario `KILLS` in JSON.
const KILLS_JSON: &str = r#"{
  "$schema": "scenario.schema.json",
  "name": "a leader dies", "lab": {"nodes": 3}, "load": {"clients": 3, "rate": 300},
  "step": [{"id": "kill", "at": "100ms", "do": "kill leader", "repeat": 2, "every": "300ms..500ms", "restart_after": "100ms"}],
  "expect": {"epoch_bumps": "1..9"}
}"#;

#[test]
fn a_scenario_is_the_same_in_toml_json_utf_16_and_from_standard_input() {
    let lab = LabFixture::new();
    lab.file("kills.toml", KILLS);
    lab.file("kills.json", KILLS_JSON);
    lab.file("dos.toml", &KILLS.replace('\n', "\r\n"));
    let wide: Vec<u8> = KILLS.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(
        lab.dir().join("wide.toml"),
        [b"\xff\xfe", &wide[..]].concat(),
    )
    .unwrap();
    // Skips the first line, which names the file.
    let plan = |(code, text): (i32, String)| {
        assert_eq!(code, 0, "{text}");
        text.split_once('\n').unwrap().1.to_owned()
    };
    let dry = |file| ["run", file, "--dry-run", "--seed", "7"];
    let wanted = plan(lab.run(&dry("kills.toml")));
    for file in ["kills.json", "dos.toml", "wide.toml"] {
        assert_eq!(plan(lab.run(&dry(file))), wanted, "{file}");
    }
    assert_eq!(
        plan(lab.run_with_stdin(&dry("-"), KILLS.as_bytes())),
        wanted
    );
    assert_eq!(
        plan(lab.run_with_stdin(&dry("-"), KILLS_JSON.as_bytes())),
        wanted
    );
    let typo = KILLS_JSON.replace("restart_after", "restart_afer");
    let (code, text) = lab.run_with_stdin(&dry("-"), typo.as_bytes());
    let expected = "stdin:4: unknown key in a step \"restart_afer\"; did you mean restart_after?";
    assert!(code == 2 && text.contains(expected), "{text}");
}

#[test]
fn builtin_scenarios_work_anywhere_and_local_files_take_precedence() {
    let lab = LabFixture::new();
    let (code, text) = lab.run(&["scenario", "ls"]);
    assert_eq!(code, 0, "{text}");
    let wide = text.lines().filter(|line| line.chars().count() > 80);
    assert_eq!(wide.count(), 0, "{text}");
    let (_, shown) = lab.run(&["scenario", "show", "clean"]);
    let (code, text) = lab.run(&["run", "all", "--filter", "clean", "--dry-run"]);
    assert!(code == 0 && text.contains("name = \"clean\""), "{text}");
    let (code, text) = lab.run(&["run", "all", "--filter", "claen"]);
    assert!(
        code == 2 && text.contains("available scenarios: all-disks-full, bridge, clean, "),
        "{text}"
    );
    let (code, text) = lab.run(&["run", "leader-kil-loop"]);
    assert!(code == 2 && text.contains("leader-kill-loop"), "{text}");
    // A local file takes precedence over the built-in scenario of the same name.
    lab.file(
        "clean",
        &shown.replace("name = \"clean\"", "name = \"mine\""),
    );
    let (code, text) = lab.run(&["run", "clean", "--dry-run"]);
    assert!(code == 0 && text.contains("name = \"mine\""), "{text}");
    // In a directory, files that are not scenarios are skipped.
    std::fs::create_dir(lab.dir().join("ring")).unwrap();
    lab.file(
        "ring/package.json",
        "{\"name\": \"x\", \"version\": \"1\", \"private\": true}",
    );
    let (code, text) = lab.run(&["run", "ring"]);
    assert!(code == 2 && text.contains("scenario show ring"), "{text}");
    lab.file("ring/a.json", KILLS_JSON);
    assert_eq!(lab.run(&["scenario", "check", "ring"]).0, 0);
}

#[test]
fn unsupported_scenarios_are_skipped_and_others_run() {
    let lab = LabFixture::new();
    std::fs::create_dir(lab.dir().join("all")).unwrap();
    lab.file("all/kills.toml", KILLS);
    lab.file(
        "all/cut.toml",
        "name = \"cut\"\nstep = [{ do = \"isolate leader\" }]\n",
    );
    let args = "run all --net loopback --seed 1 --junit j.xml --for-at-most 10m --inconclusive-as pass --no-progress";
    let args: Vec<&str> = args.split(' ').collect();
    let (code, text) = lab.run(&args);
    assert_eq!(code, 0, "{text}");
    assert!(
        text.contains("SKIP cut/000001  step \"s1\" (isolate leader) needs emulated links"),
        "{text}"
    );
    assert!(text.ends_with("1 passed, 0 failed, 1 skipped\n"), "{text}");
    let junit = std::fs::read_to_string(lab.dir().join("j.xml")).unwrap();
    let count = |tag: &str| junit.matches(tag).count();
    assert_eq!((count("<testcase "), count("<skipped ")), (2, 1), "{junit}");
    let (code, text) = lab.run(&["run", "all/kills.toml", "--for-at-most", "1ms"]);
    let last = "0 passed, 0 failed, 0 skipped, 1 not started (time budget)\n";
    assert!(code == 4 && text.ends_with(last), "exit {code}\n{text}");
}

#[test]
fn unusable_server_binary_is_an_environment_error() {
    let lab = LabFixture::new();
    let file = lab.file("kills.toml", KILLS);
    let none = ["run", file.to_str().unwrap(), "--server", "/no/such/zkd"];
    assert_eq!(lab.run(&none).0, 5);
    // This server starts and exits immediately.
    let (code, text) = lab.run(&[
        "run",
        file.to_str().unwrap(),
        "--server",
        "/bin/true",
        "--net",
        "loopback",
    ]);
    assert!(code == 5 || code == 6, "exit {code}\n{text}");
    assert!(lab.labs().is_empty());
}

#[test]
fn restart_step_stops_the_server_successfully() {
    let lab = LabFixture::new();
    lab.file(
        "again.toml",
        r#"
name = "again"
lab = { nodes = 1, tick = "200ms" }
load = { clients = 1, rate = 50 }
step = [ { at = "100ms", do = "restart n1" } ]
"#,
    );
    let args = [
        "run",
        "again.toml",
        "--net",
        "loopback",
        "--seed",
        "1",
        "--runs",
        "out",
    ];
    let (_, output) = lab.run(&args);
    let schedule = std::fs::read_to_string(lab.dir().join("out/last/schedule.ndjson")).unwrap();
    assert!(schedule.contains("\"ok\":true"), "{schedule}{output}");
}

/// Runs a scenario of three nodes on the loopback network. `lab` holds more keys of that table.
fn run_case(fixture: &LabFixture, lab: &str, lines: &str) -> (i32, String) {
    let text = format!("name = \"x\"\nlab = {{ nodes = 3, net = \"loopback\"{lab} }}\n{lines}\n");
    fixture.file("it's a case.toml", &text);
    fixture.run(&["run", "it's a case.toml", "--seed", "1"])
}

#[test]
fn last_fault_lasts_until_the_servers_have_reacted() {
    let lines = "step = [{ do = 'pause leader' }]\nexpect = { epoch_bumps = '1..9' }";
    assert_not_failed(&run_case(&LabFixture::new(), "", lines));
}

#[test]
fn final_heal_does_not_meet_the_limit_on_the_write_pause() {
    let lines = "step = [{ do = 'kill majority' }]\nexpect = { no_writes_max = '6s' }";
    let (code, text) = run_case(&LabFixture::new(), "", lines);
    assert!(code != 0 && text.contains("no_writes_max"), "{text}");
}

#[test]
fn fault_that_is_healed_early_does_not_keep_the_case_running() {
    let lines = "step = [{ do = 'pause n1', for = '1h' }, { at = '200ms', do = 'heal' }]";
    assert_not_failed(&run_case(&LabFixture::new(), "", lines));
}

#[test]
fn step_without_an_effect_is_inconclusive() {
    let lab = LabFixture::new();
    let (code, text) = run_case(
        &lab,
        "",
        r#"step = [{ do = "kill n1" }, { do = "kill n1" }]"#,
    );
    assert!(
        code == 4 && text.contains("step s2 (kill n1) had no effect"),
        "exit {code}\n{text}"
    );
    let record = std::fs::read(lab.dir().join("runs/last/run.json")).unwrap();
    let record: Value = serde_json::from_slice(&record).unwrap();
    assert_eq!(record["faults"], 1);
    assert_eq!(
        record["repro"],
        r"zklab run 'it'\''s a case.toml' --seed 000001"
    );
}

#[test]
fn crashed_application_fails_the_case_and_its_output_is_kept() {
    let lab = LabFixture::new();
    let (code, text) = run_case(&lab, r#", apps = { web = "echo oops; exit 9" }"#, "");
    assert!(
        code == 7 && text.contains("application web: exit code 9"),
        "exit {code}\n{text}"
    );
    let log = std::fs::read_to_string(lab.dir().join("runs/last/apps/web.log")).unwrap();
    assert!(log.contains("oops"), "{log}");
}

#[test]
fn run_on_an_existing_lab_leaves_earlier_faults_alone() {
    let lab = LabFixture::new();
    lab.expect(0, "up -n 5 --net loopback");
    lab.expect(0, "kill n1");
    let steps = r#"[{ do = "kill n2" }, { do = "heal" }, { do = "start all" }]"#;
    lab.file("heal.toml", &format!("name = \"x\"\nstep = {steps}\n"));
    assert_not_failed(&lab.run(&["-L", "default", "run", "heal.toml"]));
    let status: Value = serde_json::from_slice(&lab.zklab(&["status", "--json"]).stdout).unwrap();
    let state = |index: usize| status["nodes"][index]["state"].as_str().unwrap();
    assert_eq!((state(0), state(1)), ("down", "serving"));
}

#[test]
fn lab_with_unusual_settings_can_pass() {
    let settings = r#", set = { leaderServes = "no", localSessionsEnabled = "true" }"#;
    let (code, text) = run_case(&LabFixture::new(), settings, "");
    assert_eq!(code, 0, "{text}");
    assert!(text.contains("2 of 3 data trees compared"), "{text}");
}

#[test]
fn cases_are_planned_only_when_they_start() {
    let lab = LabFixture::new();
    let (code, text) = lab.run(&[
        "run",
        "clean",
        "--count",
        "1000000000000",
        "--for-at-most",
        "1ms",
    ]);
    assert!(
        code == 4 && text.contains("1000000000000 not started"),
        "{text}"
    );
    assert_eq!(lab.run(&["run", "clean", "--count", "0"]).0, 2);
}
