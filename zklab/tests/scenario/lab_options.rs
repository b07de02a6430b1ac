//! Tests that every command reports the same problems of a lab, and that a replay has the saved lab.

use serde_json::Value;

use super::{LabFixture, assert_not_failed};

const SHORT: &str = "load = { clients = 1, rate = 50 }\nduration = '100ms'";

fn run(lab: &LabFixture, line: &str) -> (i32, String) {
    lab.run(&Vec::from_iter(line.split(' ')))
}

fn read_last(lab: &LabFixture, name: &str) -> String {
    std::fs::read_to_string(lab.dir().join("runs/last").join(name)).unwrap()
}

#[test]
fn misspelled_setting_is_reported_for_both_servers() {
    let lab = LabFixture::new();
    lab.file("zkd.toml", "lab = { set = { snapCuont = 9 } }");
    // zkd rejects the first value, and does not implement the second key.
    let set = "{ initLimit = 'x', syncEnabled = false, snapCuont = 9 }";
    lab.file(
        "apache.toml",
        &format!("lab = {{ server = 'apache', set = {set} }}"),
    );

    for line in [
        "scenario check zkd.toml",
        "--json scenario check apache.toml",
        "run zkd.toml --dry-run",
        "run clean --dry-run --set snapCuont=9",
        "test -n 1 --calm --set snapCuont=9 -- true",
    ] {
        let (code, text) = run(&lab, line);
        let warnings = Vec::from_iter(text.lines().filter(|line| line.starts_with("warning:")));
        assert!(
            matches!(code, 0 | 4) && warnings.len() == 1,
            "{line}: {text}"
        );
        assert!(
            warnings[0].contains("did you mean snapCount?"),
            "{line}: {text}"
        );
    }
}

#[test]
fn option_that_cannot_apply_is_rejected_with_the_reason() {
    let lab = LabFixture::new();
    lab.file("led.toml", "lab = { nodes = 5, leader = 'n5' }");
    for (line, reason) in [
        ("run led.toml -n 3", "the voters are n1 to n3"),
        ("run clean --auth secret", "SCHEME:CREDENTIALS"),
        ("run clean --count 2 --data ./kept", "several labs"),
        (
            "run clean --count 2 --jobs 2 --publish 2181",
            "several labs at once",
        ),
        (
            "run clean -L other --tick 1s",
            "--tick applies only to a new lab",
        ),
        (
            "run clean --kubernetes a/b --set a=b",
            "--set applies only to a lab",
        ),
        ("chaos --no-wire", "remove --no-wire"),
        ("up --net loopback --publish 2181", "needs --relay"),
        ("bench --relay", "connect directly"),
        ("bench floor --tick 1s", "it starts no lab"),
        ("kill 2 followers", "`follower[0] follower[1]`"),
    ] {
        let (code, text) = run(&lab, line);
        assert!(code == 2 && text.contains(reason), "{line}: {text}");
        assert!(
            !lab.dir().join("runs").exists() && lab.labs().is_empty(),
            "{line}"
        );
    }
}

#[test]
fn printed_command_and_replay_keep_the_options() {
    let lab = LabFixture::new();
    lab.file("short.toml", SHORT);
    let options = "--nodes 1 --net loopback --set snapCount=77";
    assert_not_failed(&run(&lab, &format!("run short.toml --seed 1 {options}")));
    let record: Value = read_last(&lab, "run.json").parse().unwrap();
    assert_eq!(
        record["repro"],
        format!("zklab run short.toml --seed 000001 {options}")
    );

    let first = lab.dir().join("runs/last").canonicalize().unwrap();
    let (code, text) = run(&lab, "replay runs/last");
    assert!(matches!(code, 0 | 4) && !text.contains("warning"), "{text}");
    let second = lab.dir().join("runs/last").canonicalize().unwrap();
    assert_ne!(first, second);
    assert_eq!(
        read_last(&lab, "scenario.toml"),
        std::fs::read_to_string(first.join("scenario.toml")).unwrap()
    );
}

