//! The options of a lab that a seed does not choose. Their keys in a scenario's `lab` table are
//! named like the options of the commands.

use std::path::PathBuf;

use zklab_base::error::LabError;
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::apps::AppRequest;
use zklab_ensemble::cluster::select::expand_numbers;
use zklab_ensemble::disk::InterceptMode;
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::node::Settings;
use zklab_ensemble::node::settings::{parse_setting, parse_variable};
use zklab_ensemble::supervisor::config_import::LabImport;
use zklab_ensemble::supervisor::import::ImportSource;

use super::reader::{Section, Value};
use super::{paths, private};

/// The servers, settings, initial data and applications of a lab.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LabSetup {
    /// The `--server` value. The default is zkd.
    pub server: Option<String>,
    /// The nodes that run another server, each with its `--server` value.
    pub version_of: Vec<(NodeId, String)>,
    /// The `--upgrade-to` value. The default is zkd.
    pub upgrade_to: Option<String>,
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
    /// Existing data, of which every node gets a copy.
    pub from: Option<ImportSource>,
    /// What was kept and replaced of a `zoo.cfg` that the scenario itself names.
    pub import_notes: Vec<String>,
    /// The first client port on 127.0.0.1, if the user chose it.
    pub publish: Option<u16>,
    /// Whether the traffic between the servers is not decoded.
    pub no_wire: bool,
    /// The disk calls that are intercepted even if no step needs that.
    pub disks: InterceptMode,
}

impl LabSetup {
    /// Parses the setup from the `lab` table.
    ///
    /// # Errors
    /// Fails if a value is invalid.
    pub(crate) fn parse(
        lab: &Section<'_>,
        voters: u64,
        import: LabImport,
    ) -> Result<Self, LabError> {
        let flag = |key| lab.get(key).map_or(Ok(false), |value| value.boolean());
        let locate_server = |value: Value<'_>| {
            let word = value.text()?;
            Ok::<_, LabError>(paths::locate_server(value.file(), &word))
        };
        let jvm = lab.get("jvm").map(|options| options.texts());
        let auth = lab.get("auth").map(|identities| identities.texts());
        let jaas = (lab.get("jaas"))
            .map(|value| Ok::<_, LabError>(paths::locate(value.file(), &value.text()?)));
        let leader = lab.get("leader").map(|value| value.node(voters));
        let restart = lab
            .get("restart_apps")
            .map(|value| value.amount(Unit::Time));

        let mut setup = Self {
            server: lab.get("server").map(locate_server).transpose()?,
            upgrade_to: lab.get("upgrade_to").map(locate_server).transpose()?,
            version_of: parse_versions(lab)?,
            settings: Settings {
                config: parse_pairs(lab, "set", parse_setting)?,
                env: parse_pairs(lab, "env", parse_variable)?,
                jvm: jvm.transpose()?.unwrap_or_default(),
                auth: auth.transpose()?.unwrap_or_default(),
                jaas: jaas.transpose()?.map(Into::into),
                ..Settings::default()
            },
            apps: parse_pairs(lab, "apps", AppRequest::parse)?,
            restart_apps_us: restart.transpose()?,
            forces_relay: flag("relay")?,
            leader: leader.transpose()?,
            from: import.data,
            import_notes: Vec::new(),
            publish: lab.get("publish").map(parse_port).transpose()?,
            no_wire: flag("no_wire")?,
            disks: match (flag("disk_writes")?, flag("disk_faults")?) {
                (true, _) => InterceptMode::Writes,
                (false, true) => InterceptMode::Syncs,
                (false, false) => InterceptMode::No,
            },
        };

