//! Plain-language descriptions of rules and expectations.

use zklab_base::time_text::format_duration;
use zklab_ensemble::fault::amount::Unit;
use zklab_scenario::ExpectationResult;
use zklab_scenario::artifacts::record::{ProgramResult, RunRecord, Verdict};
use zklab_scenario::observe::host_monitor::StallMessage;
pub(crate) use zklab_scenario::spec::checks::describe_rule;
use zklab_scenario::spec::expect::limit_title;

use super::time_text::{format_got, format_wanted};

/// Returns the heading for a rule.
#[must_use]
pub(crate) fn rule_title(name: &str) -> String {
    describe_rule(name).map_or_else(
        || name.replace(['-', '_'], " "),
        |known| known.title.to_owned(),
    )
}

/// Summarizes a run's verdict in a few words. Empty for a run that passed.
#[must_use]
pub(crate) fn headline(run: &RunRecord) -> String {
    match (run.verdict, describe_rule(run.root_rule())) {
        (Verdict::Pass, _) => String::new(),
        (Verdict::Bug, Some(meaning)) => meaning.violation_headline.to_owned(),
        _ => readable_verdict_message(run),
    }
}

/// Returns the verdict's message without the leading rule name, and with expectation keys replaced
/// by descriptions.
#[must_use]
pub(crate) fn readable_verdict_message(run: &RunRecord) -> String {
    let head = format!("{}: ", run.rule_name());
    let message = message_with_commands(run);
    let mut text = message.strip_prefix(&head).unwrap_or(&message).to_owned();
    for expect in &run.expects {
        let raw = format!("{} {}, expected {}", expect.what, expect.got, expect.wanted);
        text = text.replace(&raw, &describe_missed(expect));
    }
    explain_host_stall(&text).unwrap_or(text)
}

/// Returns the verdict's message, in which each failed program has its command.
pub(crate) fn message_with_commands(run: &RunRecord) -> String {
    let mut text = run.message.clone();
    for program in run.failed_programs() {
        text = text.replace(
            &program.expectation().describe(),
            &describe_program(program),
        );
    }
    text
}

/// Returns true if the verdict's message names this program, and no other one has failed.
pub(crate) fn is_named_alone(run: &RunRecord, program: &ProgramResult) -> bool {
    run.failed_programs().count() == 1 && run.message.contains(&program.expectation().describe())
}

/// Describes the end of a program, such as ``step check: exit code 1 from `sh check.sh` ``.
pub(crate) fn describe_program(program: &ProgramResult) -> String {
    let name = program.expectation().what;
    format!("{name}: {} from `{}`", program.end, program.command)
}

/// Rewrites a message of the form `host stall 300 ms > 100ms (…)` as a sentence.
fn explain_host_stall(text: &str) -> Option<String> {
    let StallMessage { stall, limit, rest } = StallMessage::parse(text)?;
    let limit = format_duration(Unit::Time.parse(limit).ok()?);
    Some(format!(
        "the host stalled for {stall}, and timings are unreliable after a stall of more than \
         {limit}{rest}"
    ))
}

/// Describes a missed expectation, with the actual and expected values.
#[must_use]
pub(crate) fn describe_missed(expect: &ExpectationResult) -> String {
    format!(
        "{}: {}, expected {}",
        describe_expectation_key(&expect.what),
        format_got(expect),
        format_wanted(expect)
    )
}

/// Returns the description of an expectation's key.
#[must_use]
pub(crate) fn describe_expectation_key(name: &str) -> String {
    let known = match name {
        "core serves" => "time until the healed servers were serving",
        "all serve" => "time until all servers were serving",
        "digest equal" => "time until all data trees were equal",
        other => return limit_title(other).unwrap_or_else(|| other.replace('_', " ")),
    };
    known.to_owned()
}

#[cfg(test)]
mod tests {
    use zklab_scenario::spec::expect::{LimitNumbers, LimitUnit};

    use super::*;

    #[test]
    fn verdict_message_has_no_keys() {
        let expect = |what: &str| ExpectationResult {
            what: what.to_owned(),
            wanted: "at most 1s".to_owned(),
            got: "1219ms".to_owned(),
            ok: false,
            numbers: Some(LimitNumbers {
                unit: LimitUnit::Us,
                minimum: None,
                maximum: Some(1_000_000),
                measured: Some(1_219_300),
            }),
            timing: zklab_scenario::spec::expect::Timing::Unmeasured,
        };
        let mut run = RunRecord {
            verdict: Verdict::Inconclusive,
            message: "host stall 300 ms > 100ms (no_writes_max 1219ms, expected at most 1s)"
                .to_owned(),
            expects: vec![expect("no_writes_max")],
            ..RunRecord::default()
        };
        assert_eq!(
            headline(&run),
            "the host stalled for 300 ms, and timings are unreliable after a stall of more than 100 ms \
             (longest write pause: 1.22 s, expected at most 1 s)"
        );
        (run.verdict, run.rule) = (Verdict::Bug, Some("logs".to_owned()));
        run.message = "logs: at 0x5: they differ".to_owned();
        assert_eq!(headline(&run), "the servers' transaction logs differ");
        assert_eq!(readable_verdict_message(&run), "at 0x5: they differ");
    }
}
