//! Queue of cases to run, which skips those that would exceed the time budget.

use std::collections::{BTreeMap, VecDeque};
use std::iter::Peekable;

use zklab_base::error::LabError;
use zklab_scenario::plan::StepTrigger;
use zklab_scenario::{Case, Plan};

/// A case that is about to start.
pub(crate) struct QueuedCase {
    pub(crate) case: Case,
    /// Why this host cannot run the case, if it cannot.
    pub(crate) unsupported: Option<LabError>,
    /// Index of the case's scenario among those that the summary plans, if it plans any.
    pub(super) scenario_index: usize,
}

/// Cases of one scenario, which are planned only when they are needed.
pub(super) type CaseStream = Box<dyn Iterator<Item = Result<QueuedCase, LabError>> + Send>;

/// Queue of the cases that have not started yet.
pub(crate) struct CaseQueue {
    streams: VecDeque<Peekable<CaseStream>>,
    /// Number of cases in all streams.
    remaining: u64,
    /// Deadline on the monotonic clock. A case that is estimated to end later is not started.
    deadline_us: Option<u64>,
    /// Longest duration so far of each scenario, by file name.
    longest_us_by_scenario: BTreeMap<String, u64>,
    /// Longest time that any case took beyond its plan: for startup, convergence and checks.
    max_overhead_us: u64,
}

impl CaseQueue {
    /// Creates a queue of streams that yield `count` cases in total.
    pub(crate) fn new(streams: Vec<CaseStream>, count: u64, deadline_us: Option<u64>) -> Self {
        Self {
            streams: streams.into_iter().map(Iterator::peekable).collect(),
            remaining: count,
            deadline_us,
            longest_us_by_scenario: BTreeMap::new(),
            max_overhead_us: 0,
        }
    }

    /// Creates a queue of cases that have already been planned.
    pub(crate) fn of(cases: &[Case], deadline_us: Option<u64>) -> Self {
        let stream = |case: &Case| -> CaseStream {
            Box::new(std::iter::once(Ok(QueuedCase {
                case: case.clone(),
                unsupported: None,
                scenario_index: 0,
            })))
        };
        Self::new(
            cases.iter().map(stream).collect(),
            cases.len() as u64,
            deadline_us,
        )
    }

    /// Removes and returns the next case of the first stream in which that case is estimated to
    /// finish before the deadline.
    pub(super) fn pop_case_within_deadline(
        &mut self,
        now_us: u64,
    ) -> Option<Result<QueuedCase, LabError>> {
        let fits = |queued: &QueuedCase| {
            let plan = &queued.case.plan;
            let estimate_us = match self.longest_us_by_scenario.get(&plan.file) {
                _ if queued.unsupported.is_some() => 0,
                Some(took) => *took,
                None => planned_us(plan) + self.max_overhead_us,
            };
            self.deadline_us
                .is_none_or(|until| now_us + estimate_us <= until)
        };

        let mut at = 0;
        loop {
            let stream = self.streams.get_mut(at)?;
            match stream.peek() {
                None => drop(self.streams.remove(at)),
                Some(Ok(queued)) if !fits(queued) => at += 1,
                Some(_) => {
                    self.remaining = self.remaining.saturating_sub(1);
                    return stream.next();
                }
            }
        }
    }

    /// Returns true if something that takes this long would end before the deadline.
    pub(super) fn has_time_for(&self, duration_us: u64, now_us: u64) -> bool {
        self.deadline_us
            .is_none_or(|until| now_us + duration_us <= until)
    }

    /// Records the duration of a finished case, to improve later estimates.
    pub(super) fn record_duration(&mut self, plan: &Plan, took_us: u64) {
        let overhead = took_us.saturating_sub(planned_us(plan));
        self.max_overhead_us = self.max_overhead_us.max(overhead);
        let longest = self
            .longest_us_by_scenario
            .entry(plan.file.clone())
            .or_default();
        *longest = took_us.max(*longest);
    }

    /// Returns the number of pending cases.
    pub(crate) fn remaining(&self) -> u64 {
        self.remaining
    }
}

/// Returns the minimum duration of a plan, according to the times of its steps.
fn planned_us(plan: &Plan) -> u64 {
    let mut begins: BTreeMap<&str, u64> = BTreeMap::new();
    let mut longest = plan.duration_us;
    for step in &plan.steps {
        let after = match &step.after {
            Some(StepTrigger::Step(id, later)) => begins.get(id.as_str()).unwrap_or(&0) + later,
            Some(StepTrigger::Event(_, later)) => *later,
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

    use zklab_ensemble::node::ServerKind;
    use zklab_ensemble::supervisor::protocol::HexSeed;
    use zklab_net::links::NetKind;
    use zklab_scenario::{Scenario, ServerSelection};

    use super::*;

    fn case(name: &str, text: &str) -> Case {
        let text = format!("name = \"x\"\nlab = {{ nodes = 3 }}\n{text}");
        let scenario = Scenario::parse(name, &text).unwrap();
        Case {
            plan: Plan::from_scenario(&scenario, HexSeed(1)).unwrap(),
            servers: ServerSelection {
                word: String::new(),
                server: ServerKind::Zkd(PathBuf::new()),
                other: None,
                version_of: Vec::new(),
            },
            net: NetKind::Loopback,
            folder: PathBuf::new(),
            stall_limit_us: 0,
            place: zklab_scenario::Place::New,
            lab_options: None,
            progress: zklab_scenario::CaseProgress::default(),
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
        let next = |queue: &mut CaseQueue, now_us| {
            Some(
                queue
                    .pop_case_within_deadline(now_us)?
                    .unwrap()
                    .case
                    .plan
                    .file,
            )
        };
        let mut queue = CaseQueue::of(&cases, Some(7_000_000));
        assert_eq!(next(&mut queue, 0).unwrap(), "short");
        queue.record_duration(&cases[0].plan, 2_500_000);
        // The long case is estimated at 5 s plus the first case's 1.5 s of overhead; the short one
        // at 2.5 s.
        assert_eq!(next(&mut queue, 2_500_000).unwrap(), "short");
        assert_eq!(next(&mut queue, 5_000_000), None);
        assert_eq!(queue.remaining(), 1);
        assert!(next(&mut CaseQueue::of(&cases, None), u64::MAX / 2).is_some());
    }
}
