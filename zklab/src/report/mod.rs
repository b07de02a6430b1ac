//! `zklab report`: prints the account of a running lab or a run, and writes HTML, JUnit and Markdown
//! reports.

pub(crate) mod account;
pub(crate) mod analysis;
pub(crate) mod args;
pub(crate) mod case_account;
mod costs;
mod live;
pub(crate) mod run;
pub(crate) mod takeover;

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use serde_json::json;
use zklab_base::error::{ErrorContext as _, Exit, LabError};

use self::account::RowStyle;
use self::analysis::rule_text;
use self::args::ReportArgs;
use self::case_account::{CaseAccount, traffic_warnings};
use self::run::{
    CaseEntry, CaseListing, InconclusiveMapping, ListedCase, RunData, RunIndex, cause_of, compare,
    comparison, comparison_markdown, find, junit, markdown_of_cases, page, table, write_index_as,
};
use crate::context::Context;
use crate::output::{Printer, format_uptime};
use zklab_scenario::artifacts::omission::Omission;
use zklab_scenario::artifacts::record::{RunRecord, Verdict};

/// Default file name of a comparison report.
const COMPARISON: &str = "comparison.html";

/// Number of a running lab's last events that its report draws, unless `--html` is given. That keeps
/// the command quick in a lab that has run for long.
const DRAWN_EVENTS_MAX: u64 = 2_000;

pub(super) fn run(context: &Context, args: &ReportArgs) -> Result<Exit, LabError> {
    if !args.compare.is_empty() {
        return compare_runs(context, args);
    }
    if args.runs.is_empty() {
        return report_running_lab(context, args);
    }

    let listing = CaseListing::read(&args.runs)?;
    if args.md {
        let runs = listing.cases.iter().map(ListedCase::read);
        let runs = runs.collect::<Result<Vec<_>, _>>()?;
        let mappings = listing.cases.iter().map(|case| case.mapping);
        let cases = Vec::from_iter(runs.iter().zip(mappings));
        print_markdown(context, &cases, &listing.notes);
    } else {
        for note in &listing.notes {
            context.out.stderr_line(&format!("note: {note}"));
        }
    }

    if let Some(name) = &args.junit {
        write_junit(context, name, &listing)?;
    }
    if args.html.is_some() || (!args.md && args.junit.is_none()) {
        write_pages(context, args, &listing)?;
    }
    Ok(Exit::Ok)
}

fn print_markdown(context: &Context, cases: &[(&RunData, InconclusiveMapping)], notes: &[String]) {
    let out = &context.out;
    let style = cases
        .first()
        .map(|(first, _)| RowStyle::of_terminal(out, &first.run));
    let text = markdown_of_cases(cases, notes, style.unwrap_or_default());

    let account = match cases {
        [(only, _)] => only.run.account.as_ref(),
        _ => None,
    };
    out.json(&json!({"v": 1, "cmd": "report", "markdown": text, "account": account}));
    out.line(text.trim_end());
}

fn report_running_lab(context: &Context, args: &ReportArgs) -> Result<Exit, LabError> {
    let out = &context.out;
    let is_complete = args.html.is_some() || args.md;
    let lab = live::collect(
        context,
        if is_complete {
            u64::MAX
        } else {
            DRAWN_EVENTS_MAX
        },
    )?;
    if args.md {
        print_markdown(context, &[(&lab, InconclusiveMapping::Skipped)], &[]);
    }
    if args.html.is_some() || !args.md {
        let paths = OutputPaths::of(args, true);
        let dir = paths.dir.unwrap_or_default();
        std::fs::create_dir_all(&dir).doing(|| format!("cannot create {}", dir.display()))?;
        let default = dir.join(format!("lab-{}.html", context.lab));
        let file = paths.single_report_file.unwrap_or(default);
        run::write(&file, &page(&lab))?;
        let run = &lab.run;
        let file = file.display().to_string();
        out.json(&json!({
            "v": 1, "cmd": "report", "lab": context.lab, "html": file, "account": run.account,
            "timeline": account::timeline_json(run),
        }));
        if !args.md {
            print_lab_account(out, run);
        }
        let more = if out.verbose || args.md {
            ""
        } else {
            "; -v prints the timeline"
        };
        out.line(&format!("chart and elections → {file}{more}"));
    }
    Ok(Exit::Ok)
}

