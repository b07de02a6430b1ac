//! Leadership1 and Leadership2: of the leaders whose epoch a quorum has accepted no two have the same one, neither at one time
//! nor ever.

use std::collections::BTreeMap;

use super::Violation;
use crate::ids::{Epoch, ServerId};

/// `leading` are those that take themselves for the leader of `epoch` now.
pub(super) fn check(
    server: ServerId,
    epoch: Epoch,
    leading: &[ServerId],
    leaders: &mut BTreeMap<Epoch, ServerId>,
) -> Option<Violation> {
    let known = *leaders.entry(epoch).or_insert(server);
    (known != server).then(|| Violation {
        rule: match leading.contains(&known) {
            true => "Leadership1",
            false => "Leadership2",
        },
        evidence: format!("epoch {epoch} was accepted of server {known} and of server {server}"),
    })
}
