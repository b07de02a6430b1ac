//! Text and JSON forms of znode paths, data and types that `history`, `tree` and `du` share.

use std::fmt::{self, Write as _};
use std::io::{self, BufWriter, StdoutLock, Write};

use serde::{Serialize, Serializer};
use zkd::path;
use zkd::record::data::Acl;
use zkd_state::tree::EphemeralKind;

use super::format;

/// Number of bytes of a znode's data that text output shows by default.
pub(super) const PREVIEW_BYTES: usize = 48;

/// Error for an argument that is not a valid znode path.
#[derive(Debug, thiserror::Error)]
#[error("expected an absolute znode path without a trailing slash, such as /app/config")]
pub(super) struct InvalidPathError;

/// Validates a znode path on the command line.
pub(super) fn parse_path(text: &str) -> Result<String, InvalidPathError> {
    if path::is_valid(text) {
        Ok(text.to_owned())
    } else {
        Err(InvalidPathError)
    }
}

/// Returns stdout with a buffer that suits millions of lines.
pub(super) fn buffered_stdout() -> BufWriter<StdoutLock<'static>> {
    BufWriter::with_capacity(128 << 10, io::stdout().lock())
}

/// Writes `value` as JSON on one line.
pub(super) fn write_json_line(out: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *out, value)?;
    out.write_all(b"\n")
}

/// Returns the name of a znode's type.
pub(super) fn kind_name(kind: EphemeralKind) -> &'static str {
    match kind {
        EphemeralKind::Persistent => "persistent",
        EphemeralKind::Ephemeral(_) => "ephemeral",
        EphemeralKind::Container => "container",
        EphemeralKind::Ttl(_) => "ttl",
    }
}

/// Formats a count with a noun that takes `s` in the plural: `1 znode`, `2 znodes`.
pub(super) fn counted(count: impl fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    let ending = if count == "1" { "" } else { "s" };
    format!("{count} {noun}{ending}")
}

/// Returns `bytes` as text if they are UTF-8 without control characters other than white space.
fn as_text(bytes: &[u8]) -> Option<&str> {
    let is_binary = |byte: &u8| *byte < 0x20 && !matches!(byte, b'\n' | b'\r' | b'\t');
    let text = std::str::from_utf8(bytes).ok()?;
    (!bytes.iter().any(is_binary)).then_some(text)
}

/// Znode data in JSON: the field `text` if it is text, and otherwise `data`, in base64 or null.
#[derive(Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum JsonData<'a> {
    Text(&'a str),
    Data(Option<String>),
}

impl<'a> JsonData<'a> {
    pub(super) fn new(data: Option<&'a [u8]>) -> Self {
        match data.and_then(as_text) {
            Some(text) => Self::Text(text),
            None => Self::Data(format::base64(data)),
        }
    }
}

/// ACL in the JSON form of [`format::acl_json`], serialized without building a JSON value.
#[derive(Clone, Copy, Debug)]
pub(super) struct JsonAcl<'a>(pub(super) &'a [Acl]);

impl Serialize for JsonAcl<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Entry<'a> {
            scheme: &'a Option<String>,
            id: &'a Option<String>,
            perms: String,
        }
        serializer.collect_seq(self.0.iter().map(|entry| Entry {
            scheme: &entry.id.scheme,
            id: &entry.id.id,
            perms: format::perm_letters(entry.perms),
        }))
    }
}

/// Znode data on one line: quoted text, hexadecimal digits or `null`.
#[derive(Clone, Copy, Debug)]
pub(super) struct DataPreview<'a> {
    /// The first bytes of the data.
    pub(super) shown: Option<&'a [u8]>,
    pub(super) total_bytes: usize,
}

impl<'a> DataPreview<'a> {
    /// Shows all of `data` if `is_full`, and otherwise at most [`PREVIEW_BYTES`].
    pub(super) fn new(data: Option<&'a [u8]>, is_full: bool) -> Self {
        let total_bytes = data.map_or(0, <[u8]>::len);
        let shown = data.map(|data| {
            if is_full || data.len() <= PREVIEW_BYTES {
                return data;
            }
            // Do not split a UTF-8 character, which has at most 3 continuation bytes.
            let mut ends = (PREVIEW_BYTES - 3..=PREVIEW_BYTES).rev();
            let end = ends.find(|end| data[*end] & 0xc0 != 0x80);
            &data[..end.unwrap_or(PREVIEW_BYTES)]
        });
        Self { shown, total_bytes }
    }
}

impl fmt::Display for DataPreview<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(shown) = self.shown else {
            return f.write_str("null");
        };
        if let Some(text) = as_text(shown) {
            write!(f, "{text:?}")?;
        } else {
            let mut digits = String::with_capacity(2 * shown.len());
            for nibble in shown.iter().flat_map(|byte| [byte >> 4, byte & 15]) {
                digits.write_char(char::from(b"0123456789abcdef"[usize::from(nibble)]))?;
            }
            write!(f, "hex:{digits}")?;
        }
        if shown.len() < self.total_bytes {
            write!(f, "… ({} bytes)", self.total_bytes)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previews_stay_on_one_line() {
        let preview = |data: &[u8]| DataPreview::new(Some(data), false).to_string();
        assert_eq!(preview(b"a\n\"b\""), r#""a\n\"b\"""#);
        assert_eq!(preview(b"\x1b[2J"), "hex:1b5b324a");
        let long = format!("a{}", "é".repeat(40));
        let expected = format!("\"a{}\"… (81 bytes)", "é".repeat(23));
        assert_eq!(preview(long.as_bytes()), expected);
        assert_eq!(DataPreview::new(None, false).to_string(), "null");
    }
}
