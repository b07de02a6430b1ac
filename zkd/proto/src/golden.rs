//! Compares a test's output with a stored file, for the tests of all crates.

use std::path::Path;
use std::{env, fs};

/// Asserts that the file contains `actual`. With `ZKD_REWRITE` set, writes the file instead.
///
/// # Panics
/// If the file differs, or cannot be read or written.
#[track_caller]
pub fn assert_golden(path: impl AsRef<Path>, actual: &str) {
    const HINT: &str = "If this is intended, run the test with ZKD_REWRITE=1 and review the diff.";
    let name = path.as_ref().display();
    if env::var_os("ZKD_REWRITE").is_some() {
        return fs::write(&path, actual).unwrap_or_else(|e| panic!("cannot write {name}: {e}"));
    }
    let stored =
        fs::read_to_string(&path).unwrap_or_else(|e| panic!("cannot read {name}: {e}. {HINT}"));
    let [stored, actual] = [&stored, actual].map(|text| Vec::from_iter(text.split_inclusive('\n')));
    for index in 0..stored.len().max(actual.len()) {
        let line = index + 1;
        assert_eq!(
            stored.get(index),
            actual.get(index),
            "{name}:{line} (left) differs. {HINT}"
        );
    }
}
