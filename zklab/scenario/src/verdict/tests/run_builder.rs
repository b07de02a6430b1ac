//! Builds the record of a run without starting a server.

use std::ops::Range;

use serde_json::{Value, json};
use zkd_proto::ids::{SessionId, Zxid};
use zklab_base::event::{HexZxid, LabEvent};
use zklab_base::id::{NodeId, VotingRole};
use zklab_check::history::{HistoryLine, OpKind, OpLine, Outcome, SessionLine};
use zklab_ensemble::load::LoadSummary;
use zklab_ensemble::load::session_log::{ClientRole, Contact, SessionRecord};
use zklab_ensemble::node::EffectiveConfig;
use zklab_ensemble::supervisor::lab_facts::{LinkState, ServerStart};
use zklab_net::links::matrix::HOST_CLIENTS_ENDPOINT;
use zklab_net::relay::HexSessionId;

use crate::artifacts::facts::{self, ProbeKind, RunFacts, TreeComparison};
use crate::artifacts::record::{CheckResult, RunRecord};
use crate::artifacts::{RunDir, checksums};
use crate::recompute_verdict;

/// One second, in microseconds.
pub(crate) const S: u64 = 1_000_000;
/// When the workload of every built run stops.
pub(crate) const END_US: u64 = 100 * S;

/// A run that passes until a test changes it. n1 leads, and serves client 1 of the workload.
#[derive(Clone)]
pub(crate) struct RunBuilder {
    pub(crate) facts: RunFacts,
    pub(crate) events: Vec<LabEvent>,
    history: String,
    op_count: u32,
    connection: u32,
}

impl RunBuilder {
    /// Creates a run of `count` voters with a lab's default settings and these lines of `zoo.cfg`.
    pub(crate) fn new(count: u8, settings: &str) -> Self {
        let base =
            "tickTime=200\ninitLimit=10\nsyncLimit=5\ndataDir=/d\nclientPort=1\nmaxClientCnxns=0";
        let config = EffectiveConfig::parse(&format!("{base}\n{settings}"), "");

        let mut facts = RunFacts {
            end_us: END_US,
            ..RunFacts::default()
        };
        facts.setup.nodes = (1..=count).map(NodeId).collect();
        facts.setup.clients = 3;
        facts.setup.rate = 3;
        facts.setup.session_timeout_us = 4 * S;
        facts.lab.links.push(LinkState::default());
        for &node in &facts.setup.nodes {
            facts.lab.starts.push(ServerStart {
                t_us: 0,
                node,
                membership: VotingRole::Voter,
                is_apache: false,
                config: config.clone(),
            });
        }

        facts.workload.stop_us = Some(END_US);
        let summary = json!({"clients": 1, "foreign": 0, "ok": 9, "failed": 0, "refused": 0,
            "unknown": 0, "p50_ms": 1, "p99_ms": 1, "longest_gap_ms": 1, "root": "/", "end": 1});
        facts.workload.result = Some(Ok(serde_json::from_value::<LoadSummary>(summary).unwrap()));
        facts.convergence.is_fully_healed = true;
        facts.convergence.time_to_converge_us = Some(0);
        facts.convergence.trees = TreeComparison::Equal(HexZxid(1), count.into());
        facts.last_probe = Some(ProbeKind::Semantics);
        facts.data.logs = Some(CheckResult::performed("logs", 1, None));

        let mut run = Self {
            facts,
            events: Vec::new(),
            history: format!(
                "{}\n",
                json!({"k": "history", "v": 1, "own": 1, "servers": ["a"]})
            ),
            op_count: 0,
            connection: 0,
        };
        run.elect(0, 1, &Vec::from_iter(1..=count));
        run.mark(0, HistoryLine::Open);
        run.op(OpKind::Get, 0..1, Outcome::Failed(-101));
        run
    }

    pub(crate) fn event(&mut self, t_us: u64, mut event: Value) {
        let common =
            json!({"v": 1, "seq": self.events.len(), "t_us": t_us, "lab": "", "src": "zkd"});
        event
            .as_object_mut()
            .unwrap()
            .extend(common.as_object().unwrap().clone());
        self.events.push(serde_json::from_value(event).unwrap());
        self.events.sort_by_key(|event| event.t_us);
    }

    /// Makes these nodes serve in an epoch, with the first one as the leader.
    pub(crate) fn elect(&mut self, t_us: u64, epoch: i64, nodes: &[u8]) {
        for node in nodes {
            let role = if *node == nodes[0] {
                "leader"
            } else {
                "follower"
            };
            let serves = json!({"kind": "node.serving", "node": NodeId(*node), "role": role,
                "epoch": epoch, "zxid": "0x0"});
            self.event(t_us, serves);
        }
    }

    /// Adds a fault of this kind on nodes or links, such as `n1 n2>n3`.
    pub(crate) fn fault(&mut self, during: Range<u64>, kind: &str, targets: &str) {
        let (links, nodes): (Vec<_>, Vec<_>) = targets
            .split_whitespace()
            .partition(|name| name.contains('>'));
        let id = self.events.len().to_string();
        for (t_us, change) in [(during.start, "fault.on"), (during.end, "fault.off")] {
            if t_us < u64::MAX {
                let fault = json!({"kind": change, "id": id, "fault": "", "what": kind,
                    "nodes": nodes, "links": links, "effective_us": t_us});
                self.event(t_us, fault);
            }
        }
    }

