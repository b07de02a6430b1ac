//! Fast parser for operation lines in exactly the form that
//! [`HistoryLine::encode`](super::HistoryLine::encode) writes.
//!
//! Nearly all lines have this form, and parsing fields in arbitrary order dominated the time to
//! check a million operations. This parser expects each field at a fixed position. For any other
//! input it returns `None`, and the general parser ([`super::json_parser`]) handles the line.
//!
//! Invariant: this parser reports no errors, and any line that it accepts has the same meaning to
//! the general parser.

use zkd::ids::{SessionId, Zxid};

use super::line::{OpLine, needs_path};
use super::{OpKind, Outcome};

/// Parses the operation line at the start of `bytes` and returns it with the remaining bytes.
/// Returns `None` if the general parser must handle the line.
pub(super) fn parse_op(bytes: &[u8]) -> Option<(OpLine<'_>, &[u8])> {
    let mut cursor = Cursor { rest: bytes };
    let mut op = OpLine::new(OpKind::Sync);
    cursor.parse_request(&mut op)?;
    cursor.parse_outcome(&mut op)?;
    cursor.parse_result(&mut op)?;
    if !cursor.literal(b"}") || !(cursor.literal(b"\n") || cursor.rest.is_empty()) {
        return None;
    }
    (op.path.is_some() || !needs_path(op.kind)).then_some((op, cursor.rest))
}

/// Number of decimal digits that always fit in an `i64`.
const DIGITS_MAX: usize = 18;

