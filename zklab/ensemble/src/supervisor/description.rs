//! The options of a lab, as a plan, a run directory and the supervisor have them.
//!
//! Each field has a row in the table of lab options, in `spec::lab::options` of `zklab-scenario`.

use serde::{Deserialize, Serialize};
use zklab_base::error::LabError;
use zklab_base::id::NodeId;
use zklab_net::links::NetKind;

use super::import::ImportSource;
use super::lab_dir::DataLocation;
use crate::cluster::apps::AppRequest;
use crate::disk::InterceptMode;
use crate::node::Settings;

/// The values of `data` that do not name a directory.
pub const DATA_KINDS: [&str; 3] = ["auto", "tmpfs", "disk"];

/// All options of one lab, from which every command starts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabDescription {
    /// Number of voters.
    pub nodes: u8,
    /// Number of observers.
    pub observers: u8,
    /// `tickTime`, in microseconds.
    pub tick_us: u64,
    /// The kind of network.
    pub net: NetKind,
    /// Location of the data: `auto`, `tmpfs`, `disk` or a directory.
    pub data: String,
    /// Name or path of the link profile.
    pub profile: Option<String>,
    /// The options that a seed does not choose.
    pub setup: LabSetup,
}

/// The servers, settings, initial data and applications of a lab.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabSetup {
    /// The `--server` value. The default is zkd.
    pub server: Option<String>,
    /// The nodes that run another server, each with its `--server` value.
    pub version_of: Vec<(NodeId, String)>,
    /// The `--upgrade-to` value. The default is zkd.
    pub upgrade_to: Option<String>,
    /// Additional settings for all servers.
    pub settings: Settings,
    /// Applications to run in the lab.
    pub apps: Vec<AppRequest>,
    /// Time after which an application that exits on its own is restarted.
    pub restart_apps_us: Option<u64>,
    /// Whether the lab has the client relay even if no step needs it.
    pub forces_relay: bool,
    /// The node that must be the leader when the workload starts. The runner elects it.
    pub leader: Option<NodeId>,
    /// Existing data, of which every node gets a copy.
    pub from: Option<ImportSource>,
    /// What was kept and replaced of a `zoo.cfg` that the scenario itself names.
    pub import_notes: Vec<String>,
    /// The first client port on 127.0.0.1, if the user chose it.
    pub publish: Option<u16>,
    /// Whether the traffic between the servers is not decoded.
    pub no_wire: bool,
    /// The disk calls that are intercepted even if no step needs that.
    pub disks: InterceptMode,
}

impl LabDescription {
    /// Returns the number of voters and observers.
    #[must_use]
    pub fn total_nodes(&self) -> u8 {
        self.nodes.saturating_add(self.observers)
    }

    /// Returns the servers' `tickTime`, in whole milliseconds.
    #[must_use]
    pub fn tick_ms(&self) -> u64 {
        (self.tick_us / 1000).max(1)
    }

    /// Returns true if the data is in a directory of the user.
    #[must_use]
    pub fn has_data_directory(&self) -> bool {
        !DATA_KINDS.contains(&self.data.as_str())
    }

    /// Returns the location that a value of `data` names. A directory gets an absolute path, because
    /// the supervisor has a different working directory.
    #[must_use]
    pub fn data_location(data: &str) -> DataLocation {
        match data {
            "auto" => DataLocation::with_enough_space(),
            "tmpfs" => DataLocation::Tmpfs,
            "disk" => DataLocation::Disk,
            dir => DataLocation::Dir(std::path::absolute(dir).unwrap_or_else(|_| dir.into())),
        }
    }

    /// Rejects the options that only one lab can have, for a command that starts several.
    ///
    /// # Errors
    /// Fails if the labs would share their data or, with `is_parallel`, their ports.
    pub fn check_several_labs(&self, is_parallel: bool) -> Result<(), LabError> {
        if self.has_data_directory() {
            let error = LabError::usage("--data with a directory cannot be used for several labs");
            return Err(error.hint("use --data disk, or --from DIR to start each lab from a copy"));
        }
        if is_parallel && self.setup.publish.is_some() {
            let error = LabError::usage("--publish cannot be used for several labs at once");
            return Err(error.hint("only one lab can have the port; remove --publish"));
        }
        Ok(())
    }
}

impl LabSetup {
    /// Returns the application names, which steps may use like node names.
    #[must_use]
    pub fn app_names(&self) -> Vec<String> {
        self.apps.iter().map(|app| app.name.clone()).collect()
    }

    /// Returns true if an option cannot be applied to servers that are already running.
    #[must_use]
    pub fn needs_new_servers(&self) -> bool {
        self.settings != Settings::default()
            || self.server.is_some()
            || !self.version_of.is_empty()
            || self.upgrade_to.is_some()
            || self.from.is_some()
            || self.publish.is_some()
    }
}
