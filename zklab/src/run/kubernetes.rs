//! Selects the StatefulSet of `zklab run --kubernetes`, and asks the user to confirm the run.

use std::io::{self, IsTerminal, Write};
use std::sync::Arc;

use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_scenario::kubernetes::{ClusterTarget, TargetOptions};

use super::args::RunArgs;
use super::cases::CaseGenerator;
use crate::context::Context;

/// Inspects the StatefulSet that `--kubernetes` names, if any. `new_lab_options` lists the given
/// options that describe a lab.
pub(super) fn select(
    context: &Context,
    args: &RunArgs,
    new_lab_options: &[&str],
) -> Result<Option<Arc<ClusterTarget>>, LabError> {
    let tick = args.lab.tick;
    let args = &args.kubernetes;
    let Some(stateful_set) = &args.stateful_set else {
        return Ok(None);
    };

    let lab = context.is_lab_explicit.then_some("-L");
    let mut options = new_lab_options.iter().copied().chain(lab);
    if let Some(option) = options.find(|option| *option != "--tick") {
        let cause = format!("{option} applies only to a lab, but --kubernetes selects a cluster");
        return Err(LabError::usage(cause).hint("remove one of the two options"));
    }

    let target = ClusterTarget::inspect(&TargetOptions {
        namespace: stateful_set.namespace.clone(),
        stateful_set: stateful_set.name.clone(),
        context: args.context.clone(),
        job_image: args.job_image.clone(),
        tick,
        client_port: args.client_port,
    })?;
    Ok(Some(Arc::new(target)))
}

/// Describes the target and the first case of each scenario.
pub(super) fn describe(
    target: &ClusterTarget,
    generators: &[CaseGenerator],
) -> Result<String, LabError> {
    let mut lines = target.describe();
    for generator in generators {
        for plan in generator.plans().take(1) {
            lines.extend(target.describe_plan(&plan?));
        }
        if let more @ 1.. = generator.count().saturating_sub(1) {
            lines.push(format!("  and {more} more with other seeds"));
        }
    }
    Ok(lines.join("\n"))
}

/// Shows what the run will do. Unless `--yes` is given, the user must confirm it on a terminal.
pub(super) fn confirm(
    context: &Context,
    args: &RunArgs,
    target: &ClusterTarget,
    generators: &[CaseGenerator],
) -> Result<(), LabError> {
    let description = describe(target, generators)?;
    if args.kubernetes.yes {
        context.out.stderr_line(&description);
        return Ok(());
    }

    let name = target.name();
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        context.out.stderr_line(&description);
        let cause = format!("a run on {name} needs confirmation, but there is no terminal");
        return Err(LabError::usage(cause).hint("add --yes to run, or --dry-run to see the plans"));
    }

    let cannot = || "cannot ask for confirmation".to_owned();
    let question = format!("{description}\nInject these faults into {name}? [y/N] ");
    io::stderr().write_all(question.as_bytes()).doing(cannot)?;
    let mut reply = String::new();
    io::stdin().read_line(&mut reply).doing(cannot)?;
    match reply.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(LabError::new(
            Exit::Interrupted,
            "cancelled; nothing was changed",
        )),
    }
}
