//! Checks that sequence numbers are unique and increase with the zxid under each parent.

use std::collections::BTreeMap;

use zkd_proto::ids::Zxid;
use zkd_proto::path;

use super::{AckedWrite, Violation};

pub(super) fn check(acked: &[AckedWrite]) -> Option<Violation> {
    let mut creates: Vec<_> = acked
        .iter()
        .filter_map(|a| Some((a.zxid, a.created.as_deref()?)))
        .collect();
    creates.sort_unstable();
    let mut last: BTreeMap<&str, (u64, &str, Zxid)> = BTreeMap::new();
    for (zxid, created) in creates {
        let Some(number) = sequence_number(created) else {
            continue;
        };
        let parent = path::parent(created)?;
        if let Some((before, name, at)) = last.insert(parent, (number, created, zxid))
            && before >= number
        {
            return Some(Violation {
                rule: "SequenceNumbers",
                evidence: format!("{created} was created at {zxid}, after {name} at {at}"),
            });
        }
    }
    None
}

/// Parses the 10-digit suffix of a sequential znode that the workload created (`…-0000000007`).
fn sequence_number(created: &str) -> Option<u64> {
    let (_, digits) = created.rsplit_once('-')?;
    if digits.len() == 10 {
        digits.parse().ok()
    } else {
        None
    }
}
