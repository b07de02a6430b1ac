//! Arguments of `exec`, which runs a program with the links of a node.

use std::ffi::OsString;

use clap::Args;

/// Arguments of `zklab exec`.
#[derive(Debug, Args)]
pub struct ExecArgs {
    /// A node (n1), a role that selects one node, or an application
    pub node: String,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    #[arg(value_name = "COMMAND")]
    pub command: Vec<OsString>,
}
