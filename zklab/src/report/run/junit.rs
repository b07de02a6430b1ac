//! Writes verdicts as JUnit XML: one suite per scenario file, and one test case per seed and
//! server. CI systems track a test by its name, so names contain neither seeds nor versions.
//!
//! JUnit XML has no standard. The output uses the subset that GitLab, GitHub actions and Jenkins
//! all accept (both the junit step and the xUnit plugin, which validates against `junit-10.xsd`):
//! counts as attributes, times in seconds, and at most one of `failure`, `error` and `skipped` per
//! case. These are followed by `system-out`, which holds what would otherwise be properties.

use std::collections::{HashMap, HashSet};

use zklab_scenario::artifacts::load_series::LoadSeries;
use zklab_scenario::artifacts::omission::Omission;
use zklab_scenario::artifacts::record::{RunRecord, Verdict};
use zklab_scenario::spec::matrix;

use super::{describe_attempts, failed_program_lines};
use crate::output::color::Colorizer;
use crate::output::markup::Markup;
use crate::report::account::RowStyle;
use crate::report::analysis::{rule_text, witness};
use crate::report::case_account::CaseAccount;
use crate::report::costs::TableFormat;

/// Width of the table of costs, in columns.
const TABLE_WIDTH: usize = 100;

/// Entry of one run in the JUnit report or the HTML index.
#[derive(Clone, Debug, Default)]
pub(crate) struct CaseEntry {
    /// Contents of `run.json`.
    pub run: RunRecord,
    /// Path of the run's HTML report, if it was kept.
    pub report: Option<String>,
    /// Root cause of the failure in one sentence, if it is known.
    pub cause: Option<String>,
    /// Warnings about the traffic of a program that has failed.
    pub warnings: Vec<String>,
    /// How the run is reported if it is inconclusive.
    pub inconclusive_as: InconclusiveMapping,
}

/// How an inconclusive case is reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum InconclusiveMapping {
    /// Report the case as skipped.
    #[default]
    Skipped,
    /// The case does not affect the exit code. It is still reported as skipped.
    Passed,
    /// Report the case as failed.
    Failed,
}

impl InconclusiveMapping {
    /// Returns the mapping for a value of `--inconclusive-as`.
    pub(crate) fn from_option(value: Option<&str>) -> Self {
        match value {
            Some("pass") => Self::Passed,
            Some("fail") => Self::Failed,
            _ => Self::Skipped,
        }
    }
}

impl CaseEntry {
    /// Returns the name of the case's suite: the scenario's file, or else its name.
    fn suite(&self) -> &str {
        if self.run.file.as_str().is_empty() {
            &self.run.name
        } else {
            self.run.file.as_str()
        }
    }

    /// Returns the scenario's name with its variant and the kind of server.
    fn stable_name(&self) -> String {
        let run = &self.run;
        let name = match matrix::split_selection(run.file.as_str()) {
            Some((_, variant)) if !run.name.contains(variant) => format!("{}@{variant}", run.name),
            _ => run.name.clone(),
        };
        // The path in `apache:DIR` or that of a binary can contain a version or a build number.
        let kind = run.server_word.split(':').next();
        let kind = kind.filter(|kind| !kind.is_empty() && !kind.contains('/'));
        match kind.or_else(|| run.server.split_whitespace().next()) {
            Some(kind) => format!("{name} on {kind}"),
            None => name,
        }
    }

