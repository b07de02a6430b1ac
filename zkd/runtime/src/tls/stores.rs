//! The choice of a key store and a trust store for each direction of a connection.
//!
//! Apache ZooKeeper 3.10 added `client.keyStore` and `server.trustStore`, for certificates with a
//! single extended key usage (ZOOKEEPER-5070). Both concern the certificate of the side that
//! connects. As in `X509Util`, such a store applies if it has a location, and inherits no password
//! from the store that it replaces.

use zkd_config::{StoreFile, TlsSettings};

use super::certificate::CertificateRole;

/// A store with the name under which it is configured.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NamedStore<'a> {
    /// The common part of its keys, such as `ssl.quorum.keyStore`.
    pub(super) key: String,
    pub(super) file: &'a StoreFile,
}

impl<'a> NamedStore<'a> {
    /// Returns the store with the certificate that this process presents in `role`.
    pub(super) fn key_store(settings: &'a TlsSettings, role: CertificateRole) -> Self {
        match role {
            CertificateRole::Client if settings.client_key_store.location.is_some() => {
                Self::new(settings, "client.keyStore", &settings.client_key_store)
            }
            _ => Self::new(settings, "keyStore", &settings.key_store),
        }
    }

    /// Returns the store that verifies the certificate of a peer in `peer_role`.
    pub(super) fn trust_store(settings: &'a TlsSettings, peer_role: CertificateRole) -> Self {
        match peer_role {
            CertificateRole::Client if settings.server_trust_store.location.is_some() => {
                Self::new(settings, "server.trustStore", &settings.server_trust_store)
            }
            _ => Self::new(settings, "trustStore", &settings.trust_store),
        }
    }

    /// Returns the key stores and the trust stores that a server may load with `settings`.
    pub(super) fn all_of_server(settings: &'a TlsSettings) -> (Vec<Self>, Vec<Self>) {
        use CertificateRole::{Client, Server};
        let directions = [
            Some((Server, Client)),
            settings.dials.then_some((Client, Server)),
        ];
        let stores = |(own, peer)| {
            (
                Self::key_store(settings, own),
                Self::trust_store(settings, peer),
            )
        };
        directions.into_iter().flatten().map(stores).unzip()
    }

    fn new(settings: &TlsSettings, name: &str, file: &'a StoreFile) -> Self {
        let key = format!("{}{name}", settings.prefix);
        Self { key, file }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;
    use zkd_config::Config;

    use super::super::reload::{FromFiles, ReloadTrigger};
    use super::super::tests::{TestCa, handshake, settings};
    use super::super::{
        ReloadableTls, ReloadableTrust, TlsContext, check_tls, own_certificate_errors,
    };
    use super::*;

    /// Returns quorum settings with one CA for the accepting and one for the connecting side.
    fn separate(dir: &TempDir, accepting: &TestCa, connecting: &TestCa) -> TlsSettings {
        let of =
            |name, ca: &TestCa| settings(dir.path(), name, &ca.issue(name, &[], 2999), &ca.pem());
        let connecting = of("connecting", connecting);
        TlsSettings {
            client_key_store: connecting.key_store,
            server_trust_store: connecting.trust_store,
            ..of("accepting", accepting)
        }
    }

    fn replace(store: &StoreFile, text: &str) {
        fs::write(store.location.as_ref().unwrap(), text).unwrap();
    }

    #[tokio::test]
    async fn each_direction_uses_and_names_its_own_stores() {
        let dir = TempDir::new().unwrap();
        let mut settings = separate(&dir, &TestCa::new("a"), &TestCa::new("b"));
        let split = ReloadableTls::load_and_watch(&settings).unwrap();
        settings.client_key_store.location = None;
        settings.server_trust_store.location = None;
        let plain = ReloadableTls::load_and_watch(&settings).unwrap();
        assert_eq!(handshake(&split, &split).await, (Ok(()), Ok(())));
        let error = handshake(&plain, &split).await.1.unwrap_err();
        assert!(error.contains("ssl.quorum.server.trustStore"), "{error}");
        let error = handshake(&split, &plain).await.0.unwrap_err();
        assert!(error.contains("ssl.quorum.client.keyStore"), "{error}");
    }

    #[tokio::test]
    async fn a_new_client_certificate_is_loaded_once_it_is_trusted() {
        let (dir, old, new) = (
            TempDir::new().unwrap(),
            TestCa::new("old"),
            TestCa::new("new"),
        );
        let settings = separate(&dir, &TestCa::new("a"), &old);
        let side = ReloadableTls::load_and_watch(&settings).unwrap();
        let reload = |store, text: String| {
            replace(store, &text);
            side.reload_if_needed(ReloadTrigger::Interval);
            format!("{:?}", side.current().validities())
        };
        let (keys, trust) = (&settings.client_key_store, &settings.server_trust_store);
        assert!(reload(keys, old.issue("second", &[], 2999)).contains("CN=second"));
        assert!(reload(keys, new.issue("third", &[], 2999)).contains("CN=second"));
        assert!(reload(trust, old.pem() + &new.pem()).contains("CN=third"));
        assert!(!reload(trust, old.pem()).contains("CN=new"));
    }

    #[test]
    fn check_lists_all_stores_and_tests_both_certificates() {
        let text = "dataDir=/d\ninitLimit=5\nsyncLimit=5\nserver.1=a:1:2\nserver.2=b:1:2\n";
        let (dir, accepting) = (TempDir::new().unwrap(), TestCa::new("a"));
        let mut config = Config::parse(text, "zoo.cfg").unwrap().0;
        config.tls.quorum = true;
        config.tls.servers = separate(&dir, &accepting, &TestCa::new("b"));
        let lines = check_tls(&config).unwrap().certificate_lines;
        let keys = Vec::from_iter(lines.iter().filter_map(|line| line.split(':').next()));
        let names = [
            "keyStore",
            "trustStore",
            "client.keyStore",
            "server.trustStore",
        ];
        assert_eq!(keys, names.map(|name| format!("ssl.quorum.{name}")));
        assert_eq!(own_certificate_errors(&config), [""; 0]);
        replace(&config.tls.servers.server_trust_store, &accepting.pem());
        let error = own_certificate_errors(&config).concat();
        assert!(error.starts_with("ssl.quorum.client.keyStore"), "{error}");
    }

    /// `JettyAdminServer` reads the plain stores, but `X509AuthenticationProvider` does not.
    #[tokio::test]
    async fn admin_port_uses_a_server_trust_store_only_for_identities() {
        let (dir, mut config) = (TempDir::new().unwrap(), Config::default());
        config.tls.servers = separate(&dir, &TestCa::new("a"), &TestCa::new("b"));
        config.tls.clients.server_trust_store = config.tls.servers.server_trust_store.clone();
        (config.admin.force_https, config.admin.need_client_auth) = (true, true);
        let admin = config.tls.admin_port_settings(&config.admin).unwrap();
        let handshake = TlsContext::read(&admin).unwrap().validator.unwrap();
        assert_eq!(handshake.trusted()[0].to_string(), "\"CN=a\"");
        assert!(ReloadableTrust::is_configured(&config.tls.clients));
        let identities = ReloadableTrust::load_and_watch(&config.tls.clients)
            .unwrap()
            .current();
        assert_eq!(identities.validator.trusted()[0].to_string(), "\"CN=b\"");
    }
}
