//! History checker, with one module per rule. In addition, `logs` compares the servers' transaction
//! logs and `trees` compares their data trees.
//!
//! The checker does not search for a linearization. Every response carries the zxid of the state
//! that it was served from, so the total order is known and each rule is one pass over sorted
//! operations. Only operations without a response are uncertain: one took effect if its value was
//! read later, and otherwise both outcomes are allowed. If a client hides the zxid of a response,
//! `bounds` computes the range of possible zxids, and a rule counts as violated only if it is
//! violated for the whole range.
//!
//! Every violation names its rule and has a witness of at most three operations, so a slow host is
//! never mistaken for a bug.
//!
//! This is an internal crate of zklab. ARCHITECTURE.md shows its place among the others.

mod bounds;
mod children;
mod ephemerals;
mod explain;
pub mod history;
pub mod logs;
mod mutations;
mod parent_index;
mod persistent_watches;
mod real_time;
mod sequences;
mod session;
mod set_watches;
mod state;
mod stats;
mod sync;
#[cfg(test)]
mod tests;
mod timeline;
pub mod trees;
mod watches;

use std::num::NonZero;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fmt, thread};

use zkd_proto::ids::Zxid;

use self::bounds::ZxidBounds;
use self::timeline::Timeline;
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
    /// Human-readable form of each operation in `witness`.
    pub lines: Vec<String>,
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
        self.violation_counts[rule as usize] += 1;
        if self.violation_counts[rule as usize] > REPORTED_PER_RULE_MAX {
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
            lines: ops.map(|op| explain::format_op(self.history, op)).collect(),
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
    timeline: &'h Timeline<'h>,
}

/// A pass over the history.
type Pass = fn(&CheckContext<'_>, &mut Findings<'_>);

/// All passes, in the order in which their findings are reported.
const PASSES: [Pass; 9] = [
    |ctx, findings| real_time::check(ctx.timeline, ctx.responses, findings),
    |ctx, findings| state::check(ctx.timeline, findings),
    |ctx, findings| stats::check(ctx.timeline, findings),
    |ctx, findings| session::check(ctx.sessions, ctx.timeline, findings),
    |ctx, findings| session::check_moved_sessions(ctx.timeline, findings),
    |ctx, findings| sync::check(ctx.sessions, ctx.timeline, ctx.responses, findings),
    |ctx, findings| watches::check(ctx.sessions, ctx.timeline, findings),
    |ctx, findings| ephemerals::check(ctx.timeline, findings),
    |ctx, findings| sequences::check(ctx.timeline, findings),
];

/// Maximum number of checker threads. More would only wait for the longest pass.
const THREADS_MAX: usize = 4;

/// Runs all passes in parallel and merges their findings in the order of `PASSES`, so that the
/// result does not depend on scheduling.
fn run_passes<'h>(ctx: &CheckContext<'h>, history: &'h History) -> Findings<'h> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut done = Vec::new();
        // Start at the end of the list, so that the long passes run first and the short ones last.
        while let Some(pass) = PASSES
            .len()
            .checked_sub(next.fetch_add(1, Ordering::Relaxed) + 1)
        {
            let mut findings = Findings::new(history);
            PASSES[pass](ctx, &mut findings);
            done.push((pass, findings));
        }
        done
    };

    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    let mut done = thread::scope(|scope| {
        let workers: Vec<_> = (1..threads.min(THREADS_MAX))
            .map(|_| scope.spawn(work))
            .collect();
        let mut done = work();
        for worker in workers {
            done.extend(join_or_panic(worker));
        }
        done
    });

    done.sort_by_key(|(pass, _)| *pass);
    let mut all = Findings::new(history);
    for (_, findings) in done {
        all.merge(findings);
    }
    all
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
    let is_global = ephemerals::global_sessions(history);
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
    let (responses, partial) = thread::scope(|scope| {
        let responses = scope.spawn(|| real_time::ResponseIndex::new(history, &bounds));
        let partial = Timeline::start(history, &bounds);
        (join_or_panic(responses), partial)
    });
    let timeline = partial.finish(&responses);

    let ctx = CheckContext {
        sessions: &sessions,
        responses: &responses,
        timeline: &timeline,
    };
    let findings = run_passes(&ctx, history);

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
