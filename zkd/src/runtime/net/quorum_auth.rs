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

use super::super::kerberos::{Kerberos, TOKEN_MAX};
use super::Stream;
use crate::auth::sasl::SaslError;
use crate::auth::sasl::digest_md5::{self, Challenge, Realm};
use crate::config::{Config, Role, Secret};
use crate::jute::Record;
use crate::planted::{self, Planted};
use crate::record::quorum::{AUTH_MAGIC, QuorumAuthPacket};

/// The DIGEST-MD5 realm and URI that are used between servers.
const SERVERS: Realm = Realm {
    name: "zk-quorum-sasl-md5",
    uri: "zookeeper-quorum/zk-quorum-sasl-md5",
};
/// Length of a packet without its token: magic, status and token length.
const HEAD: usize = 16;

const DEMAND: &str = "the peer does not authenticate with SASL, which quorum.auth.serverRequireSasl=true requires; \
     set quorum.auth.learnerRequireSasl=true on the peer";

const IN_PROGRESS: i32 = 0;
const SUCCESS: i32 = 1;
const ERROR: i32 = -1;

/// SASL settings and credentials for connections between servers.
#[derive(Debug)]
pub(super) struct QuorumSasl {
    /// Whether this server authenticates on its outgoing connections.
    logs_in: bool,
    /// Whether incoming connections must authenticate.
    required: bool,
    own: Own,
    others: Others,
    /// Timeout of one SASL exchange.
    patience: Duration,
}

/// Credentials with which this server authenticates to its peers.
#[derive(Debug)]
enum Own {
    /// User name, password, and the JAAS section that defines them (for messages).
    Password(String, Secret, String),
    Kerberos(kerberos::Own),
}

/// Credentials against which this server verifies its peers.
#[derive(Debug)]
enum Others {
    /// Passwords by user name, and the JAAS section that defines them (for messages).
    Passwords(BTreeMap<String, Secret>, String),
    Kerberos(kerberos::Others),
}

impl QuorumSasl {
    /// Loads the SASL settings. Returns `None` if quorum SASL is disabled or the server is
    /// standalone.
    ///
    /// # Errors
    /// If the JAAS file lacks a required section or option.
    pub(super) fn of(config: &Config) -> Result<Option<Self>, String> {
        let asked = &config.quorum_auth;
        if !asked.enabled || !config.is_distributed() {
            return Ok(None);
        }
        if let Some(what) = config.quorum_auth_obstacle() {
            return Err(what);
        }
        let jaas = &config.auth.jaas;
        let place = |section: &str| format!("section {section} of {}", jaas.file);
        let section = &asked.learner_section;
        let own = if let Some(kerberos) = Kerberos::of(config, section, Role::LogsIn) {
            Own::Kerberos(kerberos::Own::new(kerberos, config))
        } else {
            let place = place(section);
            let account = jaas.account(section);
            let (user, password) = account.ok_or_else(|| format!("{place} has no username"))?;
            Own::Password(user, password, place)
        };
        let section = &asked.server_section;
        let others = match Kerberos::of(config, section, Role::Accepts) {
            Some(kerberos) => Others::Kerberos(kerberos::Others::new(kerberos, config)),
            None => Others::Passwords(jaas.users(section), place(section)),
        };
        Ok(Some(Self {
            logs_in: asked.logs_in,
            required: asked.required,
            own,
            others,
            patience: Duration::from_millis(config.sync_limit_ms()),
        }))
    }

    pub(super) fn logs_in(&self) -> bool {
        self.logs_in
    }

    /// Adds the host of a member to the hosts that Kerberos principals may name.
    pub(super) fn know(&self, host: &str) {
        if let Others::Kerberos(others) = &self.others {
            others.know(host);
        }
    }

