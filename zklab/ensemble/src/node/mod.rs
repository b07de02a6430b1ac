//! A single node: its server program, its configuration and its process.

mod apache_release;
pub mod config;
pub mod credentials;
pub mod descendants;
mod effective_config;
pub mod jvm_flag;
pub mod kind;
mod maven;
mod named_server;
mod omitted_settings;
pub mod private_files;
pub mod process;
mod public_keys;
pub mod secrets;
mod setting_changes;
mod setting_checks;
pub mod setting_values;
pub mod settings;
pub mod tls;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use zklab_base::id::NodeId;
pub use zklab_base::id::VotingRole;

pub use self::effective_config::EffectiveConfig;
pub use self::jvm_flag::SERVER_JVMFLAGS;
pub use self::kind::ServerKind;
pub use self::named_server::NamedServer;
pub use self::omitted_settings::OmittedSettings;
pub use self::setting_changes::SettingChanges;
pub use self::settings::Settings;

/// Specification of one node of a lab.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSpec {
    /// The node's id.
    pub id: NodeId,
    /// Whether the node is a voter or an observer.
    pub membership: VotingRole,
    /// The server program that the node runs.
    pub server: ServerKind,
    /// The node's directory, which contains `zoo.cfg`, `server.log` and `data/`.
    pub dir: PathBuf,
}

impl NodeSpec {
    /// Returns the path of the node's `zoo.cfg`.
    #[must_use]
    pub(crate) fn config_file(&self) -> PathBuf {
        self.dir.join("zoo.cfg")
    }

    /// Returns the node's data directory.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns the path of the server log, which receives stdout and stderr.
    #[must_use]
    pub fn log_file(&self) -> PathBuf {
        self.dir.join("server.log")
    }

    /// Returns the file whose presence shows that the node's data is a copy of imported data.
    pub(crate) fn import_marker(&self) -> PathBuf {
        self.dir.join("imported")
    }

    /// Returns true if the node is a voter.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.membership == VotingRole::Voter
    }
}

/// Returns the last `count` lines of a file, or none if it cannot be read.
#[must_use]
pub fn tail(file: &Path, count: usize) -> Vec<String> {
    let bytes = std::fs::read(file).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..]
        .iter()
        .map(|line| (*line).to_owned())
        .collect()
}
