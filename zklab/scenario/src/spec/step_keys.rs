//! Validates the keys of a step against its actions.
//!
//! Invariant: a key either has an effect on every action that the step may run, or is rejected.

use std::collections::HashMap;

use zklab_base::error::LabError;
use zklab_base::event::fault_kind::FaultGroup;
use zklab_ensemble::fault::heal::{HealRequest, is_heal_target};
use zklab_ensemble::fault::request::FaultRequest;

use super::action::{Action, WrittenAction};
use super::condition::AfterTrigger;
use super::model::UnresolvedStep;
use super::reader::{Section, SourceFile, Value, error_at};
use super::{paths, private};

/// The keys that are options of an action, each with its keyword in the action's text.
const OPTION_KEYS: [(&str, &str); 11] = [
    ("as", "as"),
    ("style", "style"),
    ("for", "for"),
    ("restart_after", "restart-after"),
    ("lose_unsynced", "lose-unsynced"),
    ("torn", "torn"),
    ("from", "from"),
    ("to", "to"),
    ("nth", "nth"),
    ("count", "count"),
    ("zxid", "zxid"),
];

/// Converts an action to step syntax, and checks it against the step's keys. Also returns its number
/// of repetitions and the pause between them, if it has any.
pub(super) fn normalize_action(
    section: &Section<'_>,
    item: &Value<'_>,
    text: &str,
    apps: &[String],
) -> Result<(WrittenAction, Option<(u64, u64)>), LabError> {
    let normalized = WrittenAction::normalize(text, apps).map_err(|error| error_at(item, error))?;
    let located = paths::locate_in_step(item.file(), &normalized);
    let mut written = located.map_settings(|settings| private::locate(settings, item.file()))?;

    let repetition = written
        .expand_kill_leader()
        .map_err(|error| error_at(item, error))?;
    check_option_keys(section, &written)?;
    Ok((written, repetition))
}

/// Validates a step. `actions` is its `do` value, or `None` if the step runs a program.
pub(super) fn check_step(
    section: &Section<'_>,
    step: &UnresolvedStep,
    actions: Option<&Value<'_>>,
    node_count: u8,
) -> Result<(), LabError> {
    if let Some(every) = section.get("every").filter(|_| step.repeat.largest() == 1) {
        return Err(every.error("\"every\" needs a \"repeat\" of at least 2"));
    }

    let Some(actions) = actions else {
        return Ok(());
    };
    for (item, written) in actions.items().iter().zip(&step.do_) {
        let app = match check_action(section, step, (item, written), node_count)? {
            Action::WaitOwner { label, .. } => label,
            Action::WaitApp { name, .. } => {
                Some(name.strip_prefix('@').unwrap_or(&name).to_owned())
            }
            _ => continue,
        };

        if !app.map_or(!step.apps.is_empty(), |app| step.apps.contains(&app)) {
            let error = item.error(format!("{written:?} matches no application"));
            return Err(
                error.hint("list the applications in lab.apps; a label is one of their names")
            );
        }
    }
    Ok(())
}

/// Rejects the option keys that the parser of the action, as `written` in `do`, cannot reject.
fn check_option_keys(section: &Section<'_>, written: &WrittenAction) -> Result<(), LabError> {
    for (key, keyword) in OPTION_KEYS {
        let Some(value) = section.get(key) else {
            continue;
        };
        let rejected = || value.error(format!("{written:?} does not accept {key:?}"));
        if written.is_wait() {
            return Err(rejected().hint(WrittenAction::WAIT_HINT));
        } else if value.is_boolean() && !written.is_kill() {
            return Err(rejected());
        } else if written.has_word(keyword) {
            return Err(value.error(format!("{key:?} is also a part of {written:?}")));
        }
    }
    Ok(())
}

