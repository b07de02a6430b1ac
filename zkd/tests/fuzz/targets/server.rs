//! Stateful fuzzing of entire connections. Each part of the input is one step, such as a client
//! request, a packet from another server, or the passing of time.

use zkd::client::{self, Ticket};
use zkd::election::{self, Notification, Vote};
use zkd::event::ServerState::{self, Following, Leading, Looking};
use zkd::ids::{Epoch, LinkId, ServerId, SessionId, Zxid};
use zkd::jute::Record;
use zkd::peer::Input;
use zkd::record::quorum::{QuorumPacket, packet};
use zkd::zab::wire;

use super::rig::Rig;

/// Fuzzes the clients of a standalone server. No client may stop the server, or make its data tree
/// differ from the expected digest or from the tree recovered from its transaction log.
pub(super) fn connections(input: &[u8]) {
    let mut rig = Rig::new(None);
    for (kind, bytes) in super::parts(input) {
        step(&mut rig, kind % 8, kind >> 6, bytes);
    }
    rig.is_held = false;
    rig.settle();
    assert!(!rig.has_ended && !rig.zk.is_diverged());
    let found = rig.storage.reload().unwrap();
    assert_eq!(found.tree.digest(), rig.zk.tree().read().digest());
}

/// Fuzzes an ensemble member whose peers send arbitrary packets. The first byte selects its role
/// and the number of valid handshake packets that it receives first.
pub(super) fn quorum(input: &[u8]) {
    let Some((start, input)) = input.split_first() else {
        return;
    };
    let mut rig = match (start % 4, usize::from(start / 4 % 5)) {
        (0, _) => Rig::new(Some(ServerId(2))),
        (1, honest) => leader(honest),
        (2, honest) => learner(ServerId(1), honest),
        (_, honest) => learner(ServerId(4), honest),
    };
    for (kind, bytes) in super::parts(input) {
        step(&mut rig, kind % 16, kind >> 6, bytes);
    }
}

fn step(rig: &mut Rig, kind: u8, who: u8, bytes: &[u8]) {
    let link = [rig.leader, LinkId(1), LinkId(2), LinkId(3)][usize::from(who)];
    let from = ServerId(i64::from(who) + 1);
    let first = bytes.first().copied().unwrap_or(0);
    match kind {
        0..=2 => {
            if !rig.is_connected(who) {
                rig.say(who, &Ticket::default().hello(8000));
            }
            // The input supplies the opcode and the record, which follow the xid.
            rig.say(
                who,
                &client::frame(|out| {
                    out.int(kind.into());
                    out.raw(bytes);
                }),
            );
        }
        3 => rig.say(who, bytes),
        4 => rig.leave(who),
        5 => {
            rig.leave(who);
            let tree = rig.zk.tree().read();
            let id = tree.sessions().keys().nth(usize::from(first % 4)).copied();
            drop(tree);
            let id = id.unwrap_or(SessionId(7));
            let passwd = zkd::auth::session_password(id).to_vec().into();
            let last_zxid = Zxid::ZERO;
            rig.say(
                who,
                &Ticket {
                    id,
                    passwd,
                    last_zxid,
                }
                .hello(4000),
            );
        }
        6 => rig.pass(u64::from(first) * 50),
        7 => {
            rig.is_held = !rig.is_held;
            rig.settle();
        }
        8..=10 => {
            if let Some(([_, zxid @ ..], data)) = bytes.split_first_chunk::<9>() {
                let zxid = Zxid(i64::from_be_bytes(*zxid));
                let packet = QuorumPacket::with((first % 20).into(), zxid, data.to_vec());
                rig.hear(link, &packet.to_vec());
            }
        }
        11 => rig.hear(link, bytes),
        12 => rig.cut(link),
        13 => {
            if let Ok(notification) = Notification::decode(bytes) {
                rig.step(Input::Election(election::Input::Notification {
                    from,
                    notification,
                }));
            }
        }
        14 => rig.step(Input::Election(election::Input::Unreachable(from))),
        _ => rig.step(Input::HandOver),
    }
}

/// Returns a server that has received two other servers' votes for server 3.
fn elected(my_id: ServerId, others: [(i64, ServerState); 2]) -> Rig {
    let mut rig = Rig::new(Some(my_id));
    let vote = Vote {
        leader: ServerId(3),
        zxid: Zxid::ZERO,
        election_epoch: 1,
        peer_epoch: Epoch(0),
    };
    for (from, state) in others {
        let (from, notification) = (ServerId(from), Notification::new(state, vote, "".into()));
        rig.step(Input::Election(election::Input::Notification {
            from,
            notification,
        }));
    }
    rig
}

fn leader(honest: usize) -> Rig {
    let packets = [
        wire::learner_info(packet::FOLLOWERINFO, Epoch(0), ServerId(1), 0),
        wire::ack_epoch(Zxid::ZERO, Epoch(0)),
        QuorumPacket::bare(packet::ACK, Zxid::new(Epoch(1), 0)),
    ];
    let rig = elected(ServerId(3), [(1, Looking), (2, Looking)]);
    greeted(LinkId(1), rig, &packets, honest)
}

fn learner(my_id: ServerId, honest: usize) -> Rig {
    let packets = [
        wire::leader_info(Epoch(1)),
        QuorumPacket::bare(packet::DIFF, Zxid::ZERO),
        QuorumPacket::bare(packet::NEWLEADER, Zxid::new(Epoch(1), 0)),
        QuorumPacket::bare(packet::UPTODATE, Zxid::NONE),
    ];
    let rig = elected(my_id, [(2, Following), (3, Leading)]);
    greeted(rig.leader, rig, &packets, honest)
}

fn greeted(link: LinkId, mut rig: Rig, packets: &[QuorumPacket], honest: usize) -> Rig {
    for packet in packets.iter().take(honest) {
        rig.hear(link, &packet.to_vec());
    }
    assert_eq!(rig.zk.is_serving(), honest >= packets.len());
    rig
}
