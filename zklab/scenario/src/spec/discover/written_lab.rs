//! Finds the values of a scenario's `lab` table that a command's options have replaced.

use std::collections::BTreeMap;

use crate::spec::ast::{Table, ValueKind};
use crate::spec::lab::{self, LabModel};
use crate::spec::reader::SourceFile;

/// A scenario's lab as its file describes it.
#[derive(Debug)]
pub(super) struct WrittenLab {
    pub(super) model: LabModel,
    /// The text of each value in the `lab` table. The other values of `model` are defaults.
    texts: BTreeMap<String, String>,
}

impl WrittenLab {
    /// Creates the lab of the scenario or the variant with the top-level table `top`.
    pub(super) fn new(source: &SourceFile, top: &Table, model: LabModel) -> Self {
        let mut texts = BTreeMap::new();
        if let Some(ValueKind::Table(lab)) = top.get("lab").map(|(_, node)| &node.kind) {
            for (key, (_, node)) in lab {
                let text = match &node.kind {
                    // The source may have a placeholder of the matrix instead.
                    ValueKind::Text(text) => text,
                    _ => source.text.get(node.span.clone()).unwrap_or_default(),
                };
                texts.insert(
                    key.clone(),
                    Vec::from_iter(text.split_whitespace()).join(" "),
                );
            }
        }
        Self { model, texts }
    }

    /// Names each value of the file that `used` does not have, such as `lab.nodes = 5`. Settings
    /// and variables are named without their values, which can be secret.
    pub(super) fn replaced_in(&self, used: &LabModel) -> Vec<String> {
        lab::replaced_values(&self.model, used, |key| self.texts.get(key))
    }
}
