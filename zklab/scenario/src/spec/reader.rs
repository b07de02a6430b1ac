//! Typed access to a scenario's syntax tree. Every error names the file, the line and the invalid
//! token, and suggests the closest valid one.
//!
//! A [`Section`] validates all its keys before any is read, so a misspelled key is reported as
//! unknown and not as missing. A [`Value`] carries its source position.

use std::ops::Range;

use zklab_base::error::{LabError, closest_match};
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::select::expand_numbers;
use zklab_ensemble::fault::amount::{AmountDistribution, Unit};

use super::ast::{self, AstNode, Table, ValueKind};

/// The name and text of a scenario file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SourceFile {
    /// File name with which error messages start.
    pub(crate) name: String,
    /// The decoded text.
    pub(crate) text: String,
    /// Byte offset of every newline in the text.
    newlines: Vec<usize>,
}

impl SourceFile {
    /// Decodes the contents of a file.
    ///
    /// # Errors
    /// Fails if the contents are neither UTF-8, nor UTF-16 with a byte order mark.
    pub(crate) fn decode(name: &str, bytes: &[u8]) -> Result<Self, LabError> {
        let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
        let source = Self {
            name: name.to_owned(),
            newlines: text.match_indices('\n').map(|(at, _)| at).collect(),
            text: text.into_owned(),
        };

        match source.text.find(char::REPLACEMENT_CHARACTER) {
            Some(at) if is_malformed => Err(source.error(
                &(at..at),
                "the text is not valid UTF-8; save the file as UTF-8",
            )),
            _ => Ok(source),
        }
    }

    /// Parses the text into its top-level table.
    ///
    /// # Errors
    /// Fails if the text is not valid TOML or JSON.
    pub(crate) fn parse(&self) -> Result<Table, LabError> {
        ast::parse(&self.name, &self.text).map_err(|(at, what)| { self.error(&at, what).hint("a scenario is a TOML or JSON file; `zklab scenario new mine.toml` writes an example") })
    }

    /// Returns the 1-based line number of a byte offset.
    pub(crate) fn line_of_offset(&self, at: usize) -> usize {
        1 + self.newlines.partition_point(|newline| *newline < at)
    }

    /// Creates an error at this byte range.
    pub(crate) fn error(&self, at: &Range<usize>, cause: impl AsRef<str>) -> LabError {
        self.error_at_line(self.line_of_offset(at.start), cause)
    }

    /// Creates an error at this line.
    pub(crate) fn error_at_line(&self, line: usize, cause: impl AsRef<str>) -> LabError {
        LabError::usage(format!("{}:{line}: {}", self.name, cause.as_ref()))
    }

    /// Creates the error for a token that is not in `known`, with the closest match as a
    /// suggestion.
    pub(crate) fn unknown(&self, line: usize, what: &str, word: &str, known: &[&str]) -> LabError {
        let guess = closest_match(word, known.iter().copied())
            .map(|near| format!("; did you mean {near}?"))
            .unwrap_or_default();
        self.error_at_line(line, format!("unknown {what} {word:?}{guess}"))
            .hint(format!("one of {}", known.join(", ")))
    }
}

/// A table whose keys have been validated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Section<'a> {
    source: &'a SourceFile,
    table: &'a Table,
    name: &'a str,
    at: usize,
}

impl<'a> Section<'a> {
    /// Wraps a table. `what` names the table in error messages.
    ///
    /// # Errors
    /// Fails if the table has a key that is not in `keys`.
    pub(crate) fn new(
        source: &'a SourceFile,
        table: &'a Table,
        at: usize,
        what: &'a str,
        keys: &[&str],
    ) -> Result<Self, LabError> {
        for (key, (offset, _)) in table {
            if !keys.contains(&key.as_str()) {
                let line = source.line_of_offset(*offset);
                return Err(source.unknown(line, &format!("key in {what}"), key, keys));
            }
        }
        Ok(Self {
            source,
            table,
            name: what,
            at,
        })
    }

    /// Returns the line on which the table starts.
    pub(crate) fn line(&self) -> usize {
        self.source.line_of_offset(self.at)
    }

    /// Creates an error at the start of the table.
    pub(crate) fn error(&self, cause: impl AsRef<str>) -> LabError {
        self.source.error_at_line(self.line(), cause)
    }

