//! Tests the output and exit codes of the `zkd` binary.

mod files;
mod history;
mod input_limits;
mod restore;

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::RwLock;

/// Locked for reading while a command runs.
static RUNNING_COMMANDS: RwLock<()> = RwLock::new(());

/// Waits for the commands that other tests are running. Until its `exec`, a child holds a copy of
/// each descriptor of this process, so a closed file can still be locked or open for writing.
fn await_running_commands() {
    drop(RUNNING_COMMANDS.write().unwrap());
}

fn zkd(args: &[&str], dir: &Path) -> Output {
    let _running = RUNNING_COMMANDS.read().unwrap();
    Command::new(env!("CARGO_BIN_EXE_zkd"))
        .args(args)
        .current_dir(dir)
        .env_remove("ZKD_LOG")
        .env_remove("JVMFLAGS")
        .env_remove("SERVER_JVMFLAGS")
        .output()
        .unwrap()
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

#[test]
fn check_prints_effective_config() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(
        dir.path().join("zoo.cfg"),
        "dataDir=d\nclientPort=2181\ntickTIme=2000\n",
    )
    .unwrap();
    let out = zkd(&["check", "zoo.cfg"], dir.path());
    assert_eq!(out.status.code(), Some(0));
    let effective = text(&out.stdout);
    assert!(
        effective.starts_with("# Ignored:\n# zoo.cfg:3: tickTIme=2000: ")
            && effective.contains("\n\n# Used:\ndataDir=d\nclientPort=2181\n"),
        "{effective}"
    );
    assert!(effective.contains("\ntickTime=3000\n"), "{effective}");
    let warnings = text(&out.stderr);
    assert!(
        warnings.contains(
            "warning: zoo.cfg:3: unknown key tickTIme is ignored; did you mean tickTime?"
        ),
        "{warnings}"
    );
    assert!(
        !dir.path().join("d").exists(),
        "`zkd check` must not create files"
    );
}

#[test]
fn check_on_a_terminal_lists_the_defaults_only_with_verbose() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("zoo.cfg"), "dataDir=d\nclientPort=2181\n").unwrap();
    let _running = RUNNING_COMMANDS.read().unwrap();
    for flag in [None, Some("--verbose")] {
        let terminal = nix::pty::openpty(None, None).unwrap();
        let mut child = Command::new(env!("CARGO_BIN_EXE_zkd"))
            .args(["check", "zoo.cfg"])
            .args(flag)
            .current_dir(dir.path())
            .stdout(terminal.slave)
            .spawn()
            .unwrap();

        // Other tests' processes can inherit the terminal, so its end is no sign of completion.
        let mut lines = BufReader::new(fs::File::from(terminal.master))
            .lines()
            .map(Result::unwrap);
        let listing = Vec::from_iter(
            lines
                .by_ref()
                .take_while(|line| !line.starts_with("# data state")),
        );
        assert!(child.wait().unwrap().success());
        assert_eq!(
            listing.contains(&"tickTime=3000".to_owned()),
            flag.is_some()
        );
    }
}

#[test]
fn invalid_config_reports_all_errors_and_exits_with_2() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("zoo.cfg"), "clientPort=x\ntickTime=0\n").unwrap();
    for command in ["check", "serve"] {
        let out = zkd(&[command, "zoo.cfg"], dir.path());
        assert_eq!(out.status.code(), Some(2), "{command}");
        assert_eq!(
            text(&out.stderr),
            "error: zoo.cfg:1: clientPort=x: expected a port, 1 to 65535, or 0 for none\n\
             error: zoo.cfg:2: tickTime=0: expected a whole number of milliseconds, 1 or more\n\
             error: zoo.cfg: dataDir: missing: expected the directory for snapshots and transaction logs\n"
        );
    }
}

#[test]
fn unreadable_files_and_invalid_arguments_exit_with_2() {
    let dir = tempfile::tempdir().unwrap();
    for (args, reason) in [
        (&["check", "nowhere.cfg"][..], "nowhere.cfg: failed to read"),
        (&["serve", "nowhere.cfg"], "nowhere.cfg: failed to read"),
        (&["serve", "--events", "fd:1"], "invalid file descriptor"),
        (&["serve", "--log", "zkd=loud"], "--log zkd=loud"),
        (&["serve", "--log-format", "xml"], "json"),
        (&[], "Exit codes"),
    ] {
        let out = zkd(args, dir.path());
        assert_eq!(out.status.code(), Some(2), "{args:?}");
        assert!(
            text(&out.stderr).contains(reason),
            "{args:?}: {}",
            text(&out.stderr)
        );
        assert_eq!(text(&out.stdout), "", "{args:?}");
    }
    for (args, part) in [
        (["--version"], "Apache ZooKeeper 3.9.5"),
        (["--help"], "zkd serve zoo.cfg"),
    ] {
        let out = zkd(&args, dir.path());
        assert_eq!(out.status.code(), Some(0));
        assert!(text(&out.stdout).contains(part), "{}", text(&out.stdout));
    }
}

