//! Writes the `README.md` of the directory that `zklab shrink` leaves, for a reader who does not know
//! zklab: the release, the cause and the steps in plain words.

use zklab_base::event::LabEventKind;
use zklab_base::time_text::{format_duration, format_exact_offset};
use zklab_ensemble::node::secrets::conceal_setting;
use zklab_scenario::artifacts::read::RunData;
use zklab_scenario::artifacts::record::ScheduleLine;
use zklab_scenario::plan::{PlannedStep, StepTrigger};
use zklab_scenario::spec::condition::WhenCondition;
use zklab_scenario::{Plan, shell_path};

use super::markdown::{cell, code};
use crate::output::text::capitalize;
use crate::report::analysis::root_cause::RootCause;
use crate::report::analysis::timeline::RunTimeline;
use crate::report::analysis::witness;

/// Renders the report of a failed run of `plan`.
pub(crate) fn bug_report(data: &RunData, plan: &Plan) -> String {
    let run = &data.run;
    let analysis = RootCause::of(data, &RunTimeline::of(data));
    let mut text = format!(
        "# {}\n\nRelease: {}\n\n{}\n\n",
        cell(&capitalize(&analysis.headline(run))),
        cell(&run.server),
        cell(&run.message)
    );
    for proof in witness::of_run(run, &data.load) {
        text += &format!("- {}\n", code(&proof.line()));
    }

    text += "\n## Cause\n\n";
    for (cause, signature) in analysis.causes() {
        let signature = signature.map(|signature| format!(" Signature: {}", code(signature)));
        text += &format!(
            "{}.{}\n\n",
            cell(&capitalize(&cause)),
            signature.unwrap_or_default()
        );
    }
    if analysis.causes().is_empty() {
        text += "Unknown.\n\n";
    }

    let settings = plan.lab.setup.settings.config.iter();
    let settings =
        String::from_iter(settings.map(|(key, value)| {
            format!(", {}", code(&conceal_setting(&format!("{key}={value}"))))
        }));
    text += &format!(
        "## Steps\n\n1. Start {} voters (n1, …) and {} observers with `tickTime={}`{settings}. Let {} \
         clients send up to {} requests per second ({}).\n",
        plan.lab.nodes,
        plan.lab.observers,
        plan.lab.tick_us / 1000,
        plan.clients,
        plan.rate,
        code(&plan.mix),
    );
    for (number, action) in (2..).zip(data.actions.iter().filter(|action| action.ok)) {
        let step = plan.steps.iter().find(|step| step.id == action.step);
        let sentence =
            step.map(describe_trigger).unwrap_or_default() + &describe_action(data, action);
        let at = format_exact_offset(action.t_us);
        let quoted = code(&action.resolved.to_string());
        text += &format!(
            "{number}. {} ({quoted} at {at}).\n",
            cell(&capitalize(&sentence))
        );
    }

    text += &format!(
        "\n## Reproduce\n\nWith zklab, in this directory:\n\n    zklab run scenario.toml --seed {} \
         --server {}\n\nThe failure can depend on timing, so it may need several attempts.\n\n\
         ## Files\n\n- `scenario.toml`: the steps for zklab\n- `n1/log`, …: the server logs\n\
         - `n1/data`, …: the data directories, if a guarantee was violated or a server exited\n\
         - `history.ndjson`: the clients' requests and responses\n\
         - `report.html`: the timeline, and the messages between the servers\n",
        run.seed,
        shell_path(&run.server_word),
    );
    text
}

/// Describes what a step waits for, as the start of a sentence.
fn describe_trigger(step: &PlannedStep) -> String {
    let condition = step.when.as_ref().map(|when| match when {
        WhenCondition::Event { kind, node, .. } => {
            let node = node.map(|node| format!(" on {node}")).unwrap_or_default();
            format!("the event {kind} occurs{node}")
        }
        WhenCondition::State { node, state } => format!("the state of {node} is {state}"),
        WhenCondition::Quorum(true) => "a quorum serves".to_owned(),
        WhenCondition::Quorum(false) => "no quorum serves".to_owned(),
        WhenCondition::Epoch(epoch) => format!("epoch {epoch} has begun"),
        WhenCondition::Writes(count) => format!("{count} writes are acknowledged"),
        WhenCondition::NewWrites(count) => format!("{count} more writes are acknowledged"),
        WhenCondition::Wire(trigger) => {
            let nth = (trigger.nth > 1).then(|| format!(" number {}", trigger.nth));
            let from = trigger.from.as_ref().map(|node| format!(" from {node}"));
            let to = trigger.to.as_ref().map(|node| format!(" to {node}"));
            let details = String::from_iter([nth, from, to].into_iter().flatten());
            format!("{}{details} is sent", trigger.message)
        }
    });

    match (condition, &step.after) {
        (Some(condition), _) => format!("when {condition}, "),
        (None, Some(StepTrigger::Step(_, later_us @ 1..))) => {
            format!("after {}, ", format_duration(*later_us))
        }
        _ => String::new(),
    }
}

fn describe_action(data: &RunData, action: &ScheduleLine) -> String {
    action.resolved.to_prose(|id| {
        data.events.iter().find_map(|event| match &event.kind {
            LabEventKind::FaultOn(fault) if fault.id == id => Some(fault.fault.clone()),
            _ => None,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_are_described_in_plain_words() {
        for (resolved, expected) in [
            ("kill n1 n3", "kill n1 n3 with SIGKILL"),
            (
                "restart all hard",
                "restart all servers, and use SIGKILL for that",
            ),
            (
                "isolate n2 style drop",
                "cut the network between n2 and the other servers",
            ),
            ("disk n1 fail-fsync eio", "make fsync on n1 fail"),
            (
                "hold ACK from n1",
                "hold back the next ACK from n1, and all that follows it on its connection",
            ),
            ("heal net", "end all net faults"),
            ("halves style jam", "halves style jam"),
        ] {
            let action = ScheduleLine {
                t_us: 0,
                step: String::new(),
                do_: "".into(),
                resolved: resolved.into(),
                ok: true,
                text: String::new(),
            };
            assert_eq!(describe_action(&RunData::default(), &action), expected);
        }
    }
}
