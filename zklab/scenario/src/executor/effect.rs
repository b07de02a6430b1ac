//! Determines what each step did, and whether it had an effect.
//!
//! The supervisor's response decides this for most steps. A rule that drops messages or a failing
//! disk takes effect only later, if at all, so such steps are resolved at the end of the run.

use std::collections::{HashMap, HashSet};

use zklab_base::error::Exit;
use zklab_base::event::{FaultDetails, LabEvent, LabEventKind};
use zklab_base::id::NodeId;
use zklab_ensemble::fault::action::{ActionReport, GAVE_UP};
use zklab_ensemble::fault::client::ClientRequest;
use zklab_ensemble::fault::definition::EffectCondition;
use zklab_ensemble::fault::link_injection::FaultReport;
use zklab_ensemble::fault::link_settings::LinkReport;
use zklab_ensemble::fault::message::{DropOrHoldReport, matched_fault_id};
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::fault::step::ParsedStep;
use zklab_ensemble::supervisor::protocol::{FaultReply, FaultResponse, MemberReport};
use zklab_net::relay::RuleStatus;

use crate::artifacts::record::ScheduleLine;
use crate::plan::{PlannedStep, random_faults};
use crate::spec::action::WrittenAction;
use crate::verdict::exits::has_disk_error;

/// Maximum number of ineffective steps that a verdict lists.
const LISTED_MAX: usize = 5;

/// Reason and advice for a failing or full disk that had no effect.
const UNNOTICED_DISK_FAULT: &str = "no server received a disk error; let the fault last longer, or \
    raise load.rate (a full disk stops a server only when its preAllocSize is used up)";
/// Reason and advice for a fault on messages or requests that had no effect.
const UNMATCHED_RULE: &str =
    "it never matched a message; inject it before the step that causes one";

/// Effect of a step, as far as it is known when the step completes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ObservedEffect {
    /// The step had an effect, or the lab is in the state that the step asks for.
    Certain,
    /// The step had no effect, for this reason.
    None(String),
    /// The step has an effect if the fault with this id intercepts a message.
    IfMessageIntercepted(String),
    /// The step has its full effect if the client fault with this id fires this many times.
    IfClientFaultFired(String, u32),
    /// The step has an effect if a connection uses one of these links between applications.
    IfLinksUsed(Vec<String>),
    /// The step had only a part of its effect, as described.
    Partial(String),
    /// The step has an effect if one of these nodes, which are down, starts while the fault is
    /// active. Holds the fault's duration in microseconds, or 0 if it has none.
    IfStarted(Vec<NodeId>, u64),
    /// The step has an effect if one of these nodes receives a disk error.
    IfDiskError(Vec<NodeId>),
}

/// Summary of the supervisor's response to a step.
#[derive(Debug)]
pub(crate) struct StepSummary {
    /// The nodes that the step acted on.
    nodes: Vec<String>,
    /// Whether the step was a partition that isolated `nodes`.
    is_isolation: bool,
    /// Description of the result, for the schedule.
    pub(crate) text: String,
    pub(crate) effect: ObservedEffect,
    /// Id of the network fault that the step has injected.
    pub(crate) fault_id: Option<String>,
    /// Id of the active fault that the step has only repeated.
    pub(crate) repeated_id: Option<String>,
    /// The faults that the step has injected.
    pub(crate) injected: Vec<FaultDetails>,
    /// The supervisor's warning, if it has given up waiting for a server.
    pub(crate) timeout: Option<String>,
}

impl StepSummary {
    fn new(text: String, effect: ObservedEffect) -> Self {
        Self {
            nodes: Vec::new(),
            is_isolation: false,
            text,
            effect,
            fault_id: None,
            repeated_id: None,
            timeout: None,
            injected: Vec::new(),
        }
    }

    /// Returns the summary of a step that healed these faults.
    pub(crate) fn healed(ids: &[String]) -> Self {
        Self::new(format!("healed {}", ids.join(" ")), ObservedEffect::Certain)
    }

    /// Returns the summary of a step whose targets all had a fault before the run.
    pub(crate) fn all_targets_already_faulty(parsed: &ParsedStep) -> Self {
        let text = "its targets had a fault before the run and were left alone".to_owned();
        match parsed.request {
            FaultRequest::Start(_) | FaultRequest::Resume(_) => {
                Self::new(text, ObservedEffect::Certain)
            }
            _ => Self::new(text.clone(), ObservedEffect::None(text)),
        }
    }

