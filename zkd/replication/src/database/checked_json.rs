//! JSON objects that end with a checksum, so that a flipped bit cannot pass for another value.
//!
//! The last member, `checksum`, is the CRC-32 of the text before it. Earlier releases ignore the
//! member, and their files are accepted without it.

use serde::Serialize;
use serde::de::{DeserializeOwned, Error as _};

/// The text between the last value of the object and the checksum.
const SEPARATOR: &str = ",\"checksum\":";

/// Returns `object`, which must have a member, as one line with a checksum.
pub fn to_line(object: &impl Serialize) -> String {
    let text = serde_json::to_string(object).expect("strings and numbers can be serialized");
    let members = text.strip_suffix('}').expect("a struct is an object");
    let checksum = crc32fast::hash(members.as_bytes());
    format!("{members}{SEPARATOR}{checksum}}}\n")
}

/// Parses an object, and verifies its checksum if it has one.
///
/// # Errors
/// If the text is invalid, or the checksum is wrong.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    let text = String::from_utf8_lossy(bytes);
    if let Some((members, end)) = text.rsplit_once(SEPARATOR) {
        let expected = format!("{}}}", crc32fast::hash(members.as_bytes()));
        if end.trim_end() != expected {
            return Err(serde_json::Error::custom("wrong checksum"));
        }
    }
    serde_json::from_slice(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    struct Sample {
        id: Option<String>,
        server: Option<i64>,
    }

    #[test]
    fn no_flipped_bit_changes_a_value() {
        let sample = Sample {
            id: Some(format!("a1{SEPARATOR}")),
            server: Some(2),
        };
        let line = to_line(&sample).into_bytes();
        assert_eq!(parse::<Sample>(&line).unwrap(), sample);

        for bit in 0..line.len() * 8 {
            let mut damaged = line.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let parsed = parse::<Sample>(&damaged).ok();
            assert!(parsed.is_none_or(|parsed| parsed == sample), "bit {bit}");
        }
    }

    #[test]
    fn a_file_of_an_earlier_release_needs_no_checksum() {
        let parsed: Sample = parse(br#"{"id":"a1","server":2}"#).unwrap();
        assert_eq!(parsed.server, Some(2));
    }
}
