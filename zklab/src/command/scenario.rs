//! `zklab scenario`: creates, validates and lists scenarios, without starting anything.

use std::io::Write;
use std::path::Path;

use serde_json::json;
use tabled::builder::Builder;
use tabled::settings::Style;

use super::Context;
use crate::cli::ScenarioCommand;
use crate::error::{ErrorContext as _, Exit, LabError};
use crate::scenario::spec::discover::{self, scenarios};
use crate::scenario::spec::schema::{TEMPLATE, schema};
use crate::scenario::{Plan, Scenario, shell_path};
use crate::supervisor::protocol::HexSeed;

/// Number of seeds for which `scenario check` builds a plan.
const SEEDS_TO_CHECK: u64 = 100;

pub(super) fn run(context: &Context, command: ScenarioCommand) -> Result<Exit, LabError> {
    match command {
        ScenarioCommand::New { file } => create_scenario_file(context, &file),
        ScenarioCommand::Check { files } => {
            for scenario in scenarios(&files, None)? {
                check(context, &scenario)?;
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

fn create_scenario_file(context: &Context, file: &Path) -> Result<Exit, LabError> {
    let name = file.display().to_string();
    let made = std::fs::File::create_new(file);
    let mut made = made.map_err(|error| {
        LabError::usage(format!("cannot create {name}: {error}"))
            .hint("existing files are never overwritten")
    })?;
    made.write_all(TEMPLATE.as_bytes())
        .doing(|| format!("cannot write {name}"))?;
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
    for seed in 0..SEEDS_TO_CHECK {
        Plan::from_scenario(scenario, HexSeed(seed))?;
    }
    let plan = Plan::from_scenario(scenario, HexSeed(1))?;
    context.out.json(&json!({
        "v": 1, "cmd": "scenario check", "file": scenario.file, "name": scenario.name, "ok": true,
        "needs_links": scenario.needs_links(), "steps": plan.steps.len(),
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

fn list(context: &Context, scenarios: &[Scenario]) {
    let mut table = Builder::new();
    table.push_record(["NAME", "NODES", "LINKS", "DESCRIPTION"]);
    for scenario in scenarios {
        let (low, high) = (scenario.lab.nodes.smallest(), scenario.lab.nodes.largest());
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
