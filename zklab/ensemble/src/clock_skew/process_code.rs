//! Writes to the read-only code of a stopped child process.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::Instant;

use nix::errno::Errno;
use nix::libc;

const WORD_BYTES: usize = size_of::<usize>();

/// Writes `bytes` at `address` in the process of a stopped thread, and reads them back.
///
/// `/proc` comes first, because it also works while a debugger is attached. Hardened hosts mount it
/// read-only, or allow such writes only to a tracer.
pub(super) fn write(
    thread: i32,
    address: usize,
    bytes: &[u8],
    deadline: Instant,
) -> io::Result<()> {
    let path = format!("/proc/{thread}/mem");
    let memory = File::open(&path)?;
    let writable = File::options().write(true).open(&path);
    writable
        .and_then(|file| file.write_all_at(bytes, address as u64))
        .or_else(|_| write_as_tracer(thread, &memory, address, bytes, deadline))?;
    let mut read = vec![0; bytes.len()];
    memory.read_exact_at(&mut read, address as u64)?;
    if read != bytes {
        return Err(io::Error::other("the patch could not be verified"));
    }
    Ok(())
}

fn write_as_tracer(
    thread: i32,
    memory: &File,
    address: usize,
    bytes: &[u8],
    deadline: Instant,
) -> io::Result<()> {
    // ptrace writes whole words, so preserve the bytes around the range.
    let offset = address % WORD_BYTES;
    let mut words = vec![0; (offset + bytes.len()).next_multiple_of(WORD_BYTES)];
    memory.read_exact_at(&mut words, (address - offset) as u64)?;
    words[offset..][..bytes.len()].copy_from_slice(bytes);

    let ptrace = |request, address: usize, data: usize| loop {
        #[expect(unsafe_code, reason = "calls ptrace(2)")]
        // SAFETY: none of the requests below accesses the memory of this process.
        let result = Errno::result(unsafe { libc::ptrace(request, thread, address, data) });
        // After a detach, the thread takes a moment to return to its stop.
        if result != Err(Errno::ESRCH) || Instant::now() > deadline {
            return result.map(drop);
        }
        std::thread::yield_now();
    };

    ptrace(libc::PTRACE_SEIZE, 0, 0)?;
    let addresses = (address - offset..).step_by(WORD_BYTES);
    let written = addresses
        .zip(words.as_chunks().0)
        .try_for_each(|(at, word)| ptrace(libc::PTRACE_POKETEXT, at, usize::from_ne_bytes(*word)));
    // Detach even if a write has failed.
    Ok(written.and(ptrace(libc::PTRACE_DETACH, 0, 0))?)
}
