//! Validates the request for a new lab, before anything is created.
//!
//! The commands call this to show the warnings and to fail early. The supervisor calls it too,
//! because any program can send it a request.

use zklab_base::error::LabError;
use zklab_base::id::NodeId;
use zklab_net::links::NetKind;

use super::import;
use super::lab_dir::DataLocation;
use super::protocol::UpRequest;
use crate::cluster::apps;
use crate::node::{ServerKind, credentials};

impl UpRequest {
    /// Validates the options, and returns the warnings about the settings.
    ///
    /// # Errors
    /// Fails if an option is invalid, or cannot apply to this lab.
    pub fn validate(&self) -> Result<Vec<String>, LabError> {
        self.check_nodes()?;
        credentials::for_nodes(
            std::slice::from_ref(&self.lab.setup.settings),
            credentials::PUBLIC_SUPER_USER,
        )?;
        self.check_network()?;
        (self.servers())
            .try_for_each(|server| self.lab.setup.settings.check_tls_support(server))?;

        apps::check(&self.lab.setup.apps)?;
        if self.lab.setup.restart_apps_us.is_some() && self.lab.setup.apps.is_empty() {
            return Err(
                LabError::usage("cannot restart applications: the lab has none")
                    .hint("add them with --app NAME=COMMAND, or in lab.apps"),
            );
        }

        if let DataLocation::Dir(dir) = &self.data {
            import::reject_server_data_dir(dir)?;
        }
        if let Some(from) = &self.lab.setup.from {
            from.find()?;
        }
        self.setting_warnings()
    }

    /// Returns the warnings about the settings. Fails if a zkd server of the lab would reject one.
    pub(super) fn setting_warnings(&self) -> Result<Vec<String>, LabError> {
        let has_zkd = self.servers().any(ServerKind::has_feed);
        self.lab
            .setup
            .settings
            .warnings_for(has_zkd, self.lab.tick_ms())
    }

    fn check_nodes(&self) -> Result<(), LabError> {
        let total = usize::from(self.lab.nodes) + usize::from(self.lab.observers);
        if self.lab.nodes == 0 || total > usize::from(NodeId::MAX) {
            return Err(LabError::usage(format!(
                "cannot start {} voters and {} observers: a lab has between 1 and {} nodes",
                self.lab.nodes,
                self.lab.observers,
                NodeId::MAX
            )));
        }

        let mut nodes = self.version_of.iter().map(|(node, _)| node);
        match nodes.find(|node| usize::from(node.0) > total) {
            Some(unknown) => Err(LabError::usage(format!(
                "--version-of names {unknown}, but the nodes are n1 to n{total}"
            ))),
            None => Ok(()),
        }
    }

    fn check_network(&self) -> Result<(), LabError> {
        let cause = match self.lab.net {
            NetKind::Loopback if self.profile.is_some() => {
                "link profiles are unavailable on a loopback network"
            }
            NetKind::Loopback
                if self.lab.setup.publish.is_some() && !self.lab.setup.forces_relay =>
            {
                "--publish needs --relay on a loopback network, which forwards no ports"
            }
            _ => return Ok(()),
        };
        Err(LabError::usage(cause).hint("remove --net loopback"))
    }

    /// Returns the default server, and those of single nodes.
    pub(super) fn servers(&self) -> impl Iterator<Item = &ServerKind> {
        let others = self.version_of.iter().map(|(_, server)| server);
        others.chain([&self.server])
    }
}
