//! Lists the further violated guarantees, each with its message, its evidence, and whether it is a
//! consequence of the first.

use zklab_scenario::CheckResult;
use zklab_scenario::artifacts::read::RunData;
use zklab_scenario::artifacts::record::Verdict;

use super::verdict;
use crate::output::markup::Markup;
use crate::output::text::capitalize;
use crate::report::analysis::root_cause::RootCause;
use crate::report::analysis::witness::WitnessEntry;
use crate::report::analysis::{root_cause, rule_text};

/// Writes all failed checks except the first.
pub(super) fn further_violations(page: &mut Markup, run_dir: &RunData, analysis: &RootCause) {
    let run = &run_dir.run;
    let broken = run.failed_checks();
    let Some((first, others)) = broken.split_first() else {
        return;
    };
    if run.verdict != Verdict::Bug || others.is_empty() {
        return;
    }

    let title = match others.len() {
        1 => "One more guarantee was violated".to_owned(),
        count => format!("{count} more guarantees were violated"),
    };
    page.element("h3", &[], title);
    for check in others {
        page.open("details", &[]);
        page.open("summary", &[]);
        let broken =
            rule_text::describe_rule(&check.rule).map(|meaning| meaning.violation_headline);
        let broken = broken.unwrap_or(&check.rule);
        page.element("b", &[], format!("{}:", capitalize(broken)));
        page.text(format!(" {}", check.message));
        if let Some(why) = relation_to_first(first, check, analysis) {
            page.open("span", &[("class", &"promise")]);
            page.text(format!(" – {why}")).close("span");
        }
        page.close("summary");

        let proofs: Vec<WitnessEntry> = check
            .witness
            .iter()
            .map(|line| WitnessEntry::of(line, run.lab_start_us, &run_dir.load))
            .collect();
        if !proofs.is_empty() {
            verdict::witness_table(page, &proofs, true);
        }
        page.close("details");
    }
}

/// Explains how a failed check relates to the first one, if it has the same cause.
fn relation_to_first(
    first: &CheckResult,
    check: &CheckResult,
    analysis: &RootCause,
) -> Option<String> {
    let zxid = root_cause::suspect_zxid(check);
    let known = analysis.write.as_ref().map(|subject| subject.zxid);
    if zxid.is_some() && zxid == known {
        return Some("same write as above".to_owned());
    }

    if let (Some(zxid), Some((after, before))) = (zxid, analysis.lost)
        && after < zxid
        && zxid < before
    {
        return Some(format!(
            "in the same gap of the history: {zxid} was also lost"
        ));
    }

    match check.rule.as_str() {
        "digest" if first.rule == "logs" => {
            Some("the transaction logs have diverged too".to_owned())
        }
        "watches" => {
            let session = check.witness.iter().any(|line| {
                line["s"].is_string() && first.witness.iter().any(|other| other["s"] == line["s"])
            });
            session.then(|| "same session as above".to_owned())
        }
        _ => None,
    }
}