struct Cursor<'a> {
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    /// Parses the request fields, up to and including `t0`.
    fn parse_request(&mut self, op: &mut OpLine<'a>) -> Option<()> {
        op.id = self.required(b"{\"k\":\"op\",\"id\":")?;
        op.client = self.required(b",\"c\":")?;
        if !self.literal(b",\"s\":") {
            return None;
        }
        op.session = SessionId(self.hex()?);
        op.conn = self.required(b",\"conn\":")?;
        op.xid = self.required(b",\"xid\":")?;
        if !self.literal(b",\"op\":") {
            return None;
        }
        op.kind = OpKind::from_name(self.text()?)?;
        if self.literal(b",\"path\":") {
            op.path = Some(self.text()?);
        }
        if self.literal(b",\"made\":") {
            op.made = Some(self.text()?);
        }
        op.watch = self.literal(b",\"watch\":true");
        op.ephemeral = self.literal(b",\"eph\":true");
        op.sequential = self.literal(b",\"seq\":true");
        self.number(b",\"exp\":", &mut op.expected)?;
        self.number(b",\"val\":", &mut op.value)?;
        op.t0 = self.required(b",\"t0\":")?;
        Some(())
    }

    /// Parses the outcome, the time and the header fields of the response.
    fn parse_outcome(&mut self, op: &mut OpLine<'a>) -> Option<()> {
        op.outcome = if self.literal(b",\"out\":\"ok\"") {
            Outcome::Ok
        } else if self.literal(b",\"out\":\"failed\"") {
            Outcome::Failed(self.required(b",\"code\":")?)
        } else if self.literal(b",\"out\":\"unknown\"") {
            Outcome::Unknown
        } else {
            return None;
        };
        self.number(b",\"t1\":", &mut op.t1)?;
        self.number(b",\"pos\":", &mut op.pos)?;
        self.zxid(b",\"z\":", &mut op.zxid)
    }

    /// Parses the fields after the zxid: the `Stat`, `rel` and the children.
    fn parse_result(&mut self, op: &mut OpLine<'a>) -> Option<()> {
        self.number(b",\"ver\":", &mut op.version)?;
        self.zxid(b",\"cz\":", &mut op.czxid)?;
        self.zxid(b",\"mz\":", &mut op.mzxid)?;
        self.zxid(b",\"pz\":", &mut op.pzxid)?;
        self.zxid(b",\"rel\":", &mut op.rel)?;
        if self.literal(b",\"owner\":") {
            op.owner = SessionId(self.hex()?);
        }
        if self.literal(b",\"kids\":") {
            op.kids = Some(self.text()?);
        }
        Some(())
    }

    /// Consumes `expected` and returns true if the input starts with it.
    ///
    /// The length is a const parameter, so that the comparison compiles to one or two word
    /// comparisons.
    #[inline]
    fn literal<const N: usize>(&mut self, expected: &[u8; N]) -> bool {
        match self.rest.split_first_chunk::<N>() {
            Some((first, rest)) if first == expected => {
                self.rest = rest;
                true
            }
            _ => false,
        }
    }

    /// Parses a required numeric field.
    #[inline]
    fn required<T: TryFrom<i64>, const N: usize>(&mut self, key: &[u8; N]) -> Option<T> {
        if self.literal(key) {
            self.digits()
        } else {
            None
        }
    }

    /// Parses an optional numeric field.
    #[inline]
    fn number<T: TryFrom<i64>, const N: usize>(
        &mut self,
        key: &[u8; N],
        into: &mut T,
    ) -> Option<()> {
        if self.literal(key) {
            *into = self.digits()?;
        }
        Some(())
    }

    /// Parses an optional zxid field.
    #[inline]
    fn zxid<const N: usize>(&mut self, key: &[u8; N], into: &mut Zxid) -> Option<()> {
        if self.literal(key) {
            *into = Zxid(self.hex()?);
        }
        Some(())
    }

    fn digits<T: TryFrom<i64>>(&mut self) -> Option<T> {
        let is_negative = self.literal(b"-");
        let mut value = 0_i64;
        let mut count = 0;
        while let Some(digit) = self.rest.get(count).filter(|byte| byte.is_ascii_digit()) {
            if count == DIGITS_MAX {
                return None;
            }
            value = value * 10 + i64::from(digit - b'0');
            count += 1;
        }
        self.rest = &self.rest[count..];
        // A fraction or exponent is rejected later, when no next field or end is found.
        (count > 0).then_some(())?;
        T::try_from(if is_negative { -value } else { value }).ok()
    }

    /// Parses a quoted hexadecimal number of up to 64 bits, such as `"0x100000012"`.
    fn hex(&mut self) -> Option<i64> {
        if !self.literal(b"\"0x") {
            return None;
        }
        let mut value = 0_u64;
        let mut count = 0;
        loop {
            let digit = match *self.rest.get(count)? {
                digit @ b'0'..=b'9' => digit - b'0',
                digit @ b'a'..=b'f' => digit - b'a' + 10,
                b'"' if count > 0 => break,
                _ => return None,
            };
            if count == 16 {
                return None;
            }
            value = value << 4 | u64::from(digit);
            count += 1;
        }
        self.rest = &self.rest[count + 1..];
        Some(value.cast_signed())
    }

    /// Parses a string. Returns `None` for a backslash, a newline or invalid UTF-8.
    fn text(&mut self) -> Option<&'a str> {
        if !self.literal(b"\"") {
            return None;
        }
        let length = self
            .rest
            .iter()
            .position(|byte| matches!(byte, b'"' | b'\\' | b'\n'))?;
        let (text, rest) = self.rest.split_at(length);
        self.rest = rest;
        self.literal(b"\"").then_some(())?;
        std::str::from_utf8(text).ok()
    }
}

#[cfg(test)]
mod tests {
    use zkd::prng::Prng;

    use super::*;
    use crate::history::HistoryLine;

    /// Returns a random number of random bit length, so that fields get short, long and boundary
    /// values.
    fn number(prng: &mut Prng) -> u64 {
        let bits = prng.below(65);
        prng.below(u64::MAX)
            .checked_shr(64 - u32::try_from(bits).unwrap())
            .unwrap_or(0)
    }

    fn maybe<T>(prng: &mut Prng, generate: impl FnOnce(&mut Prng) -> T, default: T) -> T {
        if prng.below(2) == 0 {
            generate(prng)
        } else {
            default
        }
    }

