//! Selects the application that owns a znode as the target of a process or network fault.
//!
//! `owner PATH` stands for that application. Where it is one end of a link, the end is written
//! `owner`, and `owner PATH` follows: `cut owner:n1 owner /lock`. A command or a scenario's executor
//! replaces both by the application's name, so no fault knows about owners.

use serde::{Deserialize, Serialize};
use zklab_base::error::{Exit, LabError};
use zklab_base::event::owner::ZnodeOwner;

use super::step_parser::{StepOptions, StepParseError};
use crate::cluster::select::SEPARATORS;

/// The keyword before the path, and the name of the owner in a link.
pub const OWNER: &str = "owner";

/// Current owner of a znode or a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerReport {
    /// The path under which events report the changes of the owner.
    pub path: String,
    /// The owner, if there is one.
    pub owner: Option<ZnodeOwner>,
    /// The timeout of the owner's session, or 0 if it is unknown.
    pub timeout_ms: u64,
    /// Whether the owner may be an application, but its session has not been seen with a connection.
    #[serde(default)]
    pub is_unidentified: bool,
    /// Sequence number of the lab's last event.
    pub last_seq: u64,
}

impl OwnerReport {
    /// Returns the name of the application that is the owner. `may_have_exited` also accepts one
    /// whose session has outlived its process.
    ///
    /// # Errors
    /// Fails with [`Exit::Missed`] if a later attempt may succeed.
    pub fn application(&self, may_have_exited: bool) -> Result<&str, LabError> {
        let path = &self.path;
        let Some(owner) = &self.owner else {
            let cause = format!("no session owns {path} or a child of it");
            return Err(LabError::new(Exit::Missed, cause)
                .hint("`zklab sessions` lists the ephemeral znodes, with any chroot"));
        };
        if self.is_unidentified {
            let cause = format!("{owner} owns {path}, but no connection has shown its application");
            return Err(LabError::new(Exit::Missed, cause)
                .hint("wait until the client has reconnected, and keep the word `cons` enabled"));
        }
        let Some(app) = &owner.app else {
            let cause = format!("{owner} owns {path}, but belongs to no application of the lab");
            return Err(LabError::usage(cause).hint(
                "start the program with --app NAME=COMMAND, or end its session with `expire`",
            ));
        };
        if owner.has_exited && !may_have_exited {
            let cause = format!("the owner of {path} is a session of {app}, which has exited");
            return Err(LabError::new(Exit::Missed, cause)
                .hint("another application can take over when that session has expired"));
        }
        Ok(app)
    }
}

fn position(words: &[&str]) -> Option<usize> {
    let mut pairs = words.windows(2);
    pairs.position(|pair| pair[0] == OWNER && pair[1].starts_with('/'))
}

fn has_owner_name(word: &&str) -> bool {
    word.split(SEPARATORS).any(|name| name == OWNER)
}

/// Returns the path after `owner` in a step, unless the step is a request fault, which selects the
/// session itself.
#[must_use]
pub fn path_in_step<'a>(words: &[&'a str]) -> Option<&'a str> {
    let at = position(words).filter(|_| !super::client::DESCRIPTOR.verbs.contains(&words[0]))?;
    Some(words[at + 1])
}

/// Replaces `owner PATH`, or the name `owner` in the other words, by an application.
#[must_use]
pub fn substitute(words: &[&str], app: &str) -> Vec<String> {
    let mut words = words.to_vec();
    if let Some(at) = position(&words) {
        words.drain(at..at + 2);
        if !words.iter().any(has_owner_name) {
            words.insert(at, OWNER);
        }
    }
    let replace = |part: &str| match part.trim_end_matches(SEPARATORS) {
        OWNER => part.replacen(OWNER, app, 1),
        _ => part.to_owned(),
    };
    let words = words.iter();
    Vec::from_iter(words.map(|word| word.split_inclusive(SEPARATORS).map(replace).collect()))
}

