//! Tests `zkd history`, `zkd tree` and `zkd du` on files that Apache ZooKeeper wrote, and on
//! generated ones for the cases that those lack.

use std::fs;
use std::path::Path;

use serde_json::Value;
use tempfile::TempDir;
use zkd::ids::{SessionId, Xid, Zxid};
use zkd::jute::Record;
use zkd::record::data::Acl;
use zkd::record::opcode::OpCode;
use zkd::record::persistence::FileHeader;
use zkd::record::txn::{
    CloseSessionTxn, CreateTxn, DeleteTxn, Txn, TxnDigest, TxnHeader, TxnRecord,
};
use zkd_replication::storage::{Compression, RealDisk, SnapshotWriter};
use zkd_state::tree::{DataTree, SnapshotCursor};

use super::{await_running_commands, text, zkd};

/// A directory with snapshots and transaction logs in `version-2`.
struct Files(TempDir);

impl Files {
    fn empty() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("version-2")).unwrap();
        Self(dir)
    }

    /// Copies a directory of `testdata/storage`.
    fn copy_of(name: &str) -> Self {
        let files = Self::empty();
        let testdata = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/storage");
        for file in fs::read_dir(testdata.join(name)).unwrap() {
            let file = file.unwrap();
            let name = file.file_name().into_string().unwrap();
            files.write(&name, &fs::read(file.path()).unwrap());
        }
        files
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.0.path().join("version-2").join(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        fs::write(self.path(name), bytes).unwrap();
    }

    fn remove(&self, names: &str) {
        for name in names.split(' ') {
            fs::remove_file(self.path(name)).unwrap();
        }
    }

    /// Runs a command on the files and checks its exit code. Returns its stdout and stderr.
    fn run(&self, line: &str, code: i32) -> (String, String) {
        let mut args: Vec<&str> = line.split(' ').collect();
        if !args.contains(&"--from") {
            args.extend(["--from", "."]);
        }
        let out = zkd(&args, self.0.path());
        let [stdout, stderr] = [&out.stdout, &out.stderr].map(|bytes| text(bytes).to_owned());
        assert_eq!(out.status.code(), Some(code), "{line}\n{stdout}{stderr}");
        (stdout, stderr)
    }

    /// Runs a command, checks that its output has all `parts`, and returns the output.
    fn expect(&self, line: &str, code: i32, parts: &[&str]) -> String {
        let output = <[String; 2]>::from(self.run(line, code)).concat();
        for part in parts {
            assert!(output.contains(part), "{line}: no {part:?} in\n{output}");
        }
        output
    }
}

/// Generator of a database whose transactions all belong to one session.
struct Generator {
    files: Files,
    tree: DataTree,
    has_digests: bool,
    log: Vec<u8>,
}

impl Generator {
    fn new(has_digests: bool) -> Self {
        let generator = Self {
            files: Files::empty(),
            tree: DataTree::new(),
            has_digests,
            log: FileHeader::log().to_vec(),
        };
        generator.snapshot(0);
        generator
    }

    /// Writes the current tree under the name of `zxid`, without the zxid at which it was complete.
    fn snapshot(&self, zxid: i64) {
        let disk = RealDisk::open(self.files.0.path(), self.files.0.path(), true).unwrap();
        let mut writer = SnapshotWriter::begin(disk, Zxid(zxid), Compression::None).unwrap();
        let mut body = Vec::new();
        assert!(SnapshotCursor::new().next_chunk(&self.tree, &mut body, usize::MAX));
        writer.write_chunk(&body).unwrap();
        writer.finish(None, None, false).unwrap();
        await_running_commands();
    }

    /// Logs `+PATH` (create), `~PATH` (create an ephemeral), `-PATH` (delete) or `close`.
    fn add(&mut self, zxid: i64, second: i64, change: &str) {
        let path = change[1..].to_owned();
        let (op, txn) = match &change[..1] {
            "-" => (OpCode::Delete, Txn::Delete(DeleteTxn { path })),
            "c" => (
                OpCode::CloseSession,
                Txn::CloseSession(CloseSessionTxn { paths: None }),
            ),
            sign => (
                OpCode::Create,
                Txn::Create(CreateTxn {
                    path,
                    data: None,
                    acl: Some(Acl::open()),
                    ephemeral: sign == "~",
                    parent_cversion: self.tree.node("/").unwrap().stat_persisted().cversion + 1,
                }),
            ),
        };
        let header = TxnHeader {
            client_id: SessionId(7),
            cxid: Xid(1),
            zxid: Zxid(zxid),
            time: second * 1000,
            kind: op.code(),
        };
        let mut record = TxnRecord {
            header,
            txn,
            digest: None,
        };
        self.tree.apply(&record, &mut ());
        let tree_digest = self.tree.digest();
        record.digest = self.has_digests.then_some(TxnDigest {
            version: 2,
            tree_digest,
        });
        let txn = record.to_vec();
        self.log
            .extend(i64::from(simd_adler32::adler32(&txn.as_slice())).to_be_bytes());
        self.log
            .extend(i32::try_from(txn.len()).unwrap().to_be_bytes());
        self.log.extend(txn);
        self.log.push(b'B');
    }

