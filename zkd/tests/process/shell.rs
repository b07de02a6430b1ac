//! Tests `zkd cli` as scripts use it. The output of each command must match that of Apache's zkCli,
//! which is recorded in `scripts/interop.d/zkcli.expected`.

use std::collections::HashMap;
use std::fs;
use std::io::{BufRead, BufReader, PipeReader, Read, Write, pipe};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::harness::{Address, Ensemble, Node, retry, until_uninterrupted};

/// An unknown command that is sent after each real one. Its error message marks the end of the
/// output.
const END_MARKER: &str = "===";

/// A shell that reads its commands from a pipe.
struct Shell {
    child: Child,
    commands: ChildStdin,
    output: BufReader<PipeReader>,
    events: Vec<String>,
}

impl Shell {
    fn start(server: &str) -> Self {
        Self::start_with(server, "30000")
    }

    fn start_with(server: &str, timeout: &str) -> Self {
        let (reader, writer) = pipe().unwrap();
        let mut child = Command::new(env!("CARGO_BIN_EXE_zkd"))
            .args([
                "cli",
                "-waitforconnection",
                "-server",
                server,
                "-timeout",
                timeout,
            ])
            .stdin(Stdio::piped())
            .stdout(writer.try_clone().unwrap())
            .stderr(writer)
            .spawn()
            .unwrap();
        Self {
            commands: child.stdin.take().unwrap(),
            child,
            output: BufReader::new(reader),
            events: Vec::new(),
        }
    }

    /// Runs a command and returns its output lines. Watch events are collected in `events` instead.
    fn run(&mut self, command: &str) -> Vec<String> {
        writeln!(self.commands, "{command}\n{END_MARKER}").unwrap();
        let mut lines = Vec::new();
        for line in self.output.by_ref().lines() {
            let line = line.unwrap();
            if line.starts_with(&format!("Command not found: {END_MARKER}")) {
                return lines;
            }
            if let Some(event) = line.strip_prefix("WatchedEvent ") {
                self.events.push(event.to_owned());
            } else if !line.is_empty() && line != "WATCHER::" {
                lines.push(line);
            }
        }
        panic!("the shell exited during {command} after printing {lines:?}");
    }

    fn quit(mut self) -> Option<i32> {
        // `quit` exits with the status of the last command, and the marker is an unknown command.
        writeln!(self.commands, "ls /\nquit").unwrap();
        self.child.wait().unwrap().code()
    }
}

/// Normalizes stat output: gives each distinct zxid a stable short name, and masks times and
/// session ids.
#[derive(Default)]
struct StatNormalizer(HashMap<String, usize>);

impl StatNormalizer {
    fn normalize(&mut self, line: &str) -> String {
        let Some((key, value)) = line.split_once(" = ") else {
            return line.to_owned();
        };
        let next = self.0.len() + 1;
        let value = match key {
            "ctime" | "mtime" => "TIME".to_owned(),
            "ephemeralOwner" if value.len() > 4 => "SESSION".to_owned(),
            "cZxid" | "mZxid" | "pZxid" if value != "0x0" => {
                format!("Z{}", self.0.entry(value.to_owned()).or_insert(next))
            }
            _ => value.to_owned(),
        };
        format!("{key} = {value}")
    }
}

/// Returns true for commands that are not compared, because they need an ensemble or zkd's output
/// differs on purpose.
fn is_exempt(command: &str) -> bool {
    command.starts_with("config")
        || command.starts_with("reconfig")
        || command == "setAcl /cli/nodata bogus"
}

#[test]
fn every_command_prints_what_zkcli_prints() {
    let recorded =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/interop.d/zkcli.expected");
    let recorded = fs::read_to_string(recorded).unwrap();
    let mut node = Node::standalone("extendedTypesEnabled=true\n");
    node.start();
    let mut shell = Shell::start(&node.address.client());
    let mut normalizer = StatNormalizer::default();
    for block in recorded.split("\n> ") {
        let mut expected: Vec<&str> = block.lines().collect();
        let command = expected.remove(0).trim_start_matches("> ");
        if command == "(watch events)" {
            let actual: Vec<String> = shell
                .events
                .iter()
                .map(|event| {
                    let (event, zxid) = event
                        .split_once(" zxid: ")
                        .expect("since 3.9 events have a zxid");
                    assert!(zxid.parse::<i64>().is_ok());
                    format!("WatchedEvent {event}")
                })
                .collect();
            // zkd prints connection state events only on a terminal.
            expected.retain(|event| !event.contains("type:None"));
            assert_eq!(actual, expected);
            continue;
        }
        let line = command.replace("@host:2181", &node.address.client());
        let mut actual = shell.run(&line.replace("@host", &node.address.host));
        if is_exempt(command) {
            continue;
        }
        if command == "ls /" {
            actual = actual
                .iter()
                .map(|line| line.replace("[zookeeper]", "[...]"))
                .collect();
        }
        if command == "whoami" {
            actual.sort_unstable();
        }
        let actual: Vec<String> = actual
            .iter()
            .map(|line| normalizer.normalize(line))
            .collect();
        assert_eq!(actual, expected, "{command}");
    }
    assert_eq!(shell.quit(), Some(0));
}

