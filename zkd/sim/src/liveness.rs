//! Checks bounded liveness: a quorum of running, connected servers must elect a leader and serve
//! soon.
//!
//! A silent leader must be replaced within the same time as a dead one, and one half-broken server
//! must not delay a dead one's replacement. If it is elected after a silent leader, the two failures
//! are detected one after the other. The wait for a timeout is excused only for a learner that
//! cannot detect the silence early, because it has no heartbeat link yet.

use std::collections::BTreeSet;

use zkd_proto::ids::{ServerId, Zxid};
use zkd_state::quorum::{QuorumVerifier, View};

use crate::Violation;
use crate::network::LinkEnd;
use crate::server::{SimServer, TICK_MS};
use crate::world::{Event, World};

/// Interval between liveness checks.
const CHECK_INTERVAL_US: u64 = 100_000;
/// Extra time allowed if a failure must first be detected by timeout: the servers' longest timeout.
const DETECTION_US: u64 = 10 * TICK_MS * 1_000;
/// Time that the servers need to detect that an elected server cannot lead.
const ATTEMPT_US: u64 = 1_000_000;

/// State of the liveness check: the quorum that should be serving, and since when.
#[derive(Debug)]
pub(crate) struct Liveness {
    /// Version of the newest member list that any server has adopted.
    pub(crate) newest_config_version: i64,
    pub(crate) verifier: QuorumVerifier,
    /// The servers that could serve together. `waiting_since_us` is when their wait started.
    live_quorum: BTreeSet<ServerId>,
    waiting_since_us: u64,
    /// Since when the quorum has not served although it is not waiting for a timeout.
    able_to_serve_since_us: u64,
    /// Whether a half-broken server has been elected during this wait.
    has_elected_broken_server: bool,
    /// The newest commit of a congested leader at the last check.
    congested_commit: Option<Zxid>,
}

impl Liveness {
    pub(crate) fn new(verifier: QuorumVerifier) -> Self {
        Self {
            newest_config_version: 0,
            verifier,
            live_quorum: BTreeSet::new(),
            waiting_since_us: 0,
            able_to_serve_since_us: 0,
            has_elected_broken_server: false,
            congested_commit: None,
        }
    }

    /// Records that a server adopted `view`. Returns true if it is the first to do so.
    pub(crate) fn on_view(&mut self, view: &View) -> bool {
        let is_new = view.version() > self.newest_config_version;
        if is_new {
            self.newest_config_version = view.version();
            self.verifier = view.verifier().clone();
        }
        is_new
    }

    /// Excuses a delay that the simulator itself adds to a healthy server's work: a long fsync, or
    /// the round trip of a tiny window. The overall limit still applies.
    pub(crate) fn excuse(&mut self, delay_us: u64) {
        self.able_to_serve_since_us += delay_us;
    }

    /// Restarts the time limits after a commit, or after a server or link was lost. That server may
    /// just have been elected, and its loss must be detected too.
    pub(crate) fn restart(&mut self, now_us: u64) {
        self.waiting_since_us = now_us;
        self.able_to_serve_since_us = now_us;
    }
}

/// Returns whether a server has no transactions, if it runs.
fn is_empty(server: &SimServer) -> Option<bool> {
    let process = server.process.as_ref()?;
    Some(process.peer.zxid_with_tail() <= Zxid::ZERO)
}

impl World {
    /// Returns true if the leader is paused, and a server that has missed a restore does not know that
    /// yet. It would win the election, and acknowledged writes would be lost.
    fn must_wait_for_paused_leader(&self) -> bool {
        let running = || {
            self.servers
                .iter()
                .filter_map(|it| Some((it, it.process.as_ref()?)))
        };
        running().any(|(it, process)| it.paused && process.peer.zab_leader().is_some())
            && running().any(|(it, process)| {
                it.has_other_history && process.zk.data_status().facts().conflict_zxid.is_none()
            })
    }

