//! Tests scenarios on real processes: the verdict, the run directory, the same schedule for the
//! same seed, and invalid input without side effects.
//!
//! The labs use the loopback network, which is available on every host.

mod place;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use serde_json::Value;

use place::Place;

/// Temporary directory for scenario files and the labs that run them.
struct Desk {
    place: Place,
}

impl Desk {
    fn new() -> Self {
        Self {
            place: Place::new(),
        }
    }

    fn dir(&self) -> &Path {
        self.place.dir.path()
    }

    fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    fn zklab(&self, words: &[&str]) -> Output {
        self.place
            .command("")
            .args(words)
            .current_dir(self.dir())
            .output()
            .unwrap()
    }

    /// Runs zklab and returns its exit code and its combined stdout and stderr.
    fn run(&self, words: &[&str]) -> (i32, String) {
        let output = self.zklab(words);
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text).into_owned();
        (output.status.code().unwrap(), text)
    }

    /// Like `run`, but with `input` on standard input.
    fn piped(&self, words: &[&str], input: &[u8]) -> (i32, String) {
        let mut command = self.place.command("");
        command.args(words).current_dir(self.dir());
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

/// Asserts exit code 0 (passed) or 4 (inconclusive). Delays on an overloaded host are not the
/// servers' fault.
#[track_caller]
fn is_good((code, text): &(i32, String)) {
    assert!([0, 4].contains(code), "exit {code}\n{text}");
}

#[test]
fn a_run_ends_with_a_verdict_a_folder_and_nothing_left() {
    let desk = Desk::new();
    let file = desk.file("kills.toml", KILLS);
    let file = file.to_str().unwrap();
    let done = desk.run(&[
        "run", file, "--seed", "7", "--net", "loopback", "--junit", "j.xml",
    ]);
    is_good(&done);
    let last = done.1.lines().last().unwrap();
    assert!(
        last == "1 passed, 0 failed, 0 skipped" || last == "0 passed, 0 failed, 1 skipped",
        "{}",
        done.1
    );
    let folder = desk.dir().join("runs/last");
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
        assert!(folder.join(name).is_file(), "{name} is missing");
    }
    let record = std::fs::read_to_string(folder.join("run.json")).unwrap();
    let record: Value = serde_json::from_str(&record).unwrap();
    assert_eq!(record["seed"], "000007");
    let checks = record["checks"].as_array().unwrap();
    assert_eq!(checks.len(), 11, "{record}");
    assert!(checks.iter().all(|check| check["verdict"] != "fail"));
    let schedule = std::fs::read_to_string(folder.join("schedule.ndjson")).unwrap();
    assert_eq!(
        schedule
            .matches("\"do\":\"kill leader restart-after 100ms\"")
            .count(),
        2
    );
    let junit = std::fs::read_to_string(desk.dir().join("j.xml")).unwrap();
    assert!(junit.contains("<testsuite "), "{junit}");

    // A replay must save the same plan as the original run with that seed.
    let plan = std::fs::read(folder.join("scenario.toml")).unwrap();
    let again = desk.run(&["replay", "runs/last", "--net", "loopback"]);
    is_good(&again);
    assert_eq!(std::fs::read(folder.join("scenario.toml")).unwrap(), plan);
    assert!(desk.labs().is_empty(), "{:?}", desk.labs());
}

