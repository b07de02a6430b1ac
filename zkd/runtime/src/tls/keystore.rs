//! Key stores, trust stores and CRL files: JKS, PKCS12 and PEM.
//!
//! The format is detected from the contents. `keytool` writes PKCS12 whatever the file is called,
//! and Java reads either format where JKS is configured.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use openssl::error::ErrorStack;
use openssl::pkcs12::Pkcs12;
use openssl::pkey::{PKey, Private};
use openssl::provider::Provider;
use p12_keystore::Pkcs12Archive;
use x509_parser::prelude::{FromDer, X509Certificate};
use zkd_config::StoreFile;

use super::certificate::Certificate;
use super::load_error::{StoreError, TlsLoadError};
use super::revocation::RevocationList;
use super::{jks, pem};

/// The magic number of JCEKS, Java's store for secret keys.
const JCEKS_MAGIC: [u8; 4] = [0xce; 4];
/// The first byte of a DER file, and so of PKCS12.
const DER_SEQUENCE: u8 = 0x30;
/// Maximum size of a store, which is read into memory.
const LENGTH_MAX: u64 = 16 << 20;

/// The entries of a JKS or PKCS12 file.
#[derive(Default)]
pub(super) struct StoreContents {
    /// Each private key, or the reason for which it cannot be decoded.
    pub(super) keys: Vec<Result<KeyEntry, StoreError>>,
    /// The trusted certificates in DER.
    pub(super) trusted: Vec<Vec<u8>>,
}

/// A private key with its certificate chain in DER, leaf first.
pub(super) struct KeyEntry {
    pub(super) key: PKey<Private>,
    pub(super) chain: Vec<Vec<u8>>,
}

impl KeyEntry {
    /// Decodes an unencrypted PKCS#8 key.
    pub(super) fn decode(pkcs8: &[u8], chain: Vec<Vec<u8>>) -> Result<Self, StoreError> {
        let key = PKey::private_key_from_pkcs8(pkcs8);
        let key = key.map_err(|_| StoreError::MalformedPkcs8Key)?;
        Ok(Self { key, chain })
    }
}

/// Returns the setting that names a store, such as `ssl.keyStore.location=/etc/zk.p12`.
pub(super) fn describe_store_setting(file: &StoreFile, key: &str) -> String {
    location_setting(file.location.as_deref(), key)
}

/// Returns `KEY.location=PATH`, which names a file in messages.
pub(super) fn location_setting(path: Option<&Path>, key: &str) -> String {
    let path = path.unwrap_or(Path::new(""));
    format!("{key}.location={}", path.display())
}

/// Reads the private keys of a store. A PEM key may be in `key_file` instead.
pub(super) fn read_private_keys(
    file: &StoreFile,
    key_file: Option<&Path>,
    key: &str,
) -> Result<Vec<Result<KeyEntry, StoreError>>, TlsLoadError> {
    let mut bytes = read(file.location.as_deref(), key)?;
    let beside = key_of_tls_secret(file, &bytes);
    if let Some(path) = key_file.or(beside.as_deref()) {
        let more = fs::read(path);
        let more =
            more.map_err(|error| StoreError::Io(error).in_file(path.display().to_string()))?;
        bytes.push(b'\n');
        bytes.extend(more);
    }

    let password = password(file, key)?;
    let entries = if is_binary(&bytes) {
        match decode_store(&bytes, &password) {
            Ok(contents) if !contents.keys.is_empty() => Ok(contents.keys),
            other => match pkcs12_by_openssl(&bytes, &password) {
                Some(entry) => Ok(vec![Ok(entry)]),
                None => other.map(|contents| contents.keys),
            },
        }
    } else {
        pem_certificates(&bytes)
            .map(|chain| vec![pem_key(&bytes, &password).map(|key| KeyEntry { key, chain })])
    };
    entries.map_err(|reason| reason.in_file(describe_store_setting(file, key)))
}

/// Returns the path of `tls.key` if the store is the `tls.crt` of a Kubernetes TLS secret, which
/// keeps the private key in that second file.
fn key_of_tls_secret(file: &StoreFile, contents: &[u8]) -> Option<PathBuf> {
    let is_keyless =
        !is_binary(contents) && !String::from_utf8_lossy(contents).contains("PRIVATE KEY");
    key_path_of_tls_secret(file).filter(|key| is_keyless && key.exists())
}

