//! The JSON Schema of scenario files, for editors, and a template for new scenarios.

use serde_json::{Value, json};
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::fault::link_settings::random_link_settings;
use zklab_ensemble::load::ClientKind;

use super::condition::AWAITABLE_EVENTS;
use super::expect::check_keys;
use super::faults::RANDOM_KINDS;
use super::limit_table::{LIMITS, LimitKind};
use super::value_type::ValueType;
use super::{KEYS, LOAD_KEYS, STEP_KEYS, lab};

/// Template for a new scenario file.
pub const TEMPLATE: &str = include_str!("../template.toml");

/// Returns the JSON Schema of scenario files.
#[must_use]
pub fn schema() -> Value {
    let time = ValueType::Time.schema();
    let count = ValueType::Count.schema();
    let chance = json!({ "type": ["string", "number", "array"], "description": "A probability (\"1%\") or a range (\"0..5%\")" });
    let words = ValueType::Texts.schema();
    let table = |properties: Value| json!({ "type": "object", "additionalProperties": false, "properties": properties });

    let mut step = table(json!({
        "id": { "type": "string" },
        "do": { "type": ["string", "array"], "description": "The action, written like a zklab \
            command: \"kill leader\", \"isolate n2\", \"link n1:n2 delay 20ms\"" },
        "exec": { "type": ["string", "array"], "description": "A shell command to run instead of \
            an action, with ZK_HOSTS set; the case fails unless it exits with status 0" },
        "within": { "type": ["string", "array"], "description": "Timeout for exec (default: 60s)" },
        "as": words, "style": words, "for": time, "restart_after": time, "at": time,
        "after": { "type": "string", "description": "Start after another step or an event, with \
            an optional delay: \"kill+500ms\". Events: ".to_owned() + &AWAITABLE_EVENTS.join(" ") },
        "when": table(json!({
            "event": { "enum": AWAITABLE_EVENTS }, "node": { "type": "string" }, "nth": { "type": "integer" },
            "state": { "type": "string" }, "quorum": { "type": "boolean" }, "epoch": { "type": "integer" },
            "writes": { "type": "integer" }, "new_writes": { "type": "integer" }, "wire": { "type": "string" }, "from": { "type": "string" },
            "to": { "type": "string" }, "unless_serving": { "type": "string" },
            "zxid_count": { "type": "integer" },
        })),
        "repeat": count, "every": time, "optional": { "type": "boolean" },
        "lose_unsynced": { "type": "boolean" }, "torn": { "type": "boolean" },
        "from": words, "to": words, "nth": { "type": "integer" }, "count": { "type": "integer" }, "zxid": words,
    }));
    step["oneOf"] = json!([{ "required": ["do"] }, { "required": ["exec"] }]);

    let mut fault = table(json!({
        "kind": { "enum": RANDOM_KINDS }, "do": words, "style": words, "as": words, "on": words,
        "weight": { "type": "integer" }, "hold": time, "max_down": { "enum": ["minority", "all"] },
    }));
    for (key, unit) in random_link_settings() {
        fault["properties"][key] = match unit {
            Unit::Count => count.clone(),
            Unit::Time => time.clone(),
            Unit::Chance => chance.clone(),
        };
    }
    fault["required"] = json!(["kind"]);

    let mut expect = json!({});
    for limit in LIMITS {
        expect[limit.key] = match limit.kind {
            LimitKind::Time { .. } => time.clone(),
            LimitKind::TimeByPath { .. } => {
                json!({ "type": "object", "additionalProperties": time })
            }
            LimitKind::Count { .. } => json!({ "type": "integer" }),
            LimitKind::CountRange { .. } => count.clone(),
        };
    }
    let mut with_apache = expect.clone();
    with_apache["apache"] = table(expect);

    let mut check = json!({});
    for (key, _) in check_keys() {
        check[key] = json!({ "type": "boolean" });
    }
    check["digest"] = json!({ "enum": [true, false, "every-zxid"] });

    let mut top = table(json!({
        "$schema": { "type": "string", "description": "Location of this schema, for editors" },
        "v": { "type": "integer" },
        "name": { "type": "string", "description": "Name shown in reports; by default, that of the file" },
        "about": { "type": "string", "description": "One-line description" },
        "seeds": { "type": "integer", "description": "Number of seeds to run unless --count is given" },
        "duration": time, "pace": time,
        "lab": table(lab::schema_properties()),
        "load": table(json!({ "clients": count, "via": client_kind_schema(), "rate": count, "mix": { "type": ["string", "object"] }, "session_timeout": time, "canaries": words, "burst": burst_schema() })),
        "step": { "type": "array", "items": step },
        "fault": { "type": "array", "items": fault },
        "final": table(json!({ "heal": { "type": "string" }, "then": words })),
        "expect": table(with_apache),
        "check": table(check),
        "matrix": { "type": "object", "additionalProperties": { "type": "object" } },
    }));
    top["$schema"] = json!("https://json-schema.org/draft/2020-12/schema");
    top["title"] = json!("zklab scenario");

    debug_assert!(has_all_keys(&top));
    top
}

