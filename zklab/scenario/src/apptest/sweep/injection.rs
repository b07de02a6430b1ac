//! One fault aimed at one request: its syntax for `--inject`, its description and its relay rule.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use zklab_ensemble::fault::amount::Unit;
use zklab_net::relay::{ClientAction, ClientFault};

use super::kind::RequestKind;
use crate::apptest::rotation::{ABSENCE_MAX, outage_duration};

/// How long a disconnected session cannot reconnect, in milliseconds.
pub(super) const RECONNECT_BLOCKED_MS: u64 = 1000;
/// How long a client does not notice that its session has expired, in milliseconds.
const EXPIRY_UNNOTICED_MS: u64 = 1500;
/// Time from the disconnection to the expiry in the first run of a case. Waiting for the session
/// timeout would make most cases slow, so only the run that confirms a failure does.
pub(super) const SHORT_ABSENCE: Duration = Duration::from_millis(500);

/// A fault that the sweep aims at a request, in the order in which the sweep tries them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum RequestFault {
    /// The server applies the request, and the connection closes before the response.
    DropResponse,
    /// The client is disconnected after the response, and kept away until its session has expired.
    Expire,
    /// The session expires after the response, and the client notices only later.
    PauseClient,
    /// The connection closes after the response, and the client cannot reconnect for a while.
    Disconnect,
    /// The connection closes before the request reaches the server.
    DropRequest,
    /// Every `getChildren` of a path, with or without a watch, returns its list in reverse order.
    ReorderChildren,
    /// After the response, all servers are down for longer than the session timeout.
    Outage,
}

impl RequestFault {
    /// All faults.
    pub(crate) const ALL: [Self; 7] = [
        Self::DropResponse,
        Self::Expire,
        Self::PauseClient,
        Self::Disconnect,
        Self::DropRequest,
        Self::ReorderChildren,
        Self::Outage,
    ];

    /// Returns the fault's name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::DropResponse => "drop-response",
            Self::Expire => "expire",
            Self::PauseClient => "pause-client",
            Self::Disconnect => "disconnect",
            Self::DropRequest => "drop-request",
            Self::ReorderChildren => "reorder-children",
            Self::Outage => "outage",
        }
    }

    /// Returns true if the relay's rule only starts the fault.
    pub(super) fn is_continued(self) -> bool {
        matches!(self, Self::Expire | Self::Outage)
    }
}

impl FromStr for RequestFault {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|fault| fault.name() == name);
        found.ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            format!("unknown request fault {name:?}; in a sweep, use one of {names}")
        })
    }
}

/// A fault, and the request that triggers it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Injection {
    pub(crate) fault: RequestFault,
    pub(crate) kind: RequestKind,
    /// Which request of this kind triggers the fault, counted from 1 over all sessions.
    pub(super) nth: u32,
    /// For an expiry: time for which the client is kept away first, instead of its session timeout.
    pub(super) absence: Option<Duration>,
}

impl Injection {
    /// Returns the relay rule that injects the fault.
    pub(super) fn to_relay_rule(&self) -> ClientFault {
        let (action, outage_ms) = match self.fault {
            RequestFault::DropResponse => (ClientAction::DropResponse, 0),
            RequestFault::DropRequest => (ClientAction::DropRequest, 0),
            RequestFault::Expire | RequestFault::Outage => {
                (ClientAction::Disconnect, ClientFault::UNTIL_HEALED_MS)
            }
            RequestFault::PauseClient => (ClientAction::Expire, EXPIRY_UNNOTICED_MS),
            RequestFault::Disconnect => (ClientAction::Disconnect, RECONNECT_BLOCKED_MS),
            RequestFault::ReorderChildren => (ClientAction::ReorderChildren, 0),
        };
        let mut rule = ClientFault {
            nth: self.nth,
            outage_ms,
            ..self.kind.to_relay_rule(action)
        };

        // A server keeps its order, so a program may compare any two lists of one znode.
        if self.fault == RequestFault::ReorderChildren {
            rule.times = None;
            rule.watch = None;
        }
        rule
    }

    /// Returns for how long the fault keeps a client with this session timeout from the servers.
    pub(super) fn duration(&self, timeout: Duration) -> Duration {
        match self.fault {
            RequestFault::DropResponse
            | RequestFault::DropRequest
            | RequestFault::ReorderChildren => Duration::ZERO,
            RequestFault::Disconnect => Duration::from_millis(RECONNECT_BLOCKED_MS),
            RequestFault::PauseClient => Duration::from_millis(EXPIRY_UNNOTICED_MS),
            RequestFault::Expire => self.absence.unwrap_or(timeout.min(ABSENCE_MAX)),
            RequestFault::Outage => outage_duration(timeout),
        }
    }

