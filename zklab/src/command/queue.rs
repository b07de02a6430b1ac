//! Queue of cases to run, which skips those that would exceed the time budget.

use std::collections::{BTreeMap, VecDeque};

use crate::scenario::plan::Anchor;
use crate::scenario::{Case, Plan};

/// Queue of the cases that have not started yet.
#[derive(Debug)]
pub(super) struct CaseQueue {
    /// Pending cases, each with its index in the original list.
    waiting: VecDeque<(usize, Case)>,
    /// Deadline on the monotonic clock. A case that is estimated to end later is not started.
    deadline_us: Option<u64>,
    /// Longest duration so far of each scenario, by file name.
    took_us: BTreeMap<String, u64>,
    /// Longest time that any case took beyond its plan: for startup, convergence and checks.
    overhead_us: u64,
}

impl CaseQueue {
    pub(super) fn new(cases: &[Case], until_us: Option<u64>) -> Self {
        Self {
            waiting: cases.iter().cloned().enumerate().collect(),
            deadline_us: until_us,
            took_us: BTreeMap::new(),
            overhead_us: 0,
        }
    }

    /// Removes and returns the first case that is estimated to finish before the deadline.
    pub(super) fn next(&mut self, now_us: u64) -> Option<(usize, Case)> {
        let fits = |(_, case): &(usize, Case)| {
            let until = self.deadline_us;
            until.is_none_or(|until| now_us + self.estimate_us(&case.plan) <= until)
        };
        let at = self.waiting.iter().position(fits)?;
        self.waiting.remove(at)
    }

    /// Records the duration of a finished case, to improve later estimates.
    pub(super) fn record_duration(&mut self, plan: &Plan, took_us: u64) {
        let overhead = took_us.saturating_sub(planned_us(plan));
        self.overhead_us = self.overhead_us.max(overhead);
        let longest = self.took_us.entry(plan.file.clone()).or_default();
        *longest = took_us.max(*longest);
    }

    /// Returns the number of pending cases.
    pub(super) fn remaining(&self) -> usize {
        self.waiting.len()
    }

    fn estimate_us(&self, plan: &Plan) -> u64 {
        match self.took_us.get(&plan.file) {
            Some(took) => *took,
            None => planned_us(plan) + self.overhead_us,
        }
    }
}

/// Returns the minimum duration of a plan, according to the times of its steps.
fn planned_us(plan: &Plan) -> u64 {
    let mut begins: BTreeMap<&str, u64> = BTreeMap::new();
    let mut longest = plan.duration_us;
    for step in &plan.steps {
        let after = match &step.after {
            Some(Anchor::Step(id, later)) => begins.get(id.as_str()).unwrap_or(&0) + later,
            Some(Anchor::Event(_, later)) => *later,
            None => 0,
        };
        let begin = after.max(step.at_us.unwrap_or(0));
        begins.insert(&step.id, begin);
        let options = &step.options;
        let active_us = options.for_us.max(options.restart_after_us).unwrap_or(0);
        longest = longest.max(begin + active_us);
    }
    longest
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::net::NetKind;
    use crate::node::ServerKind;
    use crate::scenario::{Scenario, ServerSelection};
    use crate::supervisor::protocol::HexSeed;

    fn case(name: &str, text: &str) -> Case {
        let text = format!("name = \"x\"\nlab = {{ nodes = 3 }}\n{text}");
        let scenario = Scenario::parse(name, &text).unwrap();
        Case {
            plan: Plan::from_scenario(&scenario, HexSeed(1)).unwrap(),
            servers: ServerSelection {
                word: String::new(),
                server: ServerKind::Zkd(PathBuf::new()),
                other: None,
            },
            net: NetKind::Loopback,
            folder: PathBuf::new(),
            stall_limit_us: 0,
            on: None,
            subject: None,
        }
    }

    #[test]
    fn skips_cases_that_would_exceed_the_deadline() {
        let long = "step = [ { id = \"a\", at = \"1s\", do = \"kill n1\", restart_after = \"1s\" }, { after = \"a+4s\", do = \"heal\" } ]";
        let short = "duration = \"1s\"";
        let cases = [
            case("short", short),
            case("long", long),
            case("short", short),
        ];
        assert_eq!(planned_us(&cases[1].plan), 5_000_000);
        let mut queue = CaseQueue::new(&cases, Some(7_000_000));
        let (index, first) = queue.next(0).unwrap();
        assert_eq!(index, 0);
        queue.record_duration(&first.plan, 2_500_000);
        // The long case is estimated at 5 s plus the first case's 1.5 s of overhead; the short one
        // at 2.5 s.
        assert_eq!(queue.next(2_500_000).unwrap().0, 2);
        assert!(queue.next(5_000_000).is_none());
        assert_eq!(queue.remaining(), 1);
        assert_eq!(
            CaseQueue::new(&cases, None).next(u64::MAX / 2).unwrap().0,
            0
        );
    }
}
