//! State and key bindings of the live view. Independent of the terminal, the lab and the clock.

use std::collections::VecDeque;

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use zklab_account::TimelineLine;
use zklab_account::state::EnsembleState;
use zklab_account::views::fault_spans::FaultSpans;
use zklab_account::views::lanes::NodeDisplayState;
use zklab_base::event::election::ElectionRecord;
use zklab_base::event::{FaultKind, HexZxid, LabEvent, LabEventKind, Role};
use zklab_ensemble::cluster::status::{NodeState, NodeStatus, Status};
use zklab_ensemble::supervisor::protocol::LabInfo;

use super::feed::Update;

/// Maximum length of each history buffer. Older entries are dropped.
const HISTORY_MAX: usize = 4_000;
/// How long a status message stays visible.
const MESSAGE_DURATION_US: u64 = 6_000_000;
/// Time per column at each zoom level.
const ZOOM_COLUMN_US: [u64; 5] = [50_000, 100_000, 250_000, 500_000, 1_000_000];

/// Action bound to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyAction {
    /// Exit the live view.
    Quit,
    /// Apply this scenario step to the lab.
    RunStep(String),
    /// Save the lab as a scenario.
    Save,
}

/// State history of one node, displayed as one row.
#[derive(Debug)]
pub(super) struct NodeLane {
    /// Name of the node.
    pub(super) node: String,
    /// State changes with their times, oldest first.
    states: VecDeque<(u64, NodeDisplayState)>,
    /// Most recent status of the node.
    pub(super) status: Option<NodeStatus>,
    /// The candidate for which the node has last voted.
    pub(super) vote: Option<String>,
    /// The last zxid that the node has reported, in its status or in its vote for itself.
    pub(super) zxid: Option<HexZxid>,
}

impl NodeLane {
    fn new(node: String) -> Self {
        Self {
            node,
            states: VecDeque::new(),
            status: None,
            vote: None,
            zxid: None,
        }
    }

    fn push_state(&mut self, at_us: u64, state: NodeDisplayState) {
        let index = self.states.partition_point(|(t, _)| *t <= at_us);
        let before = index.checked_sub(1).map(|index| self.states[index].1);
        if before != Some(state) {
            self.states.insert(index, (at_us, state));
        }
        if self.states.len() > HISTORY_MAX {
            self.states.pop_front();
        }
    }

    /// Shows the node as paused, or else in the state that it had before.
    fn set_paused(&mut self, at_us: u64, is_paused: bool) {
        let mut states = self.states.iter().map(|(_, state)| *state);
        let state = if is_paused {
            Some(NodeDisplayState::Paused)
        } else {
            states.rfind(|state| *state != NodeDisplayState::Paused)
        };
        self.push_state(at_us, state.unwrap_or(NodeDisplayState::Joining));
    }

    /// Returns the state to display for an interval. LOOKING takes precedence, so that short
    /// elections stay visible.
    pub(super) fn display_state_between(
        &self,
        from_us: u64,
        to_us: u64,
    ) -> Option<NodeDisplayState> {
        let end = self.states.partition_point(|(t, _)| *t < to_us);
        let begin = self.states.partition_point(|(t, _)| *t <= from_us);
        let all = self.states.range(begin.saturating_sub(1).min(end)..end);
        let mut all = all.map(|(_, state)| *state);
        let brief = |state: &NodeDisplayState| matches!(state, NodeDisplayState::Looking);
        all.clone().find(brief).or_else(|| all.next_back())
    }

    /// Returns the current state.
    pub(super) fn current_state(&self) -> Option<NodeDisplayState> {
        self.states.back().map(|(_, state)| *state)
    }
}

/// Write throughput during one interval.
#[derive(Debug)]
pub(super) struct WriteRateSample {
    pub(super) from_us: u64,
    pub(super) to_us: u64,
    pub(super) per_second: f64,
}

