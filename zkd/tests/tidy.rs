//! Checks the design rules that the compiler cannot enforce, by reading the source.
//!
//! Cargo enforces the order of the crates. Within a crate, a module imports only from modules listed
//! before it. In the crates of the protocol, no code reads a clock, the environment, a file or a
//! socket. ARCHITECTURE.md gives the reasons. Each violation is reported with its location and a
//! remedy.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Each crate's directory, and its modules in dependency order. The crates of the protocol are
/// first. `*` stands for all other modules, which may import each other.
const CRATES: [(&str, &str); 16] = [
    (
        "zkd/proto",
        "log ids time prng path error event planted password limits jute record sasl watch client golden",
    ),
    ("zkd/config", "*"),
    (
        "zkd/state",
        "quorum auth session tree data_state metrics pipeline",
    ),
    (
        "zkd/replication",
        "election zab storage peer identity database",
    ),
    (
        "zkd/runtime",
        "config_files data_layout logging status os event_log resolver kerberos tls net election_port \
         error inbox status_source storage admin client_port quorum_port driver kubernetes bootstrap",
    ),
    ("zkd/sim", "*"),
    ("zkd", "command cli main"),
    (
        "zklab/base",
        "clock exit_reason rlimit process_stat tcp_table time_text id event error",
    ),
    ("zklab/check", "history *"),
    ("zklab/account", "*"),
    ("zklab/net", "links probe relay traffic"),
    ("zklab/bench", "*"),
    (
        "zklab/ensemble",
        "syscall clock_skew disk node cluster load observe fault supervisor",
    ),
    (
        "zklab/scenario",
        "spec plan artifacts verdict from_lab observe program workload kubernetes lab case executor \
         apptest runner",
    ),
    ("zklab/testing", "select"),
    (
        "zklab",
        "supported output args context lab client report fault run test bench watch cli main",
    ),
];

/// Number of entries at the start of `CRATES` that do no I/O.
const PROTOCOL_CRATE_COUNT: usize = 4;

/// Imports that are forbidden although the order allows them. Zab and the election treat a
/// transaction as opaque bytes.
const FORBIDDEN_IMPORTS: [(&str, &[&str]); 2] = [
    (
        "zab",
        &["tree", "watch", "session", "auth", "storage", "election"],
    ),
    ("election", &["tree", "watch", "session", "auth", "storage"]),
];

/// APIs that do I/O or are otherwise nondeterministic, each with what to use instead.
const IO_APIS: [(&str, &str); 13] = [
    ("std::time", "take zkd_proto::time::Now as an argument"),
    ("SystemTime", "take zkd_proto::time::Now as an argument"),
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
    ("nix::", "leave system calls to the runtime"),
];

/// The only module of the protocol that may access the file system.
const DISK_MODULE: &str = "storage/disk/";

/// The only file of the protocol that may use a second thread. `std::thread::scope` ensures
/// that the thread ends before the function that spawned it returns.
const PARALLEL_LOAD_FILE: &str = "storage/snapshot/read/parallel.rs";

/// The only file of the protocol that may read the environment, and only in test builds.
const PLANTED_FILE: &str = "planted.rs";

/// The only file of the protocol that may return unused pages to the operating system.
const SLAB_FILE: &str = "tree/slab.rs";

/// Modules whose children must not import each other in a cycle, each with its source directory.
const ACYCLIC_MODULES: [(&str, &str); 5] = [
    ("zkd/replication/src", "storage"),
    ("zkd/state/src", "pipeline"),
    ("zklab/ensemble/src", "cluster"),
    ("zklab/ensemble/src", "disk"),
    ("zklab/ensemble/src", "fault"),
];

/// Crates in which no import cycle may include a directory, or more than `CYCLE_FILES_MAX` files.
const CRATES_WITH_SMALL_CYCLES: [&str; 4] =
    ["zklab/account", "zklab/ensemble", "zklab/scenario", "zklab"];

