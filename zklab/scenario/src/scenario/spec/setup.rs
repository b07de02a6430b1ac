//! The server settings and applications in a scenario's `lab` table. They are named like the
//! options of `zklab up`.

use super::reader::Section;
use crate::ensemble::apps::AppRequest;
use crate::error::LabError;
use crate::fault::amount::Unit;
use crate::id::NodeId;
use crate::node::Settings;
use crate::node::settings::{parse_setting, parse_variable};

/// The keys of the `lab` table that this module parses.
pub(crate) const KEYS: [&str; 7] = [
    "set",
    "env",
    "jvm",
    "apps",
    "restart_apps",
    "relay",
    "leader",
];

/// Additional server settings and applications of a scenario's lab.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LabSetup {
    /// Additional settings for all servers.
    pub settings: Settings,
    /// Applications to run in the lab.
    pub apps: Vec<AppRequest>,
    /// Time after which an application that exits on its own is restarted.
    pub restart_apps_us: Option<u64>,
    /// Whether the lab has the client relay even if no step needs it.
    pub forces_relay: bool,
    /// The node that must be the leader when the workload starts.
    pub leader: Option<NodeId>,
}

impl LabSetup {
    /// Parses the setup from the `lab` table.
    ///
    /// # Errors
    /// Fails if a setting or an application is invalid.
    pub(crate) fn parse(lab: &Section<'_>, voters: u64) -> Result<Self, LabError> {
        let jvm = lab.get("jvm").map(|options| options.texts());
        let relay = lab.get("relay").map(|value| value.boolean());
        let leader = lab.get("leader").map(|value| value.node(voters));
        let restart = lab
            .get("restart_apps")
            .map(|value| value.amount(Unit::Time));
        Ok(Self {
            restart_apps_us: restart.transpose()?,
            leader: leader.transpose()?,
            forces_relay: relay.transpose()?.unwrap_or(false),
            settings: Settings {
                config: parse_pairs(lab, "set", parse_setting)?,
                env: parse_pairs(lab, "env", parse_variable)?,
                jvm: jvm.transpose()?.unwrap_or_default(),
            },
            apps: parse_pairs(lab, "apps", AppRequest::parse)?,
        })
    }

    /// Returns the application names, which steps may use like node names.
    pub(crate) fn app_names(&self) -> Vec<String> {
        self.apps.iter().map(|app| app.name.clone()).collect()
    }

    /// Renders the setup as TOML entries to append to the inline `lab` table.
    pub(crate) fn to_toml(&self) -> String {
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

        if let Some(us) = self.restart_apps_us {
            text.push_str(&format!(", restart_apps = \"{}\"", Unit::Time.render(us)));
        }
        if let Some(leader) = self.leader {
            text.push_str(&format!(", leader = \"{leader}\""));
        }
        if self.forces_relay {
            text.push_str(", relay = true");
        }
        if !self.settings.jvm.is_empty() {
            let options: Vec<String> = self.settings.jvm.iter().map(|text| quoted(text)).collect();
            text.push_str(&format!(", jvm = [{}]", options.join(", ")));
        }
        text
    }
}

/// Returns the text as a quoted TOML string.
pub(crate) fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

/// Parses each entry of a nested table in its command-line form, `KEY=VALUE`.
fn parse_pairs<T>(
    lab: &Section<'_>,
    key: &'static str,
    read: fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, LabError> {
    let Some(table) = lab.get(key) else {
        return Ok(Vec::new());
    };
    let entries = table.key_value_entries()?;
    let read = |(value, text): &(super::reader::Value<'_>, String)| {
        read(text).map_err(|why| value.error(why))
    };
    entries.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use crate::scenario::plan::Plan;
    use crate::scenario::plan::to_toml;
    use crate::scenario::spec::Scenario;
    use crate::supervisor::protocol::HexSeed;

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
        assert_eq!(first.own.settings.config[0].1, "4194304");
        assert_eq!(plan(&to_toml::render_plan(&first)).own, first.own);
        let wrong = text.replace("jute.maxbuffer", "dataDir");
        let failure = Scenario::parse("x.toml", &wrong).unwrap_err();
        assert!(
            failure.cause.contains("x.toml:2") && failure.cause.contains("--data"),
            "{failure}"
        );
    }
}
