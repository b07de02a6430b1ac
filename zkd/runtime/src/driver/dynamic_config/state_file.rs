//! `zoo.cfg.dynamic.state` in `dataDir`: the member list that the server committed last.
//!
//! The file stands in for a `zoo.cfg` that cannot be rewritten, and it identifies the ensemble that
//! the data belong to, which nothing in ZooKeeper's own files does. It is replaced atomically,
//! and has a checksum.

use std::io;
use std::path::PathBuf;

use zkd_config::{Config, Membership};
use zkd_replication::database::checked_json;

use super::error::{MemberListContentError, MemberListError};
use super::paths::{parse_list, read_text, write_atomically};
use crate::config_files::stored_list::{STATE_FILE, StateJson};

/// Maximum number of earlier lists in the file.
const EARLIER_MAX: usize = 64;

/// Contents of the state file.
#[derive(Debug)]
pub(super) struct StateFile {
    /// The last committed list.
    pub(super) members: Membership,
    /// The lists that were configured or committed before it, oldest first.
    pub(super) earlier: Vec<Membership>,
    /// True if `zoo.cfg` does not name `members`.
    pub(super) overrides_config: bool,
}

impl StateFile {
    pub(super) fn path(config: &Config) -> PathBuf {
        config.data_dir.join(STATE_FILE)
    }

    /// Returns true if the stored list applies whatever the configuration lists.
    pub(super) fn is_only_source(config: &Config) -> bool {
        config.dynamic_config_file == Some(Self::path(config))
    }

    /// Reads the file; returns `None` if it does not exist.
    pub(super) fn read(config: &Config) -> Result<Option<Self>, MemberListError> {
        let path = Self::path(config);
        let read = || read_text(&path)?.as_deref().map(Self::parse).transpose();
        read().map_err(|source| MemberListError::StateFile { path, source })
    }

    fn parse(text: &str) -> Result<Self, MemberListContentError> {
        let json: StateJson = checked_json::parse(text.as_bytes())?;
        let earlier = json.earlier.iter().map(|text| parse_list(text));
        Ok(Self {
            members: parse_list(&json.members)?,
            earlier: earlier.collect::<Result<_, _>>()?,
            overrides_config: json.overrides_config,
        })
    }

    /// Adds an earlier list, unless one with the same servers is known. If there are too many, the
    /// first one stays: it is the list of a `zoo.cfg` that was never rewritten.
    pub(super) fn add_earlier_list(&mut self, members: &Membership) {
        if self
            .earlier
            .iter()
            .any(|known| known.has_same_servers(members))
        {
            return;
        }
        if self.earlier.len() >= EARLIER_MAX {
            self.earlier.remove(1);
        }
        self.earlier.push(members.clone());
    }

    pub(super) fn write(&self, config: &Config) -> io::Result<()> {
        let json = StateJson {
            members: self.members.canonical_text(),
            earlier: self
                .earlier
                .iter()
                .map(Membership::canonical_text)
                .collect(),
            overrides_config: self.overrides_config,
        };
        let text = checked_json::to_line(&json);
        write_atomically(&Self::path(config), &text, None)
    }

    /// Returns true if the stored list takes the place of `configured`. A list that the ensemble
    /// never had is an edit by the operator, and takes precedence.
    pub(super) fn takes_precedence_over(&self, configured: &Membership) -> bool {
        let mut known = self.earlier.iter().chain([&self.members]);
        self.overrides_config
            && self.members.version > configured.version
            && known.any(|list| list.has_same_servers(configured))
    }
}