/// Everything that the live view displays.
#[derive(Debug)]
pub(super) struct ViewModel {
    lab: String,
    /// The current time and the lab's start time, on the monotonic clock.
    now_us: u64,
    start_us: Option<u64>,
    pub(super) lanes: Vec<NodeLane>,
    /// The state machine that interprets the events, in the order of their arrival.
    ensemble: EnsembleState,
    pub(super) faults: FaultSpans,
    pub(super) status: Option<Status>,
    /// Recent events, oldest first.
    pub(super) events: VecDeque<LabEvent>,
    /// The results of recent elections with their times, oldest first.
    elections: VecDeque<(u64, ElectionRecord)>,
    /// The lab's timeline, which stays unchanged while the view is frozen.
    pub(super) timeline: Vec<TimelineLine>,
    /// Whether the raw events take the place of the timeline.
    pub(super) shows_events: bool,
    /// Write throughput samples, oldest first.
    pub(super) write_rate_samples: VecDeque<WriteRateSample>,
    last_zxid: Option<(u64, i64)>,
    /// Probe samples: time and latency, or `None` while the write was pending.
    pub(super) probe_samples: VecDeque<(u64, Option<u64>)>,
    pub(super) selected: Option<usize>,
    pub(super) view_frozen_at_us: Option<u64>,
    pub(super) help: bool,
    zoom: usize,
    message: Option<(u64, String, bool)>,
}

impl ViewModel {
    /// Creates an empty model for the nodes of a lab.
    pub(super) fn new(info: &LabInfo) -> Self {
        let lanes = (info.nodes.iter()).map(|node| NodeLane::new(node.id.to_string()));
        Self {
            lab: info.lab.clone(),
            now_us: 0,
            start_us: None,
            lanes: lanes.collect(),
            ensemble: EnsembleState::default(),
            faults: FaultSpans::default(),
            status: None,
            events: VecDeque::new(),
            elections: VecDeque::new(),
            timeline: Vec::new(),
            shows_events: false,
            write_rate_samples: VecDeque::new(),
            last_zxid: None,
            probe_samples: VecDeque::new(),
            selected: None,
            view_frozen_at_us: None,
            help: false,
            zoom: 2,
            message: None,
        }
    }

    /// Returns the lab's name.
    pub(super) fn lab(&self) -> &str {
        &self.lab
    }

    /// Returns the number of nodes.
    pub(super) fn node_count(&self) -> usize {
        self.lanes.len()
    }

    /// Returns the time at the right edge of the view, relative to the start of the lab.
    pub(super) fn right_edge_us(&self) -> u64 {
        let edge = self.view_frozen_at_us.unwrap_or(self.now_us);
        edge.saturating_sub(self.start_us.unwrap_or(edge))
    }

    /// Returns the last election in the view, and the time of its result.
    pub(super) fn last_election(&self) -> Option<&(u64, ElectionRecord)> {
        let is_live = self.view_frozen_at_us.is_none();
        let mut elections = self.elections.iter();
        elections.rfind(|(t_us, _)| is_live || *t_us <= self.right_edge_us())
    }

    /// Returns the time that one column covers.
    pub(super) fn column_us(&self) -> u64 {
        ZOOM_COLUMN_US[self.zoom]
    }

    /// Returns true if the probe's write is reported as pending.
    pub(super) fn is_write_blocked(&self) -> bool {
        matches!(self.probe_samples.back(), Some((_, None)))
    }

    /// Returns the current status message, if any, and whether it reports success.
    pub(super) fn message(&self) -> Option<(&str, bool)> {
        let (until, text, good) = self.message.as_ref()?;
        (self.now_us < *until).then_some((text.as_str(), *good))
    }

    /// Shows a status message for a few seconds.
    pub(super) fn show_message(&mut self, now_us: u64, text: String, good: bool) {
        self.message = Some((now_us + MESSAGE_DURATION_US, text, good));
    }

    /// Advances the current time.
    pub(super) fn tick(&mut self, now_us: u64) {
        self.now_us = now_us;
    }

    /// Applies an update that was received at `now_us` on the monotonic clock.
    pub(super) fn apply(&mut self, now_us: u64, update: Update) {
        match update {
            Update::Event(event) => self.apply_event(event),
            Update::Status(status) => self.apply_status(now_us, *status),
            Update::ProbeWrite { at_us, took_us } => {
                let at_us = at_us.saturating_sub(self.start_us.unwrap_or(at_us));
                push_bounded(&mut self.probe_samples, (at_us, took_us));
            }
            Update::ActionFinished {
                step: words,
                result,
            } => {
                let (text, ok) = match result {
                    Ok(text) if text.starts_with(&format!("{words}: ")) => (text, true),
                    Ok(text) => (format!("{words}: {text}"), true),
                    Err(failure) => (failure.cause, false),
                };
                self.show_message(now_us, text, ok);
            }
            Update::Account(account) if self.view_frozen_at_us.is_none() => {
                self.timeline = account.timeline();
                self.timeline.retain(|line| !line.is_detail);
            }
            Update::Account(_) | Update::Ended(_) => {}
        }
    }

