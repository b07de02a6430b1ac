//! Tracks the blocks of a node's files that cannot be read.
//!
//! As on a real disk, such a block stays with its file when that is renamed, and becomes readable
//! when it is written again.

use std::fs::{File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Byte range of a file whose reads fail with EIO.
#[derive(Debug)]
struct BadBlock {
    /// The open file, which keeps its inode number from being reused.
    file: File,
    device_and_inode: (u64, u64),
    range: Range<u64>,
}

impl BadBlock {
    fn is_in(&self, file: &Metadata) -> bool {
        self.device_and_inode == (file.dev(), file.ino())
    }

    fn overlaps(&self, file: &Metadata, range: &Range<u64>) -> bool {
        self.is_in(file) && range.start.max(self.range.start) < range.end.min(self.range.end)
    }
}

/// The unreadable blocks of one node.
#[derive(Debug, Default)]
pub(super) struct BadBlocks(Vec<BadBlock>);

impl BadBlocks {
    pub(super) fn add(&mut self, path: &Path, range: Range<u64>) -> io::Result<()> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        self.0.push(BadBlock {
            file,
            device_and_inode: (metadata.dev(), metadata.ino()),
            range,
        });
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if the file has an unreadable block.
    pub(super) fn has_file(&self, file: &Metadata) -> bool {
        self.0.iter().any(|block| block.is_in(file))
    }

    /// Returns true if a read of this range reaches an unreadable block.
    pub(super) fn is_unreadable(&self, file: &Metadata, range: &Range<u64>) -> bool {
        let existing = range.start..range.end.min(file.len());
        self.0.iter().any(|block| block.overlaps(file, &existing))
    }

    /// Makes the blocks that a write reaches readable.
    pub(super) fn record_write(&mut self, file: &Metadata, range: &Range<u64>) {
        self.0.retain(|block| !block.overlaps(file, range));
    }

    /// Removes the blocks of files that have been deleted.
    pub(super) fn remove_deleted(&mut self) {
        self.0
            .retain(|block| block.file.metadata().is_ok_and(|file| file.nlink() > 0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_is_unreadable_until_it_is_written_or_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let [path, other] = ["a", "b"].map(|name| dir.path().join(name));
        let [file, other] = [&path, &other].map(|path| {
            std::fs::write(path, [1; 40]).unwrap();
            path.metadata().unwrap()
        });

        for (start, end) in (0..30).flat_map(|start| (start..30).map(move |end| (start, end))) {
            let mut blocks = BadBlocks::default();
            blocks.add(&path, 10..20).unwrap();
            let is_hit = (start..end).any(|byte| (10..20).contains(&byte));
            assert_eq!(blocks.is_unreadable(&file, &(start..end)), is_hit);
            assert!(!blocks.is_unreadable(&other, &(start..end)));

            blocks.record_write(&other, &(start..end));
            blocks.remove_deleted();
            assert!(blocks.has_file(&file));
            blocks.record_write(&file, &(start..end));
            assert_eq!(blocks.is_empty(), is_hit);
        }

        let mut blocks = BadBlocks::default();
        blocks.add(&path, 10..20).unwrap();
        std::fs::remove_file(&path).unwrap();
        blocks.remove_deleted();
        assert!(blocks.is_empty());
    }
}