    /// Reports a violation if a live quorum has not served for too long.
    pub(crate) fn check_liveness(&mut self) {
        self.schedule(CHECK_INTERVAL_US, Event::CheckLiveness);
        self.discard_data_with_lost_writes();
        self.recover_if_no_witness_is_left();
        self.check_no_needless_conflict();
        if self.profile.is_standalone {
            return;
        }

        let quorum = self.live_quorum();
        let is_reconfiguring = self.servers.iter().any(|server| {
            server.views.as_ref().is_some_and(|kept| {
                kept.next
                    .as_ref()
                    .is_some_and(|next| next.version() > self.liveness.newest_config_version)
            })
        });

        let processes = self
            .servers
            .iter()
            .filter_map(|server| server.process.as_ref());
        let leaders = processes.filter_map(|process| process.peer.zab_leader());
        let commit = leaders
            .filter(|leader| leader.is_congested())
            .map(|leader| leader.last_committed())
            .max();
        let before = std::mem::replace(&mut self.liveness.congested_commit, commit);

        let fine = quorum.is_empty()
            || is_reconfiguring
            || before.is_some() && commit > before
            || self.can_commit_writes(&quorum)
            || self.must_wait_for_paused_leader()
            || self.must_broken_server_run();
        if fine || quorum != self.liveness.live_quorum {
            self.liveness.live_quorum = quorum;
            self.liveness.waiting_since_us = self.now_us;
            self.liveness.able_to_serve_since_us = self.now_us;
            self.liveness.has_elected_broken_server = false;
            // A server may still be standing back after the failures that preceded this quorum.
            if !fine {
                self.liveness.excuse(self.raised_attempt_limit_us());
            }
            return;
        }

        if self.is_broken_server_elected()
            && !std::mem::replace(&mut self.liveness.has_elected_broken_server, true)
        {
            // Empty servers wait as long for a silent voter's data as for a silent leader.
            let is_first_fault = self.now_us - self.liveness.waiting_since_us < ATTEMPT_US
                && !self
                    .servers
                    .iter()
                    .all(|server| is_empty(server) != Some(false));
            let included_us = if is_first_fault { ATTEMPT_US } else { 0 };
            // Each of the two fsyncs that start an epoch may stay just within a raised limit.
            let limit_us = ATTEMPT_US + 2 * self.raised_attempt_limit_us();
            self.liveness.excuse(limit_us - included_us);
        }
        if self.waits_for_lost_leader(&quorum) || self.has_unnoticed_dead_links(&quorum) {
            self.liveness.able_to_serve_since_us = self.now_us + self.raised_attempt_limit_us();
        }

        let since_us = &mut self.liveness.able_to_serve_since_us;
        for process in self.servers.iter().flat_map(|server| &server.process) {
            *since_us = process.reads.needed_until_us.max(*since_us);
        }

        let within_us = self.plan.serves_within_ms * 1_000 + self.network.extra_election_time_us();
        let idle_us = self.now_us - self.liveness.waiting_since_us;
        let unexcused_us = (self.now_us).saturating_sub(self.liveness.able_to_serve_since_us);
        if unexcused_us > within_us || idle_us > within_us + DETECTION_US {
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
                    "{quorum:?} have been running and connected for {} ms, but none of them \
                     serves: {states:?}",
                    idle_us / 1_000
                ),
            });
            self.end_degradation();
        }
    }

    /// Returns by how much failed attempts since the last leader have raised their time limit.
    fn raised_attempt_limit_us(&self) -> u64 {
        let processes = self.servers.iter().filter_map(|it| it.process.as_ref());
        let limit_ms = processes.map(|it| it.peer.dial_limit_ms()).max();
        (limit_ms.unwrap_or_default() * 1_000).saturating_sub(ATTEMPT_US)
    }

    /// Returns true if a half-broken server has data and another voter may have none. It then
    /// does not stand back, because that voter may have lost acknowledged writes.
    fn must_broken_server_run(&self) -> bool {
        let is_broken = |server: &&SimServer| self.degradation_of(server.id).is_some();
        let mut voters = (self.servers.iter()).filter(|it| self.liveness.verifier.is_voter(it.id));
        self.servers.iter().find(is_broken).and_then(is_empty) == Some(false)
            && voters.any(|voter| voter.has_diverged || is_empty(voter) == Some(true))
    }

    fn is_broken_server_elected(&self) -> bool {
        self.servers.iter().any(|server| {
            let leader = (server.process.as_ref()).and_then(|process| process.peer.zab_leader());
            leader.is_some_and(|leader| !leader.is_established())
                && self.degradation_of(server.id).is_some()
        })
    }

    /// Returns a quorum of running voters that all reach each other, or an empty set if there is
    /// none.
    fn live_quorum(&self) -> BTreeSet<ServerId> {
        let runs = |id: ServerId| {
            let server = self.servers.iter().find(|server| server.id == id);
            server.is_some_and(|server| {
                // A server that has not seen the latest reconfiguration commit needs quorums of
                // both member lists.
                let config_version = server.views.as_ref().map_or(0, |kept| kept.view.version());
                let has_newest_config = config_version == self.liveness.newest_config_version;

                server.process.is_some()
                    && !server.paused
                    && !server.lost_its_data
                    && server.short_list.is_none()
                    && has_newest_config
                    && server.slow_until_us <= self.now_us
                    && self.degradation_of(id).is_none()
            })
        };

        let live = self.liveness.verifier.voters().iter().copied();
        let live: Vec<_> = live.filter(|id| runs(*id)).collect();
        let are_connected = |a, b| self.network.are_connected(a, b);
        live.iter()
            .map(|&voter| {
                let reachable = live
                    .iter()
                    .copied()
                    .filter(|other| are_connected(voter, *other));
                reachable.collect::<BTreeSet<_>>()
            })
            .find(|reachable| {
                self.liveness.verifier.contains_quorum(reachable)
                    && reachable
                        .iter()
                        .all(|a| reachable.iter().all(|b| are_connected(*a, *b)))
                    && self.has_member_able_to_lead(reachable)
                    && self.has_enough_witnesses(reachable)
            })
            .unwrap_or_default()
    }

    /// Returns false if `group` has to wait for further voters, because some of its members are new
    /// in an ensemble that has served.
    fn has_enough_witnesses(&self, group: &BTreeSet<ServerId>) -> bool {
        let witnesses = self.servers.iter().filter(|server| server.is_witness());
        let witnesses: BTreeSet<_> = witnesses.map(|server| server.id).collect();
        let is_absent = |id| !witnesses.contains(&id) || !group.contains(&id);
        witnesses.is_empty() || !self.liveness.verifier.is_quorum(is_absent)
    }

    /// Returns true if a member of `group` can lead the others. If only servers with a diverged
    /// tree have the newest transactions, none can, and the group must wait for an intact,
    /// up-to-date server.
    fn has_member_able_to_lead(&self, group: &BTreeSet<ServerId>) -> bool {
        let members = self.servers.iter().filter(|s| group.contains(&s.id));
        let known: Vec<_> = members
            .filter_map(|server| {
                let peer = &server.process.as_ref()?.peer;
                Some((peer.zxid_with_tail(), !server.has_diverged))
            })
            .collect();
        let newest = known.iter().map(|(zxid, _)| *zxid).max();
        known
            .iter()
            .any(|(zxid, sound)| *sound && Some(*zxid) == newest)
            || known.iter().all(|(_, sound)| *sound)
    }

    /// Returns true if a leader has enough synchronized followers to commit a write, and has a zxid
    /// left for it. A server outside `quorum`, such as one with a slow disk, may count toward the
    /// commit.
    fn can_commit_writes(&self, quorum: &BTreeSet<ServerId>) -> bool {
        let is_available = |id| {
            let runs = |it: &SimServer| it.id == id && it.process.is_some() && !it.paused;
            let is_near = |&one| self.network.are_connected(one, id);
            quorum.contains(&id) || self.servers.iter().any(runs) && quorum.iter().all(is_near)
        };
        self.servers.iter().any(|server| {
            let process = server.process.as_ref();
            let process = process.filter(|process| process.zk.is_tree_committed());
            let Some(leader) = process.and_then(|process| process.peer.zab_leader()) else {
                return false;
            };
            let waits_for_disk = leader.is_congested() && leader.is_disk_behind_quorum();
            if leader.next_zxid().is_none() || !is_available(server.id) || waits_for_disk {
                return false;
            }
            let learners = leader.learners();
            let follows = |id| learners.iter().any(|l| l.sid == id && l.synced);
            self.liveness
                .verifier
                .is_quorum(|id| is_available(id) && (id == server.id || follows(id)))
        })
    }

    /// Returns true if a member of `quorum` has a link that is dead or leads outside `quorum`, and
    /// cannot have noticed yet. A learner that has not received LEADERINFO is not excused if its
    /// elected leader is in `quorum`, because that server's LOOKING notification reveals the
    /// failure.
    fn has_unnoticed_dead_links(&self, quorum: &BTreeSet<ServerId>) -> bool {
        quorum.iter().any(|&server| {
            let known = self.servers.iter().find(|known| known.id == server);
            let process = known.and_then(|known| known.process.as_ref());
            let process = process.filter(|process| !process.peer.detects_silence_early());
            let process = process.filter(|process| {
                process.has_leader_info
                    || !process
                        .leader
                        .is_some_and(|leader| quorum.contains(&leader))
            });
            let links = process
                .into_iter()
                .flat_map(|process| process.decoders.keys());
            let is_hidden = |id| !quorum.contains(&id) && !self.is_failure_visible(id, quorum);
            links
                .map(|&link| self.network.peer_of(LinkEnd { server, link }))
                .any(|other| other.is_none_or(|other| is_hidden(other.server)))
        })
    }

    /// Returns true if `id` is only half broken: it runs and reaches `quorum`, so it can give way.
    fn is_failure_visible(&self, id: ServerId, quorum: &BTreeSet<ServerId>) -> bool {
        let runs =
            |server: &SimServer| server.id == id && server.process.is_some() && !server.paused;
        self.degradation_of(id).is_some()
            && self.servers.iter().any(runs)
            && quorum
                .iter()
                .all(|&one| self.network.are_connected(one, id))
    }

    /// Returns true if a member of `quorum` follows an unresponsive leader outside it and cannot
    /// have noticed: that leader is down, had started to lead, or is partitioned.
    fn waits_for_lost_leader(&self, quorum: &BTreeSet<ServerId>) -> bool {
        let leaders = self.servers.iter().filter_map(|server| {
            let process = server.process.as_ref();
            process
                .filter(|process| {
                    quorum.contains(&server.id) && !process.peer.detects_silence_early()
                })
                .and_then(|process| process.leader)
        });
        leaders
            .filter(|leader| !quorum.contains(leader))
            .filter(|leader| !self.is_failure_visible(*leader, quorum))
            .any(|leader: ServerId| {
                let server = self.servers.iter().find(|server| server.id == leader);
                let process = server.and_then(|server| server.process.as_ref());
                process.is_none_or(|process| process.peer.zab_leader().is_some())
                    || quorum
                        .iter()
                        .any(|id| !self.network.are_connected(*id, leader))
            })
    }
}
