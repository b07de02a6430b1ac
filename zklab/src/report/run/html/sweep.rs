//! The report of a sweep: its failures by cause, with links to the reports of the cases.

use std::path::Path;

use crate::report::markup::Markup;
use crate::report::page;
use crate::sweep::{FailedRun, SweepOutcome};
use crate::traffic::count_noun;

/// The manual's page on known bugs and their fixes.
const MANUAL_PAGE: &str = "docs/lab/application-bugs.md";

/// Renders the report. Its links are relative to the parent of the run directories.
pub(in crate::report::run) fn page(outcome: &SweepOutcome) -> String {
    let mut page = Markup::default();
    page::begin(&mut page, "Sweep", "");
    page.element("h1", &[], "Sweep");
    page.element("p", &[("class", &"message")], &outcome.message);
    for notice in &outcome.notices {
        page.element("p", &[("class", &"note")], notice);
    }
    for group in outcome.sweep.misbehavior() {
        let first = group.runs[0];
        let doubt = if group.is_confirmed {
            ""
        } else {
            " (not confirmed)"
        };
        page.open("section", &[("class", &"card bug")]);
        page.element(
            "h2",
            &[],
            format!("The command {}{doubt}", first.message.replace('`', "")),
        );
        page.element("pre", &[], first.decisive_lines().join("\n"));
        if let Some(fix) = first.usual_fix {
            page.element(
                "p",
                &[],
                format!("Usual cause and fix: {fix} See {MANUAL_PAGE}."),
            );
        }
        page.open("p", &[]).text("Reproduce: ");
        page.element("code", &[], &first.repro).close("p");
        list_cases(&mut page, &group.runs);
        page.close("section");
    }
    let gave_up = outcome.sweep.all_that_gave_up();
    if !gave_up.is_empty() {
        page.open("section", &[("class", &"card inconclusive")]);
        let title = format!(
            "The command gave up in {}",
            count_noun(gave_up.len(), "case")
        );
        page.element("h2", &[], title);
        list_cases(&mut page, &gave_up);
        page.close("section");
    }
    page::end(&mut page);
    page.finish()
}

fn list_cases(page: &mut Markup, runs: &[&FailedRun]) {
    page.open("ul", &[]);
    for run in runs {
        let dir = Path::new(&run.folder).file_name().unwrap_or_default();
        let link = format!("{}/report.html", dir.display());
        page.open("li", &[]);
        page.element("a", &[("href", &link)], run.message.replace('`', ""));
        page.text(": ").element("code", &[], &run.cause.cause);
        page.close("li");
    }
    page.close("ul");
}
