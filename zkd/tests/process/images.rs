//! Servers and tools that are configured by the variables of a container image.

use std::fs;
use std::process::{Command, Stdio};

use crate::harness::{CLIENT_PORT, ELECTION_PORT, Ensemble, Node, QUORUM_PORT};

const AUTHENTICATION: &str = "ZOO_ENABLE_AUTH=yes ZOO_SERVER_USERS=app,ops \
    ZOO_SERVER_PASSWORDS_FILE=passwords ZOO_ENABLE_QUORUM_AUTH=yes ZOO_QUORUM_LEARNER_USER=q \
    ZOO_QUORUM_LEARNER_PASSWORD=p ZOO_QUORUM_SERVER_USERS=q ZOO_QUORUM_SERVER_PASSWORDS=p";
const LOGIN: &str = "ZOO_ENABLE_AUTH=yes ZOO_CLIENT_USER=ops ZOO_CLIENT_PASSWORD=two";

fn pairs(assignments: &str) -> impl Iterator<Item = (&str, &str)> {
    assignments.split(' ').filter_map(|it| it.split_once('='))
}

/// Returns servers without a `zoo.cfg`.
fn containers(count: usize) -> Ensemble {
    let mut ensemble = Ensemble::new(count, "");
    let members = ensemble.nodes.iter().zip(1..).map(|(node, id)| {
        let host = &node.address.host;
        format!("server.{id}={host}:{QUORUM_PORT}:{ELECTION_PORT};{host}:{CLIENT_PORT} ")
    });
    let members: String = members.collect();
    for node in &mut ensemble.nodes {
        fs::remove_file(node.config_file()).unwrap();
        fs::write(node.dir.path().join("passwords"), "one,two\n").unwrap();
        node.environment = vec![
            ("ZOO_CONF_DIR", node.dir.path().into()),
            ("ZOO_DATA_DIR", node.data_dir()),
            ("ZOO_DATA_LOG_DIR", "logs".into()),
            ("ZOO_SERVERS", members.as_str().into()),
        ];
    }
    ensemble
}

fn set(node: &mut Node, assignments: &'static str) {
    let variables = pairs(assignments).map(|(name, value)| (name, value.into()));
    node.environment.extend(variables);
}

