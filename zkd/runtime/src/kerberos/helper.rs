//! The Kerberos helper process: SASL's GSSAPI mechanism (RFC 4752) over the system's GSSAPI
//! library.
//!
//! Its standard input is a socket to the server, and it exits when that closes. The library finds
//! its keys through the environment.
//!
//! As in Apache ZooKeeper, no integrity or privacy layer is negotiated. An acceptor reads its keytab
//! for each exchange and an initiator for each renewal, so a new keytab needs no restart.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use nix::sys::signal::{SigSet, Signal};
use parking_lot::Mutex;
use zkd_config::{AuthToLocalRules, JaasRole};
use zkd_state::auth::sasl::kerberos::{Identity, split_principal};

use super::SELF_TEST_ID;
use super::frame::{self, HEADER_LEN, HelperResponse, NOTICE_ID};
use super::gss::{self, Credentials, SecurityContext};
use super::process::PRIVATE_CACHE;
use super::tickets::{Ticket, TicketStore};

/// Maximum number of unfinished exchanges; beyond it the oldest is dropped. Only a peer with a
/// valid ticket can leave one unfinished.
const EXCHANGES_MAX: usize = 4096;
/// SASL security layer message: no layer, and a maximum buffer size of 0.
const NO_SECURITY_LAYER_MESSAGE: [u8; 4] = [1, 0, 0, 0];

/// Startup parameters of the Kerberos helper process.
#[derive(Debug)]
pub struct HelperOptions {
    /// Whether the helper accepts authentications or initiates them.
    pub role: JaasRole,
    /// The `auth_to_local` rules that map principals to user names.
    pub auth_to_local_rules: AuthToLocalRules,
    /// This server's principal. If `None`, the owner of the ticket cache is used.
    pub principal: Option<String>,
}

/// Serves the server's requests on standard input until that closes.
///
/// # Errors
/// If standard input is not a socket.
pub fn run(task: HelperOptions) -> io::Result<()> {
    // A service manager may send the server's reload signal to all its processes.
    SigSet::from(Signal::SIGHUP).thread_block()?;

    let stream = io::stdin().as_fd().try_clone_to_owned()?;
    let mut stream = UnixStream::from(stream);
    let helper = Arc::new(Helper {
        options: task,
        exchanges: Mutex::default(),
        tickets: TicketStore::default(),
        output: Mutex::new(stream.try_clone()?),
    });

    if helper.options.role == JaasRole::LogsIn && has_own_keytab() {
        let helper = Arc::clone(&helper);
        std::thread::spawn(move || {
            let report = |notice| helper.reply(NOTICE_ID, &HelperResponse::Failed(notice));
            helper.tickets.renew_forever(&|| helper.log_in(), report)
        });
    }

    loop {
        let mut head = [0; HEADER_LEN];
        if stream.read_exact(&mut head).is_err() {
            return Ok(());
        }
        let (exchange, length) = frame::decode_header(head)?;
        let mut token = vec![0; length];
        stream.read_exact(&mut token)?;

        let helper = Arc::clone(&helper);
        match helper.options.role {
            // Accepting only reads the keytab, so it does not block for long.
            JaasRole::Accepts => helper.process_token_and_reply(exchange, &token),
            // Initiating may block on the KDC, which must not delay exchanges whose tickets are
            // cached.
            JaasRole::LogsIn => {
                std::thread::spawn(move || helper.process_token_and_reply(exchange, &token));
            }
        }
    }
}

/// Returns true if an initiator logs in with a keytab, and not with another process's tickets.
fn has_own_keytab() -> bool {
    std::env::var_os("KRB5CCNAME").is_some_and(|name| name == PRIVATE_CACHE)
}

struct Helper {
    options: HelperOptions,
    /// Unfinished exchanges, by id.
    exchanges: Mutex<BTreeMap<u64, (SecurityContext, ExchangeStage)>>,
    tickets: TicketStore,
    output: Mutex<UnixStream>,
}

/// The message that an exchange expects next from the peer.
enum ExchangeStage {
    /// An empty message, after which the acceptor offers its security layers.
    EmptyReply,
    /// The chosen security layer and the authorization id.
    LayerChoice,
    /// The acceptor's proof that it could decrypt this ticket.
    Proof(Arc<Ticket>),
    /// The acceptor's security layers.
    LayerOffer(Arc<Ticket>),
}

/// The response to a token, and the next stage unless the exchange is over.
type StepResult = Result<(HelperResponse, Option<ExchangeStage>), String>;

impl Helper {
    fn process_token_and_reply(&self, exchange: u64, token: &[u8]) {
        let response = if exchange == SELF_TEST_ID {
            self.self_test()
                .map(|()| HelperResponse::FinalToken(Vec::new()))
        } else {
            self.step(exchange, token)
        };
        self.reply(exchange, &response.unwrap_or_else(HelperResponse::Failed));
    }

    fn reply(&self, exchange: u64, response: &HelperResponse) {
        // If the server is gone, this process exits at its next read.
        let _ = self.output.lock().write_all(&response.to_frame(exchange));
    }

    fn self_test(&self) -> Result<(), String> {
        match self.options.role {
            JaasRole::Accepts => self.open_keytab().map(drop),
            JaasRole::LogsIn => self.log_in()?.principal().map(drop),
        }
    }

    /// Opens the keytab and finds the principal's key. An error names the keytab.
    fn open_keytab(&self) -> Result<Credentials, String> {
        let name = std::env::var("KRB5_KTNAME").unwrap_or_default();
        let path = name.strip_prefix("FILE:");
        let opened = path.map_or(Ok(()), |path| File::open(path).map(drop));
        let keys = (opened.map_err(|error| error.to_string()))
            .and_then(|()| Credentials::from_keytab(self.options.principal.as_deref()));
        keys.map_err(|error| format!("keytab {}: {error}", path.unwrap_or("of the system")))
    }