    /// Writes the transactions since the previous call to the log that starts at `zxid`.
    fn roll(&mut self, zxid: i64) {
        let log = std::mem::replace(&mut self.log, FileHeader::log().to_vec());
        self.files.write(&format!("log.{zxid:x}"), &log);
    }
}

#[test]
fn history_lists_every_kind_of_change_and_no_failed_one() {
    let files = Files::copy_of("A-393/s1");
    let output = files.expect(
        "history -R /f",
        0,
        &[
            "the database was empty before",
            "0x100000012  0x100001357260000   setData   /f/c2 \"two-v1\" version 1\n",
            "create    /f/m1 \"1\" (multi)\n",
            "create    /f/ttl \"t\" ttl 3600000 ms\n",
            "setACL    /f/empty [world:anyone:r, digest:bob:",
            "delete    /f/e1 (session ended)\n",
            "server              delete    /f/cont (empty container or expired TTL)\n",
            "on server 1, timeout 10000 ms\n",
            "closed by the client\n",
        ],
    );
    assert!(
        !output.contains("/f/mf1") && !output.contains("mismatch"),
        "{output}"
    );
    let (lines, _) = files.run(
        "history /f/c2 --since 0x100000012 --until 0x100000014 --json",
        0,
    );
    let objects = lines
        .lines()
        .map(|l| serde_json::from_str::<Value>(l).unwrap());
    let values: Vec<_> = objects.filter_map(|o| o.get("text").cloned()).collect();
    assert_eq!(values, ["two-v1", "two-v2"]);
    files.expect("history /none", 0, &["no matching changes"]);
    let output = files.expect("history --session 0x400001365510000", 0, &[" /o/c2 "]);
    assert!(!output.contains(" /f/c2 "), "{output}");
}

#[test]
fn servers_with_different_snapshots_give_the_same_trees() {
    let servers = ["s1", "s2", "s3", "s4"].map(|name| Files::copy_of(&format!("A-393/{name}")));
    // The snapshots at 0x300000021 and 0x300000034 are fuzzy. The TRUNC was in epoch 2.
    for point in [
        "--at 0x300000021",
        "--at 0x300000034",
        "--before 0x300000001",
    ] {
        let exports = servers.each_ref().map(|files| {
            let (export, _) = files.run(&format!("tree export {point}"), 0);
            let lines = export
                .lines()
                .filter(|line| !line.contains("\"/zookeeper/"));
            lines.collect::<Vec<_>>().join("\n")
        });
        assert!(
            exports.iter().all(|export| *export == exports[0]),
            "{point}"
        );
    }
}

#[test]
fn compressed_snapshots_and_separate_log_directories_are_read() {
    for name in ["gz", "snappy", "nodigest"] {
        let files = Files::copy_of(&format!("G-393/{name}"));
        let (whole, _) = files.run("tree export", 0);
        let logs = Files::empty();
        for file in fs::read_dir(files.path("")).unwrap() {
            let name = file.unwrap().file_name().into_string().unwrap();
            if name.starts_with("log.") {
                fs::rename(files.path(&name), logs.path(&name)).unwrap();
            }
        }
        files.expect("tree export", 2, &["no transaction logs", "--log-dir"]);
        let line = format!("tree export --log-dir {}", logs.0.path().display());
        assert_eq!(files.run(&line, 0).0, whole, "{name}");
    }
}

#[test]
fn points_before_the_logs_or_in_a_fuzzy_snapshot_are_rejected() {
    let files = Files::copy_of("A-393/s1");
    files.remove("snapshot.0 snapshot.10000002f snapshot.100000054");
    files.remove("log.100000001 log.100000031 log.100000056");
    let reach = "transactions 0x300000001 (2026-11-22T";
    files.expect(
        "tree show --at 0x100000012",
        3,
        &["not in the history", reach],
    );
    files.expect("tree show --at 2026-01-01T00:00Z", 3, &[reach]);
    files.expect(
        "tree show --at 0x300000002",
        3,
        &["oldest snapshot is at 0x300000034"],
    );
    files.expect(
        "tree show --at 0x300000034",
        3,
        &["fuzzy", "from 0x300000035 on"],
    );
    files.run("tree show --at 0x300000035", 0);
    files.expect("tree show --at 2999-01-01T00:00Z", 2, &["in the future"]);
    files.expect("tree show --at 2026-11-22T02:00", 2, &["no zone"]);
    let parts = ["no further back", "snapshot  /f/c2 \"two-v"];
    files.expect("history /f/c2", 0, &parts);
}

