//! Runs the fuzz targets without a fuzzer, on past failing inputs, the corpus, and seeded mutations
//! of both. `scripts/fuzz` does coverage-guided fuzzing.

mod targets;

use std::path::Path;
use std::process::Command;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, panic};

use zkd_proto::prng::Prng;

/// Boundary values that tend to break arithmetic and length checks.
const BOUNDARY_VALUES: [i64; 6] = [0, -1, 1 << 32, i64::MAX, i64::MIN, 0x7fff_ffff];

/// Set by the panic hook. A server survives the panic of a task, so `catch_unwind` would miss it.
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

fn inputs(name: &str) -> Vec<Vec<u8>> {
    let fuzz_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz");
    let corpus = tempfile::tempdir().unwrap();
    let archive = fuzz_dir.join(format!("corpus/{name}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).current_dir(&corpus);
    assert!(tar.status().unwrap().success());
    let dirs = [&fuzz_dir.join("found").join(name), corpus.path()].map(fs::read_dir);
    let files = dirs.into_iter().flatten().flatten();
    let mut inputs: Vec<_> = files
        .map(|file| fs::read(file.unwrap().path()).unwrap())
        .collect();
    inputs.sort();
    assert!(inputs.len() > 20, "the corpus of {name} is missing");
    inputs
}

fn mutate(inputs: &[Vec<u8>], prng: &mut Prng) -> Vec<u8> {
    let mut input = prng.pick(inputs).clone();
    for _ in 0..prng.between(1, 3) {
        let at = prng.below(input.len() as u64 + 1) as usize;
        let other = prng.pick(inputs);
        let (removed, inserted) = match prng.below(4) {
            0 => (1, vec![prng.below(256) as u8]),
            1 => (8, prng.pick(&BOUNDARY_VALUES).to_be_bytes().to_vec()),
            2 => (prng.below(16) as usize, Vec::new()),
            _ => (
                0,
                other[prng.below(other.len() as u64 + 1) as usize..].to_vec(),
            ),
        };
        input.splice(at..input.len().min(at + removed), inserted);
    }
    input
}

fn fuzz(name: &str, mutations: usize) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let default_hook = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.store(true, Ordering::Relaxed);
            default_hook(panic);
        }));
    });
    let (target, inputs, mut prng) = (targets::named(name), inputs(name), Prng::new(1));
    let mutated = (0..mutations).map(|_| mutate(&inputs, &mut prng));
    for input in inputs.iter().cloned().chain(mutated) {
        if panic::catch_unwind(|| target(&input)).is_err() {
            let saved = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}.input"));
            fs::write(&saved, input).unwrap();
            panic!(
                "input {} crashes the target {name}; add it to zkd/fuzz/found/{name}",
                saved.display()
            );
        }
    }
}

#[test]
fn configurations() {
    fuzz("config", 5000);
}

#[test]
fn connections() {
    fuzz("connections", 3000);
}

#[test]
fn key_stores() {
    fuzz("key_stores", 200);
}

#[test]
fn ports() {
    fuzz("ports", 500);
    assert!(!HAS_PANICKED.load(Ordering::Relaxed));
}

#[test]
fn quorum() {
    fuzz("quorum", 3000);
}

#[test]
fn storage() {
    fuzz("storage", 2000);
}