fn print_lab_account(out: &Printer, run: &RunRecord) {
    let Some(case) = CaseAccount::of(run) else {
        return;
    };
    let account = case.account;
    let count = run.nodes + run.observers;
    let uptime = format_uptime(run.ms as u64);
    let title = format!("{}: {count} × {}, up {uptime}", run.name, run.server);
    out.line(&out.wrap(&title, 2));
    if account
        .settings
        .as_ref()
        .is_some_and(|settings| !settings.is_empty())
    {
        account::print_settings(out, account);
    }

    for line in case.summary() {
        out.line(&out.wrap(&line, 2));
    }

    let style = RowStyle::of_terminal(out, run);
    let table = case.table_lines(account::table_format(out, style));
    if !table.is_empty() {
        out.line(&format!("\n{}\n", table.join("\n")));
    }
    account::print_notes(out, account, style);
    out.line(&out.wrap(&format!("now: {}", run.message), 2));
}

/// Writes the running lab's report, opened at the election of `epoch`.
pub(super) fn write_lab_page(
    context: &Context,
    file: &Path,
    epoch: Option<i64>,
) -> Result<(), LabError> {
    run::write(
        file,
        &run::page_at_epoch(&live::collect(context, u64::MAX)?, epoch),
    )
}

/// Builds the entry of a run for the HTML index or the JUnit report.
fn entry(case: &ListedCase, data: RunData, report: Option<&Path>) -> CaseEntry {
    CaseEntry {
        cause: case.dir.as_ref().and_then(|_| cause_of(&data)),
        warnings: traffic_warnings(&data.run, &data.dir),
        run: data.run,
        report: report.map(|name| name.display().to_string()),
        inconclusive_as: case.mapping,
    }
}

fn write_junit(context: &Context, name: &Path, listing: &CaseListing) -> Result<(), LabError> {
    let mut cases = Vec::new();
    for case in &listing.cases {
        let report = case.dir.as_ref().map(|dir| dir.join("report.html"));
        let report = report.filter(|name| name.is_file());
        cases.push(entry(case, case.read()?, report.as_deref()));
    }

    run::write(name, &junit(&cases, &listing.notes))?;
    let name = name.display().to_string();
    context
        .out
        .json(&json!({"v": 1, "cmd": "report", "junit": name, "cases": cases.len()}));
    context.out.line(&format!("{} cases → {name}", cases.len()));
    Ok(())
}

/// Output paths of the HTML reports.
struct OutputPaths {
    /// File for the report of a single run.
    single_report_file: Option<PathBuf>,
    /// Directory for all reports.
    dir: Option<PathBuf>,
    /// File for the index, if one is written.
    index: Option<PathBuf>,
}

impl OutputPaths {
    fn of(args: &ReportArgs, is_single: bool) -> Self {
        let name = args.html.clone().flatten();
        let is_dir =
            |name: &PathBuf| name.is_dir() || name.as_os_str().as_encoded_bytes().ends_with(b"/");
        let dir = name.clone().filter(is_dir);
        let file = name.filter(|name| !is_dir(name));
        let home = match args.runs.as_slice() {
            [one] => Some(one.join("index.html")),
            _ => None,
        };
        Self {
            index: match &dir {
                Some(dir) => Some(dir.join("index.html")),
                None if is_single => None,
                None => file.clone().or(home),
            },
            single_report_file: file.filter(|_| is_single),
            dir,
        }
    }

    /// Returns the path for the report of the run directory `run`, avoiding the names in `taken`.
    fn unused_report_path(&self, run: &Path, taken: &mut HashSet<PathBuf>) -> PathBuf {
        let Some(dir) = &self.dir else {
            return self
                .single_report_file
                .clone()
                .unwrap_or_else(|| run.join("report.html"));
        };
        let absolute = std::path::absolute(run).unwrap_or_else(|_| run.to_owned());
        let name = absolute.file_name().unwrap_or_default().to_string_lossy();
        // Runs from different invocations may have the same name.
        let names = (1..).map(|number| match number {
            1 => dir.join(format!("{name}.html")),
            more => dir.join(format!("{name}.{more}.html")),
        });
        let mut free = names.filter(|name| taken.insert(name.clone()));
        free.next().unwrap_or_default()
    }
}

