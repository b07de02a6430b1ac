//! Measures the fsync latency of overwriting a preallocated file, as a transaction log does. This
//! is the lower bound for every write of an ensemble. Used by `scripts/bench`.
//!
//! ```text
//! disk_bench DIR [WRITERS [SECONDS]]
//! ```
//!
//! Prints one line of JSON: p50, p99, p999 and max in µs, and the share of time in which all
//! writers were simultaneously in an fsync longer than 10 ms.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

/// Bytes written per fsync. The file has `BLOCKS` such blocks, which are overwritten cyclically.
const BLOCK: usize = 4096;
const BLOCKS: u64 = 16_384;
/// An fsync that takes longer than this counts as a stall.
const STALL_THRESHOLD: Duration = Duration::from_millis(10);

/// Start of an fsync, relative to the start of the benchmark, and its duration.
type FsyncSample = (Duration, Duration);

fn main() -> io::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let number = |index: usize, default: u64| {
        args.get(index)
            .map_or(Some(default), |arg| arg.parse().ok())
    };
    let (Some(dir), Some(writers), Some(seconds)) = (args.first(), number(1, 1), number(2, 5))
    else {
        writeln!(io::stderr(), "usage: disk_bench DIR [WRITERS [SECONDS]]")?;
        std::process::exit(2);
    };
    let dir = PathBuf::from(dir);
    let files: Vec<File> = (0..writers)
        .map(|writer| preallocated_file(&dir, writer))
        .collect::<io::Result<_>>()?;
    let start = Instant::now();
    let threads: Vec<_> = files
        .into_iter()
        .map(|file| {
            thread::spawn(move || measure_fsyncs(&file, start, Duration::from_secs(seconds)))
        })
        .collect();
    let mut all: Vec<Vec<FsyncSample>> = Vec::new();
    for thread in threads {
        all.push(thread.join().expect("a writer thread panicked")?);
    }
    let mut latencies: Vec<Duration> = all
        .iter()
        .flatten()
        .map(|(_, latencies)| *latencies)
        .collect();
    latencies.sort_unstable();
    let quantile = |share: f64| latencies[(latencies.len() as f64 * share) as usize].as_micros();
    writeln!(
        io::stdout(),
        "{{\"syncs\":{},\"p50\":{},\"p99\":{},\"p999\":{},\"max\":{},\"all_stuck_percent\":{:.1}}}",
        latencies.len(),
        quantile(0.5),
        quantile(0.99),
        quantile(0.999),
        latencies[latencies.len() - 1].as_micros(),
        100.0 * common_stall_time(&all).as_secs_f64() / start.elapsed().as_secs_f64()
    )
}

/// Creates a fully written and fsynced file. It is unlinked, so it disappears when it is closed.
fn preallocated_file(dir: &Path, writer: u64) -> io::Result<File> {
    let path = dir.join(format!("disk-bench-{}-{writer}", std::process::id()));
    let file = File::options().write(true).create_new(true).open(&path)?;
    fs::remove_file(&path)?;
    for block in 0..BLOCKS {
        file.write_all_at(&[0; BLOCK], block * BLOCK as u64)?;
    }
    file.sync_all()?;
    Ok(file)
}

fn measure_fsyncs(file: &File, start: Instant, duration: Duration) -> io::Result<Vec<FsyncSample>> {
    let mut syncs = Vec::new();
    let mut block = 0;
    while start.elapsed() < duration {
        let from = Instant::now();
        file.write_all_at(&[7; BLOCK], block % BLOCKS * BLOCK as u64)?;
        file.sync_data()?;
        syncs.push((from - start, from.elapsed()));
        block += 1;
    }
    Ok(syncs)
}

/// Returns the total time during which all writers were stalled at once.
fn common_stall_time(all: &[Vec<FsyncSample>]) -> Duration {
    let stuck = |syncs: &[FsyncSample]| -> Vec<(Duration, Duration)> {
        let long = syncs.iter().filter(|(_, took)| *took > STALL_THRESHOLD);
        long.map(|(from, took)| (*from, *from + *took)).collect()
    };
    let mut common = all.first().map_or_else(Vec::new, |syncs| stuck(syncs));
    for syncs in all.iter().skip(1) {
        let others = stuck(syncs);
        common = common
            .iter()
            .flat_map(|(from, to)| {
                others
                    .iter()
                    .map(move |(a, b)| ((*from).max(*a), (*to).min(*b)))
            })
            .filter(|(from, to)| from < to)
            .collect();
    }
    common.iter().map(|(from, to)| *to - *from).sum()
}
