//! The record of a check that did not run.

use serde::{Deserialize, Serialize};
use zklab_net::traffic::count_noun;

/// Check that did not run, or that ran only in part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Omission {
    /// Name of the check or the limit.
    pub(crate) check: String,
    pub(crate) reason: String,
    /// What the user can change to make the check run.
    pub(crate) advice: String,
    /// Whether the rest of the check ran, and held.
    is_partial: bool,
    /// Whether the case cannot pass without the check.
    pub is_required: bool,
    /// Whether the check never applies to a run with the user's programs. Only `-v` names such checks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_due_to_programs: bool,
}

impl Omission {
    /// Creates an omission that follows from the scenario or its servers, so the case can pass.
    pub(crate) fn inapplicable(reason: impl Into<String>, advice: &str) -> Self {
        Self {
            check: String::new(),
            reason: reason.into(),
            advice: advice.to_owned(),
            is_partial: false,
            is_required: false,
            is_due_to_programs: false,
        }
    }

    /// Creates the omission of a check that the run should have allowed, so the case cannot pass.
    pub(crate) fn required(reason: impl Into<String>, advice: &str) -> Self {
        Self {
            is_required: true,
            ..Self::inapplicable(reason, advice)
        }
    }

    /// Creates the omission of a check that never applies to a run with the user's programs.
    pub(crate) fn due_to_programs(reason: &str, advice: &str) -> Self {
        Self {
            is_due_to_programs: true,
            ..Self::inapplicable(reason, advice)
        }
    }

    /// Limits the omission to a part of its check.
    pub(crate) fn in_part(self) -> Self {
        Self {
            is_partial: true,
            ..self
        }
    }

    /// Returns one clause for each distinct reason, with the checks that it applies to.
    pub(crate) fn describe_all<'a>(omissions: impl IntoIterator<Item = &'a Self>) -> Vec<String> {
        let mut groups: Vec<(String, Vec<String>)> = Vec::new();
        for omission in omissions {
            let why = format!("{} ({})", omission.reason, omission.advice);
            let part = if omission.is_partial {
                " (in part)"
            } else {
                ""
            };
            let name = format!("{}{part}", omission.check);
            match groups.iter_mut().find(|(known, _)| *known == why) {
                Some((_, names)) if names.contains(&name) => {}
                Some((_, names)) => names.push(name),
                None => groups.push((why, vec![name])),
            }
        }

        let describe = |(why, names): (String, Vec<String>)| {
            format!("{} not checked: {why}", names.join(", "))
        };
        groups.into_iter().map(describe).collect()
    }

    /// Describes the omissions that a verdict's `message` does not have, if there are any. Those that
    /// are due to the user's programs are only counted, unless `is_verbose`.
    pub fn describe_beyond(omissions: &[Self], message: &str, is_verbose: bool) -> Option<String> {
        let is_named = |omission: &&Self| is_verbose || !omission.is_due_to_programs;
        let (named, counted): (Vec<_>, Vec<_>) = omissions.iter().partition(is_named);

        let mut clauses = Self::describe_all(named);
        if !counted.is_empty() {
            let checks = count_noun(counted.len(), "check");
            clauses.push(format!(
                "{checks} omitted because your programs ran (see -v)"
            ));
        }
        clauses.retain(|clause| !message.contains(clause));
        (!clauses.is_empty()).then(|| clauses.join("; "))
    }
}
