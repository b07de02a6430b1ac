//! Old method and constant names of the types in `storage`.

use super::*;

#[doc(hidden)]
impl<D: Disk> Storage<D> {
    forward!(open_damaged => open_trusting_damaged(
        disk: D, options: StorageOptions
    ) -> Result<(Self, RecoveredData), StorageError>);
    forward!(take_over => install_snapshot(&mut self, zxid: Zxid) -> Result<(), StorageError>);
    forward!(snapshot_started => on_snapshot_started(&mut self));
}

#[doc(hidden)]
impl<D: Disk> crate::storage::SnapshotWriter<D> {
    forward!(sync_in_steps => fsync_if_step_written(&mut self) -> Result<bool, StorageError>);
}

#[doc(hidden)]
impl<F: DiskFile> LogFileScanner<F> {
    forward!(next_piece => next_item(&mut self) -> Result<Option<LogItem>, StorageError>);
}
