//! Model of a correct ensemble that generates random valid histories.

use std::collections::BTreeMap;

use zkd_proto::ids::{SessionId, Zxid};
use zkd_proto::prng::Prng;

use crate::history::{
    EventLine, FinalLine, History, HistoryLine, OpKind, OpLine, Outcome, PartLine, SessionLine,
    WatchEventType,
};

/// A znode of the model.
#[derive(Clone, Copy, Debug)]
struct Node {
    czxid: i64,
    mzxid: i64,
    version: i32,
    value: u32,
    owner: i64,
}

/// A client of the model.
struct Client {
    session: i64,
    conn: u32,
    pos: u32,
    server: usize,
    last_zxid: i64,
    idle_since: u64,
    /// One-shot data and exist watches, each with the zxid of the read that set it.
    watches: BTreeMap<&'static str, i64>,
    /// Zxid of the read that set the child watch on [`DIR`].
    child_watch: Option<i64>,
    /// Persistent watches: the path, whether the watch is recursive, and the zxid at which it was
    /// set.
    persistent: Vec<(&'static str, bool, i64)>,
    /// The client has been notified of all watched changes up to this zxid.
    notified: i64,
}

impl Client {
    fn clear_watches(&mut self) {
        self.watches.clear();
        self.child_watch = None;
        self.persistent.clear();
    }
}

/// Correct ensemble with one transaction log, lagging servers, and clients that reconnect.
pub(super) struct Model {
    prng: Prng,
    zxid: i64,
    now: u64,
    id: u32,
    sessions: i64,
    sequence: u32,
    /// All states of every znode.
    nodes: BTreeMap<String, Vec<(i64, Option<Node>)>>,
    servers: [i64; 3],
    clients: Vec<Client>,
    history: History,
}

/// Number of the client that behaves like the third-party client.
pub(super) const THIRD_PARTY: usize = 2;
const REGISTERS: [&str; 3] = ["/r/0", "/r/1", "/r/2"];
const PAIR: [&str; 2] = ["/m/a", "/m/b"];
const EPHEMERALS: [&str; 3] = ["/e/0", "/e/1", "/e/2"];
/// Parent of the ephemerals.
const DIR: &str = "/e";

impl Model {
    pub(super) fn run(seed: u64, steps: u32) -> History {
        let mut model = Self {
            prng: Prng::new(seed),
            zxid: 0,
            now: 1,
            id: 0,
            sessions: 0,
            sequence: 0,
            nodes: BTreeMap::new(),
            servers: [0; 3],
            clients: Vec::new(),
            history: History::default(),
        };
        model.history.own_clients = Some(1);
        for _ in 0..3 {
            let session = model.next_session();
            let server = model.prng.below(3) as usize;
            model.clients.push(Client {
                session,
                conn: 1,
                pos: 0,
                server,
                last_zxid: 0,
                idle_since: 0,
                watches: BTreeMap::new(),
                child_watch: None,
                persistent: Vec::new(),
                notified: 0,
            });
        }
        for path in REGISTERS.into_iter().chain(PAIR) {
            model.create(0, path, false);
        }
        for _ in 0..steps {
            model.step();
        }
        model.finish()
    }

    fn next_session(&mut self) -> i64 {
        self.zxid += 1;
        self.sessions += 1;
        self.sessions
    }

    fn node_at(&self, path: &str, zxid: i64) -> Option<Node> {
        let states = self.nodes.get(path)?;
        let count = states.partition_point(|(at, _)| *at <= zxid);
        states[..count].last()?.1
    }

    fn put(&mut self, path: &str, node: Option<Node>) {
        self.nodes
            .entry(path.to_owned())
            .or_default()
            .push((self.zxid, node));
    }

