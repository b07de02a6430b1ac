//! Builds and recognizes the action text of random faults, and of steps that the executor handles.

use super::RandomFaultSpec;

/// Prefix of a plan action that runs a program.
const EXEC_PREFIX: &str = "exec ";

/// The action that does nothing, for a step that only waits for its triggers.
pub(crate) const WAIT: &str = "wait";

/// Returns the id in an action such as `heal step cut`.
pub(crate) fn healed_step(action: &str) -> Option<&str> {
    match Vec::from_iter(action.split_whitespace())[..] {
        ["heal", "step", id] => Some(id),
        _ => None,
    }
}

/// Returns the shell command of an `exec` action, or `None` for any other action.
#[must_use]
pub(crate) fn exec_command(action: &str) -> Option<&str> {
    action.trim_start().strip_prefix(EXEC_PREFIX).map(str::trim)
}

/// Returns the plan action that runs this shell command.
#[must_use]
pub(crate) fn exec_action(command: &str) -> String {
    format!("{EXEC_PREFIX}{}", command.trim())
}

/// Returns the action with a placeholder target, for validation.
pub(crate) fn action_with_placeholder(model: &RandomFaultSpec, text: &str) -> String {
    let target = if text == "one-way" { "leader>n1" } else { "n1" };
    action_with_target(model, text, target)
}

/// Combines an action with its target node or link into the text of a step.
pub(crate) fn action_with_target(model: &RandomFaultSpec, text: &str, target: &str) -> String {
    match (model.kind.as_str(), text.split_once(' ')) {
        ("process", Some((verb, rest))) => format!("{verb} {target} {rest}"),
        ("process", None) => format!("{text} {target}"),
        ("disk" | "clock", _) => format!("{} {target} {text}", model.kind),
        ("partition", _) if text == "one-way" => {
            let link = if target.contains('>') {
                target.to_owned()
            } else {
                format!("leader>{target}")
            };
            format!("one-way {link}")
        }
        ("partition", _) if text == "isolate" => {
            let node = target.split('>').next().unwrap_or(target);
            format!("isolate {node}")
        }
        _ => text.to_owned(),
    }
}