/// Parses an action with each value of `as` and `style`, and returns it with the first ones.
fn check_action(
    section: &Section<'_>,
    step: &UnresolvedStep,
    (item, written): (&Value<'_>, &WrittenAction),
    node_count: u8,
) -> Result<Action, LabError> {
    let options = step.representative_options();
    let action = written
        .parse(&options, node_count)
        .map_err(|error| error_at(item, error))?;

    for key in ["as", "style"] {
        for item in section.get(key).iter().flat_map(Value::items) {
            let mut options = options.clone();
            match key {
                "as" => options.as_ = Some(item.text()?),
                _ => options.style = Some(item.text()?),
            }
            written
                .parse(&options, node_count)
                .map_err(|error| error_at(&item, error))?;
        }
    }
    Ok(action)
}

/// Rejects a `heal` action that names neither a fault nor a step that it can heal.
pub(super) fn check_heals(source: &SourceFile, steps: &[UnresolvedStep]) -> Result<(), LabError> {
    let ids = Vec::from_iter(steps.iter().map(|step| step.id.as_str()));
    for step in steps {
        let error = |cause: String| source.error_at_line(step.line, cause);
        for action in candidate_actions(step) {
            if let Action::HealStep(id) = &action {
                let Some(other) = steps.iter().find(|other| other.id == *id) else {
                    return Err(source.unknown(step.line, "step to heal", id, &ids));
                };
                if !injects_one_network_fault(other) {
                    let cause = format!("step {id:?} does not inject exactly one network fault");
                    return Err(error(cause).hint("use `for`, `heal` or a group: `heal proc`"));
                }
            } else if let Action::Fault(fault) = &action
                && let FaultRequest::Heal(HealRequest {
                    what: Some(target), ..
                }) = &fault.request
                && !is_heal_target(target)
            {
                let hint = match ids.contains(&target.as_str()) {
                    true => format!("to heal the fault of that step, write `heal step {target}`"),
                    false => format!(
                        "use all, {}, a fault id such as f1, or step ID",
                        FaultGroup::listed_names()
                    ),
                };
                return Err(error(format!("unknown fault {target:?}")).hint(hint));
            }
        }
    }
    Ok(())
}

/// Returns the actions among which the seed picks, for a step that has been validated.
fn candidate_actions(step: &UnresolvedStep) -> impl Iterator<Item = Action> {
    let options = step.representative_options();
    let candidates = step.do_.iter();
    candidates.filter_map(move |written| written.parse(&options, u8::MAX).ok())
}

fn injects_one_network_fault(step: &UnresolvedStep) -> bool {
    let is_network_fault = |action: Action| {
        matches!(action, Action::Fault(fault) if matches!(
            fault.request,
            FaultRequest::Withhold(_) | FaultRequest::Partition(_) | FaultRequest::LinkSet(_)
        ))
    };
    step.repeat.largest() == 1 && candidate_actions(step).all(is_network_fault)
}

/// Rejects steps that wait for each other in a cycle.
pub(super) fn reject_cycles(source: &SourceFile, steps: &[UnresolvedStep]) -> Result<(), LabError> {
    let ids = steps.iter().map(|step| step.id.as_str());
    let index_of: HashMap<&str, usize> = ids.zip(0..).collect();
    let awaited = |index: usize| match &steps[index] {
        UnresolvedStep {
            after: Some(AfterTrigger::Step { id, .. }),
            ..
        } => index_of.get(id.as_str()).copied(),
        // A step without a trigger follows the previous step.
        UnresolvedStep {
            after: None,
            at: None,
            when: None,
            ..
        } => index.checked_sub(1),
        _ => None,
    };

    // For each step, the start of the last walk that reached it.
    let mut reached_from = vec![None; steps.len()];
    for first in 0..steps.len() {
        let mut next = Some(first);
        while let Some(index) = next {
            match reached_from[index].replace(first) {
                None => next = awaited(index),
                Some(walk) if walk == first => {
                    let what = format!("step {:?} waits for itself", steps[index].id);
                    return Err(source.error_at_line(steps[index].line, what));
                }
                Some(_) => break,
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use zklab_ensemble::fault::syntax::fault_verbs;
    use zklab_ensemble::supervisor::protocol::HexSeed;

    use crate::plan::Plan;
    use crate::spec::{STEP_KEYS, Scenario};

    /// The keys that every step accepts.
    const COMMON_KEYS: [&str; 6] = ["id", "at", "after", "when", "repeat", "optional"];

    /// Every form of action, grouped by the further keys that it accepts.
    const ACTIONS: [(&str, &str); 9] = [
        ("as restart_after lose_unsynced", "kill n1"),
        ("restart_after", "kill web"),
        (
            "for",
            "stop n1; stop web; pause n1; pause web; firewall n1; link n1 delay 1ms; \
             link web:apps delay 1ms; throttle n1 64kbit; disk n1 full; disk n1 slow-fsync 1ms; \
             disk n1 fail-fsync eio; clock n1 jump +1h; clock n1 rate 2; clock n1 freeze; \
             pause-client app web",
        ),
        (
            "for style",
            "isolate n1; isolate web; isolate web clients include; leader; majority; minority; \
             halves; bridge; ring; cut n1:n2; cut web:apps; one-way n1>n2; flap n1; flap n1:n2; \
             partition n1 n2,n3",
        ),
        ("for from to nth count zxid", "drop PROPOSAL; hold ACK"),
        (
            "for nth",
            "drop-request; drop-response create; delay request 1s; delay event 1s; route n1; \
             rewind; disconnect create; expire create; pause-client create",
        ),
        (
            "",
            "start n1; start web; resume n1; restart n1; restart web; restart all rolling; \
             link reset; disk n1 bitflip log; disk n1 unreadable any; disk n1 wipe; \
             disk n1 write-back; clock n1 reset; disconnect; \
             expire app web; add; add observer; rm n1; wait",
        ),
        (
            "",
            "heal; heal net; heal proc; heal f1; heal core n1,n2; heal step cut",
        ),
        ("within", "exec"),
    ];

    /// Returns a value of a key that differs from its default.
    fn sample(key: &str) -> &'static str {
        match key {
            "id" => "'other'",
            "do" | "exec" => "'wait'",
            "as" => "'host'",
            "style" => "'jam'",
            "after" => "'cut+1s'",
            "when" => "{ epoch = 2 }",
            "from" | "to" => "'n1'",
            "zxid" => "'0x100000003'",
            "repeat" | "nth" | "count" => "2",
            "optional" | "lose_unsynced" | "torn" => "true",
            "within" | "for" | "restart_after" | "at" | "every" => "'7s'",
            _ => panic!("add a sample value for the key {key}"),
        }
    }

    /// Returns what the executor would do for a step with these entries, or the error of the check.
    fn behavior(entries: &str) -> Result<String, String> {
        let text = format!(
            "name = 'x'\nlab = {{ nodes = 3, apps = {{ web = 'cat', db = 'cat' }} }}\n\
             step = [{{ id = 'cut', do = 'cut n1:n2' }},\n{{ {entries} }}]"
        );
        let scenario = Scenario::parse("x.toml", &text).map_err(|error| error.cause)?;
        let plan = Plan::from_scenario(&scenario, HexSeed(1)).unwrap();
        let steps = plan.steps.iter().map(|step| {
            let request = step.fault().map(|parsed| &parsed.request);
            let program = step.exec_command().zip(step.options.within_us);
            let triggers = (step.at_us, &step.after, &step.when);
            format!(
                "{:?}",
                (&step.id, request, program, triggers, step.optional)
            )
        });
        Ok(steps.collect())
    }

    #[test]
    fn every_key_changes_every_action_or_is_rejected() {
        let mut verbs = Vec::from_iter(fault_verbs());
        for (accepted, actions) in ACTIONS {
            for action in actions.split("; ") {
                verbs.retain(|verb| action.split(' ').next() != Some(*verb));
                let base = match action {
                    "exec" => "exec = 'true'".to_owned(),
                    _ => format!("do = '{action}'"),
                };
                let plain = behavior(&base).unwrap();
                for key in STEP_KEYS {
                    let entries = format!("{base}, {key} = {}", sample(key));
                    let mut keys = accepted.split(' ').chain(COMMON_KEYS);
                    let is_accepted = keys.any(|other| other == key);
                    match behavior(&entries) {
                        Ok(changed) => assert!(is_accepted && changed != plain, "{entries}"),
                        Err(cause) => assert!(
                            !is_accepted && cause.starts_with("x.toml:4"),
                            "{entries}: {cause}"
                        ),
                    }
                }
            }
        }
        assert!(verbs.is_empty(), "add actions for {verbs:?}");
    }

    #[test]
    fn every_key_changes_every_condition_or_is_rejected() {
        for (condition, accepted) in [
            ("event = 'node.role'", "node nth"),
            ("state = 'down', node = 'n2'", ""),
            ("wire = 'ACK'", "nth from to"),
            ("quorum = true", ""),
            ("epoch = 2", ""),
            ("writes = 2", ""),
            ("new_writes = 2", ""),
            ("zxid_count = 2", ""),
        ] {
            let step = |more: &str| format!("do = 'drop ACK', when = {{ {condition}{more} }}");
            let plain = behavior(&step("")).unwrap();
            for (key, value) in [
                ("node", "'n1'"),
                ("nth", "2"),
                ("from", "'n1'"),
                ("to", "'n1'"),
            ] {
                let entries = step(&format!(", {key} = {value}"));
                let is_changed = behavior(&entries).ok().map(|changed| changed != plain);
                assert_eq!(
                    is_changed,
                    accepted.contains(key).then_some(true),
                    "{entries}"
                );
            }
        }
    }

    #[test]
    fn commands_and_waits_are_short_for_keys() {
        for (short, long) in [
            (
                "do = 'zklab kill --as host n1 --for=1s'",
                "do = 'kill n1', as = 'host', restart_after = '1s'",
            ),
            (
                "do = 'throttle --owner /a 1mbit'",
                "do = 'throttle owner /a 1mbit'",
            ),
            ("do = 'kill-leader'", "do = 'kill leader'"),
            ("do = 'kill-leader --owner /a'", "do = 'kill owner /a'"),
            (
                "do = 'kill-leader --times 3 --every 2s'",
                "do = 'kill leader for 1s wait', repeat = 3, every = '2s'",
            ),
            ("do = 'wait 20s'", "do = 'wait', after = 'cut+20s'"),
            (
                "do = 'wait 2s', at = '1s', after = 'cut'",
                "do = 'wait', at = '3s', after = 'cut+2s'",
            ),
            (
                "do = 'wait 2s', when = { epoch = 2 }",
                "id = 's2.start', do = 'wait', when = { epoch = 2 } }, { id = 's2', do = 'wait', after = 's2.start+2s'",
            ),
        ] {
            assert_eq!(behavior(short).unwrap(), behavior(long).unwrap(), "{short}");
        }
    }

    #[test]
    fn keys_that_need_another_key_have_an_effect_with_it() {
        for (base, more) in [
            ("do = 'wait', repeat = 2", "every = '7s'"),
            ("do = 'kill n1', lose_unsynced = true", "torn = true"),
        ] {
            let changed = behavior(&format!("{base}, {more}")).unwrap();
            assert_ne!(changed, behavior(base).unwrap());
        }
    }

    #[test]
    fn steps_that_would_fail_or_be_ignored_in_part_are_rejected() {
        for (entries, cause) in [
            ("do = 'heal cut'", "unknown fault \"cut\""),
            ("do = 'wait 20'", "needs a unit"),
            ("do = 'wait app none'", "matches no application"),
            ("do = 'wait 2s', for = '1s'", "does not accept"),
            (
                "do = 'kill n1 --for 1s', restart_after = '2s'",
                "also a part of",
            ),
            (
                "do = 'kill-leader --times 2', repeat = 2",
                "cannot be combined",
            ),
            ("do = 'kill-leader --every 1s'", "at least 2"),
            ("do = 'kill-leader --budget 1s'", "budget"),
            ("do: 'heal'", "invalid TOML"),
            ("do = 'heal z1'", "unknown fault"),
            ("do = 'heal step s2'", "exactly one network fault"),
            ("do = 'pause n1 for 1s', for = '2s'", "also a part of"),
            ("do = 'pause n1 for 1s for 2s'", "multiple times"),
            (
                "do = 'drop ACK', nth = 2, when = { zxid_count = 3 }",
                "multiple times",
            ),
            ("do = 'pause n1', torn = false", "does not accept"),
            ("do = 'restart web,db rolling'", "only to servers"),
            ("do = 'disk n1 full every 2'", "--fail-fsync"),
            ("do = 'cut n1:n2 clients include'", "isolates nodes"),
            ("do = 'isolate n1 clients include', style = 'slow'", "slow"),
            (
                "do = ['ring', 'firewall n1'], style = ['drop', 'jam']",
                "firewall",
            ),
            ("do = 'wait', when = { wire = 'ACK', nth = 0 }", "between 1"),
        ] {
            let error = behavior(entries).unwrap_err();
            assert!(error.contains(cause), "{entries}: {error}");
        }
    }
}
