//! The types of values that several tables of a scenario have, and their JSON Schema.

use serde_json::{Value, json};

/// The type of a key's value in the JSON Schema of scenario files.
#[derive(Clone, Copy, Debug)]
pub(super) enum ValueType {
    /// A duration, or a range or list of durations.
    Time,
    /// A number, or a range or list of numbers.
    Count,
    /// A single number.
    Integer,
    /// A single string.
    Text,
    /// A string, or a list of strings.
    Texts,
    /// `true` or `false`.
    Boolean,
    /// A table with arbitrary keys, or a list of `KEY=VALUE`.
    Pairs,
    /// Like `Pairs`, but a value of the table may be a list from which the seed chooses.
    Choices,
}

impl ValueType {
    /// Returns the JSON Schema of a value of this type.
    pub(super) fn schema(self) -> Value {
        match self {
            Self::Time => json!({
                "type": ["string", "array"],
                "description": "A duration (\"250ms\"), or a range (\"1s..2s\") or list from which \
                    the seed picks a value",
            }),
            Self::Count => json!({
                "type": ["integer", "string", "array"],
                "description": "A number (5), or a range (\"2..5\") or list from which the seed \
                    picks a value",
            }),
            Self::Integer => json!({ "type": "integer" }),
            Self::Text => json!({ "type": "string" }),
            Self::Texts => json!({ "type": ["string", "array"] }),
            Self::Boolean => json!({ "type": "boolean" }),
            Self::Choices => json!({
                "type": ["object", "array"], "items": { "type": "string" },
                "additionalProperties": { "type": ["string", "number", "boolean", "array"] },
            }),
            Self::Pairs => json!({
                "type": ["object", "array"], "items": { "type": "string" },
                "additionalProperties": { "type": ["string", "number", "boolean"] },
            }),
        }
    }
}
