//! The `availability` check: compares what the clients experienced with what the faults explain.
//!
//! A runner that must decide whether to wait asks the same rules, with the facts so far.

use std::ops::Range;

use super::allowance::limiting_setting;
use super::client_experience::{ClientExperience, FinalClientWait, Silence};
use super::evidence::RunEvidence;
use super::links::LinkDemand;
use super::outages::{Outage, OutageRules, seconds};
use super::sessions::{SessionLife, SessionModel, describe_client, first_missed_event};
use super::{Findings, errors, missed, repairs};
use crate::event::{LabEvent, LabEventKind};
use crate::scenario::artifacts::facts::{LabPlace, ProbeFailure, ProbeResponse, RunFacts};
use crate::scenario::spec::action;
use crate::scenario::spec::checks::AVAILABILITY;
use crate::scenario::spec::expect::ExpectationResult;

/// Returns why the lab cannot tell when the servers had to respond, if it cannot.
fn why_unobserved(facts: &RunFacts) -> Option<&'static str> {
    let starts = &facts.lab.starts;
    match facts.setup.place {
        LabPlace::Kubernetes { .. } => Some("the pods can have faults that the lab does not see"),
        LabPlace::Existing {
            had_faults: true, ..
        } => Some("the lab had faults before the run"),
        _ if facts.setup.has_burst => Some("the burst overloads the servers"),
        _ if starts.is_empty() || starts.iter().any(|start| start.config.is_none()) => {
            Some("the servers' settings are unknown")
        }
        _ if facts
            .lab
            .links
            .first()
            .is_none_or(|state| state.t_us > facts.begin_us) =>
        {
            Some("the links' settings are unknown")
        }
        _ => None,
    }
}

/// Adds the findings about the servers' responses. `pauses` are those of the writers.
pub(super) fn check(
    run: &RunEvidence,
    clients: &ClientExperience,
    pauses: &[Range<u64>],
    rules: &OutageRules,
    findings: &mut Findings,
) {
    let facts = &run.facts;
    if facts.setup.skips_availability {
        findings.add_unchecked(AVAILABILITY, "the check was off during the run");
    }
    check_probes(run, findings);
    if let Some(why) = why_unobserved(facts) {
        return findings.notes.push(format!("outages not checked: {why}"));
    }

    check_silences(facts, clients, pauses, rules, findings);
    if let Some(key) = limiting_setting(facts) {
        let note = format!("single clients not checked: {key} can turn them away");
        return findings.notes.push(note);
    }
    if facts.configs().any(|config| config.has_local_sessions) {
        let note = "lost sessions not checked: a local session cannot move";
        return findings.notes.push(note.to_owned());
    }

    // The user's programs can end any session, and a server that has lost data may have lost sessions.
    if !facts.setup.has_only_workload() || findings.has_failed_check() {
        return;
    }
    if !facts.setup.has_relay && !repairs::has_unsafe_power_cut(facts, &run.events) {
        check_sessions(run, clients, rules, findings);
    }
    check_interruptions(run, clients, rules, findings);
}

fn check_silences(
    facts: &RunFacts,
    clients: &ClientExperience,
    pauses: &[Range<u64>],
    rules: &OutageRules,
    findings: &mut Findings,
) {
    let min_us = rules.allowed.failover_us;
    let long = pauses
        .iter()
        .filter(|pause| pause.end - pause.start > min_us);
    let common = Vec::from_iter(long.cloned().map(Silence::of_writers));
    let mut outages = Vec::from_iter(common.iter().flat_map(|pause| rules.outages_in(pause)));

    if let Some(outage) = outages.iter().find(|outage| rules.is_undecided(outage)) {
        findings.gaps.push(format!(
            "writes {}, and the faults changed before the servers had run for their limit of {}",
            outage.description,
            seconds(outage.limit_us)
        ));
    }
    let unchecked = common
        .iter()
        .find_map(|pause| rules.describe_unchecked(pause));
    findings.notes.extend(unchecked);
    if rules.periods.iter().all(|period| !period.health.must_serve) {
        let note = "outages not checked: no majority ever had sound links and no fault";
        findings.notes.push(note.to_owned());
    }

    if limiting_setting(facts).is_none() {
        for silence in clients.client_silences(rules.allowed.outage_us) {
            outages.extend(rules.outages_in(&silence));
        }
    }
    findings
        .expects
        .extend(find_unanswered(&outages, clients, rules));
}

