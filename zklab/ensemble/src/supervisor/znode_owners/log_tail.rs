//! Follows the transaction log of a running server, and extracts what changes ephemeral znodes.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use zkd_proto::ids::Zxid;
use zkd_proto::jute::Reader;
use zkd_proto::record::persistence::FileHeader;
use zkd_proto::record::txn::{Txn, TxnRecord};
use zkd_replication::storage::LogRecord;
use zklab_net::relay::HexSessionId;

use super::table::Update;

/// Transactions that [`LogTail::read`] has found.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TxnBatch {
    /// For each relevant transaction, the leader's wall-clock time in ms and the updates.
    pub(super) txns: Vec<(i64, Vec<Update>)>,
    /// Zxid of the last transaction that was read.
    pub(super) last: Zxid,
    /// Whether the log lacks the next transaction, as after a snapshot from another server.
    pub(super) has_gap: bool,
}

/// Read position in the transaction log of one server.
#[derive(Debug)]
pub(super) struct LogTail {
    dir: PathBuf,
    /// The first zxid of the current file, and the offset of its first unread record.
    position: Option<(Zxid, u64)>,
}

impl LogTail {
    /// Creates a reader of the logs in `dir`, a server's `version-2` directory.
    pub(super) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            position: None,
        }
    }

    /// Reads the transactions after `last`, up to `committed`. Later ones may still be discarded.
    pub(super) fn read(&mut self, last: Zxid, committed: Zxid) -> TxnBatch {
        let mut batch = TxnBatch {
            last,
            ..TxnBatch::default()
        };

        // List the files first: once a file has a successor, it no longer grows.
        let files = self.list_files();
        let current = self.position.map_or(Zxid(last.0 + 1), |(first, _)| first);
        let start = files.partition_point(|first| *first <= current);
        for first in &files[start.saturating_sub(1)..] {
            // A file that cannot be read shows as a gap once the next one has a record.
            if self
                .read_file(*first, committed, &mut batch)
                .unwrap_or(false)
            {
                break;
            }
        }

        // The first zxid of an epoch has no transaction. Moving on to it keeps the discarded
        // proposals in a former leader's log from being read when that server leads again.
        if committed.counter() == 0 && !batch.has_gap {
            batch.last = batch.last.max(committed);
        }
        batch
    }

    fn list_files(&self) -> Vec<Zxid> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut files = Vec::from_iter(entries.filter_map(|entry| {
            let name = entry.file_name();
            let first = i64::from_str_radix(name.to_str()?.strip_prefix("log.")?, 16);
            first.ok().map(Zxid)
        }));
        files.sort();
        files
    }

    /// Adds the records of one file to the batch. Returns true if it stopped before the file's end.
    fn read_file(
        &mut self,
        first: Zxid,
        committed: Zxid,
        batch: &mut TxnBatch,
    ) -> io::Result<bool> {
        let known = self.position.filter(|(current, _)| *current == first);
        let mut offset = known.map_or(FileHeader::LEN as u64, |(_, offset)| offset);
        let file = File::open(self.dir.join(format!("log.{:x}", first.0)))?;
        let size = file.metadata()?.len();

        while let Some((record, next_offset)) = LogRecord::read_at(&file, size, offset)? {
            let record = TxnRecord::from_bytes(&record.txn).map_err(io::Error::other)?;
            let zxid = record.header.zxid;
            if zxid > committed {
                return Ok(true);
            }

            if zxid > batch.last {
                if !is_successor(batch.last, zxid) {
                    batch.has_gap = true;
                    return Ok(true);
                }
                let updates = updates_of(HexSessionId(record.header.client_id.0), record.txn);
                if !updates.is_empty() {
                    batch.txns.push((record.header.time, updates));
                }
                batch.last = zxid;
            }

            offset = next_offset;
            self.position = Some((first, offset));
        }
        Ok(false)
    }
}

fn is_successor(last: Zxid, next: Zxid) -> bool {
    next.0 == last.0 + 1 || next.epoch() > last.epoch() && next.counter() <= 1
}

