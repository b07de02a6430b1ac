//! Errors from loading key stores, trust stores, revocation lists and protocol settings.
//!
//! No message contains a password.

use std::io;

use super::rejection::CertificateError;

/// Reason why a group of TLS settings cannot be used. `prefix` is that of the group's keys, such as
/// `ssl.quorum.`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsLoadError {
    /// `file` is the path, after the key that names it: `ssl.keyStore.location=/etc/zk.p12`.
    #[error("{file}: {reason}")]
    UnusableFile { file: String, reason: StoreError },
    #[error("{key}.location is missing: expected a file")]
    MissingLocation { key: String },
    #[error(
        "{prefix}crl=true: no CRL was found, and zkd does not download any; set \
         {prefix}crl.location, or add the CRLs to a PEM trust store"
    )]
    NoRevocationList { prefix: &'static str },
    #[error(
        "{prefix}trustStore.location is missing, and the system trusts no CA: expected a file \
         with the CA certificate of the servers"
    )]
    NoSystemCa { prefix: &'static str },
    #[error(
        "{prefix}context.supplier.class: zkd cannot load Java classes; configure a key store and \
         a trust store instead"
    )]
    ContextSupplier { prefix: &'static str },
    #[error("{prefix}ciphersuites: {error}")]
    InvalidCipherSuites {
        prefix: &'static str,
        error: rustls::Error,
    },
    #[error("{prefix}ciphersuites and {prefix}enabledProtocols have nothing in common")]
    NoCipherSuiteForProtocols { prefix: &'static str },
    #[error("failed to install the SIGHUP handler: {0}")]
    SignalHandler(io::Error),
}

/// Converts the error for the public functions, which return only its message.
impl From<TlsLoadError> for String {
    fn from(error: TlsLoadError) -> Self {
        error.to_string()
    }
}

/// Reason why a file with keys, certificates, CRLs or a password, or one entry of it, is unusable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the file is larger than 16 MiB")]
    TooLarge,
    #[error("the file is truncated")]
    Truncated,
    #[error("the password is wrong, or the file was changed")]
    WrongPassword,
    #[error("the password is wrong, or the file was changed (for its private key)")]
    WrongKeyPassword,
    #[error("unknown JKS format version {0}")]
    UnknownJksVersion(u32),
    #[error("unknown JKS entry type {0}")]
    UnknownJksEntry(u32),
    #[error("a private key is malformed")]
    MalformedJksKey,
    #[error(
        "JCEKS is not supported; convert the file with keytool -importkeystore -deststoretype \
         PKCS12"
    )]
    UnsupportedJceks,
    #[error(
        "failed to read the file as PKCS12: the password is wrong, the file is corrupt, or its \
         encryption is not supported"
    )]
    UnreadablePkcs12,
    #[error("a private key is malformed or of an unknown type")]
    MalformedPkcs8Key,
    #[error("the file has a malformed PEM section")]
    MalformedPemSection,
    #[error("the private key is malformed or of an unknown type")]
    MalformedPemKey,
    #[error(
        "failed to decrypt the private key: the password is wrong, or OpenSSL lacks its cipher"
    )]
    UndecryptablePemKey,
    #[error("the file has no private key; expected one with its certificate")]
    NoKey,
    #[error("the private key has no certificate")]
    KeyWithoutCertificate,
    #[error("the private key does not belong to certificate {subject}, which comes first")]
    KeyMismatch { subject: String },
    #[error("the file has a malformed certificate")]
    MalformedCertificate,
    #[error(transparent)]
    UnacceptableCertificate(#[from] CertificateError),
    #[error(
        "the file has no trusted certificate; add the CA with keytool -importcert (the chain of a \
         private key does not count)"
    )]
    NoTrustedCertificate,
    #[error("failed to load certificate {subject}")]
    UnusableCa { subject: String },
    #[error("the file has no CRL")]
    NoCrl,
    #[error("the file has a malformed CRL")]
    MalformedCrl,
}

impl StoreError {
    /// Adds the file, as in [`TlsLoadError::UnusableFile`].
    pub(super) fn in_file(self, file: String) -> TlsLoadError {
        TlsLoadError::UnusableFile { file, reason: self }
    }
}
