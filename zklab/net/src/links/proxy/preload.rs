//! Shared library that lets the lab replace the addresses in a program's `bind` and `connect` calls.
//!
//! `build.rs` compiles this file as a crate of its own, and the lab names the result in
//! `LD_PRELOAD`. It links no C library, so it loads into a program with any version of glibc or
//! musl. `routes` describes the protocol.

#![cfg_attr(not(clippy), no_std)]
#![expect(unsafe_code, reason = "replaces functions of the C library")]

use core::ffi::{c_char, c_int, c_long, c_ulong};

#[cfg(target_arch = "x86_64")]
const SYSCALLS: [c_long; 2] = [49, 42];
#[cfg(any(target_arch = "aarch64", target_arch = "riscv64"))]
const SYSCALLS: [c_long; 2] = [200, 203];
const SYS_BIND: c_long = SYSCALLS[0];
const SYS_CONNECT: c_long = SYSCALLS[1];

const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;
const SOCK_DGRAM_CLOEXEC: c_int = 2 | 0o2_000_000;
const SOCK_STREAM: c_int = 1;
const SOL_SOCKET: c_int = 1;
const SO_TYPE: c_int = 3;
const POLLIN: i16 = 1;
/// Sizes of `struct sockaddr_in` and `struct sockaddr_in6`.
const SOCKADDR_BYTES: [usize; 2] = [16, 28];
/// Prefix of an IPv4 address on an IPv6 socket, which is what Java uses.
const IPV4_MAPPED_PREFIX: [u8; 12] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff];
/// First two octets of the addresses of nodes and of applications.
const LAB_PREFIXES: [[u8; 2]; 2] = [[127, 77], [127, 76]];
/// Time after which a request is repeated.
const RETRY_MS: c_int = 1000;

#[repr(C)]
struct PollFd(c_int, i16, i16);

unsafe extern "C" {
    fn getenv(name: *const c_char) -> *const c_char;
    fn atoi(text: *const c_char) -> c_int;
    fn syscall(number: c_long, ...) -> c_long;
    fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int;
    fn getsockopt(fd: c_int, level: c_int, name: c_int, value: *mut c_int, size: *mut u32)
    -> c_int;
    fn send(fd: c_int, bytes: *const u8, length: usize, flags: c_int) -> isize;
    fn recv(fd: c_int, bytes: *mut u8, length: usize, flags: c_int) -> isize;
    fn poll(fds: *mut PollFd, count: c_ulong, timeout_ms: c_int) -> c_int;
    fn close(fd: c_int) -> c_int;
}

// A program without a C library, such as a position-independent Go program, never calls this
// library. With weak references, the dynamic linker still starts it.
#[cfg(not(clippy))]
core::arch::global_asm!(
    ".weak getenv, atoi, syscall, socket, getsockopt, send, recv, poll, close",
    ".weak abort, memcpy, memset, memcmp, bcmp",
);

#[unsafe(no_mangle)]
unsafe extern "C" fn bind(fd: c_int, address: *const u8, length: u32) -> c_int {
    // SAFETY: the caller follows the contract of bind(2).
    unsafe { call(SYS_BIND, b'b', fd, address, length as usize) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn connect(fd: c_int, address: *const u8, length: u32) -> c_int {
    // SAFETY: the caller follows the contract of connect(2).
    unsafe { call(SYS_CONNECT, b'c', fd, address, length as usize) }
}

/// Returns the default options of GCC's `AddressSanitizer`, which otherwise exits if a library
/// precedes its own. This library replaces no allocator function, so the order does not matter.
#[unsafe(no_mangle)]
extern "C" fn __asan_default_options() -> *const c_char {
    c"verify_asan_link_order=0".as_ptr()
}

/// Makes the system call with the address that the lab chooses. `address` must be null, or point
/// to `length` readable bytes.
unsafe fn call(number: c_long, kind: u8, fd: c_int, address: *const u8, length: usize) -> c_int {
    let mut copy = [0; SOCKADDR_BYTES[1]];
    let copied = length.min(copy.len());
    if !address.is_null() {
        // SAFETY: both buffers have at least `copied` bytes.
        unsafe { address.copy_to_nonoverlapping(copy.as_mut_ptr(), copied) };
    }
    let (address, length) = match lab_address_offset(&copy) {
        Some(at) if is_stream(fd) => {
            let mut message = [kind; 7];
            message[1..3].copy_from_slice(&copy[2..4]);
            message[3..].copy_from_slice(&copy[at..at + 4]);
            if !exchange(&mut message) {
                return -1;
            }
            copy[2..4].copy_from_slice(&message[1..3]);
            copy[at..at + 4].copy_from_slice(&message[3..]);
            (copy.as_ptr(), copied)
        }
        _ => (address, length),
    };
    // SAFETY: the kernel validates the arguments, and `copy` outlives the call.
    unsafe { syscall(number, c_long::from(fd), address, length) as c_int }
}

/// Returns true for a TCP socket. The lab carries no other kind.
fn is_stream(fd: c_int) -> bool {
    let (mut kind, mut size) = (0, 4);
    // SAFETY: both pointers refer to live integers, and `size` is the size of `kind`.
    unsafe { getsockopt(fd, SOL_SOCKET, SO_TYPE, &raw mut kind, &raw mut size) };
    kind == SOCK_STREAM
}

/// Returns the offset of the IPv4 address in a `struct sockaddr`, if it belongs to a lab.
fn lab_address_offset(address: &[u8; SOCKADDR_BYTES[1]]) -> Option<usize> {
    let at = match u16::from_ne_bytes([address[0], address[1]]) {
        AF_INET => 4,
        AF_INET6 if address[8..20] == IPV4_MAPPED_PREFIX => 20,
        _ => return None,
    };
    LAB_PREFIXES
        .contains(&[address[at], address[at + 1]])
        .then_some(at)
}

/// Replaces a request with the lab's response. Returns false, with `errno` set, if that fails.
fn exchange(message: &mut [u8; 7]) -> bool {
    // SAFETY: each pointer is a C string or a live buffer of the given length, and the function
    // closes only its own socket.
    unsafe {
        let port = getenv(c"ZKLAB_PROXY_PORT".as_ptr());
        if port.is_null() {
            return true;
        }

        // A `struct sockaddr_in` for the lookup port on 127.0.0.1.
        let mut lab = [0; SOCKADDR_BYTES[0]];
        lab[..2].copy_from_slice(&AF_INET.to_ne_bytes());
        lab[2..4].copy_from_slice(&(atoi(port) as u16).to_be_bytes());
        lab[4..8].copy_from_slice(&[127, 0, 0, 1]);

        let fd = socket(AF_INET.into(), SOCK_DGRAM_CLOEXEC, 0);
        if fd < 0 {
            return false;
        }

        // The raw system call bypasses this library's own `connect`.
        let mut is_ok = syscall(SYS_CONNECT, c_long::from(fd), lab.as_ptr(), lab.len()) == 0;
        while is_ok {
            is_ok = send(fd, message.as_ptr(), message.len(), 0) > 0;
            if is_ok && poll(&mut PollFd(fd, POLLIN, 0), 1, RETRY_MS) > 0 {
                is_ok = recv(fd, message.as_mut_ptr(), message.len(), 0) > 0;
                break;
            }
        }

        close(fd);
        is_ok
    }
}

#[cfg(not(clippy))]
#[panic_handler]
fn on_panic(_: &core::panic::PanicInfo<'_>) -> ! {
    unsafe extern "C" {
        safe fn abort() -> !;
    }
    abort()
}
