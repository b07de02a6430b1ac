//! Generates the key tables of `docs/reference/configuration.md` and checks that they are current.
//!
//! The page holds each key's description; the default, the accepted values and the source come from
//! the settings tables. `ZKD_REWRITE=1 cargo test -p zkd-config reference` regenerates the rows.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::settings::{self, Setting, SettingSource};
use crate::{Config, unknown_keys, unsupported};

/// Starts a table whose rows are generated.
const GENERATED_TABLE_HEADER: &str = "| Key | Default | Values | Flag | Description |";

fn page_path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/configuration.md")
}

/// Returns the default that applies when a file does not set the key.
fn default_text(setting: &Setting) -> String {
    let derived = match setting.key {
        "dataDir" => "required",
        "dataLogDir" => "`dataDir`",
        "clientPort" | "clientPortAddress" | "initLimit" | "syncLimit" => "not set",
        "minSessionTimeout" => "2 ticks",
        "maxSessionTimeout" => "20 ticks",
        "jute.maxbuffer.extrasize" => "`jute.maxbuffer`",
        _ => {
            let value = (setting.format_value)(&Config::default());
            return value.map_or_else(|| "not set".to_owned(), |value| format!("`{value}`"));
        }
    };
    derived.to_owned()
}

fn row(setting: &Setting, description: &str) -> String {
    let flag = match setting.source {
        SettingSource::ZooCfgOnly => "no",
        SettingSource::LenientProperty | SettingSource::StrictProperty => "yes",
        SettingSource::UnprefixedProperty => "bare",
    };
    let values = setting
        .expected_value_text
        .replace('*', "\\*")
        .replace('<', "\\<")
        .replace(']', "\\]");
    let (key, default) = (setting.key, default_text(setting));
    format!("| `{key}` | {default} | {values} | {flag} | {description} |")
}

#[test]
fn reference_matches_settings_tables() {
    let page = fs::read_to_string(page_path()).unwrap();
    let (mut generated, mut described) = (String::new(), BTreeSet::new());
    let mut is_in_table = false;
    for line in page.lines() {
        is_in_table = line == GENERATED_TABLE_HEADER || is_in_table && line.starts_with('|');
        let cells = line.strip_prefix("| `").filter(|_| is_in_table);
        if let Some((key, rest)) = cells.and_then(|cells| cells.split_once('`')) {
            let setting = settings::find(key).unwrap_or_else(|| panic!("{key} is not a setting"));
            let description = rest.rsplit('|').nth(1).unwrap_or_default().trim();
            assert!(!description.is_empty(), "{key} has no description");
            assert!(described.insert(key), "{key} has two rows");
            generated += &row(setting, description);
        } else {
            generated += line;
        }
        generated.push('\n');
    }
    let all = settings::all().map(|setting| setting.key);
    // A key for the servers' own connections needs a row only if it differs from that for clients.
    let has_twin = |key: &str| {
        let twin = settings::find(&key.replace("ssl.quorum.", "ssl."));
        let row = |setting| row(setting, "").replace("ssl.quorum.", "ssl.");
        twin.filter(|it| described.contains(it.key)).map(row) == settings::find(key).map(row)
    };
    let missing = Vec::from_iter(all.filter(|key| !described.contains(key) && !has_twin(key)));
    assert!(
        missing.is_empty(),
        "add a row \"| `KEY` | description |\" to configuration.md for {missing:?}"
    );
    zkd_proto::golden::assert_golden(page_path(), &generated);
}

#[test]
fn the_reference_names_every_other_known_key() {
    let page = fs::read_to_string(page_path()).unwrap();
    let rejected = unsupported::UNSUPPORTED.iter();
    let known = rejected
        .flat_map(|rule| rule.keys.split(' '))
        .chain(
            unknown_keys::KEYS_WITH_ONE_VALID_VALUE
                .iter()
                .map(|(key, _, _)| *key),
        )
        .chain(unknown_keys::UNIMPLEMENTED.iter().map(|(key, _)| *key))
        .chain(unknown_keys::NON_SERVER_KEYS.iter().map(|(key, _)| *key))
        .chain(unknown_keys::ALIASES.iter().map(|(alias, _)| *alias))
        .chain(unknown_keys::NOT_APPLICABLE.iter().copied());
    let is_named = |key: &str| {
        let families = key.match_indices('.').map(|(end, _)| &key[..end]);
        let mut names = families.map(|family| format!("`{family}.*`"));
        page.contains(&format!("`{key}`")) || names.any(|name| page.contains(&name))
    };
    let missing: Vec<&str> = known.filter(|key| !is_named(key)).collect();
    assert!(missing.is_empty(), "configuration.md lacks {missing:?}");
}
