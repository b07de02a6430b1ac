//! Disk faults: power loss, slow or failing fsync, and full disks. Their options and request also
//! select the faults of `damage`.
//!
//! They require a lab that intercepts disk I/O (`up --disk-faults` or `--disk-writes`).

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use clap::{ArgGroup, Args};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::event::FaultKind;
pub use zklab_base::event::fault_outcome::DiskEffect;
use zklab_base::event::fault_outcome::FaultOutcome;
use zklab_base::id::NodeId;

use super::action::{ActionReport, NodeAction, build_action_report, node_action, select_nodes};
use super::damage::Damage;
use super::definition::{
    EffectCondition, FaultDefinition, FaultProperties, RequiredLabFeatures, describe,
};
use super::description::ActionText;
use super::options::parse_millis;
use super::shape::LabShape;
use super::timer::HealTimer;
use crate::cluster::Ensemble;
use crate::cluster::faults::FaultEffect;
use crate::cluster::target::Target;
use crate::disk::damage::{DamageKind, DataFile, FileDamage};
use crate::disk::{DiskFaultConfig, InterceptMode, NodeDisk, PowerLossReport};

/// Heading of the options of `zklab disk` that change files.
const DAMAGE_HEADING: &str = "Damage to a node that is down";

/// Arguments of `zklab disk`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("instant").conflicts_with_all(["slow_fsync", "fail_fsync", "full", "for_ms"]))]
pub struct DiskArgs {
    /// Nodes (n1 n2 …) or roles: leader, followers, observers, minority, majority, any,
    /// any-follower, not-leader, all
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    /// Add this delay to every fsync
    #[arg(long, value_parser = parse_millis, value_name = "DURATION")]
    slow_fsync: Option<u64>,
    /// Make fsync fail with this error
    #[arg(long, value_parser = ["eio"], value_name = "ERROR")]
    fail_fsync: Option<String>,
    /// Simulate a full disk
    #[arg(long)]
    full: bool,
    /// Make all written data durable, as Linux does after 35 s
    #[arg(long, group = "instant")]
    write_back: bool,
    /// With --fail-fsync: fail only every Nth fsync
    #[arg(long, default_value_t = 1, value_name = "N", requires = "fail_fsync")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    every: u64,
    /// Heal the fault after this time
    #[arg(long = "for", value_parser = parse_millis, value_name = "DURATION")]
    for_ms: Option<u64>,
    /// Flip one bit in a file of this kind. The options below take the same kinds
    #[arg(long, value_name = "FILE", value_parser = DataFile::ALL.map(DataFile::name))]
    #[arg(group = "instant", help_heading = DAMAGE_HEADING)]
    bitflip: Option<String>,
    /// Fill one block of 4 KiB with zeros
    #[arg(long, value_name = "FILE", value_parser = DataFile::ALL.map(DataFile::name))]
    #[arg(group = "instant", help_heading = DAMAGE_HEADING, hide_possible_values = true)]
    zero_block: Option<String>,
    /// Cut off the end of the file
    #[arg(long, value_name = "FILE", value_parser = DataFile::ALL.map(DataFile::name))]
    #[arg(group = "instant", help_heading = DAMAGE_HEADING, hide_possible_values = true)]
    truncate: Option<String>,
    /// Delete the file
    #[arg(long, value_name = "FILE", value_parser = DataFile::ALL.map(DataFile::name))]
    #[arg(group = "instant", help_heading = DAMAGE_HEADING, hide_possible_values = true)]
    remove: Option<String>,
    /// Replace the file by an earlier version of it
    #[arg(long, value_name = "FILE", value_parser = DataFile::ALL.map(DataFile::name))]
    #[arg(group = "instant", help_heading = DAMAGE_HEADING, hide_possible_values = true)]
    older_copy: Option<String>,
    /// Make reads of one block fail with EIO, until the server overwrites it
    #[arg(long, value_name = "FILE", value_parser = DataFile::ALL.map(DataFile::name))]
    #[arg(group = "instant", help_heading = DAMAGE_HEADING, hide_possible_values = true)]
    unreadable: Option<String>,
    /// Delete everything in the data directory except myid
    #[arg(long, group = "instant", help_heading = DAMAGE_HEADING)]
    wipe: bool,
}