    fn apply_event(&mut self, event: LabEvent) {
        if let LabEventKind::ElectionResult(record) = event.kind {
            return push_bounded(&mut self.elections, (event.t_us, *record));
        }

        let node = event.node_name();
        let reading = self.ensemble.observe(&event);
        self.faults.observe(&event, u64::MAX);
        if self.faults.all().len() > HISTORY_MAX {
            self.faults.forget_oldest();
        }

        if let Some(lane) = self.lanes.iter_mut().find(|lane| lane.node == node) {
            match &event.kind {
                LabEventKind::ElectionVote { vote, zxid, .. } => {
                    if *vote == lane.node {
                        lane.zxid = Some(*zxid);
                    }
                    lane.vote = Some(vote.clone());
                }
                LabEventKind::NodeServing { .. } | LabEventKind::NodeExited { .. } => {
                    lane.vote = None
                }
                LabEventKind::FaultOn(fault) | LabEventKind::FaultOff(fault)
                    if fault.what == FaultKind::Pause =>
                {
                    let mut active = self.faults.active();
                    lane.set_paused(event.t_us, active.any(|fault| fault.pauses(&lane.node)));
                }
                LabEventKind::NodeSuspended => lane.set_paused(event.t_us, true),
                LabEventKind::NodeContinued => lane.set_paused(event.t_us, false),
                _ => {}
            }
            if let Some(transition) = reading.transition {
                lane.push_state(event.t_us, NodeDisplayState::of_stage(transition.stage));
            }
        }

        if !reading.is_repeated() && is_shown_in_event_list(&event) {
            let position = self
                .events
                .iter()
                .rposition(|known| known.t_us <= event.t_us)
                .map_or(0, |index| index + 1);
            self.events.insert(position, event);
            if self.events.len() > HISTORY_MAX {
                self.events.pop_front();
            }
        }
    }

    fn apply_status(&mut self, now_us: u64, status: Status) {
        // The response arrives after the lab read its clock, so the earliest estimate is the best.
        let start_us = now_us.saturating_sub(status.up_ms * 1000);
        let start_us = self.start_us.map_or(start_us, |known| known.min(start_us));
        self.start_us = Some(start_us);

        let at_us = status.up_ms * 1000;
        for node in &status.nodes {
            let name = node.id.to_string();
            let lane = match self.lanes.iter().position(|lane| lane.node == name) {
                Some(index) => &mut self.lanes[index],
                None => {
                    self.lanes.push(NodeLane::new(name));
                    self.lanes.last_mut().expect("a lane was just pushed")
                }
            };

            if let Some(state) = state_of(node)
                && (!self.ensemble.has_feed(node.id)
                    || matches!(state, NodeDisplayState::Down | NodeDisplayState::Paused))
            {
                lane.push_state(
                    at_us.max(lane.states.back().map_or(0, |last| last.0)),
                    state,
                );
            }
            lane.zxid = node.zxid.or(lane.zxid);
            lane.status = Some(node.clone());
        }

        let zxids = status.nodes.iter().filter_map(|node| node.zxid);
        if let Some(zxid) = zxids.map(|zxid| zxid.0).max() {
            self.record_rate(at_us, zxid);
        }
        self.status = Some(status);
    }

    /// Derives the write rate from the newest zxid, whose counter is the number of writes in its
    /// epoch.
    fn record_rate(&mut self, at_us: u64, zxid: i64) {
        let count = |zxid: i64| zxid & 0xffff_ffff;
        if let Some((before_us, before)) = self.last_zxid
            && before_us < at_us
        {
            let same = before >> 32 == zxid >> 32;
            let writes = count(zxid) - if same { count(before) } else { 0 };
            let rate = writes.max(0) as f64 / (at_us - before_us) as f64 * 1e6;
            let sample = WriteRateSample {
                from_us: before_us,
                to_us: at_us,
                per_second: rate,
            };
            push_bounded(&mut self.write_rate_samples, sample);
        }
        self.last_zxid = Some((at_us, zxid));
    }

    /// Returns the node that keys act on: the selected one, or else the leader.
    pub(super) fn key_target_lane(&self) -> Option<&NodeLane> {
        match self.selected {
            Some(index) => self.lanes.get(index),
            None => self.leader().and_then(|index| self.lanes.get(index)),
        }
    }

    fn leader(&self) -> Option<usize> {
        let leader = self.status.as_ref()?.leader?.to_string();
        self.lanes.iter().position(|lane| lane.node == leader)
    }

