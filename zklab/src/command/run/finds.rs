//! Groups the finds of `run` and `chaos` by signature, and decides which of them are accepted.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;

use serde_json::json;

use crate::analysis::root_cause::RootCause;
use crate::error::LabError;
use crate::report::Printer;
use crate::scenario::{RunDir, RunRecord, Verdict};

/// Name of the group of the finds with a harm that has no cause.
const UNKNOWN: &str = "unknown cause";

/// The accepted signatures, and the finds so far. A find is a case that ended in a violated
/// guarantee or an unexpected exit.
#[derive(Debug, Default)]
pub(in crate::command) struct FindLog {
    /// The note of each accepted signature.
    notes: BTreeMap<String, String>,
    finds: RefCell<Vec<Find>>,
}

#[derive(Debug)]
struct Find {
    label: String,
    folder: String,
    signatures: Vec<String>,
    /// A failure of the case that its signatures do not cover.
    other: Option<String>,
    is_accepted: bool,
}

impl FindLog {
    /// Reads the file of `--accept`, if there is one.
    pub(in crate::command) fn open(file: Option<&Path>) -> Result<Self, LabError> {
        let Some(file) = file else {
            return Ok(Self::default());
        };
        let text = std::fs::read_to_string(file).map_err(|error| error.to_string());
        text.and_then(|text| Self::parse(&text)).map_err(|why| {
            LabError::usage(format!("--accept {}: {why}", file.display())).hint(
                r#"write one line for each signature, as in "ack-not-on-disk/DIFF" = "a note""#,
            )
        })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let notes: BTreeMap<String, String> =
            toml::from_str(text).map_err(|error| error.to_string().trim_end().to_owned())?;
        for (signature, note) in &notes {
            if !signature.contains('/') || signature.contains([' ', '*']) {
                return Err(format!(
                    "{signature:?} is not a signature of the form RULE/STEP"
                ));
            }
            if note.trim().is_empty() {
                return Err(format!("the signature {signature} has no note"));
            }
        }
        Ok(Self {
            notes,
            ..Self::default()
        })
    }

    /// Returns true if a find can be accepted at all.
    pub(super) fn has_signatures(&self) -> bool {
        !self.notes.is_empty()
    }

    /// Returns the notes if there is a cause, and the signature of every cause is accepted.
    fn notes_for(&self, signatures: &[String]) -> Option<String> {
        let notes = signatures
            .iter()
            .map(|signature| self.notes.get(signature).cloned());
        let notes = notes.collect::<Option<Vec<_>>>()?;
        (!notes.is_empty()).then(|| notes.join(" + "))
    }

    /// Records a case if it is a find, also in its `run.json`. Returns its note if it is accepted.
    pub(super) fn add(&self, record: &RunRecord, analysis: &RootCause) -> Option<String> {
        if !matches!(record.verdict, Verdict::Bug | Verdict::Died) {
            return None;
        }
        let signatures = analysis.signatures();
        // Limits of `expect` have keys such as `ops_min`. The other expectations, that the steps
        // succeed and the servers recover, can be missed as a consequence of the find.
        let is_limit = |what: &str| what.contains('_') && !what.contains(' ');
        let missed = record
            .expects
            .iter()
            .find(|it| !it.ok && is_limit(&it.what));
        let failed = record.programs.iter().find(|it| !it.ok);
        let other = (failed.map(|it| format!("failed command `{}`", it.command)))
            .or(missed.map(|it| format!("missed {}", it.what)))
            .or(analysis.evidence_end.as_ref().map(|_| UNKNOWN.to_owned()));
        let note = self.notes_for(&signatures).filter(|_| other.is_none());
        let mut saved = json!(record);
        (saved["signatures"], saved["accepted"]) = (json!(signatures), json!(note));
        // A failure to write must not lose the verdict.
        let _ = RunDir::open(Path::new(&record.folder))
            .and_then(|dir| dir.write_json("run.json", &saved));
        self.finds.borrow_mut().push(Find {
            label: record.label(),
            folder: record.folder.clone(),
            signatures,
            other,
            is_accepted: note.is_some(),
        });
        note
    }

    pub(super) fn is_accepted(&self, record: &RunRecord) -> bool {
        let finds = self.finds.borrow();
        finds
            .iter()
            .any(|find| find.is_accepted && find.folder == record.folder)
    }

    /// Prints the finds by signature, the new ones first.
    pub(in crate::command) fn print_groups(&self, out: &Printer) {
        let finds = self.finds.borrow();
        let mut groups: BTreeMap<(Option<&String>, &str), Vec<&Find>> = BTreeMap::new();
        for find in finds.iter() {
            let known = find.signatures.iter().map(String::as_str);
            for signature in known.chain(find.other.as_deref()) {
                groups
                    .entry((self.notes.get(signature), signature))
                    .or_default()
                    .push(find);
            }
        }
        if !groups.is_empty() {
            out.line("Finds by signature:");
        }
        for ((note, signature), finds) in groups {
            let labels = Vec::from_iter(finds.iter().map(|find| find.label.as_str()));
            out.json(&json!({
                "v": 1, "kind": "signature", "signature": finds[0].signatures.iter().find(|it| *it == signature),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn find_is_accepted_only_if_all_of_its_causes_are() {
        let log = FindLog::parse("'a/DIFF' = 'one'\n'b/SNAP' = 'two'").unwrap();
        let notes =
            |text: &str| log.notes_for(&Vec::from_iter(text.split_whitespace().map(str::to_owned)));
        assert_eq!(notes("a/DIFF b/SNAP").as_deref(), Some("one + two"));
        assert_eq!(
            [notes(""), notes("a/SNAP"), notes("a/DIFF c/DIFF")],
            [None, None, None]
        );
    }

    #[test]
    fn invalid_file_is_rejected() {
        for (text, reason) in [
            ("'unknown cause' = 'x'", "is not a signature"),
            ("'a/*' = 'x'", "is not a signature"),
            ("'a/DIFF' = ' '", "has no note"),
            ("\n'a/DIFF' = true", "line 2"),
            ("a/DIFF", "line 1"),
        ] {
            let error = FindLog::parse(text).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn shipped_file_only_claims_a_resemblance() {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/apache-signatures.toml");
        let log = FindLog::open(Some(&file)).unwrap();
        assert!(log.has_signatures());
        assert!(
            log.notes
                .values()
                .all(|note| note.starts_with("resembles ZOOKEEPER-"))
        );
    }
}
