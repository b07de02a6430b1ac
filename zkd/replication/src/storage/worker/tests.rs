//! The order of fsyncs, epochs and completions, on a disk that can fail at every call.

use zkd_proto::ids::{Epoch, SessionId, Xid, Zxid};
use zkd_proto::jute::Record;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{CreateTxn, Txn, TxnDigest, TxnHeader, TxnRecord};

use super::*;
use crate::storage::StorageOptions;
use crate::storage::faulty_disk::FaultyDisk;
use crate::storage::snapshot::{self, SnapshotFile};
use crate::zab::Proposal;

#[derive(Default)]
struct Recorder {
    tree: RwLock<DataTree>,
    calls: Vec<String>,
    zkd_epoch: Epoch,
}

impl Host<FaultyDisk> for Recorder {
    fn tree(&self) -> &RwLock<DataTree> {
        &self.tree
    }

    fn zkd_epoch(&self) -> Epoch {
        self.zkd_epoch
    }

    fn deliver_completion(&mut self, completion: Completion) {
        self.calls.push(match completion {
            Completion::BatchDurable(id) => format!("wrote {}", id.0),
            Completion::Reloaded(id, found) => {
                format!("reloaded {} at {}", id.0, found.last_zxid.counter())
            }
        });
    }

    fn fsync(&mut self, storage: &mut Storage<FaultyDisk>, txns: u64) -> Result<(), StorageError> {
        self.calls.push(format!("fsync {txns}"));
        storage.sync()
    }
}

fn zxid(counter: u32) -> Zxid {
    Zxid::new(Epoch(1), counter)
}

fn create(counter: u32) -> TxnRecord {
    TxnRecord {
        header: TxnHeader {
            client_id: SessionId(1),
            cxid: Xid(1),
            zxid: zxid(counter),
            time: 1,
            kind: OpCode::Create.code(),
        },
        txn: Txn::Create(CreateTxn {
            path: format!("/n{counter}"),
            parent_cversion: counter.cast_signed(),
            data: None,
            acl: Some(Vec::new()),
            ephemeral: false,
        }),
        digest: None,
    }
}

fn txn(counter: u32) -> Write {
    Write::Txn(Proposal {
        zxid: zxid(counter),
        txn: create(counter).to_vec().into(),
    })
}

fn open(disk: &FaultyDisk) -> (Worker<FaultyDisk>, RecoveredData) {
    let options = StorageOptions {
        prealloc_bytes: 4096,
        distributed: true,
        ..StorageOptions::default()
    };
    let (storage, recovered) = Storage::open(disk.clone(), options).unwrap();
    (Worker::new(storage), recovered)
}

#[test]
fn batches_share_one_fsync_and_are_reported_before_a_truncation() {
    let (mut worker, mut host) = (
        open(&FaultyDisk::with_unique_device_id()).0,
        Recorder::default(),
    );
    let batches = [vec![txn(1), txn(2)], vec![txn(3)]];
    for (id, writes) in (1..).zip(batches) {
        worker.submit(writes, BatchId(id), &mut host).unwrap();
    }
    assert!(host.calls.is_empty());
    let truncate = vec![Write::Truncate(zxid(2))];
    worker.submit(truncate, BatchId(3), &mut host).unwrap();
    assert!(!worker.flush(&mut host).unwrap());
    assert_eq!(
        host.calls,
        ["fsync 3", "wrote 1", "wrote 2", "reloaded 3 at 2"]
    );
}

/// One log holds two epochs. The digest of the first is right, and that of the second is wrong.
#[test]
fn a_wrong_digest_counts_only_if_the_leader_of_its_epoch_was_zkd() {
    for (zkd_epoch, is_diverged) in [(Epoch::NONE, false), (Epoch(1), false), (Epoch(2), true)] {
        let disk = FaultyDisk::with_unique_device_id();
        let mut worker = open(&disk).0;
        let mut host = Recorder {
            zkd_epoch,
            ..Recorder::default()
        };
        for (counter, epoch) in [(1, Epoch(1)), (2, Epoch(2))] {
            let (mut record, zxid) = (create(counter), Zxid::new(epoch, 1));
            record.header.zxid = zxid;
            let _ = host.tree.write().apply(&record, &mut ());
            record.digest = Some(TxnDigest {
                version: 2,
                tree_digest: host.tree.read().digest() + epoch.0 - 1,
            });
            let txn = record.to_vec().into();
            let writes = vec![
                Write::AcceptedEpoch(epoch),
                Write::Txn(Proposal { zxid, txn }),
                Write::CurrentEpoch(epoch),
            ];
            worker.submit(writes, BatchId(1), &mut host).unwrap();
        }
        let (worker, recovered) = open(&disk);
        assert_eq!(worker.storage().past.has_apache_data, !is_diverged);
        assert_eq!(recovered.untrusted.is_some(), is_diverged, "{zkd_epoch}");
        assert_eq!(recovered.notes.len(), 1, "the mismatch is reported");
    }
}

