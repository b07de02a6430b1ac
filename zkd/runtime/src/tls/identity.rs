//! This process's own keys, and the choice among them for each handshake.
//!
//! Counterpart: the JDK's `X509KeyManagerImpl`. Among the keys that the peer can verify, one that
//! is valid now and made for the purpose is preferred. Ties go to the order in the key store.

use std::path::Path;
use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use x509_parser::time::ASN1Time;
use zkd_config::TlsSettings;

use super::algorithm_policy;
use super::certificate::{Certificate, CertificateRole, WeakAlgorithmPolicy};
use super::hosts::HostnameRules;
use super::keystore::{self, KeyEntry};
use super::load_error::{StoreError, TlsLoadError};
use super::signature::SigningKey;
use super::stores::NamedStore;
use super::validator::prefix_error_with_subject;

/// The usable entries of a key store. There is at least one.
#[derive(Debug)]
pub(super) struct Identities {
    /// The key store's key and file, for messages.
    pub(super) source: String,
    entries: Vec<Identity>,
    /// The reasons for which other entries cannot be used.
    skipped: Vec<StoreError>,
}

#[derive(Debug)]
struct Identity {
    /// The leaf, then its issuers.
    chain: Vec<Certificate>,
    key: Arc<CertifiedKey>,
}

impl Identities {
    /// Loads the key store for `role`. A PEM key may be in `key_file` instead of next to its
    /// certificate.
    pub(super) fn load(
        settings: &TlsSettings,
        role: CertificateRole,
        key_file: Option<&Path>,
    ) -> Result<Self, TlsLoadError> {
        let NamedStore { key, file } = NamedStore::key_store(settings, role);
        let source = keystore::describe_store_setting(file, &key);
        let (mut entries, mut skipped) = (Vec::new(), Vec::new());
        for entry in keystore::read_private_keys(file, key_file, &key)? {
            match entry.and_then(|entry| Identity::new(entry, algorithm_policy(settings))) {
                Ok(identity) => entries.push(identity),
                Err(reason) => skipped.push(reason),
            }
        }
        if entries.is_empty() {
            let reason = skipped.into_iter().next().unwrap_or(StoreError::NoKey);
            return Err(reason.in_file(source));
        }
        Ok(Self {
            source,
            entries,
            skipped,
        })
    }

    /// Returns the leaf certificate of each entry.
    pub(super) fn leaves(&self) -> impl Iterator<Item = &Certificate> {
        self.entries.iter().map(|entry| &entry.chain[0])
    }

    /// Returns the chain, leaf first, that is presented in `role` to a peer without preferences.
    pub(super) fn preferred_chain(&self, role: CertificateRole) -> &[Certificate] {
        let entry = self.choose(role, |_| true, |_| true);
        &entry.expect("there is at least one entry").chain
    }

    /// Returns warnings about skipped entries and about the purpose of the one chosen for `role`.
    pub(super) fn warnings(&self, role: CertificateRole) -> Vec<String> {
        let skipped = self.skipped.iter();
        let skipped = skipped.map(|it| format!("ignoring an entry: {it}"));
        let leaf = &self.preferred_chain(role)[0];
        let defect = leaf.check_purpose(role).err();
        let misused = defect.map(|it| prefix_error_with_subject(leaf)(it).to_string());
        let with_source = |warning| format!("{}: {warning}", self.source);
        skipped.chain(misused).map(with_source).collect()
    }

    fn choose(
        &self,
        purpose: CertificateRole,
        is_usable: impl Fn(&Identity) -> bool,
        is_requested: impl Fn(&Identity) -> bool,
    ) -> Option<&Identity> {
        let usable = self.entries.iter().filter(|entry| is_usable(entry));
        let now = ASN1Time::now();
        usable.min_by_key(|entry| {
            let leaf = &entry.chain[0];
            (
                leaf.check_purpose(purpose).is_err(),
                leaf.check_validity(now).is_err(),
                !is_requested(entry),
            )
        })
    }
}

impl Identity {
    fn new(entry: KeyEntry, policy: WeakAlgorithmPolicy) -> Result<Self, StoreError> {
        let chain = entry.chain.iter().map(|der| Certificate::parse(der));
        let chain: Option<Vec<_>> = chain.collect();
        let chain = chain.ok_or(StoreError::MalformedCertificate)?;
        let leaf = chain.first().ok_or(StoreError::KeyWithoutCertificate)?;
        let public = leaf
            .checked_public_key(policy)
            .map_err(prefix_error_with_subject(leaf))?;
        if !public.public_eq(&entry.key) {
            return Err(StoreError::KeyMismatch {
                subject: leaf.to_string(),
            });
        }
        let presented = chain.iter().map(|link| link.der.clone()).collect();
        let key = CertifiedKey::new(presented, Arc::new(SigningKey(entry.key)));
        let key = Arc::new(key);
        Ok(Self { chain, key })
    }

    fn can_sign(&self, schemes: &[SignatureScheme]) -> bool {
        self.key.key.choose_scheme(schemes).is_some()
    }
}

impl ResolvesServerCert for Identities {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let has_name = |entry: &Identity| {
            let name = hello.server_name();
            name.is_none_or(|name| HostnameRules::Jdk.matches(&entry.chain[0].der, name))
        };
        let can_sign = |entry: &Identity| entry.can_sign(hello.signature_schemes());
        let chosen = self.choose(CertificateRole::Server, can_sign, has_name);
        chosen.map(|entry| Arc::clone(&entry.key))
    }
}

impl ResolvesClientCert for Identities {
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let has_issuer = |entry: &Identity| {
            let mut chain = entry.chain.iter();
            chain.any(|link| issuers.contains(&link.fields().issuer().as_raw()))
        };
        let chosen = self.choose(
            CertificateRole::Client,
            |entry| entry.can_sign(schemes),
            has_issuer,
        );
        chosen.map(|entry| Arc::clone(&entry.key))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
