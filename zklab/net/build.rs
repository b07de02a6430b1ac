//! Compiles the library that a lab without namespaces preloads into processes.

use std::env;
use std::process::Command;

/// Builds `libpreload.so` in `OUT_DIR`. Cargo cannot make a shared library a dependency.
fn main() {
    const SOURCE: &str = "src/links/proxy/preload.rs";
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