    fn log_in(&self) -> Result<Credentials, String> {
        let principal = self.options.principal.as_deref();
        if !has_own_keytab() {
            return Credentials::from_ticket_cache(principal);
        }
        // For a missing key, the library would report only that it has no tickets.
        self.open_keytab()?;
        Credentials::log_in(principal)
    }

    fn step(&self, exchange: u64, token: &[u8]) -> Result<HelperResponse, String> {
        let known = self.exchanges.lock().remove(&exchange);
        let (context, stage) = known.unzip();
        let mut context = context.unwrap_or_else(SecurityContext::new);
        let (response, next) = match stage {
            None if self.options.role == JaasRole::LogsIn => self.initiate(&mut context, token),
            None => self.on_ticket(&mut context, token),
            Some(ExchangeStage::EmptyReply) => offer_layers(&mut context),
            Some(ExchangeStage::LayerChoice) => self.on_layer_choice(&mut context, token),
            Some(ExchangeStage::Proof(ticket)) => self.on_proof(&mut context, ticket, token),
            Some(ExchangeStage::LayerOffer(ticket)) => choose_layer(&mut context, &ticket, token),
        }?;
        if let Some(next) = next {
            let mut exchanges = self.exchanges.lock();
            exchanges.insert(exchange, (context, next));
            if exchanges.len() > EXCHANGES_MAX {
                exchanges.pop_first();
            }
        }
        Ok(response)
    }

    fn initiate(&self, context: &mut SecurityContext, target: &[u8]) -> StepResult {
        // The token of an exchange that has ended must not be taken for a principal.
        let target = str::from_utf8(target).ok().filter(|it| !it.is_empty());
        let target = target.ok_or("the exchange has ended")?;
        let ticket = if has_own_keytab() {
            self.tickets.get(target, &|| self.log_in())?
        } else {
            Arc::new(Ticket::new(self.log_in()?, target)?)
        };
        let token = context.initiate(&ticket.credentials, &ticket.target, &[])?;
        Ok((
            HelperResponse::Token(token),
            Some(ExchangeStage::Proof(ticket)),
        ))
    }

    fn on_proof(
        &self,
        context: &mut SecurityContext,
        ticket: Arc<Ticket>,
        proof: &[u8],
    ) -> StepResult {
        let reply = match proof {
            [] => Err("the peer rejected the ticket".to_owned()),
            _ => context.initiate(&ticket.credentials, &ticket.target, proof),
        };
        let reply = reply.inspect_err(|_| self.tickets.replace_rejected(&ticket))?;
        let next = match context.is_complete {
            true => ExchangeStage::LayerOffer(ticket),
            false => ExchangeStage::Proof(ticket),
        };
        Ok((HelperResponse::Token(reply), Some(next)))
    }

    fn on_ticket(&self, context: &mut SecurityContext, token: &[u8]) -> StepResult {
        if token.is_empty() {
            return Err(
                "the client sent an empty token, as for DIGEST-MD5, but this server \
                        requires Kerberos (GSSAPI)"
                    .to_owned(),
            );
        }

        let keys = self.open_keytab()?;
        let reply = context.accept(&keys, token).or_else(|error| {
            // Like Java, accept the right key under another version number. The library tries all
            // versions only if it may also try all principals.
            *context = SecurityContext::new();
            let reply = context.accept(&Credentials::from_keytab(None)?, token).ok();
            let is_own = context
                .acceptor()
                .is_ok_and(|name| keys.principal() == Ok(name));
            reply.filter(|_| is_own).ok_or(error)
        })?;

        if reply.is_empty() {
            return offer_layers(context);
        }
        Ok((
            HelperResponse::Token(reply),
            Some(ExchangeStage::EmptyReply),
        ))
    }

    fn on_layer_choice(&self, context: &mut SecurityContext, token: &[u8]) -> StepResult {
        let choice = context.unwrap(token)?;
        let Some((layer, acts_as)) = choice.split_first_chunk::<4>() else {
            return Err("the client's final token is too short".to_owned());
        };
        if layer[0] != NO_SECURITY_LAYER_MESSAGE[0] {
            return Err(
                "the client requested an unsupported SASL integrity or privacy layer; \
                        use TLS instead"
                    .to_owned(),
            );
        }
        let (rules, principal) = (&self.options.auth_to_local_rules, context.initiator.clone());
        let default_realm = gss::default_realm().unwrap_or_default();
        let identity = Identity {
            local_name: split_principal(&principal)
                .and_then(|it| rules.short_name(it, &default_realm)),
            acts_as: String::from_utf8_lossy(acts_as).into_owned(),
            principal,
        };
        Ok((HelperResponse::Authenticated(identity), None))
    }
}

fn offer_layers(context: &mut SecurityContext) -> StepResult {
    let offer = context.wrap(&NO_SECURITY_LAYER_MESSAGE)?;
    Ok((
        HelperResponse::Token(offer),
        Some(ExchangeStage::LayerChoice),
    ))
}

/// Creates the initiator's last token. As in Java, the authorization id is its own principal.
fn choose_layer(context: &mut SecurityContext, ticket: &Ticket, offer: &[u8]) -> StepResult {
    let layers = context.unwrap(offer)?.first().copied().unwrap_or_default();
    if layers & NO_SECURITY_LAYER_MESSAGE[0] == 0 {
        return Err("the peer requires an unsupported SASL integrity or privacy layer".to_owned());
    }
    let choice = [&NO_SECURITY_LAYER_MESSAGE, ticket.own_principal.as_bytes()].concat();
    Ok((HelperResponse::FinalToken(context.wrap(&choice)?), None))
}