const CYCLE_FILES_MAX: usize = 3;

/// A concept of the lab that has one definition.
struct SingleDefinition {
    /// Returns true for a line of code, without its blanks, that belongs in the definition.
    is_use: fn(&str) -> bool,
    /// The starts of the paths of the files that make up the definition.
    homes: &'static [&'static str],
    advice: &'static str,
}

const SOURCE_RANKING: SingleDefinition = SingleDefinition {
    is_use: |code| {
        let comparisons = [
            ".src==",
            ".src!=",
            "=EventSource::",
            "matches!(event.src",
            "matchevent.src",
        ];
        let compares =
            comparisons.iter().any(|text| code.contains(text)) && !code.starts_with("let");
        let is_pattern =
            code.contains("EventSource::") && (code.contains("=>") || code.contains('|'));
        compares || is_pattern
    },
    homes: &["zklab/account/src/"],
    advice: "only one state machine ranks the feed, the packets and the polls: read its transitions",
};

const STEP_TEXT: SingleDefinition = SingleDefinition {
    is_use: |code| {
        let words = ["split_step(", "to_step("];
        let written = [".do_", ".written", ".resolved", ".text()", ".action()"];
        let splits = [
            ".split",
            ".rsplit",
            ".starts_with(",
            ".strip_prefix(",
            ".contains(",
        ];
        let reads = |text: &&str| {
            let converted =
                ["", ".to_string()", ".unwrap_or_default()"].map(|call| format!("{text}{call}"));
            let mut calls = converted
                .iter()
                .flat_map(|start| splits.map(|split| format!("{start}{split}")));
            calls.any(|call| code.contains(&call))
        };
        words.iter().any(|word| code.contains(word)) || written.iter().any(reads)
    },
    homes: &[
        "zklab/ensemble/src/fault/step.rs",
        "zklab/ensemble/src/fault/syntax.rs",
        "zklab/scenario/src/spec/action/",
        "zklab/scenario/src/artifacts/upgrade.rs",
    ],
    advice: "only the parser reads the text of a step: match on its `Action`",
};

const VERDICT_CHANGE: SingleDefinition = SingleDefinition {
    is_use: |code| {
        let target = code
            .split_once('=')
            .filter(|(_, rest)| !rest.starts_with(['=', '>']));
        target.is_some_and(|(left, _)| {
            left.ends_with(".verdict") || left.starts_with('(') && left.contains(".verdict,")
        })
    },
    homes: &["zklab/scenario/src/verdict/"],
    advice: "only `verdict` changes a verdict: save the observation with the run's facts",
};

/// Words that the wording rules in CONTRIBUTING.md exclude, each with what to write instead.
const RETIRED_WORDS: [(&str, &str); 9] = [
    ("whoever", "name the subject"),
    ("nobody", "name the subject, as in \"no client\""),
    ("somebody", "name the subject"),
    ("anew", "write \"again\""),
    ("under way", "write \"in flight\" or \"in progress\""),
    ("on its way", "write \"in flight\""),
    ("passed over", "write \"skipped\" or \"ignored\""),
    ("law kept", "write \"invariant\""),
    ("patience", "write \"timeout\""),
];

