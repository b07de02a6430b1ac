//! Finds the variables that a shell command passes to its program, as in `TOKEN=x ./check`.

use std::sync::LazyLock;

use regex::Regex;
use zklab_base::error::LabError;

/// A leading assignment of a literal value, with the blanks after it. The shell expands nothing in
/// such a value, so it is data and not a part of the script.
static ASSIGNMENT: LazyLock<Regex> = LazyLock::new(|| {
    let literal = r#"(?:[^\s'"\\$`;&|()<>]|'[^']*'|"[^"$`\\]*")+"#;
    let pattern = format!(r"^((?:env +)?([A-Za-z_]\w*)=)({literal})([ \t]+)");
    Regex::new(&pattern).expect("the pattern is valid")
});

/// Replaces the value of each variable before a command's program. `replace` gets the name, and the
/// value with its quotes.
pub(super) fn replace_assigned_values(
    command: &str,
    mut replace: impl FnMut(&str, &str) -> Result<String, LabError>,
) -> Result<String, LabError> {
    let mut replaced = String::new();
    let mut rest = command;
    while let Some(found) = ASSIGNMENT.captures(rest) {
        let (whole, [start, name, value, blanks]) = found.extract();
        replaced.extend([start, &replace(name, value)?, blanks]);
        rest = &rest[whole.len()..];
    }
    Ok(replaced + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_literal_variables_of_the_program_are_replaced() {
        for (command, expected) in [
            ("A=1 B='x y'z  ./check C=2", "A=_ B=_  ./check C=2"),
            ("env A=\"x y\" true", "env A=_ true"),
            ("i=0; while true; do :; done", "i=0; while true; do :; done"),
            ("A=$ZK_HOSTS ./check", "A=$ZK_HOSTS ./check"),
            ("./check A=1 x", "./check A=1 x"),
        ] {
            let replaced = replace_assigned_values(command, |_, _| Ok("_".to_owned()));
            assert_eq!(replaced.unwrap(), expected);
        }
    }
}
