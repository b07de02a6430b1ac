//! Tests `load --servers` and `check --servers`. A lab serves as the running ensemble.

use std::fs;
use std::path::Path;

use serde_json::Value;
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Permission};

use crate::fixture::{LabFixture, expect_exit};

const LOAD: &str = "load --for 300ms --clients 2 --rate 200";

/// Starts a lab and returns its connect string.
fn start(lab: &LabFixture, options: &str) -> String {
    lab.expect(0, &format!("up --net loopback {options}"));
    let env: Value = serde_json::from_str(&lab.expect(0, "--json env")).unwrap();
    env["ZK_HOSTS"].as_str().unwrap().to_owned()
}

/// Runs zklab in the fixture's directory and asserts its exit code.
#[track_caller]
fn expect(lab: &LabFixture, code: i32, args: &str) -> String {
    let output = lab.command(args).output();
    expect_exit(code, args, &output.unwrap())
}

#[test]
fn workload_stays_inside_its_subtree_of_the_chroot() {
    let lab = LabFixture::new();
    let servers = format!("--servers {}/app", start(&lab, "--nodes 3"));
    let output = expect(&lab, 5, &format!("{LOAD} {servers}"));
    assert!(output.contains("create the chroot first"), "{output}");
    lab.expect(0, "cli create /app");
    lab.expect(0, "cli create /app/load-other");
    let list = || lab.expect(0, "cli leader ls /") + &lab.expect(0, "cli leader ls /app");
    let before = list();

    expect(&lab, 0, &format!("{LOAD} {servers}"));
    assert_eq!(list(), before);
    expect(&lab, 0, "check history.ndjson");
    let output = expect(&lab, 0, &format!("check history.ndjson {servers}"));
    assert!(output.contains("only checked for its absence"), "{output}");

    let load = expect(&lab, 0, &format!("--json {LOAD} {servers} --keep"));
    let load: Value = serde_json::from_str(&load).unwrap();
    let root = load["root"].as_str().unwrap();
    assert!(root.starts_with("/app/load-"), "{root}");
    let check = format!("check history.ndjson {servers}");
    assert_eq!(expect(&lab, 0, &check).matches("ops checked").count(), 3);
    let history = fs::read_to_string(lab.dir.path().join("history.ndjson")).unwrap();
    // A kill can lose the last operations without leaving a gap in the ids.
    let (operations, _) = history.split_once(r#"{"k":"stopped"}"#).unwrap();
    let without_gap = operations
        .split_inclusive('\n')
        .take_while(|line| !line.contains(r#""id":3,"#));
    let with_gap = operations
        .split_inclusive('\n')
        .filter(|line| !line.contains(r#""id":2,"#));
    for killed in [without_gap.collect::<String>(), with_gap.collect()] {
        fs::write(lab.dir.path().join("killed.ndjson"), killed).unwrap();
        let output = expect(&lab, 4, &format!("check killed.ndjson {servers}"));
        assert!(output.contains("of a killed workload"), "{output}");
    }
    lab.expect(0, "kill any-follower");
    let output = expect(&lab, 4, &check);
    assert!(output.contains("not every server was checked"), "{output}");
    lab.expect(0, &format!("cli leader delete {root}/r/3"));
    let output = expect(&lab, 1, &check);
    assert!(output.contains("FAIL acked-writes"), "{output}");
    // The loss is also certain if the ensemble was down for the workload's own final read.
    let (unread, _) = history.split_once(r#"{"k":"final""#).unwrap();
    fs::write(lab.dir.path().join("history.ndjson"), unread).unwrap();
    expect(&lab, 1, &check);
}

/// Creates `/private`, which only three identities may use.
fn create_private_znode(hosts: &str) {
    let identities = [
        ("x509", r"CN=server,O=Example\, Inc.,C=DE"),
        ("sasl", "bob"),
        ("digest", "ann:i9V/d2HTT0sehGWzvQcFNipywIQ="),
    ];
    let acls = identities.map(|(scheme, id)| Acl::new(Permission::ALL, AuthId::new(scheme, id)));
    let options = CreateMode::Persistent.with_acls(Acls::new(&acls));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::connect(hosts).await.unwrap();
        client.create("/private", b"", &options).await.unwrap();
    });
}

#[test]
fn workload_uses_tls_and_authentication() {
    let lab = LabFixture::new();
    let write = |name: &str, text: &str| fs::write(lab.dir.path().join(name), text).unwrap();
    for name in ["server.p12", "ca.pem"] {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../zkd/testdata/tls");
        fs::copy(source.join(name), lab.dir.path().join(name)).unwrap();
    }
    let package = "org.apache.zookeeper.server.auth";
    let module = format!("{package}.DigestLoginModule required");
    write(
        "server.conf",
        &format!("Server {{ {module} user_bob=\"b\"; }};"),
    );
    for (name, password) in [("bob.conf", "b"), ("wrong.conf", "x")] {
        let account = format!("username=\"bob\" password=\"{password}\"");
        write(name, &format!("Client {{ {module} {account}; }};"));
    }
    write("password", "mellon\n");
    write("any-name", "zookeeper.ssl.hostnameVerification=false\n");
    let dir = lab.dir.path().display();
    let options = format!(
        "--nodes 1 --set client.portUnification=true --set ssl.keyStore.location={dir}/server.p12 \
         --set ssl.keyStore.password=mellon --set ssl.trustStore.location={dir}/ca.pem \
         --set authProvider.1={package}.SASLAuthenticationProvider \
         --set java.security.auth.login.config={dir}/server.conf"
    );
    let hosts = start(&lab, &options);
    let servers = format!("--servers {hosts}");
    create_private_znode(&hosts);
    let tls = "--ca ca.pem --cert server.p12 --password-file password";
    let any_name = "--client-configuration any-name";
    for (code, options, expected) in [
        (0, format!("/private {tls} {any_name}"), "0 failed"),
        (0, "/private --jaas bob.conf".to_owned(), "0 failed"),
        (0, "/private --auth digest:ann:a".to_owned(), "0 failed"),
        (
            5,
            "/private --auth digest:ann:x".to_owned(),
            "authenticate with --auth",
        ),
        (
            5,
            "/private --jaas wrong.conf".to_owned(),
            "failed to authenticate with SASL",
        ),
        (5, " --auth nope:secret".to_owned(), "the scheme \"nope\""),
        (5, format!(" {tls}"), "connect by a name that it has"),
        (
            5,
            format!(" --ca ca.pem {any_name}"),
            "requires a client certificate",
        ),
        (2, format!(" {tls} {any_name} --via crate"), "neither TLS"),
        (
            2,
            " --auth secret".to_owned(),
            "expected SCHEME:CREDENTIALS",
        ),
        (2, ":x".to_owned(), "invalid server address"),
    ] {
        let output = expect(&lab, code, &format!("{LOAD} {servers}{options}"));
        assert!(output.contains(expected), "{options}: {output}");
        assert!(!output.contains("secret"), "{options}: {output}");
        assert!(!output.contains("znodes are under"), "{options}: {output}");
    }
}

#[test]
fn lost_response_leaves_no_second_root() {
    let lab = LabFixture::new();
    let servers = start(&lab, "--nodes 1 --relay");
    lab.expect(0, "drop-response create /load-*");
    expect(&lab, 0, &format!("{LOAD} --servers {servers}"));
    assert!(lab.expect(0, "--json rules").contains("\"fired\":1"));
    assert!(!lab.expect(0, "cli ls /").contains("load-"));
}
