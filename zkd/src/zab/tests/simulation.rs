//! A small seeded simulation of Zab alone: several servers, ordered connections that can break,
//! delayed disks, crashes that lose unsynced writes, and elections that sometimes pick the wrong
//! leader.
//!
//! Invariants for every seed: committed histories are prefixes of one another, no committed
//! transaction is lost, a serving learner has applied only committed transactions, and all servers
//! converge once the faults stop. Run one seed with `ZKD_SEED=n cargo test -p zkd --lib
//! zab::tests::simulation`.

mod disk;
mod invariants;

use std::collections::{BTreeMap, VecDeque};

use self::disk::{Disk, Txn, apply, proposal, value};

use super::*;
use crate::ids::{ConnId, LinkId};
use crate::prng::Prng;
use crate::record::quorum::QuorumPacket;
use crate::time::Instant;
use crate::zab::leader::{Leader, LeaderInput, SyncRequestOrigin};
use crate::zab::learner::{Learner, LearnerInput};
use crate::zab::{BatchId, Outgoing, Write};

enum Role {
    Down,
    Looking(History),
    /// Waits for the pending writes, and then reloads the database from disk.
    Reloading,
    Leading(Box<Leader>),
    Learning(Box<Learner>, LinkId),
}

#[derive(Clone, Debug)]
enum Msg {
    Packet(QuorumPacket),
    /// The zxid and content of a snapshot. Without content, the leader's tree at the time of
    /// delivery is used.
    Snapshot(Zxid, Option<Vec<Txn>>),
}

struct Batch {
    mark: BatchId,
    generation: u64,
    writes: Vec<Write>,
    /// The tree for a [`Write::Snapshot`]. If `None`, the tree at the time of the write is used.
    snapshot: Option<Vec<Txn>>,
    send_after_write: Vec<(LinkId, Msg)>,
}

struct Node {
    sid: i64,
    kind: LearnerKind,
    disk: Disk,
    batches: VecDeque<Batch>,
    /// Completed batches that have not been reported to the role yet.
    finished: VecDeque<(u64, BatchId, bool)>,
    tree: Vec<Txn>,
    role: Role,
    /// Incremented at each role change, so that completions of an earlier role are ignored.
    generation: u64,
    next_batch: BatchId,
    /// True for a learner that has received UPTODATE.
    serving: bool,
    /// The epoch whose leader must send a SNAP, because its TRUNC failed.
    snapshot_epoch: Option<Epoch>,
}

/// A link between a learner and a leader.
struct Link {
    learner: usize,
    leader: usize,
    to_leader: VecDeque<Msg>,
    to_learner: VecDeque<Msg>,
    /// True if the connection is broken. Messages in flight still arrive, followed by the close.
    broken: bool,
}

struct Sim {
    prng: Prng,
    nodes: Vec<Node>,
    links: BTreeMap<LinkId, Link>,
    next_link: u64,
    next_value: u64,
    now: Instant,
    capacity: usize,
    voters: i64,
    /// All committed transactions, in order.
    committed: Vec<Txn>,
    /// The number of committed transactions at the time of each `sync` request.
    syncs: BTreeMap<ConnId, usize>,
    /// The number of completed `sync` requests.
    synced: usize,
    epochs: u64,
    modes: BTreeMap<String, u64>,
}

impl Sim {
    fn new(seed: u64) -> Self {
        let mut prng = Prng::new(seed);
        let voters = *prng.pick(&[1, 3, 3, 3, 5]);
        let observers = i64::from(prng.one_in(2));
        let capacity = *prng.pick(&[1, 2, 4, 500]);
        let nodes = (1..=voters + observers)
            .map(|sid| Node {
                sid,
                kind: if sid <= voters {
                    LearnerKind::Participant
                } else {
                    LearnerKind::Observer
                },
                disk: Disk::default(),
                batches: VecDeque::new(),
                finished: VecDeque::new(),
                tree: Vec::new(),
                role: Role::Down,
                generation: 0,
                next_batch: BatchId(1),
                serving: false,
                snapshot_epoch: None,
            })
            .collect();
        Self {
            prng,
            nodes,
            links: BTreeMap::new(),
            next_link: 1,
            next_value: 1,
            now: Instant(0),
            capacity,
            voters,
            committed: Vec::new(),
            syncs: BTreeMap::new(),
            synced: 0,
            epochs: 0,
            modes: BTreeMap::new(),
        }
    }

