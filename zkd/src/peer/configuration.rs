//! The configuration that this server follows and leads with.
//!
//! A change is first proposed (a reconfig txn that is logged, NEWLEADER) and then in force (its commit, UPTODATE). Law kept
//! here: a proposed ensemble is on disk before the txn or epoch that came with it, so that whoever has acknowledged a change
//! leads only with a quorum of both. Notifications tell only of what is in force; that is taken over at once while this server
//! looks, else when it looks again. Counterpart: `QuorumPeer.processReconfig`, `setLastSeenQuorumVerifier`.
//!
//! Every server tells its own list, so this is also where lists that differ are noticed. Two servers that count
//! votes by different rules can elect two leaders, and both acknowledge writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::config::Membership;
use crate::ids::{ServerId, Zxid};
use crate::quorum::{View, Views};
use crate::zab::History;

use super::Core;

/// Servers whose list was told of; more are not remembered and not told.
const DIFFERENCES_MAX: usize = 256;

/// What is known of the configurations of others.
#[derive(Debug, Default)]
pub(super) struct Heard {
    /// A newer one than this server's, heard while it could not be taken over.
    newer: Option<Arc<str>>,
    /// The last list of each server that differs from this one's: each is told once.
    different: BTreeMap<ServerId, Arc<str>>,
}

impl Core {
    /// A server told the configuration that is in force. Says whether it was taken over, and votes count in another way now.
    pub(super) fn hear_configuration(
        &mut self,
        from: ServerId,
        text: &Arc<str>,
        takes_over: bool,
    ) -> bool {
        let version = version_of(text).filter(|_| text != self.config.view.text());
        if version == Some(self.config.view.version()) {
            self.compare_lists(from, text);
        } else if takes_over {
            return self
                .newer_view(text)
                .is_some_and(|view| self.activate(view));
        } else if version > self.heard.newer.as_deref().and_then(version_of) {
            self.heard.newer = Some(Arc::clone(text));
        }
        false
    }

    /// Whether somebody has told of a newer ensemble than the one that this server goes by.
    pub(super) fn is_outdated(&self) -> bool {
        self.heard.newer.as_deref().and_then(version_of) > Some(self.config.view.version())
    }

    /// Takes over what was heard while it was not the time for it.
    pub(super) fn adopt_heard(&mut self) {
        if let Some(text) = self.heard.newer.take()
            && let Some(view) = self.newer_view(&text)
        {
            self.activate(view);
        }
    }

    /// The ensemble of a text, if it is newer than the one in force.
    pub(super) fn newer_view(&self, text: &str) -> Option<View> {
        let version = version_of(text).filter(|version| *version > self.config.view.version())?;
        // What a later release writes into the list must not keep this server from the ensemble.
        Some(View::parse(text).unwrap_or_else(|error| {
            tracing::warn!(
                "the list of servers of version {version:x} cannot be read ({error}); this server keeps its own list"
            );
            self.config.view.clone().at_version(version)
        }))
    }

    /// The power failed between the file of a change and its txn: this server has acknowledged nothing of it, and leads
    /// without it. Else it would wait for ever for a joiner that has the txn, and so cannot follow.
    pub(super) fn drop_unlogged_view(&mut self, history: &History) {
        let version = self
            .config
            .next_view
            .as_ref()
            .map(|next| Zxid(next.version()));
        if version.is_some_and(|version| {
            version > history.last_zxid && version.epoch() >= history.current_epoch
        }) {
            self.expect_view(None);
        }
    }

    /// This is the change that is under way, or there is none.
    pub(super) fn expect_view(&mut self, next: Option<View>) {
        if next != self.config.next_view {
            self.config.next_view = next;
            self.hand_out_views();
        }
    }

    /// Follows and leads with a newer ensemble from now on. Says whether votes count in another way.
    pub(super) fn activate(&mut self, view: View) -> bool {
        let version = view.version();
        let before = std::mem::replace(&mut self.config.view, view);
        let view = &self.config.view;
        if let Some(difference) = difference(before.members(), view.members()) {
            if self.config.prep.reconfig.is_some() {
                tracing::info!("the ensemble was reconfigured (version {version:x}): {difference}");
            } else {
                tracing::warn!(
                    "the ensemble was reconfigured (version {version:x}): {difference}. This server goes by that \
                     until its next start; give it reconfigEnabled=true, as the others have"
                );
            }
        }
        if let Some(election) = &mut self.election {
            election.reconfigure(view);
        }
        self.server
            .show_members(view.text().to_string(), version, self.now.wall_ms);
        let counts_anew = view.verifier() != before.verifier();
        self.config
            .next_view
            .take_if(|next| next.version() <= version);
        self.hand_out_views();
        counts_anew
    }

