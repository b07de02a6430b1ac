//! Builds the record of each election from the lab's events, without I/O.
//!
//! The candidates are the voters whose vote the winner received, or that voted for it. The values of
//! a candidate are those of its vote for itself. A zkd server that doubts its own health casts no
//! such vote. Its values are the epoch in which it served, and the zxid from which it synchronizes.

use std::collections::{BTreeMap, BTreeSet};

use crate::event::election::{Candidate, CatchUp, ElectionRecord};
use crate::event::{
    DeliveryStatus, EventSource, FaultDetails, FaultKind, HexZxid, LabEventKind, Role,
};
use crate::id::NodeId;

/// What is known of one server process.
#[derive(Debug, Default)]
struct ServerView {
    is_down: bool,
    is_observer: bool,
    has_feed: bool,
    /// When and why the server stopped serving and entered an election.
    looking_since: Option<(u64, String)>,
    /// Epoch and zxid of its last vote for itself.
    own_vote: Option<(i64, HexZxid)>,
    votes_for: Option<NodeId>,
    /// The epoch in which it serves, and the one in which it served until its current election.
    serving_epoch: Option<i64>,
    left_epoch: Option<i64>,
    /// The LOOKING servers whose votes it has received in its current election.
    voters: BTreeSet<NodeId>,
    /// Its synchronizations as a prospective leader.
    syncs: Vec<LabEventKind>,
}

/// State machine that turns events, in the order of their times, into election records.
#[derive(Debug, Default)]
pub struct ElectionRecorder {
    servers: BTreeMap<NodeId, ServerView>,
    faults: BTreeMap<String, FaultDetails>,
    has_wire_events: bool,
    /// Time of the last fault that hit a leader.
    leader_fault_us: u64,
    /// The records so far. The last one still grows as learners join its leader.
    records: Vec<ElectionRecord>,
    /// The reachable servers that do not serve under the last leader yet.
    pending: BTreeSet<NodeId>,
}

impl ElectionRecorder {
    /// Returns the records of the elections so far.
    pub fn records(&self) -> &[ElectionRecord] {
        &self.records
    }

    /// Processes one event.
    pub fn observe(
        &mut self,
        t_us: u64,
        node: Option<NodeId>,
        src: EventSource,
        kind: &LabEventKind,
    ) {
        match kind {
            LabEventKind::FaultOn(fault) => {
                let last = self.records.last();
                if last.is_some_and(|record| fault.nodes.contains(&record.leader)) {
                    self.leader_fault_us = t_us;
                }
                self.faults.insert(fault.id.clone(), fault.clone());
            }
            LabEventKind::FaultOff(fault) => drop(self.faults.remove(&fault.id)),
            LabEventKind::WireMessage(message) => {
                self.has_wire_events = true;
                if message.state == Some(Role::Looking) && message.fate == DeliveryStatus::Delivered
                {
                    self.servers
                        .entry(message.to)
                        .or_default()
                        .voters
                        .insert(message.from);
                }
            }
            _ => node
                .into_iter()
                .for_each(|node| self.on_node_event(t_us, node, src, kind)),
        }
    }

