//! Tests of a follower as an observer master, and of an observer's choice of its master.

use super::*;
use crate::peer::lease::{keeper_probe_argument, lease_probe_timeout_field};
use crate::zab::Heartbeat;

const OBSERVER: ServerId = ServerId(4);
const LINK: LinkId = LinkId(4);

impl Follower {
    /// Starts server `sid` in an ensemble with the observers 4 and 5.
    fn with_master_port(sid: i64, port: u16) -> Self {
        let observers = "server.4=d:1:2:observer\nserver.5=e:1:2:observer\n";
        let (server, _) = Self::start_with(|setup| {
            setup.config.view = View::parse(&format!("{observers}{}", text("0"))).unwrap();
            setup.config.my_id = Some(ServerId(sid));
            setup.options.server_id = ServerId(sid);
            setup.options.modes.observer_master_port = port;
        });
        server
    }

    /// Returns a follower that has synchronized one observer by SNAP. The observer's window is
    /// full after a few transactions.
    fn master(responses: &[bool]) -> Self {
        let mut master = Self::with_master_port(1, 2191);
        master.peer.core.limits.link_window = 4;
        master.join(responses);
        master.step(Input::LearnerConnected(LINK));
        master.relay(wire::learner_info(packet::OBSERVERINFO, EPOCH, OBSERVER, 0));
        master.relay(wire::ack_epoch(Zxid::ZERO, Epoch(0)));
        master.step(Input::SnapshotSent(LINK));
        let done = master.relay(bare(packet::ACK));
        assert_eq!(kinds(&done.sent_to_learners), [packet::UPTODATE]);
        master
    }

    /// Delivers a packet from the observer.
    fn relay(&mut self, packet: QuorumPacket) -> Actions {
        self.step(Input::LearnerPacket(LINK, packet))
    }
}

fn request(op: OpCode) -> QuorumPacket {
    let request = wire::ForwardedRequest {
        session: SESSION,
        cxid: Xid(1),
        op: op.code(),
        payload: Bytes::new(),
    };
    wire::request(&request, &[])
}

fn probe(argument: i32) -> QuorumPacket {
    wire::revalidate(LEASE_PROBE_SESSION_ID, argument)
}

#[test]
fn observers_start_at_different_followers_and_try_the_leader_last() {
    for (sid, port, masters) in [
        (4, 2191, [Some(1), Some(2), None]),
        (5, 2191, [Some(2), Some(1), None]),
        (4, 0, [None; 3]),
        (1, 2191, [None; 3]),
    ] {
        let mut server = Follower::with_master_port(sid, port);
        for master in masters.repeat(4) {
            server.elect();
            assert_eq!(server.peer.leader(), Some(LEADER));
            assert_eq!(server.peer.observer_master_id(), master.map(ServerId));
            server.close(server.link);
        }
    }
}

/// Of the two followers, only server 2 responds in the elections.
#[test]
fn observer_skips_its_previous_leader_or_master_only_while_it_is_silent() {
    for (previous, masters) in [([1, 3], [2, 2]), ([3, 1], [2, 2]), ([2, 3], [1, 2])] {
        let mut observer = Follower::with_master_port(4, 2191);
        observer.peer.core.previous_sources = previous.map(|sid| Some(ServerId(sid)));
        for master in masters {
            observer.elect();
            assert_eq!(observer.peer.observer_master_id(), Some(ServerId(master)));
            observer.close(observer.link);
        }
    }
}

#[test]
fn observer_of_a_master_accepts_no_observers() {
    let mut observer = Follower::with_master_port(4, 2191);
    observer.join(ZKD);
    let done = observer.step(Input::LearnerConnected(LINK));
    assert_eq!(done.control, [DriverCommand::CloseLearner(LINK)]);
}

