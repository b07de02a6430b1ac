//! Old names of released public methods and constants. Each forwards to the current name.

mod sim;

use zkd_proto::forward;
