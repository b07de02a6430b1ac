//! The released interface for flipping a bit in a log or snapshot, which `damage` implements.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, io};

use serde::{Deserialize, Serialize};
use zkd_proto::prng::Prng;

use super::damage::{DamageKind, DataFile, FileDamage};
use super::older_copies::OlderCopies;

/// Kind of file in which to flip a bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FlipTarget {
    /// The newest non-empty transaction log.
    Log,
    /// The newest snapshot.
    Snapshot,
}

impl FlipTarget {
    /// Names of the targets on the command line and in scenarios.
    pub const NAMES: [&str; 2] = ["log", "snapshot"];

    /// Returns the damage that flips a bit in this file.
    pub(crate) fn damage(self) -> FileDamage {
        let file = match self {
            Self::Log => DataFile::Log,
            Self::Snapshot => DataFile::Snapshot,
        };
        FileDamage {
            kind: DamageKind::Bitflip,
            file,
        }
    }
}

impl FromStr for FlipTarget {
    type Err = ();

    fn from_str(name: &str) -> Result<Self, ()> {
        match name {
            "log" => Ok(Self::Log),
            "snapshot" => Ok(Self::Snapshot),
            _ => Err(()),
        }
    }
}

/// Location of a flipped bit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlippedBit {
    /// Path of the modified file.
    pub file: PathBuf,
    /// Zero-based offset of the modified byte.
    pub byte: u64,
    /// Number of bytes in use in the file.
    pub of: u64,
    /// Index of the bit within the byte; 0 is the least significant.
    pub bit: u8,
}

impl fmt::Display for FlippedBit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.file.file_name().unwrap_or_default().to_string_lossy();
        write!(
            f,
            "flipped bit {} of byte {} (of {}) in {name}",
            self.bit, self.byte, self.of
        )
    }
}

impl FlipTarget {
    /// Flips one random bit in the newest non-empty file of this kind below `root`. Trailing zeros
    /// (a log's preallocation) are never chosen. Returns `None` if there is no such file.
    ///
    /// # Errors
    /// Fails if a file cannot be read or written.
    pub fn flip_bit(self, root: &Path, prng: &mut Prng) -> io::Result<Option<FlippedBit>> {
        let Some(plan) = self.damage().plan(root, &OlderCopies::default(), prng)? else {
            return Ok(None);
        };
        plan.apply(None)?;
        Ok(plan.flipped_bit())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn flips_one_bit_in_newest_non_empty_file() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().join("version-2");
        fs::create_dir(&data_dir).unwrap();
        let contents = [vec![7; 50], vec![0; 1000]].concat();
        for (name, contents) in [
            ("log.9", &contents[..]),
            ("log.1f", &contents[..]),
            // Preallocated, but still without records.
            ("log.20", &contents[50..]),
            ("snapshot.ff", &contents[..]),
            ("log.txt", &contents[..]),
        ] {
            fs::write(data_dir.join(name), contents).unwrap();
        }
        for seed in 0..50 {
            let flipped = FlipTarget::Log
                .flip_bit(dir.path(), &mut Prng::new(seed))
                .unwrap()
                .unwrap();
            assert_eq!(flipped.file, data_dir.join("log.1f"));
            assert!(flipped.byte < 50 && flipped.of == 50, "{flipped}");
            let mut now = fs::read(&flipped.file).unwrap();
            now[flipped.byte as usize] ^= 1 << flipped.bit;
            assert!(now == contents, "{flipped}: nothing else has changed");
            fs::write(&flipped.file, &contents).unwrap();
        }
        for name in ["log.9", "log.20", "snapshot.ff", "log.txt"] {
            let now = fs::read(data_dir.join(name)).unwrap();
            assert!(now == contents || now == contents[50..], "{name}");
        }
    }

    #[test]
    fn returns_none_without_matching_file() {
        let dir = tempfile::tempdir().unwrap();
        let done = FlipTarget::Snapshot
            .flip_bit(dir.path(), &mut Prng::new(1))
            .unwrap();
        assert_eq!(done, None);
    }
}
