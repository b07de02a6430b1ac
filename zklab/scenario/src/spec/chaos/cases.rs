//! The dimensions of an episode, and the order in which their combinations are drawn.

use std::collections::BTreeMap;

use zkd_proto::event::SyncMode;
use zkd_proto::prng::Prng;

/// Position of an episode in its round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Episode {
    /// The observers are the learners. Only a lab with observers has this episode.
    Observers,
    /// The learner joins a leader that has a quorum without it.
    First,
    /// The quorum depends on the learner, and the leader changes afterwards.
    Second,
}

/// Point of a learner synchronization at which a fault strikes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncStep {
    LeaderInfo,
    AckEpoch,
    /// The DIFF, TRUNC or SNAP packet.
    Data,
    NewLeader,
    /// The learner's ACK of NEWLEADER.
    Ack,
    UpToDate,
    /// Shortly after the learner has started to serve.
    Serving,
}

/// Fault that interrupts a learner synchronization.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interruption {
    /// The connection breaks at the case's step, and on later attempts at each of [`LATE_STEPS`].
    Reset,
    DiskFailure,
    LeaderFailure,
    /// The leader and the learner crash, which is a majority.
    QuorumCrash,
}

/// What shows the lab how far a learner synchronization has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncEvidence {
    Messages,
    /// The messages are encrypted, but the servers have an event feed.
    Events,
    /// Only whether the learner serves.
    States,
}

impl SyncStep {
    /// Returns the event that a learner reports when it sends the message of this step.
    pub(super) fn learner_event(self) -> Option<&'static str> {
        match self {
            Self::AckEpoch => Some("epoch.proposed"),
            Self::Ack => Some("epoch.acked"),
            _ => None,
        }
    }
}

/// One combination of the dimensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EpisodeCase {
    pub(super) episode: Episode,
    pub(super) sync: SyncMode,
    pub(super) step: SyncStep,
    pub(super) fault: Interruption,
}

use Interruption::{DiskFailure, LeaderFailure, QuorumCrash, Reset};
use SyncStep::{Ack, AckEpoch, Data, LeaderInfo, NewLeader, Serving, UpToDate};

/// The steps before any data arrives. An interruption there leaves the learner as far behind as it
/// was.
const EARLY_STEPS: &[SyncStep] = &[LeaderInfo, AckEpoch, Data];
/// The steps after the data.
pub(super) const LATE_STEPS: [SyncStep; 3] = [NewLeader, Ack, UpToDate];
/// The steps before which the learner or the leader stores something.
const STORING_STEPS: &[SyncStep] = &[AckEpoch, NewLeader, Ack, UpToDate, Serving];

/// Fault that can interrupt an episode.
struct EpisodeFault {
    episode: Episode,
    fault: Interruption,
    /// The fault categories, of which one must be allowed.
    categories: &'static [&'static str],
    steps: &'static [SyncStep],
}

/// The faults of each episode. Every row is combined with DIFF, TRUNC and SNAP.
const FAULTS: [EpisodeFault; 6] = [
    EpisodeFault {
        episode: Episode::Observers,
        fault: Reset,
        categories: &["net"],
        steps: EARLY_STEPS,
    },
    EpisodeFault {
        episode: Episode::Observers,
        fault: DiskFailure,
        categories: &["disk"],
        steps: &[NewLeader, Serving],
    },
    EpisodeFault {
        episode: Episode::First,
        fault: Reset,
        categories: &["net"],
        steps: EARLY_STEPS,
    },
    EpisodeFault {
        episode: Episode::First,
        fault: DiskFailure,
        categories: &["disk"],
        steps: &[NewLeader, Serving],
    },
    EpisodeFault {
        episode: Episode::Second,
        fault: LeaderFailure,
        categories: &["proc", "net"],
        steps: STORING_STEPS,
    },
    EpisodeFault {
        episode: Episode::Second,
        fault: QuorumCrash,
        categories: &["proc"],
        steps: STORING_STEPS,
    },
];

