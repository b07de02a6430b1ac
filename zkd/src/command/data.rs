//! `zkd data`: keeps or discards the data of a stopped server whose state is not ok.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, Uid, setgid, setuid};
use zkd::config_files::{self, LoadMode};
use zkd::error::ExitStatus;
use zkd::runtime::StoppedData;

use super::data_dirs::{DataDirs, VERSION_DIR};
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
    let dirs = DataDirs::from_config(&config);
    // Root can see the open files of every process.
    dirs.ensure_no_process_writing()?;
    become_owner_of(&config.data_dir)?;
    let disk = dirs.create_and_lock()?;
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

/// Makes root continue as the owner of the data, so that the server can use the new files. They
/// are private, except to a group that has access to the directory.
pub(super) fn become_owner_of(data_dir: &Path) -> Result<(), CommandError> {
    let failed = |error| CommandError::invalid(format!("{}: {error}", data_dir.display()));
    let metadata = data_dir
        .join(VERSION_DIR)
        .metadata()
        .or_else(|_| data_dir.metadata());
    let owner = metadata.map_err(|error| failed(format!("{error}; check dataDir")))?;
    umask(Mode::from_bits_truncate(!owner.mode() & 0o070 | 0o007));
    if !Uid::effective().is_root() || owner.uid() == 0 {
        return Ok(());
    }
    setgid(Gid::from_raw(owner.gid()))
        .and_then(|()| setuid(Uid::from_raw(owner.uid())))
        .map_err(|error| failed(format!("failed to switch to its owner: {error}")))
}
