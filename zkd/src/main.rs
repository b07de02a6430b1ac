//! Entry point of the `zkd` binary: parses the command line and runs the subcommand.

mod cli;
mod command;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    zkd_runtime::use_builtin_name_services();
    let args = command::shell::normalize_options(std::env::args_os());
    let status = cli::Cli::parse_from(args).command.run();
    ExitCode::from(status.code())
}
