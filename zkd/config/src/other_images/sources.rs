//! The sources of a container's settings, in the order of their precedence.
//!
//! Invariant: every setting that the user has written stays in the list with its origin, even if
//! zkd does not apply it, so that one check finds a protection that the result lacks.

use std::collections::BTreeMap;

use super::vendor::{BITNAMI, TARGET_VAR, VENDORS};
use super::{ImageVariables, property, protection, vendor_files, warning};
use crate::env::{self, CFG_EXTRA_VAR, SERVERS_VAR};
use crate::unknown_keys::{self, KeyScope, canonical_name};
use crate::{Config, ConfigError, ConfigWarning, ParsedConfig, Property, parse, properties};

const DEFAULT_CLIENT_PORT: &str = "2181";
const ADMIN_SWITCH_KEY: &str = "admin.enableServer";
const ADMIN_ADDRESS_KEY: &str = "admin.serverAddress";
/// Keys with the value that closes ports, each with its flag. They apply even beside a `zoo.cfg`.
const PORT_CLOSING_SETTINGS: [(&str, &str, &str); 2] = [
    (ADMIN_SWITCH_KEY, "false", "zookeeper.admin.enableServer"),
    (IPV4_KEY, "true", IPV4_KEY),
];
const IPV4_KEY: &str = "java.net.preferIPv4Stack";
const LOOPBACK: &str = "127.0.0.1";

/// How the settings of a source reach the configuration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceRole {
    /// Values that the user did not choose. Each applies unless the user or a later default sets its
    /// key.
    Default,
    /// The user's settings. The parser reports one that a later source overrides.
    Applied,
    /// Variables that are not applied, because another source replaces them as a whole.
    Replaced,
    /// A file that only the vendor's image applies.
    VendorFile,
}

struct Source {
    role: SourceRole,
    settings: Vec<Property>,
}

/// The sources of a container's settings. A later one overrides an earlier one, except that a key
/// of `zoo.cfg` overrides a JVM flag as it does in Apache ZooKeeper.
pub struct ImageSources<'a> {
    variables: &'a ImageVariables,
    list: Vec<Source>,
    /// The name of the `zoo.cfg` that replaces the variables.
    file: Option<String>,
}

impl<'a> ImageSources<'a> {
    /// Lists the sources. `official` has the settings of the official image's variables, `flags`
    /// those of Apache's scripts, and `file` the name and the text of `zoo.cfg`.
    ///
    /// # Errors
    /// If the file has an invalid escape sequence.
    pub fn new(
        variables: &'a ImageVariables,
        official: Vec<Property>,
        flags: Vec<Property>,
        file: Option<(&str, &str)>,
    ) -> Result<Self, ConfigError> {
        let mut sources = Self {
            variables,
            list: Vec::new(),
            file: None,
        };
        sources.add_variables(official);
        let Some((name, text)) = file else {
            sources.add(SourceRole::Applied, flags);
            sources.add_default_port_and_member();
            return Ok(sources);
        };

        // `zkServer.sh` puts the image's default for the admin server into the first variable.
        let (mut all_flags, later_flags): (Vec<_>, Vec<_>) = flags
            .into_iter()
            .partition(|flag| flag.place.name == "JAVA_TOOL_OPTIONS");
        let replaced = sources.settings_with(SourceRole::Applied);
        all_flags.extend(replaced.filter_map(port_closing_flag));
        all_flags.extend(later_flags);

        for source in std::mem::take(&mut sources.list) {
            if source.role != SourceRole::Default {
                sources.add(SourceRole::Replaced, source.settings);
            }
        }

        let lines = properties::parse(text, name).map_err(|problem| ConfigError {
            problems: vec![problem],
        })?;
        sources.add(SourceRole::Applied, all_flags);
        sources.add(SourceRole::Applied, lines);
        sources.file = Some(name.to_owned());
        Ok(sources)
    }

    /// Returns the paths of the files that a vendor's image would apply, and that zkd does not.
    #[must_use]
    pub fn vendor_files(&self) -> Vec<&'static str> {
        // Outside an image, these files belong to another installation.
        if self.variables.get(TARGET_VAR).is_none() {
            return Vec::new();
        }

