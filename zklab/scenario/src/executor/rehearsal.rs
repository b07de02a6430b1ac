//! Records what a rehearsal adds to a run: the state of its imported data, and its target.

use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::node::NamedServer;
use zklab_ensemble::observe::imported_znodes::ImportComparison;
use zklab_ensemble::supervisor::protocol::Request;

use super::Executor;

impl Executor {
    /// Compares the imported znodes with those of the running servers, if the case has imported any.
    pub(crate) async fn compare_import(&self) {
        if !self.records().facts.setup.has_imported_data {
            return;
        }

        let _activity = self.lab.progress.begin("comparing the imported znodes");
        let compared = self.lab.call(Request::CompareImport).await;
        let comparison = compared.unwrap_or_else(|failure| ImportComparison {
            errors: vec![failure.cause],
            ..ImportComparison::default()
        });
        self.records().facts.data.import = Some(comparison);
    }

    /// Names the target in the result, if a step has tried to upgrade the servers.
    pub(super) async fn note_upgrade(&self, request: &FaultRequest, has_succeeded: bool) {
        let FaultRequest::Restart(restart) = request else {
            return;
        };
        if restart.named_server != Some(NamedServer::Upgrade) {
            return;
        }

        let target = self.plan.lab.setup.upgrade_to.as_deref();
        let note = match (self.lab.status().await, target) {
            (Ok(status), None | Some("zkd")) if has_succeeded => {
                format!("upgraded to {}", status.server)
            }
            (Ok(status), Some(word)) if has_succeeded => {
                format!("upgraded to {} ({word})", status.server)
            }
            _ => format!("the target was {}", target.unwrap_or("zkd")),
        };

        let notes = &mut self.records().facts.notes;
        if !notes.contains(&note) {
            notes.push(note);
        }
    }
}