/// Places where a retired word is correct: a part of a file's path, and the word, or an empty
/// string for all words.
const RETIRED_WORD_EXCEPTIONS: [(&str, &str); 3] = [
    ("zkd/tests/tidy.rs", ""),
    // A released value in events, for a vote that names no server.
    ("zklab/base/src/event/mod.rs", "nobody"),
    // The Unix user.
    ("zkd/replication/src/storage/disk/mod.rs", "nobody"),
];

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

    /// Returns the module's path below the crate root.
    fn module_path(&self) -> Segments {
        let parts = self.crate_path.split('/').filter(|part| *part != "mod.rs");
        let names = parts.map(|part| part.trim_end_matches(".rs").to_owned());
        names.collect()
    }

    /// Returns the module's nesting depth below the crate root.
    fn depth(&self) -> usize {
        self.module_path().len()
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
    let entries = fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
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

/// Returns the paths of the file modules that are declared only for tests.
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
            .filter(|pair| pair[0].trim() == "#[cfg(test)]" || pair[0].contains("test-support"))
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

/// Reads the source files of the given entries of `CRATES`.
fn sources_of(crates: &[(&str, &str)]) -> Vec<SourceFile> {
    let roots = crates.iter().map(|(dir, _)| format!("{dir}/src"));
    roots.flat_map(|root| sources(&root)).collect()
}

/// Reads the source files of all crates, and the integration tests.
fn sources_and_tests() -> Vec<SourceFile> {
    let mut all = sources_of(&CRATES);
    all.extend(["zkd/tests", "zklab/tests"].into_iter().flat_map(sources));
    all
}

/// A path in the code, split into its segments.
type Segments = Vec<String>;

/// Returns the paths that begin with `start`, with line numbers. Groups are expanded: `a::{b, c}`
/// yields `a::b` and `a::c`.
fn paths_starting_with(source: &SourceFile, start: &str) -> Vec<(usize, Segments)> {
    let text: String = source.code().flat_map(|(_, line)| [line, "\n"]).collect();
    let mut found = Vec::new();
    for (at, _) in text.match_indices(start) {
        if text[..at].ends_with(|c| is_ident_char(c) || c == ':') {
            continue;
        }
        let number = text[..at].matches('\n').count() + 1;
        let mut paths = Vec::new();
        let rest = &text[at..];
        expand(rest.strip_prefix("use ").unwrap_or(rest), &[], &mut paths);
        found.extend(paths.into_iter().map(|path| (number, path)));
    }
    found
}

/// Parses the path or group at the start of `text` into `paths`, and returns the remaining text.
fn expand<'a>(text: &'a str, prefix: &[String], paths: &mut Vec<Segments>) -> &'a str {
    let text = text.trim_start();
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = expand(rest, prefix, paths);
            let end = rest.find([',', '}']).expect("a group ends with a brace");
            if rest[end..].starts_with('}') {
                return &rest[end + 1..];
            }
            rest = &rest[end + 1..];
        }
    }
    let (name, rest) = text.split_at(text.find(|c| !is_ident_char(c)).unwrap_or(text.len()));
    let path = [prefix, &[name.to_owned()]].concat();
    if let Some(rest) = rest.strip_prefix("::") {
        return expand(rest, &path, paths);
    }
    // The name is empty before a `*`, and after the trailing comma of a group.
    if !name.is_empty() || !rest.starts_with('}') {
        paths.push(path);
    }
    rest
}

/// Returns the top-level modules that the code refers to (`crate::x`, `crate::{x, y::z}`), with
/// line numbers.
fn imports(source: &SourceFile) -> Vec<(usize, String)> {
    let paths = paths_starting_with(source, "crate::").into_iter();
    let mut found: Vec<_> = paths.map(|(at, path)| (at, path[1].clone())).collect();
    found.dedup();
    found
}

/// Returns the `crate::` and `super::` paths of a file, relative to the crate root.
fn absolute_paths(source: &SourceFile) -> Vec<(usize, Segments)> {
    let mut found = paths_starting_with(source, "crate::");
    found.extend(paths_starting_with(source, "super::"));
    for (_, path) in &mut found {
        let levels = path.iter().take_while(|name| *name == "super").count();
        let mut base = source.module_path();
        base.truncate(if levels == 0 { 0 } else { base.len() - levels });
        path.splice(..levels.max(1), base);
    }
    found
}

/// For each child of a module, the siblings that it imports, each with the location of one import.
type ImportGraph = BTreeMap<String, BTreeMap<String, String>>;

