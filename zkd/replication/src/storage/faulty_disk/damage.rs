//! Damage to one file of a stopped server: what a failing disk, a file system check or an
//! operator's mistake leaves.

use zkd_proto::prng::Prng;

use super::{FaultyDisk, Inode, SECTOR};
use crate::storage::Dir;

/// What happens to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileDamage {
    /// One sector reads as zeros.
    ZeroedBlock,
    /// One bit flips.
    FlippedBit,
    /// The file loses its end.
    Truncation,
    /// The file is gone.
    Missing,
    /// The file gets the contents that it had earlier.
    OlderContents,
    /// A new file with the earlier contents takes its place, as after `rsync` or `mv`.
    OlderCopy,
    /// Reading one sector fails with `EIO`.
    UnreadableBlock,
}

impl FileDamage {
    /// All kinds of damage.
    pub const ALL: [Self; 7] = [
        Self::ZeroedBlock,
        Self::FlippedBit,
        Self::Truncation,
        Self::Missing,
        Self::OlderContents,
        Self::OlderCopy,
        Self::UnreadableBlock,
    ];
}

impl FaultyDisk {
    /// Durably damages a file, at an offset that `prng` chooses among its data. `earlier` has the
    /// older copies. Returns false, and changes nothing, if the file or its copy does not exist.
    pub fn damage_file(
        &self,
        (dir, name): (Dir, &str),
        damage: FileDamage,
        earlier: &Self,
        prng: &mut Prng,
    ) -> bool {
        let older_bytes = earlier.contents(dir, name);
        let Some(mut bytes) = self.contents(dir, name) else {
            return false;
        };

        // The end of the data is the most likely place for damage to pass as a torn write.
        let last = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        let at = match prng.one_in(4) {
            true => last,
            false => prng.below(last as u64 + 1) as usize,
        };
        let sector = at / SECTOR;

        match (damage, older_bytes) {
            (FileDamage::ZeroedBlock, _) => {
                let block = bytes.iter_mut().skip(sector * SECTOR).take(SECTOR);
                block.for_each(|byte| *byte = 0);
            }
            (FileDamage::FlippedBit, _) if bytes.is_empty() => return false,
            (FileDamage::FlippedBit, _) => bytes[at] ^= 1 << prng.below(8),
            (FileDamage::Truncation, _) => bytes.truncate(at),
            (FileDamage::OlderContents | FileDamage::OlderCopy, None) => return false,
            (FileDamage::OlderContents | FileDamage::OlderCopy, Some(older)) => bytes = older,
            (FileDamage::Missing | FileDamage::UnreadableBlock, _) => {}
        }

        let mut inode = Inode::with_durable_contents(bytes);
        inode.unreadable_sector = (damage == FileDamage::UnreadableBlock).then_some(sector);

        let key = (dir, name.to_owned());
        let mut state = self.state.lock();
        match damage {
            FileDamage::Missing => _ = state.names.remove(&key),
            FileDamage::OlderCopy => {
                let number = state.add_inode(inode);
                state.names.insert(key, number);
            }
            _ => {
                let number = state.names[&key];
                state.inodes.insert(number, inode);
            }
        }
        state.persist_names();
        true
    }

    fn contents(&self, dir: Dir, name: &str) -> Option<Vec<u8>> {
        let state = self.state.lock();
        let number = state.lookup(dir, name).ok()?;
        Some(state.inodes[&number].visible.clone())
    }
}
