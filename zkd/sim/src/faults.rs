//! The faults of a run, drawn from its seed.

use zkd_proto::ids::ServerId;
use zkd_proto::prng::Prng;

use crate::profile::RunProfile;

/// Directions of the traffic between a group of servers and the others, as seen from the group.
#[derive(Clone, Copy)]
pub(crate) struct Directions {
    pub(crate) outwards: bool,
    pub(crate) inwards: bool,
}

impl Directions {
    pub(crate) const BOTH: Self = Self {
        outwards: true,
        inwards: true,
    };
    pub(crate) const OUTWARDS: Self = Self {
        outwards: true,
        inwards: false,
    };
    const INWARDS: Self = Self {
        outwards: false,
        inwards: true,
    };
}

/// Fault that the simulator can inject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// These servers' hosts lose power: unsynced data is lost, and peers get no FIN for a while.
    PowerCut(Vec<ServerId>),
    /// All hosts lose power this many times in a row, each time while they are still recovering.
    Blackouts(u64),
    /// The process dies. Its host and files are unaffected, and its peers get a FIN.
    Kill(ServerId),
    /// These servers get SIGTERM, and containers among them may lose their log volumes.
    Stop(Vec<ServerId>),
    /// The process dies, and its disk is full at the next start.
    FillDiskAtStart(ServerId),
    /// The process is paused and later resumes, so its clock appears to jump.
    Pause(ServerId),
    /// The process is paused and partitioned, and resumes with stale state.
    SleepCutOff(ServerId),
    /// The server's wall clock is offset by this many ms.
    SetClock(ServerId, i64),
    /// The server is partitioned, and possibly paused, and only the others notice. They elect a new
    /// leader while it still considers itself the leader.
    Usurp(ServerId),
    /// Bits flip in one of the server's transaction logs, or log files disappear.
    Rot(ServerId),
    /// The server is stopped or killed, and any one of its files is damaged.
    DamageFile(ServerId),
    /// The host loses power and returns at once without its database.
    LoseData(ServerId),
    /// The server's data tree diverges from its leader's.
    Diverge(ServerId),
    /// The server's old snapshots and logs are purged.
    Purge(ServerId),
    /// Traffic from these servers to the others, to them, or in both directions is blocked.
    Partition {
        group: Vec<ServerId>,
        outwards: bool,
        inwards: bool,
    },
    /// The ensemble splits into groups that cannot reach each other.
    Split(Vec<Vec<ServerId>>),
    /// One of the next fsyncs fails.
    FailSync(ServerId),
    /// The power fails during the next fsync.
    CutInSync(ServerId),
    /// The disk fills up soon.
    FillDisk(ServerId),
    /// The disk is slow for a while.
    SlowDisk(ServerId),
    /// The server is half broken, for a while or until the end of the faults.
    Degrade(ServerId, Degradation),
    /// A fault that heals by itself after this many µs.
    Transient(TransientFault, u64),
    /// All client connections of these servers break.
    CutClients(Vec<ServerId>),
    /// A leader is requested to transfer its leadership.
    HandOver(ServerId),
    /// All partitions are healed.
    Heal,
}

/// Fault that is too short to break a TCP connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TransientFault {
    /// The processes of these servers do not run.
    Pause(Vec<ServerId>),
    /// These servers reach no other server.
    Cut(Vec<ServerId>),
}

/// Partial failure of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Degradation {
    /// Every fsync takes this many µs. The largest values amount to a hung disk.
    Fsync(u64),
    /// The server can connect to others, but cannot be connected to.
    Firewall,
    /// Its quorum links carry this many bytes per second.
    Bandwidth(u64),
    /// Its process does not run.
    Freeze,
}

impl Degradation {
    pub(crate) fn draw(prng: &mut Prng) -> Self {
        match prng.below(5) {
            0 => Self::Fsync(prng.between(300_000, 8_000_000)),
            1 => Self::Fsync(60_000_000),
            2 => Self::Firewall,
            3 => Self::Bandwidth(prng.between(5_000, 50_000)),
            _ => Self::Freeze,
        }
    }
}

/// Draws the next fault, with a bias toward `leader`. Some faults target the observers.
pub(crate) fn draw(
    prng: &mut Prng,
    servers: &[ServerId],
    profile: &RunProfile,
    leader: Option<ServerId>,
) -> Fault {
    let observers = &servers[profile.voters()..];
    let any = *prng.pick(servers);
    let target = match leader {
        Some(leader) if prng.one_in(2) => leader,
        _ => any,
    };
    let partition = |group, Directions { outwards, inwards }| Fault::Partition {
        group,
        outwards,
        inwards,
    };

    if profile.purge && prng.one_in(8) {
        return match prng.one_in(3) {
            true => Fault::FillDiskAtStart(any),
            false => Fault::Purge(any),
        };
    }
    if let Some(id) = profile.corruptible.filter(|_| prng.one_in(3)) {
        return match prng.below(16) {
            0 | 1 => Fault::Diverge(id),
            2 if !profile.is_standalone => Fault::LoseData(id),
            2..8 => Fault::Rot(id),
            _ => Fault::DamageFile(id),
        };
    }
    // What a server does without a quorum depends on its own disk alone, so stress that disk.
    if profile.optional_feature.is_some() && prng.one_in(10) {
        return Fault::CutInSync(target);
    }
    if profile.clocks_jump && prng.one_in(8) {
        let ahead_ms = prng.between(0, 8 * 3_600_000);
        return Fault::SetClock(any, ahead_ms.cast_signed() - 4 * 3_600_000);
    }

    match prng.below(33) {
        30 | 31 => Fault::Stop(vec![target]),
        32 => Fault::Stop(servers.to_vec()),
        0..=2 => Fault::Kill(target),
        3..=5 => Fault::PowerCut(vec![target]),
        6 => Fault::PowerCut(random_subset(prng, servers)),
        7 => Fault::PowerCut(servers.to_vec()),
        8 => Fault::Blackouts(prng.between(2, 4)),
        9 | 10 => Fault::Pause(target),
        11 | 12 => partition(vec![target], Directions::BOTH),
        13 => partition(vec![target], Directions::OUTWARDS),
        14 => partition(vec![target], Directions::INWARDS),
        15 => partition(random_subset(prng, servers), Directions::BOTH),
        16 if !observers.is_empty() => partition(observers.to_vec(), Directions::BOTH),
        16 => Fault::Split(random_groups(prng, servers)),
        17 => Fault::FailSync(target),
        18 => Fault::FillDisk(target),
        19 => Fault::SlowDisk(target),
        20 => Fault::CutClients(vec![target]),
        21 => Fault::CutClients(servers.to_vec()),
        22 => Fault::SleepCutOff(target),
        23..=25 => Fault::Usurp(leader.unwrap_or(any)),
        27 => Fault::CutInSync(target),
        26 => Fault::HandOver(leader.unwrap_or(any)),
        _ => Fault::Heal,
    }
}

fn random_subset(prng: &mut Prng, servers: &[ServerId]) -> Vec<ServerId> {
    servers.iter().copied().filter(|_| prng.one_in(2)).collect()
}

fn random_groups(prng: &mut Prng, servers: &[ServerId]) -> Vec<Vec<ServerId>> {
    let mut parts = vec![Vec::new(); 3];
    for server in servers {
        let part = usize::try_from(prng.below(3)).expect("less than 3");
        parts[part].push(*server);
    }
    parts
}
