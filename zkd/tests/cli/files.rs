//! Tests the offline data tools on files written by Apache ZooKeeper (`testdata/storage/A-393`).
//!
//! The expected output is in `testdata/tools`. Run with `ZKD_REWRITE=1` to regenerate it, then
//! review the diff.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use zkd_replication::storage::RealDisk;

use super::{await_running_commands, text, zkd};

const LOG: &str = "data/version-2/log.100000001";

/// Returns a temporary directory with the first server's logs and snapshots in `data/version-2`.
pub(super) fn server_dir() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("data/version-2");
    fs::create_dir_all(&copy).unwrap();
    for file in fs::read_dir(testdata("storage/A-393/s1")).unwrap() {
        let file = file.unwrap();
        if file.file_name().to_string_lossy().ends_with("Epoch") {
            continue;
        }
        // Avoids `fs::copy`, which would keep the permissions of read-only test data.
        fs::write(copy.join(file.file_name()), fs::read(file.path()).unwrap()).unwrap();
    }
    await_running_commands();
    dir
}

fn testdata(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("testdata")
        .join(name)
}

/// Runs a zkd command line and returns its exit code, stdout and stderr.
pub(super) fn run(dir: &TempDir, line: &str) -> (i32, String, String) {
    let args: Vec<&str> = line.split(' ').collect();
    let out = zkd(&args, dir.path());
    let [stdout, stderr] = [&out.stdout, &out.stderr].map(|bytes| text(bytes).to_owned());
    (out.status.code().unwrap(), stdout, stderr)
}

/// Returns the path and contents of every data file, sorted by path.
fn files(dir: &TempDir) -> Vec<(PathBuf, Vec<u8>)> {
    let entries = fs::read_dir(dir.path().join("data/version-2")).unwrap();
    let mut files: Vec<_> = entries
        .map(|file| file.unwrap().path())
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect();
    files.sort();
    files
}

#[test]
fn output_for_apache_files_matches_golden_files() {
    let dir = server_dir();
    for (golden, line) in [
        (
            "txnlog-show.txt",
            "txnlog show data/version-2/log.100000001",
        ),
        (
            "txnlog-show.json",
            "txnlog show --json data/version-2/log.100000001",
        ),
        ("txnlog-verify.txt", "txnlog verify data"),
        (
            "snapshot-show.txt",
            "snapshot show data/version-2/snapshot.10000002f",
        ),
        (
            "snapshot-show.json",
            "snapshot show --json data/version-2/snapshot.10000002f",
        ),
        ("snapshot-verify.txt", "snapshot verify data"),
    ] {
        let (code, stdout, stderr) = run(&dir, line);
        assert_eq!((code, stderr.as_str()), (0, ""), "{line}");
        zkd_proto::golden::assert_golden(testdata("tools").join(golden), &stdout);
    }
}

#[test]
fn corruption_is_reported_with_offset_and_not_repaired() {
    let dir = server_dir();
    let path = dir.path().join(LOG);
    let mut bytes = fs::read(&path).unwrap();
    bytes[600] ^= 0xff;
    bytes[601] ^= 0xff;
    fs::write(&path, bytes).unwrap();
    let before = files(&dir);
    let (code, shown, _) = run(&dir, &format!("txnlog show {LOG}"));
    assert_eq!(code, 3);
    assert!(shown.contains("\nCORRUPT at offset "), "{shown}");
    assert!(shown.ends_with("EOF reached after 47 txns.\n"), "{shown}");
    let (code, summary, _) = run(&dir, "txnlog verify data");
    assert_eq!(code, 3);
    assert!(
        summary.starts_with("log.100000001: CORRUPT, 47 txns"),
        "{summary}"
    );
    assert_eq!(run(&dir, &format!("txnlog chop {LOG} -z 0x100000010")).0, 3);

    let snapshot = "data/version-2/snapshot.100000054";
    let path = dir.path().join(snapshot);
    let original = fs::read(&path).unwrap();
    fs::write(&path, &original[..original.len() / 2]).unwrap();
    let (code, shown, stderr) = run(&dir, &format!("snapshot show {snapshot}"));
    assert_eq!(code, 3);
    assert!(shown.contains("\n----\n/f\n"), "{shown}");
    assert!(stderr.contains("snapshot.100000054 at offset "), "{stderr}");
    // An empty snapshot must not prevent the other snapshots from being verified.
    fs::write(&path, b"").unwrap();
    let compressed = path.with_file_name("snapshot.100000055.gz");
    fs::write(&compressed, b"\x1f\x8b\x08").unwrap();
    let (code, summary, stderr) = run(&dir, "snapshot verify data");
    assert_eq!((code, stderr.as_str()), (3, ""));
    assert!(
        summary.contains("\nsnapshot.100000054: CORRUPT at offset 0: "),
        "{summary}"
    );
    assert!(
        summary.contains("\nsnapshot.100000055.gz: CORRUPT at offset 0: "),
        "{summary}"
    );
    assert!(
        summary.contains("\nsnapshot.0: intact, 5 znodes"),
        "{summary}"
    );
    fs::remove_file(compressed).unwrap();
    fs::write(&path, original).unwrap();
    assert_eq!(files(&dir), before);
}

