//! The `x509` scheme: the identity of a TLS client is the subject of its certificate.
//!
//! Apache counterpart: `X509AuthenticationProvider`.

use zkd_proto::record::data::Id;

/// Attribute keywords that Java accepts in a subject name, ignoring case. Other attributes must be
/// given as an OID.
const ATTRIBUTE_KEYWORDS: [&str; 21] = [
    "CN",
    "C",
    "L",
    "S",
    "ST",
    "O",
    "OU",
    "T",
    "IP",
    "STREET",
    "DC",
    "DNQUALIFIER",
    "DNQ",
    "SURNAME",
    "GIVENNAME",
    "INITIALS",
    "GENERATION",
    "EMAILADDRESS",
    "EMAIL",
    "UID",
    "SERIALNUMBER",
];

/// Returns the identities of a client with this subject. The subject `super_user` also gets the
/// `super` identity.
#[must_use]
pub fn certificate_ids(subject: &str, super_user: Option<&str>) -> Vec<Id> {
    let is_super = super_user == Some(subject);
    let more = is_super.then(|| Id::new("super", subject));
    more.into_iter().chain([Id::new("x509", subject)]).collect()
}

/// Returns true if an `auth` packet of `scheme` only asks for the `x509` identity that the
/// connection already has from its TLS handshake. The packet's data is ignored, as in Apache.
pub(crate) fn is_proven_by_certificate(scheme: Option<&str>, ids: &[Id]) -> bool {
    scheme == Some("x509") && ids.iter().any(|id| id.scheme.as_deref() == scheme)
}

/// Returns true if `text` is a valid `x509` id for an ACL: comma-separated `attribute=value` pairs,
/// as Java's `X500Principal` accepts them.
pub(super) fn is_valid_subject(text: &str) -> bool {
    let (mut quoted, mut escaped) = (false, false);
    let parts = text.split(|c| {
        let ends = matches!(c, ',' | ';' | '+') && !quoted && !escaped;
        quoted ^= c == '"' && !escaped;
        escaped = c == '\\' && !escaped;
        ends
    });
    let is_part = |part: &str| {
        part.split_once('=').is_some_and(|(kind, _)| {
            let kind = kind.trim();
            let is_number =
                kind.contains('.') && kind.chars().all(|c| c.is_ascii_digit() || c == '.');
            is_number
                || ATTRIBUTE_KEYWORDS
                    .iter()
                    .any(|word| word.eq_ignore_ascii_case(kind))
        })
    };
    let parts: Vec<&str> = parts.collect();
    text.is_empty() || (!quoted && parts.into_iter().all(is_part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_subject_syntax() {
        for text in [
            "CN=client 1,O=Example\\, Inc.,C=DE",
            "cn=a, 1.2.840.113549.1.9.1=#0c03",
            "CN=\"a,b\",OU=x+UID=y",
            "",
        ] {
            assert!(is_valid_subject(text), "{text}");
        }
        for text in ["client", "CN=a,b", "COLOUR=red", "CN=\"a", "CN=a,,O=b"] {
            assert!(!is_valid_subject(text), "{text}");
        }
    }

    #[test]
    fn one_subject_may_be_super() {
        let schemes = |super_user| {
            let ids = certificate_ids("CN=a", super_user).into_iter();
            ids.filter_map(|id| id.scheme).collect::<Vec<_>>()
        };
        assert_eq!(schemes(None), ["x509"]);
        assert_eq!(schemes(Some("CN=b")), ["x509"]);
        assert_eq!(schemes(Some("CN=a")), ["super", "x509"]);
    }
}