    /// Returns the known bug that this fault usually reveals at this request, and its fix.
    pub(super) fn usual_fix(&self) -> Option<&'static str> {
        let mode = self.kind.mode.as_deref();
        Some(match self.fault {
            RequestFault::DropResponse if zklab_net::traffic::is_sequential(mode) => {
                "A retry creates a second znode. Put a unique id in the name, and look for it first."
            }
            RequestFault::DropResponse => {
                "The write was applied. Before a retry, check whether the first attempt succeeded."
            }
            RequestFault::PauseClient => {
                "A former lock holder keeps writing. Make the write conditional on a version."
            }
            RequestFault::Outage => {
                "A session can outlive an outage. Check the owner of an ephemeral znode that exists."
            }
            RequestFault::ReorderChildren => {
                "ZooKeeper returns children in no particular order. Sort them by their sequence number."
            }
            _ if self.kind.has_watch => "Watches are lost. Read again after every reconnect.",
            RequestFault::Expire => {
                "An expiry deletes ephemeral znodes. Stop using a lock, and create them again."
            }
            RequestFault::Disconnect | RequestFault::DropRequest => return None,
        })
    }

    fn describe(&self) -> String {
        let request = match self.nth {
            1 => self.kind.quoted(),
            nth => format!("{} #{nth}", self.kind.quoted()),
        };
        match self.fault {
            RequestFault::DropResponse => format!("the response to {request} is lost"),
            RequestFault::DropRequest => format!("the request {request} is lost"),
            RequestFault::Expire => format!("the session expires after {request}"),
            RequestFault::PauseClient => format!("the session expires unnoticed after {request}"),
            RequestFault::Disconnect => format!("the connection is lost after {request}"),
            RequestFault::ReorderChildren => {
                format!("{request} returns the children in another order")
            }
            RequestFault::Outage => {
                format!("an outage outlasts the session timeout after {request}")
            }
        }
    }
}

/// Describes the faults of one run as a clause, such as "the response to `delete /a` is lost".
pub(crate) fn describe(injections: &[Injection]) -> String {
    let clauses: Vec<String> = injections.iter().map(Injection::describe).collect();
    clauses.join(" and then ")
}

impl fmt::Display for Injection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.fault.name())?;
        if let Some(absence) = self.absence {
            write!(f, "@{}ms", absence.as_millis())?;
        }
        write!(f, ":{}", self.kind)?;
        match self.nth {
            1 if split_occurrence(&self.kind.to_string()).is_none() => Ok(()),
            nth => write!(f, " #{nth}"),
        }
    }
}

/// Splits `REQUEST #N`. A `#` that is not followed by a number is part of the path.
fn split_occurrence(text: &str) -> Option<(&str, &str)> {
    let is_number = |nth: &str| !nth.is_empty() && nth.bytes().all(|byte| byte.is_ascii_digit());
    text.rsplit_once(" #").filter(|(_, nth)| is_number(nth))
}

impl FromStr for Injection {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (fault, request) = text.split_once(':').ok_or_else(|| {
            format!(
                "{text:?} is not of the form FAULT:REQUEST, such as 'expire:getData /a (watch)'"
            )
        })?;
        let (kind, nth) = split_occurrence(request).unwrap_or((request, "1"));
        let number = nth.parse().ok().filter(|nth| *nth > 0);
        let (fault, absence) = match fault.strip_prefix("expire@") {
            Some(time) => (
                "expire",
                Some(Duration::from_micros(Unit::Time.parse(time)?)),
            ),
            None => (fault, None),
        };

        let fault = fault.parse()?;
        let kind: RequestKind = kind.parse()?;
        if fault == RequestFault::ReorderChildren && kind.op != "getChildren" {
            return Err(format!(
                "reorder-children applies only to getChildren, not to {}",
                kind.op
            ));
        }
        Ok(Self {
            fault,
            absence: absence.map(|absence| absence.min(ABSENCE_MAX)),
            kind,
            nth: number.ok_or_else(|| format!("invalid occurrence #{nth}; the first is #1"))?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_round_trips() {
        for text in [
            "drop-response:create /locks/lock-* (ephemeral, sequential)",
            "drop-request:create /a:b c",
            "expire:getData /a (watch) #2",
            "expire@500ms:getData /a",
            "pause-client:setData /a (versioned)",
        ] {
            assert_eq!(text.parse::<Injection>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn every_list_of_a_path_has_the_same_order() {
        for flags in ["", " (watch)"] {
            let injection: Injection = format!("reorder-children:getChildren /a{flags}")
                .parse()
                .unwrap();
            assert_eq!(
                injection.to_relay_rule().to_string(),
                "reorder-children getChildren /a unversioned app clients times all"
            );
        }
    }

    #[test]
    fn names_parse_to_their_faults() {
        for fault in RequestFault::ALL {
            assert_eq!(fault.name().parse(), Ok(fault));
        }
    }

    #[test]
    fn any_path_round_trips() {
        let plain: Injection = "expire:create /a".parse().unwrap();
        for path in [
            "/job #1",
            "/job #*",
            "/config (old)",
            "/a (ttl)",
            "/a ()",
            "/a ",
        ] {
            let injection = Injection {
                kind: plain.kind.with_path(path.to_owned()),
                ..plain.clone()
            };
            assert_eq!(injection.to_string().parse(), Ok(injection));
        }
    }

    #[test]
    fn invalid_text_names_the_problem() {
        for (text, problem) in [
            ("expire", "FAULT:REQUEST"),
            ("boom:create /a", "unknown request fault"),
            ("expire:creat /a", "use create"),
            ("expire:create a", "not a request"),
            ("expire:delete /a (watch)", "does not apply to delete"),
            ("reorder-children:getData /a", "only to getChildren"),
            ("expire:create /a #0", "invalid occurrence"),
        ] {
            let error = text.parse::<Injection>().unwrap_err();
            assert!(error.contains(problem), "{error}");
        }
    }
}
