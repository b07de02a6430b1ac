//! Injects faults into a server's data: purges, bit flips, lost files and a diverged tree. Also
//! simulates the operator who removes a corrupt database.

use super::disk::FaultyDisk;
use super::server::SimServer;
use super::world::{Event, World};
use crate::ids::{Epoch, ServerId, SessionId, Xid};
use crate::pipeline::Delivery;
use crate::prng::Prng;
use crate::record::data::Acl;
use crate::record::opcode::OpCode;
use crate::record::txn::{CreateTxn, Txn, TxnHeader, TxnRecord};
use crate::storage::{self, Dir, Disk, StorageError};

/// Znode that is injected to make a server's tree diverge from the leader's.
pub(super) const STRANGE: &str = "/strange";

impl World {
    /// Purges the snapshots and logs that recovery no longer needs.
    pub(super) fn purge(&mut self, id: ServerId) {
        let Some(process) = &self.server(id).process else {
            return;
        };
        match storage::purge(process.worker.storage().disk(), storage::RETAIN_MIN) {
            Ok(removed) => self.checks.coverage.purged += removed.len() as u64,
            Err(error) => self.note(format_args!("n{id} cannot purge: {error}")),
        }
    }

    /// Flips bits in a server's transaction log or removes a log file, and then restarts the
    /// server.
    pub(super) fn rot(&mut self, id: ServerId) {
        let mut prng = self.prng.fork();
        let server = self.server(id);
        let Some(process) = &server.process else {
            return;
        };
        // Unsynced writes can legitimately be lost without the server noticing.
        if !process.in_flight.is_empty() || server.lost_its_data {
            return;
        }
        let had = process.zk.tree().read().last_processed_zxid();
        let had = Some(had).filter(|had| process.zk.is_settled() && had.counter() > 0);
        let damage = if prng.one_in(4) {
            lose_a_log(&server.disk, &mut prng).map(|name| format!("{name} is gone"))
        } else {
            let place = server.disk.turn_bits(&mut prng);
            place.map(|place| format!("bits turn in {place}"))
        };
        if let Some(damage) = damage {
            server.damaged = true;
            server.had = had;
            self.note(format_args!("n{id}: {damage}"));
            self.kill(id);
        }
    }

    /// Makes a follower's tree diverge, just before it applies a transaction with the leader's
    /// digest.
    pub(super) fn make_strange(&mut self, id: ServerId) {
        let now = self.now_at(id);
        let server = self.server(id);
        let Some(process) = &server.process else {
            return;
        };
        let epoch = process.peer.epoch();
        let follows = process.zk.is_settled()
            && process.peer.leading().is_none()
            && epoch != server.strange_in;
        if !std::mem::replace(&mut server.turns_strange, !follows) || !follows {
            return;
        }
        server.strange_in = epoch;
        server.differs = true;
        let last = process.zk.tree().read().last_processed_zxid();
        let record = TxnRecord {
            header: TxnHeader {
                client_id: SessionId::NONE,
                cxid: Xid(0),
                zxid: last,
                time: now.wall_ms,
                kind: OpCode::Create.code(),
            },
            txn: Txn::Create(CreateTxn {
                path: STRANGE.to_owned(),
                data: None,
                acl: Some(Acl::open()),
                ephemeral: false,
                parent_cversion: -1,
            }),
            digest: None,
        };
        process.zk.apply(&[Delivery::Txn(record)], now);
        self.checks.coverage.diverged += 1;
        self.note(format_args!("n{id} has a znode that nobody made"));
        if let (Some(late), Some(leader)) = (self.awaited(), self.leader()) {
            let strike_us = self.prng.below(5_000);
            self.after(strike_us, Event::Strike(leader));
            let start_us = self.prng.between(1_000, 300_000);
            self.after(start_us, Event::Start(late));
        }
    }

    /// Returns the server that starts late, if it has not started yet.
    fn awaited(&mut self) -> Option<ServerId> {
        let late = self.manners.late?;
        (self.server(late).incarnation == 0).then_some(late)
    }

    /// While the late server has not started, returns the follower whose tree should diverge first.
    pub(super) fn next_to_differ(&mut self, leader: Option<ServerId>) -> Option<ServerId> {
        let (late, leader) = (self.awaited()?, leader?);
        if self.manners.late_to_lose {
            return None;
        }
        let chosen = |server: &SimServer| server.turns_strange || server.differs;
        if self.servers.iter().any(chosen) {
            return None;
        }
        let voters = self.manners.view.members().voters();
        voters.into_iter().find(|id| ![late, leader].contains(id))
    }

    /// Handles a server that found its history corrupt at startup and will copy its leader's.
    /// Reports a violation if no fault explains that.
    pub(super) fn tells_damage(&mut self, id: ServerId, why: &str) {
        self.note(format_args!("n{id} does not trust its files: {why}"));
        let server = self.server(id);
        if !server.damaged && !server.lost_its_data && server.strange_in == Epoch(0) {
            self.checks.on_client_violation(super::Violation {
                rule: "NeedlessDoubt",
                evidence: format!("server {id} reports corruption, but its files were not modified: {why}"),
            });
        }
        self.checks.coverage.damage_told += 1;
        let server = self.server(id);
        server.damaged = false;
        server.lost_its_data = true;
    }

    /// Handles a server that cannot start from its corrupt files. The operator keeps the epoch
    /// files and removes the rest, so the server must copy a leader's database before it may vote.
    pub(super) fn take_away_damage(&mut self, id: ServerId, error: &StorageError) {
        self.note(format_args!("n{id} refuses its damaged files: {error}"));
        self.checks.coverage.damage_told += 1;
        self.take_away_data(id);
    }

    /// Cuts a host's power and restarts it without its database, possibly before the others notice.
    pub(super) fn lose_data(&mut self, id: ServerId) {
        if !self.is_up(id) || self.server(id).lost_its_data {
            return;
        }
        self.power_cut(id);
        self.note(format_args!("n{id} has lost its database"));
        self.take_away_data(id);
        let soon_us = self.prng.between(1_000, 500_000);
        self.after(soon_us, Event::Start(id));
    }

    /// Removes the logs and snapshots of a server that is down, and keeps its epoch files.
    pub(super) fn take_away_data(&mut self, id: ServerId) {
        let server = self.server(id);
        server.damaged = false;
        server.had = None;
        server.lost_its_data = true;
        server.disk.remove_files(is_data_file);
    }
}

/// Returns whether a file is a transaction log or a snapshot.
pub(super) fn is_data_file(name: &str) -> bool {
    name.starts_with("log.") || name.starts_with("snapshot.")
}

/// Removes a random transaction log, and returns its name.
fn lose_a_log(disk: &FaultyDisk, prng: &mut Prng) -> Option<String> {
    let mut names = disk.list(Dir::Log).ok()?;
    names.retain(|name| name.starts_with("log."));
    let place = prng.below(names.len().max(1) as u64);
    let name = names.get(usize::try_from(place).ok()?)?;
    disk.remove(Dir::Log, name).ok()?;
    disk.sync_dir(Dir::Log).ok()?;
    Some(name.clone())
}
