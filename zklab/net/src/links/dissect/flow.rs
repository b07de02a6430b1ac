//! One direction of one connection: reassembles its bytes and decodes its messages.
//!
//! After a permanent gap, the decoder resynchronizes at the next segment that appears to start a
//! message, which works because servers write whole messages. After [`RESYNC_SKIPPED_BYTES_MAX`]
//! bytes without success, it reports the flow as unreadable.

use std::ops::ControlFlow;

use super::reassembly::{Reassembler, SegmentOrder, seq_diff};
use super::scan::{
    MessageHeader, ParserState, ScanError, ScanItem, ScanResult, Scanner, starts_with_valid_message,
};
use super::{CloseKind, ObservationKind};

/// Number of bytes without a recognizable message after which a flow is abandoned.
pub(super) const RESYNC_SKIPPED_BYTES_MAX: u64 = 8 << 20;

const START_NOT_CAPTURED: ScanError = "the start of the connection was not captured";
const GAP_IN_CAPTURE: ScanError = "part of the stream was not captured";

/// Decoding state of a flow.
#[derive(Debug)]
enum FlowState {
    /// Message boundaries are known.
    Decoding(Scanner),
    /// Searching for a message boundary. Holds the number of bytes skipped and the reason.
    Resyncing(u64, ScanError),
    /// The flow is closed or was abandoned.
    Done,
}

/// Result of decoding a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FeedResult {
    /// The segment was consumed.
    Consumed,
    /// The filter stopped at the message that starts at this sequence number. The decoder is
    /// positioned before that message.
    StoppedByFilter(u32),
}

/// One direction of one connection.
#[derive(Debug)]
pub(super) struct Flow {
    election: bool,
    stream: Reassembler,
    state: FlowState,
    /// True once a complete message has been decoded.
    has_decoded: bool,
    /// Sequence number after the last byte, once the sender has closed the flow.
    fin: Option<u32>,
    /// Time of the most recent segment.
    pub(super) last_segment_us: u64,
}

/// Callback that receives each observation and the size of its message.
pub(super) type ObservationCallback<'a> = &'a mut dyn FnMut(ObservationKind, u64);
/// Callback that receives each message header and returns true to stop before that message.
pub(super) type HeaderFilter<'a> = &'a mut dyn FnMut(&MessageHeader) -> bool;

impl Flow {
    /// Creates a flow that is tracked from its first byte, `seq`. `is_initiator` is true if its
    /// sender opened the connection.
    pub(super) fn from_start(election: bool, is_initiator: bool, seq: u32) -> Self {
        Self {
            election,
            stream: Reassembler::starting_at(seq),
            state: FlowState::Decoding(Scanner::new(ParserState::initial(election, is_initiator))),
            has_decoded: false,
            fin: None,
            last_segment_us: 0,
        }
    }

    /// Creates a flow whose start was not captured.
    pub(super) fn mid_stream(election: bool) -> Self {
        Self {
            election,
            stream: Reassembler::default(),
            state: FlowState::Resyncing(0, START_NOT_CAPTURED),
            has_decoded: false,
            fin: None,
            last_segment_us: 0,
        }
    }

    /// Returns the next expected sequence number, if message boundaries are known.
    pub(super) fn next_seq(&self) -> Option<u32> {
        matches!(self.state, FlowState::Decoding(_))
            .then(|| self.stream.next_seq())
            .flatten()
    }

    /// Records that some bytes were not captured.
    pub(super) fn mark_gap(&mut self) {
        self.stream.reset();
        if !matches!(self.state, FlowState::Done) {
            self.state = FlowState::Resyncing(0, GAP_IN_CAPTURE);
        }
    }

    /// Decodes a segment. Buffered segments that become contiguous are decoded too, but without
    /// consulting `filter`.
    pub(super) fn feed(
        &mut self,
        seq: u32,
        payload: &[u8],
        filter: HeaderFilter<'_>,
        emit: ObservationCallback<'_>,
    ) -> FeedResult {
        match self.stream.offer(seq, payload) {
            SegmentOrder::InOrder(skip) => {
                let at = seq.wrapping_add(skip as u32);
                if let Some(begin) = self.decode(&payload[skip..], filter, emit) {
                    let stop_seq = at.wrapping_add(begin as u32);
                    self.stream.rewind(stop_seq);
                    return FeedResult::StoppedByFilter(stop_seq);
                }
            }
            SegmentOrder::Duplicate | SegmentOrder::Buffered => return FeedResult::Consumed,
            SegmentOrder::GapSkipped => self.start_resync(GAP_IN_CAPTURE),
        }
        while let Some(buffered) = self.stream.pop_buffered() {
            self.decode(&buffered, &mut |_| false, emit);
        }
        FeedResult::Consumed
    }

