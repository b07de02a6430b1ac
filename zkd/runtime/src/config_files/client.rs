//! Loads the TLS settings and SASL credentials of a command-line client of zkd or zklab.
//!
//! The client properties in `CLIENT_JVMFLAGS` or a properties file apply as in Apache's shell, and
//! command-line options override them. Counterparts: `ZKClientConfig`, `ZooKeeperSaslClient`.

use std::io;
use std::path::Path;

use zkd_config::{ClientSettings, ConfigError, EnvLookup, Secret};
use zkd_proto::client::SaslCredentials;
use zkd_state::auth::sasl::NonceKey;

/// Command-line options that are shorthands for Apache's client properties.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientOptions<'a> {
    /// Enables TLS. `ca`, `cert` and `password_file` also enable it.
    pub tls: bool,
    /// The trust store.
    pub ca: Option<&'a Path>,
    /// The key store.
    pub cert: Option<&'a Path>,
    /// File with the password of both stores.
    pub password_file: Option<&'a Path>,
    /// JAAS file with the SASL user name and password.
    pub jaas: Option<&'a Path>,
    /// File with client properties.
    pub properties_file: Option<&'a Path>,
}

/// Reason why a client's settings or credentials cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ClientConfigError {
    /// The file with client properties cannot be read.
    #[error("{file}: failed to read: {error}")]
    UnreadableProperties {
        /// Path of the file.
        file: String,
        /// The system's error.
        error: io::Error,
    },
    /// A property is invalid, or the JAAS file is unreadable or invalid.
    #[error(transparent)]
    Invalid(#[from] ConfigError),
    /// The JAAS file lacks the client's section.
    #[error("{file}: section {section} not found")]
    SectionNotFound {
        /// Path of the JAAS file.
        file: String,
        /// Name of the section.
        section: String,
    },
    /// The client's section of the JAAS file has no DIGEST-MD5 credentials.
    #[error("{file}: section {section} has no username and password")]
    NoCredentials {
        /// Path of the JAAS file.
        file: String,
        /// Name of the section.
        section: String,
    },
    /// The system provides no randomness for SASL nonces.
    #[error("failed to get random bytes: {0}")]
    NoRandomness(getrandom::Error),
}

impl ClientOptions<'_> {
    /// Reads the client properties and applies these options to them.
    ///
    /// # Errors
    /// If the properties file cannot be read or a property is invalid.
    pub fn load_settings(
        &self,
        variables: EnvLookup<'_>,
    ) -> Result<ClientSettings, ClientConfigError> {
        let file = self.properties_file.map(read_properties).transpose()?;
        let file = file.as_ref().map(|(name, text)| (&name[..], &text[..]));
        let mut settings = ClientSettings::read(variables, file)?;

        if self.cert.is_some() {
            // This property would otherwise take precedence over the option.
            settings.tls.client_key_store.location = None;
        }
        for (option, store) in [
            (self.ca, &mut settings.tls.trust_store),
            (self.cert, &mut settings.tls.key_store),
            (None, &mut settings.tls.client_key_store),
        ] {
            if let Some(file) = option {
                store.location = Some(file.to_owned());
            }
            if let Some(file) = self.password_file {
                store.password_path = Some(file.to_owned());
            }
        }
        settings.secure |= self.tls || self.ca.or(self.cert).or(self.password_file).is_some();

        if let Some(file) = self.jaas {
            settings.jaas = Some(file.to_owned());
            settings.logs_in = true;
            settings.needs_section = true;
        }
        super::trust::screen_krb5_conf(&mut settings.kerberos.file)?;
        Ok(settings)
    }
}

/// Returns the name and the text of a properties file.
fn read_properties(path: &Path) -> Result<(String, String), ClientConfigError> {
    let file = path.display().to_string();
    match super::read_text(path) {
        Ok(text) => Ok((file, text)),
        Err(error) => Err(ClientConfigError::UnreadableProperties { file, error }),
    }
}

/// Loads the SASL user name and password. Returns `None` if SASL is disabled or no JAAS file is
/// configured.
///
/// # Errors
/// If the JAAS file is unusable or has no credentials. The caller decides whether to connect
/// without SASL after [`ClientConfigError::SectionNotFound`].
pub fn load_client_login(
    settings: &ClientSettings,
    variables: EnvLookup<'_>,
) -> Result<Option<SaslCredentials>, ClientConfigError> {
    let Some(path) = settings.jaas.as_deref().filter(|_| settings.logs_in) else {
        return Ok(None);
    };
    let jaas = super::load_client_jaas(path, &settings.section, variables)?;
    let (file, section) = (jaas.file.clone(), settings.section.clone());
    if !jaas.sections.contains_key(&section) {
        return Err(ClientConfigError::SectionNotFound { file, section });
    }
    let Some((user, password)) = jaas.username_and_password(&section) else {
        return Err(ClientConfigError::NoCredentials { file, section });
    };
    new_credentials(user, password).map(Some)
}

/// Returns credentials with a random key for their nonces.
pub(super) fn new_credentials(
    user: String,
    password: Secret,
) -> Result<SaslCredentials, ClientConfigError> {
    let mut nonces = NonceKey::default();
    getrandom::fill(&mut nonces.0).map_err(ClientConfigError::NoRandomness)?;
    Ok(SaslCredentials {
        user,
        password,
        nonces,
    })
}
