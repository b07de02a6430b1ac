//! The columns of the table of lab options.

use clap::{Arg, ArgAction, ArgMatches};
use zklab_base::error::LabError;
use zklab_ensemble::supervisor::description::{LabDescription, LabSetup};

use super::model::LabModel;
use crate::spec::reader::Value;
use crate::spec::value_type::ValueType;

/// One option of a lab, in all its forms.
pub(super) struct LabOption {
    /// The key in a scenario's `lab` table.
    pub(super) key: &'static str,
    /// The type of the key's value in the JSON Schema.
    pub(super) schema: ValueType,
    /// Stores the key's value, if the scenario has the key.
    pub(super) parse: fn(&Value<'_>, &mut LabModel) -> Result<(), LabError>,
    /// Renders the key's value as TOML. Returns `None` if a saved scenario omits the key.
    pub(super) format: fn(&LabDescription) -> Option<String>,
    /// The flags that set the option on a command line.
    pub(super) flags: &'static [Flag],
    /// How the user is notified that a flag has replaced the scenario's value.
    pub(super) notice: OverrideNotice,
}

/// One flag of the commands that start a lab.
pub(super) struct Flag {
    /// The long name without its dashes, which is also the id of the argument.
    pub(super) name: &'static str,
    /// The text in `--help`.
    pub(super) help: &'static str,
    /// Whether the short help of `-h` lists the flag too.
    pub(super) is_common: bool,
    /// Adds the flag's value, or its relations to other flags.
    pub(super) define: fn(Arg) -> Arg,
    /// Overrides a lab with the flag, if the flag was given or the command has a default for it.
    pub(super) apply: fn(FlagValues<'_>, &mut LabModel),
}

/// Rule for the note that names the values of a scenario which flags have replaced.
pub(super) enum OverrideNotice {
    /// There is no note.
    Never,
    /// The note has the key and its value, if this returns true for the written and the used lab.
    Value(fn(&LabModel, &LabModel) -> bool),
    /// The note names each of these entries that was replaced, without its value, which can be secret.
    Entries(fn(&LabSetup) -> Vec<(String, String)>),
}

/// The parsed values of one flag.
#[derive(Clone, Copy)]
pub(super) struct FlagValues<'a> {
    matches: &'a ArgMatches,
    name: &'static str,
}

impl Flag {
    /// Returns the flag's definition for clap.
    pub(super) fn argument(&self) -> Arg {
        let argument = Arg::new(self.name)
            .long(self.name)
            .help(self.help)
            .hide_short_help(!self.is_common);
        (self.define)(argument)
    }

    /// Returns the flag's values, unless it has none or is a switch that is off.
    pub(super) fn values_in<'a>(&self, matches: &'a ArgMatches) -> Option<FlagValues<'a>> {
        let name = self.name;
        let is_off = matches!(matches.try_get_one(name), Ok(Some(&false)));
        (matches.contains_id(name) && !is_off).then_some(FlagValues { matches, name })
    }
}

impl FlagValues<'_> {
    /// Returns the first value. `T` must be the type that the flag's parser returns.
    pub(super) fn first<T: Clone + Send + Sync + 'static>(self) -> T {
        let value = self.matches.get_one::<T>(self.name);
        value.expect("a flag is applied only with a value").clone()
    }

    /// Returns the values of a repeatable flag. `T` must be the type that the flag's parser returns.
    pub(super) fn all<T: Clone + Send + Sync + 'static>(self) -> Vec<T> {
        let values = self.matches.get_many::<T>(self.name);
        values.into_iter().flatten().cloned().collect()
    }
}

/// Defines a flag without a value.
pub(super) fn switch(flag: Arg) -> Arg {
    flag.action(ArgAction::SetTrue)
}

/// Defines a flag that can be given several times, each with one value.
pub(super) fn repeatable(flag: Arg, value_name: &'static str) -> Arg {
    flag.action(ArgAction::Append).value_name(value_name)
}