/// Runs one command given as arguments, and returns the exit code, stdout and stderr.
fn cli(server: &str, args: &[&str]) -> (Option<i32>, Vec<u8>, String) {
    let out: Output = Command::new(env!("CARGO_BIN_EXE_zkd"))
        .args(["cli", "--server", server])
        .args(args)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let errors = String::from_utf8(out.stderr).unwrap();
    (out.status.code(), out.stdout, errors)
}

#[test]
fn a_script_may_have_a_byte_order_mark_and_stops_at_an_undecodable_line() {
    let mut node = Node::standalone("");
    node.start();
    let mut shell = Shell::start(&node.address.client());
    let script = b"\xef\xbb\xbfcreate /a\r\ncreate /b\rcreate /c\ncreate /\xe4\ncreate /d\n";
    shell.commands.write_all(script).unwrap();
    drop(shell.commands);

    let output = std::io::read_to_string(shell.output).unwrap();
    assert!(output.contains("stdin, line 3: "), "{output}");
    assert_eq!(shell.child.wait().unwrap().code(), Some(2));
    let mut names = node.connect().children("/");
    names.sort();
    assert_eq!(names, ["a", "b", "c", "zookeeper"]);
}

#[test]
fn a_server_without_a_quorum_is_not_mistaken_for_a_tls_port() {
    let mut ensemble = Ensemble::new(3, "");
    let node = &mut ensemble.nodes[0];
    node.spawn();
    node.await_event(|event| matches!(event, zkd::event::PeerEvent::Vote { .. }).then_some(()));

    let errors = retry(|| {
        let (code, _, errors) = cli(&node.address.client(), &["ls", "/"]);
        assert!(code == Some(4) && !errors.contains("TLS"), "{errors}");
        errors.contains("because").then_some(errors)
    });
    assert!(errors.contains("not currently serving"), "{errors}");
}

#[test]
fn single_commands_print_values_and_set_exit_codes() {
    let mut node = Node::standalone("");
    node.start();
    let server = node.address.client();
    let data = "two words\n\u{1b}[2J \u{e4}";
    for (args, code, printed, error) in [
        (&["create", "/app"][..], 0, "Created /app\n", ""),
        (
            &["create", "-s", "/app/n-", data],
            0,
            "Created /app/n-0000000000\n",
            "",
        ),
        (&["get", "/app/n-0000000000"], 0, &format!("{data}\n"), ""),
        (&["set", "/app", "-b", "AAH/"], 0, "", ""),
        (&["get", "-b", "/app"], 0, "AAH/\n", ""),
        (&["get", "/none"], 1, "", "Node does not exist: /none\n"),
        (&["delete", "/app"], 1, "", "Node not empty: /app\n"),
        (
            &["getacl", "/app"],
            127,
            "",
            "Command not found: getacl (did you mean getAcl?); type help for a list of commands\n",
        ),
        (
            &["create", "/app/x", "x", "world:anyone:cdwa"],
            0,
            "Created /app/x\n",
            "",
        ),
        (
            &["ls", "-R", "/app"],
            1,
            "/app\n/app/n-0000000000\n/app/x\n",
            "Insufficient permission : /app/x\n",
        ),
        (&["delete", "/app/x"], 0, "", ""),
        (&["deleteall", "/app"], 0, "", ""),
        (&["ls", "/"], 0, "[zookeeper]\n", ""),
    ] {
        let (actual_code, stdout, stderr) = cli(&server, args);
        assert_eq!(
            (actual_code, stderr.as_str()),
            (Some(code), error),
            "{args:?}"
        );
        assert_eq!(String::from_utf8(stdout).unwrap(), printed, "{args:?}");
    }
    let (code, _, error) = cli(&server, &["set", "/app", "{\"a\":", "1}"]);
    assert_eq!(code, Some(2));
    assert!(error.contains("unexpected argument '1}'"), "{error}");
}

