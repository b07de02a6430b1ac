//! Defines the lab options of a command line, and applies them to a lab.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches};
use zklab_base::error::LabError;
use zklab_ensemble::supervisor::config_import::{ImportedConfig, LabImport};
use zklab_net::links::NetKind;

use super::import;
use super::model::LabModel;
use super::options::{HELP_ORDER, OPTIONS};
use super::row::Flag;

/// The values of the lab options on a command line.
#[derive(Debug)]
pub struct LabFlags {
    matches: ArgMatches,
    /// What `--from` and `--from-logs` name, or why it cannot be read.
    import: Result<LabImport, LabError>,
}

fn all_flags() -> impl Iterator<Item = &'static Flag> {
    OPTIONS.iter().flat_map(|option| option.flags)
}

impl LabFlags {
    /// Returns the definitions of the flags, in the order of the help.
    #[must_use]
    pub fn definitions() -> Vec<Arg> {
        let position = |flag: &&Flag| HELP_ORDER.split(' ').position(|name| name == flag.name);
        let mut flags = Vec::from_iter(all_flags());
        flags.sort_by_cached_key(|flag| position(flag).unwrap_or(usize::MAX));
        flags.into_iter().map(Flag::argument).collect()
    }

    /// Takes the values of a command that has all [`Self::definitions`], and reads what `--from`
    /// names.
    #[must_use]
    pub fn read(matches: &ArgMatches) -> Self {
        Self {
            matches: matches.clone(),
            import: import::open_from_flags(matches),
        }
    }

    /// Returns the `zoo.cfg` that `--from` names, if any. A command must call this before it applies
    /// the options.
    ///
    /// # Errors
    /// Fails if the values of `--from` cannot be imported.
    pub fn imported_config(&self) -> Result<Option<&ImportedConfig>, LabError> {
        let import = self.import.as_ref().map_err(Clone::clone)?;
        Ok(import.config.as_ref())
    }

    /// Returns true if the flag with this name is on the command line, and is not merely a default.
    #[must_use]
    pub fn is_given(&self, name: &str) -> bool {
        self.matches.value_source(name) == Some(ValueSource::CommandLine)
    }

    /// Returns true if an option needs more than a loopback network.
    #[must_use]
    pub fn needs_links(&self, has_relay: bool) -> bool {
        self.is_given("profile") || self.is_given("app") || self.is_given("publish") && !has_relay
    }

    /// Overrides a scenario's lab, or a command's default lab. An entry of a repeatable option
    /// replaces only the entry with the same name.
    pub fn apply(&self, lab: &mut LabModel) {
        for flag in all_flags() {
            if let Some(values) = flag.values_in(&self.matches) {
                (flag.apply)(values, lab);
            }
        }

        if let Ok(import) = &self.import {
            if let Some(config) = &import.config {
                import::apply_shape(config, lab, |name| self.is_given(name));
            }
            import::add_contents(import, &mut lab.setup);
        }
        lab.setup.settings.keep_original_super_user();

        // A scenario's loopback network gives way to the flags that need links.
        let is_requested = self.matches.get_one("net") == Some(&NetKind::Loopback);
        if lab.net == NetKind::Loopback && !is_requested && self.needs_links(lab.setup.forces_relay)
        {
            lab.net = NetKind::Auto;
        }
    }
}
