//! The randomized parameters of a run: the shape of its ensemble, and which rare faults it has.
//!
//! Each seed enables only some of them. A run with all at once would take long and exercise each
//! one only a little.

use zkd_proto::ids::ServerId;
use zkd_proto::prng::Prng;
use zkd_state::quorum::View;

/// Parameters of one run, drawn from its seed.
#[derive(Clone, Debug)]
pub(crate) struct RunProfile {
    /// The initial member list. The voters have the smallest ids.
    pub(crate) view: View,
    /// Whether some clients restart their xids at 1 on each connection.
    pub(crate) resets_xids: bool,
    /// Whether some clients send requests before their session is established, reconnect often, or
    /// mostly read.
    pub(crate) has_eager_clients: bool,
    /// Whether bursts include writes that the leader rejects before it checks the session's owner.
    pub(crate) invalid_writes: bool,
    /// Whether old snapshots and logs are purged while the servers run.
    pub(crate) purge: bool,
    /// The only server whose disk and memory get corrupted. With two, a quorum could lose data.
    pub(crate) corruptible: Option<ServerId>,
    /// A server whose first start is delayed until a critical moment.
    pub(crate) late_starting_server: Option<ServerId>,
    /// Selects that moment. If true, the leader loses its database while synchronizing the late
    /// server. If false, one of the other two has just diverged, and the intact one loses power.
    pub(crate) leader_wiped_during_late_sync: bool,
    /// Maximum number of transactions in an epoch.
    pub(crate) epoch_txns_max: u32,
    /// Maximum number of ephemerals that one closeSession transaction deletes.
    pub(crate) ephemerals_per_close_txn_max: usize,
    /// Whether wall clocks are changed while the servers run.
    pub(crate) clocks_jump: bool,
    /// Number of servers that run outside the member list. If there are any, the ensemble is
    /// reconfigured repeatedly.
    pub(crate) spares: i64,
    /// Whether leaders and links fail often and briefly.
    pub(crate) brief_outages: bool,
    /// Whether observers connect to followers (observer masters).
    pub(crate) observer_masters: bool,
    /// The optional feature that this run enables, if any.
    pub(crate) optional_feature: Option<NoQuorumFeature>,
    /// Set if the run uses ClickHouse Keeper's extensions.
    pub(crate) keeper: Option<KeeperRun>,
    /// Where the servers have their transaction logs.
    pub(crate) log_place: LogPlace,
    /// Whether the only server runs without a member list.
    pub(crate) is_standalone: bool,
    /// Whether snapshots are rare, and the disks read slowly (`slow_reads`).
    pub(crate) has_slow_reads: bool,
}

/// Location of a server's transaction logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogPlace {
    DataDir,
    /// A separate `dataLogDir`.
    OwnVolume,
    /// The container image's second volume, which may be gone after a clean stop.
    DisposableVolume,
}

/// Parameters of a run in which the clients use ClickHouse Keeper's extensions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeeperRun {
    /// Seed of the clients' choices among the extensions.
    pub(crate) seed: u64,
    /// Whether the servers with even ids lack the extensions.
    is_mixed: bool,
}

/// Optional feature that lets a server act without a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoQuorumFeature {
    LocalSessions,
    ReadOnly,
    Oracle,
}

impl RunProfile {
    /// Draws a random profile.
    pub(crate) fn draw(prng: &mut Prng) -> Self {
        let view = draw_view(prng);
        let voters: Vec<_> = view.members().voters().into_iter().collect();
        let can_lose_one = voters.len() > 2 && !view.members().is_hierarchical();
        let rots = (can_lose_one && prng.one_in(4)).then(|| *prng.pick(&voters));
        let can_be_late = rots.is_none() && can_lose_one && voters.len() == 3;
        let late = (can_be_late && prng.one_in(6)).then(|| *prng.pick(&voters));
        // An ensemble that may shrink to one server cannot tolerate any data loss.
        let can_change = rots.is_none()
            && late.is_none()
            && voters.len() <= 5
            && !view.members().is_hierarchical();

        Self {
            corruptible: rots,
            late_starting_server: late,
            spares: if can_change && prng.one_in(3) {
                *prng.pick(&[1, 2, 3])
            } else {
                0
            },
            leader_wiped_during_late_sync: prng.one_in(3),
            view,
            epoch_txns_max: match prng.below(10) {
                0 => u32::try_from(prng.between(5, 400)).expect("a small number"),
                _ => u32::MAX - 1,
            },
            resets_xids: true,
            has_eager_clients: true,
            invalid_writes: false,
            observer_masters: prng.one_in(3),
            brief_outages: prng.one_in(4),
            purge: prng.one_in(3),
            ephemerals_per_close_txn_max: if prng.one_in(2) { 1 } else { usize::MAX },
            clocks_jump: prng.one_in(4),
            optional_feature: None,
            keeper: None,
            log_place: *prng.pick(&[
                LogPlace::DataDir,
                LogPlace::OwnVolume,
                LogPlace::DisposableVolume,
            ]),
            is_standalone: false,
            has_slow_reads: false,
        }
    }

