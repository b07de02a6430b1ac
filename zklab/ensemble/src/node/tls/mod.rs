//! Supplies certificates from the lab's own CA, because a production certificate cannot name a
//! lab's addresses.
//!
//! Invariant: if a node's settings use TLS for clients or for the quorum, and name no key store for
//! it, the lab supplies one. That port then trusts the lab's CA, and the CAs in the trust store that
//! the settings name, so that the user's client certificates and `x509` ACLs keep working.

mod authority;

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use zkd_config::{Secret, StoreFile};
use zkd_runtime::trusted_certificates;
use zklab_base::error::{ErrorContext, LabError};

use self::authority::{Authority, CA_FILE, CLIENT_FILE, KeyAlgorithm};
use super::{NodeSpec, ServerKind, Settings};

/// The `secureClientPort` of `--tls`, and of an imported configuration.
pub(crate) const SECURE_CLIENT_PORT: u16 = 2281;
/// Name of the CA's directory, beside the nodes' directories.
pub(crate) const TLS_DIR: &str = "zklab-tls";

/// Prefix of the settings for clients.
const CLIENTS: &str = "ssl.";
/// Prefix of the settings for the connections between servers, and for the admin port.
const QUORUM: &str = "ssl.quorum.";

/// The settings that enable TLS unless they are off, each with the prefix of its stores.
const SWITCHES: [(&str, &str); 6] = [
    ("secureClientPort", CLIENTS),
    ("client.portUnification", CLIENTS),
    ("sslQuorum", QUORUM),
    ("portUnification", QUORUM),
    ("admin.portUnification", QUORUM),
    ("admin.forceHttps", QUORUM),
];

/// Apache's only connection factory that has TLS.
const NETTY_FACTORY: &str = "org.apache.zookeeper.server.NettyServerCnxnFactory";

/// The files with which a client connects over TLS, both in PEM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientFiles {
    /// The certificate of the lab's CA.
    pub ca: PathBuf,
    /// A key with its certificate, whose subject is `CN=client`.
    pub cert: PathBuf,
}

impl ClientFiles {
    /// Returns the files of the lab with this data directory, if it has issued certificates.
    pub(crate) fn of_lab(data_dir: &Path) -> Option<Self> {
        let dir = data_dir.join(TLS_DIR);
        let files = Self {
            ca: dir.join(CA_FILE),
            cert: dir.join(CLIENT_FILE),
        };
        files.ca.exists().then_some(files)
    }
}

/// Returns the environment variables with which a program reaches these TLS ports, if there are any.
pub(crate) fn variables(hosts: &[String], files: Option<&ClientFiles>) -> Vec<(String, String)> {
    if hosts.is_empty() {
        return Vec::new();
    }

    let mut variables = vec![("ZK_SECURE_HOSTS".to_owned(), hosts.join(","))];
    if let Some(files) = files {
        variables.push(("ZK_CA".to_owned(), files.ca.display().to_string()));
        variables.push(("ZK_CERT".to_owned(), files.cert.display().to_string()));
    }
    variables
}

/// Removes the CA of an earlier lab, whose certificates name other addresses.
pub(crate) fn remove_authority(data_dir: &Path) {
    // Ignore the error: usually there is none.
    let _ = fs::remove_dir_all(data_dir.join(TLS_DIR));
}

impl Settings {
    /// Adds the settings of `--tls`, except those that are already given.
    pub fn enable_tls(&mut self) {
        self.add_unless_set("secureClientPort", &SECURE_CLIENT_PORT.to_string());
        self.add_unless_set("sslQuorum", "true");
    }

    /// Fails if the settings turn on TLS for a server that would ignore them.
    pub(crate) fn check_tls_support(&self, server: &ServerKind) -> Result<(), LabError> {
        let mut lines = self.config.clone();
        let entries = NodeEntries::new(&mut lines, "");
        let Some((key, _)) = SWITCHES.iter().find(|(key, _)| entries.is_on(key)) else {
            return Ok(());
        };
        if server.has_tls() {
            return Ok(());
        }
        let cause = format!("{key} needs Apache ZooKeeper 3.5.5 or later");
        Err(LabError::usage(cause).hint("choose a later release with --server"))
    }

