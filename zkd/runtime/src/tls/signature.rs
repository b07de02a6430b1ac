//! Handshake signatures, created and verified by OpenSSL.
//!
//! rustls's own implementation rejects version 1 certificates and has no P-521, Ed448 or
//! RSASSA-PSS keys.

use std::fmt;

use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::{HasPublic, Id, PKey, PKeyRef, Private};
use openssl::rsa::Padding;
use openssl::sign::{RsaPssSaltlen, Signer, Verifier};
use openssl::x509::X509;
use rustls::{DigitallySignedStruct, Error, SignatureAlgorithm, SignatureScheme};

/// A TLS signature scheme in OpenSSL's terms.
struct Scheme {
    /// The code point of RFC 8446, section 4.2.3.
    code: u16,
    key_type: Id,
    /// The size of the curve to which TLS 1.3 binds an ECDSA scheme.
    curve_bits: Option<u32>,
    digest: Option<fn() -> MessageDigest>,
    is_pss: bool,
}

/// The supported schemes in order of preference.
const SCHEMES: [Scheme; 14] = [
    Scheme::ecdsa(0x0403, 256, MessageDigest::sha256),
    Scheme::ecdsa(0x0503, 384, MessageDigest::sha384),
    Scheme::ecdsa(0x0603, 521, MessageDigest::sha512),
    Scheme::eddsa(0x0807, Id::ED25519),
    Scheme::eddsa(0x0808, Id::ED448),
    Scheme::pss(0x0804, Id::RSA, MessageDigest::sha256),
    Scheme::pss(0x0805, Id::RSA, MessageDigest::sha384),
    Scheme::pss(0x0806, Id::RSA, MessageDigest::sha512),
    Scheme::pss(0x0809, Id::RSA_PSS, MessageDigest::sha256),
    Scheme::pss(0x080a, Id::RSA_PSS, MessageDigest::sha384),
    Scheme::pss(0x080b, Id::RSA_PSS, MessageDigest::sha512),
    Scheme::pkcs1(0x0401, MessageDigest::sha256),
    Scheme::pkcs1(0x0501, MessageDigest::sha384),
    Scheme::pkcs1(0x0601, MessageDigest::sha512),
];

impl Scheme {
    const fn eddsa(code: u16, key_type: Id) -> Self {
        Self {
            code,
            key_type,
            curve_bits: None,
            digest: None,
            is_pss: false,
        }
    }

    const fn pkcs1(code: u16, digest: fn() -> MessageDigest) -> Self {
        Self {
            digest: Some(digest),
            ..Self::eddsa(code, Id::RSA)
        }
    }

    const fn pss(code: u16, key_type: Id, digest: fn() -> MessageDigest) -> Self {
        Self {
            key_type,
            is_pss: true,
            ..Self::pkcs1(code, digest)
        }
    }

    const fn ecdsa(code: u16, bits: u32, digest: fn() -> MessageDigest) -> Self {
        Self {
            key_type: Id::EC,
            curve_bits: Some(bits),
            ..Self::pkcs1(code, digest)
        }
    }

    fn fits(&self, key: &PKeyRef<impl HasPublic>) -> bool {
        self.key_type == key.id() && self.curve_bits.is_none_or(|bits| bits == key.bits())
    }

    fn sign(&self, key: &PKey<Private>, message: &[u8]) -> Result<Vec<u8>, ErrorStack> {
        let mut signer = match self.digest {
            Some(digest) => Signer::new(digest(), key)?,
            None => Signer::new_without_digest(key)?,
        };
        if self.is_pss {
            signer.set_rsa_padding(Padding::PKCS1_PSS)?;
            signer.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
        }
        signer.sign_oneshot_to_vec(message)
    }

    fn verify(
        &self,
        key: &PKeyRef<impl HasPublic>,
        message: &[u8],
        signature: &[u8],
    ) -> Result<bool, ErrorStack> {
        let mut verifier = match self.digest {
            Some(digest) => Verifier::new(digest(), key)?,
            None => Verifier::new_without_digest(key)?,
        };
        if self.is_pss {
            verifier.set_rsa_padding(Padding::PKCS1_PSS)?;
            verifier.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
        }
        verifier.verify_oneshot(signature, message)
    }
}

/// Returns the schemes that [`is_valid`] can verify.
pub(super) fn supported_schemes() -> Vec<SignatureScheme> {
    SCHEMES.iter().map(|scheme| scheme.code.into()).collect()
}

/// Returns true if the key of `certificate` signed `message` with a scheme that the protocol
/// version allows.
pub(super) fn is_valid(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
    is_tls13: bool,
) -> bool {
    let Ok(key) = X509::from_der(certificate).and_then(|x509| x509.public_key()) else {
        return false;
    };
    let code = u16::from(signed.scheme);
    let Some(scheme) = SCHEMES.iter().find(|scheme| scheme.code == code) else {
        return false;
    };
    let is_allowed = if is_tls13 {
        scheme.fits(&key) && (scheme.is_pss || scheme.key_type != Id::RSA)
    } else {
        scheme.key_type == key.id()
    };
    is_allowed && matches!(scheme.verify(&key, message, signed.signature()), Ok(true))
}

/// A private key for rustls.
#[derive(Debug)]
pub(super) struct SigningKey(pub(super) PKey<Private>);

impl rustls::sign::SigningKey for SigningKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn rustls::sign::Signer>> {
        let mut usable = SCHEMES.iter().filter(|scheme| scheme.fits(&self.0));
        let scheme = usable.find(|scheme| offered.contains(&scheme.code.into()))?;
        let key = self.0.clone();
        Some(Box::new(SchemeSigner { key, scheme }))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self.0.id() {
            Id::EC => SignatureAlgorithm::ECDSA,
            Id::ED25519 => SignatureAlgorithm::ED25519,
            Id::ED448 => SignatureAlgorithm::ED448,
            _ => SignatureAlgorithm::RSA,
        }
    }
}

/// A private key with the scheme that a handshake has chosen.
struct SchemeSigner {
    key: PKey<Private>,
    scheme: &'static Scheme,
}

impl fmt::Debug for SchemeSigner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SchemeSigner({:#06x})", self.scheme.code)
    }
}

impl rustls::sign::Signer for SchemeSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signed = self.scheme.sign(&self.key, message);
        signed.map_err(|_| Error::General("failed to sign with the private key".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme.code.into()
    }
}
