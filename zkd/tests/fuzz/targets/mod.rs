//! What is fuzzed. Each target takes any bytes, and panics only if zkd is wrong.
//!
//! cargo-fuzz (`zkd/fuzz`) and the seeded run of the tests share these files.

mod config;
mod key_stores;
mod ports;
mod rig;
mod server;
mod storage;

/// Takes one input.
pub(crate) type Target = fn(&[u8]);

/// The target of this name.
pub(crate) fn named(name: &str) -> Target {
    match name {
        "config" => config::run,
        "connections" => server::connections,
        "key_stores" => key_stores::run,
        "ports" => ports::run,
        "quorum" => server::quorum,
        "storage" => storage::run,
        _ => panic!("there is no target {name}"),
    }
}

/// Stands between two parts of an input, twice. Lengths would have to change with every byte that is put in.
const MARK: u8 = 0xf5;

/// The parts of an input: the first byte of each, which says what it is, and the rest.
fn parts(mut input: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (kind, rest) = input.split_first()?;
        let end = rest
            .windows(2)
            .position(|two| two[0] == MARK && two[1] == MARK);
        input = end.map_or(&[], |end| &rest[end + 2..]);
        Some((*kind, &rest[..end.unwrap_or(rest.len())]))
    })
}
