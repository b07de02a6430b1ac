//! SASL authentication between servers. Both sides prove that they know the connecting server's
//! password (DIGEST-MD5), or authenticate with [`kerberos`].
//!
//! Invariants:
//! - With `quorum.auth.serverRequireSasl`, no unauthenticated peer is accepted.
//! - No byte is consumed from a peer that does not start SASL, so it can still be served if SASL is
//!   optional.
//! - Every wait for the peer times out after `syncLimit` ticks.
//!
//! Unlike Apache ZooKeeper, zkd rejects a wrong password even if SASL is optional.
//!
//! Counterpart: `SaslQuorumAuthLearner`, `SaslQuorumAuthServer`.

mod kerberos;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use zkd_config::{Config, JaasRole, Secret};
use zkd_proto::jute::Record;
use zkd_proto::record::quorum::{AUTH_MAGIC, QuorumAuthPacket};
use zkd_state::auth::sasl::SaslError;
use zkd_state::auth::sasl::digest_md5::{self, Challenge, Realm};

use super::Stream;
use crate::kerberos::{KerberosHelperHandle, TOKEN_MAX};

/// The DIGEST-MD5 realm and URI that are used between servers.
const QUORUM_REALM: Realm = Realm {
    name: "zk-quorum-sasl-md5",
    uri: "zookeeper-quorum/zk-quorum-sasl-md5",
};
/// Length of a packet without its token: magic, status and token length.
const HEADER_LEN: usize = 16;

const SASL_REQUIRED: &str = "the peer does not authenticate with SASL, which quorum.auth.serverRequireSasl=true requires; \
     set quorum.auth.learnerRequireSasl=true on the peer";

const IN_PROGRESS: i32 = 0;
const SUCCESS: i32 = 1;
const ERROR: i32 = -1;

/// SASL settings and credentials for connections between servers.
#[derive(Debug)]
pub(super) struct QuorumSasl {
    /// Whether this server authenticates on its outgoing connections.
    authenticates_outgoing: bool,
    /// Whether incoming connections must authenticate.
    requires_incoming_auth: bool,
    initiator: SaslInitiator,
    acceptor: SaslAcceptor,
    /// Timeout of one SASL exchange.
    timeout: Duration,
}

/// Credentials with which this server authenticates to its peers.
#[derive(Debug)]
enum SaslInitiator {
    /// User name, password, and the JAAS section that defines them (for messages).
    Password(String, Secret, String),
    Kerberos(kerberos::KerberosInitiator),
}

/// Credentials against which this server verifies its peers.
#[derive(Debug)]
enum SaslAcceptor {
    /// Passwords by user name, and the JAAS section that defines them (for messages).
    Passwords(BTreeMap<String, Secret>, String),
    Kerberos(kerberos::KerberosAcceptor),
}

impl QuorumSasl {
    /// Loads the SASL settings. Returns `None` if quorum SASL is disabled or the server is
    /// standalone.
    ///
    /// # Errors
    /// If the JAAS file lacks a required section or option.
    pub(super) fn from_config(config: &Config) -> Result<Option<Self>, String> {
        let settings = &config.quorum_auth;
        if !settings.enabled || !config.is_distributed() {
            return Ok(None);
        }
        if let Some(reason) = config.quorum_auth_problem() {
            return Err(reason);
        }

        let jaas = &config.auth.jaas;
        let source = |section: &str| format!("section {section} of {}", jaas.file);
        let section = &settings.learner_section;
        let initiator = if let Some(kerberos) =
            KerberosHelperHandle::from_config(config, section, JaasRole::LogsIn)
        {
            SaslInitiator::Kerberos(kerberos::KerberosInitiator::new(kerberos, config))
        } else {
            let source = source(section);
            let account = jaas.username_and_password(section);
            let (user, password) = account.ok_or_else(|| format!("{source} has no username"))?;
            SaslInitiator::Password(user, password, source)
        };

        let section = &settings.server_section;
        let acceptor = match KerberosHelperHandle::from_config(config, section, JaasRole::Accepts) {
            Some(kerberos) => {
                SaslAcceptor::Kerberos(kerberos::KerberosAcceptor::new(kerberos, config))
            }
            None => SaslAcceptor::Passwords(jaas.users(section), source(section)),
        };

        Ok(Some(Self {
            authenticates_outgoing: settings.logs_in,
            requires_incoming_auth: settings.required,
            initiator,
            acceptor,
            timeout: Duration::from_millis(config.sync_limit_ms()),
        }))
    }

