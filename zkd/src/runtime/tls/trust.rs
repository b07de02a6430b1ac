//! Who is believed: certificates that an authority of the trust store has signed, and those that lie in it themselves.
//!
//! As in Java, a certificate that lies in the trust store is believed as it is: self-signed certificates that were handed round
//! are a common way to run an ensemble. Whether a certificate belongs to the host that shows it is judged behind the handshake, for
//! here it is not known who that is.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

use super::store::Authorities;
use crate::planted::{self, Planted};

/// Judges whoever connects.
#[derive(Debug)]
struct Clients {
    trusted: Vec<CertificateDer<'static>>,
    by_authority: Arc<dyn ClientCertVerifier>,
}

/// Judges whom this server dials.
#[derive(Debug)]
struct Servers {
    trusted: Vec<CertificateDer<'static>>,
    by_authority: Arc<dyn ServerCertVerifier>,
}

/// What both are made of.
struct Roots {
    trusted: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
}

fn roots(authorities: &Authorities) -> Result<Roots, String> {
    let mut roots = RootCertStore::empty();
    let (taken, _) = roots.add_parsable_certificates(authorities.trusted.iter().cloned());
    if taken == 0 {
        return Err("none of the trusted certificates can be read".to_owned());
    }
    Ok(Roots {
        trusted: authorities.trusted.clone(),
        roots: Arc::new(roots),
    })
}

/// What judges the certificates of whoever connects; with `may_lack` they need not show any.
pub(super) fn clients(
    authorities: &Authorities,
    provider: Arc<CryptoProvider>,
    may_lack: bool,
) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let Roots { trusted, roots } = roots(authorities)?;
    let mut builder = WebPkiClientVerifier::builder_with_provider(roots, provider);
    if !authorities.revoked.is_empty() {
        builder = builder
            .with_crls(authorities.revoked.iter().cloned())
            .enforce_revocation_expiration();
    }
    if may_lack || planted::is(Planted::NeedIsWant) {
        builder = builder.allow_unauthenticated();
    }
    let by_authority = builder.build().map_err(|error| error.to_string())?;
    Ok(Arc::new(Clients {
        trusted,
        by_authority,
    }))
}

/// What judges the certificates of servers that are dialled.
pub(super) fn servers(
    authorities: &Authorities,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let Roots { trusted, roots } = roots(authorities)?;
    let mut builder = WebPkiServerVerifier::builder_with_provider(roots, provider);
    if !authorities.revoked.is_empty() {
        builder = builder
            .with_crls(authorities.revoked.iter().cloned())
            .enforce_revocation_expiration();
    }
    let by_authority = builder.build().map_err(|error| error.to_string())?;
    Ok(Arc::new(Servers {
        trusted,
        by_authority,
    }))
}

/// Signatures are nobody's business but that of whoever judges by authority.
macro_rules! signatures_by_authority {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.by_authority.verify_tls12_signature(message, cert, dss)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.by_authority.verify_tls13_signature(message, cert, dss)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.by_authority.supported_verify_schemes()
        }
    };
}

impl ClientCertVerifier for Clients {
    fn client_auth_mandatory(&self) -> bool {
        self.by_authority.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.by_authority.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.trusted.contains(end_entity) || planted::is(Planted::AnyCertificate) {
            return Ok(ClientCertVerified::assertion());
        }
        let by_authority = &self.by_authority;
        by_authority.verify_client_cert(end_entity, intermediates, now)
    }

    signatures_by_authority!();
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.trusted.contains(end_entity) {
            return Ok(ServerCertVerified::assertion());
        }
        let by_authority = &self.by_authority;
        match by_authority.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        ) {
            // The name is looked at last, when everything else is well; it is judged behind the handshake.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            verdict => verdict,
        }
    }

    signatures_by_authority!();
}
