//! Runs the lab on servers that each have one defect, which it must catch, and on the same servers
//! without it. `cases.toml` has the scenarios, and `server.py` the defects.

#[path = "../fixture/mod.rs"]
mod fixture;

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use fixture::{LabFixture, expect_exit};
use libtest_mimic::{Arguments, Trial};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use zkd_proto::prng::Prng;

const SERVER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/broken/server.py");
const MEMBER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/election/member");

fn main() -> ExitCode {
    fn trial(name: &str, test: impl FnOnce() + Send + 'static) -> Trial {
        Trial::test(name, || {
            test();
            Ok(())
        })
    }
    let mut trials = vec![
        trial("every_check_has_a_defect", every_check_has_a_defect),
        trial("interrupt_keeps_a_failure", interrupt_keeps_a_failure),
        trial("time_limit_keeps_a_failure", time_limit_keeps_a_failure),
        trial(
            "locks_are_checked_with_other_clients",
            locks_are_checked_with_other_clients,
        ),
        trial(
            "unreadable_tree_gives_its_error",
            unreadable_tree_gives_its_error,
        ),
    ];

    // Defects that have the same scenario share its control.
    let mut controls = Vec::new();
    for (defect, case) in cases().as_object().unwrap() {
        if defect != "default" {
            let name = defect.clone();
            trials.push(trial(defect, move || catches(&name)));
        }
        if !controls.contains(&scenario(case)) {
            controls.push(scenario(case));
            let case = case.clone();
            trials.push(trial(&format!("control-of-{defect}"), move || {
                passes_without_defect(&case)
            }));
        }
    }
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}

fn cases() -> Value {
    toml::from_str(include_str!("cases.toml")).unwrap()
}

/// Returns the default scenario with the keys of `case`.
fn scenario(case: &Value) -> Value {
    let mut scenario = cases()["default"].take();
    for (key, value) in case.as_object().unwrap() {
        match (key.as_str(), value.as_object()) {
            ("catches" | "message", _) => {}
            (_, Some(table)) => table
                .iter()
                .for_each(|(name, it)| scenario[key][name] = it.clone()),
            (_, None) => scenario[key] = value.clone(),
        }
    }
    scenario
}

/// Writes the scenario to `case.json`, and returns a command for a server with this defect.
fn command(lab: &LabFixture, args: &str, defect: &str, case: &Value) -> Command {
    let scenario = scenario(case);
    std::fs::write(lab.dir.path().join("case.json"), scenario.to_string()).unwrap();
    let programs = Path::new(env!("CARGO_BIN_EXE_zklab")).parent().unwrap();
    let mut command = lab.command(args);
    command
        .args(["--server", SERVER])
        .envs([("DEFECT", defect), ("MEMBER", MEMBER)])
        .env(
            "HAS_PROXY",
            (scenario["lab"]["net"] == "loopback").to_string(),
        )
        .env(
            "PATH",
            format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()),
        );
    command
}

/// Runs a case, and returns its `run.json` and its output. Repeats it if the host is to blame.
fn run(defect: &str, case: &Value) -> (Value, String) {
    let mut text = String::new();
    for _ in 0..5 {
        let lab = LabFixture::new();
        let output = command(&lab, "run case.json --seed 1", defect, case)
            .output()
            .unwrap();
        text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let saved = std::fs::read_to_string(lab.dir.path().join("runs/last/run.json"));
        let record: Value = saved.expect(&text).parse().unwrap();
        assert_eq!(record["exit"], output.status.code().unwrap(), "{text}");
        assert_same_verdict_after_move(&lab, &record);
        assert_damage_is_named(&lab, &record, defect);

        let message = record["message"].as_str().unwrap();
        let excuses = ["host stall", "waited for a CPU", "a slow host"];
        if !excuses.iter().any(|excuse| message.contains(excuse)) {
            return (record, text);
        }
    }
    panic!("the host is too busy for this test:\n{text}");
}

fn assert_same_verdict_after_move(lab: &LabFixture, record: &Value) {
    let saved = lab.dir.path().join("runs/last").canonicalize().unwrap();
    std::fs::rename(saved, lab.dir.path().join("moved")).unwrap();

    let mut command = lab.command("--json check moved --verdict");
    let output = command.output().unwrap();
    let again: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(record["exit"], output.status.code().unwrap(), "{again}");
    for key in ["verdict", "rule", "message", "recovery"] {
        assert_eq!(again[key], record[key], "{key}");
    }
}

