//! Binding of MIT Kerberos's GSSAPI library (RFC 2744), which is loaded at run time.
//!
//! zkd therefore needs neither the library nor its headers unless Kerberos is configured.
//!
//! Invariants: the library is never unloaded. Each handle has one owner, which releases it. A null
//! handle stands for "none", as in the C interface.
#![expect(unsafe_code, reason = "calls into a C library")]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr::{null, null_mut};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::libc;

const LIBRARY_NAME: &CStr = c"libgssapi_krb5.so.2";
const KERBEROS_MECHANISM: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
const PRINCIPAL_NAME_TYPE: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
const USAGE_INITIATE: c_int = 1;
const USAGE_ACCEPT: c_int = 2;
const MUTUAL_AND_INTEGRITY_FLAGS: u32 = 2 | 32;
const CONTINUE_NEEDED: u32 = 1;
/// The bits of a major status that report an error.
const ERROR_MASK: u32 = 0xffff_0000;

type Handle = *mut c_void;

#[repr(C)]
struct Buffer {
    length: usize,
    value: *const u8,
}

/// Layout of both `gss_OID_desc` and `gss_key_value_set_desc`.
#[repr(C)]
struct Array<T> {
    count: u32,
    elements: *const T,
}

type Oid = Array<u8>;

#[repr(C)]
struct OidSet {
    count: usize,
    elements: *const Oid,
}

/// Declares [`Library`] with one field for each C function. All return a 32-bit status, or nothing.
macro_rules! functions {
    ($(fn $name:ident($($argument:ty),*) $(-> $result:ty)?;)*) => {
        struct Library {
            $($name: unsafe extern "C" fn($($argument),*) $(-> $result)?,)*
        }

        impl Library {
            fn resolve(library: Handle) -> Result<Self, String> {
                Ok(Self {$($name: {
                    let name = concat!(stringify!($name), "\0");
                    // SAFETY: `library` is open, and `name` ends with NUL.
                    let address = unsafe { libc::dlsym(library, name.as_ptr().cast()) };
                    if address.is_null() {
                        return Err(format!("the GSSAPI library lacks {}", stringify!($name)));
                    }
                    type Function = unsafe extern "C" fn($($argument),*) $(-> $result)?;
                    // SAFETY: the signature is the one in the library's header.
                    unsafe { std::mem::transmute::<Handle, Function>(address) }
                },)*})
            }
        }
    };
}

functions! {
    fn gss_import_name(&mut u32, &Buffer, &Oid, &mut Handle) -> u32;
    fn gss_display_name(&mut u32, Handle, &mut Buffer, Handle) -> u32;
    fn gss_display_status(&mut u32, u32, c_int, *const Oid, &mut u32, &mut Buffer) -> u32;
    fn gss_acquire_cred_from(
        &mut u32, Handle, u32, &OidSet, c_int, *const Array<[*const c_char; 2]>, &mut Handle,
        Handle, Handle
    ) -> u32;
    fn gss_inquire_cred(&mut u32, Handle, &mut Handle, Handle, Handle, Handle) -> u32;
    fn gss_inquire_context(
        &mut u32, Handle, Handle, &mut Handle, Handle, Handle, Handle, Handle, Handle
    ) -> u32;
    fn gss_init_sec_context(
        &mut u32, Handle, &mut Handle, Handle, &Oid, u32, u32, Handle, &Buffer, Handle,
        &mut Buffer, Handle, &mut u32
    ) -> u32;
    fn gss_accept_sec_context(
        &mut u32, &mut Handle, Handle, &Buffer, Handle, &mut Handle, Handle, &mut Buffer, Handle,
        Handle, Handle
    ) -> u32;
    fn gss_wrap(&mut u32, Handle, c_int, u32, &Buffer, Handle, &mut Buffer) -> u32;
    fn gss_unwrap(&mut u32, Handle, &Buffer, &mut Buffer, Handle, Handle) -> u32;
    fn gss_release_buffer(&mut u32, &mut Buffer) -> u32;
    fn gss_release_name(&mut u32, &mut Handle) -> u32;
    fn gss_release_cred(&mut u32, &mut Handle) -> u32;
    fn gss_delete_sec_context(&mut u32, &mut Handle, Handle) -> u32;
    fn krb5_init_context(&mut Handle) -> i32;
    fn krb5_free_context(Handle);
    fn krb5_get_default_realm(Handle, &mut *mut c_char) -> i32;
    fn krb5_free_default_realm(Handle, *mut c_char);
    fn krb5_cc_resolve(Handle, *const c_char, &mut Handle) -> i32;
    fn krb5_cc_destroy(Handle, Handle) -> i32;
}

