//! Unmaps the pages of the program that only its start needed.
//!
//! The code of the command line, the configuration and the recovery is spread over the executable,
//! and the kernel maps the neighbors of each page that is touched. A server would keep about 2 MiB
//! resident that it never uses again. Pages that it does use are mapped again from the page cache.

use std::ops::Range;
use std::{env, fs};

use nix::libc::{MADV_DONTNEED, madvise};

/// Unmaps the executable's pages that are equal to the file. Does nothing without `/proc`.
#[expect(unsafe_code, reason = "madvise has no safe wrapper")]
pub(crate) fn release() {
    let (Ok(smaps), Ok(program)) = (fs::read_to_string("/proc/self/smaps"), env::current_exe())
    else {
        return;
    };
    for range in unmodified_mappings(&smaps, &program.to_string_lossy()) {
        // SAFETY: the mapping is read-only and has no private copy of a page, so the next access
        // reads the same bytes from the file.
        unsafe { madvise(range.start as *mut _, range.len(), MADV_DONTNEED) };
    }
}

/// Returns the read-only mappings of `file` in which neither the loader nor a debugger has written.
fn unmodified_mappings(smaps: &str, file: &str) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    let mut current = None;
    for line in smaps.lines() {
        let (first, rest) = line.split_once(' ').unwrap_or_default();
        if let Some((start, end)) = first.split_once('-') {
            let address = |text| usize::from_str_radix(text, 16).ok();
            let is_candidate = rest.starts_with("r-") && rest.ends_with(&format!(" {file}"));
            current = address(start).zip(address(end)).filter(|_| is_candidate);
        } else if matches!(first, "Anonymous:" | "Swap:") && rest.trim() != "0 kB" {
            current = None;
        } else if first == "VmFlags:" {
            found.extend(current.take().map(|(start, end)| start..end));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unmodified_read_only_mappings_of_the_program_are_released() {
        let released = |access: &str, file: &str, anonymous_kb: u32, swap_kb: u32| {
            let smaps = format!(
                "1000-3000 {access} 00000000 fe:00 7    {file}\nRss:   8 kB\n\
                 Anonymous:   {anonymous_kb} kB\nSwap:   {swap_kb} kB\nVmFlags: rd mr\n"
            );
            unmodified_mappings(&smaps, "/my bin/zkd").pop()
        };
        assert_eq!(released("r-xp", "/my bin/zkd", 0, 0), Some(0x1000..0x3000));
        assert_eq!(released("r--p", "/my bin/zkd", 0, 0), Some(0x1000..0x3000));
        assert_eq!(released("r--p", "/my bin/zkd", 4, 0), None, "relocated");
        assert_eq!(released("r--p", "/my bin/zkd", 0, 4), None, "swapped out");
        assert_eq!(released("rw-p", "/my bin/zkd", 0, 0), None, "writable");
        assert_eq!(released("r-xp", "/lib/libc.so.6", 0, 0), None);
    }
}
