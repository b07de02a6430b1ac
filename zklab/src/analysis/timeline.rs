//! Reconstructs the timeline of a run from its events and samples: node states, active faults,
//! epochs and host stalls.

use std::ops::Range;

use zklab_account::Account;
use zklab_account::views::elections::{self, Election};
use zklab_base::event::{
    ClientWait, EventSource, FaultDetails, FaultKind, LabEvent, LabEventKind, Role,
};
use zklab_scenario::artifacts::read::RunData;
use zklab_scenario::artifacts::record::Sample;
use zklab_scenario::artifacts::upgrade::own_account;

/// State of a node, as a timeline lane displays it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum NodeDisplayState {
    /// The node is serving as the leader.
    Leader,
    /// The node is serving as a follower.
    Follower,
    /// The node is serving as an observer.
    Observer,
    /// The node takes part in an election.
    Looking,
    /// The node is not serving yet: it is recovering, establishing its leadership or synchronizing.
    Joining,
    /// The process is suspended with SIGSTOP.
    Paused,
    /// The process is not running.
    Down,
}

impl NodeDisplayState {
    /// All states, in the order of the legend.
    pub const ALL: [Self; 7] = [
        Self::Leader,
        Self::Follower,
        Self::Observer,
        Self::Looking,
        Self::Joining,
        Self::Paused,
        Self::Down,
    ];

    /// Returns the state's name, which is also its CSS class.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Observer => "observer",
            Self::Looking => "looking",
            Self::Joining => "joining",
            Self::Paused => "paused",
            Self::Down => "down",
        }
    }

    /// Returns a short explanation for the legend.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::Leader => "orders all writes",
            Self::Follower => "votes and serves clients",
            Self::Observer => "serves clients but does not vote",
            Self::Looking => "in leader election",
            Self::Joining => "starting or synchronizing; not serving yet",
            Self::Paused => "suspended with SIGSTOP",
            Self::Down => "not running",
        }
    }

    /// Returns the state that an event puts its node in, if any.
    #[must_use]
    pub fn of_event(event: &LabEvent) -> Option<Self> {
        match event.kind {
            LabEventKind::ElectionStarted { .. }
            | LabEventKind::NodeRole {
                role: Role::Looking,
                ..
            } => Some(Self::Looking),
            LabEventKind::NodeSpawned { .. }
            | LabEventKind::NodeNotServing { .. }
            | LabEventKind::SteppedDown { .. }
            | LabEventKind::NodeRole { .. } => Some(Self::Joining),
            LabEventKind::NodeServing { role, .. } => Some(Self::of_role(role)),
            LabEventKind::LeaderElected { .. } if event.src == EventSource::Wire => {
                Some(Self::Leader)
            }
            LabEventKind::NodeExited { .. } => Some(Self::Down),
            _ => None,
        }
    }

    fn of_role(role: Role) -> Self {
        match role {
            Role::Leader | Role::Standalone => Self::Leader,
            Role::Observer => Self::Observer,
            Role::Looking => Self::Looking,
            Role::Follower => Self::Follower,
        }
    }
}

/// Interval during which a node was in one state. Times are in microseconds since the start of the
/// lab.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateSpan {
    /// Start of the interval.
    pub from_us: u64,
    /// End of the interval.
    pub to_us: u64,
    /// State of the node.
    pub state: NodeDisplayState,
}

/// The states of one node over time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimelineLane {
    /// Name of the node.
    pub node: String,
    /// The node's states in time order, without gaps.
    pub spans: Vec<StateSpan>,
}

impl TimelineLane {
    /// Returns the node's state at `t_us`.
    #[must_use]
    pub fn at(&self, t_us: u64) -> Option<NodeDisplayState> {
        let span = self
            .spans
            .iter()
            .find(|span| span.from_us <= t_us && t_us < span.to_us);
        span.map(|span| span.state)
    }
}

/// A fault and the interval during which it was active.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultSpan {
    /// Id of the fault, such as `f7`, or empty.
    pub id: String,
    /// Kind of the fault.
    pub what: FaultKind,
    /// Description of the fault as it was requested.
    pub text: String,
    /// The affected nodes.
    pub nodes: Vec<String>,
    /// The affected links, such as `n1>n2`.
    pub links: Vec<String>,
    /// Time of the injection.
    pub from_us: u64,
    /// Time of the healing, or the end of the run.
    pub to_us: u64,
    /// Whether the fault was never healed.
    pub stands: bool,
}

