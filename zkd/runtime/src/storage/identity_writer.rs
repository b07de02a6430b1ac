//! The thread that keeps the `identity` files of a running server up to date, so that their fsyncs
//! do not delay the transaction log. It also replaces copies that a purge has deleted.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use zkd_replication::database::{DataDirs, IdentityFiles};
use zkd_replication::storage::RealDisk;
use zkd_replication::zab::Write;
use zkd_state::data_state::DataStatus;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The files, shared by their thread and the storage thread.
#[derive(Clone)]
pub(crate) struct SharedIdentityFiles {
    files: Arc<Mutex<IdentityFiles>>,
    dirs: DataDirs<RealDisk>,
    status: Arc<DataStatus>,
}

impl SharedIdentityFiles {
    fn update(&self) {
        self.files.lock().update(&self.dirs, &self.status);
    }

    /// Calls [`IdentityFiles::clear_clean_stop_before`]. Returns true if no record remains.
    pub(crate) fn clear_clean_stop_before(&self, writes: &[Write]) -> bool {
        let mut files = self.files.lock();
        files.clear_clean_stop_before(writes, &self.dirs, &self.status);
        files.record.stopped_at.is_none()
    }
}

/// Handle of the thread. Dropping it stores the final state.
pub(crate) struct IdentityWriter(Option<(Sender<()>, JoinHandle<()>)>);

impl IdentityWriter {
    /// Stores the files and starts the thread. Also returns the files if they record a clean stop,
    /// which the storage thread must clear.
    pub(crate) fn start(
        files: IdentityFiles,
        dirs: DataDirs<RealDisk>,
        status: Arc<DataStatus>,
    ) -> std::io::Result<(Self, Option<SharedIdentityFiles>)> {
        if !files.has_anything_to_record() {
            return Ok((Self(None), None));
        }

        let has_clean_stop = files.record.stopped_at.is_some();
        let files = SharedIdentityFiles {
            files: Arc::new(Mutex::new(files)),
            dirs,
            status,
        };
        files.update();
        let clean_stop = has_clean_stop.then(|| files.clone());

        let (sender, wakeups) = channel();
        let thread = std::thread::Builder::new()
            .name("identity".to_owned())
            .spawn(move || {
                while wakeups.recv_timeout(CHECK_INTERVAL) != Err(RecvTimeoutError::Disconnected) {
                    files.update();
                }
                files.update();
            })?;
        Ok((Self(Some((sender, thread))), clean_stop))
    }

    pub(crate) fn wake(&self) {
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
