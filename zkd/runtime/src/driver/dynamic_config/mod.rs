//! Which file holds the member list, and how a reconfiguration is stored.
//!
//! The rule is Apache ZooKeeper's: the list is the one in `zoo.cfg`, or in the dynamic file that
//! `zoo.cfg` names. A reconfiguration writes a new dynamic file and points `zoo.cfg` to it. Other
//! `zoo.cfg.dynamic.*` files are leftovers and never decide the list.
//!
//! If `zoo.cfg` cannot be rewritten, Apache forgets the reconfiguration, and servers that restart
//! with the old list can form a second quorum. zkd stores the list in a [`StateFile`] in `dataDir`
//! instead and behaves as if `zoo.cfg` had been rewritten: the stored list applies until the
//! operator edits the configured list or turns `reconfigEnabled` off.
//!
//! In a StatefulSet, the configuration only has addresses, and the stored list always applies
//! ([`keep_list_in_data_dir`]).
//!
//! Counterpart: `QuorumPeerConfig.parse`, `QuorumPeer.setQuorumVerifier`,
//! `QuorumPeer.setLastSeenQuorumVerifier`.

mod error;
mod migration;
mod paths;
mod state_file;
mod store;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use zkd_config::{Config, Membership};
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{Reader, Record};
use zkd_proto::log::{info, warn};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::TxnHeader;
use zkd_replication::storage::{LogReader, ReadOnlyDisk, StorageError};
use zkd_state::quorum::View;

use self::error::MemberListError;
use self::paths::{NEXT_SUFFIX, config_path_with_suffix, in_data_dir, read_list};
use self::state_file::StateFile;
pub(crate) use self::store::store;
use crate::data_layout::is_volume_of_a_pod;

/// The member list that a server starts with, and where it came from.
#[derive(Debug)]
pub(crate) struct StartupMemberList {
    /// The list in effect.
    pub(crate) members: Membership,
    /// A reconfiguration that was proposed and is not known to be committed.
    pub(crate) pending_reconfig: Option<View>,
    /// The file that holds the list, for messages.
    pub(crate) source: String,
    /// What the operator should know, such as a list that is ignored.
    pub(crate) warnings: Vec<String>,
    /// The configuration as it was loaded.
    loaded_config: Config,
    origin: MemberListOrigin,
}

/// How the list in effect relates to the list that the server stored last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberListOrigin {
    /// The configured list applies, and no stored list contradicts it.
    Configured,
    /// The configured list applies, and what is stored in `dataDir` is obsolete.
    ConfiguredOverStored,
    /// The configured list applies, and replaces a state file that cannot be read.
    ConfiguredOverDamaged,
    /// The stored list applies, because `zoo.cfg` could not be pointed to it.
    Stored,
    /// A list applies that an earlier release stored without pointing `zoo.cfg` to it.
    Migrated,
}

impl StartupMemberList {
    /// Determines the member list for `config` as it was loaded. Writes and logs nothing.
    ///
    /// # Errors
    /// If the stored list is unreadable or ambiguous, or the data belong to another ensemble.
    pub(crate) fn resolve(config: &Config) -> Result<Self, MemberListError> {
        // `zkd check` in a pod has no `--kubernetes`.
        if config.reconfig_enabled
            && !StateFile::is_only_source(config)
            && StateFile::path(config).exists()
            && is_volume_of_a_pod(&config.data_dir)
        {
            let mut config = config.clone();
            keep_list_in_data_dir(&mut config);
            return Self::resolve(&config);
        }

        let mut list = Self {
            members: config.servers.clone(),
            pending_reconfig: None,
            source: configured_source(config),
            warnings: Vec::new(),
            loaded_config: config.clone(),
            origin: MemberListOrigin::Configured,
        };
        if !config.reconfig_enabled || !config.is_distributed() {
            migration::reject_outdated_dynamic_file(config)?;
            list.ignore_stored_lists();
            return Ok(list);
        }

        if StateFile::is_only_source(config) {
            let path = StateFile::path(config);
            let state = StateFile::read(config)?.ok_or_else(|| MemberListError::StateFile {
                path,
                source: std::io::Error::from(std::io::ErrorKind::NotFound).into(),
            })?;
            reject_other_ensembles_data(config, &state.members, &[])?;
            list.members = state.members;
            list.origin = MemberListOrigin::Stored;
        } else if let Some(last) = migration::legacy_last_committed_list(config)? {
            list.migrate(&last)?;
        } else {
            match StateFile::read(config) {
                Ok(Some(state)) => list.compare_with(&state)?,
                Ok(None) => {}
                Err(error) => list.do_without_state_file(error)?,
            }
        }

        list.warn_of_unused_dynamic_file();
        list.read_pending_reconfig();
        Ok(list)
    }

