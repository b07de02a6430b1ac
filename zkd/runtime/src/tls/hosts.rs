//! Host name verification: whether a certificate belongs to the host that presents it.
//!
//! Names are matched as in RFC 6125. An address never matches a DNS name or a wildcard, and a
//! name from the name service counts only if it resolves back to the peer's address.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};
use zkd_config::{Config, TlsSettings};

use super::subject;
use crate::resolver::{HostAddresses, Resolver};

/// Apache ZooKeeper's two sets of host name verification rules. `fips-mode` selects one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostnameRules {
    /// The JDK's HTTPS rules, which are the default. The common name stands for a host name if
    /// the certificate has no DNS name.
    Jdk,
    /// The rules of `ZKTrustManager`. The common name stands for a host name or an address if the
    /// certificate has neither, and a server may be identified by the address of its name.
    ZooKeeper,
}

/// The hosts for which a certificate is valid.
#[derive(Debug, Default)]
struct CertifiedHosts {
    addresses: Vec<IpAddr>,
    names: Vec<String>,
}

impl HostnameRules {
    /// Returns the rules that the configuration selects.
    pub(crate) fn from_config(config: &Config) -> Self {
        match config.auth.fips_mode {
            Some(false) => Self::ZooKeeper,
            _ => Self::Jdk,
        }
    }

    /// Returns true if `certificate` is valid for `host`, which is a name or an address.
    pub(super) fn matches(self, certificate: &[u8], host: &str) -> bool {
        self.hosts(certificate).contains(host)
    }

    /// Checks the certificate of a server that was dialed as `host` and reached at `address`.
    ///
    /// # Errors
    /// A sentence with the hosts that the certificate names.
    pub(crate) fn verify_server(
        self,
        certificate: &[u8],
        host: &str,
        address: IpAddr,
    ) -> Result<(), String> {
        let hosts = self.hosts(certificate);
        let has_address = self == Self::ZooKeeper && hosts.has_address(address);
        if has_address || hosts.contains(host) {
            return Ok(());
        }
        Err(hosts.mismatch_message(certificate, host))
    }

    /// Checks the certificate of a peer that connected from `address`, if the settings ask for
    /// that. `members` are the hosts of the ensemble, as the configuration spells them.
    ///
    /// # Errors
    /// A sentence with the hosts that the certificate names and the setting that skips the check.
    pub(crate) async fn verify_client(
        self,
        certificate: &[u8],
        address: IpAddr,
        mut members: Vec<String>,
        settings: &TlsSettings,
        resolver: &Resolver,
    ) -> Result<(), String> {
        if !settings.hostname_verification || !settings.client_hostname_verification {
            return Ok(());
        }

        let hosts = self.hosts(certificate);
        let address = address.to_canonical();
        if hosts.has_address(address) {
            return Ok(());
        }

        members.retain(|member| hosts.contains(member));
        let mut literals = members.iter().filter_map(|member| member.parse().ok());
        if literals.any(|member| can_originate_from(address, member)) {
            return Ok(());
        }

        let mut mismatch = hosts.mismatch_message(certificate, &address.to_string());
        if settings.allow_reverse_dns_lookup && !hosts.names.is_empty() {
            let lookup = hosts.has_name_of(address, &members, resolver);
            let limit_ms = settings.handshake_timeout_ms;
            match tokio::time::timeout(Duration::from_millis(limit_ms), lookup).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(_) => {
                    mismatch +=
                        &format!(", or the name server has not responded for {limit_ms} ms");
                }
            }
        }
        Err(format!(
            "{mismatch}; {}clientHostnameVerification=false turns this check off",
            settings.prefix
        ))
    }

    fn hosts(self, certificate: &[u8]) -> CertifiedHosts {
        let mut hosts = CertifiedHosts::default();
        let Ok((_, certificate)) = X509Certificate::from_der(certificate) else {
            return hosts;
        };
        let Ok(alternatives) = certificate.subject_alternative_name() else {
            return hosts;
        };

        let names = alternatives
            .iter()
            .flat_map(|extension| &extension.value.general_names);
        for name in names {
            match name {
                GeneralName::DNSName(name) => hosts.names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => hosts.addresses.extend(match bytes.len() {
                    4 => <[u8; 4]>::try_from(*bytes).ok().map(IpAddr::from),
                    _ => <[u8; 16]>::try_from(*bytes).ok().map(IpAddr::from),
                }),
                _ => {}
            }
        }

        let common = certificate.subject().iter_common_name().last();
        if let Some(common) = common.and_then(|name| name.as_str().ok())
            && hosts.names.is_empty()
            && (self == Self::Jdk || hosts.addresses.is_empty())
        {
            match common.parse() {
                Ok(address) if self == Self::ZooKeeper => hosts.addresses.push(address),
                Ok(_) => {}
                Err(_) => hosts.names.push(common.to_owned()),
            }
        }
        hosts
    }
}

