//! The response to a request that injects or heals a fault.

use serde::{Deserialize, Serialize};
use zklab_base::error::Exit;
use zklab_base::event::FaultDetails;

use super::members::MemberReport;
use crate::fault::action::ActionReport;
use crate::fault::client::ClientFaultReport;
use crate::fault::heal::HealReport;
use crate::fault::link_injection::FaultReport;
use crate::fault::message::DropOrHoldReport;

/// Response to a fault request. A request that only queries the lab gets its own report instead.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FaultResponse {
    /// What the request has done.
    #[serde(flatten)]
    pub reply: FaultReply,
    /// The faults that the request has injected.
    pub injected: Vec<FaultDetails>,
}

/// Report of a fault request, by the kind of its targets.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "kebab-case")]
pub enum FaultReply {
    /// An action on the processes, disks or clocks of nodes or applications.
    Action(ActionReport),
    /// A partition, or a change of the links' settings.
    Links(FaultReport),
    /// A rule that drops or holds messages between servers.
    Withheld(DropOrHoldReport),
    /// A fault of clients.
    Client(ClientFaultReport),
    /// The end of faults.
    Heal(Box<HealReport>),
    /// A node that was added or removed.
    Member(MemberReport),
}

impl FaultReply {
    /// Returns the exit status of the command that sent the request.
    #[must_use]
    pub fn exit(&self) -> Exit {
        match self {
            Self::Action(report) => report.exit,
            Self::Links(report) => report.exit,
            Self::Withheld(report) => report.exit,
            Self::Client(_) => Exit::Ok,
            Self::Heal(report) => report.exit,
            Self::Member(report) => report.exit,
        }
    }
}
