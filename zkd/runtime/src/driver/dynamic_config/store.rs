//! Makes a committed or pending member list durable.
//!
//! Invariant: when [`store`] returns, either `zoo.cfg` names the committed list or the state file
//! overrides `zoo.cfg` with it. A crash before that leaves the previous list and the pending one.

use std::path::{Path, PathBuf};
use std::{fs, io};

use zkd_config::{
    Config, LearnerType, Membership, ServerSpec, dynamic_file_name, dynamic_text,
    rewrite_static_config,
};
use zkd_proto::log::{info, warn};
use zkd_replication::storage::StorageError;

use super::paths::{
    BACKUP_SUFFIX, NEXT_SUFFIX, config_path_with_suffix, in_data_dir, read_list, remove_or_warn,
    write_atomically,
};
use super::state_file::StateFile;

/// Suffix of the dynamic file of a server that is not in the list.
const NON_MEMBER_SUFFIX: &str = ".dynamic.nonmember";

/// Stores a newly `committed` list, if there is one, and the pending list `next`. `config` has the
/// list from before the commit. Without `reconfigEnabled` nothing is written.
///
/// # Errors
/// If a list can be written neither beside `zoo.cfg` nor in `dataDir`.
pub(crate) fn store(
    config: &Config,
    committed: Option<&Membership>,
    next: Option<&Membership>,
) -> Result<(), StorageError> {
    if !config.reconfig_enabled {
        return Ok(());
    }
    if let Some(members) = committed {
        store_committed(config, members)?;
    }
    store_next(config, next)
}

/// Removes the lists in `dataDir` that the configuration has superseded.
pub(super) fn remove_stored_list(config: &Config) {
    let next = in_data_dir(config, NEXT_SUFFIX);
    // If `zoo.cfg` is in `dataDir`, the file is the one that Apache's rule reads.
    if next != config_path_with_suffix(config, NEXT_SUFFIX) || config.dynamic_config_file.is_none()
    {
        remove_or_warn(&next);
    }
    remove_or_warn(&StateFile::path(config));
}

/// Creates the state file from a versioned dynamic file if there is none, as after a migration from
/// Apache ZooKeeper or an edit. Only this copy shows later whether the dynamic file is damaged.
pub(super) fn keep_copy_of_dynamic_file(config: &Config) {
    let path = StateFile::path(config);
    let version = config.servers.version;
    if !config.reconfig_enabled || !config.is_distributed() || version == 0 || path.exists() {
        return;
    }

    // The configuration's own list has this server's client port filled in.
    let dynamic_file = config.dynamic_config_file.as_deref();
    let Some(members) = dynamic_file.and_then(|file| read_list(file).ok()?) else {
        return;
    };
    let state = StateFile {
        members: Membership { version, ..members },
        earlier: Vec::new(),
        overrides_config: false,
    };
    if let Err(error) = state.write(config) {
        warn!(%error, "failed to write {}", path.display());
    }
}

fn store_committed(config: &Config, members: &Membership) -> Result<(), StorageError> {
    let mut state = StateFile {
        members: members.clone(),
        earlier: Vec::new(),
        overrides_config: true,
    };
    let previous = StateFile::read(config).ok().flatten();
    for list in previous.iter().flat_map(|previous| &previous.earlier) {
        state.add_earlier_list(list);
    }
    state.add_earlier_list(&config.servers);

    let path = StateFile::path(config);
    if StateFile::is_only_source(config) {
        return state
            .write(config)
            .map_err(|error| write_error(&path, error));
    }

    match point_config_to(config, &mut state) {
        Ok(dynamic) => {
            info!("stored the member list in {}", dynamic.display());
            if let Err(error) = state.write(config) {
                warn!(%error, "failed to write {}", path.display());
            }
        }
        Err(reason) => {
            let failed = |source| write_error(&path, source);
            state.write(config).map_err(failed)?;

            // A copy in Apache's format, for operators who need to configure the list by hand.
            let copy = in_data_dir(config, &dynamic_file_name("", members.version));
            write_atomically(&copy, &dynamic_text(members), None)
                .map_err(|source| write_error(&copy, source))?;
            warn!(
                "failed to rewrite {} ({reason}); stored the member list in {} instead. Before you \
                 disable reconfiguration or switch to Apache ZooKeeper, configure the list in {}",
                config.file,
                path.display(),
                copy.display()
            );
        }
    }
    Ok(())
}

