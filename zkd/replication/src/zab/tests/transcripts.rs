//! Transcript tests: what leader and learners send, write and deliver, step by step.
//!
//! Each file in `testdata/zab` holds commands (`> …`), each followed by its output until all
//! servers are idle. `ZKD_REWRITE=1` regenerates the files; review the diff afterwards. The
//! commands are:
//!
//! - `lead SID of N accepted A current C log ZXIDS`: starts a leader of N voters; zxids are
//!   `epoch:counter`
//! - `follow SID …`, `observe SID …`: connects a learner, whose history has the same syntax
//! - `hold WHO`, `free WHO`: pauses or resumes the write batches of `leader` or of a learner's id
//! - `write`: proposes a transaction
//! - `sync SID`, `revalidate SID yes|no`: sends a request from a client of the learner
//! - `say SID KIND ZXID`, `tell SID KIND ZXID`: injects a packet to the leader, or to the learner
//! - `elsewhere SIDS`: reports that these voters support another leader
//! - `break SID`: breaks the learner's connection
//! - `pass MS`: advances the time
//! - `end WHO`: ends the role and prints its history

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;

use zkd_proto::ids::{LinkId, SessionId, Xid};
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_proto::time::Instant;

use super::*;
use crate::zab::leader::{Leader, LeaderInput, SyncRequestOrigin};
use crate::zab::learner::{Learner, LearnerInput};
use crate::zab::{BatchId, LearnerMessage, Outgoing, Write};

#[derive(Default)]
struct TranscriptRunner {
    leader: Option<Leader>,
    learners: BTreeMap<i64, Learner>,
    /// The open connection of each learner.
    links: BTreeMap<i64, LinkId>,
    to_leader: VecDeque<(i64, QuorumPacket)>,
    to_learner: VecDeque<(i64, Outgoing)>,
    held: BTreeSet<String>,
    /// The write batches in flight, by server.
    batches: BTreeMap<String, VecDeque<Batch>>,
    is_session_valid: bool,
    next_link: u64,
    now: Instant,
    out: String,
}

struct Batch {
    batch_id: BatchId,
    truncate: Option<Zxid>,
    to_learner: Vec<(i64, Outgoing)>,
    to_leader: Vec<QuorumPacket>,
}

fn zxid(text: &str) -> Zxid {
    let (epoch, counter) = text.split_once(':').unwrap();
    z(epoch.parse().unwrap(), counter.parse().unwrap())
}

fn show(zxid: Zxid) -> String {
    if zxid == Zxid::NONE {
        return "-".to_owned();
    }
    format!("{}:{}", zxid.epoch(), zxid.counter())
}

fn show_packet(packet: &QuorumPacket) -> String {
    let mut out = match packet.kind {
        // The zxid field of a PING carries its send time, which learners echo.
        packet::PING => format!("PING of {} ms", packet.zxid.0 >> 16),
        kind => format!("{} {}", packet::name(kind), show(packet.zxid)),
    };
    match (&packet.data, packet.kind) {
        (None, _) => {}
        (Some(_), packet::PROPOSAL | packet::INFORM) => {}
        (Some(text), packet::NEWLEADER) => {
            let text = String::from_utf8_lossy(text).replace('\n', " ");
            write!(out, " {text:?}").unwrap();
        }
        (Some(data), _) => {
            out.push(' ');
            data.iter()
                .for_each(|byte| write!(out, "{byte:02x}").unwrap());
        }
    }
    out
}

fn show_write(write: &Write) -> String {
    match write {
        Write::Txn(txn) => show(txn.zxid),
        Write::Truncate(zxid) | Write::TruncateLog(zxid) => format!("truncate to {}", show(*zxid)),
        Write::Snapshot(zxid) => format!("snapshot {}", show(*zxid)),
        Write::AcceptedEpoch(epoch) => format!("acceptedEpoch {epoch}"),
        Write::CurrentEpoch(epoch) => format!("currentEpoch {epoch}"),
    }
}

fn list(zxids: impl IntoIterator<Item = Zxid>) -> String {
    let texts: Vec<_> = zxids.into_iter().map(show).collect();
    texts.join(" ")
}

impl TranscriptRunner {
    fn print(&mut self, line: &str) {
        self.out.push_str(line);
        self.out.push('\n');
    }

    fn sid_of(&self, link: LinkId) -> i64 {
        let found = self.links.iter().find(|(_, known)| **known == link);
        found.map_or(0, |(sid, _)| *sid)
    }

