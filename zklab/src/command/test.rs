//! `zklab test`: runs the user's test command against a lab, and injects faults until it exits.

use std::ffi::OsString;
use std::path::PathBuf;

use zkd::prng::Prng;

use super::run::{assign_run_dirs, link_last, network};
use super::{Context, target_lab};
use crate::cli::TestArgs;
use crate::cli::run::FirstSeed;
use crate::clock::now_us;
use crate::error::{Exit, LabError};
use crate::fault::amount::{Choice, Unit};
use crate::net::NetKind;
use crate::report::run as page;
use crate::report::terminal::test as report;
use crate::scenario::spec::chaos::ChaosSpec;
use crate::scenario::spec::discover;
use crate::scenario::{
    Case, Plan, RunDir, Scenario, ServerSelection, UserCommand, Verdict, shell_join,
};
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

pub(super) fn run(context: &Context, args: TestArgs) -> Result<Exit, LabError> {
    let new_lab_options = [
        ("--nodes", args.nodes.is_some()),
        ("--server", args.server.is_some()),
        ("--net", args.net != NetKind::Auto),
    ];
    let on = target_lab::select(context, &new_lab_options)?;
    let mut scenario = scenario(&args)?;
    if let Some(existing) = &on {
        existing.adapt_scenario(&mut scenario);
    }
    let seed = match args.seed {
        FirstSeed::Given(seed) => seed,
        FirstSeed::Random => HexSeed(Prng::new(now_us()).below(1 << 24)),
    };
    let plan = Plan::from_scenario(&scenario, seed)?;
    // All rounds run on one lab, so fix its size to that of the first plan.
    scenario.lab.nodes = Choice::fixed(u64::from(plan.nodes));
    scenario.lab.observers = Choice::fixed(u64::from(plan.observers));
    let net = match &on {
        Some(guest) => guest.check_support(&plan).map(|()| guest.net)?,
        None => network(args.net, &plan)?,
    };
    let servers = match &on {
        Some(guest) => guest.servers(),
        None => ServerSelection::find(args.server.as_deref())?,
    };
    let had_runs = args.runs.exists();
    let user_command = UserCommand {
        again: repro_command(seed, args.command.len()),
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
        subject: Some(user_command),
    }];
    let home = assign_run_dirs(&mut cases, &args.runs, true, false)?;
    let [case] = cases;
    report::print_start(&context.out, &case);
    let done = crate::scenario::run(&case);
    target_lab::clean(&case);
    let is_kept = done
        .as_ref()
        .is_ok_and(|record| record.verdict != Verdict::Pass);
    if let Ok(record) = &done {
        // A failure to write the report must not lose the verdict.
        let _ = is_kept.then(|| page::write_html(&home));
        report::print_result(&context.out, record, is_kept);
    }
    if is_kept {
        link_last(&args.runs, &home);
    } else {
        RunDir::create(&home)?.remove();
        if !had_runs {
            // This fails harmlessly if another process has written to the directory meanwhile.
            let _ = std::fs::remove_dir(&args.runs);
        }
    }
    Ok(done?.verdict.exit())
}

/// Returns the current command line with `--seed` set, to reproduce the run. `command` is the
/// number of arguments that belong to the user's command.
fn repro_command(seed: HexSeed, command: usize) -> String {
    let mut args: Vec<OsString> = std::env::args_os().collect();
    args[0] = "zklab".into();
    let mut own = args.len() - command;
    if let Some(at) = args[..own].iter().position(|word| word == "--seed") {
        args.drain(at..at + 2);
        own -= 2;
    }
    let test = args[..own].iter().position(|word| word == "test");
    let insert_at = test.map_or(own, |at| at + 1);
    args.splice(
        insert_at..insert_at,
        ["--seed".into(), seed.to_string().into()],
    );
    shell_join(&args)
}

/// Returns the scenario that defines the faults.
fn scenario(args: &TestArgs) -> Result<Scenario, LabError> {
    let mut scenario = if let Some(file) = &args.scenario {
        discover::scenario(file)?
    } else if let Some(kinds) = &args.chaos {
        let chaos = ChaosSpec {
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
        Scenario::parse("test", &default_scenario(args))?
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
fn default_scenario(args: &TestArgs) -> String {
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
