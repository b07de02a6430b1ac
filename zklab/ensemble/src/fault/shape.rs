//! Checks the names in a step against the nodes and applications that a scenario's lab will have.

use zklab_base::error::{LabError, closest_match};
use zklab_base::id::NodeId;

use super::owner::OWNER;
use crate::cluster::select::{self, ALL_APPS_SELECTOR, HOST_CLIENTS_SELECTOR, SEPARATORS};

/// The nodes and applications of a lab that need not be running.
#[derive(Clone, Copy, Debug)]
pub(super) struct LabShape<'a> {
    /// The highest node id.
    pub(super) last_node: u8,
    pub(super) apps: &'a [String],
}

impl LabShape<'_> {
    pub(super) fn has_app(&self, name: &str) -> bool {
        self.apps.iter().any(|app| app == name)
    }

    /// Checks selectors of nodes.
    pub(super) fn check_nodes(&self, selectors: &[String]) -> Result<(), LabError> {
        select::split(selectors).try_for_each(|name| self.check_node(name))
    }

    /// Checks selectors of either nodes or applications. `server_option` is an option of the step
    /// that applies only to servers.
    pub(super) fn check_processes(
        &self,
        selectors: &[String],
        server_option: Option<&str>,
    ) -> Result<(), LabError> {
        select::split(selectors).try_for_each(|name| self.check_node_or_app(name))?;

        let Some(app) = select::split(selectors).find(|name| self.has_app(name)) else {
            return Ok(());
        };
        if let Some(option) = server_option {
            let cause = format!("{option:?} applies only to servers, not to {app}");
            return Err(LabError::usage(cause));
        }
        if select::split(selectors).any(|name| !self.has_app(name)) {
            return Err(
                LabError::usage("cannot mix applications and servers in one step")
                    .hint("use one step for the applications and another for the servers"),
            );
        }
        Ok(())
    }

    /// Checks selectors of links. An end may also be an application, `apps` or `clients`.
    pub(super) fn check_links(&self, selectors: &[String]) -> Result<(), LabError> {
        for end in selectors.iter().flat_map(|link| link.split(SEPARATORS)) {
            let is_all_apps = end == ALL_APPS_SELECTOR && !self.apps.is_empty();
            if end != HOST_CLIENTS_SELECTOR && !is_all_apps {
                self.check_node_or_app(end)?;
            }
        }
        Ok(())
    }

    fn check_node_or_app(&self, name: &str) -> Result<(), LabError> {
        match name {
            _ if self.has_app(name) => Ok(()),
            OWNER => Err(LabError::usage("\"owner\" needs the path of a znode")
                .hint("isolate owner /lock, or for a link: cut owner:n1 owner /lock")),
            _ => self.check_node(name),
        }
    }

    /// Checks the name or the role of a node.
    pub(super) fn check_node(&self, name: &str) -> Result<(), LabError> {
        let is_valid = match name.parse::<NodeId>() {
            Ok(id) => id.0 <= self.last_node,
            Err(_) => select::is_node_selector(name),
        };
        if is_valid {
            return Ok(());
        }

        let names = Vec::from_iter((1..=self.last_node).map(|id| NodeId(id).to_string()));
        let known = Vec::from_iter(names.iter().map(String::as_str).chain(select::ROLES));
        Err(unknown_name("node", name, &known))
    }
}

/// Returns the error for a name that is not in `known`, with the closest match as a suggestion.
pub(super) fn unknown_name(what: &str, name: &str, known: &[&str]) -> LabError {
    let guess = closest_match(name, known.iter().copied())
        .map(|near| format!("; did you mean {near}?"))
        .unwrap_or_default();
    LabError::usage(format!("unknown {what} {name:?}{guess}"))
        .hint(format!("one of {}", known.join(", ")))
}
