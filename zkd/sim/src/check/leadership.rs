//! Leadership1 and Leadership2: no two servers have the same epoch accepted by a quorum, either at
//! the same time (1) or at different times (2).

use std::collections::BTreeMap;

use zkd_proto::ids::{Epoch, ServerId};

use super::Violation;

/// Records `server` as the leader of `epoch`, and reports an earlier, different leader. `leading`
/// are the servers that currently consider themselves its leader.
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
        evidence: format!(
            "a quorum accepted epoch {epoch} from both server {known} and server {server}"
        ),
    })
}
