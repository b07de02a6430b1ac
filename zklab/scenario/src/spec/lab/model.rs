//! A lab before the seed has chosen among its lists and ranges.

use zklab_ensemble::fault::amount::AmountDistribution;
use zklab_ensemble::supervisor::description::{LabDescription, LabSetup};
use zklab_net::links::NetKind;

/// The `lab` table of a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabModel {
    /// Number of voters.
    pub nodes: AmountDistribution,
    /// Number of observers.
    pub observers: AmountDistribution,
    /// The servers' `tickTime`, in microseconds.
    pub tick: AmountDistribution,
    /// The kind of network.
    pub net: NetKind,
    /// Candidate locations of the data: `auto`, `tmpfs`, `disk` or a directory.
    pub data: Vec<String>,
    /// Candidate link profiles; empty means no added latency.
    pub profile: Vec<String>,
    /// The keys of `set` that have a list, each with its candidate values. An entry of `setup` with
    /// the same key takes precedence.
    pub setting_choices: Vec<(String, Vec<String>)>,
    /// The options that the seed does not choose.
    pub setup: LabSetup,
}

/// Function that changes a scenario's lab before its steps are validated against that lab.
pub(crate) type LabOverrides<'a> = &'a dyn Fn(&mut LabModel);

impl LabModel {
    /// Creates a lab of this many voters, whose other options have their defaults.
    #[must_use]
    pub fn new(nodes: u8, tick_us: u64) -> Self {
        Self {
            nodes: AmountDistribution::fixed(nodes.into()),
            observers: AmountDistribution::fixed(0),
            tick: AmountDistribution::fixed(tick_us),
            net: NetKind::Auto,
            data: vec!["auto".to_owned()],
            profile: Vec::new(),
            setting_choices: Vec::new(),
            setup: LabSetup::default(),
        }
    }

    /// Returns the lab's options, with the value that `choose` selects for each setting with a list.
    pub(crate) fn setup_with(&self, mut choose: impl FnMut(&[String]) -> &String) -> LabSetup {
        let mut setup = self.setup.clone();
        let config = &mut setup.settings.config;
        for (key, values) in &self.setting_choices {
            let value = choose(values);
            if !config.iter().any(|(given, _)| given == key) {
                config.push((key.clone(), value.clone()));
            }
        }
        setup
    }

    /// Describes the lab without a seed, for a command that has no scenario. Takes the largest value
    /// of each range, and the first of each list of names.
    #[must_use]
    pub fn into_description(self) -> LabDescription {
        let count = |amount: AmountDistribution| u8::try_from(amount.largest()).unwrap_or(u8::MAX);
        let setup = self.setup_with(|values| &values[0]);
        LabDescription {
            nodes: count(self.nodes),
            observers: count(self.observers),
            tick_us: self.tick.largest(),
            net: self.net,
            data: self.data.into_iter().next().unwrap_or_default(),
            profile: self.profile.into_iter().next(),
            setup,
        }
    }
}
