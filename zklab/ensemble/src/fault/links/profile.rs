//! Link profiles: base settings for all links of a lab, written in TOML.
//!
//! Nodes are assigned to the sites in turn. `docs/lab/faults.md` describes the format.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use toml::Spanned;
use zklab_base::clock::duration;
use zklab_base::error::{LabError, closest_match};
use zklab_net::links::matrix::{FIRST_NON_NODE_ENDPOINT, LinkMatrix};

use super::change::{LINK_SETTING_NAMES, LINK_SETTINGS, LinkChange};

/// Names and TOML sources of the built-in profiles.
const BUILT_IN: [(&str, &str); 3] = [
    ("lan", include_str!("profiles/lan.toml")),
    ("wan3", include_str!("profiles/wan3.toml")),
    ("lossy", include_str!("profiles/lossy.toml")),
];

/// Keys of a profile other than the link settings, at any level, for typo suggestions.
const KEYS: [&str; 5] = ["sites", "within", "between", "pair", "link"];

/// Base settings for all links of a lab, organized by site.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkProfile {
    /// Name of the built-in profile, or path of the file.
    pub name: String,
    sites: usize,
    within: LinkChange,
    between: LinkChange,
    /// Overrides for pairs of sites, which are numbered from 0.
    pairs: Vec<(usize, usize, LinkChange)>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ProfileFile {
    sites: Option<Spanned<usize>>,
    #[serde(default)]
    within: RawLink,
    #[serde(default)]
    between: RawLink,
    #[serde(default)]
    pair: Vec<RawSitePair>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawSitePair {
    sites: Spanned<[usize; 2]>,
    link: RawLink,
}

/// Unparsed settings of a link by name, with their source positions.
#[derive(Default)]
struct RawLink(BTreeMap<&'static str, Spanned<String>>);

/// Name of a link setting. It is validated during deserialization, so an error has the key's line.
struct SettingName(&'static str);

impl<'de> Deserialize<'de> for SettingName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let key = String::deserialize(deserializer)?;
        match LINK_SETTINGS.iter().find(|setting| setting.name == key) {
            Some(setting) => Ok(Self(setting.name)),
            None => Err(de::Error::unknown_field(
                &key,
                LINK_SETTING_NAMES.as_slice(),
            )),
        }
    }
}

impl<'de> Deserialize<'de> for RawLink {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_struct("RawLink", LINK_SETTING_NAMES.as_slice(), RawLinkVisitor)
    }
}

/// Visitor that reads a [`RawLink`] as serde reads a struct with one optional field per setting:
/// from a table, or from an array of the values in order.
struct RawLinkVisitor;

impl<'de> Visitor<'de> for RawLinkVisitor {
    type Value = RawLink;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("struct RawLink")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut table: A) -> Result<RawLink, A::Error> {
        let mut values = BTreeMap::new();
        while let Some(SettingName(name)) = table.next_key::<SettingName>()? {
            values.insert(name, table.next_value::<Spanned<String>>()?);
        }
        Ok(RawLink(values))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<RawLink, A::Error> {
        let mut values = BTreeMap::new();
        for setting in LINK_SETTINGS {
            if let Some(value) = array.next_element::<Spanned<String>>()? {
                values.insert(setting.name, value);
            }
        }
        Ok(RawLink(values))
    }
}

/// Parse error: byte offset and message.
type ParseError = (usize, String);

impl RawLink {
    fn parse(&self) -> Result<LinkChange, ParseError> {
        let mut change = LinkChange::default();
        for setting in LINK_SETTINGS {
            if let Some(value) = self.0.get(setting.name) {
                setting
                    .kind
                    .parse_into(&mut change, value.get_ref(), parse_time_us)
                    .map_err(|cause| (value.span().start, cause))?;
            }
        }
        Ok(change)
    }
}

fn parse_time_us(text: &str) -> Result<u64, String> {
    duration(text).map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
}

impl LinkProfile {
    /// Returns true if a built-in profile has this name.
    #[must_use]
    pub fn is_built_in(name: &str) -> bool {
        BUILT_IN.iter().any(|(known, _)| *known == name)
    }

    /// Loads the built-in profile with this name, or else the file at this path.
    ///
    /// # Errors
    /// Fails if neither exists, or the file is invalid. The error names the file and line.
    pub fn open(name_or_path: &str) -> Result<Self, LabError> {
        if let Some((name, text)) = BUILT_IN.iter().find(|(name, _)| *name == name_or_path) {
            return Self::parse(name, text);
        }
        match std::fs::read_to_string(name_or_path) {
            Ok(text) => Self::parse(name_or_path, &text),
            Err(error) => {
                let names = BUILT_IN.map(|(name, _)| name);
                let guess = closest_match(name_or_path, names)
                    .map(|name| format!("; did you mean {name}?"))
                    .unwrap_or_default();
                Err(LabError::usage(format!(
                    "unknown link profile {name_or_path:?} ({error}){guess}"
                ))
                .hint(format!("{}, or a TOML file", names.join(", "))))
            }
        }
    }

    fn parse(name: &str, text: &str) -> Result<Self, LabError> {
        Self::from_toml(name, text).map_err(|(at, cause)| {
            let before = text.as_bytes().get(..at).unwrap_or_default();
            let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
            LabError::usage(format!("{name}:{line}: {cause}")).hint(
                "valid keys: sites, within, between, pair; link settings are named as in \
                    `zklab link set`",
            )
        })
    }

