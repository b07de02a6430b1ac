//! The macros of `tracing`, with the public module path as the target.
//!
//! Operators filter the server log by targets such as `zkd::runtime::driver`. The default target
//! would start with the name of the crate that contains the module, such as `zkd_runtime`.

#[doc(hidden)]
pub use tracing;

pub use crate::{log_debug as debug, log_error as error, log_info as info, log_warn as warn};

/// Returns the start and the end of the crate name's suffix, such as `_runtime`, in a module path.
const fn crate_suffix(module: &[u8]) -> (usize, usize) {
    let mut start = 0;
    while start < module.len() && !matches!(module[start], b'_' | b':') {
        start += 1;
    }
    let mut end = start;
    while end < module.len() && module[end] != b':' {
        end += 1;
    }
    (start, end)
}

/// Returns the length of the result of [`target_bytes`].
#[doc(hidden)]
#[must_use]
pub const fn target_len(module: &str) -> usize {
    let (start, end) = crate_suffix(module.as_bytes());
    module.len() - (end - start)
}

/// Returns the module path without the suffix of the crate name.
#[doc(hidden)]
#[must_use]
pub const fn target_bytes<const LEN: usize>(module: &str) -> [u8; LEN] {
    let module = module.as_bytes();
    let (start, end) = crate_suffix(module);
    let mut target = [0; LEN];
    let (program, rest) = target.split_at_mut(start);
    program.copy_from_slice(module.split_at(start).0);
    rest.copy_from_slice(module.split_at(end).1);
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
        const NESTED: &str = "zklab_net::net::port_forward";
        let target = target_bytes::<{ target_len(NESTED) }>(NESTED);
        assert_eq!(&target, b"zklab::net::port_forward");
        assert_eq!(&target_bytes::<15>("zkd::data_state"), b"zkd::data_state");
    }
}