    /// Authenticates the peer of an incoming connection.
    ///
    /// # Errors
    /// If authentication fails. The kind is `UnexpectedEof` if the peer disconnected without
    /// sending.
    pub(super) async fn admit(&self, stream: &mut Stream) -> io::Result<()> {
        let first = tokio::time::timeout(self.patience, stream.first_byte()).await;
        match first {
            // No other protocol on these ports starts with this byte.
            Ok(Ok(Some(byte))) if byte == AUTH_MAGIC.to_be_bytes()[0] => {}
            _ if !self.required || planted::is(Planted::PeerNeedNotLogIn) => return Ok(()),
            Ok(Ok(None)) => {
                let what = format!(
                    "the peer disconnected before SASL started: {DEMAND}, or check its server log"
                );
                return Err(io::Error::new(ErrorKind::UnexpectedEof, what));
            }
            Ok(Err(error)) => return Err(error),
            Ok(Ok(Some(_))) | Err(_) => return Err(denied(DEMAND.to_owned())),
        }
        let judged = tokio::time::timeout(self.patience, self.judge(stream)).await;
        let error = match judged {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error,
            Err(_) => denied("SASL authentication timed out".to_owned()),
        };
        // Report the failure to the peer, which may already have disconnected.
        let telling = send(stream, ERROR, Bytes::new());
        let _ = tokio::time::timeout(self.patience, telling).await;
        Err(error)
    }

    /// Runs the accepting side of the exchange.
    async fn judge(&self, stream: &mut Stream) -> io::Result<()> {
        let refuse = |error: SaslError| denied(format!("SASL authentication failed: {error}"));
        let (_, first) = receive(stream).await?;
        let (users, place) = match &self.others {
            Others::Passwords(users, place) => (users, place),
            Others::Kerberos(others) => return others.judge(stream, first).await,
        };
        // A DIGEST-MD5 client starts with an empty token.
        if !first.is_empty() {
            let what = "the peer uses Kerberos, but this server expects a user name and password \
                 (DIGEST-MD5)";
            return Err(refuse(SaslError::Kerberos(what.to_owned())));
        }
        let challenge = Challenge::new(SERVERS, nonce()?);
        send(stream, IN_PROGRESS, challenge.token().into()).await?;
        let (_, token) = receive(stream).await?;
        let answer = challenge.read(&token).map_err(refuse)?;
        let Some(password) = users.get(&answer.user) else {
            return Err(refuse(SaslError::UnknownUser(answer.user, place.clone())));
        };
        let proof = answer
            .check(password)
            .map_err(|error| denied(format!("SASL authentication failed: {error} in {place}")))?;
        if !answer.acts_as.is_empty() && answer.acts_as != answer.user {
            return Err(refuse(SaslError::Malformed("the authorization id differs from the user name")));
        }
        send(stream, SUCCESS, proof.into()).await
    }

