//! The Apache client properties that `zkd cli` supports: TLS (`zookeeper.ssl.*`) and SASL.
//!
//! Security settings are never ignored silently: an invalid value or a misspelled TLS key is an
//! error. All other keys are left to other programs that read the same file. Apache counterpart:
//! `ZKClientConfig`.

use std::path::PathBuf;

use crate::env::{self, EnvLookup};
use crate::error::{ConfigError, Problem};
use crate::properties::{self, Property};
use crate::{Config, KerberosSettings, TlsSettings, settings, unknown_keys};

/// Default JAAS section for a client.
const DEFAULT_SECTION: &str = "Client";

/// A client's TLS and SASL settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSettings {
    /// Enables TLS (`zookeeper.client.secure`).
    pub secure: bool,
    /// TLS settings (`zookeeper.ssl.*`).
    pub tls: TlsSettings,
    /// Enables SASL if a JAAS file is configured (`zookeeper.sasl.client`).
    pub logs_in: bool,
    /// JAAS file with the user name and password (`java.security.auth.login.config`).
    pub jaas: Option<PathBuf>,
    /// JAAS section with the credentials (`zookeeper.sasl.clientconfig`).
    pub section: String,
    /// Makes a missing section an error, because the user requested it explicitly.
    pub needs_section: bool,
    /// Where the KDC is, and how the servers' principals are derived.
    pub kerberos: KerberosSettings,
    /// The servers' Kerberos principal (`zookeeper.server.principal`).
    pub server_principal: Option<String>,
    /// First part of that principal if it is not set (`zookeeper.sasl.client.username`).
    pub service_name: String,
}

impl Default for ClientSettings {
    fn default() -> Self {
        Self {
            secure: false,
            tls: TlsSettings {
                prefix: "zookeeper.ssl.",
                ..Config::default().tls.clients
            },
            logs_in: true,
            jaas: None,
            section: DEFAULT_SECTION.to_owned(),
            needs_section: false,
            kerberos: KerberosSettings {
                canonicalizes_hosts: true,
                ..KerberosSettings::default()
            },
            server_principal: None,
            service_name: "zookeeper".to_owned(),
        }
    }
}

impl ClientSettings {
    /// Reads the settings from the JVM flags in the environment, then from `file`, which is a pair
    /// of name and text.
    ///
    /// # Errors
    /// Reports all invalid properties together.
    pub fn read(variables: EnvLookup<'_>, file: Option<(&str, &str)>) -> Result<Self, ConfigError> {
        let mut found = env::client_flags(variables);
        if let Some((name, text)) = file {
            let from_file = properties::parse(text, name).map_err(|problem| ConfigError {
                problems: vec![problem],
            })?;
            found.extend(from_file);
        }

        let mut config = Config::default();
        let mut client = Self::default();
        let invalid = found.iter().filter_map(|property| {
            let what = client.apply(&mut config, property).err()?;
            // An unknown key may be a misspelled one for a password.
            let is_known = unknown_keys::is_known(unknown_keys::canonical_name(&property.key));
            let is_secret = !is_known || settings::is_secret(&property.key);
            Some(Problem {
                place: property.place.clone(),
                key: Some(property.key.clone()),
                value: (!is_secret).then(|| property.value.clone()),
                what,
            })
        });
        let problems: Vec<Problem> = invalid.collect();
        if !problems.is_empty() {
            return Err(ConfigError { problems });
        }

        client.tls = TlsSettings {
            prefix: client.tls.prefix,
            ..config.tls.clients
        };
        Ok(client)
    }

