//! Log messages for failed handshakes.

use std::io::{self, ErrorKind};

use rustls::{AlertDescription, CertificateError, Error};
use zkd_config::TlsSettings;

use super::certificate::CertificateRole;
use super::stores::NamedStore;

/// Returns the error for a plaintext connection to a port that requires TLS.
pub(super) fn tls_required_error(settings: &TlsSettings) -> io::Error {
    let remedy = if settings.dials {
        "portUnification=true accepts both"
    } else {
        "plaintext clients use clientPort"
    };
    let message = format!("the peer does not use TLS, which this port requires; {remedy}");
    io::Error::new(ErrorKind::InvalidData, message)
}

/// Returns the error for a handshake that timed out.
pub(super) fn handshake_timeout_error(settings: &TlsSettings) -> io::Error {
    let message = format!(
        "the TLS handshake timed out after {} ms ({}handshakeDetectionTimeoutMillis)",
        settings.handshake_timeout_ms, settings.prefix
    );
    io::Error::new(ErrorKind::TimedOut, message)
}

/// Returns the error for a status connection that sends another request.
pub(super) fn not_a_status_command() -> io::Error {
    let message = "a status connection may only send srvr, mntr or dsta";
    io::Error::new(ErrorKind::PermissionDenied, message)
}

/// Turns the error of a failed handshake, in which this server had `role`, into a sentence.
pub(super) fn explain(
    error: &io::Error,
    settings: &TlsSettings,
    role: CertificateRole,
) -> io::Error {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref());
    let Some(tls) = tls else {
        let message = format!("the connection closed during the TLS handshake: {error}");
        return io::Error::new(error.kind(), message);
    };
    io::Error::new(ErrorKind::InvalidData, describe(tls, settings, role))
}

fn describe(error: &Error, settings: &TlsSettings, role: CertificateRole) -> String {
    let TlsSettings {
        prefix, auth_line, ..
    } = settings;
    let key_store = NamedStore::key_store(settings, role).key;
    match error {
        Error::NoCertificatesPresented => {
            format!("the peer presented no certificate, which {auth_line} requires")
        }
        Error::AlertReceived(alert) if is_certificate_rejection(*alert) => format!(
            "the peer rejected this server's certificate ({}); check that the certificate in \
             {key_store} is valid, names this host and has a CA that the peer trusts",
            alert_name(*alert)
        ),
        error if is_negotiation_failure(error) => format!(
            "the peer has no TLS version, cipher suite or key type in common with this server \
             ({prefix}enabledProtocols, {prefix}ciphersuites, {key_store})"
        ),
        error => describe_generic(error),
    }
}

/// Describes an error for which there is no advice about settings.
pub(super) fn describe_generic(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::Other(reason)) => reason.0.to_string(),
        Error::InvalidCertificate(_) => "the peer's certificate is invalid".to_owned(),
        Error::InvalidMessage(_) => "the peer sent data that is not valid TLS".to_owned(),
        Error::AlertReceived(alert) => {
            format!(
                "the peer closed the TLS connection ({})",
                alert_name(*alert)
            )
        }
        Error::PeerMisbehaved(reason) => {
            format!(
                "the peer violated the TLS protocol: {}",
                variant_as_words(reason)
            )
        }
        Error::InappropriateMessage { .. } | Error::InappropriateHandshakeMessage { .. } => {
            "the peer sent an unexpected TLS message".to_owned()
        }
        Error::General(reason) => format!("the TLS connection failed: {reason}"),
        error => format!("the TLS connection failed: {error}"),
    }
}

/// Returns true if the two sides have no parameters in common.
pub(super) fn is_negotiation_failure(error: &Error) -> bool {
    use AlertDescription::{HandshakeFailure, ProtocolVersion};
    // rustls has no variant for a key store without a key that the peer can verify.
    if let Error::General(reason) = error {
        return reason == "no server certificate chain resolved";
    }
    matches!(
        error,
        Error::PeerIncompatible(_) | Error::AlertReceived(ProtocolVersion | HandshakeFailure)
    )
}

/// Returns true if the peer sends this alert when it rejects a certificate.
pub(super) fn is_certificate_rejection(alert: AlertDescription) -> bool {
    matches!(
        alert,
        AlertDescription::AccessDenied
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::UnsupportedCertificate
    )
}

/// Returns a name such as "TLS alert 42, bad certificate".
pub(super) fn alert_name(alert: AlertDescription) -> String {
    format!(
        "TLS alert {}, {}",
        u8::from(alert),
        variant_as_words(&alert)
    )
}

/// Spells the name of an enum variant, for which rustls has no text, as lowercase words.
fn variant_as_words(variant: &impl std::fmt::Debug) -> String {
    let name = format!("{variant:?}");
    let (mut text, mut after_lowercase) = (String::new(), false);
    for c in name.chars().take_while(char::is_ascii_alphanumeric) {
        if c.is_ascii_uppercase() && after_lowercase {
            text.push(' ');
        }
        after_lowercase = !c.is_ascii_uppercase();
        text.push(c.to_ascii_lowercase());
    }
    text
}