    /// Returns the summary of a step from the supervisor's response.
    pub(crate) fn from_response(parsed: &ParsedStep, response: FaultResponse) -> Self {
        let has_given_up =
            parsed.request.properties().waits && response.reply.exit() == Exit::Missed;
        let is_removal = matches!(parsed.request, FaultRequest::Rm(_));
        let mut summary = match response.reply {
            FaultReply::Action(report) => Self::of_action(parsed, &report),
            FaultReply::Links(report) => Self::of_links(&report),
            FaultReply::Withheld(report) => Self::of_rule(report),
            FaultReply::Client(report) => Self::of_client_rule(&parsed.request, report.rule),
            FaultReply::Heal(report) => Self::healed(&report.healed),
            FaultReply::Member(report) => Self::of_member(&report, is_removal),
        };
        summary.injected = response.injected;

        if has_given_up && !matches!(summary.effect, ObservedEffect::None(_)) {
            summary.effect =
                ObservedEffect::Partial("what it waited for did not happen".to_owned());
        }
        summary
    }

    fn of_member(report: &MemberReport, is_removal: bool) -> Self {
        let MemberReport { id, voters, .. } = report;
        let change = if is_removal { "left" } else { "joined" };
        Self {
            nodes: Vec::from_iter(is_removal.then(|| id.to_string())),
            ..Self::new(
                format!("{id} has {change}: {voters} voters"),
                ObservedEffect::Certain,
            )
        }
    }

    fn of_links(report: &FaultReport) -> Self {
        let FaultReport {
            what,
            done,
            effective_us,
            ..
        } = report;
        let (id, count) = (report.id.as_deref().unwrap_or_default(), report.links.len());
        let text = format!("{id} {what}: {count} links {done} in {effective_us} µs");
        let text = [&[text], &report.notes[..]].concat().join("; ");
        let effect = match count {
            0 => ObservedEffect::None("it affects no link in this lab".to_owned()),
            _ if report.has_only_unused_links => ObservedEffect::IfLinksUsed(report.links.clone()),
            _ => ObservedEffect::Certain,
        };
        Self {
            nodes: report.isolated.clone(),
            is_isolation: !report.isolated.is_empty(),
            fault_id: report.id.clone(),
            repeated_id: report.repeats.clone(),
            ..Self::new(text.trim_start().to_owned(), effect)
        }
    }

    fn of_rule(report: DropOrHoldReport) -> Self {
        let DropOrHoldReport {
            id,
            what,
            effective_us,
            ..
        } = report;
        let text = format!(
            "{id} {what}: {} links set in {effective_us} µs",
            report.links.len()
        );
        Self {
            fault_id: Some(id.clone()),
            ..Self::new(text, ObservedEffect::IfMessageIntercepted(id))
        }
    }

    fn of_client_rule(request: &FaultRequest, rule: RuleStatus) -> Self {
        // With a lifetime, `times` is only an upper limit.
        let times = match request {
            FaultRequest::Client(ClientRequest::Inject { fault, .. }) if fault.for_ms.is_none() => {
                fault.times
            }
            _ => None,
        };
        let text = format!("{} {}: {}", rule.id, rule.fault, rule.describe_hits());
        Self::new(
            text,
            ObservedEffect::IfClientFaultFired(rule.id, times.unwrap_or(1)),
        )
    }

    fn of_action(parsed: &ParsedStep, report: &ActionReport) -> Self {
        let of_nodes = report.nodes.iter().map(|act| {
            let role = if act.leader { " (leader)" } else { "" };
            format!("{}{role} {}", act.id, act.text)
        });
        let of_apps = report
            .apps
            .iter()
            .map(|act| format!("{} {}", act.name, act.text));
        let texts: Vec<String> = of_nodes.chain(of_apps).collect();

        let ids: Vec<NodeId> = report.nodes.iter().map(|act| act.id).collect();
        let names = ids.iter().map(NodeId::to_string);
        let names = names
            .chain(report.apps.iter().map(|act| act.name.clone()))
            .collect();

        let is_running = report.nodes.iter().any(|act| act.pid.is_some());
        let effect = match parsed.request.properties().effect {
            EffectCondition::TargetChanges if report.unaffected.len() == texts.len() => {
                ObservedEffect::None(texts.join(", "))
            }
            EffectCondition::ServerRuns if !is_running => {
                ObservedEffect::IfStarted(ids, parsed.lasts_us)
            }
            EffectCondition::DiskCallFails => ObservedEffect::IfDiskError(ids),
            EffectCondition::TrafficMatches => {
                ObservedEffect::None("its report does not show what it matched".to_owned())
            }
            EffectCondition::Always
            | EffectCondition::TargetChanges
            | EffectCondition::ServerRuns => ObservedEffect::Certain,
        };

        let mut warnings = report.warnings.iter();
        Self {
            nodes: names,
            timeout: warnings.find(|text| text.starts_with(GAVE_UP)).cloned(),
            ..Self::new(texts.join(", "), effect)
        }
    }

