//! Disk faults: power loss, slow or failing fsync, full disks and bit flips.
//!
//! Bit flips require the node to be down. The others require a lab that intercepts disk I/O (`up
//! --disk-faults` or `--disk-writes`).

use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use zkd::prng::Prng;

use super::acts::{Act, ActReport, choose, report};
use super::amount::Unit;
use super::step::{Deed, Needs, Options, Row, Wrong, checked_nodes, millis, no_value, split};
use super::{Request, undo_later};
use crate::clock::now_us;
use crate::disk::{Flip, NodeDisk, Orders, Watch};
use crate::ensemble::Ensemble;
use crate::event::FaultKind;
use crate::failure::{Context, Failure};
use crate::id::NodeId;

/// Entry of the disk fault in the fault table.
pub(super) const ROW: Row = Row {
    verbs: &["disk"],
    how: &["slow-fsync", "fail-fsync", "full", "bitflip"],
    random: Some("disk"),
    sort: Some("disk"),
    // Only slow fsyncs: a failed one stops the server, and nothing would restart it during the run.
    chaos: r#"  { kind = "disk", do = ["slow-fsync 20ms", "slow-fsync 80ms"], weight = 1 },
"#,
    step: |words, options, count| step(&words[1..], options, count),
};

/// Request to inject a disk fault on nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DiskRequest {
    /// Node selectors, such as `n1` or `leader`.
    pub nodes: Vec<String>,
    /// Extra latency of each fsync, in milliseconds.
    #[serde(default)]
    pub slow_fsync_ms: u64,
    /// Fail every n-th fsync with EIO; 0 disables this.
    #[serde(default)]
    pub fail_every: u64,
    /// Simulate a full disk.
    #[serde(default)]
    pub full: bool,
    /// Flip one bit in a file of this type. The node must be down. This fault is instantaneous.
    #[serde(default)]
    pub bitflip: Option<Flip>,
    /// Heal the fault after this many milliseconds.
    #[serde(default)]
    pub for_ms: Option<u64>,
}

/// Options for simulating a power loss on killed nodes.
#[derive(Clone, Copy, Debug)]
pub struct PowerCut {
    /// Whether transaction logs keep a random prefix of the data that was not fsynced.
    pub torn: bool,
    /// Seed for the length of that prefix.
    pub seed: u64,
}

impl PowerCut {
    /// Checks that a power loss can be simulated, before any node is killed.
    ///
    /// # Errors
    /// Fails if the lab does not intercept fsync, or the signal is not SIGKILL.
    pub fn check(&self, lab: &Ensemble, signal: Signal) -> Result<(), Failure> {
        if signal != Signal::SIGKILL {
            return Err(
                Failure::usage(format!("a power cut cannot be combined with {signal}"))
                    .hint("omit --signal"),
            );
        }
        watches(lab, Watch::Syncs)
    }

    /// Discards the data that the killed nodes had not fsynced, and adds the loss to `report`.
    ///
    /// # Errors
    /// Fails if their files cannot be modified.
    pub async fn cut(&self, lab: &Ensemble, report: &mut ActReport) -> Result<(), Failure> {
        let mut cuts = Vec::new();
        for act in report.nodes.iter().filter(|act| act.pid.is_none()) {
            let seed = self.seed ^ (u64::from(act.id.0) << 32) ^ lab.start_us ^ now_us();
            let (disk, torn) = (disk_of(lab, act.id)?, self.torn);
            let cut = tokio::task::spawn_blocking(move || disk.cut(torn, seed));
            cuts.push((act.id, cut));
        }
        for (id, cut) in cuts {
            let taken = cut
                .await
                .doing(|| "the power cut was aborted".to_owned())??;
            let fault = lab.new_fault(FaultKind::Disk, format!("power cut of {id}: {taken}"));
            lab.fault_happened(now_us(), &fault.on_nodes([id]));
            if let Some(act) = report.nodes.iter_mut().find(|act| act.id == id) {
                act.text = format!("{}, {taken}", act.text);
            }
        }
        Ok(())
    }
}