/// Returns the path that `tls.key` would have, if the store is named `tls.crt`.
pub(super) fn key_path_of_tls_secret(file: &StoreFile) -> Option<PathBuf> {
    let certificate = file
        .location
        .as_deref()
        .filter(|it| it.ends_with("tls.crt"));
    Some(certificate?.with_file_name("tls.key"))
}

/// Reads the certificates of a trust store. There is at least one.
pub(super) fn read_trusted_certificates(
    file: &StoreFile,
    key: &str,
) -> Result<Vec<Certificate>, TlsLoadError> {
    let bytes = read(file.location.as_deref(), key)?;
    let fail = |reason: StoreError| reason.in_file(describe_store_setting(file, key));
    let found = if is_binary(&bytes) {
        decode_store(&bytes, &password(file, key)?).map(|contents| contents.trusted)
    } else {
        pem_certificates(&bytes)
    };
    let found = found.map_err(fail)?;
    if found.is_empty() {
        return Err(fail(StoreError::NoTrustedCertificate));
    }
    let parsed: Option<_> = found.iter().map(|der| Certificate::parse(der)).collect();
    parsed.ok_or_else(|| fail(StoreError::MalformedCertificate))
}

/// Returns the certificates of a trust store in DER. `key` is the start of its settings' keys.
///
/// # Errors
/// Fails with a message if the store is unreadable or has no certificate.
pub fn trusted_certificates(file: &StoreFile, key: &str) -> Result<Vec<Vec<u8>>, String> {
    let trusted = read_trusted_certificates(file, key).map_err(|error| error.to_string())?;
    let encoded = trusted.iter().map(|certificate| certificate.der.to_vec());
    Ok(encoded.collect())
}

/// Reads the CRLs of a file: any number in PEM, or one in DER. A JKS or PKCS12 file has none.
pub(super) fn read_revocation_lists(
    path: Option<&Path>,
    key: &str,
) -> Result<Vec<RevocationList>, TlsLoadError> {
    let bytes = read(path, key)?;
    if is_binary(&bytes) {
        return Ok(RevocationList::parse(&bytes).into_iter().collect());
    }
    let lists = pem::sections_with_label(&bytes, "X509 CRL").into_iter();
    let lists: Option<_> = lists
        .map(|it| RevocationList::parse(&it.decode()?))
        .collect();
    lists.ok_or_else(|| StoreError::MalformedCrl.in_file(location_setting(path, key)))
}

fn read(location: Option<&Path>, key: &str) -> Result<Vec<u8>, TlsLoadError> {
    let path = location.ok_or_else(|| TlsLoadError::MissingLocation {
        key: key.to_owned(),
    })?;
    let fail = |reason: StoreError| reason.in_file(location_setting(location, key));
    let metadata = fs::metadata(path).map_err(|error| fail(error.into()))?;
    if metadata.len() > LENGTH_MAX {
        return Err(fail(StoreError::TooLarge));
    }
    crate::config_files::read_bytes(path).map_err(|error| fail(error.into()))
}

/// Returns the password, from its file if there is one, without a trailing newline.
fn password(file: &StoreFile, key: &str) -> Result<String, TlsLoadError> {
    let Some(path) = &file.password_path else {
        return Ok(file.password.0.clone());
    };
    let text = crate::config_files::read_text(path).map_err(|error| {
        StoreError::Io(error).in_file(format!("{key}.passwordPath={}", path.display()))
    })?;
    let text = text.strip_suffix('\n').unwrap_or(&text);
    Ok(text.strip_suffix('\r').unwrap_or(text).to_owned())
}

fn is_binary(bytes: &[u8]) -> bool {
    // `DER_SEQUENCE` is also the digit 0, with which the text before a PEM section may start.
    let is_der = match bytes {
        [DER_SEQUENCE, 0x80..=0x84, ..] => true,
        [DER_SEQUENCE, ..] => !pem::has_marker(bytes),
        _ => false,
    };
    is_der || bytes.starts_with(&jks::MAGIC) || bytes.starts_with(&JCEKS_MAGIC)
}

fn decode_store(bytes: &[u8], password: &str) -> Result<StoreContents, StoreError> {
    if bytes.starts_with(&JCEKS_MAGIC) {
        return Err(StoreError::UnsupportedJceks);
    }
    if bytes.starts_with(&jks::MAGIC) {
        return jks::read(bytes, password);
    }
    match Pkcs12Archive::from_pkcs12(bytes, password) {
        Ok(archive) => Ok(from_pkcs12(&archive)),
        Err(p12_keystore::error::Error::MacError(_)) => Err(StoreError::WrongPassword),
        Err(_) => Err(StoreError::UnreadablePkcs12),
    }
}

