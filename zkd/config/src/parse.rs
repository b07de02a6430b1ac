//! Builds a [`Config`] from properties: validates each key, then their combination.
//!
//! All problems are found in one pass and reported in line order. The result records the status of
//! every line.

use std::collections::BTreeMap;

use crate::effective::{ConfigLine, LineStatus};
use crate::error::{ConfigError, ConfigWarning, Problem, SourceLocation};
use crate::membership::MembershipBuilder;
use crate::properties::{self, Property};
use crate::unknown_keys::{self, KeyDisposition, KeyScope};
use crate::{Config, Whitelist, ensemble, secrets, settings, unsupported};

/// A parsed configuration with its warnings and the status of each line.
#[derive(Clone, Debug, PartialEq)]
pub struct ParsedConfig {
    /// The resulting configuration.
    pub config: Config,
    /// Warnings for the operator.
    pub warnings: Vec<ConfigWarning>,
    /// Each input line with its status.
    pub lines: Vec<ConfigLine>,
}

impl ParsedConfig {
    /// Withdraws the reports about unknown keys from which the text of a JAAS file takes a value.
    pub(crate) fn accept_keys_used_by(&mut self, jaas: &str) {
        let references = jaas.split("${").skip(1);
        for (key, _) in references.filter_map(|text| text.split_once('}')) {
            if !unknown_keys::is_known(unknown_keys::canonical_name(key)) {
                let report = format!("unknown key {key} ");
                let assignment = format!("{key}=");
                self.warnings
                    .retain(|warning| !warning.what.starts_with(&report));
                self.lines
                    .retain(|line| !line.text.starts_with(&assignment));
            }
        }
    }
}

/// State of one pass over the properties.
struct ConfigBuilder {
    config: Config,
    members: MembershipBuilder,
    locations: BTreeMap<&'static str, SourceLocation>,
    /// Misspelled keys, each with its location and the key that was probably intended.
    typos: Vec<(SourceLocation, String, &'static str)>,
    problems: Vec<Problem>,
    warnings: Vec<ConfigWarning>,
    unimplemented: Vec<String>,
    not_applicable: Vec<String>,
}

/// Builds a configuration from `properties`. Errors about missing keys name `file`.
pub(crate) fn build_config(
    mut properties: Vec<Property>,
    file: &str,
) -> Result<ParsedConfig, ConfigError> {
    secrets::conceal_password_fragments(&mut properties)?;
    let mut reader = ConfigBuilder::new(file);

    let mut winners: BTreeMap<&str, usize> = BTreeMap::new();
    for (index, property) in properties.iter().enumerate() {
        if let KeyScope::Key(key) = unknown_keys::classify(property) {
            let best = winners.entry(key).or_insert(index);
            if unknown_keys::precedence(property) >= unknown_keys::precedence(&properties[*best]) {
                *best = index;
            }
        }
    }

    let mut effects = Vec::new();
    for (index, property) in properties.iter().enumerate() {
        let effect = match unknown_keys::classify(property) {
            KeyScope::NotForZooKeeper => continue,
            KeyScope::Misplaced(key, why) => {
                if let Some(setting) = settings::find(key).filter(|_| !property.is_jvm_flag) {
                    let typo = (property.place.clone(), property.key.clone(), setting.key);
                    reader.typos.push(typo);
                }
                reader.warn(
                    &property.place,
                    format!("{} has no effect: {why}", property.key),
                );
                LineStatus::Idle(why.to_owned())
            }
            KeyScope::Key(key) if winners[key] == index => {
                let effect = reader.apply_property(key, property);
                reader.warn_about_syntax(property, &effect);
                effect
            }
            // A flag that is repeated with the same value applies.
            KeyScope::Key(key)
                if property.is_jvm_flag && property.value == properties[winners[key]].value =>
            {
                continue;
            }
            KeyScope::Key(key) => reader.mark_overridden(key, property, &properties[winners[key]]),
        };
        effects.push((index, effect));
    }

    let lines = effects.into_iter().map(|(index, effect)| {
        let property = &properties[index];
        ConfigLine::new(property, effect)
    });
    let lines = lines.collect();
    reader.finish(file, lines, properties)
}

/// Stores the value of `key` if that is a setting. Returns false if the value would stop the start.
pub(crate) fn store(config: &mut Config, key: &str, value: &str) -> bool {
    let Some(setting) = settings::find(key) else {
        settings::auth::apply_prefixed_key(config, key, value);
        return true;
    };
    let is_strict = matches!(
        setting.source,
        settings::SettingSource::ZooCfgOnly | settings::SettingSource::StrictProperty
    );
    (setting.parse_and_store)(config, value).is_some() || !is_strict
}

impl ConfigBuilder {
    fn new(file: &str) -> Self {
        let config = Config {
            file: file.to_owned(),
            data_dir: Default::default(),
            data_log_dir: Default::default(),
            client_port: None,
            client_port_address: None,
            min_session_timeout_ms: -1,
            max_session_timeout_ms: -1,
            ..Config::default()
        };
        Self {
            config,
            members: MembershipBuilder::default(),
            locations: BTreeMap::new(),
            typos: Vec::new(),
            problems: Vec::new(),
            warnings: Vec::new(),
            unimplemented: Vec::new(),
            not_applicable: Vec::new(),
        }
    }

