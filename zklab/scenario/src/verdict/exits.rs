//! Classifies the server exits that the lab did not request.
//!
//! A fault excuses only an exit that it caused: the server stops because of the error that a disk
//! fault injected, or refuses to load data that a fault corrupted.

use std::collections::BTreeMap;

use zklab_account::sources::is_from_feed;
use zklab_base::event::{FaultKind, LabEvent, LabEventKind};
use zklab_base::exit_reason::ExitReason;
use zklab_base::id::NodeId;
use zklab_ensemble::fault::disk::DiskEffect;

use crate::artifacts::facts::RunSetup;

/// The texts of EIO and ENOSPC, which disk faults return.
const DISK_ERROR_TEXTS: [&str; 2] = ["Input/output error", "No space left on device"];
/// Time that a server may take to exit after a disk error, in microseconds.
const EXIT_AFTER_DISK_ERROR_US: u64 = 5_000_000;
/// Exit code of zkd for an unusable or corrupt data directory.
const ZKD_EXIT_BAD_DATA: i32 = 3;
/// Maximum number of characters quoted from the last log line of an exited node.
const LOG_LINE_MAX: usize = 500;

/// What the events so far show about one node.
#[derive(Debug, Default)]
struct NodeHistory<'e> {
    /// When each failing, full or slow disk was healed, by fault id.
    disk_faults: BTreeMap<&'e str, Option<u64>>,
    /// When the current process was started.
    spawned_us: u64,
    is_corrupted: bool,
    /// Whether the current process has an event feed.
    has_feed: bool,
    /// Whether the current process has served clients.
    has_served: bool,
    /// Whether the node is down because it refused its corrupted data.
    refused_corrupted_data: bool,
    /// Whether the node is down although the lab did not stop it.
    has_exited_by_itself: bool,
}

