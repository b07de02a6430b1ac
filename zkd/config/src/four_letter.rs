//! The four-letter words and their whitelist.
//!
//! This module defines only the names. `status` produces the responses.

use std::collections::BTreeSet;
use std::fmt;

macro_rules! words {
    ($($(#[doc = $doc:literal])+ $name:ident = $text:literal,)+) => {
        /// A four-byte command that a client sends on the client port instead of a connect request.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum FourLetterWord {
            $($(#[doc = $doc])+ $name,)+
        }

        impl FourLetterWord {
            /// All four-letter words.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// Returns the command as it is sent.
            #[must_use]
            pub fn text(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }
        }
    };
}

words! {
    /// Prints the effective configuration.
    Conf = "conf",
    /// Lists the client connections with full details.
    Cons = "cons",
    /// Resets the connection statistics.
    Crst = "crst",
    /// Prints the sizes of the data directories.
    Dirs = "dirs",
    /// Prints the state of the server's data. Only zkd has this word.
    Dsta = "dsta",
    /// Lists the sessions and their ephemeral znodes.
    Dump = "dump",
    /// Prints details of the server's environment.
    Envi = "envi",
    /// Prints the trace mask.
    Gtmk = "gtmk",
    /// Prints the recent digests of the data tree.
    Hash = "hash",
    /// Reports whether the server is in read-only mode.
    Isro = "isro",
    /// Prints all metrics.
    Mntr = "mntr",
    /// Responds with `imok` if the process is running.
    Ruok = "ruok",
    /// Resets the server statistics.
    Srst = "srst",
    /// Prints a summary of the server.
    Srvr = "srvr",
    /// Prints the server summary and its connections.
    Stat = "stat",
    /// Sets the trace mask.
    Stmk = "stmk",
    /// Lists the watches by session.
    Wchc = "wchc",
    /// Lists the watches by path.
    Wchp = "wchp",
    /// Prints the number of watches.
    Wchs = "wchs",
}

impl FourLetterWord {
    /// Length in bytes of `stmk` followed by its mask.
    pub const STMK_LENGTH: usize = 12;

    /// Returns the four-letter word that matches the first four bytes of a connection, if any.
    #[must_use]
    pub fn from_bytes(bytes: [u8; 4]) -> Option<Self> {
        let mut all = Self::ALL.iter();
        all.find(|word| word.text().as_bytes() == bytes).copied()
    }
}

impl fmt::Display for FourLetterWord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

/// The set of enabled four-letter words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Whitelist {
    /// All words are enabled (`*`).
    All,
    /// Only these words are enabled.
    Words(BTreeSet<FourLetterWord>),
}

impl Whitelist {
    /// Returns true if `word` is enabled.
    #[must_use]
    pub fn allows(&self, word: FourLetterWord) -> bool {
        match self {
            Self::All => true,
            Self::Words(words) => words.contains(&word),
        }
    }

    /// Parses the value of `4lw.commands.whitelist`. Also returns the names that are not known
    /// words.
    #[must_use]
    pub fn parse(value: &str) -> (Self, Vec<String>) {
        let names: Vec<&str> = value.split(',').map(str::trim).collect();
        if names.contains(&"*") {
            return (Self::All, Vec::new());
        }
        let mut words = BTreeSet::new();
        let mut unknown = Vec::new();
        for name in names.into_iter().filter(|name| !name.is_empty()) {
            let mut all = FourLetterWord::ALL.iter();
            match all.find(|word| word.text() == name) {
                Some(word) => drop(words.insert(*word)),
                None => unknown.push(name.to_owned()),
            }
        }
        (Self::Words(words), unknown)
    }
}

impl fmt::Display for Whitelist {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("*"),
            Self::Words(words) => {
                let words: Vec<&str> = words.iter().map(|word| word.text()).collect();
                f.write_str(&words.join(", "))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_and_whitelists() {
        assert_eq!(
            FourLetterWord::from_bytes(*b"mntr"),
            Some(FourLetterWord::Mntr)
        );
        assert_eq!(FourLetterWord::from_bytes(*b"MNTR"), None);
        assert_eq!(FourLetterWord::from_bytes([0, 0, 0, 45]), None);
        let (list, unknown) = Whitelist::parse(" srvr,ruok , mtnr,");
        assert!(list.allows(FourLetterWord::Ruok) && !list.allows(FourLetterWord::Mntr));
        assert_eq!(unknown, ["mtnr"]);
        assert_eq!(list.to_string(), "ruok, srvr");
        assert_eq!(Whitelist::parse("srvr, *"), (Whitelist::All, vec![]));
        assert!(!Whitelist::parse("").0.allows(FourLetterWord::Srvr));
    }
}
