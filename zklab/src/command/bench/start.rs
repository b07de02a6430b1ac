//! `bench start`: measures the time from startup to the first acknowledged write, and idle memory.

use std::thread;
use std::time::Duration;

use super::subject::{Origin, Subject};
use crate::bench::{Since, Usage};
use crate::cli::bench::BenchArgs;
use crate::command::Context;
use crate::failure::Failure;
use crate::report::bench::{Kind, Report, Round, Side, Unit};
use crate::report::progress::Progress;

/// Ensemble sizes to measure if `--nodes` is not given.
const USUAL: [u8; 3] = [1, 3, 5];
/// Idle time before the servers' memory is read.
const REST: Duration = Duration::from_secs(1);

pub(super) fn measure(
    context: &Context,
    args: &BenchArgs,
    origins: &[Origin],
) -> Result<Report, Failure> {
    let sizes = args.nodes.map_or(USUAL.to_vec(), |nodes| vec![nodes]);
    let mut sides: Vec<Side> = origins
        .iter()
        .map(|origin| Side::new(&origin.name()))
        .collect();
    for round in 0..args.rounds {
        for (number, (origin, side)) in origins.iter().zip(&mut sides).enumerate() {
            let doing = format!("{}, round {} of {}", side.name, round + 1, args.rounds);
            let _progress = Progress::start(&context.out, &doing);
            let mut measured = Round::default();
            let since = Since::now();
            for nodes in &sizes {
                let subject = Subject::new(context, args, origin, *nodes, number)?;
                side.name.clone_from(&subject.name);
                measured.put(
                    &format!("first_write_{nodes}"),
                    subject.first_write_ms * 1e3,
                );
                // A server releases its startup memory only after a while, and no event signals
                // that.
                thread::sleep(REST);
                let memory = Usage::of(&subject.pids).resident / u64::from(*nodes);
                measured.put(&format!("memory_{nodes}"), memory as f64);
                subject.end()?;
            }
            measured.others = Some(since.others());
            side.rounds.push(measured);
        }
    }
    let notes = vec![
        "Startup time runs from launching all servers, with empty data directories, until the \
         leader has acknowledged a write and every server is serving. Memory is the resident \
         memory per server one second later."
            .to_owned(),
    ];
    Ok(Report::new(args.describe(), notes, kinds(&sizes), sides))
}

fn kinds(sizes: &[u8]) -> Vec<Kind> {
    let servers = |nodes: u8| match nodes {
        1 => "1 server".to_owned(),
        nodes => format!("{nodes} servers"),
    };
    let starts = sizes.iter().map(|nodes| {
        Kind::new(
            &format!("first_write_{nodes}"),
            &servers(*nodes).to_uppercase(),
            &format!("time to the first write, {}", servers(*nodes)),
            Unit::Micros,
        )
    });
    let memories = sizes.iter().map(|nodes| {
        Kind::new(
            &format!("memory_{nodes}"),
            &format!("MEMORY, {nodes}"),
            &format!("resident memory per idle server, ensemble of {nodes}"),
            Unit::Bytes,
        )
    });
    starts.chain(memories).collect()
}
