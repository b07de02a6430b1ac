//! Checks the design rules that the compiler cannot enforce, by reading the source.
//!
//! A module imports only from lower layers. In the layers of `ORDERED_LAYERS`, it may also import
//! from modules listed before it. Below layer 6, no code reads a clock, the environment, a file or
//! a socket. ARCHITECTURE.md gives the reasons. Each violation is reported with its location and a
//! remedy.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The layers, lowest first, each with its modules in dependency order.
const LAYERS: [&[&str]; 8] = [
    &["ids", "time", "prng", "path", "error", "event", "planted"],
    &["jute"],
    &["record", "config"],
    &[
        "quorum", "auth", "watch", "client", "session", "tree", "metrics",
    ],
    &["election", "zab", "storage", "pipeline"],
    &["peer", "status"],
    &["config_files", "runtime", "sim"],
    &["command", "cli", "main"],
];

/// Layers in which a module may import the modules listed before it.
const ORDERED_LAYERS: [usize; 4] = [3, 4, 5, 7];

/// The lowest layer that may do I/O.
const DRIVER_LAYER: usize = 6;

/// Imports that are forbidden although the layers allow them. Zab and the election treat a
/// transaction as opaque bytes.
const FORBIDDEN_IMPORTS: [(&str, &[&str]); 2] = [
    (
        "zab",
        &["tree", "watch", "session", "auth", "storage", "election"],
    ),
    ("election", &["tree", "watch", "session", "auth", "storage"]),
];

/// APIs that do I/O or are otherwise nondeterministic, each with what to use instead.
const IO_APIS: [(&str, &str); 14] = [
    ("std::time", "take crate::time::Now as an argument"),
    ("SystemTime", "take crate::time::Now as an argument"),
    ("std::env", "take the value as an argument"),
    ("std::fs", "go through storage::Disk"),
    ("std::process", "return an error that stops the server"),
    ("std::thread", "leave threads to the runtime"),
    ("thread::spawn", "leave threads to the runtime"),
    ("thread::Builder", "leave threads to the runtime"),
    ("TcpStream", "leave sockets to the runtime"),
    ("TcpListener", "leave sockets to the runtime"),
    ("UdpSocket", "leave sockets to the runtime"),
    ("ToSocketAddrs", "leave name resolution to the runtime"),
    ("socket2::", "leave sockets to the runtime"),
    ("nix::", "leave system calls to the runtime"),
];

/// The only file below the driver layer that may access the file system.
const DISK_FILE: &str = "storage/disk.rs";

/// The only file below the driver layer that may use a second thread. `std::thread::scope` ensures
/// that the thread ends before the function that spawned it returns.
const PARALLEL_LOAD_FILE: &str = "storage/snapshot/read/parallel.rs";

/// The only file below the driver layer that may read the environment, and only in test builds.
const PLANTED_FILE: &str = "planted.rs";

/// Maximum number of lines per file, excluding tests.
const LINES_MAX: usize = 800;

/// A Rust source file.
struct SourceFile {
    /// Path relative to the workspace.
    name: String,
    /// Path relative to the crate's `src` directory.
    crate_path: String,
    lines: Vec<String>,
    /// Number of lines before the inline test module.
    code_lines: usize,
    /// True if the entire file is compiled only for tests.
    is_test: bool,
}

impl SourceFile {
    /// Returns the top-level module that the file belongs to.
    fn module(&self) -> &str {
        let first = self.crate_path.split('/').next().unwrap_or_default();
        first.strip_suffix(".rs").unwrap_or(first)
    }

    /// Returns the module's nesting depth below the crate root.
    fn depth(&self) -> usize {
        let parts = self.crate_path.split('/').filter(|part| *part != "mod.rs");
        parts.count()
    }

    /// Returns the non-test lines with their line numbers, without comments.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let count = if self.is_test { 0 } else { self.code_lines };
        let lines = self.lines.iter().take(count).enumerate();
        lines.map(|(index, line)| {
            let end = line.find("//").unwrap_or(line.len());
            (index + 1, &line[..end])
        })
    }
}

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the crate is in a workspace")
        .to_owned()
}