    /// Returns a random operation. It has no parts, because only the general parser handles those.
    fn random_op(prng: &mut Prng) -> OpLine<'static> {
        const TEXTS: [&str; 5] = ["/", "/load-0000000000/r/7", "/ä/ü", "", "/a b,\":{}"];
        let mut op = OpLine::new(*prng.pick(&OpKind::ALL));
        let n32 = |prng: &mut Prng| (number(prng) >> 32) as u32;
        let i64s = |prng: &mut Prng| number(prng).cast_signed();
        // The parsers cannot read times of more than 63 bits.
        let time = |prng: &mut Prng| number(prng) >> 1;
        let text = |prng: &mut Prng| Some(*prng.pick(&TEXTS[..4]));
        (op.id, op.client, op.conn, op.pos) = (n32(prng), n32(prng), n32(prng), n32(prng));
        (op.session, op.xid) = (SessionId(i64s(prng)), n32(prng).cast_signed());
        (op.path, op.made) = (maybe(prng, text, None), maybe(prng, text, None));
        op.kids = maybe(prng, text, None);
        (op.watch, op.ephemeral) = (prng.below(2) == 0, prng.below(2) == 0);
        op.sequential = prng.below(2) == 0;
        op.expected = maybe(prng, |prng| n32(prng).cast_signed(), -1);
        op.version = maybe(prng, |prng| n32(prng).cast_signed(), -1);
        (op.value, op.t0, op.t1) = (maybe(prng, n32, 0), time(prng), time(prng));
        op.outcome = match prng.below(3) {
            0 => Outcome::Ok,
            1 => Outcome::Failed(n32(prng).cast_signed()),
            _ => Outcome::Unknown,
        };
        for zxid in [
            &mut op.zxid,
            &mut op.czxid,
            &mut op.mzxid,
            &mut op.pzxid,
            &mut op.rel,
        ] {
            *zxid = Zxid(maybe(prng, i64s, 0));
        }
        op.owner = SessionId(maybe(prng, i64s, 0));
        op
    }

    #[test]
    fn agrees_with_general_parser_on_encoded_lines() {
        let mut prng = Prng::new(11);
        let mut read = 0;
        for _ in 0..5_000 {
            let mut text = String::new();
            HistoryLine::Op(random_op(&mut prng)).encode(&mut text);
            match (
                parse_op(text.as_bytes()),
                HistoryLine::decode_general(text.as_bytes()),
            ) {
                (Some((quick, rest)), slow) => {
                    assert_eq!(slow, Ok(Some(HistoryLine::Op(quick))), "{text}");
                    assert!(rest.is_empty());
                    read += 1;
                }
                // The fast parser may decline only a missing path or a 19-digit number.
                (None, Ok(Some(HistoryLine::Op(slow)))) => {
                    assert!(slow.t0.max(slow.t1) >= 10_u64.pow(18))
                }
                (None, slow) => assert!(slow.is_err(), "{text}"),
            }
        }
        assert!(read > 1_000, "{read}");
    }

    #[test]
    fn agrees_with_general_parser_on_mutated_lines() {
        let mut prng = Prng::new(12);
        let alphabet = b"{}[]\":,\\-09tfn a\xff.eExX\n\r";
        let (mut accepted, mut declined) = (0, 0);
        for _ in 0..40_000 {
            let mut text = String::new();
            HistoryLine::Op(random_op(&mut prng)).encode(&mut text);
            let mut bytes = text.into_bytes();
            for _ in 0..=prng.below(2) {
                let at = usize::try_from(prng.below(bytes.len() as u64)).unwrap();
                match prng.below(4) {
                    0 => drop(bytes.remove(at)),
                    1 => bytes.insert(at, *prng.pick(alphabet)),
                    2 => bytes.truncate(at.max(1)),
                    _ => bytes[at] = *prng.pick(alphabet),
                }
            }
            let Some((quick, rest)) = parse_op(&bytes) else {
                declined += 1;
                continue;
            };
            let line = &bytes[..bytes.len() - rest.len()];
            assert_eq!(
                HistoryLine::decode_general(line),
                Ok(Some(HistoryLine::Op(quick))),
                "{}",
                String::from_utf8_lossy(line)
            );
            accepted += 1;
        }
        assert!(
            accepted > 1_000 && declined > 1_000,
            "{accepted} {declined}"
        );
    }

    #[test]
    fn stops_at_end_of_line() {
        let mut text = String::new();
        let mut line = OpLine::new(OpKind::Get);
        (line.id, line.path) = (3, Some("/a"));
        HistoryLine::Op(line).encode(&mut text);
        let input = text.clone() + "next";
        assert_eq!(parse_op(input.as_bytes()).unwrap().1, b"next");
        assert!(parse_op(text.trim_end().as_bytes()).is_some());
        assert!(parse_op(text.replace('}', "} ").as_bytes()).is_none());
        assert!(parse_op(b"").is_none());
    }
}
