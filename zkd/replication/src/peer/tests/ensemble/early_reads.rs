//! Tests of when a resumed session may read, while stalled disks keep its move from committing.

use zkd_proto::record::data::Stat;
use zkd_proto::record::proto::{PathWatchRequest, ReplyHeader};
use zkd_state::pipeline::DetachedSessions;

use super::*;

const SESSION_MS: i32 = 60_000;
const READ_XID: i32 = 99;
/// The old and the new server of each kind of move. Server 3 leads.
const MOVES: [(i64, i64); 3] = [(1, 2), (1, 3), (3, 1)];

impl Ensemble {
    /// Lets each disk complete this many more batches, or all of them.
    fn allow_batches(&mut self, count: Option<usize>) {
        for host in self.hosts.values_mut() {
            host.stalls_after = count;
        }
        self.run(0);
    }

    /// Opens a session, and then stalls all disks.
    fn connect_and_stall(&mut self, sid: i64) -> TestClient {
        let client = self.connect(sid, SESSION_MS);
        self.allow_batches(Some(0));
        client
    }

    /// Resumes the session of `old` on `sid`, and sends a read of the root znode.
    fn resume_and_read(&mut self, old: &TestClient, sid: i64) -> TestClient {
        let client = self.connect_as(old.1.session(), sid, SESSION_MS);
        self.send_read(&client);
        client
    }

    fn send_read(&mut self, client: &TestClient) {
        let header = [READ_XID, OpCode::Exists.code()].map(i32::to_be_bytes);
        let read = PathWatchRequest {
            path: "/".to_owned(),
            watch: false,
        };
        self.send_frame(client, &[header.concat(), read.to_vec()].concat());
    }

    /// Closes a connection, and returns the report that its peer has yet to process.
    fn detach(&self, client: &TestClient) -> Option<DetachedSessions> {
        self.server(client.0).detach_connection(client.1.id())
    }

    fn close(&mut self, client: &TestClient) {
        if let Some(detached) = self.detach(client) {
            self.step(client.0, Input::Detached(detached));
        }
    }

    /// Replaces leader 3 with server 2, and lets it rejoin.
    fn fail_over(&mut self) {
        self.disconnect(3);
        self.run(300);
        self.host(3).is_partitioned = false;
        self.run(1000);
        assert_eq!(self.peer(3).leader(), Some(ServerId(2)));
    }
}

impl TestClient {
    /// Returns the root znode's version in each new response.
    fn take_versions(&self) -> Vec<i32> {
        let mut bytes = Vec::new();
        assert!(!self.1.take_output(&mut bytes).close);

        let mut reader = Reader::new(&bytes);
        let mut versions = Vec::new();
        while !reader.is_empty() {
            reader.int("length").unwrap();
            assert_eq!(ReplyHeader::decode(&mut reader).unwrap().err, 0);
            versions.push(Stat::decode(&mut reader).unwrap().version);
        }
        versions
    }

    fn is_waiting(&self) -> bool {
        self.take_versions().is_empty()
    }
}

#[test]
fn reads_wait_neither_for_the_move_nor_for_other_sessions() {
    for (count, from, to) in [
        (1, 1, 1),
        (3, 1, 1),
        (3, 3, 3),
        (3, 1, 2),
        (3, 1, 3),
        (3, 3, 1),
    ] {
        let mut zk = Ensemble::with(count, |_, _| {});
        let writer = zk.connect(to, SESSION_MS);
        let old = zk.connect_and_stall(from);
        zk.set_data(&writer, 1, 0);
        if from != to {
            zk.close(&old);
        }

        let new = zk.resume_and_read(&old, to);
        assert_eq!(new.take_versions(), [0], "from {from} to {to} of {count}");
    }
}

#[test]
fn reads_wait_for_exactly_the_sessions_own_writes() {
    for (count, from, to) in [
        (1, 1, 1),
        (3, 1, 1),
        (3, 3, 3),
        (3, 1, 2),
        (3, 1, 3),
        (3, 3, 1),
    ] {
        let mut zk = Ensemble::with(count, |_, _| {});
        let writer = zk.connect(to, SESSION_MS);
        let old = zk.connect_and_stall(from);
        zk.set_data(&old, 1, 0);
        zk.set_data(&old, 2, 0);
        zk.set_data(&writer, 1, 0);
        zk.close(&old);

        let new = zk.resume_and_read(&old, to);
        zk.allow_batches(Some(1));
        assert!(new.is_waiting(), "from {from} to {to} of {count}");
        zk.allow_batches(Some(1));
        assert_eq!(new.take_versions(), [2], "from {from} to {to} of {count}");
    }
}

#[test]
fn a_reused_xid_gets_its_own_response() {
    for (from, to) in MOVES {
        let mut zk = Ensemble::new();
        let old = zk.connect_and_stall(from);
        zk.set_data(&old, 1, 0);
        zk.close(&old);

        let new = zk.resume_and_read(&old, to);
        zk.set_data(&new, 1, 0);
        zk.send_read(&new);
        zk.allow_batches(Some(1));
        assert_eq!(new.take_versions(), [1]);
        zk.allow_batches(None);
        assert_eq!(new.take_versions(), [2, 2]);
    }
}