fn updates_of(session: HexSessionId, txn: Txn) -> Vec<Update> {
    match txn {
        Txn::Create(create) if create.ephemeral => {
            // A sequential znode is named after its parent's cversion before the create.
            let suffix = format!("{:010}", create.parent_cversion.wrapping_sub(1));
            vec![Update::Create {
                is_sequential: create.path.ends_with(&suffix),
                znode: create.path,
                session,
            }]
        }
        Txn::Delete(delete) => vec![Update::Delete(delete.path)],
        Txn::CreateSession(_) => vec![Update::OpenSession(session)],
        Txn::CloseSession(_) => vec![Update::EndSession(session)],
        // All parts of a failed multi are errors.
        Txn::Multi(multi) => (multi.ops.iter())
            .filter_map(|op| Txn::decode(op.kind, &mut Reader::new(op.data.as_deref()?)).ok())
            .flat_map(|part| updates_of(session, part))
            .collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::ids::{SessionId, Xid};
    use zkd_proto::jute::Record;
    use zkd_proto::record::txn::{CreateTxn, DeleteTxn, MultiOp, MultiTxn, TxnHeader};

    use super::*;

    /// Returns a log that deletes `/ZXID` at each zxid.
    fn log(zxids: &[i64]) -> Vec<u8> {
        let mut bytes = FileHeader::log().to_vec();
        for zxid in zxids {
            let record = TxnRecord {
                header: TxnHeader {
                    client_id: SessionId(7),
                    cxid: Xid(1),
                    zxid: Zxid(*zxid),
                    time: *zxid,
                    kind: 2,
                },
                txn: Txn::Delete(DeleteTxn {
                    path: format!("/{zxid}"),
                }),
                digest: None,
            };
            let body = record.to_vec();
            bytes.extend(u64::from(simd_adler32::adler32(&&body[..])).to_be_bytes());
            bytes.extend(u32::try_from(body.len()).unwrap().to_be_bytes());
            bytes.extend(body.into_iter().chain(*b"B"));
        }
        bytes
    }

    fn times(batch: &TxnBatch) -> Vec<i64> {
        batch.txns.iter().map(|(time, _)| *time).collect()
    }

    #[test]
    fn reads_each_committed_record_once_however_much_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let next_epoch = (1 << 32) + 1;
        let files = [
            (1, log(&[1, 2])),
            (3, log(&[3, next_epoch, next_epoch + 1])),
        ];
        let (mut tail, mut last, mut seen) = (LogTail::new(dir.path().into()), Zxid::ZERO, vec![]);
        for (first, bytes) in files {
            for written in 0..=bytes.len() {
                let padded = [&bytes[..written], &[0; 200]].concat();
                fs::write(dir.path().join(format!("log.{first}")), padded).unwrap();
                let batch = tail.read(last, Zxid(next_epoch));
                assert!(!batch.has_gap);
                seen.extend(times(&batch));
                last = batch.last;
            }
        }
        assert_eq!(seen, [1, 2, 3, next_epoch]);
        assert_eq!(times(&tail.read(last, Zxid(i64::MAX))), [next_epoch + 1]);
        let mut other = LogTail::new(dir.path().into());
        assert_eq!(times(&other.read(Zxid(1), Zxid(3))), [2, 3]);
    }

    #[test]
    fn skips_proposals_that_a_later_epoch_has_discarded() {
        let logs = [(log(&[1]), 1 << 32), (log(&[1, 2]), 2 << 32)];
        let (mut last, mut seen) = (Zxid::ZERO, Vec::new());
        for (bytes, committed) in logs {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("log.1"), bytes).unwrap();
            let batch = LogTail::new(dir.path().into()).read(last, Zxid(committed));
            seen.extend(times(&batch));
            last = batch.last;
        }
        assert_eq!(seen, [1]);
    }

    #[test]
    fn stops_at_a_record_with_any_damaged_byte() {
        let dir = tempfile::tempdir().unwrap();
        for at in log(&[1]).len()..log(&[1, 2]).len() {
            let mut bytes = log(&[1, 2]);
            bytes[at] ^= 1;
            fs::write(dir.path().join("log.1"), bytes).unwrap();
            let batch = LogTail::new(dir.path().into()).read(Zxid::ZERO, Zxid(i64::MAX));
            assert_eq!(times(&batch), [1], "byte {at}");
        }
    }

    #[test]
    fn stops_at_a_gap() {
        for after_gap in [4, (1 << 32) + 2] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("log.1"), log(&[1, 2, after_gap])).unwrap();
            let batch = LogTail::new(dir.path().into()).read(Zxid::ZERO, Zxid(i64::MAX));
            assert_eq!((times(&batch), batch.has_gap), (vec![1, 2], true));
        }
    }

    #[test]
    fn only_a_generated_suffix_is_a_sequence_number() {
        for (path, ephemeral, expected) in [
            ("/l/n-0000000004", true, Some(true)),
            ("/rs/host,1700000000005", true, Some(false)),
            ("/l/n-0000000004", false, None),
        ] {
            let create = CreateTxn {
                path: path.to_owned(),
                data: None,
                acl: None,
                ephemeral,
                parent_cversion: 5,
            };
            let data = Some(create.to_vec().into());
            let ops = vec![MultiOp { kind: 1, data }];
            let session = HexSessionId(7);
            let expected = expected.map(|is_sequential| Update::Create {
                znode: path.to_owned(),
                session,
                is_sequential,
            });
            let updates = updates_of(session, Txn::Multi(MultiTxn { ops }));
            assert_eq!(updates, Vec::from_iter(expected));
        }
    }
}
