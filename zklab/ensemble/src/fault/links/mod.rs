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

pub use self::active::LinkFaultSet;
pub use self::change::LinkChange;
pub use self::partition::{ClientScope, PartitionStyle};
pub use self::profile::LinkProfile;
pub use self::trace::LinkSettingsTrace;
