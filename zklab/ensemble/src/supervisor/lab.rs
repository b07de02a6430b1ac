//! A running lab: the resources that the supervisor holds for it, and their removal.

use std::sync::{Arc, OnceLock};

use tokio::sync::mpsc;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::LabError;
use zklab_base::id::NodeId;

use super::command_log::CommandLog;
use super::lab_dir::{self, CleanupList, LabDir, LabLock, RuntimeDir};
use super::packet_events::PacketObserverState;
use super::protocol::{AppInfo, DownReport, LabInfo, NodeInfo};
use super::znode_owners::OwnerTracker;
use crate::cluster::Ensemble;
use crate::fault::LinkProfile;
use crate::fault::context::FaultContext;
use crate::fault::owner::OwnerReport;
use crate::node::descendants;
use crate::node::tls::ClientFiles;
use crate::observe::imported_znodes::{ClientWrites, ImportedZnodes};
use crate::observe::stall::StallMeter;

/// A running lab, with the resources that the supervisor holds for it.
#[derive(Debug)]
pub struct Lab {
    /// The nodes and their network.
    pub ensemble: Arc<Ensemble>,
    /// Monitor of host stalls.
    pub stall: StallMeter,
    /// The active faults.
    pub faults: Arc<FaultContext>,
    /// Observer of the messages between servers.
    pub wire: Arc<PacketObserverState>,
    /// The link profile, which supplies the base settings of all links.
    pub(super) profile: Option<LinkProfile>,
    pub(super) commands: CommandLog,
    /// Serializes the adding and removing of nodes.
    pub(super) membership_lock: tokio::sync::Mutex<()>,
    pub(super) znode_owners: OwnerTracker,
    /// The imported znodes and the clients' writes to them, if a case will compare them.
    pub(super) import: OnceLock<(Arc<ImportedZnodes>, ClientWrites)>,
    /// The nodes whose directories an earlier lab has kept, whether or not this lab runs them.
    pub(super) inherited_nodes: Vec<NodeId>,
    pub(super) root: RuntimeDir,
    pub(super) dir: LabDir,
    /// Lock that marks the lab as owned by this process.
    pub(super) _lock: LabLock,
    /// Makes the supervisor exit, after a request has stopped the lab.
    pub(super) shutdown: mpsc::Sender<()>,
}

/// The data that a stopping lab deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DataRemoval {
    Nothing,
    /// The directories that this lab has created.
    Created,
    /// Also all that earlier labs with its name have kept.
    Everything,
}

impl DataRemoval {
    /// Converts the fields of `Request::Down`.
    pub(super) fn requested(keep_data: bool, is_named_by_user: bool) -> Self {
        match (keep_data, is_named_by_user) {
            (true, _) => Self::Nothing,
            (false, false) => Self::Created,
            (false, true) => Self::Everything,
        }
    }
}

impl Lab {
    /// Returns the current owner for a pattern of `--owner`, and logs that pattern.
    pub(super) async fn find_owner(&self, pattern: String) -> Result<OwnerReport, LabError> {
        let report = self.znode_owners.find(pattern.clone()).await?;
        if let Ok(app) = report.application(true) {
            self.commands.record_lookup(pattern, &report.path, app);
        }
        Ok(report)
    }

    /// Starts a node like [`FaultContext::start`]. Must be called on the main thread.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    pub fn start(&self, id: NodeId) -> Result<(), LabError> {
        self.faults.start(id)
    }

    /// Stops the servers and removes the lab's files, except for data that is to be kept.
    pub(super) async fn down(&self, removal: DataRemoval) -> Result<DownReport, LabError> {
        let begin = now_us();
        let spec = &self.ensemble.spec;
        let keeps_inherited = removal == DataRemoval::Created && !self.inherited_nodes.is_empty();
        let keep = removal == DataRemoval::Nothing || spec.keep_data || keeps_inherited;

        self.ensemble.forbid_process_starts();
        // Paused clients may outlive the lab, and must be resumed.
        self.ensemble.relay().heal_all().await;
        self.ensemble.stop_all(keep).await?;
        descendants::kill_marked_processes(std::process::id(), &spec.data_dir);
        self.save_cleanup_list(removal)?;
        self.root.remove(&self.dir)?;
        // An earlier lab may have kept its data on disk while this one used tmpfs, or the reverse.
        if removal == DataRemoval::Everything && !keep {
            self.root.remove_kept_data(&spec.name)?;
        }

        let has_data = !lab_dir::stored_nodes(&spec.data_dir).is_empty();
        Ok(DownReport {
            v: 1,
            cmd: "down".to_owned(),
            lab: spec.name.clone(),
            nodes: self.ensemble.ids().len(),
            ms: ms(now_us() - begin),
            kept: (keep && has_data).then(|| spec.data_dir.clone()),
        })
    }

    /// Saves the list of what has to be removed with the lab.
    pub(super) fn save_cleanup_list(&self, removal: DataRemoval) -> Result<(), LabError> {
        let spec = &self.ensemble.spec;
        let mut nodes = self.ensemble.ids();
        nodes.retain(|node| !self.inherited_nodes.contains(node));
        if removal == DataRemoval::Everything {
            nodes.extend(&self.inherited_nodes);
        }

        self.dir.save_cleanup_list(&CleanupList {
            data_dir: spec.data_dir.clone(),
            nodes,
            keep_data: spec.keep_data || removal == DataRemoval::Nothing,
            supervisor: std::process::id(),
        })
    }

    pub(super) fn info(&self) -> LabInfo {
        let ensemble = &self.ensemble;
        let leader = ensemble.serving_leader().map(|(id, _)| id);
        LabInfo {
            v: 1,
            lab: ensemble.spec.name.clone(),
            supervisor_pid: std::process::id(),
            start_us: ensemble.start_us,
            disks: ensemble.intercept_mode(),
            clocks: ensemble.spec.follows_clocks,
            relay: ensemble.relay_info(),
            tls_files: ClientFiles::of_lab(&ensemble.spec.data_dir),
            super_user_variable: ensemble.super_user_variable(),
            apps: ensemble
                .apps
                .iter()
                .map(|app| AppInfo {
                    name: app.request.name.clone(),
                    addr: ensemble
                        .net
                        .endpoint_address(app.place)
                        .map(|address| address.to_string()),
                    running: app.state_snapshot().process.is_some(),
                    restarts: app.restart_delay.get().is_some(),
                    log: app.log.clone(),
                })
                .collect(),
            nodes: ensemble
                .nodes()
                .iter()
                .map(|node| NodeInfo {
                    id: node.id,
                    addr: ensemble.net.client(node.id).to_string(),
                    secure_addr: ensemble.secure_address(node.id, false),
                    inside: format!(
                        "{}:{}",
                        ensemble.net.address(node.id),
                        ensemble.net.client_port()
                    ),
                    membership: node.membership,
                    running: ensemble.reported_state(node.id).process.is_some(),
                    leads: leader == Some(node.id),
                    log: node.log_file(),
                    config: node.config_file(),
                })
                .collect(),
        }
    }
}