    pub(super) fn authenticates_outgoing(&self) -> bool {
        self.authenticates_outgoing
    }

    /// Adds the host of a member to the hosts that Kerberos principals may name, and gets a ticket
    /// for it.
    pub(super) fn add_member_host(&self, host: &str) {
        if let SaslAcceptor::Kerberos(acceptor) = &self.acceptor {
            acceptor.add_member_host(host);
        }
        if let SaslInitiator::Kerberos(initiator) = &self.initiator
            && self.authenticates_outgoing
        {
            initiator.add_member_host(host);
        }
    }

    /// Authenticates the peer of an incoming connection.
    ///
    /// # Errors
    /// If authentication fails. The kind is `UnexpectedEof` if the peer disconnected without
    /// sending.
    pub(super) async fn authenticate_peer(&self, stream: &mut Stream) -> io::Result<()> {
        let first = tokio::time::timeout(self.timeout, stream.peek_byte()).await;
        match first {
            // No other protocol on these ports starts with this byte.
            Ok(Ok(Some(byte))) if byte == AUTH_MAGIC.to_be_bytes()[0] => {}
            _ if !self.requires_incoming_auth => return Ok(()),
            Ok(Ok(None)) => {
                let message = format!(
                    "the peer disconnected before SASL started: {SASL_REQUIRED}, or check its server log"
                );
                return Err(io::Error::new(ErrorKind::UnexpectedEof, message));
            }
            Ok(Err(error)) => return Err(error),
            Ok(Ok(Some(_))) | Err(_) => return Err(denied(SASL_REQUIRED.to_owned())),
        }

        let result = tokio::time::timeout(self.timeout, self.verify_peer(stream)).await;
        let error = match result {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error,
            Err(_) => denied("SASL authentication timed out".to_owned()),
        };

        // Report the failure to the peer, which may already have disconnected.
        let notify = send(stream, ERROR, Bytes::new());
        let _ = tokio::time::timeout(self.timeout, notify).await;
        Err(error)
    }

    /// Runs the accepting side of the exchange.
    async fn verify_peer(&self, stream: &mut Stream) -> io::Result<()> {
        let reject = |error: SaslError| denied(format!("SASL authentication failed: {error}"));
        let (_, first) = receive(stream).await?;
        let (users, source) = match &self.acceptor {
            SaslAcceptor::Passwords(users, source) => (users, source),
            SaslAcceptor::Kerberos(acceptor) => return acceptor.verify_peer(stream, first).await,
        };
        // A DIGEST-MD5 client starts with an empty token.
        if !first.is_empty() {
            let what = "the peer uses Kerberos, but this server expects a user name and password \
                 (DIGEST-MD5)";
            return Err(reject(SaslError::Kerberos(what.to_owned())));
        }

        let challenge = Challenge::new(QUORUM_REALM, nonce()?);
        send(stream, IN_PROGRESS, challenge.token().into()).await?;

        let (_, token) = receive(stream).await?;
        let response = challenge.parse_response(&token).map_err(reject)?;
        let Some(password) = users.get(&response.user) else {
            return Err(reject(SaslError::UnknownUser(
                response.user,
                source.clone(),
            )));
        };
        let proof = response
            .verify_and_build_rspauth(password)
            .map_err(|error| denied(format!("SASL authentication failed: {error} in {source}")))?;
        if !response.acts_as.is_empty() && response.acts_as != response.user {
            return Err(reject(SaslError::Malformed(
                "the authorization id differs from the user name",
            )));
        }
        send(stream, SUCCESS, proof.into()).await
    }

