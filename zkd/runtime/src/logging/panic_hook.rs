//! Ends the server process when any of its threads panics.
//!
//! The workspace's release profiles abort by themselves, but a crate that is installed from a
//! registry is built without them. Unwinding would end only one thread or task, and leave a server
//! that accepts connections but has stopped doing part of its work.

use std::{panic, process};

use nix::poll::PollTimeout;

use super::stderr;

/// Installs a panic hook that prints the panic and aborts the process.
pub(super) fn install() {
    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        // Stopping must not block on a stalled reader of stderr.
        if stderr::poll_writable(PollTimeout::ZERO) {
            default_hook(panic);
        }
        process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::{env, thread};

    use nix::sys::prctl;
    use nix::sys::signal::Signal;

    use super::*;

    #[test]
    fn panic_in_any_thread_aborts_the_process() {
        const IS_CHILD: &str = "ZKD_TEST_PANIC";
        if env::var_os(IS_CHILD).is_some() {
            prctl::set_dumpable(false).unwrap();
            install();
            let _ = thread::spawn(|| panic!("broken invariant")).join();
            return;
        }
        let child = process::Command::new(env::current_exe().unwrap())
            .args(["--nocapture", "panic_in_any_thread_aborts_the_process"])
            .env(IS_CHILD, "1")
            .output()
            .unwrap();
        assert_eq!(child.status.signal(), Some(Signal::SIGABRT as i32));
        assert!(String::from_utf8_lossy(&child.stderr).contains("broken invariant"));
    }
}
