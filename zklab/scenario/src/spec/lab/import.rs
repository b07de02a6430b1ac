//! Applies `from` and `from_logs`, which copy an existing ensemble. The other options take
//! precedence over its size and its settings.

use std::path::PathBuf;

use clap::ArgMatches;
use zklab_base::error::LabError;
use zklab_ensemble::fault::amount::AmountDistribution;
use zklab_ensemble::supervisor::config_import::{ImportedConfig, LabImport};
use zklab_ensemble::supervisor::description::LabSetup;

use super::model::LabModel;
use crate::spec::paths;
use crate::spec::reader::Section;

/// Reads the data and the configuration that a scenario's `lab` table names.
pub(super) fn open_from_table(lab: &Section<'_>) -> Result<LabImport, LabError> {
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

/// Reads the data and the configuration that a command line names.
pub(super) fn open_from_flags(matches: &ArgMatches) -> Result<LabImport, LabError> {
    let sources = matches.get_many::<PathBuf>("from").into_iter().flatten();
    let logs = matches.get_one::<PathBuf>("from-logs");
    LabImport::open(
        &Vec::from_iter(sources.cloned()),
        logs.map(PathBuf::as_path),
    )
}

/// Gives a lab the size and the `tickTime` of a configuration, except for the options for whose key
/// `is_given` returns true.
pub(super) fn apply_shape(
    config: &ImportedConfig,
    lab: &mut LabModel,
    is_given: impl Fn(&'static str) -> bool,
) {
    let shape = &config.shape;
    for (key, option, amount) in [
        ("nodes", &mut lab.nodes, shape.voters.into()),
        ("observers", &mut lab.observers, shape.observers.into()),
        ("tick", &mut lab.tick, shape.tick_ms.saturating_mul(1000)),
    ] {
        if !is_given(key) {
            *option = AmountDistribution::fixed(amount);
        }
    }
}

/// Adds the imported data, and the imported settings that the lab does not have yet.
pub(super) fn add_contents(import: &LabImport, setup: &mut LabSetup) {
    if import.data.is_some() {
        setup.from.clone_from(&import.data);
    }
    if let Some(config) = &import.config {
        config.add_settings_to(&mut setup.settings);
    }
}