    /// Allocates an operation id and returns a line with the request's fields filled in.
    fn request<'a>(&mut self, actor: usize, kind: OpKind, path: &'a str) -> OpLine<'a> {
        self.id += 1;
        let client = &self.clients[actor];
        let mut line = OpLine::new(kind);
        line.id = self.id;
        line.xid = self.id.cast_signed();
        line.client = u32::try_from(actor).unwrap();
        line.session = SessionId(client.session);
        line.conn = client.conn;
        line.path = (!path.is_empty()).then_some(path);
        line.t0 = client.idle_since + 1;
        line
    }

    /// Records a response served at `zxid`, preceded by the events for all watched changes up to
    /// it.
    ///
    /// For the third-party client, the zxid is recorded only if a `Stat` reveals it.
    fn respond(&mut self, actor: usize, mut line: OpLine<'_>, zxid: i64) {
        self.fire_watches(actor, zxid);
        self.now += 1 + self.prng.below(5);
        let client = &mut self.clients[actor];
        client.pos += 1;
        client.last_zxid = zxid;
        client.idle_since = self.now;
        let server = &mut self.servers[client.server];
        *server = zxid.max(*server);
        line.pos = client.pos;
        let has_zxid = actor < THIRD_PARTY
            || line.outcome == Outcome::Ok
                && matches!(line.kind, OpKind::Set | OpKind::Create | OpKind::Multi);
        line.zxid = if has_zxid { Zxid(zxid) } else { Zxid::ZERO };
        line.t1 = self.now;
        self.history.push(&HistoryLine::Op(line)).unwrap();
    }

    /// Sends the client an event for every watched change up to `zxid`.
    fn fire_watches(&mut self, actor: usize, zxid: i64) {
        for at in self.clients[actor].notified + 1..=zxid {
            let changed = self.nodes.iter().filter_map(|(path, states)| {
                let index = states.iter().position(|(when, _)| *when == at)?;
                let before = index.checked_sub(1).and_then(|index| states[index].1);
                let what = match (before, states[index].1) {
                    (_, None) => WatchEventType::Deleted,
                    (None, Some(_)) => WatchEventType::Created,
                    _ => WatchEventType::Changed,
                };
                Some((path.clone(), what))
            });
            for (path, what) in changed.collect::<Vec<_>>() {
                self.notify(actor, &path, what, at);
                if what != WatchEventType::Changed && path.starts_with(DIR) {
                    self.notify(actor, DIR, WatchEventType::Children, at);
                }
            }
        }
        let client = &mut self.clients[actor];
        client.notified = client.notified.max(zxid);
    }

    /// Sends the client an event for one change, if it has a matching watch.
    fn notify(&mut self, actor: usize, path: &str, what: WatchEventType, at: i64) {
        let client = &mut self.clients[actor];
        let persistent = client.persistent.iter().any(|(top, recursive, from)| {
            let matches_path = if *recursive {
                what != WatchEventType::Children
                    && path
                        .strip_prefix(top)
                        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            } else {
                path == *top
            };
            matches_path && *from < at
        });
        let one_shot = if what == WatchEventType::Children {
            client.child_watch.take_if(|from| *from < at).is_some()
        } else {
            let is_due = client.watches.get(path).is_some_and(|from| *from < at);
            is_due && client.watches.remove(path).is_some()
        };
        if persistent || one_shot {
            self.event(actor, path, what, at);
        }
    }

    /// Responds to a write that was applied or rejected, or randomly drops the connection instead.
    fn finish_write(&mut self, actor: usize, line: OpLine<'_>, zxid: i64) {
        if self.prng.one_in(8) {
            self.history
                .push(&HistoryLine::Op(OpLine {
                    outcome: Outcome::Unknown,
                    ..line
                }))
                .unwrap();
            self.reconnect(actor);
        } else {
            self.respond(actor, line, zxid);
        }
    }

    fn reconnect(&mut self, actor: usize) {
        let server = self.prng.below(3) as usize;
        let keeps_watches = actor == THIRD_PARTY || self.prng.one_in(2);
        let client = &mut self.clients[actor];
        if actor != THIRD_PARTY {
            client.conn += 1;
            client.pos = 0;
        }
        if !keeps_watches {
            client.clear_watches();
        }
        client.server = server;
        client.idle_since = self.now;
        self.servers[server] = self.servers[server].max(client.last_zxid);
        let has_any = !client.watches.is_empty()
            || client.child_watch.is_some()
            || !client.persistent.is_empty();
        client.notified = self.servers[server];
        if has_any {
            self.set_watches(actor);
        }
    }

    /// Re-registers the client's watches and sends the events that it missed. The third-party
    /// client does this internally, so its request is not recorded.
    fn set_watches(&mut self, actor: usize) {
        let client = &self.clients[actor];
        let (seen, state) = (client.last_zxid, self.servers[client.server]);
        let part = |kind, path| PartLine {
            kind,
            path,
            expected: -1,
            version: -1,
        };
        let watches = client.watches.clone();
        let mut parts: Vec<PartLine<'static>> = watches
            .iter()
            .map(|(path, from)| match self.node_at(path, *from) {
                Some(_) => part(OpKind::Get, *path),
                None => part(OpKind::Exists, *path),
            })
            .collect();
        parts.extend(client.child_watch.map(|_| part(OpKind::Children, DIR)));
        parts.extend(client.persistent.iter().map(|(path, recursive, _)| {
            let kind = if *recursive {
                OpKind::Recursive
            } else {
                OpKind::Persistent
            };
            part(kind, *path)
        }));
        let mut line = self.request(actor, OpKind::Rewatch, "");
        (line.outcome, line.rel, line.parts) = (Outcome::Ok, Zxid(seen), parts);
        if actor != THIRD_PARTY && self.prng.one_in(6) {
            line.outcome = Outcome::Unknown;
            self.history.push(&HistoryLine::Op(line)).unwrap();
            return self.reconnect(actor);
        }
        self.fire_missed(actor, seen, state);
        if actor != THIRD_PARTY {
            self.respond(actor, line, state);
        }
    }

    fn fire_missed(&mut self, actor: usize, seen: i64, state: i64) {
        let watches = std::mem::take(&mut self.clients[actor].watches);
        for (path, from) in watches {
            let now = self.node_at(path, state);
            let what = match (self.node_at(path, from), now) {
                (Some(_), None) => Some(WatchEventType::Deleted),
                (Some(_), Some(node)) if node.mzxid > seen => Some(WatchEventType::Changed),
                (None, Some(_)) => Some(WatchEventType::Created),
                _ => None,
            };
            match what {
                Some(what) => self.event(actor, path, what, -1),
                None => drop(self.clients[actor].watches.insert(path, state)),
            }
        }
        if self.clients[actor].child_watch.take().is_some() {
            if self.children_at(state).1 > seen {
                self.event(actor, DIR, WatchEventType::Children, -1);
            } else {
                self.clients[actor].child_watch = Some(state);
            }
        }
        for (_, _, from) in &mut self.clients[actor].persistent {
            *from = state;
        }
    }

    /// Returns the children of [`DIR`] at `zxid`, and the zxid of their last change.
    fn children_at(&self, zxid: i64) -> (Vec<&'static str>, i64) {
        let existing = EPHEMERALS
            .into_iter()
            .filter(|path| self.node_at(path, zxid).is_some());
        let changes = EPHEMERALS.into_iter().flat_map(|path| {
            let states = self.nodes.get(path).into_iter().flatten();
            states.map(|(at, _)| *at).filter(|at| *at <= zxid)
        });
        let last = changes.max().unwrap_or(0);
        (existing.map(|path| &path[DIR.len() + 1..]).collect(), last)
    }

    fn event(&mut self, actor: usize, path: &str, what: WatchEventType, zxid: i64) {
        let client = &mut self.clients[actor];
        client.pos += 1;
        let event = EventLine {
            client: u32::try_from(actor).unwrap(),
            session: SessionId(client.session),
            conn: client.conn,
            pos: client.pos,
            at: self.now,
            what,
            path,
            zxid: Zxid(zxid),
        };
        self.history.push(&HistoryLine::Event(event)).unwrap();
    }

    fn create(&mut self, actor: usize, path: &'static str, ephemeral: bool) {
        let mut line = self.request(actor, OpKind::Create, path);
        line.ephemeral = ephemeral;
        line.value = line.id;
        self.zxid += 1;
        let zxid = self.zxid;
        line.outcome = if self.node_at(path, zxid).is_some() {
            Outcome::Failed(-110)
        } else {
            let owner = if ephemeral {
                self.clients[actor].session
            } else {
                0
            };
            let node = Node {
                czxid: zxid,
                mzxid: zxid,
                version: 0,
                value: line.id,
                owner,
            };
            self.put(path, Some(node));
            Outcome::Ok
        };
        self.finish_write(actor, line, zxid);
    }

    fn sequential(&mut self, actor: usize) {
        let mut line = self.request(actor, OpKind::Create, "/s/q-");
        line.sequential = true;
        line.value = line.id;
        self.zxid += 1;
        let zxid = self.zxid;
        let path = format!("/s/q-{:010}", self.sequence);
        self.sequence += 1;
        let node = Node {
            czxid: zxid,
            mzxid: zxid,
            version: 0,
            value: line.id,
            owner: 0,
        };
        self.put(&path, Some(node));
        line.outcome = Outcome::Ok;
        if self.prng.one_in(8) {
            self.history
                .push(&HistoryLine::Op(OpLine {
                    outcome: Outcome::Unknown,
                    ..line
                }))
                .unwrap();
            self.reconnect(actor);
        } else {
            line.made = Some(&path);
            self.respond(actor, line, zxid);
        }
    }

    fn set(&mut self, actor: usize, path: &'static str) {
        let mut line = self.request(actor, OpKind::Set, path);
        line.value = line.id;
        let now = self.node_at(path, self.zxid);
        if self.prng.one_in(2) {
            let known = now.map_or(0, |node| node.version);
            line.expected = known - i32::from(self.prng.one_in(4) && known > 0);
        }
        self.zxid += 1;
        let zxid = self.zxid;
        match now {
            None => line.outcome = Outcome::Failed(-101),
            Some(node) if line.expected != -1 && line.expected != node.version => {
                line.outcome = Outcome::Failed(-103);
            }
            Some(node) => {
                let node = Node {
                    mzxid: zxid,
                    version: node.version + 1,
                    value: line.id,
                    ..node
                };
                self.put(path, Some(node));
                line.outcome = Outcome::Ok;
            }
        }
        let updated = self
            .node_at(path, zxid)
            .filter(|_| line.outcome == Outcome::Ok);
        if self.prng.one_in(8) {
            self.history
                .push(&HistoryLine::Op(OpLine {
                    outcome: Outcome::Unknown,
                    ..line
                }))
                .unwrap();
            return self.reconnect(actor);
        }
        if let Some(node) = updated {
            line.version = node.version;
            (line.czxid, line.mzxid) = (Zxid(node.czxid), Zxid(node.mzxid));
        }
        self.respond(actor, line, zxid);
    }

    fn delete(&mut self, actor: usize, path: &'static str) {
        let mut line = self.request(actor, OpKind::Delete, path);
        self.zxid += 1;
        line.outcome = if self.node_at(path, self.zxid).is_some() {
            self.put(path, None);
            Outcome::Ok
        } else {
            Outcome::Failed(-101)
        };
        let zxid = self.zxid;
        self.finish_write(actor, line, zxid);
    }

    fn multi(&mut self, actor: usize) {
        let mut line = self.request(actor, OpKind::Multi, "");
        line.value = line.id;
        line.parts = PAIR
            .map(|path| PartLine {
                kind: OpKind::Set,
                path,
                expected: -1,
                version: -1,
            })
            .to_vec();
        self.zxid += 1;
        let zxid = self.zxid;
        line.outcome = Outcome::Failed(-103);
        if !self.prng.one_in(4) {
            line.outcome = Outcome::Ok;
            for (index, path) in PAIR.into_iter().enumerate() {
                let node = self.node_at(path, zxid).unwrap();
                let version = node.version + 1;
                self.put(
                    path,
                    Some(Node {
                        mzxid: zxid,
                        version,
                        value: line.id,
                        ..node
                    }),
                );
                line.parts[index].version = version;
            }
        }
        self.finish_write(actor, line, zxid);
    }

    /// Picks the zxid at which the client's server serves the next read.
    fn next_read_zxid(&mut self, actor: usize) -> i64 {
        let server = self.clients[actor].server;
        let lag = self.zxid - self.servers[server];
        let ahead = self
            .prng
            .below(u64::try_from(lag).unwrap() + 1)
            .cast_signed();
        (self.servers[server] + ahead).max(self.clients[actor].last_zxid)
    }

    fn list(&mut self, actor: usize) {
        let zxid = self.next_read_zxid(actor);
        let (kids, pzxid) = self.children_at(zxid);
        let kids = kids.join(",");
        let mut line = self.request(actor, OpKind::Children, DIR);
        line.watch = self.prng.one_in(2);
        line.outcome = Outcome::Ok;
        (line.kids, line.pzxid) = (Some(kids.as_str()), Zxid(pzxid));
        let watch = line.watch;
        self.respond(actor, line, zxid);
        if watch {
            self.clients[actor].child_watch.get_or_insert(zxid);
        }
    }

    fn add_persistent_watch(&mut self, actor: usize) {
        let zxid = self.next_read_zxid(actor);
        let (path, kind) = *self.prng.pick(&[
            (DIR, OpKind::Recursive),
            (DIR, OpKind::Persistent),
            ("/r", OpKind::Recursive),
            ("/r/1", OpKind::Persistent),
        ]);
        let mut line = self.request(actor, kind, path);
        line.outcome = Outcome::Ok;
        self.respond(actor, line, zxid);
        let watch = (path, kind == OpKind::Recursive, zxid);
        let persistent = &mut self.clients[actor].persistent;
        if !persistent
            .iter()
            .any(|known| (known.0, known.1) == (watch.0, watch.1))
        {
            persistent.push(watch);
        }
    }

    fn read(&mut self, actor: usize, path: &'static str) {
        let zxid = self.next_read_zxid(actor);
        let kind = if self.prng.one_in(3) {
            OpKind::Exists
        } else {
            OpKind::Get
        };
        let mut line = self.request(actor, kind, path);
        line.watch = self.prng.one_in(3);
        match self.node_at(path, zxid) {
            None => line.outcome = Outcome::Failed(-101),
            Some(node) => {
                line.outcome = Outcome::Ok;
                (line.czxid, line.mzxid) = (Zxid(node.czxid), Zxid(node.mzxid));
                (line.version, line.owner) = (node.version, SessionId(node.owner));
                line.value = if kind == OpKind::Get { node.value } else { 0 };
            }
        }
        let sets_watch = line.watch && (line.outcome == Outcome::Ok || kind == OpKind::Exists);
        self.respond(actor, line, zxid);
        if sets_watch {
            self.clients[actor].watches.entry(path).or_insert(zxid);
        }
    }

    fn sync(&mut self, actor: usize) {
        let mut line = self.request(actor, OpKind::Sync, "/");
        line.outcome = Outcome::Ok;
        let zxid = self.zxid;
        self.respond(actor, line, zxid);
    }

    /// Ends the client's session, deletes its ephemerals at one zxid, and opens a new session.
    fn end_session(&mut self, actor: usize) {
        let session = self.clients[actor].session;
        self.zxid += 1;
        for path in EPHEMERALS {
            if self
                .node_at(path, self.zxid)
                .is_some_and(|node| node.owner == session)
            {
                self.put(path, None);
            }
        }
        if self.prng.one_in(2) {
            let mut line = self.request(actor, OpKind::Close, "");
            line.outcome = Outcome::Ok;
            let zxid = self.zxid;
            self.respond(actor, line, zxid);
        } else {
            let session = SessionId(session);
            let mark = SessionLine {
                client: 0,
                session,
                conn: 0,
                at: self.now,
                node: "",
            };
            self.history.push(&HistoryLine::Expired(mark)).unwrap();
        }
        let session = self.next_session();
        self.clients[actor].last_zxid = 0;
        self.clients[actor].clear_watches();
        self.clients[actor].session = session;
        self.reconnect(actor);
        // The server that accepted the new session has applied its createSession.
        let server = self.clients[actor].server;
        self.servers[server] = self.zxid;
    }

    /// Records a request that the server refuses, as it does under a throttle or a quota.
    fn refuse(&mut self, actor: usize, path: &'static str) {
        use OpKind::{
            Children, Close, Create, Delete, Exists, Get, Multi, Persistent, Recursive, Set,
        };
        let kinds = [
            Children,
            Close,
            Create,
            Delete,
            Exists,
            Get,
            Multi,
            Persistent,
            Recursive,
            Set,
            OpKind::Sync,
        ];
        let kind = *self.prng.pick(&kinds);
        let mut line = self.request(actor, kind, path);
        line.watch = kind.is_read() && self.prng.one_in(2);
        line.ephemeral = kind == Create && self.prng.one_in(2);
        line.sequential = kind == Create && self.prng.one_in(2);
        if kind == Multi {
            line.parts.extend(PAIR.map(|path| PartLine {
                kind: Set,
                path,
                expected: -1,
                version: -1,
            }));
        }

        // ThrottledOp, QuotaExceeded, BadArguments and EphemeralOnLocalSession.
        line.outcome = Outcome::Failed(*self.prng.pick(&[-127, -125, -8, -120]));
        let zxid = self.next_read_zxid(actor);
        self.respond(actor, line, zxid);
    }

    fn step(&mut self) {
        let actor = self.prng.below(3) as usize;
        let all: Vec<&'static str> = REGISTERS
            .into_iter()
            .chain(PAIR)
            .chain(EPHEMERALS)
            .collect();
        if self.prng.one_in(8) {
            let path = *self.prng.pick(&all);
            self.refuse(actor, path);
        }
        match self.prng.below(18) {
            0..3 => {
                let path = *self.prng.pick(&REGISTERS);
                self.set(actor, path);
            }
            3..9 => {
                let path = *self.prng.pick(&all);
                self.read(actor, path);
            }
            9 => self.sequential(actor),
            10 => self.multi(actor),
            11 => self.sync(actor),
            12 => {
                let path = *self.prng.pick(&EPHEMERALS);
                self.create(actor, path, true);
            }
            13 => {
                let path = *self.prng.pick(&["/r/2", "/e/0", "/e/1"]);
                self.delete(actor, path);
            }
            14 => self.create(actor, "/r/2", false),
            15 => self.list(actor),
            16 if actor != THIRD_PARTY => self.add_persistent_watch(actor),
            16 => self.list(actor),
            _ if self.prng.one_in(3) => self.end_session(actor),
            _ => self.reconnect(actor),
        }
    }

    fn finish(mut self) -> History {
        for actor in 0..self.clients.len() {
            self.end_session(actor);
        }
        let zxid = self.zxid;
        for (path, states) in &self.nodes {
            if let Some((_, Some(node))) = states.last() {
                let line = FinalLine {
                    path,
                    value: node.value,
                    version: node.version,
                    czxid: Zxid(node.czxid),
                    mzxid: Zxid(node.mzxid),
                    owner: SessionId(node.owner),
                    zxid: Zxid(zxid),
                };
                self.history.push(&HistoryLine::Final(line)).unwrap();
            }
        }
        self.history
            .push(&HistoryLine::End {
                zxid: Zxid(zxid),
                at: self.now,
            })
            .unwrap();
        self.history
    }
}