    fn hand_out_views(&mut self) {
        self.out.view = Some(Box::new(Views {
            view: self.config.view.clone(),
            next: self.config.next_view.clone(),
        }));
    }

    /// Warns of a server that counts votes in another way.
    fn compare_lists(&mut self, from: ServerId, text: &Arc<str>) {
        let known = self.heard.different.get(&from);
        if known == Some(text) || known.is_none() && self.heard.different.len() >= DIFFERENCES_MAX {
            return;
        }
        self.heard.different.insert(from, Arc::clone(text));
        let Ok(theirs) = Membership::parse_text(text) else {
            return;
        };
        if let Some(difference) = difference(self.config.view.members(), &theirs) {
            tracing::warn!(
                "server {from} has another list of servers than this one: {difference} in the list of server {from}. \
                 Servers that count votes differently can elect two leaders, and what one of them acknowledges is \
                 lost: give all of them the same server, group and weight lines, and start them again"
            );
        }
    }
}

/// The version in the last line of a canonical text.
pub(super) fn version_of(text: &str) -> Option<i64> {
    let (_, version) = text.trim_end().rsplit_once("version=")?;
    i64::from_str_radix(version, 16).ok()
}

/// What of `theirs` makes votes count differently than in `ours`, as seen from `ours`.
fn difference(ours: &Membership, theirs: &Membership) -> Option<String> {
    let mut found = Vec::new();
    for (id, server) in &ours.servers {
        match theirs.servers.get(id) {
            None => found.push(format!("server {id} is missing")),
            Some(other) if other.role != server.role => {
                found.push(format!(
                    "server {id} is {} {}, not {} {}",
                    article(other.role.to_string().as_str()),
                    other.role,
                    article(server.role.to_string().as_str()),
                    server.role
                ));
            }
            Some(_) => {}
        }
    }
    let strangers = theirs.servers.keys();
    let strangers = strangers.filter(|id| !ours.servers.contains_key(*id));
    found.extend(strangers.map(|id| format!("server {id} is one more")));
    if ours.groups != theirs.groups {
        found.push("the groups are others".to_owned());
    }
    for id in ours.voters().intersection(&theirs.voters()) {
        let (here, there) = (ours.weight(*id), theirs.weight(*id));
        if here != there {
            found.push(format!("the weight of server {id} is {there}, not {here}"));
        }
    }
    (!found.is_empty()).then(|| found.join(", "))
}

fn article(role: &str) -> &'static str {
    if role.starts_with('o') { "an" } else { "a" }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(text: &str) -> Membership {
        Membership::parse_text(text).unwrap()
    }

    #[test]
    fn only_what_changes_the_count_of_votes_is_a_difference() {
        let plain = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\n";
        let ours = members(plain);
        let same = members("server.1=10.0.0.1:1:2;2181\nserver.2=b:1:2\nserver.3=c:1:2\nversion=0");
        assert_eq!(difference(&ours, &same), None, "names and client ports");
        let observer = members("server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2:observer\n");
        let told = difference(&ours, &observer).unwrap();
        assert_eq!(told, "server 3 is an observer, not a participant");
        let fewer = members("server.1=a:1:2\nserver.2=b:1:2\nserver.4=c:1:2\n");
        let told = difference(&ours, &fewer).unwrap();
        assert_eq!(told, "server 3 is missing, server 4 is one more");
        let weights = members(&format!("{plain}group.1=1:2:3\nweight.1=3\n"));
        let told = difference(&ours, &weights).unwrap();
        assert_eq!(
            told,
            "the groups are others, the weight of server 1 is 3, not 1"
        );
    }

    #[test]
    fn the_version_stands_in_the_last_line() {
        assert_eq!(
            version_of("server.1=a:1:2\nversion=100000000"),
            Some(1 << 32)
        );
        assert_eq!(version_of("server.1=a:1:2\nversion=0\n"), Some(0));
        assert_eq!(version_of("server.1=a:1:2"), None);
    }
}
