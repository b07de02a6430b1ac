//! Stateful fuzzing of entire connections. Each part of the input is one step, such as a client
//! request, a packet from another server, or the passing of time.

use zkd::client::{self, SessionState};
use zkd::event::ServerState::{self, Following, Leading, Looking};
use zkd::ids::{Epoch, LinkId, ServerId, SessionId, Zxid};
use zkd::jute::Record;
use zkd::record::quorum::{QuorumPacket, packet};
use zkd_replication::election::{self, Notification, Vote};
use zkd_replication::peer::Input;
use zkd_replication::zab::wire;

use super::harness::FuzzServer;

/// Fuzzes the clients of a standalone server. No client may stop the server, or make its data tree
/// differ from the expected digest or from the tree recovered from its transaction log.
pub(super) fn connections(input: &[u8]) {
    let mut server = FuzzServer::new(None);
    for (kind, bytes) in super::parts(input) {
        step(&mut server, kind % 8, kind >> 6, bytes);
    }
    server.is_stalled = false;
    server.settle();
    assert!(!server.has_exited && !server.zk.is_diverged());
    let recovered = server.storage.reload().unwrap();
    assert_eq!(recovered.tree.digest(), server.zk.tree().read().digest());
}

/// Fuzzes an ensemble member whose peers send arbitrary packets. The first byte selects its role
/// and the number of valid handshake packets that it receives first.
pub(super) fn quorum(input: &[u8]) {
    let Some((start, input)) = input.split_first() else {
        return;
    };
    let mut server = match (start % 4, usize::from(start / 4 % 5)) {
        (0, _) => FuzzServer::new(Some(ServerId(2))),
        (1, valid_packets) => leader(valid_packets),
        (2, valid_packets) => learner(ServerId(1), valid_packets),
        (_, valid_packets) => learner(ServerId(4), valid_packets),
    };
    for (kind, bytes) in super::parts(input) {
        step(&mut server, kind % 16, kind >> 6, bytes);
    }
}

fn step(server: &mut FuzzServer, kind: u8, sender: u8, bytes: &[u8]) {
    let link = [server.leader, LinkId(1), LinkId(2), LinkId(3)][usize::from(sender)];
    let from = ServerId(i64::from(sender) + 1);
    let first = bytes.first().copied().unwrap_or(0);
    match kind {
        0..=2 => {
            if !server.is_connected(sender) {
                server.recv_from_client(sender, &SessionState::default().connect_frame(8000));
            }
            // The input supplies the opcode and the record, which follow the xid.
            server.recv_from_client(
                sender,
                &client::frame(|out| {
                    out.int(kind.into());
                    out.raw(bytes);
                }),
            );
        }
        3 => server.recv_from_client(sender, bytes),
        4 => server.close_client(sender),
        5 => {
            server.close_client(sender);
            let tree = server.zk.tree().read();
            let id = tree.sessions().keys().nth(usize::from(first % 4)).copied();
            drop(tree);
            let id = id.unwrap_or(SessionId(7));
            let passwd = zkd_state::auth::session_password(id).to_vec().into();
            let last_zxid = Zxid::ZERO;
            server.recv_from_client(
                sender,
                &SessionState {
                    id,
                    passwd,
                    last_zxid,
                }
                .connect_frame(4000),
            );
        }
        6 => server.advance(u64::from(first) * 50),
        7 => {
            server.is_stalled = !server.is_stalled;
            server.settle();
        }
        8..=10 => {
            if let Some(([_, zxid @ ..], data)) = bytes.split_first_chunk::<9>() {
                let zxid = Zxid(i64::from_be_bytes(*zxid));
                let packet = QuorumPacket::with_payload((first % 20).into(), zxid, data.to_vec());
                server.recv_from_peer(link, &packet.to_vec());
            }
        }
        11 => server.recv_from_peer(link, bytes),
        12 => server.close_link(link),
        13 => {
            if let Ok(notification) = Notification::decode(bytes) {
                server.step(Input::Election(election::Input::Notification {
                    from,
                    notification,
                }));
            }
        }
        14 => server.step(Input::Election(election::Input::Unreachable(from))),
        _ => server.step(Input::HandOver),
    }
}

/// Returns a server that has received two other servers' votes for server 3.
fn after_election(my_id: ServerId, others: [(i64, ServerState); 2]) -> FuzzServer {
    let mut server = FuzzServer::new(Some(my_id));
    let vote = Vote {
        leader: ServerId(3),
        zxid: Zxid::ZERO,
        election_epoch: 1,
        peer_epoch: Epoch(0),
    };
    for (from, state) in others {
        let (from, notification) = (ServerId(from), Notification::new(state, vote, "".into()));
        server.step(Input::Election(election::Input::Notification {
            from,
            notification,
        }));
    }
    server
}

fn leader(valid_packets: usize) -> FuzzServer {
    let packets = [
        wire::learner_info(packet::FOLLOWERINFO, Epoch(0), ServerId(1), 0),
        wire::ack_epoch(Zxid::ZERO, Epoch(0)),
        QuorumPacket::without_payload(packet::ACK, Zxid::new(Epoch(1), 0)),
    ];
    let server = after_election(ServerId(3), [(1, Looking), (2, Looking)]);
    run_handshake(LinkId(1), server, &packets, valid_packets)
}

fn learner(my_id: ServerId, valid_packets: usize) -> FuzzServer {
    let packets = [
        wire::leader_info(Epoch(1)),
        QuorumPacket::without_payload(packet::DIFF, Zxid::ZERO),
        QuorumPacket::without_payload(packet::NEWLEADER, Zxid::new(Epoch(1), 0)),
        QuorumPacket::without_payload(packet::UPTODATE, Zxid::NONE),
    ];
    let server = after_election(my_id, [(2, Following), (3, Leading)]);
    run_handshake(server.leader, server, &packets, valid_packets)
}

fn run_handshake(
    link: LinkId,
    mut server: FuzzServer,
    packets: &[QuorumPacket],
    valid_packets: usize,
) -> FuzzServer {
    for packet in packets.iter().take(valid_packets) {
        server.recv_from_peer(link, &packet.to_vec());
    }
    assert_eq!(server.zk.is_serving(), valid_packets >= packets.len());
    server
}
