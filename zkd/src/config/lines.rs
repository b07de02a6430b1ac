//! What has become of each line, and the configuration in effect as a file that zkd itself reads.
//!
//! Law kept here: every setting is printed once, and reading the text gives the same configuration again. What is secret is
//! named and not printed.

use std::fmt::Write as _;

use super::error::Place;
use super::properties::{Property, escaped};
use super::settings;
use super::{Config, keys};

/// What has become of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It counts.
    Used,
    /// The same key is said elsewhere, and that counts.
    Overruled(Place),
    /// It has no effect, for this reason.
    Idle(String),
    /// It has no effect, and is probably meant to be this key.
    Typo(&'static str),
}

/// One `key=value`, and what has become of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// Where it stands.
    pub place: Place,
    /// As it stands there, without secrets.
    pub text: String,
    /// What it does.
    pub effect: Effect,
    /// The working name of its key.
    pub(super) key: String,
}

impl Line {
    pub(super) fn new(property: &Property, effect: Effect) -> Self {
        // The value of an unknown key may be a password for another program.
        let may_be_secret = match effect {
            Effect::Used => false,
            Effect::Typo(key) => keys::is_about_security(key),
            _ => !keys::is_known(keys::working_name(&property.key)),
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
            key: keys::working_name(&property.key).to_owned(),
        }
    }
}

/// The text of a `zoo.cfg` without the values that may be secrets.
#[must_use]
pub fn without_secrets(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut is_hidden = false;
    for line in text.lines() {
        // A value may go on in the next line.
        let goes_on = line.ends_with('\\');
        if is_hidden {
            is_hidden = goes_on;
            continue;
        }
        match line.split_once(['=', ':', ' ', '\t']) {
            Some((key, _)) if settings::is_secret(line) => {
                writeln!(shown, "{key}=(hidden)").expect("a String takes any text");
                is_hidden = goes_on;
            }
            _ => writeln!(shown, "{line}").expect("a String takes any text"),
        }
    }
    shown
}

impl Config {
    /// The whole configuration as it is in effect, one `key=value` a line, in the syntax of a `zoo.cfg` that means the same. A
    /// secret is only named, in a comment.
    #[must_use]
    pub fn effective_text(&self) -> String {
        let settings = settings::all().filter_map(|setting| setting.line(self));
        let lines: String = settings.map(|line| line + "\n").collect();
        lines + &settings::auth::family_lines(self) + &self.member_text()
    }

    /// As [`Config::effective_text`], in parts: what `lines` say, which of them have no effect and why, and the defaults.
    #[must_use]
    pub fn listing(&self, lines: &[Line]) -> String {
        let is_said = |key: &str| {
            lines
                .iter()
                .any(|line| line.key == key && line.effect == Effect::Used)
        };
        let (said, defaults): (Vec<_>, Vec<_>) =
            settings::all().partition(|setting| is_said(setting.key));
        let mut out = String::from("# Used:\n");
        for line in said.iter().filter_map(|setting| setting.line(self)) {
            writeln!(out, "{line}").expect("a String takes any text");
        }
        out += &self.member_text();
        // What asks for nothing that zkd does not do anyway is no setting.
        let harmless = lines.iter().filter(|line| {
            let is_member = ["server.", "group.", "weight."]
                .iter()
                .any(|start| line.key.starts_with(start));
            line.effect == Effect::Used && settings::find(&line.key).is_none() && !is_member
        });
        for line in harmless {
            writeln!(out, "{}", line.text).expect("a String takes any text");
        }
        let idle: Vec<&Line> = lines
            .iter()
            .filter(|line| line.effect != Effect::Used)
            .collect();
        if !idle.is_empty() {
            out += "\n# Without effect:\n";
        }
        for line in idle {
            let why = match &line.effect {
                Effect::Used => continue,
                Effect::Overruled(place) => format!("{place} counts"),
                Effect::Idle(why) => why.clone(),
                Effect::Typo(key) => format!("probably a typo for {key}"),
            };
            writeln!(out, "# {}: {}: {why}", line.place, line.text)
                .expect("a String takes any text");
        }
        out += "\n# Defaults:\n";
        let default_config = Self::default();
        let is_default = |setting: &&&settings::Setting| {
            let is_set = lines.iter().any(|line| line.key == setting.key);
            !is_set || setting.line(self) == setting.line(&default_config)
        };
        let defaults = defaults.iter().filter(is_default);
        for line in defaults.filter_map(|setting| setting.line(self)) {
            writeln!(out, "{line}").expect("a String takes any text");
        }
        out
    }

    /// Describes the users that this configuration defines, one line for each source. No line
    /// contains a password or a digest.
    pub(crate) fn user_lines(&self) -> Vec<String> {
        let (auth, mut lines) = (&self.auth, Vec::new());
        let mut add = |title: &str, names: Vec<String>| {
            if !names.is_empty() {
                lines.push(format!("{title}: {}", escaped(&names.join(", "))));
            }
        };
        for section in self.jaas_sections() {
            let title = format!("{}, section {section}", auth.jaas.file);
            let mut names: Vec<String> = auth.jaas.users(section).into_keys().collect();
            let account = auth.jaas.account(section).map(|(name, _)| name);
            names.extend(account.filter(|_| section == self.quorum_auth.learner_section));
            names.extend(auth.jaas.kerberos(section).and_then(|it| it.principal));
            add(&title, names);
        }
        let mut sasl: Vec<String> = auth.super_users.values().cloned().collect();
        sasl.extend(auth.sasl_super_password.iter().map(|_| "super".to_owned()));
        add("super user (sasl)", sasl);
        let digest = self.super_digest.iter().filter_map(|it| it.split_once(':'));
        let digest = digest.map(|(name, _)| name.to_owned());
        add("super user (digest)", digest.collect());
        add(
            "super user (x509)",
            self.tls.super_user.iter().cloned().collect(),
        );
        lines
    }

    /// The lines of the ensemble; those of a dynamic file are for the reader alone.
    fn member_text(&self) -> String {
        let text = self.servers.member_lines();
        if self.dynamic_config_file.is_none() {
            return text;
        }
        text.lines().map(|line| format!("#{line}\n")).collect()
    }
}
