//! Chooses the seed of a command that was not given one.

use std::env;

use zkd_proto::prng::Prng;
use zklab_base::clock::now_us;
use zklab_base::error::LabError;
use zklab_ensemble::supervisor::protocol::HexSeed;

/// The variable that replaces every random seed, so that a whole test suite is repeatable.
const VARIABLE: &str = "ZKLAB_SEED";

/// Returns the seed in [`VARIABLE`], or else a random one that is short enough to retype.
pub(crate) fn draw() -> Result<HexSeed, LabError> {
    choose(&env::var_os(VARIABLE).unwrap_or_default().to_string_lossy())
}

fn choose(fixed: &str) -> Result<HexSeed, LabError> {
    if fixed.is_empty() {
        return Ok(HexSeed(Prng::new(now_us()).below(1 << 24)));
    }
    let invalid = |why| LabError::usage(format!("invalid {VARIABLE}: {why}"));
    fixed.parse().map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_replaces_the_random_seed() {
        assert_eq!(choose("8f21c0"), Ok(HexSeed(0x8f_21c0)));
        assert!(choose("").unwrap().0 < 1 << 24);
        assert!(choose("soon").unwrap_err().cause.contains(VARIABLE));
    }
}