    /// Authenticates this server on an outgoing connection. `host` is the peer's configured host.
    ///
    /// # Errors
    /// If the peer rejects the credentials or fails to authenticate itself.
    pub(super) async fn authenticate_self(
        &self,
        stream: &mut Stream,
        host: &str,
    ) -> io::Result<()> {
        let result = match &self.initiator {
            SaslInitiator::Password(user, password, source) => {
                let exchange = initiate_digest(stream, user, password, source);
                tokio::time::timeout(self.timeout, exchange).await
            }
            SaslInitiator::Kerberos(initiator) => {
                // Get the ticket outside the timeout, so that a slow KDC is not blamed on the peer.
                let exchange = initiator.get_ticket(host).await?;
                tokio::time::timeout(self.timeout, exchange.authenticate(stream)).await
            }
        };

        match result {
            Ok(Err(error)) if is_disconnect(&error) => Err(denied(
                "the peer closed the connection during SASL authentication; check that it has \
                 quorum.auth.enableSasl=true"
                    .to_owned(),
            )),
            Ok(done) => done,
            Err(_) => Err(io::Error::new(
                ErrorKind::TimedOut,
                "timed out waiting for the peer's SASL response; check that it has \
                 quorum.auth.enableSasl=true",
            )),
        }
    }
}

/// Runs the connecting side of a DIGEST-MD5 exchange.
async fn initiate_digest(
    stream: &mut Stream,
    user: &str,
    password: &Secret,
    source: &str,
) -> io::Result<()> {
    let rejected = || {
        denied(format!(
            "SASL authentication failed: the peer rejected user {user:?} of {source}; its JAAS \
             file lacks that user or has a different password"
        ))
    };

    send(stream, IN_PROGRESS, Bytes::new()).await?;
    let (status, challenge) = receive(stream).await?;
    if status != IN_PROGRESS {
        return Err(rejected());
    }

    let computed =
        digest_md5::compute_client_response(&challenge, QUORUM_REALM, user, password, &nonce()?);
    let (response, proof) = computed
        .map_err(|error| denied(format!("invalid SASL challenge from the peer: {error}")))?;
    send(stream, IN_PROGRESS, response.into()).await?;
    match receive(stream).await? {
        (SUCCESS, token) if *token == *proof => Ok(()),
        (SUCCESS, _) => Err(denied(format!(
            "the peer failed to prove that it knows the password of user {user:?} in {source}"
        ))),
        _ => Err(rejected()),
    }
}

fn denied(message: String) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, message)
}

fn is_disconnect(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
    )
}

/// Returns a new random nonce.
fn nonce() -> io::Result<String> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(BASE64.encode(bytes))
}

async fn send(stream: &mut Stream, status: i32, token: Bytes) -> io::Result<()> {
    let packet = QuorumAuthPacket {
        magic: AUTH_MAGIC,
        status,
        token: Some(token),
    };
    stream.write_all(&packet.to_vec()).await?;
    stream.flush().await
}

