//! The settings of an imported ensemble that a lab does not apply.
//!
//! The real upgrade has them, so a rehearsal must not pass on a server that rejects one.

use serde::{Deserialize, Serialize};
use zkd_state::auth::digest_id;
use zklab_base::error::LabError;

use super::Settings;
use super::jvm_flag::JvmFlag;

/// The key that names the super user of the `digest` scheme.
pub(super) const SUPER_DIGEST_KEY: &str = "DigestAuthenticationProvider.superDigest";

/// Settings of the original that the lab leaves out, apart from addresses, directories and key files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OmittedSettings {
    /// Keys of `zoo.cfg` and their values.
    pub(crate) config: Vec<(String, String)>,
    /// JVM flags.
    pub(crate) flags: Vec<String>,
}

impl OmittedSettings {
    pub(super) fn is_empty(&self) -> bool {
        self.config.is_empty() && self.flags.is_empty()
    }

    /// Removes the entries and the flags with these keys.
    pub(super) fn remove(&mut self, keys: &[String]) {
        self.config.retain(|(key, _)| !keys.contains(key));
        self.flags
            .retain(|flag| !keys.contains(&JvmFlag::parse(flag).key()));
    }
}

impl Settings {
    /// Fails if zkd would not start with the original's settings, as far as these do not replace them.
    pub(super) fn check_omitted_for_zkd(&self, tick_ms: u64) -> Result<(), LabError> {
        let mut original = self.clone();
        let mut omitted = std::mem::take(&mut original.omitted);
        omitted.remove(&original.keys());
        if omitted.is_empty() {
            return Ok(());
        }

        original.config.extend(omitted.config);
        original.jvm.extend(omitted.flags);
        original
            .validate_with_tick(tick_ms)
            .map(drop)
            .map_err(|error| {
                LabError::usage(format!(
                    "zkd would not start with the original's settings: {}",
                    error.cause
                ))
                .hint("change the setting in your copy of the file, and before the real upgrade")
            })
    }

    /// Keeps the original's super user if an identity of `--auth` is that user. A server has only
    /// one, so the lab otherwise replaces it with its own.
    pub fn keep_original_super_user(&mut self) {
        let mut entries = self.omitted.config.iter();
        let in_config = entries.rfind(|(key, _)| key == SUPER_DIGEST_KEY);
        let mut flags = self.omitted.flags.iter().map(|flag| JvmFlag::parse(flag));
        let in_flags = flags.rfind(|flag| flag.key() == SUPER_DIGEST_KEY);
        let digest = in_config.map(|(_, value)| value.as_str());
        let Some(digest) = digest.or(in_flags.map(|flag| flag.value)) else {
            return;
        };

        let mut logins = self
            .auth
            .iter()
            .filter_map(|identity| identity.strip_prefix("digest:"));
        if self.allows_lab_super_user() && logins.any(|login| digest_id(login) == digest) {
            self.config
                .push((SUPER_DIGEST_KEY.to_owned(), digest.to_owned()));
        }
    }
}
