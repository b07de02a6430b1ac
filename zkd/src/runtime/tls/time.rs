//! Warnings about certificates and revocation lists that have expired or expire soon.

use x509_parser::prelude::CertificateRevocationList;
use x509_parser::time::ASN1Time;

use super::certificate::Certificate;
use super::name;

/// Maximum time before expiry at which warnings start: 14 days.
const SOON_SECONDS: i64 = 14 * 24 * 3600;

/// How much of a validity period remains.
#[derive(Debug, PartialEq, Eq)]
enum Left {
    Nothing,
    /// So little time remains that a renewal should already have happened.
    Little,
    Enough,
}

/// Classifies the remaining time. Short-lived certificates are usually renewed when 33 % of their
/// lifetime remains, so the warning starts at 20 %.
fn left(begin: ASN1Time, end: ASN1Time, now: ASN1Time) -> Left {
    let left = end.timestamp() - now.timestamp();
    let soon = ((end.timestamp() - begin.timestamp()) / 5).min(SOON_SECONDS);
    match left {
        _ if left < 0 => Left::Nothing,
        _ if left < soon => Left::Little,
        _ => Left::Enough,
    }
}

/// Returns a phrase if a certificate is not valid now or expires soon.
pub(super) fn of_certificate(certificate: &Certificate) -> Option<String> {
    let (fields, now) = (certificate.fields(), ASN1Time::now());
    let (begin, end) = (fields.validity().not_before, fields.validity().not_after);
    let expires_soon = left(begin, end, now) == Left::Little;
    let invalid = certificate.check_validity(now).err();
    invalid.or_else(|| expires_soon.then(|| format!("expires on {end}; renew it")))
}

/// Returns a sentence if a revocation list is out of date or soon will be.
pub(super) fn of_revocations(list: &CertificateRevocationList<'_>) -> Option<String> {
    let end = list.next_update()?;
    let when = match left(list.last_update(), end, ASN1Time::now()) {
        Left::Enough => return None,
        Left::Little => "expires",
        Left::Nothing => "expired",
    };
    Some(format!(
        "the CRL of {} {when} on {end}; without a current one, all certificates of that CA are \
         rejected",
        name::printable(&name::format(list.issuer()))
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn little_is_less_than_a_renewal_leaves() {
        let time = |days: i64| ASN1Time::from_timestamp(days * 24 * 3600).unwrap();
        for (lives, now, expected) in [
            (365, 340, Left::Enough),
            (365, 352, Left::Little),
            (365, 366, Left::Nothing),
            (10, 7, Left::Enough),
            (10, 9, Left::Little),
        ] {
            assert_eq!(left(time(0), time(lives), time(now)), expected, "{now}");
        }
    }
}