#[test]
fn txns_that_a_snap_discarded_are_listed_as_such_but_not_rebuilt() {
    let files = Files::copy_of("L-393/after-snap-s2");
    let parts = [
        "0x200000002 to 0x200000003 were discarded",
        "gap: changes between 0x200000001 and 0x300000008",
    ];
    let output = files.expect("history -R /", 0, &parts);
    assert!(output.contains("/gone"), "{output}");
    for line in output.lines() {
        assert_eq!(
            line.contains("/gone"),
            line.ends_with("(discarded)"),
            "{line}"
        );
    }
    let json = r#"{"type":"discarded","change":"create","#;
    let output = files.expect("history /gone --json", 0, &[json]);
    assert!(!output.contains("noChanges"), "{output}");
    files.expect("tree show --at 0x200000002", 3, &["0x200000003, discarded"]);
    files.expect(
        "tree show --at 2026-11-22T02:44:51Z",
        3,
        &["not in the history"],
    );
    files.expect("tree show /gone", 1, &["does not exist as of 0x300000008"]);
    let files = Files::copy_of("L-393/before-trunc-s3");
    files.expect("tree show /lost", 0, &["may have discarded"]);
    files.expect("history /lost", 0, &["may not have been committed"]);
}

#[test]
fn torn_tail_is_ignored_and_corruption_is_a_gap() {
    let files = Files::copy_of("L-393/before-trunc-s3");
    let mut log = fs::read(files.path("log.100000001")).unwrap();
    let end = log.iter().rposition(|byte| *byte != 0).unwrap();
    files.write("log.100000001", &log[..end - 5]);
    files.expect("tree show", 0, &["tree as of 0x10000002a"]);
    log[600] ^= 0xff;
    files.write("log.100000001", &log);
    files.expect("history /a", 3, &["log.100000001 at offset", "# gap"]);
    files.expect("tree show", 3, &["without a snapshot"]);
    files.run("tree show --at 0x100000002", 0);
}

#[test]
fn snapshot_that_hides_its_fuzziness_gives_no_wrong_tree() {
    for has_digests in [true, false] {
        let mut generator = Generator::new(has_digests);
        generator.add(1, 1, "+/a");
        generator.add(2, 2, "+/b");
        // The snapshot has the parent from before the delete, so no Stat in it shows that delete.
        generator.tree.apply(&hidden_delete("/a"), &mut ());
        generator.snapshot(1);
        generator.add(3, 3, "-/a");
        generator.roll(1);
        let files = generator.files;
        files.expect("tree show --at 0x2", 0, &["/a null\n/b null\n"]);
        let backup = zkd(
            &["backup", ".", "copy", "--until", "1970-01-01T00:00:02Z"],
            files.0.path(),
        );
        assert!(backup.status.success(), "{}", text(&backup.stderr));
        files.expect("tree show --from copy", 0, &["/a null\n/b null\n"]);
        files.remove("snapshot.0");
        files.run("tree show --at 0x2", 3);
        files.expect("tree show /a --at 0x3", 1, &["does not exist"]);
    }
}

/// Returns a delete whose zxid is too low to change the parent's pzxid.
fn hidden_delete(path: &str) -> TxnRecord {
    let header = TxnHeader {
        client_id: SessionId(7),
        cxid: Xid(1),
        zxid: Zxid::ZERO,
        time: 0,
        kind: OpCode::Delete.code(),
    };
    let txn = Txn::Delete(DeleteTxn {
        path: path.to_owned(),
    });
    TxnRecord {
        header,
        txn,
        digest: None,
    }
}

#[test]
fn time_is_ambiguous_where_the_clock_went_backwards() {
    let mut generator = Generator::new(true);
    for (zxid, second, change) in [
        (0x1_0000_0001, 10, "+/a"),
        (0x1_0000_0002, 30, "+/b"),
        (0x2_0000_0001, 20, "+/c"),
        (0x2_0000_0002, 40, "+/d"),
    ] {
        generator.add(zxid, second, change);
    }
    generator.roll(0x1_0000_0001);
    let files = generator.files;
    let choices = "--before 0x100000002 or --at 0x200000001";
    files.expect("du --at 1970-01-01T00:00:25Z", 2, &["ambiguous", choices]);
    files.expect(
        "du --at 1970-01-01T01:00:15+01:00",
        0,
        &["as of 0x100000001"],
    );
    files.expect("du --at 1970-01-01T00:00:40Z", 0, &["as of 0x200000002"]);
    files.expect(
        "du --before 1970-01-01T00:00:40Z",
        0,
        &["as of 0x200000001"],
    );
    let line = "history -R / --until 1970-01-01T00:00:25Z";
    files.expect(line, 0, &["the clock went backwards", " /c null"]);
}