    /// Gives these links the settings in `json` from `t_us` on, and clears all others.
    pub(crate) fn set_links(&mut self, t_us: u64, json: &str, links: &str) {
        let endpoint = |name: &str| match name.strip_prefix('n') {
            Some(number) => NodeId(number.parse().unwrap()).index(),
            None => HOST_CLIENTS_ENDPOINT,
        };
        let links = links
            .split_whitespace()
            .map(|link| link.split_once('>').unwrap());
        let ends = links.map(|(from, to)| (endpoint(from), endpoint(to)));
        let settings = vec![(serde_json::from_str(json).unwrap(), ends.collect())];
        self.facts.lab.links.push(LinkState { t_us, settings });
    }

    /// Adds a request of client 1 for a znode that does not exist.
    pub(crate) fn op(&mut self, kind: OpKind, during: Range<u64>, outcome: Outcome) {
        self.op_count += 1;
        let op = OpLine {
            id: self.op_count,
            xid: self.op_count.cast_signed(),
            pos: self.op_count,
            zxid: Zxid(self.op_count.into()),
            client: 1,
            session: SessionId(1),
            conn: self.connection,
            path: Some("/absent"),
            t0: during.start,
            t1: during.end,
            outcome,
            ..OpLine::new(kind)
        };
        HistoryLine::Op(op).encode(&mut self.history);
    }

    /// Adds a change of the connection or the session of client 1.
    pub(crate) fn mark(&mut self, at: u64, line: fn(SessionLine<'static>) -> HistoryLine<'static>) {
        self.connection += 1;
        let mark = SessionLine {
            client: 1,
            session: SessionId(1),
            conn: self.connection,
            at,
            node: "a",
        };
        line(mark).encode(&mut self.history);
    }

    /// Adds the line that follows the final state.
    pub(crate) fn end_history(&mut self) {
        let zxid = Zxid(self.op_count.into());
        HistoryLine::End { zxid, at: END_US }.encode(&mut self.history);
    }

    /// Adds a session with a timeout of 1 s, whose requests `node` answers at once at these times.
    pub(crate) fn session(
        &mut self,
        role: ClientRole,
        node: u8,
        times_us: impl Iterator<Item = u64>,
    ) -> &mut SessionRecord {
        let contacts = Vec::from_iter(times_us.map(|t_us| Contact {
            node: Some(NodeId(node)),
            sent_us: t_us,
            answered_us: t_us,
            listing: None,
        }));
        let sessions = &mut self.facts.sessions.sessions;
        sessions.push(SessionRecord {
            id: HexSessionId(sessions.len() as i64 + 2),
            role,
            requested_us: S,
            granted_us: S,
            opened_us: contacts.first().map_or(0, |first| first.sent_us),
            lock_zxid: None,
            contacts,
            silent_us: None,
            expired_us: None,
        });
        sessions.last_mut().unwrap()
    }

    /// Adds a writer whose writes are acknowledged every 500 ms, except within `pause`.
    pub(crate) fn write_except(&mut self, pause: Range<u64>) {
        let before = (0..pause.start).step_by(500_000).chain([pause.start]);
        let after = (pause.end..END_US).step_by(500_000);
        self.facts.setup.has_writers = true;
        self.session(ClientRole::Writer, 1, before.chain(after));
    }

    /// Saves the run with these lines in its scenario.
    pub(crate) fn save(&self, scenario: &str) -> tempfile::TempDir {
        let temporary = tempfile::tempdir().unwrap();
        let dir = RunDir::create(temporary.path()).unwrap();
        let mut record = json!({"v": 1, "name": "", "file": "", "seed": "1", "started": "", "ms": 0,
            "lab_start_us": 0, "server": "", "servers": {}, "server_word": "zkd", "net": "",
            "nodes": self.facts.setup.nodes.len(), "observers": 0, "verdict": "pass", "exit": 0,
            "message": "", "checks": Vec::from_iter(&self.facts.data.logs), "expects": [],
            "host_stall_max_ms": 0, "host_stall_limit_ms": 100,
            "load": {"ops": 9, "ok": 9, "failed": 0, "unknown": 0, "p50_ms": 1, "p99_ms": 1,
                "longest_gap_ms": 70},
            "faults": 0, "story": [], "repro": "", "shrink": "", "versions": {}, "machine": ""});

        let facts = RunFacts {
            scenario: scenario.to_owned(),
            ..self.facts.clone()
        };
        dir.write_ndjson(facts::FILE, [facts]).unwrap();
        dir.write_ndjson("events.ndjson", &self.events).unwrap();
        for (name, text) in [
            ("scenario.toml", scenario),
            ("history.ndjson", &self.history),
            ("schedule.ndjson", ""),
            ("samples.ndjson", ""),
        ] {
            dir.write(name, text).unwrap();
        }

        record["files"] = json!(checksums::of_evidence(dir.path()).unwrap());
        dir.write_json("run.json", &record).unwrap();
        temporary
    }

    pub(crate) fn verdict(&self, scenario: &str) -> RunRecord {
        recompute_verdict(self.save(scenario).path()).unwrap()
    }

    /// Asserts that the run fails with `message` if `is_missed`, and passes otherwise.
    #[track_caller]
    pub(crate) fn assert_misses(&self, scenario: &str, message: &str, is_missed: bool) {
        let record = self.verdict(scenario);
        assert_eq!(
            record.exit,
            if is_missed { 3 } else { 0 },
            "{}",
            record.message
        );
        assert!(
            !is_missed || record.message.contains(message),
            "{}",
            record.message
        );
    }
}