impl CertifiedHosts {
    fn contains(&self, host: &str) -> bool {
        match host.parse() {
            Ok(address) => self.has_address(address),
            Err(_) => self.has_name(host),
        }
    }

    fn has_address(&self, address: IpAddr) -> bool {
        self.addresses.contains(&address.to_canonical())
    }

    fn has_name(&self, host: &str) -> bool {
        host.parse::<IpAddr>().is_err() && self.names.iter().any(|name| name_matches(name, host))
    }

    /// Returns true if one of `members`, or the reverse name of `source` if that is certified,
    /// resolves to `source`.
    async fn has_name_of(&self, source: IpAddr, members: &[String], resolver: &Resolver) -> bool {
        members.iter().for_each(|member| resolver.refresh(member));
        for member in members {
            if includes_source(&resolver.wait_briefly(member).await, source) {
                return true;
            }
        }

        let is_late_member = async {
            for member in members {
                if includes_source(&resolver.wait(member).await, source) {
                    return true;
                }
            }
            false
        };
        let has_reverse_name = async {
            let found = resolver.look_up_reverse(source).await;
            found.is_some_and(|(name, addresses)| {
                self.has_name(&name) && includes_source(&addresses, source)
            })
        };
        tokio::select! {
            true = is_late_member => true,
            true = has_reverse_name => true,
            else => false,
        }
    }

    fn mismatch_message(&self, certificate: &[u8], expected: &str) -> String {
        let addresses = self.addresses.iter().map(|address| format!("IP:{address}"));
        let names = self.names.iter().map(|name| format!("DNS:{name}"));
        let hosts = addresses.chain(names).collect::<Vec<_>>().join(", ");
        let hosts = if hosts.is_empty() {
            "no host (it has no subjectAltName)".to_owned()
        } else {
            subject::quote_for_log(&hosts)
        };
        let subject = subject::quote_for_log(&subject(certificate).unwrap_or_default());
        format!("certificate {subject} is for {hosts}, not for {expected}")
    }
}

/// Returns true if `pattern` names `host`. One `*` may stand for all or part of the first label.
fn name_matches(pattern: &str, host: &str) -> bool {
    let normalize = |name: &str| name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    let (pattern, host) = (normalize(pattern), normalize(host));
    let Some((before, after)) = pattern.split_once('*') else {
        return !host.is_empty() && pattern == host;
    };
    let (Some((after, domain)), Some((label, host_domain))) =
        (after.split_once('.'), host.split_once('.'))
    else {
        return false;
    };
    let is_partial = !before.is_empty() || !after.is_empty();
    if label.is_empty() || (is_partial && label.starts_with("xn--")) {
        return false;
    }
    let rest = label.strip_prefix(before);
    !domain.is_empty() && domain == host_domain && rest.is_some_and(|rest| rest.ends_with(after))
}

/// Returns true if a connection from `source` can come from a server at `host`. Linux uses the
/// source address 127.0.0.1 for all of 127.0.0.0/8.
fn can_originate_from(source: IpAddr, host: IpAddr) -> bool {
    source == host.to_canonical() || (source == Ipv4Addr::LOCALHOST && host.is_loopback())
}

