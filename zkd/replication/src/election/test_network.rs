//! Simulated ensemble for election tests: one state machine per server, a virtual network, and a
//! minimal model of the roles.
//!
//! The network carries encoded notifications, and reports refused and closed connections as the
//! election port does. After an election, a learner joins if its leader is LEADING and reachable,
//! and a leader is established once a quorum has joined. If that fails, the server returns to
//! LOOKING.

use std::collections::{BTreeMap, BTreeSet};

use zkd_proto::event::{PeerEvent, ServerState};
use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_proto::prng::Prng;
use zkd_proto::time::Instant;
use zkd_state::quorum::QuorumVerifier;

use super::{Election, ElectionConfig, Input, Notification};

/// Virtual time in ms after which a role without a quorum or leader is abandoned.
const JOIN_TIMEOUT_MS: u64 = 2_000;

/// One simulated server.
pub(super) struct Server {
    pub(super) election: Election,
    pub(super) alive: bool,
    paused: bool,
    queued_inputs: Vec<Input>,
    pub(super) zxid: Zxid,
    pub(super) epoch: Epoch,
    pub(super) role: Option<(ServerState, ServerId)>,
    pub(super) joined: bool,
    decided_at: Instant,
    /// When the server will detect the loss of its leader.
    detects_loss_at: Option<Instant>,
    pub(super) elections: u64,
}

struct InFlight {
    at: Instant,
    send_order: u64,
    to: ServerId,
    event: NetworkEvent,
}

enum NetworkEvent {
    Message(ServerId, Vec<u8>),
    Reachable(ServerId),
    Unreachable(ServerId),
}

/// Delay, loss and reordering of the simulated network.
#[derive(Clone, Copy)]
pub(super) struct NetworkProfile {
    /// Longest delay of a message in milliseconds; 1 keeps everything in order.
    pub(super) delay_max_ms: u64,
    /// One message in this many is lost; 0 loses none.
    pub(super) loss_one_in: u64,
    /// One message in this many is duplicated; 0 disables duplication.
    pub(super) duplicate_one_in: u64,
    /// Whether messages between two servers may be reordered, as happens when a new connection
    /// replaces an old one.
    pub(super) reorders: bool,
}

pub(super) const RELIABLE: NetworkProfile = NetworkProfile {
    delay_max_ms: 1,
    loss_one_in: 0,
    duplicate_one_in: 0,
    reorders: false,
};

pub(super) struct TestNetwork {
    pub(super) servers: BTreeMap<ServerId, Server>,
    verifier: QuorumVerifier,
    pub(super) now: Instant,
    pub(super) profile: NetworkProfile,
    prng: Prng,
    in_flight: Vec<InFlight>,
    send_counter: u64,
    /// When the last message from one server to another arrives.
    last_arrival: BTreeMap<(ServerId, ServerId), Instant>,
    partitions: BTreeSet<(ServerId, ServerId)>,
    /// Pairs (from, to) for which `from` has been notified of a connection to `to`.
    notified_connections: BTreeSet<(ServerId, ServerId)>,
    /// The last notification for each server that was down. The election port sends it once that
    /// server connects.
    unsent: BTreeMap<(ServerId, ServerId), Notification>,
    pub(super) log: Vec<String>,
    pub(super) log_messages: bool,
    pub(super) messages: u64,
}

impl TestNetwork {
    pub(super) fn new(verifier: QuorumVerifier, seed: u64) -> Self {
        Self {
            servers: BTreeMap::new(),
            verifier,
            now: Instant(0),
            profile: RELIABLE,
            prng: Prng::new(seed),
            in_flight: Vec::new(),
            send_counter: 0,
            last_arrival: BTreeMap::new(),
            partitions: BTreeSet::new(),
            notified_connections: BTreeSet::new(),
            unsent: BTreeMap::new(),
            log: Vec::new(),
            log_messages: false,
            messages: 0,
        }
    }

    fn log_line(&mut self, text: impl AsRef<str>) {
        self.log
            .push(format!("{:>5} ms  {}", self.now.0, text.as_ref()));
    }

    // ---- test commands ----

    pub(super) fn start(&mut self, sid: ServerId, zxid: Zxid, epoch: Epoch) {
        let config = ElectionConfig::new(sid, self.verifier.clone(), "version=0".into());
        self.servers.insert(
            sid,
            Server {
                election: Election::new(config),
                alive: true,
                paused: false,
                queued_inputs: Vec::new(),
                zxid,
                epoch,
                role: None,
                joined: false,
                decided_at: self.now,
                detects_loss_at: None,
                elections: 0,
            },
        );
        self.start_election(sid, "starts");
        self.update_roles();
    }

