//! Options with which `load` and `check` connect to an ensemble that is not a lab.

use std::path::PathBuf;

use clap::Args;

/// Connect string, TLS options and credentials of a running ensemble.
#[derive(Debug, Args)]
#[command(next_help_heading = "Running ensemble", about = None, long_about = None)]
pub(crate) struct ExternalArgs {
    /// Connect to this running ensemble: HOST:PORT,HOST:PORT[/CHROOT]
    #[arg(long, value_name = "CONNECT_STRING")]
    pub(crate) servers: Option<String>,
    /// Authenticate as with zkCli's addauth: digest:USER:PASSWORD (repeatable; default: the
    /// variable ZKLAB_AUTH)
    #[arg(long, value_name = "SCHEME:CREDENTIALS", requires = "servers")]
    pub(crate) auth: Vec<String>,
    /// Authenticate with SASL (DIGEST-MD5), as the user in the Client section of this JAAS file
    #[arg(long, value_name = "FILE", requires = "servers")]
    pub(crate) jaas: Option<PathBuf>,
    /// Connect with TLS, using the system's trusted CAs; implied by the next four options
    #[arg(long, requires = "servers")]
    pub(crate) tls: bool,
    /// CA certificate or trust store for verifying the servers (PEM, PKCS12 or JKS)
    #[arg(long, value_name = "FILE", requires = "servers")]
    pub(crate) ca: Option<PathBuf>,
    /// Client certificate with its private key (PEM or a key store)
    #[arg(long, value_name = "FILE", requires = "servers")]
    pub(crate) cert: Option<PathBuf>,
    /// Private key for --cert, if it is in a separate file
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub(crate) key: Option<PathBuf>,
    /// File that contains the password of the key store and the trust store
    #[arg(long, value_name = "FILE", requires = "servers")]
    pub(crate) password_file: Option<PathBuf>,
    /// File with Apache ZooKeeper client properties (zookeeper.client.secure, zookeeper.ssl.*)
    #[arg(long, value_name = "FILE", requires = "servers")]
    pub(crate) client_configuration: Option<PathBuf>,
}
