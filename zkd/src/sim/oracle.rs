//! An adversarial oracle (failure detector) for two servers. It honors the contract in
//! `docs/operate/membership.md`, but otherwise lets either server continue alone at any time,
//! whether or not the other has failed.

use super::world::World;
use crate::ids::{ServerId, Zxid};
use crate::peer::Input;

/// The permission that the oracle has currently given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Leave {
    /// No permission, and both servers have every committed transaction.
    #[default]
    Nobody,
    /// This server may continue alone.
    Granted(ServerId),
    /// This server may have committed alone up to this zxid. Any later commit is on both disks.
    Revoked(ServerId, Zxid),
}

impl World {
    /// Occasionally grants or revokes the permission to continue alone.
    pub(super) fn consult_oracle(&mut self) {
        if matches!(self.leave, Leave::Revoked(_, last) if self.checks.last_committed() > last) {
            self.leave = Leave::Nobody;
        }
        let (id, grants) = match self.leave {
            Leave::Nobody => (ServerId(*self.prng.pick(&[1, 2])), true),
            Leave::Granted(id) => (id, false),
            Leave::Revoked(id, _) => (id, true),
        };
        // A paused server does not read its oracle file.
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