    /// Authenticates this server on an outgoing connection. `host` is the peer's configured host.
    ///
    /// # Errors
    /// If the peer rejects the credentials or fails to authenticate itself.
    pub(super) async fn log_in(&self, stream: &mut Stream, host: &str) -> io::Result<()> {
        let asked = match &self.own {
            Own::Password(user, password, place) => {
                let asking = ask(stream, user, password, place);
                tokio::time::timeout(self.patience, asking).await
            }
            Own::Kerberos(own) => {
                // Get the ticket outside the timeout, so that a slow KDC is not blamed on the peer.
                let begun = own.begin(host).await?;
                tokio::time::timeout(self.patience, begun.ask(stream)).await
            }
        };
        match asked {
            Ok(Err(error)) if is_end(&error) => Err(denied(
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
async fn ask(stream: &mut Stream, user: &str, password: &Secret, place: &str) -> io::Result<()> {
    let refusal = || {
        denied(format!(
            "SASL authentication failed: the peer rejected user {user:?} of {place}; its JAAS \
             file lacks that user or has a different password"
        ))
    };
    send(stream, IN_PROGRESS, Bytes::new()).await?;
    let (status, challenge) = receive(stream).await?;
    if status != IN_PROGRESS {
        return Err(refusal());
    }
    let answered = digest_md5::answer(&challenge, SERVERS, user, password, &nonce()?);
    let (answer, proof) =
        answered.map_err(|error| denied(format!("invalid SASL challenge from the peer: {error}")))?;
    send(stream, IN_PROGRESS, answer.into()).await?;
    match receive(stream).await? {
        (SUCCESS, token) if *token == *proof || planted::is(Planted::ProofUnchecked) => Ok(()),
        (SUCCESS, _) => Err(denied(format!(
            "the peer failed to prove that it knows the password of user {user:?} in {place}"
        ))),
        _ => Err(refusal()),
    }
}

fn denied(what: String) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, what)
}

fn is_end(error: &io::Error) -> bool {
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
    let mut bytes = vec![0; HEAD];
    stream.read_exact(&mut bytes).await?;
    let length = i32::from_be_bytes([bytes[12], bytes[13], bytes[14], bytes[15]]);
    // A length of -1 means a null token.
    let length = usize::try_from(length.max(0)).unwrap_or(0);
    if !bytes.starts_with(&AUTH_MAGIC.to_be_bytes()) || length > TOKEN_MAX {
        return Err(denied("invalid SASL packet from the peer".to_owned()));
    }
    bytes.resize(HEAD + length, 0);
    stream.read_exact(&mut bytes[HEAD..]).await?;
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
            logs_in,
            required,
            own: Own::Password(
                user.to_owned(),
                Secret::from(password),
                "section QuorumLearner of jaas.conf".to_owned(),
            ),
            others: Others::Passwords(
                users
                    .map(|(user, password)| (user.to_owned(), Secret::from(password)))
                    .into(),
                "section QuorumServer of jaas.conf".to_owned(),
            ),
            patience: Duration::from_secs(60),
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

    fn told(outcome: io::Result<()>) -> String {
        outcome.map_or_else(|error| error.to_string(), |()| String::new())
    }

    #[tokio::test]
    async fn who_knows_its_password_is_let_in_and_nobody_else() {
        let there = server("b", "of b", (true, true));
        for (user, password, dialler_told, other_told) in [
            ("a", "of a", "", ""),
            (
                "a",
                "x",
                "SASL authentication failed: the peer rejected user \"a\" of section QuorumLearner",
                "the password of user \"a\" is another one in section QuorumServer of jaas.conf",
            ),
            (
                "c",
                "of c",
                "SASL authentication failed: the peer rejected user \"c\" of section QuorumLearner",
                "there is no user \"c\" in section QuorumServer of jaas.conf",
            ),
        ] {
            let here = server(user, password, (true, true));
            let (mut near, mut far) = pair().await;
            let (asked, judged) = tokio::join!(here.log_in(&mut near, "b"), there.admit(&mut far));
            let (asked, judged) = (told(asked), told(judged));
            assert!(asked.starts_with(dialler_told), "{asked}");
            assert!(judged.ends_with(other_told), "{judged}");
            assert_eq!(
                (asked.is_empty(), judged.is_empty()),
                (
                    user == "a" && password == "of a",
                    user == "a" && password == "of a"
                )
            );
        }
    }

    #[tokio::test]
    async fn a_server_that_lets_anybody_in_is_not_believed() {
        let (mut near, mut far) = pair().await;
        let challenge = Challenge::new(SERVERS, "n".to_owned()).token();
        send(&mut far, IN_PROGRESS, challenge.into()).await.unwrap();
        send(&mut far, SUCCESS, "rspauth=0".into()).await.unwrap();
        let asked = told(
            server("a", "of a", (true, true))
                .log_in(&mut near, "b")
                .await,
        );
        assert!(
            asked.starts_with("the peer failed to prove that it knows the password"),
            "{asked}"
        );
    }

    /// No bytes are consumed from a peer that does not start SASL.
    #[tokio::test]
    async fn who_does_not_log_in_is_served_only_where_it_need_not() {
        for required in [false, true] {
            let there = server("b", "of b", (true, required));
            let (mut near, mut far) = pair().await;
            near.write_all(&[0, 0, 0, 11]).await.unwrap();
            let judged = told(there.admit(&mut far).await);
            if required {
                assert!(
                    judged.contains("quorum.auth.serverRequireSasl=true"),
                    "{judged}"
                );
            } else {
                assert_eq!((judged.as_str(), far.read_u32().await.unwrap()), ("", 11));
            }
        }
    }

    /// Compares a learner's first packet and an error packet with Apache ZooKeeper's encoding.
    #[tokio::test]
    async fn packets_are_apaches() {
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
        near.write_all(&[0xff; HEAD]).await.unwrap();
        assert!(receive(&mut far).await.is_err());
    }
}
