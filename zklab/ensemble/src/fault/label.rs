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

/// Returns a name for a label, with which its step can be validated before a run.
pub(super) fn placeholder(name: &str, apps: &[String]) -> Option<String> {
    match Label::parse(name, apps)? {
        Label::Node(..) => Some("n1".to_owned()),
        Label::App(app) => Some(app.to_owned()),
    }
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

    #[test]
    fn renamed_request_equals_that_of_the_named_step() {
        let options = StepOptions {
            apps: vec!["web".to_owned()],
            ..StepOptions::default()
        };
        let rename = |name: &str| match name {
            "@A" | "leader@A" => Some("n2".to_owned()),
            "@B" => Some("n3".to_owned()),
            "@web" => Some("web".to_owned()),
            _ => None,
        };
        let actions = "kill leader@A @B; stop @web; start @A,@B; restart @A rolling; pause @A; \
            resume @B; rm @A; partition @A @B; partition @A,@B n1; partition leader@A; \
            isolate @A @web; cut @A:@B; one-way @web>@A; link @A:@B delay 1ms; link reset @A; \
            throttle @A 64kbit; hold ACK from @A to @B; disk @A full; clock @A freeze; \
            heal core @A,@B; expire app @web; route @A app @web; drop-response create /a app @web";

        for text in actions.split("; ") {
            let named = parse(&super::replace_names(text, rename), &options, 3);
            let renamed = parse(text, &options, 3).map(|mut parsed| {
                parsed.request.rename_targets(rename);
                parsed
            });
            assert_eq!(renamed.is_ok(), named.is_ok(), "{text}");
            assert!(named.is_ok() || text == "partition leader@A", "{text}");
            assert_eq!(renamed.ok(), named.ok(), "{text}");
        }
    }
}