    fn show_writes(&mut self, who: &str, writes: &[Write]) {
        if !writes.is_empty() {
            let texts: Vec<_> = writes.iter().map(show_write).collect();
            self.print(&format!("{who} writes {}", texts.join(", ")));
        }
    }

    fn leader(&mut self, input: LeaderInput) {
        if let Some(leader) = &mut self.leader {
            leader.step(self.now, input);
            for asked in Vec::from_iter(std::iter::from_fn(|| leader.pop_message())) {
                self.on_learner_message(asked);
            }
        }
        self.leader_ready();
    }

    fn on_learner_message(&mut self, message: LearnerMessage) {
        if let LearnerMessage::Request(request) = &message {
            let sid = self.sid_of(request.link);
            self.print(&format!("leader receives request {} of {sid}", request.op));
        }
        let leader = self.leader.as_mut().unwrap();
        match message {
            LearnerMessage::Request(request) => {
                leader.queue_sync_request(SyncRequestOrigin::Learner(request.link))
            }
            LearnerMessage::Revalidation(request) => {
                leader.send_revalidation(&request, self.is_session_valid)
            }
            LearnerMessage::Lease(link, _) => leader.send_lease_response(link, &[]),
            LearnerMessage::Detached(..) => {}
        }
    }

    fn leader_ready(&mut self) {
        while let Some(leader) = &mut self.leader {
            let ready = leader.ready();
            for note in &ready.notes {
                self.print(&format!("leader notes: {note}"));
            }
            for warning in &ready.warnings {
                self.print(&format!("leader warns: {warning}"));
            }
            for link in &ready.close {
                let sid = self.sid_of(*link);
                self.print(&format!("leader closes the link of {sid}"));
                self.close_link(sid, *link);
            }
            if let Some(reason) = ready.failed {
                self.print(&format!("leader gives up: {reason}"));
                self.end_role("leader");
                return;
            }
            let named = |runner: &Self, out: Vec<(LinkId, Outgoing)>| -> Vec<(i64, Outgoing)> {
                without_runs(&out)
                    .into_iter()
                    .map(|(link, out)| (runner.sid_of(link), out))
                    .collect()
            };
            let send = named(self, ready.send);
            self.to_learner.extend(send);
            self.show_writes("leader", &ready.write);
            if !ready.committed.is_empty() {
                let zxids = list(ready.committed.iter().map(|txn| txn.zxid));
                self.print(&format!("leader commits {zxids}"));
            }
            if ready.established {
                self.print("leader is established");
            }
            for wanted in ready.read {
                let sid = self.sid_of(wanted.link);
                let (after, until) = (show(wanted.after), show(wanted.until));
                self.print(&format!(
                    "leader finds no log with {after} to {until} for {sid}"
                ));
                let leader = self.leader.as_mut().unwrap();
                leader.step(self.now, LeaderInput::TxnsRead(wanted.link, None));
                let send = leader.ready().send;
                let send = named(self, send);
                self.to_learner.extend(send);
            }
            for conn in &ready.synced {
                self.print(&format!("leader: a sync of connection {} is done", conn.0));
            }
            let Some(batch_id) = ready.batch_id else {
                if self.to_leader.is_empty() {
                    let leader = self.leader.as_mut().unwrap();
                    let more = leader.ready();
                    let send = named(self, more.send);
                    self.to_learner.extend(send);
                }
                return;
            };
            let batch = Batch {
                batch_id,
                truncate: None,
                to_learner: named(self, ready.send_after_write),
                to_leader: Vec::new(),
            };
            self.batches
                .entry("leader".into())
                .or_default()
                .push_back(batch);
        }
    }

