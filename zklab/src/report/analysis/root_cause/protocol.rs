//! The steps of Zab that each server took, as the decoded packets and the lab's events show them.

use std::collections::BTreeMap;

use zkd_proto::event::SyncMode;
use zkd_proto::ids::Zxid;
use zklab_account::sources::is_from_packets;
use zklab_base::event::{DeliveryStatus, LabEvent, LabEventKind, Role, WireMessageDetails};
use zklab_base::id::NodeId;
use zklab_ensemble::fault::disk::DiskEffect;

/// Something that one server did, or that happened to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Starts,
    /// The lab damaged or replaced the server's data, so the server is not to blame for a loss.
    LosesData,
    /// A power cut changed the server's files. Holds the description of that change.
    LosesPower(String),
    /// The lab started (`true`) or stopped making the server's fsyncs fail.
    FailsFsync(bool),
    /// The server sent its last zxid in the ACKEPOCH for this epoch.
    Joins {
        epoch: i64,
        last: Zxid,
    },
    /// The server proposed this epoch, after it had voted with `voted_epoch` and `last`.
    Leads {
        epoch: i64,
        last: Zxid,
        voted_epoch: i64,
    },
    /// The server received a DIFF, TRUNC or SNAP packet with the zxid `to`.
    Transfer {
        leader: String,
        mode: SyncMode,
        to: Zxid,
    },
    /// The server received NEWLEADER, which ends the transfer.
    NewLeader,
    AcksNewLeader,
}

/// An action with its time and its server.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) at_us: u64,
    pub(super) node: String,
    pub(super) action: Action,
}

/// The steps of all servers, in time order.
#[derive(Debug, Default)]
pub(super) struct ProtocolRecord {
    pub(super) steps: Vec<Step>,
    /// For each epoch, the last zxid of the history with which its leader began it.
    pub(super) initial_histories: BTreeMap<i64, Zxid>,
    /// Whether the voters changed during the run, which makes the size of a quorum unknown.
    pub(super) has_changed_members: bool,
}

/// What the earlier events show about one server.
#[derive(Default)]
struct ElectionState {
    /// The highest epoch that the server has accepted.
    epoch: i64,
    /// The epoch and zxid with which the server last voted for itself.
    vote: Option<(i64, Zxid)>,
    /// The leader from which the server expects a DIFF, TRUNC or SNAP.
    joining: Option<NodeId>,
}

impl ProtocolRecord {
    pub(super) fn of(events: &[LabEvent]) -> Self {
        let mut record = Self::default();
        let mut states: BTreeMap<String, ElectionState> = BTreeMap::new();
        for event in events {
            record.has_changed_members |= matches!(
                event.kind,
                LabEventKind::NodeAdded { .. } | LabEventKind::NodeRemoved { .. }
            );
            for node in subjects(event) {
                let state = states.entry(node.clone()).or_default();
                let Some(action) = state.observe(event) else {
                    continue;
                };
                if let Action::Leads { epoch, last, .. } = action {
                    record.initial_histories.insert(epoch, last);
                }
                let at_us = event.t_us;
                record.steps.push(Step {
                    at_us,
                    node,
                    action,
                });
            }
        }
        record
    }

    /// Returns whether the history that ends with `last` includes `txn`, or `None` if the record
    /// lacks an election between them.
    pub(super) fn includes(&self, mut last: Zxid, txn: Zxid) -> Option<bool> {
        while last.epoch() > txn.epoch() {
            let initial = self.initial_histories.get(&last.epoch().0);
            last = *initial.filter(|initial| initial.epoch() < last.epoch())?;
        }
        Some(last >= txn)
    }

    /// Returns false if the lab could not decode the packets between the servers, as with TLS.
    pub(super) fn has_messages(&self) -> bool {
        self.steps
            .iter()
            .any(|step| matches!(step.action, Action::Joins { .. }))
    }

