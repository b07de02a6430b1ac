//! Collects from a run directory what its timeline shows: node states, faults, epochs, host stalls
//! and elections.

use std::collections::BTreeSet;
use std::ops::Range;

use zklab_account::Account;
use zklab_account::interpretation::Interpretation;
use zklab_account::views::elections::{self, Election};
use zklab_account::views::fault_spans::{FaultSpan, FaultSpans};
use zklab_account::views::lanes::{NodeDisplayState, TimelineLane};
use zklab_base::event::{ClientWait, LabEvent, LabEventKind};
use zklab_base::id::NodeId;
use zklab_scenario::artifacts::read::RunData;
use zklab_scenario::artifacts::record::Sample;
use zklab_scenario::artifacts::upgrade::own_account;

/// Start of an epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EpochStart {
    /// Time at which the epoch started.
    pub at_us: u64,
    /// Number of the epoch.
    pub epoch: i64,
    /// Leader of the epoch, or empty if it is unknown.
    pub leader: String,
}

/// Interval during which the host did not run the lab's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HostStall {
    /// Start of the stall.
    pub from_us: u64,
    /// End of the stall.
    pub to_us: u64,
}

/// A node's lag behind the leader over time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LagSeries {
    /// Name of the node.
    pub node: String,
    /// Samples of time and lag in transactions.
    pub points: Vec<(u64, u64)>,
}

/// Node states, faults, epochs, stalls and elections of one run over time.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunTimeline {
    /// Time of the first event if earlier ones are left out, and otherwise 0.
    pub(crate) begin_us: u64,
    /// The account of the whole timeline, including a run's setup and its final checks.
    pub(crate) account: Account,
    /// End of the timeline, in microseconds since the start of the lab.
    pub end_us: u64,
    /// One lane per node.
    pub lanes: Vec<TimelineLane>,
    /// The faults, ordered by their start.
    pub faults: Vec<FaultSpan>,
    /// The epochs, in time order.
    pub epochs: Vec<EpochStart>,
    /// The host stalls, in time order.
    pub stalls: Vec<HostStall>,
    /// The waits of the clients, including those that have not ended.
    pub(crate) waits: Vec<ClientWait>,
    /// One series for each node that ever lagged.
    pub lags: Vec<LagSeries>,
    /// The elections, in time order.
    pub elections: Vec<Election>,
}

impl RunTimeline {
    /// Builds the timeline from a run directory.
    #[must_use]
    pub(crate) fn of(run_dir: &RunData) -> Self {
        let end_us = timeline_end_us(run_dir);
        let faults = FaultSpans::of(&run_dir.events, end_us);

        let interpretation = Interpretation::of(&run_dir.events);
        let lane = |node| {
            let samples = samples_of(run_dir, node);
            TimelineLane::of(&interpretation, node, samples, &faults, end_us)
        };
        let lanes = nodes_of(run_dir).into_iter().map(lane).collect();

        let is_live = run_dir.run.is_live();
        let first = run_dir
            .events
            .first()
            .filter(|first| is_live && !matches!(first.kind, LabEventKind::LabStarted { .. }));
        let begin_us = first.map_or(0, |event| event.t_us);
        let account = match &run_dir.run.account {
            Some(account) if is_live => account.clone(),
            Some(account) if own_account(&run_dir.run).is_some() => account.clone(),
            _ => run_dir.replay().account(0..end_us),
        };

        let mut elections = elections::list(&run_dir.events);
        elections::number_as_in(
            run_dir.run.account.as_ref().unwrap_or(&account),
            &mut elections,
        );

        Self {
            begin_us,
            end_us,
            lanes,
            faults,
            epochs: epochs(&account, begin_us..end_us),
            stalls: stalls(&run_dir.events),
            waits: waits(&run_dir.events, &account, end_us),
            lags: lags(&run_dir.samples),
            elections,
            account,
        }
    }

    /// Returns the times without quorum.
    pub(crate) fn outages(&self) -> impl Iterator<Item = Range<u64>> {
        let outages = self
            .account
            .outages()
            .map(|outage| outage.during(self.end_us));
        let outages =
            outages.map(|outage| outage.start.max(self.begin_us)..outage.end.min(self.end_us));
        outages.filter(|outage| !outage.is_empty())
    }

    /// Returns the time at which the first fault was injected.
    #[must_use]
    pub(crate) fn first_fault_us(&self) -> Option<u64> {
        self.faults.iter().map(|fault| fault.from_us).min()
    }

