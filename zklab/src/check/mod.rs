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
//! Every violation names its rule and has a witness of two or three operations, so a slow host is
//! never mistaken for a bug.

mod bounds;
mod children;
mod ephemerals;
mod explain;
mod family;
mod lasting;
pub mod logs;
mod real_time;
mod rewatch;
mod sequences;
mod session;
mod state;
mod sync;
#[cfg(test)]
mod tests;
mod timeline;
pub mod trees;
mod watches;

use std::fmt;
use std::num::NonZero;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use self::bounds::Bounds;
use self::timeline::Timeline;
use crate::history::{History, OpIndex, SessionIndex};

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
pub struct Judged {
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
    pub rules: Vec<Judged>,
    /// The first violations of each rule.
    pub violations: Vec<Violation>,
    /// Observations that are worth reporting but are not violations.
    pub notes: Vec<String>,
}

impl Verdict {
    /// Returns true if no rule was violated.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.rules.iter().all(|judged| judged.broken == 0)
    }
}

/// Maximum number of violations per rule that are reported in detail.
const TOLD_MAX: u64 = 5;

/// Collector for the case counts, violations and notes of the checks.
#[derive(Debug)]
struct Findings<'h> {
    history: &'h History,
    cases: [u64; Rule::ALL.len()],
    broken: [u64; Rule::ALL.len()],
    violations: Vec<Violation>,
    notes: Vec<String>,
}

impl<'h> Findings<'h> {
    fn new(history: &'h History) -> Self {
        Self {
            history,
            cases: [0; Rule::ALL.len()],
            broken: [0; Rule::ALL.len()],
            violations: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Merges the findings of a later pass into these.
    fn add(&mut self, later: Self) {
        for rule in 0..Rule::ALL.len() {
            self.cases[rule] += later.cases[rule];
            self.broken[rule] += later.broken[rule];
        }
        for violation in later.violations {
            let of_its_rule = |told: &&Violation| told.rule == violation.rule;
            if (self.violations.iter().filter(of_its_rule).count() as u64) < TOLD_MAX {
                self.violations.push(violation);
            }
        }
        self.notes.extend(later.notes);
    }

    fn looked(&mut self, rule: Rule) {
        self.cases[rule as usize] += 1;
    }

    /// Records a violation. `witness` lists the operations in causal order. The final state is not
    /// an operation, so it appears only in the description.
    fn broken(&mut self, rule: Rule, what: impl FnOnce() -> String, witness: &[OpIndex]) {
        self.broken[rule as usize] += 1;
        if self.broken[rule as usize] > TOLD_MAX {
            return;
        }
        let mut seen: Vec<OpIndex> = Vec::new();
        for op in witness {
            if !seen.contains(op) {
                seen.push(*op);
            }
        }
        let ops = seen.iter().map(|op| &self.history.ops[op.at()]);
        self.violations.push(Violation {
            rule,
            what: what(),
            witness: ops.clone().map(|op| op.id).collect(),
            lines: ops.map(|op| explain::op(self.history, op)).collect(),
        });
    }
}

/// Operations of each session in response order. Operations without a response are omitted.
#[derive(Debug)]
struct Sessions {
    ops: Vec<Vec<OpIndex>>,
}

impl Sessions {
    fn of(history: &History) -> Self {
        let count = history.sessions.len();
        let mut ops: Vec<Vec<OpIndex>> = vec![Vec::new(); count];
        // A history from a single writer is already sorted.
        let mut last = vec![(0, 0); count];
        let mut is_sorted = vec![true; count];
        let answered = history.ops.iter().enumerate();
        for (index, op) in answered.filter(|(_, op)| op.is_answered()) {
            let session = op.session.0 as usize;
            let place = (op.conn, op.pos);
            is_sorted[session] &= last[session] <= place;
            last[session] = place;
            ops[session].push(op_index(index));
        }
        for (ops, _) in ops.iter_mut().zip(is_sorted).filter(|(_, sorted)| !sorted) {
            ops.sort_by_key(|op| (history.ops[op.at()].conn, history.ops[op.at()].pos));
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
struct Known<'h> {
    sessions: &'h Sessions,
    answers: &'h real_time::Answers,
    timeline: &'h Timeline<'h>,
}

/// A pass over the history.
type Pass = fn(&Known<'_>, &mut Findings<'_>);

/// All passes, in the order in which their findings are reported.
const PASSES: [Pass; 8] = [
    |known, findings| real_time::check(known.timeline, known.answers, findings),
    |known, findings| state::check(known.timeline, findings),
    |known, findings| session::check(known.sessions, known.timeline, findings),
    |known, findings| session::moved(known.timeline, findings),
    |known, findings| sync::check(known.sessions, known.timeline, known.answers, findings),
    |known, findings| watches::check(known.sessions, known.timeline, findings),
    |known, findings| ephemerals::check(known.timeline, findings),
    |known, findings| sequences::check(known.timeline, findings),
];

/// Maximum number of checker threads. More would only wait for the longest pass.
const THREADS_MAX: usize = 4;

/// Runs all passes in parallel and merges their findings in the order of `PASSES`, so that the
/// result does not depend on scheduling.
fn all_passes<'h>(known: &Known<'h>, history: &'h History) -> Findings<'h> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut done = Vec::new();
        // Start at the end of the list, so that the long passes run first and the short ones last.
        while let Some(pass) = PASSES
            .len()
            .checked_sub(next.fetch_add(1, Ordering::Relaxed) + 1)
        {
            let mut findings = Findings::new(history);
            PASSES[pass](known, &mut findings);
            done.push((pass, findings));
        }
        done
    };
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    let mut done = thread::scope(|scope| {
        let others: Vec<_> = (1..threads.min(THREADS_MAX))
            .map(|_| scope.spawn(work))
            .collect();
        let mut done = work();
        for other in others {
            done.extend(joined(other));
        }
        done
    });
    done.sort_by_key(|(pass, _)| *pass);
    let mut all = Findings::new(history);
    for (_, findings) in done {
        all.add(findings);
    }
    all
}

/// Joins a thread and returns its result, propagating a panic.
fn joined<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    match thread.join() {
        Ok(left) => left,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

/// Checks a history and returns the results for the given rules.
#[must_use]
pub fn judge(history: &History, rules: &[Rule]) -> Verdict {
    let sessions = Sessions::of(history);
    let bounds = Bounds::of(history, &sessions);
    let (answers, begun) = thread::scope(|scope| {
        let answers = scope.spawn(|| real_time::Answers::of(history, &bounds));
        let begun = Timeline::begun(history, &bounds);
        (joined(answers), begun)
    });
    let timeline = begun.finished(&answers);
    let known = Known {
        sessions: &sessions,
        answers: &answers,
        timeline: &timeline,
    };
    let findings = all_passes(&known, history);
    let wanted = |rule: &Rule| rules.contains(rule);
    Verdict {
        rules: Rule::ALL
            .into_iter()
            .filter(wanted)
            .map(|rule| Judged {
                rule,
                cases: findings.cases[rule as usize],
                broken: findings.broken[rule as usize],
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
