//! The adapter through which rustls calls the [`Validator`] and verifies handshake signatures.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use x509_parser::time::ASN1Time;

use super::certificate::CertificateRole;
use super::rejection::ChainError;
use super::signature;
use super::validator::Validator;

/// Verifier of the certificates of clients and servers.
#[derive(Debug)]
pub(super) struct PeerVerifier {
    validator: Arc<Validator>,
    /// The subjects of the trust store, by which clients choose their certificate.
    subjects: Vec<DistinguishedName>,
    requires_client_certificate: bool,
}

impl PeerVerifier {
    /// Creates a verifier. Unless `is_mandatory`, a client may present no certificate.
    pub(super) fn new(validator: Arc<Validator>, is_mandatory: bool) -> Arc<Self> {
        let trusted = validator.trusted().iter();
        let subjects = trusted.map(|trusted| trusted.fields().subject().as_raw().to_vec().into());
        Arc::new(Self {
            subjects: subjects.collect(),
            validator,
            requires_client_certificate: is_mandatory,
        })
    }
}

fn rejection(reason: ChainError) -> Error {
    CertificateError::Other(OtherError(Arc::new(reason))).into()
}

fn verify_signature(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
    is_tls13: bool,
) -> Result<HandshakeSignatureValid, Error> {
    if signature::is_valid(message, certificate, signed, is_tls13) {
        return Ok(HandshakeSignatureValid::assertion());
    }
    Err(rejection(ChainError::WrongHandshakeSignature))
}

/// The methods that both verifier traits have.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_signature(message, certificate, signed, false)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_signature(message, certificate, signed, true)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            signature::supported_schemes()
        }
    };
}

impl ClientCertVerifier for PeerVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.requires_client_certificate
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.validator
            .validate(
                leaf,
                intermediates,
                CertificateRole::Client,
                ASN1Time::now(),
            )
            .map_err(rejection)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}

impl ServerCertVerifier for PeerVerifier {
    /// Validates the chain. The caller checks the host name after the handshake.
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.validator
            .validate(
                leaf,
                intermediates,
                CertificateRole::Server,
                ASN1Time::now(),
            )
            .map_err(rejection)?;
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}
