//! An adversarial oracle (failure detector) for two servers. It honors the contract in
//! `docs/operate/membership.md`, but otherwise lets either server continue alone at any time,
//! whether or not the other has failed.

use zkd_proto::ids::{ServerId, Zxid};
use zkd_replication::peer::Input;

use crate::world::World;

/// The permission that the oracle has currently given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum OracleGrant {
    /// No permission, and both servers have every committed transaction.
    #[default]
    None,
    /// This server may continue alone.
    Granted(ServerId),
    /// This server may have committed alone up to this zxid. Any later commit is on both disks.
    Revoked(ServerId, Zxid),
}

impl World {
    /// Occasionally grants or revokes the permission to continue alone.
    pub(crate) fn update_oracle(&mut self) {
        if matches!(self.oracle, OracleGrant::Revoked(_, last) if self.checks.last_committed() > last)
        {
            self.oracle = OracleGrant::None;
        }
        let (id, grants) = match self.oracle {
            OracleGrant::None => (ServerId(*self.prng.pick(&[1, 2])), true),
            OracleGrant::Granted(id) => (id, false),
            OracleGrant::Revoked(id, _) => (id, true),
        };
        // A paused server does not read its oracle file, and a wiped one lacks committed writes.
        if self.is_paused(id) || self.server(id).lost_its_data || !self.prng.one_in(4) {
            return;
        }
        self.trace(format_args!("n{id} may go on alone: {grants}"));
        self.step(id, Input::Oracle(grants));
        self.checks.coverage.oracle_grants += u64::from(grants);
        self.oracle = match grants {
            true => OracleGrant::Granted(id),
            false => OracleGrant::Revoked(id, self.checks.last_proposed()),
        };
    }
}
