//! Selects the server program of each node.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;

use zklab_base::error::LabError;
use zklab_base::id::NodeId;
use zklab_ensemble::node::ServerKind;
use zklab_ensemble::supervisor::description::LabSetup;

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
        Self::select(word, &[], ServerKind::find)
    }

    /// Locates the servers of a lab.
    ///
    /// # Errors
    /// Fails if a server is not found.
    pub fn of(lab: &LabSetup) -> Result<Self, LabError> {
        Self::select(lab.server.as_deref(), &lab.version_of, ServerKind::find)
    }

    /// Returns the kinds of a lab's servers without locating them. The paths are empty.
    #[must_use]
    pub fn kinds_of(lab: &LabSetup) -> Self {
        let kind = |word: Option<&str>| {
            let name = word.and_then(|word| word.split(':').next());
            Ok::<_, Infallible>(match name {
                Some("apache") => ServerKind::Apache(String::new()),
                _ => ServerKind::Zkd(PathBuf::new()),
            })
        };
        let Ok(servers) = Self::select(lab.server.as_deref(), &lab.version_of, kind);
        servers
    }

    fn select<E>(
        word: Option<&str>,
        versions: &[(NodeId, String)],
        find: impl Fn(Option<&str>) -> Result<ServerKind, E>,
    ) -> Result<Self, E> {
        let word = word.unwrap_or("zkd");
        let (server, other) = match word {
            "zkd" => (find(None)?, None),
            "mixed" => (find(None)?, Some(find(Some("apache"))?)),
            path => (find(Some(path))?, None),
        };

        let mut version_of = Vec::new();
        for (node, word) in versions {
            version_of.push((*node, word.clone(), find(Some(word))?));
        }
        Ok(Self {
            word: word.to_owned(),
            server,
            other,
            version_of,
        })
    }

    /// Returns the nodes that do not run the default program, in a lab of `total` nodes.
    pub(crate) fn of_single_nodes(&self, total: u8) -> Vec<(NodeId, ServerKind)> {
        let mut servers = BTreeMap::new();
        if let Some(other) = &self.other {
            let even = (2..=total).step_by(2);
            servers.extend(even.map(|number| (NodeId(number), other.clone())));
        }
        let chosen = self.version_of.iter();
        servers.extend(chosen.map(|(node, _, server)| (*node, server.clone())));
        servers.into_iter().collect()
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