    /// Adds a `zoo.cfg` entry, unless there is one with this key.
    pub(crate) fn add_unless_set(&mut self, key: &str, value: &str) {
        if self.config.iter().all(|(other, _)| other != key) {
            self.config.push((key.to_owned(), value.to_owned()));
        }
    }
}

/// A node's `zoo.cfg` entries, together with the JVM flags that can replace them.
pub(super) struct NodeEntries<'a> {
    lines: &'a mut Vec<(String, String)>,
    /// The values of the flags `-Dzookeeper.KEY`, by `KEY`.
    flags: BTreeMap<&'a str, &'a str>,
}

impl<'a> NodeEntries<'a> {
    pub(super) fn new(lines: &'a mut Vec<(String, String)>, flags: &'a str) -> Self {
        let flags = flags.split_whitespace();
        let flags = flags.filter_map(|flag| flag.strip_prefix("-Dzookeeper.")?.split_once('='));
        Self {
            lines,
            flags: flags.collect(),
        }
    }

    /// Issues the node's missing stores, and adds their entries.
    pub(super) fn supply_stores(
        &mut self,
        node: &NodeSpec,
        address: Ipv4Addr,
    ) -> Result<(), LabError> {
        let dir = node.dir.with_file_name(TLS_DIR);
        let context = || format!("cannot write a certificate in {}", dir.display());
        let name = node.id.to_string();

        for prefix in self.prefixes_without_key_store() {
            let suites = self.get(&format!("{prefix}ciphersuites"));
            let algorithm = match suites {
                Some(suites) if suites.contains("_RSA_") => KeyAlgorithm::Rsa,
                _ => KeyAlgorithm::Ec,
            };
            let others = self.read_trust_store(prefix)?;

            let authority = Authority::open(&dir).doing(context)?;
            let key_store = authority.key_store(&name, address, algorithm);
            let trust_store = authority.trust_store(&format!("{name}-{prefix}trust.pem"), &others);
            self.put_stores(
                prefix,
                &key_store.doing(context)?,
                &trust_store.doing(context)?,
            );
        }
        Ok(())
    }

    /// Adds the entries of [`Self::supply_stores`] without creating files, for a validation.
    pub(super) fn assume_stores(&mut self) {
        for prefix in self.prefixes_without_key_store() {
            self.put_stores(prefix, Path::new(CLIENT_FILE), Path::new(CA_FILE));
        }
    }

    fn prefixes_without_key_store(&self) -> Vec<&'static str> {
        let has_own_keys = |prefix: &str| {
            let sources = ["keyStore.location", "context.supplier.class"];
            (sources.iter()).any(|key| self.get(&format!("{prefix}{key}")).is_some())
        };

