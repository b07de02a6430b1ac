//! Tests authentication (credentials, SASL, enforced schemes) and ACL checks.

use zkd::jute::Reader;
use zkd::record::data::{Acl, Id, perms};
use zkd::record::opcode::OpCode;
use zkd::record::txn::Txn;
use zkd_config::{Scheme, Schemes, Secret};
use zkd_state::auth::sasl::kerberos::{self, GssOutcome};
use zkd_state::auth::sasl::{self, Mechanism, SaslConfig, digest_md5};
use zkd_state::auth::{AuthConfig, IDENTITIES_MAX, IDENTITY_BYTES_MAX};
use zkd_state::pipeline::{PrepOptions, ServerOptions};

use crate::harness::*;

fn with_auth(auth: AuthConfig) -> TestServer {
    TestServer::with(
        ServerOptions {
            auth: auth.clone(),
            ..ServerOptions::default()
        },
        PrepOptions {
            auth,
            ..PrepOptions::default()
        },
    )
}

fn creator_all() -> Vec<Acl> {
    vec![Acl {
        perms: perms::ALL,
        id: Id::new("auth", ""),
    }]
}

#[test]
fn digest_credentials_grant_access_to_creator_only_znode() {
    let mut s = TestServer::new();
    let (c, other) = (s.connect(), s.connect());
    assert_eq!(
        s.err(c, OpCode::Auth, &auth("digest", Some(b"pat:pass"))),
        0
    );
    assert_eq!(
        s.err(
            c,
            OpCode::Create,
            &create_acl("/mine", b"", Some(&creator_all()), 0)
        ),
        0
    );
    assert_eq!(
        s.err(other, OpCode::GetData, &path_watch("/mine", false)),
        -102
    );
    assert_eq!(
        s.err(other, OpCode::SetData, &set_data("/mine", b"", -1)),
        -102
    );
    assert_eq!(
        s.err(other, OpCode::Create, &create("/mine/x", b"", 0)),
        -102
    );
    s.call(other, OpCode::Auth, &auth("digest", Some(b"pat:wrong")));
    assert_eq!(
        s.err(other, OpCode::GetData, &path_watch("/mine", false)),
        -102
    );
    s.call(other, OpCode::Auth, &auth("digest", Some(b"pat:pass")));
    assert_eq!(
        s.err(other, OpCode::GetData, &path_watch("/mine", false)),
        0
    );
    s.create(other, "/mine/x");
    // Identities belong to the connection.
    let again = s.connect();
    assert_eq!(
        s.err(again, OpCode::GetData, &path_watch("/mine", false)),
        -102
    );
}

#[test]
fn credentials_do_not_apply_to_earlier_requests() {
    let mut s = TestServer::new();
    let c = s.connect();
    s.call(c, OpCode::Auth, &auth("digest", Some(b"a:a")));
    s.call(
        c,
        OpCode::Create,
        &create_acl("/mine", b"", Some(&creator_all()), 0),
    );
    let other = s.connect();
    s.hold = true;
    s.send(other, &frame(1, 5, &set_data("/mine", b"", -1)));
    s.send(other, &frame(2, 4, &path_watch("/mine", false)));
    s.send(other, &frame(-4, 100, &auth("digest", Some(b"a:a"))));
    s.send(other, &frame(3, 4, &path_watch("/mine", false)));
    s.release();
    let errs: Vec<_> = s.replies(other).iter().map(|reply| reply.err).collect();
    assert_eq!(errs, [-102, -102, 0, 0]);
}

#[test]
fn unusual_credentials_are_accepted_or_close_connection() {
    for (scheme, data, err) in [
        ("digest", Some(b"".as_slice()), 0),
        ("digest", Some(b"blah"), 0),
        ("ip", Some(b"whatever"), 0),
        ("ip", None, 0),
        ("digest", None, -115),
        ("world", Some(b"anyone"), -115),
        ("sasl", Some(b"x"), -115),
        ("x509", Some(b"x"), -115),
        ("", Some(b"x"), -115),
    ] {
        let mut s = TestServer::new();
        let c = s.connect();
        let reply = s.call(c, OpCode::Auth, &auth(scheme, data));
        assert_eq!((reply.err, reply.zxid), (err, 0), "{scheme}");
        assert_eq!(s.is_closed(c), err != 0, "{scheme}");
    }
    let mut s = TestServer::new();
    let c = s.connect();
    assert_eq!(s.err(c, OpCode::Auth, b"\0"), -115);
    assert!(s.is_closed(c));
}

