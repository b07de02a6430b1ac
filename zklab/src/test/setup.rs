//! Converts the arguments of `zklab test` to a scenario and the options of its lab.

use std::str::FromStr;

use zklab_base::error::LabError;
use zklab_ensemble::fault::amount::{AmountDistribution, Unit};
use zklab_ensemble::fault::client::ClientRequest;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::supervisor::protocol::Request;
use zklab_net::links::NetKind;
use zklab_scenario::apptest::rotation::{ApplicationFault, FaultRotation};
use zklab_scenario::spec::chaos::ChaosSpec;
use zklab_scenario::spec::{LabModel, discover};
use zklab_scenario::{ExistingLab, Scenario};

use super::args::TestArgs;
use crate::context::{Context, call_supervisor};

/// Default number of voters.
const NODES: u8 = 3;
/// Duration of one round of random faults, in microseconds.
const ROUND_US: u64 = 3_000_000;
/// `tickTime` for random faults, in microseconds.
const TICK_US: u64 = 500_000;

/// Parses the names of `--faults`.
pub(super) fn parse_faults<T: FromStr<Err = String>>(names: &[String]) -> Result<Vec<T>, LabError> {
    let faults = names.iter().map(|name| name.trim().parse());
    faults.collect::<Result<_, _>>().map_err(LabError::usage)
}

/// Returns the faults that follow the application's traffic, or `None` if the scenario's steps are
/// the faults.
pub(super) fn rotation(
    context: &Context,
    args: &TestArgs,
    existing: Option<&ExistingLab>,
) -> Result<Option<FaultRotation>, LabError> {
    if args.scenario.is_some() || args.chaos.is_some() || args.calm || args.is_per_request() {
        return Ok(None);
    }

    let faults = match args.faults.as_slice() {
        [] => ApplicationFault::DEFAULT.into(),
        names => parse_faults(names)?,
    };
    if faults == [ApplicationFault::KillLeader] {
        return Ok(None);
    }

    let has_relay = match existing {
        Some(lab) => start_relay(context, lab),
        None => !args.lab.no_relay,
    };
    if has_relay {
        let every = args.every;
        return Ok(Some(FaultRotation {
            faults,
            max_time_between_faults: every,
        }));
    }

    let hint = match existing {
        Some(_) => "start the lab with `zklab up --relay`",
        None => "remove --no-relay",
    };
    if !args.faults.is_empty() {
        return Err(LabError::usage("these faults need the client relay").hint(hint));
    }
    (context.out).stderr_line(&format!(
        "without the client relay, only leaders are killed; for the other faults, {hint}"
    ));
    Ok(None)
}

/// Starts the relay of a running lab unless it has one. Returns false if the lab cannot add it.
fn start_relay(context: &Context, lab: &ExistingLab) -> bool {
    let request = Request::Fault(FaultRequest::Client(ClientRequest::Trace));
    let Ok(report) = call_supervisor::<serde_json::Value>(&lab.name, &request) else {
        return false;
    };
    if let Some(note) = report["note"].as_str() {
        context.out.stderr_line(&format!("note: {note}"));
    }
    true
}

/// Returns the scenario that defines the lab and, unless there is a rotation, the faults.
pub(super) fn scenario(args: &TestArgs, has_rotation: bool) -> Result<Scenario, LabError> {
    let overrides = |lab: &mut LabModel| {
        lab.setup.forces_relay = true;
        args.lab.apply(lab);
    };
    let mut scenario = if let Some(file) = &args.scenario {
        discover::scenario_with(file, &overrides)?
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
        scenario.lab.tick = AmountDistribution::fixed(TICK_US);
        overrides(&mut scenario.lab);
        scenario
    } else {
        let mut scenario = Scenario::parse("test", &default_scenario(args, has_rotation))?;
        overrides(&mut scenario.lab);
        scenario
    };

    let lab = &mut scenario.lab;
    // In a namespace, the service's ports would not be on the test's 127.0.0.1.
    if args.service.has_checks() && !lab.setup.apps.is_empty() && lab.net == NetKind::Auto {
        lab.net = NetKind::Proxy;
    }

    // The number of rounds is unknown.
    if !args.service.once {
        scenario.expect.remove_counts();
    }
    Ok(scenario)
}

/// Returns the default scenario as TOML. Its only step, if any, kills and restarts the leader. A
/// light workload checks consistency.
fn default_scenario(args: &TestArgs, has_rotation: bool) -> String {
    let every_us = u64::try_from(args.every.as_micros()).unwrap_or(u64::MAX);
    let time = |us| Unit::Time.render(us);
    let (name, step) = if has_rotation || args.is_per_request() {
        ("application faults", String::new())
    } else if args.calm {
        ("calm", String::new())
    } else {
        let step = format!(
            "step = [{{ id = \"kill\", at = \"{}..{}\", do = \"kill leader\", restart_after = \"500ms\", optional = true }}]\n",
            time((every_us / 4).min(300_000)),
            time(every_us),
        );
        ("leader kills", step)
    };
    let nodes = if args.is_per_request() { 1 } else { NODES };
    format!(
        "name = \"{name}\"\nlab = {{ nodes = {nodes}, tick = \"2s\", net = \"loopback\" }}\n\
         load = {{ clients = 2, rate = 50, session_timeout = \"10s\" }}\n{step}",
    )
}
