//! Formats paths, data and ACLs for text and JSON output.
//!
//! In text output, control characters in user data are escaped, so they cannot break a line or
//! control the terminal. In JSON, data is base64 and lossless. Permission letters are those of
//! `zkCli`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use zkd::ids::Zxid;
use zkd::record::data::{Acl, perms};

/// Escapes control characters, so that `text` stays on one line.
pub(super) fn escape_control(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() {
            out.extend(c.escape_default());
        } else {
            out.push(c);
        }
    }
    out
}

/// Formats znode data as escaped text. Null becomes an empty string.
pub(super) fn data_text(data: Option<&[u8]>) -> String {
    escape_control(&String::from_utf8_lossy(data.unwrap_or_default()))
}

/// Encodes znode data as base64. Null stays `None`.
pub(super) fn base64(data: Option<&[u8]>) -> Option<String> {
    data.map(|data| BASE64.encode(data))
}

/// Formats an ACL as `[world:anyone:cdrwa, …]`.
pub(super) fn acl_text(acl: &[Acl]) -> String {
    let entries: Vec<String> = acl
        .iter()
        .map(|entry| {
            let [scheme, id] = [&entry.id.scheme, &entry.id.id]
                .map(|part| escape_control(part.as_deref().unwrap_or_default()));
            format!("{scheme}:{id}:{}", perm_letters(entry.perms))
        })
        .collect();
    format!("[{}]", entries.join(", "))
}

/// Converts an ACL to a JSON array with one object per entry.
pub(super) fn acl_json(acl: &[Acl]) -> Value {
    acl.iter()
        .map(|entry| {
            json!({
                "scheme": entry.id.scheme,
                "id": entry.id.id,
                "perms": perm_letters(entry.perms),
            })
        })
        .collect()
}

/// Formats permission bits as `zkCli` does, such as `cdrwa`.
pub(super) fn perm_letters(bits: i32) -> String {
    [
        (perms::CREATE, 'c'),
        (perms::DELETE, 'd'),
        (perms::READ, 'r'),
        (perms::WRITE, 'w'),
        (perms::ADMIN, 'a'),
    ]
    .iter()
    .filter(|(bit, _)| bits & bit != 0)
    .map(|(_, letter)| letter)
    .collect()
}

/// Parses the zxid of a transaction, which is never negative.
pub(super) fn parse_zxid(text: &str) -> Result<Zxid, String> {
    match text.parse()? {
        Zxid(..0) => Err(format!("{text:?} is too large for a zxid")),
        zxid => Ok(zxid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_control_characters() {
        assert_eq!(escape_control("/é\n\u{1b}[2J"), "/é\\n\\u{1b}[2J");
        assert_eq!(data_text(None), "");
        assert_eq!(acl_text(&Acl::open()), "[world:anyone:cdrwa]");
    }

    #[test]
    fn parses_hexadecimal_zxids() {
        assert_eq!(parse_zxid("0x100000010"), Ok(Zxid(0x1_0000_0010)));
        for text in ["100000010", "0x", "0x-1", "0xg", "0xffffffffffffffff"] {
            assert!(parse_zxid(text).is_err(), "{text}");
        }
    }
}
