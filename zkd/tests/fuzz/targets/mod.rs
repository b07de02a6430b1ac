//! Fuzz targets. Each accepts arbitrary bytes and panics only if zkd has a bug.
//!
//! These files are shared by cargo-fuzz (`zkd/fuzz`) and the seeded run in the test suite.

mod config;
mod harness;
mod key_stores;
mod ports;
mod server;
mod storage;

/// A fuzz target: a function that processes one input.
pub(crate) type Target = fn(&[u8]);

/// Returns the target with the given name, or panics if there is none.
pub(crate) fn named(name: &str) -> Target {
    match name {
        "config" => config::run,
        "connections" => server::connections,
        "key_stores" => key_stores::run,
        "ports" => ports::run,
        "quorum" => server::quorum,
        "storage" => storage::run,
        _ => panic!("unknown fuzz target {name}"),
    }
}

/// Two of these bytes separate the parts of an input. Unlike a length prefix, a separator stays
/// valid when the fuzzer inserts bytes.
const SEPARATOR: u8 = 0xf5;

/// Splits an input into parts, and returns the first byte (the kind) and the payload of each.
fn parts(mut input: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (kind, rest) = input.split_first()?;
        let end = rest
            .windows(2)
            .position(|two| two[0] == SEPARATOR && two[1] == SEPARATOR);
        input = end.map_or(&[], |end| &rest[end + 2..]);
        Some((*kind, &rest[..end.unwrap_or(rest.len())]))
    })
}