    fn on_node_event(&mut self, t_us: u64, node: NodeId, src: EventSource, kind: &LabEventKind) {
        let server = self.servers.entry(node).or_default();
        server.has_feed |= src == EventSource::Zkd;
        // Packets repeat what a server reports itself, and a poll lags behind the packets.
        let is_repeated = match src {
            EventSource::Wire => server.has_feed,
            EventSource::Probe => self.has_wire_events,
            _ => false,
        };
        match kind {
            LabEventKind::NodeSpawned { .. } | LabEventKind::NodeExited { .. } => {
                *server = ServerView {
                    is_down: matches!(kind, LabEventKind::NodeExited { .. }),
                    is_observer: server.is_observer,
                    ..ServerView::default()
                };
            }
            LabEventKind::NodeRemoved { .. } => drop(self.servers.remove(&node)),
            LabEventKind::ElectionStarted { reason } if !is_repeated => {
                server.looking_since.get_or_insert((t_us, reason.clone()));
                (server.own_vote, server.votes_for) = (None, None);
                server.left_epoch = server.serving_epoch.take();
                server.syncs.clear();
            }
            LabEventKind::ElectionVote {
                vote, zxid, epoch, ..
            } if !is_repeated => {
                server.votes_for = vote.parse().ok();
                if server.votes_for == Some(node) {
                    server.own_vote = Some((*epoch, *zxid));
                }
            }
            LabEventKind::Sync { to, .. } => {
                // A learner's own report does not name its leader, which is the one it voted for.
                let leader = server.votes_for.filter(|_| *to == node.to_string());
                self.on_sync(leader.unwrap_or(node), kind);
            }
            LabEventKind::LeaderElected { epoch } => self.on_elected(t_us, node, *epoch),
            LabEventKind::UpToDate { .. } if !is_repeated => self.on_serving(t_us, node),
            LabEventKind::NodeServing { role, epoch, .. } => {
                server.serving_epoch = Some(*epoch)
                    .filter(|_| src == EventSource::Zkd)
                    .or(server.serving_epoch);
                server.is_observer = *role == Role::Observer;
                if let Some(record) = self.records.last_mut().filter(|_| server.is_observer) {
                    record.absent.retain(|(id, _)| *id != node);
                }
                if !is_repeated {
                    self.on_serving(t_us, node);
                }
            }
            _ => {}
        }
    }

    fn on_sync(&mut self, leader: NodeId, kind: &LabEventKind) {
        let server = self.servers.entry(leader).or_default();
        match self.records.last() {
            Some(record) if record.leader == leader && server.looking_since.is_none() => {
                add_catch_up(&mut self.records, kind);
            }
            _ => server.syncs.push(kind.clone()),
        }
    }

    fn on_serving(&mut self, t_us: u64, node: NodeId) {
        let server = self.servers.entry(node).or_default();
        let serves_last_leader = self.pending.remove(&node);
        (server.looking_since, server.own_vote, server.votes_for) = (None, None, None);
        server.voters.clear();
        if let Some(record) = self.records.last_mut()
            && serves_last_leader
            && self.pending.is_empty()
        {
            record.caught_up_us = Some(t_us);
        }
    }

    fn on_elected(&mut self, t_us: u64, leader: NodeId, epoch: i64) {
        let previous_epoch = self.records.last().map(|record| record.epoch);
        if previous_epoch >= Some(epoch) {
            return;
        }
        let (mut candidates, mut absent) = (vec![self.candidate(leader)], Vec::new());
        self.pending.clear();
        for (id, server) in self.servers.iter().filter(|(id, _)| **id != leader) {
            let obstacle = self.obstacle(*id, leader);
            if obstacle.is_none() {
                self.pending.insert(*id);
            }
            // Without a feed or decoded packets, any server that can take part may have done so.
            let is_unobservable = !server.has_feed && !self.has_wire_events && obstacle.is_none();
            if server.is_observer {
                continue;
            }
            if is_unobservable || self.has_lost_to(*id, leader) {
                candidates.push(self.candidate(*id));
            } else {
                let why = obstacle.unwrap_or("no vote of it was seen in time");
                absent.push((*id, why.to_owned()));
            }
        }
        let starts = candidates.iter().filter_map(|one| {
            let (t_us, reason) = self.servers.get(&one.id)?.looking_since.clone()?;
            Some((t_us, one.id, reason))
        });
        // A server that was LOOKING before the leader failed did not start this election.
        let start = starts.min_by_key(|(t_us, ..)| (*t_us < self.leader_fault_us, *t_us));
        let mut record = ElectionRecord::new(leader, epoch, candidates);
        if let Some((t_us, id, reason)) = start {
            (record.started_us, record.started_by, record.reason) =
                (Some(t_us), Some(id), Some(reason));
        }
        (record.previous_epoch, record.absent) = (previous_epoch, absent);
        record.caught_up_us = self.pending.is_empty().then_some(t_us);
        let winner = self.servers.entry(leader).or_default();
        self.records.push(record);
        for kind in std::mem::take(&mut winner.syncs) {
            add_catch_up(&mut self.records, &kind);
        }
        winner.looking_since = None;
        winner.voters.clear();
    }

    fn candidate(&self, id: NodeId) -> Candidate {
        let server = self.servers.get(&id);
        let (epoch, zxid) = server.and_then(|server| server.own_vote).unzip();
        let epoch = epoch.or(server.and_then(|server| server.left_epoch));
        Candidate { id, epoch, zxid }
    }