    fn learner(&mut self, sid: i64, input: LearnerInput) {
        let now = self.now;
        if let Some(learner) = self.learners.get_mut(&sid) {
            learner.step(now, input);
        }
        while let Some(learner) = self.learners.get_mut(&sid) {
            let ready = learner.ready();
            if ready.ping {
                learner.send_ping_reply(&[(SessionId(0x77), 4000)]);
            }
            for note in &ready.notes {
                self.print(&format!("{sid} notes: {note}"));
            }
            for warning in &ready.warnings {
                self.print(&format!("{sid} warns: {warning}"));
            }
            if let Some((code, reason)) = ready.fatal {
                self.print(&format!("{sid} exits with {code}: {reason}"));
                self.learners.remove(&sid);
                return;
            }
            if let Some(reason) = ready.failed {
                self.print(&format!("{sid} leaves: {reason}"));
                self.end_role(&sid.to_string());
                return;
            }
            self.to_leader
                .extend(packets(&ready.send).into_iter().map(|packet| (sid, packet)));
            self.show_writes(&sid.to_string(), &ready.write);
            if !ready.committed.is_empty() {
                let zxids = list(ready.committed.iter().map(|txn| txn.zxid));
                self.print(&format!("{sid} applies {zxids}"));
            }
            for _ in 0..ready.synced {
                self.print(&format!("{sid}: a sync is done"));
            }
            for (session, valid) in &ready.revalidated {
                self.print(&format!("{sid}: session {session} is valid: {valid}"));
            }
            if ready.up_to_date {
                self.print(&format!("{sid} is up to date"));
            }
            if let Some(batch_id) = ready.batch_id {
                let truncate = match ready.write[..] {
                    [Write::Truncate(to)] => Some(to),
                    _ => None,
                };
                let batch = Batch {
                    batch_id,
                    truncate,
                    to_learner: Vec::new(),
                    to_leader: packets(&ready.send_after_write),
                };
                self.batches
                    .entry(sid.to_string())
                    .or_default()
                    .push_back(batch);
            }
            if !ready.ping {
                return;
            }
        }
    }

    /// Delivers packets and completes batches until all servers are idle.
    fn run_until_idle(&mut self) {
        loop {
            if let Some((sid, packet)) = self.to_leader.pop_front() {
                if let Some(&link) = self.links.get(&sid) {
                    self.print(&format!("{sid} -> leader: {}", show_packet(&packet)));
                    self.leader(LeaderInput::Packet(link, packet));
                }
            } else if let Some((sid, outgoing)) = self.to_learner.pop_front() {
                self.deliver_to_learner(sid, outgoing);
            } else if !self.finish_batch() {
                return;
            }
        }
    }

    fn deliver_to_learner(&mut self, sid: i64, outgoing: Outgoing) {
        let Some(&link) = self.links.get(&sid) else {
            return;
        };
        match outgoing {
            Outgoing::Packet(packet) => {
                self.print(&format!("leader -> {sid}: {}", show_packet(&packet)));
                self.learner(sid, LearnerInput::Packet(packet));
            }
            Outgoing::Run(_) => unreachable!("the runs were split"),
            Outgoing::Flush => unreachable!("no test fills a quarter of the window"),
            Outgoing::Snapshot(zxid) => {
                self.print(&format!(
                    "leader -> {sid}: SNAP {} and the tree",
                    show(zxid)
                ));
                self.leader(LeaderInput::SnapshotSent(link));
                self.learner(sid, LearnerInput::SnapshotLoaded(zxid));
            }
        }
    }

    fn finish_batch(&mut self) -> bool {
        let ready = self
            .batches
            .iter_mut()
            .find(|(who, batches)| !batches.is_empty() && !self.held.contains(*who));
        let Some((who, batches)) = ready else {
            return false;
        };
        let who = who.clone();
        let batch = batches.pop_front().unwrap();
        self.to_learner.extend(batch.to_learner);
        if who == "leader" {
            self.leader(LeaderInput::Wrote(batch.batch_id));
            return true;
        }
        let sid: i64 = who.parse().unwrap();
        self.to_leader
            .extend(batch.to_leader.into_iter().map(|packet| (sid, packet)));
        let batch_id = batch.batch_id;
        self.learner(
            sid,
            match batch.truncate {
                Some(last_zxid) => LearnerInput::Truncated {
                    batch_id,
                    last_zxid,
                },
                None => LearnerInput::Wrote(batch_id),
            },
        );
        true
    }

    /// Reports to a learner that the leader has closed its connection.
    fn close_link(&mut self, sid: i64, link: LinkId) {
        if self.links.get(&sid) == Some(&link) {
            self.links.remove(&sid);
            self.learner(
                sid,
                LearnerInput::Closed("the leader closed the link".into()),
            );
        }
    }

    fn end_role(&mut self, who: &str) {
        let (history, uncommitted, _) = if who == "leader" {
            self.leader.take().unwrap().into_history()
        } else {
            let sid: i64 = who.parse().unwrap();
            let link = self.links.remove(&sid);
            let learner = self.learners.remove(&sid).unwrap();
            if learner.must_reload() {
                self.print(&format!("{who} must load its database again"));
            }
            let parts = learner.into_history();
            if let Some(link) = link {
                self.leader(LeaderInput::Closed(link));
            }
            parts
        };
        self.batches.remove(who);
        self.print(&format!(
            "{who} had accepted {} current {} last {}, not applied: {}",
            history.accepted_epoch,
            history.current_epoch,
            show(history.last_zxid),
            list(uncommitted.iter().map(|txn| txn.zxid)),
        ));
    }

