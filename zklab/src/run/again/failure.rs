//! The identity of a failure, by which `replay` and `shrink` compare an attempt with the original.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use zklab_scenario::artifacts::record::ProgramResult;
use zklab_scenario::{RunRecord, Verdict};

use crate::report::run as page;

/// How a run has failed, if it has.
#[derive(Debug)]
pub(super) struct FailureIdentity {
    verdict: Verdict,
    /// The violated rule that the verdict names.
    rule: Option<String>,
    failed_rules: BTreeSet<String>,
    /// The signature of the first cause of a violation or an exit.
    signature: Option<String>,
    /// Names of the missed expectations that a smaller case does not miss anyway.
    misses: BTreeSet<String>,
    /// The first of the user's required programs that failed.
    program: Option<ProgramResult>,
    message: String,
    dir: PathBuf,
}

impl FailureIdentity {
    /// Identifies the failure of the run in `dir`, which must exist as long as the result is used.
    pub(super) fn of(record: &RunRecord, dir: &Path) -> Self {
        let located = RunRecord {
            folder: dir.display().to_string(),
            ..record.clone()
        };
        let failed_checks = record.checks.iter().filter(|check| check.has_failed());
        let misses = record
            .expects
            .iter()
            .filter_map(|result| result.miss_name());

        let is_required = |program: &ProgramResult| {
            let name = format!("step {}", program.step);
            program.is_application() || misses.clone().any(|missed| missed == name)
        };
        let programs = record.programs.iter();
        let failed_programs = programs.filter(|program| !program.ok && is_required(program));

        Self {
            verdict: record.verdict,
            rule: record.rule.clone(),
            failed_rules: failed_checks.map(|check| check.rule.clone()).collect(),
            signature: page::analyze(&located).signatures().into_iter().next(),
            program: failed_programs
                .min_by_key(|program| program.ended_us)
                .cloned(),
            misses: misses.map(str::to_owned).collect(),
            message: record.message.clone(),
            dir: dir.to_owned(),
        }
    }

    /// Returns true if the run has a verdict against the servers or the user's programs.
    pub(super) fn is_failure(&self) -> bool {
        self.verdict.is_failure()
    }

    /// Returns true if `attempt` has this verdict, and has it for the same reason.
    pub(super) fn is_repeated_by(&self, attempt: &Self) -> bool {
        if attempt.verdict != self.verdict {
            return false;
        }
        if self.signature.is_some() && attempt.signature != self.signature {
            return false;
        }
        if let Some(rule) = &self.rule {
            return attempt.failed_rules.contains(rule);
        }

        match (self.verdict, &self.program) {
            (Verdict::Failed, Some(original)) => (attempt.program.as_ref())
                .is_some_and(|program| program.has_failed_like(&attempt.dir, original, &self.dir)),
            (Verdict::Missed | Verdict::Failed, _) => {
                self.misses.is_empty() || !self.misses.is_disjoint(&attempt.misses)
            }
            _ => true,
        }
    }

    /// Returns true if the same exception has ended the program of `attempt` at the same place. Its
    /// message may name a random participant, but may also show another cause, so this is the same
    /// failure only in an unchanged case.
    pub(super) fn has_same_place(&self, attempt: &Self) -> bool {
        let (Some(original), Some(program)) = (&self.program, &attempt.program) else {
            return false;
        };
        [self.verdict, attempt.verdict] == [Verdict::Failed; 2]
            && program.has_failed_at(&attempt.dir, original, &self.dir)
    }

    /// Returns the verdict, with the rule or the program's error if there is one.
    pub(super) fn headline(&self) -> String {
        let program = self.program.as_ref();
        let error = program.and_then(|program| program.final_error(&self.dir));
        match self.rule.clone().or(error) {
            Some(reason) => format!("{}, {reason}", self.verdict),
            None => self.verdict.to_string(),
        }
    }

    /// Describes this failure and a different one below each other.
    pub(super) fn describe_difference(&self, attempt: &Self) -> String {
        format!("  original: {self}\n  attempt:  {attempt}")
    }
}

impl fmt::Display for FailureIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.verdict, self.message)?;
        if let Some(signature) = &self.signature {
            write!(f, " (signature {signature})")?;
        }
        for line in self.program.iter().flat_map(|program| &program.tail) {
            write!(f, "\n    {line}")?;
        }
        Ok(())
    }
}
