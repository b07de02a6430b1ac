//! How the shell gets into a server: over TLS or not, and as whom.
//!
//! Law kept here: what Apache's shell is told by `CLIENT_JVMFLAGS` or a file counts, and an option counts more. Somebody who asks
//! for TLS or for a name never gets a connection without it. Counterpart: `ClientX509Util`, `ZooKeeperSaslClient`.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use zkd::auth::sasl::NonceKey;
use zkd::client::Login;
use zkd::config::ClientSettings;
use zkd::config_files::{load_client_jaas, variable};
use zkd::runtime::Caller;

use super::super::say;

/// The options about it. Those with a file name are Apache's properties with another name.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct AccessArgs {
    /// Speak TLS, believing whom this machine trusts. The next four do so, too.
    #[arg(long)]
    tls: bool,

    /// Whose servers are believed: the certificate of an authority, or a trust store (PEM, PKCS12, JKS).
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,

    /// The certificate to show, with its key: PEM, or a key store.
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,

    /// The key of that certificate, if it lies in a file of its own.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,

    /// A file with the password of these stores.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,

    /// Log in by SASL with the name and password that section Client of this JAAS file has.
    #[arg(long, value_name = "FILE")]
    jaas: Option<PathBuf>,

    /// A file with Apache's properties for clients: zookeeper.client.secure, zookeeper.ssl.*
    #[arg(long, value_name = "FILE")]
    client_configuration: Option<PathBuf>,
}

/// What a connection needs beside its server.
#[derive(Clone, Debug, Default)]
pub(super) struct Access {
    /// TLS, if it is spoken.
    pub(super) caller: Option<Caller>,
    /// Who logs in, if anybody does.
    pub(super) login: Option<Login>,
}

impl AccessArgs {
    /// Reads the files.
    ///
    /// # Errors
    /// What is wrong with them, one problem a line.
    pub(super) fn open(&self) -> Result<Access, String> {
        let settings = self.settings()?;
        let caller = settings.secure.then(|| {
            let caller = Caller::of(&settings.tls, self.key.as_deref());
            // People have typed the option, not the property.
            caller.map_err(|what| self.in_options(what))
        });
        Ok(Access {
            caller: caller.transpose()?,
            login: login(&settings)?,
        })
    }

    /// What properties and options say together.
    fn settings(&self) -> Result<ClientSettings, String> {
        let text = self.client_configuration.as_deref().map(read).transpose()?;
        let file = text
            .as_ref()
            .map(|(name, text)| (name.as_str(), text.as_str()));
        let settings = ClientSettings::read(&variable, file);
        let mut settings = settings.map_err(|error| error.to_string())?;
        for (option, store) in [
            (&self.ca, &mut settings.tls.trust_store),
            (&self.cert, &mut settings.tls.key_store),
        ] {
            settings.secure |= option.is_some();
            if let Some(file) = option {
                store.location = Some(file.clone());
            }
            if let Some(file) = &self.password_file {
                store.password_path = Some(file.clone());
            }
        }
        settings.secure |= self.tls || self.password_file.is_some();
        if let Some(file) = &self.jaas {
            settings.jaas = Some(file.clone());
            settings.logs_in = true;
            settings.needs_section = true;
        }
        Ok(settings)
    }

    /// A complaint about a property that was given as an option.
    fn in_options(&self, mut what: String) -> String {
        for (option, property, name) in [
            (&self.ca, "zookeeper.ssl.trustStore.location=", "--ca "),
            (&self.cert, "zookeeper.ssl.keyStore.location=", "--cert "),
        ] {
            if option.is_some() {
                what = what.replace(property, name);
            }
        }
        what
    }
}

fn read(path: &Path) -> Result<(String, String), String> {
    let name = path.display().to_string();
    match fs::read_to_string(path) {
        Ok(text) => Ok((name, text)),
        Err(error) => Err(format!("{name}: cannot be read: {error}")),
    }
}

/// The name and password by which the client logs in, if it is to.
fn login(settings: &ClientSettings) -> Result<Option<Login>, String> {
    let Some(path) = settings.jaas.as_deref().filter(|_| settings.logs_in) else {
        return Ok(None);
    };
    let section = &settings.section;
    let jaas = load_client_jaas(path, section, &variable).map_err(|error| error.to_string())?;
    let file = &jaas.file;
    if !jaas.sections.contains_key(section) {
        let what = format!("{file}: there is no section {section}");
        if settings.needs_section {
            return Err(format!("{what}: expected one with username and password"));
        }
        say(&format!("{what}, so nobody logs in by SASL"));
        return Ok(None);
    }
    let Some((user, password)) = jaas.account(section) else {
        return Err(format!(
            "{file}: section {section} has no username and password: this shell logs in by DIGEST-MD5 alone, not by Kerberos \
             (zookeeper.sasl.client=false goes without a login)"
        ));
    };
    let mut nonces = NonceKey::default();
    getrandom::fill(&mut nonces.0).map_err(|error| format!("no random numbers: {error}"))?;
    Ok(Some(Login {
        user,
        password,
        nonces,
    }))
}