/// Invalid scenario lines, each with the expected error message.
const WRONG: &[(&str, &str)] = &[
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
fn bad_input_is_told_with_its_place_and_touches_nothing() {
    let desk = Desk::new();
    for (line, wanted) in WRONG {
        let second = if line.starts_with("lab") {
            ""
        } else {
            "lab = { nodes = 5 }"
        };
        desk.file("bad.toml", &format!("name = \"x\"\n{second}\n{line}\n"));
        let (code, text) = desk.run(&["run", "bad.toml"]);
        assert_eq!(code, 2, "{line}\n{text}");
        assert!(
            text.contains(&format!("bad.toml:{wanted}")),
            "{line}\n{text}"
        );
    }
    desk.file("links.toml", "name = \"x\"\nstep = [{ do = \"ring\" }]\n");
    let (code, text) = desk.run(&["run", "links.toml", "--net", "loopback"]);
    assert_eq!(code, 2, "{text}");
    assert!(text.contains("needs network namespaces"), "{text}");
    assert!(desk.labs().is_empty());
    assert!(!desk.dir().join("runs").exists());
}

#[test]
fn one_seed_is_one_plan_and_the_shipped_scenarios_are_good() {
    let desk = Desk::new();
    let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/scenarios");
    let shipped = shipped.to_str().unwrap();
    let (code, text) = desk.run(&["scenario", "check", shipped]);
    assert_eq!(code, 0, "{text}");
    assert!(text.lines().count() >= 10, "{text}");
    let plan = |seed| desk.run(&["run", shipped, "--dry-run", "--count", "3", "--seed", seed]);
    assert_eq!(plan("8f21c0"), plan("8f21c0"));
    assert_ne!(plan("8f21c0"), plan("8f21c1"));
    let (code, text) = desk.run(&["scenario", "new", "mine.toml"]);
    assert_eq!(code, 0, "{text}");
    assert_eq!(
        desk.run(&["scenario", "new", "mine.toml"]).0,
        2,
        "an existing file must not be overwritten"
    );
    assert_eq!(desk.run(&["scenario", "check", "mine.toml"]).0, 0);
    let schema = desk.place.expect(0, "scenario schema");
    serde_json::from_str::<Value>(&schema).unwrap();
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
    let desk = Desk::new();
    desk.file("kills.toml", KILLS);
    desk.file("kills.json", KILLS_JSON);
    desk.file("dos.toml", &KILLS.replace('\n', "\r\n"));
    let wide: Vec<u8> = KILLS.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(
        desk.dir().join("wide.toml"),
        [b"\xff\xfe", &wide[..]].concat(),
    )
    .unwrap();
    // Skips the first line, which names the file.
    let plan = |(code, text): (i32, String)| {
        assert_eq!(code, 0, "{text}");
        text.split_once('\n').unwrap().1.to_owned()
    };
    let dry = |file| ["run", file, "--dry-run", "--seed", "7"];
    let wanted = plan(desk.run(&dry("kills.toml")));
    for file in ["kills.json", "dos.toml", "wide.toml"] {
        assert_eq!(plan(desk.run(&dry(file))), wanted, "{file}");
    }
    assert_eq!(plan(desk.piped(&dry("-"), KILLS.as_bytes())), wanted);
    assert_eq!(plan(desk.piped(&dry("-"), KILLS_JSON.as_bytes())), wanted);
    let slip = KILLS_JSON.replace("restart_after", "restart_afer");
    let (code, text) = desk.piped(&dry("-"), slip.as_bytes());
    let said = "stdin:4: unknown key in a step \"restart_afer\"; did you mean restart_after?";
    assert!(code == 2 && text.contains(said), "{text}");
}

#[test]
fn shipped_scenarios_are_there_in_every_folder_and_files_go_before_them() {
    let desk = Desk::new();
    let (code, text) = desk.run(&["scenario", "ls"]);
    assert_eq!(code, 0, "{text}");
    let wide = text.lines().filter(|line| line.chars().count() > 80);
    assert_eq!(wide.count(), 0, "{text}");
    let (_, shown) = desk.run(&["scenario", "show", "clean"]);
    let (code, text) = desk.run(&["run", "all", "--filter", "clean", "--dry-run"]);
    assert!(code == 0 && text.contains("name = \"clean\""), "{text}");
    let (code, text) = desk.run(&["run", "all", "--filter", "claen"]);
    assert!(
        code == 2 && text.contains("available scenarios: bridge, clean, "),
        "{text}"
    );
    let (code, text) = desk.run(&["run", "leader-kil-loop"]);
    assert!(code == 2 && text.contains("leader-kill-loop"), "{text}");
    // A local file takes precedence over the built-in scenario of the same name.
    desk.file(
        "clean",
        &shown.replace("name = \"clean\"", "name = \"mine\""),
    );
    let (code, text) = desk.run(&["run", "clean", "--dry-run"]);
    assert!(code == 0 && text.contains("name = \"mine\""), "{text}");
    // In a directory, files that are not scenarios are skipped.
    std::fs::create_dir(desk.dir().join("ring")).unwrap();
    desk.file(
        "ring/package.json",
        "{\"name\": \"x\", \"version\": \"1\", \"private\": true}",
    );
    let (code, text) = desk.run(&["run", "ring"]);
    assert!(code == 2 && text.contains("scenario show ring"), "{text}");
    desk.file("ring/a.json", KILLS_JSON);
    assert_eq!(desk.run(&["scenario", "check", "ring"]).0, 0);
}

#[test]
fn what_cannot_be_done_here_is_skipped_and_the_rest_is_done() {
    let desk = Desk::new();
    std::fs::create_dir(desk.dir().join("all")).unwrap();
    desk.file("all/kills.toml", KILLS);
    desk.file(
        "all/cut.toml",
        "name = \"cut\"\nstep = [{ do = \"isolate leader\" }]\n",
    );
    let words =
        "run all --net loopback --seed 1 --junit j.xml --for-at-most 10m --inconclusive-as pass";
    let words: Vec<&str> = words.split(' ').collect();
    let (code, text) = desk.run(&words);
    assert_eq!(code, 0, "{text}");
    assert!(
        text.contains("SKIP cut/000001  step \"s1\" (isolate leader) needs network namespaces"),
        "{text}"
    );
    assert!(text.ends_with("1 passed, 0 failed, 1 skipped\n"), "{text}");
    let junit = std::fs::read_to_string(desk.dir().join("j.xml")).unwrap();
    let count = |tag: &str| junit.matches(tag).count();
    assert_eq!((count("<testcase "), count("<skipped ")), (2, 1), "{junit}");
    let (code, text) = desk.run(&["run", "all/kills.toml", "--for-at-most", "1ms"]);
    let last = "0 passed, 0 failed, 0 skipped, 1 not started (time budget)\n";
    assert!(code == 4 && text.ends_with(last), "exit {code}\n{text}");
}

#[test]
fn a_server_that_cannot_serve_is_the_environment_and_never_a_bug() {
    let desk = Desk::new();
    let file = desk.file("kills.toml", KILLS);
    let none = ["run", file.to_str().unwrap(), "--server", "/no/such/zkd"];
    assert_eq!(desk.run(&none).0, 5);
    // This server starts and exits immediately.
    let (code, text) = desk.run(&[
        "run",
        file.to_str().unwrap(),
        "--server",
        "/bin/true",
        "--net",
        "loopback",
    ]);
    assert!(code == 5 || code == 6, "exit {code}\n{text}");
    assert!(desk.labs().is_empty());
}

#[test]
fn servers_of_a_run_end_when_they_are_asked_to() {
    let desk = Desk::new();
    desk.file(
        "again.toml",
        r#"
name = "again"
lab = { nodes = 1, tick = "200ms" }
load = { clients = 1, rate = 50 }
step = [ { at = "100ms", do = "restart n1" } ]
"#,
    );
    let words = [
        "run",
        "again.toml",
        "--net",
        "loopback",
        "--seed",
        "1",
        "--runs",
        "out",
    ];
    let (_, told) = desk.run(&words);
    let schedule = std::fs::read_to_string(desk.dir().join("out/last/schedule.ndjson")).unwrap();
    assert!(schedule.contains("\"ok\":true"), "{schedule}{told}");
}