/// Returns the imports among the children of the module `parent`. An item that `parent` re-exports
/// counts for the child that defines it.
fn sibling_imports(sources: &[SourceFile], parent: &[String]) -> ImportGraph {
    let depth = parent.len();
    let files = || {
        sources
            .iter()
            .filter(|source| source.module_path().starts_with(parent))
    };

    let mut child_by_name = BTreeMap::new();
    for source in files().filter(|source| source.depth() == depth) {
        for (_, mut path) in paths_starting_with(source, "use ") {
            path.retain(|name| name != "self");
            child_by_name.insert(path[path.len() - 1].clone(), path[0].clone());
        }
    }
    let children =
        || files().filter_map(|file| Some((file.module_path().get(depth)?.clone(), file)));
    child_by_name.extend(children().map(|(child, _)| (child.clone(), child)));

    let mut graph = ImportGraph::new();
    for (child, source) in children() {
        for (number, path) in absolute_paths(source) {
            let name = path.get(depth).filter(|_| path.starts_with(parent));
            let sibling = name.and_then(|name| child_by_name.get(name));
            if let Some(sibling) = sibling.filter(|sibling| **sibling != child) {
                let edges = graph.entry(child.clone()).or_default();
                edges.insert(sibling.clone(), format!("{}:{number}", source.name));
            }
        }
    }
    graph
}

/// Returns true if a chain of imports leads from `from` to `to`.
fn is_reachable(graph: &ImportGraph, from: &str, to: &str) -> bool {
    let mut reached = vec![from];
    let mut next = 0;
    while let Some(module) = reached.get(next) {
        for import in graph.get(*module).into_iter().flat_map(BTreeMap::keys) {
            if !reached.contains(&import.as_str()) {
                reached.push(import);
            }
        }
        next += 1;
    }
    reached.contains(&to)
}

/// Returns one line for each import among the children of `parent` that is part of a cycle.
fn cyclic_imports(sources: &[SourceFile], parent: &str) -> Vec<String> {
    let graph = sibling_imports(sources, &[parent.to_owned()]);
    let mut found = Vec::new();
    for (child, edges) in &graph {
        for (sibling, location) in edges {
            if is_reachable(&graph, sibling, child) {
                found.push(format!(
                    "{location}: {child} imports {sibling}, which leads back to {child}: move the \
                     shared item to a module of its own"
                ));
            }
        }
    }
    found
}

/// Returns one line for each cycle, in any directory, that includes a subdirectory or too many files.
fn large_cycles(sources: &[SourceFile]) -> Vec<String> {
    let parents = sources
        .iter()
        .filter(|source| source.crate_path.ends_with("/mod.rs"));
    let directories = Vec::from_iter(parents.map(SourceFile::module_path));

    let mut found = BTreeSet::new();
    for parent in &directories {
        let graph = sibling_imports(sources, parent);
        let is_directory =
            |child: &&str| directories.contains(&[&parent[..], &[(*child).to_owned()]].concat());
        for child in graph.keys() {
            let is_in_cycle = |other: &&str| {
                is_reachable(&graph, child, other) && is_reachable(&graph, other, child)
            };
            let cycle = Vec::from_iter(graph.keys().map(String::as_str).filter(is_in_cycle));
            if cycle.len() > CYCLE_FILES_MAX || cycle.len() > 1 && cycle.iter().any(is_directory) {
                found.insert(format!(
                    "in {}, {} import each other: move the shared items to a module of their own",
                    parent.join("::"),
                    cycle.join(", ")
                ));
            }
        }
    }
    Vec::from_iter(found)
}

impl SingleDefinition {
    /// Returns one line for each use outside the definition's files.
    fn violations(&self, sources: &[SourceFile]) -> Vec<String> {
        let mut found = Vec::new();
        for source in sources {
            if self.homes.iter().any(|home| source.name.starts_with(home)) {
                continue;
            }
            for (number, line) in source.code() {
                if (self.is_use)(&line.replace(' ', "")) {
                    found.push(format!("{}:{number}: {}", source.name, self.advice));
                }
            }
        }
        found
    }
}

