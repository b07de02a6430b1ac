//! Tests SASL between servers: servers with the right password form an ensemble, and one with a
//! wrong password is rejected.

use std::fs;

use zkd::event::PeerEvent;

use crate::harness::Ensemble;

/// Returns a JAAS file that uses `password` for both sides of quorum authentication.
fn jaas(password: &str) -> String {
    const MODULE: &str = "org.apache.zookeeper.server.auth.DigestLoginModule required";
    format!(
        "QuorumServer {{ {MODULE} user_server=\"{password}\"; }};\n\
         QuorumLearner {{ {MODULE} username=\"server\" password=\"{password}\"; }};\n"
    )
}

#[test]
fn sasl_ensemble_survives_failover_and_rejects_wrong_password() {
    let dir = tempfile::tempdir().unwrap();
    let keys = format!(
        "fips-mode=false\nquorum.auth.enableSasl=true\nquorum.auth.learnerRequireSasl=true\n\
         quorum.auth.serverRequireSasl=true\njava.security.auth.login.config={}/ours\n",
        dir.path().display()
    );
    fs::write(dir.path().join("ours"), jaas("mellon")).unwrap();
    fs::write(dir.path().join("other"), jaas("melon")).unwrap();
    let mut ensemble = Ensemble::new(4, &keys);
    // Server 4 has the wrong password. It is an observer, so that the three voters can survive one
    // failure.
    let observer = format!("server.4={}:", ensemble.nodes[3].address.host);
    for (index, node) in ensemble.nodes.iter_mut().enumerate() {
        let text = fs::read_to_string(node.config_file()).unwrap();
        let lines = text.lines().map(|line| {
            let line = if line.starts_with(&observer) {
                line.replace("participant", "observer")
            } else if index == 3 {
                line.replace("/ours", "/other")
            } else {
                line.to_owned()
            };
            line + "\n"
        });
        fs::write(node.config_file(), lines.collect::<String>()).unwrap();
        node.spawn();
    }
    for node in &mut ensemble.nodes[..3] {
        node.await_serving();
    }
    let leader = ensemble.leader();
    let expected = "SASL authentication failed: wrong password for user \"server\"";
    ensemble.nodes[leader].await_log(expected);
    ensemble.assert_survives_failover();
    let rejected = &mut ensemble.nodes[3];
    assert!(!rejected.has_emitted(|event| matches!(event, PeerEvent::Serving { .. })));
    assert!(
        !rejected.log().contains("melon"),
        "the server log contains a password"
    );
}
