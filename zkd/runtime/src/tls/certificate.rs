//! A parsed X.509 certificate and the checks that concern one certificate alone: validity period,
//! purpose, critical extensions and algorithm strength.
//!
//! Counterparts: the JDK's `EndEntityChecker` and `AlgorithmChecker`.

use std::fmt;

use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkey::{Id, PKey, Public};
use openssl::x509::X509;
use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::Oid;
use x509_parser::oid_registry as oids;
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate, X509Version};
use x509_parser::signature_algorithm::SignatureAlgorithm;
use x509_parser::time::ASN1Time;

use super::rejection::CertificateDefect;
use super::subject;

/// The extensions that Java's validator processes. Any other must not be critical.
const PROCESSED_EXTENSIONS: [Oid<'static>; 9] = [
    oids::OID_X509_EXT_BASIC_CONSTRAINTS,
    oids::OID_X509_EXT_CERTIFICATE_POLICIES,
    oids::OID_X509_EXT_EXTENDED_KEY_USAGE,
    oids::OID_X509_EXT_INHIBIT_ANY_POLICY,
    oids::OID_X509_EXT_KEY_USAGE,
    oids::OID_X509_EXT_NAME_CONSTRAINTS,
    oids::OID_X509_EXT_POLICY_CONSTRAINTS,
    oids::OID_X509_EXT_POLICY_MAPPINGS,
    oids::OID_X509_EXT_SUBJECT_ALT_NAME,
];

/// The end of a TLS connection that a certificate authenticates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CertificateRole {
    Client,
    Server,
}

/// Whether SHA-1 signatures and short RSA keys are accepted, and the prefix of that setting.
#[derive(Clone, Copy, Debug)]
pub(super) struct WeakAlgorithmPolicy {
    pub(super) allows_weak: bool,
    pub(super) prefix: &'static str,
}

/// An X.509 certificate that both OpenSSL and `x509-parser` can decode.
#[derive(Clone, Debug)]
pub(super) struct Certificate {
    pub(super) der: CertificateDer<'static>,
    pub(super) x509: X509,
}

