//! `bench start`: measures the time from startup to the first acknowledged write, and idle memory.

use std::thread;
use std::time::Duration;

use zklab_base::error::LabError;
use zklab_bench::{HostLoadMeter, ResourceUsage};

use super::args::BenchArgs;
use super::report::{BenchReport, ComparedServer, Metric, Round, Unit};
use super::target::{BenchTarget, ServerSource};
use crate::context::Context;
use crate::output::progress::Progress;

/// Ensemble sizes to measure if `--nodes` is not given.
pub(super) const DEFAULT_SIZES: [u8; 3] = [1, 3, 5];
/// Idle time before the servers' memory is read.
const IDLE_BEFORE_MEMORY_READ: Duration = Duration::from_secs(1);

pub(super) fn measure(
    context: &Context,
    args: &BenchArgs,
    origins: &[ServerSource],
) -> Result<BenchReport, LabError> {
    let sizes = args
        .lab
        .nodes
        .map_or(DEFAULT_SIZES.to_vec(), |nodes| vec![nodes]);
    let mut candidates: Vec<ComparedServer> = origins
        .iter()
        .map(|origin| ComparedServer::new(&origin.name()))
        .collect();

    for round in 0..args.rounds {
        for (number, (origin, side)) in origins.iter().zip(&mut candidates).enumerate() {
            let doing = format!("{}, round {} of {}", side.name, round + 1, args.rounds);
            let _progress = Progress::start(&context.out, &doing);
            let mut measured = Round::default();
            let meter = HostLoadMeter::start();
            for nodes in &sizes {
                let target = BenchTarget::new(context, origin, *nodes, number)?;
                side.name.clone_from(&target.name);
                measured.put(&format!("first_write_{nodes}"), target.first_write_ms * 1e3);

                // A server releases its startup memory only after a while, and no event signals
                // that.
                thread::sleep(IDLE_BEFORE_MEMORY_READ);
                let usage = ResourceUsage::of(&target.pids);
                for (key, bytes) in [("memory", usage.resident), ("anonymous", usage.anonymous)] {
                    measured.put(
                        &format!("{key}_{nodes}"),
                        (bytes / u64::from(*nodes)) as f64,
                    );
                }
                target.stop()?;
            }

            measured.others = Some(meter.finish());
            side.rounds.push(measured);
        }
    }

    let notes = vec![
        "Startup time runs from launching all servers, with empty data directories, until the \
         leader has acknowledged a write and every server is serving. Memory is the resident \
         memory per server one second later. Its anonymous part excludes mapped files, such as \
         the program, which servers share and the kernel can reclaim."
            .to_owned(),
    ];
    Ok(BenchReport::new(
        args.describe(),
        notes,
        metrics(&sizes),
        candidates,
    ))
}

fn metrics(sizes: &[u8]) -> Vec<Metric> {
    let servers = |nodes: u8| match nodes {
        1 => "1 server".to_owned(),
        nodes => format!("{nodes} servers"),
    };
    let starts = sizes.iter().map(|nodes| {
        Metric::new(
            &format!("first_write_{nodes}"),
            &servers(*nodes).to_uppercase(),
            &format!("time to the first write, {}", servers(*nodes)),
            Unit::Micros,
        )
    });
    let memories = sizes.iter().map(|nodes| {
        Metric::new(
            &format!("memory_{nodes}"),
            &format!("MEMORY, {nodes}"),
            &format!("resident memory per idle server, ensemble of {nodes}"),
            Unit::Bytes,
        )
    });
    let anonymous = sizes.iter().map(|nodes| {
        Metric::new(
            &format!("anonymous_{nodes}"),
            &format!("ANON, {nodes}"),
            &format!("anonymous memory per idle server, ensemble of {nodes}"),
            Unit::Bytes,
        )
    });
    starts.chain(memories).chain(anonymous).collect()
}