    /// Handles a line that `other` overrides, and warns if their values differ.
    fn mark_overridden(&mut self, key: &str, property: &Property, other: &Property) -> LineStatus {
        if property.value != other.value {
            let what = format!(
                "{key} is set again {}, which takes precedence",
                other.place.format_relative_to(&property.place)
            );
            self.warn(&property.place, what);
        }
        LineStatus::Overruled(other.place.clone())
    }

    /// Applies the property that has the highest precedence for its key.
    fn apply_property(&mut self, key: &str, property: &Property) -> LineStatus {
        if unknown_keys::is_prefixed_and_weakening(property) {
            let mut changed = self.config.clone();
            if store(&mut changed, key, &property.value) && changed != self.config {
                let why = "Apache ZooKeeper ignores this line, and applying it could grant access or \
                           lift a protection; remove the prefix \"zookeeper.\" to apply it, or delete \
                           the line";
                self.reject(property, why.to_owned());
            }
        }

        if let Some(setting) = settings::find(key) {
            return self.apply_setting(setting, property);
        }
        if settings::auth::apply_prefixed_key(&mut self.config, key, &property.value) {
            return LineStatus::Used;
        }

        let named = format!(
            "{} ({})",
            property.key,
            property.place.format_without_file()
        );
        match unknown_keys::disposition(key, &property.value) {
            KeyDisposition::MatchesBehavior => LineStatus::Used,
            KeyDisposition::Rejected(why) => {
                self.reject(property, why.to_owned());
                LineStatus::Idle(why.to_owned())
            }
            KeyDisposition::Unimplemented => {
                self.unimplemented.push(named);
                LineStatus::Idle("not implemented in zkd".to_owned())
            }
            KeyDisposition::NotApplicable => {
                // Do not warn about flags, because Apache's start scripts always set some of them.
                if !property.is_jvm_flag {
                    self.not_applicable.push(named);
                }
                LineStatus::Idle("not applicable to zkd".to_owned())
            }
            KeyDisposition::Unknown if self.members.add_line(property) => LineStatus::Used,
            KeyDisposition::Unknown => self.handle_unknown_key(key, property),
        }
    }

