//! Tests of session expiry, leases, and connections that are held during a failover.

use zkd_proto::record::data::Acl;
use zkd_proto::record::proto::CreateRequest;

use super::*;

impl Ensemble {
    fn ping(&mut self, client: &TestClient) {
        self.send_frame(client, &[-2, 11].map(i32::to_be_bytes).concat());
    }
}

#[test]
fn a_session_lasts_while_its_client_pings_and_expires_afterwards() {
    for (count, sid) in [(1, 1), (3, 1), (3, 3)] {
        let mut zk = Ensemble::with(count, |_, _| {});
        // Leases then have no grace, and no heartbeat timer wakes the follower.
        zk.host(1).lacks_heartbeats = true;
        let client = zk.connect(sid, 600);
        for _ in 0..20 {
            zk.run(200);
            zk.ping(&client);
        }
        assert!(client.is_open(), "server {sid} of {count}");
        zk.run(3000);
        zk.step(count, Input::Timeout);
        assert!(!zk.has_session(sid, &client));
        assert!(zk.peer(count).sessions().unwrap().is_empty());
    }
}

#[test]
fn a_partitioned_server_disconnects_its_client_before_the_session_expires() {
    for sid in [1, 3] {
        let mut zk = Ensemble::new();
        let client = zk.connect(sid, TIMEOUT_MS);
        zk.run(200);
        zk.host(sid).is_partitioned = true;
        zk.run(3000);
        assert!(client.is_open());
        while client.is_open() {
            assert!(zk.now.instant < Instant(10_000));
            zk.run(100);
        }
        assert!(zk.has_session(2, &client), "server {sid}");
    }
}

/// Returns an ensemble in which server 2 has replaced the leader, server 3. That server was confirmed
/// by a quorum a moment ago, and has noticed nothing. Also returns a client of server 2.
fn replace_leader_unnoticed() -> (Ensemble, TestClient) {
    let mut zk = Ensemble::new();
    let client = zk.connect(2, TIMEOUT_MS);
    zk.run(1000);
    zk.ping(&client);
    zk.run(1000);

    zk.host(3).is_partitioned = true;
    for (learner, link, _) in zk.links.clone() {
        zk.step(learner, Input::LeaderClosed(link, String::new()));
    }
    zk.run(300);
    assert!(zk.server(2).is_serving() && zk.server(3).is_serving());
    (zk, client)
}

fn has_resumed_a_session(zk: &mut Ensemble, sid: i64) -> bool {
    let mut deliveries = zk.host(sid).delivered.iter();
    deliveries.any(|delivery| matches!(delivery, Delivery::Revalidated { valid: true, .. }))
}

#[test]
fn a_closed_session_does_not_come_back_on_a_recently_confirmed_leader() {
    let (mut zk, client) = replace_leader_unnoticed();
    let session = client.1.session();
    zk.send_frame(
        &client,
        &[1, OpCode::CloseSession.code()]
            .map(i32::to_be_bytes)
            .concat(),
    );
    assert!(!zk.server(2).tree().read().sessions().contains_key(&session));

    zk.connect_as(session, 3, TIMEOUT_MS);
    assert!(!has_resumed_a_session(&mut zk, 3));
}

#[test]
fn a_recently_confirmed_leader_grants_no_lease_that_outlasts_the_session() {
    let (mut zk, client) = replace_leader_unnoticed();
    let session = client.1.session();
    zk.run(900);

    let resumed = zk.connect_as(session, 3, TIMEOUT_MS);
    while zk.server(2).tree().read().sessions().contains_key(&session) {
        assert!(zk.now.instant < Instant(20_000));
        zk.run(10);
    }
    assert!(!has_resumed_a_session(&mut zk, 3) || !resumed.is_open());
}

#[test]
fn the_client_of_an_ended_session_is_disconnected_within_half_a_tick_of_its_ping() {
    let mut zk = Ensemble::new();
    let (client, now) = (zk.connect(1, 60_000), zk.now);
    zk.peer(3).end_session(now, client.1.session()).unwrap();
    zk.ping(&client);
    zk.run(1000);
    assert!(!client.is_open() && zk.has_session(3, &client));
}

#[test]
fn a_leader_that_renews_instead_of_ending_a_session_gets_no_second_request() {
    let mut core = TestLeader::new().core;
    let entry = core.begin_end_request(SESSION).unwrap();
    core.finish_renewal(&[entry]);
    assert!(core.begin_end_request(SESSION).is_some());
    core.finish_renewal(&[]);
    assert!(core.begin_end_request(SESSION).is_none());
}

#[test]
fn the_grace_is_most_of_a_tick_and_needs_both_leases_and_early_elections() {
    for (timeout_ms, has_leases, grace_ms) in [
        (1400, true, 1000..2000),
        (0, true, 0..1),
        (1400, false, 0..1),
    ] {
        let mut zk = Ensemble::with(3, |_, modes| {
            (modes.leader_timeout_ms, modes.session_leases) = (timeout_ms, has_leases);
        });
        zk.run(200);
        assert!((1..=3).all(|sid| grace_ms.contains(&zk.server(sid).leases().grace_ms())));
        assert_eq!(zk.peer(1).detects_silence_early(), grace_ms.start > 0);
    }
}

