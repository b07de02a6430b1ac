//! Renders a plan as a TOML scenario without random choices.

use std::fmt::Write;

use super::{Anchor, Plan, PlannedStep};
use crate::check::Rule;
use crate::fault::amount::{Choice, Unit};
use crate::scenario::spec::condition::Condition;
use crate::scenario::spec::expect::{Expectations, rule_key};
use crate::scenario::spec::setup::quoted;
use crate::scenario::spec::{FinalCondition, FinalHeal};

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
        "# Resolved with seed {} from {}.",
        plan.seed,
        plan.file.replace(char::is_control, "?")
    ));
    line(format!("name = {}", quoted(&plan.name)));
    line(format!("duration = {}", time(plan.duration_us)));
    let profile = plan.profile.as_deref();
    let profile = profile.map_or_else(String::new, |word| format!(", profile = {}", quoted(word)));
    line(format!(
        "lab = {{ nodes = {}, observers = {}, tick = {}, net = {}, data = {}{profile}{} }}",
        plan.nodes,
        plan.observers,
        time(plan.tick_us),
        quoted(&plan.net),
        quoted(&plan.data),
        plan.own.to_toml(),
    ));
    line(format!(
        "load = {{ clients = {}, via = {}, rate = {}, mix = {}, session_timeout = {} }}",
        plan.clients,
        quoted(plan.via.as_str()),
        plan.rate,
        quoted(&plan.mix),
        time(plan.session_timeout_us),
    ));
    if !plan.steps.is_empty() {
        line("step = [".to_owned());
        for one in &plan.steps {
            line(format!("  {},", render_step(one)));
        }
        line("]".to_owned());
    }
    line(format!("final = {}", render_final(plan)));
    line(format!("expect = {}", expect(&plan.expect)));
    line(format!("check = {}", render_checks(plan)));
    out
}

fn render_step(render_step: &PlannedStep) -> String {
    let mut text = format!("{{ id = {}", quoted(&render_step.id));
    let mut add = |key: &str, value: Option<String>| {
        if let Some(value) = value {
            let _ = write!(text, ", {key} = {value}");
        }
    };
    add("at", render_step.at_us.map(time));
    add("after", render_step.after.as_ref().map(render_anchor));
    add("when", render_step.when.as_ref().map(render_condition));
    match render_step.program() {
        Some(command) => add("exec", Some(quoted(command))),
        None => add("do", Some(quoted(&render_step.do_))),
    }
    add("within", render_step.options.within_us.map(time));
    add("as", render_step.options.as_.as_deref().map(quoted));
    add("style", render_step.options.style.as_deref().map(quoted));
    add("for", render_step.options.for_us.map(time));
    add(
        "restart_after",
        render_step.options.restart_after_us.map(time),
    );
    add("optional", render_step.optional.then(|| "true".to_owned()));
    text.push_str(" }");
    text
}

fn render_anchor(render_anchor: &Anchor) -> String {
    let (Anchor::Step(name, later) | Anchor::Event(name, later)) = render_anchor;
    if *later == 0 {
        quoted(name)
    } else {
        quoted(&format!("{name}+{}", Unit::Time.render(*later)))
    }
}

fn render_condition(render_condition: &Condition) -> String {
    match render_condition {
        Condition::Event { kind, node, nth } => {
            let node = node.map_or_else(String::new, |node| format!(", node = \"{node}\""));
            format!("{{ event = {}{node}, nth = {nth} }}", quoted(kind))
        }
        Condition::State { node, state } => {
            format!("{{ state = {}, node = \"{node}\" }}", quoted(state))
        }
        Condition::Quorum(wanted) => format!("{{ quorum = {wanted} }}"),
        Condition::Epoch(epoch) => format!("{{ epoch = {epoch} }}"),
        Condition::Writes(count) => format!("{{ writes = {count} }}"),
        Condition::Wire(trigger) => {
            let node = |key: &str, node: &Option<String>| {
                node.as_deref()
                    .map_or_else(String::new, |node| format!(", {key} = {}", quoted(node)))
            };
            format!(
                "{{ wire = {}{}{}, nth = {} }}",
                quoted(&trigger.message),
                node("from", &trigger.from),
                node("to", &trigger.to),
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
    let then: Vec<String> = plan
        .then
        .iter()
        .map(|condition| {
            quoted(&match condition {
                FinalCondition::CoreServes(us) => {
                    format!("core serves within {}", Unit::Time.render(*us))
                }
                FinalCondition::AllServe(us) => {
                    format!("all serve within {}", Unit::Time.render(*us))
                }
                FinalCondition::DigestEqual(us) => {
                    format!("digest equal within {}", Unit::Time.render(*us))
                }
                FinalCondition::HealAll => "heal all".to_owned(),
            })
        })
        .collect();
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

fn expect(expect: &Expectations) -> String {
    let mut parts = Vec::new();
    let mut add = |key: &str, value: Option<String>| {
        if let Some(value) = value {
            parts.push(format!("{key} = {value}"));
        }
    };
    add("no_writes_max", expect.no_writes_max.map(time));
    add("p99_max", expect.p99_max.map(time));
    add("sessions_lost", expect.sessions_lost.map(|n| n.to_string()));
    add("epoch_bumps", expect.epoch_bumps.as_ref().map(render_count));
    add("converge_within", expect.converge_within.map(time));
    add(
        "quorum_regained_within",
        expect.quorum_regained_within.map(time),
    );
    add("ops_min", expect.ops_min.map(|n| n.to_string()));
    add("apache", expect.apache.as_deref().map(self::expect));
    table(&parts)
}

fn render_count(choice: &Choice) -> String {
    match choice {
        Choice::One(amounts) if amounts.len() == 1 => amounts[0].to_string(),
        Choice::One(amounts) => format!("{amounts:?}"),
        Choice::Between(low, high) => quoted(&format!("{low}..{high}")),
    }
}

fn render_checks(plan: &Plan) -> String {
    let rules = Rule::ALL.into_iter();
    let missing = rules.filter(|rule| !plan.check.rules.contains(rule));
    let mut parts: Vec<String> = missing
        .map(|rule| format!("{} = false", rule_key(rule)))
        .collect();
    if !plan.check.digest {
        parts.push("digest = false".to_owned());
    }
    if !plan.check.logs {
        parts.push("logs = false".to_owned());
    }
    table(&parts)
}

fn table(parts: &[String]) -> String {
    if parts.is_empty() {
        "{}".to_owned()
    } else {
        format!("{{ {} }}", parts.join(", "))
    }
}
