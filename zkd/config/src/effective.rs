//! The status of each configuration line, and the effective configuration in `zoo.cfg` syntax.
//!
//! Every setting is printed once, and parsing the output yields the same configuration. Secrets are
//! named, but their values are not printed.

use std::fmt::Write as _;

use crate::error::SourceLocation;
use crate::properties::{Property, escaped};
use crate::{Config, settings, unknown_keys};

/// Whether a configuration line is used, or why it is ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LineStatus {
    /// The line applies.
    Used,
    /// The same key at this location takes precedence.
    Overruled(SourceLocation),
    /// The line has no effect, for the given reason.
    Idle(String),
    /// The key is unknown and is probably a typo for this one.
    Typo(&'static str),
}

/// One `key=value` line of the configuration, with its status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigLine {
    /// Location of the line.
    pub place: SourceLocation,
    /// The line as written, with a secret value hidden.
    pub text: String,
    /// Whether the line is used.
    pub effect: LineStatus,
    /// Canonical name of the key.
    pub(crate) key: String,
}

impl ConfigLine {
    pub(crate) fn new(property: &Property, effect: LineStatus) -> Self {
        // The value of an unknown key may be a password for another program.
        let may_be_secret = match effect {
            LineStatus::Used => false,
            LineStatus::Typo(key) => unknown_keys::is_about_security(key),
            _ => !unknown_keys::is_known(unknown_keys::canonical_name(&property.key)),
        };
        let value = if may_be_secret || settings::is_secret(&property.key) {
            "(hidden)".to_owned()
        } else {
            escaped(&property.value)
        };
        Self {
            place: property.place.clone(),
            text: format!("{}={value}", property.key),
            effect,
            key: unknown_keys::canonical_name(&property.key).to_owned(),
        }
    }
}

/// Returns the text of a `zoo.cfg` with possibly secret values hidden.
#[must_use]
pub fn without_secrets(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut is_hidden = false;
    for line in text.lines() {
        // A trailing backslash continues the value on the next line.
        let is_continued = line.ends_with('\\');
        if is_hidden {
            is_hidden = is_continued;
            continue;
        }
        match line.split_once(['=', ':', ' ', '\t']) {
            Some((key, _)) if settings::is_secret(line) => {
                writeln!(shown, "{key}=(hidden)").expect("writing to a String cannot fail");
                is_hidden = is_continued;
            }
            _ => writeln!(shown, "{line}").expect("writing to a String cannot fail"),
        }
    }
    shown
}

impl Config {
    /// Returns the effective configuration as an equivalent `zoo.cfg`, with one `key=value` per
    /// line. A secret appears only by name, in a comment.
    #[must_use]
    pub fn effective_text(&self) -> String {
        let settings = settings::all().filter_map(|setting| setting.line(self));
        let lines: String = settings.map(|line| line + "\n").collect();
        lines + &settings::auth::prefixed_key_lines(self) + &self.member_text()
    }

    /// Like [`Config::effective_text`], in three sections: the settings in `lines` that apply,
    /// those that are ignored and why, and the defaults.
    #[must_use]
    pub fn annotated_effective_text(&self, lines: &[ConfigLine]) -> String {
        let is_explicit = |key: &str| {
            lines
                .iter()
                .any(|line| line.key == key && line.effect == LineStatus::Used)
        };
        let (explicit, defaults): (Vec<_>, Vec<_>) =
            settings::all().partition(|setting| is_explicit(setting.key));

        let mut out = String::from("# Used:\n");
        for line in explicit.iter().filter_map(|setting| setting.line(self)) {
            writeln!(out, "{line}").expect("writing to a String cannot fail");
        }
        out += &self.member_text();

        // Also list accepted keys outside the settings table, such as `syncEnabled=true`.
        let harmless = lines.iter().filter(|line| {
            let is_member = ["server.", "group.", "weight."]
                .iter()
                .any(|start| line.key.starts_with(start));
            line.effect == LineStatus::Used && settings::find(&line.key).is_none() && !is_member
        });
        for line in harmless {
            writeln!(out, "{}", line.text).expect("writing to a String cannot fail");
        }

        let ignored: Vec<&ConfigLine> = lines
            .iter()
            .filter(|line| line.effect != LineStatus::Used)
            .collect();
        if !ignored.is_empty() {
            out += "\n# Ignored:\n";
        }
        for line in ignored {
            let why = match &line.effect {
                LineStatus::Used => continue,
                LineStatus::Overruled(place) => format!("overridden by {place}"),
                LineStatus::Idle(why) => why.clone(),
                LineStatus::Typo(key) => format!("probably a typo for {key}"),
            };
            writeln!(out, "# {}: {}: {why}", line.place, line.text)
                .expect("writing to a String cannot fail");
        }

        out += "\n# Defaults:\n";
        let default_config = Self::default();
        let is_default = |setting: &&&settings::Setting| {
            let is_set = lines.iter().any(|line| line.key == setting.key);
            !is_set || setting.line(self) == setting.line(&default_config)
        };
        let defaults = defaults.iter().filter(is_default);
        for line in defaults.filter_map(|setting| setting.line(self)) {
            writeln!(out, "{line}").expect("writing to a String cannot fail");
        }
        out
    }

    /// Describes the users that this configuration defines, one line for each source. No line
    /// contains a password or a digest.
    pub fn describe_defined_users(&self) -> Vec<String> {
        let auth = &self.auth;
        let mut lines = Vec::new();
        let mut add = |title: &str, names: Vec<String>| {
            if !names.is_empty() {
                lines.push(format!("{title}: {}", escaped(&names.join(", "))));
            }
        };

        for section in self.jaas_sections() {
            let title = format!("{}, section {section}", auth.jaas.file);
            let mut names: Vec<String> = auth.jaas.users(section).into_keys().collect();
            let account = auth
                .jaas
                .username_and_password(section)
                .map(|(name, _)| name);
            names.extend(account.filter(|_| section == self.quorum_auth.learner_section));
            names.extend(
                auth.jaas
                    .kerberos(section)
                    .and_then(|login| login.principal),
            );
            add(&title, names);
        }

        let mut sasl: Vec<String> = auth.super_users.values().cloned().collect();
        sasl.extend(auth.sasl_super_password.iter().map(|_| "super".to_owned()));
        add("super user (sasl)", sasl);
        let digest = self
            .super_digest
            .iter()
            .filter_map(|entry| entry.split_once(':'));
        let digest = digest.map(|(name, _)| name.to_owned());
        add("super user (digest)", digest.collect());
        add(
            "super user (x509)",
            self.tls.super_user.iter().cloned().collect(),
        );
        lines
    }

    /// Returns the member lines, commented out if they come from a dynamic file.
    fn member_text(&self) -> String {
        let text = self.servers.member_lines();
        if self.dynamic_config_file.is_none() {
            return text;
        }
        text.lines().map(|line| format!("#{line}\n")).collect()
    }
}
