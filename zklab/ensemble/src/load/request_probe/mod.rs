//! Probes that show whether one server responds to each kind of request, and responds correctly.

mod error;
mod features;
mod model;
mod script;
mod script_client;

use std::net::SocketAddr;
use std::time::Duration;

use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Xid;
use zkd_proto::jute::Reader;
use zkd_proto::record::opcode::OpCode;
use zklab_check::history::OpKind;
use zklab_net::probe::login::Login;
use zklab_net::probe::session::{Session, SessionError};

use self::error::has_lost_connection;
pub use self::error::{ProbeError, ProbeResult};
pub use self::features::ServerFeatures;
pub use self::script_client::probe_semantics;
use super::probe_writer::ABSENT_PATH;
use super::request::LoadRequest;

/// Opens and resumes a session, sends each kind of request, and closes it. Fails with the name and
/// the error of the first request that does not get its correct response within `timeout`.
pub async fn probe_requests(address: SocketAddr, timeout: Duration, login: &Login) -> ProbeResult {
    let result = send_each_kind(address, timeout, login, usize::MAX).await;
    if has_lost_connection(&result) {
        return send_each_kind(address, timeout, login, 1).await;
    }
    result
}

async fn send_each_kind(
    address: SocketAddr,
    timeout: Duration,
    login: &Login,
    batch_max: usize,
) -> ProbeResult {
    use OpKind::{Children, Create, Delete, Exists, Get, Multi, Set};
    let failed = |request: &str, error| (request.to_owned(), ProbeError::Failed(error));

    let session = login.open(address, timeout, None, timeout).await;
    let state = session
        .map_err(|error| failed("connect", error))?
        .session_state();
    let session = login.open(address, timeout, Some(&state), timeout).await;
    let mut session = session.map_err(|error| failed("reconnect", error))?;

    let ping = session.call(OpCode::Ping, |_| ()).await;
    ping.map_err(|error| failed("ping", error))?;

    // Each write takes a round trip to the quorum, so the requests are sent together.
    let kinds = [
        Get,
        Exists,
        Children,
        Create,
        Set,
        Multi,
        Delete,
        OpKind::Sync,
    ];
    for batch in kinds.chunks(batch_max) {
        let mut pending = Vec::new();
        for &kind in batch {
            let request = request_without_effect(kind);
            let xid = session.send(request.opcode(), |out| request.encode(0, out));
            pending.push((xid, request));
        }
        for (xid, request) in pending {
            match receive(&mut session, xid, &request).await {
                Err(error) if error.has_code(ErrorCode::NoNode) => {}
                result => result.map_err(|error| failed(request.kind.as_str(), error))?,
            }
        }
    }

    // A server may close the connection before it sends this response.
    let _ = session.close().await;
    Ok(())
}

fn request_without_effect(kind: OpKind) -> LoadRequest {
    let mut request = LoadRequest::new(kind, ABSENT_PATH);
    request
        .parts
        .push(LoadRequest::new(OpKind::Set, ABSENT_PATH));
    request
}

async fn receive(
    session: &mut Session,
    xid: Xid,
    request: &LoadRequest,
) -> Result<(), SessionError> {
    let response = session.receive(xid).await?.into_success()?;
    match request
        .decode_response(&mut Reader::new(&response.body))?
        .code
    {
        0 => Ok(()),
        code => Err(SessionError::Refused(code)),
    }
}
