//! Tests of how a follower synchronizes if no client has changed its tree.

use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_proto::time::Instant;

use super::{TestLeader, config};
use crate::election::{self, Election, Notification, Vote};
use crate::peer::election_config;

#[test]
fn snap_is_required_until_the_leader_itself_has_shown_that_it_has_no_id() {
    let (leader, zxid) = (ServerId(3), Zxid::new(Epoch(1), 1));
    // A leader without a zxid has no id, and cannot be asked for a SNAP.
    for (from, leader_zxid, has_id, requires_snap) in [
        (2, zxid, false, true),
        (2, Zxid::ZERO, false, false),
        (3, zxid, false, false),
        (3, zxid, true, true),
    ] {
        let (mut core, config, from) = (TestLeader::new().core, config(), ServerId(from));
        let vote = Vote {
            leader,
            zxid: leader_zxid,
            election_epoch: 1,
            peer_epoch: Epoch(2),
        };
        let text = config.view.text().to_string();
        let notification = Notification::new(ServerState::Looking, vote, text.as_str().into());
        let mut election = Election::new(election_config(ServerId(1), &config));
        election.look_for_leader(core.now.instant, zxid, Epoch(1));
        election.step(
            core.now.instant,
            election::Input::Notification { from, notification },
        );
        election.step(Instant(1000), election::Input::Timeout);
        core.election = Some(election);
        core.server.data_status().record_id_presence(from, has_id);
        assert_eq!(
            core.requires_snap_from(leader, zxid),
            requires_snap,
            "{from} {has_id}"
        );
        assert!(!core.requires_snap_from(leader, Zxid::ZERO));
    }
}
