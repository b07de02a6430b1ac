//! Tests what the reports state about finished runs and about a running lab.

use super::{LabFixture, assert_not_failed, run_case};

#[track_caller]
pub(super) fn assert_has_all(text: &str, wanted: &[&str]) {
    for part in wanted {
        assert!(text.contains(part), "{part:?} is missing from:\n{text}");
    }
}

impl LabFixture {
    pub(super) fn run_line(&self, line: &str) -> (i32, String) {
        self.run(&line.split(' ').collect::<Vec<_>>())
    }

    pub(super) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir().join(name)).unwrap()
    }
}

#[test]
fn every_report_has_every_case_with_its_elections_and_network() {
    let lab = LabFixture::new();
    for (name, steps) in [
        ("kill", "{ do = 'kill leader' }"),
        ("idle", "{ do = 'kill n1' }, { do = 'kill n1' }"),
        ("cut", "{ do = 'ring' }"),
    ] {
        let text = format!("name = {name:?}\nlab = {{ nodes = 3 }}\nstep = [{steps}]\n");
        lab.file(&format!("{name}.toml"), &text);
    }
    let (code, text) = lab.run_line(
        "run kill.toml idle.toml cut.toml --net loopback --junit j.xml --html html --seed 1",
    );
    assert_eq!(code, 4, "{text}");
    let summary = lab.run_line("report runs --md").1;
    let (junit, html) = (lab.read("j.xml"), lab.read("html/kill-000001.html"));
    for report in [&text, &summary, &junit, &html] {
        let converged = "ms after the last heal, same data on 3 servers";
        assert_has_all(
            report,
            &["1 election", "epoch 1 → 2", converged, "loopback"],
        );
    }
    let totals = "1 passed, 0 failed, 1 skipped, 1 inconclusive";
    assert_has_all(&text, &[totals, "SKIP cut/", "INCONCLUSIVE idle/"]);
    assert_has_all(
        &summary,
        &[
            totals,
            "Passed | kill",
            "Skipped | cut",
            "Inconclusive | idle",
        ],
    );
    assert_has_all(
        &junit,
        &["\"kill on zkd\"", "\"unsupported: ", "\"inconclusive: "],
    );
    assert_has_all(
        &lab.read("html/index.html"),
        &["No verdict: 1", "Skipped on this host: 1"],
    );
}

#[test]
fn job_summary_has_chaos_rounds_and_single_cases_once() {
    let lab = LabFixture::new();
    lab.file(
        "one.toml",
        "name = \"one\"\nlab = { nodes = 1 }\nduration = \"100ms\"\n",
    );
    assert_not_failed(&lab.run_line("run one.toml --net loopback --keep never"));
    let chaos = "chaos --faults proc --net loopback --seed 1 --for 1ms --round 2s --nodes";
    assert_not_failed(&lab.run_line(&format!("{chaos} 3")));
    // A single server has no minority to fail. The inconclusive round keeps its directory.
    assert_eq!(lab.run_line(&format!("{chaos} 1")).0, 4);
    let text = lab.run_line("report runs --md").1;
    assert_eq!(text.matches(" | zkd ").count(), 3, "{text}");
}

#[test]
fn chaos_stops_when_its_lab_cannot_start() {
    let lab = LabFixture::new();
    let chaos = "chaos --faults proc --net loopback --for 1h --server /bin/true";
    let (code, text) = lab.run_line(chaos);
    assert!(
        code == 6 && text.matches("FAIL ").count() == 1,
        "{code} {text}"
    );
}

#[test]
fn short_stall_does_not_excuse_a_long_outage() {
    // The first step suspends zklab, which is the parent of its shell.
    let lines = r#"step = [
  { exec = "kill -STOP $PPID; sleep 0.15; kill -CONT $PPID" },
  { at = "500ms", do = "kill majority", restart_after = "3s" },
]
expect = { no_writes_max = "100ms" }"#;
    let (code, text) = run_case(&LabFixture::new(), "", lines);
    assert!(code == 3 && text.contains("no_writes_max"), "{text}");
}

#[test]
fn stall_excuses_the_write_pause_that_it_causes() {
    let lines = r#"step = [{ exec = "kill -STOP $PPID; sleep 1.5; kill -CONT $PPID" }]
expect = { no_writes_max = "1s" }"#;
    let (code, text) = run_case(&LabFixture::new(), "", lines);
    assert!(code == 4 && text.contains("  host stall "), "{text}");
}

