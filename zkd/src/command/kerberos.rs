//! `zkd kerberos`: the Kerberos helper process of a server or client. Only zkd starts it, so it is
//! hidden from the help.

use clap::{Args, ValueEnum};
use zkd::error::ExitStatus;
use zkd_config::{AuthToLocalRules, JaasRole};
use zkd_runtime::{KerberosHelperOptions, run_kerberos_helper};

use super::print_stderr;

/// Arguments of `kerberos`.
#[derive(Debug, Args)]
pub(crate) struct KerberosArgs {
    /// Whether to accept authentication from peers or to initiate it.
    role: RoleArg,
    /// The security.auth_to_local rules.
    rules: String,
    /// This server's principal.
    principal: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum RoleArg {
    Accept,
    LogIn,
}

/// Handles Kerberos requests from the parent server process.
pub(crate) fn run(args: &KerberosArgs) -> ExitStatus {
    let Some(names) = AuthToLocalRules::parse(&args.rules) else {
        print_stderr("error: invalid security.auth_to_local rules");
        return ExitStatus::InvalidInput;
    };
    let task = KerberosHelperOptions {
        role: match args.role {
            RoleArg::Accept => JaasRole::Accepts,
            RoleArg::LogIn => JaasRole::LogsIn,
        },
        auth_to_local_rules: names,
        principal: args.principal.clone(),
    };
    match run_kerberos_helper(task) {
        Ok(()) => ExitStatus::Success,
        Err(error) => {
            print_stderr(&format!(
                "error: this command is for internal use by zkd serve: {error}"
            ));
            ExitStatus::InvalidInput
        }
    }
}
