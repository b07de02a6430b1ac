//! The syntax of labels, with which several steps of a scenario select the same target.
//!
//! `kill leader@A` gives the leader the label `A`, and `start @A` selects that node again. The label
//! of an application is the name of one. A scenario's executor replaces each label by a name, so no
//! fault knows about labels.

use zklab_base::event::Role;

use crate::cluster::select::SEPARATORS;

/// Label in a step, such as `leader@A`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Label<'a> {
    /// The label of a voter, and the role that the voter must have.
    Node(&'a str, Option<Role>),
    /// The label of an application.
    App(&'a str),
}

impl<'a> Label<'a> {
    /// Parses one name of a selector. Returns `None` if the name is no label.
    #[must_use]
    pub fn parse(text: &'a str, apps: &[String]) -> Option<Self> {
        let (role, name) = text.split_once('@')?;
        if apps.iter().any(|app| app == name) {
            return role.is_empty().then_some(Self::App(name));
        }

        if name.is_empty() || !name.chars().all(|letter| letter.is_ascii_uppercase()) {
            return None;
        }
        match role {
            "" => Some(Self::Node(name, None)),
            "leader" => Some(Self::Node(name, Some(Role::Leader))),
            "follower" => Some(Self::Node(name, Some(Role::Follower))),
            _ => None,
        }
    }

    /// Returns the labels in an action.
    #[must_use]
    pub fn all_in(action: &'a str, apps: &[String]) -> Vec<Self> {
        let mut labels = Vec::new();
        replace_names(action, |name| {
            labels.extend(Self::parse(name, apps));
            None
        });
        labels
    }
}

/// Replaces each name in selectors such as `n1:n2 leader` for which `replace` returns a text. Paths
/// stay as they are.
pub fn replace_names<'a>(
    text: &'a str,
    mut replace: impl FnMut(&'a str) -> Option<String>,
) -> String {
    let mut result = String::new();
    for word in text.split_inclusive(' ') {
        if word.starts_with('/') {
            result += word;
            continue;
        }

        for part in word.split_inclusive(SEPARATORS) {
            let name = part.trim_end().trim_end_matches(SEPARATORS);
            result += replace(name).as_deref().unwrap_or(name);
            result += &part[name.len()..];
        }
    }
    result
}

/// Returns an action with a name in place of each label, so that it can be validated before a run.
pub(super) fn with_placeholders(action: &str, apps: &[String]) -> String {
    replace_names(action, |name| match Label::parse(name, apps)? {
        Label::Node(..) => Some("n1".to_owned()),
        Label::App(app) => Some(app.to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use crate::fault::step::{StepOptions, parse};

    #[test]
    fn labels_are_accepted_wherever_their_targets_are() {
        let options = StepOptions {
            apps: vec!["web".to_owned()],
            ..StepOptions::default()
        };
        for (text, is_valid) in [
            ("kill leader@A follower@B", true),
            ("partition @A,@B @C", true),
            ("one-way '@web>@A'", true),
            ("expire app @web", true),
            ("kill @wbe", false),
            ("kill leader@web", false),
            ("kill all@A", false),
            ("kill @", false),
            ("disk @web full", false),
        ] {
            assert_eq!(parse(text, &options, 3).is_ok(), is_valid, "{text}");
        }
    }
}
