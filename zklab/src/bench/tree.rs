//! `bench tree`: measures a large data tree's memory use, its restart time after SIGKILL, and
//! client latency during snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, thread};

use zklab_base::error::{ErrorContext as _, LabError};
use zklab_base::id::NodeId;
use zklab_bench::{BenchPlan, Milestone, ResourceUsage, Workload, usage};

use super::args::BenchArgs;
use super::report::{BenchReport, Metric, Round, Unit};
use super::target::{BenchTarget, start, version_2_dir};
use super::{run_rounds, warm_up};
use crate::context::Context;

/// Timeout for the first read after a restart.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(120);
/// Pause between creating the tree and SIGKILL, so that the servers and the disk become idle.
const IDLE_BEFORE_KILL: Duration = Duration::from_secs(3);
/// Default operations per second during the snapshot measurement. Half of them are writes.
const DEFAULT_SNAPSHOT_LOAD_OPS: u32 = 2000;
/// Number of times that `snapCount` is reached during the measurement. Apache ZooKeeper randomizes
/// when it takes a snapshot, so once is not enough.
const SNAP_COUNTS_PER_MEASUREMENT: f64 = 4.0;
/// A `snapCount` that no benchmark reaches.
const UNREACHABLE_SNAP_COUNT: u64 = 1 << 30;
/// Time without a change after which the snapshot files count as complete.
const SNAPSHOT_QUIET_PERIOD: Duration = Duration::from_millis(500);
/// Time for which the last snapshot may still be written after the workload has ended.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);
/// Unit of `st_blocks` in bytes.
const BLOCK_BYTES: u64 = 512;

pub(super) fn measure(
    context: &Context,
    args: &BenchArgs,
    targets: &mut [BenchTarget],
) -> Result<BenchReport, LabError> {
    let sides = run_rounds(context, args, targets, |subject, round, measured| {
        if round == 0 {
            measure_tree_creation(args, subject, measured)?;
        }
        let plan = mixed_plan(args, subject, u64::from(round));
        measured.warm_up = Some(warm_up::fixed_duration_result(&plan));

        set_snap_count(subject, UNREACHABLE_SNAP_COUNT)?;
        measure_restart(args, subject, measured)?;
        let baseline_us = zklab_bench::run(&plan, &mut |_| {})?.latency.max_us;
        measured.put("calm", baseline_us);

        let writes = plan.rate.unwrap_or(0.0) / 2.0 * args.for_.as_secs_f64();
        set_snap_count(
            subject,
            ((writes / SNAP_COUNTS_PER_MEASUREMENT) as u64).max(2),
        )?;
        let ids: Vec<NodeId> = subject.nodes()?.iter().map(|node| node.id).collect();
        subject.kill(&ids)?;
        subject.start(&ids)?;
        measure_snapshots(subject, &plan, baseline_us, measured)
    })?;

    Ok(BenchReport::new(
        args.describe(),
        notes(args),
        metrics(),
        sides,
    ))
}

fn metrics() -> Vec<Metric> {
    let micros = |key: &str, head: &str, name: &str| Metric::new(key, head, name, Unit::Micros);
    let bytes = |key: &str, head: &str, name: &str| Metric::new(key, head, name, Unit::Bytes);
    vec![
        Metric::new(
            "fill",
            "MADE/S",
            "znodes created per second",
            Unit::PerSecond,
        )
        .higher_is_better(),
        bytes(
            "memory",
            "MEMORY",
            "resident memory after creating the znodes, all servers",
        ),
        micros(
            "first_read",
            "RESTART",
            "time to the first read after SIGKILL and restart",
        ),
        bytes(
            "memory_after",
            "MEM AFTER",
            "resident memory after the restart, all servers",
        ),
        micros("pause", "PAUSE", "maximum latency during snapshots"),
        micros("calm", "WITHOUT", "maximum latency without snapshots").exclude_from_comparison(),
        micros(
            "pause_extra",
            "EXTRA",
            "maximum latency added by snapshots, just after a restart",
        )
        .exclude_from_comparison(),
        micros("pause_p99", "P99", "p99 latency during snapshots"),
        bytes(
            "memory_peak",
            "MEM PEAK",
            "peak resident memory during snapshots, all servers",
        ),
        Metric::new(
            "snapshots",
            "SNAPSHOTS",
            "number of snapshots taken",
            Unit::Count,
        )
        .exclude_from_comparison(),
        bytes("snapshot_size", "SNAP SIZE", "size of the newest snapshot")
            .exclude_from_comparison(),
        bytes(
            "log_size",
            "LOG SIZE",
            "size of the transaction logs on disk",
        )
        .exclude_from_comparison(),
    ]
}

