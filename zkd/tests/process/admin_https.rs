//! Tests the admin server over HTTPS: access control, and client identity from a certificate or a
//! proxy header.

use std::net::TcpStream;

use zkd_config::Config;
use zkd_runtime::LocalTlsClient;

use crate::admin::{HttpResponse, enable_admin, exchange};
use crate::harness::{ADMIN_PORT, Node, WAIT_TIMEOUT};
use crate::tls::store_config;

/// The subject of the certificate in `testdata/tls`.
const SUBJECT: &str = r"CN=server,O=Example\, Inc.,C=DE";
const SNAPSHOT: &str = "GET /commands/snapshot";

fn dial(node: &Node) -> TcpStream {
    let stream = TcpStream::connect((node.address.host.as_str(), ADMIN_PORT)).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

/// Sends one request over HTTP.
fn plain(node: &Node, line: &str, headers: &str) -> HttpResponse {
    exchange(dial(node), line, headers, b"")
}

/// Sends one request over HTTPS, with the server's own certificate as the client certificate.
fn secure(node: &Node, line: &str, headers: &str) -> HttpResponse {
    let text = std::fs::read_to_string(node.config_file()).unwrap();
    let (config, _) = Config::parse(&text, "zoo.cfg").unwrap();
    let connector = LocalTlsClient::from_settings(&config.tls.servers).unwrap();
    exchange(connector.connect(dial(node)).unwrap(), line, headers, b"")
}

#[test]
fn force_https_rejects_http_and_authenticates_by_certificate() {
    let mut node = Node::standalone("");
    let settings = format!(
        "admin.forceHttps=true\nadmin.needClientAuth=true\nX509AuthenticationProvider.superUser={}\n",
        SUBJECT.replace('\\', "\\\\")
    );
    enable_admin(&node, &format!("{settings}{}", store_config("ssl.quorum.")));
    node.start();
    let ready = "GET /ready";
    assert_eq!(secure(&node, ready, "").status, 200);
    let rejected = plain(&node, ready, "");
    assert_eq!(rejected.status, 400, "{}", rejected.text());
    node.await_log("uses plain HTTP, but admin.forceHttps=true requires TLS");
    assert_eq!(secure(&node, SNAPSHOT, "Authorization: ip\r\n").status, 403);
    let snapshot = secure(&node, SNAPSHOT, "Authorization: x509\r\n");
    assert_eq!(snapshot.status, 200);
}

#[test]
fn http_and_https_on_one_port_behind_a_proxy() {
    let mut node = Node::standalone("");
    let keys = "admin.portUnification=true\nIPAuthenticationProvider.usexforwardedfor=true\n";
    enable_admin(&node, &format!("{keys}{}", store_config("ssl.quorum.")));
    node.start();
    for send in [plain, secure] {
        for (headers, status) in [
            ("Authorization: ip\r\n", 403),
            (
                "Authorization: ip\r\nX-Forwarded-For: me, 10.1.2.3\r\n",
                403,
            ),
            (
                "Authorization: ip\r\nX-Forwarded-For: 10.1.2.3\r\nX-Forwarded-For: me\r\n",
                401,
            ),
            ("Authorization: digest super:test\r\n", 200),
        ] {
            let response = send(&node, "GET /commands/dump", headers);
            assert_eq!(response.status, status, "{headers}");
        }
    }
    // The server requested no client certificate.
    let response = secure(&node, SNAPSHOT, "Authorization: x509\r\n");
    assert_eq!(response.status, 401, "{}", response.text());
    assert!(response.text().contains("admin.needClientAuth=true"));
    assert_eq!(node.metric("insecure_admin_count").as_deref(), Some("4"));
}
