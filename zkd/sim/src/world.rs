//! The state of one simulation run: the event queue, and the servers, clients and network.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fmt::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use zkd_proto::ids::{ConnId, LinkId, ServerId, Zxid};
use zkd_proto::prng::Prng;
use zkd_proto::time::{Instant, Now};
use zkd_replication::peer::Input;
use zkd_state::data_state::{DataState, are_different_ids};
use zkd_state::quorum::View;

use crate::check::CheckerState;
use crate::client::{Client, Connection};
use crate::client_port::ClientInput;
use crate::coverage::Coverage;
use crate::driver_bugs::Mutation;
use crate::election_port::{ConnectAttempt, ElectionPorts};
use crate::faults::{self, Degradation, Directions, Fault};
use crate::liveness::Liveness;
use crate::network::{LinkEnd, Network};
use crate::operator::{Operator, Settings};
use crate::oracle::OracleGrant;
use crate::profile::RunProfile;
use crate::quorum_port::{LeaderDialState, Retransmission};
use crate::scripted;
use crate::server::{Process, SimServer};
use crate::sessions::ExpiryTimes;
use crate::transfers::Transfers;

/// Settings of one simulation run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The seed that determines all random choices.
    pub seed: u64,
    /// The planted bug.
    pub mutation: Mutation,
    /// Length of the fault injection phase, in virtual ms.
    pub trouble_ms: u64,
    /// Time within which a running, connected quorum must serve, in virtual ms.
    pub serves_within_ms: u64,
    /// Whether the record also lists the election notifications that servers receive.
    pub tells_votes: bool,
    /// If true, only the actions of a [`ScriptedEnsemble`](crate::ScriptedEnsemble) happen.
    pub(crate) scripted: bool,
}

impl Plan {
    /// Creates the plan for a run of the default length without a planted bug.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            mutation: Mutation::None,
            trouble_ms: 60_000,
            serves_within_ms: 2_000,
            tells_votes: false,
            scripted: false,
        }
    }

    /// Returns this plan with a planted bug.
    #[must_use]
    pub fn with_bug(self, mutation: Mutation) -> Self {
        Self { mutation, ..self }
    }
}

/// Result of a simulation run.
#[derive(Debug)]
pub struct Outcome {
    /// The run's seed.
    pub seed: u64,
    /// The checkers' state, including any violations.
    pub checks: CheckerState,
    /// The initial member list.
    pub view: View,
    /// Counts of the situations that the run exercised.
    pub coverage: Coverage,
    /// The log of the run's events, one per line.
    pub record: String,
}

