//! TLS and SASL options of the commands that connect as a client.
//!
//! If TLS or SASL is requested, a command never connects without it. `config_files::client` merges
//! the options with Apache's client properties.

use std::path::PathBuf;

use clap::Args;
use zkd::client::SaslCredentials;
use zkd_config::ClientSettings;
use zkd_runtime::config_files::{
    ClientConfigError, ClientOptions, env_var, load_client_jaas, load_client_login,
    load_image_login,
};
use zkd_runtime::{KerberosClient, TlsClient};

use super::{CommandError, print_stderr};

/// TLS and SASL options. Those that take a file are shorthands for Apache's client properties.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct SecurityArgs {
    /// Connect with TLS, using the system's trusted CAs. Implied by --ca, --cert, --key and
    /// --password-file.
    #[arg(long)]
    tls: bool,

    /// CA certificate or trust store for verifying the server (PEM, PKCS12 or JKS).
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,

    /// Client certificate with its private key (PEM or a key store).
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,

    /// Private key for --cert, if it is in a separate file.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,

    /// File that contains the password of the key store and the trust store.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,

    /// Authenticate with SASL, using the password or the Kerberos login in the Client section of this
    /// JAAS file.
    #[arg(long, value_name = "FILE")]
    jaas: Option<PathBuf>,

    /// File with Apache ZooKeeper client properties (zookeeper.client.secure, zookeeper.ssl.*).
    #[arg(long, value_name = "FILE")]
    client_configuration: Option<PathBuf>,
}

/// TLS configuration and SASL credentials for a command's connections.
#[derive(Clone, Debug, Default)]
pub(super) struct ClientSecurity {
    /// TLS connector, or `None` for plaintext.
    pub(super) tls: Option<TlsClient>,
    /// SASL credentials, if configured.
    pub(super) login: Option<SaslCredentials>,
    /// Kerberos credentials, which take the place of `login`.
    pub(super) kerberos: Option<KerberosClient>,
}

impl SecurityArgs {
    /// Loads the certificates, keys and credentials.
    ///
    /// # Errors
    /// Returns the problems found, one per line.
    pub(super) fn load(&self) -> Result<ClientSecurity, CommandError> {
        let options = ClientOptions {
            tls: self.tls,
            ca: self.ca.as_deref(),
            cert: self.cert.as_deref(),
            password_file: self.password_file.as_deref(),
            jaas: self.jaas.as_deref(),
            properties_file: self.client_configuration.as_deref(),
        };
        let settings = options.load_settings(&env_var);
        let settings = settings.map_err(|error| CommandError::invalid(error.to_string()))?;

        let tls = settings.secure.then(|| {
            let tls = TlsClient::from_settings(&settings.tls, self.key.as_deref());
            // Name the option that the user typed, not the property.
            tls.map_err(|what| self.replace_keys_with_options(what))
        });
        let kerberos = load_kerberos(&settings)?;
        Ok(ClientSecurity {
            tls: tls.transpose().map_err(CommandError::invalid)?,
            login: if kerberos.is_some() {
                None
            } else {
                load_login(&settings)?
            },
            kerberos,
        })
    }

    /// Replaces property names in an error message with the options that set them.
    fn replace_keys_with_options(&self, mut message: String) -> String {
        for (option, property, name) in [
            (&self.ca, "zookeeper.ssl.trustStore.location=", "--ca "),
            (&self.cert, "zookeeper.ssl.keyStore.location=", "--cert "),
        ] {
            if option.is_some() {
                message = message.replace(property, name);
            }
        }
        message
    }
}

/// Loads the Kerberos credentials, if SASL is enabled and the JAAS section uses Kerberos.
fn load_kerberos(settings: &ClientSettings) -> Result<Option<KerberosClient>, CommandError> {
    let Some(path) = settings.jaas.as_deref().filter(|_| settings.logs_in) else {
        return Ok(None);
    };
    let section = &settings.section;
    let login = load_client_jaas(path, section, &env_var)?.kerberos(section);
    let client = login.map(|login| KerberosClient::new(settings.clone(), login));
    client.transpose().map_err(|reason| {
        let file = path.display();
        CommandError::invalid(format!("{file}: section {section} uses Kerberos: {reason}"))
    })
}

/// Loads the SASL user name and password, if SASL is enabled.
fn load_login(settings: &ClientSettings) -> Result<Option<SaslCredentials>, CommandError> {
    let login = match settings.jaas {
        None if settings.logs_in => load_image_login(&env_var),
        _ => load_client_login(settings, &env_var),
    };
    let error = match login {
        Ok(login) => return Ok(login),
        Err(error) => error,
    };
    let advice = match error {
        ClientConfigError::SectionNotFound { .. } if !settings.needs_section => {
            print_stderr(&format!("{error}; connecting without SASL"));
            return Ok(None);
        }
        ClientConfigError::SectionNotFound { .. } => {
            ": expected a section with username and password"
        }
        ClientConfigError::NoCredentials { .. } => {
            "; set zookeeper.sasl.client=false to connect without SASL"
        }
        _ => "",
    };
    Err(CommandError::invalid(format!("{error}{advice}")))
}