    /// Returns the verdict, or why the case has none.
    fn result_name(&self) -> &'static str {
        match self.run.verdict {
            _ if self.run.is_unsupported() => "unsupported",
            _ if self.run.not_started > 0 => "not started",
            Verdict::Interrupted => "unfinished",
            verdict => verdict.into(),
        }
    }

    /// Returns the XML element, type and message for a case that did not pass.
    fn failure(&self) -> Option<(&'static str, &str, String)> {
        let run = &self.run;
        let or = |text: &str, other: &str| {
            if text.is_empty() {
                other.to_owned()
            } else {
                text.to_owned()
            }
        };

        if let Some(note) = &run.accepted {
            return Some(("skipped", "", format!("accepted: {note}")));
        }
        match run.verdict {
            Verdict::Pass => None,
            Verdict::Bug => {
                let rule = run.rule.as_deref().unwrap_or("bug");
                Some((
                    "failure",
                    rule,
                    or(&run.message, "a consistency guarantee was violated"),
                ))
            }
            Verdict::Missed | Verdict::Failed => Some((
                "failure",
                "expectation",
                or(
                    &rule_text::message_with_commands(run),
                    "an expectation was not met",
                ),
            )),
            Verdict::Died => Some((
                "failure",
                "node-died",
                or(&run.message, "a server exited unexpectedly"),
            )),
            Verdict::Environment => Some((
                "error",
                "env",
                or(&run.message, "the ensemble could not be started"),
            )),
            // A job that reads only this file must not take a cancelled run for a green one.
            Verdict::Interrupted if run.not_started == 0 => {
                let why = or(&run.message, "the run was stopped");
                Some(("error", "interrupted", format!("unfinished: {why}")))
            }
            Verdict::Inconclusive | Verdict::Interrupted => {
                let why = or(&run.message, &host_stall_text(run));
                let kind = self.result_name();
                let has_finished = run.verdict == Verdict::Inconclusive && !run.is_unfinished();
                if has_finished && self.inconclusive_as == InconclusiveMapping::Failed {
                    return Some(("failure", kind, why));
                }
                Some(("skipped", "", format!("{kind}: {why}")))
            }
        }
    }

    fn has_element(&self, element: &str) -> bool {
        self.failure().is_some_and(|(found, ..)| found == element)
    }

    fn properties(&self) -> Vec<(&'static str, String)> {
        let run = &self.run;
        let mut properties = vec![
            ("seed", run.seed_text()),
            ("server", run.server.clone()),
            ("net", run.network().to_owned()),
            ("verdict", self.result_name().to_owned()),
            ("signature", run.signatures.join(" ")),
            ("repro", run.repro.clone()),
            ("report", self.report.clone().unwrap_or_default()),
            ("host_stall_max_ms", format!("{:.1}", run.host_stall_max_ms)),
        ];
        if let Some(pause_ms) = run.load.write_pause_ms() {
            properties.push(("no_writes_max_ms", format!("{pause_ms:.1}")));
        }
        if let Some(recovery) = &run.recovery {
            properties.push(("elections", recovery.describe_elections()));
            properties.push(("clients", recovery.clients.clone().unwrap_or_default()));
            properties.push(("convergence", recovery.describe_convergence()));
        }
        properties.retain(|(_, value)| !value.is_empty());
        properties
    }

    /// Returns the details as lines: the output of failed programs, cause, evidence, missed
    /// expectations, the costs of the faults, and commands to reproduce.
    fn details(&self) -> Vec<String> {
        let run = &self.run;
        let mut lines = failed_program_lines(run, &self.warnings);
        lines.extend(self.cause.iter().map(|cause| format!("cause: {cause}")));
        for check in run.checks.iter().filter(|check| check.has_failed()) {
            lines.push(format!("{}: {}", check.rule, check.message));
            let load = LoadSeries::default();
            let proofs = check.witness.iter();
            let proofs =
                proofs.map(|value| witness::WitnessEntry::of(value, run.lab_start_us, &load));
            lines.extend(proofs.map(|proof| format!("  {}", proof.line())));
        }

        for missed in run.missed_limits() {
            lines.push(format!(
                "{}: expected {}, got {}",
                missed.what, missed.wanted, missed.got
            ));
        }

        if let Some(case) = CaseAccount::of(run).filter(|_| run.verdict.is_failure()) {
            lines.extend(case.summary());
            lines.extend(case.table_lines(TableFormat {
                width: TABLE_WIDTH,
                style: RowStyle::default(),
                paint: Colorizer { on: false },
            }));
            lines.extend(case.account.describe_settings());
        }

        lines.extend(Omission::describe_beyond(&run.omissions, "", false));
        lines.extend(describe_attempts(&run.earlier_attempts));

        if run.verdict != Verdict::Pass {
            for (word, text) in [("reproduce", &run.repro), ("minimize", &run.shrink)] {
                if !text.is_empty() {
                    lines.push(format!("{word}: {text}"));
                }
            }
        }
        lines
    }
}

fn host_stall_text(run: &RunRecord) -> String {
    format!(
        "host stall {:.0} ms > margin {:.0} ms",
        run.host_stall_max_ms, run.host_stall_limit_ms
    )
}

