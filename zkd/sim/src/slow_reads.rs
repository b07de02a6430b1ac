//! The read rate of the simulated disks. In some runs, reading a whole transaction log takes longer
//! than the liveness check allows.
//!
//! That check excuses the time for the transactions that a learner lacks, and no search for them.
//! Loading a database takes no time, because its cost is expected to depend on the files.

use bytes::Bytes;
use zkd_proto::ids::{LinkId, ServerId, Zxid};
use zkd_replication::peer::Input;
use zkd_replication::storage::catch_up::CatchUpReader;
use zkd_replication::storage::commit_search::CommitSearch;
use zkd_replication::storage::faulty_disk::FaultyDisk;
use zkd_replication::storage::{LogReader, Storage, StorageError};
use zkd_replication::zab::CommitLookup;

use crate::driver_bugs::Mutation;
use crate::profile::RunProfile;
use crate::server::{Process, TIGHT_LIMITS};
use crate::storage::JobResult;
use crate::world::{Event, World};

/// Time that a slow disk takes to read one byte: 10 KB/s.
const SLOW_READ_US_PER_BYTE: u64 = 100;
/// Size of the chunks for a learner on a slow disk. As in the runtime, one spans several reads.
const SLOW_CHUNK_BYTES: usize = 16 << 10;
/// Bytes that a read may cost besides its transactions: a header, a seek and a partial chunk.
const READ_OVERHEAD_BYTES: u64 = 6 << 10;
/// Interval at which a paused server checks whether it can take the result of a read.
const PAUSED_POLL_US: u64 = 20_000;

/// One process's reads of its transaction logs, and the time that they take.
pub(crate) struct LogReads {
    catch_up: CatchUpReader,
    /// 0 unless the run has slow reads.
    us_per_byte: u64,
    /// The snapshot from which the process started. It has never seen the logs before it.
    replayed_from: Zxid,
    /// Bytes that were read and have not taken their time yet, and how many of them were needed.
    pending_bytes: u64,
    needed_bytes: u64,
    busy_until_us: u64,
    /// The liveness check excuses a delay until this time.
    pub(crate) needed_until_us: u64,
    /// The results of a run of the storage that is still reading.
    pub(crate) held_results: Vec<JobResult>,
}

impl LogReads {
    pub(crate) fn new(
        storage: &Storage<FaultyDisk>,
        replayed_from: Zxid,
        profile: &RunProfile,
    ) -> Self {
        let (chunk_bytes, us_per_byte) = match profile.has_slow_reads {
            true => (SLOW_CHUNK_BYTES, SLOW_READ_US_PER_BYTE),
            false => (TIGHT_LIMITS.link_window, 0),
        };
        Self {
            catch_up: CatchUpReader::for_storage(storage, chunk_bytes),
            us_per_byte,
            replayed_from,
            pending_bytes: 0,
            needed_bytes: 0,
            busy_until_us: 0,
            needed_until_us: 0,
            held_results: Vec::new(),
        }
    }

    /// Reads transactions for a learner. An error does not stop the server: it sends a SNAP.
    pub(crate) fn read(
        &mut self,
        disk: &FaultyDisk,
        range: (Zxid, Zxid),
        bytes_max: u64,
    ) -> Option<Vec<(Zxid, Bytes)>> {
        let before = disk.bytes_read();
        let txns = self.catch_up.read(disk, range, bytes_max).unwrap_or(None);
        let bytes = disk.bytes_read() - before;
        self.pending_bytes += bytes;

        self.needed_bytes += match &txns {
            _ if range.0 < self.replayed_from => bytes,
            Some(txns) if bytes_max == u64::MAX => {
                let sizes = txns.iter().map(|(_, txn)| txn.len() as u64);
                cost_of(sizes.sum())
            }
            _ if self.us_per_byte > 0 => cost_of(bytes_between(disk, range)),
            _ => 0,
        };
        txns
    }

    /// Queues the reads since the last call on the disk. Returns the time until they are done.
    pub(crate) fn take_duration_us(&mut self, now_us: u64) -> u64 {
        let bytes = std::mem::take(&mut self.pending_bytes);
        let needed_bytes = std::mem::take(&mut self.needed_bytes).min(bytes);
        if bytes * self.us_per_byte == 0 {
            return 0;
        }

        self.needed_until_us = self.needed_until_us.max(now_us) + needed_bytes * self.us_per_byte;
        self.busy_until_us = self.busy_until_us.max(now_us) + bytes * self.us_per_byte;
        self.busy_until_us - now_us
    }
}