fn rust_files(dir: &Path, found: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(dir) else {
        return;
    };
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    for path in paths {
        if path.is_dir() {
            rust_files(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// Reads every Rust file under `root`, which is relative to the workspace.
fn sources(root: &str) -> Vec<SourceFile> {
    let workspace = workspace();
    let dir = workspace.join(root);
    let mut paths = Vec::new();
    rust_files(&dir, &mut paths);
    let mut sources: Vec<SourceFile> = paths
        .iter()
        .map(|path| {
            let text = fs::read_to_string(path).unwrap();
            let relative = |base: &Path| {
                let path = path
                    .strip_prefix(base)
                    .expect("the file was found under this directory");
                path.to_string_lossy().replace('\\', "/")
            };
            let lines: Vec<String> = text.lines().map(str::to_owned).collect();
            SourceFile {
                name: relative(&workspace),
                crate_path: relative(&dir),
                code_lines: code_lines(&lines),
                lines,
                is_test: false,
            }
        })
        .collect();
    let tests = test_modules(&sources);
    for source in &mut sources {
        let path = source
            .crate_path
            .trim_end_matches(".rs")
            .trim_end_matches("/mod");
        source.is_test = tests
            .iter()
            .any(|test| path == test || path.starts_with(&format!("{test}/")));
    }
    sources
}

/// Returns the number of lines before the first inline `#[cfg(test)]` module.
fn code_lines(lines: &[String]) -> usize {
    let opens = |pair: &[String]| {
        pair[0] == "#[cfg(test)]" && pair[1].contains("mod ") && pair[1].ends_with('{')
    };
    lines.windows(2).position(opens).unwrap_or(lines.len())
}

/// Returns the paths of the file modules that are declared with `#[cfg(test)]`.
fn test_modules(sources: &[SourceFile]) -> Vec<String> {
    let mut found = Vec::new();
    for source in sources {
        let parent = source
            .crate_path
            .trim_end_matches(".rs")
            .trim_end_matches("mod")
            .trim_end_matches('/');
        let parent = if parent == "lib" || parent == "main" {
            ""
        } else {
            parent
        };
        for pair in source
            .lines
            .windows(2)
            .filter(|pair| pair[0].trim() == "#[cfg(test)]")
        {
            let Some((_, name)) = pair[1].split_once("mod ") else {
                continue;
            };
            if let Some(name) = name.strip_suffix(';') {
                found.push(
                    format!("{parent}/{name}")
                        .trim_start_matches('/')
                        .to_owned(),
                );
            }
        }
    }
    found
}

fn layer_of(module: &str) -> Option<(usize, usize)> {
    LAYERS.iter().enumerate().find_map(|(layer, modules)| {
        let position = modules.iter().position(|name| *name == module)?;
        Some((layer, position))
    })
}

/// Returns the top-level modules that the code refers to (`crate::x`, `crate::{x, y::z}`), with
/// line numbers.
fn imports(source: &SourceFile) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let mut group: Option<i32> = None;
    for (number, line) in source.code() {
        let mut rest = line;
        if let Some(depth) = &mut group {
            if group_members(rest, depth, number, &mut found) {
                group = None;
            }
            continue;
        }
        while let Some(at) = rest.find("crate::") {
            rest = &rest[at + "crate::".len()..];
            if let Some(inner) = rest.strip_prefix('{') {
                let mut depth = 0;
                if !group_members(inner, &mut depth, number, &mut found) {
                    group = Some(depth);
                }
                break;
            }
            let name: String = rest.chars().take_while(|c| is_ident_char(*c)).collect();
            found.push((number, name));
        }
    }
    found
}

/// Parses the members of `crate::{…}` on one line. Returns true if the group ends on that line.
fn group_members(
    line: &str,
    depth: &mut i32,
    number: usize,
    found: &mut Vec<(usize, String)>,
) -> bool {
    let mut name = String::new();
    let mut starts = true;
    for c in line.chars().chain([' ']) {
        if is_ident_char(c) {
            name.push(c);
            continue;
        }
        if *depth == 0 && starts && !name.is_empty() {
            found.push((number, name.clone()));
        }
        starts = (starts && name.is_empty() && c != ':') || c == ',';
        name.clear();
        match c {
            '{' => *depth += 1,
            '}' if *depth == 0 => return true,
            '}' => *depth -= 1,
            _ => {}
        }
    }
    false
}

fn is_ident_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Fails the test if there are violations, and prints one per line.
fn assert_none(violations: &[String]) {
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}

#[test]
fn every_module_has_a_layer() {
    let mut violations = Vec::new();
    for source in sources("zkd/src") {
        let module = source.module().to_owned();
        if module != "lib" && layer_of(&module).is_none() {
            violations.push(format!(
                "{}: module {module} is in no layer: add it to LAYERS in zkd/tests/tidy.rs and to \
                 ARCHITECTURE.md",
                source.name
            ));
        }
    }
    assert_none(&violations);
}

#[test]
fn modules_import_only_from_lower_layers() {
    let mut violations = Vec::new();
    for source in sources("zkd/src") {
        let module = source.module().to_owned();
        let Some((layer, position)) = layer_of(&module) else {
            continue;
        };
        for (number, import) in imports(&source) {
            // Skips items at the crate root that are not modules, such as macros.
            let Some((other_layer, other_position)) = layer_of(&import) else {
                continue;
            };
            let earlier = ORDERED_LAYERS.contains(&layer)
                && other_layer == layer
                && other_position < position;
            if import != module && other_layer >= layer && !earlier {
                violations.push(format!(
                    "{}:{number}: {module} (layer {layer}) imports {import} (layer \
                     {other_layer}): pass the value as an argument, or move the shared code to a \
                     lower layer",
                    source.name
                ));
            }
            let forbidden = FORBIDDEN_IMPORTS.iter().find(|(name, _)| *name == module);
            if forbidden.is_some_and(|(_, names)| names.contains(&import.as_str())) {
                violations.push(format!(
                    "{}:{number}: {module} must not import {import}: it treats a transaction as \
                     opaque bytes with a zxid",
                    source.name
                ));
            }
        }
        for (number, line) in source.code() {
            let chain = "super::".repeat(source.depth());
            if line.contains(&chain) {
                violations.push(format!(
                    "{}:{number}: path reaches the crate root through super: write crate::, so \
                     that the import can be checked",
                    source.name
                ));
            }
        }
    }
    assert_none(&violations);
}

#[test]
fn only_drivers_do_io() {
    let mut violations = Vec::new();
    for source in sources("zkd/src") {
        let layer = layer_of(source.module()).map_or(0, |(layer, _)| layer);
        for (number, line) in source.code() {
            let may_use_tokio = matches!(source.module(), "runtime" | "main" | "cli");
            if line.contains("tokio::") && !may_use_tokio {
                violations.push(format!(
                    "{}:{number}: only runtime may use tokio: write a state machine without I/O \
                     and let runtime drive it",
                    source.name
                ));
            }
            if layer >= DRIVER_LAYER || source.crate_path == DISK_FILE {
                continue;
            }
            for (api, instead) in IO_APIS.iter().filter(|(api, _)| line.contains(api)) {
                let exceptions = [
                    (PARALLEL_LOAD_FILE, "std::thread"),
                    (PLANTED_FILE, "std::env"),
                ];
                if exceptions.contains(&(source.crate_path.as_str(), api)) {
                    continue;
                }
                violations.push(format!(
                    "{}:{number}: {api} below layer {DRIVER_LAYER}: {instead}",
                    source.name
                ));
            }
        }
    }
    assert_none(&violations);
}

#[test]
fn wire_and_disk_records_do_not_use_serde() {
    let mut violations = Vec::new();
    for source in sources("zkd/src") {
        let wire = matches!(
            source.module(),
            "jute" | "record" | "storage" | "zab" | "election"
        );
        for (number, line) in source.code() {
            if wire && line.contains("serde") {
                violations.push(format!(
                    "{}:{number}: wire and disk records must not derive serde: implement jute's \
                     Record",
                    source.name
                ));
            }
        }
    }
    assert_none(&violations);
}

#[test]
fn files_are_short_and_have_module_comments() {
    let mut violations = Vec::new();
    for source in ["zkd/src", "zkd/tests", "zklab/src", "zklab/tests"]
        .into_iter()
        .flat_map(sources)
    {
        if !source
            .lines
            .first()
            .is_some_and(|line| line.starts_with("//!"))
        {
            violations.push(format!(
                "{}:1: missing //! module comment: describe the file's purpose, its invariants, \
                 and what it leaves to other modules",
                source.name
            ));
        }
        let count = source.code_lines;
        if count > LINES_MAX && !source.is_test {
            violations.push(format!(
                "{}: {count} lines excluding tests, more than {LINES_MAX}: split it along a \
                 protocol boundary",
                source.name
            ));
        }
    }
    assert_none(&violations);
}

#[test]
fn no_unfinished_code_markers() {
    // The markers are concatenated so that this file does not match itself.
    let markers: BTreeMap<String, &str> = BTreeMap::from([
        (
            ["TO", "DO"].concat(),
            "finish it, or write an open question into ARCHITECTURE.md",
        ),
        (
            ["FIX", "ME"].concat(),
            "fix it, or write an open question into ARCHITECTURE.md",
        ),
        (["to", "do!("].concat(), "write the code"),
        (
            ["unimple", "mented!("].concat(),
            "write the code, or return an error that says what is missing",
        ),
        (["db", "g!("].concat(), "remove it"),
        (
            ["#[al", "low("].concat(),
            "use #[expect(…, reason = \"…\")]",
        ),
        (
            ["#![al", "low("].concat(),
            "use #[expect(…, reason = \"…\")] on the item",
        ),
        (["#[ig", "nore"].concat(), "make the test run, or remove it"),
    ]);
    let mut violations = Vec::new();
    for source in ["zkd/src", "zkd/tests", "zklab/src", "zklab/tests"]
        .into_iter()
        .flat_map(sources)
    {
        for (index, line) in source.lines.iter().enumerate() {
            for (marker, advice) in markers
                .iter()
                .filter(|(mark, _)| line.contains(mark.as_str()))
            {
                violations.push(format!("{}:{}: {marker}: {advice}", source.name, index + 1));
            }
        }
        let within_tests = source.name.contains("/tests/");
        for (number, line) in source.code().filter(|_| !within_tests) {
            if line.contains(".unwrap()") {
                violations.push(format!(
                    "{}:{number}: unwrap outside a test: handle it, or expect(\"the invariant that holds\")",
                    source.name
                ));
            }
        }
    }
    assert_none(&violations);
}

#[test]
fn import_parser_finds_top_level_modules() {
    let source = |text: &str| {
        let lines: Vec<String> = text.lines().map(str::to_owned).collect();
        SourceFile {
            name: "x".into(),
            crate_path: "zab/leader.rs".into(),
            code_lines: code_lines(&lines),
            lines,
            is_test: false,
        }
    };
    let text = "use crate::ids::Zxid; // crate::tree\n\
                use crate::{jute, record::{data, tree}, error::E};\n\
                use crate::{\n    time::Now,\n    prng::{\n        self, path,\n    },\n    event,\n};\n\
                fn f(x: crate::quorum::Q) -> crate::auth::A {}\n\
                #[cfg(test)]\nmod tests {\n    use crate::sim::World;\n}\n";
    let source = source(text);
    let names: Vec<String> = imports(&source).into_iter().map(|(_, name)| name).collect();
    assert_eq!(
        names,
        [
            "ids", "jute", "record", "error", "time", "prng", "event", "quorum", "auth"
        ]
    );
    assert_eq!((source.module(), source.depth()), ("zab", 2));
}