/// Returns the step with an application named `owner` in place of its `owner PATH`, so that it can
/// be validated before the owner is known. Returns `None` if the step selects no owner.
pub(super) fn with_placeholder(
    text: &str,
    options: &StepOptions,
) -> Result<Option<(String, StepOptions)>, StepParseError> {
    let words = Vec::from_iter(text.split_whitespace());
    if path_in_step(&words).is_none() {
        let is_request_fault = |verb| super::client::DESCRIPTOR.verbs.contains(verb);
        let lacks_path = words.iter().skip(1).any(has_owner_name) && !options.has_app(OWNER);
        if lacks_path && !words.first().is_some_and(is_request_fault) {
            return Err(StepParseError::new("\"owner\" needs the path of a znode")
                .hint("isolate owner /lock, or for a link: cut owner:n1 owner /lock"));
        }
        return Ok(None);
    }

    if options.apps.is_empty() {
        let cause = "\"owner\" selects an application, but the scenario has none";
        return Err(StepParseError::new(cause).hint("list the applications in lab.apps"));
    }

    let words = substitute(&words, OWNER);
    if position(&Vec::from_iter(words.iter().map(String::as_str))).is_some() {
        return Err(StepParseError::new("a step can select only one owner"));
    }

    let mut options = options.clone();
    options.apps.push(OWNER.to_owned());
    Ok(Some((words.join(" "), options)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::registry::parse;

    fn with_apps() -> StepOptions {
        StepOptions {
            apps: vec!["pg1".to_owned(), "owners".to_owned()],
            ..StepOptions::default()
        }
    }

    #[test]
    fn owner_is_accepted_wherever_an_application_is() {
        for (text, named) in [
            ("kill owner /a:b", "kill pg1"),
            ("pause owner /l owners for 1s", "pause pg1 owners for 1s"),
            ("isolate owner /l style jam", "isolate pg1 style jam"),
            ("cut owner:owners owner /l", "cut pg1:owners"),
            ("one-way n1>owner owner /l", "one-way n1>pg1"),
            ("link owner /l delay 5ms", "link pg1 delay 5ms"),
            ("link owner:n1 delay 5ms owner /l", "link pg1:n1 delay 5ms"),
            ("throttle owner /l 64kbit", "throttle pg1 64kbit"),
        ] {
            let words = Vec::from_iter(text.split(' '));
            assert_eq!(substitute(&words, "pg1").join(" "), named);
            assert!(parse(text, &with_apps(), 3).is_ok(), "{text}");
            assert!(parse(text, &StepOptions::default(), 3).is_err(), "{text}");
        }
        assert_eq!(path_in_step(&["expire", OWNER, "/l"]), None);
    }

    #[test]
    fn owner_without_a_connection_may_still_be_an_application() {
        for (is_unidentified, exit) in [(true, Exit::Missed), (false, Exit::Usage)] {
            let owner = ZnodeOwner {
                session: "0x1".to_owned(),
                app: None,
                znode: "/l".to_owned(),
                has_exited: false,
                timeout_ms: 0,
            };
            let report = OwnerReport {
                path: "/l".to_owned(),
                owner: Some(owner),
                timeout_ms: 0,
                is_unidentified,
                last_seq: 0,
            };
            assert_eq!(report.application(false).unwrap_err().exit, exit);
        }
    }

    #[test]
    fn explains_invalid_owners() {
        for (text, expected) in [
            ("kill owner", "needs the path"),
            ("kill owner lock", "needs the path"),
            ("cut owner:n1", "needs the path"),
            ("kill owner /a owner /b", "only one owner"),
            ("kill owner /a n1", "cannot mix"),
            ("disk owner /a full", "owner"),
        ] {
            let cause = parse(text, &with_apps(), 3).unwrap_err().cause;
            assert!(cause.contains(expected), "{text}: {cause}");
        }
    }
}
