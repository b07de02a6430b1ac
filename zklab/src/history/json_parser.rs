//! Streaming parser for flat JSON objects, which yields one field at a time without building a
//! tree.
//!
//! A million lines must be read in about 500 ms, so it supports only what the history format uses:
//! one object per line, strings without escapes, integers, booleans, and arrays of such objects.

use std::fmt;

/// Error for a malformed line of a history file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError {
    message: String,
}

impl ParseError {
    pub(super) fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
        }
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// JSON value that borrows from the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JsonValue<'a> {
    Text(&'a str),
    Number(i64),
    Bool(bool),
    /// Unparsed bytes of an array or object.
    Nested(&'a [u8]),
    Null,
}

impl<'a> JsonValue<'a> {
    pub(super) fn text(self) -> Result<&'a str, ParseError> {
        match self {
            Self::Text(text) => Ok(text),
            _ => Err(ParseError::new("expected a string")),
        }
    }

    pub(super) fn number<T: TryFrom<i64>>(self) -> Result<T, ParseError> {
        match self {
            Self::Number(number) => T::try_from(number)
                .map_err(|_| ParseError::new(format!("{number} is out of range"))),
            _ => Err(ParseError::new("expected an integer")),
        }
    }

    pub(super) fn boolean(self) -> Result<bool, ParseError> {
        match self {
            Self::Bool(value) => Ok(value),
            _ => Err(ParseError::new("expected true or false")),
        }
    }

    /// Parses a string such as `"0x100000012"` as a hexadecimal number of up to 64 bits.
    pub(super) fn hex(self) -> Result<i64, ParseError> {
        let text = self.text()?;
        let digits = text.strip_prefix("0x").unwrap_or_default().as_bytes();
        if digits.is_empty() || digits.len() > 16 {
            return Err(ParseError::new(format!(
                "{text:?} is not a hexadecimal number"
            )));
        }
        let mut value = 0_u64;
        for digit in digits {
            let digit = char::from(*digit)
                .to_digit(16)
                .ok_or_else(|| ParseError::new(format!("{text:?} is not a hexadecimal number")))?;
            value = value << 4 | u64::from(digit);
        }
        Ok(value.cast_signed())
    }
}

/// Parser that yields the fields of one object in input order.
#[derive(Clone, Debug)]
pub(super) struct FieldParser<'a> {
    bytes: &'a [u8],
    pos: usize,
    /// True after the first field, when a comma must precede the next one.
    needs_comma: bool,
}

impl<'a> FieldParser<'a> {
    /// Starts parsing the object at the beginning of `bytes`.
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, ParseError> {
        let mut fields = Self {
            bytes,
            pos: 0,
            needs_comma: false,
        };
        fields.expect(b'{')?;
        Ok(fields)
    }

    /// Returns the next field, or `None` at the end of the object. Only whitespace may follow the
    /// object.
    pub(super) fn next(&mut self) -> Result<Option<(&'a str, JsonValue<'a>)>, ParseError> {
        if self.peek() == Some(b'}') {
            self.pos += 1;
            return match self.peek() {
                None => Ok(None),
                Some(_) => Err(self.error("unexpected data after the object")),
            };
        }
        if self.needs_comma {
            self.expect(b',')?;
        }
        self.needs_comma = true;
        let key = self.string()?;
        self.expect(b':')?;
        Ok(Some((key, self.value()?)))
    }

    fn error(&self, message: &str) -> ParseError {
        ParseError::new(format!("{message} (at byte {})", self.pos))
    }

    fn peek(&mut self) -> Option<u8> {
        while self
            .bytes
            .get(self.pos)
            .is_some_and(u8::is_ascii_whitespace)
        {
            self.pos += 1;
        }
        self.bytes.get(self.pos).copied()
    }

    fn expect(&mut self, expected: u8) -> Result<(), ParseError> {
        if self.peek() == Some(expected) {
            self.pos += 1;
            return Ok(());
        }
        Err(self.error(&format!("{:?} is missing", char::from(expected))))
    }