impl FaultSpan {
    /// Creates the span of a fault that starts with `event`, and is active until `end_us`.
    fn of(event: &LabEvent, fault: &FaultDetails, end_us: u64) -> Self {
        let mut nodes = Vec::from_iter(fault.nodes.iter().map(ToString::to_string));
        if nodes.is_empty() {
            nodes.extend(event.node.map(String::from));
        }

        // The event is emitted after the fault took effect, so prefer `effective_us` if it is
        // plausible.
        let is_plausible = fault.effective_us.abs_diff(event.t_us) < 1_000_000;
        Self {
            id: fault.id.clone(),
            what: fault.what,
            text: fault.fault.clone(),
            nodes,
            links: fault.links.clone(),
            from_us: if is_plausible {
                fault.effective_us
            } else {
                event.t_us
            },
            to_us: end_us.max(event.t_us),
            stands: true,
        }
    }

    /// Returns the span of a healed partition, for tests.
    #[cfg(test)]
    pub(crate) fn example() -> Self {
        Self {
            id: String::new(),
            what: FaultKind::Partition,
            text: String::new(),
            nodes: Vec::new(),
            links: Vec::new(),
            from_us: 0,
            to_us: 0,
            stands: false,
        }
    }

    /// Applies an event to the spans so far. A fault that changes begins a new span.
    pub(crate) fn follow(spans: &mut Vec<Self>, event: &LabEvent, end_us: u64) {
        let started = match &event.kind {
            LabEventKind::FaultOn(fault) => Some(Self::of(event, fault, end_us)),
            _ => None,
        };
        let is_changed = |id: &str| !id.is_empty() && started.iter().any(|new| new.id == id);

        let mut active = spans.iter_mut().rev().filter(|span| span.stands);
        if let Some(span) = active.find(|span| span.is_ended_by(event) || is_changed(&span.id)) {
            span.to_us = event.t_us;
            span.stands = false;
        }
        spans.extend(started);
    }

    /// Returns true if the fault suspends `node`.
    pub(crate) fn pauses(&self, node: &str) -> bool {
        self.what == FaultKind::Pause && self.affects(node)
    }

    /// Returns the fault's id, if it has one, and its description.
    #[must_use]
    pub fn name(&self) -> String {
        if self.id.is_empty() {
            self.text.clone()
        } else {
            format!("{} {}", self.id, self.text)
        }
    }

    /// Returns the name without the details after the colon, which can be long.
    #[must_use]
    pub(crate) fn short_name(&self) -> String {
        let name = self.name();
        match name.split_once(": ") {
            Some((short, _)) => short.to_owned(),
            None => name,
        }
    }

    /// Returns true if `event` ends the fault. A kill ends when the node is started again.
    #[must_use]
    pub(crate) fn is_ended_by(&self, event: &LabEvent) -> bool {
        match &event.kind {
            LabEventKind::FaultOff(fault) => self.id == fault.id,
            LabEventKind::NodeSpawned { .. } => {
                self.what == FaultKind::Kill && self.nodes.contains(&event.node_name())
            }
            _ => false,
        }
    }

    /// Returns true if the fault affects `node`. If the fault lists only links, that means that the
    /// node lost at least half as many as the worst-hit node.
    #[must_use]
    pub fn affects(&self, node: &str) -> bool {
        if !self.nodes.is_empty() {
            return self.nodes.iter().any(|hit| hit == node);
        }
        let lost = |node: &str| {
            let ends = self.links.iter().flat_map(|link| link.split('>'));
            ends.filter(|end| *end == node).count()
        };
        let most = self.links.iter().flat_map(|link| link.split('>')).map(lost);
        let own = lost(node);
        own > 0 && own * 2 >= most.max().unwrap_or_default()
    }
}

/// Start of an epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EpochStart {
    /// Time at which the epoch started.
    pub at_us: u64,
    /// Number of the epoch.
    pub epoch: i64,
    /// Leader of the epoch, or empty if it is unknown.
    pub leader: String,
}

/// Interval during which the host did not run the lab's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostStall {
    /// Start of the stall.
    pub from_us: u64,
    /// End of the stall.
    pub to_us: u64,
}

/// A node's lag behind the leader over time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LagSeries {
    /// Name of the node.
    pub node: String,
    /// Samples of time and lag in transactions.
    pub points: Vec<(u64, u64)>,
}