        if let Some(value) = ["set", "jvm", "env", "auth"]
            .iter()
            .find_map(|key| lab.get(key))
        {
            private::locate(&mut setup.settings, value.file())?;
        }
        if let Some(apps) = lab.get("apps") {
            for app in &mut setup.apps {
                app.is_private = private::is_reference(&app.command);
                app.command = private::read_command(&app.command, apps.file());
            }
        }
        if flag("tls")? {
            setup.settings.enable_tls();
        }
        if let Some(config) = import.config {
            config.add_settings_to(&mut setup.settings);
            setup.import_notes = config.notes;
        }
        Ok(setup)
    }

    /// Returns the application names, which steps may use like node names.
    pub fn app_names(&self) -> Vec<String> {
        self.apps.iter().map(|app| app.name.clone()).collect()
    }

    /// Returns true if an option cannot be applied to servers that are already running.
    pub(crate) fn needs_new_servers(&self) -> bool {
        self.settings != Settings::default()
            || self.server.is_some()
            || !self.version_of.is_empty()
            || self.upgrade_to.is_some()
            || self.from.is_some()
            || self.publish.is_some()
    }

    /// Renders the options that differ from the defaults as entries of the `lab` table.
    pub(super) fn toml_entries(&self) -> Vec<String> {
        let Self {
            server,
            version_of,
            upgrade_to,
            settings:
                Settings {
                    config,
                    env,
                    jvm,
                    auth,
                    jaas,
                    // They may hold secrets, so a run keeps them in its private directory.
                    omitted: _,
                },
            apps,
            restart_apps_us,
            forces_relay,
            leader,
            from,
            // The settings that the notes describe are saved.
            import_notes: _,
            publish,
            no_wire,
            disks,
        } = self;
        let versions = version_of
            .iter()
            .map(|(node, server)| (node.to_string(), server.clone()));
        let apps = apps
            .iter()
            .map(|app| (app.name.clone(), app.command.clone()));
        let path = |path: &PathBuf| quoted(&path.to_string_lossy());
        let flag = |is_set: bool| is_set.then(|| "true".to_owned());

        let entries = [
            ("server", server.as_deref().map(quoted)),
            ("version_of", render_pairs(&Vec::from_iter(versions))),
            ("upgrade_to", upgrade_to.as_deref().map(quoted)),
            ("set", render_pairs(config)),
            ("env", render_pairs(env)),
            ("apps", render_pairs(&Vec::from_iter(apps))),
            (
                "restart_apps",
                restart_apps_us.map(|us| quoted(&Unit::Time.render(us))),
            ),
            ("leader", leader.map(|node| quoted(&node.to_string()))),
            ("relay", flag(*forces_relay)),
            ("jvm", render_list(jvm)),
            ("auth", render_list(auth)),
            ("jaas", jaas.as_ref().map(path)),
            ("from", from.as_ref().map(|from| path(&from.dir))),
            (
                "from_logs",
                from.as_ref().and_then(|from| from.logs.as_ref()).map(path),
            ),
            ("publish", publish.map(|port| port.to_string())),
            ("no_wire", flag(*no_wire)),
            ("disk_faults", flag(*disks == InterceptMode::Syncs)),
            ("disk_writes", flag(*disks == InterceptMode::Writes)),
        ];
        let render = |(key, value): (&str, Option<String>)| Some(format!("{key} = {}", value?));
        entries.into_iter().filter_map(render).collect()
    }
}

/// Renders pairs as a table. A table is read in the order of its keys, so pairs in another order
/// become a list.
fn render_pairs(pairs: &[(String, String)]) -> Option<String> {
    if pairs.is_empty() || !pairs.is_sorted_by(|one, next| one.0 < next.0) {
        let texts = pairs.iter().map(|(key, value)| format!("{key}={value}"));
        return render_list(&Vec::from_iter(texts));
    }
    let render = |(key, value): &(String, String)| format!("{} = {}", quoted(key), quoted(value));
    Some(format!(
        "{{ {} }}",
        Vec::from_iter(pairs.iter().map(render)).join(", ")
    ))
}

fn render_list(texts: &[String]) -> Option<String> {
    let items = Vec::from_iter(texts.iter().map(|text| quoted(text)));
    (!items.is_empty()).then(|| format!("[{}]", items.join(", ")))
}

fn parse_versions(lab: &Section<'_>) -> Result<Vec<(NodeId, String)>, LabError> {
    let Some(table) = lab.get("version_of") else {
        return Ok(Vec::new());
    };
    parse_pairs(lab, "version_of", |text| {
        let (node, server) = text
            .split_once('=')
            .ok_or_else(|| format!("{text:?} is not of the form n3=SERVER"))?;
        Ok((
            expand_numbers(node).parse()?,
            paths::locate_server(table.file(), server),
        ))
    })
}

/// Reads the data and the configuration that the `lab` table names.
pub(super) fn parse_import(lab: &Section<'_>) -> Result<LabImport, LabError> {
    let logs = lab.get("from_logs");
    let Some(from) = lab.get("from") else {
        let error = logs.map(|logs| logs.error("\"from_logs\" needs \"from\""));
        return error.map_or(Ok(LabImport::default()), Err);
    };

    let locate = |path: String| PathBuf::from(paths::locate(from.file(), &path));
    let sources = Vec::from_iter(from.texts()?.into_iter().map(locate));
    let logs = logs.map(|logs| logs.text()).transpose()?.map(locate);
    LabImport::open(&sources, logs.as_deref())
}

fn parse_port(value: Value<'_>) -> Result<u16, LabError> {
    let port = u16::try_from(value.amount(Unit::Count)?).ok();
    port.filter(|port| *port > 0)
        .ok_or_else(|| value.error(format!("{} must be between 1 and 65535", value.key())))
}

/// Returns the text as a quoted TOML string.
pub(crate) fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

/// Parses each entry of a nested table in its command-line form, `KEY=VALUE`.
fn parse_pairs<T>(
    lab: &Section<'_>,
    key: &'static str,
    read: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, LabError> {
    let Some(table) = lab.get(key) else {
        return Ok(Vec::new());
    };
    let entries = table.key_value_entries()?;
    let read = |(value, text): &(Value<'_>, String)| read(text).map_err(|why| value.error(why));
    entries.iter().map(read).collect()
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
        assert_eq!(first.setup.settings.config[0].1, "4194304");
        assert_eq!(plan(&to_toml::render_plan(&first)).setup, first.setup);
        let wrong = text.replace("jute.maxbuffer", "dataDir");
        let failure = Scenario::parse("x.toml", &wrong).unwrap_err();
        assert!(
            failure.cause.contains("x.toml:2") && failure.cause.contains("--data"),
            "{failure}"
        );
    }
}
