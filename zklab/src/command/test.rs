//! `zklab test`: runs the user's test command against a lab, and injects faults until it exits.

use std::ffi::OsString;
use std::path::PathBuf;

use zkd::prng::Prng;

use super::run::{link_last, network, place};
use super::{Context, named};
use crate::cli::TestArgs;
use crate::cli::run::FirstSeed;
use crate::clock::now_us;
use crate::failure::{Exit, Failure};
use crate::fault::amount::{Choice, Unit};
use crate::net::NetKind;
use crate::report::beside as report;
use crate::report::run as page;
use crate::scenario::chaos::Chaos;
use crate::scenario::{Case, Folder, Plan, Scenario, Servers, Subject, Verdict, find, typed};
use crate::supervisor::protocol::HexSeed;

/// Default number of voters.
const NODES: u8 = 3;
/// Duration of one round of random faults, in microseconds.
const ROUND_US: u64 = 3_000_000;
/// `tickTime` for random faults, in microseconds. The maximum session timeout is 20 ticks, and
/// clients request 10 s.
const TICK_US: u64 = 500_000;
/// A longer host stall, in microseconds, makes a missed expectation inconclusive.
const STALL_LIMIT_US: u64 = 100_000;

pub(super) fn run(context: &Context, args: TestArgs) -> Result<Exit, Failure> {
    let strangers = [
        ("--nodes", args.nodes.is_some()),
        ("--server", args.server.is_some()),
        ("--net", args.net != NetKind::Auto),
    ];
    let on = named::lab(context, &strangers)?;
    let mut scenario = scenario(&args)?;
    if let Some(guest) = &on {
        guest.fit(&mut scenario);
    }
    let seed = match args.seed {
        FirstSeed::Given(seed) => seed,
        FirstSeed::Random => HexSeed(Prng::new(now_us()).below(1 << 24)),
    };
    let plan = Plan::of(&scenario, seed)?;
    // All rounds run on one lab, so fix its size to that of the first plan.
    scenario.lab.nodes = Choice::fixed(u64::from(plan.nodes));
    scenario.lab.observers = Choice::fixed(u64::from(plan.observers));
    let net = match &on {
        Some(guest) => guest.allows(&plan).map(|()| guest.net)?,
        None => network(args.net, &plan)?,
    };
    let servers = match &on {
        Some(guest) => guest.servers(),
        None => Servers::find(args.server.as_deref())?,
    };
    let had_runs = args.runs.exists();
    let subject = Subject {
        again: again(seed, args.command.len()),
        words: args.command,
        within: args.timeout,
        is_aside: context.out.json,
        scenario,
    };
    let mut cases = [Case {
        plan,
        servers,
        net,
        folder: PathBuf::new(),
        stall_limit_us: STALL_LIMIT_US,
        on,
        subject: Some(subject),
    }];
    let home = place(&mut cases, &args.runs, true, false)?;
    let [case] = cases;
    report::begins(&context.out, &case);
    let done = crate::scenario::run(&case);
    named::clean(&case);
    let stays = done
        .as_ref()
        .is_ok_and(|record| record.verdict != Verdict::Pass);
    if let Ok(record) = &done {
        // A failure to write the report must not lose the verdict.
        let _ = stays.then(|| page::write_html(&home));
        report::ended(&context.out, record, stays);
    }
    if stays {
        link_last(&args.runs, &home);
    } else {
        Folder::create(&home)?.remove();
        if !had_runs {
            // This fails harmlessly if another process has written to the directory meanwhile.
            let _ = std::fs::remove_dir(&args.runs);
        }
    }
    Ok(done?.verdict.exit())
}

/// Returns the current command line with `--seed` set, to reproduce the run. `command` is the
/// number of arguments that belong to the user's command.
fn again(seed: HexSeed, command: usize) -> String {
    let mut words: Vec<OsString> = std::env::args_os().collect();
    words[0] = "zklab".into();
    let mut own = words.len() - command;
    if let Some(at) = words[..own].iter().position(|word| word == "--seed") {
        words.drain(at..at + 2);
        own -= 2;
    }
    let test = words[..own].iter().position(|word| word == "test");
    let behind = test.map_or(own, |at| at + 1);
    words.splice(behind..behind, ["--seed".into(), seed.to_string().into()]);
    typed(&words)
}

/// Returns the scenario that defines the faults.
fn scenario(args: &TestArgs) -> Result<Scenario, Failure> {
    let mut scenario = if let Some(file) = &args.scenario {
        find::scenario(file)?
    } else if let Some(kinds) = &args.chaos {
        let chaos = Chaos {
            nodes: NODES,
            faults: kinds
                .split(',')
                .map(|kind| kind.trim().to_owned())
                .collect(),
            intensity: 0.5,
            round_us: ROUND_US,
        };
        let mut scenario = chaos.scenario()?;
        scenario.lab.tick = Choice::fixed(TICK_US);
        scenario
    } else {
        Scenario::parse("test", &kills(args))?
    };
    if let Some(nodes) = args.nodes {
        scenario.lab.nodes = Choice::fixed(u64::from(nodes));
    }
    let mut expect = Some(&mut scenario.expect);
    while let Some(one) = expect {
        // These expectations count events in one round, and the number of rounds is unknown.
        (one.epoch_bumps, one.sessions_lost, one.ops_min) = (None, None, None);
        expect = one.apache.as_deref_mut();
    }
    Ok(scenario)
}

/// Returns the default scenario as TOML: kill and restart the leader, or no faults with `--calm`. A
/// light workload checks consistency.
fn kills(args: &TestArgs) -> String {
    let every_us = u64::try_from(args.every.as_micros()).unwrap_or(u64::MAX);
    let step = if args.calm {
        String::new()
    } else {
        let time = |us| Unit::Time.render(us);
        format!(
            "step = [{{ id = \"kill\", at = \"{}..{}\", do = \"kill leader\", restart_after = \"500ms\", optional = true }}]\n",
            time((every_us / 4).min(300_000)),
            time(every_us),
        )
    };
    format!(
        "name = \"{}\"\nlab = {{ nodes = {NODES}, tick = \"2s\", net = \"loopback\" }}\n\
         load = {{ clients = 2, rate = 50, session_timeout = \"10s\" }}\n{step}",
        if args.calm { "calm" } else { "leader kills" },
    )
}
