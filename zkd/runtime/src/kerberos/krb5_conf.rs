//! Lets MIT Kerberos read an indented `krb5.conf` as Java does.
//!
//! The library skips everything before the first section header that is not indented, and knows no
//! indented `include`. Java trims every line. Only a file that would lose lines is copied, because
//! the library notices later edits of an original.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// Maximum depth of nested `include` lines, which may form a cycle.
const INCLUDE_DEPTH_MAX: usize = 4;

/// Function that stores a text, and returns a path from which the library can read it.
type StoreText<'a> = &'a mut dyn FnMut(&str) -> io::Result<String>;

/// Returns the path of a copy without indentation, if the file or one that it includes needs that.
pub(super) fn unindented_copy(path: &Path, store: StoreText<'_>) -> io::Result<Option<String>> {
    copy_at_depth(path, 0, store)
}

fn copy_at_depth(path: &Path, depth: usize, store: StoreText<'_>) -> io::Result<Option<String>> {
    // The library reports a file that cannot be read.
    let Some(bytes) = crate::config_files::read_bytes(path)
        .ok()
        .filter(|_| depth <= INCLUDE_DEPTH_MAX)
    else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(&bytes);
    let first_header = text.lines().find(|line| line.trim_start().starts_with('['));
    let mut needs_copy = first_header.is_some_and(|line| !line.starts_with('['));

    let mut lines = Vec::new();
    for line in text.lines() {
        let Some(files) = included_files(line.trim()) else {
            lines.push(line.trim().to_owned());
            continue;
        };
        needs_copy |= line.starts_with(char::is_whitespace);
        for file in files {
            let copy = copy_at_depth(&file, depth + 1, store)?;
            needs_copy |= copy.is_some();
            let name = copy.unwrap_or_else(|| file.display().to_string());
            lines.push(format!("include {name}"));
        }
    }

    if !needs_copy {
        return Ok(None);
    }
    let copy = lines.join("\n") + "\n";
    store(&copy).map(Some)
}

/// Returns the files of an `include` or `includedir` line, by the rules of krb5.conf(5).
fn included_files(line: &str) -> Option<Vec<PathBuf>> {
    let is_included = |name: &str| {
        let is_word = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
        let has_suffix = Path::new(name).extension().is_some_and(|it| it == "conf");
        name.chars().all(is_word) || has_suffix && !name.starts_with('.')
    };
    match line.split_once([' ', '\t'])? {
        ("include", file) => Some(vec![file.trim().into()]),
        ("includedir", directory) => {
            let entries = fs::read_dir(directory.trim()).ok()?.flatten();
            let entries = entries.filter(|it| it.file_name().to_str().is_some_and(is_included));
            let mut files: Vec<_> = entries.map(|entry| entry.path()).collect();
            files.sort();
            Some(files)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_that_would_lose_lines_is_copied() {
        let directory = tempfile::tempdir().unwrap();
        let name = directory.path().display().to_string();
        for (file, text) in [("a.conf", " [a]"), ("b", "[b]"), ("c.bak", " [c]")] {
            fs::write(directory.path().join(file), text).unwrap();
        }
        for (text, expected) in [
            ("[x]\n  k = v\n  [y]\ninclude @/b", None),
            ("include @/main.ini", None),
            ("# c\n\t[x]\n  k = v\n[y]", Some("<# c\n[x]\nk = v\n[y]\n>")),
            (" include @/b", Some("<include @/b\n>")),
            ("includedir @", Some("<include <[a]\n>\ninclude @/b\n>")),
        ] {
            let path = directory.path().join("main.ini");
            fs::write(&path, text.replace('@', &name)).unwrap();
            let copy = unindented_copy(&path, &mut |text| Ok(format!("<{text}>")));
            assert_eq!(copy.unwrap(), expected.map(|it| it.replace('@', &name)));
        }
    }
}
