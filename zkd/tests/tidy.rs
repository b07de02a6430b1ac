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
const FLOORS: [&[&str]; 8] = [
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
const ORDERED_FLOORS: [usize; 4] = [3, 4, 5, 7];

/// The lowest layer that may do I/O.
const DRIVER_FLOOR: usize = 6;

/// Imports that are forbidden although the layers allow them. Zab and the election treat a
/// transaction as opaque bytes.
const STRANGERS: [(&str, &[&str]); 2] = [
    (
        "zab",
        &["tree", "watch", "session", "auth", "storage", "election"],
    ),
    ("election", &["tree", "watch", "session", "auth", "storage"]),
];

/// APIs that do I/O or are otherwise nondeterministic, each with what to use instead.
const WORLD: [(&str, &str); 14] = [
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
const DISK: &str = "storage/disk.rs";

/// The only file below the driver layer that may use a second thread. `std::thread::scope` ensures
/// that the thread ends before the function that spawned it returns.
const DIVIDED: &str = "storage/snapshot/read/divided.rs";

/// The only file below the driver layer that may read the environment, and only in test builds.
const PLANTED: &str = "planted.rs";

/// Maximum number of lines per file, excluding tests.
const LINES_MAX: usize = 800;

/// A Rust source file.
struct Source {
    /// Path relative to the workspace.
    name: String,
    /// Path relative to the crate's `src` directory.
    within: String,
    lines: Vec<String>,
    /// Number of lines before the inline test module.
    code_lines: usize,
    /// True if the entire file is compiled only for tests.
    is_test: bool,
}

impl Source {
    /// Returns the top-level module that the file belongs to.
    fn module(&self) -> &str {
        let first = self.within.split('/').next().unwrap_or_default();
        first.strip_suffix(".rs").unwrap_or(first)
    }

    /// Returns the module's nesting depth below the crate root.
    fn depth(&self) -> usize {
        let parts = self.within.split('/').filter(|part| *part != "mod.rs");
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
fn sources(root: &str) -> Vec<Source> {
    let workspace = workspace();
    let dir = workspace.join(root);
    let mut paths = Vec::new();
    rust_files(&dir, &mut paths);
    let mut sources: Vec<Source> = paths
        .iter()
        .map(|path| {
            let text = fs::read_to_string(path).unwrap();
            let relative = |base: &Path| {
                let path = path.strip_prefix(base).expect("the file was found under this directory");
                path.to_string_lossy().replace('\\', "/")
            };
            let lines: Vec<String> = text.lines().map(str::to_owned).collect();
            Source {
                name: relative(&workspace),
                within: relative(&dir),
                code_lines: code_lines(&lines),
                lines,
                is_test: false,
            }
        })
        .collect();
    let tests = test_modules(&sources);
    for source in &mut sources {
        let path = source
            .within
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
fn test_modules(sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for source in sources {
        let parent = source
            .within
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

fn floor_of(module: &str) -> Option<(usize, usize)> {
    FLOORS.iter().enumerate().find_map(|(floor, modules)| {
        let place = modules.iter().position(|name| *name == module)?;
        Some((floor, place))
    })
}

/// Returns the top-level modules that the code refers to (`crate::x`, `crate::{x, y::z}`), with
/// line numbers.
fn imports(source: &Source) -> Vec<(usize, String)> {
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
            let name: String = rest.chars().take_while(|c| is_word(*c)).collect();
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
        if is_word(c) {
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

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Fails the test if there are violations, and prints one per line.
fn report(broken: &[String]) {
    assert!(broken.is_empty(), "\n{}\n", broken.join("\n"));
}

#[test]
fn every_module_has_a_floor() {
    let mut broken = Vec::new();
    for source in sources("zkd/src") {
        let module = source.module().to_owned();
        if module != "lib" && floor_of(&module).is_none() {
            broken.push(format!(
                "{}: module {module} is in no layer: add it to LAYERS in zkd/tests/tidy.rs and to \
                 ARCHITECTURE.md",
                source.name
            ));
        }
    }
    report(&broken);
}

#[test]
fn modules_import_only_from_below() {
    let mut broken = Vec::new();
    for source in sources("zkd/src") {
        let module = source.module().to_owned();
        let Some((floor, place)) = floor_of(&module) else {
            continue;
        };
        for (number, import) in imports(&source) {
            // Skips items at the crate root that are not modules, such as macros.
            let Some((other_floor, other_place)) = floor_of(&import) else {
                continue;
            };
            let earlier =
                ORDERED_FLOORS.contains(&floor) && other_floor == floor && other_place < place;
            if import != module && other_floor >= floor && !earlier {
                broken.push(format!(
                    "{}:{number}: {module} (layer {floor}) imports {import} (layer \
                     {other_floor}): pass the value as an argument, or move the shared code to a \
                     lower layer",
                    source.name
                ));
            }
            let strangers = STRANGERS.iter().find(|(name, _)| *name == module);
            if strangers.is_some_and(|(_, names)| names.contains(&import.as_str())) {
                broken.push(format!(
                    "{}:{number}: {module} must not import {import}: it treats a transaction as \
                     opaque bytes with a zxid",
                    source.name
                ));
            }
        }
        for (number, line) in source.code() {
            let chain = "super::".repeat(source.depth());
            if line.contains(&chain) {
                broken.push(format!(
                    "{}:{number}: path reaches the crate root through super: write crate::, so \
                     that the import can be checked",
                    source.name
                ));
            }
        }
    }
    report(&broken);
}

#[test]
fn only_drivers_touch_the_world() {
    let mut broken = Vec::new();
    for source in sources("zkd/src") {
        let floor = floor_of(source.module()).map_or(0, |(floor, _)| floor);
        for (number, line) in source.code() {
            let may_use_tokio = matches!(source.module(), "runtime" | "main" | "cli");
            if line.contains("tokio::") && !may_use_tokio {
                broken.push(format!(
                    "{}:{number}: only runtime may use tokio: write a state machine without I/O \
                     and let runtime drive it",
                    source.name
                ));
            }
            if floor >= DRIVER_FLOOR || source.within == DISK {
                continue;
            }
            for (world, instead) in WORLD.iter().filter(|(world, _)| line.contains(world)) {
                let exceptions = [(DIVIDED, "std::thread"), (PLANTED, "std::env")];
                if exceptions.contains(&(source.within.as_str(), world)) {
                    continue;
                }
                broken.push(format!(
                    "{}:{number}: {world} below layer {DRIVER_FLOOR}: {instead}",
                    source.name
                ));
            }
        }
    }
    report(&broken);
}

#[test]
fn what_travels_is_written_by_hand() {
    let mut broken = Vec::new();
    for source in sources("zkd/src") {
        let wire = matches!(
            source.module(),
            "jute" | "record" | "storage" | "zab" | "election"
        );
        for (number, line) in source.code() {
            if wire && line.contains("serde") {
                broken.push(format!(
                    "{}:{number}: wire and disk records must not derive serde: implement jute's \
                     Record",
                    source.name
                ));
            }
        }
    }
    report(&broken);
}

#[test]
fn files_are_short_and_say_what_they_are() {
    let mut broken = Vec::new();
    for source in ["zkd/src", "zkd/tests", "zklab/src", "zklab/tests"]
        .into_iter()
        .flat_map(sources)
    {
        if !source
            .lines
            .first()
            .is_some_and(|line| line.starts_with("//!"))
        {
            broken.push(format!(
                "{}:1: missing //! module comment: describe the file's purpose, its invariants, \
                 and what it leaves to other modules",
                source.name
            ));
        }
        let count = source.code_lines;
        if count > LINES_MAX && !source.is_test {
            broken.push(format!(
                "{}: {count} lines excluding tests, more than {LINES_MAX}: split it along a \
                 protocol boundary",
                source.name
            ));
        }
    }
    report(&broken);
}

#[test]
fn nothing_unfinished_is_left() {
    // The markers are concatenated so that this file does not match itself.
    let marks: BTreeMap<String, &str> = BTreeMap::from([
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
    let mut broken = Vec::new();
    for source in ["zkd/src", "zkd/tests", "zklab/src", "zklab/tests"]
        .into_iter()
        .flat_map(sources)
    {
        for (index, line) in source.lines.iter().enumerate() {
            for (mark, advice) in marks
                .iter()
                .filter(|(mark, _)| line.contains(mark.as_str()))
            {
                broken.push(format!("{}:{}: {mark}: {advice}", source.name, index + 1));
            }
        }
        let within_tests = source.name.contains("/tests/");
        for (number, line) in source.code().filter(|_| !within_tests) {
            if line.contains(".unwrap()") {
                broken.push(format!(
                    "{}:{number}: unwrap outside a test: handle it, or expect(\"the invariant that holds\")",
                    source.name
                ));
            }
        }
    }
    report(&broken);
}

#[test]
fn the_checker_reads_imports() {
    let source = |text: &str| {
        let lines: Vec<String> = text.lines().map(str::to_owned).collect();
        Source {
            name: "x".into(),
            within: "zab/leader.rs".into(),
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
