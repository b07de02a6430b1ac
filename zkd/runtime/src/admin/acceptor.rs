//! Detects TLS on an HTTP port from the first byte (port unification) and performs the handshake.
//!
//! Invariant: a connection that uses the wrong protocol is logged, and gets an error response if
//! the client can read one.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::net::TcpStream;
use zkd_state::metrics::Metrics;

use crate::net::Stream;
use crate::tls::{self, ReloadableTls, TlsMode};

/// TLS settings for accepting connections on one HTTP port.
pub(super) struct HttpAcceptor {
    /// The name of the port, for the log.
    pub(super) name: &'static str,
    /// TLS context, if the port supports HTTPS.
    pub(super) tls: Option<Arc<ReloadableTls>>,
    /// The configuration line that forbids plain HTTP, if any.
    pub(super) https_only_setting: Option<&'static str>,
    /// Hint for the log when a client tries HTTPS on a plaintext port, such as the keys that enable
    /// it.
    pub(super) https_hint: &'static str,
}

/// Accepted connection, after the TLS handshake if there was one.
pub(super) struct AcceptedConnection {
    pub(super) stream: Stream,
    /// The client's certificate chain, leaf first.
    pub(super) certificates: Arc<[CertificateDer<'static>]>,
    /// The configuration line that forbids this plaintext connection. If set, every request gets an
    /// error response.
    pub(super) plaintext_forbidden_by: Option<&'static str>,
}

impl HttpAcceptor {
    /// Accepts a connection whose first byte arrives within `timeout`.
    pub(super) async fn detect_tls_and_handshake(
        &self,
        stream: TcpStream,
        timeout: Duration,
        metrics: &Metrics,
    ) -> io::Result<AcceptedConnection> {
        let mut first = [0];
        let count = tokio::time::timeout(timeout, stream.peek(&mut first)).await;
        let count = count.map_err(|_| {
            let what = format!(
                "the client sent no data within {} ms (admin.idleTimeout)",
                timeout.as_millis()
            );
            io::Error::new(ErrorKind::TimedOut, what)
        })??;
        if count == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }

        let is_secure = tls::begins_handshake(first[0]);
        match &self.tls {
            Some(context) if is_secure => {
                let secure = context.accept(stream, TlsMode::TlsOnly).await?;
                let secure = secure.expect("TLS-only mode never returns a plaintext stream");
                let chain = tls::peer_chain(&secure).unwrap_or_default();
                Ok(AcceptedConnection {
                    certificates: chain.into(),
                    stream: secure.into(),
                    plaintext_forbidden_by: None,
                })
            }
            None if is_secure => {
                let what = format!(
                    "the client uses TLS, but this port does not ({})",
                    self.https_hint
                );
                Err(io::Error::new(ErrorKind::InvalidData, what))
            }
            context => {
                if context.is_some() {
                    metrics.insecure_admin_count.increment();
                }
                Ok(AcceptedConnection {
                    stream: Stream::Plain(stream),
                    certificates: Arc::default(),
                    plaintext_forbidden_by: self.https_only_setting,
                })
            }
        }
    }
}
