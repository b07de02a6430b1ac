//! Writes the action of a random fault.

use super::WrittenAction;

/// Returns the action with a placeholder target, for validation.
pub(crate) fn action_with_placeholder(kind: &str, text: &str) -> WrittenAction {
    let target = if text == "one-way" { "leader>n1" } else { "n1" };
    action_with_target(kind, text, target)
}

/// Combines the action of a random fault of this kind with its target node or link.
pub(crate) fn action_with_target(kind: &str, text: &str, target: &str) -> WrittenAction {
    WrittenAction(match (kind, text.split_once(' ')) {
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
    })
}
