//! Checks that the zxid order agrees with real-time order.
//!
//! Once a client has received a response with zxid Z, Z is committed, so any write sent later must
//! get a greater zxid. This holds for all responses, including those to reads.

use zkd_proto::ids::Zxid;

use crate::bounds::{ZxidBounds, is_ordered_write};
use crate::history::{History, OpIndex};
use crate::writes::WriteIndex;
use crate::{Findings, Rule, op_index};

/// Responses sorted by arrival time, each with the greatest zxid received so far.
#[derive(Debug)]
pub(crate) struct ResponseIndex {
    /// Arrival time, the greatest zxid of any response until then, and the operation that received
    /// it.
    all: Vec<(u64, Zxid, OpIndex)>,
    /// Like `all`, but only for writes that were acknowledged or rejected by an error transaction.
    writes: Vec<(u64, Zxid, OpIndex)>,
}

impl ResponseIndex {
    pub(crate) fn new(history: &History, bounds: &ZxidBounds) -> Self {
        let collect = |include: &dyn Fn(&crate::history::Op) -> bool| {
            let mut responses: Vec<(u64, Zxid, OpIndex)> = history
                .ops
                .iter()
                .enumerate()
                .filter(|(_, op)| op.has_response() && include(op))
                .map(|(index, op)| {
                    let index = op_index(index);
                    (op.t1, bounds.span(history, index).from, index)
                })
                .filter(|(_, zxid, _)| *zxid > Zxid::ZERO)
                .collect();
            responses.sort_by_key(|(t1, ..)| *t1);

            let mut greatest = (Zxid::ZERO, OpIndex(0));
            for (_, zxid, op) in &mut responses {
                greatest = greatest.max((*zxid, *op));
                (*zxid, *op) = greatest;
            }
            responses
        };

        Self {
            all: collect(&|_| true),
            writes: collect(&is_ordered_write),
        }
    }

    /// Returns the greatest zxid that any client had received before `time`.
    pub(crate) fn max_zxid_before(&self, time: u64) -> Option<(Zxid, OpIndex)> {
        last_before(&self.all, time)
    }

    /// Returns a zxid that was committed before `time`, so that every later write has a greater one.
    pub(crate) fn committed_before(&self, time: u64) -> Zxid {
        self.max_zxid_before(time)
            .map_or(Zxid::ZERO, |(zxid, _)| zxid)
    }

    /// Returns the time of the first response that shows `zxid` or a later one, or `u64::MAX`.
    pub(crate) fn first_shown_us(&self, zxid: Zxid) -> u64 {
        let earlier = self.all.partition_point(|(_, shown, _)| *shown < zxid);
        self.all.get(earlier).map_or(u64::MAX, |(t1, ..)| *t1)
    }

    /// Returns the greatest zxid of a write whose response arrived before `time`.
    pub(crate) fn max_write_before(&self, time: u64) -> Option<(Zxid, OpIndex)> {
        last_before(&self.writes, time)
    }
}

fn last_before(responses: &[(u64, Zxid, OpIndex)], time: u64) -> Option<(Zxid, OpIndex)> {
    let count = responses.partition_point(|(t1, ..)| *t1 < time);
    responses[..count].last().map(|(_, zxid, op)| (*zxid, *op))
}

pub(crate) fn check(
    writes: &WriteIndex<'_>,
    responses: &ResponseIndex,
    findings: &mut Findings<'_>,
) {
    let history = writes.history;
    let mut ordered: Vec<(Zxid, OpIndex)> = Vec::new();
    for (index, op) in history.ops.iter().enumerate() {
        if !op.kind.is_write() {
            continue;
        }
        let index = op_index(index);
        let Some(zxid) = writes.zxid_of(index) else {
            continue;
        };
        findings.count_case(Rule::ZxidOrder);
        ordered.push((zxid, index));

        if let Some((earlier, by)) = responses.max_zxid_before(op.t0)
            && earlier >= zxid
        {
            let what = || {
                format!(
                    "{zxid} was assigned to a write that was sent after a client had read \
                     {earlier}"
                )
            };
            findings.report(Rule::ZxidOrder, what, &[by, index]);
        }
    }

    ordered.sort_unstable();
    for pair in ordered.windows(2).filter(|pair| pair[0].0 == pair[1].0) {
        let what = || format!("two writes have the zxid {}", pair[0].0);
        findings.report(Rule::ZxidOrder, what, &[pair[0].1, pair[1].1]);
    }
}