#[test]
fn log_that_is_missing_at_the_end_of_an_epoch_is_detected() {
    let mut generator = Generator::new(true);
    for (zxid, change) in [
        (0x1_0000_0001, "+/a"),
        (0x1_0000_0002, "+/b"),
        (0x2_0000_0001, "+/c"),
    ] {
        generator.add(zxid, 1, change);
        generator.roll(zxid);
    }
    let files = generator.files;
    files.remove("log.100000002");
    files.expect("tree show", 3, &["digest mismatch"]);
    files.expect("tree diff --since 0x100000001", 3, &["digest mismatch"]);
    files.expect("history /b", 0, &["digest mismatch at 0x200000001"]);
    files.expect("tree show --ignore-digest", 0, &["/a null\n/c null\n"]);
}

#[test]
fn first_snapshot_of_an_ensemble_can_have_znodes() {
    let mut generator = Generator::new(false);
    generator.add(1, 1, "+/a");
    generator.roll(1);
    generator.snapshot(0x1_0000_0000);
    generator.add(0x1_0000_0001, 2, "-/a");
    generator.roll(0x1_0000_0001);
    let files = generator.files;
    files.remove("log.1");
    let parts = ["no further back", "may have started before 0x100000001"];
    files.expect("history /a", 0, &parts);
}

#[test]
fn ephemerals_are_found_if_close_session_does_not_list_them() {
    let mut generator = Generator::new(false);
    generator.add(1, 1, "~/lock");
    generator.add(2, 2, "close");
    generator.roll(1);
    let parts = [
        "/lock null ephemeral\n",
        "delete    /lock (session ended)\n",
    ];
    generator.files.expect("history /lock", 0, &parts);
}

#[test]
fn diff_lists_the_net_changes() {
    let files = Files::copy_of("A-393/s1");
    let (diff, _) = files.run("tree diff /f --since 0x100000012 --until 0x10000001a", 1);
    assert_eq!(
        diff,
        "! /f/c2 data: \"two\" -> \"two-v2\"\n+ /f/é中 \"ü€\"\n"
    );
    let (diff, _) = files.run("tree diff /f/cont --since 0x100000027", 1);
    assert_eq!(diff, "- /f/cont \"c\"\n- /f/cont/k \"k\"\n");
    let (diff, _) = files.run(
        "tree diff --since 0x10000001d --until 0x10000001d --json",
        1,
    );
    assert_eq!(
        diff,
        "{\"path\":\"/f/empty\",\"change\":\"changed\",\"differ\":[\"acl\"]}\n"
    );
    files.run("tree diff --since 0x100000018 --until 0x100000019", 0);
    files.run("tree diff --since 0x100000018 --until 0x100000002", 2);
}

#[test]
fn du_ranks_subtrees_znodes_and_parents() {
    let files = Files::copy_of("A-393/s1");
    let (tables, _) = files.run("du /f --at 0x10000000e -n 2", 0);
    let lines: Vec<_> = tables.lines().map(str::trim_start).collect();
    // The subtree with more znodes takes more memory, although it has less data.
    let expected = "/f: 12 znodes, 17 bytes of data||\
         BYTES     ZNODES        MEMORY  LARGEST SUBTREES|\
         2          2           247  /f/cont|2          1           135  /f/es-0000000007||\
         BYTES  LARGEST ZNODES|4  /f|3  /f/c2||CHILDREN  WIDEST PARENTS|10  /f|1  /f/cont";
    assert_eq!(lines.join("|"), expected);
    let (by_data, _) = files.run("du /f --at 0x10000000e -n 1 --sort bytes", 0);
    assert!(by_data.contains("125  /f/c2\n"), "{by_data}");
    let exact = files.run("du --from version-2/snapshot.10000002f --json", 0);
    assert!(!exact.1.contains("fuzzy"), "{}", exact.1);
    assert_eq!(exact.0, files.run("du --at 0x10000002f --json", 0).0);
    files.expect(
        "du --from version-2/snapshot.300000034",
        0,
        &["may be fuzzy"],
    );
    files.expect("du /none", 1, &["/none does not exist"]);
}