    fn apply_setting(
        &mut self,
        setting: &'static settings::Setting,
        property: &Property,
    ) -> LineStatus {
        let key = setting.key;
        let value = &property.value;
        if key == "4lw.commands.whitelist" {
            for name in Whitelist::parse(value).1 {
                let what = format!("{name:?} is not a four-letter word and is ignored");
                self.warn(&property.place, what);
            }
        }

        let expected = setting.expected_value_text;
        self.locations.insert(key, property.place.clone());
        if (setting.parse_and_store)(&mut self.config, value).is_none() {
            if matches!(
                setting.source,
                settings::SettingSource::ZooCfgOnly | settings::SettingSource::StrictProperty
            ) {
                self.reject(property, format!("expected {expected}"));
                return LineStatus::Idle(format!("expected {expected}"));
            }

            self.locations.remove(key);
            let default = (setting.format_value)(&self.config);
            let default = default.as_deref().unwrap_or("not set");
            let what = format!(
                "{key}={value}: expected {expected}; ignoring the value as Apache ZooKeeper does, \
                 and using the default ({default})"
            );
            self.warn(&property.place, what);
            return LineStatus::Idle(format!("expected {expected}"));
        }

        let shown = (setting.format_value)(&self.config).unwrap_or_default();
        if setting.is_misleading_boolean(value, &shown) {
            let what = format!(
                "{key}={value} is interpreted as {shown}, as in Apache ZooKeeper: expected \
                 {expected}"
            );
            self.warn(&property.place, what);
        }
        self.warn_if_apache_ignores(setting, property);
        LineStatus::Used
    }

    /// Warns about a line of `zoo.cfg` that applies in zkd but not in Apache ZooKeeper.
    fn warn_if_apache_ignores(&mut self, setting: &settings::Setting, property: &Property) {
        let key = setting.key;
        let is_default =
            (setting.format_value)(&self.config) == (setting.format_value)(&Config::default());
        // Without a JVM, zoo.cfg is the natural place for the paths of the JAAS and Kerberos files.
        if property.is_jvm_flag || is_default || key.starts_with("java.") {
            return;
        }
        let remedy = match setting.source {
            settings::SettingSource::UnprefixedProperty => format!("set -D{key} on them"),
            _ if property.key.starts_with("zookeeper.") => "remove the prefix".to_owned(),
            _ => return,
        };
        let what = format!(
            "{} applies here, but Apache ZooKeeper ignores it in zoo.cfg; if Apache servers share \
             this ensemble or may open its data, {remedy}",
            property.key
        );
        self.warn(&property.place, what);
    }

    fn handle_unknown_key(&mut self, key: &str, property: &Property) -> LineStatus {
        let guess = unknown_keys::most_similar_known_key(key);
        let hint = guess.map_or_else(String::new, |known| format!("; did you mean {known}?"));
        let what = format!("unknown key {} is ignored{hint}", property.key);
        self.warn(&property.place, what);
        let Some(guess) = guess else {
            return LineStatus::Idle("unknown key".to_owned());
        };
        let typo = (property.place.clone(), property.key.clone(), guess);
        self.typos.push(typo);
        LineStatus::Typo(guess)
    }

    fn warn_about_syntax(&mut self, property: &Property, effect: &LineStatus) {
        let hint = property
            .syntax_hint()
            .filter(|_| *effect == LineStatus::Used);
        // Do not reveal whether a secret contains a # or quotes.
        if let Some(hint) = hint.filter(|_| !settings::is_secret(&property.key)) {
            let what = format!("{}={}: {hint}", property.key, property.value);
            self.warn(&property.place, what);
        }
    }

    fn reject(&mut self, property: &Property, what: String) {
        let is_secret = settings::is_secret(&property.key);
        let what = match property.syntax_hint().filter(|_| !is_secret) {
            Some(hint) => format!("{what}; {hint}"),
            None => what,
        };
        self.problems.push(Problem {
            place: property.place.clone(),
            key: Some(property.key.clone()),
            value: (!is_secret).then(|| property.value.clone()),
            what,
        });
    }

    /// Records an error about the setting `key`, which may be missing.
    fn add_problem(&mut self, key: &'static str, what: &str) {
        let setting = settings::find(key).expect("the key must be in the settings table");
        let place = self.locations.get(key).cloned();
        self.problems.push(Problem {
            key: Some(key.to_owned()),
            value: place
                .as_ref()
                .and_then(|_| (setting.format_value)(&self.config)),
            place: place.unwrap_or_else(|| SourceLocation::without_line(&self.config.file)),
            what: what.to_owned(),
        });
    }

