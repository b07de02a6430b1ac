//! History checker. In addition, `logs` compares the servers' transaction logs and `trees` compares
//! their data trees.
//!
//! The checker does not search for a linearization. Every response carries the zxid of the state
//! that it was served from, so the total order is known. `real_time`, `session` and `sync` check
//! that order, and `replay` compares every response and watch event with one model of the data
//! tree. Only operations without a response are uncertain: one took effect if its value was read
//! later, and otherwise both outcomes are allowed. If a client hides the zxid of a response,
//! `bounds` computes the range of possible zxids, and a rule counts as violated only if it is
//! violated for the whole range.
//!
//! Every violation names its rule and has a witness of at most three operations, so a slow host is
//! never mistaken for a bug.
//!
//! This is an internal crate of zklab. ARCHITECTURE.md shows its place among the others.

mod bounds;
mod explain;
pub mod history;
pub mod import;
pub mod logs;
mod real_time;
mod replay;
mod session;
mod sync;
#[cfg(test)]
mod tests;
pub mod trees;
mod writes;

use std::{fmt, thread};

use zkd_proto::ids::Zxid;

use self::bounds::ZxidBounds;
use self::writes::WriteIndex;
use crate::history::{History, OpIndex, OpKind, SessionIndex};

/// Consistency guarantee of ZooKeeper that the checker verifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Rule {
    /// The zxid order agrees with real-time order, and no two writes share a zxid.
    ZxidOrder,
    /// Every acknowledged write is applied exactly once and is never lost.
    AckedWrites,
    /// A read returns exactly the state at its zxid.
    Reads,
    /// A session's responses arrive in request order and never reflect an older state.
    SessionFifo,
    /// A read after a `sync` request reflects every write acknowledged before that request.
    Sync,
    /// A watch reports the first change (a persistent watch, every change) before any response
    /// reflects that change.
    Watches,
    /// Ephemerals live exactly as long as their session.
    Ephemerals,
    /// Sequence numbers are unique and increase with the zxid.
    Sequences,
    /// A multi is atomic.
    Multi,
}

impl Rule {
    /// All rules, in reporting order.
    pub const ALL: [Self; 9] = [
        Self::ZxidOrder,
        Self::AckedWrites,
        Self::Reads,
        Self::SessionFifo,
        Self::Sync,
        Self::Watches,
        Self::Ephemerals,
        Self::Sequences,
        Self::Multi,
    ];

    /// Returns the name used for the rule on the command line and in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ZxidOrder => "zxid-order",
            Self::AckedWrites => "acked-writes",
            Self::Reads => "reads",
            Self::SessionFifo => "session-fifo",
            Self::Sync => "sync",
            Self::Watches => "watches",
            Self::Ephemerals => "ephemerals",
            Self::Sequences => "sequences",
            Self::Multi => "multi",
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Consistency violation found in a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The violated rule.
    pub rule: Rule,
    /// One-sentence description of the violation.
    pub what: String,
    /// Ids of the operations that prove the violation, with the offending one last.
    pub witness: Vec<u32>,
    /// Human-readable form of each operation in `witness`, followed by the
    /// [explanation](Self::explanation).
    pub lines: Vec<String>,
}

impl Violation {
    /// Returns the lines that show the expected and the received result, the last writes of the
    /// affected znode, and its writes without a response. A violation of an order has none.
    #[must_use]
    pub fn explanation(&self) -> &[String] {
        self.lines.get(self.witness.len()..).unwrap_or_default()
    }
}

/// Result of checking one rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuleResult {
    /// The checked rule.
    pub rule: Rule,
    /// Number of cases checked.
    pub cases: u64,
    /// Number of cases that violated the rule.
    pub broken: u64,
}

/// Result of checking a history.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// One result for each requested rule.
    pub rules: Vec<RuleResult>,
    /// The first violations of each rule.
    pub violations: Vec<Violation>,
    /// Observations that are worth reporting but are not violations.
    pub notes: Vec<String>,
}

impl Verdict {
    /// Returns true if no rule was violated.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.rules.iter().all(|result| result.broken == 0)
    }
}

/// Maximum number of violations per rule that are reported in detail.
const REPORTED_PER_RULE_MAX: u64 = 5;

/// Collector for the case counts, violations and notes of the checks.
#[derive(Debug)]
struct Findings<'h> {
    history: &'h History,
    checked_case_counts: [u64; Rule::ALL.len()],
    violation_counts: [u64; Rule::ALL.len()],
    violations: Vec<Violation>,
    notes: Vec<String>,
}

