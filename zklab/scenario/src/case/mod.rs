//! One run of a scenario with one seed, and the place at which it runs.

pub(crate) mod full_disks;
mod record;

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use zklab_base::error::LabError;
use zklab_ensemble::supervisor::protocol::UpRequest;
use zklab_net::links::NetKind;

use crate::artifacts::RunDir;
use crate::kubernetes::ClusterTarget;
use crate::lab::existing::ExistingLab;
use crate::lab::progress::CaseProgress;
use crate::plan::Plan;
use crate::plan::servers::ServerSelection;
use crate::program;

/// Startup timeout of a case with only zkd servers, generous enough for a busy host.
const ZKD_STARTUP_TIMEOUT_MS: u64 = 30_000;
/// Startup timeout of a case with Apache ZooKeeper servers.
const APACHE_STARTUP_TIMEOUT_MS: u64 = 120_000;

/// Where the servers of a case run.
#[derive(Clone, Debug)]
pub enum Place {
    /// In a lab that the case starts and stops.
    New,
    /// In a lab that is already running, and that the case leaves as it was.
    Existing(ExistingLab),
    /// In the pods of a StatefulSet.
    Cluster(Arc<ClusterTarget>),
}

impl Place {
    /// Returns true if the case starts its own lab.
    #[must_use]
    pub fn is_new(&self) -> bool {
        matches!(self, Self::New)
    }

    /// Returns the lab, if it is already running.
    #[must_use]
    pub fn existing(&self) -> Option<&ExistingLab> {
        match self {
            Self::Existing(existing) => Some(existing),
            _ => None,
        }
    }
}

/// One run of a scenario with one seed, and the environment that it runs in.
#[derive(Clone, Debug)]
pub struct Case {
    /// The plan to execute.
    pub plan: Plan,
    /// The server programs to test.
    pub servers: ServerSelection,
    /// The kind of network to use.
    pub net: NetKind,
    /// Path of the run directory.
    pub folder: PathBuf,
    /// A host stall longer than this, in microseconds, can excuse a missed expectation.
    pub stall_limit_us: u64,
    /// Where the servers run.
    pub place: Place,
    /// The lab options with which `zklab run` repeats the case from its scenario, apart from
    /// `--server`. `None` if only the run directory describes the lab.
    pub lab_options: Option<Vec<OsString>>,
    /// Receives what the case is doing.
    pub progress: CaseProgress,
}

impl Case {
    /// Builds the case that runs a plan on an existing lab, without its run directory.
    ///
    /// # Errors
    /// Fails like [`ExistingLab::check_support`].
    pub fn on_existing_lab(
        lab: &ExistingLab,
        plan: Plan,
        stall_limit_us: u64,
    ) -> Result<Self, LabError> {
        lab.check_support(&plan)?;
        Ok(Self {
            plan,
            servers: lab.servers(),
            net: lab.net,
            folder: PathBuf::new(),
            stall_limit_us,
            place: Place::Existing(lab.clone()),
            lab_options: Some(Vec::new()),
            progress: CaseProgress::default(),
        })
    }

    /// Cleans up after an interrupt: kills the user's programs and restores an existing lab to its
    /// initial state.
    pub fn clean_up(&self) {
        program::kill_leftover_programs(&self.folder);
        if let Place::Existing(existing) = &self.place {
            // Ignore the error: a lab that does not respond has already stopped.
            let _ = existing.restore();
        }
    }

    /// Saves the plan in the run directory, with the server that the case runs.
    pub(crate) fn save_plan(&self, run_dir: &RunDir) -> Result<(), LabError> {
        let mut plan = self.plan.clone();
        plan.lab.setup.server = Some(self.servers.word.clone()).filter(|word| word != "zkd");
        if self.place.existing().is_some() {
            plan.lab.setup.from = None;
        }
        run_dir.save_plan(&plan)
    }

    /// Returns the request that starts the case's lab, under a name that is unique on this host.
    pub(crate) fn lab_request(&self, start_us: u64) -> Result<UpRequest, LabError> {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("run-{}-{}-{number}", self.plan.seed, std::process::id());

        let mut request = self.plan.lab_request(name, &self.servers)?;
        request.lab.net = self.net;
        request.asked_us = start_us;
        request.lease = true;
        request.timeout_ms = if self.servers.has_apache() {
            APACHE_STARTUP_TIMEOUT_MS
        } else {
            ZKD_STARTUP_TIMEOUT_MS
        };
        Ok(request)
    }
}
