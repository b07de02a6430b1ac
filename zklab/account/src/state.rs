//! The state of an ensemble according to its events: which servers run, serve and are connected.
//!
//! A server reports its old role until a timeout expires, so the faults count too.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use zkd_proto::ids::{Epoch, Zxid};
use zklab_base::event::{
    DeliveryStatus, FaultDetails, FaultKind, HexZxid, LabEvent, LabEventKind, Role,
};
use zklab_base::id::{NodeId, VotingRole};

use crate::sources::{Rank, Reading, Sources};

/// Takes the place of a fault's id for a pause that the lab did not inject.
const FOREIGN_SIGNAL: &str = "";

/// What keeps a server away from the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The server has no process, or one that is stopping and has left its role.
    Down,
    /// The server's process is suspended.
    Paused,
    /// A link between the server and the leader carries nothing.
    CutOff {
        /// The leader.
        leader: NodeId,
    },
}

impl Obstacle {
    /// Returns true if a fault of this kind, on these nodes and links, can keep `node` away like this.
    pub fn may_be_caused_by(
        self,
        node: NodeId,
        kind: FaultKind,
        nodes: &[NodeId],
        links: &[String],
    ) -> bool {
        match self {
            Self::Down => kind.ends_processes() && nodes.contains(&node),
            Self::Paused => kind == FaultKind::Pause && nodes.contains(&node),
            Self::CutOff { leader } => {
                let mut links = links.iter().filter_map(|name| parse_link(name));
                links.any(|link| link == (node, leader) || link == (leader, node))
            }
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Down => f.write_str("is down"),
            Self::Paused => f.write_str("is paused"),
            Self::CutOff { leader } => write!(f, "is cut off from the leader {leader}"),
        }
    }
}

/// Place of a server in the member list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Membership {
    #[default]
    Voter,
    Observer,
    /// The server was added as a voter, and does not serve yet.
    Joining,
    Removed,
}

#[derive(Clone, Debug, Default)]
struct ServerState {
    membership: Membership,
    is_running: bool,
    /// Whether the lab has told the process to stop, which it does once it has left its role.
    is_stopping: bool,
    /// Ids of the faults that pause the process.
    pauses: BTreeSet<String>,
    /// Whether the process has ever reported that it serves.
    has_served: bool,
    serving_epoch: Option<i64>,
    /// The newest epoch that the server is known to have left.
    left_epoch: Option<i64>,
}

/// State machine that interprets the events of a lab, and follows its members, leader and links.
#[derive(Clone, Debug, Default)]
pub struct EnsembleState {
    sources: Sources,
    servers: BTreeMap<NodeId, ServerState>,
    /// The directed links that carry nothing.
    cut_links: BTreeSet<(NodeId, NodeId)>,
    /// The quorum connections on which a fault has withheld a message.
    blocked_connections: BTreeSet<(NodeId, NodeId)>,
    /// The newest epoch in which a server has served.
    epoch: Option<i64>,
    /// The leader of that epoch. A poll can find a follower first.
    leader: Option<NodeId>,
    /// The last leader that a quorum has acknowledged, with its epoch.
    elected: Option<(NodeId, i64)>,
    /// Whether the leader serves, and its quorum has not been seen to yet. Each voter that has not
    /// left the epoch may then be a part of that quorum.
    is_forming: bool,
}

/// Parses the name of a link between two servers, such as `n1>n2`.
pub(crate) fn parse_link(name: &str) -> Option<(NodeId, NodeId)> {
    let (from, to) = name.split_once('>')?;
    Some((from.parse().ok()?, to.parse().ok()?))
}

/// Returns a fault's directed links, without those of clients and applications.
pub fn server_links(fault: &FaultDetails) -> impl Iterator<Item = (NodeId, NodeId)> {
    fault.links.iter().filter_map(|name| parse_link(name))
}

/// Returns true if a server that serves in `epoch` and has applied `zxid` has reached `goal`.
pub fn has_reached(goal: HexZxid, epoch: i64, zxid: Option<HexZxid>) -> bool {
    // Apache ZooKeeper's followers report a zxid of their epoch only after its first write.
    let start_of_epoch = HexZxid(Zxid::new(Epoch(epoch), 0).0);
    zxid.max(Some(start_of_epoch)) >= Some(goal)
}

