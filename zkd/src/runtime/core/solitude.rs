//! Whether a write is alone on its server, so that nobody is likely to wait behind its sync.

use crate::zab::{Proposal, Write};

/// Reads and changes of the writer that come more often than this are company, and company is remembered for so long.
const COMPANY_US: u64 = 5_000;
/// So many txns of a single writer gather at the follower that the quorum does not wait for.
const TXNS_MAX: usize = 4;
/// A longer txn gains nothing that could be felt.
const TXN_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, Default)]
pub(in crate::runtime) struct Solitude {
    /// Requests of this server's clients that came to the core since the last batch.
    submits: u64,
    /// At the last batch: all their requests until then, and the time.
    received: u64,
    last_us: u64,
    /// The session of the last txn: its first bytes.
    writer: Option<[u8; 8]>,
    company_until_us: u64,
}

impl Solitude {
    pub(super) fn see_submits(&mut self, count: usize) {
        self.submits += count as u64;
    }

    /// Judges a batch, before which `in_flight` others are on their way to the disk. `received` counts all requests of clients.
    pub(super) fn is_alone(
        &mut self,
        batch: &[Write],
        in_flight: usize,
        received: u64,
        now_us: u64,
    ) -> bool {
        let mut others = received.saturating_sub(self.received + self.submits);
        let is_little = batch.len() + in_flight <= TXNS_MAX
            && batch.iter().all(|write| {
                let Write::Txn(Proposal { txn, .. }) = write else {
                    return false;
                };
                let session = txn.first_chunk().copied();
                others += u64::from(std::mem::replace(&mut self.writer, session) != session);
                txn.len() <= TXN_BYTES_MAX
            });
        if !is_little || others.saturating_mul(COMPANY_US) > now_us - self.last_us {
            self.company_until_us = now_us + COMPANY_US;
        }
        (self.submits, self.received, self.last_us) = (0, received, now_us);
        in_flight == 0 && now_us >= self.company_until_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Zxid;

    #[test]
    fn readers_and_other_writers_are_company_and_a_rare_ping_is_not() {
        let (mut solitude, mut received, mut now_us) = (Solitude::default(), 0, 0);
        // A letter is a txn of that session.
        let mut is_alone = |after_us: u64, txns: &str, in_flight, reads: u64| {
            let txn = |session| {
                Write::Txn(Proposal {
                    zxid: Zxid(1),
                    txn: vec![session; 32].into(),
                })
            };
            solitude.see_submits(txns.len());
            received += txns.len() as u64 + reads;
            now_us += after_us;
            solitude.is_alone(
                &txns.bytes().map(txn).collect::<Vec<_>>(),
                in_flight,
                received,
                now_us,
            )
        };
        assert!(is_alone(1_000_000, "a", 0, 20) && is_alone(300, "aa", 0, 0));
        assert!(!is_alone(300, "a", 1, 0) && is_alone(300, "a", 0, 0));
        for (txns, in_flight, reads) in [("aaaaa", 0, 0), ("a", 4, 0), ("b", 0, 0), ("a", 0, 1)] {
            assert!(!is_alone(300, txns, in_flight, reads));
            assert!(!is_alone(300, "a", 0, 0), "it is remembered");
            assert!(is_alone(COMPANY_US, "a", 0, 0));
        }
    }
}
