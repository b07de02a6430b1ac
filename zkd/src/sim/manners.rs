//! What a run is like: the shape of its ensemble, and which of the rarer troubles it has.
//!
//! All of it is drawn from the seed, and spread over the seeds: a run that had everything at once would take
//! long and meet little of each.

use crate::ids::ServerId;
use crate::prng::Prng;
use crate::quorum::View;

/// What a run is like.
#[derive(Clone, Debug)]
pub(super) struct Manners {
    /// Who belongs to the ensemble; the voters have the smallest ids.
    pub(super) view: View,
    /// Some clients count their requests from 1 on each connection.
    pub(super) count_anew: bool,
    /// Some clients do not wait for a session before they ask for the first things.
    pub(super) hurry: bool,
    /// Old snapshots and logs are removed while the servers run.
    pub(super) purge: bool,
    /// The one server whose disk and memory turn bits: with two of them a quorum could lose what it had.
    pub(super) rots: Option<ServerId>,
    /// This one is started for the first time in a bad moment.
    pub(super) late: Option<ServerId>,
    /// Which one: its leader loses the database while it sends it. Or, of the two others one has just found out that its znodes
    /// differ, and the one that is sound loses its power.
    pub(super) late_to_lose: bool,
    /// How many txns an epoch may have.
    pub(super) epoch_txns_max: u32,
    /// How many ephemerals the end of a session deletes at once.
    pub(super) close_at_once: usize,
    /// Wall clocks are set while the servers run.
    pub(super) clocks_jump: bool,
    /// Servers that run beside the ensemble. If there are any, it is changed again and again.
    pub(super) spares: i64,
    /// Leaders and links are lost often, and not for long.
    pub(super) shaky: bool,
    /// Observers go to followers.
    pub(super) masters: bool,
    /// What its servers may do by themselves.
    pub(super) mode: Option<Mode>,
}

/// What a server may do without the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    LocalSessions,
    ReadOnly,
    Oracle,
}

impl Manners {
    /// Those of a seed.
    pub(super) fn draw(prng: &mut Prng) -> Self {
        let view = draw_view(prng);
        let voters: Vec<_> = view.members().voters().into_iter().collect();
        let can_lose_one = voters.len() > 2 && !view.members().is_hierarchical();
        let rots = (can_lose_one && prng.one_in(4)).then(|| *prng.pick(&voters));
        let can_be_late = rots.is_none() && can_lose_one && voters.len() == 3;
        let late = (can_be_late && prng.one_in(6)).then(|| *prng.pick(&voters));
        // An ensemble that may shrink to one server cannot lose the data of any.
        let can_change = rots.is_none()
            && late.is_none()
            && voters.len() <= 5
            && !view.members().is_hierarchical();
        Self {
            rots,
            late,
            spares: if can_change && prng.one_in(3) {
                *prng.pick(&[1, 2, 3])
            } else {
                0
            },
            late_to_lose: prng.one_in(3),
            view,
            epoch_txns_max: match prng.below(10) {
                0 => u32::try_from(prng.between(5, 400)).expect("a small number"),
                _ => u32::MAX - 1,
            },
            count_anew: true,
            hurry: true,
            masters: prng.one_in(3),
            shaky: prng.one_in(4),
            purge: prng.one_in(3),
            close_at_once: if prng.one_in(2) { 1 } else { usize::MAX },
            clocks_jump: prng.one_in(4),
            mode: None,
        }
    }

    /// Some runs of an ensemble that stays as it is have a mode. It takes no chance from the others, whose seeds tests know.
    pub(super) fn with_mode(mut self, seed: u64) -> Self {
        self.mode = match Prng::new(!seed).below(8) {
            _ if self.spares > 0 => None,
            0 => Some(Mode::LocalSessions),
            1 => Some(Mode::ReadOnly),
            2 if self.rots.is_none() && self.late.is_none() => Some(Mode::Oracle),
            _ => None,
        };
        if self.has(Mode::Oracle) {
            self.view = ensemble(2, seed % 2, "");
        }
        self
    }

    pub(super) fn has(&self, mode: Mode) -> bool {
        self.mode == Some(mode)
    }

    /// Those of a stage, where nothing happens by itself.
    pub(super) fn calm(voters: u64) -> Self {
        Self {
            view: ensemble(voters, 0, ""),
            rots: None,
            late: None,
            late_to_lose: false,
            epoch_txns_max: u32::MAX - 1,
            count_anew: false,
            hurry: false,
            purge: false,
            close_at_once: usize::MAX,
            clocks_jump: false,
            spares: 0,
            shaky: false,
            masters: false,
            mode: None,
        }
    }

    /// Whoever has missed a few txns gets a SNAP, so that it meets clients that wait for the next leader.
    pub(super) fn snaps_soon(&self) -> bool {
        self.shaky && self.purge && self.spares == 0
    }

    pub(super) fn voters(&self) -> usize {
        self.view.verifier().voters().len()
    }

    pub(super) fn servers(&self) -> impl Iterator<Item = ServerId> {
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
        // One server decides together with any other one, and one has no weight.
        21 => {
            let weights = "group.1=1:2:3:4\nweight.1=1\nweight.2=2\nweight.3=1\nweight.4=0\n";
            ensemble(4, observers, weights)
        }
        // One server is a quorum by itself.
        22 => ensemble(3, observers, "group.1=1:2:3\nweight.2=3\n"),
        // Two of three groups decide, each with two of its three servers.
        _ => ensemble(9, 0, "group.1=1:2:3\ngroup.2=4:5:6\ngroup.3=7:8:9\n"),
    }
}

/// The ensemble as its servers know it.
fn ensemble(voters: u64, observers: u64, more: &str) -> View {
    let mut text = String::new();
    for id in 1..=voters + observers {
        text.extend([
            line(ServerId(id.cast_signed()), id <= voters).as_str(),
            "\n",
        ]);
    }
    text.push_str(more);
    View::parse(&text).expect("the simulated ensemble is well-formed")
}

/// A server's line in the list.
pub(super) fn line(id: ServerId, votes: bool) -> String {
    let role = if votes { "participant" } else { "observer" };
    format!("server.{id}=10.0.0.{id}:2888:3888:{role};0.0.0.0:2181")
}