fn is_ident_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Fails the test if there are violations, and prints one per line.
fn assert_none(violations: &[String]) {
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}

#[test]
fn every_crate_is_listed() {
    let manifest = fs::read_to_string(workspace().join("Cargo.toml")).unwrap();
    for rest in manifest.split("path = \"").skip(1) {
        let dir = rest.split('"').next().unwrap();
        let is_listed = CRATES.iter().any(|(listed, _)| *listed == dir);
        assert!(is_listed, "add {dir} to CRATES in zkd/tests/tidy.rs");
    }
}

#[test]
fn modules_import_only_from_earlier_modules() {
    let mut violations = Vec::new();
    for (dir, order) in CRATES {
        for source in sources(&format!("{dir}/src")) {
            if source.module() != "lib" {
                violations.extend(misplaced_imports(&source, order));
            }
        }
    }
    assert_none(&violations);
}

/// Returns the imports of `source` that violate the `order` of its crate's modules.
fn misplaced_imports(source: &SourceFile, order: &str) -> Vec<String> {
    let (name, module) = (&source.name, source.module());
    let index = |module: &str| order.split(' ').position(|listed| listed == module);
    let position = |module: &str| index(module).or_else(|| index("*"));
    let Some(own) = position(module) else {
        return vec![format!(
            "{name}: add the module {module} to CRATES in zkd/tests/tidy.rs and to ARCHITECTURE.md"
        )];
    };
    let mut violations = Vec::new();
    for (number, import) in imports(source) {
        if position(&import).is_some_and(|other| other > own) {
            violations.push(format!(
                "{name}:{number}: {module} imports the later module {import}: pass the value as an \
                 argument, or move the shared code to an earlier module"
            ));
        }
    }
    let forbidden = FORBIDDEN_IMPORTS.iter().find(|(name, _)| *name == module);
    let roots = ["crate::", "zkd_proto::", "zkd_state::"].into_iter();
    for (number, path) in roots.flat_map(|root| paths_starting_with(source, root)) {
        let import = &path[1];
        if forbidden.is_some_and(|(_, names)| names.contains(&import.as_str())) {
            violations.push(format!(
                "{name}:{number}: {module} must not import {import}: it treats a transaction as \
                 opaque bytes with a zxid"
            ));
        }
    }
    let chain = "super::".repeat(source.depth());
    for (number, _) in source.code().filter(|(_, line)| line.contains(&chain)) {
        violations.push(format!(
            "{name}:{number}: path reaches the crate root through super: write crate::, so that \
             the import can be checked"
        ));
    }
    violations
}

#[test]
fn order_check_rejects_later_and_forbidden_modules() {
    let count = |path, text| misplaced_imports(&example_source(path, text), "zab peer").len();
    assert_eq!(count("peer/mod.rs", "use crate::{ids, zab};"), 0);
    assert_eq!(count("zab/mod.rs", "use crate::{ids, peer};"), 1);
    assert_eq!(count("zab/mod.rs", "use zkd_state::tree;"), 1);
    assert_eq!(count("zab/leader.rs", "use super::super::peer;"), 1);
    assert_eq!(count("unlisted.rs", ""), 1);
}

fn runtime_crate_sources() -> impl Iterator<Item = SourceFile> {
    sources("zkd/runtime/src").into_iter()
}

/// Cargo cannot enforce this for the modules that share the runtime's crate.
#[test]
fn status_and_config_files_do_not_use_tokio() {
    let mut violations = Vec::new();
    for source in runtime_crate_sources()
        .filter(|source| matches!(source.module(), "status" | "config_files"))
    {
        for (number, _) in source.code().filter(|(_, line)| line.contains("tokio::")) {
            violations.push(format!(
                "{}:{number}: this module must not use tokio: write a function without I/O, and \
                 call it from the driver or a port",
                source.name
            ));
        }
    }
    assert_none(&violations);
}