    fn run(&mut self, steps: u64, faults: bool) {
        for _ in 0..steps {
            self.now = self.now + self.prng.below(4);
            if faults && self.prng.one_in(400) {
                self.now = self.now + self.prng.below(12_000);
            }
            let node = self.prng.below(self.nodes.len() as u64) as usize;
            match self.prng.below(if faults { 1000 } else { 970 }) {
                0..500 => self.deliver(),
                500..700 => self.disk_step(node),
                700..820 => self.report_batch(node),
                820..910 if faults || self.prng.one_in(20) => self.client_write(node),
                820..910 => {}
                910..935 => self.elect(faults),
                935..950 => self.timeout(node),
                950..970 => self.restart(node),
                970..985 => self.break_link(),
                985..993 => self.crash(node),
                _ => self.step_down(node),
            }
        }
    }

    /// Steps a leader with one input, and usually performs its actions.
    fn leader(&mut self, node: usize, input: LeaderInput) {
        let Role::Leading(leader) = &mut self.nodes[node].role else {
            return;
        };
        leader.step(self.now, input);
        // A driver may step several inputs before it calls `ready`.
        if !self.prng.one_in(6) {
            self.leader_ready(node);
        }
    }

    fn leader_ready(&mut self, node: usize) {
        loop {
            let Role::Leading(leader) = &mut self.nodes[node].role else {
                return;
            };
            let ready = leader.ready();
            for link in &ready.close {
                if let Some(link) = self.links.get_mut(link) {
                    link.broken = true;
                }
            }
            if ready.failed.is_some() {
                self.end_role(node);
                return;
            }
            for event in &ready.events {
                if let crate::event::PeerEvent::Sync {
                    mode,
                    learner,
                    from,
                    to,
                } = event
                {
                    if std::env::var("ZKD_SEED").is_ok() {
                        eprintln!(
                            "{} synchronizes {learner} by {mode:?} from {} to {}, has {:?}",
                            self.nodes[node].sid,
                            Zxid(*from),
                            Zxid(*to),
                            self.nodes[node].tree.last()
                        );
                    }
                    *self.modes.entry(format!("{mode:?}")).or_default() += 1;
                }
            }
            let send = self.convert_outgoing(node, ready.send);
            let after = self.convert_outgoing(node, ready.send_after_write);
            self.send(node, send);
            self.submit_batch(node, ready.write, ready.mark, after);
            for txn in &ready.committed {
                apply(&mut self.nodes[node].tree, value(txn));
            }
            for conn in &ready.synced {
                self.check_sync(node, *conn);
            }
            self.epochs += u64::from(ready.established);
            let has_read = !ready.read.is_empty();
            for wanted in ready.read {
                let txns = self.nodes[node].disk.read(wanted.after, wanted.until);
                if let Role::Leading(leader) = &mut self.nodes[node].role {
                    leader.step(self.now, LeaderInput::TxnsRead(wanted.link, txns));
                }
            }
            let progress = !ready.committed.is_empty() || ready.established;
            if progress {
                self.check_leader(node);
            } else if ready.mark.is_none() && !has_read {
                return;
            }
        }
    }

    fn convert_outgoing(
        &mut self,
        node: usize,
        out: Vec<(LinkId, Outgoing)>,
    ) -> Vec<(LinkId, Msg)> {
        out.into_iter()
            .map(|(link, out)| match out {
                Outgoing::Packet(packet) => (link, Msg::Packet(packet)),
                Outgoing::Flush => unreachable!("no test fills a quarter of the window"),
                Outgoing::Snapshot(zxid) => {
                    let now = self.prng.one_in(2).then(|| self.nodes[node].tree.clone());
                    (link, Msg::Snapshot(zxid, now))
                }
            })
            .collect()
    }

