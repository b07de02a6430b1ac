//! Certification path validation against a trust store.
//!
//! Counterpart: the JDK's `PKIXValidator`. OpenSSL builds the path and checks signatures, basic
//! constraints, path lengths, CA key usage, name constraints and policies. This module adds the
//! rules in which Java differs from OpenSSL:
//!
//! - A certificate that is itself in the trust store is accepted without a path.
//! - Every CA in the trust store is a trust anchor, whether or not it is self-signed or expired.
//!   A certificate that is not a CA is never an anchor.
//! - Name constraints also apply to common names without a dot, and to addresses (`constraints`).
//! - A certificate may have the subject of its issuer (`same_subject`).
//! - Only the leaf's purpose is checked.
//!
//! Host names are checked after the handshake, in `hosts`.

use std::fmt;

use openssl::error::ErrorStack;
use openssl::stack::Stack;
use openssl::x509::store::{X509Store, X509StoreBuilder};
use openssl::x509::verify::X509VerifyFlags;
use openssl::x509::{X509Ref, X509StoreContext};
use rustls::pki_types::CertificateDer;
use x509_parser::time::ASN1Time;

use super::certificate::{Certificate, CertificateRole, WeakAlgorithmPolicy};
use super::expiry::{ExpiringKind, Validity};
use super::load_error::{StoreError, TlsLoadError};
use super::rejection::{CertificateDefect, CertificateError, ChainError};
use super::revocation::RevocationLists;
use super::{constraints, same_subject};

/// Maximum number of certificates that a peer may present, as in Java.
const CHAIN_LENGTH_MAX: usize = 10;

/// Validator of the certificate chains that peers present.
pub(super) struct Validator {
    /// The trust store's key and file, for messages.
    source: String,
    trusted: Vec<Certificate>,
    /// One OpenSSL store per CA. In a shared store OpenSSL would try only the first of several CAs
    /// with the same name, which breaks the rollover of a CA key.
    anchors: Vec<(Certificate, X509Store)>,
    revocations: Option<RevocationLists>,
    policy: WeakAlgorithmPolicy,
}

impl fmt::Debug for Validator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Validator({})", self.source)
    }
}

impl Validator {
    /// Creates a validator that accepts exactly the given certificates.
    pub(super) fn pinned(
        source: String,
        trusted: Vec<Certificate>,
        policy: WeakAlgorithmPolicy,
    ) -> Self {
        Self {
            source,
            trusted,
            anchors: Vec::new(),
            revocations: None,
            policy,
        }
    }

    /// Creates a validator that accepts the given certificates and what the CAs among them issue.
    pub(super) fn new(
        source: String,
        trusted: Vec<Certificate>,
        revocations: Option<RevocationLists>,
        policy: WeakAlgorithmPolicy,
    ) -> Result<Self, TlsLoadError> {
        let cas = trusted.iter().filter(|certificate| certificate.is_ca());
        let anchors = cas.map(|ca| match single_anchor_store(ca) {
            Ok(store) => Ok((ca.clone(), store)),
            Err(_) => {
                let subject = ca.to_string();
                Err(StoreError::UnusableCa { subject }.in_file(source.clone()))
            }
        });
        Ok(Self {
            anchors: anchors.collect::<Result<_, _>>()?,
            revocations,
            ..Self::pinned(source, trusted, policy)
        })
    }

    /// Returns the certificates of the trust store.
    pub(super) fn trusted(&self) -> &[Certificate] {
        &self.trusted
    }

    /// Returns the validity periods of the revocation lists.
    pub(super) fn crl_validities(&self) -> Vec<Validity> {
        let revocations = self.revocations.iter();
        revocations.flat_map(RevocationLists::validities).collect()
    }

    /// Returns the validity period of the longest-lived trusted CA that has signed `certificate`.
    pub(super) fn issuer_validity(&self, certificate: &Certificate) -> Option<Validity> {
        let cas = self.anchors.iter().map(|(ca, _)| ca);
        let issuers = cas.filter(|ca| ca.der != certificate.der && certificate.is_signed_by(ca));
        let newest = issuers.max_by_key(|ca| ca.fields().validity().not_after)?;
        Some(Validity::of_certificate(
            &self.source,
            newest,
            ExpiringKind::Ca,
        ))
    }

    /// Validates a leaf with the certificates that the peer sent after it.
    ///
    /// # Errors
    /// If the chain is not trusted, or one of its certificates fails a check.
    pub(super) fn validate(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: CertificateRole,
        now: ASN1Time,
    ) -> Result<(), ChainError> {
        if intermediates.len() >= CHAIN_LENGTH_MAX {
            return Err(ChainError::TooLong {
                limit: CHAIN_LENGTH_MAX,
            });
        }
        let presented = std::iter::once(leaf).chain(intermediates);
        let presented: Option<Vec<_>> = presented.map(|der| Certificate::parse(der)).collect();
        let presented = presented.ok_or(ChainError::Malformed)?;

        let leaf = &presented[0];
        leaf.checked_public_key(self.policy)
            .map_err(prefix_error_with_subject(leaf))?;
        if self.trusted.iter().any(|trusted| trusted.der == leaf.der) {
            return Ok(());
        }

        let mut failure = None;
        for (anchor, store) in &self.anchors {
            if !presented.iter().any(|own| own.issuer_is_subject_of(anchor)) {
                continue;
            }
            let path = self.build_path(&presented, anchor, store, now);
            match path.or_else(|error| same_subject::build_path(&presented, anchor).ok_or(error)) {
                Ok(path) => match self.check_path_beyond_openssl(&path, purpose, now) {
                    Ok(()) => return Ok(()),
                    Err(reason) => failure = Some(reason.into()),
                },
                Err(reason) => failure = failure.or(Some(reason)),
            }
        }
        Err(failure.unwrap_or_else(|| self.explain_missing_anchor(&presented)))
    }