        let used = SWITCHES.iter().filter(|(key, _)| self.is_on(key));
        let mut prefixes = Vec::from_iter(used.map(|(_, prefix)| *prefix));
        prefixes.dedup();
        prefixes.retain(|prefix| !has_own_keys(prefix));
        prefixes
    }

    /// Returns the certificates in the trust store that the settings name, in DER.
    fn read_trust_store(&self, prefix: &str) -> Result<Vec<Vec<u8>>, LabError> {
        let get = |part: &str| self.get(&format!("{prefix}trustStore.{part}"));
        let Some(location) = get("location") else {
            return Ok(Vec::new());
        };

        let store = StoreFile {
            location: Some(location.into()),
            password: Secret(get("password").unwrap_or_default().to_owned()),
            password_path: get("passwordPath").map(PathBuf::from),
            kind: None,
        };
        trusted_certificates(&store, &format!("{prefix}trustStore")).map_err(LabError::usage)
    }

    fn put_stores(&mut self, prefix: &str, key_store: &Path, trust_store: &Path) {
        for (store, path) in [("keyStore", key_store), ("trustStore", trust_store)] {
            let key = |part: &str| format!("{prefix}{store}.{part}");
            self.put(&key("location"), &path.display().to_string());
            self.put(&key("type"), "PEM");

            // An empty entry also overrides a flag.
            for part in ["password", "passwordPath"] {
                if self.get(&key(part)).is_some() {
                    self.put(&key(part), "");
                }
            }
        }

        if prefix == CLIENTS && self.get("serverCnxnFactory").is_none() {
            self.put("serverCnxnFactory", NETTY_FACTORY);
        }
    }

    fn is_on(&self, key: &str) -> bool {
        let value = self.get(key);
        value.is_some_and(|value| value != "0" && !value.eq_ignore_ascii_case("false"))
    }

    /// Returns a value, unless it is empty.
    fn get(&self, key: &str) -> Option<&str> {
        let line = self.lines.iter().rfind(|(other, _)| other == key);
        let value = line.map(|(_, value)| value.as_str());
        let value = value.or_else(|| self.flags.get(key).copied());
        value.filter(|value| !value.is_empty())
    }

    fn put(&mut self, key: &str, value: &str) {
        self.lines.retain(|(other, _)| other != key);
        self.lines.push((key.to_owned(), value.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use zkd_config::Config;
    use zkd_runtime::tls_problems;
    use zklab_base::id::NodeId;

    use super::*;
    use crate::node::{ServerKind, VotingRole};

    /// Returns the configuration of a node with these entries and flags, in the lab `dir`.
    fn configure(dir: &Path, entries: &str, flags: &str) -> Config {
        let node = NodeSpec {
            id: NodeId(1),
            membership: VotingRole::Voter,
            server: ServerKind::Zkd("zkd".into()),
            dir: dir.join("n1"),
        };
        let pairs = entries.split(' ').filter_map(|entry| entry.split_once('='));
        let mut lines = Vec::from_iter(pairs.map(|(key, value)| (key.into(), value.into())));
        let mut entries = NodeEntries::new(&mut lines, flags);
        entries.supply_stores(&node, Ipv4Addr::LOCALHOST).unwrap();

        let text = String::from_iter(lines.iter().map(|(key, value)| format!("{key}={value}\n")));
        let text = format!("dataDir=/d\nclientPort=1\n{text}");
        Config::parse(&text, "zoo.cfg").unwrap().0
    }

    #[test]
    fn stores_are_supplied_only_where_tls_is_on_and_none_is_named() {
        let own = "-Dzookeeper.ssl.quorum.keyStore.location=/own";
        for (entries, flags, expected) in [
            ("sslQuorum=false secureClientPort=0", "", [false, false]),
            ("secureClientPort=2", "", [true, false]),
            ("secureClientPort=2", own, [true, false]),
            ("portUnification=true", "", [false, true]),
            ("admin.portUnification=true", own, [false, false]),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let tls = configure(dir.path(), entries, flags).tls;
            let has_stores =
                [tls.clients, tls.servers].map(|port| port.key_store.location.is_some());
            assert_eq!(has_stores, expected, "{entries} {flags}");
        }
    }

    #[test]
    fn named_trust_store_is_trusted_beside_the_ca_of_the_lab() {
        let dir = tempfile::tempdir().unwrap();
        Authority::open(&dir.path().join("own")).unwrap();
        let entries = format!(
            "secureClientPort=2 ssl.ciphersuites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 \
             ssl.trustStore.location={}/own/ca.pem",
            dir.path().display()
        );

        let config = configure(dir.path(), &entries, "");
        assert_eq!(tls_problems(&config), Vec::<String>::new());
        let trusted = trusted_certificates(&config.tls.clients.trust_store, "").unwrap();
        assert_eq!(trusted.len(), 2);
    }
}
