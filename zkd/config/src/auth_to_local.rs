//! The `security.auth_to_local` rules, which map a Kerberos principal to a short name. They use
//! Hadoop's syntax, as in Apache ZooKeeper.
//!
//! A rule is either supported in full or rejected. Regular expressions with lookaround or
//! backreferences are rejected. Apache counterpart: `KerberosName`.

use regex::bytes::{Regex, RegexBuilder};

/// Syntax of one rule: `DEFAULT` or `RULE:[parts:format](pattern)s/from/to/g`. Only the bracketed
/// part is required.
const RULE_SYNTAX: &str = r"(?x)
    ^\s* (?: DEFAULT | RULE:\[ (?<parts>\d+) : (?<format>[^\]]*) \]
    (?: \( (?<fits>[^)]*) \) )?
    (?: s/ (?<from>[^/]*) / (?<to>[^/]*) / (?<all>g)? )? )";

/// The names of POSIX character classes in Java's `\p{Name}`.
const POSIX_CLASSES: [&str; 13] = [
    "Alnum", "Alpha", "ASCII", "Blank", "Cntrl", "Digit", "Graph", "Lower", "Print", "Punct",
    "Space", "Upper", "XDigit",
];

/// A list of `auth_to_local` rules. The first one that matches applies.
#[derive(Debug)]
pub struct AuthToLocalRules(Vec<Rule>);

#[derive(Debug)]
enum Rule {
    /// Maps a principal of the default realm to its name, without host and realm.
    Default,
    Custom {
        /// Number of components that the principal must have, not counting the realm.
        parts: usize,
        /// `$0` is the realm, `$1` the name, `$2` the host.
        format: String,
        /// Pattern that the formatted name must match.
        pattern: Option<Regex>,
        substitution: Option<Substitution>,
    },
}

#[derive(Debug)]
struct Substitution {
    from: Regex,
    to: String,
    is_global: bool,
}

impl AuthToLocalRules {
    /// Parses a sequence of rules, optionally separated by whitespace. Returns `None` on a syntax
    /// error.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let syntax = regex::Regex::new(RULE_SYNTAX).ok()?;
        let mut rest = text.trim();
        let mut rules = Vec::new();
        while !rest.is_empty() {
            let found = syntax.captures(rest)?;
            let part = |name| found.name(name).map(|part| part.as_str());
            rules.push(match part("format") {
                None => Rule::Default,
                Some(format) => Rule::Custom {
                    parts: part("parts")?.parse().ok()?,
                    format: format.to_owned(),
                    pattern: match part("fits") {
                        None => None,
                        Some(fits) => {
                            Some(compile(&format!(r"\A(?:{})\z", convert_pattern(fits)))?)
                        }
                    },
                    substitution: match part("from") {
                        None => None,
                        Some(from) => Some(Substitution {
                            from: compile(&convert_pattern(from))?,
                            to: convert_replacement(part("to")?),
                            is_global: part("all").is_some(),
                        }),
                    },
                },
            });
            rest = &rest[found[0].len()..];
        }
        Some(Self(rules))
    }

    /// Maps a principal to its short name. Returns `None` if no rule matches or if the result
    /// contains `/` or `@`.
    #[must_use]
    pub fn short_name(
        &self,
        (name, host, realm): (&str, Option<&str>, &str),
        default_realm: &str,
    ) -> Option<String> {
        let values: Vec<&str> = [realm, name].into_iter().chain(host).collect();
        let mut rules = self.0.iter();
        let found = rules.find_map(|rule| match rule {
            Rule::Default => (realm == default_realm).then(|| name.to_owned()),
            Rule::Custom {
                parts,
                format,
                pattern,
                substitution,
            } => {
                let base =
                    (*parts + 1 == values.len()).then(|| expand_format(format, &values))??;
                if pattern
                    .as_ref()
                    .is_some_and(|pattern| !pattern.is_match(base.as_bytes()))
                {
                    return None;
                }

                let Some(Substitution {
                    from,
                    to,
                    is_global,
                }) = substitution
                else {
                    return Some(base);
                };
                let count = usize::from(!is_global); // 0 replaces all matches
                String::from_utf8(from.replacen(base.as_bytes(), count, to.as_bytes()).into()).ok()
            }
        });

        found.filter(|name| !name.contains(['/', '@']))
    }
}