        let is_applied = |path: &str| {
            self.file.as_deref() == Some(path)
                || path == vendor_files::BITNAMI_JAVA_ENV && self.variables.is_target_of(&BITNAMI)
        };
        vendor_files::paths()
            .filter(|path| !is_applied(path))
            .collect()
    }

    /// Adds one of [`Self::vendor_files`], and returns the warning that it is not applied.
    ///
    /// # Errors
    /// If the settings of the file cannot be determined.
    pub fn add_vendor_file(
        &mut self,
        path: &str,
        text: &str,
    ) -> Result<ConfigWarning, ConfigError> {
        let settings = vendor_files::read_settings(path, text, self.variables)?;
        self.add(SourceRole::VendorFile, settings);
        Ok(warning(path, vendor_files::NOT_APPLIED_MESSAGE))
    }

    /// Builds the configuration.
    ///
    /// # Errors
    /// Reports all invalid settings together.
    pub fn parse(&self) -> Result<ParsedConfig, ConfigError> {
        let mut settings = self.effective_settings();
        let is_for_health_checks = self.has_default_admin_port();
        if is_for_health_checks {
            settings.push(property(TARGET_VAR, ADMIN_SWITCH_KEY, "true"));
            if self.value_of(ADMIN_ADDRESS_KEY).is_none() {
                settings.push(property(TARGET_VAR, ADMIN_ADDRESS_KEY, LOOPBACK));
            }
        }

        let name = self.file.as_deref().unwrap_or("the ZOO_ variables");
        let mut parsed = parse::build_config(settings, name)?;
        parsed.config.admin.is_for_health_checks = is_for_health_checks;
        Ok(parsed)
    }

    /// Returns the system properties to which a JAAS file can refer.
    #[must_use]
    pub fn system_properties(&self) -> BTreeMap<String, String> {
        env::system_properties(&self.effective_settings(), "")
    }

    /// Checks that `config` has every protection that a source requests.
    ///
    /// # Errors
    /// Names each missing protection, and the place that requests it.
    pub fn check_protections(&self, config: &Config) -> Result<(), ConfigError> {
        let mut problems = protection::unclear_requests(self.variables);
        for source in &self.list {
            let reason = match (source.role, &self.file) {
                (SourceRole::Default, _) => continue,
                (SourceRole::VendorFile, _) => vendor_files::NOT_APPLIED_MESSAGE.to_owned(),
                (SourceRole::Replaced, Some(file)) => {
                    format!("{file} takes precedence, so set it there")
                }
                _ => "another setting overrides it; remove one of the two".to_owned(),
            };
            problems.extend(protection::missing(
                &source.settings,
                source.role,
                config,
                &reason,
            ));
        }

        match problems.is_empty() {
            true => Ok(()),
            false => Err(ConfigError { problems }),
        }
    }

    fn add(&mut self, role: SourceRole, settings: Vec<Property>) {
        self.list.push(Source { role, settings });
    }

    /// Adds the defaults and the variables of all images, from the lowest precedence to the highest.
    fn add_variables(&mut self, official: Vec<Property>) {
        use SourceRole::{Applied, Default, Replaced};
        let variables = self.variables;
        let official = OfficialSettings::group(official, variables);
        let vendor = VendorSettings::group(variables, &official);

        self.add(Default, official.unset);
        self.add(Default, target_defaults(variables));
        self.add(Default, official.presets);

        self.add(Applied, vendor.named);
        self.add(Replaced, vendor.unused_ports);
        let members = variables.members(&vendor.client_port);
        let members_role = if variables.has_official_members() {
            Replaced
        } else {
            Applied
        };

        // Bitnami's image has some of the official variables, and applies ZOO_CFG_* after them.
        if variables.is_target_of(&BITNAMI) {
            self.add(members_role, members);
            self.add(Applied, official.chosen);
            self.add(Applied, vendor.by_key);
        } else {
            self.add(Applied, vendor.by_key);
            self.add(members_role, members);
            self.add(Applied, official.chosen);
        }
        self.add(Applied, official.extra);

        self.add(Applied, variables.flags());
    }

    /// Completes variables that set no client port or no member list.
    fn add_default_port_and_member(&mut self) {
        let variables = self.variables;
        let settings = self.effective_settings();

        let is_tls_only = variables.get("ZOOKEEPER_SECURE_CLIENT_PORT").is_some()
            || variables.has_official_members() && self.value_of("secureClientPort").is_some();
        if !is_tls_only && !settings.iter().any(has_client_address) {
            let port = property(SERVERS_VAR, "clientPort", DEFAULT_CLIENT_PORT);
            self.add(SourceRole::Default, vec![port]);
        }

        let standalone = self.value_of("standaloneEnabled");
        let is_ensemble = standalone.is_some_and(|value| !value.eq_ignore_ascii_case("true"));
        let has_other_members = settings
            .iter()
            .any(|line| line.key.starts_with("server.") && line.place.name == CFG_EXTRA_VAR);
        if (is_ensemble || has_other_members) && variables.get(SERVERS_VAR).is_none() {
            let port = self.value_of("clientPort").map(|port| format!(";{port}"));
            let address = format!("localhost:2888:3888{}", port.unwrap_or_default());
            self.add(
                SourceRole::Default,
                vec![property(SERVERS_VAR, "server.1", &address)],
            );
        }
    }

    /// Returns true if the admin port is open although the user has not enabled it, as in Bitnami's
    /// older images. It is open only on the loopback address, and only for plain HTTP.
    fn has_default_admin_port(&self) -> bool {
        let variables = self.variables;
        if !variables.is_target_of(&BITNAMI) || self.value_of(ADMIN_SWITCH_KEY).is_some() {
            return false;
        }

        let mut all = self.list.iter().flat_map(|source| &source.settings);
        all.all(|setting| {
            let is_true = setting.value.eq_ignore_ascii_case("true");
            match canonical_name(&setting.key) {
                // A flag enables the complete admin server.
                ADMIN_SWITCH_KEY => is_true && !setting.is_jvm_flag,
                ADMIN_ADDRESS_KEY => setting.value == LOOPBACK,
                "admin.forceHttps" | "admin.needClientAuth" | "admin.portUnification" => !is_true,
                _ => true,
            }
        })
    }

    /// Returns the settings for the parser. The user's come first, because a warning about several
    /// keys has the place of the first.
    fn effective_settings(&self) -> Vec<Property> {
        let mut settings = Vec::from_iter(self.settings_with(SourceRole::Applied).cloned());
        for default in self.settings_with(SourceRole::Default).rev() {
            let is_set = settings.iter().any(|setting| match setting.is_jvm_flag {
                true => {
                    unknown_keys::classify(setting) == KeyScope::Key(canonical_name(&default.key))
                }
                false => setting.key == canonical_name(&default.key),
            });
            if !is_set {
                settings.push(default.clone());
            }
        }
        settings
    }

    fn settings_with(&self, role: SourceRole) -> impl DoubleEndedIterator<Item = &Property> {
        let sources = self.list.iter().filter(move |source| source.role == role);
        sources.flat_map(|source| &source.settings)
    }

    /// Returns the value that `key` has as a key of `zoo.cfg`.
    fn value_of(&self, key: &str) -> Option<String> {
        let mut settings = self.effective_settings().into_iter();
        Some(
            settings
                .rfind(|setting| !setting.is_jvm_flag && setting.key == key)?
                .value,
        )
    }
}