    /// Handles a key press. Returns the action that the caller must perform, if any.
    pub(super) fn on_key(&mut self, key: KeyEvent) -> Option<KeyAction> {
        let control = key.modifiers.contains(KeyModifiers::CONTROL);
        if self.help && !(control || key.code == KeyCode::Char('q')) {
            self.help = false;
            return None;
        }

        match key.code {
            KeyCode::Char('c') if control => return Some(KeyAction::Quit),
            KeyCode::Char('q') => return Some(KeyAction::Quit),
            KeyCode::Char('?') => self.help = true,
            KeyCode::Char(' ') => {
                self.view_frozen_at_us = match self.view_frozen_at_us {
                    Some(_) => None,
                    None => Some(self.now_us),
                };
            }
            KeyCode::Char('e') => self.shows_events = !self.shows_events,
            KeyCode::Char('l') => self.selected = self.leader(),
            KeyCode::Esc => self.selected = None,
            KeyCode::Up => self.move_selection(-1),
            KeyCode::Down => self.move_selection(1),
            KeyCode::Char('+' | '=') => self.zoom = self.zoom.saturating_sub(1),
            KeyCode::Char('-') => self.zoom = (self.zoom + 1).min(ZOOM_COLUMN_US.len() - 1),
            KeyCode::Char('s') => return Some(KeyAction::Save),
            KeyCode::Char('h') => return Some(self.start_action("heal")),
            KeyCode::Char(verb @ ('k' | 'p' | 'i' | 't')) => return self.node_action_for_key(verb),
            _ => {}
        }
        None
    }

    fn move_selection(&mut self, step: isize) {
        let last = self.lanes.len().saturating_sub(1);
        self.selected = Some(match self.selected {
            Some(index) => index.saturating_add_signed(step).min(last),
            None if step < 0 => last,
            None => 0,
        });
    }

    /// Returns the action that kills or starts, pauses or resumes, isolates or throttles the target
    /// node.
    fn node_action_for_key(&mut self, verb: char) -> Option<KeyAction> {
        let Some(lane) = self.key_target_lane() else {
            let text = "there is no leader; select a node with the arrow keys".to_owned();
            self.show_message(self.now_us, text, false);
            return None;
        };
        let node = lane.node.clone();
        let verb = match (verb, lane.current_state()) {
            ('k', Some(NodeDisplayState::Down)) => "start",
            ('p', Some(NodeDisplayState::Paused)) => "resume",
            ('k', _) => "kill",
            ('p', _) => "pause",
            ('t', _) => "throttle",
            _ => "isolate",
        };
        let rate = if verb == "throttle" { " 64kbit" } else { "" };
        Some(self.start_action(&format!("{verb} {node}{rate}")))
    }

    fn start_action(&mut self, request: &str) -> KeyAction {
        self.show_message(self.now_us, format!("{request} …"), true);
        KeyAction::RunStep(request.to_owned())
    }
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T) {
    queue.push_back(item);
    if queue.len() > HISTORY_MAX {
        queue.pop_front();
    }
}

fn state_of(node: &NodeStatus) -> Option<NodeDisplayState> {
    match (node.state, node.role) {
        (NodeState::Serving, Some(Role::Leader | Role::Standalone)) => {
            Some(NodeDisplayState::Leader)
        }
        (NodeState::Serving, Some(Role::Observer)) => Some(NodeDisplayState::Observer),
        (NodeState::Serving, _) => Some(NodeDisplayState::Follower),
        (NodeState::Looking, _) => Some(NodeDisplayState::Looking),
        (NodeState::Paused, _) => Some(NodeDisplayState::Paused),
        (NodeState::Down, _) => Some(NodeDisplayState::Down),
        (NodeState::Silent, _) => None,
    }
}

/// Returns true if the event belongs in the event list. Votes, ports and similar details are too
/// frequent.
fn is_shown_in_event_list(event: &LabEvent) -> bool {
    !event.is_learners_own_sync()
        && !matches!(
            event.kind,
            LabEventKind::ElectionVote { .. }
                | LabEventKind::WireMessage(_)
                | LabEventKind::NodeListening { .. }
                | LabEventKind::NodeStarting { .. }
                | LabEventKind::NodeRecovered { .. }
                | LabEventKind::EpochProposed { .. }
                | LabEventKind::FirstCommit { .. }
                | LabEventKind::WriteAcked { .. }
                | LabEventKind::WritePause { .. }
                | LabEventKind::WaitsUnmeasured { .. }
                | LabEventKind::LastCommit { .. }
                | LabEventKind::CatchUpGoal { .. }
                | LabEventKind::NodeZxid { .. }
                | LabEventKind::LinksCut { .. }
                | LabEventKind::LabStarted { .. }
        )
}
