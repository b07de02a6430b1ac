//! Table of the availability figures of all cases with canaries, with the servers side by side.

use std::collections::BTreeMap;

use serde_json::json;
use tabled::builder::Builder;
use tabled::settings::Style;
use zklab_scenario::artifacts::availability::{Availability, FIGURE_TITLES};
use zklab_scenario::{Case, RunDir, RunRecord};

use crate::output::Printer;

const LEGEND: &str = "\
no writes: longest time without an acknowledged write; > means until the final heal
expired: expired sessions, and in parentheses those of healthy servers
disconnected: clients that lost a connection to a healthy server";

type Run = (RunRecord, Option<Availability>);

/// Collected results of the cases with canaries.
#[derive(Debug)]
pub(crate) struct AvailabilityTable<'a> {
    /// The `--server` values, which determine the order within a cell.
    servers: &'a [String],
    /// The runs of each plan, by scenario and seed.
    rows: BTreeMap<(String, u64), Vec<Run>>,
}

impl<'a> AvailabilityTable<'a> {
    pub(crate) fn new(servers: &'a [String]) -> Self {
        Self {
            servers,
            rows: BTreeMap::new(),
        }
    }

    /// Adds a finished case, if it had canaries and has run.
    pub(crate) fn add(&mut self, case: &Case) {
        if case.plan.canaries.is_some()
            && let Ok(record) = RunDir::open(&case.folder).and_then(|dir| dir.record())
        {
            let key = (case.plan.file.clone(), case.plan.seed.0);
            let runs = self.rows.entry(key).or_default();
            runs.push((record, Availability::read(&case.folder)));
            runs.sort_by_key(|(record, _)| {
                self.servers
                    .iter()
                    .position(|word| *word == record.server_word)
            });
        }
    }

    /// Prints the table in Markdown syntax, unless it is empty.
    pub(crate) fn print(&self, out: &Printer) {
        let Some(widest) = self.rows.values().max_by_key(|runs| runs.len()) else {
            return;
        };

        let mut table = Builder::new();
        table.push_record([&["case"][..], &FIGURE_TITLES, &["verdict"]].concat());
        for runs in self.rows.values() {
            // A time budget or an interrupt can leave a plan without a run on some servers.
            let run_on = |(server, _): &(RunRecord, _)| {
                runs.iter()
                    .find(|(record, _)| record.server_word == server.server_word)
            };
            let columns: Vec<_> = if runs.len() == widest.len() {
                runs.iter().map(Some).collect()
            } else {
                widest.iter().map(run_on).collect()
            };

            let mut row = vec![runs[0].0.label()];
            for index in 0..FIGURE_TITLES.len() {
                let measured = columns
                    .iter()
                    .map(|run| run.and_then(|(_, availability)| availability.as_ref()));
                row.push(join(
                    measured.map(|availability| Availability::figure(availability, index)),
                ));
            }
            let verdicts = columns
                .iter()
                .map(|run| run.map_or("–".to_owned(), |(record, _)| record.verdict.to_string()));
            row.push(join(verdicts));
            table.push_record(row);

            for (record, measured) in runs {
                out.json(&json!({
                    "v": 1, "kind": "availability", "file": record.file, "seed": record.seed,
                    "server": record.server, "figures": measured,
                }));
            }
        }

        let servers = join(widest.iter().map(|(record, _)| record.server.clone()));
        let table = table.build().with(Style::markdown()).to_string();
        out.line(&format!(
            "\nAvailability of {servers}\n\n{table}\n\n{LEGEND}\n"
        ));
    }
}

fn join(cells: impl Iterator<Item = String>) -> String {
    cells.collect::<Vec<_>>().join(" / ")
}