/// Node states, faults, epochs, stalls and elections of one run over time.
#[derive(Clone, Debug, Default)]
pub struct RunTimeline {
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
    pub fn of(run_dir: &RunData) -> Self {
        let end_us = timeline_end_us(run_dir);
        let mut faults = Vec::new();
        for event in &run_dir.events {
            FaultSpan::follow(&mut faults, event, end_us);
        }

        let nodes = nodes_of(run_dir);
        let lanes = nodes
            .iter()
            .map(|node| lane(run_dir, &faults, node, end_us))
            .collect();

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
            epochs: epochs(&account, begin_us),
            stalls: stalls(&run_dir.events),
            waits: waits(&run_dir.events, &account),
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
    pub fn active_faults(&self, t_us: u64) -> impl Iterator<Item = &FaultSpan> {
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
fn nodes_of(run_dir: &RunData) -> Vec<String> {
    let of_events = run_dir.events.iter().map(LabEvent::node_name);
    let of_samples = run_dir.samples.iter().map(|sample| sample.node.to_string());
    let named = of_events
        .chain(of_samples)
        .chain(run_dir.run.servers.keys().map(ToString::to_string));
    let mut nodes: Vec<String> = named.filter(|node| !node.is_empty()).collect();
    nodes.sort_by(|a, b| number_of(a).cmp(&number_of(b)).then_with(|| a.cmp(b)));
    nodes.dedup();
    nodes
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

/// Builds a node's lane from its own event feed, which is exact, or else from packets and periodic
/// samples.
fn lane(run_dir: &RunData, faults: &[FaultSpan], node: &str, end_us: u64) -> TimelineLane {
    let of_node = || {
        run_dir
            .events
            .iter()
            .filter(|event| event.node_name() == node)
    };
    let has_feed = of_node().any(|event| {
        event.src == EventSource::Zkd && matches!(event.kind, LabEventKind::NodeServing { .. })
    });
    let is_used = |event: &&LabEvent| !has_feed || event.src != EventSource::Wire;
    let mut changes: Vec<(u64, NodeDisplayState)> = of_node()
        .filter(is_used)
        .filter_map(|event| Some((event.t_us, NodeDisplayState::of_event(event)?)))
        .collect();
    if !has_feed {
        let samples = run_dir
            .samples
            .iter()
            .filter(|sample| sample.node.to_string() == node);
        changes.extend(samples.filter_map(|sample| Some((sample.t_us, state_of_sample(sample)?))));
        changes.sort_by_key(|(t_us, _)| *t_us);
    }

    let mut pauses = pauses(&run_dir.events, faults, node);
    let mut spans: Vec<StateSpan> = Vec::new();
    let mut add = |from_us: u64, to_us: u64, state: NodeDisplayState| {
        if from_us >= to_us {
            return;
        }
        match spans.last_mut() {
            Some(last) if last.state == state && last.to_us == from_us => last.to_us = to_us,
            _ => spans.push(StateSpan {
                from_us,
                to_us,
                state,
            }),
        }
    };

    changes.push((end_us, NodeDisplayState::Down));
    for pair in changes.windows(2) {
        let (mut from, state) = pair[0];
        let to = pair[1].0.min(end_us);
        while let Some((begin, end)) = pauses.first().copied().filter(|pause| pause.0 < to) {
            add(from, begin.max(from), state);
            add(begin.max(from), end.min(to), NodeDisplayState::Paused);
            from = end.min(to).max(from);
            if end > to {
                break;
            }
            pauses.remove(0);
        }
        add(from, to, state);
    }

    TimelineLane {
        node: node.to_owned(),
        spans,
    }
}

/// Returns the intervals during which a fault or a signal from outside had paused `node`.
fn pauses(events: &[LabEvent], faults: &[FaultSpan], node: &str) -> Vec<(u64, u64)> {
    let of_faults = (faults.iter()).filter(|fault| fault.pauses(node));
    let mut pauses = Vec::from_iter(of_faults.map(|fault| (fault.from_us, fault.to_us)));

    let mut suspended_us = None;
    for event in events
        .iter()
        .filter(|event| event.node_name() == node && event.src == EventSource::Proc)
    {
        match event.kind {
            LabEventKind::NodeSuspended => suspended_us = Some(event.t_us),
            LabEventKind::NodeContinued | LabEventKind::NodeExited { .. } => {
                pauses.extend(suspended_us.take().map(|from_us| (from_us, event.t_us)));
            }
            _ => {}
        }
    }
    pauses.extend(suspended_us.map(|from_us| (from_us, u64::MAX)));

    pauses.sort_unstable();
    pauses
}

fn epochs(account: &Account, begin_us: u64) -> Vec<EpochStart> {
    let mut elections = Vec::from_iter(account.first_leader.iter().chain(account.elections()));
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

fn waits(events: &[LabEvent], account: &Account) -> Vec<ClientWait> {
    let ended = events.iter().filter_map(ClientWait::of_event);
    ended.chain(account.pending_waits.clone()).collect()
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
