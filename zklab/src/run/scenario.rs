//! `zklab scenario`: creates, validates and lists scenarios, without starting anything.

use std::collections::BTreeSet;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use serde_json::json;
use tabled::builder::Builder;
use tabled::settings::Style;
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_ensemble::fault::description::server_argument;
use zklab_ensemble::node::ServerKind;
use zklab_ensemble::supervisor::command_log::{AppPresence, CommandsReport};
use zklab_ensemble::supervisor::protocol::{HexSeed, Request};
use zklab_scenario::from_lab::{self, RecordedScenario};
use zklab_scenario::spec::discover::{self, scenarios};
use zklab_scenario::spec::schema::{TEMPLATE, schema};
use zklab_scenario::{Plan, Scenario, ServerSelection, shell_path};

use super::args::chaos::ScenarioCommand;
use crate::context::Context;
use crate::lab::events;

/// Number of seeds for which `scenario check` builds a plan.
const SEEDS_TO_CHECK: u64 = 100;

pub(crate) fn run(context: &Context, command: ScenarioCommand) -> Result<Exit, LabError> {
    match command {
        ScenarioCommand::New {
            file,
            from_lab: true,
        } => {
            save_lab(context, &file)?.print(context);
            Ok(Exit::Ok)
        }
        ScenarioCommand::New { file, .. } => save_template(context, &file),
        ScenarioCommand::Check { files } => {
            let selection = discover::ScenarioSelection::load(&files, None, &|_| ())?;
            for note in selection.notes() {
                context.out.stderr_line(&format!("note: {note}"));
            }
            for scenario in &selection.scenarios {
                check(context, scenario)?;
            }
            Ok(Exit::Ok)
        }
        ScenarioCommand::Ls { files } => {
            list(context, &scenarios(&files, None)?);
            Ok(Exit::Ok)
        }
        ScenarioCommand::Show { file } => {
            context
                .out
                .raw(discover::read_scenario_text(&file)?.as_bytes());
            Ok(Exit::Ok)
        }
        ScenarioCommand::Schema => {
            let text = serde_json::to_string_pretty(&schema())
                .doing(|| "cannot write the schema".to_owned())?;
            context.out.raw(text.as_bytes());
            context.out.raw(b"\n");
            Ok(Exit::Ok)
        }
    }
}

fn create_file(file: &Path, text: &str, is_private: bool) -> Result<(), LabError> {
    let name = file.display().to_string();
    let mode = if is_private { 0o600 } else { 0o666 };
    let made = std::fs::File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(file);
    let mut made = made.map_err(|error| {
        LabError::usage(format!("cannot create {name}: {error}"))
            .hint("existing files are never overwritten")
    })?;
    made.write_all(text.as_bytes())
        .doing(|| format!("cannot write {name}"))
}

/// Scenario file that was written from a running lab.
pub(crate) struct SavedLab {
    name: String,
    actions: usize,
    notes: Vec<String>,
    /// The command that runs the file.
    run: String,
}

impl SavedLab {
    /// Returns the confirmation, followed by the notes.
    pub(crate) fn lines(&self) -> Vec<String> {
        let Self {
            name,
            actions,
            notes,
            run,
        } = self;
        let plural = if *actions == 1 { "" } else { "s" };
        let mut lines = vec![
            format!("created {name} with {actions} action{plural}; run it with `{run}`"),
            "note: a standard workload replaces the requests and the data of your own clients"
                .to_owned(),
        ];
        lines.extend(notes.iter().map(|note| format!("note: {note}")));
        lines
    }

    fn print(&self, context: &Context) {
        context.out.json(&json!({
            "v": 1, "cmd": "scenario new", "file": self.name, "actions": self.actions,
            "notes": self.notes, "run": self.run,
        }));
        context.out.line(&self.lines().join("\n"));
    }
}