fn library() -> Result<&'static Library, String> {
    static LIBRARY: OnceLock<Result<Library, String>> = OnceLock::new();
    let loaded = LIBRARY.get_or_init(|| {
        if cfg!(target_feature = "crt-static") {
            return Err(
                "this zkd is statically linked and cannot load the GSSAPI library; use \
                        the Debian package, the container image or a build from source"
                    .to_owned(),
            );
        }
        // SAFETY: the name ends with NUL, and the library's initializers have no preconditions.
        let library = unsafe { libc::dlopen(LIBRARY_NAME.as_ptr(), libc::RTLD_NOW) };
        if library.is_null() {
            return Err(format!(
                "failed to load {}; install MIT Kerberos (libgssapi-krb5-2 or krb5-libs)",
                LIBRARY_NAME.to_string_lossy()
            ));
        }
        Library::resolve(library)
    });
    loaded.as_ref().map_err(String::clone)
}

/// Loads the library. The error has the reason and the remedy.
pub(super) fn load() -> Result<(), String> {
    library().map(drop)
}

/// Runs a GSSAPI function and returns its major status, or the library's error message.
fn call(function: impl FnOnce(&Library, &mut u32) -> u32) -> Result<u32, String> {
    let (library, mut minor) = (library()?, 0);
    let major = function(library, &mut minor);
    if major & ERROR_MASK == 0 {
        return Ok(major);
    }
    // The major status is usually generic. The details of the minor status are thread-local.
    let describe = |status, kind| {
        let mut text = Buffer::new(&[]);
        // SAFETY: all pointers are valid, and the mechanism is optional.
        unsafe { (library.gss_display_status)(&mut 0, status, kind, null(), &mut 0, &mut text) };
        String::from_utf8_lossy(&text.into_output()).into_owned()
    };
    let details = Some(describe(minor, 2));
    let details = details.filter(|it| minor != 0 && !matches!(&it[..], "" | "Success"));
    Err(details.unwrap_or_else(|| describe(major, 1)))
}

/// Like [`call`], for a function that allocates a buffer. Also returns the buffer's contents.
fn call_with_output(
    function: impl FnOnce(&Library, &mut u32, &mut Buffer) -> u32,
) -> Result<(u32, Vec<u8>), String> {
    let mut output = Buffer::new(&[]);
    let status = call(|gss, minor| function(gss, minor, &mut output));
    let output = output.into_output();
    Ok((status?, output))
}

/// Runs `function` with a context of the Kerberos library, which reads `krb5.conf`.
fn with_krb5_context<T>(function: impl FnOnce(&Library, Handle) -> Option<T>) -> Option<T> {
    let (library, mut context) = (library().ok()?, null_mut());
    // SAFETY: the function only writes the handle.
    if unsafe { (library.krb5_init_context)(&mut context) } != 0 {
        return None;
    }
    let result = function(library, context);
    // SAFETY: the context is valid and is not used again.
    unsafe { (library.krb5_free_context)(context) };
    result
}

/// Returns the default realm of `krb5.conf`.
pub(super) fn default_realm() -> Option<String> {
    // SAFETY: on success the library stores a C string, which is copied before it is freed.
    with_krb5_context(|krb5, context| unsafe {
        let mut realm = null_mut();
        ((krb5.krb5_get_default_realm)(context, &mut realm) == 0).then(|| {
            let text = CStr::from_ptr(realm).to_string_lossy().into_owned();
            (krb5.krb5_free_default_realm)(context, realm);
            text
        })
    })
}

impl Buffer {
    /// Describes `bytes`, which must outlive the call that receives the result.
    fn new(bytes: &[u8]) -> Self {
        let value = bytes.first().map_or(null(), |_| bytes.as_ptr());
        let length = bytes.len();
        Self { length, value }
    }

    /// Copies and frees a buffer that was empty before the library filled it.
    fn into_output(mut self) -> Vec<u8> {
        if self.value.is_null() {
            return Vec::new();
        }
        // SAFETY: the library has allocated `length` bytes at `value`.
        let bytes = unsafe { std::slice::from_raw_parts(self.value, self.length) }.to_vec();
        if let Ok(gss) = library() {
            // SAFETY: the buffer is not used again.
            unsafe { (gss.gss_release_buffer)(&mut 0, &mut self) };
        }
        bytes
    }
}

impl<T> Array<T> {
    fn new(items: &[T]) -> Self {
        let count = u32::try_from(items.len()).expect("the arrays are short constants");
        let elements = items.as_ptr();
        Self { count, elements }
    }
}