    pub(super) fn kill(&mut self, sid: ServerId) {
        self.servers.get_mut(&sid).expect("a known server").alive = false;
        self.log_line(format!("{sid} dies"));
        self.unsent.retain(|&(from, _), _| from != sid);
        self.notified_connections
            .retain(|&(from, to)| from != sid && to != sid);
        let others: Vec<ServerId> = self.alive().filter(|&other| other != sid).collect();
        for other in others {
            if !self.is_partitioned(sid, other) {
                self.schedule(1, other, NetworkEvent::Unreachable(sid));
            }
        }
        self.update_roles();
    }

    pub(super) fn pause(&mut self, sid: ServerId) {
        self.servers.get_mut(&sid).expect("a known server").paused = true;
        self.log_line(format!("{sid} is paused"));
    }

    pub(super) fn resume(&mut self, sid: ServerId) {
        self.log_line(format!("{sid} resumes"));
        let server = self.servers.get_mut(&sid).expect("a known server");
        server.paused = false;
        let waiting = std::mem::take(&mut server.queued_inputs);
        for input in waiting {
            self.step(sid, input);
        }
        self.update_roles();
    }

    /// Silently drops all messages between `a` and `b` from now on.
    pub(super) fn partition(&mut self, a: ServerId, b: ServerId) {
        self.partitions.insert((a.min(b), a.max(b)));
        self.log_line(format!("the link {a} - {b} is cut"));
        self.update_roles();
    }

    pub(super) fn heal(&mut self, a: ServerId, b: ServerId) {
        self.partitions.remove(&(a.min(b), a.max(b)));
        self.log_line(format!("the link {a} - {b} is healed"));
        // The connection was never closed: TCP delivers what was sent last.
        for (from, to) in [(a, b), (b, a)] {
            let Some(server) = self.servers.get(&from).filter(|server| server.alive) else {
                continue;
            };
            if server.election.state() == ServerState::Looking {
                let vote = server.election.vote();
                let again = Notification::new(ServerState::Looking, vote, "version=0".into());
                self.send(from, to, &again);
            }
        }
    }

    /// Delivers a raw payload as if `from` had sent it.
    pub(super) fn inject(&mut self, from: ServerId, to: ServerId, payload: Vec<u8>) {
        self.deliver(to, NetworkEvent::Message(from, payload));
        self.update_roles();
    }

    /// Advances virtual time by `ms`.
    pub(super) fn run_for_ms(&mut self, ms: u64) {
        let end = self.now + ms;
        loop {
            let timers = self
                .servers
                .values()
                .filter(|server| server.alive && !server.paused)
                .filter_map(|server| {
                    let give_up = server.decided_at + JOIN_TIMEOUT_MS;
                    let join = (server.role.is_some() && !server.joined).then_some(give_up);
                    let timer = server.election.poll_timeout();
                    timer
                        .into_iter()
                        .chain(join)
                        .chain(server.detects_loss_at)
                        .min()
                });
            let flights = self.in_flight.iter().map(|flight| flight.at);
            let Some(next) = timers.chain(flights).min().filter(|at| *at <= end) else {
                break;
            };
            self.now = self.now.max(next);
            self.deliver_due();
            let due: Vec<ServerId> = self
                .servers
                .iter()
                .filter(|(_, server)| {
                    server.alive
                        && !server.paused
                        && server
                            .election
                            .poll_timeout()
                            .is_some_and(|at| at <= self.now)
                })
                .map(|(&sid, _)| sid)
                .collect();
            for sid in due {
                self.step(sid, Input::Timeout);
            }
            self.update_roles();
        }
        self.now = end;
    }

    pub(super) fn alive(&self) -> impl Iterator<Item = ServerId> {
        self.servers
            .iter()
            .filter(|(_, server)| server.alive)
            .map(|(&sid, _)| sid)
    }

    /// Returns the established leader if every live server has joined it.
    pub(super) fn agreed_leader(&self) -> Option<ServerId> {
        let mut leaders = self.servers.values().filter(|s| s.alive).map(|server| {
            server
                .role
                .filter(|_| server.joined)
                .map(|(_, leader)| leader)
        });
        let first = leaders.next()??;
        leaders.all(|leader| leader == Some(first)).then_some(first)
    }

    // ---- the network ----

