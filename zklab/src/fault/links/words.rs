//! Resolves link selectors: `n1:n2` (both directions), `n1>n2` (one direction) and `n1` (all links
//! to other nodes).
//!
//! An endpoint can also be a role, an application (`web:n1`), or `clients` for all connections from
//! the host.

use super::partition::{self, Pair};
use crate::ensemble::apps::CLIENTS_WORD;
use crate::ensemble::status::{self, Status};
use crate::ensemble::{Ensemble, select};
use crate::failure::{Failure, nearest};
use crate::id::NodeId;

/// Resolver of node and link selectors. It probes the nodes only if a selector uses a role.
#[derive(Debug)]
pub struct Names<'a> {
    lab: &'a Ensemble,
    /// The probed status, or `None` if no selector uses a role.
    now: Option<Status>,
}

impl<'a> Names<'a> {
    /// Creates a resolver for these selectors.
    pub async fn of(lab: &'a Ensemble, words: &[String]) -> Self {
        let is_plain = |word: &String| {
            word.split([':', '>', ',']).map(str::trim).all(|part| {
                part == "all" || part.parse::<NodeId>().is_ok() || lab.guest(part).is_some()
            })
        };
        let now = if words.iter().all(is_plain) {
            None
        } else {
            Some(status::probe(lab).await)
        };
        Self { lab, now }
    }

    /// Returns the network slots of the endpoints that a selector matches.
    ///
    /// # Errors
    /// Fails if the selector matches nothing.
    pub fn nodes(&self, word: &str) -> Result<Vec<usize>, Failure> {
        let word = word.trim();
        if word == "all" {
            return Ok(self.lab.places());
        }
        let names = word.split(',').map(str::trim);
        let (guests, others): (Vec<&str>, Vec<&str>) =
            names.partition(|name| self.lab.guest(name).is_some());
        let mut places: Vec<usize> = guests
            .iter()
            .filter_map(|name| self.lab.guest(name))
            .collect();
        if !others.is_empty() {
            let servers = self.servers(&others.join(","));
            places.extend(servers.map_err(|failure| self.near_guest(&others, failure))?);
        }
        Ok(places)
    }

    /// Adds a hint to `failure` if an unknown name resembles an application's name or `clients`.
    fn near_guest(&self, words: &[&str], failure: Failure) -> Failure {
        let apps = self.lab.apps.iter().map(|app| app.request.name.as_str());
        let known: Vec<&str> = apps.chain([CLIENTS_WORD]).collect();
        let mut guesses = words
            .iter()
            .filter_map(|word| nearest(word, known.iter().copied()));
        match guesses.next() {
            Some(guess) => failure.hint(format!("did you mean {guess}?")),
            None => failure,
        }
    }

    fn servers(&self, word: &str) -> Result<Vec<usize>, Failure> {
        let chosen = match &self.now {
            Some(now) => select::nodes(now, &[word.to_owned()])?,
            None => word
                .split(',')
                .map(|word| select::named(self.lab, word.trim()))
                .collect::<Result<_, _>>()?,
        };
        Ok(chosen.into_iter().map(NodeId::place).collect())
    }

    /// Returns the links that a selector matches.
    ///
    /// # Errors
    /// Fails if the selector matches no link.
    pub fn links(&self, word: &str) -> Result<Vec<Pair>, Failure> {
        let links = if let Some((from, to)) = word.split_once('>') {
            partition::one_way(&self.nodes(from)?, &self.nodes(to)?)
        } else if let Some((one, other)) = word.split_once(':') {
            partition::between(&self.nodes(one)?, &self.nodes(other)?)
        } else {
            partition::between(&self.nodes(word)?, &self.lab.places())
        };
        if links.is_empty() {
            return Err(
                Failure::usage(format!("{word:?} is not a link between two nodes")).hint(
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
    pub fn all_links(&self, words: &[String]) -> Result<Vec<Pair>, Failure> {
        let mut links = Vec::new();
        for word in words {
            links.extend(self.links(word)?);
        }
        links.sort_unstable();
        links.dedup();
        Ok(links)
    }
}

/// Returns the name of a link between two nodes, such as `n1>n2`.
#[must_use]
pub fn name((from, to): Pair) -> String {
    format!("{}>{}", NodeId::at(from), NodeId::at(to))
}

/// Returns the names of links whose endpoints can be nodes, applications or `clients`.
#[must_use]
pub fn names(lab: &Ensemble, links: &[Pair]) -> Vec<String> {
    let name = |(from, to): &Pair| format!("{}>{}", lab.name_at(*from), lab.name_at(*to));
    links.iter().map(name).collect()
}
