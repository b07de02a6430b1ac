//! The state on which all faults of one lab act.

use std::sync::Arc;

use zklab_base::error::LabError;
use zklab_base::event::FaultKind;
use zklab_base::id::NodeId;

use super::intercept::InterceptRules;
use super::links::active::LinkFaultSet;
use crate::cluster::Ensemble;
use crate::cluster::target::Target;

/// An ensemble together with the state needed to inject and heal its faults.
#[derive(Debug)]
pub struct FaultContext {
    /// The ensemble that the faults act on.
    pub ensemble: Arc<Ensemble>,
    /// The active link faults.
    pub link_faults: LinkFaultSet,
    /// The active rules that drop or hold messages.
    pub intercept_rules: Arc<InterceptRules>,
    /// Seed for the faults' random choices.
    pub seed: u64,
}

impl FaultContext {
    /// Starts a node's server unless it is running, and restores its links after a host failure.
    /// Must be called on the supervisor's main thread.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    pub fn start(&self, id: NodeId) -> Result<(), LabError> {
        let exit_faults = self
            .ensemble
            .active_faults_on(id, FaultKind::ends_processes);
        if exit_faults
            .iter()
            .any(|fault| self.link_faults.contains(&fault.id))
        {
            let is_healed = |fault_id: &str| exit_faults.iter().any(|fault| fault.id == fault_id);
            // No need to wait: the links are restored before the server has started.
            drop(self.link_faults.heal(&*self.ensemble.net, is_healed));
        }
        self.ensemble.start(id)
    }

    /// Starts a node like [`Self::start`], or an application.
    pub(crate) fn start_target(&self, target: Target) -> Result<(), LabError> {
        let lab = &self.ensemble;
        match target {
            Target::Node(id) => self.start(id),
            Target::App(_) => lab.start_app(&lab.target_name(target)),
            Target::HostClients => Err(lab.unsupported(target)),
        }
    }
}