impl DiskArgs {
    pub(super) fn into_request(self) -> Result<DiskRequest, LabError> {
        let request = DiskRequest {
            damage: self.file_damage(),
            nodes: self.nodes,
            slow_fsync_ms: self.slow_fsync.unwrap_or(0),
            fail_every: self.fail_fsync.map_or(0, |_| self.every),
            full: self.full,
            wipe: self.wipe,
            write_back: self.write_back,
            for_ms: self.for_ms,
        };
        if !request.is_lasting() && request.requested_damage().is_none() && !request.write_back {
            return Err(LabError::usage("no disk fault was specified").hint(
                "use --slow-fsync 50ms, --fail-fsync eio --every 25 or --full, which `zklab heal disk` \
                 removes; or, on a node that is down, --truncate log or --wipe",
            ));
        }
        Ok(request)
    }

    /// Returns the damage to one file that the options select, if any.
    fn file_damage(&self) -> Option<FileDamage> {
        DamageKind::ALL.into_iter().find_map(|kind| {
            let name = match kind {
                DamageKind::Bitflip => &self.bitflip,
                DamageKind::ZeroBlock => &self.zero_block,
                DamageKind::Truncate => &self.truncate,
                DamageKind::Remove => &self.remove,
                DamageKind::OlderCopy => &self.older_copy,
                DamageKind::Unreadable => &self.unreadable,
            };
            let file = DataFile::from_name(name.as_deref()?)?;
            Some(FileDamage { kind, file })
        })
    }
}

/// Request to inject a disk fault on nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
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
    /// Damage one file. The node must be down. This fault is instantaneous.
    #[serde(default)]
    pub damage: Option<FileDamage>,
    /// Delete all data. The node must be down. This fault is instantaneous.
    #[serde(default)]
    pub wipe: bool,
    /// Instead of injecting a fault, make all written data durable.
    #[serde(default)]
    pub write_back: bool,
    /// Heal the fault after this many milliseconds.
    #[serde(default)]
    pub for_ms: Option<u64>,
}

impl DiskRequest {
    /// Returns true if the request injects a fault that stays active until it is healed.
    pub(crate) fn is_lasting(&self) -> bool {
        self.slow_fsync_ms > 0 || self.fail_every > 0 || self.full
    }

    /// Returns the damage that the request does to a node that is down, if any.
    pub(crate) fn requested_damage(&self) -> Option<Damage> {
        self.damage
            .map(Damage::File)
            .or(self.wipe.then_some(Damage::Wipe))
    }

    /// Returns the system calls that the lab must intercept for this request.
    pub(crate) fn intercept_mode(&self) -> InterceptMode {
        if self.full {
            InterceptMode::Writes
        } else if self.is_lasting()
            || self
                .requested_damage()
                .is_some_and(Damage::needs_interception)
        {
            InterceptMode::Syncs
        } else {
            InterceptMode::No
        }
    }
}

impl FaultDefinition for DiskRequest {
    fn action(&self) -> Option<ActionText> {
        let text = ActionText::new("disk", &self.nodes);
        let text = match self.requested_damage() {
            Some(Damage::File(damage)) => text.word(damage.kind.name()).word(damage.file.name()),
            Some(Damage::Wipe) => text.word("wipe"),
            None => text,
        };
        let text = text
            .millis("slow-fsync", Some(self.slow_fsync_ms).filter(|ms| *ms > 0))
            .option("fail-fsync", (self.fail_every > 0).then_some("eio"))
            .option("every", Some(self.fail_every).filter(|count| *count > 1))
            .flag("full", self.full)
            .flag("write-back", self.write_back);
        Some(text.millis("for", self.for_ms))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        self.nodes.iter_mut().collect()
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        lab.check_nodes(&self.nodes)
    }

    fn properties(&self) -> FaultProperties {
        let effect = if self.slow_fsync_ms > 0 {
            EffectCondition::ServerRuns
        } else if self.is_lasting() {
            EffectCondition::DiskCallFails
        } else {
            EffectCondition::Always
        };
        let needs = RequiredLabFeatures {
            disks: self.intercept_mode(),
            ..RequiredLabFeatures::default()
        };
        FaultProperties {
            needs,
            lasts_ms: self.for_ms,
            ..FaultProperties::new(effect)
        }
    }
}

/// Options for simulating a power loss on killed nodes.
#[derive(Clone, Copy, Debug)]
pub struct PowerCutOptions {
    /// Whether transaction logs keep a random prefix of the data that was not fsynced.
    pub torn: bool,
    /// Seed for the length of that prefix.
    pub seed: u64,
}

