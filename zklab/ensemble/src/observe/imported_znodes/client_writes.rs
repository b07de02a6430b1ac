//! Collects from the servers' transaction logs what clients have written to imported znodes.
//!
//! A server purges its old logs, and a fault can wipe them, so they are read while the lab runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use zkd_proto::ids::Zxid;
use zkd_proto::jute::Reader;
use zkd_proto::record::data::Acl;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::persistence::FileHeader;
use zkd_proto::record::txn::{Txn, TxnRecord};
use zkd_replication::storage::LogRecord;
use zklab_check::import::{hash_acl, hash_data};

use super::{Change, ImportedZnodes};

/// Interval at which the new transactions are read.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The changes that clients have made to imported znodes.
#[derive(Debug)]
pub(crate) struct ClientWrites(Arc<Mutex<LogReader>>);

#[derive(Debug)]
struct LogReader {
    import: Arc<ImportedZnodes>,
    /// Parent of the nodes' directories.
    lab_dir: PathBuf,
    /// The offset of each log's first unread record.
    offsets: BTreeMap<PathBuf, u64>,
    /// The changes, each with the index of its path.
    changes: BTreeSet<(usize, Change)>,
}

impl ClientWrites {
    /// Starts a thread that reads the logs below `lab_dir` until the result is dropped.
    pub(crate) fn follow(import: Arc<ImportedZnodes>, lab_dir: PathBuf) -> io::Result<Self> {
        let reader = Arc::new(Mutex::new(LogReader {
            import,
            lab_dir,
            offsets: BTreeMap::new(),
            changes: BTreeSet::new(),
        }));

        let weak = Arc::downgrade(&reader);
        thread::Builder::new()
            .name("imported".to_owned())
            .spawn(move || {
                loop {
                    thread::sleep(READ_INTERVAL);
                    let Some(reader) = weak.upgrade() else {
                        return;
                    };
                    reader
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .read_new_records();
                }
            })?;
        Ok(Self(reader))
    }

    /// Returns all changes so far.
    pub(super) async fn read_all(&self) -> BTreeSet<(usize, Change)> {
        let reader = Arc::clone(&self.0);
        let read = tokio::task::spawn_blocking(move || {
            let mut reader = reader.lock().unwrap_or_else(PoisonError::into_inner);
            // A log that was truncated has other records at the old offsets.
            reader.offsets.clear();
            reader.read_new_records();
            reader.changes.clone()
        });
        read.await.expect("reading the logs does not panic")
    }
}

impl LogReader {
    fn read_new_records(&mut self) {
        for node in fs::read_dir(&self.lab_dir).into_iter().flatten().flatten() {
            for log in list_logs(&node.path().join("data/version-2"), self.import.zxid) {
                // A log can vanish or be damaged. The other servers have its transactions too.
                let _ = self.read_log(log);
            }
        }
    }

    fn read_log(&mut self, path: PathBuf) -> io::Result<()> {
        let file = File::open(&path)?;
        let size = file.metadata()?.len();
        let offset = self.offsets.entry(path).or_insert(FileHeader::LEN as u64);

        while let Some((record, next_offset)) = LogRecord::read_at(&file, size, *offset)? {
            *offset = next_offset;
            let record = TxnRecord::from_bytes(&record.txn).map_err(io::Error::other)?;

            // The leader itself deletes containers.
            let is_from_client = record.header.kind != OpCode::DeleteContainer.code();
            if record.header.zxid > self.import.zxid && is_from_client {
                for (path, change) in changes_of(record.txn) {
                    self.changes
                        .extend(self.import.index_of(&path).map(|index| (index, change)));
                }
            }
        }
        Ok(())
    }
}

/// Returns the logs in `dir` that can have a transaction after `zxid`.
fn list_logs(dir: &Path, zxid: Zxid) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut logs = Vec::from_iter(entries.filter_map(|entry| {
        let first = i64::from_str_radix(entry.file_name().to_str()?.strip_prefix("log.")?, 16);
        Some((Zxid(first.ok()?), entry.path()))
    }));
    logs.sort();

    let older_count = logs.partition_point(|(first, _)| *first <= zxid);
    let needed = logs.into_iter().skip(older_count.saturating_sub(1));
    needed.map(|(_, path)| path).collect()
}

fn changes_of(txn: Txn) -> Vec<(String, Change)> {
    let of_acl = |acl: Option<Vec<Acl>>| Change::Acl(hash_acl(&acl.unwrap_or_default()));
    let (path, data, acl) = match txn {
        Txn::Delete(delete) => return vec![(delete.path, Change::Deleted)],
        Txn::SetData(set) => return vec![(set.path, Change::Data(hash_data(set.data.as_deref())))],
        Txn::SetAcl(set) => return vec![(set.path, of_acl(set.acl))],
        Txn::Multi(multi) => {
            let parts = (multi.ops.iter())
                .filter_map(|op| Txn::decode(op.kind, &mut Reader::new(op.data.as_deref()?)).ok());
            return parts.flat_map(changes_of).collect();
        }
        Txn::Create(create) => (create.path, create.data, create.acl),
        Txn::CreateTtl(create) => (create.path, create.data, create.acl),
        Txn::CreateContainer(create) => (create.path, create.data, create.acl),
        Txn::Check(_) | Txn::CreateSession(_) | Txn::CloseSession(_) | Txn::Error(_) => {
            return Vec::new();
        }
    };
    vec![
        (path.clone(), Change::Data(hash_data(data.as_deref()))),
        (path, of_acl(acl)),
    ]
}
