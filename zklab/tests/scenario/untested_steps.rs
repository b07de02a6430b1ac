//! Tests that a case whose steps have tested nothing does not pass, and that its correction does.

use serde_json::Value;

use crate::fixture::LabFixture;
use crate::verdict::assert_not_failed;

/// Runs a scenario with these further keys of `lab`, and returns the exit code and the output.
fn run_steps(lab: &LabFixture, lab_keys: &str, steps: &str) -> (i32, String) {
    let table = format!("lab = {{ nodes = 3, net = 'proxy'{lab_keys} }}");
    lab.file(
        "case.toml",
        &format!("{table}\nload.rate = 50\nstep = [{steps}]"),
    );
    lab.run(&["run", "case.toml", "--keep", "all"])
}

#[track_caller]
fn assert_inconclusive(lab_keys: &str, steps: &str, parts: &[&str]) {
    let lab = LabFixture::new();
    let (code, text) = run_steps(&lab, lab_keys, steps);
    assert_eq!(code, 4, "{text}");

    let record = std::fs::read_to_string(lab.dir().join("runs/last/run.json")).unwrap();
    let record: Value = record.parse().unwrap();
    for part in parts {
        assert!(record["message"].as_str().unwrap().contains(part), "{text}");
    }
    lab.expect(4, "check runs/last --verdict");
}

#[test]
fn repetition_of_an_active_fault_is_inconclusive() {
    let first = "{ do = 'cut n1:n2', for = '60s' }";
    let rest = "{ do = 'wait 50ms' }, { do = 'heal' }";
    let steps = format!("{first}, {{ do = 'cut n2:n1' }}, {rest}");
    assert_inconclusive(
        "",
        &steps,
        &["step s2 (cut n2:n1) only repeated", "add `wait` to step s1"],
    );

    let steps = format!("{first}, {{ do = 'cut n2:n1', optional = true }}, {rest}");
    assert_not_failed(&run_steps(&LabFixture::new(), "", &steps));
}

#[test]
fn heal_that_follows_its_fault_at_once_is_inconclusive_unless_the_case_fails() {
    let steps = "{ do = 'pause n1' }, { do = 'resume n1' }, { do = 'cut n1:n2' }, { do = 'heal' }";
    let parts = [
        "s1 (pause n1) was ended at once by step s2",
        "s3 (cut n1:n2) was ended",
        "`for`",
    ];
    assert_inconclusive("", steps, &parts);

    let (code, text) = run_steps(
        &LabFixture::new(),
        "",
        &format!("{steps}, {{ exec = 'false' }}"),
    );
    assert_eq!(code, 7, "{text}");

    let steps = "{ do = 'pause n1' }, { after = 's1+10ms', do = 'resume n1' }, \
                 { do = 'cut n1:n2', style = 'reset' }, { do = 'heal' }";
    assert_not_failed(&run_steps(&LabFixture::new(), "", steps));
}

#[test]
fn faults_before_any_application_has_a_session_are_inconclusive() {
    let fault = "{ do = 'pause n1', for = '10ms' }";
    let parts = [
        "start with the step `wait app idle`",
        "idle never had a session",
    ];
    assert_inconclusive(", apps.idle = 'sleep 600'", fault, &parts);

    let zkd = std::path::Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    let client = format!(
        "(echo ls /; sleep 600) | \"{}\" cli --server $ZK_HOSTS",
        zkd.display()
    );
    let apps = format!(", apps.idle = 'sleep 600', apps.web = '{client}'");
    let result = run_steps(
        &LabFixture::new(),
        &apps,
        &format!("{{ do = 'wait app web' }}, {fault}"),
    );
    assert_not_failed(&result);
    assert!(result.1.contains("idle never"), "{}", result.1);
}

#[test]
fn application_that_waits_for_its_first_session_has_met_the_fault() {
    let lab = LabFixture::new();
    let program = "import os, socket, struct, time\n\
        os.chdir(os.path.dirname(__file__))\n\
        while not os.path.exists('paused'): time.sleep(0.01)\n\
        host, port = os.environ['ZK_HOSTS'].split(',')[0].split(':')\n\
        server = socket.create_connection((host, int(port)))\n\
        server.sendall(struct.pack('>iiqiqi16s', 44, 0, 0, 30000, 0, 16, b''))\n\
        open('sent', 'w').close()\n\
        while server.recv(99): pass\n\
        time.sleep(600)\n";
    lab.file("late.py", program);

    let dir = lab.dir().display();
    let steps = format!(
        "{{ do = 'pause all' }}, \
         {{ exec = 'cd \"{dir}\"; touch paused; until [ -e sent ]; do sleep 0.01; done' }}, \
         {{ do = 'wait 200ms' }}, {{ do = 'heal' }}"
    );
    let apps = format!(", apps.late = 'python3 \"{dir}/late.py\"'");
    let result = run_steps(&lab, &apps, &steps);
    assert_not_failed(&result);
    assert!(!result.1.contains("no application had"), "{}", result.1);
}