/// Returns the bytes that reading transactions of this total size may cost, with their framing.
fn cost_of(txn_bytes: u64) -> u64 {
    2 * txn_bytes + READ_OVERHEAD_BYTES
}

/// Returns the size of the readable transactions in a range, without using the server's index.
fn bytes_between(disk: &FaultyDisk, (after, until): (Zxid, Zxid)) -> u64 {
    let Ok(mut logs) = LogReader::new(disk, after) else {
        return 0;
    };
    let records = std::iter::from_fn(|| logs.next_record().ok()?);
    let in_range = records.take_while(|record| record.zxid <= until);
    in_range.map(|record| record.txn.len() as u64).sum()
}

impl Process {
    /// Works like [`Self::run_storage`], and also returns the time that the run spends reading.
    /// Unless that is 0, the next call returns the results.
    pub(crate) fn run_storage_at_read_rate(
        &mut self,
        mutation: Mutation,
        now_us: u64,
    ) -> Result<(Vec<JobResult>, u64), StorageError> {
        if !self.reads.held_results.is_empty() {
            return Ok((std::mem::take(&mut self.reads.held_results), 0));
        }

        let before = self.dirs.disk.bytes_read();
        let results = self.run_storage(mutation, now_us)?;
        let is_durable = |result: &JobResult| matches!(result, JobResult::Input(Input::Wrote(_)));
        let is_read = |result: &JobResult| matches!(result, JobResult::Input(Input::TxnsRead(..)));

        let mut read_us_max = u64::MAX;
        if results.iter().all(is_durable) {
            // A TRUNC or a SNAP may have searched the log for the first transaction to remove.
            self.reads.pending_bytes = self.dirs.disk.bytes_read() - before;
            self.reads.needed_bytes = READ_OVERHEAD_BYTES;
            // The storage thread shares the disk with the threads that read for learners, and does
            // not wait until they have finished.
            read_us_max = self.reads.pending_bytes * self.reads.us_per_byte;
        } else if !results
            .iter()
            .all(|result| is_durable(result) || is_read(result))
        {
            self.reads.pending_bytes = 0;
        }

        let read_us = self.reads.take_duration_us(now_us).min(read_us_max);
        if read_us == 0 {
            return Ok((results, 0));
        }
        self.reads.held_results = results;
        Ok((Vec::new(), read_us))
    }
}

impl World {
    /// Looks a learner's commit up in the leader's logs. An error does not stop the server.
    pub(crate) fn look_up_commit(&mut self, id: ServerId, lookup: CommitLookup) {
        let now_us = self.now_us;
        let server = self.server(id);
        let incarnation = server.incarnation;
        let Some(process) = &mut server.process else {
            return;
        };

        let before = server.disk.bytes_read();
        let search = CommitSearch::for_storage(process.worker.storage());
        let result = search.is_missing(&server.disk, (lookup.zxid, lookup.until), || true);
        let bytes = server.disk.bytes_read() - before;
        process.reads.pending_bytes += bytes;
        process.reads.needed_bytes += bytes;
        let read_us = process.reads.take_duration_us(now_us);

        let is_missing = result.unwrap_or(false);
        if is_missing {
            self.check_commit_is_lost(id, lookup.zxid);
        }
        let event = Event::CommitLookedUp(id, incarnation, lookup.link, is_missing);
        self.schedule(read_us, event);
    }

    /// Passes the result of a lookup to the peer.
    pub(crate) fn finish_commit_lookup(
        &mut self,
        id: ServerId,
        incarnation: u64,
        link: LinkId,
        is_missing: bool,
    ) {
        if !self.is_current_incarnation(id, incarnation) {
            return;
        }
        if self.is_paused(id) {
            let event = Event::CommitLookedUp(id, incarnation, link, is_missing);
            self.schedule(PAUSED_POLL_US, event);
        } else {
            self.step(id, Input::CommitLookedUp(link, is_missing));
        }
    }

    /// Passes the result of a read that has taken time to the peer.
    pub(crate) fn finish_slow_read(
        &mut self,
        id: ServerId,
        incarnation: u64,
        link: LinkId,
        txns: Option<Vec<(Zxid, Bytes)>>,
    ) {
        if !self.is_current_incarnation(id, incarnation) {
            return;
        }
        if self.is_paused(id) {
            self.schedule(PAUSED_POLL_US, Event::TxnsRead(id, incarnation, link, txns));
        } else {
            self.step(id, Input::TxnsRead(link, txns));
        }
    }
}
