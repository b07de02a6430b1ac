//! SASL between servers: who connects says who it is, and both sides prove that they know its password, or have tickets
//! ([`kerberos`]).
//!
//! Laws kept here: with `quorum.auth.serverRequireSasl` nobody gets past this without that proof; of whoever does not log in no
//! byte is taken, so that it can be served where it need not; nobody is waited for longer than the configuration's patience.
//! Other than Apache, a server that logs in with a wrong password is refused also where none would have been needed.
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

/// What servers are asked for.
const SERVERS: Realm = Realm {
    name: "zk-quorum-sasl-md5",
    uri: "zookeeper-quorum/zk-quorum-sasl-md5",
};
/// A packet without its token: magic, status and length.
const HEAD: usize = 16;

const DEMAND: &str = "it does not log in by SASL, and quorum.auth.serverRequireSasl=true asks for that; set \
                      quorum.auth.learnerRequireSasl=true there";

const IN_PROGRESS: i32 = 0;
const SUCCESS: i32 = 1;
const ERROR: i32 = -1;

/// SASL as the configuration asks for it.
#[derive(Debug)]
pub(super) struct QuorumSasl {
    /// This server logs in where it connects.
    logs_in: bool,
    /// Whoever connects has to log in.
    required: bool,
    own: Own,
    others: Others,
    /// Time for an exchange.
    patience: Duration,
}

/// How this server logs in.
#[derive(Debug)]
enum Own {
    /// The last is where they are, for messages.
    Password(String, Secret, String),
    Kerberos(kerberos::Own),
}

/// How others do.
#[derive(Debug)]
enum Others {
    /// The second is where they are, for messages.
    Passwords(BTreeMap<String, Secret>, String),
    Kerberos(kerberos::Others),
}

impl QuorumSasl {
    /// What the configuration asks for, if it is anything.
    ///
    /// # Errors
    /// If the JAAS file has not what it takes.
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

    /// A member is at this host, too.
    pub(super) fn know(&self, host: &str) {
        if let Others::Kerberos(others) = &self.others {
            others.know(host);
        }
    }

    /// Lets whoever has connected say who it is.
    ///
    /// # Errors
    /// If it is not let in. `UnexpectedEof`: it has gone without a word.
    pub(super) async fn admit(&self, stream: &mut Stream) -> io::Result<()> {
        let first = tokio::time::timeout(self.patience, stream.first_byte()).await;
        match first {
            // Nothing else on these ports begins with this byte.
            Ok(Ok(Some(byte))) if byte == AUTH_MAGIC.to_be_bytes()[0] => {}
            _ if !self.required || planted::is(Planted::PeerNeedNotLogIn) => return Ok(()),
            Ok(Ok(None)) => {
                let what = format!(
                    "it has gone without a word: {DEMAND}, or see in its log why it could not"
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
            Err(_) => denied("it did not log in by SASL in time".to_owned()),
        };
        // It may be gone already.
        let telling = send(stream, ERROR, Bytes::new());
        let _ = tokio::time::timeout(self.patience, telling).await;
        Err(error)
    }

    /// The exchange, on the side of the server that was connected to.
    async fn judge(&self, stream: &mut Stream) -> io::Result<()> {
        let refuse = |error: SaslError| denied(format!("it could not log in by SASL: {error}"));
        let (_, first) = receive(stream).await?;
        let (users, place) = match &self.others {
            Others::Passwords(users, place) => (users, place),
            Others::Kerberos(others) => return others.judge(stream, first).await,
        };
        // Java's side has nothing to say yet.
        if !first.is_empty() {
            let what = "it logs in by Kerberos, and here that takes a name and a password";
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
            .map_err(|error| denied(format!("it could not log in by SASL: {error} in {place}")))?;
        if !answer.acts_as.is_empty() && answer.acts_as != answer.user {
            return Err(refuse(SaslError::Malformed("it acts for somebody else")));
        }
        send(stream, SUCCESS, proof.into()).await
    }

    /// Logs in at a server that this one has connected to, at `host` as the configuration has it.
    ///
    /// # Errors
    /// If that server refuses, or does not know the password itself.
    pub(super) async fn log_in(&self, stream: &mut Stream, host: &str) -> io::Result<()> {
        let asked = match &self.own {
            Own::Password(user, password, place) => {
                let asking = ask(stream, user, password, place);
                tokio::time::timeout(self.patience, asking).await
            }
            Own::Kerberos(own) => {
                // The KDC is not what the other server is to be blamed for.
                let begun = own.begin(host).await?;
                tokio::time::timeout(self.patience, begun.ask(stream)).await
            }
        };
        match asked {
            Ok(Err(error)) if is_end(&error) => Err(denied(
                "it hung up while this server logged in by SASL; has it quorum.auth.enableSasl=true?"
                    .to_owned(),
            )),
            Ok(done) => done,
            Err(_) => Err(io::Error::new(
                ErrorKind::TimedOut,
                "it did not answer in time when this server logged in by SASL; has it quorum.auth.enableSasl=true?",
            )),
        }
    }
}

/// The exchange, on the side of the server that has connected.
async fn ask(stream: &mut Stream, user: &str, password: &Secret, place: &str) -> io::Result<()> {
    let refusal = || {
        denied(format!(
            "it refuses user {user:?} of {place}: its own JAAS file has another password for that name, or none"
        ))
    };
    send(stream, IN_PROGRESS, Bytes::new()).await?;
    let (status, challenge) = receive(stream).await?;
    if status != IN_PROGRESS {
        return Err(refusal());
    }
    let answered = digest_md5::answer(&challenge, SERVERS, user, password, &nonce()?);
    let (answer, proof) =
        answered.map_err(|error| denied(format!("its SASL is another one: {error}")))?;
    send(stream, IN_PROGRESS, answer.into()).await?;
    match receive(stream).await? {
        (SUCCESS, token) if *token == *proof || planted::is(Planted::ProofUnchecked) => Ok(()),
        (SUCCESS, _) => Err(denied(format!(
            "it does not know the password of user {user:?} in {place} itself"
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

/// What nobody has had before and nobody can foretell.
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

/// The status and the token of the next packet.
async fn receive(stream: &mut Stream) -> io::Result<(i32, Bytes)> {
    let mut bytes = vec![0; HEAD];
    stream.read_exact(&mut bytes).await?;
    let length = i32::from_be_bytes([bytes[12], bytes[13], bytes[14], bytes[15]]);
    // -1 is none at all.
    let length = usize::try_from(length.max(0)).unwrap_or(0);
    if !bytes.starts_with(&AUTH_MAGIC.to_be_bytes()) || length > TOKEN_MAX {
        return Err(denied("what it sent is no packet of SASL".to_owned()));
    }
    bytes.resize(HEAD + length, 0);
    stream.read_exact(&mut bytes[HEAD..]).await?;
    let packet = QuorumAuthPacket::from_slice(&bytes)
        .map_err(|error| denied(format!("what it sent is no packet of SASL: {error}")))?;
    Ok((packet.status, packet.token.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// A server of an ensemble in which `a` and `b` have these passwords, and this one logs in as `user`.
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
                "it refuses user \"a\" of section QuorumLearner",
                "the password of user \"a\" is another one in section QuorumServer of jaas.conf",
            ),
            (
                "c",
                "of c",
                "it refuses user \"c\" of section QuorumLearner",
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
            asked.starts_with("it does not know the password"),
            "{asked}"
        );
    }

    /// Nothing is taken of what a server says that does not log in.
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

    /// The first packet of a learner as Apache's has it, and what a server sends that refuses.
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
