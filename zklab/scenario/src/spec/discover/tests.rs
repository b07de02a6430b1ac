//! Tests which scenarios the arguments select, and the notes on the rest.

use std::fs;

use tempfile::TempDir;
use zklab_ensemble::fault::amount::AmountDistribution;

use super::*;

const PLAIN: &str = "duration = '1s'";
const MATRIX: &str = "[matrix]\nsize.three.lab.nodes = 3\nsize.five.lab.nodes = 5\n";

fn directory(files: &[(&str, &str)]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    dir
}

/// Returns the files and the notes of a selection, with `DIR` for the directory.
fn select(dir: &TempDir, suffix: &str, overrides: LabOverrides<'_>) -> (String, Vec<String>) {
    let root = dir.path().to_str().unwrap();
    let argument = PathBuf::from(format!("{root}{suffix}"));
    let selection = ScenarioSelection::for_run(&[argument], None, overrides).unwrap();

    let files = Vec::from_iter(selection.scenarios.iter().map(|scenario| &*scenario.file));
    let notes = selection.notes().into_iter();
    (
        files.join(" ").replace(&format!("{root}/"), ""),
        notes.map(|note| note.replace(root, "DIR")).collect(),
    )
}

#[test]
fn every_file_and_variant_of_a_directory_is_selected_or_named() {
    let dir = directory(&[
        ("a.toml", PLAIN),
        ("b.TOML", MATRIX),
        ("far.toml", "within = { delay = '50ms' }"),
        ("nightly/deep/c.toml", MATRIX),
        ("scripts/check.sh", ""),
        ("scripts/Cargo.toml", "[package]\n[lib]"),
        (".git/d.toml", PLAIN),
        ("runs/1/summary.json", r#"{"v": 1, "ms": 0.0}"#),
        ("runs/1/a/scenario.toml", PLAIN),
    ]);
    std::os::unix::fs::symlink("..", dir.path().join("nightly/deep/up")).unwrap();

    let (files, notes) = select(&dir, "", &|_| ());
    assert_eq!(files, "a.toml b.TOML");
    assert_eq!(
        notes,
        [
            "left out DIR/far.toml: not a scenario",
            "left out the scenarios in DIR/nightly; DIR@all selects them",
            "left out 1 of the 2 variants of DIR/b.TOML; DIR/b.TOML@all selects them",
        ]
    );

    for suffix in ["@all", "/@all"] {
        let (files, notes) = select(&dir, suffix, &|_| ());
        assert_eq!(
            files,
            "a.toml b.TOML@three b.TOML@five nightly/deep/c.toml@three nightly/deep/c.toml@five"
        );
        assert_eq!(
            notes,
            ["left out DIR/far.toml, DIR/scripts/Cargo.toml: not a scenario"]
        );
    }
}

#[test]
fn file_with_only_scenario_keys_or_a_mistyped_one_is_not_left_out() {
    let dir = directory(&[("a.toml", PLAIN), ("b.json", r#"{"duration": "1s"}"#)]);
    assert_eq!(select(&dir, "", &|_| ()).0, "a.toml b.json");

    for typo in [("b.toml", "[[steps]]"), ("b.json", r#"{"steps": []}"#)] {
        let dir = directory(&[("a.toml", PLAIN), typo]);
        let error = scenarios(&[dir.path().to_owned()], None).unwrap_err();
        assert!(error.cause.contains("did you mean step?"), "{error:?}");
    }
}

#[test]
fn name_starts_with_the_subdirectory() {
    let dir = directory(&[("x.toml", PLAIN), ("a/b/x.toml", PLAIN)]);
    let found = scenarios(&[dir.path().join("@all")], None).unwrap();
    assert_eq!([&*found[0].name, &*found[1].name], ["x", "a/b/x"]);
}

#[test]
fn directory_with_only_nested_scenarios_suggests_all() {
    let dir = directory(&[("nightly/a.toml", PLAIN)]);
    let error = scenarios(&[dir.path().to_owned()], None).unwrap_err();
    assert!(error.hint.unwrap().contains("@all"));
}

#[test]
fn override_is_named_only_if_it_replaces_a_value_of_the_file() {
    let dir = directory(&[
        ("a.toml", "lab.set = { snapCount = 5, maxCnxns = 9 }"),
        ("b.toml", MATRIX),
    ]);
    let overrides = |lab: &mut LabModel| {
        lab.nodes = AmountDistribution::fixed(3);
        let config = &mut lab.setup.settings.config;
        config.retain(|(key, _)| key != "snapCount");
        config.push(("snapCount".to_owned(), "7".to_owned()));
    };
    assert_eq!(
        select(&dir, "@all", &overrides).1,
        [
            "the options override lab.nodes = 5 in DIR/b.toml@five",
            "the options override lab.set.snapCount in DIR/a.toml",
        ]
    );
}
