//! Groups the finds of `run` and `chaos` by signature, and decides which of them are accepted.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;

use serde_json::json;
use zklab_base::error::LabError;
use zklab_scenario::{RunDir, RunRecord, Verdict};

use super::accept;
use super::accept::KnownBug;
use crate::output::Printer;
use crate::report::analysis::root_cause::{Finding, RootCause};

/// Name of the group of the finds with a harm that has no cause.
const UNKNOWN: &str = "unknown cause";

/// The accepted signatures, and the finds so far. A find is a case that ended in a violated
/// guarantee or an unexpected exit.
#[derive(Debug, Default)]
pub(crate) struct FindLog {
    bugs: Vec<KnownBug>,
    finds: RefCell<Vec<Find>>,
}

#[derive(Debug)]
struct Find {
    label: String,
    folder: String,
    /// The signature of each cause, with its note if it is accepted for that server.
    causes: Vec<(String, Option<String>)>,
    /// A failure of the case that its signatures do not cover.
    other: Option<String>,
}

impl FindLog {
    /// Reads the file of `--accept`, if there is one.
    pub(crate) fn open(file: Option<&Path>) -> Result<Self, LabError> {
        let Some(file) = file else {
            return Ok(Self::default());
        };
        let text = std::fs::read_to_string(file).map_err(|error| error.to_string());
        let bugs = text.and_then(|text| accept::parse(&text)).map_err(|why| {
LabError::usage(format!("--accept {}: {why}", file.display())).hint("write a [[bug]] table with note and signatures, and optionally server and releases")
})?;
        Ok(Self {
            bugs,
            ..Self::default()
        })
    }

    /// Returns true if a find can be accepted at all.
    pub(super) fn has_signatures(&self) -> bool {
        !self.bugs.is_empty()
    }

    fn note_for(&self, cause: &Finding) -> Option<String> {
        let bug = self
            .bugs
            .iter()
            .find(|bug| bug.explains(&cause.signature, &cause.server))?;
        Some(bug.note.clone())
    }

    /// Records a case if it is a find, also in its `run.json`. Returns its note if it is accepted.
    pub(super) fn add(&self, record: &RunRecord, analysis: &RootCause) -> Option<String> {
        if !matches!(record.verdict, Verdict::Bug | Verdict::Died) {
            return None;
        }

        let signatures = analysis.signatures();
        let causes = Vec::from_iter(
            analysis
                .findings
                .iter()
                .map(|finding| (finding.signature.clone(), self.note_for(finding))),
        );

        let mut missed = record.expects.iter().filter(|expectation| !expectation.ok);
        let missed = missed
            .find(|expectation| !(analysis.has_explained_exit && expectation.is_about_recovery()));
        let failed = record.programs.iter().find(|program| !program.ok);
        let other = (failed.map(|program| format!("failed command `{}`", program.command)))
            .or(missed.map(|expectation| format!("missed {}", expectation.what)))
            .or(analysis.evidence_end.as_ref().map(|_| UNKNOWN.to_owned()));
        let note = join_notes(&causes).filter(|_| other.is_none());

        let saved = RunRecord {
            signatures: signatures.clone(),
            accepted: note.clone(),
            ..record.clone()
        };
        // A failure to write must not lose the verdict.
        let _ = RunDir::open(Path::new(&record.folder))
            .and_then(|dir| dir.write_json("run.json", &saved));

        self.finds.borrow_mut().push(Find {
            label: record.label(),
            folder: record.folder.clone(),
            causes,
            other,
        });
        note
    }

    /// Prints the finds by signature, the new ones first.
    pub(crate) fn print_groups(&self, out: &Printer) {
        let finds = self.finds.borrow();
        let mut groups: BTreeMap<(Option<&String>, &str), Vec<&Find>> = BTreeMap::new();
        for find in finds.iter() {
            let known = find
                .causes
                .iter()
                .map(|(signature, note)| (note.as_ref(), &**signature));
            for key in known.chain(find.other.as_deref().map(|other| (None, other))) {
                groups.entry(key).or_default().push(find);
            }
        }

        if !groups.is_empty() {
            out.line("Finds by signature:");
        }
        for ((note, signature), finds) in groups {
            let labels = Vec::from_iter(finds.iter().map(|find| find.label.as_str()));
            let mut signatures = finds[0].causes.iter().map(|(known, _)| known);
            let known_signature = signatures.find(|known| *known == signature);
            out.json(&json!({
                "v": 1, "kind": "signature", "signature": known_signature,
                "accepted": note, "cases": labels,
                "folders": Vec::from_iter(finds.iter().map(|find| &find.folder)),
            }));

            let state = note.map_or("not accepted".to_owned(), |note| {
                format!("accepted: {note}")
            });
            out.line(&format!("  {} × {signature} ({state})", finds.len()));
            out.line(&format!("       {}", labels.join(" ")));
        }
    }
}

/// Returns the notes if there is a cause, and every cause is accepted.
fn join_notes(causes: &[(String, Option<String>)]) -> Option<String> {
    let mut notes = causes
        .iter()
        .map(|it| it.1.clone())
        .collect::<Option<Vec<_>>>()?;
    notes.dedup();
    (!notes.is_empty()).then(|| notes.join(" + "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn find_is_accepted_only_if_all_of_its_causes_are() {
        let [one, two, new] =
            [Some("one"), Some("two"), None].map(|note| (String::new(), note.map(str::to_owned)));
        assert_eq!(
            join_notes(&[one.clone(), two]).as_deref(),
            Some("one + two")
        );
        assert_eq!([join_notes(&[]), join_notes(&[one, new])], [None, None]);
    }
}
