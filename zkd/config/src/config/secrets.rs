//! Keeps passwords out of messages when a typo has moved them out of their own value.

use super::error::{ConfigError, Problem};
use super::properties::Property;
use super::settings;
use super::unknown_keys::{self, KeyDisposition};

/// Replaces the key of an unknown line that may be part of a password.
const HIDDEN_KEY_PLACEHOLDER: &str = "(hidden)";

/// Conceals unknown keys that may contain part of a password, because warnings quote them.
///
/// # Errors
/// A value contains a whole password setting, after a lost line break or space.
pub(super) fn conceal_password_fragments(properties: &mut [Property]) -> Result<(), ConfigError> {
    let mut follows_secret = false;
    for property in properties {
        let key = unknown_keys::canonical_name(&property.key);
        let is_secret = settings::is_secret(key);
        let markers = ["Store.password=", "superPassword=", "superDigest="];
        if !is_secret && markers.iter().any(|marker| property.value.contains(marker)) {
            let what = "the value contains a password setting; a line break or space is missing";
            return Err(ConfigError {
                problems: vec![Problem {
                    place: property.place.clone(),
                    key: Some(property.key.clone()),
                    value: None,
                    what: what.to_owned(),
                }],
            });
        }

        // A password on a line of its own, or one without a separator after its key.
        let is_suspect = follows_secret || is_secret && !key.ends_with("assword");
        if is_suspect && !property.is_jvm_flag && is_unknown_and_not_typo(property) {
            HIDDEN_KEY_PLACEHOLDER.clone_into(&mut property.key);
            HIDDEN_KEY_PLACEHOLDER.clone_into(&mut property.value);
        }
        follows_secret = is_secret;
    }
    Ok(())
}

/// Returns true if the key is neither known nor a likely misspelling of a known one.
fn is_unknown_and_not_typo(property: &Property) -> bool {
    let unknown_keys::KeyScope::Key(key) = unknown_keys::classify(property) else {
        return false;
    };
    let families = ["server.", "group.", "weight.", "authProvider.", "superUser"];
    let is_typo = !property.value.is_empty() && unknown_keys::most_similar_known_key(key).is_some();
    settings::find(key).is_none()
        && unknown_keys::disposition(key, &property.value) == KeyDisposition::Unknown
        && !families.iter().any(|family| key.starts_with(family))
        && key != "version"
        && !is_typo
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    #[test]
    fn no_message_quotes_a_misplaced_password() {
        for lines in [
            "ssl.keyStore.password=\nZq9",
            "ssl.keyStore.password=ab\nZq9=Zq9",
            "ssl.keyStore.passwordZq9",
            "ssl.keyStore.password\"Zq9\"",
            "ssl.keyStore.pasword=Zq9",
            "ssl.keystore.PASSWORD=Zq9",
            "ssl.keyStore.pwd=Zq9",
            "zookeeper.ssl.keyStore.passwordZq9",
            "ldap.bindSecret=Zq9\nldap.bindSecret=Zq8",
            "metricsProvider.token=Zq9",
            "ssl.keyStore.password=a\\uZq9",
            "ssl.keyStore.password=Zq9\nssl.keyStore.password=Zq9 # new",
            "ssl.keyStore.type=JKS\\\nssl.keyStore.password=Zq9",
            "metricsProvider.ssl.keyStore.password=Zq9",
            "DigestAuthenticationProvider.superDigest=Zq9",
        ] {
            let text = format!("dataDir=/d\n{lines}\n");
            let output = match Config::parse_with_extra(&text, "zoo.cfg", Vec::new()) {
                Ok(it) => format!(
                    "{:?}{}",
                    it.warnings,
                    it.config.annotated_effective_text(&it.lines)
                ),
                Err(error) => error.to_string(),
            };
            assert!(!output.contains("Zq"), "{lines}: {output}");
        }
    }
}