/// Draws the server settings of a round, by their keys in `zoo.cfg`.
pub(super) fn draw_settings(prng: &mut Prng) -> BTreeMap<String, String> {
    // Frequent snapshots exercise recovery from fuzzy snapshots, but hide a gap in a log.
    let snap_count = prng.pick(&[100, 1_000, 100_000, 100_000, 100_000, 100_000]);
    // A server that compares digests can repair a fault before a check sees it.
    let has_digests = prng.pick(&[true, false, false, false]);
    // Logs of this many KiB grow during a round.
    let preallocated = prng.pick(&[16, 1024]);
    let settings = [
        ("snapCount", snap_count.to_string()),
        ("digest.enabled", has_digests.to_string()),
        ("preAllocSize", preallocated.to_string()),
        // The default timeout of 5 s for an election connection suits a tick of 2 s.
        ("cnxTimeout", 1000.to_string()),
    ];
    BTreeMap::from(settings.map(|(key, value)| (key.to_owned(), value)))
}

/// The cases of one episode, which are drawn without repetition until all have been used.
#[derive(Debug)]
pub(super) struct CaseDeck {
    all: Vec<EpisodeCase>,
    drawn: Vec<EpisodeCase>,
}

impl CaseDeck {
    /// Creates the deck of the cases that need only allowed fault categories. The lab must also be
    /// able to see their steps.
    pub(super) fn new(
        episode: Episode,
        allows: impl Fn(&str) -> bool,
        evidence: SyncEvidence,
    ) -> Self {
        let mut all = Vec::new();
        for row in FAULTS {
            if row.episode != episode || !row.categories.iter().any(|category| allows(category)) {
                continue;
            }
            for sync in [SyncMode::Diff, SyncMode::Trunc, SyncMode::Snap] {
                all.extend(row.steps.iter().map(|&step| EpisodeCase {
                    episode,
                    sync,
                    step,
                    fault: row.fault,
                }));
            }
        }

        // Withholding a message and isolating a leader are network faults.
        all.retain(|case| case.step == Serving || allows("net"));
        all.retain(|case| match evidence {
            SyncEvidence::Messages => true,
            // The other episodes need a withheld message for more than its time.
            SyncEvidence::Events
                if episode == Episode::Second && case.step.learner_event().is_some() =>
            {
                true
            }
            SyncEvidence::Events | SyncEvidence::States => case.step == Serving,
        });
        // An observer receives only committed transactions, so it has none to truncate.
        all.retain(|case| {
            case.sync != SyncMode::Trunc || allows("net") && episode != Episode::Observers
        });

        Self {
            all,
            drawn: Vec::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Draws one of the unused cases whose pairs of values have been used least.
    pub(super) fn draw(&mut self, prng: &mut Prng) -> Option<EpisodeCase> {
        if self.drawn.len() == self.all.len() {
            self.drawn.clear();
        }
        let uses = |case: &EpisodeCase| {
            let shares_pair = |other: &&EpisodeCase| {
                let same = [
                    case.sync == other.sync,
                    case.step == other.step,
                    case.fault == other.fault,
                ];
                same.into_iter().filter(|same| *same).count() == 2
            };
            self.drawn.iter().filter(shares_pair).count()
        };
        let unused = self.all.iter().filter(|case| !self.drawn.contains(case));
        let case = *unused.min_by_key(|case| (uses(case), prng.next_u64()))?;
        self.drawn.push(case);
        Some(case)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_case_is_drawn_once_before_any_repeats() {
        for (episode, count) in [(Episode::First, 15), (Episode::Second, 30)] {
            let (mut deck, mut prng) = (
                CaseDeck::new(episode, |_| true, SyncEvidence::Messages),
                Prng::new(1),
            );
            for _ in 0..2 {
                let drawn = Vec::from_iter((0..count).map(|_| deck.draw(&mut prng).unwrap()));
                assert_eq!(deck.all.len(), count);
                assert!(deck.all.iter().all(|case| drawn.contains(case)));
            }
        }
    }

    #[test]
    fn first_half_of_the_cases_has_most_pairs_of_synchronization_and_step() {
        for seed in 0..50 {
            let (mut deck, mut prng) = (
                CaseDeck::new(Episode::Second, |_| true, SyncEvidence::Messages),
                Prng::new(seed),
            );
            let cases = (0..15).map(|_| deck.draw(&mut prng).unwrap());
            let pairs = cases.map(|case| format!("{:?} {:?}", case.sync, case.step));
            assert!(
                std::collections::HashSet::<_>::from_iter(pairs).len() >= 12,
                "seed {seed}"
            );
        }
    }
}