/// A principal name in the library's form.
struct Name(Handle);

impl Name {
    fn parse(principal: &str) -> Result<Self, String> {
        let (text, kind) = (
            Buffer::new(principal.as_bytes()),
            Oid::new(PRINCIPAL_NAME_TYPE),
        );
        let mut name = Self(null_mut());
        // SAFETY: the inputs are valid during the call, and the library copies them.
        call(|gss, minor| unsafe { (gss.gss_import_name)(minor, &text, &kind, &mut name.0) })?;
        Ok(name)
    }

    fn text(&self) -> Result<String, String> {
        // SAFETY: the name is valid or null, and the name type is an optional output.
        let (_, text) = call_with_output(|gss, minor, output| unsafe {
            (gss.gss_display_name)(minor, self.0, output, null_mut())
        })?;
        String::from_utf8(text).map_err(|_| "the principal is not valid UTF-8".to_owned())
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        // SAFETY: the handle is valid or null, and is not used again.
        let _ = call(|gss, minor| unsafe { (gss.gss_release_name)(minor, &mut self.0) });
    }
}

/// A principal's keys or tickets.
pub(super) struct Credentials {
    handle: Handle,
    /// Name of the ticket cache in memory that belongs to these credentials, if any.
    cache: Option<CString>,
}

// SAFETY: MIT Kerberos protects each credential handle with a lock.
unsafe impl Send for Credentials {}
// SAFETY: as for `Send`.
unsafe impl Sync for Credentials {}

impl Credentials {
    /// Opens the keys of `principal`, or of all principals, in the keytab of the environment.
    pub(super) fn from_keytab(principal: Option<&str>) -> Result<Self, String> {
        Self::acquire(principal, USAGE_ACCEPT, None)
    }

    /// Opens the tickets in the ticket cache of the environment.
    pub(super) fn from_ticket_cache(principal: Option<&str>) -> Result<Self, String> {
        Self::acquire(principal, USAGE_INITIATE, None)
    }

    /// Gets a ticket-granting ticket from the KDC, with the client keytab of the environment. The
    /// library never renews it.
    pub(super) fn log_in(principal: Option<&str>) -> Result<Self, String> {
        static NEXT_CACHE: AtomicU64 = AtomicU64::new(0);
        let cache = format!("MEMORY:zkd-{}", NEXT_CACHE.fetch_add(1, Ordering::Relaxed));
        Self::acquire(principal, USAGE_INITIATE, CString::new(cache).ok())
    }

    fn acquire(name: Option<&str>, usage: c_int, cache: Option<CString>) -> Result<Self, String> {
        let name = name.map_or(Ok(Name(null_mut())), Name::parse)?;
        let mechanism = Oid::new(KERBEROS_MECHANISM);
        let mechanisms = OidSet {
            count: 1,
            elements: &raw const mechanism,
        };

        let handle = null_mut();
        let mut this = Self { handle, cache };
        let entry = (this.cache.as_ref()).map(|cache| [c"ccache".as_ptr(), cache.as_ptr()]);
        let store = Array::new(entry.as_slice());
        let store = entry.map_or(null(), |_| &raw const store);
        let handle = &mut this.handle;
        let none = null_mut();

        // SAFETY: the inputs are valid during the call, and the last two outputs are optional.
        call(|gss, minor| unsafe {
            (gss.gss_acquire_cred_from)(
                minor,
                name.0,
                0,
                &mechanisms,
                usage,
                store,
                handle,
                none,
                none,
            )
        })?;
        Ok(this)
    }

    /// Returns the principal, with its realm.
    pub(super) fn principal(&self) -> Result<String, String> {
        let (mut name, none) = (Name(null_mut()), null_mut());
        // SAFETY: the handle is valid, and the last three outputs are optional.
        call(|gss, minor| unsafe {
            (gss.gss_inquire_cred)(minor, self.handle, &mut name.0, none, none, none)
        })?;
        name.text()
    }
}

impl Drop for Credentials {
    fn drop(&mut self) {
        // SAFETY: the handle is valid or null, and is not used again.
        let _ = call(|gss, minor| unsafe { (gss.gss_release_cred)(minor, &mut self.handle) });
        let Some(name) = &self.cache else { return };
        // SAFETY: the cache is destroyed only if it was resolved, which also closes its handle.
        with_krb5_context(|krb5, context| unsafe {
            let mut cache = null_mut();
            ((krb5.krb5_cc_resolve)(context, name.as_ptr(), &mut cache) == 0)
                .then(|| (krb5.krb5_cc_destroy)(context, cache))
        });
    }
}

