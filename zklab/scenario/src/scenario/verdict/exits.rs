//! Classifies the server exits that the lab did not request.
//!
//! A fault excuses only an exit that it caused: the server stops because of the error that a disk
//! fault injected, or refuses to load data that a fault corrupted.

use std::collections::BTreeMap;

use crate::event::{EventSource, LabEvent, LabEventKind};
use crate::fault::disk::DiskEffect;
use crate::id::NodeId;
use crate::scenario::artifacts::facts::RunSetup;

/// Text of EIO, which a failing fsync returns.
pub(crate) const EIO_TEXT: &str = "Input/output error";
/// Text of ENOSPC, which a write to a full disk returns.
pub(crate) const ENOSPC_TEXT: &str = "No space left on device";
/// Time that a server may take to exit after a disk error, in microseconds.
const EXIT_AFTER_DISK_ERROR_US: u64 = 5_000_000;
/// Exit code of zkd for an unusable or corrupt data directory.
const ZKD_EXIT_BAD_DATA: i32 = 3;
/// Exit code of a Rust program that panicked.
const PANIC_EXIT_CODE: i32 = 101;
/// Maximum number of characters quoted from the last log line of an exited node.
const LOG_LINE_MAX: usize = 500;

/// What the events so far show about one node.
#[derive(Debug, Default)]
struct NodeHistory<'e> {
    /// For each failing or full disk, by fault id: its errors, and when it was healed.
    disk_faults: BTreeMap<&'e str, (Vec<&'static str>, Option<u64>)>,
    is_corrupted: bool,
    /// Whether the current process has an event feed.
    has_feed: bool,
    /// Whether the current process has served clients.
    has_served: bool,
    /// The reason that the current process reported for its exit.
    stop_reason: Option<&'e str>,
    /// Whether the node is down because it refused its corrupted data.
    refused_corrupted_data: bool,
    /// Whether the node is down although the lab did not stop it.
    has_exited_by_itself: bool,
}

impl<'e> NodeHistory<'e> {
    fn observe(&mut self, event: &'e LabEvent) {
        self.has_feed |= event.src == EventSource::Zkd;
        if let LabEventKind::NodeExited { expected, .. } = event.kind {
            self.has_exited_by_itself = !expected;
        }
        match &event.kind {
            LabEventKind::FaultOn(fault) => match DiskEffect::of(fault) {
                Some(DiskEffect::BitFlip) => self.is_corrupted = true,
                Some(DiskEffect::FaultyIo {
                    fails_fsync,
                    is_full,
                }) => {
                    let errors = injected_errors(fails_fsync, is_full);
                    self.disk_faults.insert(&fault.id, (errors, None));
                }
                Some(DiskEffect::PowerCut) | None => {}
            },
            LabEventKind::FaultOff(fault) => {
                if let Some((_, healed_us)) = self.disk_faults.get_mut(fault.id.as_str()) {
                    *healed_us = Some(event.t_us);
                }
            }
            LabEventKind::NodeSpawned { .. } => {
                (
                    self.has_served,
                    self.stop_reason,
                    self.refused_corrupted_data,
                ) = (false, None, false);
                self.has_exited_by_itself = false;
                self.has_feed = false;
            }
            LabEventKind::NodeServing { .. } => self.has_served = true,
            LabEventKind::NodeStopping { why, .. } => self.stop_reason = Some(why),
            LabEventKind::NodeExited {
                code: Some(code),
                expected: false,
                ..
            } => {
                let is_refusal = if self.has_feed {
                    *code == ZKD_EXIT_BAD_DATA
                } else {
                    *code != 0 && !self.has_served
                };
                self.refused_corrupted_data = self.is_corrupted && is_refusal;
            }
            _ => {}
        }
    }