    fn string(&mut self) -> Result<&'a str, ParseError> {
        self.expect(b'"')?;
        let rest = &self.bytes[self.pos..];
        let length = rest
            .iter()
            .position(|byte| matches!(byte, b'"' | b'\\'))
            .ok_or_else(|| self.error("unterminated string"))?;
        if rest[length] == b'\\' {
            return Err(self.error("escape sequences in strings are not supported"));
        }
        self.pos += length + 1;
        std::str::from_utf8(&rest[..length]).map_err(|_| self.error("a string is not UTF-8"))
    }

    fn value(&mut self) -> Result<JsonValue<'a>, ParseError> {
        let first = self
            .peek()
            .ok_or_else(|| self.error("a value is missing"))?;
        match first {
            b'"' => Ok(JsonValue::Text(self.string()?)),
            b'-' | b'0'..=b'9' => self.number(),
            b'[' | b'{' => self.nested(),
            _ => {
                let rest = &self.bytes[self.pos..];
                for (word, value) in [
                    (&b"true"[..], JsonValue::Bool(true)),
                    (b"false", JsonValue::Bool(false)),
                    (b"null", JsonValue::Null),
                ] {
                    if rest.starts_with(word) {
                        self.pos += word.len();
                        return Ok(value);
                    }
                }
                Err(self.error("invalid value"))
            }
        }
    }

    fn number(&mut self) -> Result<JsonValue<'a>, ParseError> {
        let negative = self.bytes[self.pos] == b'-';
        let begin = self.pos + usize::from(negative);
        let mut at = begin;
        let mut value = 0_i64;
        while let Some(digit) = self.bytes.get(at).filter(|byte| byte.is_ascii_digit()) {
            value = value
                .checked_mul(10)
                .and_then(|value| value.checked_add(i64::from(digit - b'0')))
                .ok_or_else(|| self.error("a number is too large"))?;
            at += 1;
        }
        if at == begin || matches!(self.bytes.get(at), Some(b'.' | b'e' | b'E')) {
            return Err(self.error("a number is not an integer"));
        }
        self.pos = at;
        Ok(JsonValue::Number(if negative { -value } else { value }))
    }

    /// Skips an array or object and returns its raw bytes.
    fn nested(&mut self) -> Result<JsonValue<'a>, ParseError> {
        let begin = self.pos;
        let mut depth = 0_u32;
        while let Some(byte) = self.peek() {
            match byte {
                b'"' => {
                    self.string()?;
                    continue;
                }
                b'[' | b'{' => depth += 1,
                b']' | b'}' => depth -= 1,
                _ => {}
            }
            self.pos += 1;
            if depth == 0 {
                return Ok(JsonValue::Nested(&self.bytes[begin..self.pos]));
            }
        }
        Err(self.error("unterminated array or object"))
    }
}

/// Returns a parser for each object in an array of objects.
pub(super) fn parse_objects(array: &[u8]) -> Result<Vec<FieldParser<'_>>, ParseError> {
    let error = || ParseError::new("not an array of objects");
    let inside = array
        .strip_prefix(b"[")
        .and_then(|rest| rest.strip_suffix(b"]"))
        .ok_or_else(error)?;
    let mut parser = FieldParser {
        bytes: inside,
        pos: 0,
        needs_comma: false,
    };
    let mut found = Vec::new();
    while parser.peek().is_some() {
        if parser.needs_comma {
            parser.expect(b',')?;
        }
        parser.needs_comma = true;
        match parser.value()? {
            JsonValue::Nested(object) => found.push(FieldParser::new(object)?),
            _ => return Err(error()),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use zkd::prng::Prng;

    use super::*;

    fn parse_all(text: &str) -> Result<Vec<(String, String)>, ParseError> {
        let mut fields = FieldParser::new(text.as_bytes())?;
        let mut found = Vec::new();
        while let Some((key, value)) = fields.next()? {
            found.push((key.to_owned(), format!("{value:?}")));
        }
        Ok(found)
    }

    #[test]
    fn parses_valid_json_fields() {
        let text = r#" {"a":"x y", "b" : -12,"c":true,"d":[{"e":1},{"f":"]}"}],"g":null} "#;
        let found = parse_all(text).unwrap();
        let keys: Vec<&str> = found.iter().map(|(key, _)| key.as_str()).collect();
        assert_eq!(keys, ["a", "b", "c", "d", "g"]);
        assert_eq!(found[1].1, "Number(-12)");
        assert!(parse_all("{}").unwrap().is_empty());
        let parts = parse_objects(br#"[{"e":1},{"f":"]}"}]"#).unwrap();
        assert_eq!(parts.len(), 2);
        assert_eq!(JsonValue::Text("0xffffffffffffffff").hex(), Ok(-1));
    }

    #[test]
    fn rejects_malformed_input() {
        for invalid in [
            "",
            "{",
            "{\"a\"}",
            "{\"a\":}",
            "{\"a\":1",
            "{\"a\":1}x",
            "{\"a\":1.5}",
            "{\"a\":\"\\n\"}",
            "{\"a\":1 \"b\":2}",
            "{\"a\":99999999999999999999}",
            "{\"a\":[}",
            "[1]",
            "{\"a\":nul}",
            "{\"a\":-}",
        ] {
            assert!(parse_all(invalid).is_err(), "{invalid}");
        }
        assert!(JsonValue::Text("0x").hex().is_err());
        assert!(JsonValue::Text("12").hex().is_err());
        assert!(JsonValue::Text("0x11112222333344445").hex().is_err());
    }

    #[test]
    fn random_input_does_not_panic() {
        let mut prng = Prng::new(7);
        let alphabet = b"{}[]\":,\\-09tfn a\xff";
        for _ in 0..20_000 {
            let length = prng.below(24);
            let bytes: Vec<u8> = (0..length).map(|_| *prng.pick(alphabet)).collect();
            if let Ok(mut fields) = FieldParser::new(&bytes) {
                while let Ok(Some((_, value))) = fields.next() {
                    if let JsonValue::Nested(inside) = value {
                        let _ = parse_objects(inside);
                    }
                }
            }
        }
    }
}
