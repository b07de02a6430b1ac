//! The `digest` scheme: an identity is `user:` followed by a hash of the user name and password.
//!
//! Servers keep no list of users. A client that knows the password derives the same identity as the
//! one in the ACL. Apache counterpart: `DigestAuthenticationProvider`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use md5::Md5;
use sha1::{Digest, Sha1};
use sha2::{Sha224, Sha256, Sha384, Sha512, Sha512_224, Sha512_256};
use sha3::{Sha3_224, Sha3_256, Sha3_384, Sha3_512};
use zkd_config::DigestAlgorithm;

/// Returns the identity `user:base64(sha1(user:password))` for `user:password`. As in Apache, text
/// without a colon is taken as the user name: `blah` becomes `blah:<hash of blah>`.
#[must_use]
pub fn digest_id(user_and_password: &str) -> String {
    digest_id_with_algorithm(user_and_password, DigestAlgorithm::Sha1)
}

/// Like [`digest_id`], with the given hash algorithm.
pub(super) fn digest_id_with_algorithm(
    user_and_password: &str,
    algorithm: DigestAlgorithm,
) -> String {
    let user = user_and_password
        .split_once(':')
        .map_or(user_and_password, |(user, _)| user);
    let hash = BASE64.encode(hash_bytes(user_and_password.as_bytes(), algorithm));
    format!("{user}:{hash}")
}

fn hash_bytes(text: &[u8], algorithm: DigestAlgorithm) -> Vec<u8> {
    match algorithm {
        DigestAlgorithm::Md5 => Md5::digest(text).to_vec(),
        DigestAlgorithm::Sha1 => Sha1::digest(text).to_vec(),
        DigestAlgorithm::Sha224 => Sha224::digest(text).to_vec(),
        DigestAlgorithm::Sha256 => Sha256::digest(text).to_vec(),
        DigestAlgorithm::Sha384 => Sha384::digest(text).to_vec(),
        DigestAlgorithm::Sha512 => Sha512::digest(text).to_vec(),
        DigestAlgorithm::Sha512_224 => Sha512_224::digest(text).to_vec(),
        DigestAlgorithm::Sha512_256 => Sha512_256::digest(text).to_vec(),
        DigestAlgorithm::Sha3_224 => Sha3_224::digest(text).to_vec(),
        DigestAlgorithm::Sha3_256 => Sha3_256::digest(text).to_vec(),
        DigestAlgorithm::Sha3_384 => Sha3_384::digest(text).to_vec(),
        DigestAlgorithm::Sha3_512 => Sha3_512::digest(text).to_vec(),
    }
}

/// Returns true if `id` has the form `user:hash`. Like Java's `split`, this ignores trailing empty
/// parts: `:h` and `u:h:` are valid, `u:` and `a:b:c` are not.
pub(super) fn is_valid_id(id: &str) -> bool {
    let trimmed = id.trim_end_matches(':');
    !trimmed.is_empty() && trimmed.matches(':').count() == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_known_superuser_digest() {
        assert_eq!(
            digest_id("super:test"),
            "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
        );
        assert!(digest_id("blah").starts_with("blah:"));
        assert!(digest_id("").starts_with(':'));
    }

    #[test]
    fn each_algorithm_has_its_own_digest() {
        for (algorithm, prefix) in [
            (DigestAlgorithm::Md5, "yzhcGieXAe2N"),
            (DigestAlgorithm::Sha224, "opwh3FU/0WUp"),
            (DigestAlgorithm::Sha256, "wjySwxg860UA"),
            (DigestAlgorithm::Sha384, "FA/2SgoedA21"),
            (DigestAlgorithm::Sha512, "cMAGk13FCMtJ"),
            (DigestAlgorithm::Sha512_224, "Jbob8j2c9tik"),
            (DigestAlgorithm::Sha512_256, "GV6U44a5U7SX"),
            (DigestAlgorithm::Sha3_224, "774X6Nz1d3BU"),
            (DigestAlgorithm::Sha3_256, "cRy/KPYuDpW/"),
            (DigestAlgorithm::Sha3_384, "a3efqz9Fj+qR"),
            (DigestAlgorithm::Sha3_512, "AdTSPtJYC1bE"),
        ] {
            let id = digest_id_with_algorithm("super:test", algorithm);
            assert!(
                id.starts_with(&format!("super:{prefix}")),
                "{algorithm:?}: {id}"
            );
        }
    }
}