fn find_unanswered(
    outages: &[Outage],
    clients: &ClientExperience,
    rules: &OutageRules,
) -> Option<ExpectationResult> {
    // An outage of the ensemble also explains a waiting client, so it takes precedence.
    if let Some(outage) = outages.iter().find(|outage| outage.is_too_long()) {
        return Some(describe_outage(outage));
    }

    let stuck = clients
        .final_waits()
        .find(|wait| rules.is_client_stuck(wait))?;
    Some(describe_stuck_client(&stuck))
}

fn describe_outage(outage: &Outage) -> ExpectationResult {
    let limit = seconds(outage.limit_us);
    let wanted = format!("a response within the {limit} that the configuration allows");
    missed("writes", outage.description.clone(), wanted)
}

fn describe_stuck_client(wait: &FinalClientWait) -> ExpectationResult {
    let got = format!(
        "stopped for client {}, which {} kept waiting for {} after the heal",
        wait.client,
        wait.node,
        seconds(wait.during.end - wait.during.start)
    );
    missed(
        "writes",
        got,
        "a response or a closed connection".to_owned(),
    )
}

fn check_sessions(
    run: &RunEvidence,
    clients: &ClientExperience,
    rules: &OutageRules,
    findings: &mut Findings,
) {
    let model = SessionModel::new(&run.facts, &run.events, rules);
    let mut lives = model.lives(&run.facts.sessions);
    for (record, written_us) in &clients.expired {
        lives.push(SessionLife::new(record, *written_us));
    }
    let violation = model.first_violation(&lives);
    findings
        .expects
        .extend(violation.or_else(|| first_missed_event(&run.facts.sessions)));

    let unchecked = describe_unchecked_locks(run, &lives);
    findings.notes.extend(unchecked.map(str::to_owned));
}

