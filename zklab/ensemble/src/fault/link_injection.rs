//! Injects a partition or a link fault, schedules its heal, and reports the result.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use zklab_base::clock::now_us;
use zklab_base::error::{Exit, LabError};

use super::context::FaultContext;
use super::heal;
use super::heal::{HealReport, HealScope};
use super::links::active::FaultLayer;
use super::links::applications::check_coverage;
use super::timer::FaultDuration;
use crate::cluster::Ensemble;
use crate::cluster::faults::Fault;

/// Report of a command that injected a network fault or reset links.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FaultReport {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the command.
    pub cmd: String,
    /// Name of the lab.
    pub lab: String,
    /// The id that `zklab heal` accepts, if a fault was injected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Description of the request, with selectors resolved to nodes.
    pub what: String,
    /// What was done to the links: `cut`, `jammed`, `slowed`, `set`.
    pub done: String,
    /// The affected links, such as `n1>n2`.
    pub links: Vec<String>,
    /// The servers and applications that a role selected, if the fault only cuts them off.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub isolated: Vec<String>,
    /// Total number of links, affected or not.
    pub of: usize,
    /// Time until the change took effect on all affected links, in microseconds.
    pub effective_us: u64,
    /// Descriptions of the traffic that the fault does not affect, although it may seem to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// Whether the applications can bypass all of the links, and have not used one so far.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_only_unused_links: bool,
    /// The id of an active fault that already had the same effect on the same links.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repeats: Option<String>,
    /// Result of the heal, if the command waited for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healed: Option<HealReport>,
    /// Exit status of the command.
    pub exit: Exit,
}

/// Injects a link fault, records it, and schedules its heal if it has a duration.
pub(super) async fn inject(
    lab: &Arc<FaultContext>,
    cmd: &str,
    fault: Fault,
    layer: FaultLayer,
    duration: FaultDuration,
) -> Result<FaultReport, LabError> {
    let ensemble = &lab.ensemble;
    let links = Vec::from_iter(layer.links.iter().map(|(ends, _)| *ends));
    let coverage = check_coverage(ensemble, &links)?;

    let repeats = lab.link_faults.find_repeated(&layer);
    let begin = now_us();
    let (replaced, applied_at) = lab.link_faults.inject(&*ensemble.net, layer);
    let at_us = applied_at.await?;
    for id in replaced {
        ensemble.mark_fault_healed(at_us, &id);
    }

    let mut report = fault_report(ensemble, cmd, fault.fault.clone(), fault.links.clone());
    report.effective_us = at_us.saturating_sub(begin);
    report.id = Some(fault.id.clone());
    report.notes.extend(coverage.note);
    report.has_only_unused_links = coverage.has_only_unused_links;
    report.repeats = repeats;
    let id = fault.id.clone();
    ensemble.register_active_fault(at_us, fault);

    if let Some(for_ms) = duration.for_ms {
        let lab = Arc::clone(lab);
        let healer = tokio::spawn(async move {
            sleep(Duration::from_millis(for_ms)).await;
            // The fault may have been healed already.
            if !lab.link_faults.contains(&id) {
                return None;
            }
            Some(heal::heal_scope(&lab, &HealScope::One(id), duration.wait).await)
        });
        if duration.wait {
            // The task cannot panic, and is cancelled only when the supervisor exits.
            report.healed = healer.await.ok().flatten().transpose()?;
            report.exit = report
                .healed
                .as_ref()
                .map_or(Exit::Ok, |healed| healed.exit);
        }
    }
    Ok(report)
}

pub(super) fn fault_report(
    lab: &Ensemble,
    cmd: &str,
    what: String,
    links: Vec<String>,
) -> FaultReport {
    // The total counts the links among all nodes and any applications or clients that are named.
    let ends = links.iter().flat_map(|link| link.split('>'));
    let others: BTreeSet<usize> = ends.filter_map(|name| lab.client_slot(name)).collect();
    let count = lab.ids().len() + others.len();
    FaultReport {
        v: 1,
        cmd: cmd.to_owned(),
        lab: lab.spec.name.clone(),
        id: None,
        what,
        done: "set".to_owned(),
        links,
        isolated: Vec::new(),
        of: count * (count - 1),
        effective_us: 0,
        notes: Vec::new(),
        has_only_unused_links: false,
        repeats: None,
        healed: None,
        exit: Exit::Ok,
    }
}
