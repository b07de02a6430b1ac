//! Reasons for rejecting a certificate or a peer's certificate chain.
//!
//! Certificates appear as their subjects, which are quoted and safe for a log line.

use x509_parser::time::ASN1Time;

/// Reason for rejecting the certificate chain that a peer presented. `store` is the key and file of
/// the trust store.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChainError {
    #[error("no certificate was presented")]
    Empty,
    #[error("the certificate chain is longer than {limit} certificates")]
    TooLong { limit: usize },
    #[error("a certificate of the chain is malformed")]
    Malformed,
    #[error("certificate {leaf} is not trusted: its issuer {issuer} is not in {store}")]
    UnknownIssuer {
        leaf: String,
        issuer: String,
        store: String,
    },
    #[error(
        "certificate {leaf} is not trusted: its issuer {issuer} is in {store}, but is not a CA \
         (it needs basicConstraints CA:TRUE and the key usage keyCertSign)"
    )]
    IssuerNotCa {
        leaf: String,
        issuer: String,
        store: String,
    },
    /// OpenSSL rejected the path for `reason`, while it checked the certificate `failed_at`.
    #[error(
        "certificate {leaf} has no valid path to the CA {ca} in {store}: {reason} at {failed_at}"
    )]
    InvalidPath {
        leaf: String,
        ca: String,
        store: String,
        reason: &'static str,
        failed_at: String,
    },
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error("the handshake is not signed with the key of the presented certificate")]
    WrongHandshakeSignature,
}

/// Defect of one certificate, with the subject of that certificate.
#[derive(Debug, thiserror::Error)]
#[error("certificate {subject} {defect}")]
pub(crate) struct CertificateError {
    pub(super) subject: String,
    pub(super) defect: CertificateDefect,
}

/// Failed check of one certificate. The text completes the sentence "certificate X ...".
#[derive(Debug, thiserror::Error)]
pub(super) enum CertificateDefect {
    #[error("is not valid until {0}; check both clocks")]
    NotYetValid(ASN1Time),
    #[error("expired on {0}")]
    Expired(ASN1Time),
    #[error("is not valid for a TLS {role}: its {extension} lacks {usage}")]
    WrongPurpose {
        role: &'static str,
        extension: &'static str,
        usage: &'static str,
    },
    #[error("has the same extension twice")]
    RepeatedExtension,
    #[error("has a malformed extension ({oid})")]
    MalformedExtension { oid: String },
    #[error("has an unsupported critical extension ({oid})")]
    UnsupportedExtension { oid: String },
    #[error("has critical certificate policies with qualifiers")]
    QualifiedPolicies,
    #[error("has an unsupported key; expected RSA, ECDSA (P-256, P-384, P-521), Ed25519 or Ed448")]
    UnsupportedKey,
    #[error("has a {bits}-bit RSA key, which is too short")]
    ShortKey { bits: u32 },
    #[error(
        "has a {bits}-bit RSA key, which is weak; replace it, or set \
         {prefix}allowWeakAlgorithms=true"
    )]
    WeakKey { bits: u32, prefix: &'static str },
    #[error(
        "is signed with SHA-1, which is weak; replace it, or set {prefix}allowWeakAlgorithms=true"
    )]
    WeakSignature { prefix: &'static str },
    #[error("is signed with {algorithm}, which is not supported")]
    UnsupportedSignature { algorithm: String },
    #[error("has the common name {name}, which the name constraints of {ca} do not permit")]
    ForbiddenCommonName { name: String, ca: String },
    #[error("has a critical subjectAltName that is empty or has an invalid name")]
    InvalidAlternativeNames,
    #[error("has an empty subject and no critical subjectAltName")]
    NoName,
    #[error("was revoked")]
    Revoked,
    #[error(
        "cannot be checked for revocation ({prefix}crl=true): the CRL of its issuer {issuer} is \
         missing"
    )]
    MissingCrl {
        prefix: &'static str,
        issuer: String,
    },
    #[error(
        "cannot be checked for revocation ({prefix}crl=true): the CRL of its issuer {issuer} is \
         out of date"
    )]
    OutdatedCrl {
        prefix: &'static str,
        issuer: String,
    },
}