    /// Returns true if a server has voted for the leader, or if the leader has received its weaker
    /// vote. A stronger vote came too late, or it would have won.
    fn has_lost_to(&self, id: NodeId, leader: NodeId) -> bool {
        let (server, winner) = (&self.servers[&id], &self.servers[&leader]);
        let is_weaker =
            server.own_vote.is_some() && (server.own_vote, id) < (winner.own_vote, leader);
        server.looking_since.is_some()
            && (server.votes_for == Some(leader) || winner.voters.contains(&id) && is_weaker)
    }

    /// Returns what keeps a server from communicating with the leader, if anything.
    fn obstacle(&self, id: NodeId, leader: NodeId) -> Option<&'static str> {
        let links = [format!("{id}>{leader}"), format!("{leader}>{id}")];
        let of_fault = |fault: &FaultDetails| match fault.what {
            FaultKind::Pause if fault.nodes.contains(&id) => Some("paused"),
            FaultKind::Partition if links.iter().any(|link| fault.links.contains(link)) => {
                Some("cut off")
            }
            _ => None,
        };
        let is_down = self.servers[&id].is_down;
        is_down
            .then_some("down")
            .or_else(|| self.faults.values().find_map(of_fault))
    }
}

/// Adds a learner's first synchronization to the last record. A later report of the same one replaces it if it has
/// counted the transactions.
fn add_catch_up(records: &mut [ElectionRecord], kind: &LabEventKind) {
    let pair = CatchUp::of_event(kind, records).zip(records.last_mut());
    let Some((new, record)) = pair.filter(|(new, record)| new.id != record.leader) else {
        return;
    };
    let is_counted = matches!(kind, LabEventKind::Sync { txns: Some(_), .. });
    match record.catch_ups.iter_mut().find(|known| known.id == new.id) {
        Some(known) if is_counted && known.to_zxid == new.to_zxid && known.mode == new.mode => {
            *known = new
        }
        Some(_) => {}
        None => {
            record.add_last_zxid(new.id, new.from_zxid);
            record.catch_ups.push(new);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the last record after three servers have started and these events have occurred.
    fn record(src: EventSource, events: Vec<(u8, Value)>) -> ElectionRecord {
        let mut recorder = ElectionRecorder::default();
        let starts = (1..=3).flat_map(|id| {
            let spawned = json!({"kind": "node.spawned", "pid": 1});
            [
                (id, spawned),
                (id, json!({"kind": "election.started", "reason": "start"})),
            ]
        });
        for (t_us, (id, kind)) in (0..).zip(starts.chain(events)) {
            recorder.observe(
                t_us,
                Some(NodeId(id)),
                src,
                &serde_json::from_value(kind).unwrap(),
            );
        }
        recorder.records().last().unwrap().clone()
    }

    fn vote(from: u8, winner: u8, (epoch, zxid): (i64, &str)) -> (u8, Value) {
        let name = format!("n{winner}");
        (
            from,
            json!({"kind": "election.vote", "round": 1, "for": name, "epoch": epoch, "zxid": zxid}),
        )
    }

    fn elected(leader: u8) -> (u8, Value) {
        (leader, json!({"kind": "leader.elected", "epoch": 3}))
    }

    #[test]
    fn names_the_value_that_decided() {
        let winner = (2, "0x100000009");
        for (loser, why) in [
            (
                (1, "0x10000000a"),
                "its epoch 2 was the newest (n1 had a newer zxid, but epoch 1)",
            ),
            (
                (2, "0x100000004"),
                "its zxid 0x100000009 was the newest (n1 lacked 5 transactions)",
            ),
            (
                winner,
                "its id was the highest in a tie (n1 had the same epoch and zxid)",
            ),
        ] {
            // The best vote, that of n3, reaches no other server.
            let best = vote(3, 3, (2, "0x200000001"));
            let events = vec![
                best,
                vote(1, 1, loser),
                vote(2, 2, winner),
                vote(1, 2, winner),
                elected(2),
            ];
            let record = record(EventSource::Zkd, events);
            assert_eq!(record.explain(), format!("n2 won: {why}"));
            assert_eq!(
                record.absent,
                [(NodeId(3), "no vote of it was seen in time".to_owned())]
            );
        }
    }

    #[test]
    fn says_why_a_higher_id_lost() {
        let (newest, behind) = ((1, "0x100000009"), (1, "0x100000004"));
        let own = [vote(1, 1, newest), vote(2, 2, newest), vote(3, 3, behind)];
        let last = [vote(1, 2, newest), vote(3, 2, newest), elected(2)];
        assert_eq!(
            record(EventSource::Zkd, [own, last].concat()).explain(),
            "n2 won: its id was the highest in a tie (n1 had the same epoch and zxid; n3 lacked 5 transactions)"
        );
    }

    #[test]
    fn counts_discarded_and_received_transactions_separately() {
        let sync = |txns: Value| {
            let kind = json!({"kind": "sync", "to": "n3", "mode": "TRUNC", "from_zxid": "0x100000009",
                "to_zxid": "0x100000004", "txns": txns});
            (2, kind)
        };
        let events = vec![sync(Value::Null), elected(2)];
        let describe = |events| record(EventSource::Zkd, events).catch_ups[0].describe();
        let start = "TRUNC: discarded 5 transactions after 0x100000004, received";
        assert_eq!(
            describe(events.clone()),
            format!("{start} an unknown number of transactions")
        );
        let events = [events, vec![sync(288.into())]].concat();
        assert_eq!(describe(events), format!("{start} 288 transactions"));
    }

    #[test]
    fn counts_what_a_snapshot_discards_from_an_earlier_epoch() {
        let describe = |from: &str| {
            let sync = json!({"kind": "sync", "to": "n3", "mode": "SNAP", "from_zxid": from,
                "to_zxid": "0x300000007"});
            let events = vec![vote(2, 2, (2, "0x200000004")), elected(2), (2, sync)];
            record(EventSource::Zkd, events).catch_ups[0].describe()
        };
        assert!(describe("0x200000009").starts_with("SNAP: discarded 5 transactions,"));
        assert!(describe("0x200000004").starts_with("SNAP: received"));
        assert!(describe("0x100000009").starts_with("SNAP: discarded an unknown number"));
    }

    #[test]
    fn election_starts_with_the_first_server_that_notices_the_leaders_fault() {
        let started = |id, reason| (id, json!({"kind": "election.started", "reason": reason}));
        let serving =
            json!({"kind": "node.serving", "role": "follower", "epoch": 2, "zxid": "0x0"});
        let kill = json!({"kind": "fault.on", "id": "k1", "fault": "", "what": "kill",
            "nodes": ["n3"], "effective_us": 0});
        let values = (2, "0x200000001");
        let events = vec![
            (3, json!({"kind": "leader.elected", "epoch": 2})),
            (2, serving),
            (3, kill),
            started(2, "the leader is gone"),
            vote(2, 2, values),
            vote(1, 2, values),
            elected(2),
        ];
        let record = record(EventSource::Zkd, events);
        assert_eq!(
            (record.candidates.len(), record.started_by),
            (2, Some(NodeId(2)))
        );
    }

    #[test]
    fn explains_a_server_that_did_not_vote_for_itself() {
        let explain = |last_zxid: &str| {
            let values = (2, "0x200000009");
            let serving =
                json!({"kind": "node.serving", "role": "follower", "epoch": 2, "zxid": "0x0"});
            let sync = json!({"kind": "sync", "to": "n3", "mode": "DIFF", "from_zxid": last_zxid,
                "to_zxid": values.1});
            let started = json!({"kind": "election.started", "reason": ""});
            let votes = [vote(2, 2, values), vote(3, 2, values)];
            let events = [[(3, serving), (3, started)], votes, [(2, sync), elected(2)]];
            record(EventSource::Zkd, events.concat()).explain()
        };
        assert!(explain("0x200000004").ends_with("(n3 lacked 5 transactions)"));
        assert_eq!(explain("0x200000009"), "n2 won: n3 did not vote for itself");
    }

    #[test]
    fn polls_alone_leave_the_reason_unknown() {
        let record = record(EventSource::Probe, vec![elected(3)]);
        assert_eq!((record.decided_by, record.absent.len()), (None, 0));
        assert!(record.explain().contains("unknown"));
        assert!(
            record
                .describe_servers()
                .iter()
                .all(|line| line.contains("unknown"))
        );
    }
}
