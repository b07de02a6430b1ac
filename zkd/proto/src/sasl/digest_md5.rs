//! Client and server side of DIGEST-MD5 (RFC 2831), without the integrity and privacy layers. The
//! client proves that it knows a password by hashing it with two nonces.
//!
//! Tokens match those of `com.sun.security.sasl.digest` byte for byte wherever a client could
//! notice. MD5 is broken for signatures and weak for passwords, so use this mechanism over TLS.

use md5::{Digest, Md5};

use super::SaslError::Malformed;
use super::{SaslError, Secret};

/// Maximum token length in bytes, the same as in Java.
const TOKEN_MAX: usize = 4096;
/// Nonce count (`nc`). It is always 1, because each challenge gets only one response.
const NONCE_COUNT: &str = "00000001";
const QOP: &str = "auth";

/// The realm and service for which a password is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Realm {
    /// The realm name, which is also the server name.
    pub name: &'static str,
    /// The service and server name (`digest-uri`).
    pub uri: &'static str,
}

/// A server's DIGEST-MD5 challenge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Challenge {
    realm: Realm,
    nonce: String,
}

/// A client's response to a [`Challenge`].
#[derive(Debug)]
pub struct DigestResponse {
    /// The user name that the client claims.
    pub user: String,
    /// Authorization id (`authzid`): the user that the client wants to act as. Empty means the
    /// client itself.
    pub acts_as: String,
    inputs: DigestInputs,
    response: Vec<u8>,
}

impl Challenge {
    /// Creates a challenge. `nonce` must never have been used before.
    #[must_use]
    pub fn new(realm: Realm, nonce: String) -> Self {
        Self { realm, nonce }
    }

    /// Encodes the challenge as a SASL token.
    #[must_use]
    pub fn token(&self) -> Vec<u8> {
        let (realm, nonce) = (self.realm.name, &self.nonce);
        format!("realm=\"{realm}\",nonce=\"{nonce}\",charset=utf-8,algorithm=md5-sess").into_bytes()
    }

    /// Parses the client's response. It is unverified until
    /// [`DigestResponse::verify_and_build_rspauth`] succeeds.
    ///
    /// # Errors
    /// Fails if the token is malformed or belongs to a different challenge.
    pub fn parse_response(&self, token: &[u8]) -> Result<DigestResponse, SaslError> {
        let directives = Directives::parse(token)?;
        let charset = directives.get("charset");
        let is_utf8 = charset.is_some();
        if charset.is_some_and(|value| value != b"utf-8") {
            return Err(Malformed("charset is not utf-8"));
        }

        let user = directives.require("username", "username is missing")?;
        let user = decode_text(user, is_utf8);

        let expect_value = |key, wanted: &str, what| {
            let value = directives.require(key, what)?;
            if value.eq_ignore_ascii_case(wanted.as_bytes()) {
                Ok(())
            } else {
                Err(Malformed(what))
            }
        };
        expect_value("nonce", &self.nonce, "nonce does not match the challenge")?;
        expect_value(
            "realm",
            self.realm.name,
            "realm does not match the challenge",
        )?;
        expect_value("nc", NONCE_COUNT, "nc is not 00000001")?;
        expect_value(
            "digest-uri",
            self.realm.uri,
            "digest-uri names a different service",
        )?;
        if directives.get("qop").is_some() {
            expect_value("qop", QOP, "qop is not auth")?;
        }

        let acts_as = directives.get("authzid").unwrap_or_default().to_vec();
        Ok(DigestResponse {
            acts_as: decode_text(&acts_as, true),
            inputs: DigestInputs {
                user: user.clone(),
                realm: self.realm,
                nonce: self.nonce.clone(),
                cnonce: directives.require("cnonce", "cnonce is missing")?.to_vec(),
                authzid: directives.get("authzid").map(<[u8]>::to_vec),
                is_utf8,
            },
            response: directives
                .require("response", "response is missing")?
                .to_vec(),
            user,
        })
    }
}

impl DigestResponse {
    /// Verifies the response against `password`. Returns the `rspauth` token, which proves that the
    /// server also knows the password.
    ///
    /// # Errors
    /// Fails if the client used a different password.
    pub fn verify_and_build_rspauth(&self, password: &Secret) -> Result<Vec<u8>, SaslError> {
        let wanted = self
            .inputs
            .compute_response_value(password, "AUTHENTICATE:");
        // Compare in constant time, so that timing does not reveal the first wrong digit.
        let same_length = wanted.len() == self.response.len();
        let pairs = wanted.bytes().zip(&self.response);
        let differing = pairs.fold(0, |sum, (a, b)| sum | (a ^ b.to_ascii_lowercase()));
        if !same_length || differing != 0 {
            return Err(SaslError::WrongPassword(self.user.clone()));
        }
        Ok(format!(
            "rspauth={}",
            self.inputs.compute_response_value(password, ":")
        )
        .into_bytes())
    }
}