    /// Returns the configuration with this list applied. A server that is not in the list keeps
    /// the configured one, which has its own addresses.
    pub(crate) fn effective_config(&self) -> Config {
        let configured = &self.loaded_config;
        let applied = (self.members != configured.servers)
            .then(|| configured.clone().with_members(self.members.clone()).ok());
        applied.flatten().unwrap_or_else(|| configured.clone())
    }

    /// Logs the list's source and the warnings, and updates the files so that the next start finds
    /// the same list. The caller must hold the lock on the data directory.
    ///
    /// # Errors
    /// If the list cannot be stored anywhere.
    pub(crate) fn log_and_persist(&self) -> Result<(), StorageError> {
        let config = &self.loaded_config;
        for warning in &self.warnings {
            warn!("{warning}");
        }
        if config.is_distributed() {
            let version = self.members.version;
            info!(
                "using the member list in {} (version {version:x})",
                self.source
            );
        }
        match self.origin {
            MemberListOrigin::Configured => {}
            MemberListOrigin::ConfiguredOverStored => store::remove_stored_list(config),
            MemberListOrigin::ConfiguredOverDamaged
            | MemberListOrigin::Stored
            | MemberListOrigin::Migrated => {
                let next = self.pending_reconfig.as_ref().map(View::members);
                store(config, Some(&self.members), next)?;
            }
        }
        store::keep_copy_of_dynamic_file(config);
        migration::finish_migration(config, self.origin == MemberListOrigin::Configured);
        Ok(())
    }

    /// Keeps the configured list of a server without `reconfigEnabled`, and warns if that undoes a
    /// reconfiguration.
    fn ignore_stored_lists(&mut self) {
        let config = &self.loaded_config;
        let state = || Some(StateFile::read(config).ok()??.members);
        let last = migration::legacy_last_committed_list(config)
            .ok()
            .flatten()
            .or_else(state);
        let Some(last) = last else {
            self.warn_of_unused_dynamic_file();
            return;
        };
        self.keep_configured_list(&last, "reconfiguration is disabled");
    }

    /// Decides between the configured list and the one that this server stored last.
    fn compare_with(&mut self, state: &StateFile) -> Result<(), MemberListError> {
        let config = &self.loaded_config;
        if state.takes_precedence_over(&config.servers) {
            self.adopt(
                state.members.clone(),
                &StateFile::path(config),
                MemberListOrigin::Stored,
            );
            return Ok(());
        }
        reject_other_ensembles_data(config, &state.members, &state.earlier)?;
        if state.members.version < config.servers.version {
            // The configuration is ahead, for example because Apache ZooKeeper ran in between.
            self.origin = MemberListOrigin::ConfiguredOverStored;
        } else if state.members.version > config.servers.version
            || !state.members.has_same_servers(&config.servers)
        {
            self.keep_configured_list(&state.members, "the configuration was changed since");
        }
        Ok(())
    }

    /// Keeps the configured list in place of a damaged state file, if `zoo.cfg` names the newest
    /// dynamic file. The state file was then only a copy.
    fn do_without_state_file(&mut self, error: MemberListError) -> Result<(), MemberListError> {
        let newest = paths::versioned_files(&self.loaded_config).pop();
        if newest.is_none_or(|(version, _)| version != self.members.version) {
            return Err(error);
        }

        self.origin = MemberListOrigin::ConfiguredOverDamaged;
        self.warnings.push(format!(
            "{} is damaged; using the member list in {}",
            StateFile::path(&self.loaded_config).display(),
            self.source
        ));
        Ok(())
    }

