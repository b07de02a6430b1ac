//! Warnings and metrics about certificates and revocation lists that have expired or expire soon.

use std::collections::BTreeMap;

use x509_parser::time::ASN1Time;

use super::certificate::Certificate;

/// Name of the Prometheus gauge with the time to expiry.
const METRIC_NAME: &str = "tls_expiry_seconds";

/// Maximum time before expiry at which warnings start: 14 days.
const WARN_BEFORE_SECONDS: i64 = 14 * 24 * 3600;

/// How much of a validity period remains.
#[derive(Debug, PartialEq, Eq)]
enum RemainingValidity {
    Expired,
    /// So little time remains that a renewal should already have happened.
    ExpiresSoon,
    Sufficient,
}

/// Classifies the remaining time. Short-lived certificates are usually renewed when 33 % of their
/// lifetime remains, so the warning starts at 20 %.
fn classify_validity(begin: ASN1Time, end: ASN1Time, now: ASN1Time) -> RemainingValidity {
    let left = end.timestamp() - now.timestamp();
    let soon = ((end.timestamp() - begin.timestamp()) / 5).min(WARN_BEFORE_SECONDS);
    match left {
        _ if left < 0 => RemainingValidity::Expired,
        _ if left < soon => RemainingValidity::ExpiresSoon,
        _ => RemainingValidity::Sufficient,
    }
}

/// The kinds of objects that TLS depends on and that expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpiringKind {
    Certificate,
    Ca,
    Crl,
}

/// Validity period of this server's certificate, of one of its CAs or of a revocation list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Validity {
    /// The setting that the object comes from, as `KEY=VALUE`.
    pub(super) source: String,
    pub(super) kind: ExpiringKind,
    /// The subject, or the issuer of a revocation list, quoted for messages.
    pub(super) subject: String,
    pub(super) begin: ASN1Time,
    pub(super) end: ASN1Time,
}

impl Validity {
    pub(super) fn of_certificate(
        source: &str,
        certificate: &Certificate,
        kind: ExpiringKind,
    ) -> Self {
        let fields = certificate.fields();
        Self {
            source: source.to_owned(),
            kind,
            subject: certificate.to_string(),
            begin: fields.validity().not_before,
            end: fields.validity().not_after,
        }
    }

    /// Returns a warning if the period does not include `now` or ends soon.
    pub(super) fn warning(&self, now: ASN1Time) -> Option<String> {
        let Self {
            source,
            subject,
            begin,
            end,
            ..
        } = self;
        let (name, advice) = match self.kind {
            ExpiringKind::Certificate => ("certificate", "renew it"),
            ExpiringKind::Ca => ("CA certificate", "renew it"),
            ExpiringKind::Crl => (
                "the CRL of",
                "without a current one, all certificates of that CA are rejected",
            ),
        };
        let state = match classify_validity(*begin, *end, now) {
            _ if now < *begin => format!("is not valid until {begin}; check both clocks"),
            RemainingValidity::Sufficient => return None,
            RemainingValidity::ExpiresSoon => format!("expires on {end}; {advice}"),
            RemainingValidity::Expired => format!("expired on {end}; {advice}"),
        };
        Some(format!("{source}: {name} {subject} {state}"))
    }
}

/// Formats the remaining time of each period in the Prometheus text format.
pub(super) fn format_metric(validities: &[Validity], now: ASN1Time) -> String {
    let mut series = BTreeMap::new();
    for validity in validities {
        let key = validity.source.split('=').next().unwrap_or_default();
        let kind = format!("{:?}", validity.kind).to_lowercase();
        let subject = validity.subject.trim_matches('"');
        let subject = subject.replace('\\', r"\\").replace('"', "\\\"");
        let left = validity.end.timestamp() - now.timestamp();
        let labels = format!("setting=\"{key}\",kind=\"{kind}\",subject=\"{subject}\"");
        let least = series.entry(labels).or_insert(left);
        *least = left.min(*least);
    }
    if series.is_empty() {
        return String::new();
    }
    let head = format!(
        "# HELP {METRIC_NAME} Time until a certificate or CRL in use expires.\n\
         # TYPE {METRIC_NAME} gauge\n"
    );
    let lines = series
        .iter()
        .map(|(labels, left)| format!("{METRIC_NAME}{{{labels}}} {left}\n"));
    head + &lines.collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_and_metric_follow_the_clock() {
        let time = |days: i64| ASN1Time::from_timestamp(days * 24 * 3600).unwrap();
        let crl = Validity {
            source: "ssl.crl=true".to_owned(),
            kind: ExpiringKind::Crl,
            subject: r#""O=A\, B""#.to_owned(),
            begin: time(0),
            end: time(90),
        };
        assert_eq!(crl.warning(time(70)), None);
        assert!(crl.warning(time(80)).unwrap().contains(" expires on "));
        assert!(crl.warning(time(91)).unwrap().contains(" expired on "));
        let page = format_metric(&[crl.clone(), crl], time(91));
        let series =
            r#"tls_expiry_seconds{setting="ssl.crl",kind="crl",subject="O=A\\, B"} -86400"#;
        assert_eq!(page.lines().skip(2).collect::<Vec<_>>(), [series]);
        assert_eq!(format_metric(&[], time(0)), "");
    }

    #[test]
    fn warning_starts_after_the_usual_renewal_time() {
        let time = |days: i64| ASN1Time::from_timestamp(days * 24 * 3600).unwrap();
        for (lifetime, now, expected) in [
            (365, 340, RemainingValidity::Sufficient),
            (365, 352, RemainingValidity::ExpiresSoon),
            (365, 366, RemainingValidity::Expired),
            (10, 7, RemainingValidity::Sufficient),
            (10, 9, RemainingValidity::ExpiresSoon),
        ] {
            assert_eq!(
                classify_validity(time(0), time(lifetime), time(now)),
                expected,
                "{now}"
            );
        }
    }
}