pub(crate) enum Event {
    Timer(ServerId, u64),
    RunStorage(ServerId, u64),
    ContinueSnapshot(ServerId, u64),
    /// A thread reads this range of the transaction log for a learner, within a byte limit.
    ReadTxns(ServerId, u64, LinkId, (Zxid, Zxid), u64),
    /// A slow disk has finished such a read.
    TxnsRead(ServerId, u64, LinkId, Option<Vec<(Zxid, bytes::Bytes)>>),
    /// A thread has looked a learner's commit up, and found it missing or not.
    CommitLookedUp(ServerId, u64, LinkId, bool),
    /// The periodic check of the snapshots, logs and `identity` files is due.
    CheckFiles(ServerId, u64),
    /// The `identity` files are updated ahead of that check.
    RecordIdentity(ServerId, u64),
    /// A server that got SIGTERM has finished waiting for its disk and its successor.
    Stop(ServerId, u64),
    ElectionMessage {
        to: ServerId,
        from: ServerId,
        bytes: Vec<u8>,
    },
    /// A server dials a peer's election port.
    ElectionDial(ConnectAttempt),
    /// A server has a new connection on its election port.
    ElectionConnected {
        at: ServerId,
        peer: ServerId,
        conn: u64,
    },
    /// A server receives a dial-back request from a peer with a smaller id.
    DialBackRequest {
        at: ServerId,
        incarnation: u64,
        peer: ServerId,
    },
    /// The redial delay after a lost election connection has elapsed.
    ElectionRedial {
        at: ServerId,
        incarnation: u64,
        peer: ServerId,
    },
    /// A server detects that an election connection has ended.
    ElectionLost {
        at: ServerId,
        peer: ServerId,
        conn: u64,
        timed_out: bool,
    },
    Dial(LeaderDialState),
    LinkBytes(LinkEnd),
    LinkEnded {
        at: LinkEnd,
        incarnation: u64,
    },
    /// A link has carried the bytes before a flush mark.
    Flushed {
        at: LinkEnd,
        incarnation: u64,
    },
    /// A host retransmits on a link whose other end is gone.
    Retransmit(Retransmission),
    /// The next step of a snapshot that is sent to a learner.
    SnapshotPart {
        at: LinkEnd,
        incarnation: u64,
    },
    /// A host has accepted a connection that its process has yet to accept.
    Accept {
        at: LinkEnd,
        incarnation: u64,
    },
    ToServer {
        at: Connection,
        input: ClientInput,
    },
    ToClient {
        client: usize,
        serial: u64,
        sent_us: u64,
        bytes: Vec<u8>,
    },
    ClientDisconnect {
        client: usize,
        serial: u64,
    },
    ClientTurn(usize),
    CheckLiveness,
    CloseExpiredConnections,
    /// A server executes its pending `Ready`.
    ExecuteReady(ServerId),
    InjectFault,
    OperatorStep,
    /// The leader is requested to transfer its leadership to a chosen server.
    Transfer {
        repeats: bool,
    },
    /// The server is partitioned from all others.
    Isolate(ServerId),
    Start(ServerId),
    /// The server loses power, if it is running.
    PowerCut(ServerId),
    /// The server loses power and its database.
    LoseData(ServerId),
    /// One of the server's files is damaged.
    DamageFile(ServerId),
    /// All hosts lose power, this many times in a row.
    PowerCutAll(u64),
    /// The server briefly loses its leader.
    LoseLeader(ServerId),
    Resume(ServerId, u64),
    EndDegradation,
    /// The connections between two servers resume after a transient fault.
    ResumeLinks(ServerId, ServerId),
    /// The first server has tried the ports of the second.
    PortsProbed(ServerId, ServerId),
}

/// Deterministic simulation of an ensemble with its clients, network and faults.
pub struct World {
    pub(crate) plan: Plan,
    pub(crate) prng: Prng,
    pub(crate) now_us: u64,
    pub(crate) servers: Vec<SimServer>,
    pub(crate) clients: Vec<Client>,
    pub(crate) network: Network,
    pub(crate) election_ports: ElectionPorts,
    pub(crate) liveness: Liveness,
    pub(crate) profile: RunProfile,
    pub(crate) oracle: OracleGrant,
    pub(crate) operator: Operator,
    pub(crate) transfers: Transfers,
    pub(crate) session_expiry_times: ExpiryTimes,
    /// The server that is half broken, if any.
    pub(crate) degraded: Option<(ServerId, Degradation)>,
    pub(crate) checks: CheckerState,
    pub(crate) trace_log: String,
    /// True once the fault phase has ended.
    pub(crate) is_fault_phase_over: bool,
    /// True once the clients close their sessions and stop reconnecting.
    pub(crate) are_clients_closing: bool,
    event_schedule: BinaryHeap<Reverse<(u64, u64)>>,
    events: hashbrown::HashMap<u64, Event>,
    next_event: u64,
    next_conn: u64,
}

/// Virtual time at which a run starts, in µs.
pub(crate) const START_US: u64 = 1_000_000;
/// Time within which the servers must converge at the end of a run.
const CONVERGENCE_TIMEOUT_MS: u64 = 120_000;
/// How long the clients continue after all faults have been healed.
const FAULT_FREE_MS: u64 = 15_000;
/// Salt that separates the choice of idle clients from the seed's other random streams.
const IDLE_CLIENTS_PRNG_SALT: u64 = 0x6964_6c65;

