//! `zkd check` accepts and rejects what `zkd serve` does, with the same status and message.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use zkd_proto::prng::Prng;

use crate::harness::{Ensemble, Node};
use crate::tls::store_config;

const SASL: &str = "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n\
                    java.security.auth.login.config=jaas.conf\n";
const JAAS: &str = "Server { org.apache.zookeeper.server.auth.DigestLoginModule required \
                    user_bob=\"hunter2\" user_ann=\"${user.dir}\"; };\n";
const JAVA_ENV: &str = "AUTH=\"-Dzookeeper.audit.enable=true\"\nexport JVMFLAGS=\"$AUTH -Xmx1g\"\n";

/// Groups of lines, valid and invalid, from which configurations are assembled.
const FRAGMENTS: &[&str] = &[
    "snapCount=100\nmaxClientCnxns=10",
    "admin.enableServer=true\nadmin.serverPort=18080",
    // This is the client port.
    "admin.enableServer=true\nadmin.serverPort=12181",
    "admin.enableServer=true\nadmin.serverPort=18080\nadmin.forceHttps=true",
    "secureClientPort=2281",
    "client.portUnification=true",
    "sslQuorum=true",
    "secureClientPort=2281\nssl.keyStore.password=wrong",
    "sslQuorum=true\nssl.quorum.trustStore.location=missing.p12",
    "sessionRequireClientSASLAuth=true",
    "quorum.auth.enableSasl=true",
    "metricsProvider.httpsPort=7443",
    "group.1=1:2:3\nweight.1=2",
    "group.1=1:2\ngroup.2=3:9",
    "group.1=1:2:3\nweight.1=0\nweight.2=0\nweight.3=0",
    "datadir.autocreate=false",
    "dataLogDir=logs",
    "dataLogDir=zoo.cfg",
    "reconfigEnabled=true",
];

/// The exit status (0 if the configuration is accepted) and the error lines.
type Outcome = (i32, Vec<String>);

fn zkd(node: &Node, command: &str) -> Command {
    let mut zkd = Command::new(env!("CARGO_BIN_EXE_zkd"));
    zkd.args([command, "zoo.cfg"]);
    zkd.current_dir(node.dir.path()).env_clear();
    zkd
}

fn error_lines(stderr: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(stderr);
    assert!(!text.contains("hunter2"), "{text}");
    let errors = text.lines().filter(|line| line.starts_with("error: "));
    errors.map(str::to_owned).collect()
}

fn check(node: &Node) -> Outcome {
    let output = zkd(node, "check").output().unwrap();
    (output.status.code().unwrap(), error_lines(&output.stderr))
}

