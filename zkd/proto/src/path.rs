//! Validation and splitting of znode paths. Apache counterpart: `PathUtils.validatePath`.
//!
//! Paths are plain `&str` everywhere, and only this module validates them. Writes always validate
//! their path. Reads do not, because an invalid path is just a missing znode.

use std::collections::BTreeMap;

/// Root of the reserved subtree.
pub const ZOOKEEPER: &str = "/zookeeper";
/// Root of the quota znodes.
pub const QUOTA: &str = "/zookeeper/quota";
/// The znode that holds the ensemble's member list.
pub const CONFIG: &str = "/zookeeper/config";

/// Returns true if `path` is a valid znode path: it is absolute, and has no empty, `.` or `..`
/// component, no trailing slash and no forbidden character (docs/reference/protocol.md, "Paths").
#[must_use]
pub fn is_valid(path: &str) -> bool {
    if path == "/" {
        return true;
    }
    let Some(rest) = path.strip_prefix('/') else {
        return false;
    };
    // Without an early exit, this loop checks many bytes at once.
    let is_printable_ascii = rest
        .bytes()
        .fold(true, |all, byte| all & (b' '..=b'~').contains(&byte));
    components(rest.as_bytes()).all(|part| !matches!(part, b"" | b"." | b".."))
        && (is_printable_ascii || rest.chars().all(is_allowed))
}

/// Splits `path` at each slash.
#[inline]
#[doc(hidden)]
pub fn components(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(path);
    std::iter::from_fn(move || {
        let (first, others) = rest?.split_at(first_component_len(rest?));
        rest = others.get(1..);
        Some(first)
    })
}

/// Returns the number of bytes before the first slash. Every request needs this several times, so
/// it compares eight bytes at once.
#[inline]
fn first_component_len(path: &[u8]) -> usize {
    const EACH_BYTE: u64 = u64::from_le_bytes([1; 8]);
    let mut rest = path;
    while let Some((word, after)) = rest.split_first_chunk() {
        let zeroed = u64::from_le_bytes(*word) ^ (EACH_BYTE * u64::from(b'/'));
        // The lowest bit that remains belongs to the first zero byte.
        let slashes = zeroed.wrapping_sub(EACH_BYTE) & !zeroed & (EACH_BYTE << 7);
        if slashes != 0 {
            return path.len() - rest.len() + slashes.trailing_zeros() as usize / 8;
        }
        rest = after;
    }
    path.len() - rest.len() + rest.iter().take_while(|&&byte| byte != b'/').count()
}

/// Returns true if `c` may appear in a path. Java validates UTF-16 units and rejects surrogates,
/// which excludes all characters above U+FFFF.
fn is_allowed(c: char) -> bool {
    !matches!(c, '\u{0}'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..='\u{ffff}')
        && c <= '\u{ffff}'
}

/// Returns the parent path: `/a` for `/a/b`, and `/` for `/a`. Returns `None` for the root and for
/// a path without a slash.
#[must_use]
pub fn parent(path: &str) -> Option<&str> {
    match path.rfind('/')? {
        0 if path.len() == 1 => None,
        0 => Some("/"),
        at => Some(&path[..at]),
    }
}

/// Returns the last component of `path`, as `getChildren` lists it.
#[must_use]
pub fn name(path: &str) -> &str {
    path.rfind('/').map_or(path, |at| &path[at + 1..])
}

/// The lengths of a set of paths, which narrow the search for the ancestors of a path in that set.
/// Looking up every ancestor would take time quadratic in the path's depth.
#[derive(Debug, Default)]
pub struct PathLengths {
    counts: BTreeMap<usize, usize>,
}

impl PathLengths {
    /// Records that a path of `len` bytes has entered the set.
    pub fn add(&mut self, len: usize) {
        *self.counts.entry(len).or_default() += 1;
    }

    /// Records that a path of `len` bytes has left the set.
    pub fn remove(&mut self, len: usize) {
        match self.counts.get_mut(&len) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.counts.remove(&len),
        }
    }

    /// Returns true if the set has no path.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// Returns the ancestors of `path` that are as long as a path of the set, nearest first.
    pub fn ancestors<'p>(&self, path: &'p str) -> impl Iterator<Item = &'p str> {
        let lengths = self.counts.range(..path.len()).rev().map(|(len, _)| *len);
        let is_ancestor = move |len: &usize| match len {
            0 => false,
            1 => path.starts_with('/'),
            _ => path.as_bytes()[*len] == b'/',
        };
        lengths.filter(is_ancestor).map(move |len| &path[..len])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_paths() {
        for path in [
            "/",
            "/a",
            "/a/b",
            "/a b",
            "/\u{a0}",
            "/\u{200b}",
            "/..f",
            "/.f.",
            "/a/...",
            "/é",
        ] {
            assert!(is_valid(path), "{path:?}");
        }
    }

    #[test]
    fn rejects_invalid_paths() {
        for path in [
            "", "a", "a/b", "/a/", "//", "/a//b", "/.", "/a/.", "/..", "/a/../b", "/\u{0}",
            "/\u{1f}", "/\u{7f}",
        ] {
            assert!(!is_valid(path), "{path:?}");
        }
        for path in [
            "/\u{9f}",
            "/\u{e000}",
            "/\u{f8ff}",
            "/\u{fff0}",
            "/\u{fffd}",
            "/\u{10000}",
        ] {
            assert!(!is_valid(path), "{path:?}");
        }
    }

    #[test]
    fn components_are_those_of_a_plain_split() {
        let mut prng = crate::prng::Prng::new(1);
        for _ in 0..20_000 {
            let len = prng.below(40);
            let path = Vec::from_iter((0..len).map(|_| *prng.pick(b"/.0a\0\x80\xae\xaf\xb0\xff")));
            assert!(
                components(&path).eq(path.split(|&byte| byte == b'/')),
                "{path:?}"
            );
        }
    }

    #[test]
    fn split() {
        assert_eq!(parent("/a/b"), Some("/a"));
        assert_eq!(parent("/a"), Some("/"));
        assert_eq!(parent("/"), None);
        assert_eq!(name("/a/b"), "b");
        assert_eq!(name("/"), "");
    }

    #[test]
    fn only_ancestors_of_a_known_length_are_candidates() {
        let mut lengths = PathLengths::default();
        for len in [0, 1, 2, 3, 4, 4, 6, 8000] {
            lengths.add(len);
        }
        lengths.remove(4);
        lengths.remove(6);

        let deep = "/a".repeat(4000);
        assert_eq!(
            Vec::from_iter(lengths.ancestors(&deep)),
            ["/a/a", "/a", "/"]
        );
        assert_eq!(Vec::from_iter(lengths.ancestors("/é/b")), ["/é", "/"]);
        assert_eq!(lengths.ancestors("/").count(), 0);
    }
}