    fn learner(&mut self, node: usize, input: LearnerInput) {
        let Role::Learning(learner, _) = &mut self.nodes[node].role else {
            return;
        };
        learner.step(self.now, input);
        if self.prng.one_in(6) {
            return;
        }
        loop {
            let Role::Learning(learner, link) = &mut self.nodes[node].role else {
                return;
            };
            let link = *link;
            let ready = learner.ready();
            assert_eq!(ready.fatal, None, "server {}", self.nodes[node].sid);
            if let Some(reason) = ready.failed {
                if std::env::var("ZKD_SEED").is_ok() {
                    eprintln!("{} leaves its leader: {reason}", self.nodes[node].sid);
                }
                self.end_role(node);
                return;
            }
            if ready.ping {
                learner.send_ping_reply(&[]);
            }
            let to_link = |packets: Vec<QuorumPacket>| -> Vec<(LinkId, Msg)> {
                packets
                    .into_iter()
                    .map(|packet| (link, Msg::Packet(packet)))
                    .collect()
            };
            self.send(node, to_link(ready.send));
            let after = to_link(ready.send_after_write);
            self.submit_batch(node, ready.write, ready.mark, after);
            for txn in &ready.committed {
                apply(&mut self.nodes[node].tree, value(txn));
            }
            self.nodes[node].serving |= ready.up_to_date;
            if self.nodes[node].serving {
                self.check_prefix(node);
            }
            if ready.mark.is_none() && !ready.ping {
                return;
            }
        }
    }

    fn submit_batch(
        &mut self,
        node: usize,
        writes: Vec<Write>,
        mark: Option<BatchId>,
        after: Vec<(LinkId, Msg)>,
    ) {
        let Some(mark) = mark else {
            assert!(writes.is_empty() && after.is_empty());
            return;
        };
        let now = self.prng.one_in(2);
        let node = &mut self.nodes[node];
        node.batches.push_back(Batch {
            mark,
            generation: node.generation,
            writes,
            snapshot: now.then(|| node.tree.clone()),
            send_after_write: after,
        });
    }

    fn send(&mut self, node: usize, messages: Vec<(LinkId, Msg)>) {
        for (id, message) in messages {
            if let Some(link) = self.links.get_mut(&id)
                && !link.broken
            {
                if link.leader == node {
                    link.to_learner.push_back(message);
                } else {
                    link.to_leader.push_back(message);
                }
            }
        }
    }

    /// Delivers one message, or the close of a connection, chosen at random.
    fn deliver(&mut self) {
        if self.links.is_empty() {
            return;
        }
        let ids: Vec<LinkId> = self.links.keys().copied().collect();
        let id = *self.prng.pick(&ids);
        let to_leader = self.prng.one_in(2);
        let link = self.links.get_mut(&id).unwrap();
        let (learner, leader) = (link.learner, link.leader);
        let queue = if to_leader {
            &mut link.to_leader
        } else {
            &mut link.to_learner
        };
        match queue.pop_front() {
            None if link.broken => {
                self.links.remove(&id);
                self.leader(leader, LeaderInput::Closed(id));
                self.learner_on(learner, id, LearnerInput::Closed("broken".to_owned()));
            }
            None => {}
            Some(Msg::Packet(packet)) if to_leader => {
                self.leader(leader, LeaderInput::Packet(id, packet));
            }
            Some(Msg::Packet(packet)) => {
                self.learner_on(learner, id, LearnerInput::Packet(packet));
            }
            Some(Msg::Snapshot(zxid, content)) => {
                let content = content.unwrap_or_else(|| self.nodes[leader].tree.clone());
                let Role::Learning(role, on) = &self.nodes[learner].role else {
                    return;
                };
                if *on == id && role.expects_snapshot() {
                    self.nodes[learner].tree = content;
                    self.leader(leader, LeaderInput::SnapshotSent(id));
                    self.learner_on(learner, id, LearnerInput::SnapshotLoaded(zxid));
                }
            }
        }
    }

