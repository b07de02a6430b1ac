//! Tests of the sessions in a database that `zkd restore --new-ensemble` wrote.

use super::*;

const TIMEOUT_MS: i32 = 20_000;

#[test]
fn a_leader_ends_the_sessions_exactly_if_it_starts_with_the_restored_data() {
    // The creation of the session is the only transaction of epoch 2.
    for (restored_counter, is_ended) in [(None, false), (Some(0), false), (Some(1), true)] {
        let mut zk = Ensemble::new();
        let old = zk.connect(1, TIMEOUT_MS).1.session();
        for peer in zk.peers.values_mut() {
            peer.core.new_ensemble_zxid = restored_counter.map(|it| Zxid::new(Epoch(2), it));
        }
        zk.disconnect(3);
        zk.run(1_000);

        let new = zk.connect(1, TIMEOUT_MS).1.session();
        let sessions = zk.peer(2).sessions().unwrap();
        assert_eq!(sessions.is_alive(old), !is_ended);
        assert!(sessions.is_alive(new));
    }
}
