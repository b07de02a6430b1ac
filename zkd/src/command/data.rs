//! `zkd data`: keeps or discards the data of a stopped server whose state is not ok.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use zkd::error::ExitStatus;
use zkd_runtime::StoppedData;
use zkd_runtime::config_files::{self, LoadMode};

use super::data_target::DataTarget;
use super::{CommandError, print, timeline};

/// Arguments of `data`.
#[derive(Debug, Args)]
pub(crate) struct DataArgs {
    #[command(subcommand)]
    action: DataAction,
}

#[derive(Debug, Subcommand)]
enum DataAction {
    /// Declare the readable data to be valid. Damaged files are moved aside.
    Keep {
        #[command(flatten)]
        target: TargetArgs,
        /// Give up the ensemble id, as for a copy of production's data. Use this on every server
        /// that has the copy.
        #[arg(long)]
        new_ensemble: bool,
    },
    /// Move the data aside. The server then starts empty, and a member copies its leader's data.
    Discard(TargetArgs),
}

#[derive(Debug, Args)]
struct TargetArgs {
    /// The configuration file (zoo.cfg). Default: as for `zkd serve`.
    file: Option<PathBuf>,
    /// Only print what would be lost.
    #[arg(long)]
    dry_run: bool,
}

/// Prints what would be lost, and then keeps or discards the data.
pub(crate) fn run(args: &DataArgs) -> ExitStatus {
    resolve(&args.action).unwrap_or_else(|failure| failure.report())
}

fn resolve(action: &DataAction) -> Result<ExitStatus, CommandError> {
    let (DataAction::Keep { target, .. } | DataAction::Discard(target)) = action;
    let file = target.file.as_deref();
    let config = config_files::load(file, LoadMode::Look, &config_files::env_var)?.config;
    let server = DataTarget::from_config(&config)?;
    if let Err(error) = config.data_dir.metadata() {
        let dir = config.data_dir.display();
        return Err(CommandError::invalid(format!(
            "{dir}: {error}; check dataDir"
        )));
    }

    server.owner.restrict_new_files();
    server.check_and_become_owner()?;
    let disk = server.dirs.create_and_lock()?;

    timeline::guard_memory();
    let data = StoppedData::read(&config);
    let is_kept = matches!(action, DataAction::Keep { .. });
    let (data, loss) = match data.and_then(|data| Ok((data.describe_loss(is_kept)?, data))) {
        Ok((loss, data)) => (Some(data), loss),
        Err(error) if is_kept => return Err(error.into()),
        Err(error) => (None, format!("{error}\nlost: all data of this server\n")),
    };
    let status = print(&loss, ExitStatus::Success);
    if target.dry_run || status != ExitStatus::Success {
        return Ok(status);
    }

    let (verb, place) = match (action, data) {
        (DataAction::Keep { new_ensemble, .. }, Some(data)) => {
            ("kept", data.keep(&disk, *new_ensemble)?)
        }
        _ => ("discarded", StoppedData::discard(&config, &disk)?),
    };
    let place = place.unwrap_or_else(|| "no file was moved".to_owned());
    Ok(print(&format!("{verb}: {place}\n"), status))
}