/// Returns true if the schema describes every key that the parser accepts.
fn has_all_keys(top: &Value) -> bool {
    KEYS.iter().all(|key| !top["properties"][*key].is_null())
        && STEP_KEYS
            .iter()
            .all(|key| !top["properties"]["step"]["items"]["properties"][*key].is_null())
        && LOAD_KEYS
            .iter()
            .all(|key| !top["properties"]["load"]["properties"][*key].is_null())
}

fn burst_schema() -> Value {
    let text = json!({ "type": "string" });
    json!({
        "type": "object", "additionalProperties": false, "required": ["at", "node", "count", "size"],
        "properties": { "at": text, "node": text, "count": { "type": "integer" }, "size": { "type": ["string", "integer"] } },
    })
}

fn client_kind_schema() -> Value {
    let word = json!({ "enum": ClientKind::names() });
    json!({
        "anyOf": [word, { "type": "array", "items": word }],
        "description": "Client implementation: zklab's own, the zookeeper-client crate, or both \
            (the crate for one client in four)",
    })
}

#[cfg(test)]
mod tests {
    use zklab_ensemble::supervisor::protocol::HexSeed;

    use super::*;
    use crate::{Plan, Scenario};

    #[test]
    fn schema_keys_match_parser_keys() {
        let schema = schema();
        let keys = |value: &Value| -> Vec<String> {
            let mut keys: Vec<String> = value.as_object().unwrap().keys().cloned().collect();
            keys.sort();
            keys
        };
        let sorted = |known: &[&str]| {
            let mut known: Vec<String> = known.iter().map(|key| (*key).to_owned()).collect();
            known.sort();
            known
        };
        let top = &schema["properties"];
        assert_eq!(keys(top), sorted(&KEYS));
        assert_eq!(
            keys(&top["step"]["items"]["properties"]),
            sorted(&STEP_KEYS)
        );
        assert_eq!(keys(&top["load"]["properties"]), sorted(&LOAD_KEYS));
    }

    fn manual(page: &str) -> String {
        let docs = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
        std::fs::read_to_string(docs.join(page)).unwrap()
    }

    /// Returns the sorted keys of the table that starts with `| Key |` under this heading.
    fn documented_keys<'p>(page: &'p str, heading: &str) -> Vec<&'p str> {
        let lines = page
            .lines()
            .skip_while(|line| line.strip_prefix("## ") != Some(heading));
        let section = lines.skip(1).take_while(|line| !line.starts_with("## "));
        let rows = section
            .skip_while(|line| !line.starts_with("| Key |"))
            .skip(2);
        let mut keys: Vec<&str> = rows.map_while(|row| row.split('`').nth(1)).collect();
        keys.sort_unstable();
        keys
    }

    #[test]
    fn the_reference_describes_exactly_the_keys_of_the_schema() {
        let page = manual("reference/scenario-format.md");
        let mut tables = vec![("Top level".to_owned(), schema())];
        while let Some((heading, table)) = tables.pop() {
            let properties = table["properties"].as_object().unwrap();
            let mut keys: Vec<&str> = properties.keys().map(String::as_str).collect();
            keys.sort_unstable();
            assert_eq!(documented_keys(&page, &heading), keys, "{heading}");
            for (key, property) in properties {
                let values = property["enum"].as_array().into_iter().flatten();
                for value in values.filter_map(Value::as_str) {
                    let forms = [format!("`{value}`"), format!("`\"{value}\"`")];
                    assert!(
                        forms.iter().any(|form| page.contains(form)),
                        "{key}: {value}"
                    );
                }
                let nested = property.get("items").unwrap_or(property);
                // `expect.apache` has the keys of `expect`.
                if nested.get("properties").is_some() && key != "apache" {
                    tables.push((format!("`{key}`"), nested.clone()));
                }
            }
        }
    }

    #[test]
    fn the_reference_lists_every_action_and_operation() {
        let page = manual("reference/scenario-format.md");
        let (_, actions) = page.split_once("### Actions").unwrap();
        let (actions, _) = actions.split_once("\n## ").unwrap();
        for verb in zklab_ensemble::fault::syntax::fault_verbs() {
            let forms = [format!("`{verb}`"), format!("`{verb} ")];
            assert!(forms.iter().any(|form| actions.contains(form)), "{verb}");
        }
        for part in crate::spec::DEFAULT_MIX.split(',') {
            let (operation, weight) = part.split_once('=').unwrap();
            assert!(
                page.contains(&format!("| `{operation}` | {weight} |")),
                "{part}"
            );
        }
    }

    #[test]
    fn the_examples_of_the_manual_are_valid_scenarios() {
        for name in [
            "reference/scenario-format.md",
            "lab/scenarios.md",
            "lab/testing-your-application.md",
            "lab/application-failover.md",
        ] {
            let page = manual(name);
            assert!(page.contains("```toml\n"), "{name}");
            for block in page.split("```toml\n").skip(1) {
                let (text, _) = block.split_once("```").unwrap();
                let scenario = Scenario::parse(name, text).unwrap();
                Plan::from_scenario(&scenario, HexSeed(1)).unwrap();
            }
        }
    }

    #[test]
    fn template_is_valid_scenario() {
        let scenario = Scenario::parse("new.toml", TEMPLATE).unwrap();
        assert!(Plan::from_scenario(&scenario, HexSeed(1)).is_ok());
    }
}
