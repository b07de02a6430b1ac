//! Resolves link selectors: `n1:n2` (both directions), `n1>n2` (one direction) and `n1` (all links
//! to other nodes).
//!
//! An endpoint can also be a role, an application (`web:n1`), `apps` for all applications, or
//! `clients` for all connections from the host.

use zklab_base::error::LabError;
use zklab_base::id::NodeId;

use super::partition::{self, LATER_NODE, LinkEnds};
use crate::cluster::Ensemble;
use crate::cluster::select::ALL_APPS_SELECTOR;
use crate::cluster::status::Status;
use crate::cluster::status_probe::probe_all_nodes;
use crate::cluster::target::{self, Target};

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
                ["all", ALL_APPS_SELECTOR].contains(&part)
                    || part.parse::<NodeId>().is_ok()
                    || lab.non_node_target(part).is_some()
            })
        };
        let status = if selectors.iter().all(has_no_role) {
            None
        } else {
            Some(probe_all_nodes(lab).await)
        };
        Self { lab, status }
    }

    /// Returns the network slots of the endpoints that a selector matches.
    ///
    /// # Errors
    /// Fails if the selector matches nothing.
    pub(crate) fn slots_matching(&self, selector: &str) -> Result<Vec<usize>, LabError> {
        let targets = self.targets(&[selector.to_owned()])?;
        Ok(targets.into_iter().map(Target::slot).collect())
    }

    /// Returns the targets that the selectors match, without duplicates.
    ///
    /// # Errors
    /// Fails if a selector matches nothing.
    pub(crate) fn targets(&self, selectors: &[String]) -> Result<Vec<Target>, LabError> {
        target::resolve(self.lab, self.status.as_ref(), selectors)
    }

    /// Returns the links that a selector matches.
    ///
    /// # Errors
    /// Fails if the selector matches no link.
    pub fn links(&self, selector: &str) -> Result<Vec<LinkEnds>, LabError> {
        let links = if let Some((from, to)) = selector.split_once('>') {
            partition::one_way(&self.slots_matching(from)?, &self.slots_matching(to)?)
        } else if let Some((one, other)) = selector.split_once(':') {
            partition::between(&self.slots_matching(one)?, &self.slots_matching(other)?)
        } else {
            partition::between(&self.slots_matching(selector)?, &self.lab.slots())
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

    /// Returns the links to and from a [`LATER_NODE`] that the selectors match: those of `all`, and
    /// of a node that is named without a peer.
    pub(crate) fn later_links(&self, selectors: &[String]) -> Result<Vec<LinkEnds>, LabError> {
        let slots = |word: &str| -> Result<Vec<usize>, LabError> {
            let mut slots = self.slots_matching(word)?;
            slots.extend((word.trim() == "all").then_some(LATER_NODE));
            Ok(slots)
        };
        let mut links = Vec::new();
        for selector in selectors {
            let (one, other) = selector.split_once(['>', ':']).unwrap_or((selector, "all"));
            for from in slots(one)? {
                for to in slots(other)? {
                    links.push((from, to));
                    links.extend((!selector.contains('>')).then_some((to, from)));
                }
            }
        }
        links.retain(|(from, to)| *from.max(to) == LATER_NODE);
        links.sort_unstable();
        links.dedup();
        Ok(links)
    }

    /// Returns the links that the selectors match, sorted and without duplicates.
    ///
    /// # Errors
    /// Fails if a selector matches no link.
    pub(crate) fn all_links(&self, selectors: &[String]) -> Result<Vec<LinkEnds>, LabError> {
        let mut links = Vec::new();
        for word in selectors {
            links.extend(self.links(word)?);
        }
        links.sort_unstable();
        links.dedup();
        Ok(links)
    }
}

/// Returns the names of links whose endpoints can be nodes, applications or `clients`.
#[must_use]
pub(crate) fn link_names(lab: &Ensemble, links: &[LinkEnds]) -> Vec<String> {
    let name = |(from, to): &LinkEnds| format!("{}>{}", lab.slot_name(*from), lab.slot_name(*to));
    links.iter().map(name).collect()
}
