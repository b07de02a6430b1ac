//! `zkd script-settings`: prints the settings that `zkServer.sh` and `zkCleanup.sh` need, so that
//! they do not parse `zoo.cfg`. Only these scripts run it, so it is hidden from the help.

use std::path::PathBuf;

use clap::Args;
use zkd::error::ExitStatus;
use zkd_config::Config;
use zkd_runtime::config_files::{self, LoadMode};

use super::{CommandError, print};

/// Arguments of `script-settings`.
#[derive(Debug, Args)]
pub(crate) struct ScriptSettingsArgs {
    /// The configuration file (zoo.cfg). Default: as for `zkd serve`.
    file: Option<PathBuf>,

    /// Instead, print assignments of these variables, as the scripts in ZOOCFGDIR set them. FILE
    /// is then the directory to use if ZOOCFGDIR is not set.
    #[arg(long, value_name = "NAME", num_args = 1..)]
    variables: Vec<String>,

    /// With --variables: the name and the arguments of the calling script.
    #[arg(last = true, default_values = ["zkServer.sh", "start"])]
    arguments: Vec<String>,

    /// Fail unless `zkd serve` would accept the configuration.
    #[arg(long, conflicts_with = "variables")]
    for_start: bool,
}

/// Prints one `name=value` per line. The client port is empty if the server has none.
pub(crate) fn run(args: &ScriptSettingsArgs) -> ExitStatus {
    let names: Vec<&str> = args.variables.iter().map(String::as_str).collect();
    let text = if names.is_empty() {
        load_config(args).map(|config| format_settings(&config))
    } else {
        let directory = args.file.clone().unwrap_or_default();
        config_files::evaluate_scripts(&names, &directory, &args.arguments, &config_files::env_var)
            .map_err(CommandError::from)
    };
    match text {
        Ok(text) => print(&text, ExitStatus::Success),
        Err(error) => error.report(),
    }
}

fn load_config(args: &ScriptSettingsArgs) -> Result<Config, CommandError> {
    let load = |mode| config_files::load(args.file.as_deref(), mode, &config_files::env_var);
    if !args.for_start {
        return Ok(load(LoadMode::Look)?.config);
    }
    let config = load(LoadMode::Start)?.config;
    zkd_runtime::validate(&config)?;
    Ok(config)
}

fn format_settings(config: &Config) -> String {
    let (tls, plain) = (&config.tls, config.client_address());
    let (address, port) = match plain {
        Some((address, port)) => (address, Some(port)),
        None => (tls.client_port_address.as_deref(), tls.client_port),
    };
    format!(
        "data_dir={}\ndata_log_dir={}\nclient_port={}\nclient_address={}\nclient_tls={}\n",
        config.data_dir.display(),
        config.data_log_dir.display(),
        port.map(|port| port.to_string()).unwrap_or_default(),
        address.filter(|at| *at != "0.0.0.0").unwrap_or("localhost"),
        plain.is_none(),
    )
}