/// Substitutes `values` for `$0`, `$1` and `$2` in `format`.
fn expand_format(format: &str, values: &[&str]) -> Option<String> {
    let mut parts = format.split('$');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let digits = part.len() - part.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        let (number, rest) = part.split_at(digits);
        text += values.get(number.parse::<usize>().ok()?)?;
        text += rest;
    }
    Some(text)
}

/// Compiles a pattern. One that ignores case does so only for ASCII letters, as in Java.
fn compile(pattern: &str) -> Option<Regex> {
    let compiled = Regex::new(pattern);
    (compiled.or_else(|_| RegexBuilder::new(pattern).unicode(false).build())).ok()
}

/// Converts a Java pattern to the syntax of the `regex` crate, which has no `\Q...\E`, writes POSIX
/// classes differently, and gives `\<` and `\>` a meaning.
fn convert_pattern(java: &str) -> String {
    let (mut text, mut rest) = (String::new(), java);
    while let Some((before, escaped)) = rest.split_once('\\') {
        text += before;
        let class = escaped.strip_prefix("p{").and_then(|it| it.split_once('}'));
        if let Some(quoted) = escaped.strip_prefix('Q') {
            let literal;
            (literal, rest) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            text += &regex::escape(literal);
        } else if let Some((name, after)) = class.filter(|it| POSIX_CLASSES.contains(&it.0)) {
            text += &format!("[[:{}:]]", name.to_ascii_lowercase());
            rest = after;
        } else {
            let mut chars = escaped.chars();
            match chars.next() {
                Some(c @ ('<' | '>')) => text.push(c),
                other => text.extend(['\\'].into_iter().chain(other)),
            }
            rest = chars.as_str();
        }
    }
    text + rest
}

/// Converts a Java replacement string to the syntax of the `regex` crate. In Java, `$1` is a group
/// regardless of what follows, and a backslash escapes the next character.
fn convert_replacement(java: &str) -> String {
    let mut text = String::new();
    let mut chars = java.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some('$') => text.push_str("$$"),
                other => text.extend(other),
            },
            '$' => match chars.next_if(char::is_ascii_digit) {
                Some(group) => text.push_str(&format!("${{{group}}}")),
                None => text.push_str("$$"),
            },
            other => text.push(other),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_first_matching_rule() {
        let hadoop = "RULE:[2:$1@$0](zk.*@A)s/^zk(.)(.*)@.*/$2$1x/\nRULE:[1:$1;$0](ann;.*)s/n/N/g RULE:[2:$1/$2](odd.*)DEFAULT";
        let cloudera = r"RULE:[1:$1@$0](.*@\QA.B\E$)s/@\QA.B\E$//";
        for (rules, principal, name) in [
            ("DEFAULT", ("bob", None, "A"), Some("bob")),
            ("DEFAULT", ("bob", Some("h"), "A"), Some("bob")),
            ("DEFAULT", ("bob", None, "B"), None),
            (hadoop, ("zk12", Some("h"), "A"), Some("21x")),
            (hadoop, ("zk12", Some("h"), "B"), None),
            (hadoop, ("ann", None, "B"), Some("aNN;B")),
            (hadoop, ("annie", None, "A"), Some("annie")),
            (hadoop, ("odd", Some("h"), "A"), None),
            (cloudera, ("bob", None, "A.B"), Some("bob")),
            (cloudera, ("bob", None, "AxB"), None),
            (
                r"RULE:[2:$1@$0]([nd]n\@.*)s/.*/hdfs/",
                ("dn", Some("h"), "B"),
                Some("hdfs"),
            ),
            (
                r"RULE:[1:$1@$0](.*@b)s/(?i)@B//",
                ("bob", None, "b"),
                Some("bob"),
            ),
            (
                r"RULE:[1:$1](\p{Lower}+\p{Digit})s/[\p{Digit}\<]//",
                ("bob1", None, "B"),
                Some("bob"),
            ),
            ("RULE:[1:$3]", ("bob", None, "A"), None),
            ("RULE:[1:$1]s/b/\\$/", ("bob", None, "B"), Some("$ob")),
        ] {
            let names = AuthToLocalRules::parse(rules).unwrap();
            assert_eq!(
                names.short_name(principal, "A").as_deref(),
                name,
                "{rules}: {principal:?}"
            );
        }
        for wrong in ["default", "RULE:[x:$1]", "RULE:[1:$1](()", "DEFAULT /L"] {
            assert!(AuthToLocalRules::parse(wrong).is_none(), "{wrong}");
        }
    }
}
