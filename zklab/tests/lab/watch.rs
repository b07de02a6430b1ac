//! Tests `zklab watch` against a real lab, with key presses on a pseudo-terminal that Python
//! creates.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

/// Maximum time to wait for expected output or a state change.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

fn zklab(runtime: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_zklab"));
    command
        .env("ZKLAB_RUNTIME_DIR", runtime)
        .env_remove("ZKLAB_LAB");
    command
}

/// Returns the number of voters that are serving.
fn serving_voters(runtime: &Path) -> u64 {
    let output = zklab(runtime).args(["status", "--json"]).output().unwrap();
    let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    status["have"].as_u64().unwrap()
}

/// Appends terminal output to `seen` until it contains `wanted`.
#[track_caller]
fn read_until(output: &Receiver<Vec<u8>>, seen: &mut String, wanted: &str) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !seen.contains(wanted) {
        match output.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(bytes) => seen.push_str(&String::from_utf8_lossy(&bytes)),
            Err(_) => panic!("never saw {wanted:?} in {seen:?}"),
        }
    }
}

#[test]
fn watch_shows_lab_handles_keys_and_restores_terminal() {
    let dir = tempfile::tempdir().unwrap();
    let up = zklab(dir.path())
        .args(["up", "-n", "3", "--net", "loopback"])
        .output()
        .unwrap();
    assert!(up.status.success(), "{up:?}");
    let in_terminal = "import pty, sys; sys.exit(pty.spawn(sys.argv[1:]) != 0)";
    let mut terminal = Command::new("python3")
        .args(["-c", in_terminal, "sh", "-c"])
        .arg("stty rows 24 cols 100; exec \"$ZKLAB\" watch")
        .env("ZKLAB", env!("CARGO_BIN_EXE_zklab"))
        .env("ZKLAB_RUNTIME_DIR", dir.path())
        .env("TERM", "xterm-256color")
        .env_remove("ZKLAB_LAB")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut keys = terminal.stdin.take().unwrap();
    let mut screen = terminal.stdout.take().unwrap();
    let (sender, output) = channel();
    thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = screen.read(&mut buffer) {
            if sender.send(buffer[..count].to_vec()).is_err() {
                break;
            }
        }
    });
    let mut seen = String::new();
    read_until(&output, &mut seen, "3/3");
    keys.write_all(b"k").unwrap();
    // Only changed cells are redrawn, so the test checks the key's effect through the lab's status.
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while serving_voters(dir.path()) != 2 {
        assert!(Instant::now() < deadline, "the leader was never killed");
    }
    // Ctrl-C, which a terminal in raw mode delivers as a key.
    keys.write_all(&[3]).unwrap();
    // This sequence leaves the alternate screen.
    read_until(&output, &mut seen, "\u{1b}[?1049l");
    assert!(terminal.wait().unwrap().success());
    let down = zklab(dir.path()).arg("down").output().unwrap();
    assert!(down.status.success(), "{down:?}");
}

#[test]
fn watch_without_terminal_suggests_alternatives() {
    let dir = tempfile::tempdir().unwrap();
    let output = zklab(dir.path())
        .arg("watch")
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert_eq!(
        String::from_utf8_lossy(&output.stderr),
        "error: watch needs a terminal, but standard input or output is not one\n\
         hint:  in scripts, use `zklab events --follow` or `zklab status --json`\n"
    );
    assert!(output.stdout.is_empty());
}