    /// Returns the step's text with roles replaced by the nodes that they resolved to.
    pub(crate) fn text_with_resolved_roles(&self, step: &PlannedStep) -> WrittenAction {
        if self.nodes.is_empty() {
            return step.text();
        }

        let verb = self.is_isolation.then_some("isolate");
        let resolved = PlannedStep {
            written: step
                .written
                .with_targets(verb, &self.nodes, &step.options.apps),
            ..step.clone()
        };
        resolved.text()
    }
}

/// One attempt to run a step, and its effect.
#[derive(Clone, Debug)]
pub(crate) struct StepAttempt {
    /// Index of the attempt in the schedule.
    schedule_index: usize,
    is_optional: bool,
    is_random: bool,
    effect: ObservedEffect,
}

impl StepAttempt {
    /// Resolves the effect of a client fault from the final state of the relay's rules.
    pub(crate) fn apply_client_rules(&mut self, rules: &[RuleStatus]) {
        let ObservedEffect::IfClientFaultFired(id, times) = &self.effect else {
            return;
        };
        let rule = rules.iter().find(|rule| rule.id == *id);
        self.effect = match rule.map(|rule| (rule.fired, &rule.error)) {
            Some((fired, _)) if fired >= u64::from(*times) => ObservedEffect::Certain,
            Some((fired @ 1.., _)) => {
                ObservedEffect::Partial(format!("it fired {fired} of {times} times"))
            }
            Some((0, Some(error))) => ObservedEffect::None(error.clone()),
            _ => return,
        };
    }

    /// Resolves the effect of a fault between applications from the final traffic of their links.
    pub(crate) fn apply_link_traffic(&mut self, traffic: &[LinkReport]) {
        let ObservedEffect::IfLinksUsed(links) = &self.effect else {
            return;
        };
        let is_used = |link: &LinkReport| !link.traffic.is_empty() && links.contains(&link.link);
        if !traffic.iter().any(is_used) {
            let reason = "the proxy network saw no connection to $ZKLAB_ADDR_NAME on its links; \
                `--net packet` gives each application its own network";
            self.effect = ObservedEffect::None(reason.to_owned());
        }
    }

    /// Returns the links whose traffic decides whether the step had an effect.
    pub(crate) fn awaited_links(&self) -> &[String] {
        match &self.effect {
            ObservedEffect::IfLinksUsed(links) => links,
            _ => &[],
        }
    }

    pub(crate) fn new(step: &PlannedStep, line: usize, effect: ObservedEffect) -> Self {
        let is_random = random_faults::is_random(step);
        Self {
            schedule_index: line,
            is_optional: step.optional,
            is_random,
            effect,
        }
    }
}

/// What a finished run shows about the faults whose effect was open.
pub(crate) struct RunEvidence<'a> {
    pub(crate) events: &'a [LabEvent],
    /// When the final heal started, in microseconds on the event timeline.
    pub(crate) final_heal_start_us: u64,
    /// Returns a node's server log.
    pub(crate) server_log: &'a dyn Fn(NodeId) -> String,
}

/// The steps of a run that had no effect.
#[derive(Debug, Default)]
pub(crate) struct IneffectiveSteps {
    /// Descriptions of the required steps that never had an effect.
    pub(crate) required_step_descriptions: Vec<String>,
    /// Number of attempts of optional steps, including random faults, that had no effect.
    pub(crate) optional_attempt_count: usize,
    /// Whether random faults were attempted and none had an effect.
    pub(crate) all_random_faults_missed: bool,
    /// Number of faults that were injected but hit nothing.
    pub(crate) missed_fault_count: usize,
}

