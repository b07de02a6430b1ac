//! Old method and constant names of the types in `cli`.

use super::*;

#[doc(hidden)]
impl crate::cli::bench::BenchArgs {
    forward!(nodes => ensemble_size(&self) -> u8);
}
