//! Network faults: degraded links and partitions.
//!
//! Each lab has one [`LinkFaultSet`]. It holds the settings of individual links and the partitions
//! that override them, and always applies their combined state atomically. Faults can therefore be
//! injected and healed in any order, and healing one leaves the others intact.

pub mod board;
pub mod change;
pub mod partition;
pub mod profile;
pub mod trace;
pub mod words;

pub use self::board::Board;
pub use self::change::LinkChange;
pub use self::partition::{Clients, Style};
pub use self::profile::Profile;
pub use self::trace::Trace;