/// The settings of the official image's variables, by source.
#[derive(Default)]
struct OfficialSettings {
    /// The defaults of the variables that are not set.
    unset: Vec<Property>,
    /// The variables that have the value which the image gives them.
    presets: Vec<Property>,
    chosen: Vec<Property>,
    /// The lines of `ZOO_CFG_EXTRA`.
    extra: Vec<Property>,
}

impl OfficialSettings {
    fn group(settings: Vec<Property>, variables: &ImageVariables) -> Self {
        let mut groups = Self::default();
        for setting in settings {
            let name = setting.place.name.as_str();
            let is_set = variables.get(name).is_some();
            match name {
                CFG_EXTRA_VAR => groups.extra.push(setting),
                SERVERS_VAR if !variables.has_official_members() => {}
                // This target's default depends on the other settings.
                "ZOO_ADMINSERVER_ENABLED" if !is_set && variables.is_target_of(&BITNAMI) => {}
                _ if !is_set => groups.unset.push(setting),
                _ if env::is_image_default(&setting) => groups.presets.push(setting),
                _ => groups.chosen.push(setting),
            }
        }
        groups
    }
}

/// The settings of the vendors' variables, by source.
#[derive(Default)]
struct VendorSettings {
    named: Vec<Property>,
    /// Bitnami's `ZOO_CFG_<key>`.
    by_key: Vec<Property>,
    /// The client ports that the official member list replaces.
    unused_ports: Vec<Property>,
    /// The client port for Bitnami's member list.
    client_port: String,
}

impl VendorSettings {
    fn group(variables: &ImageVariables, official: &OfficialSettings) -> Self {
        let mut official_lines = official.chosen.iter().chain(&official.extra);
        let has_port = variables.has_official_members() && official_lines.any(has_client_address);

        let mut groups = Self::default();
        for setting in variables.settings() {
            if has_port && setting.key == "clientPort" {
                groups.unused_ports.push(setting);
            } else if setting.place.name.starts_with("ZOO_CFG_") {
                groups.by_key.push(setting);
            } else {
                groups.named.push(setting);
            }
        }

        let mut applied = groups.named.iter().chain(&groups.by_key);
        let port = applied.rfind(|setting| setting.key == "clientPort");
        groups.client_port = port
            .map_or(DEFAULT_CLIENT_PORT, |port| &port.value)
            .to_owned();
        groups
    }
}

fn target_defaults(variables: &ImageVariables) -> Vec<Property> {
    let vendor = VENDORS
        .iter()
        .filter(|vendor| variables.is_target_of(vendor));
    let pairs = vendor.flat_map(|vendor| vendor.defaults);
    let mut defaults = Vec::from_iter(pairs.map(|(key, value)| property(TARGET_VAR, key, value)));

    if variables.is_target_of(&BITNAMI) || variables.variable_of(&BITNAMI).is_some() {
        // This default is a flag, so that the user's flags can override it.
        let flag = "-Dzookeeper.4lw.commands.whitelist=srvr,mntr";
        defaults.extend(env::split_flags("the defaults of Bitnami's image", flag));
    }
    defaults
}

/// Returns `setting` as a flag, which `zoo.cfg` can override, if it closes ports.
fn port_closing_flag(setting: &Property) -> Option<Property> {
    let (_, _, flag) = PORT_CLOSING_SETTINGS.iter().find(|(key, value, _)| {
        unknown_keys::classify(setting) == KeyScope::Key(key)
            && setting.value.eq_ignore_ascii_case(value)
    })?;
    Some(Property {
        key: (*flag).to_owned(),
        is_jvm_flag: true,
        ..setting.clone()
    })
}

fn has_client_address(setting: &Property) -> bool {
    setting.key.starts_with("server.") && setting.value.contains(';')
}
