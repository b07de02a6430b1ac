//! Repeats the reads that failed during recovery, for as long as the server has no leader.
//!
//! A member that cannot read its files abstains until it has copied a leader's data. If shared
//! storage fails for a moment while a quorum starts, there is no such leader.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use zkd_proto::log;
use zkd_replication::storage::disk::FailedReads;
use zkd_state::data_state::{DataReason, DataStatus};

use crate::inbox::{DriverInput, DriverSender};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the thread that repeats the reads, if they may be why the server starts for `reason`.
pub(super) fn start(reason: DataReason, status: &Arc<DataStatus>, driver: &DriverSender) {
    let is_unreadable = matches!(reason, DataReason::Unreadable | DataReason::MissingTxns);
    let Some(reads) = FailedReads::take().filter(|_| is_unreadable) else {
        return;
    };

    let (status, driver) = (Arc::clone(status), driver.clone());
    let retry = move || {
        while !status.facts().was_synchronized {
            thread::sleep(RETRY_INTERVAL);
            if reads.retry() {
                driver.send(DriverInput::FilesReadable);
            }
        }
    };
    if let Err(error) = thread::Builder::new().name("retry".to_owned()).spawn(retry) {
        log::warn!(%error, "failed to start the thread that repeats failed reads");
    }
}
