//! [`View`]: a member list together with its quorum rule, canonical text and version.
//!
//! Invariant: all four are derived from one list and replaced together, so a server never counts
//! votes by one list while it advertises another. Apache counterpart: `QuorumVerifier`, which also
//! combines them.

use std::sync::Arc;

use zkd_config::{ConfigError, Membership, ServerSpec};
use zkd_proto::ids::ServerId;

use super::{QuorumError, QuorumVerifier};

/// One version of the ensemble's member list, with its quorum rule and canonical text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    members: Membership,
    verifier: QuorumVerifier,
    text: Arc<str>,
}

/// The member lists that a server must store durably.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedAndNextViews {
    /// The committed member list.
    pub view: View,
    /// A newer list that was proposed and may already be committed elsewhere (Apache's
    /// `lastSeenQuorumVerifier`).
    pub next: Option<View>,
}

/// Reason why a text is not a valid member list.
#[derive(Debug, thiserror::Error)]
pub enum ViewError {
    /// The text cannot be parsed.
    #[error(transparent)]
    Text(ConfigError),
    /// The groups and weights do not form a valid quorum rule.
    #[error(transparent)]
    Quorum(QuorumError),
    /// The list has no voter.
    #[error("the member list has no voter")]
    NoVoter,
}

impl View {
    /// Creates the view of `members`, which is empty for a standalone server.
    ///
    /// # Errors
    /// Fails if the groups and weights do not form a valid quorum rule.
    pub fn new(members: Membership) -> Result<Self, QuorumError> {
        Ok(Self {
            verifier: QuorumVerifier::from_membership(&members)?,
            text: members.canonical_text().into(),
            members,
        })
    }

    /// Parses the canonical text of a member list, as other servers send it.
    ///
    /// # Errors
    /// Fails if the text is invalid, has no valid quorum rule, or has no voter.
    pub fn parse(text: &str) -> Result<Self, ViewError> {
        let members = Membership::parse_text(text).map_err(ViewError::Text)?;
        let view = Self::new(members).map_err(ViewError::Quorum)?;
        if view.verifier.voters().is_empty() {
            return Err(ViewError::NoVoter);
        }
        Ok(view)
    }

    /// Returns the same member list with another version.
    #[must_use]
    pub fn at_version(mut self, version: i64) -> Self {
        self.members.version = version;
        self.text = self.members.canonical_text().into();
        self
    }

    /// Replaces the quorum rule with one that need not match the member list. For tests and planted
    /// bugs.
    #[must_use]
    #[cfg(any(test, feature = "sim"))]
    pub fn with_verifier(self, verifier: QuorumVerifier) -> Self {
        Self { verifier, ..self }
    }

    /// Returns the member list.
    #[must_use]
    pub fn members(&self) -> &Membership {
        &self.members
    }

    /// Returns the quorum rule.
    #[must_use]
    pub fn verifier(&self) -> &QuorumVerifier {
        &self.verifier
    }

    /// Returns the canonical text, as used on the wire, in `/zookeeper/config` and on disk.
    #[must_use]
    pub fn text(&self) -> &Arc<str> {
        &self.text
    }

    /// Returns the version: the zxid of the last change, or 0 if there was none.
    #[must_use]
    pub fn version(&self) -> i64 {
        self.members.version
    }

    /// Returns the `server.N` entry of a member.
    #[must_use]
    pub fn server(&self, id: ServerId) -> Option<&ServerSpec> {
        self.members.server(id)
    }

    /// Returns true if `id` is listed as an observer. An unlisted server is not one; it follows
    /// without a vote.
    #[must_use]
    pub fn is_observer(&self, id: ServerId) -> bool {
        self.server(id)
            .is_some_and(|server| !server.is_participant())
    }

    /// Returns true if `id` can be elected: it is a voter with nonzero weight.
    #[must_use]
    pub fn may_lead(&self, id: ServerId) -> bool {
        self.is_participant(id) && self.verifier.weight(id) != 0
    }

    /// Returns true if `id` is listed as a participant (a voter).
    #[must_use]
    pub fn is_participant(&self, id: ServerId) -> bool {
        self.server(id).is_some_and(ServerSpec::is_participant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_rule_text_and_version_belong_together() {
        let text = "server.1=a:1:2:participant\nserver.2=b:1:2:observer\nversion=100000000";
        let view = View::parse(text).unwrap();
        assert_eq!(&**view.text(), text);
        assert_eq!(view.version(), 1 << 32);
        assert!(view.is_participant(ServerId(1)) && !view.is_participant(ServerId(2)));
        assert!(view.verifier().is_quorum(|sid| sid == ServerId(1)));
        let later = view.at_version(0x1_0000_000a);
        assert_eq!(&**later.text(), text.replace("100000000", "10000000a"));
    }

    #[test]
    fn the_text_of_a_random_list_has_the_same_quorum_rule() {
        for seed in 0..300 {
            let mut prng = zkd_proto::prng::Prng::new(seed);
            let (mut text, mut groups) = (String::new(), [const { Vec::new() }; 3]);
            for id in 1..=prng.between(1, 7) {
                let is_observer = id > 1 && prng.one_in(3);
                let role = if is_observer { ":observer" } else { "" };
                text += &format!("server.{id}=b{id}:1:2|a{id}:1:2{role}\n");
                if !is_observer || prng.one_in(2) {
                    groups[prng.below(3) as usize].push(id.to_string());
                }
                if prng.one_in(2) {
                    text += &format!("weight.{id}={}\n", prng.below(3));
                }
            }
            for (group, ids) in groups.iter().enumerate().filter(|(_, ids)| !ids.is_empty()) {
                text += &format!("group.{group}={}\n", ids.join(":"));
            }
            let view = View::parse(&text).unwrap();
            let reread = View::parse(view.text()).unwrap();
            assert_eq!(reread.verifier(), view.verifier(), "{text}");
            assert_eq!(reread.text(), view.text());
        }
    }

    #[test]
    fn rejects_text_without_a_valid_quorum_rule() {
        for (text, reason) in [
            ("server.1", "server.1"),
            ("version=7", "no voter"),
            ("server.1=a:1:2:observer", "no voter"),
            ("server.1=a:1:2\ngroup.1=1:9", "server 9"),
        ] {
            let error = View::parse(text).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
