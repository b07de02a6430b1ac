//! Disk faults on nodes that are down: one damaged file, or a wiped data directory.
//!
//! These faults are instantaneous, and no heal undoes them.

use std::io;

use zkd_proto::prng::Prng;
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::event::FaultKind;
use zklab_base::event::fault_outcome::DiskEffect;
use zklab_base::id::NodeId;

use super::action::{ActionReport, build_action_report, node_action};
use crate::cluster::Ensemble;
use crate::disk::damage::{self, DamageKind, FileDamage};

/// Damage to the data of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    /// One file is damaged.
    File(FileDamage),
    /// All files are deleted.
    Wipe,
}

impl Damage {
    /// Returns true if the damage needs a lab that intercepts its servers' system calls.
    pub(crate) fn needs_interception(self) -> bool {
        matches!(self, Self::File(damage) if damage.kind == DamageKind::Unreadable)
    }

    /// Checks that all nodes are down and have something to damage.
    pub(crate) fn check(self, lab: &Ensemble, nodes: &[NodeId]) -> Result<(), LabError> {
        for &id in nodes {
            if lab.reported_state(id).process.is_some() {
                let cause =
                    format!("{id} is running; its files can be damaged only while it is down");
                let hint =
                    format!("run `zklab kill {id}` first, and `zklab start {id}` afterwards");
                return Err(LabError::usage(cause).hint(hint));
            }

            let is_possible = self.is_possible(lab, id);
            if !is_possible.doing(|| format!("cannot read the files of {id}"))? {
                return Err(self.nothing_to_damage(id));
            }
        }
        Ok(())
    }

    fn is_possible(self, lab: &Ensemble, id: NodeId) -> io::Result<bool> {
        let root = lab.node(id).data_dir();
        Ok(match self {
            Self::File(damage) => damage
                .plan(&root, &lab.older_copies, &mut Prng::new(0))?
                .is_some(),
            Self::Wipe => !damage::entries_to_wipe(&root)?.is_empty(),
        })
    }

    fn nothing_to_damage(self, id: NodeId) -> LabError {
        let Self::File(FileDamage { kind, file }) = self else {
            return LabError::usage(format!("{id} has no data to wipe"))
                .hint("nothing was damaged");
        };

        let lacking = match kind {
            DamageKind::OlderCopy => "file with a known earlier version",
            _ => "non-empty file",
        };
        LabError::usage(format!("{id} has no {lacking} of the kind {}", file.name())).hint(format!(
            "nothing was damaged; `--{} any` chooses among the suitable files",
            kind.name()
        ))
    }

    /// Damages the data of each node, or of none if [`Self::check`] fails. `describe` returns the
    /// description of the request for one node.
    pub(super) fn inject(
        self,
        lab: &Ensemble,
        nodes: &[NodeId],
        describe: impl Fn(NodeId) -> String,
    ) -> Result<ActionReport, LabError> {
        self.check(lab, nodes)?;
        let effect = match self {
            Self::File(damage) if damage.kind == DamageKind::Bitflip => DiskEffect::BitFlip,
            _ => DiskEffect::Damage,
        };

        let mut actions = Vec::new();
        for &id in nodes {
            let report = self.apply(lab, id)?;
            let fault = lab.new_fault(FaultKind::Disk, format!("{}: {report}", describe(id)));
            lab.record_instant_fault(now_us(), &fault.on_disk(id, effect));
            actions.push(node_action(lab, id, report, None, false));

            // A later power cut must not undo the damage.
            if let Some(disk) = lab.disk(id)? {
                disk.mark_all_durable()
                    .doing(|| format!("cannot read the files of {id}"))?;
            }
        }
        Ok(build_action_report(lab, "disk", actions))
    }

    /// Damages the data of one node, and returns what has changed.
    fn apply(self, lab: &Ensemble, id: NodeId) -> Result<String, LabError> {
        let context = || format!("cannot change the files of {id}");
        let root = lab.node(id).data_dir();
        let Self::File(damage) = self else {
            return damage::wipe(&root).doing(context);
        };

        let mut prng = Prng::new(lab.next_fault_seed_for_node(lab.fault_seed(), id));
        let plan = damage
            .plan(&root, &lab.older_copies, &mut prng)
            .doing(context)?;
        let plan = plan.ok_or_else(|| self.nothing_to_damage(id))?;
        plan.apply(lab.disk(id)?.as_deref()).doing(context)?;
        Ok(plan.to_string())
    }
}
