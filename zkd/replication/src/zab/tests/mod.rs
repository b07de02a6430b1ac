//! Tests of Zab's leader and learner, and their shared fixtures.

mod admission;
mod catch_up;
mod membership;
mod missing_commit;
mod observer_master;
mod pair;
mod rejections;
mod scripted_peer;
mod streams;
mod succession;
mod timeouts;
mod transcripts;
mod witnesses;

use bytes::Bytes;
use zkd_config::Membership;
use zkd_proto::ids::{Epoch, LinkId, ServerId, Zxid};
use zkd_proto::record::quorum::QuorumPacket;
use zkd_state::quorum::View;

use super::committed_log::CommittedLog;
use super::leader::LeaderConfig;
use super::learner::{LearnerConfig, LearnerKind};
use super::{History, Outgoing, Proposal};

pub(super) const TICK_MS: u64 = 1000;

/// Returns a configuration with the voters 1 to `voters`.
pub(super) fn view(voters: i64) -> View {
    let lines = (1..=voters).map(|id| format!("server.{id}=10.0.0.{id}:2888:3888\n"));
    let members = Membership::parse_text(&lines.collect::<String>()).unwrap();
    View::new(members).unwrap()
}

/// Returns a transaction whose payload contains its zxid.
pub(super) fn txn(zxid: Zxid) -> Proposal {
    Proposal {
        zxid,
        txn: Bytes::from(format!("txn {zxid}")),
    }
}

/// Returns the packets that a learner sends.
pub(super) fn packets(send: &[Outgoing]) -> Vec<QuorumPacket> {
    let outgoing = send.iter().cloned();
    outgoing.flat_map(Outgoing::into_packets).collect()
}

/// Returns what a leader sends, with single packets in place of each run.
pub(super) fn without_runs(send: &[(LinkId, Outgoing)]) -> Vec<(LinkId, Outgoing)> {
    let mut single = Vec::new();
    for (link, outgoing) in send.iter().cloned() {
        if let Outgoing::Run(run) = outgoing {
            let packets = run.into_packets().into_iter();
            single.extend(packets.map(|packet| (link, Outgoing::Packet(packet))));
        } else {
            single.push((link, outgoing));
        }
    }
    single
}

pub(super) fn z(epoch: i64, counter: u32) -> Zxid {
    Zxid::new(Epoch(epoch), counter)
}

/// Returns a history that ends with these transactions, all in the committed log.
pub(super) fn history(accepted: i64, current: i64, zxids: &[Zxid]) -> History {
    let mut committed = CommittedLog::new(500);
    for &zxid in zxids {
        committed.push(txn(zxid));
    }
    History {
        accepted_epoch: Epoch(accepted),
        current_epoch: Epoch(current),
        last_zxid: zxids.last().copied().unwrap_or(Zxid::ZERO),
        committed,
    }
}

pub(super) fn leader_config(my_id: i64, voters: i64) -> LeaderConfig {
    LeaderConfig {
        coverage_rule: zkd_state::quorum::CoverageRule::default(),
        my_id: ServerId(my_id),
        tick_time_ms: TICK_MS,
        init_limit: 10,
        sync_limit: 5,
        view: view(voters),
        next_view: None,
        is_dynamic: false,
        epoch_txns_max: u32::MAX - 1,
        observer_syncs_max: [100, 10],
    }
}

pub(super) fn learner_config(my_id: i64, kind: LearnerKind) -> LearnerConfig {
    LearnerConfig {
        my_id: ServerId(my_id),
        kind,
        tick_time_ms: TICK_MS,
        init_limit: 10,
        connect_ms: 10 * TICK_MS,
        sync_limit: 5,
        config_version: 0,
    }
}
