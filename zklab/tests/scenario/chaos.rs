//! Tests the options of `zklab chaos`.

use serde_json::Value;

use super::LabFixture;

/// A single server has no minority to fail, so each of these rounds is inconclusive.
const INCONCLUSIVE: &str = "--json chaos -n 1 --faults proc --net loopback --round 1s --seed 1";

fn objects(text: &str, kind: &str) -> Vec<Value> {
    let all = text.lines().flat_map(str::parse::<Value>);
    all.filter(|object| object["kind"] == kind).collect()
}

#[test]
fn round_is_cut_short_at_the_limit_and_reported_as_unfinished() {
    let lab = LabFixture::new();
    // The first limit ends the lab's startup, and the second one its faults.
    std::fs::write(lab.dir().join("mute"), "#!/bin/sh\nexec sleep 600\n").unwrap();
    let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(lab.dir().join("mute"), executable).unwrap();
    for options in ["-n 1 --server ./mute", "-n 2"] {
        let (code, text) = lab.run_line(&format!(
            "chaos --faults proc --net loopback --round 2s --for 2s --junit j.xml {options}"
        ));
        assert!(code == 4 && text.contains("cut short by --for"), "{text}");
        assert!(
            text.contains("0 passed, 0 failed, 0 skipped, 1 unfinished"),
            "{text}"
        );
        assert_eq!(lab.labs(), [""; 0]);
    }
    lab.run_line("report runs --junit all.xml");
    for file in ["j.xml", "all.xml"] {
        let junit = std::fs::read_to_string(lab.dir().join(file)).unwrap_or_default();
        assert!(
            junit.contains("<skipped message=\"inconclusive: cut short by --for"),
            "{junit}"
        );
    }
}

#[test]
fn fail_fast_ends_the_search_and_junit_has_the_round_that_was_not_kept() {
    let lab = LabFixture::new();
    let options = "--for 1h --inconclusive-as fail --fail-fast --keep never --junit j.xml";
    let (code, text) = lab.run_line(&format!("{INCONCLUSIVE} {options}"));
    let cases = objects(&text, "case");
    assert!(code == 3 && cases.len() == 1, "{text}");
    assert!(
        !lab.dir()
            .join(cases[0]["folder"].as_str().unwrap())
            .exists()
    );
    let junit = std::fs::read_to_string(lab.dir().join("j.xml")).unwrap();
    assert!(
        junit.contains("<failure") && junit.contains("--only-round 1"),
        "{junit}"
    );
}

#[test]
fn printed_command_repeats_a_round() {
    let lab = LabFixture::new();
    let run = |line: &str| {
        let text = lab.run_line(line).1;
        let case = objects(&text, "case").pop().expect(&text);
        let file = lab
            .dir()
            .join(case["folder"].as_str().unwrap())
            .join("scenario.toml");
        (
            std::fs::read_to_string(file).unwrap(),
            case["repro"].as_str().unwrap().to_owned(),
        )
    };
    let (scenario, command) = run(&format!(
        "{INCONCLUSIVE} --set snapCount=77 --tick 700ms --version-of n1=zkd --only-round 3"
    ));
    assert!(
        scenario.contains("seed 000003")
            && scenario.contains("700ms")
            && command.contains("n1=zkd")
            && scenario.contains("\"77\""),
        "{scenario}"
    );
    assert_eq!(
        run(&command.replacen("zklab", "--json", 1)),
        (scenario, command)
    );
}

#[test]
fn invalid_options_start_nothing() {
    let lab = LabFixture::new();
    for (options, cause) in [
        ("--set tickTime=5", "managed by zklab"),
        ("--set initLimit=many", "initLimit=many"),
        ("--observers 26", "0..=25"),
        ("--tick 2m", "60s"),
        ("--version-of n6=zkd", "n1 to n5"),
        ("--only-round 2", "--seed"),
        ("--round 10ms", "--round"),
        ("--junit /dev/null/j.xml", "/dev/null/j.xml"),
        ("-L other --set snapCount=5", "only to a new lab"),
    ] {
        let (code, text) = lab.run_line(&format!("chaos {options}"));
        assert!(code != 0 && text.contains(cause), "{options}: {text}");
        assert!(!lab.dir().join("runs").exists(), "{options}");
    }
}