/// Runs zkd, and returns its stdout and stderr.
fn run(assignments: &str, line: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_zkd"));
    command
        .args(line.split_whitespace())
        .envs(pairs(assignments));
    let output = command.stdin(Stdio::null()).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[track_caller]
fn assert_cli(node: &Node, assignments: &str, command: &str, expected: &str) {
    let output = run(
        assignments,
        &format!("cli -server {} {command}", node.address.client()),
    );
    assert!(output.contains(expected), "{command}: {output}");
}

#[test]
fn the_first_client_of_any_server_finds_the_root_restricted() {
    let local_sessions = "ZOO_CFG_localSessionsEnabled=true";
    for (count, after_leader, more) in [(1, 0, ""), (3, 0, ""), (3, 1, ""), (3, 1, local_sessions)]
    {
        let mut ensemble = containers(count);
        for node in &mut ensemble.nodes {
            set(node, AUTHENTICATION);
            set(node, more);
        }
        ensemble.start_all();
        let leader = if count > 1 { ensemble.leader() } else { 0 };
        let node = &ensemble.nodes[(leader + after_leader) % count];
        for path in ["/a", "/zookeeper/a", "/zookeeper/quota/a"] {
            assert_cli(
                node,
                "",
                &format!("create {path}"),
                "Insufficient permission",
            );
        }
        assert_cli(node, LOGIN, "create /a x sasl:app:r", "Created /a");
        assert!(!node.log().contains("anonymous clients"));
    }
}

#[test]
fn a_used_database_keeps_its_acl_and_the_log_has_the_command_that_restricts_it() {
    let node = &mut containers(1).nodes[0];
    node.start();
    assert_cli(node, "", "create /before", "Created");
    node.stop();
    set(node, AUTHENTICATION);
    node.start();
    assert_cli(node, "", "create /after", "Created");
    let command = "setAcl / sasl:app:cdrwa,sasl:ops:cdrwa";
    node.await_log(command);
    assert_cli(node, LOGIN, command, "");
    assert_cli(node, "", "create /last", "Insufficient permission");
}

#[test]
fn an_unreadable_file_of_a_variable_stops_the_start() {
    let node = &mut containers(1).nodes[0];
    set(node, "ZOO_ENABLE_AUTH_FILE=missing");
    let (code, log) = node.run_to_exit();
    assert!(
        code == Some(2) && log.contains("ZOO_ENABLE_AUTH_FILE: missing"),
        "{log}"
    );
}

#[test]
fn tools_find_the_configuration_of_the_running_server() {
    let with_file = Node::standalone("dataLogDir=logs");
    for mut node in [containers(1).nodes.remove(0), with_file] {
        // A target of its own distinguishes this server from those of other test runs.
        let dir = node.dir.path().display().to_string();
        node.environment
            .push(("ZKD_IMAGE_TARGET", dir.as_str().into()));
        node.start();
        assert_cli(&node, "", "create /orders", "Created");
        let image = format!("ZKD_IMAGE_TARGET={dir} ZOO_CONF_DIR={dir}/conf ZOO_DATA_DIR=/data");
        let status = run(&image, "status");
        assert!(
            status.contains(&format!("{} serves", node.address.client())),
            "{status}"
        );
        let sources = [
            format!("{dir}/conf/zoo.cfg"),
            node.data_dir().display().to_string(),
        ];
        for (number, source) in sources.iter().enumerate() {
            let output = run(&image, &format!("backup {source} {dir}/{number}"));
            let tree = run("", &format!("tree show / --from {dir}/{number}"));
            assert!(tree.contains("orders"), "{output}{tree}");
        }
    }
}

#[test]
fn bitnamis_target_can_require_sasl_and_warns_only_about_the_users_settings() {
    let node = &mut containers(1).nodes[0];
    set(
        node,
        "ZKD_IMAGE_TARGET=bitnami ZOO_ENABLE_ADMIN_SERVER=no ZOO_CFG_EXTRA=admin.serverPort=1",
    );
    set(
        node,
        "ZOO_ENABLE_AUTH=yes ZOO_SERVER_USERS=ops ZOO_SERVER_PASSWORDS=two",
    );
    set(node, "ZOO_CFG_sessionRequireClientSASLAuth=true");
    node.start();
    assert_cli(node, LOGIN, "create /open data", "Created");
    let output = run(
        "",
        &format!("cli -server {} get /open", node.address.client()),
    );
    assert!(!output.contains("data"), "{output}");
    node.await_log("ZOO_CFG_EXTRA: admin.serverPort");
    assert!(!node.log().contains("ZKD_IMAGE_TARGET"), "{}", node.log());
}

#[test]
fn a_file_on_the_command_line_does_not_drop_the_requested_authentication() {
    let mut node = Node::standalone("");
    set(&mut node, "ZKD_IMAGE_TARGET=server ZOO_ENABLE_AUTH=yes");
    let (code, log) = node.run_to_exit();
    assert!(
        code == Some(2) && log.contains("authProvider.sasl"),
        "{log}"
    );
}

#[test]
fn a_new_root_is_not_restricted_to_users_who_cannot_authenticate() {
    let jaas =
        "Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_x=\"y\"; };";
    for cause in [
        "JVMFLAGS=-Djava.security.auth.login.config=jaas",
        "ZOO_FIPS_MODE=yes",
    ] {
        let node = &mut containers(1).nodes[0];
        fs::write(node.dir.path().join("jaas"), jaas).unwrap();
        let open = node.environment.clone();
        set(
            node,
            "ZOO_ENABLE_AUTH=yes ZOO_SERVER_USERS=ops ZOO_SERVER_PASSWORDS=two",
        );
        set(node, cause);
        let locked = node.environment.clone();

        // The root is new without a database, and also in a database that was only read.
        for (command, expected) in [("ls /", "zookeeper"), ("create /used", "Created")] {
            let (code, log) = node.run_to_exit();
            assert!(
                code == Some(2) && log.contains("cannot authenticate"),
                "{log}"
            );

            node.environment.clone_from(&open);
            node.start();
            assert_cli(node, "", command, expected);
            node.stop();
            node.environment.clone_from(&locked);
        }
        node.start();
    }
}