#[test]
fn convergence_counts_from_the_end_of_the_last_fault() {
    // The node restarts slowly, but serves long before the run ends.
    let lab = LabFixture::new();
    let zkd = std::path::Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    let script = format!("#!/bin/sh\nsleep 2\nexec '{}' \"$@\"\n", zkd.display());
    lab.file("slow-zkd", &script);
    let slow = lab.dir().join("slow-zkd");
    std::fs::set_permissions(&slow, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    lab.file(
        "slow.toml",
        r#"name = "slow"
lab = { nodes = 3, net = "loopback" }
duration = "4s"
step = [{ do = "kill any-follower", restart_after = "100ms" }]
expect = { converge_within = "500ms" }"#,
    );
    // A busy host must not excuse the delay.
    let (server, limit) = (slow.to_str().unwrap(), "--stall-limit=1m");
    let (code, text) = lab.run(&["run", "slow.toml", "--server", server, limit]);
    assert!(code == 3 && text.contains("converge_within"), "{text}");
}

#[test]
fn kill_leader_names_a_server_that_it_did_not_wait_for() {
    let lab = LabFixture::new();
    lab.expect(0, "up -n 5 --net loopback");
    lab.expect(0, "pause any-follower");
    let text = lab.expect(0, "kill-leader");
    assert_has_all(
        &text,
        &["did not serve before the kill; the others were in sync"],
    );
}

#[test]
fn running_lab_has_a_report() {
    let lab = LabFixture::new();
    let (code, text) = lab.run_line("report");
    assert!(code == 2 && text.contains("zklab report DIR"), "{text}");
    lab.expect(0, "up -n 3 --net loopback");
    let text = lab.expect(0, "kill-leader --times 2");
    assert_has_all(
        &text,
        &["2 leaders killed ", "in sync with the new leader within "],
    );
    assert!(text.ends_with("slow motion: zklab report\n"), "{text}");
    let (code, text) = lab.run_line("kill-leader --html missing/e.html");
    assert!(code == 2 && !text.contains("killed"), "{text}");
    assert_eq!(lab.run_line("kill-leader --restart --html e.html").0, 0);
    assert_has_all(
        &lab.read("e.html"),
        &[" data-jump=", "No messages were recorded"],
    );
    lab.expect(0, "pause any-follower");
    assert_has_all(
        &lab.run_line("report").1,
        &["2 of 3 voters", "→ lab-default.html"],
    );
    let html = lab.read("lab-default.html");
    assert_has_all(&html, &["<h2>Timeline", "network loopback", "#election-3"]);
    let text = lab.run_line("report --md").1;
    assert_has_all(
        &text,
        &[
            "| kill leader, 3 times: median | 1 → 4, n",
            ", not healed |",
        ],
    );
    let text = lab.run_line("report --md -v").1;
    assert_has_all(
        &text,
        &["leads epoch 4", " without a quorum", "caught up in "],
    );
    lab.expect(2, "report --junit j.xml");
}

#[test]
fn waits_for_a_cpu_are_recorded_before_the_first_step() {
    let lab = LabFixture::new();
    // The delay makes the setup of the workload outlast a reading.
    lab.file("far.toml", "within = { delay = '50ms' }");
    let text = "lab = { nodes = 3, net = 'proxy', profile = 'far.toml' }\nduration = '1s'";
    lab.file("case.toml", text);
    assert_not_failed(&lab.run_line("run case.toml --keep all"));

    let facts: serde_json::Value = lab.read("runs/last/facts.json").parse().unwrap();
    let first_us = facts["host"]["cpu_waits_us"][0][0].as_u64().unwrap();
    assert!(first_us < facts["begin_us"].as_u64().unwrap());
}

#[test]
fn running_log_has_the_timeline_and_only_a_single_case_has_its_table() {
    let lab = LabFixture::new();
    let steps = "[{ do = 'pause leader for 2s wait' }, { exec = 'true' }]";
    lab.file(
        "one.toml",
        &format!("lab = {{ nodes = 3 }}\nstep = {steps}\n"),
    );

    let result = lab.run_line("run one.toml --net proxy");
    assert_not_failed(&result);
    let all = &result.1;
    assert_has_all(
        all,
        &[
            "leads epoch 2",
            "healed: pause leader",
            "exec true",
            "CLIENT WAIT",
        ],
    );
    assert!(!all.contains("kill all"), "the teardown is no fault: {all}");

    let result = lab.run_line("run one.toml --net proxy --count 2 --jobs 2");
    assert_not_failed(&result);
    assert!(
        result.1.contains("clients waited") && !result.1.contains("CLIENT WAIT"),
        "{}",
        result.1
    );
}

#[test]
fn every_format_starts_with_the_output_of_a_failed_check() {
    let lab = LabFixture::new();
    lab.file(
        "check.sh",
        "echo \"$((50 + 3)) jobs ran twice\" >&2; exit 1\n",
    );
    let steps = "[{ do = 'kill leader' }, { id = 'check', exec = 'sh check.sh' }]";
    lab.file(
        "jobs.toml",
        &format!("lab = {{ nodes = 3 }}\nstep = {steps}\n"),
    );

    let (code, text) = lab.run_line("run jobs.toml --net loopback --junit j.xml");
    assert!(code == 7 && !text.contains("not checked"), "{text}");
    let html = lab.read("runs/last/report.html");
    let first_card = html.split("</section>").next().unwrap().to_owned();
    let terminal = lab.run_line("report runs/last").1;
    let markdown = lab.run_line("report runs/last --md").1;
    for report in [text, first_card, lab.read("j.xml"), terminal, markdown] {
        let (before, after) = report.split_once("53 jobs ran twice").expect(&report);
        assert!(
            before.contains("sh check.sh") && after.contains("no quorum"),
            "{report}"
        );
    }

    let verbose = lab.run_line("check runs/last --verdict -v").1;
    assert_has_all(&verbose, &["not checked: your commands"]);
}
