//! The `imported-data` check: only the user's own programs change the znodes that a case imported.

use zklab_account::join_names;
use zklab_net::traffic::count_noun;

use super::consistency::SEE_LOGS;
use super::findings::{Findings, cut_short};
use crate::artifacts::facts::RunFacts;
use crate::artifacts::omission::Omission;
use crate::artifacts::record::CheckResult;
use crate::spec::checks::IMPORTED_DATA;

/// Adds the result, what it leaves out, and the counts, if the case has imported data.
pub(super) fn check(facts: &RunFacts, findings: &mut Findings) {
    if !facts.setup.has_imported_data {
        return;
    }
    let Some(found) = &facts.data.import else {
        return findings.add_check(IMPORTED_DATA, Err(cut_short()));
    };
    if found.nodes.is_empty() {
        let reason = found
            .errors
            .first()
            .map_or("no server serves", String::as_str);
        return findings.add_check(IMPORTED_DATA, Err(Omission::required(reason, SEE_LOGS)));
    }

    let mut omissions = Vec::from_iter(
        found
            .errors
            .iter()
            .map(|error| Omission::required(error, SEE_LOGS)),
    );
    if found.forbidden > 0 {
        let reason = format!(
            "the lab may not read {}",
            count_noun(found.forbidden, "znode")
        );
        omissions.push(Omission::required(
            reason,
            "give it your super user with --auth or --jaas",
        ));
    }
    if !found.not_serving.is_empty() {
        let reason = format!("{} accepted no clients", join_names(&found.not_serving));
        omissions.push(Omission::inapplicable(
            reason,
            "let every server accept clients",
        ));
    }
    for omission in omissions {
        findings.add_omission(IMPORTED_DATA, omission.in_part());
    }

    let counts = format!(
        "{} unchanged on {}, {} changed by your programs",
        count_noun(found.unchanged, "imported znode"),
        count_noun(found.nodes.len(), "server"),
        found.changed_by_clients
    );
    let violation = found.first_damage.as_ref().map(|first| {
        let damaged = count_noun(found.damaged, "imported znode");
        format!("{damaged} changed without a client's request ({first}); {counts}")
    });

    let total = found.unchanged + found.changed_by_clients + found.damaged;
    let mut result = CheckResult::performed(IMPORTED_DATA, total, violation);
    if !result.has_failed() {
        result.message.clone_from(&counts);
        findings.notes.push(counts);
    }
    findings.add_check(IMPORTED_DATA, Ok(result));
}
