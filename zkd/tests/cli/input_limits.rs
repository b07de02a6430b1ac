//! Tests that the tools reject input beyond their limits, within a limit on their memory.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Command;

use flate2::write::GzEncoder;
use zkd::jute::{Record, Writer};
use zkd::record::data::StatPersisted;
use zkd::record::opcode::OpCode;

use super::{RUNNING_COMMANDS, text};

/// Runs a command line with 64 MiB of memory, and returns its exit code and all its output.
fn run(dir: &Path, line: &str) -> (Option<i32>, String) {
    let _running = RUNNING_COMMANDS.read().unwrap();
    let mut command = Command::new("/bin/sh");
    command.args(["-c", &format!("ulimit -d 65536 && exec \"$0\" {line} 2>&1")]);
    command.arg(env!("CARGO_BIN_EXE_zkd")).current_dir(dir);
    let output = command.output().unwrap();
    (output.status.code(), text(&output.stdout).to_owned())
}

fn encode(write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut Writer::new(&mut bytes));
    bytes
}

fn header(magic: &[u8; 4]) -> Vec<u8> {
    [magic, &2_i32.to_be_bytes()[..], &[0; 8]].concat()
}

fn adler32(bytes: &[u8]) -> i64 {
    simd_adler32::adler32(&bytes).into()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn a_file_of_settings_has_a_size_limit() {
    let dir = tempfile::tempdir().unwrap();
    let (code, output) = run(dir.path(), "check /dev/zero");
    assert!(
        code == Some(2)
            && output.contains("/dev/zero: failed to read: the file exceeds the limit of 16 MiB"),
        "{output}"
    );

    let (code, output) = run(dir.path(), "tree import /dev/zero --server 127.0.0.1:1");
    assert!(
        code.is_some_and(|code| code != 0) && output.contains("exceeds 16 MiB"),
        "{output}"
    );
}

#[test]
fn a_multi_inside_a_multi_is_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let multi = OpCode::Multi.code();
    for (depth, expected) in [(0, 0), (1, 3), (50_000, 3)] {
        let txn = encode(|out| {
            out.raw(&[0; 12]);
            out.long(1);
            out.long(0);
            out.int(multi);
            for inner in (0..depth).rev() {
                [1, multi, 4 + 12 * inner]
                    .into_iter()
                    .for_each(|number| out.int(number));
            }
            out.int(0);
        });
        let record = encode(|out| {
            out.long(adler32(&txn));
            out.buffer(Some(&txn));
            out.raw(b"B");
        });
        fs::write(dir.path().join("log.1"), [header(b"ZKLG"), record].concat()).unwrap();

        for line in [
            "txnlog show log.1",
            "txnlog show --json log.1",
            "txnlog verify log.1",
        ] {
            let (code, output) = run(dir.path(), line);
            assert_eq!(code, Some(expected), "{line}: {output}");
            assert_eq!(output.contains("a multi inside a multi"), depth > 0);
        }
    }
}

#[test]
fn compressed_zeros_end_with_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let zeros = gzip(&vec![0; 1 << 20]);
    // The zeros are sessions, the entries of an ACL, or the data of the root.
    for (numbers, mib, expected) in [
        (&[i32::MAX][..], 4, "the snapshot ends inside the tree"),
        (&[0, 1, 0, 1, i32::MAX], 300, "more than 1,048,576 entries"),
        (&[0, 0, 0, 200 << 20], 300, "out of memory"),
        (&[0, 0, 0, 300 << 20], 300, "at most 256 MiB"),
    ] {
        let body = encode(|out| numbers.iter().for_each(|number| out.int(*number)));
        let file = [gzip(&[header(b"ZKSN"), body].concat()), zeros.repeat(mib)].concat();
        fs::write(dir.path().join("snapshot.1.gz"), file).unwrap();
        for line in ["snapshot verify snapshot.1.gz", "du --from snapshot.1.gz"] {
            let (code, output) = run(dir.path(), line);
            assert!(
                matches!(code, Some(1 | 3)) && output.contains(expected),
                "{line}: {code:?} {output}"
            );
        }
    }
}

#[test]
fn du_names_a_parent_that_runs_out_of_sequence_numbers() {
    let dir = tempfile::tempdir().unwrap();
    let body = encode(|out| {
        out.raw(&header(b"ZKSN"));
        out.long(0);
        for (path, cversion) in [("", 2), ("/idle", (1 << 30) - 1), ("/lock", i32::MAX - 5)] {
            out.string(path);
            out.buffer(None);
            out.long(-1);
            StatPersisted {
                cversion,
                ..StatPersisted::default()
            }
            .encode(out);
        }
        out.string("/");
    });
    let seal = encode(|out| {
        out.long(adler32(&body));
        out.string("/");
    });
    fs::write(dir.path().join("snapshot.1"), [body, seal].concat()).unwrap();

    let (code, output) = run(dir.path(), "du --from snapshot.1");
    assert_eq!(
        (code, output.matches("the sequence counter").count()),
        (Some(0), 1),
        "{output}"
    );
    assert!(output.contains("warning: the sequence counter of \"/lock\" has 5 of"));
}
