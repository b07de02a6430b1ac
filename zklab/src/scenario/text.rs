//! Typed access to a scenario's syntax tree. Every error names the file, the line and the invalid
//! token, and suggests the closest valid one.
//!
//! A [`Section`] validates all its keys before any is read, so a misspelled key is reported as
//! unknown and not as missing. A [`Value`] carries its source position.

use std::ops::Range;

use super::tree::{self, Kind, Node, Table};
use crate::failure::{Failure, nearest};
use crate::fault::amount::{Choice, Unit};

/// The name and text of a scenario file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Source {
    /// File name with which error messages start.
    pub(super) name: String,
    /// The decoded text.
    pub(super) text: String,
}

impl Source {
    /// Decodes the contents of a file.
    ///
    /// # Errors
    /// Fails if the contents are neither UTF-8 nor UTF-16.
    pub(super) fn of(name: &str, bytes: &[u8]) -> Result<Self, Failure> {
        let source = |text| Self {
            name: name.to_owned(),
            text,
        };
        tree::decode(bytes).map(source).map_err(|(at, what)| {
            let before = String::from_utf8_lossy(&bytes[..at.start]).into_owned();
            source(before).wrong(&at, what)
        })
    }

    /// Parses the text into its top-level table.
    ///
    /// # Errors
    /// Fails if the text is not valid TOML or JSON.
    pub(super) fn read(&self) -> Result<Table, Failure> {
        tree::read(&self.name, &self.text).map_err(|(at, what)| self.wrong(&at, what))
    }

    /// Returns the 1-based line number of a byte offset.
    pub(super) fn line(&self, at: usize) -> usize {
        let until = at.min(self.text.len());
        1 + self.text.as_bytes()[..until]
            .iter()
            .filter(|byte| **byte == b'\n')
            .count()
    }

    /// Creates an error at this byte range.
    pub(super) fn wrong(&self, at: &Range<usize>, cause: impl AsRef<str>) -> Failure {
        self.wrong_at(self.line(at.start), cause)
    }

    /// Creates an error at this line.
    pub(super) fn wrong_at(&self, line: usize, cause: impl AsRef<str>) -> Failure {
        Failure::usage(format!("{}:{line}: {}", self.name, cause.as_ref()))
    }

    /// Creates the error for a token that is not in `known`, with the closest match as a
    /// suggestion.
    pub(super) fn unknown(&self, line: usize, what: &str, word: &str, known: &[&str]) -> Failure {
        let guess = nearest(word, known.iter().copied())
            .map(|near| format!("; did you mean {near}?"))
            .unwrap_or_default();
        self.wrong_at(line, format!("unknown {what} {word:?}{guess}"))
            .hint(format!("one of {}", known.join(", ")))
    }
}

/// A table whose keys have been validated.
#[derive(Clone, Copy, Debug)]
pub(super) struct Section<'a> {
    source: &'a Source,
    table: &'a Table,
    what: &'a str,
    at: usize,
}

impl<'a> Section<'a> {
    /// Wraps a table. `what` names the table in error messages.
    ///
    /// # Errors
    /// Fails if the table has a key that is not in `keys`.
    pub(super) fn new(
        source: &'a Source,
        table: &'a Table,
        at: usize,
        what: &'a str,
        keys: &[&str],
    ) -> Result<Self, Failure> {
        for (word, (place, _)) in table {
            if !keys.contains(&word.as_str()) {
                let line = source.line(*place);
                return Err(source.unknown(line, &format!("key in {what}"), word, keys));
            }
        }
        Ok(Self {
            source,
            table,
            what,
            at,
        })
    }

    /// Returns the line on which the table starts.
    pub(super) fn line(&self) -> usize {
        self.source.line(self.at)
    }

    /// Creates an error at the start of the table.
    pub(super) fn wrong(&self, cause: impl AsRef<str>) -> Failure {
        self.source.wrong_at(self.line(), cause)
    }

    /// Returns the value of a key, if present.
    pub(super) fn get(&self, key: &'a str) -> Option<Value<'a>> {
        let (_, node) = self.table.get(key)?;
        Some(Value {
            source: self.source,
            key,
            node,
        })
    }

    /// Returns the value of a required key.
    ///
    /// # Errors
    /// Fails if the key is missing.
    pub(super) fn need(&self, key: &'a str) -> Result<Value<'a>, Failure> {
        self.get(key)
            .ok_or_else(|| self.wrong(format!("{} is missing the key {key:?}", self.what)))
    }

    /// Returns all entries, sorted by key.
    pub(super) fn entries(&self) -> Vec<Value<'a>> {
        let all = self.table.iter();
        all.map(|(key, (_, node))| Value {
            source: self.source,
            key,
            node,
        })
        .collect()
    }
}

/// A value in a scenario, with its key and source position.
#[derive(Clone, Copy, Debug)]
pub(super) struct Value<'a> {
    source: &'a Source,
    key: &'a str,
    node: &'a Node,
}