/// Builds the chain of each key and collects the trusted certificates. Java trusts those that it
/// has marked. A store without marks and keys comes from another tool, and all its certificates are
/// trusted.
fn from_pkcs12(archive: &Pkcs12Archive) -> StoreContents {
    let bags = &archive.certs;
    let trusts_all = archive.keys.is_empty() && !bags.iter().any(|bag| bag.trusted);
    let keys = archive.keys.iter().map(|key| {
        let own = key.local_key_id.as_ref().and_then(|id| {
            let mut bags = bags.iter();
            bags.find(|bag| bag.local_key_id.as_deref() == Some(id.as_ref()))
        });

        let mut chain = Vec::new();
        let mut next = own.or(bags.first());
        // The limit on the length ends a cycle of issuers.
        while let Some(bag) = next.filter(|_| chain.len() < bags.len()) {
            let certificate = &bag.cert;
            chain.push(certificate.as_der().to_vec());
            let is_root = certificate.issuer() == certificate.subject();
            let mut issuers = bags.iter();
            next = issuers.find(|bag| !is_root && bag.cert.subject() == certificate.issuer());
        }
        KeyEntry::decode(key.key.as_der(), chain)
    });

    let trusted = bags.iter().filter(|bag| bag.trusted || trusts_all);
    StoreContents {
        keys: keys.collect(),
        trusted: trusted.map(|bag| bag.cert.as_der().to_vec()).collect(),
    }
}

/// Reads a PKCS12 key store whose encryption `p12-keystore` lacks. OpenSSL knows more ciphers, but
/// returns only the first key and none of Java's trust marks.
fn pkcs12_by_openssl(bytes: &[u8], password: &str) -> Option<KeyEntry> {
    // `parse2` panics on a NUL byte.
    let archive = Pkcs12::from_der(bytes).ok();
    let archive = archive.filter(|_| !password.contains('\0'))?;
    let parsed = with_legacy_ciphers(|| archive.parse2(password)).ok()?;
    let chain = parsed
        .cert
        .into_iter()
        .chain(parsed.ca.into_iter().flatten());
    Some(KeyEntry {
        key: parsed.pkey?,
        chain: chain
            .map(|link| link.to_der().ok())
            .collect::<Option<_>>()?,
    })
}

fn pem_certificates(bytes: &[u8]) -> Result<Vec<Vec<u8>>, StoreError> {
    let found = pem::sections_with_label(bytes, "CERTIFICATE")
        .into_iter()
        .map(|section| {
            let mut der = section.decode()?;
            // A TRUSTED CERTIFICATE is followed by OpenSSL's trust settings, which Java ignores.
            let trailing = X509Certificate::from_der(&der).map_or(0, |(rest, _)| rest.len());
            der.truncate(der.len() - trailing);
            Some(der)
        });
    let found: Option<_> = found.collect();
    found.ok_or(StoreError::MalformedPemSection)
}

/// Decodes the first private key of a PEM file, encrypted or not.
fn pem_key(bytes: &[u8], password: &str) -> Result<PKey<Private>, StoreError> {
    let sections = pem::sections_with_label(bytes, "PRIVATE KEY");
    let section = sections
        .first()
        .ok_or(StoreError::NoKey)?
        .to_normalized_text();
    let mut is_encrypted = false;
    let key = with_legacy_ciphers(|| {
        PKey::private_key_from_pem_callback(section.as_bytes(), |buffer| {
            is_encrypted = true;
            let length = password.len().min(buffer.len());
            buffer[..length].copy_from_slice(&password.as_bytes()[..length]);
            Ok(length)
        })
    });
    key.map_err(|_| match is_encrypted {
        true => StoreError::UndecryptablePemKey,
        false => StoreError::MalformedPemKey,
    })
}

/// Runs `decrypt`, and if it fails, once more with the DES, RC2 and RC4 ciphers that Java reads.
/// TLS itself never uses them, because rustls has its own ciphers.
fn with_legacy_ciphers<T>(
    mut decrypt: impl FnMut() -> Result<T, ErrorStack>,
) -> Result<T, ErrorStack> {
    static LEGACY: OnceLock<Option<Provider>> = OnceLock::new();
    // The provider is a shared library, which a static binary cannot load safely.
    if cfg!(target_feature = "crt-static") {
        return decrypt();
    }
    decrypt().or_else(|_| {
        LEGACY.get_or_init(|| Provider::try_load(None, "legacy", true).ok());
        decrypt()
    })
}
