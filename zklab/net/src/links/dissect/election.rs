//! Decodes the election port: the initiator's handshake (`InitialMessage`), any SASL
//! packets, and then framed notifications. See Apache ZooKeeper's `QuorumCnxManager` and
//! `FastLeaderElection`.

use zkd_proto::record::quorum::AUTH_MAGIC;

use super::quorum::checked_length;
use super::scan::{MessageHeader, ScanError, ScanItem, ScanStep, i32_at, i64_at};
use super::{Ballot, MessageType, ObservationKind, VoteState};

/// Maximum frame length that Apache ZooKeeper accepts.
const FRAME_MAX: i32 = 524_288;
/// Maximum length of the address in the handshake.
const ADDRESS_MAX: i32 = 2048;
/// Length of a notification up to its configuration.
const VOTE_BYTES_BEFORE_CONFIG: usize = 44;
/// Length of the shortest notification, that of version 3.4.
const VOTE_BYTES_MIN: i32 = 28;

/// First half of the magic of a SASL packet, which is far above any frame length.
const AUTH_MAGIC_START: i32 = (AUTH_MAGIC >> 32) as i32;

/// Parser state for the election port: what the next bytes are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ElectionParserState {
    /// The protocol version, or just the sid in the legacy handshake.
    Handshake,
    /// The sid and the length of the address.
    SidAndAddressLength,
    /// The rest of a SASL packet's magic, its status and the length of its token.
    AuthHeader,
    /// The end of the handshake or a SASL packet, after the address or the token has been skipped.
    HandshakeEnd,
    /// The length of a frame.
    FrameLength,
    /// A notification, in a frame of this length.
    Vote(u32),
    /// The end of the frame, after its remainder has been skipped.
    FrameEnd(Option<Ballot>),
}

impl ElectionParserState {
    pub(super) fn initial(is_initiator: bool) -> Self {
        if is_initiator {
            Self::Handshake
        } else {
            Self::FrameLength
        }
    }

    pub(super) fn bytes_needed(self) -> usize {
        match self {
            Self::Handshake => 8,
            _ => 4,
        }
    }

    pub(super) fn awaits_header(self) -> bool {
        matches!(self, Self::FrameLength | Self::Vote(_))
    }

    pub(super) fn on_bytes(&mut self, bytes: &[u8]) -> Result<ScanStep, ScanError> {
        match *self {
            Self::Handshake if i64_at(bytes, 0) >= 0 => Ok(self.on_end(None)),
            Self::Handshake => {
                *self = Self::SidAndAddressLength;
                Ok(ScanStep::skip_and_want(0, 12))
            }
            Self::SidAndAddressLength => match i32_at(bytes, 8) {
                length @ 1..=ADDRESS_MAX => {
                    *self = Self::HandshakeEnd;
                    Ok(ScanStep::skip_and_want(length.unsigned_abs().into(), 0))
                }
                _ => Err("invalid address length in an election handshake"),
            },
            Self::HandshakeEnd => Ok(self.on_end(None)),
            Self::AuthHeader => {
                let length = checked_length(i32_at(bytes, 8), "invalid SASL token length")?;
                *self = Self::HandshakeEnd;
                Ok(ScanStep::skip_and_want(length.into(), 0))
            }
            Self::FrameLength => match i32_at(bytes, 0) {
                AUTH_MAGIC_START => {
                    *self = Self::AuthHeader;
                    Ok(ScanStep::skip_and_want(0, 12))
                }
                length @ VOTE_BYTES_MIN..=FRAME_MAX => {
                    let length = length.unsigned_abs();
                    *self = Self::Vote(length);
                    Ok(ScanStep::skip_and_want(
                        0,
                        (length as usize).min(VOTE_BYTES_BEFORE_CONFIG),
                    ))
                }
                _ => Err("invalid election notification length"),
            },
            Self::Vote(length) => {
                let ballot = parse_ballot(bytes)?;
                *self = Self::FrameEnd(Some(ballot));
                Ok(ScanStep {
                    item: ScanItem::Header(MessageHeader {
                        message_type: MessageType::Vote,
                        zxid: ballot.zxid,
                    }),
                    skip: u64::from(length) - bytes.len() as u64,
                    want: 0,
                })
            }
            Self::FrameEnd(ballot) => Ok(self.on_end(ballot)),
        }
    }

    fn on_end(&mut self, ballot: Option<Ballot>) -> ScanStep {
        *self = Self::FrameLength;
        ScanStep {
            item: ScanItem::End(ballot.map(ObservationKind::Vote)),
            skip: 0,
            want: 4,
        }
    }
}

/// Parses a notification up to its configuration. The shortest form has no epoch, so that of the
/// zxid is used.
fn parse_ballot(bytes: &[u8]) -> Result<Ballot, ScanError> {
    let state = match i32_at(bytes, 0) {
        0 => VoteState::Looking,
        1 => VoteState::Following,
        2 => VoteState::Leading,
        3 => VoteState::Observing,
        _ => return Err("unknown state in an election notification"),
    };
    let zxid = i64_at(bytes, 12);
    Ok(Ballot {
        claim: state,
        leader: i64_at(bytes, 4),
        zxid,
        round: i64_at(bytes, 20),
        epoch: if bytes.len() >= 36 {
            i64_at(bytes, 28)
        } else {
            zxid >> 32
        },
    })
}
