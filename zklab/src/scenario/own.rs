//! The server settings and applications in a scenario's `lab` table. They are named like the
//! options of `zklab up`.

use super::render::quoted;
use super::text::Section;
use crate::ensemble::apps::AppRequest;
use crate::failure::Failure;
use crate::node::Settings;
use crate::node::settings::{setting, variable};

/// The keys of the `lab` table that this module parses.
pub(super) const KEYS: [&str; 4] = ["set", "env", "jvm", "apps"];

/// Additional server settings and applications of a scenario's lab.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Own {
    /// Additional settings for all servers.
    pub settings: Settings,
    /// Applications to run in the lab.
    pub apps: Vec<AppRequest>,
}

impl Own {
    /// Parses the setup from the `lab` table.
    ///
    /// # Errors
    /// Fails if a setting or an application is invalid.
    pub(super) fn read(lab: &Section<'_>) -> Result<Self, Failure> {
        let jvm = lab.get("jvm").map(|options| options.texts());
        Ok(Self {
            settings: Settings {
                config: pairs(lab, "set", setting)?,
                env: pairs(lab, "env", variable)?,
                jvm: jvm.transpose()?.unwrap_or_default(),
            },
            apps: pairs(lab, "apps", AppRequest::parse)?,
        })
    }

    /// Returns the application names, which steps may use like node names.
    pub(super) fn names(&self) -> Vec<String> {
        self.apps.iter().map(|app| app.name.clone()).collect()
    }

    /// Renders the setup as TOML entries to append to the inline `lab` table.
    pub(super) fn toml(&self) -> String {
        let pairs = |all: &[(String, String)]| -> Vec<String> {
            let each = all.iter();
            each.map(|(key, value)| format!("{} = {}", quoted(key), quoted(value)))
                .collect()
        };
        let apps = self.apps.iter();
        let apps: Vec<_> = apps
            .map(|app| (app.name.clone(), app.command.clone()))
            .collect();
        let mut text = String::new();
        for (key, all) in [
            ("set", pairs(&self.settings.config)),
            ("env", pairs(&self.settings.env)),
            ("apps", pairs(&apps)),
        ] {
            if !all.is_empty() {
                text.push_str(&format!(", {key} = {{ {} }}", all.join(", ")));
            }
        }
        if !self.settings.jvm.is_empty() {
            let options: Vec<String> = self.settings.jvm.iter().map(|text| quoted(text)).collect();
            text.push_str(&format!(", jvm = [{}]", options.join(", ")));
        }
        text
    }
}

/// Parses each entry of a nested table in its command-line form, `KEY=VALUE`.
fn pairs<T>(
    lab: &Section<'_>,
    key: &'static str,
    read: fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, Failure> {
    let Some(table) = lab.get(key) else {
        return Ok(Vec::new());
    };
    let entries = table.pairs()?;
    let read = |(place, text): &(super::text::Value<'_>, String)| {
        read(text).map_err(|why| place.wrong(why))
    };
    entries.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use crate::scenario::file::Scenario;
    use crate::scenario::plan::Plan;
    use crate::scenario::render;
    use crate::supervisor::protocol::HexSeed;

    #[test]
    fn a_plan_says_again_what_was_brought_along() {
        let lab = r#"set = { "jute.maxbuffer" = 4194304 }, env = { TZ = "UTC" }, apps = { web = "cat" }, jvm = "-Xmx1g""#;
        let text =
            format!("name = \"x\"\nlab = {{ {lab} }}\n[[step]]\ndo = \"link web:n1 delay 5ms\"\n");
        let plan = |text: &str| {
            let scenario = Scenario::parse("x.toml", text).unwrap();
            Plan::of(&scenario, HexSeed(7)).unwrap()
        };
        let first = plan(&text);
        assert_eq!(first.own.settings.config[0].1, "4194304");
        assert_eq!(plan(&render::toml(&first)).own, first.own);
        let wrong = text.replace("jute.maxbuffer", "dataDir");
        let failure = Scenario::parse("x.toml", &wrong).unwrap_err();
        assert!(
            failure.cause.contains("x.toml:2") && failure.cause.contains("--data"),
            "{failure}"
        );
    }
}