impl<'h> Findings<'h> {
    fn new(history: &'h History) -> Self {
        Self {
            history,
            checked_case_counts: [0; Rule::ALL.len()],
            violation_counts: [0; Rule::ALL.len()],
            violations: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Merges the findings of a later pass into these.
    fn merge(&mut self, later: Self) {
        for rule in 0..Rule::ALL.len() {
            self.checked_case_counts[rule] += later.checked_case_counts[rule];
            self.violation_counts[rule] += later.violation_counts[rule];
        }
        for violation in later.violations {
            let has_same_rule = |other: &&Violation| other.rule == violation.rule;
            if (self.violations.iter().filter(has_same_rule).count() as u64) < REPORTED_PER_RULE_MAX
            {
                self.violations.push(violation);
            }
        }
        self.notes.extend(later.notes);
    }

    fn count_case(&mut self, rule: Rule) {
        self.checked_case_counts[rule as usize] += 1;
    }

    /// Records a violation. `witness` lists the operations in causal order. The final state is not
    /// an operation, so it appears only in the description.
    fn report(&mut self, rule: Rule, describe: impl FnOnce() -> String, witness: &[OpIndex]) {
        self.report_explained(rule, describe, witness, Vec::new());
    }

    /// Returns true if the next violation of this rule is reported in detail.
    fn has_room_for(&self, rule: Rule) -> bool {
        self.violation_counts[rule as usize] < REPORTED_PER_RULE_MAX
    }

    /// Like [`Self::report`], with the lines of [`Violation::explanation`].
    fn report_explained(
        &mut self,
        rule: Rule,
        describe: impl FnOnce() -> String,
        witness: &[OpIndex],
        explanation: Vec<String>,
    ) {
        let has_room = self.has_room_for(rule);
        self.violation_counts[rule as usize] += 1;
        if !has_room {
            return;
        }

        let mut unique: Vec<OpIndex> = Vec::new();
        for op in witness {
            if !unique.contains(op) {
                unique.push(*op);
            }
        }
        let ops = unique.iter().map(|op| &self.history.ops[op.get()]);
        self.violations.push(Violation {
            rule,
            what: describe(),
            witness: ops.clone().map(|op| op.id).collect(),
            lines: ops
                .map(|op| explain::format_op(self.history, op))
                .chain(explanation)
                .collect(),
        });
    }
}

/// Operations of each session in response order. Operations without a response are omitted.
#[derive(Debug)]
struct SessionOps {
    ops: Vec<Vec<OpIndex>>,
}

impl SessionOps {
    fn new(history: &History) -> Self {
        let count = history.sessions.len();
        let mut ops: Vec<Vec<OpIndex>> = vec![Vec::new(); count];
        // A history from a single writer is already sorted.
        let mut last = vec![(0, 0); count];
        let mut is_sorted = vec![true; count];
        let answered = history.ops.iter().enumerate();
        for (index, op) in answered.filter(|(_, op)| op.has_response()) {
            let session = op.session.0 as usize;
            let position = (op.conn, op.pos);
            is_sorted[session] &= last[session] <= position;
            last[session] = position;
            ops[session].push(op_index(index));
        }
        for (ops, _) in ops.iter_mut().zip(is_sorted).filter(|(_, sorted)| !sorted) {
            ops.sort_by_key(|op| (history.ops[op.get()].conn, history.ops[op.get()].pos));
        }
        Self { ops }
    }

    fn of(&self, session: SessionIndex) -> &[OpIndex] {
        &self.ops[session.0 as usize]
    }

    fn iter(&self) -> impl Iterator<Item = (SessionIndex, &[OpIndex])> {
        self.ops.iter().enumerate().map(|(index, ops)| {
            let index = u32::try_from(index).expect("a history has fewer than 2^32 sessions");
            (SessionIndex(index), ops.as_slice())
        })
    }
}

fn op_index(index: usize) -> OpIndex {
    OpIndex(u32::try_from(index).expect("a history has fewer than 2^32 operations"))
}

/// Indexes of the history that all passes share.
struct CheckContext<'h> {
    sessions: &'h SessionOps,
    responses: &'h real_time::ResponseIndex,
    writes: &'h WriteIndex<'h>,
}

/// Checks the order of the operations, which does not depend on the state of any znode.
fn check_order<'h>(ctx: &CheckContext<'h>) -> Findings<'h> {
    let mut findings = Findings::new(ctx.writes.history);
    real_time::check(ctx.writes, ctx.responses, &mut findings);
    session::check(ctx.sessions, ctx.writes, &mut findings);
    session::check_moved_sessions(ctx.writes, &mut findings);
    sync::check(ctx.sessions, ctx.writes, ctx.responses, &mut findings);
    findings
}

/// Checks the order and replays the history, in parallel.
fn run_passes<'h>(ctx: &CheckContext<'h>) -> Findings<'h> {
    thread::scope(|scope| {
        let order = scope.spawn(|| check_order(ctx));
        let mut of_replay = Findings::new(ctx.writes.history);
        replay::check(ctx, &mut of_replay);

        let mut all = join_or_panic(order);
        all.merge(of_replay);
        all.violations.sort_by_key(|violation| violation.rule);
        all
    })
}

/// Joins a thread and returns its result, propagating a panic.
fn join_or_panic<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    match thread.join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

/// Hides the zxid of each close whose session may have been local (`localSessionsEnabled`).
///
/// Closing a local session is not a transaction, and its response repeats the server's last zxid.
/// A client cannot tell the kind of its session, except that only a global one owns ephemerals.
#[doc(hidden)]
pub fn hide_local_session_close_zxids(history: &mut History) {
    let is_global = replay::sessions::global_sessions(history);
    for op in &mut history.ops {
        if op.kind == OpKind::Close && !is_global[op.session.0 as usize] {
            op.zxid = Zxid::ZERO;
        }
    }
}

/// Checks a history and returns the results for the given rules.
#[must_use]
pub fn check_history(history: &History, rules: &[Rule]) -> Verdict {
    let sessions = SessionOps::new(history);
    let bounds = ZxidBounds::new(history, &sessions);
    let (responses, writes) = thread::scope(|scope| {
        let responses = scope.spawn(|| real_time::ResponseIndex::new(history, &bounds));
        let writes = WriteIndex::new(history, &bounds);
        (join_or_panic(responses), writes)
    });

    let ctx = CheckContext {
        sessions: &sessions,
        responses: &responses,
        writes: &writes,
    };
    let findings = run_passes(&ctx);

    let wanted = |rule: &Rule| rules.contains(rule);
    Verdict {
        rules: Rule::ALL
            .into_iter()
            .filter(wanted)
            .map(|rule| RuleResult {
                rule,
                cases: findings.checked_case_counts[rule as usize],
                broken: findings.violation_counts[rule as usize],
            })
            .collect(),
        violations: findings
            .violations
            .into_iter()
            .filter(|violation| wanted(&violation.rule))
            .collect(),
        notes: findings.notes,
    }
}
