//! Rewrites a written action for display and for saving: its targets, its files and its secrets.

use std::convert::Infallible;

use zklab_base::error::LabError;
use zklab_ensemble::fault::LinkProfile;
use zklab_ensemble::fault::label::replace_names;
use zklab_ensemble::fault::options::{path_to_word, word_to_path};
use zklab_ensemble::fault::owner::{self, OWNER};
use zklab_ensemble::fault::syntax::split_step;
use zklab_ensemble::node::Settings;
use zklab_ensemble::node::secrets::{HIDDEN, conceal_action};

use super::WrittenAction;

impl WrittenAction {
    /// Adds an option, with its value if it has one.
    pub(crate) fn append(&mut self, option: &str) {
        self.0 = format!("{self} {option}");
    }

    /// Returns the action without its duration, or `None` if it has none.
    pub(crate) fn without_duration(&self) -> Option<Self> {
        let timed = self.0.rsplit_once(" for ");
        let (untimed, _) = timed.or(self.0.rsplit_once(" restart-after "))?;
        Some(Self::from(untimed))
    }

    /// Replaces each name of a target for which `replace` returns another one.
    pub(crate) fn with_names(&self, replace: impl Fn(&str) -> Option<String>) -> Self {
        Self(replace_names(&self.0, replace))
    }

    /// Replaces `owner PATH` by an application.
    pub(crate) fn with_owner(&self, app: &str) -> Self {
        Self(owner::substitute(&self.words(), app).join(" "))
    }

    /// Adds the path to an action that names `owner`: after that word, or after the link with it.
    pub(crate) fn with_owner_path(&self, path: &str) -> Self {
        let mut words = Vec::from_iter(self.0.split(' '));
        let is_owner = |word: &&str| word.split([':', '>', ',', '\'']).any(|name| name == OWNER);
        match words.iter().position(is_owner) {
            Some(at) if words[at] == OWNER => words.insert(at + 1, path),
            Some(at) => drop(words.splice(at + 1..at + 1, ["--owner", path])),
            None => {}
        }
        Self(words.join(" "))
    }

    /// Replaces all arguments by `targets`, and the verb if another is given. Keeps the options.
    pub(crate) fn with_targets(
        &self,
        verb: Option<&str>,
        targets: &[String],
        apps: &[String],
    ) -> Self {
        let mut words = vec![verb.unwrap_or(self.verb())];
        words.extend(targets.iter().map(String::as_str));

        let (_, options) = split_step(&self.0, apps);
        for (name, value) in options {
            words.push(name);
            words.extend(value);
        }
        Self(words.join(" "))
    }

    /// Replaces each file that the action names. `replace` gets the option's name and its value.
    pub(crate) fn map_files<E>(
        &self,
        mut replace: impl FnMut(&str, &str) -> Result<String, E>,
    ) -> Result<Self, E> {
        let words = Vec::from_iter(self.0.split(' '));
        let mut replaced = vec![words[0].to_owned()];
        for (option, value) in words.iter().zip(&words[1..]) {
            let is_file = match (words[0], *option) {
                ("link", "profile") => !LinkProfile::is_built_in(value),
                ("link", "trace") | ("restart" | "add", "server") => true,
                _ => false,
            };
            replaced.push(if is_file {
                path_to_word(&replace(option, &word_to_path(value))?)
            } else {
                (*value).to_owned()
            });
        }
        Ok(Self(replaced.join(" ")))
    }

    /// Applies `change` to each setting and JVM flag that the action sets.
    pub(crate) fn map_settings(
        &self,
        mut change: impl FnMut(&mut Settings) -> Result<(), LabError>,
    ) -> Result<Self, LabError> {
        let mut words = Vec::from_iter(self.0.split(' ').map(str::to_owned));
        if words[0] != "restart" {
            return Ok(self.clone());
        }

        for index in 1..words.len() {
            let entry = word_to_path(&words[index]);
            let mut settings = Settings::default();
            match (words[index - 1].as_str(), entry.split_once('=')) {
                ("set", Some((key, value))) => {
                    settings.config.push((key.to_owned(), value.to_owned()));
                    change(&mut settings)?;
                    words[index] = path_to_word(&format!("{key}={}", settings.config[0].1));
                }
                ("jvm", _) => {
                    settings.jvm.push(words[index].clone());
                    change(&mut settings)?;
                    words[index] = settings.jvm.remove(0);
                }
                _ => {}
            }
        }
        Ok(Self(words.join(" ")))
    }

    /// Returns the action without the values of its settings that may be secrets.
    pub(crate) fn without_secret_settings(&self) -> Self {
        Self(conceal_action(&self.0))
    }

    /// Returns the `recorded` form of this action, with this one's files and private values.
    #[must_use]
    pub fn complete_recorded(&self, recorded: &Self) -> Self {
        if self.command().is_some() {
            return self.clone();
        }

        let shown = conceal_action(&self.0);
        let pairs = shown.split(' ').zip(self.0.split(' '));
        let mut hidden = pairs.filter(|(shown, _)| shown.contains(HIDDEN));
        let words = recorded
            .0
            .split(' ')
            .map(|word| match word.contains(HIDDEN) {
                true => hidden.next().map_or(word, |(_, own)| own),
                false => word,
            });
        let revealed = Self(Vec::from_iter(words).join(" "));

        let Ok(action) = revealed.map_files::<Infallible>(|option, recorded| {
            let mut words = self.0.split(' ').skip_while(|word| *word != option);
            Ok(words.nth(1).unwrap_or(recorded).to_owned())
        });
        action
    }
}