/// An Apache master forwards the probe for session moves to a zkd leader, but grants no leases.
#[test]
fn observer_resumes_held_connections_only_under_a_zkd_master() {
    for (responses, resumes) in [(ZKD, true), (&[false, true], false)] {
        let mut observer = Follower::with_master_port(4, 2191);
        observer.peer.core.stop_serving(Some(Epoch(4)));
        observer.join(&responses[..1]);
        let response = wire::revalidated(SessionId::NONE, responses[1]);
        let done = observer.step(Input::LeaderPacket(observer.link, response));
        let end = Delivery::GapEnds { hands_on: true };
        assert_eq!(done.delivered.contains(&end), resumes);
        let done = observer.close(observer.link);
        assert_eq!(done.delivered.contains(&Delivery::GapBegins), resumes);
    }
}

#[test]
fn master_relays_requests_and_responses_and_probes_in_its_own_name() {
    let mut master = Follower::master(ZKD);
    let valid = || wire::revalidated(LEASE_PROBE_SESSION_ID, true);
    for argument in [lease_probe_timeout_field, keeper_probe_argument] {
        let done = master.relay(probe(argument(OBSERVER)));
        assert_eq!(done.sent, [probe(argument(ServerId(1)))]);
        assert_eq!(master.receive(valid()).sent_to_learners, [valid()]);
    }
    let synced = QuorumPacket::without_payload(packet::SYNC, Zxid::ZERO);
    for (request, response) in [
        (probe(77), valid()),
        (request(OpCode::Sync), synced),
        (wire::lease(&[(SESSION, 4000)]), wire::lease(&[])),
    ] {
        assert_eq!(master.relay(request.clone()).sent, [request]);
        let done = master.receive(response.clone());
        assert_eq!(done.sent_to_learners, [response]);
    }
}

#[test]
fn master_drops_writes_from_the_server_that_a_session_has_left() {
    let mut master = Follower::master(APACHE);
    let write = || request(OpCode::CloseSession);
    master.relay(wire::revalidate(SESSION, 4000));
    master.receive(wire::revalidated(SESSION, true));
    master.commit(1, OpCode::CreateSession, session(), 0);
    assert!(!master.submit(OpCode::CloseSession, Vec::new()));
    assert_eq!(master.relay(write()).sent, [write()]);
    master.resume_session();
    assert!(master.submit(OpCode::CloseSession, Vec::new()));
    assert_eq!(master.relay(write()).sent, []);
}

/// The clients of an Apache observer have no leases, so an early election would be unsafe.
#[test]
fn master_reports_no_lease_grace_while_it_serves_an_apache_observer() {
    let zkd_probe = probe(lease_probe_timeout_field(OBSERVER));
    for (input, has_grace) in [
        (Input::Timeout, false),
        (Input::LearnerPacket(LINK, zkd_probe), true),
        (Input::LearnerClosed(LINK), true),
    ] {
        let mut master = Follower::master(ZKD);
        master.step(input);
        master.step(Input::LeaderConnected(master.heartbeat_link.unwrap()));
        let heartbeat = Heartbeat::decode(&master.wait(0).sent_on_heartbeat_link[0]).unwrap();
        assert_eq!(heartbeat.grace.ms() > 0, has_grace);
    }
}

#[test]
fn slow_observer_catches_up_from_the_transaction_log() {
    let mut master = Follower::master(APACHE);
    for counter in 1..50 {
        master.commit(counter, OpCode::CreateSession, session(), 0);
    }
    let control = master.step(Input::Flushed(LINK)).control;
    let [DriverCommand::ReadTxns { after, .. }] = control[..] else {
        panic!("{control:?}");
    };
    let txns = vec![(after.next().unwrap(), Bytes::new())];
    let done = master.step(Input::TxnsRead(LINK, Some(txns)));
    assert_eq!(kinds(&done.sent_to_learners), [packet::INFORM]);
}

#[test]
fn master_forwards_the_designated_leader() {
    let mut master = Follower::master(ZKD);
    master.propose_reconfig(&text("500000001"));
    let sent = master.receive(activation(LEADER)).sent_to_learners;
    assert_eq!(wire::read_designated(&sent[0]), Some(LEADER));
}
