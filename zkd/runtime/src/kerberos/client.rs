//! Kerberos authentication of a command-line client. Counterpart: `ZooKeeperSaslClient`.

use zkd_config::{ClientSettings, JaasRole, KerberosLogin, KerberosSource};
use zkd_proto::client::{SaslExchange, SaslResponse};

use super::frame::HelperResponse;
use super::process::BlockingHelper;
use super::{FIRST_EXCHANGE_ID, gss, names};

/// A client's Kerberos credentials. Only the `zkd` program can use it, because it starts the
/// running executable as its helper process.
#[derive(Clone, Debug)]
pub struct KerberosClient {
    settings: ClientSettings,
    login: KerberosLogin,
}

#[derive(Debug)]
struct ClientExchange {
    helper: BlockingHelper,
    /// The first token, until it is sent.
    ticket: Option<HelperResponse>,
}

impl KerberosClient {
    /// Creates a client that logs in as the JAAS section `login` specifies.
    ///
    /// # Errors
    /// If the section has no credentials, or the GSSAPI library cannot be loaded.
    pub fn new(settings: ClientSettings, login: KerberosLogin) -> Result<Self, String> {
        if login.source == KerberosSource::Nowhere {
            return Err("expected useTicketCache=true or useKeyTab=true".to_owned());
        }
        gss::load()?;
        Ok(Self { settings, login })
    }

    /// Gets a ticket for the server at `host`, and returns the exchange for one connection.
    ///
    /// # Errors
    /// If there are no credentials, or the KDC does not issue the ticket.
    pub fn start_exchange(&self, host: &str) -> Result<Box<dyn SaslExchange>, String> {
        let ClientSettings { kerberos, .. } = &self.settings;
        let service = self.settings.server_principal.clone().unwrap_or_else(|| {
            let canonical = kerberos
                .canonicalizes_hosts
                .then(|| names::canonical_host_name(host));
            let host = canonical.flatten().unwrap_or_else(|| host.to_lowercase());
            format!("{}/{host}", self.settings.service_name)
        });
        let service = names::with_realm(&service, kerberos.server_realm.as_deref());

        let start = |source: &KerberosSource| {
            let mut login = self.login.clone();
            login.source = source.clone();
            let mut helper = BlockingHelper::start(kerberos, &login, JaasRole::LogsIn)?;
            let ticket = Some(helper.step(FIRST_EXCHANGE_ID, service.as_bytes())?);
            Ok::<_, String>(ClientExchange { helper, ticket })
        };

        // Like `Krb5LoginModule`, use the keytab only if the cache has no usable ticket.
        let exchange = match &self.login.preferred_cache {
            None => start(&self.login.source),
            Some(cache) => start(cache).or_else(|first| {
                start(&self.login.source)
                    .map_err(|second| format!("ticket cache: {first}; {second}"))
            }),
        };
        let exchange = exchange.map_err(|reason| {
            format!("failed to obtain a Kerberos ticket for {service}: {reason}")
        })?;
        Ok(Box::new(exchange))
    }
}

impl SaslExchange for ClientExchange {
    fn respond(&mut self, challenge: &[u8]) -> Result<SaslResponse, String> {
        let ticket = self.ticket.take();
        let (token, is_last) =
            match ticket.map_or_else(|| self.helper.step(FIRST_EXCHANGE_ID, challenge), Ok)? {
                HelperResponse::Token(token) => (token, false),
                HelperResponse::FinalToken(token) => (token, true),
                _ => return Err("unexpected response from the Kerberos helper process".to_owned()),
            };
        Ok(SaslResponse::new(token, is_last))
    }
}
