//! Tests of the client state machine against scripted server responses.

use zkd_state::auth::sasl::{Exchange, Mechanism, SaslConfig, SaslStep};

use super::*;
use crate::ids::SessionId;
use crate::record::proto::{PathWatchRequest, RequestHeader, SetWatches2};
use crate::sasl::{NonceKey, Secret};

/// Returns a framed connect response for session `id`.
fn connect_response(id: i64) -> Vec<u8> {
    let answer = ConnectResponse {
        protocol_version: 0,
        timeout_ms: if id == 0 { 0 } else { 4_000 },
        session_id: SessionId(id),
        passwd: Some(Bytes::from_static(b"0123456789abcdef")),
        read_only: Some(false),
    };
    frame(|out| answer.encode(out))
}

fn reply(xid: Xid, zxid: i64, err: i32) -> Vec<u8> {
    let zxid = Zxid(zxid);
    frame(|out| ReplyHeader { xid, zxid, err }.encode(out))
}

fn event(kind: i32, path: &str) -> Vec<u8> {
    frame(|out| {
        let (xid, zxid, err) = (xid::NOTIFICATION, Zxid(9), 0);
        ReplyHeader { xid, zxid, err }.encode(out);
        let (state, path) = (3, path.to_owned());
        WatcherEvent { kind, state, path }.encode(out);
    })
}

fn drain_events(client: &mut Client) -> Vec<ClientEvent> {
    std::iter::from_fn(|| client.next_event()).collect()
}

fn send_with_watch(client: &mut Client, op: OpCode, mode: WatchMode, path: &str) -> Xid {
    let (path, watch) = (path.to_owned(), true);
    client.send_request(op, Some((mode, path.clone())), |out| {
        PathWatchRequest { path, watch }.encode(out);
    })
}

/// Takes the client's queued requests as xid, opcode and body.
fn sent_requests(client: &mut Client) -> Vec<(i32, i32, Bytes)> {
    let mut frames = FrameDecoder::default();
    frames.push(&client.take_output());
    let frames = std::iter::from_fn(|| frames.take_frame().unwrap());
    let requests = frames.map(|frame| {
        let mut reader = Reader::shared(&frame);
        let header = RequestHeader::decode(&mut reader).unwrap();
        (header.xid.0, header.kind, reader.rest_bytes())
    });
    requests.collect()
}

#[test]
fn reconnect_resends_identities_and_watches() {
    let mut client = Client::new(10_000, false);
    client.on_connected();
    client.take_output();
    client.on_bytes(&connect_response(5)).unwrap();
    let (is_new, read_only) = (true, false);
    assert_eq!(
        drain_events(&mut client),
        [ClientEvent::Attached { is_new, read_only }]
    );
    client.add_identity("digest", Bytes::from_static(b"joe:secret"));
    let there = send_with_watch(&mut client, OpCode::GetData, WatchMode::Data, "/there");
    let fired = send_with_watch(&mut client, OpCode::GetData, WatchMode::Data, "/fired");
    let missing = send_with_watch(&mut client, OpCode::Exists, WatchMode::Data, "/missing");
    let refused = send_with_watch(&mut client, OpCode::GetData, WatchMode::Data, "/refused");
    let persistent = send_with_watch(
        &mut client,
        OpCode::AddWatch,
        WatchMode::Persistent,
        "/stays",
    );
    let no_node = ErrorCode::NoNode.code();
    for bytes in [
        reply(xid::AUTH, 0, 0),
        reply(there, 7, 0),
        reply(fired, 7, 0),
        reply(missing, 7, no_node),
        reply(refused, 7, no_node),
        reply(persistent, 8, 0),
        event(3, "/fired"),
        event(3, "/stays"),
    ] {
        client.on_bytes(&bytes).unwrap();
    }
    assert_eq!(drain_events(&mut client).len(), 8);
    let lost = client.send_request(OpCode::Sync, None, |_| ());
    client.ping();
    client.on_connection_closed();
    assert_eq!(drain_events(&mut client), [ClientEvent::Lost(lost)]);

    client.on_connected();
    let mut frames = FrameDecoder::default();
    frames.push(&client.take_output());
    let hello = ConnectRequest::from_slice(&frames.take_frame().unwrap().unwrap()).unwrap();
    assert_eq!(
        (hello.session_id, hello.last_zxid_seen),
        (SessionId(5), Zxid(8))
    );
    client.on_bytes(&connect_response(5)).unwrap();
    let sent = sent_requests(&mut client);
    let numbers: Vec<_> = sent.iter().map(|(xid, op, _)| (*xid, *op)).collect();
    assert_eq!(numbers, [(-4, 100), (-8, 105)]);
    let watches = SetWatches2::from_slice(&sent[1].2).unwrap();
    assert_eq!(watches.data, ["/there"]);
    assert_eq!(watches.exist, ["/missing"]);
    assert_eq!(watches.persistent, ["/stays"]);
}