    fn is_partitioned(&self, a: ServerId, b: ServerId) -> bool {
        self.partitions.contains(&(a.min(b), a.max(b)))
    }

    fn schedule(&mut self, delay_ms: u64, to: ServerId, event: NetworkEvent) {
        self.send_counter += 1;
        self.in_flight.push(InFlight {
            at: self.now + delay_ms,
            send_order: self.send_counter,
            to,
            event,
        });
    }

    fn send(&mut self, from: ServerId, to: ServerId, notification: &Notification) {
        self.messages += 1;
        self.unsent.remove(&(from, to));
        if self.log_messages {
            let vote = notification.vote;
            let state = notification.state;
            self.log_line(format!(
                "{from} -> {to}: {state:?} ({}, {}, round {}, epoch {})",
                vote.leader, vote.zxid, vote.election_epoch, vote.peer_epoch
            ));
        }
        if self.is_partitioned(from, to) {
            return;
        }
        if !self.servers.get(&to).is_some_and(|server| server.alive) {
            self.schedule(1, from, NetworkEvent::Unreachable(to));
            self.unsent.insert((from, to), notification.clone());
            return;
        }
        if self.notified_connections.insert((from, to)) {
            self.schedule(1, from, NetworkEvent::Reachable(to));
        }
        let profile = self.profile;
        let chance = |prng: &mut Prng, one_in: u64| one_in > 0 && prng.one_in(one_in);
        if chance(&mut self.prng, profile.loss_one_in) {
            return;
        }
        let copies = 1 + u64::from(chance(&mut self.prng, profile.duplicate_one_in));
        for _ in 0..copies {
            let mut at = self.now + self.prng.between(1, profile.delay_max_ms);
            let last = self.last_arrival.entry((from, to)).or_insert(at);
            if !profile.reorders {
                at = at.max(*last);
            }
            *last = at;
            self.schedule(
                at - self.now,
                to,
                NetworkEvent::Message(from, notification.encode()),
            );
        }
    }

    fn deliver_due(&mut self) {
        let (mut due, rest): (Vec<InFlight>, Vec<InFlight>) = std::mem::take(&mut self.in_flight)
            .into_iter()
            .partition(|flight| flight.at <= self.now);
        self.in_flight = rest;
        due.sort_by_key(|flight| (flight.at, flight.send_order));
        for flight in due {
            self.deliver(flight.to, flight.event);
        }
    }

    fn deliver(&mut self, to: ServerId, event: NetworkEvent) {
        let input = match event {
            NetworkEvent::Message(from, payload) => match Notification::decode(&payload) {
                Ok(notification) => Input::Notification { from, notification },
                Err(e) => {
                    self.log_line(format!("{to} skips a notification of {from}: {e}"));
                    return;
                }
            },
            NetworkEvent::Reachable(sid) => Input::Reachable(sid),
            NetworkEvent::Unreachable(sid) => Input::Unreachable(sid),
        };
        match self.servers.get_mut(&to) {
            Some(server) if server.alive && server.paused => server.queued_inputs.push(input),
            Some(server) if server.alive => {
                let connected = match input {
                    Input::Notification { from, .. } | Input::Reachable(from) => Some(from),
                    _ => None,
                };
                self.step(to, input);
                if let Some(peer) = connected
                    && self.servers.get(&peer).is_some_and(|it| it.alive)
                    && let Some(notification) = self.unsent.remove(&(to, peer))
                {
                    self.send(to, peer, &notification);
                }
            }
            _ => {}
        }
    }

    fn step(&mut self, sid: ServerId, input: Input) {
        let now = self.now;
        let server = self.servers.get_mut(&sid).expect("a known server");
        server.election.step(now, input);
        self.process_ready(sid);
    }

    fn process_ready(&mut self, sid: ServerId) {
        let server = self.servers.get_mut(&sid).expect("a known server");
        let ready = server.election.ready();
        if let Some((state, vote)) = ready.decided {
            server.role = Some((state, vote.leader));
            server.joined = false;
            server.decided_at = self.now;
        }
        for event in ready.events {
            match event {
                PeerEvent::Vote {
                    round,
                    leader,
                    zxid,
                    ..
                } => {
                    let candidate = if leader == i64::MIN {
                        "no candidate".into()
                    } else {
                        format!("{leader} ({})", Zxid(zxid))
                    };
                    self.log_line(format!("{sid} votes for {candidate} in round {round}"));
                }
                PeerEvent::Elected { leader, early, .. } => {
                    let state = self.servers[&sid].election.state();
                    let how = if early { "" } else { " after the full wait" };
                    self.log_line(format!("{sid} {state:?} {leader}{how}"));
                }
                _ => {}
            }
        }
        for (to, notification) in ready.send {
            self.send(sid, to, &notification);
        }
    }