#[test]
fn unconfigured_sasl_returns_null_token() {
    let mut s = TestServer::new();
    let c = s.connect();
    let reply = s.call(c, OpCode::Sasl, &body(|out| out.buffer(Some(b"token"))));
    assert_eq!((reply.err, reply.body), (0, vec![0xff; 4]));
}

/// Returns a server with DIGEST-MD5 authentication and the single user `bob`.
fn with_sasl(failures_allowed: bool, enforced: &[&str]) -> TestServer {
    with_auth(AuthConfig {
        enforced_schemes: enforced.iter().map(|scheme| (*scheme).to_owned()).collect(),
        schemes: Schemes::default().with(Scheme::Sasl),
        sasl: SaslConfig {
            mechanism: Mechanism::DigestMd5 {
                users: [("bob".to_owned(), Secret::from("bobsecret"))].into(),
                place: "jaas.conf".to_owned(),
            },
            failures_allowed,
            ..SaslConfig::default()
        },
        ..AuthConfig::default()
    })
}

/// Runs both rounds of DIGEST-MD5 as `bob` and returns the response to the second.
fn authenticate(s: &mut TestServer, c: Client, password: &str) -> Reply {
    let empty = body(|out| out.buffer(Some(b"")));
    let challenge = s.call(c, OpCode::Sasl, &empty);
    assert_eq!((challenge.err, challenge.zxid), (0, 0));
    let challenge = Reader::new(&challenge.body)
        .buffer("token")
        .unwrap()
        .unwrap();
    let password = Secret::from(password);
    let (response, _) =
        digest_md5::compute_client_response(&challenge, sasl::CLIENT_REALM, "bob", &password, "c")
            .unwrap();
    s.call(c, OpCode::Sasl, &body(|out| out.buffer(Some(&response))))
}

#[test]
fn sasl_identity_is_used_for_creator_only_acl() {
    let mut s = with_sasl(false, &["sasl"]);
    let c = s.connect();
    let response = authenticate(&mut s, c, "bobsecret");
    let token = Reader::new(&response.body)
        .buffer("token")
        .unwrap()
        .unwrap();
    assert!(response.err == 0 && token.starts_with(b"rspauth="));
    s.call(
        c,
        OpCode::Create,
        &create_acl("/mine", b"", Some(&creator_all()), 0),
    );
    let reply = s.call(c, OpCode::GetAcl, &path_body("/mine"));
    let acl = Reader::new(&reply.body)
        .vector::<Acl>("acl")
        .unwrap()
        .unwrap();
    assert_eq!(acl[0].id, Id::new("sasl", "bob"));
    let other = s.connect();
    assert_eq!(
        s.err(other, OpCode::GetData, &path_watch("/mine", false)),
        -124
    );
}

#[test]
fn failed_sasl_closes_connection_or_leaves_it_anonymous() {
    for (failures_allowed, enforced, err) in [
        (false, &[][..], -115),
        (false, &["sasl"], -124),
        (true, &["sasl"], -124),
        (true, &[], 0),
    ] {
        let mut s = with_sasl(failures_allowed, enforced);
        let c = s.connect();
        let reply = authenticate(&mut s, c, "wrong");
        assert_eq!((reply.err, reply.body), (err, vec![0xff; 4]));
        assert_eq!(s.is_closed(c), err != 0);
        if err == 0 {
            // Further attempts do not authenticate the client either.
            for _ in 0..3 {
                let reply = s.call(c, OpCode::Sasl, &body(|out| out.buffer(Some(b""))));
                assert_eq!((reply.err, reply.body), (0, vec![0xff; 4]));
            }
            let acl = create_acl("/mine", b"", Some(&creator_all()), 0);
            assert_eq!(s.err(c, OpCode::Create, &acl), -114);
        }
    }
}