/// The server removes each container once `deleteall` has deleted its child.
#[test]
fn deleteall_skips_znodes_that_the_server_removed() {
    let mut node = Node::standalone("znode.container.checkIntervalMs=1\n");
    node.start();
    let mut shell = Shell::start(&node.address.client());
    shell.run("create /app");
    for n in 0..50 {
        shell.run(&format!("create -c /app/{n}"));
        let child = format!("/app/{n}/child");
        let created = shell.run(&format!("create {child}"));
        assert_eq!(created, [format!("Created {child}")]);
    }
    assert_eq!(shell.run("deleteall -b 3 /app"), [""; 0]);
    assert_eq!(shell.run("ls /"), ["[zookeeper]"]);
    assert_eq!(shell.run("deleteall /app"), ["Node does not exist: /app"]);
}

#[test]
fn deleteall_splits_deletes_that_exceed_one_request() {
    let mut node = Node::standalone("");
    node.start();
    let mut client = node.connect();
    let level = format!("/{}", "n".repeat(2000));
    for depth in 1..=50 {
        assert_eq!(client.create(&level.repeat(depth), b"").err, 0);
    }
    let (code, _, error) = cli(&node.address.client(), &["deleteall", &level]);
    assert_eq!((code, error.as_str()), (Some(0), ""));
    assert_eq!(client.children("/"), ["zookeeper"]);
}

#[test]
fn unreachable_servers_are_skipped_or_reported() {
    let mut node = Node::standalone("");
    node.start();
    let unreachable = Address::new().client();
    let both = format!("{unreachable},{}/app", node.address.client());
    let (code, ..) = cli(&node.address.client(), &["create", "/app"]);
    assert_eq!(code, Some(0));
    let (code, stdout, error) = cli(&both, &["create", "/inside", "x"]);
    assert_eq!((code, error.as_str()), (Some(0), ""));
    assert_eq!(stdout, b"Created /inside\n");
    let (_, stdout, _) = cli(&node.address.client(), &["ls", "-R", "/app"]);
    assert_eq!(stdout, b"/app\n/app/inside\n");
    let (code, stdout, error) = cli(&unreachable, &["ls", "/"]);
    assert_eq!((code, stdout.len()), (Some(4), 0));
    assert!(error.contains("ConnectionLoss"), "{error}");
}

/// After a server restart, the shell still has its session, ephemerals, identities and watches.
#[test]
fn shell_session_survives_server_restart() {
    let mut node = Node::standalone("");
    node.start();
    let mut shell = Shell::start(&node.address.client());
    assert_eq!(shell.run("create -e /here"), ["Created /here"]);
    assert!(shell.run("addauth digest joe:secret").is_empty());
    assert!(shell.run("addWatch /here").is_empty());
    let before = shell.run("stat /here");
    node.kill();
    node.start();
    assert_eq!(shell.run("stat /here"), before);
    assert!(shell.run("whoami").contains(&"digest: joe".to_owned()));
    assert!(shell.run("set /here x").is_empty());
    assert_eq!(shell.events.len(), 1, "{:?}", shell.events);
    assert_eq!(shell.quit(), Some(0));
}

/// A shell that is paused for longer than the session timeout loses its session and continues with
/// a new one.
#[test]
fn an_expired_session_is_followed_by_a_new_one() {
    let mut node = Node::standalone("tickTime=1000\n");
    node.start();
    let mut shell = Shell::start_with(&node.address.client(), "2000");
    let witness = &mut node.connect();
    let owner = until_uninterrupted(|| {
        let lines = shell.run("create -e /mine");
        if lines != ["Created /mine"] {
            shell.run("delete /mine");
            return None;
        }
        Some(witness.get("/mine")?.1.ephemeral_owner)
    });
    let pid = Pid::from_raw(i32::try_from(shell.child.id()).unwrap());
    kill(pid, Signal::SIGSTOP).unwrap();
    node.await_log(&format!("Expiring session {owner},"));
    kill(pid, Signal::SIGCONT).unwrap();
    let lines = shell.run("ls /");
    let expected = "the session has expired; its ephemeral znodes and watches were removed";
    assert!(lines.iter().any(|line| line == expected), "{lines:?}");
    assert_eq!(lines.last().unwrap(), "[zookeeper]");
    assert_eq!(shell.quit(), Some(0));
}

#[test]
fn each_auth_option_adds_an_identity() {
    let mut node = Node::standalone("");
    node.start();

    let args = ["-auth", "digest:ann:a", "--auth", "digest:bob:b", "whoami"];
    let (code, stdout, stderr) = cli(&node.address.client(), &args);
    assert_eq!(code, Some(0), "{stderr}");
    let identities = String::from_utf8(stdout).unwrap();
    for line in ["digest: ann", "digest: bob"] {
        assert!(identities.contains(line), "{identities}");
    }
}