fn notes(args: &BenchArgs) -> Vec<String> {
    vec![
        format!(
            "{} clients create the znodes, 1,000 under each parent. After a pause of {} s for \
             disk writeback, the servers are killed with SIGKILL and restarted. Restart time \
             runs until a new session has read the last znode created.",
            args.clients,
            IDLE_BEFORE_KILL.as_secs()
        ),
        format!(
            "During snapshots, {} operations are sent per second, half of them writes. Latency is \
             measured from the scheduled send time, so pauses show in full. The servers have \
             just restarted and get only a fixed warm-up, so a JVM is not at its steady state.",
            args.rate.unwrap_or(DEFAULT_SNAPSHOT_LOAD_OPS)
        ),
    ]
}

/// Returns the plan for the clients that create and read the tree.
pub(super) fn tree_plan(args: &BenchArgs, target: &BenchTarget) -> BenchPlan {
    BenchPlan {
        servers: target.servers.clone(),
        clients: args.clients as usize,
        depth: 1,
        work: Workload::Write,
        size: args.size as usize,
        keys: u64::from(args.keys()),
        warm_up: Duration::ZERO,
        length: Duration::ZERO,
        rate: None,
        session_timeout: args.session_timeout,
        // Differs from the seeds of the rounds, which count from 1.
        seed: 0x7_0000,
    }
}

pub(super) fn measure_tree_creation(
    args: &BenchArgs,
    target: &BenchTarget,
    round: &mut Round,
) -> Result<(), LabError> {
    let took = zklab_bench::create_large_tree(&tree_plan(args, target))?;
    round.put("fill", f64::from(args.keys()) / took.as_secs_f64());
    let memory = ResourceUsage::of(&target.pids).resident;
    round.put("memory", memory as f64);
    Ok(())
}

/// Appends `snapCount` to every `zoo.cfg`. It takes effect on restart, and the last such line wins.
fn set_snap_count(target: &BenchTarget, count: u64) -> Result<(), LabError> {
    for node in target.nodes()? {
        let cannot = || format!("cannot change {}", node.config.display());
        let mut config = fs::File::options()
            .append(true)
            .open(&node.config)
            .doing(cannot)?;
        writeln!(config, "snapCount={count}").doing(cannot)?;
    }
    Ok(())
}

fn measure_restart(
    args: &BenchArgs,
    target: &mut BenchTarget,
    round: &mut Round,
) -> Result<(), LabError> {
    let nodes = target.nodes()?;
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();

    // Creating a million znodes writes about a dozen snapshots. Opening the session for the first
    // read needs an fsync, which should not wait for the writeback of those snapshots.
    nix::unistd::sync();
    thread::sleep(IDLE_BEFORE_KILL);
    target.kill(&ids)?;
    let dir = version_2_dir(&nodes[0]);
    round.put("log_size", txn_log_disk_bytes(&dir)? as f64);

    let plan = tree_plan(args, target);
    let lab = target.lab()?.to_owned();
    let took = thread::scope(|scope| {
        let starting = scope.spawn(|| start(&lab, &ids));
        let took = zklab_bench::time_first_read(&plan, FIRST_READ_TIMEOUT);
        let started = starting.join().unwrap_or_else(|_| {
            Err(LabError::environment(
                "the thread that starts the servers panicked",
            ))
        });
        started.and(took)
    })?;
    round.put("first_read", took.as_secs_f64() * 1e6);

    target.refresh_pids()?;
    let memory = ResourceUsage::of(&target.pids).resident;
    round.put("memory_after", memory as f64);
    Ok(())
}

/// Returns the workload that runs with and without snapshots.
fn mixed_plan(args: &BenchArgs, target: &BenchTarget, number: u64) -> BenchPlan {
    BenchPlan {
        work: Workload::Mix {
            reads: 1,
            writes: 1,
        },
        keys: 1000,
        warm_up: args.warm_up,
        length: args.for_,
        rate: Some(f64::from(args.rate.unwrap_or(DEFAULT_SNAPSHOT_LOAD_OPS))),
        seed: 1 + number,
        ..tree_plan(args, target)
    }
}

