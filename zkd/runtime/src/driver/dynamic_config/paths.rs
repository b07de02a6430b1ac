//! Names of the member list files, and how they are read and atomically written.
//!
//! Beside `zoo.cfg`, `zoo.cfg.bak` is the file before its rewrite, and `zoo.cfg.dynamic.next` has
//! the list of an uncommitted reconfiguration, with a copy in `dataDir`.
//! `zoo.cfg.dynamic.nonmember` has the list plus this server as an observer, so that a removed
//! server can restart.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use zkd_config::{Config, Membership, dynamic_file_version};
use zkd_proto::log::warn;
use zkd_state::quorum::View;

use super::error::{ListFileError, MemberListContentError};

/// Suffix of the file with a pending reconfiguration.
pub(super) const NEXT_SUFFIX: &str = ".dynamic.next";
/// Suffix of the copy of `zoo.cfg` from before its list moved into a dynamic file.
pub(super) const BACKUP_SUFFIX: &str = ".bak";

/// Returns the path of the configuration file with `suffix` appended.
pub(super) fn config_path_with_suffix(config: &Config, suffix: &str) -> PathBuf {
    with_suffix(Path::new(&config.file), suffix)
}

/// Returns the path of `zoo.cfg` plus `suffix` in `dataDir`.
pub(super) fn in_data_dir(config: &Config, suffix: &str) -> PathBuf {
    with_suffix(&config.data_dir.join("zoo.cfg"), suffix)
}

/// Lists the versioned dynamic files beside `zoo.cfg` and in `dataDir`, lowest version first.
pub(super) fn versioned_files(config: &Config) -> Vec<(i64, PathBuf)> {
    let mut files = versions_of(&config_path_with_suffix(config, ""));
    files.extend(versions_of(&in_data_dir(config, "")));
    files.sort();
    files
}

/// Lists the files named `STEM.dynamic.VERSION`.
pub(super) fn versions_of(stem: &Path) -> Vec<(i64, PathBuf)> {
    let stem_name = stem.file_name().unwrap_or_default().to_string_lossy();
    let entries = fs::read_dir(directory_of(stem)).into_iter().flatten();
    let versioned = entries.flatten().filter_map(|entry| {
        let version = dynamic_file_version(&stem_name, entry.file_name().to_str()?)?;
        Some((version, entry.path()))
    });
    versioned.collect()
}

/// Returns every readable list that the configuration directory has held.
pub(super) fn lists_beside_config(config: &Config) -> Vec<Membership> {
    let backup = fs::read_to_string(config_path_with_suffix(config, BACKUP_SUFFIX)).ok();
    let backup = backup.and_then(|text| Some(Config::parse(&text, &config.file).ok()?.0.servers));
    let files = versions_of(&config_path_with_suffix(config, "")).into_iter();
    let lists = files.filter_map(|(_, path)| read_list(&path).ok()?);
    lists.chain(backup).collect()
}

/// Reads a text file; returns `None` if it does not exist.
pub(super) fn read_text(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if is_missing(&error) => Ok(None),
        result => result.map(Some),
    }
}

/// Reads a member list; returns `None` if the file does not exist.
pub(super) fn read_list(path: &Path) -> Result<Option<Membership>, ListFileError> {
    let read = || read_text(path)?.as_deref().map(parse_list).transpose();
    read().map_err(|source| ListFileError {
        path: path.to_owned(),
        source,
    })
}

/// Parses a list that can form a quorum.
pub(super) fn parse_list(text: &str) -> Result<Membership, MemberListContentError> {
    Ok(View::parse(text)?.members().clone())
}

/// Replaces a file atomically and durably. The file gets the permissions of `like`, because a
/// `zoo.cfg` can contain passwords.
pub(super) fn write_atomically(path: &Path, text: &str, like: Option<&Metadata>) -> io::Result<()> {
    let temporary = with_suffix(path, ".tmp");
    let mut file = File::create(&temporary)?;
    let written = like
        .map_or(Ok(()), |like| file.set_permissions(like.permissions()))
        .and_then(|()| file.write_all(text.as_bytes()))
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&temporary, path));
    if written.is_err() {
        // The write error is the one to report.
        let _ = fs::remove_file(&temporary);
    }
    written.and_then(|()| fsync_parent(path))
}

fn fsync_parent(path: &Path) -> io::Result<()> {
    zkd_replication::storage::disk::fsync_directory(&File::open(directory_of(path))?)
}

/// Durably removes a file if it exists. A file that cannot be removed must not stop the server.
pub(super) fn remove_or_warn(path: &Path) {
    if !path.exists() {
        return;
    }
    let removed = fs::remove_file(path).and_then(|()| fsync_parent(path));
    if let Err(error) = removed {
        warn!(%error, "failed to remove the obsolete file {}", path.display());
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn directory_of(path: &Path) -> &Path {
    match path.parent() {
        Some(directory) if directory != Path::new("") => directory,
        _ => Path::new("."),
    }
}
