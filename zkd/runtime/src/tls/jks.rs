//! Reads Java key stores (JKS): plain certificates, and keys encrypted with Sun's cipher.
//!
//! Counterpart: `sun.security.provider.JavaKeyStore` and `KeyProtector`.

use sha1::{Digest, Sha1};
use x509_parser::asn1_rs::{Any, FromDer};

use super::keystore::{KeyEntry, StoreContents};
use super::load_error::StoreError;

/// The magic number of a JKS file.
pub(super) const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
/// Tags of the entries with a private key and with a trusted certificate.
const TAG_PRIVATE_KEY: u32 = 1;
const TAG_TRUSTED_CERT: u32 = 2;
/// The text that the integrity hash includes between the password and the contents.
const INTEGRITY_SALT: &[u8] = b"Mighty Aphrodite";
/// The length of a SHA-1 hash.
const HASH_LEN: usize = 20;

/// Reads a store. Without a password, its integrity is not checked.
pub(super) fn read(bytes: &[u8], password: &str) -> Result<StoreContents, StoreError> {
    let secret: Vec<u8> = password.encode_utf16().flat_map(u16::to_be_bytes).collect();
    let body_len = bytes
        .len()
        .checked_sub(HASH_LEN)
        .ok_or(StoreError::Truncated)?;
    let (body, hash) = bytes.split_at(body_len);
    let digest = Sha1::new()
        .chain_update(&secret)
        .chain_update(INTEGRITY_SALT)
        .chain_update(body);
    if !password.is_empty() && digest.finalize()[..] != *hash {
        return Err(StoreError::WrongPassword);
    }

    let mut reader = JksReader(body);
    reader.take(MAGIC.len())?;
    let version = reader.read_u32()?;
    if !matches!(version, 1 | 2) {
        return Err(StoreError::UnknownJksVersion(version));
    }

    let mut contents = StoreContents::default();
    for _ in 0..reader.read_u32()? {
        let kind = reader.read_u32()?;
        let _alias = reader.read_utf()?;
        let _created = reader.take(8)?;
        match kind {
            TAG_PRIVATE_KEY => {
                let key = reader.read_bytes()?;
                let count = reader.read_u32()?;
                let chain = (0..count).map(|_| reader.read_certificate(version));
                let chain = chain.collect::<Result<_, StoreError>>()?;
                // As in Java, a key with another password does not make the rest unusable.
                let key = decrypt_key(key, &secret);
                contents
                    .keys
                    .push(key.and_then(|key| KeyEntry::decode(&key, chain)));
            }
            TAG_TRUSTED_CERT => contents.trusted.push(reader.read_certificate(version)?),
            _ => return Err(StoreError::UnknownJksEntry(kind)),
        }
    }
    Ok(contents)
}

/// Reader over the unread part of a JKS file.
struct JksReader<'a>(&'a [u8]);

impl<'a> JksReader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], StoreError> {
        let (taken, rest) = self
            .0
            .split_at_checked(count)
            .ok_or(StoreError::Truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    fn read_u32(&mut self) -> Result<u32, StoreError> {
        let bytes = self.take(4)?.try_into().expect("four bytes were taken");
        Ok(u32::from_be_bytes(bytes))
    }

    fn read_bytes(&mut self) -> Result<&'a [u8], StoreError> {
        let count = self.read_u32()?;
        self.take(usize::try_from(count).unwrap_or(usize::MAX))
    }

    fn read_utf(&mut self) -> Result<&'a [u8], StoreError> {
        let bytes = self.take(2)?.try_into().expect("two bytes were taken");
        self.take(u16::from_be_bytes(bytes).into())
    }

    fn read_certificate(&mut self, version: u32) -> Result<Vec<u8>, StoreError> {
        if version == 2 {
            let _kind = self.read_utf()?;
        }
        self.read_bytes().map(<[u8]>::to_vec)
    }
}

/// Decrypts an `EncryptedPrivateKeyInfo` that uses Sun's algorithm, and returns the PKCS#8 key. The
/// data consists of a salt, the key XORed with a SHA-1 chain over password and salt, and a
/// checksum.
fn decrypt_key(encrypted: &[u8], secret: &[u8]) -> Result<Vec<u8>, StoreError> {
    let malformed = |_| StoreError::MalformedJksKey;
    let (_, info) = Any::from_der(encrypted).map_err(malformed)?;
    let (rest, _algorithm) = Any::from_der(info.data).map_err(malformed)?;
    let (_, encrypted) = Any::from_der(rest).map_err(malformed)?;
    let encrypted = encrypted.data;
    if encrypted.len() < 2 * HASH_LEN {
        return Err(StoreError::Truncated);
    }

    let mut keystream = encrypted[..HASH_LEN].to_vec();
    let rest = &encrypted[HASH_LEN..];
    let (ciphertext, hash) = rest.split_at(rest.len() - HASH_LEN);
    let mut key = Vec::with_capacity(ciphertext.len());
    for part in ciphertext.chunks(HASH_LEN) {
        let next = Sha1::new().chain_update(secret).chain_update(&keystream);
        keystream = next.finalize().to_vec();
        key.extend(
            part.iter()
                .zip(&keystream)
                .map(|(mixed, mask)| mixed ^ mask),
        );
    }

    let check = Sha1::new().chain_update(secret).chain_update(&key);
    if check.finalize()[..] != *hash {
        return Err(StoreError::WrongKeyPassword);
    }
    Ok(key)
}