impl PowerCutOptions {
    /// Checks that a power loss can be simulated, before any node is killed.
    ///
    /// # Errors
    /// Fails if the lab does not intercept fsync, or the signal is not SIGKILL.
    pub fn check(&self, lab: &Ensemble, signal: Signal) -> Result<(), LabError> {
        if signal != Signal::SIGKILL {
            return Err(
                LabError::usage(format!("a power cut cannot be combined with {signal}"))
                    .hint("omit --signal"),
            );
        }
        require_interception(lab, InterceptMode::Syncs)
    }

    /// Discards the data that the killed nodes had not fsynced, and adds the loss to `report`.
    ///
    /// # Errors
    /// Fails if their files cannot be modified.
    pub async fn apply(&self, lab: &Ensemble, report: &mut ActionReport) -> Result<(), LabError> {
        let mut cuts = Vec::new();
        for act in report.nodes.iter().filter(|act| act.pid.is_none()) {
            let seed = lab.next_fault_seed_for_node(self.seed, act.id);
            let (disk, torn) = (disk_of(lab, act.id)?, self.torn);
            let cut = tokio::task::spawn_blocking(move || disk.cut_power(torn, seed));
            cuts.push((act.id, cut));
        }
        for (id, cut) in cuts {
            let loss = cut
                .await
                .doing(|| "the power cut was aborted".to_owned())??;
            let mut fault = lab.new_fault(FaultKind::Disk, describe_power_cut(id, &loss));
            fault.outcome = Some(FaultOutcome::PowerCut(loss != PowerLossReport::default()));
            lab.record_instant_fault(now_us(), &fault.on_nodes([id]));
            if let Some(act) = report.nodes.iter_mut().find(|act| act.id == id) {
                act.text = format!("{}, {loss}", act.text);
            }
        }
        Ok(())
    }
}

fn require_interception(lab: &Ensemble, mode: InterceptMode) -> Result<(), LabError> {
    if lab.intercept_mode() >= mode {
        return Ok(());
    }
    let (verb, option) = match mode {
        InterceptMode::Writes => ("write", "--disk-writes"),
        _ => ("fsync", "--disk-faults"),
    };
    let name = &lab.spec.name;
    Err(LabError::usage(format!(
        "lab {name} does not intercept its servers' {verb} calls"
    ))
    .hint(format!("start the lab with `zklab up {option}`")))
}

/// Makes the data that the selected nodes have written durable, as the kernel does after a while.
async fn write_back(lab: &Ensemble, selectors: &[String]) -> Result<ActionReport, LabError> {
    let (nodes, _) = select_nodes(lab, selectors).await?;
    let mut actions = Vec::new();
    for id in nodes {
        // Without interception, all data counts as durable.
        if let Some(disk) = lab.disk(id)? {
            disk.write_back()
                .doing(|| format!("cannot read the files of {id}"))?;
        }
        actions.push(node_action(lab, id, "written back".to_owned(), None, false));
    }
    Ok(build_action_report(lab, "disk", actions))
}

fn disk_of(lab: &Ensemble, id: NodeId) -> Result<Arc<NodeDisk>, LabError> {
    lab.disk(id)?
        .ok_or_else(|| LabError::usage(format!("disk faults are not enabled for {id}")))
}