    /// Returns the value of a key, if present.
    pub(crate) fn get(&self, key: &'a str) -> Option<Value<'a>> {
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
    pub(crate) fn require(&self, key: &'a str) -> Result<Value<'a>, LabError> {
        self.get(key)
            .ok_or_else(|| self.error(format!("{} is missing the key {key:?}", self.name)))
    }

    /// Returns all entries, sorted by key.
    pub(crate) fn entries(&self) -> Vec<Value<'a>> {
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
pub(crate) struct Value<'a> {
    source: &'a SourceFile,
    key: &'a str,
    node: &'a AstNode,
}

impl<'a> Value<'a> {
    /// Returns the value's key.
    pub(crate) fn key(&self) -> &'a str {
        self.key
    }

    /// Returns the value's line number.
    pub(crate) fn line(&self) -> usize {
        self.source.line_of_offset(self.node.span.start)
    }

    /// Creates an error at the value's position.
    pub(crate) fn error(&self, cause: impl AsRef<str>) -> LabError {
        self.source.error(&self.node.span, cause)
    }

    fn type_error(&self, expected: &str) -> LabError {
        let shown = &self.source.text[self.node.span.clone()];
        let shown: String = shown.chars().take(40).collect();
        self.error(format!("{}: {shown} is not {expected}", self.key))
    }

    /// Returns the value as a string.
    ///
    /// # Errors
    /// Fails if the value is not a string.
    pub(crate) fn text(&self) -> Result<String, LabError> {
        match &self.node.kind {
            ValueKind::Text(text) => Ok(text.clone()),
            _ => Err(self.type_error("a quoted string")),
        }
    }

    /// Returns the name of the file that contains the value.
    pub(crate) fn file(&self) -> &'a str {
        &self.source.name
    }

    /// Returns the value as a string that must be one of `known`.
    ///
    /// # Errors
    /// Fails for any other value.
    pub(crate) fn one_of(&self, known: &[&str]) -> Result<String, LabError> {
        let word = self.text()?;
        if known.contains(&word.as_str()) {
            return Ok(word);
        }
        Err(self.source.unknown(self.line(), self.key, &word, known))
    }

    /// Returns the value as the name of one of the first `count` nodes.
    ///
    /// # Errors
    /// Fails for any other value.
    pub(crate) fn node(&self, count: u64) -> Result<NodeId, LabError> {
        let node = expand_numbers(&self.text()?).parse::<NodeId>().ok();
        node.filter(|node| (1..=count).contains(&node.0.into()))
            .ok_or_else(|| self.type_error(&format!("a node from n1 to n{count}")))
    }

    /// Returns the value as a boolean.
    ///
    /// # Errors
    /// Fails if the value is not a boolean.
    pub(crate) fn boolean(&self) -> Result<bool, LabError> {
        match &self.node.kind {
            ValueKind::Bool(truth) => Ok(*truth),
            _ => Err(self.type_error("true or false")),
        }
    }

    /// Returns true if the value is a boolean.
    pub(crate) fn is_boolean(&self) -> bool {
        matches!(self.node.kind, ValueKind::Bool(_))
    }

    /// Returns the text of a string or a number.
    fn scalar_text(&self) -> Option<String> {
        match &self.node.kind {
            ValueKind::Text(text) | ValueKind::Number(text) => Some(text.clone()),
            _ => None,
        }
    }

    /// Returns the text of a string or a number.
    ///
    /// # Errors
    /// Fails for any other value.
    pub(crate) fn scalar(&self) -> Result<String, LabError> {
        self.scalar_text()
            .ok_or_else(|| self.type_error("a string or a number"))
    }

    /// Parses the value as a single amount.
    ///
    /// # Errors
    /// Fails if the value is not a valid amount in this unit.
    pub(crate) fn amount(&self, unit: Unit) -> Result<u64, LabError> {
        let written = self
            .scalar_text()
            .ok_or_else(|| self.type_error(unit.example()))?;
        unit.parse(&written)
            .map_err(|why| self.error(format!("{}: {why}", self.key)))
    }

    /// Parses a single amount, a list from which the seed picks one, or a range such as `"1s..2s"`.
    ///
    /// # Errors
    /// Fails for any other value, or an empty list.
    pub(crate) fn choice(&self, unit: Unit) -> Result<AmountDistribution, LabError> {
        if let ValueKind::List(_) = &self.node.kind {
            let items = self.items();
            if items.is_empty() {
                return Err(self.error(format!("{}: the list is empty", self.key)));
            }
            let amounts = items.iter().map(|item| item.amount(unit));
            return Ok(AmountDistribution::One(amounts.collect::<Result<_, _>>()?));
        }
        let written = self
            .scalar_text()
            .ok_or_else(|| self.type_error(unit.example()))?;
        AmountDistribution::parse(&written, unit)
            .map_err(|why| self.error(format!("{}: {why}", self.key)))
    }

    /// Returns a single string or a non-empty list of strings.
    ///
    /// # Errors
    /// Fails for any other value.
    pub(crate) fn texts(&self) -> Result<Vec<String>, LabError> {
        let items = self.items();
        if items.is_empty() {
            return Err(self.error(format!("{}: the list is empty", self.key)));
        }
        items.iter().map(Self::text).collect()
    }

    /// Like [`Self::texts`], but each string must be one of `known`.
    ///
    /// # Errors
    /// Fails if a string is unknown or the list is empty.
    pub(crate) fn each_one_of(&self, known: &[&str]) -> Result<Vec<String>, LabError> {
        let items = self.items();
        if items.is_empty() {
            return Err(self.error(format!("{}: the list is empty", self.key)));
        }
        items.iter().map(|item| item.one_of(known)).collect()
    }

    /// Returns the items of a list. Any other value is treated as a list of one.
    pub(crate) fn items(&self) -> Vec<Self> {
        match &self.node.kind {
            ValueKind::List(items) => items.iter().map(|node| Self { node, ..*self }).collect(),
            _ => vec![*self],
        }
    }

    /// Returns the entries of a table with arbitrary keys, each as its value and as `KEY=VALUE`.
    /// A list of such strings is accepted too, and keeps its order.
    ///
    /// # Errors
    /// Fails if the value is not a table, or an entry is not a string, number or boolean.
    pub(crate) fn key_value_entries(&self) -> Result<Vec<(Self, String)>, LabError> {
        if let ValueKind::List(_) = &self.node.kind {
            let items = self.items().into_iter();
            return items.map(|item| Ok((item, item.text()?))).collect();
        }
        let ValueKind::Table(table) = &self.node.kind else {
            return Err(self.type_error("a table { … }"));
        };

        let entries = table
            .iter()
            .map(|(key, (_, node))| Self { key, node, ..*self }.key_value_entry(key));
        entries.collect()
    }

    /// Like [`Self::key_value_entries`], but returns several entries for a key that has a list.
    pub(crate) fn key_value_choices(&self) -> Result<Vec<Vec<(Self, String)>>, LabError> {
        let ValueKind::Table(table) = &self.node.kind else {
            return Ok(self
                .key_value_entries()?
                .into_iter()
                .map(|entry| vec![entry])
                .collect());
        };

        let choices = table.iter().map(|(key, (_, node))| {
            let entry = Self { key, node, ..*self };
            let candidates = entry.items();
            if candidates.is_empty() {
                return Err(entry.type_error("at least one value"));
            }
            candidates
                .into_iter()
                .map(|candidate| candidate.key_value_entry(key))
                .collect()
        });
        choices.collect()
    }

    fn key_value_entry(self, key: &str) -> Result<(Self, String), LabError> {
        let flag = self.boolean().map(|flag| flag.to_string());
        let value = flag.or_else(|_| self.scalar())?;
        Ok((self, format!("{key}={value}")))
    }

    /// Returns the value as a table whose keys must be among `keys`.
    ///
    /// # Errors
    /// Fails if the value is not a table or has an unknown key.
    pub(crate) fn section(&self, what: &'a str, keys: &[&str]) -> Result<Section<'a>, LabError> {
        match &self.node.kind {
            ValueKind::Table(table) => {
                Section::new(self.source, table, self.node.span.start, what, keys)
            }
            _ => Err(self.type_error("a table { … }")),
        }
    }
}

/// Parses a choice and checks that all its values are between `low` and `high`.
pub(super) fn bounded_choice(
    value: &Value<'_>,
    unit: Unit,
    low: u64,
    high: u64,
) -> Result<AmountDistribution, LabError> {
    let choice = value.choice(unit)?;
    if choice.smallest() < low || choice.largest() > high {
        return Err(value.error(format!(
            "{} must be between {} and {}",
            value.key(),
            unit.render(low),
            unit.render(high)
        )));
    }
    Ok(choice)
}

/// Converts a step parse error to an error at the value's position in the file.
pub(super) fn error_at(value: &Value<'_>, error: LabError) -> LabError {
    LabError {
        hint: error.hint,
        ..value.error(error.cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# Ä\nname = \"ä\"\n";

    #[test]
    fn decodes_utf8_and_utf16() {
        let marked = format!("\u{feff}{TEXT}");
        let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [TEXT.into(), marked.into_bytes(), little, big] {
            assert_eq!(SourceFile::decode("a.toml", &bytes).unwrap().text, TEXT);
        }
    }

    #[test]
    fn invalid_text_is_reported_with_its_line() {
        for bytes in [&b"#\nname = \"\xe4\""[..], b"\xff\xfe#\0\n\0b"] {
            let message = SourceFile::decode("a.toml", bytes).unwrap_err().to_string();
            assert!(message.contains("a.toml:2"), "{message}");
        }
    }
}