/// Runs a server until it exits, or until it has opened its ports and reports its state.
fn serve(node: &Node) -> Outcome {
    let mut child = zkd(node, "serve")
        .args(["--events", "/dev/stdout"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut events = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    let is_state = |event: &str| event.contains("\"looking\"") || event.contains("\"serving\"");
    let has_started = events.any(|event| is_state(&event.unwrap()));
    if has_started {
        child.kill().unwrap();
    }
    let output = child.wait_with_output().unwrap();
    let status = output.status.code().filter(|_| !has_started);
    assert!(has_started || status.is_some(), "{output:?}");
    (status.unwrap_or(0), error_lines(&output.stderr))
}

/// Deletes or inserts one character, or truncates the text.
fn corrupt(text: &mut String, prng: &mut Prng) {
    let index = usize::try_from(prng.below(text.len() as u64)).unwrap();
    match prng.below(4) {
        0 => text.truncate(index),
        1 => text.insert(index, *prng.pick(&['"', ' ', '\\', '=', '9', '\n'])),
        _ => drop(text.remove(index)),
    }
}

/// Writes a random configuration and returns the text of all its files. Addresses and directories
/// are never corrupted.
fn write_random_configuration(node: &Node, prng: &mut Prng) -> String {
    let mut settings = String::from(SASL);
    for _ in 0..prng.below(4) {
        settings += &format!("{}\n", prng.pick(FRAGMENTS));
    }
    let (mut jaas, mut script) = (JAAS.to_owned(), JAVA_ENV.to_owned());
    let has_paths = settings.contains("dataLogDir");
    match prng.below(12) {
        0 | 1 if !has_paths => corrupt(&mut settings, prng),
        2 => corrupt(&mut jaas, prng),
        3 => corrupt(&mut script, prng),
        4 => drop(fs::remove_file(node.data_dir().join("myid"))),
        5 => fs::write(node.data_dir().join("myid"), "7").unwrap(),
        _ => {}
    }
    let mut text = fs::read_to_string(node.config_file()).unwrap();
    for key in ["admin.serverAddress", "secureClientPortAddress"] {
        if key.starts_with("admin") || settings.contains("secureClientPort") {
            text += &format!("{key}={}\n", node.address.host);
        }
    }
    text += &(store_config("ssl.") + &store_config("ssl.quorum.") + &settings);
    for (name, text) in [
        ("zoo.cfg", &text),
        ("jaas.conf", &jaas),
        ("java.env", &script),
    ] {
        fs::write(node.dir.path().join(name), text).unwrap();
    }
    text + &jaas + &script
}

#[test]
fn check_and_serve_agree_on_random_configurations() {
    let mut rejected_count = 0;
    for seed in 0..100 {
        let mut prng = Prng::new(seed);
        let nodes = if prng.one_in(2) {
            vec![Node::standalone("")]
        } else {
            Ensemble::new(3, "").nodes
        };
        let files = write_random_configuration(&nodes[0], &mut prng);
        let mut predicted = check(&nodes[0]);
        // A server starts with a certificate that its peers reject, because it can be replaced.
        if predicted
            .1
            .iter()
            .any(|it| it.contains("would reject this server"))
        {
            predicted = (0, Vec::new());
        }
        assert!(!nodes[0].version_dir().exists(), "check creates nothing");
        assert_eq!(predicted, serve(&nodes[0]), "seed {seed}:\n{files}");
        assert_eq!(predicted.0 == 0, predicted.1.is_empty(), "seed {seed}");
        rejected_count += usize::from(predicted.0 != 0);
    }
    assert!((20..80).contains(&rejected_count), "{rejected_count}");
}

#[test]
fn check_rejects_data_that_serve_rejects_but_accepts_a_running_server() {
    let mut node = Node::standalone("");
    node.start();
    assert_eq!(node.connect().create("/a", b"").err, 0);
    assert_eq!(check(&node), (0, Vec::new()));
    assert_eq!(node.stop(), Some(0));
    let original = fs::read_to_string(node.config_file()).unwrap();
    let assert_rejected = |expected: &str| {
        let outcome = check(&node);
        assert!(
            outcome.0 == 3 && outcome.1[0].contains(expected),
            "{outcome:?}"
        );
        assert_eq!(outcome, serve(&node));
    };
    fs::write(node.config_file(), format!("{original}dataLogDir=logs\n")).unwrap();
    assert_rejected("in the wrong directory");
    fs::write(node.config_file(), original).unwrap();
    for snapshot in node.files("snapshot.") {
        fs::remove_file(snapshot).unwrap();
    }
    assert_rejected("No snapshot found");
}

#[test]
fn check_prints_members_users_and_certificates_without_secrets() {
    let settings = format!(
        "{SASL}{}client.portUnification=true\nadmin.serverPort=8080\n\
         DigestAuthenticationProvider.superDigest=root:hunter2",
        store_config("ssl.")
    );
    let ensemble = Ensemble::new(3, &settings);
    let node = &ensemble.nodes[0];
    fs::write(node.dir.path().join("jaas.conf"), JAAS).unwrap();
    let output = zkd(node, "check").output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{text}");
    for expected in [
        "# Member list (version 0) from zoo.cfg:\n#   server.1=",
        "#   jaas.conf, section Server: ann, bob\n",
        "#   super user (digest): root\n",
        "admin.serverPort has no effect: the admin server is off",
        "CN=server",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    assert!(
        !text.contains("hunter2") && !text.contains("mellon"),
        "{text}"
    );
}

#[test]
fn check_fails_if_the_other_members_would_reject_the_certificate() {
    let stores = format!("sslQuorum=true\n{}", store_config("ssl.quorum."));
    let unverified = "ssl.quorum.hostnameVerification=false\n";
    let other_ca = "ssl.quorum.trustStore.location=ca.pem\n";
    let ca = rcgen::generate_simple_self_signed(["other".to_owned()]).unwrap();
    for (lines, expected) in [
        (unverified.to_owned(), None),
        (String::new(), Some("not for 127.")),
        (format!("{unverified}{other_ca}"), Some("is not trusted")),
    ] {
        let ensemble = Ensemble::new(3, &format!("{stores}{lines}"));
        let node = &ensemble.nodes[0];
        fs::write(node.dir.path().join("ca.pem"), ca.cert.pem()).unwrap();
        let (status, errors) = check(node);
        assert_eq!(status, expected.map_or(0, |_| 2), "{lines}: {errors:?}");
        assert!(
            errors.concat().contains(expected.unwrap_or_default()),
            "{errors:?}"
        );
    }
}
