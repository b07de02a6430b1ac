//! The record of a case before it has run.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use zklab_base::clock::{ms, now_us};
use zklab_ensemble::node::secrets::HIDDEN;

use super::{Case, Place};
use crate::artifacts::record::{RunRecord, Verdict};
use crate::artifacts::source::RunSource;
use crate::artifacts::timestamp;
use crate::observe::host_monitor::describe_host;
use crate::program::shell::{shell_join, shell_path};
use crate::spec::builtin;

impl Case {
    /// Returns the inconclusive record for a case that this host cannot run.
    #[must_use]
    pub fn skipped_record(&self, reason: &str) -> RunRecord {
        RunRecord {
            verdict: Verdict::Inconclusive,
            exit: Verdict::Inconclusive.exit().code(),
            message: reason.to_owned(),
            folder: String::new(),
            shrink: String::new(),
            ..self.initial_record(now_us())
        }
    }

    /// Returns the record of the case when it starts.
    pub(crate) fn initial_record(&self, start_us: u64) -> RunRecord {
        let plan = &self.plan;
        let mut record = RunRecord {
            v: 1,
            name: plan.name.clone(),
            file: RunSource::Scenario(plan.file.clone()),
            seed: plan.seed,
            started: timestamp::utc_timestamp(),
            lab_start_us: start_us,
            // A lab that starts replaces this with the name and version that its servers report.
            server: match self.servers.word.strip_prefix("apache:") {
                Some(release) => format!("{} {release}", self.servers.server.name()),
                None => self.servers.server.name().to_owned(),
            },
            server_word: self.servers.word.clone(),
            version_of: self
                .servers
                .version_of
                .iter()
                .map(|(node, word, _)| (*node, word.clone()))
                .collect(),
            net: self.net.to_string(),
            nodes: plan.lab.nodes,
            observers: plan.lab.observers,
            verdict: Verdict::Pass,
            host_stall_limit_ms: ms(self.stall_limit_us),
            repro: self.repro_command(),
            shrink: format!("zklab shrink {}", shell_path(&self.folder)),
            folder: self.folder.display().to_string(),
            versions: BTreeMap::from([("zklab".to_owned(), env!("CARGO_PKG_VERSION").to_owned())]),
            machine: describe_host(),
            ..RunRecord::default()
        };
        if let Place::Cluster(cluster) = &self.place {
            cluster.label_record(plan, &self.servers.word, &self.folder, &mut record);
        }
        record
    }

    /// Returns the command that reproduces the case. A scenario that is neither a file nor built in
    /// can only be replayed from the run directory.
    fn repro_command(&self) -> String {
        let plan = &self.plan;
        let has_scenario = Path::new(&plan.file).exists() || builtin::by_name(&plan.file).is_some();
        // The run directory has the secrets that the options have lost.
        let is_complete = |options: &&Vec<OsString>| !shell_join(options).contains(HIDDEN);
        let options = self.lab_options.as_ref().filter(is_complete);
        let Some(options) = options.filter(|_| has_scenario) else {
            return format!("zklab replay {}", shell_path(&self.folder));
        };

        let is_default = self.servers.word == "zkd" && plan.lab.setup.server.is_none();
        let server = if is_default || self.place.existing().is_some() {
            String::new()
        } else {
            format!(" --server {}", shell_path(&self.servers.word))
        };
        let on = self.place.existing();
        let on = on.map_or_else(String::new, |lab| format!(" -L {}", shell_path(&lab.name)));
        let file = shell_path(&plan.file);
        let options = shell_join(options);
        let command = format!(
            "zklab{on} run {file} --seed {}{server} {options}",
            plan.seed
        );
        command.trim_end().to_owned()
    }
}
