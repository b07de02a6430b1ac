//! The commands that act as clients of a lab, or of any other ensemble.

pub(crate) mod args;
pub(crate) mod check_servers;
pub(crate) mod cli;
pub(crate) mod delete_all;
pub(crate) mod external;
pub(crate) mod load;
pub(crate) mod output;
pub(crate) mod short_forms;
