//! Selects the client implementation that a workload uses.

use std::fmt;

use clap::ValueEnum;
use zklab_base::error::{LabError, closest_match};

/// Client implementation that a workload uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ClientKind {
    /// zklab's built-in client, which records the most detail
    Own,
    /// The zookeeper-client crate
    Crate,
    /// The crate for one client in four, to catch bugs that zkd and the built-in client share
    #[default]
    Both,
}

impl ClientKind {
    /// All client kinds.
    pub const ALL: [Self; 3] = [Self::Own, Self::Crate, Self::Both];

    /// Returns the name used on the command line and in scenarios.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Own => "own",
            Self::Crate => "crate",
            Self::Both => "both",
        }
    }

    /// Returns the names of all client kinds.
    #[must_use]
    pub fn names() -> [&'static str; 3] {
        Self::ALL.map(Self::as_str)
    }

    /// Parses the name of a client kind.
    ///
    /// # Errors
    /// Fails if the name is unknown.
    pub fn parse(text: &str) -> Result<Self, LabError> {
        let found = Self::ALL.into_iter().find(|via| via.as_str() == text);
        found.ok_or_else(|| {
            let guess = closest_match(text, Self::names())
                .map(|near| format!("; did you mean {near}?"))
                .unwrap_or_default();
            let cause = format!("unknown client implementation {text:?}{guess}");
            LabError::usage(cause).hint(format!("one of {}", Self::names().join(", ")))
        })
    }

    /// Returns how many of `clients` use the zookeeper-client crate.
    #[must_use]
    pub fn third_party_count(self, clients: u32) -> u32 {
        match self {
            Self::Own => 0,
            Self::Crate => clients,
            // A single client is built-in, because that records the most detail.
            Self::Both if clients < 2 => 0,
            Self::Both => (clients / 4).max(1),
        }
    }
}

impl fmt::Display for ClientKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_clients_and_suggests_names() {
        let shares =
            |via: ClientKind| [1, 2, 3, 8, 17].map(|clients| via.third_party_count(clients));
        assert_eq!(shares(ClientKind::Own), [0; 5]);
        assert_eq!(shares(ClientKind::Crate), [1, 2, 3, 8, 17]);
        assert_eq!(shares(ClientKind::Both), [0, 1, 1, 2, 4]);
        for via in ClientKind::ALL {
            assert_eq!(ClientKind::parse(via.as_str()).unwrap(), via);
        }
        let error = ClientKind::parse("crates").unwrap_err();
        assert!(error.cause.contains("did you mean crate?"), "{error}");
    }
}
