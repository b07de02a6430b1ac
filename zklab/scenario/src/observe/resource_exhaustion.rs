//! Detects that the host ran out of a resource, so that the resulting failure is not blamed on a
//! server.

use std::fs;
use std::path::Path;

use zklab_base::event::{LabEvent, LabEventKind};
use zklab_base::id::NodeId;
use zklab_ensemble::disk::free_space;
use zklab_ensemble::fault::disk::DiskEffect;

/// Resource that a host can run out of.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Resource {
    Space,
    OpenFiles,
    Memory,
}

/// Errors of the operating system in a server log, each with the exhausted resource.
const EXHAUSTION_MESSAGES: [(&str, Resource); 3] = [
    ("No space left on device", Resource::Space),
    ("Too many open files", Resource::OpenFiles),
    ("Cannot allocate memory", Resource::Memory),
];

/// Returns the number of processes that the kernel's OOM killer has terminated since boot.
#[must_use]
pub(crate) fn oom_kill_count() -> u64 {
    let text = fs::read_to_string("/proc/vmstat").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
    line.and_then(|count| count.trim().parse().ok())
        .unwrap_or(0)
}

/// Describes the resource that the host ran out of, unless an injected fault caused the shortage.
/// `oom_kills_before` is [`oom_kill_count`] at the start of the run.
pub(crate) fn detect(
    nodes: impl Iterator<Item = (NodeId, std::path::PathBuf)>,
    events: &[LabEvent],
    oom_kills_before: u64,
) -> Option<String> {
    let was_filled = events.iter().any(|event| match &event.kind {
        LabEventKind::FaultOn(fault) => matches!(
            DiskEffect::of(fault),
            Some(DiskEffect::FaultyIo { is_full: true, .. })
        ),
        _ => false,
    });

    let was_killed = events.iter().any(|event| {
        matches!(
            event.kind,
            LabEventKind::NodeExited {
                signal: Some(9),
                expected: false,
                ..
            }
        )
    });
    if was_killed && oom_kill_count() > oom_kills_before {
        return Some("the kernel's OOM killer terminated a process".to_owned());
    }

    let mut shortages = nodes.filter_map(|(node, dir)| {
        let log = fs::read(dir.join("server.log")).ok()?;
        let log = String::from_utf8_lossy(&log);
        let lacks = |(message, resource): &&(&str, Resource)| {
            log.contains(message) && !(was_filled && *resource == Resource::Space)
        };
        let (_, what) = EXHAUSTION_MESSAGES.iter().find(lacks)?;
        Some(explain(node, *what, &dir))
    });
    shortages.next()
}

fn explain(node: NodeId, resource: Resource, dir: &Path) -> String {
    let free = free_space::free_bytes(dir).map_or_else(String::new, |free| {
        format!(
            ": {} KiB are free in {}; use --data disk for more space",
            free >> 10,
            dir.display()
        )
    });
    let (name, detail) = match resource {
        Resource::Space => ("space", free.as_str()),
        Resource::OpenFiles => ("open files", ""),
        Resource::Memory => ("memory", ""),
    };
    format!("the host had no {name} left for {node}{detail}")
}

#[cfg(test)]
mod tests {
    use zklab_base::event::{EventSource, FaultDetails, FaultKind};

    use super::*;

    #[test]
    fn full_disk_is_host_problem_unless_injected() {
        let dir = tempfile::tempdir().unwrap();
        let node = NodeId(2);
        let log = "cannot write log.1: No space left on device (os error 28)";
        fs::write(dir.path().join("server.log"), log).unwrap();
        let nodes = || std::iter::once((node, dir.path().to_owned()));
        let why = detect(nodes(), &[], 0).unwrap();
        assert!(
            why.starts_with("the host had no space left for n2: "),
            "{why}"
        );
        let fault = FaultDetails {
            id: "d1".to_owned(),
            what: FaultKind::Disk,
            fault: "full on n2".to_owned(),
            nodes: vec![node],
            links: Vec::new(),
            effective_us: 0,
            outcome: None,
        };
        let event = LabEvent {
            v: 1,
            seq: 1,
            t_us: 0,
            lab: String::new(),
            node: None,
            src: EventSource::Fault,
            kind: LabEventKind::FaultOn(fault),
        };
        assert_eq!(detect(nodes(), &[event], 0), None);
    }
}
