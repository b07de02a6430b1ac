//! Draws leader transfers to chosen servers, and injects faults while they are in progress.
//!
//! The transfers are independent of the other faults, so they meet partitions, half-broken servers
//! and reconfigurations. They have their own random stream, and only some runs have any.

use zkd_proto::ids::ServerId;
use zkd_proto::prng::Prng;

use crate::faults::Directions;
use crate::world::{Event, World};

/// Salt that separates the transfers' random stream from the seed's other streams.
const TRANSFER_PRNG_SALT: u64 = 0x7472_616e_7366_6572;
/// The default of `zkd step-down --timeout`, in ms.
const TIMEOUT_MS: u32 = 5_000;
/// Typical duration of a transfer in µs. Faults that are aimed at one occur within this time.
const DURATION_US: u64 = 20_000;

/// State of a run's transfers.
pub(crate) struct Transfers {
    prng: Prng,
    is_enabled: bool,
    /// The target of the last transfer that a leader has started.
    last_target: Option<ServerId>,
}

impl Transfers {
    pub(crate) fn new(seed: u64) -> Self {
        let mut prng = Prng::new(seed ^ TRANSFER_PRNG_SALT);
        Self {
            is_enabled: prng.one_in(3),
            prng,
            last_target: None,
        }
    }
}

impl World {
    /// Schedules the next of the periodic transfers, if this run has them.
    pub(crate) fn schedule_transfer(&mut self) {
        if self.transfers.is_enabled && !self.is_fault_phase_over {
            let pause_us = self.transfers.prng.between(100_000, 3_000_000);
            self.schedule(pause_us, Event::Transfer { repeats: true });
        }
    }

    /// Sometimes schedules a transfer that races with a reconfig request that a client is sending.
    pub(crate) fn race_transfer_with_reconfig(&mut self) {
        if self.transfers.is_enabled && self.transfers.prng.one_in(3) {
            let delay_us = self.transfers.prng.below(DURATION_US);
            self.schedule(delay_us, Event::Transfer { repeats: false });
        }
    }

    /// Requests a transfer from the leader to any other server, whether or not that server can lead.
    pub(crate) fn request_transfer(&mut self) {
        let Some(leader) = self.leader() else {
            return;
        };
        if self.is_fault_phase_over || self.is_paused(leader) {
            return;
        }
        if self.transfers.last_target.take() == Some(leader) {
            self.checks.coverage.completed_transfers += 1;
        }

        let ids = self.servers.iter().map(|server| server.id);
        let others: Vec<_> = ids.filter(|&id| id != leader).collect();
        if others.is_empty() {
            return;
        }

        let target = *self.transfers.prng.pick(&others);
        let now = self.now_at(leader);
        let process = self.server(leader).process.as_mut().expect("a leader runs");
        let result = process.peer.transfer_to(now, target, TIMEOUT_MS);
        self.trace(format_args!(
            "transfer from n{leader} to n{target}: {result:?}"
        ));
        self.execute_ready(leader);

        if result.is_err() {
            self.checks.coverage.rejected_transfers += 1;
        } else {
            self.transfers.last_target = Some(target);
            self.schedule_fault_in_transfer(leader, target);
        }
    }

    fn schedule_fault_in_transfer(&mut self, leader: ServerId, target: ServerId) {
        let prng = &mut self.transfers.prng;
        let victim = *prng.pick(&[leader, target]);
        let delay_us = prng.below(DURATION_US);
        match prng.below(20) {
            0 => self.schedule(delay_us, Event::PowerCut(victim)),
            1 => self.schedule(delay_us, Event::Isolate(victim)),
            _ => {}
        }
    }

    /// Partitions a server from all others, until the network is healed.
    pub(crate) fn isolate(&mut self, id: ServerId) {
        if !self.is_fault_phase_over {
            self.trace(format_args!("n{id} is cut off"));
            self.partition(&[id], Directions::BOTH);
        }
    }
}
