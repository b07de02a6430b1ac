//! Build script of zkd and zklab: sets `VERSION_COMMIT`, the text that `--version` appends.
//!
//! The text is empty unless the commit is known for certain. Development builds never have one,
//! because every commit would then rebuild both crates. `ZKD_COMMIT` overrides the detection.
//!
//! For zklab, it also compiles the library that a lab without namespaces preloads into processes.

use std::env;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Number of hexadecimal digits of the commit id that are shown.
const COMMIT_DIGITS: usize = 12;

/// Paths below the workspace root that both programs are compiled from.
const ZKD_INPUTS: [&str; 5] = [
    "Cargo.toml",
    "Cargo.lock",
    "zkd/Cargo.toml",
    "zkd/build.rs",
    "zkd/src",
];

/// Paths below the workspace root that only zklab is compiled from.
const ZKLAB_INPUTS: [&str; 3] = ["zklab/Cargo.toml", "zklab/src", "configs/scenarios"];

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
    if env!("CARGO_PKG_NAME") == "zklab" {
        compile_preload_library();
    }
}

/// Builds `libpreload.so` in `OUT_DIR`. Cargo cannot make a shared library a dependency.
fn compile_preload_library() {
    const SOURCE: &str = "src/net/proxy/preload.rs";
    const OPTIONS: &str = "--edition=2024 --crate-type=cdylib -Copt-level=2 -Clto -Cpanic=abort \
        -Cstrip=symbols -Ctarget-feature=-crt-static";
    println!("cargo::rerun-if-changed={SOURCE}");
    let variable = |name| env::var(name).expect("Cargo sets this variable");
    let status = Command::new(variable("RUSTC"))
        .args(OPTIONS.split(' '))
        .args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .args(["--target", &variable("TARGET")])
        .args(["--out-dir", &variable("OUT_DIR"), SOURCE])
        .status();
    assert!(
        status.is_ok_and(|status| status.success()),
        "failed to compile {SOURCE}"
    );
}

/// Returns the commit that `cargo package` recorded in a packaged crate.
fn packaged_commit() -> Option<String> {
    let json = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let id = json.split('"').skip_while(|part| *part != "sha1").nth(2)?;
    format_commit(id, json.contains("\"dirty\": true"))
}

/// Returns the commit of the workspace, and makes Cargo rerun this script when that may change.
fn checked_out_commit() -> Option<String> {
    // A copy of the sources inside another repository must not report that repository's commit.
    if !Path::new("../.git").exists() || !Path::new("../zklab/build.rs").exists() {
        return None;
    }
    let mut inputs = ZKD_INPUTS.to_vec();
    if env!("CARGO_PKG_NAME") == "zklab" {
        inputs.extend(ZKLAB_INPUTS);
    }
    for input in &inputs {
        println!("cargo::rerun-if-changed=../{input}");
    }
    // The reflog changes whenever HEAD moves. If it is missing, Cargo always reruns this script.
    for file in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", file])?;
        let path = Path::new("..").join(path);
        println!("cargo::rerun-if-changed={}", path.display());
    }
    let changes = git(&[&["status", "--porcelain", "--"], &inputs[..]].concat())?;
    format_commit(&git(&["rev-parse", "HEAD"])?, !changes.is_empty())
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
