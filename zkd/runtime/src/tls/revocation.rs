//! Certificate revocation lists (CRLs) from local files.
//!
//! Invariant: a certificate passes only if a current, complete list that its issuer signed covers
//! it, and no list of that issuer contains it. Delta and indirect lists never count as complete.

use openssl::pkey::{PKey, Public};
use openssl::x509::{CrlStatus, X509Crl};
use x509_parser::oid_registry::OID_X509_EXT_ISSUER_DISTRIBUTION_POINT;
use x509_parser::prelude::{
    CertificateRevocationList, DistributionPointName, FromDer, ParsedExtension,
};
use x509_parser::time::ASN1Time;

use super::certificate::Certificate;
use super::expiry::{ExpiringKind, Validity};
use super::rejection::CertificateDefect;
use super::subject;

/// The revocation lists of one group of TLS settings.
pub(super) struct RevocationLists {
    prefix: &'static str,
    lists: Vec<RevocationList>,
}

/// One decoded CRL.
pub(super) struct RevocationList {
    crl: X509Crl,
    this_update: ASN1Time,
    next_update: Option<ASN1Time>,
    scope: CrlScope,
    /// The issuer, quoted for messages.
    issuer: String,
}

/// The certificates of its issuer for which a list is complete.
#[derive(Default)]
struct CrlScope {
    excludes_cas: bool,
    excludes_leaves: bool,
    /// If present, only certificates that name one of these distribution points are covered.
    distribution_points: Option<Vec<String>>,
}

impl RevocationList {
    /// Decodes a list, or returns `None` if it is malformed.
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        let (_, fields) = CertificateRevocationList::from_der(der).ok()?;
        Some(Self {
            crl: X509Crl::from_der(der).ok()?,
            this_update: fields.last_update(),
            next_update: fields.next_update(),
            scope: CrlScope::of(&fields),
            issuer: subject::quote_for_log(&subject::format(fields.issuer())),
        })
    }
}

impl CrlScope {
    fn of(list: &CertificateRevocationList<'_>) -> Self {
        let mut scope = Self::default();
        for extension in list.extensions() {
            let is_partial = match extension.parsed_extension() {
                ParsedExtension::IssuingDistributionPoint(point) => {
                    scope.excludes_cas |= point.only_contains_user_certs;
                    scope.excludes_leaves |= point.only_contains_ca_certs;
                    scope.distribution_points = point.distribution_point.as_ref().map(names);
                    point.indirect_crl
                        || point.only_contains_attribute_certs
                        || point.only_some_reasons.is_some()
                }
                _ => extension.critical || extension.oid == OID_X509_EXT_ISSUER_DISTRIBUTION_POINT,
            };
            scope.excludes_cas |= is_partial;
            scope.excludes_leaves |= is_partial;
        }
        scope
    }

    fn covers(&self, certificate: &Certificate) -> bool {
        let fields = certificate.fields();
        if (fields.is_ca() && self.excludes_cas) || (!fields.is_ca() && self.excludes_leaves) {
            return false;
        }
        let Some(covered) = &self.distribution_points else {
            return true;
        };
        fields.extensions().iter().any(|extension| {
            let ParsedExtension::CRLDistributionPoints(points) = extension.parsed_extension()
            else {
                return false;
            };
            let points = points.iter().filter_map(|p| p.distribution_point.as_ref());
            points.flat_map(names).any(|name| covered.contains(&name))
        })
    }
}

fn names(point: &DistributionPointName<'_>) -> Vec<String> {
    match point {
        DistributionPointName::FullName(names) => names.iter().map(ToString::to_string).collect(),
        DistributionPointName::NameRelativeToCRLIssuer(_) => Vec::new(),
    }
}

impl RevocationLists {
    pub(super) fn new(prefix: &'static str, lists: Vec<RevocationList>) -> Self {
        Self { prefix, lists }
    }

    /// Returns the validity periods of the lists.
    pub(super) fn validities(&self) -> impl Iterator<Item = Validity> {
        self.lists.iter().filter_map(|list| {
            Some(Validity {
                source: format!("{}crl=true", self.prefix),
                kind: ExpiringKind::Crl,
                subject: list.issuer.clone(),
                begin: list.this_update,
                end: list.next_update?,
            })
        })
    }

    /// Checks that `certificate` is not revoked. `key` is the public key of `issuer`.
    pub(super) fn check_not_revoked(
        &self,
        certificate: &Certificate,
        issuer: &Certificate,
        key: &PKey<Public>,
        now: ASN1Time,
    ) -> Result<(), CertificateDefect> {
        let fields = issuer.fields();
        let usage = fields.key_usage();
        let may_sign = usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.crl_sign()));
        let lists = self.lists.iter().filter(|list| {
            let order = list.crl.issuer_name().try_cmp(issuer.x509.subject_name());
            may_sign
                && order.is_ok_and(std::cmp::Ordering::is_eq)
                && list.crl.verify(key).unwrap_or(false)
        });

        let mut is_covered = false;
        let mut is_current = false;
        for list in lists {
            let status = list.crl.get_by_serial(certificate.x509.serial_number());
            if matches!(status, CrlStatus::Revoked(_)) {
                return Err(CertificateDefect::Revoked);
            }
            if list.scope.covers(certificate) {
                is_covered = true;
                is_current |=
                    list.this_update <= now && list.next_update.is_some_and(|end| now <= end);
            }
        }
        if is_current {
            return Ok(());
        }

        let prefix = self.prefix;
        let issuer = issuer.to_string();
        Err(match is_covered {
            true => CertificateDefect::OutdatedCrl { prefix, issuer },
            false => CertificateDefect::MissingCrl { prefix, issuer },
        })
    }
}
