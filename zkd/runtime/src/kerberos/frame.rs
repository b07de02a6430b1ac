//! Framing of the messages between the server and its Kerberos helper process.
//!
//! Each frame has an exchange id and a bounded length. The format is private: both sides are the
//! same executable.

use std::io;

use zkd_state::auth::sasl::kerberos::{GssOutcome, Identity};

/// Maximum token length in bytes. Windows tokens, which list all groups of a user, reach 48,000.
pub(crate) const TOKEN_MAX: usize = 64 << 10;
/// Length of the frame header: an 8-byte exchange id and a 4-byte body length.
pub(super) const HEADER_LEN: usize = 12;
/// Exchange id of the helper's warnings, which respond to no request.
pub(super) const NOTICE_ID: u64 = u64::MAX;
/// Maximum body length. A response may contain names in addition to a token.
const BODY_MAX: usize = TOKEN_MAX + 4096;

/// The helper's response to a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HelperResponse {
    /// Send this token to the peer, and pass its reply to the helper.
    Token(Vec<u8>),
    /// Send this final token to the peer, which is now authenticated.
    FinalToken(Vec<u8>),
    /// The peer authenticated with this identity.
    Authenticated(Identity),
    /// Authentication failed for this reason.
    Failed(String),
}

/// Encodes a request frame that carries `token`.
pub(super) fn encode_request(exchange: u64, token: &[u8]) -> Vec<u8> {
    encode_frame(exchange, &[token])
}

fn encode_frame(exchange: u64, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let length = u32::try_from(length).unwrap_or(u32::MAX); // exceeds the limit, so is rejected
    let mut frame = exchange.to_be_bytes().to_vec();
    frame.extend(length.to_be_bytes());
    frame.extend(parts.concat());
    frame
}

/// Decodes a frame header into the exchange id and the body length.
pub(super) fn decode_header(bytes: [u8; HEADER_LEN]) -> io::Result<(u64, usize)> {
    let (exchange, length) = bytes.split_at(8);
    let number = |bytes: &[u8]| {
        let digits = bytes.iter();
        digits.fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    };
    let length = usize::try_from(number(length)).unwrap_or(usize::MAX);
    if length > BODY_MAX {
        return Err(invalid_frame());
    }
    Ok((number(exchange), length))
}

fn invalid_frame() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "invalid Kerberos helper frame")
}

impl HelperResponse {
    /// Converts the response to the outcome of verifying an incoming client's token.
    pub(crate) fn into_outcome(self) -> Result<GssOutcome, String> {
        match self {
            Self::Token(token) => Ok(GssOutcome::Challenge(token)),
            Self::Authenticated(identity) => Ok(GssOutcome::Known(identity)),
            Self::Failed(why) => Err(why),
            Self::FinalToken(_) => {
                Err("unexpected initiator token while accepting a client".to_owned())
            }
        }
    }

    pub(super) fn to_frame(&self, exchange: u64) -> Vec<u8> {
        match self {
            Self::Token(token) => encode_frame(exchange, &[b"t", token]),
            Self::FinalToken(token) => encode_frame(exchange, &[b"l", token]),
            Self::Failed(what) => encode_frame(exchange, &[b"r", what.as_bytes()]),
            Self::Authenticated(identity) => {
                let Identity {
                    principal,
                    local_name,
                    acts_as,
                } = identity;
                let local_name = local_name.as_deref().unwrap_or_default();
                let text = format!("k{principal}\0{local_name}\0{acts_as}");
                encode_frame(exchange, &[text.as_bytes()])
            }
        }
    }

    pub(super) fn decode(body: &[u8]) -> io::Result<Self> {
        let (kind, rest) = body.split_first().ok_or_else(invalid_frame)?;
        let text = || String::from_utf8_lossy(rest).into_owned();
        Ok(match kind {
            b't' => Self::Token(rest.to_vec()),
            b'l' => Self::FinalToken(rest.to_vec()),
            b'r' => Self::Failed(text()),
            b'k' => {
                let text = text();
                let mut parts = text.splitn(3, '\0').map(str::to_owned);
                let mut part = || parts.next().ok_or_else(invalid_frame);
                Self::Authenticated(Identity {
                    principal: part()?,
                    local_name: Some(part()?).filter(|name| !name.is_empty()),
                    acts_as: part()?,
                })
            }
            _ => return Err(invalid_frame()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_round_trip() {
        let known = |local_name: Option<&str>| {
            HelperResponse::Authenticated(Identity {
                principal: "bob@R".to_owned(),
                local_name: local_name.map(str::to_owned),
                acts_as: "bob\0@R".to_owned(),
            })
        };
        for response in [
            HelperResponse::Token(vec![0, 1]),
            HelperResponse::FinalToken(Vec::new()),
            HelperResponse::Failed("no".to_owned()),
            known(Some("bob")),
            known(None),
        ] {
            let frame = response.to_frame(1 << 40);
            let (exchange, length) = decode_header(*frame.first_chunk().unwrap()).unwrap();
            assert_eq!((exchange, length), (1 << 40, frame.len() - HEADER_LEN));
            assert_eq!(
                HelperResponse::decode(&frame[HEADER_LEN..]).unwrap(),
                response
            );
        }
        assert!(HelperResponse::decode(b"").is_err() && HelperResponse::decode(b"kx").is_err());
        assert!(decode_header([0xff; HEADER_LEN]).is_err());
    }
}
