//! Parser for Java's properties format, which is the syntax of `zoo.cfg`. It knows no specific
//! keys.
//!
//! It accepts what `java.util.Properties.load` accepts: comments with `#` or `!`; `=`, `:` or
//! whitespace as the separator; line continuation with a backslash; and `\uXXXX`. Unlike Java, it
//! keeps the order and the line numbers. Keys and values are trimmed as in `QuorumPeerConfig`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::error::{Problem, SourceLocation};

/// One `key=value` pair with its source location.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Property {
    /// The line of the key, or the environment variable that contains it.
    pub(crate) place: SourceLocation,
    /// The key, unescaped and trimmed.
    pub(crate) key: String,
    /// The value, unescaped and trimmed; empty when there is only a key.
    pub(crate) value: String,
    /// True if the property comes from a JVM flag (`-Dkey=value`) and not from a file.
    pub(crate) is_jvm_flag: bool,
}

impl Property {
    /// Returns a hint if the value contains quotes or a trailing comment. Other formats strip
    /// those, but here they are part of the value.
    pub(crate) fn syntax_hint(&self) -> Option<&'static str> {
        let value = self.value.as_str();
        let is_quoted = ['"', '\'']
            .iter()
            .any(|mark| value.len() > 1 && value.starts_with(*mark) && value.ends_with(*mark));
        if is_quoted {
            return Some("the quotation marks are part of the value; remove them");
        }
        [" #", "\t#"]
            .iter()
            .any(|begin| value.contains(begin))
            .then_some(
                "the # and the text after it are part of the value; put comments on their own line",
            )
    }
}

/// Parses all properties in `text`, in order and including duplicates. `file` is used for
/// locations.
///
/// # Errors
/// Fails only on a `\u` that is not followed by four hexadecimal digits.
pub(crate) fn parse(text: &str, file: &str) -> Result<Vec<Property>, Problem> {
    let mut properties = Vec::new();
    for (line, logical) in logical_lines(text) {
        let place = SourceLocation {
            name: file.to_owned(),
            line: Some(line),
        };
        let (key, value) = split(&logical);
        let key = unescape(key, &place)?.trim().to_owned();
        let value = unescape(value, &place)?.trim().to_owned();
        properties.push(Property {
            place,
            key,
            value,
            is_jvm_flag: false,
        });
    }
    Ok(properties)
}

/// Keeps only the last property with each key, as Java does.
pub(crate) fn keep_last_per_key(mut properties: Vec<Property>) -> Vec<Property> {
    let mut seen = BTreeSet::new();
    properties.reverse();
    properties.retain(|property| seen.insert(property.key.clone()));
    properties.reverse();
    properties
}

/// Escapes a value so that parsing it returns the original.
pub(crate) fn escaped(value: &str) -> String {
    let mut text = String::with_capacity(value.len());
    for c in value.chars() {
        match c {
            '\\' => text.push_str("\\\\"),
            '\n' => text.push_str("\\n"),
            '\r' => text.push_str("\\r"),
            _ => text.push(c),
        }
    }
    text
}

/// Returns `text` without the properties whose key satisfies `should_remove`. Comments and other
/// lines are unchanged.
pub(crate) fn remove_keys(text: &str, should_remove: impl Fn(&str) -> bool) -> String {
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let logical = logical_lines(text);
    let mut kept = String::new();
    let mut is_skipping = false;
    for (index, line) in natural_lines(text.trim_end_matches(['\r', '\n']))
        .into_iter()
        .enumerate()
    {
        if let Some((_, joined)) = logical.iter().find(|(first, _)| *first == index + 1) {
            is_skipping = should_remove(split(joined).0);
        }
        if !is_skipping {
            kept.extend([line, newline]);
        }
        is_skipping &= line.chars().rev().take_while(|c| *c == '\\').count() % 2 == 1;
    }
    kept
}

/// Joins continued lines and drops comments and empty lines. Each result has the number of its
/// first line.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let mut lines: Vec<(usize, String)> = Vec::new();
    let mut continues = false;
    for (index, natural) in natural_lines(text).into_iter().enumerate() {
        let content = natural.trim_start_matches(is_blank);
        if !continues && (content.is_empty() || content.starts_with(['#', '!'])) {
            continue;
        }
        let backslashes = content.chars().rev().take_while(|c| *c == '\\').count();
        let open = backslashes % 2 == 1;
        let kept = if open {
            &content[..content.len() - 1]
        } else {
            content
        };
        match lines.last_mut() {
            Some((_, line)) if continues => line.push_str(kept),
            _ => lines.push((index + 1, kept.to_owned())),
        }
        continues = open;
    }
    lines.retain(|(_, line)| !line.is_empty());
    lines
}

/// Splits `text` at `\n`, `\r` or `\r\n`.
fn natural_lines(text: &str) -> Vec<&str> {
    let mut lines = Vec::new();
    for part in text.split('\n') {
        lines.extend(part.strip_suffix('\r').unwrap_or(part).split('\r'));
    }
    lines
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\u{c}')
}

