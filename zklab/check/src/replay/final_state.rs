//! Compares the final state, which is read after the workload has ended, with the model.

use super::Replay;
use super::observation::Observation;
use crate::history::{Outcome, PathId};
use crate::{Rule, op_index};

impl Replay<'_, '_> {
    pub(super) fn check_final_znode(&mut self, index: usize) {
        let last = &self.history.finals[index];
        self.findings.count_case(Rule::AckedWrites);

        let details = &self.history.details_of_final(last).znode;
        let mut observation = Observation {
            czxid: Some(last.czxid),
            mzxid: Some(last.mzxid),
            owner: Some(last.owner),
            value: Some(last.value),
            acl: details.acl,
            ..Observation::of_version(last.version)
        };
        observation.add_stat(self.history, details);
        self.observe(last.path, &observation, None);
    }

    /// Checks what only a complete final state shows.
    pub(super) fn check_end(&mut self) {
        self.check_final_zxid();
        self.check_no_missing_znodes();
        self.check_no_leftover_ephemerals();
    }

    /// Checks that the final zxid is not less than that of any acknowledged write. The final state
    /// is read after a `sync` request.
    fn check_final_zxid(&mut self) {
        let end = self.now;
        for (index, op) in self.history.ops.iter().enumerate() {
            if op.outcome == Outcome::Ok && op.kind.is_write() && op.zxid > end {
                let what = || {
                    format!(
                        "{} was acknowledged, but the ensemble's final zxid is only {end}",
                        op.zxid
                    )
                };
                self.findings
                    .report(Rule::AckedWrites, what, &[op_index(index)]);
            }
        }
    }

    fn check_no_missing_znodes(&mut self) {
        let mut is_found = vec![false; self.history.paths.len()];
        for last in &self.history.finals {
            is_found[last.path.0 as usize] = true;
        }

        for (index, _) in is_found
            .iter()
            .enumerate()
            .filter(|(_, is_found)| !**is_found)
        {
            let path = PathId(op_index(index).0);
            let znode = self.znode(path);
            let is_written = znode.log.data.is_some() && znode.name.starts_with(&self.history.root);
            if is_written
                && !self.may_be_missing(path)
                && let Some(contradiction) = self.check_absence(path)
            {
                self.report(contradiction, None);
            }
        }
    }

    /// Checks that the final state has no ephemeral of an expired session. The workload waits for
    /// their deletion before it reads the final state.
    fn check_no_leftover_ephemerals(&mut self) {
        for last in &self.history.finals {
            if last
                .owner
                .is_some_and(|owner| self.sessions[owner.0 as usize].has_expired)
            {
                let znode = self.znode(last.path);
                let name = znode.name;
                let witness = Vec::from_iter(znode.log.create);
                let what = || {
                    format!(
                        "{name} still exists at the end, although its session was reported as ended"
                    )
                };
                self.findings.report(Rule::Ephemerals, what, &witness);
            }
        }
    }
}