/// Returns true for the events after which the lab records the leader's zxid, and when each server
/// reaches it.
pub fn is_heal(event: &LabEvent) -> bool {
    match &event.kind {
        LabEventKind::FaultOff(fault) => may_delay_replication(fault),
        LabEventKind::LinksCut { .. } | LabEventKind::NodeContinued => true,
        _ => false,
    }
}

/// Returns true if a fault can leave a server behind that keeps running.
pub(crate) fn may_delay_replication(fault: &FaultDetails) -> bool {
    let hits_servers = !fault.nodes.is_empty() || server_links(fault).next().is_some();
    hits_servers && fault.what != FaultKind::Client && !fault.what.ends_processes()
}

impl EnsembleState {
    /// Creates the state of a lab of which it is known in advance whether its packets are decoded.
    pub(crate) fn with_packets(has_packets: bool) -> Self {
        Self {
            sources: Sources::new(has_packets),
            ..Self::default()
        }
    }

    /// Applies an event, and returns what it means.
    pub fn observe(&mut self, event: &LabEvent) -> Reading {
        let mut reading = self.sources.read(event);
        reading.may_change_quorum = self.apply(event, reading.rank);
        reading
    }

    /// Returns false if the event cannot have changed the state.
    fn apply(&mut self, event: &LabEvent, rank: Rank) -> bool {
        match &event.kind {
            LabEventKind::LabStarted {
                voters, observers, ..
            } => {
                for node in voters {
                    self.server(*node).membership = Membership::Voter;
                }
                for node in observers {
                    self.server(*node).membership = Membership::Observer;
                }
            }
            LabEventKind::LinksCut { links } => {
                self.cut_links = links.iter().filter_map(|name| parse_link(name)).collect();
                self.sources.distrust_packets();
            }
            LabEventKind::WireMessage(message) => {
                // Votes use a connection of their own.
                if message.fate == DeliveryStatus::Delivered || message.vote.is_some() {
                    return false;
                }
                self.blocked_connections.insert((message.from, message.to));
            }
            LabEventKind::FaultOn(fault) => self.on_fault_injected(fault),
            LabEventKind::FaultOff(fault) => self.on_fault_healed(fault),
            _ => {
                return event
                    .node
                    .is_some_and(|node| self.on_node_event(node, &event.kind, rank));
            }
        }
        true
    }

    fn on_fault_injected(&mut self, fault: &FaultDetails) {
        self.sources.distrust_packets();
        for &node in &fault.nodes {
            // zkd keeps serving after SIGTERM while it transfers its role, and reports the end.
            let may_keep_serving =
                self.has_feed(node) && self.is_running(node) && fault.what != FaultKind::Kill;

            let server = self.server(node);
            if fault.what == FaultKind::Pause {
                server.pauses.insert(fault.id.clone());
            } else if fault.what.ends_processes() && may_keep_serving {
                server.is_stopping = true;
            } else if fault.what.ends_processes() {
                self.set_running(node, false);
            }
        }
    }

    fn on_fault_healed(&mut self, fault: &FaultDetails) {
        for &node in &fault.nodes {
            self.server(node).pauses.remove(&fault.id);
        }
        if matches!(fault.what, FaultKind::Drop | FaultKind::Hold) {
            for link in server_links(fault) {
                self.blocked_connections.remove(&link);
            }
        }
    }

