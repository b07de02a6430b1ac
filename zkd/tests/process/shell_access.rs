//! Tests how `zkd cli` connects with TLS and SASL, and its error messages when that fails.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rcgen::{CertificateParams, KeyPair};

use crate::harness::{Address, CLIENT_PORT, Node};
use crate::tls::store_config;

/// Returns the path of a store in `testdata/tls`. The certificate there is for 127.0.0.1 and
/// localhost, which do not match the addresses of the test servers.
fn store_path(name: &str) -> String {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/tls");
    dir.join(name).display().to_string()
}

/// A user who runs `zkd cli` against one server, with files in that server's directory.
struct User<'a> {
    node: &'a Node,
}

impl User<'_> {
    fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.node.dir.path().join(name);
        fs::write(&path, text).unwrap();
        path
    }

    /// Runs one command and returns its exit code and its combined stdout and stderr.
    fn cli(&self, flags: &str, options: &[&str], command: &[&str]) -> (i32, String) {
        let server = self.node.address.client();
        let out = Command::new(env!("CARGO_BIN_EXE_zkd"))
            .args(["cli", "-server", &server])
            .args(options)
            .args(command)
            .env("CLIENT_JVMFLAGS", flags)
            .current_dir(self.node.dir.path())
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let text = [out.stdout, out.stderr].concat();
        (out.status.code().unwrap(), String::from_utf8(text).unwrap())
    }
}

#[test]
fn tls_can_be_configured_by_options_properties_or_flags() {
    let mut node = Node::standalone(&format!(
        "client.portUnification=true\n{}",
        store_config("ssl.")
    ));
    node.start();
    let user = User { node: &node };
    user.file("password", "mellon\n");
    let any_name = "-Dzookeeper.ssl.hostnameVerification=false";
    let (ca, cert) = (store_path("ca.pem"), store_path("server.p12"));
    let options = ["-ca", &ca, "-cert", &cert, "-password-file", "password"];
    let (code, output) = user.cli(any_name, &options, &["whoami"]);
    assert_eq!(code, 0, "{output}");
    assert!(
        output.contains(r"x509: CN=server,O=Example\, Inc.,C=DE"),
        "{output}"
    );
    // Sends a large value in both directions.
    let data = "x".repeat(100_000);
    let (code, output) = user.cli(any_name, &options, &["create", "/large", &data]);
    assert_eq!((code, output.as_str()), (0, "Created /large\n"));
    let (_, output) = user.cli(any_name, &options, &["get", "/large"]);
    assert!(output == format!("{data}\n"));

    let properties = store_config("zookeeper.ssl.")
        + "zookeeper.client.secure=true\nzookeeper.ssl.hostnameVerification=false\n";
    user.file("client.cfg", &properties);
    let (code, output) = user.cli("", &["-client-configuration", "client.cfg"], &["whoami"]);
    assert!(code == 0 && output.contains("x509: CN=server"), "{output}");
    let flags: Vec<String> = properties.lines().map(|line| format!("-D{line}")).collect();
    let (code, output) = user.cli(&flags.join(" "), &[], &["whoami"]);
    assert!(code == 0 && output.contains("x509: CN=server"), "{output}");
}

#[test]
fn tls_failures_are_explained() {
    let address = Address::new();
    let ports = format!(
        "secureClientPort={CLIENT_PORT}\nsecureClientPortAddress={}\n",
        address.host
    );
    let mut node = Node::new(address, &(ports + &store_config("ssl.")));
    node.start();
    let user = User { node: &node };
    user.file("password", "mellon");
    let untrusted = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    let untrusted = untrusted
        .self_signed(&KeyPair::generate().unwrap())
        .unwrap();
    user.file("other.pem", &untrusted.pem());
    let any_name = "-Dzookeeper.ssl.hostnameVerification=false";
    let (ca, cert) = (store_path("ca.pem"), store_path("server.jks"));
    for (flags, options, code, reason) in [
        ("", &[][..], 4, "if this port requires TLS, use --tls"),
        (
            any_name,
            &["-ca", "other.pem"],
            4,
            "is not trusted: its issuer \"CN=Test authority\" is not in",
        ),
        (any_name, &["-ca", &ca], 4, "requires a client certificate"),
        (
            "",
            &["-ca", &ca, "-cert", &cert, "-password-file", "password"],
            4,
            r#"is for "IP:127.0.0.1, DNS:localhost", not for 127."#,
        ),
        (
            "",
            &["-ca", "none.pem"],
            2,
            "error: --ca none.pem: No such file",
        ),
        (
            "",
            &["-ca", &ca, "-cert", &cert],
            2,
            "the password is wrong",
        ),
        (
            "-Dzookeeper.ssl.keystore.location=x",
            &[],
            2,
            "did you mean zookeeper.ssl.keyStore.location",
        ),
    ] {
        let (actual_code, output) = user.cli(flags, options, &["ls", "/"]);
        assert!(output.contains(reason), "{options:?}: {output}");
        assert_eq!(actual_code, code, "{output}");
    }
}

#[test]
fn tls_to_plaintext_port_is_explained() {
    let mut node = Node::standalone("");
    node.start();
    let ca = store_path("ca.pem");
    let (code, output) = User { node: &node }.cli("", &["-ca", &ca], &["ls", "/"]);
    assert_eq!(code, 4);
    assert!(
        output.contains("this is probably not a TLS port"),
        "{output}"
    );
}

const PROVIDER: &str = "org.apache.zookeeper.server.auth";

#[test]
fn authenticates_by_sasl_with_jaas_file() {
    let mut node = Node::standalone(&format!(
        "authProvider.1={PROVIDER}.SASLAuthenticationProvider\njava.security.auth.login.config=server.conf\n"
    ));
    let user = User { node: &node };
    let module = format!("{PROVIDER}.DigestLoginModule required");
    user.file(
        "server.conf",
        &format!("Server {{ {module} user_bob=\"b\"; }};"),
    );
    let client = |name: &str, password: &str| {
        format!("Client {{ {module} username=\"{name}\" password=\"{password}\"; }};")
    };
    user.file("bob.conf", &client("bob", "b"));
    user.file("wrong.conf", &client("bob", "x"));
    user.file("none.conf", &format!("Other {{ {module}; }};"));
    node.start();
    let user = User { node: &node };
    let flag = "-Djava.security.auth.login.config=";
    for (flags, options, code, expected) in [
        (format!("{flag}bob.conf"), &[][..], 0, "sasl: bob"),
        (String::new(), &["-jaas", "bob.conf"], 0, "sasl: bob"),
        (
            format!("{flag}wrong.conf"),
            &[],
            1,
            "KeeperErrorCode = AuthFailed: SASL authentication failed for user \"bob\"",
        ),
        (
            format!("{flag}wrong.conf -Dzookeeper.sasl.client=false"),
            &[],
            0,
            "ip: 127.",
        ),
        (
            format!("{flag}none.conf"),
            &[],
            0,
            "section Client not found; connecting without SASL",
        ),
        (
            String::new(),
            &["-jaas", "none.conf"],
            2,
            "section Client not found: expected a section with username and password",
        ),
    ] {
        let (actual_code, output) = user.cli(&flags, options, &["whoami"]);
        assert!(output.contains(expected), "{flags} {options:?}: {output}");
        assert_eq!(actual_code, code, "{output}");
    }
}
