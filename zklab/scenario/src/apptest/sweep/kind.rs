//! Kinds of request: an operation, a path pattern, and the flags that change the request's meaning.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::str::FromStr;

use zklab_base::error::closest_match;
use zklab_net::relay::spec::has_path;
use zklab_net::relay::{ClientAction, ClientFault, OTHER_CLIENTS_APP_NAME, TraceRecord};
use zklab_net::traffic::{self, pattern};

/// Maximum number of sibling znodes whose requests remain separate kinds.
const DISTINCT_SIBLINGS_MAX: usize = 4;

/// The operations that a fault can target.
const TARGETABLE_OPERATIONS: [&str; 15] = [
    "create",
    "delete",
    "setData",
    "setACL",
    "multi",
    "getData",
    "exists",
    "getChildren",
    "getACL",
    "sync",
    "addWatch",
    "checkWatches",
    "removeWatches",
    "getEphemerals",
    "getAllChildrenNumber",
];

/// The create modes by the relay's names, each with its flags as shown to the user.
const CREATE_MODE_FLAGS: [(&str, &str); 7] = [
    ("persistent", ""),
    ("ephemeral", "ephemeral"),
    ("persistent-sequential", "sequential"),
    ("ephemeral-sequential", "ephemeral, sequential"),
    ("container", "container"),
    ("ttl", "ttl"),
    ("ttl-sequential", "ttl, sequential"),
];

/// A class of requests that the same code of an application probably sends.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RequestKind {
    pub(crate) op: String,
    /// Pattern of the path. For a `multi`, the pattern of the first path that it changes.
    pub(crate) path: String,
    /// Mode of a `create`.
    pub(super) mode: Option<String>,
    pub(super) has_watch: bool,
    pub(super) is_versioned: bool,
}

impl RequestKind {
    /// Returns the kind of a request, or `None` if the sweep does not target the record.
    pub(super) fn of(record: &TraceRecord) -> Option<Self> {
        let (op, path) = (traffic::op(record), traffic::path(record));
        // Client libraries read the ensemble's configuration for themselves.
        let is_internal = path == "/zookeeper/config";
        if !traffic::is_application_request(record)
            || is_internal
            || !TARGETABLE_OPERATIONS.contains(&op)
        {
            return None;
        }
        let is_sequential = traffic::is_sequential(record.mode.as_deref());
        let suffix = if is_sequential { "*" } else { "" };
        Some(Self {
            op: op.to_owned(),
            path: pattern::of_path(&format!("{path}{suffix}")),
            mode: record.mode.clone(),
            has_watch: record.watch && op != "addWatch",
            is_versioned: traffic::is_versioned(record.version),
        })
    }

    /// Returns the kind of each record of a trace. Requests for many siblings, such as
    /// `/users/alice` and `/users/bob`, are one kind.
    pub(super) fn of_each(trace: &[TraceRecord]) -> Vec<Option<Self>> {
        let mut kinds: Vec<Option<Self>> = trace.iter().map(Self::of).collect();
        let mut siblings: HashMap<Self, HashSet<String>> = HashMap::new();
        for kind in kinds.iter().flatten() {
            let paths = siblings.entry(kind.for_all_siblings()).or_default();
            paths.insert(kind.path.clone());
        }
        for kind in kinds.iter_mut().flatten() {
            let general = kind.for_all_siblings();
            // Top-level znodes usually have unrelated purposes.
            if general.path != "/*" && siblings[&general].len() > DISTINCT_SIBLINGS_MAX {
                *kind = general;
            }
        }
        kinds
    }

    fn for_all_siblings(&self) -> Self {
        let (parent, _) = self.path.rsplit_once('/').unwrap_or_default();
        self.with_path(format!("{parent}/*"))
    }

    /// Returns this kind with another path pattern.
    pub(super) fn with_path(&self, path: String) -> Self {
        Self {
            path,
            ..self.clone()
        }
    }

