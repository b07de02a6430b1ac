//! Liveness as a bound: a quorum whose members run, and reach one another, has a leader and serves soon.
//!
//! Time that no server can know to be lost does not count: whoever is with a leader that was cut off, or has hung,
//! has to wait until the silence is too long. Waiting for a server that never led is no excuse.

use std::collections::BTreeSet;

use super::Violation;
use super::network::End;
use super::server::TICK_MS;
use super::world::{Event, World};
use crate::ids::ServerId;
use crate::quorum::{QuorumVerifier, View};

/// How often it is looked.
const EVERY_US: u64 = 100_000;
/// How much longer it may take if a silence has to be noticed first: the longest limit that the servers have.
const SILENCE_US: u64 = 10 * TICK_MS * 1_000;

/// What is known of the quorum that ought to serve.
#[derive(Debug)]
pub(super) struct Liveness {
    /// Of the newest ensemble that is in force anywhere.
    pub(super) version: i64,
    verifier: QuorumVerifier,
    /// Who could serve together, and since when.
    quorum: BTreeSet<ServerId>,
    since_us: u64,
    /// Since when it is idle without waiting for somebody whose silence has to be noticed.
    unexcused_since_us: u64,
}

impl Liveness {
    pub(super) fn new(verifier: QuorumVerifier) -> Self {
        Self {
            version: 0,
            verifier,
            quorum: BTreeSet::new(),
            since_us: 0,
            unexcused_since_us: 0,
        }
    }

    /// A server goes by this ensemble; says whether it is the first to.
    pub(super) fn on_view(&mut self, view: &View) -> bool {
        let is_new = view.version() > self.version;
        if is_new {
            self.version = view.version();
            self.verifier = view.verifier().clone();
        }
        is_new
    }

    /// Somebody is gone, and perhaps has just been elected: that silence has to be noticed, too.
    pub(super) fn on_loss(&mut self, now_us: u64) {
        self.since_us = now_us;
    }
}

impl World {
    /// Looks whether a quorum has been idle for too long.
    pub(super) fn watch_liveness(&mut self) {
        self.after(EVERY_US, Event::WatchLiveness);
        let quorum = self.live_quorum();
        let changes = self.servers.iter().any(|server| {
            server.views.as_ref().is_some_and(|kept| {
                kept.next
                    .as_ref()
                    .is_some_and(|next| next.version() > self.liveness.version)
            })
        });
        let fine = quorum.is_empty() || changes || self.is_served(&quorum);
        if fine || quorum != self.liveness.quorum {
            self.liveness.quorum = quorum;
            self.liveness.since_us = self.now_us;
            self.liveness.unexcused_since_us = self.now_us;
            return;
        }
        if self.waits_for_lost(&quorum) || self.has_lost_links(&quorum) {
            self.liveness.unexcused_since_us = self.now_us;
        }
        let within_us = self.plan.serves_within_ms * 1_000 + self.network.patience_us();
        let idle_us = self.now_us - self.liveness.since_us;
        let unexcused_us = self.now_us - self.liveness.unexcused_since_us;
        if unexcused_us > within_us || idle_us > within_us + SILENCE_US {
            let states: Vec<_> = self
                .servers
                .iter()
                .filter_map(|server| {
                    let process = server.process.as_ref()?;
                    Some((server.id, process.peer.state(), process.leader))
                })
                .collect();
            self.checks.on_client_violation(Violation {
                rule: "Liveness",
                evidence: format!(
                    "{quorum:?} run and reach one another for {} ms, and nobody serves: {states:?}",
                    idle_us / 1_000
                ),
            });
        }
    }

