//! A failure detector for two servers that keeps its side of the contract (docs/operate/membership.md) and is otherwise as bad as can be:
//! it lets either go on alone at any time, whether the other one is well or not.

use super::world::World;
use crate::ids::{ServerId, Zxid};
use crate::peer::Input;

/// What the detector has allowed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Leave {
    /// Nothing, and both have every committed txn.
    #[default]
    Nobody,
    /// This one may go on alone.
    Granted(ServerId),
    /// It may have done so up to this txn. Whatever is committed behind that is on both disks.
    Revoked(ServerId, Zxid),
}

impl World {
    /// Now and then the detector changes its mind.
    pub(super) fn consult_oracle(&mut self) {
        if matches!(self.leave, Leave::Revoked(_, last) if self.checks.last_committed() > last) {
            self.leave = Leave::Nobody;
        }
        let (id, grants) = match self.leave {
            Leave::Nobody => (ServerId(*self.prng.pick(&[1, 2])), true),
            Leave::Granted(id) => (id, false),
            Leave::Revoked(id, _) => (id, true),
        };
        // One that stands still does not read its file.
        if self.is_paused(id) || !self.prng.one_in(4) {
            return;
        }
        self.note(format_args!("n{id} may go on alone: {grants}"));
        self.step(id, Input::Oracle(grants));
        self.checks.coverage.oracle_grants += u64::from(grants);
        self.leave = match grants {
            true => Leave::Granted(id),
            false => Leave::Revoked(id, self.checks.last_proposed()),
        };
    }
}