/// Removes, empties or cuts one file of the moved directory. The defect's name is the seed.
fn assert_damage_is_named(lab: &LabFixture, record: &Value, defect: &str) {
    let mut prng = Prng::new(defect.bytes().map(u64::from).sum());
    let mut files = Vec::from_iter(record["files"].as_object().unwrap());
    files.retain(|(_, checksum)| checksum["length"] != 0);
    let (name, _) = *prng.pick(&files);

    let path = lab.dir.path().join("moved").join(name);
    let bytes = std::fs::read(&path).unwrap();
    match prng.below(3) {
        0 => std::fs::remove_file(path).unwrap(),
        1 => std::fs::write(path, "").unwrap(),
        _ => std::fs::write(path, &bytes[..prng.below(bytes.len() as u64) as usize]).unwrap(),
    }

    let args = "check moved --verdict";
    let output = lab.command(args).output().unwrap();
    let exit = record["exit"]
        .as_i64()
        .filter(|exit| *exit != 0)
        .unwrap_or(4);
    let text = expect_exit(exit as i32, args, &output);
    assert!(text.contains(name.as_str()), "{text}");
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn catches(defect: &str) {
    let case = &cases()[defect];
    let (record, text) = run(defect, case);
    let checks = list(&record["checks"]).filter(|it| it["verdict"] == "fail");
    let limits = list(&record["expects"]).filter(|it| it["ok"] == false);
    let names = checks
        .map(|it| &it["rule"])
        .chain(limits.map(|it| &it["what"]));
    let failed = Vec::from_iter(names.filter_map(|name| name.as_str()?.split(' ').next()));
    for name in list(&case["catches"]) {
        assert!(
            failed.contains(&name.as_str().unwrap()),
            "{name} is not in {failed:?}\n{text}"
        );
    }
    assert!(record["exit"] == 1 || record["exit"] == 3, "{text}");
    assert!(
        text.contains(case["message"].as_str().unwrap_or_default()),
        "{text}"
    );
}

fn passes_without_defect(case: &Value) {
    let (control, text) = run("none", case);
    assert_eq!(control["verdict"], "pass", "without the defect:\n{text}");
}

fn every_check_has_a_defect() {
    let schema: Value = LabFixture::new()
        .expect(0, "scenario schema")
        .parse()
        .unwrap();
    let keys = |table: &str| {
        schema["properties"][table]["properties"]
            .as_object()
            .unwrap()
            .keys()
    };
    let (record, _) = run("none", &json!({"load": {"canaries": ["4s"]}}));
    let mut names = Vec::from_iter(keys("expect").filter(|key| *key != "apache").cloned());
    names.extend(keys("check").map(|key| key.replace('_', "-")));
    names.extend(list(&record["checks"]).map(|it| it["rule"].as_str().unwrap().to_owned()));
    let cases = cases();
    let caught = Vec::from_iter(
        cases
            .as_object()
            .unwrap()
            .values()
            .flat_map(|it| list(&it["catches"])),
    );
    for name in &names {
        let results = match name.as_str() {
            "sessions" => vec!["session-fifo"],
            "availability" => vec!["writes", "requests", "interruptions", "expiry"],
            other => vec![other],
        };
        for result in results {
            assert!(
                caught.contains(&&json!(result)),
                "add a defect that {result} catches to cases.toml"
            );
        }
    }
}

fn interrupt_keeps_a_failure() {
    for (defect, program, element) in [
        ("none", "false", "step s1: exit code 1"),
        ("fails-multis", "true", "<failure type=\"errors\""),
        ("none", "true", "<error type=\"interrupted\""),
    ] {
        let case = json!({"duration": "10m", "load": {"via": "both"},
            "step": [{"when": {"writes": 150}, "exec": program}, {"exec": "touch ready"}]});
        let lab = LabFixture::new();
        let mut command = command(&lab, "run case.json --count 3 --junit j.xml", defect, &case);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        while !lab.dir.path().join("ready").exists() {
            assert_eq!(child.try_wait().unwrap(), None);
            std::thread::sleep(Duration::from_millis(10));
        }
        kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGTERM).unwrap();
        let text = expect_exit(130, defect, &child.wait_with_output().unwrap());
        assert!(
            text.contains("not checked: the run was cut short"),
            "{text}"
        );
        let junit = std::fs::read_to_string(lab.dir.path().join("j.xml")).unwrap();
        assert!(
            junit.contains(element) && junit.matches("\"not started: ").count() == 2,
            "{junit}"
        );
    }
}

fn time_limit_keeps_a_failure() {
    let (lab, args) = (
        LabFixture::new(),
        "--json chaos -n 1 --faults proc --net loopback --round 8s --for 8s",
    );
    let output = command(&lab, args, "fails-multis", &json!({}))
        .output()
        .unwrap();
    let text = expect_exit(1, args, &output);
    let case: Value = text.lines().next().unwrap().parse().unwrap();
    let folder = lab.dir.path().join(case["folder"].as_str().unwrap());
    assert!(
        text.contains("then cut short") && folder.join("n1/data").is_dir(),
        "{text}"
    );
}

fn locks_are_checked_with_other_clients() {
    let case = json!({"lab": {"apps": {"a": "sleep 1000"}},
        "step": [{"do": "drop-response setData app workload"}, {"do": "wait 500ms"}]});
    let (record, text) = run("never-expires", &case);
    assert!(
        record["exit"] == 3 && text.contains("had not deleted the ephemeral"),
        "{text}"
    );
    passes_without_defect(&case);
}

fn unreadable_tree_gives_its_error() {
    let protect = r#"zkd cli -server "$ZK_HOSTS" create /private x digest:app:secret:cdrwa"#;
    let case = json!({"lab": {"nodes": 2}, "step": [{"exec": protect}]});
    let (record, text) = run("hides-root", &case);
    assert!(
        record["exit"] == 4 && text.contains("the server returned NoAuth"),
        "{text}"
    );
    let (record, text) = run("no-digest", &case);
    assert_eq!(record["verdict"], "pass", "{text}");
}