impl<'e> NodeHistory<'e> {
    fn observe(&mut self, event: &'e LabEvent) {
        self.has_feed |= is_from_feed(event);
        if let LabEventKind::NodeExited { expected, .. } = event.kind {
            self.has_exited_by_itself = !expected;
        }
        match &event.kind {
            LabEventKind::FaultOn(fault) => match DiskEffect::of(fault) {
                Some(DiskEffect::BitFlip | DiskEffect::Damage) => self.is_corrupted = true,
                Some(DiskEffect::FaultyIo { .. }) => _ = self.disk_faults.insert(&fault.id, None),
                Some(DiskEffect::PowerCut) | None => {}
            },
            LabEventKind::FaultOff(fault) => {
                if let Some(healed_us) = self.disk_faults.get_mut(fault.id.as_str()) {
                    *healed_us = Some(event.t_us);
                }
            }
            LabEventKind::NodeSpawned { .. } => {
                self.spawned_us = event.t_us;
                self.has_served = false;
                self.refused_corrupted_data = false;
                self.has_exited_by_itself = false;
                self.has_feed = false;
            }
            LabEventKind::NodeServing { .. } => self.has_served = true,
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

    /// Returns true if a disk fault was active at `t_us`, or shortly before.
    fn has_recent_disk_fault(&self, t_us: u64) -> bool {
        let mut heals_us = self.disk_faults.values();
        heals_us.any(|healed_us| healed_us.is_none_or(|us| t_us <= us + EXIT_AFTER_DISK_ERROR_US))
    }
}

/// Returns true if a fault has made a system call of `node` fail since `since_us`.
pub(crate) fn has_disk_error(
    events: &[LabEvent],
    node: NodeId,
    since_us: u64,
    server_log: &dyn Fn(NodeId) -> String,
) -> bool {
    events.iter().any(|event| match &event.kind {
        LabEventKind::DiskError { .. } => event.node == Some(node) && event.t_us >= since_us,
        // Chaos Mesh reports neither a fault's outcome nor its errors, so only the server can.
        LabEventKind::FaultOn(fault)
            if fault.what == FaultKind::Disk && fault.outcome.is_none() =>
        {
            let is_logged = |text: &&str| server_log(node).contains(text);
            fault.nodes.contains(&node) && DISK_ERROR_TEXTS.iter().any(is_logged)
        }
        _ => false,
    })
}

/// Returns true if the last of the events is a server's exit that no fault explains.
pub(crate) fn is_crash(events: &[LabEvent], server_log: &dyn Fn(NodeId) -> String) -> bool {
    let Some(&LabEvent {
        t_us,
        node: Some(node),
        kind:
            LabEventKind::NodeExited {
                code,
                signal,
                expected: false,
            },
        ..
    }) = events.last()
    else {
        return false;
    };

    let mut history = NodeHistory::default();
    for event in events.iter().filter(|event| event.node == Some(node)) {
        history.observe(event);
    }

    // A standalone Apache server exits with 0 after a disk error.
    let is_stopped_by_disk = ExitReason { code, signal }.is_orderly()
        && history.has_recent_disk_fault(t_us)
        && has_disk_error(events, node, history.spawned_us, server_log);
    !is_stopped_by_disk && !history.refused_corrupted_data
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
        (0..events.len())
            .any(|at| events[at].node == Some(*node) && is_crash(&events[..=at], server_log))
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
    let at = (0..events.len()).find(|at| is_crash(&events[..=*at], server_log))?;
    let node = events[at].node?;
    let status = match events[at].kind {
        LabEventKind::NodeExited {
            code: Some(code), ..
        } => format!("exit code {code}"),
        LabEventKind::NodeExited {
            signal: Some(signal),
            ..
        } => format!("signal {signal}"),
        _ => "unknown exit status".to_owned(),
    };

    let has_restarted = events[at..].iter().any(|later| {
        later.node == Some(node) && matches!(later.kind, LabEventKind::NodeSpawned { .. })
    });
    let line = last_line(&server_log(node)).filter(|_| !has_restarted);
    let line = line.map_or_else(String::new, |line| format!(": {line}"));
    Some(format!("{node} exited unexpectedly ({status}){line}"))
}

/// Returns the last line of a server log that is not an indented continuation line.
fn last_line(log: &str) -> Option<String> {
    let mut lines = log.lines().rev();
    let last = lines.find(|line| line.starts_with(|first: char| !first.is_whitespace()))?;
    Some(last.chars().take(LOG_LINE_MAX).collect())
}

#[cfg(test)]
mod tests {
    use zklab_base::event::EventSource;
    use zklab_base::event::FaultDetails;
    use zklab_base::event::fault_outcome::FaultOutcome;

    use super::*;

    const PANIC_EXIT_CODE: i32 = 101;

    /// Returns events of n1, 3 s apart.
    fn events(kinds: &[LabEventKind]) -> Vec<LabEvent> {
        let event = |(kind, seq): (&LabEventKind, u64)| LabEvent {
            v: 1,
            seq,
            t_us: seq * 3_000_000,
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
        let effect = DiskEffect::FaultyIo {
            fails_fsync: true,
            is_full: false,
        };
        let fault = || FaultDetails {
            outcome: Some(FaultOutcome::Disk(effect)),
            ..disk("")
        };
        let on = || LabEventKind::FaultOn(fault());
        let off = || LabEventKind::FaultOff(fault());
        let error = || LabEventKind::DiskError {
            error: "EIO".to_owned(),
        };

        for code in 0..=255 {
            let is_orderly = code <= 128 && code != PANIC_EXIT_CODE;
            assert_eq!(is_excused(&[on(), error(), exit(code)], ""), is_orderly);
        }
        for signal in 1..32 {
            let crash = LabEventKind::NodeExited {
                code: None,
                signal: Some(signal),
                expected: false,
            };
            assert!(!is_excused(&[on(), error(), crash], ""));
        }

        let restart = LabEventKind::NodeSpawned { pid: 2 };
        assert!(!is_excused(&[on(), exit(3)], DISK_ERROR_TEXTS[0]));
        assert!(!is_excused(&[on(), exit(3), error()], ""));
        assert!(!is_excused(&[on(), error(), restart, exit(3)], ""));
        assert!(is_excused(&[on(), error(), off(), exit(3)], ""));
        let later = LabEventKind::HostStall { ms: 0 };
        assert!(!is_excused(&[on(), error(), off(), later, exit(3)], ""));
    }

    #[test]
    fn server_log_shows_the_errors_of_a_fault_without_an_interceptor() {
        let kinds = [
            LabEventKind::FaultOn(disk("every fsync fails on n1")),
            exit(3),
        ];
        assert!(is_excused(&kinds, DISK_ERROR_TEXTS[0]));
        assert!(!is_excused(&kinds, "out of memory"));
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
