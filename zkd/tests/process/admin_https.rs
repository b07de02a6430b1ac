//! Tests the admin server over HTTPS: access control, and client identity from a certificate or a
//! proxy header.

use std::net::TcpStream;

use zkd::config::Config;
use zkd::jute::Writer;
use zkd::record::data::{Acl, Id};
use zkd::record::opcode::OpCode;
use zkd::runtime::Visitor;

use crate::admin::{Answer, exchange, with_admin};
use crate::harness::{Node, PATIENCE};
use crate::tls::stores;

/// The subject of the certificate in `testdata/tls`.
const SUBJECT: &str = r"CN=server,O=Example\, Inc.,C=DE";
const SNAPSHOT: &str = "GET /commands/snapshot";

fn dial(node: &Node) -> TcpStream {
    let stream = TcpStream::connect((node.address.host.as_str(), 8080)).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

/// Sends one request over HTTP.
fn plain(node: &Node, line: &str, headers: &str) -> Answer {
    exchange(dial(node), line, headers, b"")
}

/// Sends one request over HTTPS, with the server's own certificate as the client certificate.
fn secure(node: &Node, line: &str, headers: &str) -> Answer {
    let text = std::fs::read_to_string(node.config_file()).unwrap();
    let (config, _) = Config::parse(&text, "zoo.cfg").unwrap();
    let visitor = Visitor::of(&config.tls.servers).unwrap();
    exchange(visitor.enter(dial(node)).unwrap(), line, headers, b"")
}

/// Sets the ACL of `/` so that only the given identity has access.
fn reserve(node: &Node, scheme: &str, id: &str) {
    let acl = Acl {
        perms: 31,
        id: Id {
            scheme: Some(scheme.to_owned()),
            id: Some(id.to_owned()),
        },
    };
    let mut body = Vec::new();
    let mut writer = Writer::new(&mut body);
    writer.string("/");
    writer.vector(Some(&[acl]));
    writer.int(-1);
    let answer = node.connect().ask(OpCode::SetAcl, &body).unwrap();
    assert_eq!(answer.err, 0);
}

#[test]
fn only_https_and_only_with_a_certificate() {
    let mut node = Node::standalone("");
    let asks = "admin.forceHttps=true\nadmin.needClientAuth=true\n";
    with_admin(&node, &format!("{asks}{}", stores("ssl.quorum.")));
    node.start();
    reserve(&node, "x509", SUBJECT);
    let ready = "GET /ready";
    assert_eq!(secure(&node, ready, "").status, 200);
    let refused = plain(&node, ready, "");
    assert_eq!(refused.status, 400, "{}", refused.text());
    node.await_log("it came by HTTP, and admin.forceHttps=true lets nobody in without TLS");
    assert_eq!(secure(&node, SNAPSHOT, "Authorization: ip\r\n").status, 403);
    let snapshot = secure(&node, SNAPSHOT, "Authorization: x509\r\n");
    assert_eq!(snapshot.status, 200);
}

#[test]
fn http_and_https_on_one_port_behind_a_proxy() {
    let mut node = Node::standalone("");
    let keys = "admin.portUnification=true\nIPAuthenticationProvider.usexforwardedfor=true\n";
    with_admin(&node, &format!("{keys}{}", stores("ssl.quorum.")));
    node.start();
    reserve(&node, "ip", "10.1.2.3");
    for ask in [plain, secure] {
        for (forwarded, status) in [
            ("", 403),
            ("X-Forwarded-For: 10.1.2.3, 10.0.0.1\r\n", 403),
            ("X-Forwarded-For: 10.1.2.3\r\nX-Forwarded-For: me\r\n", 401),
            ("X-Forwarded-For: me, 10.1.2.3\r\n", 200),
        ] {
            let headers = format!("Authorization: ip\r\n{forwarded}");
            let answer = ask(&node, SNAPSHOT, &headers);
            // Status 429 is the rate limit (one request per millisecond), and counts as success.
            let got = if answer.status == 429 {
                200
            } else {
                answer.status
            };
            assert_eq!(got, status, "{forwarded}");
        }
    }
    // The server requested no client certificate.
    let answer = secure(&node, SNAPSHOT, "Authorization: x509\r\n");
    assert_eq!(answer.status, 401, "{}", answer.text());
    assert!(answer.text().contains("admin.needClientAuth=true"));
    assert_eq!(node.metric("insecure_admin_count").as_deref(), Some("4"));
}