fn write_pages(
    context: &Context,
    args: &ReportArgs,
    listing: &CaseListing,
) -> Result<(), LabError> {
    let kept_count = listing.cases.iter().flat_map(|case| &case.dir).count();
    let paths = OutputPaths::of(args, kept_count == 1 && listing.cases.len() == 1);
    if let Some(dir) = &paths.dir {
        std::fs::create_dir_all(dir).doing(|| format!("cannot create {}", dir.display()))?;
    }

    let mut cases = Vec::new();
    let mut taken = HashSet::new();
    for case in &listing.cases {
        let data = case.read()?;
        let name = (case.dir.as_ref()).map(|dir| paths.unused_report_path(dir, &mut taken));
        if let Some(name) = &name {
            write_page(context, &data, name)?;
            if kept_count == 1 {
                print_run_account(&context.out, &data);
            }
        }
        cases.push(entry(case, data, name.as_deref()));
    }

    let Some(name) = paths.index else {
        return Ok(());
    };
    let count = cases.len();
    let index = RunIndex {
        cases,
        interrupted: listing.is_interrupted,
        notes: listing.notes.clone(),
        ..RunIndex::default()
    };
    write_index_as(&name, &index)?;

    let name = name.display().to_string();
    context
        .out
        .json(&json!({"v": 1, "cmd": "report", "index": name, "cases": count}));
    context.out.line(&format!("all {count} runs → {name}"));
    Ok(())
}

fn write_page(context: &Context, folder: &RunData, name: &Path) -> Result<(), LabError> {
    run::write(name, &page(folder))?;

    let run = &folder.run;
    let name = name.display().to_string();
    context.out.json(&json!({
        "v": 1, "cmd": "report", "run": folder.dir.display().to_string(), "verdict": run.verdict,
        "rule": run.rule_name(), "message": run.message, "html": name, "account": run.account,
            "timeline": account::timeline_json(run),
    }));

    let paint = context.out.paint;
    let title = run.title();
    let title = match run.verdict {
        Verdict::Pass => paint.green(title),
        Verdict::Bug | Verdict::Missed | Verdict::Failed | Verdict::Died => paint.red(title),
        _ => paint.yellow(title),
    };
    let why = match run.verdict {
        Verdict::Pass => run::describe_write_pause(run),
        _ => format!(": {}", rule_text::message_with_commands(run)),
    };
    let line = format!("{title}  {}/{}{why}  → {name}", run.name, run.seed);
    context.out.sentence(&line, 2);

    for note in &folder.notes {
        context
            .out
            .print_verbose(&format!("{}: {note}", folder.dir.display()));
    }
    Ok(())
}

fn print_run_account(out: &Printer, data: &RunData) {
    let run = &data.run;
    for line in run::failed_program_lines(run, &traffic_warnings(run, &data.dir)) {
        out.line(&line);
    }

    let Some(case) = CaseAccount::of(run) else {
        return;
    };
    if !run.verdict.is_failure() {
        account::print_settings(out, case.account);
    }
    out.line(&case.terminal_lines(out, 0, true).join("\n"));
    account::print_notes(out, case.account, RowStyle::of_terminal(out, run));
    if let Some(text) = Omission::describe_beyond(&run.omissions, "", out.verbose) {
        out.sentence(&text, 2);
    }
}

fn compare_runs(context: &Context, args: &ReportArgs) -> Result<Exit, LabError> {
    let mut folders = Vec::new();
    for path in &args.compare {
        let dirs = find(path)?;
        let [dir] = dirs.as_slice() else {
            return Err(LabError::usage(format!(
                "{} contains {} runs; each argument of --compare must be a single run",
                path.display(),
                dirs.len()
            )));
        };
        folders.push(RunData::read(dir)?);
    }

    let html = args.html.clone();
    let html = html.map(|name| name.unwrap_or_else(|| PathBuf::from(COMPARISON)));
    if let Some(name) = &html {
        run::write(name, &compare(&folders))?;
    }

    let (titles, rows) = comparison(&folders);
    let cells = rows.into_iter().map(|row| (row.key, json!(row.cells)));
    let cells: serde_json::Map<String, serde_json::Value> = cells.collect();
    context
        .out
        .json(&json!({"v": 1, "cmd": "report", "runs": titles, "compared": cells, "html": html}));

    if args.md {
        context.out.line(comparison_markdown(&folders).trim_end());
        return Ok(Exit::Ok);
    }
    context.out.line(&table(&folders));
    if let Some(name) = &html {
        context.out.line(&format!("→ {}", name.display()));
    }
    Ok(Exit::Ok)
}
