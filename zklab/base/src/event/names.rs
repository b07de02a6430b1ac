//! Lists the names of the kinds of events, which only their `serde` attributes define.

use std::fmt;

use serde::Deserialize;
use serde::de::value::MapDeserializer;

use super::LabEventKind;

impl LabEventKind {
    /// Returns the serialized names of all kinds.
    #[must_use]
    pub fn names() -> &'static [&'static str] {
        // serde reveals the names only in the error for an unknown one.
        let unknown = MapDeserializer::<_, KnownNames>::new([("kind", "")].into_iter());
        Self::deserialize(unknown).expect_err("no name is empty").0
    }
}

/// Deserialization error that keeps the names of an enum's variants.
#[derive(Debug)]
struct KnownNames(&'static [&'static str]);

impl serde::de::Error for KnownNames {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self(&[])
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        Self(expected)
    }
}

impl fmt::Display for KnownNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "expected one of {}", self.0.join(", "))
    }
}

impl std::error::Error for KnownNames {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_the_event_stream() {
        for name in ["node.added", "election.result", "owner.changed", "net.cut"] {
            assert!(LabEventKind::names().contains(&name), "{name}");
        }
    }
}
