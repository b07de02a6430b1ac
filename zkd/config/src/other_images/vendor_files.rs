//! Extracts the settings from the files that only Bitnami's or Confluent's image applies.
//!
//! zkd runs neither their Jinja templates nor their scripts. It reads every setting that such a file
//! could produce, whatever its conditions are, in order to find the protections among them.

use super::{ImageVariables, property};
use crate::{ConfigError, Property, SourceLocation, env, properties};

pub(super) const NOT_APPLIED_MESSAGE: &str =
    "zkd does not apply this file of another image; move its settings to variables or to zoo.cfg";
pub(super) const BITNAMI_JAVA_ENV: &str = "/opt/bitnami/zookeeper/conf/java.env";

/// Files with keys of `zoo.cfg`, and possibly with Jinja's tags.
const TEMPLATES: [&str; 6] = [
    "/etc/confluent/docker/zookeeper.properties.template",
    "/etc/kafka/zookeeper.properties",
    "/opt/bitnami/zookeeper/conf.default/zoo.cfg",
    "/opt/bitnami/zookeeper/conf.default/zoo_sample.cfg",
    "/opt/bitnami/zookeeper/conf/zoo.cfg",
    "/opt/bitnami/zookeeper/conf/zoo_sample.cfg",
];
/// Shell scripts that run before the vendor's server.
const SCRIPTS: [&str; 9] = [
    "/etc/confluent/docker/bash-config",
    "/etc/confluent/docker/configure",
    "/etc/confluent/docker/ensure",
    "/etc/confluent/docker/launch",
    "/opt/bitnami/scripts/zookeeper-env.sh",
    "/opt/bitnami/scripts/zookeeper/setup.sh",
    "/opt/bitnami/zookeeper/conf.default/java.env",
    "/opt/bitnami/zookeeper/conf.default/zookeeper-env.sh",
    BITNAMI_JAVA_ENV,
];
/// Words with which a template takes its keys from elsewhere.
const INDIRECTIONS: [&str; 4] = ["env_to_props", "extends", "import", "include"];
/// Takes the place of an expression that cannot be evaluated.
const UNKNOWN_VALUE: &str = "(computed)";

pub(super) fn paths() -> impl Iterator<Item = &'static str> {
    TEMPLATES.into_iter().chain(SCRIPTS)
}

/// Returns the settings that the file at `path` may produce.
pub(super) fn read_settings(
    path: &str,
    text: &str,
    variables: &ImageVariables,
) -> Result<Vec<Property>, ConfigError> {
    let mut settings = if SCRIPTS.contains(&path) {
        script_settings(text)
    } else {
        template_settings(text, variables).ok_or_else(|| {
            let what = format!(
                "failed to determine whether a protection is requested here; \
                 {NOT_APPLIED_MESSAGE}, and remove it"
            );
            ConfigError::without_line_number(path, what)
        })?
    };

    for setting in &mut settings {
        setting.place = SourceLocation::without_line(path);
    }
    Ok(settings)
}

/// Reads each `name=value` of a script as a flag, as a key and as a variable.
fn script_settings(text: &str) -> Vec<Property> {
    let code = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    let code = Vec::from_iter(code).join("\n");
    let code = code
        .replace(['"', '\''], "")
        .replace("=-D", "= -D")
        .replace("\\n", " ");

    let mut settings = env::split_flags("", &code);
    let words = code.split([' ', '\t', '\n', ';', '>']);
    for (name, value) in words.filter_map(|word| word.split_once('=')) {
        // The value of `${NAME:-yes}` may be its default.
        let value = value
            .rsplit(":-")
            .next()
            .unwrap_or(value)
            .trim_end_matches('}');
        settings.push(property("", name, value));
        settings.extend(ImageVariables(vec![(name.to_owned(), value.to_owned())]).settings());
    }
    settings
}

/// Returns `None` if the template is malformed, or takes its keys from elsewhere.
fn template_settings(text: &str, variables: &ImageVariables) -> Option<Vec<Property>> {
    let mut settings = Vec::new();
    let mut output = String::new();
    let mut rest = text;
    while let Some(start) = ["{#", "{%", "{{"]
        .iter()
        .filter_map(|tag| rest.find(tag))
        .min()
    {
        output += &rest[..start];
        let (opening, tail) = rest[start..].split_at(2);
        let closing = match opening {
            "{#" => "#}",
            "{%" => "%}",
            _ => "}}",
        };
        let (code, after) = tail.split_once(closing)?;
        rest = after;

        match opening {
            "{#" => {}
            _ if words(code).any(|word| INDIRECTIONS.contains(&word)) => return None,
            "{{" => output += evaluate(code, variables),
            _ => {
                settings.extend(table_settings(code, variables));
                // A statement directly after the key selects the value.
                if output.trim_end_matches(' ').ends_with('=') {
                    output += UNKNOWN_VALUE;
                }
                output.push('\n');
            }
        }
    }

    settings.extend(properties::parse(&(output + rest), "").ok()?);
    Some(settings)
}

/// Reads the entries `'VARIABLE': 'key'` of Confluent's table, and entries `'key': value`.
fn table_settings(statement: &str, variables: &ImageVariables) -> Vec<Property> {
    let mut settings = Vec::new();
    for entry in statement.split(['{', ',', '}']) {
        let Some((left, right)) = entry.split_once(':') else {
            continue;
        };

        let [left, right] = [left, right].map(|side| side.trim().trim_matches(['"', '\'']));
        settings.push(match variables.get(left) {
            Some(value) => property("", right, value),
            None => property("", left, right),
        });
    }
    settings
}

/// Evaluates an expression that looks up one variable, with or without a default.
fn evaluate<'t>(expression: &'t str, variables: &'t ImageVariables) -> &'t str {
    let words = Vec::from_iter(words(expression));
    let (name, default) = match words[..] {
        ["env" | "env.get", name] => (name, ""),
        ["env.get", name, default] | ["env" | "env.get", name, "default" | "or", default] => {
            (name, default)
        }
        _ => return UNKNOWN_VALUE,
    };
    variables.get(name).unwrap_or(default)
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    let parts = code.split(|c: char| c.is_whitespace() || "[]()|,'\"-".contains(c));
    parts.filter(|word| !word.is_empty())
}