    fn on_node_event(&mut self, node: NodeId, kind: &LabEventKind, rank: Rank) -> bool {
        let server = self.server(node);
        match *kind {
            LabEventKind::NodeAdded { membership } => {
                server.membership = match membership {
                    VotingRole::Voter => Membership::Joining,
                    VotingRole::Observer => Membership::Observer,
                };
            }
            LabEventKind::NodeRemoved { .. } => server.membership = Membership::Removed,
            LabEventKind::NodeSpawned { .. } => self.set_running(node, true),
            LabEventKind::NodeExited { .. } => {
                self.set_running(node, false);
                self.sources.distrust_packets();
            }
            LabEventKind::ElectionStarted { .. }
            | LabEventKind::NodeNotServing { .. }
            | LabEventKind::SteppedDown { .. }
            | LabEventKind::NodeStopping { .. }
                if rank >= Rank::Lagging =>
            {
                server.left_epoch = server.serving_epoch.take().or(server.left_epoch);
                self.sources.set_seen_in_packets(node, false);
                self.forget_blocked_connections(node);
            }
            LabEventKind::NodeSuspended => _ = server.pauses.insert(FOREIGN_SIGNAL.to_owned()),
            LabEventKind::NodeContinued => server.pauses.clear(),
            LabEventKind::LeaderElected { epoch } => {
                self.elected = Some((node, epoch));
                if self.epoch == Some(epoch) {
                    self.leader = Some(node);
                }
            }
            LabEventKind::NodeServing { role, epoch, .. } => {
                server.is_running = true;
                server.has_served = true;
                server.membership = match (server.membership, role) {
                    (Membership::Removed, _) => Membership::Removed,
                    (_, Role::Observer) => Membership::Observer,
                    _ => Membership::Voter,
                };
                self.on_serving(node, role.leads(), epoch);
            }
            LabEventKind::UpToDate { leader, epoch } => {
                self.on_serving_in_packets(leader, true, epoch);
                self.on_serving_in_packets(node, false, epoch);
            }
            _ => return false,
        }
        true
    }

    /// Handles UPTODATE, which shows for a server without a feed that it serves.
    fn on_serving_in_packets(&mut self, node: NodeId, leads: bool, epoch: i64) {
        let server = self.server(node);
        // The packet can arrive after its sender has left.
        let has_left = leads && server.left_epoch >= Some(epoch);
        // A new JVM can take long from UPTODATE until it serves, which a poll then always shows.
        let is_starting = !leads && !server.has_served;
        if !server.is_running || has_left || is_starting || self.has_feed(node) {
            return;
        }

        self.sources.set_seen_in_packets(node, true);
        if self.server(node).serving_epoch != Some(epoch) {
            self.on_serving(node, leads, epoch);
        }
    }

    fn on_serving(&mut self, node: NodeId, leads: bool, epoch: i64) {
        self.server(node).serving_epoch = Some(epoch);

        // A standalone server has no epoch, so a leader also counts if there is no other.
        if leads && (Some(epoch) >= self.epoch || !self.has_serving_leader()) {
            self.establish(epoch, Some(node));
        } else if !leads {
            self.forget_blocked_connections(node);
            // Before the first leader, a polled epoch may be one of imported data.
            if self.epoch.is_some_and(|known| known < epoch) {
                let elected = self.elected.filter(|(_, elected)| *elected == epoch);
                self.establish(epoch, elected.map(|(leader, _)| leader));
            }
        }

        let serving = self.voters().filter(|(node, _)| self.is_serving(*node));
        if serving.count() >= self.quorum_size() {
            self.is_forming = false;
        }
    }

    /// Handles a change of a server's role, after which it uses new connections.
    fn forget_blocked_connections(&mut self, node: NodeId) {
        (self.blocked_connections).retain(|(from, to)| *from != node && *to != node);
    }

    fn establish(&mut self, epoch: i64, leader: Option<NodeId>) {
        self.epoch = Some(epoch);
        self.leader = leader;
        self.is_forming = true;
    }

    fn set_running(&mut self, node: NodeId, is_running: bool) {
        let left_epoch = self.epoch;
        let server = self.server(node);
        *server = ServerState {
            membership: server.membership,
            is_running,
            left_epoch,
            ..ServerState::default()
        };
    }

    fn server(&mut self, node: NodeId) -> &mut ServerState {
        self.servers.entry(node).or_default()
    }

    /// Returns the servers that have not been removed.
    pub fn nodes(&self) -> Vec<NodeId> {
        let members = self.servers.iter();
        let members = members.filter(|(_, server)| server.membership != Membership::Removed);
        members.map(|(node, _)| *node).collect()
    }