    /// Finds the list in the files of a release that always used the newest dynamic file.
    fn migrate(&mut self, last: &Membership) -> Result<(), MemberListError> {
        let config = &self.loaded_config;
        reject_other_ensembles_data(config, last, &migration::legacy_stored_lists(config))?;
        match migration::newer_dynamic_file_holding(config, last)? {
            Some((members, path)) => self.adopt(members, &path, MemberListOrigin::Migrated),
            None if last.has_same_servers(&config.servers) => {}
            None => self.keep_configured_list(last, "the configuration was changed since"),
        }
        Ok(())
    }

    fn adopt(&mut self, members: Membership, path: &Path, origin: MemberListOrigin) {
        self.members = members.fill_wildcard_addresses_from(&self.loaded_config.servers);
        self.origin = origin;
        let configured = std::mem::replace(&mut self.source, path.display().to_string());
        let is_member = |id| self.members.server(id).is_some();
        // The configuration of a server that is not a member differs by its own line.
        if self.loaded_config.my_id.is_none_or(is_member)
            && !self.members.has_same_servers(&self.loaded_config.servers)
        {
            self.warnings.push(format!(
                "the member list in {configured} is out of date; using the reconfigured list in \
                 {}. To set the list by hand, remove the files zoo.cfg.dynamic.* from dataDir",
                self.source
            ));
        }
    }

    /// Keeps the configured list although this server last used `last`.
    fn keep_configured_list(&mut self, last: &Membership, reason: &str) {
        self.origin = MemberListOrigin::ConfiguredOverStored;
        if !last.has_same_servers(&self.members) {
            self.warnings.push(format!(
                "using the member list in {} because {reason}, but this server last used a \
                 different list: {}. Servers with different lists can elect two leaders; if the \
                 change is not intended, stop this server and configure that list",
                self.source,
                last.member_lines().trim_end().replace('\n', " ")
            ));
        }
    }

    /// Names the newest dynamic file if it has a higher version and other servers than this list.
    fn warn_of_unused_dynamic_file(&mut self) {
        let newest = paths::versioned_files(&self.loaded_config).pop();
        let Some((_, path)) = newest.filter(|(version, _)| *version > self.members.version) else {
            return;
        };
        let leftover = read_list(&path).ok().flatten();
        if leftover.is_none_or(|leftover| !leftover.has_same_servers(&self.members)) {
            self.warnings.push(format!(
                "ignoring {}: the member list is the one in {}. Remove the file if it is a \
                 leftover, or name it in dynamicConfigFile if it is the current list",
                path.display(),
                self.source
            ));
        }
    }

    /// Reads the pending reconfiguration. As in Apache, a list in `zoo.cfg` itself has none.
    fn read_pending_reconfig(&mut self) {
        let config = &self.loaded_config;
        let beside = config_path_with_suffix(config, NEXT_SUFFIX);
        let stored = in_data_dir(config, NEXT_SUFFIX);
        let is_dynamic = config.dynamic_config_file.is_some();
        let candidates: Vec<PathBuf> = match self.origin {
            MemberListOrigin::Stored => vec![stored],
            MemberListOrigin::Migrated | MemberListOrigin::ConfiguredOverDamaged => {
                vec![stored, beside]
            }
            MemberListOrigin::Configured if is_dynamic => vec![stored, beside],
            MemberListOrigin::ConfiguredOverStored if is_dynamic => vec![beside],
            MemberListOrigin::Configured | MemberListOrigin::ConfiguredOverStored => Vec::new(),
        };

        for path in candidates {
            let newest = self
                .pending_reconfig
                .as_ref()
                .map_or(self.members.version, View::version);
            match read_list(&path) {
                Ok(Some(next)) if next.version <= newest => {}
                Ok(Some(next)) if has_non_reconfig_txn_at(config, Zxid(next.version)) => {
                    self.warnings.push(format!(
                        "ignoring {}: transaction 0x{:x} is not a reconfiguration",
                        path.display(),
                        next.version
                    ));
                }
                Ok(Some(next)) => self.pending_reconfig = View::new(next).ok(),
                Ok(None) => {}
                Err(error) => self.warnings.push(format!("ignoring {error}")),
            }
        }
    }
}