/// Writes the lab's options and its actions so far to a new scenario file.
pub(crate) fn save_lab(context: &Context, file: &Path) -> Result<SavedLab, LabError> {
    let report: CommandsReport = context.request_supervisor(&Request::Commands)?;
    let presence: Vec<AppPresence> = if report.up.lab.setup.apps.is_empty() {
        Vec::new()
    } else {
        context.request_supervisor(&Request::Presence)?
    };
    let RecordedScenario {
        text,
        actions,
        mut notes,
    } = from_lab::record(&report, &events::fetch_all(context)?, &presence);

    let name = file.display().to_string();
    let mut run = format!(
        "zklab run {} --seed {}",
        shell_path(file),
        HexSeed(report.up.seed)
    );
    if ServerKind::find(None).ok().as_ref() != Some(&report.up.server) {
        run += &format!(
            " --server {}",
            shell_path(server_argument(&report.up.server))
        );
        notes.push("the scenario does not name its server, so keep --server".to_owned());
    }

    let text = format!("# Run with: {}\n{text}", run.replace(char::is_control, "?"));
    let scenario = Scenario::parse(&name, &text).map_err(|error| {
        LabError::usage(format!(
            "cannot save the lab as a TOML scenario: {}",
            error.cause
        ))
    })?;

    let plan = Plan::from_scenario(&scenario, HexSeed(report.up.seed))?;
    let has_secrets = plan != plan.without_secrets();
    if has_secrets {
        notes.push(
            "the file may contain passwords, so only you can read it; do not publish it".to_owned(),
        );
    }

    create_file(file, &text, has_secrets)?;
    Ok(SavedLab {
        name,
        actions,
        notes,
        run,
    })
}

fn save_template(context: &Context, file: &Path) -> Result<Exit, LabError> {
    create_file(file, TEMPLATE, false)?;
    let name = file.display().to_string();
    context
        .out
        .json(&json!({"v": 1, "cmd": "scenario new", "file": name}));
    context.out.line(&format!(
        "created {name}; run it with `zklab run {}`",
        shell_path(file)
    ));
    Ok(Exit::Ok)
}

fn check(context: &Context, scenario: &Scenario) -> Result<(), LabError> {
    let mut warnings = BTreeSet::new();
    for seed in 0..SEEDS_TO_CHECK {
        let plan = Plan::from_scenario(scenario, HexSeed(seed))?;
        warnings.extend(validate_lab(&plan)?);
    }
    for warning in &warnings {
        context.out.warn(&format!("{}: {warning}", scenario.file));
    }

    let plan = Plan::from_scenario(scenario, HexSeed(1))?;
    context.out.json(&json!({
        "v": 1, "cmd": "scenario check", "file": scenario.file, "name": scenario.name, "ok": true,
        "needs_links": scenario.needs_links(), "steps": plan.steps.len(), "warnings": warnings,
    }));
    let paint = context.out.paint;
    context.out.line(&format!(
        "{}  {}  {:?}",
        paint.green("ok"),
        scenario.file,
        scenario.name
    ));
    Ok(())
}

/// Validates the lab of a plan, and returns the warnings. A scenario that names no server may be
/// meant for `--server apache`, so an error that only zkd causes is a warning.
fn validate_lab(plan: &Plan) -> Result<Vec<String>, LabError> {
    let in_file = |error: LabError| LabError {
        cause: format!("{}: {}", plan.file, error.cause),
        ..error
    };
    let error = match plan.validate_lab(&ServerSelection::kinds_of(&plan.lab.setup)) {
        Err(error) if plan.lab.setup.server.is_none() => error,
        result => return result.map_err(in_file),
    };

    let mut setup = plan.lab.setup.clone();
    setup.server = Some("apache".to_owned());
    let mut warnings = (plan.validate_lab(&ServerSelection::kinds_of(&setup))).map_err(in_file)?;
    warnings.push(format!("zkd cannot run this lab: {}", error.cause));
    Ok(warnings)
}

fn list(context: &Context, scenarios: &[Scenario]) {
    let mut table = Builder::new();
    table.push_record(["NAME", "NODES", "LINKS", "DESCRIPTION"]);
    for scenario in scenarios {
        let low = scenario.lab.nodes.smallest();
        let high = scenario.lab.nodes.largest();
        let needs_links = scenario.needs_links();
        context.out.json(&json!({
            "v": 1, "cmd": "scenario ls", "file": scenario.file, "name": scenario.name, "about": scenario.about,
            "nodes": [low, high], "steps": scenario.steps.len(), "faults": scenario.faults.len(),
            "needs_links": needs_links,
        }));

        let nodes = if low == high {
            low.to_string()
        } else {
            format!("{low}-{high}")
        };
        table.push_record([
            scenario.stem.as_str(),
            &nodes,
            if needs_links { "yes" } else { "–" },
            &scenario.about,
        ]);
    }

    let mut table = table.build();
    table.with(Style::blank());
    for line in table.to_string().lines() {
        context.out.line(line.trim_end());
    }
    if scenarios.iter().any(Scenario::needs_links) {
        context
            .out
            .line("LINKS: has network faults, so it cannot run with --net loopback");
    }
}
