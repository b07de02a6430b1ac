//! Reasons why a server cannot determine its member list at startup.

use std::io;
use std::path::PathBuf;

use zkd_state::quorum::ViewError;

/// Reason why the text of a member list or of the state file is unavailable or invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MemberListContentError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    List(#[from] ViewError),
}

/// Failure to read a file that holds one member list.
#[derive(Debug, thiserror::Error)]
#[error("{path}: invalid member list ({source})")]
pub(crate) struct ListFileError {
    pub(super) path: PathBuf,
    pub(super) source: MemberListContentError,
}

/// Reason why the server must not start: a wrong guess at the list could form a second quorum.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MemberListError {
    #[error("{0}; put the ensemble's current list into the configuration and remove this file")]
    UnreadableOwnerFile(ListFileError),
    #[error(
        "{path}: failed to read the stored member list ({source}); put the ensemble's current \
         list into the configuration and remove this file"
    )]
    StateFile {
        path: PathBuf,
        source: MemberListContentError,
    },
    #[error(
        "cannot determine the member list: {config}, {newest_dynamic_file} and {owner} all differ. Put the \
         ensemble's current list (`zkd cli config` on a running server) into the configuration \
         and remove {owner}"
    )]
    Ambiguous {
        config: String,
        newest_dynamic_file: PathBuf,
        owner: PathBuf,
    },
    #[error(
        "dynamicConfigFile names {configured_file}, but this server last used the newer member list in \
         {newer}. Name that file in dynamicConfigFile, or remove {owner} to use the older list"
    )]
    OutdatedDynamicConfigFile {
        configured_file: PathBuf,
        newer: PathBuf,
        owner: PathBuf,
    },
    #[error(
        "{data_dir}: the data belong to another ensemble, with servers at {addresses}; {config} \
         names none of them; data state: conflict (other-ensemble). Run `zkd data keep` if the \
         servers were moved, add `--new-ensemble` for a copy, or run `zkd data discard`"
    )]
    DataFromOtherEnsemble {
        data_dir: PathBuf,
        addresses: String,
        config: String,
    },
}