impl Certificate {
    /// Decodes a certificate, or returns `None` if it is malformed.
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        let (rest, _) = X509Certificate::from_der(der).ok()?;
        let x509 = X509::from_der(der).ok().filter(|_| rest.is_empty())?;
        let der = der.to_vec().into();
        Some(Self { der, x509 })
    }

    /// Returns the decoded fields.
    pub(super) fn fields(&self) -> X509Certificate<'_> {
        let parsed = X509Certificate::from_der(&self.der);
        parsed.expect("the certificate was parsed before").1
    }

    /// Returns the issuer's name for messages.
    pub(super) fn issuer(&self) -> String {
        subject::quote_for_log(&subject::format(self.fields().issuer()))
    }

    /// Returns true if the issuer of this certificate is the subject of `other`.
    pub(super) fn issuer_is_subject_of(&self, other: &Self) -> bool {
        let order = self.x509.issuer_name().try_cmp(other.x509.subject_name());
        order.is_ok_and(std::cmp::Ordering::is_eq)
    }

    /// Returns true if this certificate names `issuer` and has its signature.
    pub(super) fn is_signed_by(&self, issuer: &Self) -> bool {
        let verify = || self.x509.verify(&*issuer.x509.public_key()?);
        let is_signed = self.issuer_is_subject_of(issuer) && verify().unwrap_or(false);
        // A failed signature check leaves entries in this thread's OpenSSL error queue.
        drop(ErrorStack::get());
        is_signed
    }

    /// Returns true if this certificate may issue others when it is in a trust store. Version 1
    /// has no extensions, so a self-signed version 1 certificate counts as a root CA.
    pub(super) fn is_ca(&self) -> bool {
        let fields = self.fields();
        if fields.version() == X509Version::V1 {
            return self.is_signed_by(self);
        }
        let usage = fields.key_usage();
        fields.is_ca() && usage.is_ok_and(|usage| usage.is_none_or(|u| u.value.key_cert_sign()))
    }

    /// Checks that `now` is within the validity period.
    pub(super) fn check_validity(&self, now: ASN1Time) -> Result<(), CertificateDefect> {
        let fields = self.fields();
        let (start, end) = (fields.validity().not_before, fields.validity().not_after);
        if now.timestamp() < start.timestamp() {
            Err(CertificateDefect::NotYetValid(start))
        } else if now.timestamp() > end.timestamp() {
            Err(CertificateDefect::Expired(end))
        } else {
            Ok(())
        }
    }

    /// Checks key usage, extended key usage and the Netscape certificate type of a leaf.
    pub(super) fn check_purpose(&self, purpose: CertificateRole) -> Result<(), CertificateDefect> {
        let for_role = |server: bool, client: bool| match purpose {
            CertificateRole::Server => server,
            CertificateRole::Client => client,
        };
        let (role, usage_name) = match purpose {
            CertificateRole::Server => ("server", "serverAuth"),
            CertificateRole::Client => ("client", "clientAuth"),
        };

        for extension in self.fields().extensions() {
            let (extension, usage) = match extension.parsed_extension() {
                ParsedExtension::KeyUsage(usage) if !usage.digital_signature() => {
                    ("key usage", "digitalSignature")
                }
                ParsedExtension::ExtendedKeyUsage(usage)
                    if !usage.any && !for_role(usage.server_auth, usage.client_auth) =>
                {
                    ("extended key usage", usage_name)
                }
                ParsedExtension::NSCertType(kind)
                    if !for_role(kind.ssl_server(), kind.ssl_client()) =>
                {
                    ("Netscape certificate type", role)
                }
                _ => continue,
            };
            return Err(CertificateDefect::WrongPurpose {
                role,
                extension,
                usage,
            });
        }
        Ok(())
    }

    /// Checks that no extension is repeated, and that those that matter are understood.
    pub(super) fn check_extensions(&self) -> Result<(), CertificateDefect> {
        let fields = self.fields();
        if fields.extensions_map().is_err() {
            return Err(CertificateDefect::RepeatedExtension);
        }

        for extension in fields.extensions() {
            let id = &extension.oid;
            let parsed = extension.parsed_extension();
            let is_processed = PROCESSED_EXTENSIONS.contains(id);
            if is_processed && parsed.error().is_some() {
                return Err(CertificateDefect::MalformedExtension {
                    oid: id.to_string(),
                });
            }
            if extension.critical && !is_processed {
                return Err(CertificateDefect::UnsupportedExtension {
                    oid: id.to_string(),
                });
            }
            if let ParsedExtension::CertificatePolicies(policies) = parsed
                && extension.critical
                && policies
                    .iter()
                    .any(|policy| policy.policy_qualifiers.is_some())
            {
                return Err(CertificateDefect::QualifiedPolicies);
            }
        }
        Ok(())
    }

    /// Returns the public key if its type and size are acceptable.
    pub(super) fn checked_public_key(
        &self,
        policy: WeakAlgorithmPolicy,
    ) -> Result<PKey<Public>, CertificateDefect> {
        let key = self
            .x509
            .public_key()
            .map_err(|_| CertificateDefect::UnsupportedKey)?;
        match (key.id(), key.bits()) {
            (Id::RSA | Id::RSA_PSS, 2048..) | (Id::ED25519 | Id::ED448, _) => {}
            (Id::RSA | Id::RSA_PSS, 1024..) if policy.allows_weak => {}
            (Id::RSA | Id::RSA_PSS, bits @ 1024..) => {
                let prefix = policy.prefix;
                return Err(CertificateDefect::WeakKey { bits, prefix });
            }
            (Id::RSA | Id::RSA_PSS, bits) => {
                return Err(CertificateDefect::ShortKey { bits });
            }
            _ => {
                let curve = key.ec_key().ok().and_then(|key| key.group().curve_name());
                let supported = [Nid::X9_62_PRIME256V1, Nid::SECP384R1, Nid::SECP521R1];
                if !curve.is_some_and(|curve| supported.contains(&curve)) {
                    return Err(CertificateDefect::UnsupportedKey);
                }
            }
        }
        Ok(key)
    }

    /// Checks the algorithm with which the issuer signed this certificate.
    pub(super) fn check_signature_algorithm(
        &self,
        policy: WeakAlgorithmPolicy,
    ) -> Result<(), CertificateDefect> {
        let algorithm = self.x509.signature_algorithm().object();
        let digest = match algorithm.nid() {
            Nid::RSASSAPSS => self.pss_digest(),
            Nid::SHA1WITHRSAENCRYPTION | Nid::ECDSA_WITH_SHA1 => Some(Nid::SHA1),
            Nid::SHA224WITHRSAENCRYPTION | Nid::ECDSA_WITH_SHA224 => Some(Nid::SHA224),
            Nid::SHA256WITHRSAENCRYPTION | Nid::ECDSA_WITH_SHA256 => Some(Nid::SHA256),
            Nid::SHA384WITHRSAENCRYPTION | Nid::ECDSA_WITH_SHA384 => Some(Nid::SHA384),
            Nid::SHA512WITHRSAENCRYPTION | Nid::ECDSA_WITH_SHA512 => Some(Nid::SHA512),
            nid if [Id::ED25519, Id::ED448].contains(&Id::from_raw(nid.as_raw())) => return Ok(()),
            _ => None,
        };

        match digest {
            Some(Nid::SHA1) if !policy.allows_weak => Err(CertificateDefect::WeakSignature {
                prefix: policy.prefix,
            }),
            Some(_) => Ok(()),
            None => Err(CertificateDefect::UnsupportedSignature {
                algorithm: algorithm.to_string(),
            }),
        }
    }

    /// Returns the digest of an RSASSA-PSS signature if it is a supported one.
    fn pss_digest(&self) -> Option<Nid> {
        let fields = self.fields();
        let algorithm = SignatureAlgorithm::try_from(&fields.signature_algorithm).ok()?;
        let SignatureAlgorithm::RSASSA_PSS(parameters) = algorithm else {
            return None;
        };
        let digests = [
            (oids::OID_HASH_SHA1, Nid::SHA1),
            (oids::OID_NIST_HASH_SHA256, Nid::SHA256),
            (oids::OID_NIST_HASH_SHA384, Nid::SHA384),
            (oids::OID_NIST_HASH_SHA512, Nid::SHA512),
        ];
        let used = parameters.hash_algorithm_oid();
        let found = digests.into_iter().find(|(id, _)| id == used);
        found.map(|(_, digest)| digest)
    }
}

/// Prints the subject in quotes, safe for a log line.
impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&subject::quote_for_log(&subject::format(
            self.fields().subject(),
        )))
    }
}
