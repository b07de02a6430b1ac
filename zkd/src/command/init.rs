//! `zkd init`: creates the data directories, `myid` and `initialize` marker of a new server. Apache
//! counterpart: `zkServer-initialize.sh`.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use zkd::error::ExitStatus;
use zkd::ids::ServerId;
use zkd_runtime::config_files::{self, LoadMode};

use super::data_target::DataTarget;
use super::{CommandError, print};

/// Arguments of `init`.
#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// The configuration file (zoo.cfg). Default: as for `zkd serve`.
    file: Option<PathBuf>,

    /// This server's id: the N of its server.N line.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u8).range(1..))]
    myid: Option<u8>,
}

/// Creates the missing directories and files, and lists them.
pub(crate) fn run(args: &InitArgs) -> ExitStatus {
    match init(args) {
        Ok(summary) => print(&summary, ExitStatus::Success),
        Err(failure) => failure.report(),
    }
}

fn init(args: &InitArgs) -> Result<String, CommandError> {
    let file = args.file.as_deref();
    let config = config_files::load(file, LoadMode::Look, &config_files::env_var)?.config;
    let myid = config.data_dir.join("myid");
    let existing_id = fs::read_to_string(&myid).ok();
    let servers = &config.servers.servers;
    match (args.myid, &existing_id) {
        (Some(id), _) if !servers.is_empty() && !servers.contains_key(&ServerId(id.into())) => {
            return Err(CommandError::invalid(format!(
                "--myid {id}: there is no server.{id} in the configuration"
            )));
        }
        (Some(id), Some(known)) if known.trim() != id.to_string() => {
            return Err(CommandError::invalid(format!(
                "{}: already contains the id {}; refusing to overwrite it",
                myid.display(),
                known.trim()
            )));
        }
        (None, None) if config.is_distributed() => {
            return Err(CommandError::invalid(
                "--myid ID is required, because the configuration describes an ensemble",
            ));
        }
        _ => {}
    }

    let target = DataTarget::from_config(&config)?;
    target.check_and_become_owner()?;
    let dirs = target.dirs;

    let keep = match (args.myid, &existing_id) {
        (Some(id), None) => format!("write {id} to {}", myid.display()),
        _ => "start the server".to_owned(),
    };
    let advice = format!("to use that data, {keep}; to start without it, run `zkd data discard`");
    // Keep the directories locked until all files are written.
    let _disk = dirs.create_empty(&advice)?;
    let mut summary = format!("{}: ready for a new server\n", dirs.data.display());
    if dirs.logs != dirs.data {
        summary += &format!("{}: ready for transaction logs\n", dirs.logs.display());
    }
    if let (Some(id), None) = (args.myid, existing_id) {
        write_new(&myid, &format!("{id}\n"))?;
        summary += &format!("{}: {id}\n", myid.display());
    }
    // This marker lets the server start with an empty database when db.autocreate=false.
    write_new(&dirs.data.join("initialize"), "")?;
    Ok(summary)
}

/// Creates a file with `text`. Leaves an existing file unchanged.
fn write_new(path: &Path, text: &str) -> Result<(), CommandError> {
    let written = File::create_new(path).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()
    });
    match written {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(CommandError::invalid(
            format!("{}: failed to write: {error}", path.display()),
        )),
        _ => Ok(()),
    }
}