    fn from_toml(name: &str, text: &str) -> Result<Self, ParseError> {
        let file: ProfileFile = toml::from_str(text).map_err(|error| {
            let at = error.span().map_or(0, |span| span.start);
            (at, with_suggestion(error.message()))
        })?;

        let sites = file.sites.as_ref().map_or(1, |sites| *sites.get_ref());
        if !(1..=250).contains(&sites) {
            let at = file.sites.map_or(0, |sites| sites.span().start);
            return Err((at, format!("sites must be between 1 and 250, got {sites}")));
        }

        let mut pairs = Vec::new();
        for pair in &file.pair {
            let [a, b] = *pair.sites.get_ref();
            let is_site = |site: usize| (1..=sites).contains(&site);
            if a == b || !is_site(a) || !is_site(b) {
                let cause =
                    format!("{a} and {b} must be two different sites between 1 and {sites}");
                return Err((pair.sites.span().start, cause));
            }
            pairs.push((a - 1, b - 1, pair.link.parse()?));
        }

        Ok(Self {
            name: name.to_owned(),
            sites,
            within: file.within.parse()?,
            between: file.between.parse()?,
            pairs,
        })
    }

    /// Returns the number of sites.
    #[must_use]
    pub fn site_count(&self) -> usize {
        self.sites
    }

    /// Returns the settings for the link between two network slots.
    #[must_use]
    pub fn link_settings(&self, from: usize, to: usize) -> LinkChange {
        let (a, b) = (from % self.sites, to % self.sites);
        if a == b {
            return self.within;
        }
        let matches_sites =
            |(x, y, _): &&(usize, usize, LinkChange)| (*x, *y) == (a, b) || (*x, *y) == (b, a);
        match self.pairs.iter().find(matches_sites) {
            Some((_, _, own)) => own.with_defaults(&self.between),
            None => self.between,
        }
    }

    /// Applies the profile to the links between nodes that `is_selected` accepts.
    pub fn apply(&self, matrix: &mut LinkMatrix, is_selected: impl Fn(usize, usize) -> bool) {
        for (from, to) in matrix.pairs() {
            if from.max(to) < FIRST_NON_NODE_ENDPOINT && is_selected(from, to) {
                self.link_settings(from, to)
                    .apply(matrix.link_mut(from, to));
            }
        }
    }
}

/// Appends the closest valid key to an "unknown field" message.
fn with_suggestion(message: &str) -> String {
    let unknown = message
        .strip_prefix("unknown field `")
        .and_then(|rest| rest.split('`').next());
    let keys = KEYS.iter().chain(LINK_SETTING_NAMES.iter()).copied();
    match unknown.and_then(|word| closest_match(word, keys)) {
        Some(near) => format!("{message}; did you mean {near}?"),
        None => message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_error(text: &str) -> String {
        LinkProfile::parse("p.toml", text).unwrap_err().cause
    }

    fn matrix(profile: &LinkProfile, count: usize) -> LinkMatrix {
        let mut matrix = LinkMatrix::fault_free(count);
        profile.apply(&mut matrix, |_, _| true);
        matrix
    }

    #[test]
    fn built_in_profiles_are_valid() {
        for (name, _) in BUILT_IN {
            let profile = LinkProfile::open(name).unwrap();
            let matrix = matrix(&profile, 6);
            assert!(
                matrix
                    .pairs()
                    .all(|(a, b)| !matrix.link(a, b).is_fault_free())
            );
        }
        let wan = matrix(&LinkProfile::open("wan3").unwrap(), 4);
        assert_eq!(wan.link(0, 3).delay_us, 250, "n4 is in the region of n1");
        assert_eq!(wan.link(2, 1).delay_us, 40_000);
        assert_eq!(wan.link(1, 2).rate_bps, 200_000_000);
    }

    #[test]
    fn unknown_setting_is_reported_on_its_line() {
        let error = parse_error("[within]\n\njiter = \"1ms\"");
        let start = "p.toml:3: unknown field `jiter`, expected one of `delay`, `jitter`";
        assert!(error.starts_with(start), "{error}");
        assert!(error.ends_with("did you mean jitter?"), "{error}");
    }

    #[test]
    fn errors_include_line_number() {
        assert!(
            parse_error("sites = 2\nbetwen = {}").starts_with("p.toml:2: unknown field `betwen`")
        );
        assert!(parse_error("sites = 2\nbetwen = {}").ends_with("did you mean between?"));
        let slow = "sites = 2\n[within]\n\ndelay = \"20\"";
        assert_eq!(
            parse_error(slow),
            "p.toml:4: \"20\" needs a unit: 250ms, 2s, 1m"
        );
        assert_eq!(
            parse_error("sites = 0"),
            "p.toml:1: sites must be between 1 and 250, got 0"
        );
        let pair = "sites = 2\npair = [{ sites = [1, 3], link = {} }]";
        assert_eq!(
            parse_error(pair),
            "p.toml:2: 1 and 3 must be two different sites between 1 and 2"
        );
        let failure = LinkProfile::open("wan4").unwrap_err();
        assert!(failure.cause.ends_with("did you mean wan3?"), "{failure}");
    }
}
