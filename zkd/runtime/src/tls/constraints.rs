//! Name constraints on common names, and the rules for names that OpenSSL does not apply.
//!
//! OpenSSL constrains a common name only if it contains a dot, and never as an address. A common
//! name is a client's identity and can stand for a host, so Java constrains those too.
//! Counterpart: the JDK's `NameConstraintsExtension`.

use std::net::{IpAddr, Ipv4Addr};

use x509_parser::prelude::{GeneralName, GeneralSubtree, X509Certificate};

use super::certificate::Certificate;
use super::rejection::CertificateDefect;
use super::subject;

/// Checks the common names of `subject` against the name constraints of `ca`. A common name is
/// exempt if `subjectAltName` has a name of the same type.
pub(super) fn check_common_names(
    subject: &Certificate,
    ca: &Certificate,
) -> Result<(), CertificateDefect> {
    let fields = subject.fields();
    let ca_fields = ca.fields();
    let Ok(Some(constraints)) = ca_fields.name_constraints() else {
        return Ok(());
    };

    let alternatives = alternative_names(&fields);
    for attribute in fields.subject().iter_common_name() {
        // Without its NUL bytes, ASCII text in a BMPString or UniversalString is ASCII.
        let text = String::from_utf8_lossy(attribute.attr_value().data).replace('\0', "");
        let Some(host) = HostLikeCommonName::parse(&text) else {
            continue;
        };
        let is_exempt = alternatives
            .iter()
            .any(|name| host.is_within(name).is_some());
        if is_exempt {
            continue;
        }

        let matches = |subtrees: &Option<Vec<GeneralSubtree<'_>>>| -> Vec<bool> {
            let subtrees = subtrees.iter().flatten();
            subtrees
                .filter_map(|subtree| host.is_within(&subtree.base))
                .collect()
        };
        let permitted = matches(&constraints.value.permitted_subtrees);
        let is_permitted = permitted.is_empty() || permitted.contains(&true);
        if !is_permitted || matches(&constraints.value.excluded_subtrees).contains(&true) {
            return Err(CertificateDefect::ForbiddenCommonName {
                name: subject::quote_for_log(&text),
                ca: ca.to_string(),
            });
        }
    }
    Ok(())
}

/// Checks that a certificate has a name, and that a critical `subjectAltName` is valid.
pub(super) fn check_has_valid_names(certificate: &Certificate) -> Result<(), CertificateDefect> {
    let fields = certificate.fields();
    let extension = fields.subject_alternative_name().ok().flatten();
    let is_critical = extension.is_some_and(|it| it.critical);
    if is_critical && alternative_names(&fields).is_empty() {
        return Err(CertificateDefect::InvalidAlternativeNames);
    }
    if !is_critical && fields.subject().iter_attributes().next().is_none() {
        return Err(CertificateDefect::NoName);
    }
    Ok(())
}

/// Returns the names in `subjectAltName`, or none if one is invalid: Java then drops them all.
fn alternative_names<'a>(fields: &'a X509Certificate<'a>) -> &'a [GeneralName<'a>] {
    let is_valid = |name: &GeneralName<'_>| match name {
        GeneralName::URI(uri) => is_absolute_uri(uri),
        GeneralName::RFC822Name(mail) => !mail.is_empty() && !mail.ends_with("@."),
        GeneralName::IPAddress(bytes) => matches!(bytes.len(), 4 | 8 | 16 | 32),
        _ => true,
    };
    match fields.subject_alternative_name() {
        Ok(Some(it)) if it.value.general_names.iter().all(is_valid) => &it.value.general_names,
        _ => &[],
    }
}

fn is_absolute_uri(uri: &str) -> bool {
    let (scheme, rest) = uri.split_once(':').unwrap_or_default();
    let is_in_scheme = |c: char| c.is_ascii_alphanumeric() || "+-.".contains(c);
    let is_escape = |text: &str| text.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.chars().all(is_in_scheme)
        && !matches!(rest, "" | "//")
        && !rest.contains(|c: char| c.is_control() || " \"<>\\^`{|}".contains(c))
        && rest.split('%').skip(1).all(is_escape)
}

/// A common name that has the form of a DNS name or of an address.
enum HostLikeCommonName {
    Dns(String),
    Address(Vec<u8>),
}

impl HostLikeCommonName {
    fn parse(text: &str) -> Option<Self> {
        let address = text.parse::<IpAddr>().ok().map(|it| it.to_canonical());
        let is_in_name = |c: char| c.is_ascii_alphanumeric() || "-.*".contains(c);
        match address.or_else(|| abbreviated_address(text).map(IpAddr::V4)) {
            Some(IpAddr::V4(address)) => Some(Self::Address(address.octets().into())),
            Some(IpAddr::V6(address)) => Some(Self::Address(address.octets().into())),
            None => (!text.is_empty() && text.chars().all(is_in_name))
                .then(|| Self::Dns(text.trim_end_matches('.').to_ascii_lowercase())),
        }
    }

    /// Returns whether this name is in the subtree `base`, or `None` if their types differ.
    fn is_within(&self, base: &GeneralName<'_>) -> Option<bool> {
        match (self, base) {
            (Self::Dns(name), GeneralName::DNSName(base)) => {
                let head = name.strip_suffix(&base.to_ascii_lowercase());
                let is_suffix = base.is_empty() || base.starts_with('.');
                Some(head.is_some_and(|head| is_suffix || head.is_empty() || head.ends_with('.')))
            }
            (Self::Address(address), GeneralName::IPAddress(base)) => {
                let (network, mask) = base.split_at(base.len() / 2);
                let mut bytes = address.iter().zip(network).zip(mask);
                Some(network.len() == address.len() && bytes.all(|((a, n), m)| (a ^ n) & m == 0))
            }
            _ => None,
        }
    }
}

/// Parses the other IPv4 forms that Java reads: leading zeros, and fewer than four parts, of which
/// the last fills the remaining bytes.
fn abbreviated_address(text: &str) -> Option<Ipv4Addr> {
    if text.len() > 15 || !text.bytes().all(|c| c.is_ascii_digit() || c == b'.') {
        return None;
    }
    let mut parts = text.split('.');
    let mut bytes = parts.next_back()?.parse::<u32>().ok()?.to_be_bytes();
    for (index, part) in parts.enumerate() {
        let byte = bytes[..3].get_mut(index).filter(|byte| **byte == 0)?;
        *byte = part.parse().ok()?;
    }
    Some(bytes.into())
}