#[test]
fn directory_in_use_can_be_read_but_not_modified() {
    let dir = server_dir();
    let data = dir.path().join("data");
    let server = RealDisk::open(&data, &data, false).unwrap();
    let before = files(&dir);
    for line in [
        "txnlog verify data",
        "snapshot verify data",
        "purge --dry-run data",
        "backup data copy",
    ] {
        let (code, _, stderr) = run(&dir, line);
        assert_eq!((code, stderr.as_str()), (0, ""), "{line}");
    }
    for line in [
        "purge data",
        "restore copy data",
        "txnlog chop data/version-2/log.100000001 -z 0x100000010",
    ] {
        let (code, _, stderr) = run(&dir, line);
        assert_ne!(code, 0, "{line}");
        assert!(stderr.contains("running server"), "{line}: {stderr}");
    }
    assert_eq!(files(&dir), before);
    drop(server);
    await_running_commands();
    let (code, _, stderr) = run(&dir, "restore copy data");
    assert_eq!(code, 2);
    assert!(stderr.contains("already contains data"), "{stderr}");
    assert_eq!(files(&dir), before);
}

#[test]
fn chop_copies_log_up_to_zxid() {
    let dir = server_dir();
    let before = files(&dir);
    let line = format!("txnlog chop {LOG} -z 0x100000010");
    let (code, stdout, _) = run(&dir, &line);
    assert_eq!(code, 0);
    assert_eq!(
        stdout,
        format!("{LOG}.chopped100000010: copied 16 txns up to 0x100000010; omitted 32 after it\n")
    );
    let (code, summary, _) = run(&dir, &format!("txnlog verify {LOG}.chopped100000010"));
    assert_eq!(code, 0);
    assert!(
        summary.ends_with(": intact, 16 txns from 0x100000001 to 0x100000010\n"),
        "{summary}"
    );
    let (code, _, stderr) = run(&dir, &line);
    assert_eq!(code, 2);
    assert!(stderr.contains("refusing to overwrite"), "{stderr}");
    assert_eq!(run(&dir, &format!("txnlog chop {LOG} -z 0x200000010")).0, 2);
    fs::remove_file(dir.path().join(format!("{LOG}.chopped100000010"))).unwrap();
    assert_eq!(files(&dir), before);
}

#[test]
fn purge_lists_removed_files() {
    let dir = server_dir();
    let before = files(&dir);
    let (code, dry_run, _) = run(&dir, "purge --dry-run data");
    assert_eq!(code, 0);
    assert_eq!(files(&dir), before);
    let (code, removed, _) = run(&dir, "purge -n 3 data");
    assert_eq!(code, 0);
    assert_eq!(removed, dry_run.replace("Would remove", "Removing"));
    assert_eq!(removed.lines().count(), before.len() - files(&dir).len());
    assert_eq!(run(&dir, "purge data").1, "Nothing to remove\n");
    assert_eq!(run(&dir, "purge -n 2 data").0, 2);
}

#[test]
fn a_backup_is_restored() {
    let dir = server_dir();
    fs::write(
        dir.path().join("zoo.cfg"),
        "dataDir=new\ndataLogDir=logs\nclientPort=2181\n",
    )
    .unwrap();
    let (code, stdout, _) = run(&dir, "backup data copy");
    assert_eq!(code, 0);
    assert!(
        stdout.starts_with("copy/version-2/snapshot.300000053: "),
        "{stdout}"
    );
    let (code, stdout, stderr) = run(&dir, "restore copy zoo.cfg");
    assert_eq!((code, stderr.as_str()), (0, ""));
    assert!(stdout.contains("Restart every client"), "{stdout}");
    assert_eq!(
        run(&dir, "snapshot diff copy new"),
        (0, String::new(), String::new())
    );
    let (code, ..) = run(&dir, "backup data --until 0x300000010 earlier");
    assert_eq!(code, 0);
    let (code, diff, _) = run(&dir, "snapshot diff earlier new");
    assert_eq!(code, 1);
    assert!(diff.lines().any(|line| line.starts_with("+ /")), "{diff}");
    for line in [
        "backup data copy",
        "backup nowhere.cfg other",
        "backup copy other",
        "backup data --until 0x900000000 other",
    ] {
        let (code, _, stderr) = run(&dir, line);
        assert_ne!(code, 0, "{line}");
        assert!(stderr.starts_with("error: "), "{line}: {stderr}");
        assert!(!dir.path().join("other").exists(), "{line}");
    }
}

#[test]
fn backup_and_restore_reject_snapshots_without_logs() {
    let dir = server_dir();
    for (path, _) in files(&dir) {
        if path.to_string_lossy().contains("/log.") {
            fs::remove_file(path).unwrap();
        }
    }
    fs::create_dir(dir.path().join("new")).unwrap();
    for line in ["backup data copy", "restore data new"] {
        let (code, _, stderr) = run(&dir, line);
        assert_eq!(code, 2, "{line}");
        assert!(stderr.contains("no transaction logs"), "{line}: {stderr}");
    }
    // A single snapshot can still be restored by naming its file.
    let (code, stdout, _) = run(&dir, "restore data/version-2/snapshot.100000054 new");
    assert_eq!(code, 0);
    assert!(stdout.contains("51 znodes"), "{stdout}");
}

