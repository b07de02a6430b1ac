//! Tests that the same requests produce the same transactions, whether they commit immediately or
//! much later.

use std::collections::BTreeSet;

use zkd_proto::prng::Prng;
use zkd_state::pipeline::{PrepOptions, ServerOptions};

use crate::harness::*;
use crate::malformed_input::random_request;

/// One server commits each transaction before it prepares the next; the other prepares far ahead.
/// The outstanding changes must hide this difference: transactions, digests and responses must be
/// equal.
#[test]
fn pipelined_and_serial_preparation_agree() {
    for seed in 0..150 {
        let mut prng = Prng::new(seed);
        let prep = PrepOptions {
            extended_types_enabled: true,
            ..PrepOptions::default()
        };
        let mut serial = TestServer::with(ServerOptions::default(), prep.clone());
        let mut pipelined = TestServer::with(ServerOptions::default(), prep);
        let clients = [(); 2].map(|()| (serial.connect(), pipelined.connect()));
        pipelined.hold = true;
        for xid in 0..200 {
            let bytes = random_request(&mut prng, xid);
            let (a, b) = *prng.pick(&clients);
            serial.send(a, &bytes);
            pipelined.send(b, &bytes);
            if prng.one_in(8) {
                let count = prng.below(pipelined.uncommitted.len() as u64 + 1);
                pipelined.commit(usize::try_from(count).unwrap());
            }
        }
        pipelined.release();
        for (number, (ours, theirs)) in pipelined.log.iter().zip(&serial.log).enumerate() {
            assert_eq!(ours, theirs, "seed {seed}, txn {number}");
        }
        assert_eq!(pipelined.log.len(), serial.log.len());
        let written: BTreeSet<i32> = serial.log.iter().map(|txn| txn.header.cxid.0).collect();
        for (a, b) in clients {
            // Compares only writes, because a read may run before or after a write of the other
            // client.
            let writes = |mut replies: Vec<Reply>| {
                replies.retain(|reply| reply.xid >= 0 && written.contains(&reply.xid));
                replies
            };
            let (theirs, ours) = (writes(serial.replies(a)), writes(pipelined.replies(b)));
            assert_eq!(ours, theirs, "seed {seed}");
        }
        let (a, b) = (serial.server.tree().read(), pipelined.server.tree().read());
        assert_eq!(a.digest(), b.digest(), "seed {seed}");
        assert_eq!(a.node_count(), b.node_count(), "seed {seed}");
    }
}
