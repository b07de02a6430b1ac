//! Observes a node from outside: through four-letter words, a client session or zkd's event feed.
//!
//! Nothing is cached, so results always show the node's current state.

pub mod feed;
pub mod four_letter;
pub mod login;
pub mod readiness;
pub mod session;

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zklab_base::event::{HexZxid, Role};

use crate::links::UnconnectedSocket;

/// State that a server reports through `mntr` and `srvr`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProbeResult {
    /// The server's role; `Looking` while it is not serving.
    pub role: Role,
    /// The last processed zxid, if the server is serving.
    pub zxid: Option<HexZxid>,
    /// The reported epoch, or else the epoch of the zxid.
    pub epoch: Option<i64>,
    /// Number of client connections, excluding the probe's own.
    pub connections: Option<u64>,
    /// Number of synchronized followers, if the server is the leader.
    pub synced_followers: Option<u64>,
    /// Digest of the data tree, with the zxid that it applies to.
    pub digest: Option<Digest>,
    /// Number of znodes.
    pub znodes: Option<u64>,
    /// Version of the server.
    pub version: Option<String>,
    /// 99th percentile of the transaction log's fsync time, in milliseconds.
    pub fsync_p99_ms: Option<f64>,
}

/// Digest of a data tree. Digests are comparable only at the same zxid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// The zxid at which the digest was computed.
    pub zxid: HexZxid,
    /// The digest, in hexadecimal.
    pub value: String,
}

/// Queries a server with `mntr` and, if necessary, with `srvr` on the second connection. Returns
/// `None` if it does not respond in time.
pub async fn query(
    [mntr_dial, srvr_dial]: [io::Result<UnconnectedSocket>; 2],
    timeout: Duration,
) -> Option<ProbeResult> {
    let monitor = four_letter::send(mntr_dial.ok()?, "mntr", timeout)
        .await
        .ok()?;
    // zkd's `mntr` output is complete. Apache's lacks the zxid.
    let server = if monitor.contains("zk_last_zxid") {
        String::new()
    } else {
        four_letter::send(srvr_dial.ok()?, "srvr", timeout)
            .await
            .unwrap_or_default()
    };
    Some(four_letter::parse_status(&monitor, &server))
}
