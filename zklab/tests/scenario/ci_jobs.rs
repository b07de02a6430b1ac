//! Tests what a CI job relies on: reports that account for every case, and retries.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use zkd_proto::prng::Prng;

use super::LabFixture;
use super::fixture::wait_until;
use super::reports::assert_has_all;

/// The smallest lab and workload.
const SMALL: &str = "lab = { nodes = 1, net = 'loopback' }\nload = { clients = 1, via = 'own' }\n";
/// Suspends zklab, which is the parent of the step's shell.
const STALL: &str = "kill -STOP $PPID; sleep 1.5; kill -CONT $PPID";

/// Numbers of cases: passed, failed, and without a result.
type Counts = [u64; 3];

fn small_case(lab: &LabFixture, name: &str, lines: &str) {
    std::fs::create_dir_all(lab.dir().join(name).parent().unwrap()).unwrap();
    lab.file(name, &format!("{SMALL}{lines}\n"));
}

fn count_in_summary(summary: &Value) -> Counts {
    let count = |key: &str| summary[key].as_u64().unwrap();
    let open = count("skipped") + count("unfinished") + count("not_started");
    [count("passed"), count("failed"), open]
}

/// Returns the counts of a JUnit report, and the name and the result of each case.
fn read_junit(file: &Path) -> (Counts, Vec<String>) {
    let text = std::fs::read_to_string(file).unwrap();
    let document = roxmltree::Document::parse(&text).unwrap();

    let mut counts = [0; 3];
    let mut cases = Vec::new();
    for case in document.descendants() {
        if !case.has_tag_name("testcase") {
            continue;
        }
        let result = case.first_element_child().unwrap();
        let kind = result.tag_name().name();
        let message = result.attribute("message").unwrap_or_default();
        assert!(
            kind == "error" || !message.starts_with("unfinished"),
            "{text}"
        );

        counts[match kind {
            "system-out" => 0,
            "skipped" => 2,
            "error" if result.attribute("type") == Some("interrupted") => 2,
            _ => 1,
        }] += 1;
        cases.push(format!(
            "{:?} {kind} {:?}",
            case.attribute("name"),
            result.attribute("message")
        ));
    }
    (counts, cases)
}

fn count_in_markdown(text: &str) -> Counts {
    let totals = text.split("**").nth(1).unwrap();
    let mut counts = [0; 3];
    for part in totals.split(", ") {
        let mut words = part.split(' ');
        let count: u64 = words.next().unwrap().parse().unwrap();
        counts[match words.next().unwrap() {
            "passed" => 0,
            "failed" => 1,
            _ => 2,
        }] += count;
    }
    counts
}

/// Asserts that the summary in `runs`, the JUnit file and all new reports have the same cases.
fn assert_reports_agree(lab: &LabFixture, runs: &str, junit: &Path, planned: u64) {
    let summary: Value = lab
        .read(&format!("{runs}/last/summary.json"))
        .parse()
        .unwrap();
    let counts = count_in_summary(&summary);
    assert_eq!(counts.iter().sum::<u64>(), planned, "{summary:#}");
    let (junit_counts, cases) = read_junit(junit);
    assert_eq!(junit_counts, counts, "{cases:#?}");

    let copy = format!("{runs}-copy");
    let mut cp = Command::new("cp");
    let copied = cp.args(["-rL", runs, &copy]).current_dir(lab.dir());
    assert!(copied.status().unwrap().success());

    for dir in [runs, &copy, &format!("{copy}/last")] {
        let markdown = lab.expect(0, &format!("report {dir} --md --junit again.xml"));
        assert_eq!(count_in_markdown(&markdown), counts, "{dir}: {markdown}");
        assert_eq!(read_junit(&lab.dir().join("again.xml")).1, cases, "{dir}");
    }
    lab.expect(0, &format!("report {copy}"));
}

/// `ZKLAB_KILL_SEEDS` sets the number of seeds.
#[test]
fn reports_agree_whenever_the_run_is_killed() {
    let lab = LabFixture::new();
    small_case(
        &lab,
        "all/a.toml",
        "matrix.end = { good = 'true', bad = 'false' }\nstep = [{ exec = '{end}' }]",
    );
    small_case(&lab, "all/b.toml", "step = [{ do = 'isolate n1' }]");
    small_case(
        &lab,
        "all/more/c.toml",
        "step = [{ do = 'resume n1' }, { do = 'kill n1' }, { do = 'kill n1' }]",
    );

    let seeds = std::env::var("ZKLAB_KILL_SEEDS").map_or(6, |count| count.parse().unwrap());
    for seed in 0..seeds {
        let mut random = Prng::new(seed);
        let signal = [Signal::SIGKILL, Signal::SIGKILL, Signal::SIGTERM][seed as usize % 3];
        let (scenarios, planned) =
            [("all@all", 4), ("all/a.toml@bad", 1)][usize::from(seed % 5 == 4)];
        let keep = ["on-fail", "never", "all"][random.below(3) as usize];
        let mapping = ["", "--inconclusive-as fail"][random.below(2) as usize];
        let runs = format!("runs{seed}");
        let args = format!(
            "run {scenarios} --net loopback --jobs {} --keep {keep} {mapping} --runs {runs} --junit {runs}.xml",
            1 + random.below(2)
        );
        let mut job = lab.command(&args).stdout(Stdio::null()).spawn().unwrap();

        // Every version of the summary must be valid.
        let not_started = random.below(planned + 1);
        let summary_file = lab.dir().join(&runs).join("last/summary.json");
        wait_until("enough cases have started", || {
            let Ok(text) = std::fs::read_to_string(&summary_file) else {
                return false;
            };
            text.parse::<Value>().unwrap()["not_started"].as_u64() <= Some(not_started)
        });
        std::thread::sleep(Duration::from_millis(random.below(30).pow(2)));
        kill(Pid::from_raw(job.id().cast_signed()), signal).unwrap();
        job.wait().unwrap();

        // No system call replaces two files, so a kill can fall between the two renames.
        let staged = |name: &str| format!(".{name}.{}.tmp", job.id());
        let staged_junit = lab.dir().join(staged(&format!("{runs}.xml")));
        let is_between =
            staged_junit.exists() && !summary_file.with_file_name(staged("summary.json")).exists();
        let junit = if is_between {
            staged_junit
        } else {
            lab.dir().join(format!("{runs}.xml"))
        };

        println!("seed {seed}: {signal} for zklab {args}");
        assert_reports_agree(&lab, &runs, &junit, planned);
    }
}

