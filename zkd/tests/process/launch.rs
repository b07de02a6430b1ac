//! Tests that what an operator's scripts ask for is applied or named, and that signals and restarts
//! lose no evidence.

use std::fs;
use std::net::{Ipv6Addr, TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;

use crate::client::Client;
use crate::harness::{Address, Node, retry};

fn write_script(node: &Node, text: &str, mode: u32) {
    let path = node.dir.path().join("zookeeper-env.sh");
    fs::write(&path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// Returns the lines in which `zkd check` reports a launch input, if it is started with umask 027.
fn warnings(node: &Node) -> Vec<String> {
    let mut check = Command::new("/bin/sh");
    check.args(["-c", "umask 027; exec \"$0\" check zoo.cfg"]);
    check.arg(env!("CARGO_BIN_EXE_zkd"));
    check.current_dir(node.dir.path()).env_clear();
    let output = check.env("UNRELATED", "1").output().unwrap();

    let text = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.success() && !text.contains("hunter2"),
        "{text}"
    );
    let lines = text.lines().filter(|line| line.contains(": ignoring "));
    lines.map(str::to_owned).collect()
}

#[test]
fn each_lost_line_of_a_script_is_named_once_with_and_without_bash() {
    let lost = [
        ("ZK_SERVER_HEAP=512", "-Xmx512m"),
        ("JVMFLAGS=-javaagent:/a.jar=hunter2", "-javaagent:/a.jar"),
        ("JVMFLAGS=-Dtoken=hunter2", "-Dtoken"),
        ("JMXPORT=9999", "JMXPORT"),
        ("ZOO_LOG4J_PROP=WARN,CONSOLE", "ZOO_LOG4J_PROP"),
        ("JAVA_OPTS=-Dtoken=hunter2", "JAVA_OPTS"),
        ("export KRB5_CONFIG=/hunter2", "KRB5_CONFIG"),
        ("export UNRELATED=2", "UNRELATED"),
        ("ulimit -n 100", "ulimit"),
        ("umask 002", "umask"),
    ];
    let quiet = "HELPER=-XX:+UseG1GC\nexport SERVER_JVMFLAGS=$HELPER JAVA_HOME=/jdk UNRELATED=1\n\
                 JMXLOCALONLY=true ZOO_LOG_DIR=/logs\numask 077 2>/dev/null\n";

    let node = Node::standalone("");
    // Bash does not run a script that others can write.
    for mode in [0o644, 0o666] {
        write_script(&node, quiet, mode);
        assert_eq!(warnings(&node), [""; 0]);

        for (line, name) in lost {
            write_script(&node, &format!("{quiet}{line}\n"), mode);
            let found = warnings(&node);
            assert_eq!(found.len(), 1, "{line}: {found:?}");
            assert!(
                found[0].contains(&format!("ignoring {name}: ")),
                "{found:?}"
            );
        }
    }

    write_script(&node, "cd /\nZOO_LOG_FILE=zk.log\n", 0o644);
    fs::write(node.dir.path().join("logback.xml"), "").unwrap();
    let found = warnings(&node);
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(found[0].contains(".sh:2: ignoring ZOO_LOG_FILE, logback.xml"));
    assert!(found[1].contains(".sh:1: ignoring cd: "), "{found:?}");
}

#[test]
fn a_flag_is_named_exactly_if_its_variable_does_not_reach_the_server() {
    let node = Node::standalone("jute.maxbuffer.extrasize=2048");
    let flag = "-Dzookeeper.superUser=hunter2";
    for name in [
        "KAFKA_OPTS",
        "JAVA_OPTS",
        "ZOOMAIN",
        "CLIENT_JVMFLAGS",
        "JAVA_TOOL_OPTIONS",
        "X",
    ] {
        let script = format!("{name}='-server {flag} -Dzookeeper.jute.maxbuffer.extrasize=2048'\n");
        write_script(&node, &script, 0o644);
        let found = warnings(&node);
        let expected = format!(".sh:1: ignoring -Dzookeeper.superUser in {name}: ");
        assert!(
            found.len() == 1 && found[0].contains(&expected),
            "{found:?}"
        );

        for applied in [
            format!("export {name}; JVMFLAGS=${name}"),
            format!("JVMFLAGS={flag}"),
        ] {
            write_script(&node, &format!("{script}{applied}\n"), 0o644);
            assert_eq!(warnings(&node), [""; 0], "{name}: {applied}");
        }
    }
}

#[test]
fn inputs_that_have_an_effect_are_not_reported() {
    let node = Node::standalone("");
    let jaas = "Server { org.apache.zookeeper.server.auth.DigestLoginModule required \
                user_a=\"${app.pw}\" user_b=\"${zookeeper.b.password}\"; };";
    fs::write(node.dir.path().join("jaas.conf"), jaas).unwrap();
    let script = "set -a\nBASE=/srv/zk\nZOO_LOG_DIR=$BASE/logs\n\
        TLS=-Dzookeeper.ssl.trustStore.location=/t\nCLIENT_JVMFLAGS=$TLS\n\
        JVMFLAGS='-Djava.security.auth.login.config=jaas.conf -Dapp.pw=a -Dzookeeper.b.password=b'\n\
        SERVER_JVMFLAGS=$JVMFLAGS\n";
    write_script(&node, script, 0o644);

    let mut check = Command::new(env!("CARGO_BIN_EXE_zkd"));
    check.args(["check", "zoo.cfg"]).env_clear();
    let output = check.current_dir(node.dir.path()).output().unwrap();
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    assert!(output.status.success(), "{text}");
    assert!(
        !text.contains("ignor") && !text.contains("zookeeper-env.sh:"),
        "{text}"
    );
}

#[test]
fn a_script_runs_with_no_blocked_signal() {
    let mut node = Node::standalone("");
    write_script(&node, "grep SigBlk /proc/self/status >mask\n", 0o644);
    node.start();
    let mask = fs::read_to_string(node.dir.path().join("mask")).unwrap();
    assert_eq!(mask, "SigBlk:\t0000000000000000\n");
}

#[test]
fn a_renamed_or_removed_log_is_reopened_before_the_next_line() {
    let mut node = Node::standalone("audit.enable=true");
    let path = |name: &str| node.dir.path().join(name);
    let [log, first, second] = ["log", "log.1", "log.2"].map(path);
    node.spawn_redirected(&format!("2>>'{}'", log.display()));
    node.await_serving();
    let mut client = node.connect();
    let mut assert_recorded_in = |znode: &str, file: &Path| {
        assert_eq!(client.create(znode, b"").err, 0);
        retry(|| {
            fs::read_to_string(file)
                .ok()
                .filter(|text| text.contains(znode))
        });
    };

    fs::rename(&log, &first).unwrap();
    assert_recorded_in("/renamed", &log);
    fs::remove_file(&log).unwrap();
    retry(|| log.exists().then_some(()));
    assert_recorded_in("/removed", &log);

    // The old file stays in use while the path cannot be opened.
    fs::hard_link(&log, &second).unwrap();
    std::os::unix::fs::symlink("log.1", first.with_extension("link")).unwrap();
    fs::rename(first.with_extension("link"), &log).unwrap();
    assert_recorded_in("/blocked", &second);
    retry(|| {
        fs::read_to_string(&second)
            .ok()
            .filter(|text| text.contains("failed to reopen"))
    });
    fs::remove_file(&log).unwrap();
    assert_recorded_in("/unblocked", &log);
}

#[test]
fn the_umask_and_the_log_level_of_a_script_apply() {
    for mode in [0o644, 0o666] {
        let mut node = Node::standalone("");
        write_script(&node, "umask 077\nZKD_LOG=warn\nJMXPORT=9999\n", mode);
        node.start();
        assert_eq!(node.connect().create("/a", b"").err, 0);
        assert_eq!(node.stop(), Some(0));

        for path in [node.version_dir(), node.files("log.").remove(0)] {
            assert_eq!(path.metadata().unwrap().mode() & 0o077, 0, "{path:?}");
        }
        let log = node.await_log("ignoring JMXPORT") + &node.log();
        assert!(!log.contains(" INFO "), "{log}");

        node.args = vec!["--log=info".to_owned()];
        node.start();
        node.await_log(" INFO ");
    }
}

#[test]
fn the_ipv4_flag_closes_ipv6_and_is_named_if_no_address_remains() {
    let reserved = Address::new();
    let [port, _] = reserved.exclusive_ports;
    let mut node = Node::new(reserved, &format!("clientPort={port}\n"));
    node.environment = vec![("JVMFLAGS", "-Djava.net.preferIPv4Stack=true".into())];
    node.start();
    assert!(Client::connect(&format!("127.0.0.1:{port}")).is_ok());
    assert!(TcpStream::connect((Ipv6Addr::LOCALHOST, port)).is_err());
    assert_eq!(node.stop(), Some(0));

    let taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let (_, log) = node.run_to_exit();
    assert!(log.contains("is another server running there?"), "{log}");
    drop(taken);

    node.configure(&format!("clientPort={port}\nclientPortAddress=::1\n"));
    let (code, log) = node.run_to_exit();
    assert_eq!(code, Some(14), "{log}");
    assert!(log.contains("preferIPv4Stack=true disables IPv6"), "{log}");

    let mut check = Command::new(env!("CARGO_BIN_EXE_zkd"));
    check.arg("check").arg(node.config_file());
    let output = check.envs(node.environment.clone()).output().unwrap();
    assert_eq!(output.status.code(), Some(14), "{output:?}");
}

#[test]
fn a_missing_directory_is_reported_with_the_setting_that_forbids_creating_it() {
    let mut node = Node::standalone("datadir.autocreate=false");
    let (code, log) = node.run_to_exit();
    assert_eq!(code, Some(3), "{log}");
    assert!(log.contains("; datadir.autocreate=false"), "{log}");
}

#[test]
fn diagnostic_signals_are_logged_and_ignored() {
    let mut node = Node::standalone("");
    node.start();
    for signal in [Signal::SIGQUIT, Signal::SIGUSR2, Signal::SIGXFSZ] {
        node.signal(signal);
        node.await_log(&format!("ignoring {signal}: "));
    }
    assert_eq!(node.connect().create("/a", b"").err, 0);
    assert_eq!(node.stop(), Some(0));
}

#[test]
fn a_start_appends_to_the_log_and_shows_only_its_own_failure() {
    let node = Node::standalone("datadir.autocreate=false");
    write_script(&node, "umask 077\n", 0o644);
    let logs = node.dir.path().join("logs");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/bin/zkServer.sh");
    let bin = Path::new(env!("CARGO_BIN_EXE_zkd")).parent().unwrap();

    let mut start = Command::new("bash");
    start.arg(script).arg("start").env_clear();
    start.env("PATH", format!("{}:/usr/bin:/bin", bin.display()));
    start.env("ZOOCFGDIR", node.dir.path());
    start.env("ZOO_LOG_DIR", &logs);
    let count_errors = |text: &[u8]| String::from_utf8_lossy(text).matches("error: ").count();
    for _ in 0..2 {
        assert!(count_errors(&start.output().unwrap().stderr) <= 1);
    }

    // On a stalled host, the script may return before the server has failed.
    let log = fs::read_dir(&logs).unwrap().next().unwrap().unwrap().path();
    retry(|| (count_errors(&fs::read(&log).unwrap()) == 2).then_some(()));
    assert_eq!(log.metadata().unwrap().mode() & 0o077, 0);
}
