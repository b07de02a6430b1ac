//! Builds and recognizes the action text of random faults, and of steps that the executor handles.

use std::time::Duration;

use zklab_base::error::LabError;
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::fault::step::parse_leader_kills;

use super::RandomFaultSpec;

/// Prefix of a plan action that runs a program.
const EXEC_PREFIX: &str = "exec ";

/// The action that does nothing, for a step that only waits for its triggers.
pub(crate) const WAIT: &str = "wait";

/// Time after which a `kill-leader` step with `restart` or `times` restarts the node.
const LEADER_RESTART_DELAY: Duration = Duration::from_secs(1);

/// Returns the duration of an action such as `wait 20s` in microseconds, or `None` for any other.
pub(crate) fn wait_us(action: &str) -> Option<Result<u64, String>> {
    Some(Unit::Time.parse(action.strip_prefix("wait ")?))
}

/// Returns the path and the label of an action such as `wait owner@a /lock`.
pub(crate) fn awaited_owner(action: &str) -> Option<(&str, Option<&str>)> {
    let (label, path) = action.strip_prefix("wait owner")?.split_once(' ')?;
    if !path.starts_with('/') || path.contains(' ') {
        return None;
    }
    match label {
        "" => Some((path, None)),
        _ => Some((path, Some(label.strip_prefix('@')?))),
    }
}

/// Returns the application and the lock in an action such as `wait app @a /lock`.
pub(crate) fn awaited_app(action: &str) -> Option<(&str, Option<&str>)> {
    match Vec::from_iter(action.split_whitespace())[..] {
        [WAIT, "app", name] => Some((name, None)),
        [WAIT, "app", name, lock] if lock.starts_with('/') => Some((name, Some(lock))),
        _ => None,
    }
}

/// Returns true if the action waits for an owner or for an application.
pub(crate) fn waits_for_application(action: &str) -> bool {
    awaited_owner(action).is_some() || awaited_app(action).is_some()
}

/// The `kill` that a `kill-leader` step stands for.
pub(super) struct LeaderKills {
    pub(super) action: String,
    /// The number of kills, and the pause between two in microseconds, if there are several.
    pub(super) repetition: Option<(u64, u64)>,
}

/// Converts a `kill-leader` step.
pub(super) fn expand_kill_leader(text: &str) -> Result<LeaderKills, LabError> {
    let kills = parse_leader_kills(text)?;
    let times = u64::from(kills.times);
    if !(1 + u64::from(kills.every.is_some())..=super::REPEAT_MAX).contains(&times) {
        return Err(LabError::usage(format!(
            "\"times\" must be between 1 and {}, and at least 2 with \"every\"",
            super::REPEAT_MAX
        )));
    }

    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let mut action = match &kills.owner {
        Some(path) => format!("kill owner {path}"),
        None => "kill leader".to_owned(),
    };
    if let Some(mode) = kills.as_ {
        action += &format!(" as {mode}");
    }
    let default_delay = (kills.restart || times > 1).then_some(LEADER_RESTART_DELAY);
    if let Some(delay) = kills.restart_after.or(default_delay) {
        action += &format!(" restart-after {} wait", Unit::Time.render(micros(delay)));
    }

    Ok(LeaderKills {
        action,
        repetition: (times > 1).then_some((times, kills.every.map_or(0, micros))),
    })
}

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
        ("partition" | "link", _) => text.to_owned(),
        (verb, _) => format!("{verb} {target} {text}"),
    }
}