/// One side's state of an authentication.
pub(super) struct SecurityContext {
    handle: Handle,
    /// True once the peer is authenticated.
    pub(super) is_complete: bool,
    /// Remaining lifetime of the initiator's ticket.
    pub(super) lifetime: Duration,
    /// The initiator's principal, once the acceptor has authenticated it.
    pub(super) initiator: String,
}

// SAFETY: a context may move between threads as long as only one uses it at a time.
unsafe impl Send for SecurityContext {}

impl SecurityContext {
    pub(super) fn new() -> Self {
        Self {
            handle: null_mut(),
            is_complete: false,
            lifetime: Duration::ZERO,
            initiator: String::new(),
        }
    }

    /// Processes a token of `target`, at first an empty one, and returns the token to send. The
    /// first call contacts the KDC unless `credentials` have a ticket for `target`.
    pub(super) fn initiate(
        &mut self,
        credentials: &Credentials,
        target: &str,
        token: &[u8],
    ) -> Result<Vec<u8>, String> {
        let target = Name::parse(target)?;
        let mechanism = Oid::new(KERBEROS_MECHANISM);
        let token = Buffer::new(token);
        let flags = MUTUAL_AND_INTEGRITY_FLAGS;
        let own = credentials.handle;
        let context = &mut self.handle;
        let mut seconds = 0;
        let none = null_mut();

        // SAFETY: the inputs are valid during the call, and each `none` is an optional argument.
        let (status, reply) = call_with_output(|gss, minor, output| unsafe {
            (gss.gss_init_sec_context)(
                minor,
                own,
                context,
                target.0,
                &mechanism,
                flags,
                0,
                none,
                &token,
                none,
                output,
                none,
                &mut seconds,
            )
        })?;

        self.is_complete = status & CONTINUE_NEEDED == 0;
        self.lifetime = Duration::from_secs(seconds.into());
        Ok(reply)
    }

    /// Processes a token of the initiator, and returns the token to send, which may be empty.
    pub(super) fn accept(&mut self, keys: &Credentials, token: &[u8]) -> Result<Vec<u8>, String> {
        let token = Buffer::new(token);
        let mut name = Name(null_mut());
        let context = &mut self.handle;
        let none = null_mut();

        // SAFETY: the inputs are valid during the call, and each `none` is an optional argument.
        let (status, reply) = call_with_output(|gss, minor, output| unsafe {
            (gss.gss_accept_sec_context)(
                minor,
                context,
                keys.handle,
                &token,
                none,
                &mut name.0,
                none,
                output,
                none,
                none,
                none,
            )
        })?;
        if status & CONTINUE_NEEDED != 0 {
            return Err("the first token is not a Kerberos ticket".to_owned());
        }

        self.initiator = name.text()?;
        self.is_complete = true;
        Ok(reply)
    }

    /// Returns the principal whose key has decrypted the initiator's ticket.
    pub(super) fn acceptor(&self) -> Result<String, String> {
        let (mut name, none) = (Name(null_mut()), null_mut());
        // SAFETY: the context is valid or null, and each `none` is an optional output.
        call(|gss, minor| unsafe {
            let inquire = gss.gss_inquire_context;
            inquire(
                minor,
                self.handle,
                none,
                &mut name.0,
                none,
                none,
                none,
                none,
                none,
            )
        })?;
        name.text()
    }

    /// Adds an integrity check to `message`.
    pub(super) fn wrap(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
        // SAFETY: the context is valid or null, and the confidentiality state is optional.
        let wrapped = call_with_output(|gss, minor, output| unsafe {
            (gss.gss_wrap)(
                minor,
                self.handle,
                0,
                0,
                &Buffer::new(message),
                null_mut(),
                output,
            )
        });
        Ok(wrapped?.1)
    }

    /// Verifies a wrapped token and returns its message.
    pub(super) fn unwrap(&mut self, token: &[u8]) -> Result<Vec<u8>, String> {
        let none = null_mut();
        // SAFETY: the context is valid or null, and the last two outputs are optional.
        let message = call_with_output(|gss, minor, output| unsafe {
            (gss.gss_unwrap)(minor, self.handle, &Buffer::new(token), output, none, none)
        });
        Ok(message?.1)
    }
}

impl Drop for SecurityContext {
    fn drop(&mut self) {
        // SAFETY: the handle is valid or null, and is not used again.
        let _ = call(|gss, minor| unsafe {
            (gss.gss_delete_sec_context)(minor, &mut self.handle, null_mut())
        });
    }
}