/// Resolves the effect of every attempt, and marks those without one in the schedule. A step that
/// repeats in rounds needs an effect in one of them.
pub(crate) fn find_ineffective_steps(
    steps: &[PlannedStep],
    attempts: &[StepAttempt],
    schedule: &mut [ScheduleLine],
    evidence: &RunEvidence<'_>,
) -> IneffectiveSteps {
    let matched = evidence.matched_faults();
    let mut found = IneffectiveSteps::default();
    // For each step id, the reason why it has had no effect so far.
    let mut reasons: HashMap<String, Option<String>> = HashMap::new();
    for attempt in attempts {
        let line = &mut schedule[attempt.schedule_index];
        let (reason, faults) = match &attempt.effect {
            ObservedEffect::None(reason) => (reason.as_str(), 0),
            ObservedEffect::IfMessageIntercepted(id) if !matched.contains(id) => {
                (UNMATCHED_RULE, 1)
            }
            ObservedEffect::IfClientFaultFired(..) => (UNMATCHED_RULE, 1),
            ObservedEffect::Partial(part) if !attempt.is_optional => {
                let reason = reasons.entry(line.step.clone());
                reason.or_insert_with(|| Some(format!("was incomplete: {part}")));
                continue;
            }
            ObservedEffect::IfStarted(nodes, lasts_us)
                if !evidence.has_node_started_during(nodes, line.t_us, *lasts_us) =>
            {
                (
                    "its nodes were down throughout; start them first",
                    nodes.len(),
                )
            }
            ObservedEffect::IfDiskError(nodes) if !evidence.has_disk_error(nodes, line.t_us) => {
                (UNNOTICED_DISK_FAULT, nodes.len())
            }
            _ => {
                reasons.insert(line.step.clone(), None);
                continue;
            }
        };

        reasons
            .entry(line.step.clone())
            .or_insert_with(|| Some(format!("had no effect: {reason}")));
        found.optional_attempt_count += usize::from(attempt.is_optional);
        found.missed_fault_count += faults;
        if std::mem::take(&mut line.ok) {
            line.text = format!("no effect: {reason}");
        }
    }

    let mut random = attempts
        .iter()
        .filter(|attempt| attempt.is_random)
        .peekable();
    found.all_random_faults_missed =
        random.peek().is_some() && random.all(|attempt| !schedule[attempt.schedule_index].ok);

    let required = steps
        .iter()
        .filter(|step| !step.optional)
        .filter_map(|step| {
            let reason = reasons
                .get(&step.id)
                .map_or(Some("had no effect: the run ended first"), Option::as_deref)?;
            Some(format!("step {} ({}) {reason}", step.id, step.text()))
        });
    found.required_step_descriptions = shorten_list(required.collect());
    found
}

/// Replaces the descriptions beyond the first few by their number.
pub(super) fn shorten_list(mut descriptions: Vec<String>) -> Vec<String> {
    if descriptions.len() > LISTED_MAX {
        let more = descriptions.split_off(LISTED_MAX).len();
        descriptions.push(format!("{more} more"));
    }
    descriptions
}

impl RunEvidence<'_> {
    /// Returns the ids of the faults that intercepted a message between servers.
    fn matched_faults(&self) -> HashSet<&String> {
        let events = self.events.iter();
        events
            .filter_map(|event| matched_fault_id(&event.kind))
            .collect()
    }

    fn has_node_started_during(&self, nodes: &[NodeId], from_us: u64, lasts_us: u64) -> bool {
        let until_us = if lasts_us == 0 {
            self.final_heal_start_us
        } else {
            from_us + lasts_us
        };
        self.events.iter().any(|event| {
            matches!(event.kind, LabEventKind::NodeSpawned { .. })
                && (from_us..until_us).contains(&event.t_us)
                && event.node.is_some_and(|node| nodes.contains(&node))
        })
    }

    fn has_disk_error(&self, nodes: &[NodeId], since_us: u64) -> bool {
        (nodes.iter()).any(|node| has_disk_error(self.events, *node, since_us, self.server_log))
    }
}

#[cfg(test)]
mod tests {
    use zklab_ensemble::fault::step::StepOptions;

    use super::*;

    fn step(id: &str, action: &str, optional: bool) -> PlannedStep {
        PlannedStep {
            id: id.to_owned(),
            action: crate::spec::action::Action::Wait(None),
            written: action.into(),
            options: StepOptions {
                for_us: Some(1_000_000),
                ..StepOptions::default()
            },
            at_us: None,
            after: None,
            when: None,
            optional,
        }
    }

