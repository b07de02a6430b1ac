//! The lab's certificate authority (CA), which keeps its key and what it issues in one directory.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fs, io};

use openssl::asn1::Asn1Time;
use openssl::bn::{BigNum, MsbOption};
use openssl::ec::{EcGroup, EcKey};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::rsa::Rsa;
use openssl::x509::extension::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAlternativeName,
    SubjectKeyIdentifier,
};
use openssl::x509::{X509, X509Builder, X509NameBuilder};

use crate::node::private_files;

/// Name of the CA's certificate.
pub(super) const CA_FILE: &str = "ca.pem";
/// Name of the CA's private key.
const CA_KEY_FILE: &str = "ca.key";
/// Name of the key and the certificate for the user's clients.
pub(super) const CLIENT_FILE: &str = "client.pem";

/// A certificate is valid for this long before and after it is issued, so that only a deliberate
/// jump of a clock invalidates it.
const VALIDITY_S: i64 = 365 * 24 * 3600;

/// Algorithm of a server's key. A cipher suite of TLS 1.2 works with only one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyAlgorithm {
    Ec,
    Rsa,
}

/// The CA of one lab.
pub(super) struct Authority {
    dir: PathBuf,
    key: PKey<Private>,
    certificate: X509,
}

impl Authority {
    /// Loads the CA in `dir`, or creates it together with a certificate for clients.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        if dir.join(CA_FILE).exists() {
            return Ok(Self {
                dir: dir.to_owned(),
                key: PKey::private_key_from_pem(&fs::read(dir.join(CA_KEY_FILE))?)?,
                certificate: X509::from_pem(&fs::read(dir.join(CA_FILE))?)?,
            });
        }

        let key = generate_key(KeyAlgorithm::Ec)?;
        let authority = Self {
            dir: dir.to_owned(),
            certificate: sign_own_certificate(&key)?,
            key,
        };

        private_files::create_dir(dir)?;
        let client = authority.issue("client", None, KeyAlgorithm::Ec)?;
        private_files::write(&dir.join(CLIENT_FILE), client)?;
        let key = authority.key.private_key_to_pem_pkcs8()?;
        private_files::write(&dir.join(CA_KEY_FILE), key)?;
        private_files::write(&dir.join(CA_FILE), authority.certificate.to_pem()?)?;
        Ok(authority)
    }

    /// Returns the path of a server's key store, which is issued once.
    pub(super) fn key_store(
        &self,
        name: &str,
        address: Ipv4Addr,
        algorithm: KeyAlgorithm,
    ) -> io::Result<PathBuf> {
        let path = self.dir.join(match algorithm {
            KeyAlgorithm::Ec => format!("{name}.pem"),
            KeyAlgorithm::Rsa => format!("{name}-rsa.pem"),
        });
        if !path.exists() {
            private_files::write(&path, self.issue(name, Some(address), algorithm)?)?;
        }
        Ok(path)
    }

    /// Returns the path of a trust store with this CA and the `others`, which are in DER.
    pub(super) fn trust_store(&self, name: &str, others: &[Vec<u8>]) -> io::Result<PathBuf> {
        if others.is_empty() {
            return Ok(self.dir.join(CA_FILE));
        }

        let mut text = self.certificate.to_pem()?;
        for der in others {
            text.extend(X509::from_der(der)?.to_pem()?);
        }

        // A running server reloads a file that is rewritten.
        let path = self.dir.join(name);
        if !fs::read(&path).is_ok_and(|old| old == text) {
            private_files::write(&path, text)?;
        }
        Ok(path)
    }

    /// Returns a new key and its certificate in PEM. Only a server has an address.
    fn issue(
        &self,
        name: &str,
        address: Option<Ipv4Addr>,
        algorithm: KeyAlgorithm,
    ) -> Result<Vec<u8>, ErrorStack> {
        let key = generate_key(algorithm)?;
        let mut builder = start_certificate(name, &key)?;
        builder.set_issuer_name(self.certificate.subject_name())?;
        builder.append_extension(
            ExtendedKeyUsage::new()
                .server_auth()
                .client_auth()
                .build()?,
        )?;

        // Published ports, and the source of a connection on loopback, have the address 127.0.0.1.
        let mut names = SubjectAlternativeName::new();
        names.ip("127.0.0.1").dns("localhost");
        if let Some(address) = address {
            names.ip(&address.to_string());
        }

        let context = builder.x509v3_context(Some(&self.certificate), None);
        let names = names.build(&context)?;
        let issuer = AuthorityKeyIdentifier::new().keyid(true).build(&context)?;
        builder.append_extension(names)?;
        builder.append_extension(issuer)?;
        builder.sign(&self.key, MessageDigest::sha256())?;
        Ok([key.private_key_to_pem_pkcs8()?, builder.build().to_pem()?].concat())
    }
}

fn generate_key(algorithm: KeyAlgorithm) -> Result<PKey<Private>, ErrorStack> {
    match algorithm {
        KeyAlgorithm::Rsa => PKey::from_rsa(Rsa::generate(2048)?),
        KeyAlgorithm::Ec => {
            let curve = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?;
            PKey::from_ec_key(EcKey::generate(&curve)?)
        }
    }
}

fn sign_own_certificate(key: &PKey<Private>) -> Result<X509, ErrorStack> {
    let mut builder = start_certificate("zklab CA", key)?;
    builder.append_extension(BasicConstraints::new().critical().ca().build()?)?;
    builder.append_extension(KeyUsage::new().critical().key_cert_sign().build()?)?;

    let key_id = SubjectKeyIdentifier::new().build(&builder.x509v3_context(None, None))?;
    builder.append_extension(key_id)?;
    builder.sign(key, MessageDigest::sha256())?;
    Ok(builder.build())
}

/// Starts a certificate for `CN=name`, with itself as the issuer.
fn start_certificate(name: &str, key: &PKey<Private>) -> Result<X509Builder, ErrorStack> {
    let mut subject = X509NameBuilder::new()?;
    subject.append_entry_by_nid(Nid::COMMONNAME, name)?;
    let subject = subject.build();

    let mut serial = BigNum::new()?;
    serial.rand(127, MsbOption::ONE, false)?;
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    let now_s = since_epoch.unwrap_or_default().as_secs().cast_signed();

    let mut builder = X509Builder::new()?;
    // The field counts from 0, so this is X.509 v3.
    builder.set_version(2)?;
    builder.set_serial_number(&*serial.to_asn1_integer()?)?;
    builder.set_subject_name(&subject)?;
    builder.set_issuer_name(&subject)?;
    builder.set_pubkey(key)?;
    builder.set_not_before(&*Asn1Time::from_unix(now_s - VALIDITY_S)?)?;
    builder.set_not_after(&*Asn1Time::from_unix(now_s + VALIDITY_S)?)?;
    Ok(builder)
}
