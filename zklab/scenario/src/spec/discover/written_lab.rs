//! Finds the values of a scenario's `lab` table that a command's options have replaced.

use std::collections::BTreeMap;
use std::fmt::Display;

use crate::spec::LabModel;
use crate::spec::ast::{Table, ValueKind};
use crate::spec::reader::SourceFile;
use crate::spec::setup::LabSetup;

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
        let LabModel {
            nodes,
            observers,
            tick,
            net,
            data,
            profile,
            setup: own,
        } = &self.model;
        let changes = [
            ("nodes", *nodes != used.nodes),
            ("observers", *observers != used.observers),
            ("tick", *tick != used.tick),
            ("net", *net != used.net && net != "auto"),
            ("data", *data != used.data && *data != ["auto"]),
            ("profile", *profile != used.profile),
            ("server", own.server != used.setup.server),
            (
                "restart_apps",
                own.restart_apps_us != used.setup.restart_apps_us,
            ),
            ("relay", own.forces_relay != used.setup.forces_relay),
            ("from", own.from != used.setup.from),
            ("publish", own.publish != used.setup.publish),
            ("no_wire", own.no_wire != used.setup.no_wire),
            ("disk_faults", own.disks != used.setup.disks),
            ("disk_writes", own.disks != used.setup.disks),
        ];

        let mut replaced = Vec::new();
        for (key, has_changed) in changes {
            if let Some(text) = self.texts.get(key).filter(|_| has_changed) {
                replaced.push(format!("lab.{key} = {text}"));
            }
        }
        replaced.extend(replaced_entries(own, &used.setup));
        replaced
    }
}

/// Names the entries of the repeatable options that `used` does not have.
fn replaced_entries(written: &LabSetup, used: &LabSetup) -> Vec<String> {
    fn missing<N: Display + PartialEq>(
        key: &str,
        written: &[(N, String)],
        used: &[(N, String)],
    ) -> Vec<String> {
        let entries = written.iter().filter(|entry| !used.contains(entry));
        Vec::from_iter(entries.map(|(name, _)| format!("lab.{key}.{name}")))
    }

    let apps = |setup: &LabSetup| {
        let apps = setup.apps.iter();
        Vec::from_iter(apps.map(|app| (app.name.clone(), app.command.clone())))
    };
    [
        missing("version_of", &written.version_of, &used.version_of),
        missing("set", &written.settings.config, &used.settings.config),
        missing("env", &written.settings.env, &used.settings.env),
        missing("apps", &apps(written), &apps(used)),
    ]
    .concat()
}
