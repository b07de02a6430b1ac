//! The first message on an election connection: the dialer's id and its dial-back addresses.
//!
//! Counterpart: `QuorumCnxManager.InitialMessage`.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};
use zkd_config::bracket_host;
use zkd_proto::ids::ServerId;
use zkd_proto::jute::Writer;

/// Protocol version with one address.
const PROTOCOL_V1: i64 = -65536;
/// Protocol version with any number of addresses.
const PROTOCOL_V2: i64 = -65535;
/// First byte of a TLS handshake. A server id that starts with it would have 19 digits.
const TLS_HANDSHAKE: u8 = 0x16;
/// Maximum length of the address list, in bytes.
const ADDRESSES_LENGTH_MAX: i32 = 2048;
/// Server id that an observer without an id sends (`Long.MAX_VALUE`).
pub(super) const ANONYMOUS: ServerId = ServerId(i64::MAX);
/// Wildcard hosts, which cannot be dialed back (ZOOKEEPER-2164).
const WILDCARDS: [&str; 3] = ["0.0.0.0", "::", "0:0:0:0:0:0:0:0"];

/// Decoded initial message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InitialMessage {
    pub(super) sid: ServerId,
    /// Hosts and ports for a dial-back; empty if the peer runs ZooKeeper 3.4.
    pub(super) addresses: Vec<(String, u16)>,
}

/// Reason why an initial message could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum InitialMessageError {
    #[error("the connection closed during the initial message: {0}")]
    Io(#[from] io::Error),
    #[error("the peer uses TLS, but this port does not (sslQuorum, portUnification)")]
    UnexpectedTls,
    #[error("Got unrecognized protocol version {0}")]
    Protocol(i64),
    #[error("Unreasonable buffer length: {0} (for the address list)")]
    Length(i32),
    #[error("{0:?} is not host:port")]
    Address(String),
}

impl InitialMessage {
    /// Encodes this server's initial message.
    pub(super) fn encode(my_id: ServerId, addresses: &[(String, u16)]) -> Vec<u8> {
        let texts = addresses
            .iter()
            .map(|(host, port)| format!("{}:{port}", bracket_host(host)));
        let mut bytes = Vec::new();
        let mut out = Writer::new(&mut bytes);
        out.long([PROTOCOL_V1, PROTOCOL_V2][usize::from(addresses.len() > 1)]);
        out.long(my_id.0);
        out.string(&texts.collect::<Vec<_>>().join("|"));
        bytes
    }

    /// Reads the initial message. Returns `None` if the peer closed the connection without sending
    /// anything (a port probe, or a peer that found itself already connected).
    pub(super) async fn read(
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Result<Option<Self>, InitialMessageError> {
        let mut first = [0; 8];
        if stream.read(&mut first[..1]).await? == 0 {
            return Ok(None);
        }
        stream.read_exact(&mut first[1..]).await?;
        if first[0] == TLS_HANDSHAKE {
            return Err(InitialMessageError::UnexpectedTls);
        }

        // The oldest format has no protocol version, and consists only of the server id.
        let protocol = i64::from_be_bytes(first);
        if protocol >= 0 {
            let sid = ServerId(protocol);
            let addresses = Vec::new();
            return Ok(Some(Self { sid, addresses }));
        }
        if protocol != PROTOCOL_V1 && protocol != PROTOCOL_V2 {
            return Err(InitialMessageError::Protocol(protocol));
        }

        let sid = ServerId(stream.read_i64().await?);
        let length = stream.read_i32().await?;
        if !(1..=ADDRESSES_LENGTH_MAX).contains(&length) {
            return Err(InitialMessageError::Length(length));
        }
        let mut text = vec![0; usize::try_from(length).expect("checked above")];
        stream.read_exact(&mut text).await?;
        let addresses = parse_addresses(&String::from_utf8_lossy(&text))?;
        Ok(Some(Self { sid, addresses }))
    }
}

fn parse_addresses(text: &str) -> Result<Vec<(String, u16)>, InitialMessageError> {
    let mut addresses = Vec::new();
    for part in text.split('|') {
        let bad = || InitialMessageError::Address(part.to_owned());
        let (host, port) = part.rsplit_once(':').ok_or_else(bad)?;
        let port = port.parse().map_err(|_| bad())?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        if host.is_empty() {
            return Err(bad());
        }
        if !WILDCARDS.contains(&host) {
            addresses.push((host.to_owned(), port));
        }
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(host: &str, port: u16) -> (String, u16) {
        (host.to_owned(), port)
    }

    #[test]
    fn encoding_matches_apache_captures() {
        // From capture A-393, stream 001: server 2.
        let mut expected = vec![0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0, 0];
        expected.extend_from_slice(&[0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 15]);
        expected.extend_from_slice(b"127.0.0.1:21122");
        assert_eq!(
            InitialMessage::encode(ServerId(2), &[address("127.0.0.1", 21122)]),
            expected
        );
        // From capture E-393, stream 001: server 3 with two addresses.
        let both = [
            address("0:0:0:0:0:0:0:1", 21123),
            address("127.0.0.1", 21123),
        ];
        let bytes = InitialMessage::encode(ServerId(3), &both);
        assert_eq!(bytes[..8], (-65535i64).to_be_bytes());
        assert_eq!(
            &bytes[20..],
            b"[0:0:0:0:0:0:0:1]:21123|127.0.0.1:21123".as_slice()
        );
        let text = String::from_utf8(bytes[20..].to_vec()).unwrap();
        assert_eq!(parse_addresses(&text).unwrap(), both);
    }

    #[test]
    fn drops_wildcards_and_rejects_invalid_addresses() {
        assert_eq!(
            parse_addresses("0.0.0.0:1|h:2|[::]:3").unwrap(),
            [address("h", 2)]
        );
        for bad in ["", "h", "h:", "h:70000", ":1", "h:1|"] {
            assert!(parse_addresses(bad).is_err(), "{bad:?}");
        }
    }
}