/// Renders the runs as JUnit XML. Cases are sorted by suite and seed, and those with the same name
/// are numbered, so names do not depend on the order in which parallel cases finish.
/// Each case carries the command's `notes`, because CI systems show only the output of cases.
#[must_use]
pub(crate) fn junit(cases: &[CaseEntry], notes: &[String]) -> String {
    let mut all: Vec<&CaseEntry> = cases.iter().collect();
    all.sort_by_key(|&case| (case.suite(), case.run.seed.0, &case.run.server_word));

    let mut counts: HashMap<String, usize> = HashMap::new();
    let mut xml = Markup::default();
    xml.raw("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
    begin(&mut xml, "testsuites", "zklab", &all, None);
    for cases in all.chunk_by(|a, b| a.suite() == b.suite()) {
        let name = cases[0].suite();
        let started = cases[0].run.started.trim_end_matches('Z');
        begin(&mut xml, "testsuite", name, cases, Some(started));

        let mut servers: HashMap<String, HashSet<&str>> = HashMap::new();
        for case in cases {
            let words = servers.entry(case.stable_name()).or_default();
            words.insert(&case.run.server_word);
        }

        for case in cases {
            let mut name = case.stable_name();
            if servers[&name].len() > 1 {
                name += &format!(" ({})", case.run.server_word);
            }
            let count = counts.entry(name.clone()).or_default();
            *count += 1;
            if *count > 1 {
                name += &format!(" #{count}");
            }
            write_case(&mut xml, case, &name, notes);
        }
        xml.close("testsuite");
    }
    xml.close("testsuites");
    xml.finish()
}

/// Opens a `testsuites` or `testsuite` element with the counts of its cases.
fn begin(xml: &mut Markup, tag: &str, name: &str, cases: &[&CaseEntry], started: Option<&str>) {
    let count = |element: &str| {
        cases
            .iter()
            .filter(|case| case.has_element(element))
            .count()
    };
    let time: f64 = cases.iter().map(|case| case.run.ms / 1000.0).sum();
    let time = format!("{time:.3}");
    let tests = cases.len();
    let failures = count("failure");
    let errors = count("error");
    let skipped = count("skipped");

    let mut attributes: Vec<(&str, &dyn std::fmt::Display)> = vec![
        ("name", &name),
        ("tests", &tests),
        ("failures", &failures),
        ("errors", &errors),
        ("time", &time),
    ];
    // Only `testsuite` has these attributes.
    if let Some(started) = &started {
        attributes.push(("skipped", &skipped));
        if !started.is_empty() {
            attributes.push(("timestamp", started));
        }
    }
    xml.open(tag, &attributes).raw("\n");
}

fn write_case(xml: &mut Markup, case: &CaseEntry, name: &str, notes: &[String]) {
    let run = &case.run;
    let time = format!("{:.3}", run.ms / 1000.0);
    xml.open(
        "testcase",
        &[("name", &name), ("classname", &run.name), ("time", &time)],
    );
    xml.raw("\n");

    let mut lines = case.details();
    let properties = case.properties().into_iter();
    lines.extend(properties.map(|(name, value)| format!("{name}: {value}")));
    lines.extend(notes.iter().map(|note| format!("note: {note}")));

    match case.failure() {
        None => {}
        Some(("skipped", _, message)) => {
            xml.self_closing("skipped", &[("message", &message)]);
        }
        Some((element, kind, message)) => {
            // GitLab drops the attributes.
            let body = [vec![message.clone()], case.details()].concat().join("\n");
            xml.element(element, &[("type", &kind), ("message", &message)], &body);
        }
    }
    xml.element("system-out", &[], lines.join("\n"));
    xml.close("testcase");
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::report::run::tests::partial_record;

    fn case(value: &serde_json::Value) -> CaseEntry {
        CaseEntry {
            run: partial_record(value.clone()),
            report: Some("runs/x/report.html".to_owned()),
            cause: None,
            warnings: Vec::new(),
            inconclusive_as: InconclusiveMapping::Skipped,
        }
    }

    fn cases() -> Vec<CaseEntry> {
        vec![
            case(
                &json!({"name": "leader kill loop", "file": "a/leader-kill-loop.toml", "seed": "8f21c0",
                "server": "zkd 0.1.0", "net": "tun", "ms": 1900.4, "started": "2026-11-22T12:00:04Z",
                "verdict": "pass", "load": {"longest_gap_ms": 31.2}, "repro": "zklab run a --seed 8f21c0"}),
            ),
            case(
                &json!({"name": "swarm", "file": "a/swarm.toml", "seed": "8f21d1", "server": "zkd 0.1.0",
                "ms": 2140, "verdict": "bug", "rule": "zxid-order",
                "message": "n3 served 0x200000733 after <the client> had seen 0x200000735",
                "checks": [{"rule": "zxid-order", "verdict": "fail", "count": 7, "ms": 2,
                    "message": "an answer went back", "witness": [{"k": "op", "id": 8801, "c": 3, "op": "get",
                    "path": "/r/\"1\"", "t0": 10, "t1": 20, "out": "ok", "z": "0x200000735"}]}],
                "repro": "zklab run a/swarm.toml --seed 8f21d1", "shrink": "zklab shrink runs/x"}),
            ),
            case(
                &json!({"name": "swarm", "file": "a/swarm.toml", "seed": "8f21d7", "server": "zkd 0.1.0",
                "ms": 2000, "verdict": "inconclusive", "host_stall_max_ms": 349.2,
                "host_stall_limit_ms": 100}),
            ),
            case(
                &json!({"name": "swarm", "file": "a/swarm.toml", "seed": "8f21d8", "server": "zkd 0.1.0",
                "ms": 10, "verdict": "environment", "message": "no binary zkd"}),
            ),
            case(
                &json!({"name": "swarm", "file": "a/swarm.toml", "seed": "8f21d9", "server": "zkd 0.1.0",
                "ms": 3000, "verdict": "missed", "message": "no_writes_max: wanted 300 ms, got 512 ms",
                "expects": [{"what": "no_writes_max", "wanted": "300 ms", "got": "512 ms", "ok": false}]}),
            ),
        ]
    }

    #[test]
    fn xml_has_what_ci_systems_require() {
        let xml = junit(&cases(), &[]);
        let name = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/report/junit.xml");
        zkd_proto::golden::assert_golden(name, &xml);
        // Requirements of GitLab, Jenkins and GitHub actions beyond well-formed XML.
        assert!(xml.starts_with("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites "));
        let count = |text: &str| xml.matches(text).count();
        assert_eq!((count("<testsuite "), count("<testcase ")), (2, 5));
        assert_eq!((count("<failure "), count("</failure>")), (2, 2));
        assert_eq!((count("<error "), count("<skipped ")), (1, 1));
        assert!(xml.contains(
            "<testsuites name=\"zklab\" tests=\"5\" failures=\"2\" errors=\"1\" time=\"9.050\">"
        ));
        assert_eq!((count(" skipped=\"1\""), count("<propert")), (1, 0));
        assert!(
            xml.contains(
                "<skipped message=\"inconclusive: host stall 349 ms &gt; margin 100 ms\"/>"
            )
        );
        assert!(xml.contains("<failure type=\"zxid-order\" "));
        assert!(xml.contains("<error type=\"env\" message=\"no binary zkd\">"));
    }

    #[test]
    fn inconclusive_case_is_shown_with_every_exit_code() {
        let counts = |mapping| {
            let mut cases = cases();
            cases
                .iter_mut()
                .for_each(|case| case.inconclusive_as = mapping);
            let xml = junit(&cases, &[]);
            (
                xml.matches("<failure ").count(),
                xml.matches("<skipped ").count(),
            )
        };
        assert_eq!(counts(InconclusiveMapping::Skipped), (2, 1));
        assert_eq!(counts(InconclusiveMapping::Passed), (2, 1));
        assert_eq!(counts(InconclusiveMapping::Failed), (3, 0));
    }

    #[test]
    fn empty_report_is_valid() {
        let xml = junit(&[], &[]);
        assert!(xml.contains("<testsuites name=\"zklab\" tests=\"0\""));
        assert!(xml.ends_with("</testsuites>\n"));
    }

    #[test]
    fn cause_precedes_evidence() {
        let mut failed = case(&json!({"verdict": "bug", "rule": "reads", "checks":
            [{"rule": "reads", "verdict": "fail", "message": "/a is old", "witness": []}]}));
        failed.cause = Some("n1 forgot it".to_owned());
        assert_eq!(
            failed.details()[..2],
            ["cause: n1 forgot it", "reads: /a is old"]
        );
    }

    #[test]
    fn names_are_unique_and_independent_of_seeds_versions_and_order() {
        let names = |cases: &[CaseEntry]| -> Vec<String> {
            let xml = junit(cases, &[]);
            let tags = xml.split("<testcase name=\"").skip(1);
            tags.map(|tag| tag.split('"').next().unwrap().to_owned())
                .collect()
        };
        let mut later = cases();
        later.reverse();
        for case in &mut later {
            case.run.seed.0 -= 0x7e_0000;
            case.run.server = "zkd 9.9.9".to_owned();
            case.run.server_word = "/builds/17/zkd".to_owned();
        }
        assert_eq!(names(&later), names(&cases()));
        assert_eq!(names(&later)[1..3], ["swarm on zkd", "swarm on zkd #2"]);
    }

    #[test]
    fn compared_releases_are_named() {
        let mut compared = cases();
        compared[1].run.server_word = "apache:3.8.4".to_owned();
        compared[2].run.server_word = "apache:3.9.4".to_owned();
        let xml = junit(&compared, &[]);
        for version in ["3.8.4", "3.9.4"] {
            let name = format!("name=\"swarm on apache (apache:{version})\"");
            assert!(xml.contains(&name), "{xml}");
        }
    }

    #[test]
    fn body_has_the_reason_and_output_has_the_notes() {
        let run = RunRecord {
            verdict: Verdict::Environment,
            message: "n1 exited".to_owned(),
            ..RunRecord::default()
        };
        let case = CaseEntry {
            run,
            ..CaseEntry::default()
        };

        let xml = junit(&[case], &["2 files were left out".to_owned()]);
        assert!(xml.contains(">n1 exited</error>"), "{xml}");
        assert!(xml.contains("note: 2 files were left out"), "{xml}");
    }
}