fn watches(lab: &Ensemble, what: Watch) -> Result<(), Failure> {
    if lab.spec.disks >= what {
        return Ok(());
    }
    let (verb, option) = match what {
        Watch::Writes => ("write", "--disk-writes"),
        _ => ("fsync", "--disk-faults"),
    };
    let name = &lab.spec.name;
    Err(Failure::usage(format!(
        "lab {name} does not intercept its servers' {verb} calls"
    ))
    .hint(format!("start the lab with `zklab up {option}`")))
}

/// Flips a bit in one file of each selected node. The nodes must be down.
async fn turn_over(
    lab: &Arc<Ensemble>,
    words: &[String],
    flip: Flip,
) -> Result<ActReport, Failure> {
    let (nodes, _) = choose(lab, words).await?;
    if let Some(id) = nodes.iter().find(|id| lab.view(**id).process.is_some()) {
        return Err(Failure::usage(format!(
            "{id} is running; a bit can be flipped only while the node is down"
        ))
        .hint(format!(
            "run `zklab kill {id}` first, and `zklab start {id}` afterwards"
        )));
    }
    let mut acts = Vec::new();
    for id in nodes {
        let cannot = || format!("cannot change the files of {id}");
        let seed = u64::from(id.0) << 32 ^ lab.start_us ^ now_us();
        let root = lab.node(id).data_dir();
        let flipped = flip.one(&root, &mut Prng::new(seed)).doing(cannot)?;
        let flipped = flipped
            .ok_or_else(|| Failure::usage(format!("{id} has no non-empty file of this type")))?;
        if let Some(disk) = lab.disk(id)? {
            disk.take_stock().doing(cannot)?;
        }
        let fault = lab.new_fault(FaultKind::Disk, format!("bit flip on {id}: {flipped}"));
        lab.fault_happened(now_us(), &fault.on_nodes([id]));
        acts.push(Act {
            id,
            text: flipped.to_string(),
            ms: None,
            leader: false,
            pid: None,
        });
    }
    Ok(report(lab, "disk", acts))
}

fn disk_of(lab: &Ensemble, id: NodeId) -> Result<Arc<NodeDisk>, Failure> {
    lab.disk(id)?
        .ok_or_else(|| Failure::usage(format!("disk faults are not enabled for {id}")))
}

/// Injects a disk fault on the selected nodes.
///
/// # Errors
/// Fails if the lab does not intercept the necessary calls, a node is unknown, or the request
/// specifies no fault.
pub async fn disk(lab: &Arc<Ensemble>, request: &DiskRequest) -> Result<ActReport, Failure> {
    if let Some(flip) = request.bitflip {
        return turn_over(lab, &request.nodes, flip).await;
    }
    let orders = Orders {
        slow: Duration::from_millis(request.slow_fsync_ms),
        fail_every: request.fail_every,
        full: request.full,
    };
    if orders == Orders::default() {
        return Err(Failure::usage("no disk fault was specified").hint(
            "use --slow-fsync 50ms, --fail-fsync eio --every 25, --full, or --bitflip log; `zklab \
             heal disk` removes the fault",
        ));
    }
    watches(
        lab,
        if request.full {
            Watch::Writes
        } else {
            Watch::Syncs
        },
    )?;
    let text = describe(orders);
    let (nodes, _) = choose(lab, &request.nodes).await?;
    let mut acts = Vec::new();
    let mut ids = Vec::new();
    for id in nodes {
        let disk = disk_of(lab, id)?;
        clear(lab, id)?;
        disk.order(orders);
        let fault = lab.new_fault(FaultKind::Disk, format!("{text} on {id}"));
        let name = fault.id.clone();
        lab.fault_on(now_us(), fault.on_nodes([id]).brief(&text));
        acts.push(Act {
            id,
            text: format!("{name} {text}"),
            ms: None,
            leader: false,
            pid: lab.view(id).process.map(|process| process.pid()),
        });
        ids.push((id, name));
    }
    undo_later(lab, request.for_ms, ids, clear);
    Ok(report(lab, "disk", acts))
}