/// Writes the dynamic file beside `zoo.cfg`, points `zoo.cfg` to it, and returns its path.
///
/// A server cannot start from a list that lacks its own addresses. So a server that is not a member
/// gets the configuration of a joining server: the list, plus itself as an observer.
fn point_config_to(config: &Config, state: &mut StateFile) -> io::Result<PathBuf> {
    let file = fs::canonicalize(&config.file)?;
    let mut dynamic =
        config_path_with_suffix(config, &dynamic_file_name("", state.members.version));
    write_atomically(&dynamic, &dynamic_text(&state.members), None)?;

    let mut own = own_server_spec(config, state)
        .ok_or_else(|| io::Error::other("this server's addresses are unknown"))?;
    let is_member = state.members.server(own.id).is_some();
    if !is_member {
        own.role = LearnerType::Observer;
        let mut joining = state.members.clone();
        joining.servers.insert(own.id, own.clone());
        dynamic = config_path_with_suffix(config, NON_MEMBER_SUFFIX);
        write_atomically(&dynamic, &dynamic_text(&joining), None)?;
        state.add_earlier_list(&joining);
    }

    let text = fs::read_to_string(&file)?;
    let metadata = fs::metadata(&file)?;
    let backup = config_path_with_suffix(config, BACKUP_SUFFIX);
    if config.dynamic_config_file.is_none() && !backup.exists() {
        write_atomically(&backup, &text, Some(&metadata))?;
    }
    let name = std::path::absolute(&dynamic)?.display().to_string();
    let rewritten = rewrite_static_config(&text, &name, &own);
    write_atomically(&file, &rewritten, Some(&metadata))?;

    state.overrides_config = !is_member;
    if is_member {
        remove_or_warn(&config_path_with_suffix(config, NON_MEMBER_SUFFIX));
    }
    Ok(dynamic)
}

/// Returns this server's line in the newest list that has one.
fn own_server_spec(config: &Config, state: &StateFile) -> Option<ServerSpec> {
    let id = config.my_id?;
    if let Ok(applied) = config.clone().with_members(state.members.clone()) {
        return applied.my_spec().cloned();
    }
    let lists = [&state.members, &config.servers].into_iter();
    let mut lists = lists.chain(state.earlier.iter().rev());
    lists.find_map(|list| list.server(id)).cloned()
}

/// Writes the pending list to `dataDir`, which outlives a container, and beside `zoo.cfg`, where
/// Apache ZooKeeper looks for it.
fn store_next(config: &Config, next: Option<&Membership>) -> Result<(), StorageError> {
    let (stored, beside) = (
        in_data_dir(config, NEXT_SUFFIX),
        config_path_with_suffix(config, NEXT_SUFFIX),
    );
    let Some(next) = next else {
        remove_or_warn(&stored);
        remove_or_warn(&beside);
        return Ok(());
    };
    let text = format!("{}\nversion={:x}", dynamic_text(next), next.version);
    let is_beside =
        Path::new(&config.file).exists() && write_atomically(&beside, &text, None).is_ok();
    let is_overridden = || matches!(StateFile::read(config), Ok(Some(s)) if s.overrides_config);
    match write_atomically(&stored, &text, None) {
        Err(source) if !is_beside || is_overridden() => Err(write_error(&stored, source)),
        _ => Ok(()),
    }
}

fn write_error(path: &Path, source: io::Error) -> StorageError {
    StorageError::Io {
        action: "write",
        path: path.to_owned(),
        source,
    }
}
