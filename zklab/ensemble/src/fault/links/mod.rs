//! Network faults: degraded links and partitions.
//!
//! Each lab has one [`LinkFaultSet`]. It holds the settings of individual links and the partitions
//! that override them, and always applies their combined state atomically. Faults can therefore be
//! injected and healed in any order, and healing one leaves the others intact.

pub mod active;
pub(super) mod applications;
pub mod change;
pub(crate) mod history;
pub mod partition;
pub mod profile;
pub mod selector;
pub mod trace;

use zklab_base::error::LabError;
use zklab_net::links::emulator::Emulator;

pub use self::active::LinkFaultSet;
pub use self::change::LinkChange;
pub use self::partition::{ClientScope, PartitionStyle};
pub use self::profile::LinkProfile;
pub use self::trace::LinkSettingsTrace;
use crate::cluster::Ensemble;

/// Returns the lab's link emulator.
///
/// # Errors
/// Fails if the lab's network has no emulated links.
pub fn emulator(lab: &Ensemble) -> Result<&Emulator, LabError> {
    lab.net.links().ok_or_else(|| {
        LabError::usage(format!(
            "network faults are unavailable in lab {}: its network type is {}",
            lab.spec.name,
            lab.net.kind()
        ))
        .hint(
            "start the lab with `zklab up --net auto`; `zklab doctor` shows whether this host \
            supports it",
        )
    })
}