fn includes_source(addresses: &HostAddresses, source: IpAddr) -> bool {
    let mut hosts = addresses.iter();
    hosts.any(|host| can_originate_from(source, host.ip()))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, SanType};
    use zkd_config::TlsConfig;

    use super::*;
    use crate::resolver::tests::{HOST, NameServerMode, TestNameServer};

    /// Creates a certificate with alternative names such as `DNS:zk1` and `IP:10.0.0.1`.
    fn certificate(common_name: &str, names: &[&str]) -> Vec<u8> {
        let mut params = CertificateParams::default();
        let subject = &mut params.distinguished_name;
        subject.push(DnType::CommonName, common_name);
        let names = names
            .iter()
            .map(|name| match name.split_once(':').unwrap() {
                ("IP", address) => SanType::IpAddress(address.parse().unwrap()),
                (_, name) => SanType::DnsName(name.try_into().unwrap()),
            });
        params.subject_alt_names = names.collect();
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().der().to_vec()
    }

    #[test]
    fn a_wildcard_covers_only_the_first_label() {
        for (pattern, host, expected) in [
            ("ZK1.example.com", "zk1.EXAMPLE.com.", true),
            ("*.zk.svc", "a.zk.svc", true),
            ("zk-*.svc", "zk-1.svc", true),
            ("*.zk.svc", "a.b.zk.svc", false),
            ("*.zk.svc", "zk.svc", false),
            ("*.zk.svc", ".zk.svc", false),
            ("a.*.svc", "a.zk.svc", false),
            ("*.*.svc", "a.zk.svc", false),
            ("*", "zk1", false),
            ("zk*", "zk1", false),
            ("ab*bc.svc", "abc.svc", false),
            ("x*.svc", "xn--bcher-kva.svc", false),
        ] {
            assert_eq!(name_matches(pattern, host), expected, "{pattern} {host}");
        }
    }

    #[test]
    fn addresses_and_common_names_follow_the_selected_rules() {
        for (common_name, names, host, expected) in [
            ("zk1", &[][..], "zk1", [true, true]),
            ("zk1", &["DNS:other"], "zk1", [false, false]),
            ("zk1", &["IP:10.0.0.7"], "zk1", [true, false]),
            ("x", &["IP:10.0.0.7"], "10.0.0.7", [true, true]),
            ("x", &["IP:fd00::7"], "fd00:0::7", [true, true]),
            ("x", &["DNS:10.0.0.7"], "10.0.0.7", [false, false]),
            ("x", &["DNS:*.0.0.7"], "10.0.0.7", [false, false]),
            ("10.0.0.7", &[], "10.0.0.7", [false, true]),
            ("*.0.0.7", &[], "10.0.0.7", [false, false]),
        ] {
            let certificate = certificate(common_name, names);
            let rules = [HostnameRules::Jdk, HostnameRules::ZooKeeper];
            let found = rules.map(|rules| rules.matches(&certificate, host));
            assert_eq!(found, expected, "{common_name} {names:?} {host}");
        }
    }

    #[tokio::test]
    async fn a_client_certificate_must_be_tied_to_the_source_address() {
        for (name, source, members, uses_dns, expected) in [
            ("IP:10.0.0.7", "10.0.0.7", &[][..], false, true),
            ("IP:10.0.0.7", "10.0.0.8", &["10.0.0.7"], false, false),
            ("IP:10.0.0.7", "127.0.0.1", &["10.0.0.7"], false, false),
            ("IP:127.0.0.7", "127.0.0.1", &["127.0.0.7"], false, true),
            ("IP:127.0.0.7", "127.0.0.1", &[], false, false),
            // A server that is not a member yet is found by reverse lookup.
            ("DNS:localhost", "127.0.0.1", &[], true, true),
            ("DNS:localhost", "127.0.0.1", &["localhost"], false, false),
            ("DNS:other", "127.0.0.1", &["localhost"], true, false),
        ] {
            let settings = TlsSettings {
                allow_reverse_dns_lookup: uses_dns,
                ..TlsConfig::default().servers
            };
            let members = members.iter().map(ToString::to_string).collect();
            let (certificate, address) = (certificate("x", &[name]), source.parse().unwrap());
            let resolver = Resolver::default();
            let result = HostnameRules::Jdk.verify_client(
                &certificate,
                address,
                members,
                &settings,
                &resolver,
            );
            assert_eq!(result.await.is_ok(), expected, "{name} from {source}");
        }
    }

    #[tokio::test]
    async fn a_member_is_verified_against_its_last_address() {
        use NameServerMode::{Refusing, Responding, Silent};
        let [old, new] = [[10, 0, 0, 7], [10, 0, 0, 8]].map(IpAddr::from);
        let certificate = certificate("x", &[&format!("DNS:{HOST}")]);
        let settings = TlsConfig::default().servers;
        let server = TestNameServer::new(Refusing);

        for (mode, source, expected) in [
            (Refusing, old, false),
            (Responding(old), old, true),
            (Refusing, old, true),
            (Refusing, new, false),
            (Silent, old, true),
            (Responding(new), old, false),
            (Responding(new), new, true),
        ] {
            server.switch_to(mode).await;
            let members = vec![HOST.to_owned()];
            let resolver = &server.resolver;
            let result = HostnameRules::Jdk.verify_client(
                &certificate,
                source,
                members,
                &settings,
                resolver,
            );
            assert_eq!(result.await.is_ok(), expected, "{mode:?} {source}");
        }
    }
}