    // ---- model of the roles ----

    fn start_election(&mut self, sid: ServerId, reason: &str) {
        self.log_line(format!("{sid} {reason}, LOOKING"));
        let now = self.now;
        let server = self.servers.get_mut(&sid).expect("a known server");
        server.role = None;
        server.joined = false;
        server.detects_loss_at = None;
        server.elections += 1;
        server
            .election
            .look_for_leader(now, server.zxid, server.epoch);
        self.process_ready(sid);
    }

    fn update_roles(&mut self) {
        while self.update_one_role() {}
    }

    fn learners(&self, leader: ServerId) -> BTreeSet<ServerId> {
        self.servers
            .iter()
            .filter(|(_, s)| s.alive && s.joined && s.role.is_some_and(|(_, whom)| whom == leader))
            .map(|(&sid, _)| sid)
            .filter(|&sid| sid != leader)
            .collect()
    }

    /// Makes one server join, establish or abandon its role. Returns false if nothing changed.
    fn update_one_role(&mut self) -> bool {
        let sids: Vec<ServerId> = self.alive().collect();
        for sid in sids {
            let server = &self.servers[&sid];
            let Some((state, leader)) = server.role.filter(|_| !server.paused) else {
                continue;
            };
            let late = self.now >= server.decided_at + JOIN_TIMEOUT_MS;
            if state == ServerState::Leading {
                let learners = self.learners(sid);
                let mut with_me = learners.clone();
                with_me.insert(sid);
                let quorum = self.verifier.contains_quorum(&with_me);
                if quorum && !server.joined {
                    self.establish(sid);
                    return true;
                }
                let is_spare =
                    |sid| with_me.contains(&sid) || server.election.is_waiting_elsewhere(sid);
                let is_slow = self.now - server.decided_at >= super::timing::ATTEMPT_LIMIT_MS / 2;
                let hopeless = server.election.cannot_gather_quorum(&learners)
                    || is_slow && self.verifier.is_quorum(is_spare)
                    || late;
                if !quorum && (server.joined || hopeless) {
                    self.start_election(sid, "has no quorum to lead");
                    return true;
                }
                continue;
            }
            let leads = self.servers.get(&leader).is_some_and(|other| {
                other.alive
                    && other
                        .role
                        .is_some_and(|(state, _)| state == ServerState::Leading)
            }) && !self.is_partitioned(sid, leader);
            if leads && !server.joined {
                let (zxid, epoch) = (self.servers[&leader].zxid, self.servers[&leader].epoch);
                let server = self.servers.get_mut(&sid).expect("a living server");
                server.joined = true;
                server.zxid = zxid;
                if self.servers[&leader].joined {
                    self.enter_epoch(sid, epoch);
                }
                return true;
            }
            if leads && server.detects_loss_at.is_some() {
                self.servers
                    .get_mut(&sid)
                    .expect("a living server")
                    .detects_loss_at = None;
                return true;
            }
            if !leads && server.joined {
                let Some(at) = server.detects_loss_at else {
                    let at = self.now + self.prng.below(self.profile.delay_max_ms);
                    self.servers
                        .get_mut(&sid)
                        .expect("a living server")
                        .detects_loss_at = Some(at);
                    return true;
                };
                if self.now >= at {
                    self.start_election(sid, "has lost its leader");
                    return true;
                }
            } else if !leads && (late || server.election.is_elected_leader_gone()) {
                self.start_election(sid, "has no leader to follow");
                return true;
            }
        }
        false
    }

    fn establish(&mut self, leader: ServerId) {
        let learners = self.learners(leader);
        let epoch = learners
            .iter()
            .chain([&leader])
            .map(|sid| self.servers[sid].epoch)
            .max()
            .expect("the leader is there")
            .next();
        self.servers
            .get_mut(&leader)
            .expect("a living server")
            .joined = true;
        self.log_line(format!("{leader} is established, epoch {epoch}"));
        for sid in learners.into_iter().chain([leader]) {
            self.enter_epoch(sid, epoch);
        }
    }

    fn enter_epoch(&mut self, sid: ServerId, epoch: Epoch) {
        let server = self.servers.get_mut(&sid).expect("a living server");
        server.epoch = epoch;
        server.election.set_peer_epoch(epoch);
    }
}
