//! Checks the layering of zklab: a module imports only from lower layers, and within its layer only
//! from modules listed before it. ARCHITECTURE.md describes each layer.

use std::fs;
use std::path::{Path, PathBuf};

/// The layers, lowest first, each with its modules in dependency order.
const LAYERS: [&[&str]; 8] = [
    &["clock", "rlimit", "id", "event", "error"],
    &["history"],
    &[
        "syscall",
        "net",
        "clock_skew",
        "disk",
        "node",
        "probe",
        "relay",
        "traffic",
    ],
    &["ensemble"],
    &["load", "check", "observe", "fault", "bench"],
    &["supervisor", "scenario", "sweep"],
    &["analysis", "report"],
    &["cli", "command", "testing"],
];

fn layer_of(module: &str) -> Option<(usize, usize)> {
    LAYERS.iter().enumerate().find_map(|(layer, modules)| {
        let position = modules.iter().position(|known| *known == module)?;
        Some((layer, position))
    })
}

fn sources(dir: &Path, into: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, into);
        } else if path.extension().is_some_and(|e| e == "rs") {
            into.push(path);
        }
    }
}

/// Returns the top-level modules that `text` refers to (`crate::x`, `crate::{x, y::{z}}`), with
/// line numbers.
fn imports(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for (at, prefix) in text.match_indices("crate::") {
        let rest = &text[at + prefix.len()..];
        let mut line = text[..at].matches('\n').count() + 1;
        let mut add = |line: usize, path: &str| {
            let ends = |c: char| !c.is_alphanumeric() && c != '_';
            let name = path.split(ends).next().unwrap_or_default();
            found.push((line, name.to_owned()));
        };
        let Some(group) = rest.strip_prefix('{') else {
            add(line, rest);
            continue;
        };
        // A group member starts after the opening brace and after every comma outside nested
        // braces.
        let (mut depth, mut begins) = (0, true);
        for (offset, c) in group.char_indices() {
            match c {
                '}' if depth == 0 => break,
                '}' => depth -= 1,
                '{' => depth += 1,
                ',' if depth == 0 => begins = true,
                '\n' => line += 1,
                c if begins && c.is_alphabetic() => {
                    add(line, &group[offset..]);
                    begins = false;
                }
                _ => {}
            }
        }
    }
    found
}

#[test]
fn import_parser_handles_groups() {
    let text = "use crate::id::NodeId;\nuse crate::{clock, net::{wire, fault},\n    report::{\n        self, cli,\n    },\n    \
                event,\n};\nfn f(x: crate::probe::P) -> crate::node::N {}\n";
    let found = imports(text);
    let found: Vec<(usize, &str)> = found
        .iter()
        .map(|(line, name)| (*line, name.as_str()))
        .collect();
    assert_eq!(
        found,
        [
            (1, "id"),
            (2, "clock"),
            (2, "net"),
            (3, "report"),
            (6, "event"),
            (8, "probe"),
            (8, "node")
        ]
    );
}

#[test]
fn modules_import_only_from_lower_layers() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    sources(&root, &mut files);
    let mut violations = Vec::new();
    for file in files {
        let inside = file.strip_prefix(&root).unwrap();
        let first = inside.components().next().unwrap().as_os_str();
        let module = first.to_string_lossy().trim_end_matches(".rs").to_owned();
        // `compat` holds the old names of released items from every layer.
        if ["lib", "main", "compat"].contains(&module.as_str()) {
            continue;
        }
        let own = layer_of(&module).unwrap_or_else(|| {
            panic!("module {module} is in no layer: add it to LAYERS in zklab/tests/tidy.rs")
        });
        for (number, import) in imports(&fs::read_to_string(&file).unwrap()) {
            if import != module && layer_of(&import).is_some_and(|other| other > own) {
                let location = format!("{}:{number}", inside.display());
                violations.push(format!(
                    "{location}: {module} must not import {import}, which comes later in the layer \
                     order"
                ));
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}