/// Computes a client's response to `challenge`, and the `rspauth` token to expect from the server.
/// Like Java's client, it sets `authzid` to its own user name.
///
/// # Errors
/// Fails if the challenge is malformed or is for a different realm or algorithm.
pub fn compute_client_response(
    challenge: &[u8],
    realm: Realm,
    user: &str,
    password: &Secret,
    cnonce: &str,
) -> Result<(Vec<u8>, Vec<u8>), SaslError> {
    let directives = Directives::parse(challenge)?;
    let nonce = directives.require("nonce", "the challenge has no nonce")?;
    let nonce = decode_text(nonce, false);

    let algorithm = directives.require("algorithm", "the challenge has no algorithm")?;
    if !algorithm.eq_ignore_ascii_case(b"md5-sess") {
        return Err(Malformed(
            "the challenge requires an algorithm other than md5-sess",
        ));
    }
    if directives
        .get("realm")
        .is_some_and(|name| name != realm.name.as_bytes())
    {
        return Err(Malformed("the challenge is for a different realm"));
    }

    let inputs = DigestInputs {
        user: user.to_owned(),
        realm,
        nonce,
        cnonce: cnonce.as_bytes().to_vec(),
        authzid: Some(user.as_bytes().to_vec()),
        is_utf8: true,
    };

    let escaped_user = user.replace('\\', "\\\\").replace('"', "\\\"");
    let response = format!(
        "charset=utf-8,username=\"{escaped_user}\",realm=\"{}\",nonce=\"{}\",nc={NONCE_COUNT},\
         cnonce=\"{cnonce}\",digest-uri=\"{}\",\
         maxbuf=65536,response={},qop={QOP},authzid=\"{escaped_user}\"",
        realm.name,
        inputs.nonce,
        realm.uri,
        inputs.compute_response_value(password, "AUTHENTICATE:")
    );

    let proof = format!("rspauth={}", inputs.compute_response_value(password, ":"));
    Ok((response.into_bytes(), proof.into_bytes()))
}

/// Inputs of the digests, except for the password.
#[derive(Debug)]
struct DigestInputs {
    user: String,
    realm: Realm,
    nonce: String,
    cnonce: Vec<u8>,
    authzid: Option<Vec<u8>>,
    is_utf8: bool,
}

