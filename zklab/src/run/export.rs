//! `zklab export`: converts a scenario for another tool, without starting anything.

use serde_json::json;
use zklab_base::error::{Exit, LabError};
use zklab_ensemble::fault::amount::AmountDistribution;
use zklab_scenario::Plan;
use zklab_scenario::kubernetes::chaos_mesh;
use zklab_scenario::kubernetes::chaos_mesh::{Export, KubernetesTarget};
use zklab_scenario::spec::discover;

use super::args::export::ExportCommand;
use crate::context::Context;

pub(crate) fn run(
    context: &Context,
    ExportCommand::ChaosMesh(args): ExportCommand,
) -> Result<Exit, LabError> {
    if let Some(leader) = args.leader.filter(|id| u64::from(id.0) > args.replicas) {
        let cause = format!("--leader {leader} is not one of the {} pods", args.replicas);
        return Err(LabError::usage(cause).hint("set the number of pods with --replicas"));
    }

    let mut scenario = discover::scenario(&args.file)?;
    scenario.lab.nodes = AmountDistribution::fixed(args.replicas);
    scenario.lab.observers = AmountDistribution::fixed(0);
    let plan = Plan::from_scenario(&scenario, args.seed);
    let plan = plan.map_err(|failure| failure.hint("set the number of pods with --replicas"))?;

    let cluster = KubernetesTarget {
        namespace: args.namespace,
        stateful_set: args.statefulset,
        first_ordinal: args.first_ordinal,
        container: args.container,
        volume: args.volume,
        tick: args.tick,
        leader: args.leader,
    };
    let Export { workflow, remarks } = chaos_mesh::export(&plan, &cluster);

    let out = &context.out;
    for remark in &remarks {
        let what = if remark.left_out {
            "omitted"
        } else {
            "differs"
        };
        out.stderr_line(&format!("{what}: {}: {}", remark.step, remark.why));
    }

    let nothing = || {
        LabError::usage(format!(
            "{} has no fault that Chaos Mesh can express",
            plan.file
        ))
    };
    let workflow = workflow.ok_or_else(nothing)?;
    out.json(
        &json!({"v": 1, "cmd": "export chaos-mesh", "workflow": workflow, "remarks": remarks}),
    );
    out.line(&format!("{workflow:#}"));
    Ok(Exit::Ok)
}
