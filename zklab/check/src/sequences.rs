//! Checks sequence numbers: they have 10 digits, are unique per parent, and increase with the zxid.
//!
//! The workload never deletes the parents of sequential znodes, so the numbers never restart.

use std::collections::HashMap;

use zkd_proto::ids::Zxid;

use crate::history::{OpIndex, OpKind};
use crate::timeline::Timeline;
use crate::{Findings, Rule, op_index};

/// Create of a sequential znode. Sorts by parent, then by zxid.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SequentialCreate {
    parent_id: u32,
    zxid: Zxid,
    number: i64,
    index: OpIndex,
}

pub(crate) fn check(timeline: &Timeline<'_>, findings: &mut Findings<'_>) {
    let history = timeline.history;
    let mut parents: HashMap<&str, u32> = HashMap::new();
    let mut created: Vec<SequentialCreate> = Vec::new();
    for (index, op) in history.ops.iter().enumerate() {
        if op.kind != OpKind::Create || !op.sequential {
            continue;
        }
        let index = op_index(index);
        let (Some(zxid), Some(path), Some(prefix)) = (
            timeline.zxid_of(index),
            timeline.created_path(index),
            op.path,
        ) else {
            continue;
        };
        if matches!(op.outcome, crate::history::Outcome::Failed(_)) {
            continue;
        }

        findings.count_case(Rule::Sequences);
        let path = history.path_text(path);
        let prefix = history.path_text(prefix);
        let number = path
            .strip_prefix(prefix)
            .filter(|digits| digits.len() == 10)
            .and_then(|digits| digits.parse::<i64>().ok());
        let Some(number) = number else {
            let what = || format!("{path} is not {prefix} followed by a 10-digit number");
            findings.report(Rule::Sequences, what, &[index]);
            continue;
        };

        let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
        let next_id = u32::try_from(parents.len()).expect("fewer parents than operations");
        let parent_id = *parents.entry(parent).or_insert(next_id);
        created.push(SequentialCreate {
            parent_id,
            zxid,
            number,
            index,
        });
    }

    created.sort_unstable();
    for pair in created.windows(2) {
        let first = pair[0];
        let second = pair[1];
        if first.parent_id != second.parent_id {
            continue;
        }

        if second.number <= first.number {
            let what = || {
                format!(
                    "number {} at {} comes after number {} at {}",
                    second.number, second.zxid, first.number, first.zxid
                )
            };
            findings.report(Rule::Sequences, what, &[first.index, second.index]);
        }
    }
}
