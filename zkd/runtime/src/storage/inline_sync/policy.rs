//! Decides whether a write is uncontended, so that its fsync can run on the event-loop thread
//! without delaying other requests.

use zkd_replication::zab::{Proposal, Write};

/// Reads or changes of writer that occur more often than once per this many microseconds count as
/// contention. Contention is remembered for the same time.
const CONTENTION_WINDOW_US: u64 = 5_000;
/// Maximum number of pending transactions. A single writer can accumulate this many on the follower
/// that the quorum does not wait for.
const INLINE_PENDING_TXNS_MAX: usize = 4;
/// Maximum transaction size for an inline fsync. Larger transactions gain nothing measurable.
const INLINE_TXN_BYTES_MAX: usize = 16 << 10;

/// Tracks recent traffic to decide whether a batch may be fsynced inline.
#[derive(Debug, Default)]
pub(crate) struct InlineSyncPolicy {
    /// Number of client requests submitted to the driver since the last batch.
    submits_since_last_batch: u64,
    /// Total number of client requests that had been received at the last batch.
    received_at_last_batch: u64,
    last_batch_us: u64,
    /// Session id of the last transaction (its first 8 bytes).
    last_writer_session: Option<[u8; 8]>,
    contended_until_us: u64,
}

impl InlineSyncPolicy {
    pub(crate) fn record_submits(&mut self, count: usize) {
        self.submits_since_last_batch += count as u64;
    }

    /// Records a batch and returns true if it is uncontended. `in_flight` is the number of earlier
    /// batches that are not yet durable, and `received` the total number of client requests.
    pub(crate) fn record_and_check_uncontended(
        &mut self,
        batch: &[Write],
        in_flight: usize,
        received: u64,
        now_us: u64,
    ) -> bool {
        let mut others =
            received.saturating_sub(self.received_at_last_batch + self.submits_since_last_batch);
        let is_small = batch.len() + in_flight <= INLINE_PENDING_TXNS_MAX
            && batch.iter().all(|write| {
                let Write::Txn(Proposal { txn, .. }) = write else {
                    return false;
                };
                // A serialized transaction starts with its session id.
                let session = txn.first_chunk().copied();
                others +=
                    u64::from(std::mem::replace(&mut self.last_writer_session, session) != session);
                txn.len() <= INLINE_TXN_BYTES_MAX
            });
        if !is_small || others.saturating_mul(CONTENTION_WINDOW_US) > now_us - self.last_batch_us {
            self.contended_until_us = now_us + CONTENTION_WINDOW_US;
        }

        self.submits_since_last_batch = 0;
        self.received_at_last_batch = received;
        self.last_batch_us = now_us;
        in_flight == 0 && now_us >= self.contended_until_us
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::ids::Zxid;

    use super::*;

    #[test]
    fn reads_and_other_writers_are_contention_but_rare_pings_are_not() {
        let (mut policy, mut received, mut now_us) = (InlineSyncPolicy::default(), 0, 0);
        // Each letter stands for one transaction of the session with that letter.
        let mut is_inline = |after_us: u64, txns: &str, in_flight, reads: u64| {
            let txn = |session| {
                Write::Txn(Proposal {
                    zxid: Zxid(1),
                    txn: vec![session; 32].into(),
                })
            };
            policy.record_submits(txns.len());
            received += txns.len() as u64 + reads;
            now_us += after_us;
            policy.record_and_check_uncontended(
                &txns.bytes().map(txn).collect::<Vec<_>>(),
                in_flight,
                received,
                now_us,
            )
        };
        assert!(is_inline(1_000_000, "a", 0, 20) && is_inline(300, "aa", 0, 0));
        assert!(!is_inline(300, "a", 1, 0) && is_inline(300, "a", 0, 0));
        for (txns, in_flight, reads) in [("aaaaa", 0, 0), ("a", 4, 0), ("b", 0, 0), ("a", 0, 1)] {
            assert!(!is_inline(300, txns, in_flight, reads));
            assert!(!is_inline(300, "a", 0, 0), "contention is remembered");
            assert!(is_inline(CONTENTION_WINDOW_US, "a", 0, 0));
        }
    }
}
