//! The event `owner.changed`: which session owns an ephemeral znode, or the first child of a lock.
//!
//! Applications elect their leaders this way. The event shows ownership, and not which process acts
//! as the leader.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Session that owns an ephemeral znode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZnodeOwner {
    /// The session's id in hexadecimal.
    pub session: String,
    /// The application of the lab that opened the session, if one is known to have.
    pub app: Option<String>,
    /// Path of the ephemeral znode, which for a lock is that of its first child.
    pub znode: String,
    /// Whether the application has exited since, so that only its session is left.
    pub has_exited: bool,
    /// The session's timeout, or 0 if it is unknown.
    #[serde(default)]
    pub timeout_ms: u64,
}

impl ZnodeOwner {
    /// Returns the name of the application, or else of the session.
    #[must_use]
    pub fn name(&self) -> String {
        (self.app.clone()).unwrap_or_else(|| format!("session {}", self.session))
    }
}

/// Formats as `pg1 (session 0x1f)`.
impl fmt::Display for ZnodeOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.app {
            Some(app) => write!(f, "{app} (session {})", self.session),
            None => write!(f, "session {}", self.session),
        }
    }
}

/// Reason for an [`OwnerChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OwnerChangeCause {
    /// The new owner created its znode.
    Created,
    /// A client deleted the previous owner's znode.
    Deleted,
    /// The previous owner's session expired or was closed.
    SessionEnded,
    /// The owner's application exited.
    Exited,
    /// The lab found this state, and has not seen when it began.
    Found,
}

/// Change of the owner of an ephemeral znode or a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerChange {
    /// Path of the ephemeral znode, or of the parent of sequential ones.
    pub path: String,
    /// The owner from now on, if there is one.
    pub owner: Option<ZnodeOwner>,
    /// Name of the previous owner.
    pub previous: Option<String>,
    /// Reason for the change.
    pub cause: OwnerChangeCause,
    /// Time of day in UTC, such as `12:00:04.118`, for comparison with the application's log.
    pub at: String,
}

impl OwnerChange {
    /// Returns the owner, unless its application has exited.
    #[must_use]
    pub fn live_owner(&self) -> Option<&ZnodeOwner> {
        self.owner.as_ref().filter(|owner| !owner.has_exited)
    }

    /// Describes the change without its path, such as `the session of pg1 ended; no owner`.
    #[must_use]
    pub fn describe(&self) -> String {
        let previous = self.previous.as_deref().unwrap_or_default();
        let state = match &self.owner {
            None => "no owner".to_owned(),
            Some(owner) if owner.has_exited => {
                format!("{} has exited, but its session is the owner", owner.name())
            }
            Some(owner) => format!("{owner} is the owner"),
        };
        match self.cause {
            OwnerChangeCause::Created | OwnerChangeCause::Exited => state,
            OwnerChangeCause::Deleted => format!("the znode of {previous} was deleted; {state}"),
            OwnerChangeCause::SessionEnded if previous.starts_with("session ") => {
                format!("{previous} ended; {state}")
            }
            OwnerChangeCause::SessionEnded => format!("the session of {previous} ended; {state}"),
            OwnerChangeCause::Found => format!("{state}, since an unknown time"),
        }
    }
}
