//! Path patterns, in which `*` stands for the parts of a znode's name that differ between runs.

/// Minimum length of a hexadecimal word that counts as a generated id.
const HEX_ID_MIN: usize = 6;
/// Length of a UUID with its hyphens.
const UUID_LEN: usize = 36;

/// Returns the pattern of a path: numbers, UUIDs and hexadecimal ids become `*`.
pub fn of_path(path: &str) -> String {
    let mut pattern = String::new();
    let mut rest = path;
    while let Some(first) = rest.chars().next() {
        let is_word_start = !pattern.ends_with(|last: char| last.is_ascii_alphabetic());
        let variable = generated_part_len(rest, is_word_start);
        if variable == 0 {
            pattern.push(first);
        } else if !pattern.ends_with('*') {
            pattern.push('*');
        }
        rest = &rest[variable.max(first.len_utf8())..];
    }
    pattern
}

/// Returns the length of the generated part at the start of `text`, or 0 if there is none.
fn generated_part_len(text: &str, is_word_start: bool) -> usize {
    let bytes = text.as_bytes();
    let is_uuid_byte = |(at, byte): (usize, &u8)| match at {
        8 | 13 | 18 | 23 => *byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    };
    let uuid = bytes.get(..UUID_LEN);
    if uuid.is_some_and(|uuid| uuid.iter().enumerate().all(is_uuid_byte)) {
        return UUID_LEN;
    }
    let run = |test: fn(&u8) -> bool| bytes.iter().take_while(|byte| test(byte)).count();
    let hex = run(u8::is_ascii_hexdigit);
    if is_word_start && hex >= HEX_ID_MIN && bytes[..hex].iter().any(u8::is_ascii_digit) {
        return hex;
    }
    run(|byte| byte.is_ascii_digit() || *byte == b'*')
}

/// Returns a pattern that matches both patterns, or `None` if their depths differ.
pub fn merge(left: &str, right: &str) -> Option<String> {
    let (left, right): (Vec<_>, Vec<_>) = (left.split('/').collect(), right.split('/').collect());
    let segments = left.iter().zip(&right);
    let segments = segments.map(|(left, right)| if left == right { *left } else { "*" });
    (left.len() == right.len()).then(|| segments.collect::<Vec<_>>().join("/"))
}

/// Returns true if `text` matches a pattern in which `*` stands for any characters.
pub fn is_match(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(mut rest) = text.strip_prefix(parts.next().unwrap_or_default()) else {
        return false;
    };
    let Some(last) = parts.next_back() else {
        return rest.is_empty();
    };
    for part in parts {
        match rest.split_once(part) {
            Some((_, after)) => rest = after,
            None => return false,
        }
    }
    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_names_become_wildcards() {
        for (path, pattern) in [
            ("/locks/lock-0000000012", "/locks/lock-*"),
            (
                "/l/f3a9c0de11b24c7d8e5f6a7b8c9d0e1f__lock__",
                "/l/*__lock__",
            ),
            (
                "/l/_c_abcdefab-1234-4abc-8def-0123456789ab-lock-",
                "/l/_c_*-lock-",
            ),
            ("/facade/node0000000001", "/facade/node*"),
            ("/größe/7", "/größe/*"),
        ] {
            assert_eq!(of_path(path), pattern);
            assert!(is_match(pattern, path), "{pattern}");
        }
    }

    #[test]
    fn patterns_match_and_merge() {
        assert!(!is_match("ab*bc", "abc"));
        assert!(is_match("* /a/*", "create /a/b/c (ephemeral)"));
        assert_eq!(merge("/t/xq/k", "/t/zr/k").as_deref(), Some("/t/*/k"));
        assert_eq!(merge("/t", "/t/k"), None);
    }
}
