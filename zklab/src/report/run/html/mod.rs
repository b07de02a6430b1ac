//! Self-contained HTML reports: they load no external script, font or image, and all content is
//! readable without JavaScript.
//!
//! The sections follow the order of a reader's questions: the verdict and its evidence, the
//! chart, the costs of the faults, the elections, the steps, the metrics and the environment.

mod account;
mod applications;
mod canvas;
mod compare;
mod diagram;
mod election_summary;
mod index;
mod owners;
mod player;
mod plots;
mod root_cause;
pub(super) mod sweep;
mod tables;
mod timeline;
mod verdict;
mod violations;

use zklab_scenario::artifacts::read::RunData;
use zklab_scenario::artifacts::record::{CheckResult, RunRecord};

pub(crate) use self::compare::{ComparisonRow, compare};
pub(super) use self::compare::{rows, titles};
pub(crate) use self::index::{RunIndex, write_index, write_index_as};
use self::player::ElectionFocus;
use crate::output::markup::Markup;
use crate::output::page;
use crate::report::analysis::owners::OwnerHistory;
use crate::report::analysis::root_cause::RootCause;
use crate::report::analysis::timeline::RunTimeline;
use crate::report::analysis::witness;

/// Script for zooming the timeline. The page is complete without it.
const SCRIPT: &str = include_str!("script.js");

/// Renders the HTML report of one run.
#[must_use]
pub(crate) fn page(run_dir: &RunData) -> String {
    page_at_epoch(run_dir, None)
}

/// Renders a report that opens at the election of `epoch`, or else at the one that matters most.
pub(crate) fn page_at_epoch(run_dir: &RunData, epoch: Option<i64>) -> String {
    let timeline = RunTimeline::of(run_dir);
    let witness = witness::of_run(&run_dir.run, &run_dir.load);
    let run = &run_dir.run;

    let mut page = Markup::default();
    let mut title = format!("{}: {}", run.title(), run.name);
    if !run.is_live() {
        title += &format!(" ({})", run.seed);
    }
    page::begin(&mut page, &title, player::STYLE);

    let analysis = RootCause::of(run_dir, &timeline);
    verdict::header(&mut page, run_dir, &analysis);
    verdict::verdict_section(&mut page, run_dir, &timeline, &witness, &analysis);

    // A run that was interrupted early may have no data to draw.
    let owners = OwnerHistory::all_of(run_dir, timeline.end_us);
    if !timeline.lanes.is_empty() || !run_dir.load.is_empty() {
        page.open("section", &[("id", &"timeline")]);
        page.element("h2", &[], "Timeline");
        timeline::draw(&mut page, run_dir, &timeline, &witness, &owners);
        page.close("section");
    }

    if let Some(account) = &run.account {
        account::section(&mut page, account);
    }
    owners::section(&mut page, &owners, &timeline);
    applications::section(&mut page, run_dir);

    let focus = match (epoch, witness.last().and_then(|offender| offender.from_us)) {
        (Some(epoch), _) => ElectionFocus::Epoch(epoch),
        (None, Some(t_us)) => ElectionFocus::LastBefore(t_us),
        (None, None) if run.is_live() => ElectionFocus::LastBefore(timeline.end_us),
        (None, None) => ElectionFocus::Slowest,
    };
    // Otherwise the verdict and the account come first.
    let may_jump = epoch.is_some();
    diagram::elections_section(&mut page, &run_dir.events, &timeline, focus, may_jump);

    tables::steps(&mut page, run_dir);
    if !has_only_command_failed(run) {
        tables::expectations(&mut page, run_dir);
        tables::checks(&mut page, run_dir);
        tables::write_workload_stats(&mut page, run_dir);
    }
    tables::environment(&mut page, run_dir);
    end(&mut page);
    page.finish()
}

/// Returns true if the command of `zklab test` failed on an ensemble that passed its checks.
fn has_only_command_failed(run: &RunRecord) -> bool {
    let mut missed = run.expects.iter().filter(|expect| !expect.ok).peekable();
    run.verdict.is_miss()
        && missed.peek().is_some()
        && missed.all(|expect| expect.is_about_test_command())
        && !run.omissions.iter().any(|omission| omission.is_required)
        && !(run.omissions.is_empty() && run.checks.iter().any(CheckResult::is_incomplete))
}

/// Writes the script and the end of the page.
fn end(page: &mut Markup) {
    page.raw("<script>\n").raw(SCRIPT).raw("</script>\n");
    page::end(page);
}