    /// Servers that run, have a vote to give, and all reach one another, if they are a quorum.
    fn live_quorum(&self) -> BTreeSet<ServerId> {
        let runs = |id: ServerId| {
            let server = self.servers.iter().find(|server| server.id == id);
            server.is_some_and(|server| {
                server.process.is_some()
                    && !server.paused
                    && !server.lost_its_data
                    // A server that knows of a change but not of its end needs both ensembles.
                    && server.views.as_ref().map_or(0, |kept| kept.view.version()) == self.liveness.version
                    && server.slow_until_us <= self.now_us
            })
        };
        let live = self.liveness.verifier.voters().iter().copied();
        let live: Vec<_> = live.filter(|id| runs(*id)).collect();
        let together = |a, b| self.network.are_joined(a, b);
        live.iter()
            .map(|&one| {
                let near = live.iter().copied().filter(|other| together(one, *other));
                near.collect::<BTreeSet<_>>()
            })
            .find(|near| {
                self.liveness.verifier.contains_quorum(near)
                    && near.iter().all(|a| near.iter().all(|b| together(*a, *b)))
                    && self.has_sound_copy(near)
            })
            .unwrap_or_default()
    }

    /// One of them can lead all the others. If the only one that has the newest txns has znodes that differ from what these
    /// made of its leader's, it may not lead, and nobody else may lead it: they wait for a server that has both.
    fn has_sound_copy(&self, group: &BTreeSet<ServerId>) -> bool {
        let members = self.servers.iter().filter(|s| group.contains(&s.id));
        let known: Vec<_> = members
            .filter_map(|server| {
                let tree = server.process.as_ref()?.zk.tree().read();
                Some((tree.last_processed_zxid(), !server.differs))
            })
            .collect();
        let newest = known.iter().map(|(zxid, _)| *zxid).max();
        known
            .iter()
            .any(|(zxid, sound)| *sound && Some(*zxid) == newest)
            || known.iter().all(|(_, sound)| *sound)
    }

    /// One of them leads so many of the others that a write is committed, and has a number for it. Nobody is asked to hurry whose
    /// disk is slow, but it may serve with them.
    fn is_served(&self, quorum: &BTreeSet<ServerId>) -> bool {
        let is_slow = |id| {
            let server = self.servers.iter().find(|server| server.id == id);
            server.is_some_and(|server| server.slow_until_us > self.now_us && !server.paused)
                && quorum.iter().all(|one| self.network.are_joined(*one, id))
        };
        self.servers.iter().any(|server| {
            let process = server.process.as_ref();
            let process = process.filter(|process| process.zk.is_settled());
            let Some(leader) = process.and_then(|process| process.peer.leading()) else {
                return false;
            };
            if leader.next_zxid().is_none() {
                return false;
            }
            let learners = leader.learners();
            let follows = |id| learners.iter().any(|l| l.sid == id && l.synced);
            self.liveness.verifier.is_quorum(|id| {
                (quorum.contains(&id) || is_slow(id)) && (id == server.id || follows(id))
            })
        })
    }

    /// One of them has a quorum link that is over, or leads to a server that is not with them, and cannot have noticed yet.
    /// Whoever was not told an epoch yet, and hears from the one that it elected that it looks for a leader, has noticed.
    fn has_lost_links(&self, quorum: &BTreeSet<ServerId>) -> bool {
        quorum.iter().any(|&server| {
            let known = self.servers.iter().find(|known| known.id == server);
            let process = known.and_then(|known| known.process.as_ref());
            let process = process.filter(|process| {
                process.is_led
                    || !process
                        .leader
                        .is_some_and(|leader| quorum.contains(&leader))
            });
            let links = process
                .into_iter()
                .flat_map(|process| process.decoders.keys());
            links
                .map(|&link| self.network.peer_of(End { server, link }))
                .any(|other| other.is_none_or(|other| !quorum.contains(&other.server)))
        })
    }

    /// One of them is with a leader that is gone, and cannot have noticed: it fell silent, and had led or is cut off.
    fn waits_for_lost(&self, quorum: &BTreeSet<ServerId>) -> bool {
        let leaders = self.servers.iter().filter_map(|server| {
            let process = server.process.as_ref();
            process
                .filter(|_| quorum.contains(&server.id))
                .and_then(|process| process.leader)
        });
        leaders
            .filter(|leader| !quorum.contains(leader))
            .any(|leader: ServerId| {
                let server = self.servers.iter().find(|server| server.id == leader);
                let process = server.and_then(|server| server.process.as_ref());
                process.is_none_or(|process| process.peer.leading().is_some())
                    || quorum
                        .iter()
                        .any(|id| !self.network.are_joined(*id, leader))
            })
    }
}
