//! The ensemble as one value: its members, the rule by which they decide, its canonical text and its version.
//!
//! Law kept here: the four belong together. Whoever needs one of them holds the view, so that no server counts by one
//! list and tells another. Counterpart: `QuorumVerifier` of Apache ZooKeeper, which is all of this too.

use std::fmt;
use std::sync::Arc;

use crate::config::{ConfigError, Membership, ServerSpec};
use crate::ids::ServerId;

use super::{QuorumError, QuorumVerifier};

/// An ensemble at one version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    members: Membership,
    verifier: QuorumVerifier,
    text: Arc<str>,
}

/// What a server has to remember of its ensemble.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Views {
    /// The one that is in force.
    pub view: View,
    /// A newer one that was proposed, and may be in force elsewhere (Apache's `lastSeenQuorumVerifier`).
    pub next: Option<View>,
}

/// Why a text is no ensemble.
#[derive(Debug)]
pub enum ViewError {
    /// It cannot be read.
    Text(ConfigError),
    /// Nobody could decide anything, or two could at a time.
    Quorum(QuorumError),
    /// Nobody votes.
    NoVoter,
}

impl fmt::Display for ViewError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(error) => error.fmt(f),
            Self::Quorum(error) => error.fmt(f),
            Self::NoVoter => f.write_str("nobody votes in it"),
        }
    }
}

impl std::error::Error for ViewError {}

impl View {
    /// The ensemble of these members; of a server that is alone there are none.
    ///
    /// # Errors
    /// If groups and weights make no rule.
    pub fn new(members: Membership) -> Result<Self, QuorumError> {
        Ok(Self {
            verifier: QuorumVerifier::from_membership(&members)?,
            text: members.canonical_text().into(),
            members,
        })
    }

    /// Reads the canonical text of an ensemble, as other servers tell it.
    ///
    /// # Errors
    /// If it cannot be read, or nobody could decide anything.
    pub fn parse(text: &str) -> Result<Self, ViewError> {
        let members = Membership::parse_text(text).map_err(ViewError::Text)?;
        let view = Self::new(members).map_err(ViewError::Quorum)?;
        if view.verifier.voters().is_empty() {
            return Err(ViewError::NoVoter);
        }
        Ok(view)
    }

    /// The same ensemble at another version.
    #[must_use]
    pub fn at_version(mut self, version: i64) -> Self {
        self.members.version = version;
        self.text = self.members.canonical_text().into();
        self
    }

    /// The same servers, counted in another way than their list says: what a server with a bug would do.
    #[must_use]
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn counted_by(self, verifier: QuorumVerifier) -> Self {
        Self { verifier, ..self }
    }

    /// Who belongs to it.
    #[must_use]
    pub fn members(&self) -> &Membership {
        &self.members
    }

    /// What a quorum of it is.
    #[must_use]
    pub fn verifier(&self) -> &QuorumVerifier {
        &self.verifier
    }

    /// The text that stands for it on the wire, in `/zookeeper/config` and on disk.
    #[must_use]
    pub fn text(&self) -> &Arc<str> {
        &self.text
    }

    /// 0 until it was changed for the first time; then the zxid of the last change.
    #[must_use]
    pub fn version(&self) -> i64 {
        self.members.version
    }

    /// The line of one server.
    #[must_use]
    pub fn server(&self, id: ServerId) -> Option<&ServerSpec> {
        self.members.server(id)
    }

    /// Whether a server observes by its line. One that has no line follows without a vote.
    #[must_use]
    pub fn is_observer(&self, id: ServerId) -> bool {
        self.server(id)
            .is_some_and(|server| !server.is_participant())
    }

    /// Whether a server can be elected.
    #[must_use]
    pub fn may_lead(&self, id: ServerId) -> bool {
        self.is_participant(id) && self.verifier.weight(id) != 0
    }

    /// Whether a server has a vote by its line.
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
    fn a_text_without_a_rule_is_no_ensemble() {
        for (text, reason) in [
            ("server.1", "server.1"),
            ("version=7", "nobody votes"),
            ("server.1=a:1:2:observer", "nobody votes"),
            ("server.1=a:1:2\ngroup.1=1:9", "server 9"),
        ] {
            let error = View::parse(text).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
