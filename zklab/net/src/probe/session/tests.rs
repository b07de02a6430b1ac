//! Tests of a session against a scripted server at the other end of an in-memory stream.

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use zkd_proto::client::frame;
use zkd_proto::jute::Record;
use zkd_proto::record::proto::{ConnectRequest, ConnectResponse, ReplyHeader, WatcherEvent, xid};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);

impl ServerStream for DuplexStream {
    fn disable_delay(&self) -> io::Result<()> {
        Ok(())
    }
}

async fn read_frame(server: &mut DuplexStream) -> Vec<u8> {
    let mut bytes = vec![0; server.read_u32().await.unwrap() as usize];
    server.read_exact(&mut bytes).await.unwrap();
    bytes
}

/// Connects to a server that responds with the session `id`, of which 0 means expired. Returns the
/// server's end of the stream, and the request that it has received.
async fn connect(session: &mut Session, id: i64) -> (DuplexStream, ConnectRequest) {
    let (client, mut server) = duplex(256);
    let response = ConnectResponse {
        protocol_version: 0,
        timeout_ms: 4_000,
        session_id: SessionId(id),
        passwd: Some(Bytes::from_static(&[1; 16])),
        read_only: Some(false),
    };
    let bytes = frame(|out| response.encode(out));
    server.write_all(&bytes).await.unwrap();

    let result = session.connect(async { Ok(client) }).await;
    assert_eq!(matches!(result, Err(SessionError::Expired)), id == 0);
    assert_eq!(session.is_connected(), id != 0);

    let request = ConnectRequest::from_slice(&read_frame(&mut server).await).unwrap();
    (server, request)
}

fn reply(xid: Xid, zxid: i64) -> Vec<u8> {
    let header = ReplyHeader {
        xid,
        zxid: Zxid(zxid),
        err: 0,
    };
    let event = WatcherEvent {
        kind: 3,
        state: 3,
        path: "/a".to_owned(),
    };
    frame(|out| {
        header.encode(out);
        if xid == xid::NOTIFICATION {
            event.encode(out);
        }
    })
}

#[tokio::test]
async fn reconnect_reports_only_the_zxid_that_was_taken() {
    let mut session = Session::new(TIMEOUT, TIMEOUT);
    let (mut server, _) = connect(&mut session, 5).await;
    let first = session.send(OpCode::Sync, |_| ());
    let second = session.send(OpCode::Sync, |_| ());
    let replies = [
        reply(first, 7),
        reply(xid::NOTIFICATION, 8),
        reply(second, 8),
    ];
    server.write_all(&replies.concat()).await.unwrap();
    session.receive(first).await.unwrap();

    let (_server, request) = connect(&mut session, 5).await;
    assert_eq!(request.session_id, SessionId(5));
    assert_eq!(request.last_zxid_seen, Zxid(7));
    assert!(!session.take_watch_event());
    assert!(session.send(OpCode::Sync, |_| ()).0 > second.0);
}

#[tokio::test]
async fn connection_after_an_expiry_creates_a_session() {
    let mut session = Session::new(TIMEOUT, TIMEOUT);
    connect(&mut session, 5).await;
    connect(&mut session, 0).await;
    assert_eq!(session.id(), None);

    let (_, request) = connect(&mut session, 6).await;
    assert_eq!(request.session_id, SessionId::NONE);
    assert_eq!(session.granted_timeout(), Duration::from_secs(4));
}

#[tokio::test]
async fn responses_precede_the_loss_of_the_connection() {
    let mut session = Session::new(TIMEOUT, TIMEOUT);
    let (mut server, _) = connect(&mut session, 5).await;
    let ping = session.send(OpCode::Ping, |_| ());
    let replies = [reply(xid::NOTIFICATION, 8), reply(ping, 8)];
    server.write_all(&replies.concat()).await.unwrap();
    drop(server);

    // The write fails, but the response has arrived.
    let response = session.receive(ping).await.unwrap();
    assert!(response.sent_us <= response.at_us);
    assert!(session.take_watch_event());

    let lost = session.next_event().await;
    assert!(matches!(lost, Err(SessionError::Broken(_))));
    assert!(!session.is_connected());
}

#[tokio::test]
async fn response_to_no_request_ends_the_connection() {
    let mut session = Session::new(TIMEOUT, TIMEOUT);
    let (mut server, _) = connect(&mut session, 5).await;
    server.write_all(&reply(Xid(9), 7)).await.unwrap();

    let event = session.next_event().await;
    assert!(matches!(event, Err(SessionError::Garbled(_))));
    assert!(!session.is_connected());
}

#[tokio::test]
async fn blocked_write_does_not_stop_the_reading() {
    let mut session = Session::new(TIMEOUT, TIMEOUT);
    let (mut server, _) = connect(&mut session, 5).await;
    let xids = Vec::from_iter((0..1_000).map(|_| session.send(OpCode::Sync, |_| ())));

    let serve = async {
        for xid in &xids {
            read_frame(&mut server).await;
            server.write_all(&reply(*xid, 7)).await.unwrap();
        }
    };
    let run = async {
        session.flush().await;
        session.receive(xids[999]).await.unwrap();
    };
    let both = timeout(TIMEOUT, async { tokio::join!(serve, run) });
    both.await.unwrap();
}
