//! Build script of zkd and zklab: sets `VERSION_COMMIT`, the text that `--version` appends.
//!
//! The text is empty unless the commit is known for certain, and in development builds.
//! `ZKD_COMMIT` overrides the detection. The script runs again only when the program's sources
//! change, so the text describes the checkout at the time at which they were last compiled.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// Number of hexadecimal digits of the commit id that are shown.
const COMMIT_DIGITS: usize = 12;

fn main() {
    println!("cargo::rerun-if-env-changed=ZKD_COMMIT");
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = match env::var("ZKD_COMMIT") {
        Ok(commit) if !commit.is_empty() => Some(commit),
        _ if is_release => packaged_commit().or_else(checked_out_commit),
        _ => None,
    };
    let text = commit.map_or_else(String::new, |commit| format!(" commit {commit}"));
    println!("cargo::rustc-env=VERSION_COMMIT={text}");
}

/// Returns the commit that `cargo package` recorded in a packaged crate.
fn packaged_commit() -> Option<String> {
    let json = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let id = json.split('"').skip_while(|part| *part != "sha1").nth(2)?;
    format_commit(id, json.contains("\"dirty\": true"))
}

/// Returns the commit of the workspace, and makes Cargo rerun this script when the sources change.
fn checked_out_commit() -> Option<String> {
    // A copy of the sources inside another repository must not report that repository's commit.
    if !Path::new("../.git").exists() || !Path::new("../zklab/build.rs").exists() {
        return None;
    }
    let inputs = inputs();
    for input in &inputs {
        println!("cargo::rerun-if-changed=../{input}");
    }
    let mut status = vec!["status", "--porcelain", "--"];
    status.extend(inputs.iter().map(String::as_str));
    format_commit(&git(&["rev-parse", "HEAD"])?, !git(&status)?.is_empty())
}

/// Returns the paths below the workspace root that this program is compiled from.
fn inputs() -> Vec<String> {
    let program = env!("CARGO_PKG_NAME");
    let mut inputs = ["Cargo.toml", "Cargo.lock", "zkd/build.rs"]
        .map(String::from)
        .to_vec();
    inputs.extend(["Cargo.toml", "src"].map(|name| format!("{program}/{name}")));
    inputs.extend(libraries_below("zkd"));
    if program == "zklab" {
        inputs.extend(libraries_below("zklab"));
        inputs.push("configs/scenarios".to_owned());
    }
    inputs
}

/// Returns the directories of the library crates in a program's directory.
fn libraries_below(program: &str) -> impl Iterator<Item = String> {
    let entries = fs::read_dir(Path::new("..").join(program)).into_iter();
    (entries.flatten().flatten())
        .filter(|entry| entry.path().join("src/lib.rs").exists())
        .map(move |entry| format!("{program}/{}", entry.file_name().display()))
}

fn format_commit(id: &str, is_modified: bool) -> Option<String> {
    let suffix = if is_modified { "-modified" } else { "" };
    Some(format!("{}{suffix}", id.get(..COMMIT_DIGITS)?))
}

/// Runs git in the workspace root and returns its output, or `None` if it fails.
fn git(args: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command.args(["--no-optional-locks", "-C", ".."]).args(args);
    let output = command.output().ok().filter(|out| out.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