    fn command(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let number = |at: usize| -> i64 { words[at].parse().unwrap() };
        let history_from = |at: usize| {
            assert_eq!(
                (words[at], words[at + 2], words[at + 4]),
                ("accepted", "current", "log")
            );
            let zxids: Vec<_> = words[at + 5..].iter().map(|word| zxid(word)).collect();
            history(number(at + 1), number(at + 3), &zxids)
        };
        match words[0] {
            "lead" => {
                let config = leader_config(number(1), number(3));
                self.leader = Some(Leader::new(config, history_from(4), BatchId(1), self.now));
                self.leader_ready();
            }
            "follow" | "observe" => {
                let kind = if words[0] == "follow" {
                    LearnerKind::Participant
                } else {
                    LearnerKind::Observer
                };
                let sid = number(1);
                self.next_link += 1;
                let link = LinkId(self.next_link);
                let config = learner_config(sid, kind);
                let learner = Learner::new(config, history_from(2), BatchId(1), self.now);
                self.learners.insert(sid, learner);
                self.links.insert(sid, link);
                self.leader(LeaderInput::Connected(link));
                self.learner(sid, LearnerInput::Connected);
            }
            "hold" => drop(self.held.insert(words[1].to_owned())),
            "free" => drop(self.held.remove(words[1])),
            "write" => {
                let leader = self.leader.as_mut().unwrap();
                let zxid = leader.next_zxid().unwrap();
                leader.propose(txn(zxid));
                self.leader_ready();
            }
            "sync" | "revalidate" => self.send_request(&words),
            "say" | "tell" => self.inject(words[0] == "say", number(1), words[2], zxid(words[3])),
            "elsewhere" => {
                let sids = words[1..].iter().map(|sid| ServerId(sid.parse().unwrap()));
                self.leader(LeaderInput::Elsewhere(sids.collect()));
            }
            "break" => {
                if let Some(link) = self.links.remove(&number(1)) {
                    self.leader(LeaderInput::Closed(link));
                    self.learner(number(1), LearnerInput::Closed("the link broke".into()));
                }
            }
            "pass" => {
                self.now = self.now + number(1).unsigned_abs();
                self.leader(LeaderInput::Timeout);
                for sid in self.learners.keys().copied().collect::<Vec<_>>() {
                    self.learner(sid, LearnerInput::Timeout);
                }
            }
            "end" => self.end_role(words[1]),
            other => panic!("unknown command {other}"),
        }
    }

    /// Sends a `sync` or REVALIDATE request from a client of a learner.
    fn send_request(&mut self, words: &[&str]) {
        let sid = words[1].parse().unwrap();
        let learner = self.learners.get_mut(&sid).unwrap();
        if words[0] == "sync" {
            learner.request(SessionId(0x77), Xid(1), 9, Bytes::new(), &[]);
        } else {
            self.is_session_valid = words[2] == "yes";
            learner.revalidate(SessionId(0x77), 4000);
        }
        self.learner(sid, LearnerInput::Receiving);
    }

    fn inject(&mut self, to_leader: bool, sid: i64, kind: &str, zxid: Zxid) {
        let kind = (1..20)
            .find(|&number| packet::name(number) == kind)
            .unwrap();
        let packet = match kind {
            packet::PROPOSAL | packet::INFORM => {
                QuorumPacket::with_payload(kind, zxid, txn(zxid).txn)
            }
            _ => QuorumPacket::without_payload(kind, zxid),
        };
        if to_leader {
            self.to_leader.push_back((sid, packet));
        } else {
            self.to_learner.push_back((sid, Outgoing::Packet(packet)));
        }
    }
}

#[test]
fn transcripts() {
    let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../testdata/zab");
    let mut files: Vec<_> = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.sort();
    assert!(files.len() >= 9);
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        let mut runner = TranscriptRunner::default();
        for line in text.lines() {
            if let Some(command) = line.strip_prefix("> ") {
                runner.print(line);
                runner.command(command);
                runner.run_until_idle();
            } else if line.starts_with('#') || line.is_empty() {
                runner.print(line);
            }
        }
        zkd_proto::golden::assert_golden(&file, &runner.out);
    }
}