/// Describes what the run had no chance to show about locks.
fn describe_unchecked_locks(run: &RunEvidence, lives: &[SessionLife<'_>]) -> Option<&'static str> {
    let facts = &run.facts;
    if facts.sessions.listings.is_empty() {
        return Some("locks not checked: the lab held none");
    }
    let Some(last_release_us) = lives.iter().filter_map(|life| life.released_us).max() else {
        return Some("lock expiry not checked: no release was observed");
    };

    let steps = facts.begin_us..facts.convergence.reload_us.unwrap_or(u64::MAX);
    let first_failover = run.events.iter().find(|event| {
        matches!(event.kind, LabEventKind::EpochBumped { .. }) && steps.contains(&event.t_us)
    })?;
    (last_release_us < first_failover.t_us)
        .then_some("lock expiry not checked under a new leader: no release was observed")
}

fn check_interruptions(
    run: &RunEvidence,
    clients: &ClientExperience,
    rules: &OutageRules,
    findings: &mut Findings,
) {
    let mut interruptions = clients.interruptions.clone();
    for (at_us, role, node) in &run.facts.sessions.disconnects {
        let client = describe_client(*role);
        interruptions.push((*at_us, format!("{client} lost its connection to {node}")));
    }
    interruptions.sort();

    let steps = run
        .schedule
        .iter()
        .filter(|line| !line.do_.starts_with(action::WAIT));
    let steps_us = Vec::from_iter(steps.map(|line| line.t_us));
    interruptions.retain(|(at_us, _)| {
        *at_us < clients.during.end && !rules.is_near_fault(*at_us, &steps_us)
    });
    let (stalled, unexplained): (Vec<_>, Vec<_>) = interruptions
        .iter()
        .partition(|(at_us, _)| rules.is_near_stall(*at_us));

    if let Some((_, text)) = stalled.first() {
        findings.notes.push(format!("{text} after a host stall"));
    }
    if let Some((at_us, text)) = unexplained.first() {
        let count = unexplained.len();
        let got = format!(
            "{count} without a fault (first at {}: {text})",
            seconds(*at_us)
        );
        findings
            .expects
            .push(missed("interruptions", got, "none".to_owned()));
    }
}

fn check_probes(run: &RunEvidence, findings: &mut Findings) {
    let excused = run.excused_nodes();
    for failure in &run.facts.failed_probes {
        let ProbeFailure {
            node,
            request,
            error,
            ..
        } = failure;
        match classify_probe(&run.facts, failure) {
            ProbeClass::Explained(why) => {
                findings.notes.push(format!(
                    "{why} ended the `requests` check of {node} at {request}"
                ));
            }
            ProbeClass::Unanswered if excused.contains(node) => {}
            ProbeClass::Unanswered | ProbeClass::Wrong => {
                let got = format!("failed on {node} after the heal ({request}: {error})");
                let wanted = "a correct response".to_owned();
                return findings.expects.push(missed("requests", got, wanted));
            }
        }
    }
}

/// Meaning of a probe's failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeClass {
    /// The server's response was wrong.
    Wrong,
    /// The server did not respond, which is a failure once it has had its time.
    Unanswered,
    /// This part of the lab's setup can cause the failure.
    Explained(&'static str),
}

/// Classifies one failed attempt of a probe.
pub(crate) fn classify_probe(facts: &RunFacts, failure: &ProbeFailure) -> ProbeClass {
    match failure.response {
        ProbeResponse::Wrong => return ProbeClass::Wrong,
        ProbeResponse::Error(code) if !errors::is_session_error(code) => {
            let waited_us = failure.during.end - failure.during.start;
            if errors::is_configured(code, waited_us, facts) {
                return ProbeClass::Explained("a setting");
            }
            return ProbeClass::Wrong;
        }
        _ => {}
    }

    if let Some(key) = limiting_setting(facts) {
        ProbeClass::Explained(key)
    } else if has_unsound_links(facts, failure.during.start) {
        ProbeClass::Explained("a bad link")
    } else {
        ProbeClass::Unanswered
    }
}

/// Returns true if a link could cause timeouts at `t_us`.
pub(super) fn has_unsound_links(facts: &RunFacts, t_us: u64) -> bool {
    let state = facts.lab.links.iter().rfind(|state| state.t_us <= t_us);
    state.is_some_and(|state| !LinkDemand::of_run(facts).unsound_links(state).is_empty())
}

/// State of the write pause at the end of the facts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PauseState {
    /// The pause is short, or the faults explain it.
    Explained,
    /// The pause is longer than a failover, but the servers may still recover in time.
    Undecided,
    /// The pause fails the case.
    TooLong,
}

/// Classifies a write pause that began at `since_us` and has not ended.
pub(crate) fn classify_pause(facts: &RunFacts, events: &[LabEvent], since_us: u64) -> PauseState {
    if why_unobserved(facts).is_some() {
        return PauseState::Explained;
    }
    let rules = OutageRules::new(facts, events);
    let open_outage = |until_us: u64| {
        let pause = Silence::of_writers(since_us..until_us.max(since_us));
        rules
            .outages_in(&pause)
            .pop()
            .filter(|outage| !outage.is_truncated)
    };

    // The time that the host took is known only up to the last sample.
    let sampled_us = facts.host.cpu_waits_us.last().map_or(0, |(t_us, _)| *t_us);
    if open_outage(sampled_us).is_some_and(|outage| outage.is_too_long()) {
        return PauseState::TooLong;
    }
    match open_outage(facts.end_us) {
        Some(outage) if outage.net_us <= 2 * outage.limit_us => PauseState::Undecided,
        _ => PauseState::Explained,
    }
}

/// Returns true if a longer run would show whether an abandoned lock is released in time.
pub(crate) fn is_release_pending(facts: &RunFacts, events: &[LabEvent]) -> bool {
    if why_unobserved(facts).is_some() {
        return false;
    }
    let rules = OutageRules::new(facts, events);
    let model = SessionModel::new(facts, events, &rules);
    let lives = model.lives(&facts.sessions);
    lives
        .iter()
        .any(|life| model.is_release_pending(life, facts.end_us))
        && model.first_violation(&lives).is_none()
}
