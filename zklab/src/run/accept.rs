//! The file of `--accept`: the known bugs, with their signatures and the servers that have them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::Deserialize;

use crate::report::analysis::root_cause::{ServerProduct, ServerRelease};

/// A known bug.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct KnownBug {
    pub(super) note: String,
    signatures: Vec<String>,
    /// The server that has the bug, or `None` for any.
    server: Option<ServerProduct>,
    /// The releases of that server that have the bug, or `None` for all.
    releases: Option<Vec<ReleaseRange>>,
}

/// One release such as `3.9.3`, or an inclusive range such as `3.6.0..3.6.2` or `..3.5.9`.
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
struct ReleaseRange(RangeInclusive<[u32; 3]>);

/// Parses a release such as `3.9.3`, and ignores a suffix such as `-beta`.
fn parse_release(text: &str) -> Option<[u32; 3]> {
    let numbers = text
        .trim()
        .split('-')
        .next()?
        .split('.')
        .map(|it| it.parse().ok());
    numbers.collect::<Option<Vec<u32>>>()?.try_into().ok()
}

impl TryFrom<String> for ReleaseRange {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let (first, last) = text.split_once("..").unwrap_or((&text, &text));
        let bound = |end: &str, open| match end {
            "" if !text.is_empty() => Some([open; 3]),
            _ => parse_release(end).filter(|_| !end.contains('-')),
        };
        match (bound(first, 0), bound(last, u32::MAX)) {
            (Some(first), Some(last)) if first <= last => Ok(Self(first..=last)),
            _ => Err(format!(
                "{text:?} is not a release such as 3.9.3, or a range such as 3.6.0..3.6.2"
            )),
        }
    }
}

impl KnownBug {
    /// Returns true if this bug can make `server` show `signature`.
    pub(super) fn explains(&self, signature: &str, server: &ServerRelease) -> bool {
        let release = parse_release(&server.version);
        let includes = |range: &ReleaseRange| release.is_some_and(|it| range.0.contains(&it));
        self.signatures.iter().any(|it| it == signature)
            && self.server.is_none_or(|product| product == server.product)
            && self
                .releases
                .as_ref()
                .is_none_or(|all| all.iter().any(includes))
    }

    fn validate(&self) -> Result<(), String> {
        let Some(first) = self.signatures.first() else {
            return Err(format!("the bug {:?} has no signature", self.note));
        };
        let is_invalid = |it: &&String| !it.contains('/') || it.contains([' ', '*']);
        if let Some(signature) = self.signatures.iter().find(is_invalid) {
            Err(format!(
                "{signature:?} is not a signature of the form RULE/STEP"
            ))
        } else if self.note.trim().is_empty() {
            Err(format!("the signature {first} has no note"))
        } else if self.releases.is_some() && self.server.is_none() {
            Err(format!(
                "the bug {:?} has releases, but no server",
                self.note
            ))
        } else {
            Ok(())
        }
    }
}

/// Parses `[[bug]]` tables, and lines `"SIGNATURE" = "note"`, which apply to every server.
pub(super) fn parse(text: &str) -> Result<Vec<KnownBug>, String> {
    #[derive(Deserialize)]
    struct Tables {
        #[serde(default)]
        bug: Vec<KnownBug>,
    }

    let describe = |error: toml::de::Error| error.to_string().trim_end().to_owned();
    let mut bugs = toml::from_str::<Tables>(text).map_err(describe)?.bug;

    let lines: BTreeMap<toml::Spanned<String>, toml::Value> =
        toml::from_str(text).map_err(describe)?;
    for (key, note) in lines.into_iter().filter(|(key, _)| key.get_ref() != "bug") {
        let toml::Value::String(note) = note else {
            let line = text[..key.span().end].lines().count();
            return Err(format!(
                "line {line}: expected a note in quotes, or a [[bug]] table"
            ));
        };
        bugs.push(KnownBug {
            note,
            signatures: vec![key.into_inner()],
            server: None,
            releases: None,
        });
    }

    for bug in &bugs {
        bug.validate()?;
    }
    Ok(bugs)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUG: &str = "[[bug]]\nnote = 'x'\nsignatures = ['a/DIFF']\n";

    fn server(product: ServerProduct, version: &str) -> ServerRelease {
        ServerRelease {
            product,
            version: version.to_owned(),
        }
    }

    #[test]
    fn bug_applies_only_to_its_server_and_releases() {
        let text = format!(
            "\u{feff}'a/DIFF' = 'any'\n{BUG}server = 'apache'\nreleases = ['..3.5.9', '3.6.1..3.6.2', '3.9.3', '3.11.0..']"
        );
        let bugs = parse(&text.replace('\n', "\r\n")).unwrap();
        for release in (4..13).flat_map(|minor| (0..12).map(move |patch| (minor, patch))) {
            let version = format!("3.{}.{}-abc", release.0, release.1);
            let is_listed = matches!(release, (4 | 11.., _) | (5, ..=9) | (6, 1 | 2) | (9, 3));
            let [apache, zkd] =
                [ServerProduct::Apache, ServerProduct::Zkd].map(|it| server(it, &version));
            assert_eq!(bugs[0].explains("a/DIFF", &apache), is_listed, "{version}");
            assert!(!bugs[0].explains("a/DIFF", &zkd) && !bugs[0].explains("a/SNAP", &apache));
            assert!(bugs[1].explains("a/DIFF", &zkd));
        }
        assert!(!bugs[0].explains("a/DIFF", &server(ServerProduct::Apache, "")));
    }

    #[test]
    fn invalid_file_is_rejected() {
        for (text, reason) in [
            ("'unknown cause' = 'x'", "is not a signature"),
            ("'a/*' = 'x'", "is not a signature"),
            ("'a/DIFF' = ' '", "has no note"),
            ("\n'a/DIFF' = true", "line 2"),
            ("a/DIFF", "line 1"),
            (&format!("{BUG}release = []"), "unknown field"),
            (&format!("{BUG}server = 'etcd'"), "apache"),
            (&format!("{BUG}releases = ['3.9.3']"), "no server"),
            (&format!("{BUG}releases = ['3.9']"), "line 4"),
            (&format!("{BUG}releases = ['3.6.0-3.6.2']"), "not a release"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn shipped_file_only_claims_a_resemblance_for_named_releases() {
        let file = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../configs/apache-signatures.toml"
        );
        let bugs = parse(&std::fs::read_to_string(file).unwrap()).unwrap();
        assert!(!bugs.is_empty());
        for bug in bugs {
            assert!(bug.note.starts_with("resembles ZOOKEEPER-") && bug.releases.is_some());
        }
    }
}