    fn warn(&mut self, place: &SourceLocation, what: String) {
        let place = place.clone();
        self.warnings.push(ConfigWarning { place, what });
    }

    fn finish(
        mut self,
        file: &str,
        lines: Vec<ConfigLine>,
        properties: Vec<Property>,
    ) -> Result<ParsedConfig, ConfigError> {
        self.validate_paths();
        self.validate_ports();
        self.validate_admin();
        self.validate_tls();
        self.validate_auth();
        self.validate_limits();
        self.warn_about_settings();

        let from_file = self.config.dynamic_config_file.is_some();
        if from_file && !self.members.is_empty() {
            self.add_problem(
                "dynamicConfigFile",
                "with a dynamic file, the server, group and weight lines must be in that file and \
                 not in zoo.cfg",
            );
        }
        let (membership, problems) = std::mem::take(&mut self.members).finish(file);
        self.problems.extend(problems);
        self.config.servers = membership;

        for property in properties::keep_last_per_key(properties) {
            if let Some(reason) = unsupported::startup_rejection_reason(&property, &self.config) {
                self.reject(&property, reason.to_owned());
            }
        }
        if !from_file && self.problems.is_empty() {
            let diagnostics = ensemble::validate(&self.config, file);
            self.problems.extend(diagnostics.problems);
            self.warnings.extend(diagnostics.warnings);
        }

        if self.problems.is_empty() {
            self.warnings
                .sort_by_key(|warning| warning.place.sort_key());
            return Ok(ParsedConfig {
                config: self.config,
                warnings: self.warnings,
                lines,
            });
        }

        self.add_typo_hints();
        self.problems
            .sort_by_key(|problem| problem.place.sort_key());
        Err(ConfigError {
            problems: self.problems,
        })
    }

    /// Adds a hint to each error about a missing key for which a misspelled key was found.
    fn add_typo_hints(&mut self) {
        let missing = |problem: &&mut Problem| problem.place.line.is_none();
        for problem in self.problems.iter_mut().filter(missing) {
            let mut typos = self.typos.iter();
            if let Some((place, key, _)) =
                typos.find(|(_, _, guess)| problem.key.as_deref() == Some(guess))
            {
                let intended = problem.key.as_deref().unwrap_or_default();
                problem.what += &format!(
                    "; {key} ({}) is unknown: did you mean {intended}?",
                    place.format_without_file()
                );
            }
        }
    }

    fn validate_paths(&mut self) {
        if !self.locations.contains_key("dataDir") {
            self.add_problem(
                "dataDir",
                "missing: expected the directory for snapshots and transaction logs",
            );
        }
        if !self.locations.contains_key("dataLogDir") {
            self.config.data_log_dir.clone_from(&self.config.data_dir);
        }
    }

    fn validate_auth(&mut self) {
        let mut problems = settings::auth::resolve_and_validate_auth(&mut self.config);
        problems.extend(settings::quorum_auth::validate(&self.config));
        for (key, what) in problems {
            self.add_problem(key, &what);
        }
    }

    fn validate_ports(&mut self) {
        if self.config.client_port_address.is_some() && self.config.client_port.is_none() {
            self.add_problem("clientPortAddress", "requires clientPort");
        }
    }

    /// Checks that plain HTTP does not bypass `admin.needClientAuth`.
    fn validate_admin(&mut self) {
        let admin = &self.config.admin;
        let key = "admin.needClientAuth";
        if !admin.enabled || !admin.need_client_auth || admin.force_https {
            return;
        }
        if !admin.port_unification {
            self.add_problem(
                key,
                "client certificates require HTTPS, but the admin port serves only HTTP; also set \
                 admin.forceHttps=true",
            );
        } else if let Some(place) = self.locations.get(key).cloned() {
            self.warn(
                &place,
                format!(
                    "{key}: with admin.portUnification=true, plain HTTP clients need no \
                     certificate; set admin.forceHttps=true to require one"
                ),
            );
        }
    }

