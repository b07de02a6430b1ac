//! Transient faults: pauses and cuts of 0.5 to 8 s, which heal by themselves.

use zkd_proto::ids::ServerId;

use crate::faults::{Fault, TransientFault};
use crate::world::{Event, World};

/// Longest time until TCP retransmits after a cut has healed, in µs.
const RETRANSMIT_MAX_US: u64 = 1_000_000;

impl World {
    /// Draws a transient fault of the leader, of any server, or of all servers.
    pub(crate) fn draw_transient_fault(&mut self, ids: &[ServerId]) -> Fault {
        let any = *self.prng.pick(ids);
        let targets = match self.prng.below(4) {
            0 => ids.to_vec(),
            1 => vec![any],
            _ => vec![self.leader().unwrap_or(any)],
        };
        let fault = match self.prng.one_in(2) {
            true => TransientFault::Pause(targets),
            false => TransientFault::Cut(targets),
        };
        Fault::Transient(fault, self.prng.between(500_000, 8_000_000))
    }

    pub(crate) fn inject_transient(&mut self, fault: &TransientFault, duration_us: u64) {
        let targets = match fault {
            TransientFault::Pause(targets) => {
                return targets.iter().for_each(|&id| self.pause(id, duration_us));
            }
            TransientFault::Cut(targets) => targets,
        };
        let ids: Vec<_> = self.servers.iter().map(|server| server.id).collect();
        for &a in targets {
            for &b in ids.iter().filter(|&b| a < *b || !targets.contains(b)) {
                let delay_us = self.prng.below(duration_us.min(RETRANSMIT_MAX_US));
                self.network
                    .begin_cut(a, b, self.now_us + duration_us + delay_us);
                self.schedule(duration_us + delay_us, Event::ResumeLinks(a, b));
            }
        }
    }

    /// Delivers what a cut has held back between two servers.
    pub(crate) fn resume_links(&mut self, a: ServerId, b: ServerId) {
        self.trace(format_args!("a cut between n{a} and n{b} ends"));
        for (from, to) in [(a, b), (b, a)] {
            if let Some(bytes) = self.network.end_cut(from, to, self.now_us) {
                self.schedule_election_message(from, to, bytes);
            }
            for end in self.network.ends_of(from) {
                if self.network.peer_of(end).is_some_and(|it| it.server == to) {
                    self.schedule(1_000, Event::LinkBytes(end));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::TransientFault::{Cut, Pause};
    use super::*;
    use crate::Plan;
    use crate::network::Network;
    use crate::profile::RunProfile;

    /// Returns a serving ensemble in which every server has a client that reads, writes and watches.
    fn busy_ensemble(seed: u64, voters: usize, session_ms: i32) -> World {
        let plan = Plan {
            scripted: true,
            ..Plan::new(seed)
        };
        let mut prng = Prng::new(seed);
        let network = Network::fault_free(prng.fork());
        let profile = RunProfile::fault_free(voters as u64);
        let mut world = World::from_parts(plan, prng, profile, voters, network);
        world.is_fault_phase_over = true;
        let ids: Vec<_> = world.profile.servers().collect();
        ids.iter().for_each(|&id| world.start(id));
        run(&mut world, 1_500);
        for (client, &id) in ids.iter().enumerate() {
            world.clients[client].timeout_ms = session_ms;
            world.connect_to(client, id);
            world.schedule(0, Event::ClientTurn(client));
        }
        run(&mut world, 1_000);
        world
    }

    fn run(world: &mut World, duration_ms: u64) {
        world.run_until(world.now_us + duration_ms * 1_000, |_| false);
        let violations = world.checks.violations();
        assert!(violations.is_empty(), "{violations:?}\n{}", world.trace_log);
    }

    /// Injects the fault with every duration. No session may expire. Up to 3 s, no client may be
    /// disconnected and no server may copy the tree. Returns the elections and TRUNCs of those runs.
    fn elections_and_truncs(
        fault: fn(Vec<ServerId>) -> TransientFault,
        is_target: fn(ServerId, ServerId) -> bool,
    ) -> (u64, u64) {
        let (mut elections, mut truncs) = (0, 0);
        for (seed, duration_ms) in (0..).zip([500, 1_000, 2_000, 3_000, 5_000, 8_000].repeat(3)) {
            let mut world = busy_ensemble(seed, if seed < 12 { 3 } else { 5 }, 10_000);
            let (before, leader) = (world.checks.coverage(), world.leader().unwrap());
            let targets = world.profile.servers().filter(|&id| is_target(id, leader));
            world.inject_transient(&fault(targets.collect()), duration_ms * 1_000);
            run(&mut world, duration_ms + 3_500);
            let (after, trace) = (world.checks.coverage(), &world.trace_log);
            assert_eq!(after.expired_sessions, 0, "seed {seed}\n{trace}");
            if duration_ms <= 3_000 {
                let disconnects: u64 = world.clients.iter().map(|it| it.connection_serial).sum();
                assert_eq!(
                    (disconnects, after.snaps),
                    (0, before.snaps),
                    "seed {seed}\n{trace}"
                );
                elections += after.epochs - before.epochs;
                truncs += after.truncs;
            }
        }
        (elections, truncs)
    }

    #[test]
    fn a_deposed_leader_keeps_its_clients_and_its_tree() {
        for fault in [Pause, Cut] {
            let (elections, truncs) = elections_and_truncs(fault, |id, leader| id == leader);
            assert!(elections >= 6 && truncs > 0, "{elections} {truncs}");
        }
    }

    #[test]
    fn a_short_fault_of_a_follower_causes_no_election() {
        for fault in [Pause, Cut] {
            assert_eq!(
                elections_and_truncs(fault, |id, leader| id.0 == leader.0 % 3 + 1),
                (0, 0)
            );
        }
    }

    #[test]
    fn a_short_fault_of_all_servers_causes_no_election() {
        for fault in [Pause, Cut] {
            assert_eq!(elections_and_truncs(fault, |_, _| true), (0, 0));
        }
    }
}
