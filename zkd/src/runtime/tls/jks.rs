//! Reads Java key stores (JKS): plain certificates, and keys encrypted with Sun's cipher.
//!
//! Counterpart: `sun.security.provider.JavaKeyStore` and `KeyProtector`.

use sha1::{Digest, Sha1};
use x509_parser::asn1_rs::{Any, FromDer};

use super::store::{Contents, KeyEntry};

/// The magic number of a JKS file.
pub(super) const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
/// Tags of the entries with a private key and with a trusted certificate.
const KEY: u32 = 1;
const TRUSTED: u32 = 2;
/// The text that the integrity hash includes between the password and the contents.
const INTEGRITY_SALT: &[u8] = b"Mighty Aphrodite";
/// The length of a SHA-1 hash.
const HASH: usize = 20;

/// Error message for a failed integrity check.
pub(super) const WRONG_PASSWORD: &str = "the password is wrong, or the file was changed";
const TRUNCATED: &str = "the file is truncated";

/// Reads a store. Without a password, its integrity is not checked.
pub(super) fn read(bytes: &[u8], password: &str) -> Result<Contents, String> {
    let secret: Vec<u8> = password.encode_utf16().flat_map(u16::to_be_bytes).collect();
    let body = bytes.len().checked_sub(HASH).ok_or(TRUNCATED)?;
    let (body, hash) = bytes.split_at(body);
    let whole = Sha1::new()
        .chain_update(&secret)
        .chain_update(INTEGRITY_SALT)
        .chain_update(body);
    if !password.is_empty() && whole.finalize()[..] != *hash {
        return Err(WRONG_PASSWORD.to_owned());
    }
    let mut rest = Rest(body);
    rest.take(MAGIC.len())?;
    let version = rest.number()?;
    if !matches!(version, 1 | 2) {
        return Err(format!("unknown JKS format version {version}"));
    }
    let mut contents = Contents::default();
    for _ in 0..rest.number()? {
        let kind = rest.number()?;
        let _alias = rest.text()?;
        let _created = rest.take(8)?;
        match kind {
            KEY => {
                let key = rest.bytes()?;
                let count = rest.number()?;
                let chain = (0..count).map(|_| rest.certificate(version));
                let chain = chain.collect::<Result<_, String>>()?;
                // As in Java, a key with another password does not make the rest unusable.
                let key = unlock(key, &secret);
                contents
                    .keys
                    .push(key.and_then(|key| KeyEntry::decode(&key, chain)));
            }
            TRUSTED => contents.trusted.push(rest.certificate(version)?),
            _ => return Err(format!("unknown JKS entry type {kind}")),
        }
    }
    Ok(contents)
}

/// Reader over the unread part of a JKS file.
struct Rest<'a>(&'a [u8]);

impl<'a> Rest<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], String> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(taken)
    }

    fn number(&mut self) -> Result<u32, String> {
        let bytes = self.take(4)?.try_into().expect("four bytes were taken");
        Ok(u32::from_be_bytes(bytes))
    }

    fn bytes(&mut self) -> Result<&'a [u8], String> {
        let count = self.number()?;
        self.take(usize::try_from(count).unwrap_or(usize::MAX))
    }

    fn text(&mut self) -> Result<&'a [u8], String> {
        let bytes = self.take(2)?.try_into().expect("two bytes were taken");
        self.take(u16::from_be_bytes(bytes).into())
    }

    fn certificate(&mut self, version: u32) -> Result<Vec<u8>, String> {
        if version == 2 {
            let _kind = self.text()?;
        }
        self.bytes().map(<[u8]>::to_vec)
    }
}

/// Decrypts an `EncryptedPrivateKeyInfo` that uses Sun's algorithm, and returns the PKCS#8 key. The
/// data consists of a salt, the key XORed with a SHA-1 chain over password and salt, and a
/// checksum.
fn unlock(locked: &[u8], secret: &[u8]) -> Result<Vec<u8>, String> {
    let broken = |_| "a private key is malformed".to_owned();
    let (_, info) = Any::from_der(locked).map_err(broken)?;
    let (rest, _algorithm) = Any::from_der(info.data).map_err(broken)?;
    let (_, locked) = Any::from_der(rest).map_err(broken)?;
    let locked = locked.data;
    if locked.len() < 2 * HASH {
        return Err(TRUNCATED.to_owned());
    }
    let (mut link, rest) = (locked[..HASH].to_vec(), &locked[HASH..]);
    let (mixed, hash) = rest.split_at(rest.len() - HASH);
    let mut key = Vec::with_capacity(mixed.len());
    for part in mixed.chunks(HASH) {
        let next = Sha1::new().chain_update(secret).chain_update(&link);
        link = next.finalize().to_vec();
        key.extend(part.iter().zip(&link).map(|(mixed, mask)| mixed ^ mask));
    }
    let check = Sha1::new().chain_update(secret).chain_update(&key);
    if check.finalize()[..] != *hash {
        return Err(format!("{WRONG_PASSWORD} (for its private key)"));
    }
    Ok(key)
}
