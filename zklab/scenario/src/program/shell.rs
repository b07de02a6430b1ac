//! Formats the commands that the user can paste into a shell.

use std::ffi::OsString;
use std::path::Path;

/// Joins arguments into a shell command line, with quotes where necessary.
#[must_use]
pub fn shell_join(words: &[OsString]) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./=:,@%+".contains(c);
    let words = words.iter().map(|word| {
        let word = word.to_string_lossy();
        if !word.is_empty() && word.chars().all(is_plain) {
            word.into_owned()
        } else {
            format!("'{}'", word.replace('\'', r"'\''"))
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Formats a path or name as one argument of a shell command, which cannot be read as an option.
pub fn shell_path(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    let is_like_option = path.as_os_str().as_encoded_bytes().starts_with(b"-");
    let parent = Path::new(if is_like_option { "." } else { "" });
    shell_join(&[parent.join(path).into()])
}