impl World {
    /// Creates the initial state of the run that `plan` describes.
    #[must_use]
    pub fn new(plan: Plan) -> Self {
        let mut prng = Prng::new(plan.seed);
        let profile = RunProfile::draw(&mut prng).with_random_feature(plan.seed);
        let count = usize::try_from(prng.between(2, 6)).expect("at most 6");
        let network = Network::new(prng.fork());
        let mut world = Self::from_parts(plan, prng, profile, count, network);
        let mut idleness = Prng::new(plan.seed ^ IDLE_CLIENTS_PRNG_SALT);
        for client in &mut world.clients[1..] {
            client.only_pings_and_locks = idleness.one_in(3);
        }
        world
    }

    /// Creates a world with the given profile, number of clients and network.
    pub(crate) fn from_parts(
        plan: Plan,
        mut prng: Prng,
        profile: RunProfile,
        clients: usize,
        network: Network,
    ) -> Self {
        let settings = Settings::initial(&profile);
        let servers: Vec<_> = profile
            .servers()
            .map(|id| SimServer::new(id, settings))
            .collect();
        if plan.mutation == Mutation::NoDirectorySync {
            for server in &servers {
                server.disk.skip_directory_fsyncs();
            }
        }

        let clients = (0..clients)
            .map(|number| Client::new(number, prng.fork(), &profile))
            .collect();
        Self {
            plan,
            prng,
            now_us: START_US,
            servers,
            clients,
            network,
            election_ports: ElectionPorts::default(),
            liveness: Liveness::new(profile.view.verifier().clone()),
            operator: Operator::new(plan.seed, &profile),
            transfers: Transfers::new(plan.seed),
            session_expiry_times: ExpiryTimes::new(),
            profile,
            oracle: OracleGrant::default(),
            degraded: None,
            checks: CheckerState::default(),
            trace_log: String::new(),
            is_fault_phase_over: false,
            are_clients_closing: false,
            event_schedule: BinaryHeap::new(),
            events: hashbrown::HashMap::new(),
            next_event: 0,
            next_conn: 0,
        }
    }