    fn learner_on(&mut self, node: usize, id: LinkId, input: LearnerInput) {
        if matches!(&self.nodes[node].role, Role::Learning(_, on) if *on == id) {
            self.learner(node, input);
        }
    }

    /// The disk finishes its oldest batch.
    fn disk_step(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let Some(batch) = node.batches.pop_front() else {
            if matches!(node.role, Role::Reloading) {
                let (tree, history) = node.disk.load(self.capacity);
                node.tree = tree;
                node.role = Role::Looking(history);
            }
            return;
        };
        let mut truncated = false;
        for write in &batch.writes {
            let tree = batch.snapshot.as_ref().unwrap_or(&node.tree);
            node.disk.write(write, tree);
            truncated |= matches!(write, Write::Truncate(_));
        }
        if batch.generation == node.generation {
            node.finished
                .push_back((batch.generation, batch.mark, truncated));
            self.send(index, batch.send_after_write);
        }
    }

    /// Reports the oldest completed batch to the server's role.
    fn report_batch(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let Some((generation, mark, truncated)) = node.finished.pop_front() else {
            return;
        };
        if generation != node.generation {
            return;
        }
        if truncated {
            let (tree, history) = node.disk.load(self.capacity);
            node.tree = tree;
            let last_zxid = history.last_zxid;
            self.learner(index, LearnerInput::Truncated { mark, last_zxid });
            return;
        }
        self.leader(index, LeaderInput::Wrote(mark));
        self.learner(index, LearnerInput::Wrote(mark));
    }

    fn client_write(&mut self, index: usize) {
        let value = self.next_value;
        if self.prng.one_in(3)
            && let Role::Leading(leader) = &mut self.nodes[index].role
            && leader.is_established()
        {
            let conn = ConnId(self.syncs.len() as u64);
            self.syncs.insert(conn, self.committed.len());
            leader.queue_sync_request(SyncRequestOrigin::Local(conn));
            self.leader_ready(index);
            return;
        }
        if let Role::Leading(leader) = &mut self.nodes[index].role
            && let Some(zxid) = leader.next_zxid()
        {
            self.next_value += 1;
            leader.propose(proposal((zxid, value)));
            self.leader_ready(index);
        }
    }

    fn timeout(&mut self, index: usize) {
        let now = self.now;
        match &self.nodes[index].role {
            Role::Leading(leader) if leader.poll_timeout().is_some_and(|at| at <= now) => {
                self.leader(index, LeaderInput::Timeout);
            }
            Role::Learning(learner, _) if learner.poll_timeout().is_some_and(|at| at <= now) => {
                self.learner(index, LearnerInput::Timeout);
            }
            _ => {}
        }
    }

    /// Models an election. Either a LOOKING server joins an existing leader, or a quorum of LOOKING
    /// servers picks a leader: usually the best candidate, but sometimes a random one.
    fn elect(&mut self, faults: bool) {
        let mut looking: Vec<usize> = (0..self.nodes.len())
            .filter(|&node| matches!(self.nodes[node].role, Role::Looking(_)))
            .collect();
        let leaders: Vec<usize> = (0..self.nodes.len())
            .filter(|&node| matches!(self.nodes[node].role, Role::Leading(_)))
            .collect();
        if let Some(&node) = looking.first()
            && !leaders.is_empty()
            && self.prng.one_in(2)
        {
            let leader = *self.prng.pick(&leaders);
            self.follow(node, leader);
            return;
        }
        if faults {
            looking.retain(|_| !self.prng.one_in(4));
        }
        let voters: Vec<usize> = looking
            .iter()
            .copied()
            .filter(|&node| self.nodes[node].kind == LearnerKind::Participant)
            .collect();
        if (voters.len() as i64) <= self.voters / 2 {
            return;
        }
        let best = |&node: &usize| match &self.nodes[node].role {
            Role::Looking(history) => (history.current_epoch, history.last_zxid, node),
            _ => unreachable!("only LOOKING servers were selected"),
        };
        let mut leader = voters.iter().copied().max_by_key(best).unwrap();
        if faults && self.prng.one_in(6) {
            leader = *self.prng.pick(&voters);
        }
        self.lead(leader);
        for node in looking {
            if node != leader {
                self.follow(node, leader);
            }
        }
    }