/// Reads the next packet, and returns its status and token.
async fn receive(stream: &mut Stream) -> io::Result<(i32, Bytes)> {
    let mut bytes = vec![0; HEADER_LEN];
    stream.read_exact(&mut bytes).await?;
    let length = i32::from_be_bytes([bytes[12], bytes[13], bytes[14], bytes[15]]);
    // A length of -1 means a null token.
    let length = usize::try_from(length.max(0)).unwrap_or(0);
    if !bytes.starts_with(&AUTH_MAGIC.to_be_bytes()) || length > TOKEN_MAX {
        return Err(denied("invalid SASL packet from the peer".to_owned()));
    }
    bytes.resize(HEADER_LEN + length, 0);
    stream.read_exact(&mut bytes[HEADER_LEN..]).await?;
    let packet = QuorumAuthPacket::from_slice(&bytes)
        .map_err(|error| denied(format!("invalid SASL packet from the peer: {error}")))?;
    Ok((packet.status, packet.token.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Creates a server that knows the users `a` and `b`, and authenticates as `user`.
    fn server(user: &str, password: &str, (logs_in, required): (bool, bool)) -> QuorumSasl {
        let users = [("a", "of a"), ("b", "of b")];
        QuorumSasl {
            authenticates_outgoing: logs_in,
            requires_incoming_auth: required,
            initiator: SaslInitiator::Password(
                user.to_owned(),
                Secret::from(password),
                "section QuorumLearner of jaas.conf".to_owned(),
            ),
            acceptor: SaslAcceptor::Passwords(
                users
                    .map(|(user, password)| (user.to_owned(), Secret::from(password)))
                    .into(),
                "section QuorumServer of jaas.conf".to_owned(),
            ),
            timeout: Duration::from_secs(60),
        }
    }

    async fn pair() -> (Stream, Stream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (dialled, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        (
            Stream::Plain(dialled.unwrap()),
            Stream::Plain(accepted.unwrap().0),
        )
    }

    fn error_text(outcome: io::Result<()>) -> String {
        outcome.map_or_else(|error| error.to_string(), |()| String::new())
    }

    #[tokio::test]
    async fn accepts_only_a_known_user_with_the_right_password() {
        let there = server("b", "of b", (true, true));
        for (user, password, initiator_error, acceptor_error) in [
            ("a", "of a", "", ""),
            (
                "a",
                "x",
                "SASL authentication failed: the peer rejected user \"a\" of section QuorumLearner",
                "wrong password for user \"a\" in section QuorumServer of jaas.conf",
            ),
            (
                "c",
                "of c",
                "SASL authentication failed: the peer rejected user \"c\" of section QuorumLearner",
                "unknown user \"c\": not found in section QuorumServer of jaas.conf",
            ),
        ] {
            let here = server(user, password, (true, true));
            let (mut near, mut far) = pair().await;
            let (initiated, accepted) = tokio::join!(
                here.authenticate_self(&mut near, "b"),
                there.authenticate_peer(&mut far)
            );
            let (initiated, accepted) = (error_text(initiated), error_text(accepted));
            assert!(initiated.starts_with(initiator_error), "{initiated}");
            assert!(accepted.ends_with(acceptor_error), "{accepted}");
            assert_eq!(
                (initiated.is_empty(), accepted.is_empty()),
                (
                    user == "a" && password == "of a",
                    user == "a" && password == "of a"
                )
            );
        }
    }

    #[tokio::test]
    async fn rejects_acceptor_that_cannot_prove_the_password() {
        let (mut near, mut far) = pair().await;
        let challenge = Challenge::new(QUORUM_REALM, "n".to_owned()).token();
        send(&mut far, IN_PROGRESS, challenge.into()).await.unwrap();
        send(&mut far, SUCCESS, "rspauth=0".into()).await.unwrap();
        let error = error_text(
            server("a", "of a", (true, true))
                .authenticate_self(&mut near, "b")
                .await,
        );
        assert!(
            error.starts_with("the peer failed to prove that it knows the password"),
            "{error}"
        );
    }

    /// No bytes are consumed from a peer that does not start SASL.
    #[tokio::test]
    async fn unauthenticated_peer_is_served_only_if_sasl_is_optional() {
        for required in [false, true] {
            let there = server("b", "of b", (true, required));
            let (mut near, mut far) = pair().await;
            near.write_all(&[0, 0, 0, 11]).await.unwrap();
            let error = error_text(there.authenticate_peer(&mut far).await);
            if required {
                assert!(
                    error.contains("quorum.auth.serverRequireSasl=true"),
                    "{error}"
                );
            } else {
                assert_eq!((error.as_str(), far.read_u32().await.unwrap()), ("", 11));
            }
        }
    }

    /// Compares a learner's first packet and an error packet with Apache ZooKeeper's encoding.
    #[tokio::test]
    async fn packets_match_apache_encoding() {
        let (mut near, mut far) = pair().await;
        send(&mut near, IN_PROGRESS, Bytes::new()).await.unwrap();
        send(&mut near, ERROR, Bytes::from_static(b"ab"))
            .await
            .unwrap();
        let mut bytes = [0; 34];
        far.read_exact(&mut bytes).await.unwrap();
        let magic = 0_u64.wrapping_sub(0xa0db_cafe_cafe_1234).to_be_bytes();
        let expected = [&magic[..], &[0; 8], &magic, &[255; 4], &[0, 0, 0, 2], b"ab"].concat();
        assert_eq!(bytes[..], expected);
        near.write_all(&[0xff; HEADER_LEN]).await.unwrap();
        assert!(receive(&mut far).await.is_err());
    }
}