    /// Runs all phases: faults, healing, fault-free operation and the final checks. A slow
    /// recovery ends the faults early, and any other violation ends the run. A server that panics on
    /// one of its own invariants counts as a violation.
    #[must_use]
    pub fn run(mut self) -> Outcome {
        let result = catch_unwind(AssertUnwindSafe(|| self.run_phases()));
        if let Err(panic) = result {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|&text| text.to_owned()));
            self.checks.on_client_violation(crate::Violation {
                rule: "CheckDuringAction",
                evidence: text.unwrap_or_default(),
            });
        }
        Outcome {
            seed: self.plan.seed,
            coverage: self.checks.coverage(),
            checks: self.checks,
            view: self.profile.view,
            record: self.trace_log,
        }
    }

    fn run_phases(&mut self) {
        for index in 0..self.servers.len() {
            let id = self.servers[index].id;
            let at = match self.profile.late_starting_server == Some(id) {
                true => self.prng.between(15_000_000, 40_000_000),
                false => self.prng.below(300_000),
            };
            self.schedule(at, Event::Start(id));
        }
        for client in 0..self.clients.len() {
            let at = self.prng.below(1_000_000);
            self.schedule(at, Event::ClientTurn(client));
        }

        self.schedule(2_000_000, Event::InjectFault);
        if self.operator.is_present {
            self.draw_initial_settings();
            self.schedule(2_000_000, Event::OperatorStep);
        }
        self.schedule_transfer();
        self.schedule(0, Event::CheckLiveness);
        self.schedule(1_000_000, Event::CloseExpiredConnections);

        let end_of_faults = self.now_us + self.plan.trouble_ms * 1000;
        self.run_until(end_of_faults, |world| !world.checks.violations().is_empty());

        self.heal_everything();
        let end_of_workload = self.now_us + FAULT_FREE_MS * 1000;
        self.run_until(end_of_workload, |_| false);
        let limit = self.now_us + CONVERGENCE_TIMEOUT_MS * 1000;
        self.run_until(limit, |world| !world.operator.has_final_task());

        self.end_degradation();
        self.are_clients_closing = true;
        let limit = self.now_us + CONVERGENCE_TIMEOUT_MS * 1000;
        let converged = self.run_until(limit, Self::has_converged);
        self.run_final_checks(converged);
    }

    /// Handles events until `end_us`, a safety violation, or `is_done`. Returns true only in the
    /// last case.
    pub(crate) fn run_until(&mut self, end_us: u64, is_done: impl Fn(&Self) -> bool) -> bool {
        while self.checks.is_safe() {
            if is_done(self) {
                return true;
            }
            let Some(Reverse((at, id))) = self.event_schedule.pop() else {
                return false;
            };
            if at > end_us {
                self.event_schedule.push(Reverse((at, id)));
                self.now_us = self.now_us.max(end_us);
                return false;
            }
            self.now_us = self.now_us.max(at);
            let event = self
                .events
                .remove(&id)
                .expect("a queued event is stored until its time");
            self.handle(event);
        }
        false
    }

    /// Returns the servers that must converge: all but those that were reported as kept out.
    fn admitted_servers(&self) -> impl Iterator<Item = &SimServer> {
        let is_reported = self.checks.has_violated("KeptOut");
        let is_in_conflict = |process: &Process| {
            process.zk.data_status().report().reason.state() == DataState::Conflict
                || self.is_kept_out_by_id(process)
        };
        let servers = self.servers.iter();
        servers.filter(move |it| !is_reported || !it.process.as_ref().is_some_and(is_in_conflict))
    }

    /// Returns true if the server does not serve, and one that does has another ensemble id. A server
    /// without a vote may get no message that shows this.
    fn is_kept_out_by_id(&self, process: &Process) -> bool {
        let id = |it: &Process| it.zk.data_status().facts().ensemble_id.clone();
        let running = self.servers.iter().filter_map(|it| it.process.as_ref());
        let mut serving = running.filter(|it| it.zk.is_tree_committed());
        !process.zk.is_tree_committed()
            && serving.any(|other| are_different_ids(id(process).as_ref(), id(other).as_ref()))
    }

    /// Returns true if all servers are serving at the same zxid and all clients have disconnected.
    fn has_converged(&self) -> bool {
        let mut zxids = self.admitted_servers().map(|server| {
            let process = server.process.as_ref()?;
            let serving =
                process.zk.is_tree_committed() && process.batches_awaiting_fsync.is_empty();
            serving.then(|| process.zk.tree().read().last_processed_zxid())
        });
        let Some(Some(first)) = zxids.next() else {
            return false;
        };
        zxids.all(|zxid| zxid == Some(first))
            && self
                .clients
                .iter()
                .all(|client| client.connection.is_none())
    }

    fn run_final_checks(&mut self, mut converged: bool) {
        if !self.checks.is_safe() {
            return;
        }

        let is_kept_out = |server: &&SimServer| {
            (server.process.as_ref()).is_some_and(|process| self.is_kept_out_by_id(process))
        };
        if let Some(id) = self
            .servers
            .iter()
            .find(is_kept_out)
            .map(|server| server.id)
        {
            self.report_server(id, "KeptOut", "has another ensemble id than the quorum");
            converged = self.has_converged();
        }

        if !converged {
            let states: Vec<_> = self
                .servers
                .iter()
                .map(|server| {
                    let state = server.process.as_ref().map(|process| {
                        (
                            process.peer.state(),
                            process.peer.zab_state(),
                            process.zk.tree().read().last_processed_zxid(),
                        )
                    });
                    (server.id, state)
                })
                .collect();
            self.checks.on_client_violation(crate::Violation {
                rule: "Convergence",
                evidence: format!(
                    "the servers have not converged {CONVERGENCE_TIMEOUT_MS} ms after healing: \
                     {states:?}"
                ),
            });
            return;
        }

        let servers: Vec<_> = self
            .admitted_servers()
            .filter_map(|server| Some((server.id, Arc::clone(&server.process.as_ref()?.zk))))
            .collect();
        let trees = Vec::from_iter(servers.iter().map(|(id, zk)| (*id, zk.tree().read())));
        let trees: Vec<_> = trees.iter().map(|(id, tree)| (*id, &**tree)).collect();
        self.checks.finish(&trees);
    }

    pub(crate) fn schedule(&mut self, delay_us: u64, event: Event) {
        self.schedule_at(self.now_us + delay_us, event);
    }

    pub(crate) fn schedule_at(&mut self, at_us: u64, event: Event) {
        let id = self.next_event;
        self.next_event += 1;
        self.events.insert(id, event);
        self.event_schedule
            .push(Reverse((at_us.max(self.now_us), id)));
    }

    /// Returns the current time on the given server's clocks.
    pub(crate) fn now_at(&self, id: ServerId) -> Now {
        let server = self.servers.iter().find(|server| server.id == id);
        let ahead_ms = server.map_or(0, |server| server.clock_ahead_ms);
        Now {
            instant: Instant(self.now_us / 1000),
            wall_ms: 1_700_000_000_000 + (self.now_us / 1000).cast_signed() + ahead_ms,
        }
    }

    /// Appends a line to the run's record, which is used to debug a failing seed.
    pub(crate) fn trace(&mut self, message: std::fmt::Arguments<'_>) {
        let _ = writeln!(
            self.trace_log,
            "{:>12.3} {message}",
            scripted::since_start_ms(self.now_us)
        );
    }

    pub(crate) fn server(&mut self, id: ServerId) -> &mut SimServer {
        self.servers
            .iter_mut()
            .find(|server| server.id == id)
            .expect("events name servers that exist")
    }

    pub(crate) fn is_up(&self, id: ServerId) -> bool {
        self.servers
            .iter()
            .any(|server| server.id == id && server.process.is_some())
    }

    pub(crate) fn next_conn_id(&mut self) -> ConnId {
        self.next_conn += 1;
        ConnId(self.next_conn)
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Start(id) => self.start(id),
            Event::Resume(id, incarnation) => self.resume(id, incarnation),
            Event::InjectFault => self.inject_random_fault(),
            Event::OperatorStep => self.operate(),
            Event::Transfer { repeats } => {
                self.request_transfer();
                if repeats {
                    self.schedule_transfer();
                }
            }
            Event::Isolate(id) => self.isolate(id),
            Event::ClientTurn(client) => self.client_turn(client),
            Event::CheckLiveness => self.check_liveness(),
            Event::CloseExpiredConnections => self.close_expired_connections(),
            Event::ExecuteReady(id) => {
                if !self.is_paused(id) {
                    self.execute_ready(id);
                }
            }
            Event::PowerCut(id) => {
                if !self.is_fault_phase_over {
                    self.power_cut(id);
                }
            }
            Event::LoseData(id) => {
                if !self.is_fault_phase_over {
                    self.power_cut_and_lose_database(id);
                }
            }
            Event::DamageFile(id) => {
                if !self.is_fault_phase_over {
                    self.damage_one_file(id);
                }
            }
            Event::PortsProbed(id, sid) => self.on_ports_probed(id, sid),
            Event::EndDegradation => self.end_degradation(),
            Event::ResumeLinks(a, b) => self.resume_links(a, b),
            Event::LoseLeader(id) => self.lose_leader_of(id),
            Event::PowerCutAll(times) => self.cut_all_power_repeatedly(times),
            Event::ToServer { at, input: said } => self.on_client_input(at, said),
            Event::ToClient {
                client,
                serial,
                sent_us,
                bytes,
            } => self.on_bytes_at_client(client, serial, sent_us, &bytes),
            Event::ClientDisconnect { client, serial } => {
                self.on_client_disconnected(client, serial)
            }
            event => self.handle_server_event(event),
        }
    }

    fn inject_random_fault(&mut self) {
        if self.is_fault_phase_over {
            return;
        }
        let pause_us = self.prng.between(200_000, 6_000_000);
        self.schedule(pause_us, Event::InjectFault);
        let ids: Vec<_> = self.servers.iter().map(|server| server.id).collect();
        let leader = self.leader();
        let fault = match self.next_to_diverge(leader) {
            Some(id) => Fault::Diverge(id),
            None if self.may_degrade() && self.prng.one_in(4) => {
                let highest = ids[self.profile.voters() - 1];
                let targets = [leader.unwrap_or(highest), highest, *self.prng.pick(&ids)];
                Fault::Degrade(*self.prng.pick(&targets), Degradation::draw(&mut self.prng))
            }
            None if self.plan.seed % 3 == 2 && self.prng.one_in(3) => {
                self.draw_transient_fault(&ids)
            }
            None => faults::draw(&mut self.prng, &ids, &self.profile, leader),
        };
        self.trace(format_args!("fault {fault:?}"));
        self.checks.coverage.faults += 1;
        self.inject(fault);
    }

    fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::PowerCut(group) => group.into_iter().for_each(|id| self.power_cut(id)),
            Fault::Kill(id) => self.kill(id),
            Fault::Stop(group) => group.into_iter().for_each(|id| self.begin_stop(id)),
            Fault::FillDiskAtStart(id) => self.fill_disk_at_next_start(id),
            Fault::Pause(id) => {
                let pause_us = self.prng.between(10_000, 9_000_000);
                self.pause(id, pause_us);
            }
            Fault::SleepCutOff(id) => {
                let pause_us = self.prng.between(100_000, 6_000_000);
                self.pause(id, pause_us);
                self.partition(&[id], Directions::BOTH);
            }
            Fault::Usurp(id) => {
                if self.prng.one_in(3) {
                    let pause_us = self.prng.between(100_000, 3_000_000);
                    self.pause(id, pause_us);
                }
                self.partition(&[id], Directions::BOTH);
                self.disconnect_silently(id);
            }
            Fault::SetClock(id, ahead_ms) => self.server(id).clock_ahead_ms = ahead_ms,
            Fault::Rot(id) => self.damage_files(id),
            Fault::DamageFile(id) => self.damage_one_file(id),
            Fault::LoseData(id) => self.power_cut_and_lose_database(id),
            Fault::Diverge(id) => self.server(id).will_diverge = true,
            Fault::Purge(id) => self.purge(id),
            Fault::Partition {
                group,
                outwards,
                inwards,
            } => self.partition(&group, Directions { outwards, inwards }),
            Fault::Split(parts) => parts
                .iter()
                .for_each(|part| self.partition(part, Directions::BOTH)),
            Fault::Blackouts(times) => self.cut_all_power_repeatedly(times),
            Fault::FailSync(id) => {
                let n = self.prng.below(20);
                self.server(id).disk.fail_after_n_fsyncs(n);
            }
            Fault::CutInSync(id) => self.server(id).disk.lose_power_in_fsync(),
            Fault::FillDisk(id) => {
                let bytes = usize::try_from(self.prng.below(40_000)).expect("a small number");
                self.server(id).disk.fill_up_after(bytes);
            }
            Fault::SlowDisk(id) => {
                let end = self.now_us + self.prng.between(1_000_000, 12_000_000);
                self.server(id).slow_until_us = end;
            }
            Fault::Degrade(id, degradation) => self.degrade(id, degradation),
            Fault::Transient(fault, duration_us) => self.inject_transient(&fault, duration_us),
            Fault::CutClients(group) => {
                for id in group {
                    self.disconnect_clients_of(id, 2_000);
                }
            }
            Fault::HandOver(id) => {
                if !self.is_paused(id) {
                    self.step(id, Input::HandOver);
                }
            }
            Fault::Heal => self.heal_network(),
        }
    }

    /// Kills the leader for a short time, or breaks only the links of `id` while the other servers'
    /// disks are slow.
    fn lose_leader_of(&mut self, id: ServerId) {
        let Some(leader) = self.leader().filter(|_| !self.is_fault_phase_over) else {
            return;
        };
        self.trace(format_args!("n{id} is to lose its leader n{leader}"));
        self.liveness.restart(self.now_us);
        if self.prng.one_in(2) {
            self.kill(leader);
            let down_us = self.prng.below(200_000);
            return self.schedule(down_us, Event::Start(leader));
        }
        for end in self.network.ends_of(id) {
            self.break_link(end);
        }
        for other in self.servers.iter_mut().filter(|other| other.id != id) {
            other.slow_until_us = other.slow_until_us.max(self.now_us + 100_000);
        }
    }

    pub(crate) fn pause(&mut self, id: ServerId, pause_us: u64) {
        let server = self.server(id);
        server.paused = true;
        let incarnation = server.incarnation;
        self.schedule(pause_us, Event::Resume(id, incarnation));
    }

    /// Cuts the power of all hosts `times` times, each time while they recover from the previous
    /// cut.
    fn cut_all_power_repeatedly(&mut self, times: u64) {
        if self.is_fault_phase_over {
            return;
        }
        let ids: Vec<_> = self.servers.iter().map(|s| s.id).collect();
        for id in ids {
            self.power_cut(id);
            let down_us = self.prng.between(1_000, 300_000);
            self.schedule(down_us, Event::Start(id));
        }
        if times > 1 {
            let up_us = self.prng.between(100_000, 2_000_000);
            self.schedule(up_us, Event::PowerCutAll(times - 1));
        }
    }

    pub(crate) fn partition(&mut self, group: &[ServerId], blocked: Directions) {
        let others: Vec<_> = self
            .servers
            .iter()
            .map(|s| s.id)
            .filter(|id| !group.contains(id))
            .collect();
        for &inside in group {
            for &outside in &others {
                if blocked.outwards {
                    self.network.block(inside, outside);
                }
                if blocked.inwards {
                    self.network.block(outside, inside);
                }
            }
        }
    }

    pub(crate) fn heal_network(&mut self) {
        for end in self.network.heal() {
            self.break_link(end);
        }
        for ((from, to), bytes) in self.network.take_held_messages() {
            self.schedule_election_message(from, to, bytes);
        }
        // Deliver the bytes that the partition held back.
        let ends: Vec<_> = self
            .servers
            .iter()
            .flat_map(|s| self.network.ends_of(s.id))
            .collect();
        for end in ends {
            self.schedule(1_000, Event::LinkBytes(end));
        }
    }

    fn heal_everything(&mut self) {
        self.is_fault_phase_over = true;
        self.network.disable_message_loss();
        self.trace(format_args!("everything heals"));
        self.heal_network();
        for index in 0..self.servers.len() {
            self.servers[index].slow_until_us = 0;
            self.servers[index].will_diverge = false;
            let (id, incarnation) = (self.servers[index].id, self.servers[index].incarnation);
            self.servers[index].disk.simulate_process_crash();
            if self.servers[index].process.is_none() {
                self.schedule(10_000, Event::Start(id));
            } else {
                self.schedule(1_000, Event::Resume(id, incarnation));
            }
        }
    }

    /// Returns a server that considers itself the leader, if there is one.
    pub(crate) fn leader(&self) -> Option<ServerId> {
        let leads = |s: &&SimServer| {
            let process = s.process.as_ref();
            process.is_some_and(|p| p.peer.zab_leader().is_some())
        };
        self.servers.iter().find(leads).map(|s| s.id)
    }

    /// Steps a server's peer, and executes the resulting `Ready`.
    pub(crate) fn step(&mut self, id: ServerId, input: Input) {
        self.step_without_ready(id, input);
        self.execute_ready(id);
    }

    /// Steps a server's peer, unless the input only concerns the ensemble id.
    pub(crate) fn step_without_ready(&mut self, id: ServerId, input: Input) {
        let now = self.now_at(id);
        if let Some(process) = &mut self.server(id).process
            && process.identity.screen(&input)
        {
            process.peer.step(now, input);
        }
        self.execute_identity_actions(id);
    }

    /// Allocates the id of a link that the server accepts.
    pub(crate) fn next_link_id(&mut self, id: ServerId) -> Option<LinkId> {
        let process = self.server(id).process.as_mut()?;
        process.next_link += 1;
        Some(LinkId(process.next_link))
    }
}