    fn begin_role(&mut self, index: usize) -> (History, BatchId) {
        let node = &mut self.nodes[index];
        node.generation += 1;
        node.serving = false;
        let Role::Looking(history) = std::mem::replace(&mut node.role, Role::Down) else {
            unreachable!("only a LOOKING server takes a role");
        };
        (history, node.next_batch)
    }

    fn lead(&mut self, index: usize) {
        let (history, mark) = self.begin_role(index);
        let config = LeaderConfig {
            ..leader_config(self.nodes[index].sid, self.voters)
        };
        let leader = Leader::new(config, history, mark, self.now);
        self.nodes[index].role = Role::Leading(Box::new(leader));
        self.leader_ready(index);
    }

    fn follow(&mut self, index: usize, leader: usize) {
        let (history, mark) = self.begin_role(index);
        let node = &mut self.nodes[index];
        let mut learner =
            Learner::new(learner_config(node.sid, node.kind), history, mark, self.now);
        if let Some(epoch) = node.snapshot_epoch {
            learner.force_snap_in_epoch(epoch);
        }
        let id = LinkId(self.next_link);
        self.next_link += 1;
        node.role = Role::Learning(Box::new(learner), id);
        self.links.insert(
            id,
            Link {
                learner: index,
                leader,
                to_leader: VecDeque::new(),
                to_learner: VecDeque::new(),
                broken: false,
            },
        );
        self.leader(leader, LeaderInput::Connected(id));
        self.learner(index, LearnerInput::Connected);
    }

    /// Ends a role: breaks its connections, and applies its logged transactions to the tree.
    fn end_role(&mut self, index: usize) {
        for link in self.links.values_mut() {
            if link.leader == index
                || link.learner == index && matches!(&self.nodes[index].role, Role::Learning(..))
            {
                link.broken = true;
                if self.prng.one_in(2) {
                    link.to_leader.clear();
                    link.to_learner.clear();
                }
                // The tree is about to change, so a snapshot that has not been sent yet is dropped.
                if let Some(at) = link
                    .to_learner
                    .iter()
                    .position(|message| matches!(message, Msg::Snapshot(_, None)))
                {
                    link.to_learner.truncate(at);
                }
            }
        }
        let node = &mut self.nodes[index];
        node.generation += 1;
        node.finished.clear();
        let (reload, (history, uncommitted, mark)) =
            match std::mem::replace(&mut node.role, Role::Down) {
                Role::Leading(leader) => (false, leader.into_history()),
                Role::Learning(learner, _) => {
                    node.snapshot_epoch = learner.epoch_requiring_snap();
                    (learner.must_reload(), learner.into_history())
                }
                _ => unreachable!("only a role ends"),
            };
        node.next_batch = mark;
        if reload {
            node.role = Role::Reloading;
            return;
        }
        for txn in &uncommitted {
            apply(&mut node.tree, value(txn));
        }
        assert_eq!(
            node.tree.last().map_or(Zxid::ZERO, |txn| txn.0).counter() != 0,
            !node.tree.is_empty()
        );
        // The history must match the disk once all pending batches are written.
        let mut disk = node.disk.clone();
        for batch in &node.batches {
            for write in &batch.writes {
                disk.write(write, batch.snapshot.as_ref().unwrap_or(&node.tree));
            }
        }
        let (tree, on_disk) = disk.load(self.capacity);
        assert_eq!(tree, node.tree, "server {}: tree and disk differ", node.sid);
        assert_eq!(
            (
                history.accepted_epoch,
                history.current_epoch,
                history.last_zxid
            ),
            (
                on_disk.accepted_epoch,
                on_disk.current_epoch,
                on_disk.last_zxid
            )
        );
        let known: Vec<Txn> = history.committed.after(Zxid::NONE).map(value).collect();
        assert_eq!(known, tree[tree.len() - known.len()..], "the committed log");
        node.role = Role::Looking(history);
    }