#[test]
fn an_ensemble_needs_its_myid_to_start() {
    let dir = tempfile::tempdir().unwrap();
    let config = "dataDir=d\nclientPort=2181\ninitLimit=5\nsyncLimit=5\n\
                  server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\n";
    fs::write(dir.path().join("zoo.cfg"), config).unwrap();
    let out = zkd(&["serve", "zoo.cfg"], dir.path());
    assert_eq!(out.status.code(), Some(2));
    assert!(
        text(&out.stderr).contains("error: d/myid: missing"),
        "{}",
        text(&out.stderr)
    );
    let out = zkd(&["check", "zoo.cfg"], dir.path());
    assert_eq!(out.status.code(), Some(0));
    assert!(
        text(&out.stderr).contains("warning: d/myid: missing"),
        "{}",
        text(&out.stderr)
    );
    fs::create_dir(dir.path().join("d")).unwrap();
    fs::write(dir.path().join("d/myid"), "9\n").unwrap();
    for command in ["check", "serve"] {
        let out = zkd(&[command, "zoo.cfg"], dir.path());
        assert_eq!(out.status.code(), Some(2));
        assert!(
            text(&out.stderr).contains("id 9 is not in the list"),
            "{}",
            text(&out.stderr)
        );
    }
}

#[test]
fn a_file_in_latin_1_is_read() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(
        dir.path().join("zoo.cfg"),
        b"# f\xfcr uns\ndataDir=d\nclientPort=2181\n",
    )
    .unwrap();
    assert_eq!(
        zkd(&["check", "zoo.cfg"], dir.path()).status.code(),
        Some(0)
    );
}

/// A build without the `planted` feature contains neither the planted bugs nor their switch.
#[cfg(not(feature = "planted"))]
#[test]
fn default_build_contains_no_planted_bugs() {
    let program = fs::read(env!("CARGO_BIN_EXE_zkd")).unwrap();
    let program = String::from_utf8_lossy(&program);
    assert!(
        program.contains("dataDir"),
        "the search must find a known string"
    );
    for text in ["ZKD_PLANTED", "ack-before-sync", "trunc-off-by-one"] {
        assert!(!program.contains(text), "{text}");
    }
}

#[cfg(feature = "planted")]
#[test]
fn unknown_planted_bug_is_rejected() {
    let _running = RUNNING_COMMANDS.read().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let out = Command::new(env!("CARGO_BIN_EXE_zkd"))
        .args(["serve", "zoo.cfg"])
        .current_dir(dir.path())
        .env("ZKD_PLANTED", "ack-after-lunch")
        .output()
        .unwrap();
    assert_eq!(out.status.code(), Some(2));
    let stderr = text(&out.stderr);
    assert!(
        stderr.starts_with(
            "error: ZKD_PLANTED: unknown bug \"ack-after-lunch\": expected one of ack-before-sync"
        ),
        "{stderr}"
    );
}

#[test]
fn completions_and_man_pages_cover_commands() {
    let dir = tempfile::tempdir().unwrap();
    for shell in ["bash", "zsh", "fish"] {
        let out = zkd(&["completions", shell], dir.path());
        assert_eq!(out.status.code(), Some(0), "{shell}");
        assert!(text(&out.stdout).contains("txnlog"), "{shell}");
    }
    let out = zkd(&["man", "new/pages"], dir.path());
    assert_eq!((out.status.code(), text(&out.stderr)), (Some(0), ""));
    let page = fs::read_to_string(dir.path().join("new/pages/zkd-cli.1")).unwrap();
    assert!(page.contains("waitforconnection"), "{page}");
    fs::write(dir.path().join("file"), "").unwrap();
    let out = zkd(&["man", "file"], dir.path());
    assert_eq!(out.status.code(), Some(2));
    assert!(text(&out.stderr).starts_with("error: file: "));
}