    /// Enables an optional feature in some runs without reconfiguration. It uses a separate random
    /// stream, so that the other choices of the seeds that tests rely on do not change.
    pub(crate) fn with_random_feature(mut self, seed: u64) -> Self {
        self.optional_feature = match Prng::new(!seed).below(8) {
            _ if self.spares > 0 => None,
            0 => Some(NoQuorumFeature::LocalSessions),
            1 => Some(NoQuorumFeature::ReadOnly),
            2 if self.corruptible.is_none() && self.late_starting_server.is_none() => {
                Some(NoQuorumFeature::Oracle)
            }
            _ => None,
        };

        self.invalid_writes = seed % 16 == 15;
        self.has_slow_reads = seed % 8 == 5;
        self.keeper = (seed % 8 == 4).then_some(KeeperRun {
            seed,
            is_mixed: seed % 16 == 12,
        });

        if self.has(NoQuorumFeature::Oracle) {
            self.view = ensemble(2, seed % 2, "");
        }
        if seed % 16 == 6 {
            self.view = ensemble(1, 0, "");
            self.spares = 0;
            self.is_standalone = true;
            self.optional_feature = None;
            self.late_starting_server = None;
            self.corruptible = (seed % 32 == 6).then_some(ServerId(1));
        }
        self
    }

    pub(crate) fn has(&self, mode: NoQuorumFeature) -> bool {
        self.optional_feature == Some(mode)
    }

    pub(crate) fn has_keeper_extensions(&self, server: ServerId) -> bool {
        (self.keeper).is_some_and(|run| !run.is_mixed || server.0 % 2 == 1)
    }

    /// Returns the fault-free profile of a scripted run.
    pub(crate) fn fault_free(voters: u64) -> Self {
        Self {
            view: ensemble(voters, 0, ""),
            corruptible: None,
            late_starting_server: None,
            leader_wiped_during_late_sync: false,
            epoch_txns_max: u32::MAX - 1,
            resets_xids: false,
            has_eager_clients: false,
            invalid_writes: false,
            purge: false,
            ephemerals_per_close_txn_max: usize::MAX,
            clocks_jump: false,
            spares: 0,
            brief_outages: false,
            observer_masters: false,
            optional_feature: None,
            keeper: None,
            log_place: LogPlace::DataDir,
            is_standalone: false,
            has_slow_reads: false,
        }
    }

    /// Returns true if a learner that missed only a few transactions gets a SNAP, so that SNAPs
    /// coincide with clients that wait for a failover.
    pub(crate) fn prefers_snap(&self) -> bool {
        self.brief_outages && self.purge && self.spares == 0
    }

    pub(crate) fn voters(&self) -> usize {
        self.view.verifier().voters().len()
    }

    pub(crate) fn servers(&self) -> impl Iterator<Item = ServerId> {
        (1..=self.view.members().servers.len() as i64 + self.spares).map(ServerId)
    }
}

fn draw_view(prng: &mut Prng) -> View {
    let observers = *prng.pick(&[0, 0, 1]);
    match prng.below(24) {
        0..=11 => ensemble(3, observers, ""),
        12..=15 => ensemble(5, observers, ""),
        16 => ensemble(1, observers, ""),
        17 => ensemble(2, observers, ""),
        18 => ensemble(4, observers, ""),
        19 => ensemble(7, 0, ""),
        20 => ensemble(9, 0, ""),
        // Server 2 forms a quorum with any other weighted server, and server 4 has no weight.
        21 => {
            let weights = "group.1=1:2:3:4\nweight.1=1\nweight.2=2\nweight.3=1\nweight.4=0\n";
            ensemble(4, observers, weights)
        }
        // One server is a quorum by itself.
        22 => ensemble(3, observers, "group.1=1:2:3\nweight.2=3\n"),
        // A quorum needs 2 of the 3 groups, each with 2 of its 3 servers.
        _ => ensemble(9, 0, "group.1=1:2:3\ngroup.2=4:5:6\ngroup.3=7:8:9\n"),
    }
}

/// Builds a member list with these numbers of voters and observers, and the extra lines in `more`.
pub(crate) fn ensemble(voters: u64, observers: u64, more: &str) -> View {
    let mut text = String::new();
    for id in 1..=voters + observers {
        text.extend([
            server_line(ServerId(id.cast_signed()), id <= voters).as_str(),
            "\n",
        ]);
    }
    text.push_str(more);
    View::parse(&text).expect("the simulated ensemble is well-formed")
}

/// Returns a server's line in the member list.
pub(crate) fn server_line(id: ServerId, votes: bool) -> String {
    let role = if votes { "participant" } else { "observer" };
    format!("server.{id}=10.0.0.{id}:2888:3888:{role};0.0.0.0:2181")
}