#[test]
fn reads_wait_until_the_old_connection_closes_or_the_move_commits() {
    for (from, to) in MOVES {
        for is_closed in [false, true] {
            let mut zk = Ensemble::new();
            let old = zk.connect_and_stall(from);
            let new = zk.resume_and_read(&old, to);
            assert!(new.is_waiting());

            match is_closed {
                true => zk.close(&old),
                false => zk.allow_batches(None),
            }
            assert_eq!(new.take_versions(), [0]);
        }
    }
}

/// This is why an open connection delays the reads: they would precede the earlier write.
#[test]
fn no_read_precedes_a_write_that_an_open_connection_resends_to_the_next_leader() {
    let mut zk = Ensemble::new();
    let old = zk.connect(1, SESSION_MS);
    zk.run(200);
    zk.host(1).cut_off_from = vec![3];
    zk.set_data(&old, 1, 0);

    // Server 2 confirms the leader on its heartbeat link, but does not receive the move.
    zk.host(2).clogged_link = zk.links.iter().find(|link| link.0 == 2).map(|link| link.1);
    let new = zk.resume_and_read(&old, 3);
    let versions_read = new.take_versions();

    zk.disconnect(3);
    zk.run(300);
    zk.send_read(&old);
    assert_eq!(old.take_versions(), [1, 1], "the write takes effect");
    assert!(versions_read.is_empty(), "read {versions_read:?} before it");
}

#[test]
fn a_second_reconnect_waits_for_the_first_ones_move_and_writes() {
    for to in 1..=3 {
        let mut zk = Ensemble::new();
        let first = zk.connect_and_stall(1);
        let second = zk.resume_and_read(&first, 2);
        zk.set_data(&second, 1, 0);
        zk.close(&second);

        let third = zk.resume_and_read(&first, to);
        zk.close(&first);
        zk.allow_batches(Some(1));
        assert!(third.is_waiting(), "server {to}");
        zk.allow_batches(None);
        assert_eq!(third.take_versions(), [1]);
    }
}

#[test]
fn a_report_does_not_cover_a_later_connection() {
    for sid in [1, 3] {
        for is_report_late in [false, true] {
            let mut zk = Ensemble::new();
            let first = zk.connect(1, SESSION_MS);
            let mut report = zk.detach(&first).map(Input::Detached);
            if !is_report_late {
                zk.step(1, report.take().unwrap());
            }
            let second = zk.resume_and_read(&first, sid);
            zk.inputs.extend(report.map(|input| (1, input)));

            zk.allow_batches(Some(0));
            assert!(zk.resume_and_read(&second, 2).is_waiting());
        }
    }
}

#[test]
fn a_stopping_server_releases_sessions_that_predate_the_leader() {
    let mut zk = Ensemble::new();
    let clients = [1, 1].map(|sid| zk.connect(sid, SESSION_MS));
    zk.fail_over();
    zk.allow_batches(Some(0));

    let early = zk.resume_and_read(&clients[0], 3);
    assert!(early.is_waiting());
    let detached = zk.server(1).detach_all_connections().unwrap();
    zk.step(1, Input::Detached(detached));
    zk.disconnect(1);

    assert_eq!(early.take_versions(), [0]);
    assert_eq!(zk.resume_and_read(&clients[1], 2).take_versions(), [0]);
}

#[test]
fn a_report_from_an_earlier_epoch_is_ignored() {
    let mut zk = Ensemble::new();
    let first = zk.connect(1, SESSION_MS);
    let detached = zk.detach(&first).unwrap();
    let second = zk.resume_and_read(&first, 2);
    zk.fail_over();

    zk.step(1, Input::Detached(detached));
    zk.allow_batches(Some(0));
    assert!(zk.resume_and_read(&second, 3).is_waiting());
}

#[test]
fn a_connection_whose_move_is_uncommitted_does_not_outlast_its_leader() {
    let mut zk = Ensemble::new();
    let old = zk.connect_and_stall(1);
    zk.close(&old);
    let new = zk.resume_and_read(&old, 2);
    assert_eq!(new.take_versions(), [0]);

    zk.disconnect(3);
    assert!(!new.is_open());
}

#[test]
fn a_release_does_not_apply_to_the_next_connection() {
    for is_one_batch in [false, true] {
        let mut zk = Ensemble::new();
        let old = zk.connect(1, SESSION_MS);
        let session = old.1.session();
        zk.host(1).is_partitioned = true;
        let new = zk.connect_as(session, 1, SESSION_MS);

        let link = zk.links.iter().find(|link| link.0 == 1).unwrap().1;
        let release = || Input::LeaderPacket(link, wire::readable(session, Zxid::ZERO));
        let now = zk.now;
        match is_one_batch {
            true => zk.peer(1).step(now, release()),
            false => zk.step(1, release()),
        }
        zk.step(
            1,
            Input::LeaderPacket(link, wire::revalidated(session, true)),
        );
        assert!(new.is_open());

        zk.send_read(&new);
        assert!(new.is_waiting());
        zk.step(1, release());
        assert_eq!(new.take_versions(), [0]);
    }
}

#[test]
fn a_possible_observer_master_waits_for_the_move() {
    for (from, to) in MOVES {
        let mut zk = Ensemble::with(3, |_, modes| modes.observer_master_port = 2191);
        let old = zk.connect_and_stall(from);
        zk.close(&old);
        assert!(zk.resume_and_read(&old, to).is_waiting());
    }
}
