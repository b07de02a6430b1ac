//! Converts the description of a lab to the request that starts it. Every command does that here.

use std::path::{Path, PathBuf};

use zklab_base::error::LabError;
use zklab_base::id::NodeId;
use zklab_ensemble::fault::LinkProfile;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::node::{ServerKind, Settings};
use zklab_ensemble::supervisor::description::LabDescription;
use zklab_ensemble::supervisor::protocol::UpRequest;

use crate::plan::Plan;
use crate::plan::servers::ServerSelection;
use crate::spec::condition::WhenCondition;
use crate::spec::private;

/// Returns the request that starts a lab under a name. `servers` are the located programs of the
/// lab's `server` and `version_of`.
///
/// # Errors
/// Fails if the link profile, a saved secret or the server of an upgrade is not found.
pub fn up_request(
    name: String,
    mut lab: LabDescription,
    servers: &ServerSelection,
) -> Result<UpRequest, LabError> {
    let profile = lab.profile.as_deref().map(LinkProfile::open).transpose()?;

    let setup = &mut lab.setup;
    private::resolve(&mut setup.settings)?;
    for app in &setup.apps {
        private::check_command(&app.command)?;
    }
    if let Some(from) = &mut setup.from {
        private::check_is_present(&from.dir.to_string_lossy())?;
        from.dir = absolute(&from.dir);
        from.logs = from.logs.as_deref().map(absolute);
    }

    let upgrade_to = setup.upgrade_to.as_deref();
    let upgrade_to = upgrade_to.map(|word| ServerKind::find(Some(word)));
    let mut request = UpRequest {
        version_of: servers.of_single_nodes(lab.total_nodes()),
        upgrade_to: upgrade_to.transpose()?,
        profile: profile.map(Box::new),
        ..UpRequest::new(name, lab, servers.server.clone())
    };
    if !request.lab.setup.apps.is_empty() {
        request.allow_long_sessions();
    }
    Ok(request)
}

/// Makes a path absolute, because the supervisor has a different working directory.
fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

impl Plan {
    /// Validates the plan's lab for these servers, and returns the warnings about its settings.
    ///
    /// # Errors
    /// Fails if an option is invalid, or contradicts another option or a step.
    pub fn validate_lab(&self, servers: &ServerSelection) -> Result<Vec<String>, LabError> {
        self.validate_request(&self.lab_request(String::new(), servers)?)
    }

    pub(crate) fn validate_request(&self, request: &UpRequest) -> Result<Vec<String>, LabError> {
        if let Some(leader) = self
            .lab
            .setup
            .leader
            .filter(|leader| *leader > NodeId(self.lab.nodes))
        {
            let cause = format!(
                "lab.leader is {leader}, but the voters are n1 to n{}",
                self.lab.nodes
            );
            return Err(LabError::usage(cause).hint("raise --nodes"));
        }
        let mut commands = self.steps.iter().filter_map(|step| step.exec_command());
        commands.try_for_each(private::check_command)?;

        if let Some(id) = self.step_needing_messages() {
            let cause = format!("step {id:?} needs the messages between the servers");
            if self.lab.setup.no_wire {
                return Err(LabError::usage(cause).hint("remove --no-wire"));
            }
            if self.lab.setup.settings.has_quorum_tls() {
                let error = LabError::usage(format!("{cause}, but sslQuorum encrypts them"));
                return Err(error.hint("add --set sslQuorum=false"));
            }
        }
        Ok([self.lab.setup.import_notes.clone(), request.validate()?].concat())
    }

    /// Returns the settings of the lab, and those that its steps add, with their real values.
    pub(crate) fn all_settings(&self) -> Settings {
        let mut all = self.lab.setup.settings.clone();
        // The lab does not start with a value that is missing.
        let _ = private::resolve(&mut all);

        for (_, parsed) in self.parsed_steps() {
            if let FaultRequest::Restart(restart) = &parsed.request {
                all.config.extend_from_slice(&restart.changes.set);
                all.jvm.extend_from_slice(&restart.changes.jvm);
            }
        }
        all
    }

    /// Returns the id of a step that waits for a message between servers, or withholds one.
    fn step_needing_messages(&self) -> Option<&str> {
        let mut steps = self.steps.iter();
        let waiting = steps.find(|step| matches!(step.when, Some(WhenCondition::Wire(_))));
        let withholding = self.parsed_steps().find_map(|(step, parsed)| {
            matches!(parsed.request, FaultRequest::Withhold(_)).then_some(step)
        });
        waiting.or(withholding).map(|step| step.id.as_str())
    }

    /// Returns the request for the plan's lab, with the features that its steps need.
    pub(crate) fn lab_request(
        &self,
        name: String,
        servers: &ServerSelection,
    ) -> Result<UpRequest, LabError> {
        let mut request = up_request(name, self.lab.clone(), servers)?;
        request.seed = self.seed.0;
        request.lab.setup.disks = self.lab.setup.disks.max(self.intercept_mode());
        request.clocks = self.first_step_skewing_clock().is_some();
        request.lab.setup.forces_relay = self.needs_relay();
        // The canaries provide the timing, and polling would load the servers that they measure.
        request.polls_slowly = self.canaries.is_some();

        if self.has_commands() {
            request.allow_long_sessions();
        }
        Ok(request)
    }
}
