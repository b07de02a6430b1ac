//! The macros of `tracing`, with a target that does not depend on the split into crates.
//!
//! Operators filter the server log by targets such as `zkd::runtime::driver`. The default target
//! would start with the name of the crate that contains the module, such as `zkd_runtime`.

#[doc(hidden)]
pub use tracing;

pub use crate::{log_debug as debug, log_error as error, log_info as info, log_warn as warn};

/// Returns the pieces of the target for a module path. The crate name loses its suffix, except for
/// `zkd_runtime`, whose modules are below `zkd::runtime`.
const fn target_pieces(module: &[u8]) -> [&[u8]; 3] {
    let mut start = 0;
    while start < module.len() && !matches!(module[start], b'_' | b':') {
        start += 1;
    }
    let mut end = start;
    while end < module.len() && module[end] != b':' {
        end += 1;
    }

    let (name, rest) = module.split_at(end);
    let kept: &[u8] = match name {
        b"zkd_runtime" => b"::runtime",
        _ => b"",
    };
    [name.split_at(start).0, kept, rest]
}

/// Returns the length of the result of [`target_bytes`].
#[doc(hidden)]
#[must_use]
pub const fn target_len(module: &str) -> usize {
    let [program, kept, rest] = target_pieces(module.as_bytes());
    program.len() + kept.len() + rest.len()
}

/// Returns the log target for a module path.
#[doc(hidden)]
#[must_use]
pub const fn target_bytes<const LEN: usize>(module: &str) -> [u8; LEN] {
    let [program, kept, rest] = target_pieces(module.as_bytes());
    let mut target = [0; LEN];
    let (first, others) = target.split_at_mut(program.len());
    let (second, third) = others.split_at_mut(kept.len());
    first.copy_from_slice(program);
    second.copy_from_slice(kept);
    third.copy_from_slice(rest);
    target
}

/// Expands to the log target of the calling module.
#[doc(hidden)]
#[macro_export]
macro_rules! log_target {
    () => {
        const {
            const LEN: usize = $crate::log::target_len(module_path!());
            const BYTES: [u8; LEN] = $crate::log::target_bytes(module_path!());
            match str::from_utf8(&BYTES) {
                Ok(target) => target,
                Err(_) => panic!("the module path is split at ASCII characters"),
            }
        }
    };
}

/// Logs an event at the level ERROR. The arguments are those of `tracing::error!`.
#[macro_export]
macro_rules! log_error {
    (target: $($rest:tt)+) => { $crate::log::tracing::error!(target: $($rest)+) };
    ($($rest:tt)+) => { $crate::log_error!(target: $crate::log_target!(), $($rest)+) };
}

/// Logs an event at the level WARN. The arguments are those of `tracing::warn!`.
#[macro_export]
macro_rules! log_warn {
    (target: $($rest:tt)+) => { $crate::log::tracing::warn!(target: $($rest)+) };
    ($($rest:tt)+) => { $crate::log_warn!(target: $crate::log_target!(), $($rest)+) };
}

/// Logs an event at the level INFO. The arguments are those of `tracing::info!`.
#[macro_export]
macro_rules! log_info {
    (target: $($rest:tt)+) => { $crate::log::tracing::info!(target: $($rest)+) };
    ($($rest:tt)+) => { $crate::log_info!(target: $crate::log_target!(), $($rest)+) };
}

/// Logs an event at the level DEBUG. The arguments are those of `tracing::debug!`.
#[macro_export]
macro_rules! log_debug {
    (target: $($rest:tt)+) => { $crate::log::tracing::debug!(target: $($rest)+) };
    ($($rest:tt)+) => { $crate::log_debug!(target: $crate::log_target!(), $($rest)+) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_the_public_path_of_the_module() {
        assert_eq!(log_target!(), "zkd::log::tests");
        const NESTED: &str = "zkd_runtime::driver::slow_log";
        let target = target_bytes::<{ target_len(NESTED) }>(NESTED);
        assert_eq!(&target, b"zkd::runtime::driver::slow_log");
        assert_eq!(&target_bytes::<15>("zkd::data_state"), b"zkd::data_state");
    }
}