#[test]
fn moved_run_has_its_links_and_replay_says_what_differs() {
    let lab = LabFixture::new();
    let profile = "within = { delay = '3ms' }";
    std::fs::create_dir(lab.dir().join("project")).unwrap();
    lab.file("project/links.toml", profile);
    let table = "lab = { nodes = 1, net = 'proxy', profile = 'links.toml' }";
    lab.file("project/far.toml", &format!("{table}\n{SHORT}"));
    assert_not_failed(&run(&lab, "run project/far.toml --data ./kept"));

    let mut record: Value = read_last(&lab, "run.json").parse().unwrap();
    assert!(
        record["repro"]
            .as_str()
            .unwrap()
            .starts_with("zklab replay ")
    );
    record["server"] = "zkd 0.0.1".into();
    lab.file("runs/last/run.json", &record.to_string());
    let saved = lab.dir().join("runs/last").canonicalize().unwrap();
    std::fs::rename(saved, lab.dir().join("moved")).unwrap();
    for dir in ["project", "kept"] {
        std::fs::remove_dir_all(lab.dir().join(dir)).unwrap();
    }

    let result = run(&lab, "replay moved");
    assert_not_failed(&result);
    for difference in ["kept its data in", "the original run had zkd 0.0.1"] {
        assert!(result.1.contains(difference), "{}", result.1);
    }
    assert!(!lab.dir().join("kept").exists());
    assert_eq!(read_last(&lab, "lab-files/profile.toml"), profile);
}

#[test]
fn moved_project_replays_with_its_own_server() {
    let lab = LabFixture::new();
    let zkd = std::path::Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    std::fs::create_dir(lab.dir().join("ci")).unwrap();
    std::os::unix::fs::symlink(zkd, lab.dir().join("ci/server")).unwrap();
    lab.file("ci/short.toml", SHORT);
    let exit_code = |dir: &str, line: &str| {
        let mut command = lab.command(line);
        command
            .current_dir(lab.dir().join(dir))
            .output()
            .unwrap()
            .status
            .code()
    };

    let first = exit_code("ci", "run short.toml -n 1 --net loopback --server ./server");
    std::fs::rename(lab.dir().join("ci"), lab.dir().join("mine")).unwrap();
    let second = exit_code("mine", "replay runs/last");
    assert!(
        matches!((first, second), (Some(0 | 4), Some(0 | 4))),
        "{first:?} {second:?}"
    );
}

#[test]
fn invalid_lab_of_a_file_stops_no_other_scenario() {
    let lab = LabFixture::new();
    lab.file("auth.toml", "lab.auth = 'secret'");
    let (code, text) = run(&lab, "run auth.toml clean --dry-run");
    assert!(
        code == 0 && text.contains("warning: auth.toml: invalid --auth"),
        "{text}"
    );
}

#[test]
fn discarded_case_is_reproduced_from_its_scenario() {
    let lab = LabFixture::new();
    lab.file("links.toml", "sites = 1");
    lab.file("short.toml", SHORT);
    let line = "--json run short.toml -n 1 --net proxy --profile links.toml --keep never";
    let (_, text) = run(&lab, line);
    assert!(text.contains(r#""repro":"zklab run short.toml"#), "{text}");
}

#[test]
fn chaos_accepts_only_the_size_of_a_running_lab() {
    let lab = LabFixture::new();
    assert_eq!(run(&lab, "up -n 1 --net loopback").0, 0);
    let chaos = |nodes| {
        run(
            &lab,
            &format!(
                "-L default chaos -n {nodes} --faults proc --for 500ms --round 500ms --intensity 1"
            ),
        )
    };

    let (code, text) = chaos(3);
    assert!(code == 2 && text.contains("lab default has 1"), "{text}");
    let (code, text) = chaos(1);
    assert!(text.contains("repeat: "), "{code}: {text}");
    assert_eq!(run(&lab, "down").0, 0);
}