    /// Returns the faults that were active at `t_us`.
    pub(crate) fn active_faults(&self, t_us: u64) -> impl Iterator<Item = &FaultSpan> {
        self.faults
            .iter()
            .filter(move |fault| fault.from_us <= t_us && t_us <= fault.to_us)
    }
}

/// Returns the end of the timeline. It omits the teardown that follows the last operation and
/// sample.
fn timeline_end_us(run_dir: &RunData) -> u64 {
    let seen = run_dir.samples.last().map_or(0, |sample| sample.t_us);
    let done = run_dir.actions.last().map_or(0, |deed| deed.t_us);
    let work = seen.max(done).max(run_dir.load.end_us());
    let last = run_dir.events.last().map_or(0, |event| event.t_us);
    let end = if work == 0 {
        last
    } else {
        work.max(last.min(work + 500_000))
    };
    (end + end / 200).max(1_000)
}

fn number_of(node: &str) -> u64 {
    node.trim_start_matches('n').parse().unwrap_or(u64::MAX)
}

/// Returns all nodes that appear in the run, sorted by number.
fn nodes_of(run_dir: &RunData) -> BTreeSet<NodeId> {
    let of_events = run_dir.events.iter().filter_map(|event| event.node);
    let of_samples = run_dir.samples.iter().map(|sample| sample.node);
    let of_record = run_dir.run.servers.keys().copied();
    of_events.chain(of_samples).chain(of_record).collect()
}

/// Returns the states in which a node was sampled, each with its time.
fn samples_of(run_dir: &RunData, node: NodeId) -> impl Iterator<Item = (u64, NodeDisplayState)> {
    (run_dir.samples.iter())
        .filter(move |sample| sample.node == node)
        .filter_map(|sample| Some((sample.t_us, state_of_sample(sample)?)))
}

fn state_of_sample(sample: &Sample) -> Option<NodeDisplayState> {
    match sample.state.as_str() {
        "serving" => sample.role.map(NodeDisplayState::of_role),
        "looking" => Some(NodeDisplayState::Looking),
        "paused" => Some(NodeDisplayState::Paused),
        "down" => Some(NodeDisplayState::Down),
        _ => None,
    }
}

fn epochs(account: &Account, drawn_us: Range<u64>) -> Vec<EpochStart> {
    let begin_us = drawn_us.start;
    let mut elections = Vec::from_iter(account.first_leader.iter().chain(account.elections()));
    elections.retain(|election| election.at_us <= drawn_us.end);
    let earlier = elections.partition_point(|election| election.at_us <= begin_us);
    elections.drain(..earlier.saturating_sub(1));

    let epochs = elections.iter().map(|election| EpochStart {
        at_us: election.at_us.max(begin_us),
        epoch: election.epoch,
        leader: election.leader.map(String::from).unwrap_or_default(),
    });
    epochs.collect()
}

fn stalls(events: &[LabEvent]) -> Vec<HostStall> {
    let stall = |event: &LabEvent| match event.kind {
        LabEventKind::HostStall { ms } => Some(HostStall {
            from_us: event.t_us.saturating_sub(ms.saturating_mul(1000)),
            to_us: event.t_us,
        }),
        _ => None,
    };
    events.iter().filter_map(stall).collect()
}

fn waits(events: &[LabEvent], account: &Account, end_us: u64) -> Vec<ClientWait> {
    let ended = events.iter().filter_map(ClientWait::of_event);
    let pending = (account.pending_waits.iter()).filter(|wait| wait.from_us < end_us);
    ended.chain(pending.cloned()).collect()
}

fn lags(samples: &[Sample]) -> Vec<LagSeries> {
    let mut lags: Vec<LagSeries> = Vec::new();
    for sample in samples {
        let Some(lag) = sample.lag.and_then(|lag| u64::try_from(lag).ok()) else {
            continue;
        };
        let point = (sample.t_us, lag);
        match lags
            .iter_mut()
            .find(|lag| lag.node == sample.node.to_string())
        {
            Some(lag) => lag.points.push(point),
            None => lags.push(LagSeries {
                node: sample.node.to_string(),
                points: vec![point],
            }),
        }
    }
    lags.retain(|lag| lag.points.iter().any(|(_, lag)| *lag > 0));
    lags.sort_by_key(|lag| number_of(&lag.node));
    lags
}
