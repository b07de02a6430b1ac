//! The options of a lab, in a scenario's `lab` table and on a command line.
//!
//! ```text
//! defaults ──▶ lab table ──▶ command line ──seed──▶ LabDescription ──▶ UpRequest
//!              └─────── LabModel ───────┘                  └──▶ lab table of the run directory
//! ```
//!
//! `options` has one row for each option. Parsing, saving, the schema and the flags all iterate over
//! those rows.

mod flags;
mod import;
mod model;
mod options;
mod row;
mod values;

use serde_json::{Map, Value};
use zklab_base::error::LabError;
use zklab_ensemble::supervisor::description::LabDescription;

pub use self::flags::LabFlags;
pub use self::model::LabModel;
pub(crate) use self::model::LabOverrides;
use self::options::OPTIONS;
use self::row::{LabOption, OverrideNotice};
use super::private;
use super::reader::Section;

/// Parses the `lab` table of a scenario.
pub(super) fn parse(top: &Section<'_>) -> Result<LabModel, LabError> {
    let mut lab = LabModel::new(5, 200_000);
    let Some(value) = top.get("lab") else {
        return Ok(lab);
    };
    let keys = Vec::from_iter(OPTIONS.iter().map(|option| option.key));
    let table = value.section("lab", &keys)?;

    // `leader` is validated against the imported size.
    let import = import::open_from_table(&table)?;
    if let Some(config) = &import.config {
        import::apply_shape(config, &mut lab, |key| table.get(key).is_some());
        lab.setup.import_notes.clone_from(&config.notes);
    }

    for option in OPTIONS {
        if let Some(value) = table.get(option.key) {
            (option.parse)(&value, &mut lab)?;
        }
    }

    let has_settings = ["set", "jvm", "env", "auth"]
        .iter()
        .any(|key| table.get(key).is_some());
    if has_settings {
        private::locate(&mut lab.setup.settings, value.file())?;
    }
    import::add_contents(&import, &mut lab.setup);
    Ok(lab)
}

/// Renders a lab as the `lab` table of a scenario.
pub(crate) fn to_toml(lab: &LabDescription) -> String {
    let render = |option: &LabOption| Some(format!("{} = {}", option.key, (option.format)(lab)?));
    let entries = Vec::from_iter(OPTIONS.iter().filter_map(render));
    format!("lab = {{ {} }}", entries.join(", "))
}

/// Returns the properties of the `lab` table in the JSON Schema.
pub(super) fn schema_properties() -> Value {
    let property = |option: &LabOption| (option.key.to_owned(), option.schema.schema());
    Map::from_iter(OPTIONS.iter().map(property)).into()
}

/// Names each value of a scenario's lab that `used` does not have, such as `lab.nodes = 5`.
/// `text_of` returns the text of a key's value, if the scenario has that key.
pub(super) fn replaced_values<'a>(
    written: &LabModel,
    used: &LabModel,
    text_of: impl Fn(&str) -> Option<&'a String>,
) -> Vec<String> {
    let mut values = Vec::new();
    let mut entries = Vec::new();
    for LabOption { key, notice, .. } in OPTIONS {
        match notice {
            OverrideNotice::Never => {}
            OverrideNotice::Value(is_replaced) => {
                let text = text_of(key).filter(|_| is_replaced(written, used));
                values.extend(text.map(|text| format!("lab.{key} = {text}")));
            }
            OverrideNotice::Entries(entries_of) => {
                let kept = entries_of(&used.setup);
                let mut replaced = entries_of(&written.setup);
                replaced.retain(|entry| !kept.contains(entry));
                entries.extend(replaced.iter().map(|(name, _)| format!("lab.{key}.{name}")));
            }
        }
    }
    [values, entries].concat()
}

#[cfg(test)]
mod tests {
    use zklab_ensemble::supervisor::protocol::HexSeed;

    use crate::plan::{Plan, to_toml};
    use crate::spec::Scenario;

    #[test]
    fn lab_setup_round_trips_through_plan() {
        let lab = r#"set = { "jute.maxbuffer" = 4194304 }, env = { TZ = "UTC" }, apps = { web = "cat" }, jvm = "-Xmx1g", restart_apps = "1s", relay = true, leader = "n4""#;
        let text =
            format!("name = \"x\"\nlab = {{ {lab} }}\n[[step]]\ndo = \"link web:n1 delay 5ms\"\n");
        let plan = |text: &str| {
            let scenario = Scenario::parse("x.toml", text).unwrap();
            Plan::from_scenario(&scenario, HexSeed(7)).unwrap()
        };
        let first = plan(&text);
        assert_eq!(first.lab.setup.settings.config[0].1, "4194304");
        assert_eq!(
            plan(&to_toml::render_plan(&first)).lab.setup,
            first.lab.setup
        );
        let wrong = text.replace("jute.maxbuffer", "dataDir");
        let failure = Scenario::parse("x.toml", &wrong).unwrap_err();
        assert!(
            failure.cause.contains("x.toml:2") && failure.cause.contains("--data"),
            "{failure}"
        );
    }
}
