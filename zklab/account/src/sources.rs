//! Ranks the three sources that show what a server does: its own event feed, its packets, and
//! polls.
//!
//! The feed takes precedence over packets, and packets over polls. The ranking holds for one
//! process, because a restart can switch a node between zkd, which has a feed, and Apache
//! ZooKeeper, which has none. Code outside this crate uses readings and the queries of this module,
//! and does not compare sources itself.

use std::collections::BTreeMap;

use zklab_base::event::{EventSource, LabEvent, LabEventKind};
use zklab_base::id::NodeId;

use crate::transition::Transition;

/// Rank of an event among the sources of its server's process, from the lowest to the highest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// A packet or a poll of a process that has a feed, and so reports the same itself.
    Repeated,
    /// A poll of a server that the packets have shown to serve, when no fault since can hide its
    /// next vote. If the poll finds the server LOOKING, it is older than those packets.
    Late,
    /// Any other poll in a lab whose packets are decoded. It lags behind them, but a fault may keep
    /// the server's packets from being recorded.
    Lagging,
    /// An event for which there is no better source.
    Best,
}

/// What one event means, given the events before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// Rank of the event's source.
    pub rank: Rank,
    /// The stage that the event's server enters. A repeated event has none.
    pub transition: Option<Transition>,
    /// False if the event cannot have changed the members, the leader or the quorum.
    pub may_change_quorum: bool,
    /// Whether the process of the event's server has a feed.
    pub(crate) has_feed: bool,
    /// Whether the lab's packets are decoded.
    pub(crate) has_packets: bool,
    source: EventSource,
}

impl Reading {
    /// Returns true if the server's feed reports what this packet or poll shows.
    pub fn is_repeated(&self) -> bool {
        self.rank == Rank::Repeated
    }

    /// Returns true if the server has reported the event itself, with its exact time and reason.
    pub(crate) fn is_own_report(&self) -> bool {
        self.source == EventSource::Zkd
    }

    /// Returns true if the event is a packet, or was inferred from one.
    pub(crate) fn is_from_packets(&self) -> bool {
        self.source == EventSource::Wire
    }

    /// Returns true if a poll has shown the event, at some time after it occurred.
    pub(crate) fn is_polled(&self) -> bool {
        self.source == EventSource::Probe
    }

    /// Returns true if the event's source is the best for a learner synchronization. Packets
    /// outrank a feed there, because only they show how much was sent.
    pub(crate) fn is_best_for_sync(&self) -> bool {
        self.is_from_packets() == self.has_packets
    }
}

/// Returns true if an event from this source shows its server's present state. A packet does not,
/// because a fault or the decoder may have delayed it until after the server's next report.
pub fn shows_present_state(source: EventSource) -> bool {
    source != EventSource::Wire
}

/// Returns true if the event is a packet, or was inferred from one.
pub fn is_from_packets(event: &LabEvent) -> bool {
    event.src == EventSource::Wire
}

/// Returns true if a server has reported the event in its own feed, which only zkd has.
pub fn is_from_feed(event: &LabEvent) -> bool {
    event.src == EventSource::Zkd
}

/// Counts how often something occurred. A server and its packets can report the same occurrence, so
/// the source that has reported more counts.
pub fn count_occurrences<'e>(reports: impl Iterator<Item = &'e LabEvent> + Clone) -> usize {
    let by_packets = (reports.clone())
        .filter(|event| is_from_packets(event))
        .count();
    by_packets.max(reports.count() - by_packets)
}

/// The sources of one process.
#[derive(Clone, Copy, Debug, Default)]
struct ProcessSources {
    number: u32,
    has_feed: bool,
    /// Whether the packets have shown the server to serve, and no fault since can hide its next
    /// vote.
    is_seen_in_packets: bool,
}

/// The sources that each server's last process has.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sources {
    processes: BTreeMap<NodeId, ProcessSources>,
    has_packets: bool,
}

impl Sources {
    /// Creates the sources of a lab whose packets are known to be decoded, or not known to be.
    pub(crate) fn new(has_packets: bool) -> Self {
        Self {
            processes: BTreeMap::new(),
            has_packets,
        }
    }

    /// Records an event, and ranks it.
    pub(crate) fn read(&mut self, event: &LabEvent) -> Reading {
        self.has_packets |= matches!(event.kind, LabEventKind::WireMessage(_));
        let process = self.update_process(event).unwrap_or_default();

        let rank = match event.src {
            EventSource::Wire | EventSource::Probe if process.has_feed => Rank::Repeated,
            EventSource::Probe if process.is_seen_in_packets => Rank::Late,
            EventSource::Probe if self.has_packets => Rank::Lagging,
            _ => Rank::Best,
        };

        Reading {
            rank,
            transition: Transition::of(event, process.number).filter(|_| rank != Rank::Repeated),
            may_change_quorum: false,
            has_feed: process.has_feed,
            has_packets: self.has_packets,
            source: event.src,
        }
    }

    /// Returns the process of an event's server. A process lasts until the next one starts, because
    /// its packets can arrive after its exit.
    fn update_process(&mut self, event: &LabEvent) -> Option<ProcessSources> {
        let process = self.processes.entry(event.node?).or_default();
        if matches!(event.kind, LabEventKind::NodeSpawned { .. }) {
            *process = ProcessSources {
                number: process.number + 1,
                ..ProcessSources::default()
            };
        } else {
            process.has_feed |= event.src == EventSource::Zkd;
        }
        Some(*process)
    }

    pub(crate) fn has_feed(&self, node: NodeId) -> bool {
        (self.processes.get(&node)).is_some_and(|process| process.has_feed)
    }

    /// Records whether the packets show that a server serves.
    pub(crate) fn set_seen_in_packets(&mut self, node: NodeId, is_seen: bool) {
        self.processes.entry(node).or_default().is_seen_in_packets = is_seen;
    }

    /// Handles a fault or an exit, after which a server's next vote may not be recorded.
    pub(crate) fn distrust_packets(&mut self) {
        for process in self.processes.values_mut() {
            process.is_seen_in_packets = false;
        }
    }
}
