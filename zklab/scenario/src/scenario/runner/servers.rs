//! Selects the server program of each node.

use crate::error::LabError;
use crate::id::NodeId;
use crate::node::ServerKind;

/// The server programs that the nodes of a case run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerSelection {
    /// The `--server` value: `zkd`, `apache`, `mixed` or a path.
    pub word: String,
    /// The program that the nodes run by default.
    pub server: ServerKind,
    /// In a mixed ensemble, the program that the even-numbered nodes run.
    pub other: Option<ServerKind>,
    /// The nodes that run another program, each with its `--version-of` value.
    pub version_of: Vec<(NodeId, String, ServerKind)>,
}

impl ServerSelection {
    /// Locates the servers for a `--server` value. The default is the zkd next to this program.
    ///
    /// # Errors
    /// Fails if a server is not found.
    pub fn find(word: Option<&str>) -> Result<Self, LabError> {
        let word = word.unwrap_or("zkd");
        let (server, other) = match word {
            "zkd" => (ServerKind::find(None)?, None),
            "mixed" => (
                ServerKind::find(None)?,
                Some(ServerKind::find(Some("apache"))?),
            ),
            path => (ServerKind::find(Some(path))?, None),
        };
        Ok(Self {
            word: word.to_owned(),
            server,
            other,
            version_of: Vec::new(),
        })
    }

    /// Locates the servers of the `--version-of` values.
    ///
    /// # Errors
    /// Fails if a server is not found.
    pub fn with_versions(
        mut self,
        versions: impl IntoIterator<Item = (NodeId, String)>,
    ) -> Result<Self, LabError> {
        for (node, word) in versions {
            let server = ServerKind::find(Some(&word))?;
            self.version_of.push((node, word, server));
        }
        Ok(self)
    }

    /// Returns true if any node runs Apache ZooKeeper.
    #[must_use]
    pub fn has_apache(&self) -> bool {
        let all = [Some(&self.server), self.other.as_ref()];
        all.into_iter()
            .flatten()
            .chain(self.version_of.iter().map(|it| &it.2))
            .any(|kind| !kind.has_feed())
    }
}
