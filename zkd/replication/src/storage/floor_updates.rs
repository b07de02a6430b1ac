//! Keeps the [floor] of a running server up to date.

use zkd_proto::ids::{Epoch, Zxid};

use super::floor::{self, Epochs, Floor};
use super::{Dir, Disk, DiskFile, Storage, StorageError, epoch};

impl<D: Disk> Storage<D> {
    /// Returns the epochs for the floor, which are `None` on a standalone server.
    pub(super) fn epochs(&self) -> Option<Epochs> {
        self.options.distributed.then_some(Epochs {
            accepted: self.accepted_epoch,
            current: self.current_epoch,
        })
    }

    /// Returns the floor that covers the whole transaction log, which must be durable.
    pub(super) fn floor_at_end_of_log(&self) -> Option<Floor> {
        let last_zxid = match self.is_incomplete {
            true => self.floor?.last_zxid,
            false => self.log.last,
        };
        let floor = Floor::new(&self.disk, self.epochs(), last_zxid);
        self.options.force_sync.then_some(floor)
    }

    /// Durably stores `epoch` in the file `name`, together with the floor.
    pub(super) fn store_epoch(&self, name: &str, epoch: Epoch) -> Result<(), StorageError> {
        match &self.floor {
            // The floor may be the only proof of the loss, so no failure may destroy or void it.
            Some(floor) if self.is_incomplete => {
                floor.replace(&self.disk)?;
                epoch::store(&self.disk, name, epoch)
            }
            floor => epoch::store_with_floor(&self.disk, name, epoch, floor.as_ref()),
        }
    }

    /// Durably lowers the floor if it is above `last_zxid`.
    pub(super) fn lower_floor_to(&mut self, last_zxid: Zxid) -> Result<(), StorageError> {
        match self.floor {
            Some(floor) if floor.last_zxid > last_zxid => {
                self.store_floor(Some(Floor { last_zxid, ..floor }))
            }
            _ => Ok(()),
        }
    }

    /// Durably stores `floor`, if there is one.
    pub(super) fn store_floor(&mut self, floor: Option<Floor>) -> Result<(), StorageError> {
        self.floor = floor;
        let Some(file) = floor.map_or(Ok(None), |floor| floor.write(&self.disk))? else {
            return Ok(());
        };
        file.sync()
            .map_err(|e| StorageError::io("fsync", &self.disk.path(Dir::Snap, floor::FILE), e))
    }

    /// Records the newest snapshots in the floor, and creates the file if it was deleted. This
    /// claims no further history, so it needs no fsync and delays no write.
    pub(crate) fn refresh_floor(&mut self) -> Result<(), StorageError> {
        let Some(floor) = &mut self.floor else {
            return Ok(());
        };

        floor.snapshot_identities = floor::newest_snapshot_identities(&self.disk);
        if floor.write(&self.disk)?.is_none() {
            self.floor = None;
        }
        Ok(())
    }

    /// Returns true if the server keeps a floor, and `is_missing` selects its file.
    pub(crate) fn lacks_floor(&self, is_missing: impl Fn(Dir, &str) -> bool) -> bool {
        self.floor.is_some() && is_missing(Dir::Snap, floor::FILE)
    }
}