impl<'a> Value<'a> {
    /// Returns the value's key.
    pub(super) fn key(&self) -> &'a str {
        self.key
    }

    /// Returns the value's line number.
    pub(super) fn line(&self) -> usize {
        self.source.line(self.node.at.start)
    }

    /// Creates an error at the value's position.
    pub(super) fn wrong(&self, cause: impl AsRef<str>) -> Failure {
        self.source.wrong(&self.node.at, cause)
    }

    fn is_no(&self, wanted: &str) -> Failure {
        let shown = &self.source.text[self.node.at.clone()];
        let shown: String = shown.chars().take(40).collect();
        self.wrong(format!("{}: {shown} is not {wanted}", self.key))
    }

    /// Returns the value as a string.
    ///
    /// # Errors
    /// Fails if the value is not a string.
    pub(super) fn text(&self) -> Result<String, Failure> {
        match &self.node.kind {
            Kind::Text(text) => Ok(text.clone()),
            _ => Err(self.is_no("a quoted string")),
        }
    }

    /// Returns the value as a string that must be one of `known`.
    ///
    /// # Errors
    /// Fails for any other value.
    pub(super) fn word(&self, known: &[&str]) -> Result<String, Failure> {
        let word = self.text()?;
        if known.contains(&word.as_str()) {
            return Ok(word);
        }
        Err(self.source.unknown(self.line(), self.key, &word, known))
    }

    /// Returns the value as a boolean.
    ///
    /// # Errors
    /// Fails if the value is not a boolean.
    pub(super) fn truth(&self) -> Result<bool, Failure> {
        match &self.node.kind {
            Kind::Truth(truth) => Ok(*truth),
            _ => Err(self.is_no("true or false")),
        }
    }

    /// Returns true if the value is a boolean.
    pub(super) fn is_truth(&self) -> bool {
        matches!(self.node.kind, Kind::Truth(_))
    }

    /// Returns the text of a string or a number.
    fn written(&self) -> Option<String> {
        match &self.node.kind {
            Kind::Text(text) | Kind::Number(text) => Some(text.clone()),
            _ => None,
        }
    }

    /// Returns the text of a string or a number.
    ///
    /// # Errors
    /// Fails for any other value.
    pub(super) fn plain(&self) -> Result<String, Failure> {
        self.written()
            .ok_or_else(|| self.is_no("a string or a number"))
    }

    /// Parses the value as a single amount.
    ///
    /// # Errors
    /// Fails if the value is not a valid amount in this unit.
    pub(super) fn amount(&self, unit: Unit) -> Result<u64, Failure> {
        let written = self.written().ok_or_else(|| self.is_no(unit.example()))?;
        unit.parse(&written)
            .map_err(|why| self.wrong(format!("{}: {why}", self.key)))
    }

    /// Parses a single amount, a list from which the seed picks one, or a range such as `"1s..2s"`.
    ///
    /// # Errors
    /// Fails for any other value, or an empty list.
    pub(super) fn choice(&self, unit: Unit) -> Result<Choice, Failure> {
        if let Kind::List(_) = &self.node.kind {
            let items = self.items();
            if items.is_empty() {
                return Err(self.wrong(format!("{}: the list is empty", self.key)));
            }
            let amounts = items.iter().map(|item| item.amount(unit));
            return Ok(Choice::One(amounts.collect::<Result<_, _>>()?));
        }
        let written = self.written().ok_or_else(|| self.is_no(unit.example()))?;
        Choice::parse(&written, unit).map_err(|why| self.wrong(format!("{}: {why}", self.key)))
    }

    /// Returns a single string or a non-empty list of strings.
    ///
    /// # Errors
    /// Fails for any other value.
    pub(super) fn texts(&self) -> Result<Vec<String>, Failure> {
        let items = self.items();
        if items.is_empty() {
            return Err(self.wrong(format!("{}: the list is empty", self.key)));
        }
        items.iter().map(Self::text).collect()
    }

    /// Like [`Self::texts`], but each string must be one of `known`.
    ///
    /// # Errors
    /// Fails if a string is unknown or the list is empty.
    pub(super) fn words(&self, known: &[&str]) -> Result<Vec<String>, Failure> {
        let items = self.items();
        if items.is_empty() {
            return Err(self.wrong(format!("{}: the list is empty", self.key)));
        }
        items.iter().map(|item| item.word(known)).collect()
    }

    /// Returns the items of a list. Any other value is treated as a list of one.
    pub(super) fn items(&self) -> Vec<Self> {
        match &self.node.kind {
            Kind::List(items) => items.iter().map(|node| Self { node, ..*self }).collect(),
            _ => vec![*self],
        }
    }

    /// Returns the entries of a table with arbitrary keys, each as its value and as `KEY=VALUE`.
    ///
    /// # Errors
    /// Fails if the value is not a table, or an entry is not a string, number or boolean.
    pub(super) fn pairs(&self) -> Result<Vec<(Self, String)>, Failure> {
        let Kind::Table(table) = &self.node.kind else {
            return Err(self.is_no("a table { … }"));
        };
        let entries = table.iter().map(|(key, (_, node))| {
            let entry = Self { key, node, ..*self };
            let truth = entry.truth().map(|truth| truth.to_string());
            let value = truth.or_else(|_| entry.plain())?;
            Ok((entry, format!("{key}={value}")))
        });
        entries.collect()
    }

    /// Returns the value as a table whose keys must be among `keys`.
    ///
    /// # Errors
    /// Fails if the value is not a table or has an unknown key.
    pub(super) fn section(&self, what: &'a str, keys: &[&str]) -> Result<Section<'a>, Failure> {
        match &self.node.kind {
            Kind::Table(table) => Section::new(self.source, table, self.node.at.start, what, keys),
            _ => Err(self.is_no("a table { … }")),
        }
    }
}
