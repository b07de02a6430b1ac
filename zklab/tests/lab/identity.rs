//! Tests that the lab's own clients work on servers with ACLs or required authentication.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::fixture::LabFixture;

const CALM_SCENARIO: &str =
    "duration = '200ms'\nlab.tick = '2s'\nload = { clients = 2, rate = 100 }";
const CUSTOM_SUPER_USER: &str =
    "--set DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=";

/// Returns the options for a copy of data whose root only the user `ops` may change.
fn protected_data(lab: &LabFixture) -> String {
    let kept = lab.dir().join("kept");
    lab.expect(0, &format!("up --nodes 1 --data {}", kept.display()));
    lab.expect(0, "cli create /app 1");
    lab.expect(0, "cli setAcl / world:anyone:r,digest:ops:AAAA:cdrwa");
    lab.expect(0, "down");
    format!("--from {}", kept.join("n1/data").display())
}

/// Returns the command that runs a scenario without faults.
fn calm_run(lab: &LabFixture) -> String {
    let file = lab.dir().join("calm.toml");
    fs::write(&file, CALM_SCENARIO).unwrap();
    let runs = lab.dir().join("runs");
    format!(
        "run {} --runs {} --stall-limit 30s",
        file.display(),
        runs.display()
    )
}

#[test]
fn protected_root_does_not_keep_the_lab_from_measuring() {
    let lab = LabFixture::new();
    let from = protected_data(&lab);
    let text = lab.expect(0, &format!("{} {from}", calm_run(&lab)));
    assert!(text.contains("anonymous clients may not write"), "{text}");

    assert!(
        !lab.expect(0, &format!("up {from}"))
            .contains("may not write")
    );
    lab.expect(0, "kill-leader --restart");
    lab.expect(0, "down");
}

#[test]
fn lockout_is_named_at_the_start_and_nothing_is_measured() {
    let lab = LabFixture::new();
    let options = format!("{} {CUSTOM_SUPER_USER}", protected_data(&lab));
    for (code, command) in [
        (5, format!("{} {options}", calm_run(&lab))),
        (0, format!("up {options}")),
        (2, "kill-leader".to_owned()),
    ] {
        let text = lab.expect(code, &command);
        assert!(text.contains("--auth"), "{command}: {text}");
    }
    let text = lab.expect(0, "restart n1 --rolling");
    assert!(text.contains("was not measured"), "{text}");
    assert!(!text.contains("longest write pause"), "{text}");
    lab.expect(0, "down");

    lab.expect(0, &format!("up {options} --auth digest:super:test"));
    lab.expect(0, "kill-leader --restart");
    lab.expect(0, "down");
}

#[test]
fn clients_follow_a_rolling_change_to_required_sasl() {
    let lab = LabFixture::new();
    let jaas = lab.dir().join("server.jaas");
    let module = "org.apache.zookeeper.server.auth.DigestLoginModule required";
    fs::write(&jaas, format!("Server {{ {module} user_app=\"pw\"; }};")).unwrap();
    let sasl = format!(
        "--set authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider \
         --set fips-mode=false --set java.security.auth.login.config={} \
         --set sessionRequireClientSASLAuth=true",
        jaas.display()
    );
    let text = lab.expect(0, &format!("{} {sasl}", calm_run(&lab)));
    assert!(text.contains("only the built-in client"), "{text}");

    lab.expect(0, "up");
    let restarted = lab.json(&format!("restart all --rolling {sasl}"));
    assert!(restarted["writes_paused_ms"].is_number(), "{restarted}");
    let address = lab.json("env")["nodes"][0]["addr"].clone();
    let zkd = Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    let create = ["cli", "-server", address.as_str().unwrap(), "create", "/a"];
    let anonymous = Command::new(zkd).args(create).output().unwrap();
    assert!(!anonymous.status.success());
    assert_eq!(lab.json("cli create /a 1")["stat"]["data_length"], 1);
    lab.expect(0, "kill-leader --restart");
    lab.expect(0, "down");
}

#[test]
fn the_shell_has_the_labs_identity_if_authentication_is_enforced() {
    let lab = LabFixture::new();
    let enforced = "--set enforce.auth.enabled=true --set enforce.auth.schemes=digest";
    for (auth, owner) in [("--auth digest:ann:pw", "ann:"), ("", "zklab:")] {
        lab.expect(0, &format!("up --nodes 1 {enforced} {auth}"));
        assert_eq!(lab.expect(0, "cli ls /"), "zookeeper\n");
        lab.expect(0, "cli create /a");
        lab.expect(0, "cli setAcl /a auth::cdrwa");
        let acl = lab.expect(0, "cli getAcl /a");
        assert!(
            acl.contains(owner) && acl.matches("digest").count() == 1,
            "{acl}"
        );
        lab.expect(0, "down");
    }
}