    /// Returns a rule of the relay that selects the command's requests of this kind.
    pub(super) fn to_relay_rule(&self, action: ClientAction) -> ClientFault {
        ClientFault {
            ops: vec![self.op.clone()],
            path: Some(self.path.clone()),
            mode: self.mode.clone(),
            watch: (self.op != "addWatch").then_some(self.has_watch),
            versioned: (self.op != "multi").then_some(self.is_versioned),
            app: Some(OTHER_CLIENTS_APP_NAME.to_owned()),
            ..ClientFault::new(action)
        }
    }

    /// Counts the requests that a rule for this kind selects. They include those of more specific
    /// kinds, such as `/a/b` for `/a/*`.
    pub(super) fn count_selected_requests(&self, trace: &[TraceRecord]) -> u32 {
        let matches = trace.iter().filter(|record| has_path(&self.path, record));
        let kinds = matches.filter_map(Self::of);
        let count = (kinds.filter(|kind| kind.with_path(self.path.clone()) == *self)).count();
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// Returns the flags in parentheses after a space, or an empty string if there are none.
    fn flags_suffix(&self) -> String {
        let mode = CREATE_MODE_FLAGS
            .iter()
            .find(|(name, _)| Some(*name) == self.mode.as_deref());
        match mode.map_or("", |(_, flags)| flags) {
            "" if self.has_watch => " (watch)".to_owned(),
            "" if self.is_versioned => " (versioned)".to_owned(),
            "" => String::new(),
            flags => format!(" ({flags})"),
        }
    }

    /// Formats the kind for a sentence, with the operation and path in backticks.
    pub(super) fn quoted(&self) -> String {
        format!("`{} {}`{}", self.op, self.path, self.flags_suffix())
    }
}

impl fmt::Display for RequestKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut flags = self.flags_suffix();
        // Empty parentheses mark the end of a path that would otherwise be parsed differently.
        if flags.is_empty() && split_flags(self.path.trim_end()).0 != self.path {
            " ()".clone_into(&mut flags);
        }
        write!(f, "{} {}{flags}", self.op, self.path)
    }
}

/// Splits `PATH (FLAGS)`. Parentheses are part of the path unless they are empty or contain a word
/// that is a flag or a misspelled one.
fn split_flags(text: &str) -> (&str, &str) {
    const FLAGS: [&str; 6] = [
        "ephemeral",
        "sequential",
        "container",
        "ttl",
        "watch",
        "versioned",
    ];
    let is_flag = |word: &str| {
        FLAGS.contains(&word) || word.len() > 4 && closest_match(word, FLAGS).is_some()
    };
    let split = text
        .strip_suffix(')')
        .and_then(|rest| rest.rsplit_once(" ("));
    split
        .filter(|(_, flags)| flags.is_empty() || flags.split([',', ' ']).any(is_flag))
        .unwrap_or((text, ""))
}

impl FromStr for RequestKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (op, rest) = text
            .trim()
            .split_once(' ')
            .filter(|(_, path)| path.starts_with('/'))
            .ok_or_else(|| format!("{text:?} is not a request such as `create /locks/*`"))?;
        if !TARGETABLE_OPERATIONS.contains(&op) {
            let known = closest_match(op, TARGETABLE_OPERATIONS)
                .map_or_else(|| TARGETABLE_OPERATIONS.join(", "), Into::into);
            return Err(format!("unknown operation {op:?}; use {known}"));
        }

        let (path, flags) = split_flags(rest);
        let mode = CREATE_MODE_FLAGS.iter().find(|(_, known)| *known == flags);
        let is_valid = match op {
            "create" => mode.is_some(),
            "getData" | "exists" | "getChildren" => ["", "watch"].contains(&flags),
            "setData" | "delete" | "setACL" => ["", "versioned"].contains(&flags),
            _ => flags.is_empty(),
        };
        if !is_valid {
            return Err(format!(
                "({flags}) does not apply to {op}; examples: create /a (ephemeral, sequential), \
                 setData /a (versioned), getData /a (watch)"
            ));
        }

        Ok(Self {
            op: op.to_owned(),
            path: path.to_owned(),
            mode: mode
                .filter(|_| op == "create")
                .map(|(name, _)| (*name).to_owned()),
            has_watch: flags == "watch",
            is_versioned: flags == "versioned",
        })
    }
}
