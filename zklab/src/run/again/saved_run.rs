//! Reads a run directory for `replay` and `shrink`.
//!
//! Invariant: the new lab is the saved one, or a warning names each difference that the user has
//! not asked for.

use std::path::Path;

use serde_json::Value;
use zklab_base::error::LabError;
use zklab_ensemble::fault::LinkProfile;
use zklab_net::links::NetKind;
use zklab_scenario::artifacts::upgrade;
use zklab_scenario::{Plan, RunDir, RunRecord, ServerSelection};

use crate::args::lab_options::LabArgs;
use crate::context::Context;
use crate::run::best_network;

/// A finished run, and the plan that repeats it on this host.
pub(super) struct SavedRun {
    pub(super) record: RunRecord,
    pub(super) plan: Plan,
    /// The kind of network for the new lab.
    pub(super) net: NetKind,
    /// Whether the command line chooses a server.
    has_other_servers: bool,
    /// Descriptions of how the new lab differs from the original.
    differences: Vec<String>,
}

impl SavedRun {
    /// Reads a run directory. `overrides` changes its lab.
    pub(super) fn read(dir: &Path, overrides: &LabArgs) -> Result<Self, LabError> {
        let run_dir = RunDir::open(dir)?;
        let record = run_dir.record()?;
        if record.programs.iter().any(|ran| ran.step.is_empty()) {
            let cause = format!(
                "{} is a run of `zklab test`, which cannot be repeated without its command",
                dir.display()
            );
            return Err(LabError::usage(cause).hint(record.repro));
        }

        let omitted = run_dir.omitted_settings()?;
        let scenario = run_dir.scenario_with(&|lab| {
            lab.setup.settings.omitted.clone_from(&omitted);
            upgrade::add_servers(&mut lab.setup, &record);
            // A path as it was typed comes first, so that a moved project runs its own servers.
            if is_present(&record.server_word) {
                lab.setup.server = Some(record.server_word.clone());
            }
            for (node, server) in &mut lab.setup.version_of {
                if let Some(typed) = record.version_of.get(node).filter(|word| is_present(word)) {
                    server.clone_from(typed);
                }
            }

            // `--server` replaces all servers of the original.
            if overrides.server.is_some() {
                lab.setup.version_of.clear();
            }
            overrides.apply(lab);
        })?;
        let mut plan = Plan::from_scenario(&scenario, record.seed)?;
        record.file.as_str().clone_into(&mut plan.file);
        if let Some(stem) = Path::new(record.file.as_str()).file_stem() {
            plan.stem = stem.to_string_lossy().into_owned();
        }

        let flags = overrides.flags(&[]);
        let mut saved = Self {
            net: plan.lab.net,
            has_other_servers: flags.contains(&"--server") || flags.contains(&"--version-of"),
            differences: Vec::new(),
            record,
            plan,
        };
        if !flags.contains(&"--net") {
            saved.choose_network(overrides);
        }
        if !flags.contains(&"--data") {
            saved.leave_data_directory();
        }
        if !flags.contains(&"--profile") && !RunDir::has_saved_files(dir) {
            saved.note_unsaved_profile();
        }
        saved.note_foreign_servers(&run_dir);
        Ok(saved)
    }

    /// Chooses the original's kind of network, or the best one if this host lacks it.
    fn choose_network(&mut self, overrides: &LabArgs) {
        let original = self.record.net.parse().ok();
        let needs_links = overrides.needs_links(self.plan.lab.setup.forces_relay);
        let original = original.filter(|net| *net != NetKind::Loopback || !needs_links);
        self.net = original.unwrap_or(self.net);

        let is_available = match self.net {
            NetKind::Tun => best_network() == NetKind::Tun,
            NetKind::Packet => best_network().has_namespaces(),
            NetKind::Proxy | NetKind::Loopback | NetKind::Auto => true,
        };
        if !is_available {
            let wanted = std::mem::replace(&mut self.net, best_network());
            self.plan.lab.net = self.net;
            self.differences.push(format!(
                "the original run had the network {wanted}, which this host does not allow; using {}",
                self.net
            ));
        }
    }

    /// Keeps the new lab out of the user's data directory, which the original run has changed.
    fn leave_data_directory(&mut self) {
        if self.plan.lab.has_data_directory() {
            let dir = std::mem::replace(&mut self.plan.lab.data, "disk".to_owned());
            self.differences.push(format!(
                "the original run kept its data in {dir}; using a new directory on disk, without \
                 what was there before"
            ));
        }
    }

    fn note_unsaved_profile(&mut self) {
        let file = self
            .plan
            .lab
            .profile
            .iter()
            .find(|name| !LinkProfile::is_built_in(name));
        self.differences.extend(file.map(|file| {
            format!("the run directory has no copy of {file}; using the file as it is now")
        }));
    }

    /// Notes if the original ran on servers that it had not started.
    fn note_foreign_servers(&mut self, run_dir: &RunDir) {
        let facts = std::fs::read(run_dir.file("facts.json")).unwrap_or_default();
        let facts: Value = serde_json::from_slice(&facts).unwrap_or_default();
        if facts["setup"]["place"].is_object() {
            self.differences.push(
                "the original ran on servers that were already running; using a new lab with the \
                 scenario's settings, and without their data"
                    .to_owned(),
            );
        }
    }

    /// Locates the servers, validates the lab, and prints the warnings and the differences.
    pub(super) fn prepare(
        &self,
        context: &Context,
        has_several_labs: bool,
    ) -> Result<ServerSelection, LabError> {
        let servers = ServerSelection::of(&self.plan.lab.setup).map_err(|error| {
            if self.has_other_servers {
                return error;
            }
            let cause = format!(
                "the original run had {}, but {}",
                self.record.server, error.cause
            );
            let advice = error.hint.as_deref().map(|hint| format!(": {hint}"));
            let hint = format!(
                "choose a server with --server{}",
                advice.unwrap_or_default()
            );
            LabError::new(error.exit, cause).hint(hint)
        })?;
        if has_several_labs {
            self.plan.lab.check_several_labs(false)?;
        }

        let warnings = self.plan.validate_lab(&servers)?;
        for warning in self.differences.iter().chain(&warnings) {
            context.out.warn(warning);
        }
        Ok(servers)
    }

    /// Prints a warning if the servers of an attempt report another version than the original's.
    pub(super) fn warn_about_other_servers(&self, context: &Context, attempt: &RunRecord) {
        let have_started = !self.record.servers.is_empty() && !attempt.servers.is_empty();
        if have_started && !self.has_other_servers && attempt.server != self.record.server {
            context.out.warn(&format!(
                "the original run had {}, but this one has {}",
                self.record.server, attempt.server
            ));
        }
    }
}

/// Returns true if a `--server` value names a file or a directory that exists.
fn is_present(server: &str) -> bool {
    Path::new(server.strip_prefix("apache:").unwrap_or(server)).exists()
}
