//! What every command has: the global options, the lab that it addresses, and its signals.

pub(crate) mod hangup;
pub(crate) mod interrupt;
pub(crate) mod seed;

use serde::de::DeserializeOwned;
use zklab_base::error::{Exit, LabError};
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::select;
use zklab_ensemble::cluster::status::Status;
use zklab_ensemble::fault::owner::OwnerReport;
use zklab_ensemble::supervisor::client::Connection;
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{LabInfo, NodeInfo, Request};
use zklab_net::probe::login::Login;

use crate::output::Printer;

/// Global options and output settings passed to every command.
#[derive(Debug)]
pub(crate) struct Context {
    /// Time at which the program started.
    pub(crate) started_us: u64,
    /// Name of the target lab.
    pub(crate) lab: String,
    /// Whether the lab was named on the command line, rather than by `ZKLAB_LAB` or by default.
    pub(crate) is_lab_explicit: bool,
    /// Output for results and messages.
    pub(crate) out: Printer,
}

impl Context {
    /// Sends a request to the lab's supervisor and returns its response.
    pub(crate) fn request_supervisor<T: DeserializeOwned>(
        &self,
        request: &Request,
    ) -> Result<T, LabError> {
        call_supervisor(&self.lab, request)
    }

    pub(crate) fn find_owner(&self, path: &str) -> Result<OwnerReport, LabError> {
        let path = path.to_owned();
        self.request_supervisor(&Request::Owner { path })
    }

    /// Resolves node selectors; no selectors means all nodes. Queries the lab's status only if a
    /// selector is not a node name.
    pub(crate) fn select_nodes<'a>(
        &self,
        info: &'a LabInfo,
        selectors: &[String],
    ) -> Result<Vec<&'a NodeInfo>, LabError> {
        select::reject_count_before_role(selectors)?;
        let selectors = &select::expand_all_numbers(selectors);
        let ids: Vec<NodeId> = info.nodes.iter().map(|node| node.id).collect();
        let is_name = |word: &str| word.parse::<NodeId>().is_ok();
        let chosen = if selectors.is_empty() {
            ids
        } else if select::split(selectors).all(is_name) {
            let names = select::split(selectors);
            let names = names.map(|word| select::find_node(&info.lab, &ids, word));
            names.collect::<Result<_, _>>()?
        } else {
            select::nodes(
                &self.request_supervisor::<Status>(&Request::Status)?,
                selectors,
            )?
        };
        let nodes = info.nodes.iter();
        Ok(nodes.filter(|node| chosen.contains(&node.id)).collect())
    }
}

/// Returns the identity of a lab's own clients.
pub(crate) fn lab_login(lab: &str) -> Result<Login, LabError> {
    Ok(RuntimeDir::open()?.lab_dir(lab)?.login())
}

/// Sends a request to the supervisor of `lab` and returns its response.
pub(crate) fn call_supervisor<T: DeserializeOwned>(
    lab: &str,
    request: &Request,
) -> Result<T, LabError> {
    Connection::open(&RuntimeDir::open()?, lab)?
        .call(request, |_| true)?
        .ok_or_else(|| LabError::new(Exit::Interrupted, "interrupted"))
}
