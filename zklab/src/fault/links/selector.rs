//! Resolves link selectors: `n1:n2` (both directions), `n1>n2` (one direction) and `n1` (all links
//! to other nodes).
//!
//! An endpoint can also be a role, an application (`web:n1`), or `clients` for all connections from
//! the host.

use super::partition::{self, LinkEnds};
use crate::ensemble::apps::CLIENTS_SELECTOR;
use crate::ensemble::status::{self, Status};
use crate::ensemble::{Ensemble, select};
use crate::error::{LabError, closest_match};
use crate::id::NodeId;

/// Resolver of node and link selectors. It probes the nodes only if a selector uses a role.
#[derive(Debug)]
pub struct SelectorResolver<'a> {
    lab: &'a Ensemble,
    /// The probed status, or `None` if no selector uses a role.
    status: Option<Status>,
}

impl<'a> SelectorResolver<'a> {
    /// Creates a resolver for these selectors.
    pub async fn new(lab: &'a Ensemble, selectors: &[String]) -> Self {
        let has_no_role = |word: &String| {
            word.split([':', '>', ',']).map(str::trim).all(|part| {
                part == "all" || part.parse::<NodeId>().is_ok() || lab.client_slot(part).is_some()
            })
        };
        let status = if selectors.iter().all(has_no_role) {
            None
        } else {
            Some(status::probe(lab).await)
        };
        Self { lab, status }
    }

    /// Returns the network slots of the endpoints that a selector matches.
    ///
    /// # Errors
    /// Fails if the selector matches nothing.
    pub fn nodes(&self, selector: &str) -> Result<Vec<usize>, LabError> {
        let word = selector.trim();
        if word == "all" {
            return Ok(self.lab.slots());
        }
        let names = word.split(',').map(str::trim);
        let (clients, others): (Vec<&str>, Vec<&str>) =
            names.partition(|name| self.lab.client_slot(name).is_some());
        let mut slots: Vec<usize> = clients
            .iter()
            .filter_map(|name| self.lab.client_slot(name))
            .collect();
        if !others.is_empty() {
            let servers = self.servers(&others.join(","));
            slots.extend(servers.map_err(|failure| self.suggest_app_name(&others, failure))?);
        }
        Ok(slots)
    }

    /// Adds a hint to `failure` if an unknown name resembles an application's name or `clients`.
    fn suggest_app_name(&self, names: &[&str], failure: LabError) -> LabError {
        let apps = self.lab.apps.iter().map(|app| app.request.name.as_str());
        let known: Vec<&str> = apps.chain([CLIENTS_SELECTOR]).collect();
        let mut guesses = names
            .iter()
            .filter_map(|word| closest_match(word, known.iter().copied()));
        match guesses.next() {
            Some(guess) => failure.hint(format!("did you mean {guess}?")),
            None => failure,
        }
    }

    fn servers(&self, selector: &str) -> Result<Vec<usize>, LabError> {
        let chosen = match &self.status {
            Some(now) => select::nodes(now, &[selector.to_owned()])?,
            None => selector
                .split(',')
                .map(|word| select::node_by_name(self.lab, word.trim()))
                .collect::<Result<_, _>>()?,
        };
        Ok(chosen.into_iter().map(NodeId::index).collect())
    }

    /// Returns the links that a selector matches.
    ///
    /// # Errors
    /// Fails if the selector matches no link.
    pub fn links(&self, selector: &str) -> Result<Vec<LinkEnds>, LabError> {
        let links = if let Some((from, to)) = selector.split_once('>') {
            partition::one_way(&self.nodes(from)?, &self.nodes(to)?)
        } else if let Some((one, other)) = selector.split_once(':') {
            partition::between(&self.nodes(one)?, &self.nodes(other)?)
        } else {
            partition::between(&self.nodes(selector)?, &self.lab.slots())
        };
        if links.is_empty() {
            return Err(
                LabError::usage(format!("{selector:?} is not a link between two nodes")).hint(
                    "use n1:n2 (both directions), n1>n2 (one direction), n1 (all links to \
                        other nodes) or clients:n1 (clients outside the lab)",
                ),
            );
        }
        Ok(links)
    }

    /// Returns the links that the selectors match, sorted and without duplicates.
    ///
    /// # Errors
    /// Fails if a selector matches no link.
    pub fn all_links(&self, selectors: &[String]) -> Result<Vec<LinkEnds>, LabError> {
        let mut links = Vec::new();
        for word in selectors {
            links.extend(self.links(word)?);
        }
        links.sort_unstable();
        links.dedup();
        Ok(links)
    }
}

/// Returns the name of a link between two nodes, such as `n1>n2`.
#[must_use]
pub fn link_name((from, to): LinkEnds) -> String {
    format!("{}>{}", NodeId::from_index(from), NodeId::from_index(to))
}

/// Returns the names of links whose endpoints can be nodes, applications or `clients`.
#[must_use]
pub fn link_names(lab: &Ensemble, links: &[LinkEnds]) -> Vec<String> {
    let name = |(from, to): &LinkEnds| format!("{}>{}", lab.slot_name(*from), lab.slot_name(*to));
    links.iter().map(name).collect()
}
