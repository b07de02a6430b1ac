//! Converts the arguments of `zklab test` to a scenario and the options of its lab.

use std::str::FromStr;

use super::super::up::{absolute, data_location, intercept_mode, millis};
use super::super::{Context, call_supervisor};
use crate::cli::TestArgs;
use crate::cli::test::TestLabArgs;
use crate::error::LabError;
use crate::fault::LinkProfile;
use crate::fault::amount::{AmountDistribution, Unit};
use crate::fault::client::ClientRequest;
use crate::node::ServerKind;
use crate::scenario::runner::application_faults::{ApplicationFault, FaultRotation};
use crate::scenario::runner::service::ServiceChecks;
use crate::scenario::runner::test_options::TestOptions;
use crate::scenario::spec::chaos::ChaosSpec;
use crate::scenario::spec::discover;
use crate::scenario::{ExistingLab, Scenario};
use crate::supervisor::import::ImportSource;
use crate::supervisor::lab_dir::DataLocation;
use crate::supervisor::protocol::{Fault, Request};

/// Default number of voters.
const NODES: u8 = 3;
/// Duration of one round of random faults, in microseconds.
const ROUND_US: u64 = 3_000_000;
/// `tickTime` for random faults, in microseconds.
const TICK_US: u64 = 500_000;

/// Returns the options that the scenario cannot express.
pub(super) fn options(
    context: &Context,
    args: &TestArgs,
    existing: Option<&ExistingLab>,
) -> Result<TestOptions, LabError> {
    let lab = &args.lab;
    let data = lab.data.as_deref().map(|data| data_location(Some(data)));
    if args.is_per_request() && matches!(data, Some(DataLocation::Dir(_))) {
        let error = LabError::usage("--data with a directory cannot be used for several labs");
        return Err(error.hint("use --data disk, or --from DIR to start each lab from a copy"));
    }

    let versions = lab.version_of.iter();
    let versions = versions.map(|(node, server)| Ok((*node, ServerKind::find(Some(server))?)));
    Ok(TestOptions {
        rotation: rotation(context, args, existing)?,
        service: ServiceChecks {
            ready: args.service.ready.clone(),
            verify: args.service.verify.clone(),
            timeout: args.timeout,
        },
        is_single_round: args.service.once,
        server_by_node: versions.collect::<Result<_, LabError>>()?,
        data,
        host_base_port: lab.publish,
        disables_packet_decoding: lab.no_wire,
        no_relay: lab.no_relay,
        disk_intercept_mode: intercept_mode(lab.disk_faults, lab.disk_writes),
        from: lab.from.clone().map(|dir| ImportSource {
            dir: absolute(dir),
            logs: lab.from_logs.clone().map(absolute),
        }),
    })
}

/// Parses the names of `--faults`.
pub(super) fn parse_faults<T: FromStr<Err = String>>(names: &[String]) -> Result<Vec<T>, LabError> {
    let faults = names.iter().map(|name| name.trim().parse());
    faults.collect::<Result<_, _>>().map_err(LabError::usage)
}

/// Returns the faults that follow the application's traffic, or `None` if the scenario's steps are
/// the faults.
fn rotation(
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
    let request = Request::Fault(Fault::Client(ClientRequest::Trace));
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
    let mut scenario = if let Some(file) = &args.scenario {
        let apps = Vec::from_iter(args.lab.app.iter().map(|app| app.name.clone()));
        discover::scenario_with_apps(file, &apps)?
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
        scenario
    } else {
        Scenario::parse("test", &default_scenario(args, has_rotation))?
    };

    if let Some(nodes) = args.nodes {
        scenario.lab.nodes = AmountDistribution::fixed(u64::from(nodes));
    }
    apply_lab_options(&mut scenario, &args.lab)?;

    let lab = &mut scenario.lab;
    // In a namespace, the service's ports would not be on the test's 127.0.0.1.
    if args.service.has_checks() && !lab.own.apps.is_empty() && lab.net == "auto" {
        "proxy".clone_into(&mut lab.net);
    }

    let mut expect = Some(&mut scenario.expect).filter(|_| !args.service.once);
    while let Some(current) = expect {
        // These expectations count events in one round, and the number of rounds is unknown.
        current.epoch_bumps = None;
        current.sessions_lost = None;
        current.ops_min = None;
        expect = current.apache.as_deref_mut();
    }
    Ok(scenario)
}

/// Adds the lab options that a scenario has keys for.
fn apply_lab_options(scenario: &mut Scenario, args: &TestLabArgs) -> Result<(), LabError> {
    let lab = &mut scenario.lab;
    if let Some(observers) = args.observers {
        lab.observers = AmountDistribution::fixed(u64::from(observers));
    }
    if let Some(tick) = args.tick {
        lab.tick = AmountDistribution::fixed(millis(tick).max(1).saturating_mul(1000));
    }
    if let Some(profile) = &args.profile {
        LinkProfile::open(profile)?;
        lab.profile = vec![profile.clone()];
    }

    let needs_links =
        args.profile.is_some() || args.publish.is_some() && args.no_relay || !args.app.is_empty();
    if needs_links && lab.net == "loopback" {
        "auto".clone_into(&mut lab.net);
    }

    let settings = &mut lab.own.settings;
    settings.config.extend_from_slice(&args.set);
    settings.env.extend_from_slice(&args.env);
    settings.jvm.extend_from_slice(&args.jvm);
    lab.own.apps.extend_from_slice(&args.app);
    if let Some(delay) = args.restart_apps {
        lab.own.restart_apps_us = Some(millis(delay).saturating_mul(1000));
    }
    Ok(())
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
