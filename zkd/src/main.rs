//! Entry point of the `zkd` binary: parses the command line and runs the subcommand.

mod cli;
mod command;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    let args = command::shell::normalize_options(std::env::args_os());
    cli::Cli::parse_from(args).command.run()
}
