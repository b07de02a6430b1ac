//! Renders a plan as a TOML scenario without random choices.

use std::fmt::Write;

use zklab_ensemble::fault::amount::Unit;

use super::{Plan, PlannedStep, StepTrigger};
use crate::spec::condition::WhenCondition;
use crate::spec::expect::{EnabledChecks, Expectations};
use crate::spec::limit_table::LIMITS;
use crate::spec::limits::ScenarioLimits;
use crate::spec::toml_text::quoted;
use crate::spec::{FinalCondition, FinalHeal, canaries, checks, lab};

/// Start of a rendered file, whose last line is its `check` table.
pub(crate) const HEADER: &str = "# Resolved with seed";

fn time(us: u64) -> String {
    quoted(&Unit::Time.render(us))
}

/// Renders the complete scenario file.
pub(crate) fn render_plan(plan: &Plan) -> String {
    let mut out = String::new();
    let mut line = |text: String| {
        out.push_str(&text);
        out.push('\n');
    };

    line(format!(
        "{HEADER} {} from {}.",
        plan.seed,
        plan.file.replace(char::is_control, "?")
    ));
    line(format!("name = {}", quoted(&plan.name)));
    line(format!("duration = {}", time(plan.duration_us)));

    line(lab::to_toml(&plan.lab));
    line(format!(
        "load = {{ clients = {}, via = {}, rate = {}, mix = {}, session_timeout = {}{} }}",
        plan.clients,
        quoted(plan.via.as_str()),
        plan.rate,
        quoted(&plan.mix),
        time(plan.session_timeout_us),
        plan.canaries
            .as_ref()
            .map(canaries::to_toml)
            .unwrap_or_default(),
    ));

    if !plan.steps.is_empty() {
        line("step = [".to_owned());
        for step in &plan.steps {
            line(format!("  {},", render_step(step)));
        }
        line("]".to_owned());
    }

    line(format!("final = {}", render_final(plan)));
    line(format!(
        "expect = {}",
        render_inline_table(&render_expectations(&plan.expect))
    ));
    line(format!(
        "check = {}",
        render_inline_table(&render_checks(&plan.check))
    ));
    out
}

/// Renders each limit, each check that is off, and each final step.
pub(crate) fn render_limits(limits: &ScenarioLimits) -> Vec<String> {
    let mut entries = render_expectations(&limits.expect);
    entries.extend(render_checks(&limits.check));
    entries.extend(limits.then.iter().map(render_final_step));
    entries
}

fn render_step(step: &PlannedStep) -> String {
    let mut text = format!("{{ id = {}", quoted(&step.id));
    let mut add = |key: &str, value: Option<String>| {
        if let Some(value) = value {
            let _ = write!(text, ", {key} = {value}");
        }
    };
    add("at", step.at_us.map(time));
    add("after", step.after.as_ref().map(render_anchor));
    add("when", step.when.as_ref().map(render_condition));
    match step.written.command() {
        Some(command) => add("exec", Some(quoted(command))),
        None => add("do", Some(quoted(&step.written.to_string()))),
    }
    add("within", step.options.within_us.map(time));
    add("as", step.options.as_.as_deref().map(quoted));
    add("style", step.options.style.as_deref().map(quoted));
    add("for", step.options.for_us.map(time));
    add("restart_after", step.options.restart_after_us.map(time));
    add("optional", step.optional.then(|| "true".to_owned()));
    text.push_str(" }");
    text
}

fn render_anchor(anchor: &StepTrigger) -> String {
    let (StepTrigger::Step(name, later) | StepTrigger::Event(name, later)) = anchor;
    if *later == 0 {
        quoted(name)
    } else {
        quoted(&format!("{name}+{}", Unit::Time.render(*later)))
    }
}

/// Renders a condition as the value of a step's `when` key.
pub(crate) fn render_condition(condition: &WhenCondition) -> String {
    match condition {
        WhenCondition::Event { kind, node, nth } => {
            let node = node.map_or_else(String::new, |node| format!(", node = \"{node}\""));
            format!("{{ event = {}{node}, nth = {nth} }}", quoted(kind))
        }
        WhenCondition::State { node, state } => {
            format!("{{ state = {}, node = \"{node}\" }}", quoted(state))
        }
        WhenCondition::Quorum(wanted) => format!("{{ quorum = {wanted} }}"),
        WhenCondition::Epoch(epoch) => format!("{{ epoch = {epoch} }}"),
        WhenCondition::Writes(count) => format!("{{ writes = {count} }}"),
        WhenCondition::NewWrites(count) => format!("{{ new_writes = {count} }}"),
        WhenCondition::Wire(trigger) => {
            let node = |key: &str, node: &Option<String>| {
                node.as_deref()
                    .map_or_else(String::new, |node| format!(", {key} = {}", quoted(node)))
            };
            format!(
                "{{ wire = {}{}{}{}, nth = {} }}",
                quoted(&trigger.message),
                node("from", &trigger.from),
                node("to", &trigger.to),
                node(
                    "unless_serving",
                    &trigger.unless_serving.map(|id| id.to_string())
                ),
                trigger.nth
            )
        }
    }
}

fn render_final(plan: &Plan) -> String {
    let heal = match &plan.heal {
        FinalHeal::All => "all".to_owned(),
        FinalHeal::RandomCore => "random core quorum".to_owned(),
        FinalHeal::Core(nodes) => format!("core {}", nodes.join(",")),
    };

    let then = Vec::from_iter(plan.then.iter().map(render_final_step));
    if then.is_empty() {
        format!("{{ heal = {} }}", quoted(&heal))
    } else {
        format!(
            "{{ heal = {}, then = [{}] }}",
            quoted(&heal),
            then.join(", ")
        )
    }
}

fn render_final_step(step: &FinalCondition) -> String {
    quoted(&match step.limit() {
        Some((what, us)) => format!("{what} within {}", Unit::Time.render(us)),
        None if *step == FinalCondition::HealAll => "heal all".to_owned(),
        None => "reload all".to_owned(),
    })
}

fn render_expectations(expect: &Expectations) -> Vec<String> {
    let mut parts = Vec::new();
    for limit in LIMITS {
        let value = limit.render(expect);
        parts.extend(value.map(|value| format!("{} = {value}", limit.key)));
    }

    if let Some(apache) = &expect.apache {
        let table = render_inline_table(&render_expectations(apache));
        parts.push(format!("apache = {table}"));
    }
    parts
}

fn render_checks(enabled: &EnabledChecks) -> Vec<String> {
    let disabled = checks::keys().filter(|(_, name)| !enabled.is_on(name));
    disabled.map(|(key, _)| format!("{key} = false")).collect()
}

fn render_inline_table(parts: &[String]) -> String {
    if parts.is_empty() {
        "{}".to_owned()
    } else {
        format!("{{ {} }}", parts.join(", "))
    }
}
