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

#[cfg(any(test, feature = "sim"))]
#[doc(hidden)]
impl crate::storage::faulty_disk::FaultyDisk {
    forward!(turn_bits => flip_bits_in_txn_log(
        &self, prng: &mut crate::prng::Prng
    ) -> Option<String>);
    forward!(doom => lose_power_in_fsync(&self));
    forward!(is_doomed => is_power_loss_pending(&self) -> bool);
    forward!(crash => simulate_power_loss(&self, prng: &mut crate::prng::Prng));
    forward!(process_died => simulate_process_crash(&self));
    forward!(fail_sync_in => fail_after_n_fsyncs(&self, n: u64));
}