    fn voters(&self) -> impl Iterator<Item = (NodeId, &ServerState)> {
        let servers = self.servers.iter().map(|(node, server)| (*node, server));
        servers.filter(|(_, server)| server.membership == Membership::Voter)
    }

    /// Returns the number of voters in a quorum.
    pub fn quorum_size(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Returns the newest epoch in which a server has served.
    pub fn epoch(&self) -> Option<i64> {
        self.epoch
    }

    /// Returns the leader of the newest epoch, whether it still serves or not.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    fn has_serving_leader(&self) -> bool {
        self.leader.is_some_and(|leader| self.is_serving(leader))
    }

    /// Returns true if the server has a process that no fault has ended.
    pub fn is_running(&self, node: NodeId) -> bool {
        self.servers
            .get(&node)
            .is_some_and(|server| server.is_running)
    }

    /// Returns true if the lab has told the server's process to stop.
    pub fn is_stopping(&self, node: NodeId) -> bool {
        (self.servers.get(&node)).is_some_and(|server| server.is_stopping)
    }

    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        let server = self.servers.get(&node);
        server.is_some_and(|server| server.membership == Membership::Removed)
    }

    /// Returns true if the server reports that it serves in any epoch.
    pub(crate) fn claims_to_serve(&self, node: NodeId) -> bool {
        let server = self.servers.get(&node);
        server.is_some_and(|server| server.serving_epoch.is_some())
    }

    /// Returns true if the last epoch that the server has left is not the newest one.
    pub(crate) fn has_left_earlier_epoch(&self, node: NodeId) -> bool {
        (self.servers.get(&node)).is_some_and(|server| server.left_epoch < self.epoch)
    }

    /// Returns true if the server reports that it serves in the newest epoch.
    pub fn is_serving(&self, node: NodeId) -> bool {
        let server = self.servers.get(&node);
        self.epoch.is_some() && server.is_some_and(|server| server.serving_epoch == self.epoch)
    }

    /// Returns what keeps a server away from the leader of the newest epoch, if anything does.
    pub fn obstacle(&self, node: NodeId) -> Option<Obstacle> {
        let Some(server) = self.servers.get(&node).filter(|server| server.is_running) else {
            return Some(Obstacle::Down);
        };
        if server.is_stopping && server.serving_epoch.is_none() {
            return Some(Obstacle::Down);
        }
        if !server.pauses.is_empty() {
            return Some(Obstacle::Paused);
        }

        let leader = self.leader?;
        let is_blocked = |link: &(NodeId, NodeId)| {
            self.cut_links.contains(link) || self.blocked_connections.contains(link)
        };
        let is_cut_off = [(node, leader), (leader, node)].iter().any(is_blocked);
        is_cut_off.then_some(Obstacle::CutOff { leader })
    }

    /// Returns true if a leader serves, and has a running, connected quorum.
    pub fn has_quorum(&self) -> bool {
        let members = self.quorum_members();
        self.epoch.is_some()
            && members.len() >= self.quorum_size()
            && self.leader.is_none_or(|leader| members.contains(&leader))
    }

    fn quorum_members(&self) -> Vec<NodeId> {
        let is_in_quorum = |node: NodeId, server: &ServerState| {
            let may_be_unobserved = self.is_forming || self.leader == Some(node);
            let has_joined =
                self.is_serving(node) || may_be_unobserved && server.left_epoch != self.epoch;
            has_joined && self.obstacle(node).is_none()
        };
        let members = self
            .voters()
            .filter(|(node, server)| is_in_quorum(*node, server));
        members.map(|(node, _)| node).collect()
    }

    /// Returns true if the server counts toward a quorum.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters().any(|(voter, _)| voter == node)
    }

    /// Returns true if a signal that the lab did not send has suspended the server.
    pub fn is_suspended(&self, node: NodeId) -> bool {
        let server = self.servers.get(&node);
        server.is_some_and(|server| server.pauses.contains(FOREIGN_SIGNAL))
    }

    /// Returns true if the server's last process reports its own events, as zkd does.
    pub fn has_feed(&self, node: NodeId) -> bool {
        self.sources.has_feed(node)
    }
}
