//! Turns a user's text into a part of a file name.

use std::fmt::Write as _;

/// Characters that Windows and GitHub's artifact upload reject in a file name.
const RESERVED: [char; 8] = ['"', ':', '<', '>', '|', '*', '?', '\\'];

/// Replaces slashes with underscores, and percent-encodes reserved and control characters.
#[must_use]
pub fn to_file_name(text: &str) -> String {
    let mut name = String::new();
    for character in text.chars() {
        if character == '/' {
            name.push('_');
        } else if character.is_ascii_control() || RESERVED.contains(&character) {
            let _ = write!(name, "%{:02X}", u32::from(character));
        } else {
            name.push(character);
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_characters_that_a_file_name_cannot_have_change() {
        assert_eq!(to_file_name("größe@a,b c"), "größe@a,b c");
        assert_eq!(to_file_name("../a:b*\n"), ".._a%3Ab%2A%0A");
    }
}