    /// Resolves attempts of one step, in a run whose only event is a disk error of n1.
    fn resolve_attempts(step: PlannedStep, effects: &[ObservedEffect]) -> IneffectiveSteps {
        let line = ScheduleLine {
            t_us: 0,
            step: step.id.clone(),
            do_: step.text(),
            resolved: step.text(),
            ok: true,
            text: String::new(),
        };
        let attempts = effects.iter().enumerate();
        let attempts: Vec<_> = attempts
            .map(|(at, effect)| StepAttempt::new(&step, at, effect.clone()))
            .collect();
        let error = serde_json::json!({"v": 1, "seq": 1, "t_us": 1, "lab": "", "node": "n1",
            "src": "fault", "kind": "disk.error", "error": "EIO"});
        let evidence = RunEvidence {
            events: &[serde_json::from_value(error).unwrap()],
            final_heal_start_us: 1,
            server_log: &|_| String::new(),
        };
        find_ineffective_steps(
            &[step],
            &attempts,
            &mut vec![line; effects.len()],
            &evidence,
        )
    }

    #[test]
    fn required_step_needs_an_effect_in_one_round() {
        let unmatched = || ObservedEffect::IfMessageIntercepted("h1".to_owned());
        let failing = |node| ObservedEffect::IfDiskError(vec![NodeId(node)]);
        for (effects, is_reported) in [
            (vec![], true),
            (vec![unmatched()], true),
            (vec![ObservedEffect::IfStarted(vec![NodeId(1)], 0)], true),
            (vec![failing(2)], true),
            (vec![failing(1)], false),
            (
                vec![unmatched(), ObservedEffect::Certain, unmatched()],
                false,
            ),
        ] {
            let found = resolve_attempts(step("s1", "drop SNAP", false), &effects);
            assert_eq!(
                !found.required_step_descriptions.is_empty(),
                is_reported,
                "{effects:?}"
            );
        }
    }

    #[test]
    fn required_client_fault_must_fire_as_often_as_its_step_says() {
        for (action, is_reported) in [
            ("drop-response create times 5", true),
            ("drop-response create times 5 for 1s", false),
            ("drop-response create times all", false),
            ("drop-response create times 2", false),
        ] {
            let rule = serde_json::json!({
                "reply": "client", "injected": [], "v": 1, "cmd": "", "lab": "",
                "id": "q1", "fault": "", "active": true, "matched": 2, "fired": 2, "sessions": [],
            });
            let parsed =
                zklab_ensemble::fault::step::parse(action, &StepOptions::default(), 3).unwrap();
            let step = step("s1", action, false);
            let response = serde_json::from_value(rule.clone()).unwrap();
            let effect = StepSummary::from_response(&parsed, response).effect;
            let mut attempt = StepAttempt::new(&step, 0, effect);
            attempt.apply_client_rules(&[serde_json::from_value(rule).unwrap()]);
            let found = resolve_attempts(step, &[attempt.effect]);
            assert_eq!(
                !found.required_step_descriptions.is_empty(),
                is_reported,
                "{action}"
            );
        }
    }

    #[test]
    fn random_faults_may_miss_unless_all_do() {
        let missed = || ObservedEffect::None(String::new());
        let found = resolve_attempts(
            step("x1", "ring", true),
            &[missed(), ObservedEffect::Certain],
        );
        assert!(
            found.required_step_descriptions.is_empty()
                && found.optional_attempt_count == 1
                && !found.all_random_faults_missed
        );
        assert!(resolve_attempts(step("x1", "ring", true), &[missed()]).all_random_faults_missed);
        assert!(!resolve_attempts(step("s1", "ring", true), &[missed()]).all_random_faults_missed);
    }

    #[test]
    fn resolved_text_keeps_step_options() {
        let resolved = |action: &str, nodes: &[&str], is_isolation| {
            let summary = StepSummary {
                nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
                is_isolation,
                ..StepSummary::new(String::new(), ObservedEffect::Certain)
            };
            summary
                .text_with_resolved_roles(&step("s1", action, false))
                .to_string()
        };
        assert_eq!(
            resolved("partition leader style jam", &["n5"], true),
            "isolate n5 style jam for 1s"
        );
        assert_eq!(
            resolved("partition ring", &[], false),
            "partition ring for 1s"
        );
        assert_eq!(
            resolved("kill leader as host lose-unsynced", &["n2"], false),
            "kill n2 as host lose-unsynced for 1s"
        );
    }
}
