//! The thread that keeps the `identity` files of a running server up to date, so that their fsyncs
//! do not delay the transaction log. It also replaces copies that a purge has deleted.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::data_state::DataStatus;
use crate::database::{DataDirs, IdentityFiles};
use crate::storage::RealDisk;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Handle of the thread. Dropping it stores the final state.
pub(in crate::runtime) struct IdentityWriter(Option<(Sender<()>, JoinHandle<()>)>);

impl IdentityWriter {
    /// Stores the files and starts the thread.
    pub(in crate::runtime) fn start(
        mut files: IdentityFiles,
        dirs: DataDirs<RealDisk>,
        status: Arc<DataStatus>,
    ) -> std::io::Result<Self> {
        if !files.has_anything_to_record() {
            return Ok(Self(None));
        }
        files.update(&dirs, &status);
        let (sender, wakeups) = channel();
        let thread = std::thread::Builder::new()
            .name("identity".to_owned())
            .spawn(move || {
                while wakeups.recv_timeout(CHECK_INTERVAL) != Err(RecvTimeoutError::Disconnected) {
                    files.update(&dirs, &status);
                }
                files.update(&dirs, &status);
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
