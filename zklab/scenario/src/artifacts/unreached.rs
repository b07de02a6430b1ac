//! `unreached-faults.json`: the chosen faults that a service never met.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};
use zklab_base::error::LabError;
use zklab_net::relay::OTHER_CLIENTS_APP_NAME;

use super::RunDir;

/// Name of the file with the [`UnreachedFaults`] in a run directory.
const UNREACHED_FILE: &str = "unreached-faults.json";

/// The names of the chosen faults that a service never met, by application.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct UnreachedFaults(BTreeMap<String, Vec<String>>);

impl UnreachedFaults {
    /// Reads the list from a run directory. It is empty unless the run tested a service.
    pub(crate) fn read(dir: &Path) -> Self {
        let text = std::fs::read(dir.join(UNREACHED_FILE)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Describes the faults as a sentence for the user, unless there are none.
    pub(crate) fn describe(&self) -> Option<String> {
        let clauses = self.0.iter().map(|(app, faults)| match app.as_str() {
            OTHER_CLIENTS_APP_NAME => format!("{} did not reach the service", faults.join(", ")),
            _ => format!("{} did not reach the application {app}", faults.join(", ")),
        });
        (!self.0.is_empty()).then(|| {
            format!(
                "{}; a fault needs a connected client, and drop-response a write (--faults selects \
                 the faults)",
                Vec::from_iter(clauses).join("; ")
            )
        })
    }

    pub(crate) fn add(&mut self, app: String, fault: &str) {
        self.0.entry(app).or_default().push(fault.to_owned());
    }

    pub(crate) fn save(&self, run_dir: &RunDir) -> Result<(), LabError> {
        run_dir.write_json(UNREACHED_FILE, self)
    }
}