/// Requests that follow a Kerberos ticket wait for its verification and then run with its identity.
#[test]
fn kerberos_ticket_is_verified_before_next_request() {
    let mut s = with_auth(AuthConfig {
        enforced_schemes: vec!["sasl".to_owned()],
        schemes: Schemes::default().with(Scheme::Sasl),
        sasl: SaslConfig {
            mechanism: Mechanism::Kerberos(kerberos::PrincipalMapping::default()),
            ..SaslConfig::default()
        },
        ..AuthConfig::default()
    });
    let bob = GssOutcome::Known(kerberos::Identity {
        principal: "bob@R".to_owned(),
        ..kerberos::Identity::default()
    });
    for (outcome, errs) in [(Ok(bob), &[0, 0][..]), (Err("no".to_owned()), &[-124])] {
        let c = s.connect();
        let ticket = frame(1, 102, &body(|out| out.buffer(Some(b"ticket"))));
        let read = frame(2, 4, &path_watch("/", false));
        s.send(c, &[ticket, read].concat());
        assert!(s.replies(c).is_empty());
        assert_eq!(
            s.finish_kerberos(c, outcome).as_deref(),
            Some(&b"ticket"[..])
        );
        let replies = s.replies(c);
        assert_eq!(replies[0].body, [0xff; 4]);
        let found: Vec<i32> = replies.iter().map(|reply| reply.err).collect();
        assert_eq!((&found[..], s.is_closed(c)), (errs, errs.len() == 1));
    }
}

#[test]
fn client_of_another_ensemble_is_disconnected() {
    let mut s = with_auth(AuthConfig {
        schemes: Schemes::default().with(Scheme::Ensemble),
        ensemble_names: Some(vec!["ours".to_owned()]),
        ..AuthConfig::default()
    });
    let c = s.connect();
    assert_eq!(s.err(c, OpCode::Auth, &auth("ensemble", Some(b"ours"))), 0);
    for nameless in [None, Some(&b""[..]), Some(b"")] {
        assert_eq!(s.err(c, OpCode::Auth, &auth("ensemble", nameless)), 0);
    }
    s.send(c, &frame(-4, 100, &auth("ensemble", Some(b"theirs"))));
    assert!(s.replies(c).is_empty() && s.is_closed(c));
    let metrics = s.server.metrics();
    let counters = [
        &metrics.ensemble_auth_success,
        &metrics.ensemble_auth_skip,
        &metrics.ensemble_auth_fail,
    ];
    assert_eq!(counters.map(|counter| counter.count()), [1, 3, 1]);
}

#[test]
fn superuser_bypasses_acls() {
    let mut s = with_auth(AuthConfig {
        super_digest: Some("super:D/InIHSb7yEEbrWz8b9l71RjZJU=".into()),
        ..AuthConfig::default()
    });
    let c = s.connect();
    let deny_all = [Acl {
        perms: 0,
        id: Id::new("world", "anyone"),
    }];
    s.call(
        c,
        OpCode::Create,
        &create_acl("/closed", b"", Some(&deny_all), 0),
    );
    assert_eq!(
        s.err(c, OpCode::SetData, &set_data("/closed", b"", -1)),
        -102
    );
    s.call(c, OpCode::Auth, &auth("digest", Some(b"super:test")));
    assert_eq!(s.err(c, OpCode::SetData, &set_data("/closed", b"", -1)), 0);
    assert_eq!(s.err(c, OpCode::GetData, &path_watch("/closed", false)), 0);
    assert_eq!(
        s.err(
            c,
            OpCode::SetAcl,
            &set_acl("/closed", Some(&Acl::open()), -1)
        ),
        0
    );
    assert_eq!(
        s.err(c, OpCode::SetData, &set_data("/zookeeper/config", b"", -1)),
        0
    );
}

#[test]
fn skip_acl_disables_permission_checks() {
    let mut s = with_auth(AuthConfig {
        skip_acl: true,
        ..AuthConfig::default()
    });
    let c = s.connect();
    let deny_all = [Acl {
        perms: 0,
        id: Id::new("digest", "a:secret"),
    }];
    s.call(
        c,
        OpCode::Create,
        &create_acl("/closed", b"", Some(&deny_all), 0),
    );
    s.create(c, "/closed/x");
    assert_eq!(s.err(c, OpCode::GetData, &path_watch("/closed", false)), 0);
    let reply = s.call(c, OpCode::GetAcl, &path_body("/closed"));
    let acl = Reader::new(&reply.body)
        .vector::<Acl>("acl")
        .unwrap()
        .unwrap();
    assert_eq!(acl, deny_all, "the password hash must not be masked");
}