#[test]
fn held_connections_resume_and_renew_their_leases_at_once_under_the_next_leader() {
    let mut zk = Ensemble::new();
    let clients = [1, 2].map(|sid| zk.connect(sid, 60_000));
    zk.disconnect(3);
    zk.run(300);
    assert!((1..=2).all(|sid| {
        zk.server(sid)
            .leases()
            .is_leader_confirmed_since(Instant(0))
    }));
    zk.run(3000);
    assert!(clients.iter().all(TestClient::is_open));
}

#[test]
fn connections_are_held_only_if_enabled_with_an_intact_history_and_no_missed_epoch() {
    for (gap_max_ms, defect, next_epoch, is_kept) in [
        (2000, HistoryDefect::None, 2, true),
        (2000, HistoryDefect::None, 3, true),
        (2000, HistoryDefect::None, 4, false),
        (2000, HistoryDefect::Content, 3, false),
        (0, HistoryDefect::None, 3, false),
    ] {
        let mut zk = Ensemble::with(3, |_, modes| modes.leader_gap_max_ms = gap_max_ms);
        let client = zk.connect(1, TIMEOUT_MS);
        zk.peer(1).core.defect = defect;
        zk.disconnect(1);
        zk.peer(1).core.finish_failover(Epoch(next_epoch), true);
        assert_eq!(client.is_open(), is_kept, "{defect:?}, {next_epoch}");
    }
}

#[test]
fn a_leader_without_leases_holds_its_clients_only_in_a_transfer() {
    for (has_leases, is_transfer) in [(true, false), (false, true), (false, false)] {
        let mut zk = Ensemble::with(3, |_, modes| modes.session_leases = has_leases);
        let client = zk.connect(3, 60_000);
        match is_transfer {
            true => zk.step(3, Input::HandOver),
            false => zk.disconnect(3),
        }
        zk.run(600);
        assert_ne!(zk.peer(3).state(), ServerState::Leading);
        assert_eq!(client.is_open(), has_leases || is_transfer);
    }
}

#[test]
fn a_deposed_leader_gets_an_oversized_diff_only_while_its_clients_wait() {
    for (missed_kib, has_client, has_narrow_link, snapshots) in [
        (900, false, false, 0),
        (1100, false, false, 1),
        (1100, true, false, 0),
        (1100, true, true, 1),
        (1900, true, false, 0),
        (2100, true, false, 1),
    ] {
        let mut zk = Ensemble::new();
        zk.host(2).log = Some(Vec::new());
        zk.peer(2).core.limits.held_diff_max = 2 << 20;
        let writer = zk.connect(2, 60_000);
        let client = has_client.then(|| zk.connect(3, 60_000));
        zk.disconnect(3);
        zk.run(300);
        for (xid, bytes) in (1..).zip([missed_kib * 1024 / 50; 50].into_iter().chain([0])) {
            zk.set_data(&writer, xid, bytes);
        }
        zk.host(3).has_narrow_link = has_narrow_link;
        zk.host(3).is_partitioned = false;
        zk.run(2000);
        assert!(zk.server(3).is_serving());
        assert_eq!(zk.host(2).snapshots_sent, snapshots, "{missed_kib} KiB");
        assert!(client.is_none_or(|it| it.is_open() == (snapshots == 0)));
    }
}

#[test]
fn an_oversized_diff_is_abandoned_only_if_its_rest_exceeds_a_snap() {
    for (tree_kib, received, snapshots) in [(250, 37, 1), (250, 43, 0), (900, 11, 1), (900, 17, 0)]
    {
        let mut zk = Ensemble::new();
        zk.host(2).log = Some(Vec::new());
        let (writer, client) = (zk.connect(2, 60_000), zk.connect(3, 60_000));
        zk.set_data(&client, 1, tree_kib << 10);
        zk.disconnect(3);
        zk.run(300);
        (1..=50).for_each(|xid| zk.set_data(&writer, xid, 25 << 10));
        zk.set_data(&writer, 51, 0);
        zk.host(3).clogs_after = Some(Zxid::new(Epoch(3), received));
        zk.host(3).is_partitioned = false;
        zk.run(2000);
        assert!(zk.host(3).clogged_link.is_some() && !client.is_open());
        assert_eq!(zk.host(2).snapshots_sent, snapshots, "{received}");
    }
}

#[test]
fn sessions_expire_only_a_tick_after_the_quorum_has_returned() {
    let mut zk = Ensemble::new();
    let client = zk.connect(1, 4000);
    zk.run(200);
    for (is_partitioned, duration_ms, exists) in
        [(true, 8000, true), (false, 1900, true), (false, 800, false)]
    {
        (1..=3).for_each(|sid| zk.host(sid).is_partitioned = is_partitioned);
        zk.run(duration_ms);
        assert_eq!(
            zk.peer(3).sessions().unwrap().is_alive(client.1.session()),
            exists
        );
    }
}

#[test]
fn an_unused_container_is_deleted_at_the_next_check() {
    let mut zk = Ensemble::with(1, |config, _| config.container_never_used_ms = 1);
    let client = zk.connect(1, TIMEOUT_MS);
    let header = [1, OpCode::CreateContainer.code()].map(i32::to_be_bytes);
    let create = CreateRequest {
        path: "/c".to_owned(),
        data: None,
        acl: Some(Acl::open()),
        flags: 4,
    };
    zk.send_frame(&client, &[header.concat(), create.to_vec()].concat());
    for exists in [true, false] {
        zk.run(config().container_check_interval_ms / 2);
        assert_eq!(zk.server(1).tree().read().node("/c").is_some(), exists);
    }
}
