//! Tests how `zkd cli` connects with TLS and SASL, and its error messages when that fails.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rcgen::{CertificateParams, KeyPair};

use crate::harness::{Address, CLIENT_PORT, Node};
use crate::tls::stores;

/// Returns the path of a store in `testdata/tls`. The certificate there is for 127.0.0.1 and
/// localhost, which do not match the addresses of the test servers.
fn stored(name: &str) -> String {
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
fn over_tls_with_options_properties_and_flags() {
    let mut node = Node::standalone(&format!("client.portUnification=true\n{}", stores("ssl.")));
    node.start();
    let user = User { node: &node };
    user.file("password", "mellon\n");
    let any_name = "-Dzookeeper.ssl.hostnameVerification=false";
    let (ca, cert) = (stored("ca.pem"), stored("server.p12"));
    let options = ["-ca", &ca, "-cert", &cert, "-password-file", "password"];
    let (code, told) = user.cli(any_name, &options, &["whoami"]);
    assert_eq!(code, 0, "{told}");
    assert!(
        told.contains(r"x509: CN=server,O=Example\, Inc.,C=DE"),
        "{told}"
    );
    // Sends a large value in both directions.
    let data = "x".repeat(100_000);
    let (code, told) = user.cli(any_name, &options, &["create", "/large", &data]);
    assert_eq!((code, told.as_str()), (0, "Created /large\n"));
    let (_, told) = user.cli(any_name, &options, &["get", "/large"]);
    assert!(told == format!("{data}\n"));

    let properties = stores("zookeeper.ssl.")
        + "zookeeper.client.secure=true\nzookeeper.ssl.hostnameVerification=false\n";
    user.file("client.cfg", &properties);
    let (code, told) = user.cli("", &["-client-configuration", "client.cfg"], &["whoami"]);
    assert!(code == 0 && told.contains("x509: CN=server"), "{told}");
    let flags: Vec<String> = properties.lines().map(|line| format!("-D{line}")).collect();
    let (code, told) = user.cli(&flags.join(" "), &[], &["whoami"]);
    assert!(code == 0 && told.contains("x509: CN=server"), "{told}");
}

#[test]
fn whoever_does_not_get_in_is_told_why() {
    let address = Address::new();
    let ports = format!(
        "secureClientPort={CLIENT_PORT}\nsecureClientPortAddress={}\n",
        address.host
    );
    let mut node = Node::new(address, &(ports + &stores("ssl.")));
    node.start();
    let user = User { node: &node };
    user.file("password", "mellon");
    let stranger = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    let stranger = stranger.self_signed(&KeyPair::generate().unwrap()).unwrap();
    user.file("other.pem", &stranger.pem());
    let any_name = "-Dzookeeper.ssl.hostnameVerification=false";
    let (ca, cert) = (stored("ca.pem"), stored("server.jks"));
    for (flags, options, code, reason) in [
        (
            "",
            &[][..],
            4,
            "if this port takes only TLS, it needs --tls",
        ),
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
            "but there is zookeeper.ssl.keyStore.location",
        ),
    ] {
        let (ended, told) = user.cli(flags, options, &["ls", "/"]);
        assert!(told.contains(reason), "{options:?}: {told}");
        assert_eq!(ended, code, "{told}");
    }
}

#[test]
fn a_port_without_tls_is_named() {
    let mut node = Node::standalone("");
    node.start();
    let ca = stored("ca.pem");
    let (code, told) = User { node: &node }.cli("", &["-ca", &ca], &["ls", "/"]);
    assert_eq!(code, 4);
    assert!(told.contains("this is probably not a TLS port"), "{told}");
}

const PROVIDER: &str = "org.apache.zookeeper.server.auth";

#[test]
fn by_sasl_with_a_jaas_file() {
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
    for (flags, options, code, said) in [
        (format!("{flag}bob.conf"), &[][..], 0, "sasl: bob"),
        (String::new(), &["-jaas", "bob.conf"], 0, "sasl: bob"),
        (
            format!("{flag}wrong.conf"),
            &[],
            1,
            "KeeperErrorCode = AuthFailed: the server does not let \"bob\" log in",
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
            "there is no section Client, so nobody logs in by SASL",
        ),
        (
            String::new(),
            &["-jaas", "none.conf"],
            2,
            "there is no section Client: expected one with username and password",
        ),
    ] {
        let (ended, told) = user.cli(&flags, options, &["whoami"]);
        assert!(told.contains(said), "{flags} {options:?}: {told}");
        assert_eq!(ended, code, "{told}");
    }
}