/// Splits a logical line at its first separator that is not escaped.
fn split(line: &str) -> (&str, &str) {
    let mut escaped = false;
    let end = line
        .char_indices()
        .find(|(_, c)| {
            let found = !escaped && (is_blank(*c) || matches!(c, '=' | ':'));
            escaped = !escaped && *c == '\\';
            found
        })
        .map_or(line.len(), |(at, _)| at);
    let (key, rest) = line.split_at(end);
    let rest = rest.trim_start_matches(is_blank);
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (key, rest.trim_start_matches(is_blank))
}

fn unescape(text: &str, place: &SourceLocation) -> Result<String, Problem> {
    if !text.contains('\\') {
        return Ok(text.to_owned());
    }

    // Java escapes UTF-16 units, so a character outside the basic plane is two escapes.
    let mut units: Vec<u16> = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            units.extend(c.encode_utf16(&mut [0; 2]).iter());
            continue;
        }
        match chars.next() {
            None => {}
            Some('t') => units.push(u16::from(b'\t')),
            Some('n') => units.push(u16::from(b'\n')),
            Some('r') => units.push(u16::from(b'\r')),
            Some('f') => units.push(0xc),
            Some('u') => {
                let digits: String = chars.by_ref().take(4).collect();
                let unit = (digits.len() == 4 && !digits.starts_with('+'))
                    .then(|| u16::from_str_radix(&digits, 16).ok())
                    .flatten();
                units.push(unit.ok_or_else(|| bad_escape(place))?);
            }
            Some(other) => units.extend(other.encode_utf16(&mut [0; 2]).iter()),
        }
    }
    Ok(String::from_utf16_lossy(&units))
}

/// Builds the error for an invalid `\u` escape. It does not quote the text, which may be part of a
/// password.
fn bad_escape(place: &SourceLocation) -> Problem {
    Problem {
        place: place.clone(),
        key: None,
        value: None,
        what: "invalid escape: expected four hexadecimal digits after \\u".to_owned(),
    }
}

/// Decodes a file as UTF-8, or else as Latin-1 like Java's properties. Removes a byte-order mark
/// and rejects UTF-16.
pub fn decode_text(bytes: Vec<u8>) -> Result<String, &'static str> {
    if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
        return Err("the file is UTF-16 (\"Unicode\"); save it as UTF-8");
    }
    let text = String::from_utf8(bytes)
        .unwrap_or_else(|error| error.into_bytes().into_iter().map(char::from).collect());
    Ok(match text.strip_prefix('\u{feff}') {
        Some(rest) => rest.to_owned(),
        None => text,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Vec<(usize, String, String)> {
        parse(text, "zoo.cfg")
            .unwrap()
            .into_iter()
            .map(|p| (p.place.line.unwrap(), p.key, p.value))
            .collect()
    }

    fn parse_one(text: &str) -> (String, String) {
        let mut all = pairs(text);
        assert_eq!(all.len(), 1, "{text:?}: {all:?}");
        let (_, key, value) = all.remove(0);
        (key, value)
    }

    #[test]
    fn separators_as_in_java() {
        for text in ["a=b", "a:b", "a b", "a = b", "  a\t:  b  ", "a\u{c}b"] {
            assert_eq!(parse_one(text), ("a".into(), "b".into()), "{text:?}");
        }
        assert_eq!(parse_one("a==b"), ("a".into(), "=b".into()));
        assert_eq!(parse_one("a : = b"), ("a".into(), "= b".into()));
        assert_eq!(parse_one("a"), ("a".into(), String::new()));
        assert_eq!(parse_one("a="), ("a".into(), String::new()));
        assert_eq!(
            parse_one("server.1=h:1:2;3"),
            ("server.1".into(), "h:1:2;3".into())
        );
    }

    #[test]
    fn comments_and_continuations() {
        let text = "# c \\\n! d\n\n \t\na = 1,\\\n    2,\\\r\n  # 3\nb=\\\\\nc=\\\n";
        assert_eq!(
            pairs(text),
            [
                (5, "a".into(), "1,2,# 3".into()),
                (8, "b".into(), "\\".into()),
                (9, "c".into(), String::new()),
            ]
        );
    }

    #[test]
    fn line_ends() {
        assert_eq!(
            pairs("a=1\rb=2\r\nc=3"),
            [
                (1, "a".into(), "1".into()),
                (2, "b".into(), "2".into()),
                (3, "c".into(), "3".into()),
            ]
        );
    }

    #[test]
    fn escapes() {
        assert_eq!(parse_one("a\\ b\\=c=d"), ("a b=c".into(), "d".into()));
        assert_eq!(
            parse_one("a=\\u00e9\\t\\q\\ud83d\\ude00x"),
            ("a".into(), "é\tq😀x".into())
        );
        assert_eq!(parse_one("a=C:\\\\zk"), ("a".into(), "C:\\zk".into()));
        for value in ["C:\\zk", "donn\u{e9}es", "a\nb=\\u12", "="] {
            assert_eq!(parse_one(&format!("a={}", escaped(value))).1, value);
        }
        for text in ["a=\\u12", "a=\\u12g4", "a=\\u+123", "\nb\\u=1"] {
            let problem = parse(text, "zoo.cfg").unwrap_err();
            assert!(problem.place.line.is_some(), "{text:?}");
            assert!(problem.what.contains("four hexadecimal digits"), "{text:?}");
        }
    }
}
