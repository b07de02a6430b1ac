//! Old names of released public methods and constants. Each forwards to the current name.

mod bench;

use std::net::SocketAddr;
use std::path::Path;

use zkd_proto::forward;

use crate::bench::{BackgroundClients, HostLoad, HostLoadMeter, MntrResponses, PendingMntr};