#[test]
fn get_acl_masks_password_hashes() {
    let mut s = TestServer::new();
    let c = s.connect();
    let acl = [
        Acl {
            perms: perms::READ,
            id: Id::new("world", "anyone"),
        },
        Acl {
            perms: perms::ALL,
            id: Id::new("digest", "u:hash"),
        },
    ];
    s.call(c, OpCode::Create, &create_acl("/a", b"", Some(&acl), 0));
    let reply = s.call(c, OpCode::GetAcl, &path_body("/a"));
    let seen = Reader::new(&reply.body)
        .vector::<Acl>("acl")
        .unwrap()
        .unwrap();
    assert_eq!(seen[1].id, Id::new("digest", "u:x"));
}

#[test]
fn ip_acls_match_client_address() {
    let mut s = TestServer::new();
    let c = s.connect();
    let ip_acl = |id: &str| {
        vec![Acl {
            perms: perms::ALL,
            id: Id::new("ip", id),
        }]
    };
    for (at, (id, err)) in [
        ("127.0.0.1", 0),
        ("127.0.0.0/8", 0),
        ("10.0.0.0/8", -102),
        ("::1", -102),
    ]
    .into_iter()
    .enumerate()
    {
        let path = format!("/n{at}");
        s.call(
            c,
            OpCode::Create,
            &create_acl(&path, b"", Some(&ip_acl(id)), 0),
        );
        assert_eq!(
            s.err(c, OpCode::GetData, &path_watch(&path, false)),
            err,
            "{id}"
        );
    }
    let v6 = s.accept_from("::1").unwrap();
    s.send(v6, &connect_frame(&Connect::default()));
    s.connect_response(v6);
    assert_eq!(s.err(v6, OpCode::GetData, &path_watch("/n3", false)), 0);
    assert_eq!(s.err(v6, OpCode::GetData, &path_watch("/n0", false)), -102);
}

#[test]
fn enforced_schemes_close_on_the_first_other_request() {
    let enforced = |schemes: &[&str]| AuthConfig {
        enforced_schemes: schemes.iter().map(|scheme| (*scheme).to_owned()).collect(),
        ..AuthConfig::default()
    };
    for (op, body) in [
        (OpCode::Create, create("/a", b"", 0)),
        (OpCode::GetData, path_watch("/", false)),
        (OpCode::CloseSession, vec![]),
    ] {
        let mut s = with_auth(enforced(&["digest"]));
        let c = s.connect();
        let zxid = s.zxid;
        let reply = s.call(c, op, &body);
        assert_eq!((reply.err, reply.zxid, s.zxid), (-124, 0, zxid), "{op:?}");
        assert!(s.is_closed(c));
    }
    let mut s = with_auth(enforced(&["digest"]));
    let c = s.connect();
    s.call(c, OpCode::Auth, &auth("digest", Some(b"u:p")));
    s.create(c, "/a");
    let mut s = with_auth(enforced(&["digest", "ip"]));
    let c = s.connect();
    s.create(c, "/a");
}

#[test]
fn identities_per_connection_are_limited() {
    let mut s = TestServer::new();
    let c = s.connect();
    let credentials = |number: usize| auth("digest", Some(format!("{number}:p").as_bytes()));
    // The client's IP address counts as the first identity.
    for number in 1..IDENTITIES_MAX {
        assert_eq!(s.err(c, OpCode::Auth, &credentials(number)), 0);
    }
    assert_eq!(
        s.err(c, OpCode::Auth, &credentials(1)),
        0,
        "a repeated identity does not count"
    );
    assert_eq!(s.err(c, OpCode::Auth, &credentials(IDENTITIES_MAX)), -115);
    assert!(s.is_closed(c));
}

/// Returns credentials whose identity takes `bytes` of memory.
fn credentials_of_size(bytes: usize) -> Vec<u8> {
    let fixed = size_of::<Id>() + "digest".len() + zkd_state::auth::digest_id(":p").len();
    auth(
        "digest",
        Some(format!("{}:p", "u".repeat(bytes - fixed)).as_bytes()),
    )
}

