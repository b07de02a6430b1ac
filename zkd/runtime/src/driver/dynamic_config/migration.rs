//! Migrates files written by earlier zkd builds, which used the dynamic file with the highest
//! version and did not always point `zoo.cfg` to it.
//!
//! Those builds also copied each list that they committed, without the version, to
//! `zoo.cfg.dynamic.owner` in `dataDir`. The copy distinguishes the current file from leftovers. It
//! is removed once the list has been stored again, so the migration runs once.

use std::path::PathBuf;

use zkd_config::{Config, Membership};

use super::error::MemberListError;
use super::paths::{in_data_dir, read_list, remove_or_warn, versioned_files, versions_of};
use super::state_file::StateFile;

const OWNER_SUFFIX: &str = ".dynamic.owner";

/// Returns the list that the earlier release committed last, or `None` if there is nothing to
/// migrate.
pub(super) fn legacy_last_committed_list(
    config: &Config,
) -> Result<Option<Membership>, MemberListError> {
    read_list(&in_data_dir(config, OWNER_SUFFIX)).map_err(MemberListError::UnreadableOwnerFile)
}

/// Returns the lists that the earlier release stored in `dataDir`.
pub(super) fn legacy_stored_lists(config: &Config) -> Vec<Membership> {
    let files = versions_of(&in_data_dir(config, "")).into_iter();
    files
        .filter_map(|(_, path)| read_list(&path).ok()?)
        .collect()
}

/// Returns the newest dynamic file that holds `last` and is newer than the configured list.
///
/// # Errors
/// If the configuration, `last` and the newest file all differ, so that the list is ambiguous.
pub(super) fn newer_dynamic_file_holding(
    config: &Config,
    last: &Membership,
) -> Result<Option<(Membership, PathBuf)>, MemberListError> {
    let mut newer = versioned_files(config);
    newer.retain(|(version, _)| *version > config.servers.version);
    for (version, path) in newer.iter().rev() {
        if let Ok(Some(mut members)) = read_list(path)
            && members.member_lines() == last.member_lines()
        {
            members.version = *version;
            return Ok(Some((members, path.clone())));
        }
    }

    match newer.last() {
        Some((_, path)) if !last.has_same_servers(&config.servers) => {
            Err(MemberListError::Ambiguous {
                config: config.file.clone(),
                newest_dynamic_file: path.clone(),
                owner: in_data_dir(config, OWNER_SUFFIX),
            })
        }
        _ => Ok(None),
    }
}

/// Rejects a server without `reconfigEnabled` whose `dynamicConfigFile` names an older list than
/// the one it ran with. Earlier builds used the newer list here, so an upgrade alone would change
/// the quorum.
pub(super) fn reject_outdated_dynamic_file(config: &Config) -> Result<(), MemberListError> {
    let (Some(named), Ok(Some(last))) = (
        &config.dynamic_config_file,
        legacy_last_committed_list(config),
    ) else {
        return Ok(());
    };
    match newer_dynamic_file_holding(config, &last) {
        Ok(Some((members, path))) if !members.has_same_servers(&config.servers) => {
            Err(MemberListError::OutdatedDynamicConfigFile {
                configured_file: named.clone(),
                newer: path,
                owner: in_data_dir(config, OWNER_SUFFIX),
            })
        }
        _ => Ok(()),
    }
}

/// Ends the migration. If the configuration `is_current`, the state file takes over identifying the
/// ensemble; otherwise the list must have been stored before.
pub(super) fn finish_migration(config: &Config, is_current: bool) {
    let owner = in_data_dir(config, OWNER_SUFFIX);
    if is_current && config.reconfig_enabled && config.is_distributed() && owner.exists() {
        let state = StateFile {
            members: config.servers.clone(),
            earlier: Vec::new(),
            overrides_config: false,
        };
        if state.write(config).is_err() {
            // The next start finds the same list and tries again.
            return;
        }
    }
    remove_or_warn(&owner);
}