    fn step_down(&mut self, index: usize) {
        if matches!(
            self.nodes[index].role,
            Role::Leading(_) | Role::Learning(..)
        ) {
            self.end_role(index);
        }
    }

    fn break_link(&mut self) {
        let ids: Vec<LinkId> = self.links.keys().copied().collect();
        if !ids.is_empty() {
            let id = *self.prng.pick(&ids);
            let link = self.links.get_mut(&id).unwrap();
            link.broken = true;
            let keep = self.prng.below(link.to_leader.len() as u64 + 1) as usize;
            link.to_leader.truncate(keep);
            let keep = self.prng.below(link.to_learner.len() as u64 + 1) as usize;
            link.to_learner.truncate(keep);
        }
    }

    /// Crashes a server. A random prefix of its unsynced writes survives.
    fn crash(&mut self, index: usize) {
        if matches!(self.nodes[index].role, Role::Down) {
            return;
        }
        for link in self.links.values_mut() {
            if link.leader == index || link.learner == index {
                link.broken = true;
                link.to_leader.clear();
                link.to_learner.clear();
            }
        }
        let node = &mut self.nodes[index];
        node.generation += 1;
        node.finished.clear();
        node.role = Role::Down;
        let batches = std::mem::take(&mut node.batches);
        let count: usize = batches.iter().map(|batch| batch.writes.len()).sum();
        let mut survive = self.prng.below(count as u64 + 1) as usize;
        for batch in &batches {
            for write in &batch.writes {
                if survive == 0 {
                    return;
                }
                survive -= 1;
                let tree = batch.snapshot.as_ref().unwrap_or(&node.tree);
                node.disk.write(write, tree);
            }
        }
    }

    fn restart(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if matches!(node.role, Role::Down) {
            let (tree, history) = node.disk.load(self.capacity);
            node.tree = tree;
            node.role = Role::Looking(history);
        }
    }
}

fn simulate(seed: u64, modes: &mut BTreeMap<String, u64>) -> (u64, usize) {
    let mut sim = Sim::new(seed);
    sim.run(8000, true);
    let before = sim.committed.clone();
    sim.converge();
    assert!(sim.committed.starts_with(&before));
    for (mode, count) in sim.modes {
        *modes.entry(mode).or_default() += count;
    }
    *modes.entry("sync".to_owned()).or_default() += sim.synced as u64;
    (sim.epochs, sim.committed.len())
}

#[test]
fn nothing_committed_is_lost() {
    if let Ok(seed) = std::env::var("ZKD_SEED") {
        let ran = simulate(seed.parse().unwrap(), &mut BTreeMap::new());
        eprintln!("{ran:?}");
        return;
    }
    let mut modes: BTreeMap<String, u64> = BTreeMap::new();
    let (mut epochs, mut txns) = (0, 0);
    let seeds = std::env::var("ZKD_SEEDS").map_or(300, |count| count.parse().unwrap());
    for seed in 0..seeds {
        let ran = std::panic::catch_unwind(|| {
            let mut modes = BTreeMap::new();
            (simulate(seed, &mut modes), modes)
        });
        let Ok(((more_epochs, more_txns), more)) = ran else {
            panic!(
                "seed {seed} fails; run it alone with ZKD_SEED={seed} cargo test -p zkd --lib nothing_committed_is_lost"
            );
        };
        epochs += more_epochs;
        txns += more_txns;
        for (mode, count) in more {
            *modes.entry(mode).or_default() += count;
        }
    }
    eprintln!("{epochs} epochs, {txns} txns, {modes:?}");
    assert!(
        modes.len() == 4 && modes.values().all(|&count| count > 50),
        "every mode must be exercised: {modes:?}"
    );
}
