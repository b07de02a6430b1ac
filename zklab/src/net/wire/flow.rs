//! One direction of one connection: reassembles its bytes and decodes its messages.
//!
//! After a permanent gap, the decoder resynchronizes at the next segment that appears to start a
//! message, which works because servers write whole messages. After [`RESYNC_BYTES_MAX`] bytes
//! without success, it reports the flow as unreadable.

use std::ops::ControlFlow;

use super::scan::{Fed, Grammar, Head, Item, Scanner, Senseless, is_plausible};
use super::stream::{Place, Stream, ahead};
use super::{Ending, What};

/// Number of bytes without a recognizable message after which a flow is abandoned.
pub(super) const ASTRAY_BYTES_MAX: u64 = 8 << 20;

const MIDDLE: Senseless = "the start of the connection was not captured";
const LOST: Senseless = "part of the stream was not captured";

/// Decoding state of a flow.
#[derive(Debug)]
enum Reader {
    /// Message boundaries are known.
    Follows(Scanner),
    /// Searching for a message boundary. Holds the number of bytes skipped and the reason.
    Astray(u64, Senseless),
    /// The flow is closed or was abandoned.
    Done,
}

/// Result of decoding a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Taken {
    /// The segment was consumed.
    Read,
    /// The filter stopped at the message that starts at this sequence number. The decoder is
    /// positioned before that message.
    Refused(u32),
}

/// One direction of one connection.
#[derive(Debug)]
pub(super) struct Flow {
    election: bool,
    stream: Stream,
    reader: Reader,
    /// True once a complete message has been decoded.
    makes_sense: bool,
    /// Sequence number after the last byte, once the sender has closed the flow.
    fin: Option<u32>,
    /// Time of the most recent segment.
    pub(super) used_us: u64,
}

/// Callback that receives each observation and the size of its message.
pub(super) type Tell<'a> = &'a mut dyn FnMut(What, u64);
/// Callback that receives each message header and returns true to stop before that message.
pub(super) type Judge<'a> = &'a mut dyn FnMut(&Head) -> bool;

impl Flow {
    /// Creates a flow that is tracked from its first byte, `seq`. `is_initiator` is true if its
    /// sender opened the connection.
    pub(super) fn opened(election: bool, dials: bool, seq: u32) -> Self {
        Self {
            election,
            stream: Stream::begin(seq),
            reader: Reader::Follows(Scanner::new(Grammar::first(election, dials))),
            makes_sense: false,
            fin: None,
            used_us: 0,
        }
    }

    /// Creates a flow whose start was not captured.
    pub(super) fn joined(election: bool) -> Self {
        Self {
            election,
            stream: Stream::default(),
            reader: Reader::Astray(0, MIDDLE),
            makes_sense: false,
            fin: None,
            used_us: 0,
        }
    }

    /// Returns the next expected sequence number, if message boundaries are known.
    pub(super) fn next(&self) -> Option<u32> {
        matches!(self.reader, Reader::Follows(_))
            .then(|| self.stream.next())
            .flatten()
    }

    /// Records that some bytes were not captured.
    pub(super) fn miss(&mut self) {
        self.stream.forget();
        if !matches!(self.reader, Reader::Done) {
            self.reader = Reader::Astray(0, LOST);
        }
    }

    /// Decodes a segment. Buffered segments that become contiguous are decoded too, but without
    /// consulting `filter`.
    pub(super) fn take(
        &mut self,
        seq: u32,
        payload: &[u8],
        judge: Judge<'_>,
        tell: Tell<'_>,
    ) -> Taken {
        match self.stream.offer(seq, payload) {
            Place::Next(skip) => {
                let at = seq.wrapping_add(skip as u32);
                if let Some(begin) = self.read(&payload[skip..], judge, tell) {
                    let refused = at.wrapping_add(begin as u32);
                    self.stream.rewind(refused);
                    return Taken::Refused(refused);
                }
            }
            Place::Old | Place::Late => return Taken::Read,
            Place::Gap => self.lose_the_way(LOST),
        }
        while let Some(late) = self.stream.next_late() {
            self.read(&late, &mut |_| false, tell);
        }
        Taken::Read
    }

    /// Records a FIN or RST in a segment that ends at `seq`.
    pub(super) fn end(&mut self, ending: Ending, seq: u32, tell: Tell<'_>) {
        self.fin.get_or_insert(seq);
        self.end_if_read(ending, tell);
    }

    /// Reports the close once all data before the FIN has been decoded, so that overtaken segments
    /// are not missed. An RST is reported immediately.
    pub(super) fn end_if_read(&mut self, ending: Ending, tell: Tell<'_>) {
        let is_read = match (self.fin, self.stream.next()) {
            (Some(fin), Some(next)) => ahead(next, fin) >= 0,
            (fin, _) => fin.is_some(),
        };
        if matches!(self.reader, Reader::Done) || !(is_read || ending == Ending::Rst) {
            return;
        }
        self.reader = Reader::Done;
        tell(What::Closed(ending), 0);
    }

    /// Returns true if a FIN or RST has been seen. Earlier data may still be outstanding.
    pub(super) fn is_closing(&self) -> bool {
        self.fin.is_some()
    }

    /// Returns the sequence number at which the current message starts, if its header is still
    /// incomplete.
    pub(super) fn undecided(&self) -> Option<u32> {
        let Reader::Follows(scanner) = &self.reader else {
            return None;
        };
        let length = scanner.undecided()?;
        Some(self.stream.next()?.wrapping_sub(length as u32))
    }

    /// Rewinds to `seq`, which must be the first byte of a message.
    pub(super) fn rewind(&mut self, seq: u32) {
        self.stream.rewind(seq);
        if let Reader::Follows(scanner) = &mut self.reader {
            scanner.restart();
        }
    }

    /// Decodes in-order bytes. If `filter` stops at a message, returns its offset relative to
    /// `bytes`.
    fn read(&mut self, bytes: &[u8], judge: Judge<'_>, tell: Tell<'_>) -> Option<i64> {
        if let Reader::Astray(passed, why) = &mut self.reader {
            if !is_plausible(self.election, bytes) {
                *passed += bytes.len() as u64;
                if *passed > ASTRAY_BYTES_MAX {
                    let why = *why;
                    self.reader = Reader::Done;
                    tell(What::Unreadable(why), 0);
                }
                return None;
            }
            self.reader = Reader::Follows(Scanner::new(Grammar::between(self.election)));
            tell(What::Missed, 0);
        }
        let Reader::Follows(scanner) = &mut self.reader else {
            return None;
        };
        let makes_sense = &mut self.makes_sense;
        let fed = scanner.feed(bytes, |item, length| {
            match item {
                Item::Head(head) if judge(&head) => return ControlFlow::Break(()),
                Item::End(what) => {
                    *makes_sense = true;
                    if let Some(what) = what {
                        tell(what, length);
                    }
                }
                Item::Head(_) | Item::Nothing => {}
            }
            ControlFlow::Continue(())
        });
        match fed {
            Fed::All => None,
            Fed::Stopped(begin) => Some(begin),
            Fed::Senseless(why) if self.makes_sense => {
                self.lose_the_way(why);
                None
            }
            // No message was ever decoded, so this is another protocol.
            Fed::Senseless(why) => {
                self.reader = Reader::Done;
                tell(What::Unreadable(why), 0);
                None
            }
        }
    }

    fn lose_the_way(&mut self, why: Senseless) {
        if !matches!(self.reader, Reader::Done) {
            self.reader = Reader::Astray(0, why);
        }
    }
}
