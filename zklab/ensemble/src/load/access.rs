//! Chroot, TLS configuration and credentials with which a workload connects to its servers.

use std::collections::HashMap;
use std::fmt;
use std::net::SocketAddr;

use zkd_proto::client::SaslCredentials;
use zkd_proto::record::proto::AuthPacket;
use zkd_runtime::TlsClient;
use zklab_net::probe::login::Login;

/// Settings for reaching an ensemble. The default is plaintext, without authentication.
#[derive(Default)]
pub struct ConnectionSettings {
    /// Znode below which the workload creates its root. Empty if there is no chroot.
    pub chroot: String,
    /// TLS connector, or `None` for plaintext.
    pub tls: Option<TlsClient>,
    /// Host name from which each address was resolved, for verifying the server's certificate.
    pub host_names: HashMap<SocketAddr, String>,
    /// SASL credentials.
    pub login: Option<SaslCredentials>,
    /// Credentials that every connection sends in `auth` requests.
    pub identities: Vec<AuthPacket>,
    /// The identity of a lab's own clients, if the servers are a lab's.
    pub lab_login: Login,
    /// Whether all servers are zkd, if that is known. The history's header records it.
    pub is_zkd: Option<bool>,
}

impl ConnectionSettings {
    /// Returns the settings for the servers of a lab.
    #[must_use]
    pub fn of_lab(login: &Login) -> Self {
        Self {
            lab_login: login.clone(),
            ..Self::default()
        }
    }

    /// Returns true if connections use TLS, SASL or the user's identities, which only the built-in
    /// client does.
    pub fn uses_tls_or_auth(&self) -> bool {
        let has_sasl = self.login.is_some() || self.lab_login.credentials().sasl.is_some();
        self.tls.is_some() || has_sasl || !self.identities.is_empty()
    }

    /// Returns the name that the certificate of the server at `address` must contain.
    pub(super) fn host_name(&self, address: SocketAddr) -> String {
        let name = self.host_names.get(&address).cloned();
        name.unwrap_or_else(|| address.ip().to_string())
    }
}

/// Omits the credentials.
impl fmt::Debug for ConnectionSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut access = f.debug_struct("ServerAccess");
        access.field("chroot", &self.chroot).finish_non_exhaustive()
    }
}