fn measure_snapshots(
    target: &BenchTarget,
    plan: &BenchPlan,
    baseline_us: f64,
    round: &mut Round,
) -> Result<(), LabError> {
    let nodes = target.nodes()?;
    let dirs: Vec<PathBuf> = nodes.iter().map(version_2_dir).collect();

    let mut before = BTreeSet::new();
    let mut after = BTreeSet::new();
    let mut peak = 0;
    let outcome = zklab_bench::run(plan, &mut |milestone| match milestone {
        Milestone::Ready => {}
        Milestone::Begin => {
            usage::reset_peaks(&target.pids);
            before = snapshots(&dirs);
        }
        Milestone::End => {
            peak = ResourceUsage::of(&target.pids).peak;
            after = snapshots(&dirs);
        }
    })?;

    let taken = after.difference(&before).count();
    round.put("snapshots", taken as f64);
    if taken == 0 {
        // The report keeps the other figures, and names this as a problem.
        round.outcome = Some(outcome);
        return Ok(());
    }

    let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
    let size = await_newest_snapshot_bytes(&dirs, || {
        thread::sleep(SNAPSHOT_QUIET_PERIOD);
        Instant::now() < deadline
    });

    round.put("pause", outcome.latency.max_us);
    round.put(
        "pause_extra",
        (outcome.latency.max_us - baseline_us).max(0.0),
    );
    round.put("pause_p99", outcome.latency.p99_us);
    round.put("memory_peak", peak as f64);
    round.put("snapshot_size", size.map(|bytes| bytes as f64));
    round.outcome = Some(outcome);
    Ok(())
}

/// Returns the size of the newest snapshot once it is complete, or `None` if `wait` returns false
/// first. zkd writes a snapshot under a temporary name, and Apache ZooKeeper under its final one.
fn await_newest_snapshot_bytes(dirs: &[PathBuf], mut wait: impl FnMut() -> bool) -> Option<u64> {
    let list = || {
        BTreeMap::from_iter(snapshots(dirs).into_iter().filter_map(|path| {
            let metadata = fs::metadata(&path).ok()?;
            Some(((metadata.modified().ok()?, path), metadata.len()))
        }))
    };

    let mut previous = list();
    while wait() {
        let files = list();
        let ((_, newest), bytes) = files.last_key_value()?;
        let is_temporary = newest.extension().is_some_and(|suffix| suffix == "tmp");
        if files == previous && !is_temporary {
            return Some(*bytes);
        }
        previous = files;
    }
    None
}

/// Lists the snapshot files, including those that are still being written.
fn snapshots(dirs: &[PathBuf]) -> BTreeSet<PathBuf> {
    let files = dirs.iter().filter_map(|dir| fs::read_dir(dir).ok());
    let files = files.flatten().filter_map(Result::ok);
    let is_snapshot = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with("snapshot.")
    };
    files.map(|file| file.path()).filter(is_snapshot).collect()
}

/// Returns the disk space in bytes that the transaction logs occupy.
fn txn_log_disk_bytes(dir: &Path) -> Result<u64, LabError> {
    let files = fs::read_dir(dir).doing(|| format!("cannot read {}", dir.display()))?;
    let logs = files.filter_map(Result::ok).filter(|file| {
        let name = file.file_name();
        name.to_string_lossy().starts_with("log.")
    });
    let sizes = logs.filter_map(|file| file.metadata().ok());
    Ok(sizes.map(|metadata| metadata.blocks() * BLOCK_BYTES).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_is_measured_only_when_it_is_complete() {
        // The file's name and size after each wait, for zkd and for Apache ZooKeeper.
        let temporary = "snapshot.9.background.tmp";
        let renamed = [(temporary, 10), (temporary, 10), ("snapshot.9", 30)];
        let in_place = [("snapshot.9", 10), ("snapshot.9", 20), ("snapshot.9", 30)];

        for states in [renamed, in_place] {
            let dir = tempfile::tempdir().unwrap();
            let mut path = dir.path().join(states[0].0);
            fs::write(&path, [0; 5]).unwrap();

            let mut states = states.into_iter();
            let write_more = || {
                if let Some((name, bytes)) = states.next() {
                    fs::remove_file(&path).unwrap();
                    path.set_file_name(name);
                    fs::write(&path, vec![0; bytes]).unwrap();
                }
                true
            };

            let dirs = [dir.path().to_owned()];
            assert_eq!(await_newest_snapshot_bytes(&dirs, write_more), Some(30));
            assert_eq!(await_newest_snapshot_bytes(&dirs, || false), None);
        }
    }
}
