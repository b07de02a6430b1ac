//! Validation of all TLS files of a configuration, without side effects.

use std::net::{Ipv4Addr, ToSocketAddrs};

use x509_parser::time::ASN1Time;

use super::certificate::{Certificate, CertificateRole};
use super::rejection::ChainError;
use super::reload::FromFiles;
use super::{ClientTrust, HostnameRules, TlsContext};
use crate::config::{ClientAuth, Config};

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
pub fn check_tls(config: &Config) -> Result<TlsReport, String> {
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
        report.add(side.prefix, "keyStore", context.identities.leaves());
        let trusted = context.validator.iter().flat_map(|it| it.trusted());
        report.add(side.prefix, "trustStore", trusted);
        report.warnings.extend(context.warnings());
    }
    // The admin server takes `x509` identities from the clients' trust store.
    let is_loaded = for_clients && tls.clients.needs_trust();
    let is_needed = admin.is_some() && config.admin.need_client_auth;
    if is_needed && !is_loaded && tls.clients.trust_store.location.is_some() {
        let trust = ClientTrust::read(&tls.clients)?;
        report.add(tls.clients.prefix, "trustStore", trust.validator.trusted());
        report.warnings.extend(trust.warnings());
    }
    Ok(report)
}

/// Returns the reasons why a member with this server's settings would reject this server's
/// certificate. Its trust store is taken to be the same.
pub(in crate::runtime) fn own_certificate_errors(config: &Config) -> Vec<String> {
    let settings = &config.tls.servers;
    let has_peers = config.tls.quorum && config.servers.servers.len() > 1;
    let Some(Ok(context)) = has_peers.then(|| TlsContext::read(settings)) else {
        return Vec::new();
    };
    let mut roles = vec![CertificateRole::Server];
    roles.extend((settings.client_auth != ClientAuth::None).then_some(CertificateRole::Client));
    let rejection = |role| {
        let chain = context.identities.preferred_chain(role);
        let ders: Vec<_> = chain.iter().map(|it| it.der.clone()).collect();
        let validator = context.validator.as_ref()?;
        let error = validator
            .validate(&ders[0], &ders[1..], role, ASN1Time::now())
            .err()?;
        // With self-signed certificates, a trust store needs only those of the other members.
        let is_untrusted = !matches!(error, ChainError::Certificate(_));
        (!is_untrusted || !chain[0].is_signed_by(&chain[0])).then(|| error.to_string())
    };
    let mut errors: Vec<_> = roles.into_iter().filter_map(rejection).collect();
    errors.dedup();
    let leaf = &context.identities.preferred_chain(CertificateRole::Server)[0].der;
    let rules = HostnameRules::from_config(config);
    let own = config.my_spec().filter(|_| settings.hostname_verification);
    for host in own.iter().flat_map(|it| &it.addresses).map(|it| &it.host) {
        if !rules.matches(leaf, host) {
            let mut found = (host.as_str(), 0).to_socket_addrs().into_iter().flatten();
            let address = found
                .next()
                .map_or(Ipv4Addr::UNSPECIFIED.into(), |it| it.ip());
            errors.extend(rules.verify_server(leaf, host, address).err());
        }
    }
    let source = &context.identities.source;
    let explain = |it| format!("{source}: the other members would reject this server: {it}");
    errors.into_iter().map(explain).collect()
}

/// Returns the error or the warnings of [`check_tls`].
#[must_use]
pub fn tls_problems(config: &Config) -> Vec<String> {
    check_tls(config).map_or_else(|error| vec![error], |report| report.warnings)
}

impl TlsReport {
    fn add<'a>(
        &mut self,
        prefix: &str,
        store: &str,
        certificates: impl IntoIterator<Item = &'a Certificate>,
    ) {
        for certificate in certificates {
            let kind = if certificate.is_ca() { "CA, " } else { "" };
            let end = certificate.fields().validity().not_after;
            let line = format!("{prefix}{store}: {certificate} ({kind}expires {end})");
            self.certificate_lines.push(line);
        }
    }
}