    /// Returns the path from the leaf to `anchor` that OpenSSL has verified.
    fn build_path<'a>(
        &self,
        presented: &'a [Certificate],
        anchor: &'a Certificate,
        store: &X509Store,
        now: ASN1Time,
    ) -> Result<Vec<&'a Certificate>, ChainError> {
        let leaf = &presented[0];
        let find = |x509: &X509Ref| presented.iter().chain([anchor]).find(|c| c.x509 == *x509);
        let verify = || {
            // OpenSSL takes the first issuer that fits, so valid ones go before expired ones.
            let mut candidates: Vec<_> = presented[1..].iter().collect();
            candidates.sort_by_key(|candidate| candidate.check_validity(now).is_err());
            let mut untrusted = Stack::new()?;
            for candidate in candidates {
                untrusted.push(candidate.x509.clone())?;
            }

            X509StoreContext::new()?.init(store, &leaf.x509, &untrusted, |context| {
                if context.verify_cert()? {
                    let path = context.chain().into_iter().flatten();
                    return Ok(Ok(path.map(find).collect::<Option<Vec<_>>>()));
                }
                let culprit = context.current_cert().and_then(find).unwrap_or(leaf);
                Ok(Err((culprit, context.error().error_string())))
            })
        };
        let verified: Result<_, ErrorStack> = verify();
        // A failed signature check leaves entries in this thread's OpenSSL error queue.
        drop(ErrorStack::get());

        let (culprit, reason) = match verified {
            Ok(Ok(Some(path))) if path.len() > 1 => return Ok(path),
            Ok(Err(failure)) => failure,
            _ => (leaf, "the chain cannot be processed"),
        };
        Err(ChainError::InvalidPath {
            leaf: leaf.to_string(),
            ca: anchor.to_string(),
            store: self.source.clone(),
            reason,
            failed_at: culprit.to_string(),
        })
    }

    /// Applies the checks that OpenSSL leaves out. `path` ends with the trust anchor.
    fn check_path_beyond_openssl(
        &self,
        path: &[&Certificate],
        purpose: CertificateRole,
        now: ASN1Time,
    ) -> Result<(), CertificateError> {
        for (subject, issuer) in path.iter().zip(&path[1..]) {
            let key = issuer
                .checked_public_key(self.policy)
                .map_err(prefix_error_with_subject(issuer))?;
            let check = || {
                subject.check_validity(now)?;
                subject.check_signature_algorithm(self.policy)?;
                subject.check_extensions()?;
                constraints::check_has_valid_names(subject)?;
                let mut revocations = self.revocations.iter();
                revocations
                    .try_for_each(|lists| lists.check_not_revoked(subject, issuer, &key, now))
            };
            check().map_err(prefix_error_with_subject(subject))?;
        }

        for (index, subject) in path.iter().enumerate() {
            // Java ignores the anchor's constraints, so they are not held against the common name
            // of an intermediate CA. A self-issued CA is exempt from all constraints.
            let end = match index {
                0 => path.len(),
                _ if subject.issuer_is_subject_of(subject) => continue,
                _ => path.len() - 1,
            };
            for ca in path[..end].iter().skip(index + 1) {
                constraints::check_common_names(subject, ca)
                    .map_err(prefix_error_with_subject(subject))?;
            }
        }

        path[0]
            .check_purpose(purpose)
            .map_err(prefix_error_with_subject(path[0]))
    }

    fn explain_missing_anchor(&self, presented: &[Certificate]) -> ChainError {
        let (leaf, store) = (&presented[0], self.source.clone());
        let mut trusted = self.trusted.iter();
        let issuer = trusted.find(|it| presented.iter().any(|own| own.issuer_is_subject_of(it)));
        match issuer {
            Some(issuer) if !issuer.is_ca() => ChainError::IssuerNotCa {
                leaf: leaf.to_string(),
                issuer: issuer.to_string(),
                store,
            },
            _ => ChainError::UnknownIssuer {
                leaf: leaf.to_string(),
                issuer: presented.last().unwrap_or(leaf).issuer(),
                store,
            },
        }
    }
}

/// Returns a function that adds the subject of `certificate` to one of its defects.
pub(super) fn prefix_error_with_subject(
    certificate: &Certificate,
) -> impl Fn(CertificateDefect) -> CertificateError {
    move |defect| CertificateError {
        subject: certificate.to_string(),
        defect,
    }
}

fn single_anchor_store(anchor: &Certificate) -> Result<X509Store, ErrorStack> {
    let mut store = X509StoreBuilder::new()?;
    store.add_cert(anchor.x509.clone())?;
    // `check_path_beyond_openssl` checks the validity periods, because OpenSSL would include the
    // anchor's.
    store.set_flags(
        X509VerifyFlags::PARTIAL_CHAIN
            | X509VerifyFlags::NO_CHECK_TIME
            | X509VerifyFlags::POLICY_CHECK,
    )?;
    Ok(store.build())
}
