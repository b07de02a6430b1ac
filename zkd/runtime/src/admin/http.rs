//! HTTP/1.1 server for the admin and metrics ports, with connection limits and timeouts.
//!
//! Invariant: no client holds a connection slot indefinitely. The request head and each body chunk
//! must arrive within `admin.idleTimeout`. The kernel closes a connection whose client reads
//! nothing of a response for the same time.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use zkd_proto::log;

use super::acceptor::{AcceptedConnection, HttpAcceptor};
use super::body::Body;
use super::connection_limit::{ActiveRequest, ConnectionLimiter, ConnectionPermit};
use crate::net::{self, PortListener, Stream};
use crate::status_source::StatusSource;

/// Maximum size of a request head, in bytes.
const HEAD_MAX: usize = 16 << 10;

/// How long input is drained after the last response before the socket is closed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Header in which proxies pass the client's address.
const FORWARDED_FOR: &str = "X-Forwarded-For";

/// Request handler of one HTTP port.
pub(super) trait Handler: Send + Sync + 'static {
    fn handle(&self, request: HttpRequest) -> impl Future<Output = Response<Body>> + Send;
}

/// HTTP request with its peer's address and certificates.
pub(super) struct HttpRequest {
    pub(super) inner: Request<Incoming>,
    pub(super) peer: IpAddr,
    /// The client's certificate chain, leaf first.
    pub(super) certificates: Arc<[CertificateDer<'static>]>,
    /// Timeout for each chunk of the request body.
    pub(super) body_chunk_timeout: Duration,
}

impl HttpRequest {
    pub(super) fn path(&self) -> &str {
        self.inner.uri().path()
    }

    pub(super) fn method(&self) -> &Method {
        self.inner.method()
    }

    /// Returns the client's address. A proxy appends it to any `X-Forwarded-For` values that the
    /// client supplied, so only the last value is trusted.
    ///
    /// # Errors
    /// If the last value is not an address.
    pub(super) fn client_address(&self, is_behind_proxy: bool) -> Result<IpAddr, String> {
        let mut headers = self.inner.headers().get_all(FORWARDED_FOR).iter();
        let Some(last) = headers.next_back().filter(|_| is_behind_proxy) else {
            return Ok(self.peer);
        };
        let text = String::from_utf8_lossy(last.as_bytes());
        let last = text.rsplit(',').next().unwrap_or_default().trim();
        let with_port = || last.parse().map(|address: SocketAddr| address.ip());
        let address = last.parse().or_else(|_| with_port());
        address.map_err(|_| format!("{FORWARDED_FOR} ends with {last:?}: expected an address"))
    }

    /// Returns the raw value of a query parameter. No command has a parameter that needs
    /// percent-decoding.
    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        query_parameter(self.inner.uri().query()?, name)
    }
}

/// Returns the raw value of a parameter in the query part of a URL.
pub(super) fn query_parameter<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
}

/// Spawns a task that serves HTTP on `port` until the process exits.
pub(super) fn spawn_http_server(
    mut port: PortListener,
    acceptor: HttpAcceptor,
    handler: Arc<impl Handler>,
    status: &Arc<StatusSource>,
    connections_max: usize,
) {
    let limiter = ConnectionLimiter::new(connections_max);
    let server = Arc::new(HttpServer {
        acceptor,
        idle_timeout: Duration::from_millis(status.startup_config.admin.idle_timeout_ms),
        status: Arc::clone(status),
    });

    tokio::spawn(async move {
        loop {
            let (stream, peer) = port.next_connection().await;
            let permit = limiter.admit().await;
            let server = Arc::clone(&server);
            let handler = Arc::clone(&handler);
            tokio::spawn(async move {
                tokio::select! {
                    () = server.serve_connection(stream, peer, &permit, &*handler) => {}
                    () = permit.wait_until_evicted() => {
                        log::debug!(%peer, "evicted an idle HTTP connection to admit a new one");
                    }
                }
            });
        }
    });
}

/// State shared by all connections of one HTTP port.
struct HttpServer {
    acceptor: HttpAcceptor,
    idle_timeout: Duration,
    status: Arc<StatusSource>,
}

impl HttpServer {
    async fn serve_connection(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        permit: &ConnectionPermit,
        handler: &impl Handler,
    ) {
        let timeout = self.idle_timeout;
        // Serve the connection even if its socket options cannot be set.
        let _ = net::set_socket_options(&stream, timeout);

        let accept = self
            .acceptor
            .detect_tls_and_handshake(stream, timeout, &self.status.metrics);
        let AcceptedConnection {
            stream,
            certificates,
            plaintext_forbidden_by,
        } = match accept.await {
            Ok(accepted) => accepted,
            Err(error) => return net::log_rejected(self.acceptor.name, peer, &error),
        };
        if let Some(setting) = plaintext_forbidden_by {
            let what = format!("the client uses plain HTTP, but {setting} requires TLS");
            net::log_rejected(self.acceptor.name, peer, &io::Error::other(what));
        }

        let service = service_fn(|request| {
            let active = permit.start_request();
            let request = HttpRequest {
                inner: request,
                peer: peer.ip(),
                certificates: Arc::clone(&certificates),
                body_chunk_timeout: timeout,
            };
            Box::pin(async move {
                let response = match plaintext_forbidden_by {
                    Some(_) => text(StatusCode::BAD_REQUEST, "This port accepts only HTTPS.\n"),
                    None => handler.handle(request).await,
                };
                Ok::<_, Infallible>(response.map(|body| with_guard(body, active)))
            })
        });

        let mut connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(timeout)
            .max_buf_size(HEAD_MAX)
            .keep_alive(plaintext_forbidden_by.is_none())
            .serve_connection(TokioIo::new(stream), service);
        if let Err(error) = poll_fn(|cx| connection.poll_without_shutdown(cx)).await {
            log::debug!(%peer, %error, "HTTP connection closed with an error");
        }
        drain_and_close(connection.into_parts().io.into_inner()).await;
    }
}

/// Closes a connection whose client may still be sending. Unread input would make the kernel send a
/// TCP reset, and the client would never see the error response.
async fn drain_and_close(mut stream: Stream) {
    let drain = async {
        stream.shutdown().await?;
        let mut rest = vec![0; HEAD_MAX];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain).await;
}

/// Wraps `body` so that the request stays active until the whole body has been sent.
fn with_guard(
    body: Body,
    guard: ActiveRequest,
) -> impl hyper::body::Body<Data = Bytes, Error = io::Error> {
    body.map_err(move |error| {
        let _guard = &guard;
        error
    })
}

/// Builds a response with the given content type.
pub(super) fn response(
    status: StatusCode,
    content_type: &'static str,
    text: impl Into<Body>,
) -> Response<Body> {
    let mut response = Response::new(text.into());
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static(content_type);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// Builds a plain-text response.
pub(super) fn text(status: StatusCode, text: &str) -> Response<Body> {
    response(status, "text/plain; charset=utf-8", text.to_owned())
}