impl DigestInputs {
    /// Computes the `response-value` of RFC 2831. `a2_prefix` is `AUTHENTICATE:` for the client's
    /// response and `:` for the server's `rspauth`.
    fn compute_response_value(&self, password: &Secret, a2_prefix: &str) -> String {
        let secret = Md5::new()
            .chain_update(encode_text(&self.user, self.is_utf8))
            .chain_update(b":")
            .chain_update(self.realm.name)
            .chain_update(b":")
            .chain_update(encode_text(password.0.as_str(), self.is_utf8))
            .finalize();

        // A1 and A2 are the names in the RFC.
        let mut a1 = Md5::new()
            .chain_update(secret)
            .chain_update(b":")
            .chain_update(&self.nonce)
            .chain_update(b":")
            .chain_update(&self.cnonce);
        if let Some(acts_as) = &self.authzid {
            a1.update(b":");
            a1.update(acts_as);
        }

        let a2 = Md5::new()
            .chain_update(a2_prefix)
            .chain_update(self.realm.uri);

        let hasher = Md5::new()
            .chain_update(hex(&a1.finalize()))
            .chain_update(b":")
            .chain_update(&self.nonce)
            .chain_update(format!(":{NONCE_COUNT}:"))
            .chain_update(&self.cnonce)
            .chain_update(format!(":{QOP}:{}", hex(&a2.finalize())));
        hex(&hasher.finalize())
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Encodes a name or password for hashing. Uses Latin-1 unless the text needs UTF-8 and the peer
/// supports it.
fn encode_text(text: &str, is_utf8: bool) -> Vec<u8> {
    let latin = text.chars().map(|c| u8::try_from(u32::from(c)));
    match latin.collect::<Result<_, _>>() {
        Ok(latin) => latin,
        Err(_) if is_utf8 => text.as_bytes().to_vec(),
        Err(_) => text
            .chars()
            .map(|c| u8::try_from(u32::from(c)).unwrap_or(b'?'))
            .collect(),
    }
}

fn decode_text(bytes: &[u8], is_utf8: bool) -> String {
    if is_utf8 {
        String::from_utf8_lossy(bytes).into_owned()
    } else {
        bytes.iter().copied().map(char::from).collect()
    }
}

/// The `key=value` pairs of a token.
struct Directives(Vec<(Vec<u8>, Vec<u8>)>);

impl Directives {
    fn parse(token: &[u8]) -> Result<Self, SaslError> {
        if token.len() > TOKEN_MAX {
            return Err(Malformed("it is longer than 4096 bytes"));
        }

        let mut directives = Self(Vec::new());
        let mut rest = token.iter().copied().peekable();
        let is_separator = |byte: &u8| byte.is_ascii_whitespace() || *byte == b',';
        loop {
            while rest.next_if(is_separator).is_some() {}
            if rest.peek().is_none() {
                return Ok(directives);
            }

            let mut key = Vec::new();
            while let Some(byte) = rest.next_if(|byte| *byte != b'=') {
                key.push(byte.to_ascii_lowercase());
            }
            if rest.next().is_none() {
                return Err(Malformed("a directive has no value"));
            }

            let mut value = Vec::new();
            if rest.next_if_eq(&b'"').is_some() {
                loop {
                    match rest.next() {
                        Some(b'"') => break,
                        Some(b'\\') => value.extend(rest.next()),
                        Some(byte) => value.push(byte),
                        None => return Err(Malformed("a quoted value is not terminated")),
                    }
                }
            } else {
                while let Some(byte) = rest.next_if(|byte| !is_separator(byte)) {
                    value.push(byte);
                }
            }

            let key = key.trim_ascii().to_vec();
            if directives.0.iter().any(|(known, _)| *known == key) {
                return Err(Malformed("duplicate directive"));
            }
            directives.0.push((key, value));
        }
    }

    fn get(&self, key: &str) -> Option<&[u8]> {
        let mut pairs = self.0.iter();
        let pair = pairs.find(|(known, _)| known == key.as_bytes());
        pair.map(|(_, value)| value.as_slice())
    }

    fn require(&self, key: &str, missing_message: &'static str) -> Result<&[u8], SaslError> {
        let value = self.get(key).filter(|value| !value.is_empty());
        value.ok_or(Malformed(missing_message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Prng;

    /// Uses the example exchange in section 4 of RFC 2831.
    #[test]
    fn matches_rfc_2831_example() {
        let challenge = Challenge {
            realm: Realm {
                name: "elwood.innosoft.com",
                uri: "imap/elwood.innosoft.com",
            },
            nonce: "OA6MG9tEQGm2hh".to_owned(),
        };
        let answer = challenge
            .parse_response(
                b"charset=utf-8,username=\"chris\",realm=\"elwood.innosoft.com\",nonce=\"OA6MG9tEQGm2hh\",nc=00000001,\
                  cnonce=\"OA6MHXh6VqTrRk\",digest-uri=\"imap/elwood.innosoft.com\",\
                  response=d388dad90d4bbd760a152321f2143af7,qop=auth",
            )
            .unwrap();
        assert_eq!(
            (answer.user.as_str(), answer.acts_as.as_str()),
            ("chris", "")
        );
        let proof = answer
            .verify_and_build_rspauth(&Secret::from("secret"))
            .unwrap();
        assert_eq!(proof, b"rspauth=ea40f60335c427b5527b84dbabcdfffd");
        assert!(
            answer
                .verify_and_build_rspauth(&Secret::from("Secret"))
                .is_err()
        );
    }

    #[test]
    fn both_sides_agree_on_every_name_and_password() {
        let realm = Realm {
            name: "r",
            uri: "s/r",
        };
        for (user, password) in [
            ("bob", "pw"),
            ("b\"o\\b", ""),
            ("jos\u{e9}", "\u{1f511}\u{e9}"),
        ] {
            let password = Secret::from(password);
            let challenge = Challenge::new(realm, "n".to_owned());
            let (token, proof) =
                compute_client_response(&challenge.token(), realm, user, &password, "c").unwrap();
            let read = challenge.parse_response(&token).unwrap();
            assert_eq!((read.user.as_str(), read.acts_as.as_str()), (user, user));
            assert_eq!(read.verify_and_build_rspauth(&password), Ok(proof));
            let other = Challenge::new(realm, "m".to_owned());
            assert!(
                other.parse_response(&token).is_err(),
                "a response to a different challenge must be rejected"
            );
        }
    }

    #[test]
    fn rejects_corrupt_tokens() {
        let realm = Realm {
            name: "r",
            uri: "s/r",
        };
        let challenge = Challenge::new(realm, "n".to_owned());
        let password = Secret::from("p");
        let (token, _) =
            compute_client_response(&challenge.token(), realm, "u", &password, "c").unwrap();
        let mut prng = Prng::new(3);
        for _ in 0..5000 {
            let mut broken = token.clone();
            let at = usize::try_from(prng.below(broken.len() as u64)).unwrap();
            broken[at] ^= 1 << prng.below(8);
            broken.truncate(broken.len() - usize::try_from(prng.below(3)).unwrap());
            let known = challenge.parse_response(&broken).and_then(|read| {
                read.verify_and_build_rspauth(&password)?;
                Ok(read.user)
            });
            assert!(known.is_err() || known == Ok("u".to_owned()));
        }
        assert!(challenge.parse_response(&[b','; TOKEN_MAX + 1]).is_err());
    }
}