#[test]
fn expiry_drops_watches_and_keeps_identities() {
    let mut client = Client::new(10_000, false);
    client.on_connected();
    client.on_bytes(&connect_response(5)).unwrap();
    client.add_identity("digest", Bytes::from_static(b"joe:secret"));
    send_with_watch(
        &mut client,
        OpCode::AddWatch,
        WatchMode::Persistent,
        "/stays",
    );
    client.on_connection_closed();
    client.on_connected();
    client.on_bytes(&connect_response(0)).unwrap();
    assert_eq!(
        drain_events(&mut client).last(),
        Some(&ClientEvent::Expired)
    );
    assert_eq!(client.session(), &SessionState::default());
    client.on_connection_closed();
    client.on_connected();
    client.take_output();
    client.on_bytes(&connect_response(6)).unwrap();
    assert_eq!(sent_requests(&mut client).len(), 1, "the identity");
}

#[test]
fn given_session_is_resumed() {
    let mut client = Client::new(10_000, false);
    let session = SessionState {
        id: SessionId(5),
        passwd: Bytes::from_static(b"0123456789abcdef"),
        last_zxid: Zxid(8),
    };
    client.set_session(session.clone());
    client.on_connected();
    assert_eq!(client.take_output(), session.connect_frame(10_000));
}

#[test]
fn raw_requests_are_answered_and_not_repeated() {
    let mut client = Client::new(10_000, false);
    client.on_connected();
    client.on_bytes(&connect_response(5)).unwrap();
    drain_events(&mut client);

    for (op, expected, zxid, last_zxid) in [
        (OpCode::Sasl, Xid(1), 0, 0),
        (OpCode::Auth, xid::AUTH, 0, 0),
        (OpCode::SetWatches, xid::SET_WATCHES, 7, 7),
        (OpCode::Ping, xid::PING, 8, 7),
        (OpCode::Sync, Xid(5), 9, 9),
    ] {
        assert_eq!(client.send_raw(op, |_| ()), expected);
        client.on_bytes(&reply(expected, zxid, 0)).unwrap();
        let events = drain_events(&mut client);
        assert!(matches!(&events[..], [ClientEvent::Answer(answer)] if answer.xid == expected));
        assert_eq!(client.session().last_zxid, Zxid(last_zxid), "{op:?}");
    }

    client.on_connection_closed();
    client.on_connected();
    client.take_output();
    client.on_bytes(&connect_response(5)).unwrap();
    assert_eq!(sent_requests(&mut client), []);
}

#[test]
fn unsolicited_response_is_an_error() {
    let mut client = Client::new(10_000, false);
    client.on_connected();
    client.on_bytes(&connect_response(5)).unwrap();
    assert!(client.on_bytes(&reply(Xid(77), 1, 0)).is_err());
    assert!(client.on_bytes(&frame(|out| out.int(1))).is_err());
}

#[test]
fn many_watches_take_several_requests() {
    let mut watches = Watches::default();
    for n in 0..3000 {
        watches.add(WatchMode::Child, format!("/{n:0100}"), true);
    }
    let requests = watches.to_requests(Zxid(1));
    let count: usize = requests.iter().map(|request| request.child.len()).sum();
    assert_eq!((requests.len(), count), (3, 3000));
}

/// Acts as a server on which `bob` has `password`, until the client's SASL exchange succeeds or
/// fails.
fn run_sasl_exchange(client: &mut Client, password: &str) {
    let config = SaslConfig {
        mechanism: Mechanism::DigestMd5 {
            users: [("bob".to_owned(), password.into())].into(),
            place: "the test".to_owned(),
        },
        ..SaslConfig::default()
    };
    let mut exchange = Exchange::default();
    client.on_connected();
    client.take_output();
    client.on_bytes(&connect_response(5)).unwrap();
    while !client.is_attached() {
        let [(number, op, body)] = sent_requests(client).try_into().unwrap();
        assert_eq!(op, OpCode::Sasl.code(), "no other request may precede SASL");
        let token = SaslToken::from_slice(&body).unwrap().token.unwrap();
        let step = exchange.step(&config, &token, || "n".to_owned());
        let (err, token) = match step {
            Ok(SaslStep::Challenge(token)) => (0, Some(token.into())),
            Ok(SaslStep::Known(_, token)) => (0, token.map(Into::into)),
            Ok(SaslStep::Ask | SaslStep::Absent) => (0, None),
            Err(_) => (ErrorCode::AuthFailed.code(), None),
        };
        let answer = frame(|out| {
            let (xid, zxid) = (Xid(number), Zxid(0));
            ReplyHeader { xid, zxid, err }.encode(out);
            SaslToken { token }.encode(out);
        });
        client.on_bytes(&answer).unwrap();
        if err != 0 {
            return;
        }
    }
}

#[test]
fn sasl_runs_first_on_every_connection() {
    let mut client = Client::new(10_000, false);
    client.set_sasl_login(SaslCredentials {
        user: "bob".to_owned(),
        password: Secret::from("b"),
        nonces: NonceKey::default(),
    });
    run_sasl_exchange(&mut client, "b");
    let (is_new, read_only) = (true, false);
    let attached = ClientEvent::Attached { is_new, read_only };
    assert_eq!(drain_events(&mut client), [attached]);
    client.add_identity("digest", Bytes::from_static(b"joe:secret"));
    client.on_connection_closed();
    run_sasl_exchange(&mut client, "b");
    assert_eq!(sent_requests(&mut client).len(), 1, "the other identity");
    client.on_connection_closed();
    drain_events(&mut client);
    run_sasl_exchange(&mut client, "another");
    let events = drain_events(&mut client);
    assert!(
        matches!(&events[..], [ClientEvent::NoLogin(why)] if why.contains("\"bob\"")),
        "{events:?}"
    );
}
