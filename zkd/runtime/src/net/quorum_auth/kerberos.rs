//! Kerberos authentication between servers, each of which has a principal with its own host name.
//!
//! Invariant: a valid ticket is accepted only if its principal names a host of this ensemble. Other
//! principals of the realm are rejected. Counterpart: `SaslQuorumServerCallbackHandler`.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use zkd_config::Config;
use zkd_state::auth::sasl::kerberos::Identity;

use super::{IN_PROGRESS, SUCCESS, Stream, denied, receive, send};
use crate::kerberos::names::{self, check_member};
use crate::kerberos::{GssExchange, HelperResponse, KerberosHelperHandle};

/// The hosts of the members, and the names that stand for them in principals.
#[derive(Debug)]
struct MemberHosts {
    canonicalizes: bool,
    /// The name in principals, by host. `None` until a lookup has succeeded.
    names: Mutex<BTreeMap<String, Option<String>>>,
}

/// Authenticates this server to its peers with Kerberos.
#[derive(Clone, Debug)]
pub(super) struct KerberosInitiator {
    kerberos: KerberosHelperHandle,
    /// The peers' service principal, which may contain `_HOST`.
    service: String,
    hosts: Arc<MemberHosts>,
}

/// Verifies the Kerberos tickets of connecting peers.
#[derive(Debug)]
pub(super) struct KerberosAcceptor {
    kerberos: KerberosHelperHandle,
    hosts: MemberHosts,
}

/// Outgoing exchange for which the service ticket has been obtained.
pub(super) struct ExchangeWithTicket {
    exchange: GssExchange,
    ticket: HelperResponse,
    service: String,
}

impl MemberHosts {
    fn new(config: &Config) -> Self {
        Self {
            canonicalizes: config.auth.kerberos.canonicalizes_hosts,
            names: Mutex::default(),
        }
    }

    /// Adds a host, and returns true if it is new.
    fn add(&self, host: &str) -> bool {
        let mut names = self.names.lock();
        let name = (!self.canonicalizes).then(|| host.to_owned());
        !names.contains_key(host) && names.insert(host.to_owned(), name).is_none()
    }

    /// Returns the name of `host` in principals. A canonical name is kept once it is known, so that
    /// later connections do not depend on reverse lookups.
    async fn principal_host(&self, host: &str) -> String {
        let known = self.names.lock().get(host).cloned().flatten();
        if known.is_some() || !self.canonicalizes {
            return known.unwrap_or_else(|| host.to_owned());
        }
        let Some(name) = names::look_up_canonical_name(host).await else {
            return host.to_owned();
        };
        (self.names.lock()).insert(host.to_owned(), Some(name.clone()));
        name
    }

    /// Checks that `identity` is a member's. Looks up only as many names as that takes.
    async fn check(&self, identity: &Identity) -> Result<(), String> {
        let hosts = self.names.lock().clone();
        let mut names: Vec<String> = hosts.values().flatten().cloned().collect();
        for (host, name) in &hosts {
            if name.is_none() && check_member(identity, &names).is_err() {
                names.push(self.principal_host(host).await);
            }
        }
        check_member(identity, &names)
    }
}

impl KerberosInitiator {
    pub(super) fn new(kerberos: KerberosHelperHandle, config: &Config) -> Self {
        Self {
            kerberos,
            service: names::quorum_service(config),
            hosts: Arc::new(MemberHosts::new(config)),
        }
    }

    /// Gets a ticket for a new member in advance, so that an election finds one even if the KDC is
    /// down by then. The helper keeps the ticket valid, retries, and reports failures.
    pub(super) fn add_member_host(&self, host: &str) {
        if self.hosts.add(host) {
            let (initiator, host) = (self.clone(), host.to_owned());
            tokio::spawn(async move { initiator.get_ticket(&host).await.map(drop) });
        }
    }

    /// Obtains a service ticket for the server at `host`.
    pub(super) async fn get_ticket(&self, host: &str) -> io::Result<ExchangeWithTicket> {
        let host = self.hosts.principal_host(host).await;
        let service = names::principal_for_host(&self.service, &host);
        let exchange = self.kerberos.new_exchange();
        let ticket = exchange.step(service.as_bytes()).await.map_err(|reason| {
            denied(format!(
                "failed to obtain a Kerberos ticket for {service}: {reason}"
            ))
        })?;
        Ok(ExchangeWithTicket {
            exchange,
            ticket,
            service,
        })
    }
}

impl ExchangeWithTicket {
    /// Presents the ticket to the peer and completes mutual authentication.
    pub(super) async fn authenticate(self, stream: &mut Stream) -> io::Result<()> {
        let mut response = self.ticket;
        loop {
            let (token, is_last) = match response {
                HelperResponse::Token(token) => (token, false),
                HelperResponse::FinalToken(token) => (token, true),
                _ => {
                    return Err(denied(
                        "unexpected response from the Kerberos helper process".to_owned(),
                    ));
                }
            };
            send(stream, IN_PROGRESS, token.into()).await?;

            let (status, token) = receive(stream).await?;
            match status {
                SUCCESS if is_last => return Ok(()),
                IN_PROGRESS if !is_last => {
                    response = self.exchange.step(&token).await.map_err(|reason| {
                        denied(format!(
                            "the peer failed to prove that it is {}: {reason}",
                            self.service
                        ))
                    })?;
                }
                _ => {
                    // The helper replaces the ticket, and responds with an error.
                    let _ = self.exchange.step(&[]).await;
                    return Err(denied(format!(
                        "SASL authentication failed: the peer rejected this server's Kerberos \
                         ticket for {}; see the peer's server log",
                        self.service
                    )));
                }
            }
        }
    }
}

impl KerberosAcceptor {
    pub(super) fn new(kerberos: KerberosHelperHandle, config: &Config) -> Self {
        let hosts = MemberHosts::new(config);
        let members = config.servers.servers.values();
        for address in members.flat_map(|server| &server.addresses) {
            hosts.add(&address.host);
        }
        Self { kerberos, hosts }
    }

    pub(super) fn add_member_host(&self, host: &str) {
        self.hosts.add(host);
    }

    /// Runs the accepting side of the exchange, starting with the peer's `first` token.
    pub(super) async fn verify_peer(&self, stream: &mut Stream, first: Bytes) -> io::Result<()> {
        let reject = |reason: String| denied(format!("SASL authentication failed: {reason}"));
        let exchange = self.kerberos.new_exchange();
        let mut token = first;
        loop {
            let response = exchange.step(&token).await;
            match response.map_err(|error| reject(error.to_string()))? {
                HelperResponse::Token(challenge) => {
                    send(stream, IN_PROGRESS, challenge.into()).await?;
                    (_, token) = receive(stream).await?;
                }
                HelperResponse::Authenticated(identity) => {
                    self.hosts.check(&identity).await.map_err(reject)?;
                    return send(stream, SUCCESS, Bytes::new()).await;
                }
                _ => {
                    return Err(reject(
                        "unexpected response from the Kerberos helper process".to_owned(),
                    ));
                }
            }
        }
    }
}
