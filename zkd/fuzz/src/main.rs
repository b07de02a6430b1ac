//! All targets in one program, so that zkd is linked once; `ZKD_FUZZ` names the one that is meant.
#![no_main]

#[path = "../../tests/fuzz/targets/mod.rs"]
mod targets;

use std::sync::LazyLock;

static TARGET: LazyLock<targets::Target> =
    LazyLock::new(|| targets::named(&std::env::var("ZKD_FUZZ").expect("ZKD_FUZZ names a target")));

libfuzzer_sys::fuzz_target!(|input: &[u8]| TARGET(input));