    /// Returns the server that last proposed `epoch`.
    pub(super) fn leader_of(&self, epoch: i64) -> Option<&str> {
        let leads =
            |step: &&Step| matches!(step.action, Action::Leads { epoch: of, .. } if of == epoch);
        self.steps
            .iter()
            .rfind(leads)
            .map(|step| step.node.as_str())
    }

    /// Like [`Self::includes`], for the history with which `epoch` began.
    pub(super) fn began_with(&self, epoch: i64, txn: Zxid) -> Option<bool> {
        self.includes(Zxid(epoch << 32), txn)
    }
}

/// Returns the servers that an event concerns. A leader's packet concerns its receiver.
fn subjects(event: &LabEvent) -> Vec<String> {
    match &event.kind {
        LabEventKind::WireMessage(message) => match message.msg.as_str() {
            "VOTE" | "ACKEPOCH" | "ACK" => vec![message.from.to_string()],
            _ => vec![message.to.to_string()],
        },
        LabEventKind::FaultOn(fault) | LabEventKind::FaultOff(fault) => {
            fault.nodes.iter().map(ToString::to_string).collect()
        }
        _ => vec![event.node_name()],
    }
}

impl ElectionState {
    fn observe(&mut self, event: &LabEvent) -> Option<Action> {
        let is_on = matches!(event.kind, LabEventKind::FaultOn(_));
        match &event.kind {
            LabEventKind::NodeSpawned { .. } => {
                (self.vote, self.joining) = (None, None);
                Some(Action::Starts)
            }
            LabEventKind::NodeAdded { .. } => Some(Action::LosesData),
            LabEventKind::FaultOn(fault) | LabEventKind::FaultOff(fault) => {
                match DiskEffect::of(fault)? {
                    DiskEffect::BitFlip | DiskEffect::Damage => Some(Action::LosesData),
                    DiskEffect::PowerCut => {
                        let has_effect = is_on && fault.has_lost_data();
                        has_effect.then(|| Action::LosesPower(fault.fault.clone()))
                    }
                    DiskEffect::FaultyIo { fails_fsync, .. } => {
                        fails_fsync.then_some(Action::FailsFsync(is_on))
                    }
                }
            }
            // A learner has already accepted the epoch with its ACKEPOCH.
            &LabEventKind::EpochProposed { epoch }
                if is_from_packets(event) && epoch > self.epoch =>
            {
                self.epoch = epoch;
                let (voted_epoch, last) = self.vote.take()?;
                Some(Action::Leads {
                    epoch,
                    last,
                    voted_epoch,
                })
            }
            LabEventKind::WireMessage(message) => self.on_message(message),
            _ => None,
        }
    }

    /// Converts a message. One that was delayed until a later epoch or connection has no effect.
    fn on_message(&mut self, message: &WireMessageDetails) -> Option<Action> {
        let zxid = Zxid(message.zxid?.0);
        let epoch = message.epoch.unwrap_or_default();
        let mode = match message.msg.as_str() {
            "VOTE" => {
                let is_own = message.vote == Some(message.from.to_string());
                let is_current = self.vote.is_none_or(|(voted, _)| voted <= epoch);
                if is_own && is_current && message.state == Some(Role::Looking) {
                    self.vote = Some((epoch, zxid));
                }
                return None;
            }
            // The sender has made its promise even if a fault withholds the packet.
            "ACK" => return (zxid == Zxid(self.epoch << 32)).then_some(Action::AcksNewLeader),
            _ if message.fate != DeliveryStatus::Delivered => return None,
            "ACKEPOCH" if epoch >= self.epoch => {
                (self.epoch, self.joining) = (epoch, Some(message.to));
                return Some(Action::Joins { epoch, last: zxid });
            }
            "NEWLEADER" if epoch == self.epoch => return Some(Action::NewLeader),
            "DIFF" => SyncMode::Diff,
            "TRUNC" => SyncMode::Trunc,
            "SNAP" => SyncMode::Snap,
            _ => return None,
        };

        let leader = self
            .joining
            .take_if(|leader| *leader == message.from)?
            .to_string();
        Some(Action::Transfer {
            leader,
            mode,
            to: zxid,
        })
    }
}
