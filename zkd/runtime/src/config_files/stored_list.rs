//! The copy of the member list in `dataDir/zoo.cfg.dynamic.state`, which stands in for a damaged
//! dynamic file.
//!
//! A version denotes one list. A file that has lost lines would make its server a quorum by itself,
//! so the servers in the file must be those that were stored under the same version. Addresses may be
//! edited.

use std::path::Path;

use serde::{Deserialize, Serialize};
use zkd_config::{
    Config, ConfigError, ConfigWarning, Membership, SourceLocation, dynamic_file_name, dynamic_text,
};
use zkd_replication::database::checked_json;
use zkd_state::quorum::View;

/// Name of the file in `dataDir`.
pub(crate) const STATE_FILE: &str = "zoo.cfg.dynamic.state";

/// Contents of the file, with each list as its canonical text.
#[derive(Serialize, Deserialize)]
pub(crate) struct StateJson {
    pub(crate) members: String,
    pub(crate) earlier: Vec<String>,
    pub(crate) overrides_config: bool,
}

/// Sets the member list from `text`, which was read from the dynamic file at `path`, or from the
/// stored list if the file is damaged.
pub(crate) fn apply_dynamic_file(
    config: Config,
    path: &Path,
    text: Result<String, ConfigError>,
) -> Result<(Config, Vec<ConfigWarning>), ConfigError> {
    let name = path.display().to_string();
    let loaded = text
        .clone()
        .and_then(|text| config.clone().with_dynamic(&text, &name));
    let Some(stored) = stored_list_for(&config, &name) else {
        return loaded;
    };

    let stored_text = dynamic_text(stored.members());
    let is_truncated = text.is_ok_and(|text| text != stored_text && stored_text.starts_with(&text));
    let problem = match &loaded {
        _ if is_truncated => "is truncated",
        Ok((with_file, _)) if has_same_members(&with_file.servers, &stored) => return loaded,
        Ok(_) => "has other members than this server stored under that version",
        Err(_) => "is unreadable or invalid",
    };

    let state_file = config.data_dir.join(STATE_FILE);
    let (config, mut warnings) = config.with_dynamic(&stored_text, &name)?;
    warnings.push(ConfigWarning {
        place: SourceLocation::without_line(&name),
        what: format!(
            "this file {problem}; using the member list in {0}. Copy the file from another \
             server. To set the members by hand instead, remove {0}",
            state_file.display()
        ),
    });
    Ok((config, warnings))
}

/// Returns the stored list if it has the version in the name `dynamic_file`.
fn stored_list_for(config: &Config, dynamic_file: &str) -> Option<View> {
    let bytes = super::read_bytes(&config.data_dir.join(STATE_FILE)).ok()?;
    let state: StateJson = checked_json::parse(&bytes).ok()?;
    let stored = View::parse(&state.members).ok()?;

    let is_same_version = dynamic_file.ends_with(&dynamic_file_name("", stored.version()));
    (config.reconfig_enabled && is_same_version).then_some(stored)
}

/// Returns true if the lists have the same server ids and the same quorums.
fn has_same_members(members: &Membership, stored: &View) -> bool {
    members.servers.keys().eq(stored.members().servers.keys())
        && View::new(members.clone()).is_ok_and(|view| view.verifier() == stored.verifier())
}