#[test]
fn the_bytes_of_a_connections_identities_are_limited() {
    for first in [100, 1_000, IDENTITY_BYTES_MAX - 200] {
        for (excess, expected) in [(0, 0), (1, -115)] {
            let mut s = TestServer::new();
            let c = s.connect();
            assert_eq!(s.err(c, OpCode::Auth, &credentials_of_size(first)), 0);
            let second = credentials_of_size(IDENTITY_BYTES_MAX - first + excess);
            assert_eq!(s.err(c, OpCode::Auth, &second), expected);
            assert_eq!(s.is_closed(c), expected != 0);
        }
    }
}

#[test]
fn the_identities_of_all_connections_share_an_eighth_of_the_budget() {
    let mut s = TestServer::new();
    s.server.set_client_memory_max(8 * 2 * IDENTITY_BYTES_MAX);
    let large = credentials_of_size(IDENTITY_BYTES_MAX);
    let clients = [(); 5].map(|()| s.connect());
    let errors = [0, 1, 2].map(|index| s.err(clients[index], OpCode::Auth, &large));
    assert_eq!(errors, [0, 0, -115]);
    assert_eq!(
        s.err(clients[3], OpCode::Auth, &credentials_of_size(100)),
        0
    );

    s.disconnect(clients[0]);
    assert_eq!(s.err(clients[4], OpCode::Auth, &large), 0);
}

#[test]
fn identities_count_toward_each_request_in_flight() {
    let own = Acl {
        perms: 31,
        id: Id::new("auth", ""),
    };
    let expanding = create_acl("/a", b"", Some(&[own]), 2);
    for (op, body, copies) in [
        (OpCode::SetData, set_data("/", b"", -1), 1),
        (OpCode::Create, expanding.clone(), 2),
        (
            OpCode::Multi,
            multi(&vec![(OpCode::Create, expanding); 3]),
            4,
        ),
    ] {
        let mut s = TestServer::new();
        // Pipelined requests may take an eighth of this.
        s.server.set_client_memory_max(8 * 8 * IDENTITY_BYTES_MAX);
        let c = s.connect();
        assert_eq!(
            s.err(c, OpCode::Auth, &credentials_of_size(IDENTITY_BYTES_MAX)),
            0
        );

        s.hold = true;
        s.send(c, &frame(1, op.code(), &body).repeat(10));
        assert_eq!(s.uncommitted.len(), 8 / copies);
        s.release();
        assert_eq!(s.replies(c).len(), 10);
    }
}

#[test]
fn reconfig_requires_write_access_to_config_znode() {
    let rules = zkd_state::quorum::ReconfigRules {
        standalone_enabled: false,
        multi_address_enabled: false,
    };
    let prep = PrepOptions {
        reconfig: Some(rules),
        txn_max: 400,
        ..PrepOptions::default()
    };
    let mut s = TestServer::with(ServerOptions::default(), prep);
    let c = s.connect();
    // The request body is three null strings and version -1 (any).
    let mut reconfig = request(s.session(c), 1, OpCode::Reconfig, &[0xff; 20]);
    for scheme in ["digest", "super"] {
        reconfig.ids = [Id::new(scheme, "")].into();
        let validate = |_, _: &_| Ok(zkd_state::quorum::View::parse("server.1=a:1:2;3").unwrap());
        let tree = s.server.tree().read();
        let (record, next) =
            s.prep
                .prepare_reconfig(&tree, &mut s.tracker, &reconfig, s.zxid, s.now, validate);
        assert_eq!(next.is_some(), scheme == "super");
        let is_set = matches!(record.txn, Txn::SetData(set) if set.version == -1);
        assert_eq!(is_set, next.is_some());
    }
}

/// The nonce key must affect the challenge. Otherwise a captured login could be replayed.
#[test]
fn challenges_come_from_the_servers_own_key() {
    let [one, other] = [1, 2].map(|byte| {
        let mut s = with_sasl(false, &[]);
        s.server = s.server.with_nonce_key(sasl::NonceKey([byte; 32]));
        let c = s.connect();
        s.call(c, OpCode::Sasl, &body(|out| out.buffer(Some(b""))))
            .body
    });
    assert_ne!(one, other);
}