#[test]
fn only_drivers_do_io() {
    let exceptions = [
        (PARALLEL_LOAD_FILE, "std::thread"),
        (PLANTED_FILE, "std::env"),
        (SLAB_FILE, "nix::"),
    ];
    let mut violations = Vec::new();
    let mut sources = sources_of(&CRATES[..PROTOCOL_CRATE_COUNT]);
    sources.retain(|source| !source.crate_path.starts_with(DISK_MODULE));
    sources.extend(runtime_crate_sources().filter(|source| source.module() == "status"));
    for source in sources {
        for (number, line) in source.code() {
            for (api, instead) in IO_APIS.iter().filter(|(api, _)| line.contains(api)) {
                if !exceptions.contains(&(source.crate_path.as_str(), api)) {
                    violations.push(format!("{}:{number}: {api}: {instead}", source.name));
                }
            }
        }
    }
    assert_none(&violations);
}

#[test]
fn wire_and_disk_records_do_not_use_serde() {
    let mut violations = Vec::new();
    for source in sources_of(&CRATES[..PROTOCOL_CRATE_COUNT]) {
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
fn files_have_a_module_comment() {
    let mut violations = Vec::new();
    for source in sources_and_tests() {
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
    }
    assert_none(&violations);
}

#[test]
fn no_unfinished_code_markers() {
    // The markers are concatenated so that this file does not match itself.
    let markers: BTreeMap<String, &str> = BTreeMap::from([
        (["TO", "DO"].concat(), "finish it, or file an issue"),
        (["FIX", "ME"].concat(), "fix it, or file an issue"),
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
    for source in sources_and_tests() {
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
fn sibling_modules_form_no_import_cycles() {
    let violations = ACYCLIC_MODULES.map(|(root, parent)| cyclic_imports(&sources(root), parent));
    assert_none(&violations.concat());
}

#[test]
fn lab_has_no_large_import_cycles() {
    let cycles = CRATES_WITH_SMALL_CYCLES.map(|dir| large_cycles(&sources(&format!("{dir}/src"))));
    assert_none(&cycles.concat());
}

#[test]
fn cycle_is_large_with_a_directory_or_too_many_files() {
    let count = |files: usize, last: &str| {
        let mut sources = vec![example_source("m/n/mod.rs", "")];
        for index in 0..files {
            let end = if index + 1 == files { last } else { ".rs" };
            let import = format!("use super::f{};", (index + 1) % files);
            sources.push(example_source(&format!("m/n/f{index}{end}"), &import));
        }
        large_cycles(&sources).len()
    };

    assert_eq!(count(CYCLE_FILES_MAX, ".rs"), 0);
    assert_eq!(count(CYCLE_FILES_MAX + 1, ".rs"), 1);
    assert_eq!(count(2, "/mod.rs"), 1);
}

#[test]
fn central_concepts_of_the_lab_have_one_definition() {
    let crates = Vec::from_iter(
        CRATES
            .into_iter()
            .filter(|(dir, _)| dir.starts_with("zklab")),
    );
    let sources = sources_of(&crates);
    let definitions = [SOURCE_RANKING, STEP_TEXT, VERDICT_CHANGE];
    assert_none(
        &definitions
            .map(|definition| definition.violations(&sources))
            .concat(),
    );
}

#[test]
fn definition_check_tells_a_second_definition_from_a_use() {
    for (definition, line, is_rejected) in [
        (SOURCE_RANKING, "if event.src == EventSource::Zkd {", true),
        (SOURCE_RANKING, "EventSource::Wire => has_feed,", true),
        (
            SOURCE_RANKING,
            "log.emit(None, EventSource::Host, kind);",
            false,
        ),
        (STEP_TEXT, "step.written.to_string().split(' ')", true),
        (
            STEP_TEXT,
            "line.do_.to_string().starts_with(\"kill\")",
            true,
        ),
        (STEP_TEXT, "split_step(text, &[])", true),
        (STEP_TEXT, "quoted(&step.written.to_string())", false),
        (VERDICT_CHANGE, "record.verdict = Verdict::Failed;", true),
        (VERDICT_CHANGE, "(run.verdict, run.message) = result;", true),
        (
            VERDICT_CHANGE,
            "if record.verdict == Verdict::Pass {",
            false,
        ),
    ] {
        let count = |path| definition.violations(&[example_source(path, line)]).len();
        assert_eq!(
            count("zklab/src/view.rs"),
            usize::from(is_rejected),
            "{line}"
        );
        assert_eq!(count(definition.homes[0]), 0, "{line}");
    }
}

#[test]
fn no_retired_words() {
    let mut violations = Vec::new();
    for source in sources_and_tests() {
        let is_checked = |word: &str| {
            !RETIRED_WORD_EXCEPTIONS
                .iter()
                .any(|(path, allowed)| source.name.contains(path) && ["", word].contains(allowed))
        };
        let words: Vec<_> = RETIRED_WORDS.iter().filter(|w| is_checked(w.0)).collect();
        for (index, line) in source.lines.iter().enumerate() {
            let line = line.to_ascii_lowercase();
            for (word, advice) in words.iter().filter(|(word, _)| has_word(&line, word)) {
                violations.push(format!("{}:{}: {word}: {advice}", source.name, index + 1));
            }
        }
    }
    assert_none(&violations);
}

/// Returns true if `word` occurs in `line` with no letter directly before or after it.
fn has_word(line: &str, word: &str) -> bool {
    line.contains(word)
        && line.match_indices(word).any(|(at, _)| {
            !line[..at].ends_with(char::is_alphabetic)
                && !line[at + word.len()..].starts_with(char::is_alphabetic)
        })
}

fn example_source(crate_path: &str, text: &str) -> SourceFile {
    let lines: Vec<String> = text.lines().map(str::to_owned).collect();
    SourceFile {
        name: crate_path.into(),
        crate_path: crate_path.into(),
        code_lines: code_lines(&lines),
        lines,
        is_test: false,
    }
}

#[test]
fn cycle_check_follows_super_paths_and_re_exports() {
    let sources = [
        example_source("m/mod.rs", "pub use a::{A, inner::Inner};"),
        example_source("m/a/inner.rs", "use super::super::{b::B, d};"),
        example_source("m/b.rs", "fn f(c: crate::m::c::C) {}"),
        example_source("m/c.rs", "\nuse super::Inner;"),
        example_source("m/d.rs", "use crate::other::a;"),
    ];
    let found = cyclic_imports(&sources, "m");
    let locations = found.iter().map(|line| line.split(": ").next().unwrap());
    assert_eq!(
        locations.collect::<Vec<_>>(),
        ["m/a/inner.rs:1", "m/b.rs:1", "m/c.rs:2"]
    );
}

#[test]
fn import_parser_finds_top_level_modules() {
    let text = "use crate::ids::Zxid; // crate::tree\n\
                use crate::{jute, record::{data, tree}, error::E};\n\
                use crate::{\n    time::Now,\n    prng::{\n        self, path,\n    },\n    event,\n};\n\
                fn f(x: crate::quorum::Q) -> crate::auth::A {}\n\
                #[cfg(test)]\nmod tests {\n    use crate::sim::World;\n}\n";
    let source = example_source("zab/leader.rs", text);
    let names: Vec<String> = imports(&source).into_iter().map(|(_, name)| name).collect();
    assert_eq!(
        names,
        [
            "ids", "jute", "record", "error", "time", "prng", "event", "quorum", "auth"
        ]
    );
    assert_eq!((source.module(), source.depth()), ("zab", 2));
}