/// Returns the member list files in `dataDir`, if they are those of another ensemble.
pub(crate) fn files_of_other_ensemble(config: &Config) -> Vec<PathBuf> {
    let Err(MemberListError::DataFromOtherEnsemble { .. }) = StartupMemberList::resolve(config)
    else {
        return Vec::new();
    };
    let configured = config
        .dynamic_config_file
        .as_ref()
        .and_then(|it| it.canonicalize().ok());
    let entries = std::fs::read_dir(&config.data_dir)
        .into_iter()
        .flatten()
        .flatten();
    let lists = entries.filter(|it| {
        it.file_name()
            .to_string_lossy()
            .starts_with("zoo.cfg.dynamic.")
    });
    lists
        .map(|it| it.path())
        .filter(|it| it.canonicalize().ok() != configured)
        .collect()
}

/// Makes the state file in `dataDir` the only source of the member list.
pub(crate) fn keep_list_in_data_dir(config: &mut Config) {
    config.dynamic_config_file = Some(StateFile::path(config));
    config.standalone_enabled = false;
}

/// Returns the highest version among the configured member list and the one in `dataDir`.
#[must_use]
pub fn latest_list_version(config: &Config) -> i64 {
    let stored = stored_list(config).ok().flatten();
    (stored.map_or(0, |list| list.version)).max(config.servers.version)
}

/// Returns the list in the state file, if that file exists.
pub(crate) fn stored_list(config: &Config) -> Result<Option<Membership>, MemberListError> {
    Ok(StateFile::read(config)?.map(|state| state.members))
}

/// Describes where the configured list comes from, for messages.
fn configured_source(config: &Config) -> String {
    match &config.dynamic_config_file {
        Some(path) => path.display().to_string(),
        None if Path::new(&config.file).exists() => config.file.clone(),
        None => "ZOO_SERVERS".to_owned(),
    }
}

/// Returns true if the transaction log has a transaction `zxid` that is not a reconfiguration. The
/// version of a list is the zxid of its transaction, so such a list is from another history.
fn has_non_reconfig_txn_at(config: &Config, zxid: Zxid) -> bool {
    let logs = config.data_log_dir.join("version-2");
    let reader = LogReader::new(&ReadOnlyDisk::new(&logs, &logs), zxid);
    let Ok(Some(record)) = reader.and_then(|mut reader| reader.next_record()) else {
        return false;
    };
    let header = TxnHeader::decode(&mut Reader::new(&record.txn));
    record.zxid == zxid && header.is_ok_and(|header| header.kind != OpCode::Reconfig.code())
}

/// Rejects data whose member lists (`last` and `earlier`) share no address with any list in the
/// configuration directory. Such data would be discarded, or would replace the ensemble's.
fn reject_other_ensembles_data(
    config: &Config,
    last: &Membership,
    earlier: &[Membership],
) -> Result<(), MemberListError> {
    let configured = paths::lists_beside_config(config);
    let configured = configured.iter().chain([&config.servers]);
    let ours: Vec<String> = configured.flat_map(quorum_addresses).collect();
    let mut theirs = earlier.iter().chain([last]).flat_map(quorum_addresses);
    let last: Vec<String> = quorum_addresses(last).collect();
    if last.is_empty() || theirs.any(|address| ours.contains(&address)) {
        return Ok(());
    }
    Err(MemberListError::DataFromOtherEnsemble {
        data_dir: config.data_dir.clone(),
        addresses: last.join(", "),
        config: configured_source(config),
    })
}

fn quorum_addresses(members: &Membership) -> impl Iterator<Item = String> {
    let servers = members.servers.values();
    servers
        .flat_map(|server| &server.addresses)
        .filter(|at| at.host != "0.0.0.0")
        .map(|at| format!("{}:{}", at.host, at.quorum_port))
}
