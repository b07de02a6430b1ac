//! Incremental message scanner for input that is split at arbitrary points. It buffers a few header
//! bytes and skips the rest.
//!
//! A [`Scanner`] buffers at most [`BUFFER_MAX`] bytes, regardless of the message length. A
//! [`ParserState`] interprets the bytes.

use std::ops::ControlFlow;

use super::{MessageType, ObservationKind, election, quorum};

/// Maximum number of bytes that a scanner buffers.
pub(super) const BUFFER_MAX: usize = 48;

/// Type and zxid of a message, which are known before its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MessageHeader {
    pub(super) message_type: MessageType,
    pub(super) zxid: i64,
}

/// Result of one parsing step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScanItem {
    /// Nothing to report yet.
    Nothing,
    /// The header of a message.
    Header(MessageHeader),
    /// The end of a message, with its observation if it has one.
    End(Option<ObservationKind>),
}

/// Result of one parsing step, and the input that the next step needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ScanStep {
    /// What this step found.
    pub(super) item: ScanItem,
    /// Number of bytes to skip first.
    pub(super) skip: u64,
    /// Number of bytes to collect after that.
    pub(super) want: usize,
}

impl ScanStep {
    pub(super) fn skip_and_want(skip: u64, want: usize) -> Self {
        Self {
            item: ScanItem::Nothing,
            skip,
            want,
        }
    }
}

/// Reason why the bytes are invalid for the protocol.
pub(super) type ScanError = &'static str;

/// Parser state for one of the two protocols.
#[derive(Clone, Debug)]
pub(super) enum ParserState {
    /// The quorum port.
    Quorum(quorum::QuorumParserState),
    /// The election port.
    Election(election::ElectionParserState),
}

impl ParserState {
    /// Returns the state at the start of a flow. `is_initiator` is true if its sender opened the
    /// connection.
    pub(super) fn initial(election: bool, is_initiator: bool) -> Self {
        if election {
            Self::Election(election::ElectionParserState::initial(is_initiator))
        } else {
            Self::Quorum(quorum::QuorumParserState::INITIAL)
        }
    }

    /// Returns the state at a message boundary in the middle of a flow.
    pub(super) fn at_boundary(election: bool) -> Self {
        Self::initial(election, false)
    }

    fn bytes_needed(&self) -> usize {
        match self {
            Self::Quorum(_) => quorum::HEADER_BYTES,
            Self::Election(state) => state.bytes_needed(),
        }
    }

    fn on_bytes(&mut self, bytes: &[u8]) -> Result<ScanStep, ScanError> {
        match self {
            Self::Quorum(state) => state.on_bytes(bytes),
            Self::Election(state) => state.on_bytes(bytes),
        }
    }

    /// Returns true if the next bytes belong to a message header.
    fn awaits_header(&self) -> bool {
        match self {
            Self::Quorum(state) => *state == quorum::QuorumParserState::INITIAL,
            Self::Election(state) => state.awaits_header(),
        }
    }
}

/// Result of feeding a chunk of input to a scanner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScanResult {
    /// The whole chunk was consumed.
    Consumed,
    /// The callback stopped at the message that starts at this offset in the chunk. The offset is
    /// negative if the message started in an earlier chunk. The scanner is reset to the start of
    /// that message.
    StoppedByCallback(i64),
    /// The input is invalid.
    Invalid(ScanError),
}

/// Incremental parser for the messages of one flow.
#[derive(Clone, Debug)]
pub(super) struct Scanner {
    parser_state: ParserState,
    buffer: Vec<u8>,
    skip: u64,
    want: usize,
    /// Number of bytes of the current message consumed so far.
    message_bytes_consumed: u64,
}

impl Scanner {
    /// Creates a scanner that starts in the given state.
    pub(super) fn new(grammar: ParserState) -> Self {
        let want = grammar.bytes_needed();
        Self {
            parser_state: grammar,
            buffer: Vec::with_capacity(BUFFER_MAX),
            skip: 0,
            want,
            message_bytes_consumed: 0,
        }
    }