    /// Applies one property if it is a client setting. Fails if the value is invalid or a TLS key
    /// is misspelled.
    fn apply(&mut self, config: &mut Config, property: &Property) -> Result<(), String> {
        let value = property.value.as_str();
        let parse_bool = || match value.to_ascii_lowercase().as_str() {
            "true" => Ok(true),
            "false" => Ok(false),
            _ => Err("expected true or false".to_owned()),
        };

        // The JVM's trust store properties are aliases for ZooKeeper's.
        let key = match property.key.as_str() {
            key if key.starts_with("java.security.") => key,
            "javax.net.ssl.trustStore" => "ssl.trustStore.location",
            "javax.net.ssl.trustStorePassword" => "ssl.trustStore.password",
            key => match key.strip_prefix("zookeeper.") {
                Some(key) => key,
                // A flag without the prefix belongs to the JVM. In a file, the prefix is optional.
                None if property.is_jvm_flag => return Ok(()),
                None => key,
            },
        };

        match key {
            "java.security.auth.login.config" => self.jaas = Some(value.into()),
            "java.security.krb5.conf" => self.kerberos.file = Some(value.into()),
            "java.security.krb5.realm" => self.kerberos.default_realm = Some(value.to_owned()),
            "java.security.krb5.kdc" => self.kerberos.kdcs = Some(value.to_owned()),
            "server.realm" => self.kerberos.server_realm = Some(value.to_owned()),
            "server.principal" => self.server_principal = Some(value.to_owned()),
            "sasl.client.username" => value.clone_into(&mut self.service_name),
            "sasl.client.canonicalize.hostname" => {
                self.kerberos.canonicalizes_hosts = parse_bool()?
            }
            "client.secure" => self.secure = parse_bool()?,
            "sasl.client" => self.logs_in = parse_bool()?,
            "sasl.clientconfig" => {
                value.clone_into(&mut self.section);
                self.needs_section = true;
            }
            _ if !key.starts_with("ssl.") || key.starts_with("ssl.quorum.") => {}
            _ => match settings::find(key) {
                Some(setting) => {
                    let taken = (setting.parse_and_store)(config, value);
                    taken.ok_or_else(|| format!("expected {}", setting.expected_value_text))?;
                }
                None => {
                    let near = unknown_keys::most_similar_known_key(key)
                        .filter(|near| near.starts_with("ssl."));
                    if let Some(near) = near {
                        return Err(format!("unknown key; did you mean zookeeper.{near}?"));
                    }
                }
            },
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(flags: &str, file: &str) -> Result<ClientSettings, String> {
        let variables = |name: &str| (name == "CLIENT_JVMFLAGS").then(|| flags.to_owned());
        let read = ClientSettings::read(&variables, Some(("client.cfg", file)));
        read.map_err(|error| error.to_string())
    }

    #[test]
    fn reads_properties_like_zkcli() {
        let flags = "-Xmx1g -Dzookeeper.client.secure=true -Dzookeeper.ssl.keyStore.location=/k.jks \
                     -Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty -Dssl.protocol=none \
                     -Djavax.net.ssl.trustStore=/t.jks -Djava.security.auth.login.config=/jaas.conf";
        let file = "zookeeper.ssl.keyStore.location=/new.jks\nzookeeper.request.timeout=5\nzookeeper.ssl.context.supplier.class=a.B";
        let read = read(flags, file).unwrap();
        assert!(read.secure && read.logs_in && !read.needs_section);
        let location = |store: &crate::StoreFile| store.location.clone().unwrap();
        assert_eq!(location(&read.tls.key_store), PathBuf::from("/new.jks"));
        assert_eq!(location(&read.tls.trust_store), PathBuf::from("/t.jks"));
        assert_eq!(read.jaas, Some("/jaas.conf".into()));
    }

    #[test]
    fn rejects_invalid_security_settings() {
        assert_eq!(
            ClientSettings::read(&|_| None, None),
            Ok(ClientSettings::default())
        );
        for (file, message) in [
            (
                "zookeeper.client.secure=yes",
                "client.cfg:1: zookeeper.client.secure=yes: expected true or false",
            ),
            (
                "\nzookeeper.ssl.truststore.location=/t",
                "client.cfg:2: zookeeper.ssl.truststore.location: unknown key; did you mean \
                 zookeeper.ssl.trustStore.location?",
            ),
            (
                "zookeeper.ssl.keystore.password=mellon",
                "client.cfg:1: zookeeper.ssl.keystore.password: unknown key; did you mean \
                 zookeeper.ssl.keyStore.password?",
            ),
            (
                "zookeeper.ssl.hostnameVerification=maybe",
                "client.cfg:1: zookeeper.ssl.hostnameVerification=maybe: expected true or false",
            ),
        ] {
            assert_eq!(read("", file).unwrap_err(), message);
        }
    }
}