    /// Returns true if the server exited at `t_us` because of an injected disk error. The error
    /// must be the reported reason or, if the server reported none, appear in the server log.
    fn is_stopped_by_disk(&self, t_us: u64, log: impl Fn() -> String) -> bool {
        let faults = self.disk_faults.values();
        let recent = faults.filter(|(_, healed_us)| {
            healed_us.is_none_or(|at| t_us <= at + EXIT_AFTER_DISK_ERROR_US)
        });
        recent
            .flat_map(|(errors, _)| errors)
            .any(|error| match self.stop_reason {
                Some(reason) => reason.contains(error),
                None => log().contains(error),
            })
    }
}

/// Returns the errors that a disk fault makes system calls return.
pub(crate) fn injected_errors(fails_fsync: bool, is_full: bool) -> Vec<&'static str> {
    let errors = [
        fails_fsync.then_some(EIO_TEXT),
        is_full.then_some(ENOSPC_TEXT),
    ];
    errors.into_iter().flatten().collect()
}

/// Returns the nodes whose history after all events satisfies `is_selected`.
fn select(events: &[LabEvent], is_selected: fn(&NodeHistory<'_>) -> bool) -> Vec<NodeId> {
    let mut nodes: BTreeMap<NodeId, NodeHistory<'_>> = BTreeMap::new();
    for event in events {
        if let Some(node) = event.node {
            nodes.entry(node).or_default().observe(event);
        }
    }
    nodes.retain(|_, history| is_selected(history));
    nodes.into_keys().collect()
}

/// Returns the nodes whose data a fault has corrupted.
pub(crate) fn corrupted_nodes(events: &[LabEvent]) -> Vec<NodeId> {
    select(events, |history| history.is_corrupted)
}

/// Returns the nodes that are down because they refused data that a fault has corrupted.
pub(crate) fn nodes_refusing_corrupt_data(events: &[LabEvent]) -> Vec<NodeId> {
    select(events, |history| history.refused_corrupted_data)
}

/// Returns the nodes that are down after an exit that no fault explains.
pub(crate) fn crashed_nodes(
    events: &[LabEvent],
    server_log: &dyn Fn(NodeId) -> String,
) -> Vec<NodeId> {
    let mut nodes = select(events, |history| history.has_exited_by_itself);
    nodes.retain(|node| {
        let own = events.iter().filter(|event| event.node == Some(*node));
        unexpected_exit(&Vec::from_iter(own.cloned()), server_log).is_some()
    });
    nodes
}

/// Returns the nodes that need not serve: those that were faulty before the run, those that refuse
/// data that a fault has corrupted, and those whose exit fails the case.
pub(crate) fn excused_nodes(
    setup: &RunSetup,
    events: &[LabEvent],
    server_log: &dyn Fn(NodeId) -> String,
) -> Vec<NodeId> {
    let mut nodes = nodes_refusing_corrupt_data(events);
    nodes.extend(setup.impaired_nodes());
    nodes.extend(crashed_nodes(events, server_log));
    nodes
}

/// Describes the first exit that no fault explains, with the node's last log line unless it has
/// restarted since. `server_log` returns a node's whole log.
pub fn unexpected_exit(
    events: &[LabEvent],
    server_log: &dyn Fn(NodeId) -> String,
) -> Option<String> {
    let mut nodes: BTreeMap<NodeId, NodeHistory<'_>> = BTreeMap::new();
    for (at, event) in events.iter().enumerate() {
        let Some(node) = event.node else { continue };
        let history = nodes.entry(node).or_default();
        history.observe(event);
        let LabEventKind::NodeExited {
            code,
            signal,
            expected: false,
        } = event.kind
        else {
            continue;
        };
        let is_orderly = code.is_some_and(|code| code != 0 && code != PANIC_EXIT_CODE);
        if history.refused_corrupted_data
            || is_orderly && history.is_stopped_by_disk(event.t_us, || server_log(node))
        {
            continue;
        }
        let status = match (code, signal) {
            (Some(code), _) => format!("exit code {code}"),
            (None, Some(signal)) => format!("signal {signal}"),
            (None, None) => "unknown exit status".to_owned(),
        };
        let has_restarted = events[at..].iter().any(|later| {
            later.node == event.node && matches!(later.kind, LabEventKind::NodeSpawned { .. })
        });
        let line = (!has_restarted).then(|| last_line(&server_log(node)));
        let line = line
            .flatten()
            .map_or_else(String::new, |line| format!(": {line}"));
        return Some(format!("{node} exited unexpectedly ({status}){line}"));
    }
    None
}

/// Returns the last line of a server log that is not an indented continuation line.
fn last_line(log: &str) -> Option<String> {
    let mut lines = log.lines().rev();
    let last = lines.find(|line| line.starts_with(|first: char| !first.is_whitespace()))?;
    Some(last.chars().take(LOG_LINE_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{FaultDetails, FaultKind};

    /// Returns events of n1, 10 s apart.
    fn events(kinds: &[LabEventKind]) -> Vec<LabEvent> {
        let event = |(kind, seq): (&LabEventKind, u64)| LabEvent {
            v: 1,
            seq,
            t_us: seq * 10_000_000,
            lab: String::new(),
            node: Some(NodeId(1)),
            src: EventSource::Zkd,
            kind: kind.clone(),
        };
        kinds.iter().zip(1..).map(event).collect()
    }

    fn exit(code: i32) -> LabEventKind {
        LabEventKind::NodeExited {
            code: Some(code),
            signal: None,
            expected: false,
        }
    }

    fn disk(text: &str) -> FaultDetails {
        FaultDetails {
            id: "d1".to_owned(),
            fault: text.to_owned(),
            what: FaultKind::Disk,
            nodes: vec![NodeId(1)],
            links: Vec::new(),
            effective_us: 0,
            outcome: None,
        }
    }

    fn is_excused(kinds: &[LabEventKind], log: &str) -> bool {
        unexpected_exit(&events(kinds), &|_| log.to_owned()).is_none()
    }

    #[test]
    fn exit_message_has_last_log_line_unless_restarted() {
        let kinds = [exit(3), LabEventKind::NodeSpawned { pid: 2 }];
        let describe = |kinds| unexpected_exit(&events(kinds), &|_| "a\nb\n  c\n".to_owned());
        assert_eq!(
            describe(&kinds[..1]).unwrap(),
            "n1 exited unexpectedly (exit code 3): b"
        );
        assert_eq!(
            describe(&kinds).unwrap(),
            "n1 exited unexpectedly (exit code 3)"
        );
        assert_eq!(describe(&kinds[1..]), None);
    }

    #[test]
    fn disk_fault_excuses_only_the_exit_that_it_caused() {
        let on = || LabEventKind::FaultOn(disk("every fsync fails on n1"));
        let off = LabEventKind::FaultOff(disk("every fsync fails on n1"));
        let other = LabEventKind::NodeStopping {
            why: "SIGTERM".to_owned(),
            code: 1,
        };
        assert!(is_excused(&[on(), exit(3)], EIO_TEXT));
        assert!(!is_excused(&[on(), exit(3)], ENOSPC_TEXT));
        assert!(!is_excused(&[on(), exit(0)], EIO_TEXT));
        assert!(!is_excused(&[on(), exit(PANIC_EXIT_CODE)], EIO_TEXT));
        assert!(!is_excused(&[exit(3), on()], EIO_TEXT));
        assert!(!is_excused(&[on(), off, exit(3)], EIO_TEXT));
        assert!(!is_excused(&[on(), other, exit(1)], EIO_TEXT));
    }

    #[test]
    fn refusing_corrupted_data_is_not_a_crash() {
        let flip = || LabEventKind::FaultOn(disk("bit flip on n1: log.1"));
        assert!(is_excused(&[flip(), exit(3)], ""));
        assert!(!is_excused(&[flip(), exit(PANIC_EXIT_CODE)], ""));
        assert!(!is_excused(&[exit(3), flip()], ""));
        assert_eq!(
            nodes_refusing_corrupt_data(&events(&[flip(), exit(3)])),
            [NodeId(1)]
        );
        assert_eq!(nodes_refusing_corrupt_data(&events(&[flip()])), []);
    }
}