    /// Records a FIN or RST in a segment that ends at `seq`.
    pub(super) fn close(&mut self, kind: CloseKind, seq: u32, emit: ObservationCallback<'_>) {
        self.fin.get_or_insert(seq);
        self.close_if_drained(kind, emit);
    }

    /// Reports the close once all data before the FIN has been decoded, so that overtaken segments
    /// are not missed. An RST is reported immediately.
    pub(super) fn close_if_drained(&mut self, kind: CloseKind, emit: ObservationCallback<'_>) {
        let is_read = match (self.fin, self.stream.next_seq()) {
            (Some(fin), Some(next)) => seq_diff(next, fin) >= 0,
            (fin, _) => fin.is_some(),
        };
        if matches!(self.state, FlowState::Done) || !(is_read || kind == CloseKind::Rst) {
            return;
        }
        self.state = FlowState::Done;
        emit(ObservationKind::Closed(kind), 0);
    }

    /// Returns true if a FIN or RST has been seen. Earlier data may still be outstanding.
    pub(super) fn is_closing(&self) -> bool {
        self.fin.is_some()
    }

    /// Returns the sequence number at which the current message starts, if its header is still
    /// incomplete.
    pub(super) fn partial_header_seq(&self) -> Option<u32> {
        let FlowState::Decoding(scanner) = &self.state else {
            return None;
        };
        let length = scanner.partial_header_len()?;
        Some(self.stream.next_seq()?.wrapping_sub(length as u32))
    }

    /// Rewinds to `seq`, which must be the first byte of a message.
    pub(super) fn rewind(&mut self, seq: u32) {
        self.stream.rewind(seq);
        if let FlowState::Decoding(scanner) = &mut self.state {
            scanner.restart();
        }
    }

    /// Decodes in-order bytes. If `filter` stops at a message, returns its offset relative to
    /// `bytes`.
    fn decode(
        &mut self,
        bytes: &[u8],
        filter: HeaderFilter<'_>,
        emit: ObservationCallback<'_>,
    ) -> Option<i64> {
        // Servers write whole messages, so resynchronize at a segment that appears to start one.
        if let FlowState::Resyncing(skipped, reason) = &mut self.state {
            if !starts_with_valid_message(self.election, bytes) {
                *skipped += bytes.len() as u64;
                if *skipped > RESYNC_SKIPPED_BYTES_MAX {
                    let reason = *reason;
                    self.state = FlowState::Done;
                    emit(ObservationKind::Unreadable(reason), 0);
                }
                return None;
            }
            self.state = FlowState::Decoding(Scanner::new(ParserState::at_boundary(self.election)));
            emit(ObservationKind::Missed, 0);
        }

        let FlowState::Decoding(scanner) = &mut self.state else {
            emit(ObservationKind::Opaque, 0);
            return None;
        };
        let has_decoded = &mut self.has_decoded;
        let result = scanner.feed(bytes, |item, length| {
            match item {
                ScanItem::Header(header) if filter(&header) => return ControlFlow::Break(()),
                ScanItem::End(observation) => {
                    *has_decoded = true;
                    if let Some(observation) = observation {
                        emit(observation, length);
                    }
                }
                ScanItem::Header(_) | ScanItem::Nothing => {}
            }
            ControlFlow::Continue(())
        });

        match result {
            ScanResult::Consumed => None,
            ScanResult::StoppedByCallback(begin) => Some(begin),
            ScanResult::Invalid(reason) if self.has_decoded => {
                self.start_resync(reason);
                None
            }
            // No message was ever decoded, so this is another protocol.
            ScanResult::Invalid(reason) => {
                self.state = FlowState::Done;
                emit(ObservationKind::Unreadable(reason), 0);
                None
            }
        }
    }

    fn start_resync(&mut self, reason: ScanError) {
        if !matches!(self.state, FlowState::Done) {
            self.state = FlowState::Resyncing(0, reason);
        }
    }
}