    fn validate_tls(&mut self) {
        for finding in settings::tls::validate(&self.config) {
            if finding.is_fatal {
                self.add_problem(finding.key, &finding.message);
            } else if let Some(place) = self.locations.get(finding.key).cloned() {
                self.warn(&place, finding.message);
            }
        }
    }

    fn validate_limits(&mut self) {
        let config = &mut self.config;
        // As in BinaryInputArchive, the extra size is at least 1024, and the sum must fit into an
        // int.
        let int_max = i32::MAX as usize;
        if !self.locations.contains_key("jute.maxbuffer.extrasize") {
            config.jute_max_buffer_extra = config.jute_max_buffer;
        }
        let extra = config.jute_max_buffer_extra.max(1024);
        config.jute_max_buffer_extra = extra.min(int_max - config.jute_max_buffer);

        let ticks = |count: u64| {
            let ms = config.tick_time_ms.saturating_mul(count);
            i32::try_from(ms).unwrap_or(i32::MAX)
        };
        let default_min = ticks(2);
        let default_max = ticks(20);
        if config.min_session_timeout_ms == -1 {
            config.min_session_timeout_ms = default_min;
        }
        if config.max_session_timeout_ms == -1 {
            config.max_session_timeout_ms = default_max;
        }

        let min = config.min_session_timeout_ms;
        let max = config.max_session_timeout_ms;
        if min > max {
            let key = if self.locations.contains_key("minSessionTimeout") {
                "minSessionTimeout"
            } else {
                "maxSessionTimeout"
            };
            let what = format!(
                "the minimum session timeout, {min} ms, exceeds the maximum, {max} ms (the \
                 defaults are 2 and 20 times tickTime)"
            );
            self.add_problem(key, &what);
        }

        if self.config.min_notification_interval_ms > self.config.max_notification_interval_ms {
            let what = "exceeds fastleader.maxNotificationInterval";
            self.add_problem("fastleader.minNotificationInterval", what);
        }
    }

    fn warn_about_settings(&mut self) {
        let config = &self.config;
        let buffer = config.jute_max_buffer;
        let checks = [
            (
                !config.force_sync,
                "forceSync",
                "forceSync=no acknowledges writes before they are on disk: a power failure can lose them",
            ),
            (
                config.history_trust_damaged,
                "history.trust.damaged",
                "history.trust.damaged=true accepts a corrupt or incomplete history at every \
                 startup; remove it once the server is up",
            ),
            (
                config.skip_acl,
                "skipACL",
                "skipACL=yes disables ACL checks: every client has full access",
            ),
            (
                buffer < 1024,
                "jute.maxbuffer",
                "jute.maxbuffer is less than 1024 bytes: a client that sends a longer request is \
                 disconnected",
            ),
            (
                config.emulate_353_ttl_nodes && !config.extended_types_enabled,
                "emulate353TTLNodes",
                "emulate353TTLNodes has no effect without extendedTypesEnabled=true",
            ),
            (
                config.never_purges,
                "autopurge.purgeInterval",
                "autopurge.purgeInterval=0 turns purging off, even on a nearly full disk; the server \
                 stops when its disk is full, unless another job removes old files",
            ),
        ];

        let file = SourceLocation::without_line(&config.file);
        for (_, key, what) in checks.into_iter().filter(|(applies, _, _)| *applies) {
            let place = self.locations.get(key).cloned();
            self.warn(&place.unwrap_or_else(|| file.clone()), what.to_owned());
        }

        for (keys, why) in [
            (
                std::mem::take(&mut self.unimplemented),
                "ignoring Apache ZooKeeper settings that are not implemented in zkd",
            ),
            (
                std::mem::take(&mut self.not_applicable),
                "ignoring Apache ZooKeeper settings that do not apply to zkd",
            ),
        ] {
            if !keys.is_empty() {
                self.warn(&file, format!("{why}: {}", keys.join(", ")));
            }
        }
    }
}
