//! Lists the further violated guarantees, each with its message, its evidence, and whether it is a
//! consequence of the first.

use super::super::fate::{self, Fate};
use super::super::witness::Proof;
use super::super::words;
use super::verdict;
use crate::report::capital;
use crate::report::markup::Markup;
use crate::scenario::Check;
use crate::scenario::folder::read::{Folder, Outcome};

/// Writes all failed checks except the first.
pub(super) fn others(page: &mut Markup, folder: &Folder, fate: &Fate) {
    let run = &folder.run;
    let broken = run.broken();
    let Some((first, others)) = broken.split_first() else {
        return;
    };
    if run.outcome != Outcome::Bug || others.is_empty() {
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
        let broken = words::meaning(&check.rule).map(|meaning| meaning.broken);
        let broken = broken.unwrap_or(&check.rule);
        page.element("b", &[], format!("{}:", capital(broken)));
        page.text(format!(" {}", check.message));
        if let Some(why) = follows(first, check, fate) {
            page.open("span", &[("class", &"promise")]);
            page.text(format!(" – {why}")).close("span");
        }
        page.close("summary");
        let proofs: Vec<Proof> = check
            .witness
            .iter()
            .map(|line| Proof::of(line, run.lab_start_us, &folder.load))
            .collect();
        if !proofs.is_empty() {
            verdict::lines(page, &proofs, true);
        }
        page.close("details");
    }
}

/// Explains how a failed check relates to the first one, if it has the same cause.
fn follows(first: &Check, check: &Check, fate: &Fate) -> Option<String> {
    let zxid = fate::subject_of(check);
    let known = fate.subject.as_ref().map(|subject| subject.zxid);
    if zxid.is_some() && zxid == known {
        return Some("same write as above".to_owned());
    }
    if let (Some(zxid), Some((after, before))) = (zxid, fate.lost)
        && after < zxid
        && zxid < before
    {
        return Some(format!(
            "caused by the same data loss: {zxid} was also lost"
        ));
    }
    match check.rule.as_str() {
        "digest" if first.rule == "logs" => {
            Some("a consequence of the diverged transaction logs".to_owned())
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