    /// Consumes a chunk. `emit` receives each item with the length of its message so far, and may
    /// return `Break` at a header.
    pub(super) fn feed(
        &mut self,
        bytes: &[u8],
        mut emit: impl FnMut(ScanItem, u64) -> ControlFlow<()>,
    ) -> ScanResult {
        let mut rest = bytes;
        loop {
            let skipped = usize::try_from(self.skip)
                .unwrap_or(usize::MAX)
                .min(rest.len());
            rest = &rest[skipped..];
            self.skip -= skipped as u64;
            self.message_bytes_consumed += skipped as u64;
            if self.skip > 0 || (rest.is_empty() && self.buffer.len() < self.want) {
                return ScanResult::Consumed;
            }

            // Parse in place, and copy only a field that is split across chunks.
            let missing = self.want - self.buffer.len();
            let step = if self.buffer.is_empty() && rest.len() >= self.want {
                self.parser_state.on_bytes(&rest[..self.want])
            } else {
                let taken = missing.min(rest.len());
                self.buffer.extend_from_slice(&rest[..taken]);
                if taken < missing {
                    self.message_bytes_consumed += taken as u64;
                    return ScanResult::Consumed;
                }
                self.parser_state.on_bytes(&self.buffer)
            };
            rest = &rest[missing..];
            self.message_bytes_consumed += missing as u64;
            self.buffer.clear();

            let step = match step {
                Ok(step) => step,
                Err(error) => return ScanResult::Invalid(error),
            };
            self.skip = step.skip;
            self.want = step.want;

            let decision = match step.item {
                ScanItem::Nothing => ControlFlow::Continue(()),
                item => emit(item, self.message_bytes_consumed),
            };
            match step.item {
                ScanItem::End(_) => self.message_bytes_consumed = 0,
                ScanItem::Header(_) if decision.is_break() => {
                    let read = (bytes.len() - rest.len()) as i64;
                    let begin = read - self.message_bytes_consumed.cast_signed();
                    self.restart();
                    return ScanResult::StoppedByCallback(begin);
                }
                _ => {}
            }
        }
    }

    /// Discards the current message's state, so that it can be fed again from its first byte.
    pub(super) fn restart(&mut self) {
        let election = matches!(self.parser_state, ParserState::Election(_));
        *self = Self::new(ParserState::at_boundary(election));
    }

    /// Returns the number of bytes consumed of the current message, if its header is still
    /// incomplete.
    pub(super) fn partial_header_len(&self) -> Option<u64> {
        (self.message_bytes_consumed > 0 && self.parser_state.awaits_header())
            .then_some(self.message_bytes_consumed)
    }
}

/// Returns true if `bytes` parse without error and contain at least one complete message.
pub(super) fn starts_with_valid_message(election: bool, bytes: &[u8]) -> bool {
    let mut ends = 0;
    let mut scanner = Scanner::new(ParserState::at_boundary(election));
    let result = scanner.feed(bytes, |item, _| {
        ends += usize::from(matches!(item, ScanItem::End(_)));
        ControlFlow::Continue(())
    });
    result == ScanResult::Consumed && ends > 0
}

/// Reads a big-endian `i32` at offset `at`. The caller must have collected enough bytes.
pub(super) fn i32_at(bytes: &[u8], at: usize) -> i32 {
    bytes
        .get(at..at + 4)
        .and_then(|four| four.first_chunk())
        .map_or(0, |four| i32::from_be_bytes(*four))
}

/// Reads a big-endian `i64` at offset `at`. The caller must have collected enough bytes.
pub(super) fn i64_at(bytes: &[u8], at: usize) -> i64 {
    bytes
        .get(at..at + 8)
        .and_then(|eight| eight.first_chunk())
        .map_or(0, |eight| i64::from_be_bytes(*eight))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_after_sasl_packets_is_found_at_its_offset_however_the_bytes_are_split() {
        use zkd_proto::record::quorum::{AUTH_MAGIC, packet};

        let mut sasl = Vec::new();
        for length in [-1_i32, 0, 1, 300] {
            sasl.extend(AUTH_MAGIC.to_be_bytes());
            sasl.extend([0; 4]);
            sasl.extend(length.to_be_bytes());
            sasl.extend(vec![b'x'; usize::try_from(length).unwrap_or(0)]);
        }
        let ping = [&packet::PING.to_be_bytes()[..], &[0; 8], &[0xff; 8]].concat();
        let vote = [&28_i32.to_be_bytes()[..], &[0; 28]].concat();

        for (is_election, message) in [(false, ping), (true, vote)] {
            let bytes = [&sasl[..], &message].concat();
            for size in 1..=bytes.len() {
                let mut scanner = Scanner::new(ParserState::initial(is_election, false));
                let stop_at_header = |item, _| match item {
                    ScanItem::Header(_) => ControlFlow::Break(()),
                    _ => ControlFlow::Continue(()),
                };
                let start = bytes
                    .chunks(size)
                    .enumerate()
                    .find_map(|(index, chunk)| match scanner.feed(chunk, stop_at_header) {
                        ScanResult::StoppedByCallback(offset) => {
                            Some((index * size) as i64 + offset)
                        }
                        _ => None,
                    });
                assert_eq!(start, Some(sasl.len() as i64), "chunks of {size}");
            }
        }
    }
}
