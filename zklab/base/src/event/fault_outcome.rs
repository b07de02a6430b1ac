//! What a fault did, as typed data of its events.

use serde::{Deserialize, Serialize};

use super::{FaultDetails, FaultKind};

/// What a fault has done, where its kind leaves that open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultOutcome {
    /// The effect of a disk fault.
    Disk(DiskEffect),
    /// Whether a `drop` or `hold` fault has intercepted a message.
    Matched(bool),
    /// A power cut, and whether it has changed any file.
    PowerCut(bool),
}

/// Effect of a disk fault that an event records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskEffect {
    /// Writes that were not fsynced are lost.
    PowerCut,
    /// A stored bit is flipped.
    BitFlip,
    /// A file is damaged in another way, or all files are deleted.
    Damage,
    /// System calls fail or, if neither flag is set, are only slow.
    FaultyIo {
        /// True if fsync returns an error.
        fails_fsync: bool,
        /// True if writes that need new blocks fail.
        is_full: bool,
    },
}

impl FaultDetails {
    /// Returns true if this is a power cut that has changed a file.
    pub fn has_lost_data(&self) -> bool {
        self.outcome == Some(FaultOutcome::PowerCut(true))
    }
}

impl DiskEffect {
    /// Returns true if the fault has destroyed data that was durable.
    pub fn is_damage(self) -> bool {
        match self {
            Self::BitFlip | Self::Damage => true,
            Self::PowerCut | Self::FaultyIo { .. } => false,
        }
    }

    /// Returns the effect of a fault, or `None` if it is not a disk fault.
    pub fn of(fault: &FaultDetails) -> Option<Self> {
        match fault.outcome {
            Some(FaultOutcome::Disk(effect)) => Some(effect),
            Some(FaultOutcome::PowerCut(_)) => Some(Self::PowerCut),
            // Chaos Mesh reports no outcome.
            None if fault.what == FaultKind::Disk => Some(Self::from_description(&fault.fault)),
            _ => None,
        }
    }

    /// Returns the effect of a fault of which only the description is known.
    pub fn from_description(text: &str) -> Self {
        if text.starts_with("power cut") {
            Self::PowerCut
        } else if text.starts_with("bit flip") || text.contains(" bitflip ") {
            Self::BitFlip
        } else {
            Self::FaultyIo {
                fails_fsync: text.contains("fail"),
                is_full: text.contains("full"),
            }
        }
    }
}