#[test]
fn strict_job_fails_if_a_scenario_never_started() {
    let lab = LabFixture::new();
    small_case(&lab, "all/a.toml", "");

    let output = lab.expect(
        3,
        "run all --for-at-most 1ms --inconclusive-as fail --junit j.xml",
    );
    assert!(output.contains("NOT STARTED  all/a.toml"), "{output}");
    assert_reports_agree(&lab, "runs", &lab.dir().join("j.xml"), 1);
    assert_eq!(read_junit(&lab.dir().join("j.xml")).0, [0, 1, 0]);
}

#[test]
fn reports_have_the_notes_and_the_last_output_of_a_failed_program() {
    let lab = LabFixture::new();
    lab.file(
        "check.sh",
        "echo '```'; echo 'two <workers> hold the lock'; exit 1",
    );
    small_case(&lab, "all/a.toml", "step = [{ exec = 'sh check.sh' }]");
    small_case(&lab, "all/more/b.toml", "");

    let text = lab.expect(5, "run all --junit check.sh/j.xml");
    assert!(text.contains("cannot write check.sh/j.xml"), "{text}");
    assert!(!lab.dir().join("runs").exists());

    let text = lab.expect(7, "run all --nodes 2 --keep never --junit new/j.xml");
    let markdown = lab.expect(0, "report runs --md");
    let notes = [
        "left out the scenarios in all/more",
        "override lab.nodes = 1 in all/a.toml",
    ];
    assert_has_all(&text, &notes);
    assert_has_all(&markdown, &notes);
    assert_has_all(
        &markdown,
        &["````text\n```\ntwo <workers> hold the lock\n````"],
    );
    assert_has_all(
        &lab.read("new/j.xml"),
        &["two &lt;workers&gt; hold the lock"],
    );
}

#[test]
fn terminal_and_markdown_have_the_same_totals_with_every_mapping() {
    let lab = LabFixture::new();
    small_case(
        &lab,
        "a.toml",
        "step = [{ do = 'kill n1' }, { do = 'kill n1' }]",
    );
    for (mapping, code) in [("pass", 0), ("fail", 3)] {
        let text = lab.expect(
            code,
            &format!("run a.toml --no-progress --inconclusive-as {mapping}"),
        );
        let totals = format!("**{}**", text.lines().last().unwrap());
        assert_has_all(
            &lab.expect(0, "report runs/last --md"),
            &[&totals, "1 of these"],
        );
    }
}

#[test]
fn case_that_the_host_has_spoiled_is_repeated_and_every_report_counts_the_attempts() {
    let lab = LabFixture::new();
    let lines = format!(
        "step = [{{ exec = 'test -e stalled || {{ touch stalled; {STALL}; }}' }}]\n\
         expect = {{ no_writes_max = '1s' }}"
    );
    small_case(&lab, "a.toml", &lines);

    let text = lab.expect(
        0,
        "run a.toml --retries 5 --inconclusive-as fail --junit j.xml --html h",
    );
    let attempts = text.matches("RETRY a/").count() + 1;
    assert!(
        attempts > 1 && text.contains(&format!("0 skipped, {} retr", attempts - 1)),
        "{text}"
    );

    let counted = format!("{attempts} attempts; repeated after: host stall");
    for report in [
        lab.read("j.xml"),
        lab.read("h/index.html"),
        lab.expect(0, "report runs --md"),
    ] {
        assert_has_all(&report, &[&counted]);
    }
    assert_has_all(
        &lab.read("runs/last/attempt-1/run.json"),
        &["\"inconclusive\""],
    );
    lab.expect(0, "check runs/last --verdict");
}

#[test]
fn retries_end_and_never_repeat_a_failure_or_a_step_without_an_effect() {
    for (step, code, retries) in [
        ("{ do = 'wait' }", 3, 1),
        (
            "{ do = 'kill n1' }, { do = 'kill n1' }, { do = 'start n1' }",
            3,
            0,
        ),
        ("{ exec = 'false' }", 7, 0),
    ] {
        let lab = LabFixture::new();
        let lines =
            format!("step = [{{ exec = '{STALL}' }}, {step}]\nexpect.no_writes_max = '1400ms'");
        small_case(&lab, "a.toml", &lines);

        let text = lab.expect(code, "run a.toml --retries 1 --inconclusive-as fail");
        assert_eq!(text.matches("RETRY").count(), retries, "{text}");
        // A stall does not explain why a program failed.
        assert_eq!(text.contains("host stall"), code != 7, "{text}");
        assert_eq!(
            text.contains("had no effect"),
            step.contains("kill"),
            "{text}"
        );
    }
}
