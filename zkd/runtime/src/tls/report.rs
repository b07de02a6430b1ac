//! Validation of all TLS files of a configuration, without side effects.

use std::net::Ipv4Addr;

use zkd_config::{Config, TlsSettings};

use super::certificate::{Certificate, CertificateRole};
use super::rejection::ChainError;
use super::reload::FromFiles;
use super::stores::NamedStore;
use super::{ClientTrust, HostnameRules, OwnCertificate, ReloadableTrust, TlsContext};
use crate::os::ip_family;

/// Summary of the key stores and trust stores that a server would load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsReport {
    /// One line per certificate, with its store, subject and expiry.
    pub certificate_lines: Vec<String>,
    /// Problems that do not stop the server.
    pub warnings: Vec<String>,
}

/// Loads every TLS file that a server with this configuration loads.
///
/// # Errors
/// The message with which that server would refuse to start.
pub(crate) fn check_tls(config: &Config) -> Result<TlsReport, String> {
    let tls = &config.tls;
    let for_clients = tls.client_port.is_some() || tls.client_port_unification;
    let for_servers = tls.quorum || tls.port_unification;
    let admin = tls
        .admin_port_settings(&config.admin)
        .filter(|_| config.admin.enabled);
    let sides = [
        for_servers.then_some(&tls.servers),
        for_clients.then_some(&tls.clients),
        admin.as_ref().filter(|_| !for_servers),
    ];

    let mut report = TlsReport::default();
    for side in sides.into_iter().flatten() {
        let context = TlsContext::read(side)?;
        report.add_stores(side, &context);
        report.warnings.extend(context.warnings());
    }

    // The admin server takes `x509` identities from the clients' trust store.
    let is_loaded = for_clients && tls.clients.needs_trust();
    let is_needed = admin.is_some() && config.admin.need_client_auth;
    if is_needed && !is_loaded && ReloadableTrust::is_configured(&tls.clients) {
        let trust = ClientTrust::read(&tls.clients)?;
        let store = NamedStore::trust_store(&tls.clients, CertificateRole::Client);
        report.add(&store, trust.validator.trusted());
        report.warnings.extend(trust.warnings());
    }
    Ok(report)
}

/// Returns the reasons why a member with this server's settings would reject this server's
/// certificates. Its trust stores are taken to be the same.
pub(crate) fn own_certificate_errors(config: &Config) -> Vec<String> {
    let settings = &config.tls.servers;
    let has_peers = config.tls.quorum && config.servers.servers.len() > 1;
    let Some(Ok(context)) = has_peers.then(|| TlsContext::read(settings)) else {
        return Vec::new();
    };
    let explain = |source: &str, reason: String| {
        format!("{source}: the other members would reject this server: {reason}")
    };

    let rejection = |own: OwnCertificate<'_>| {
        let error = own.rejection()?;
        let leaf = &own.identities.preferred_chain(own.role)[0];
        // With self-signed certificates, a trust store needs only those of the other members.
        let is_untrusted = !matches!(error, ChainError::Certificate(_));
        (!is_untrusted || !leaf.is_signed_by(leaf))
            .then(|| explain(&own.identities.source, error.to_string()))
    };
    let mut errors: Vec<_> = context.own_certificates().filter_map(rejection).collect();
    errors.dedup();

    let leaf = &context.identities.preferred_chain(CertificateRole::Server)[0].der;
    let rules = HostnameRules::from_config(config);
    let own = config.my_spec().filter(|_| settings.hostname_verification);
    let addresses = own.iter().flat_map(|spec| &spec.addresses);
    for host in addresses.map(|address| &address.host) {
        if !rules.matches(leaf, host) {
            let mut found = ip_family::look_up(host, 0).into_iter().flatten();
            let address = found
                .next()
                .map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip());
            if let Err(mismatch) = rules.verify_server(leaf, host, address) {
                errors.push(explain(&context.identities.source, mismatch));
            }
        }
    }
    errors
}

/// Returns the error or the warnings of [`check_tls`].
#[must_use]
pub fn tls_problems(config: &Config) -> Vec<String> {
    check_tls(config).map_or_else(|error| vec![error], |report| report.warnings)
}

impl TlsReport {
    /// Lists each store of `context` once.
    fn add_stores(&mut self, settings: &TlsSettings, context: &TlsContext) {
        use CertificateRole::{Client, Server};
        let keys = |role| NamedStore::key_store(settings, role);
        let trust = |role| NamedStore::trust_store(settings, role);
        self.add(&keys(Server), context.identities.leaves());
        if let Some(outgoing) = &context.outgoing {
            self.add(&trust(Server), outgoing.validator.trusted());
            if keys(Client) != keys(Server) {
                self.add(&keys(Client), outgoing.identities.leaves());
            }
        }
        if context.outgoing.is_none() || trust(Client) != trust(Server) {
            let trusted = context.validator.iter().flat_map(|it| it.trusted());
            self.add(&trust(Client), trusted);
        }
    }

    fn add<'a>(
        &mut self,
        store: &NamedStore<'_>,
        certificates: impl IntoIterator<Item = &'a Certificate>,
    ) {
        for certificate in certificates {
            let kind = if certificate.is_ca() { "CA, " } else { "" };
            let end = certificate.fields().validity().not_after;
            let line = format!("{}: {certificate} ({kind}expires {end})", store.key);
            self.certificate_lines.push(line);
        }
    }
}
