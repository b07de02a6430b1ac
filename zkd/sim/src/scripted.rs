//! Scripted runs for textbook scenarios. There are no random faults, all delays are constant, and
//! the servers' events form a readable transcript.

use zkd_proto::event::{PeerEvent, ServerState};
use zkd_proto::ids::{ServerId, Zxid};
use zkd_proto::prng::Prng;

use crate::driver_bugs::Mutation;
use crate::faults::Directions;
use crate::network::Network;
use crate::profile::RunProfile;
use crate::world::{Plan, START_US, World};

/// Simulated ensemble in which only the scripted actions happen.
pub struct ScriptedEnsemble {
    world: World,
}

impl ScriptedEnsemble {
    /// Creates an ensemble with this number of voters, none of them started, and one client.
    #[must_use]
    pub fn new(voters: u64) -> Self {
        let plan = Plan {
            seed: 0,
            mutation: Mutation::None,
            trouble_ms: 0,
            serves_within_ms: u64::MAX / 1_000_000,
            tells_votes: false,
            scripted: true,
        };
        let mut prng = Prng::new(0);
        let network = Network::fault_free(prng.fork());
        Self {
            world: World::from_parts(plan, prng, RunProfile::fault_free(voters), 1, network),
        }
    }

    /// Adds a line of commentary to the transcript.
    pub fn annotate(&mut self, line: &str) {
        self.world.trace_log.push_str("\n# ");
        self.world.trace_log.push_str(line);
        self.world.trace_log.push('\n');
    }

    /// Starts a server from the contents of its disk.
    pub fn start(&mut self, id: i64) {
        self.world.start(ServerId(id));
    }

    /// Kills a server's process. Its files keep all written data.
    pub fn kill(&mut self, id: i64) {
        self.world.kill(ServerId(id));
    }

    /// Blocks all traffic that a server sends.
    pub fn block_outgoing_traffic(&mut self, id: i64) {
        self.world
            .trace(format_args!("all packets from n{id} are dropped"));
        self.world.partition(&[ServerId(id)], Directions::OUTWARDS);
    }

    /// Heals all partitions.
    pub fn heal(&mut self) {
        self.world.trace(format_args!("the network is healed"));
        self.world.heal_network();
    }

    /// Runs the simulation for `ms` virtual milliseconds.
    pub fn run_ms(&mut self, ms: u64) {
        let end_us = self.world.now_us + ms * 1_000;
        self.world.run_until(end_us, |_| false);
    }

    /// Makes the client send a create request to a server, connecting first if necessary. Does not
    /// wait for the response.
    ///
    /// # Panics
    /// If the client gets no session within 10 virtual seconds.
    pub fn send_create_request(&mut self, id: i64, path: &str) {
        let end_us = self.world.now_us + 10_000_000;
        while self.world.clients[0]
            .connection
            .is_none_or(|at| at.server.0 != id)
            || !self.world.clients[0].is_attached()
        {
            assert!(
                self.world.now_us < end_us,
                "server {id} did not grant a session within 10 s"
            );
            if self.world.clients[0].connection.is_none() {
                self.world.connect_to(0, ServerId(id));
            } else if self.world.clients[0].is_attached() {
                self.world.close_from_client_side(0);
            }
            self.run_ms(10);
        }
        self.world
            .trace(format_args!("c0 asks n{id} to create {path}"));
        let bytes = self.world.clients[0].create(path, 0);
        self.world.send_client_bytes(0, bytes);
    }

    /// Returns the state of a server, or `None` if it is down.
    #[must_use]
    pub fn state(&self, id: i64) -> Option<ServerState> {
        let server = self.world.servers.iter().find(|s| s.id.0 == id)?;
        Some(server.process.as_ref()?.peer.state())
    }

    /// Returns true if a server's data tree contains `path`.
    #[must_use]
    pub fn has_znode(&self, id: i64, path: &str) -> bool {
        let server = self.world.servers.iter().find(|s| s.id.0 == id);
        server
            .and_then(|server| server.process.as_ref())
            .is_some_and(|process| process.zk.tree().read().node(path).is_some())
    }

    /// Returns the transcript of all events in order, with virtual times in ms.
    ///
    /// # Panics
    /// If a checker found a violation.
    #[must_use]
    pub fn transcript(self) -> String {
        let violations = self.world.checks.violations();
        assert!(violations.is_empty(), "{violations:?}");
        self.world.trace_log
    }
}

/// Converts a virtual time to milliseconds since the start of the run.
pub(crate) fn since_start_ms(now_us: u64) -> f64 {
    (now_us - START_US) as f64 / 1_000.0
}

/// Formats an event for the transcript.
pub(crate) fn describe(event: &PeerEvent) -> String {
    let zxid = |number: i64| Zxid(number);
    match event {
        PeerEvent::State { state, reason } => {
            format!("is {} ({reason})", format!("{state:?}").to_uppercase())
        }
        PeerEvent::Vote {
            round,
            leader,
            zxid: last,
            epoch,
        } if *leader > 0 => format!(
            "votes for {leader}: epoch {epoch}, zxid {}, round {round}",
            zxid(*last)
        ),
        PeerEvent::Vote { round, .. } => format!("has no vote, round {round}"),
        PeerEvent::Elected {
            leader,
            votes,
            early,
            ..
        } => {
            let why = if *early {
                "all reachable voters agree"
            } else {
                "a quorum agrees"
            };
            format!("sees {leader} elected after {votes} notifications: {why}")
        }
        PeerEvent::EpochProposed { epoch } => format!("accepts epoch {epoch}"),
        PeerEvent::EpochEstablished { epoch } => format!("enters epoch {epoch}"),
        PeerEvent::Sync {
            learner,
            mode,
            from,
            to,
        } => {
            let mode = format!("{mode:?}").to_uppercase();
            format!(
                "synchronizes {learner} by {mode} from {} to {}",
                zxid(*from),
                zxid(*to)
            )
        }
        PeerEvent::Established { epoch } => format!("sees epoch {epoch} established"),
        PeerEvent::Serving {
            state, zxid: last, ..
        } => {
            let state = format!("{state:?}").to_uppercase();
            format!("serves as {state} from {}", zxid(*last))
        }
        PeerEvent::FirstCommit { zxid: first } => {
            format!("commits its first transaction, {}", zxid(*first))
        }
        PeerEvent::SteppedDown { state, reason } => {
            let state = format!("{state:?}").to_uppercase();
            format!("is no longer {state} ({reason})")
        }
        PeerEvent::NotServing { reason } => format!("stops serving ({reason})"),
        event => format!("{event:?}"),
    }
}
