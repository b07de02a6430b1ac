//! Selects the application that owns a znode as the target of a process or network fault.
//!
//! `owner PATH` stands for that application. Where it is one end of a link, the end is written
//! `owner`, and `owner PATH` follows: `cut owner:n1 owner /lock`. A command or a scenario's executor
//! replaces both by the application's name, so no fault knows about owners.

use clap::Args;
use serde::{Deserialize, Serialize};
use zklab_base::error::{Exit, LabError};
use zklab_base::event::owner::ZnodeOwner;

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

/// Returns the path after `owner` in the words of a step.
pub(super) fn path_in<'a>(words: &[&'a str]) -> Option<&'a str> {
    position(words).map(|at| words[at + 1])
}

/// Function that returns the name of the application that owns a path.
pub type FindOwner<'a> = &'a dyn Fn(&str) -> Result<String, LabError>;

/// The option `--owner` of the process and network faults.
#[derive(Debug, Default, Args)]
pub struct OwnerArg {
    /// Select the application that owns this ephemeral znode, or the first child of this lock. As
    /// one end of a link, its name is `owner`
    #[arg(long, value_name = "PATH")]
    owner: Option<String>,
}

impl OwnerArg {
    /// Returns a fault's targets, with the application that the option selects.
    pub(super) fn add_to(
        &self,
        targets: Vec<String>,
        find_owner: FindOwner<'_>,
    ) -> Result<Vec<String>, LabError> {
        let Some(path) = &self.owner else {
            return Ok(targets);
        };
        if !path.starts_with('/') {
            return Err(LabError::usage(format!(
                "\"owner\" needs a path that starts with /, not {path:?}"
            )));
        }

        let words = targets.iter().map(String::as_str).chain([OWNER, path]);
        Ok(substitute(&Vec::from_iter(words), &find_owner(path)?))
    }
}

/// Arguments of a process fault, and the option `--owner` that adds to their nodes.
#[derive(Debug, Args)]
pub struct WithOwner<Arguments: Args> {
    #[command(flatten)]
    owner: OwnerArg,
    #[command(flatten)]
    arguments: Arguments,
}

impl<Arguments: Args> WithOwner<Arguments> {
    /// Returns the arguments, with the application that the option selects among their `targets`.
    pub(super) fn resolve(
        mut self,
        find_owner: FindOwner<'_>,
        targets: fn(&mut Arguments) -> &mut Vec<String>,
    ) -> Result<Arguments, LabError> {
        let targets = targets(&mut self.arguments);
        *targets = self.owner.add_to(std::mem::take(targets), find_owner)?;
        Ok(self.arguments)
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::step::{StepOptions, parse};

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

            let mut parsed = parse(text, &with_apps(), 3).unwrap();
            let rename = |name: &str| (name == OWNER).then(|| "pg1".to_owned());
            parsed.request.rename_targets(rename);
            assert!(parsed.owner_path.take().is_some(), "{text}");
            let mut names = parsed.request.target_names();
            let mut expected = parse(named, &with_apps(), 3)
                .unwrap()
                .request
                .target_names();
            names.sort();
            expected.sort();
            assert_eq!(names, expected, "{text}");
            assert!(parse(text, &StepOptions::default(), 3).is_err(), "{text}");
        }
        assert_eq!(
            crate::fault::syntax::owner_path(&["expire", OWNER, "/l"]),
            None
        );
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
            ("kill owner /a owner /b", "cannot be used multiple times"),
            ("kill owner /a n1", "cannot mix"),
            ("disk owner /a full", "owner"),
        ] {
            let cause = parse(text, &with_apps(), 3).unwrap_err().cause;
            assert!(cause.contains(expected), "{text}: {cause}");
        }
    }
}
