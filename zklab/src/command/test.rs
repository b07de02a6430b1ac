//! `test`: the user's own tests as the load, on a lab with faults, for as long as they run.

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

/// Voters unless told.
const NODES: u8 = 3;
/// How long a round of random faults goes on, in microseconds.
const ROUND_US: u64 = 3_000_000;
/// Random faults: `tickTime` in microseconds. The longest session is twenty of them, and clients ask for ten seconds.
const TICK_US: u64 = 500_000;
/// A longer stall of the machine excuses what was missed, in microseconds.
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
    // Every round is for the lab of the first.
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
        // A page that cannot be written must not take the verdict with it.
        let _ = stays.then(|| page::write_html(&home));
        report::ended(&context.out, record, stays);
    }
    if stays {
        link_last(&args.runs, &home);
    } else {
        Folder::create(&home)?.remove();
        if !had_runs {
            // Somebody else may have put something there meanwhile.
            let _ = std::fs::remove_dir(&args.runs);
        }
    }
    Ok(done?.verdict.exit())
}

/// The very command line with this seed; `command`: how many words of it are the user's command.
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

/// Where the faults come from.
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
        // They count what happens in one round, and nobody knows how many there will be.
        (one.epoch_bumps, one.sessions_lost, one.ops_min) = (None, None, None);
        expect = one.apache.as_deref_mut();
    }
    Ok(scenario)
}

/// The leader dies and comes back; or nothing happens. Few clients of the lab's own look whether promises are kept.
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