fn describe(orders: Orders) -> String {
    let slow =
        (!orders.slow.is_zero()).then(|| format!("slow-fsync {} ms", orders.slow.as_millis()));
    let fails = match orders.fail_every {
        0 => None,
        1 => Some("every fsync fails".to_owned()),
        every => Some(format!("1 in {every} fsyncs fails")),
    };
    let full = orders.full.then(|| "full".to_owned());
    let parts: Vec<String> = slow.into_iter().chain(fails).chain(full).collect();
    parts.join(", ")
}

/// Heals all disk faults of a node.
///
/// # Errors
/// Fails if its data directory cannot be read.
pub fn clear(lab: &Ensemble, id: NodeId) -> Result<(), Failure> {
    if let Some(disk) = lab.disk(id)? {
        disk.order(Orders::default());
    }
    for fault in lab.standing_on(id, |what| what == FaultKind::Disk) {
        lab.fault_off(now_us(), &fault.id);
    }
    Ok(())
}

/// Parses a step such as `disk n2 slow-fsync 50ms`, `disk leader fail-fsync eio every 25`, `disk n3
/// full` or `disk n3 bitflip log`.
fn step(rest: &[&str], options: &Options, count: u8) -> Result<Deed, Wrong> {
    const KEYS: [&str; 5] = ["slow-fsync", "fail-fsync", "every", "full", "bitflip"];
    let hint = "disk n2 slow-fsync 50ms, disk leader fail-fsync eio every 25, disk n3 full, disk n3 bitflip log";
    let (nodes, mut settings) = split(rest, &KEYS, count);
    let (mut slow_us, mut fails, mut every, mut full, mut bitflip) = (0, false, 1, false, None);
    while let Some((key, after)) = settings.split_first() {
        let amount = |unit: Unit, text: &str| unit.parse(text).map_err(Wrong::new);
        settings = after.get(1..).unwrap_or_default();
        match (*key, after) {
            ("full", _) => {
                full = true;
                settings = after;
            }
            ("slow-fsync", [text, ..]) => slow_us = amount(Unit::Time, text)?,
            ("fail-fsync", ["eio", ..]) => fails = true,
            ("fail-fsync", [other, ..]) => return Err(Wrong::unknown("error", other, &["eio"])),
            ("every", [text, ..]) => every = amount(Unit::Count, text)?.max(1),
            ("bitflip", [text, ..]) => {
                let known = Flip::WORDS;
                let flip = text
                    .parse()
                    .map_err(|()| Wrong::unknown("file", text, &known))?;
                bitflip = Some(flip);
            }
            (key, []) if KEYS.contains(&key) => return Err(no_value(key)),
            (other, _) => return Err(Wrong::unknown("disk fault", other, &KEYS)),
        }
    }
    let lasts = slow_us > 0 || fails || full;
    if nodes.is_empty() || lasts == bitflip.is_some() {
        let cause = "a disk fault needs a node and either slow-fsync, fail-fsync or full, or \
            bitflip alone";
        return Err(Wrong::new(cause).hint(hint));
    }
    let request = Request::Disk(DiskRequest {
        nodes: checked_nodes(nodes, count)?,
        slow_fsync_ms: millis(slow_us),
        fail_every: if fails { every } else { 0 },
        full,
        bitflip,
        for_ms: options.for_us.map(millis),
    });
    let disks = match (full, lasts) {
        (true, _) => Watch::Writes,
        (false, true) => Watch::Syncs,
        (false, false) => Watch::No,
    };
    Ok(Deed {
        request,
        needs: Needs {
            disks,
            ..Needs::default()
        },
        lasts_us: options.for_us.unwrap_or(0),
    })
}