/// Installs a leader's tree of five znodes while the sixth is applied and then logged.
fn install(worker: &mut Worker<FaultyDisk>, host: &mut Recorder) -> Result<bool, StorageError> {
    for counter in 1..=5 {
        let _ = host.tree.write().apply(&create(counter), &mut ());
    }
    let writes = vec![
        Write::AcceptedEpoch(Epoch(1)),
        Write::Snapshot(zxid(5)),
        txn(6),
        Write::CurrentEpoch(Epoch(1)),
    ];
    worker.submit(writes, BatchId(1), host)?;
    worker.resume_suspended_batch(2, host)?;
    let _ = host.tree.write().apply(&create(6), &mut ());
    assert!(!worker.flush(host)?, "a suspended batch is not reported");
    while worker.is_suspended() {
        worker.resume_suspended_batch(2, host)?;
    }
    worker.flush(host)
}

#[test]
fn a_crash_during_a_snap_never_leaves_the_epoch_ahead_of_the_history() {
    for call in 0.. {
        let disk = FaultyDisk::with_unique_device_id();
        let (mut worker, mut host) = (open(&disk).0, Recorder::default());
        disk.fail_from_nth_call(call, call);
        let installed = install(&mut worker, &mut host);
        let (_, found) = open(&disk.copy_after_power_loss(call));
        if found.current_epoch == Epoch(1) {
            assert_eq!(found.last_zxid, zxid(6), "crash at call {call}");
            assert_eq!(found.tree.digest(), host.tree.read().digest());
        }
        if let Ok(is_reported) = installed {
            assert!(is_reported && call > 5);
            assert_eq!(found.current_epoch, Epoch(1));
            return;
        }
        assert!(!host.calls.contains(&"wrote 1".to_owned()));
    }
}

#[test]
fn a_reload_does_not_invent_a_database() {
    let options = StorageOptions {
        distributed: true,
        db_autocreate: false,
        ..StorageOptions::default()
    };
    let (mut storage, found) = Storage::open(FaultyDisk::with_unique_device_id(), options).unwrap();
    assert_eq!(found.last_zxid, Zxid::NONE);
    assert_eq!(storage.reload().unwrap().last_zxid, Zxid::NONE);
}

/// The snapshot must have no digest, but must still record where it ends: otherwise a truncation
/// could recover from it and bring back a transaction that was removed.
#[test]
fn a_fuzzy_snapshot_without_digests_records_only_its_last_zxid() {
    let disk = FaultyDisk::with_unique_device_id();
    let options = StorageOptions {
        prealloc_bytes: 4096,
        distributed: true,
        digest_enabled: false,
        ..StorageOptions::default()
    };
    let mut worker = Worker::new(Storage::open(disk.clone(), options).unwrap().0);
    install(&mut worker, &mut Recorder::default()).unwrap();
    let file = SnapshotFile {
        zxid: zxid(5),
        name: "snapshot.100000005".to_owned(),
    };
    let trailers = snapshot::load(&disk, &file).unwrap().trailers;
    assert_eq!(
        (trailers.digest, trailers.fuzzy_until),
        (None, Some(zxid(6)))
    );
}

#[test]
fn a_log_truncation_survives_a_power_cut_and_reloads_only_if_the_log_lacks_the_tail() {
    for (to, completion) in [(1, "wrote 2"), (2, "wrote 2"), (3, "reloaded 2 at 3")] {
        let disk = FaultyDisk::with_unique_device_id();
        let (mut worker, mut host) = (open(&disk).0, Recorder::default());
        let epochs = [
            Write::AcceptedEpoch(Epoch(1)),
            Write::CurrentEpoch(Epoch(1)),
        ];
        let history = epochs.into_iter().chain((1..=3).map(txn)).collect();
        for (id, writes) in [(1, history), (2, vec![Write::TruncateLog(zxid(to))])] {
            worker.submit(writes, BatchId(id), &mut host).unwrap();
        }
        assert_eq!(host.calls.last().unwrap(), completion);
        disk.simulate_power_loss(&mut zkd_proto::prng::Prng::new(to.into()));
        let recovered = open(&disk).1;
        assert_eq!(recovered.last_zxid, zxid(to));
        assert!(recovered.untrusted.is_none());
    }
}