#[test]
fn advice_for_an_occupied_directory_keeps_its_data() {
    let dir = server_dir();
    assert_eq!(run(&dir, "backup data copy").0, 0);
    let (code, _, stderr) = run(&dir, "backup data copy");
    assert!(code == 2 && !stderr.contains("discard"), "{stderr}");
    fs::write(dir.path().join("new.cfg"), "dataDir=new\nclientPort=2181\n").unwrap();
    assert_eq!(run(&dir, "restore copy new.cfg").0, 0);
    let (code, _, stderr) = run(&dir, "init new.cfg --myid 2");
    assert!(
        code == 2 && stderr.contains("to use that data, write 2 to"),
        "{stderr}"
    );
}

#[test]
fn init_prepares_data_dir_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let config = "dataDir=d\nclientPort=2181\ninitLimit=5\nsyncLimit=5\n\
                  server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\n";
    fs::write(dir.path().join("zoo.cfg"), config).unwrap();
    for (line, reason) in [
        ("init zoo.cfg", "--myid"),
        ("init zoo.cfg --myid 9", "no server.9"),
    ] {
        let (code, _, stderr) = run(&dir, line);
        assert_eq!(code, 2);
        assert!(stderr.contains(reason), "{stderr}");
        assert!(!dir.path().join("d").exists(), "{line}");
    }
    assert_eq!(run(&dir, "init zoo.cfg --myid 2").0, 0);
    assert_eq!(
        fs::read_to_string(dir.path().join("d/myid")).unwrap(),
        "2\n"
    );
    assert!(dir.path().join("d/initialize").exists());
    assert!(dir.path().join("d/version-2").is_dir());
    let (code, _, stderr) = run(&dir, "init zoo.cfg --myid 3");
    assert_eq!(code, 2);
    assert!(stderr.contains("refusing to overwrite"), "{stderr}");
}

#[test]
fn a_restored_data_dir_without_its_logs_is_not_a_backup() {
    let dir = server_dir();
    let config = "dataDir=new\ndataLogDir=logs\nclientPort=2181\n";
    fs::write(dir.path().join("zoo.cfg"), config).unwrap();
    fs::create_dir(dir.path().join("target")).unwrap();
    assert_eq!(run(&dir, "backup data copy").0, 0);
    assert_eq!(run(&dir, "restore copy zoo.cfg").0, 0);
    let (code, _, stderr) = run(&dir, "restore new target");
    assert_eq!(code, 2);
    assert!(stderr.contains("no transaction logs"), "{stderr}");

    // Earlier builds wrote no marker file. Without it, only server-specific files distinguish a
    // dataDir from a backup.
    fs::remove_file(dir.path().join("copy/version-2/backup.complete")).unwrap();
    for name in ["copy/version-2/currentEpoch", "copy/myid"] {
        fs::write(dir.path().join(name), "3").unwrap();
        assert_eq!(run(&dir, "restore copy target").0, 2, "{name}");
        fs::remove_file(dir.path().join(name)).unwrap();
    }
    let (code, _, stderr) = run(&dir, "restore copy target");
    assert_eq!(code, 0);
    assert!(
        stderr.contains("one snapshot and no transaction logs"),
        "{stderr}"
    );
}

#[test]
fn an_unfinished_restore_blocks_the_server_until_it_is_repeated() {
    let fail_on_a_corrupt_source: fn(&TempDir) = |dir| {
        fs::write(dir.path().join("snapshot.5"), "ZKSN").unwrap();
        assert_eq!(run(dir, "restore snapshot.5 zoo.cfg").0, 3);
    };
    let interrupt_an_earlier_build: fn(&TempDir) = |dir| {
        fs::create_dir_all(dir.path().join("new/version-2")).unwrap();
        fs::write(dir.path().join("new/version-2/snapshot.5.tmp"), "ZKSN").unwrap();
    };
    for interrupt in [fail_on_a_corrupt_source, interrupt_an_earlier_build] {
        let dir = server_dir();
        // With the port taken, a server that accepted the directory would exit with 14.
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let config = format!("dataDir=new\nclientPortAddress=127.0.0.1\nclientPort={port}\n");
        fs::write(dir.path().join("zoo.cfg"), config).unwrap();
        interrupt(&dir);
        let (code, _, stderr) = run(&dir, "serve zoo.cfg");
        assert_eq!(code, 3, "{stderr}");
        assert!(stderr.contains("did not finish"), "{stderr}");
        let (code, stdout, stderr) = run(&dir, "restore data zoo.cfg");
        assert_eq!((code, stderr.as_str()), (0, ""));
        assert!(stdout.ends_with("last zxid 0x300000053\n"), "{stdout}");
    }
}
