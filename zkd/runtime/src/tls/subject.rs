//! Distinguished names as text.
//!
//! A subject is formatted as by `X500Principal.getName()`, because it is compared with ACLs that
//! were written for Java.

use std::fmt::Write as _;

use x509_parser::asn1_rs::{Tag, ToDer};
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// Maximum number of characters of a name in a message.
const PRINTED_NAME_CHARS_MAX: usize = 256;

/// The attributes for which RFC 2253 has keywords. Others are written as an OID and hex bytes.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.9", "STREET"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
];

/// The ASN.1 string types that are formatted as text.
const TEXT_TAGS: [Tag; 6] = [
    Tag::PrintableString,
    Tag::TeletexString,
    Tag::Ia5String,
    Tag::GeneralString,
    Tag::BmpString,
    Tag::Utf8String,
];

/// Returns the subject of a certificate, or `None` if the certificate is malformed.
pub(crate) fn subject(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some(format(certificate.subject()))
}

/// Quotes text from a certificate for a message. A peer chooses that text, so it is shortened and
/// cannot start a new log line.
pub(super) fn quote_for_log(text: &str) -> String {
    let shown = text.chars().take(PRINTED_NAME_CHARS_MAX);
    let shown: String = shown
        .map(|c| if c.is_control() { '?' } else { c })
        .collect();
    format!("\"{shown}\"")
}

/// Formats a name as in RFC 2253.
pub(super) fn format(name: &X509Name<'_>) -> String {
    let mut parts: Vec<String> = name
        .iter_rdn()
        .map(|part| part.iter().map(attribute).collect::<Vec<_>>().join("+"))
        .collect();
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let oid = attribute.attr_type().to_id_string();
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid);
    let value = attribute.attr_value();
    match keyword {
        Some((_, word)) if TEXT_TAGS.contains(&value.tag()) => {
            format!("{word}={}", escaped(&String::from_utf8_lossy(value.data)))
        }
        _ => {
            let mut text = format!("{}=#", keyword.map_or(oid.as_str(), |(_, word)| word));
            for byte in value.to_der_vec().unwrap_or_default() {
                write!(text, "{byte:02x}").expect("writing to a String cannot fail");
            }
            text
        }
    }
}

fn escaped(text: &str) -> String {
    let is_blank = |c: char| c == ' ' || c == '\r';
    let inner = text.trim_matches(is_blank);
    let lead = text.len() - text.trim_start_matches(is_blank).len();
    let mut out = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        match c {
            '\0' => out.push_str("\\00"),
            ',' | '=' | '+' | '<' | '>' | '#' | ';' | '"' | '\\' => out.extend(['\\', c]),
            _ if at < lead || at >= lead + inner.len() => out.extend(['\\', c]),
            _ => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair};

    use super::*;

    fn certificate(parts: &[(DnType, &str)]) -> Vec<u8> {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        for (kind, value) in parts {
            let value = DnValue::Utf8String((*value).to_owned());
            params.distinguished_name.push(kind.clone(), value);
        }
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().der().to_vec()
    }

    /// Expected texts are those of `new X500Principal(der).getName()` of Java 17.
    #[test]
    fn subjects_are_written_as_java_writes_them() {
        let mail = DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]);
        for (parts, text) in [
            (
                vec![
                    (DnType::CountryName, "DE"),
                    (DnType::OrganizationName, "Example, Inc."),
                    (DnType::CommonName, "client 1"),
                ],
                r"CN=client 1,O=Example\, Inc.,C=DE",
            ),
            (
                vec![(DnType::CommonName, " a=b#c+\u{e4} ")],
                "CN=\\ a\\=b\\#c\\+\u{e4}\\ ",
            ),
            (
                vec![(mail, "a@b"), (DnType::CommonName, "x")],
                "CN=x,1.2.840.113549.1.9.1=#0c03614062",
            ),
        ] {
            assert_eq!(subject(&certificate(&parts)).unwrap(), text);
        }
        assert_eq!(subject(b"nonsense"), None);
    }

    #[test]
    fn a_name_cannot_forge_a_log_line() {
        assert_eq!(quote_for_log("CN=a\nERROR b"), "\"CN=a?ERROR b\"");
        assert_eq!(
            quote_for_log(&"a".repeat(9999)).len(),
            PRINTED_NAME_CHARS_MAX + 2
        );
    }
}
