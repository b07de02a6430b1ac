//! Keeps a statically linked program from loading the host's name service modules.
//!
//! A static glibc still loads the shared libraries that `/etc/nsswitch.conf` names, and they bring
//! a second C library into the process. With `passwd: files systemd`, Debian's default, looking up
//! an unknown user then crashes.

/// Restricts name lookups to `/etc/hosts`, DNS, `/etc/passwd` and `/etc/group` if glibc is linked
/// statically, and does nothing otherwise. Call it before the first thread is started.
pub fn use_builtin_name_services() {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    for (database, services) in [
        (c"hosts", c"files dns"),
        (c"passwd", c"files"),
        (c"group", c"files"),
    ] {
        configure_lookup(database, services);
    }
}

#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[expect(unsafe_code, reason = "only the C library provides this call")]
fn configure_lookup(database: &std::ffi::CStr, services: &std::ffi::CStr) {
    use std::ffi::{c_char, c_int};

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }
    // SAFETY: both pointers are valid C strings, which the function only reads. It fails only for
    // an unknown database or without memory, and then changes nothing.
    unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
}