/// Injects a disk fault on the selected nodes.
///
/// # Errors
/// Fails if the lab does not intercept the necessary calls, or a node is unknown.
pub(crate) async fn inject_disk_fault(
    lab: &Arc<Ensemble>,
    request: &DiskRequest,
) -> Result<ActionReport, LabError> {
    require_interception(lab, request.intercept_mode())?;

    if let Some(damage) = request.requested_damage() {
        let (nodes, _) = select_nodes(lab, &request.nodes).await?;
        return damage.inject(lab, &nodes, |id| describe(request, &[id]));
    }
    if request.write_back {
        return write_back(lab, &request.nodes).await;
    }

    let config = DiskFaultConfig {
        slow: Duration::from_millis(request.slow_fsync_ms),
        fail_every: request.fail_every,
        full: request.full,
    };
    let text = brief(config);
    let (nodes, _) = select_nodes(lab, &request.nodes).await?;
    for id in &nodes {
        disk_of(lab, *id)?;
    }

    let is_timed = request.for_ms.is_some();
    let mut actions = Vec::new();
    let mut ids = Vec::new();
    for id in nodes {
        for (earlier, effect) in faults_of(lab, id) {
            if !is_timed && !effect.heals_on_timer {
                lab.mark_fault_healed(now_us(), &earlier);
            }
        }

        let faulty_io = DiskEffect::FaultyIo {
            fails_fsync: request.fail_every > 0,
            is_full: request.full,
        };
        let fault = lab
            .new_fault(FaultKind::Disk, describe(request, &[id]))
            .on_disk(id, faulty_io);
        let effect = FaultEffect {
            disk: Some(config),
            ..FaultEffect::new(Target::Node(id), is_timed)
        };
        let name = lab.register_fault_on_target(now_us(), fault.brief(&text), effect);
        apply_active_faults(lab, id)?;

        actions.push(NodeAction {
            id,
            text: format!("{name} {text}"),
            ms: None,
            leader: false,
            pid: lab.reported_state(id).process.map(|process| process.pid()),
        });
        ids.push(name);
    }

    if let Some(for_ms) = request.for_ms {
        HealTimer::start_with_non_async_heal(lab, for_ms, ids, end_fault);
    }
    Ok(build_action_report(lab, "disk", actions))
}

fn faults_of(lab: &Ensemble, id: NodeId) -> Vec<(String, FaultEffect)> {
    lab.effects_on(Target::Node(id), |what| what == FaultKind::Disk)
}

/// Configures a node's disk from all its active faults. Of two that change the same setting, the
/// later one takes precedence.
fn apply_active_faults(lab: &Ensemble, id: NodeId) -> Result<(), LabError> {
    let mut combined = DiskFaultConfig::default();
    for config in faults_of(lab, id).iter().filter_map(|(_, one)| one.disk) {
        if !config.slow.is_zero() {
            combined.slow = config.slow;
        }
        if config.fail_every > 0 {
            combined.fail_every = config.fail_every;
        }
        combined.full |= config.full;
    }
    disk_of(lab, id)?.set_faults(combined);
    Ok(())
}

/// Heals one disk fault, if it is still active.
///
/// # Errors
/// Fails if the node's data directory cannot be read.
pub(super) fn end_fault(lab: &Ensemble, fault_id: &str) -> Result<(), LabError> {
    let node = lab.effect_of(fault_id).and_then(|one| one.target.node());
    lab.mark_fault_healed(now_us(), fault_id);
    node.map_or(Ok(()), |id| apply_active_faults(lab, id))
}

fn describe_power_cut(id: NodeId, loss: &impl Display) -> String {
    format!("power cut of {id}: {loss}")
}

fn brief(config: DiskFaultConfig) -> String {
    let slow =
        (!config.slow.is_zero()).then(|| format!("slow-fsync {} ms", config.slow.as_millis()));
    let fails = match config.fail_every {
        0 => None,
        1 => Some("every fsync fails".to_owned()),
        every => Some(format!("1 in {every} fsyncs fails")),
    };
    let full = config.full.then(|| "full".to_owned());
    let parts: Vec<String> = slow.into_iter().chain(fails).chain(full).collect();
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_description_yields_its_effect() {
        let effect = |text: String| DiskEffect::from_description(&text);
        let (node, detail) = (NodeId(1), "full-failover/log.1");
        assert_eq!(
            effect(describe_power_cut(node, &detail)),
            DiskEffect::PowerCut
        );
        assert_eq!(
            effect(format!("bit flip on {node}: {detail}")),
            DiskEffect::BitFlip
        );
        for (fail_every, full) in [(0, false), (0, true), (1, false), (25, false), (25, true)] {
            let expected = DiskEffect::FaultyIo {
                fails_fsync: fail_every > 0,
                is_full: full,
            };
            let config = DiskFaultConfig {
                slow: Duration::from_millis(50),
                fail_every,
                full,
            };
            assert_eq!(effect(brief(config)), expected);
            let request = DiskRequest {
                write_back: false,
                nodes: Vec::new(),
                slow_fsync_ms: 50,
                fail_every,
                full,
                damage: None,
                wipe: false,
                for_ms: None,
            };
            assert_eq!(effect(describe(&request, &[node])), expected);
            let damage = Some(FileDamage {
                kind: DamageKind::Bitflip,
                file: DataFile::Log,
            });
            let flip = describe(&DiskRequest { damage, ..request }, &[node]);
            assert_eq!(effect(flip), DiskEffect::BitFlip);
        }
    }
}
