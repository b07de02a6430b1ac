//! One binary for all fuzz targets, so that zkd is linked only once. `ZKD_FUZZ` selects the target.
#![no_main]

#[path = "../../tests/fuzz/targets/mod.rs"]
mod targets;

use std::sync::LazyLock;

static TARGET: LazyLock<targets::Target> =
    LazyLock::new(|| targets::named(&std::env::var("ZKD_FUZZ").expect("ZKD_FUZZ must name a fuzz target")));

libfuzzer_sys::fuzz_target!(|input: &[u8]| TARGET(input));
