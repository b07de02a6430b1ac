//! `zkd cli` reports failures to scripts, and never repeats a password.

use std::io::Write;
use std::process::{Command, Output, Stdio};

use crate::harness::Node;

fn run_cli(node: &Node, input: &str) -> Output {
    let mut child = Command::new(env!("CARGO_BIN_EXE_zkd"))
        .args(["cli", "-server", &node.address.client()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let stdin = child.stdin.as_mut().unwrap();
    stdin.write_all(input.as_bytes()).unwrap();
    child.wait_with_output().unwrap()
}

#[test]
fn quit_keeps_the_exit_status_of_the_previous_command() {
    let mut node = Node::standalone("");
    node.start();
    for (input, status) in [
        ("create /no/parent x\nquit\n", 1),
        ("create /no/parent x\nexit\n", 1),
        ("frobnicate\nquit\n", 127),
        ("create /no/parent x\nls /\nquit\n", 0),
    ] {
        let output = run_cli(&node, input);
        assert_eq!(output.status.code(), Some(status), "{input}");
    }
}

#[test]
fn errors_of_addauth_do_not_quote_the_password() {
    let mut node = Node::standalone("");
    node.start();
    for input in [
        "addauth digest ann:two hunter2\nredo 0\n",
        "addauth digest \"ann:hunter2\n",
        "addauth ann:hunter2\n",
    ] {
        let output = run_cli(&node, input);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{input}");
        assert!(!errors.contains("hunter2"), "{errors}");
    }
}
