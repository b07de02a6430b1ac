//! Common syntax tree for scenarios written in TOML or JSON. Every node carries its source
//! position, so that errors can name the line.

use std::collections::BTreeMap;
use std::ops::Range;

use jsonc_parser::common::Ranged;
use jsonc_parser::{CollectOptions, ParseOptions, ast, parse_to_ast};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// A value with its position in the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AstNode {
    /// Byte range in the source.
    pub(crate) span: Range<usize>,
    /// The value's type and contents.
    pub(crate) kind: ValueKind,
}

/// Type and contents of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ValueKind {
    /// A quoted string.
    Text(String),
    /// A number, kept as text.
    Number(String),
    /// A boolean.
    Bool(bool),
    /// An array.
    List(Vec<AstNode>),
    /// A table or object.
    Table(Table),
    /// A type that scenarios do not use: a date or null.
    Other,
}

/// Entries of a table by key, each with the byte offset of its key.
pub(crate) type Table = BTreeMap<String, (usize, AstNode)>;

/// Parse error: byte range and message.
pub(crate) type SyntaxError = (Range<usize>, String);

/// Parses a TOML or JSON document into its top-level table.
///
/// # Errors
/// Fails if the syntax is invalid or the document is not a table.
pub(crate) fn parse(name: &str, text: &str) -> Result<Table, SyntaxError> {
    // A TOML document never starts with a brace.
    let is_json = text.trim_start().starts_with('{') || name.to_lowercase().ends_with(".json");
    if is_json {
        parse_json(text)
    } else {
        parse_toml(text)
    }
}

fn parse_toml(text: &str) -> Result<Table, SyntaxError> {
    match DeTable::parse(text) {
        Ok(table) => Ok(toml_table(table.get_ref())),
        Err(error) => Err((
            error.span().unwrap_or_default(),
            format!(
                "invalid TOML: {}",
                error.message().trim().replace('\n', "; ")
            ),
        )),
    }
}

fn toml_table(table: &DeTable<'_>) -> Table {
    let entries = table.iter();
    entries
        .map(|(key, value)| {
            let name = key.get_ref().to_string();
            (name, (key.span().start, toml_node(value)))
        })
        .collect()
}

fn toml_node(value: &Spanned<DeValue<'_>>) -> AstNode {
    let kind = match value.get_ref() {
        DeValue::String(text) => ValueKind::Text(text.to_string()),
        DeValue::Integer(number) => ValueKind::Number(number.to_string()),
        DeValue::Float(number) => decimal(&number.to_string()),
        DeValue::Boolean(truth) => ValueKind::Bool(*truth),
        DeValue::Array(items) => ValueKind::List(items.iter().map(toml_node).collect()),
        DeValue::Table(table) => ValueKind::Table(toml_table(table)),
        DeValue::Datetime(_) => ValueKind::Other,
    };
    AstNode {
        span: value.span(),
        kind,
    }
}

/// Converts a decimal number. A trailing `.0` is dropped, because some generators write 3 as 3.0.
fn decimal(number: &str) -> ValueKind {
    ValueKind::Number(number.strip_suffix(".0").unwrap_or(number).to_owned())
}

/// JSON parser options: standard JSON, plus comments and trailing commas.
const JSON_PARSE_OPTIONS: ParseOptions = ParseOptions {
    allow_comments: true,
    allow_trailing_commas: true,
    allow_loose_object_property_names: false,
    allow_missing_commas: false,
    allow_single_quoted_strings: false,
    allow_hexadecimal_numbers: false,
    allow_unary_plus_numbers: false,
    allow_bare_decimal_point_numbers: false,
    allow_non_finite_numbers: false,
    allow_extended_string_escapes: false,
};

fn parse_json(text: &str) -> Result<Table, SyntaxError> {
    let parsed = parse_to_ast(text, &CollectOptions::default(), &JSON_PARSE_OPTIONS);
    let parsed = parsed.map_err(|error| {
        let range = error.range();
        let what = error.kind().to_string().to_lowercase();
        (range.start..range.end, format!("invalid JSON: {what}"))
    })?;
    match parsed.value {
        Some(ast::Value::Object(object)) => json_table(object),
        _ => Err((
            0..0,
            "a JSON scenario is a single object: { \"name\": …, … }".to_owned(),
        )),
    }
}

fn json_table(object: ast::Object<'_>) -> Result<Table, SyntaxError> {
    let mut table = Table::new();
    for property in object.properties {
        let at = property.start();
        let name = property.name.into_string();
        if table.contains_key(&name) {
            return Err((at..at, format!("duplicate key {name:?}")));
        }
        table.insert(name, (at, json_node(property.value)?));
    }
    Ok(table)
}

fn json_node(value: ast::Value<'_>) -> Result<AstNode, SyntaxError> {
    let (range, kind) = match value {
        ast::Value::StringLit(text) => (text.range, ValueKind::Text(text.value.into_owned())),
        ast::Value::NumberLit(number) => (number.range, decimal(number.value)),
        ast::Value::BooleanLit(truth) => (truth.range, ValueKind::Bool(truth.value)),
        ast::Value::Array(array) => {
            let items = array.elements.into_iter().map(json_node);
            (
                array.range,
                ValueKind::List(items.collect::<Result<_, _>>()?),
            )
        }
        ast::Value::Object(object) => (object.range, ValueKind::Table(json_table(object)?)),
        ast::Value::NullKeyword(null) => (null.range, ValueKind::Other),
    };
    Ok(AstNode {
        span: range.start..range.end,
        kind,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_the_same_tree_as_toml() {
        let toml = parse(
            "a.toml",
            "name = \"x\"\nlab = { nodes = [3, 5] }\ncheck = { logs = true }",
        );
        let json = "{\n\"name\": \"\\u0078\", // as a generator writes it\n\"lab\": {\"nodes\": [3.0, 5]},\n\"check\": {\"logs\": true}}";
        assert_eq!(shape(&toml.unwrap()), shape(&parse("-", json).unwrap()));
        let twice = parse("a.json", "{\"a\": 1, \"a\": 2}").unwrap_err();
        assert_eq!(twice, (9..9, "duplicate key \"a\"".to_owned()));
        for wrong in ["name = \"x\"", "[]", "{\"a\": 1 \"b\": 2}", "{'a': 1}", ""] {
            assert!(parse("a.json", wrong).is_err(), "{wrong}");
        }
    }

    /// Formats a table without its source positions.
    fn shape(table: &Table) -> String {
        let node = |node: &AstNode| match &node.kind {
            ValueKind::Table(table) => shape(table),
            ValueKind::List(items) => {
                format!("{:?}", items.iter().map(|i| &i.kind).collect::<Vec<_>>())
            }
            other => format!("{other:?}"),
        };
        let entries = table
            .iter()
            .map(|(key, (_, one))| format!("{key}: {}", node(one)));
        entries.collect::<Vec<_>>().join(", ")
    }
}
