//! The thread that keeps the `identity` files of a running server up to date, so that their fsyncs
//! do not delay the transaction log. It also replaces copies that a purge has deleted.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use zkd_proto::log;

use super::files::IdentityFiles;
use crate::data_state::{DataReason, DataStatus};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Handle of the thread. Dropping it stores the final state.
pub(super) struct IdentityWriter(Option<(Sender<()>, JoinHandle<()>)>);

impl IdentityWriter {
    /// Stores the files and starts the thread.
    pub(super) fn start(files: IdentityFiles, status: Arc<DataStatus>) -> std::io::Result<Self> {
        if !files.has_anything_to_record() {
            return Ok(Self(None));
        }
        let mut state = WriterState {
            files,
            status,
            last_succeeded: None,
        };
        state.update();
        let (sender, wakeups) = channel();
        let thread = std::thread::Builder::new()
            .name("identity".to_owned())
            .spawn(move || {
                while wakeups.recv_timeout(CHECK_INTERVAL) != Err(RecvTimeoutError::Disconnected) {
                    state.update();
                }
                state.update();
            })?;
        Ok(Self(Some((sender, thread))))
    }

    pub(super) fn wake(&self) {
        if let Some((sender, _)) = &self.0 {
            let _ = sender.send(());
        }
    }
}

impl Drop for IdentityWriter {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.0.take() {
            drop(sender);
            let _ = thread.join();
        }
    }
}

struct WriterState {
    files: IdentityFiles,
    status: Arc<DataStatus>,
    /// The result of the last attempt to store the files, if there was one.
    last_succeeded: Option<bool>,
}

impl WriterState {
    fn update(&mut self) {
        let facts = self.status.facts().clone();
        // The files may be the only evidence that the data is incomplete.
        if self.last_succeeded.is_none()
            && !matches!(facts.reason, DataReason::Intact | DataReason::NoDatabase)
        {
            return;
        }
        let record = &mut self.files.record;
        let before = record.clone();
        record.ensemble = facts.ensemble_id;
        record.left_ensemble.take_if(|_| record.ensemble.is_some());
        record.standalone_since.take_if(|_| facts.was_synchronized);
        record.conflict_at = facts.conflict_zxid.map(|zxid| zxid.0);
        record.stopped_at = facts.final_snapshot_zxid.map(|zxid| zxid.0);
        if self.last_succeeded == Some(true) && *record == before && !self.files.is_any_missing() {
            return;
        }
        let result = self.files.store();
        if self.last_succeeded.replace(result.is_ok()) != Some(false)
            && let Err(error) = result
        {
            log::warn!("{error}; continuing without this file");
        }
    }
}
