//! The `availability` check: compares what the clients experienced with what the faults explain.
//!
//! A runner that must decide whether to wait asks the same rules, with the facts so far.

use zklab_base::event::{LabEvent, LabEventKind};
use zklab_base::time_text::format_offset;

use super::allowance::limiting_setting;
use super::client_experience::{ClientExperience, FinalClientWait, Silence};
use super::consistency::SEE_LOGS;
use super::findings::{Checked, Judgment, USE_QUIETER_HOST, cut_short};
use super::links::LinkDemand;
use super::outages::{Outage, OutageRules};
use super::sessions::{SessionLife, SessionModel, describe_client, first_missed_event};
use super::{Findings, errors, missed, repairs};
use crate::artifacts::evidence::RunEvidence;
use crate::artifacts::facts::{
    LabPlace, ProbeFailure, ProbeKind, ProbeResponse, RunFacts, WriterObstacle,
};
use crate::artifacts::omission::Omission;
use crate::spec::checks::AVAILABILITY;
use crate::spec::expect::ExpectationResult;

/// What the parts of the check examine.
pub(super) struct Observations<'a> {
    pub(super) run: &'a RunEvidence,
    pub(super) clients: &'a ClientExperience,
    pub(super) rules: &'a OutageRules,
    /// Origin of the event timeline on the workload's clock.
    pub(super) lab_start_us: u64,
    /// Whether a consistency check has failed.
    pub(super) has_violation: bool,
}

/// Adds one result for each part of the check.
pub(super) fn check(seen: &Observations<'_>, findings: &mut Findings) {
    if seen.run.facts.setup.skips_availability {
        let omission = Omission::required("the check was off during the run", "replay the case");
        findings.add_omission(AVAILABILITY, omission);
    }
    findings.add_judgment("requests", check_requests(seen.run));
    add_timed_part("writes", check_writes, seen, findings);
    add_timed_part("expiry", check_expiry, seen, findings);
    add_timed_part("interruptions", check_interruptions, seen, findings);
}

/// Adds the result of a part that allows for the host's lost time, and names a failure that only
/// this time excuses.
fn add_timed_part(
    name: &str,
    part: fn(&Observations<'_>) -> Checked<Judgment>,
    seen: &Observations<'_>,
    findings: &mut Findings,
) {
    let result = part(seen);
    let can_pass = match &result {
        Ok(judgment) => matches!(judgment, Judgment::Held),
        Err(omission) => !omission.is_required,
    };
    findings.add_judgment(name, result);

    let rules = &seen.rules.without_lost_time();
    if can_pass && let Ok(Judgment::Failed(excused)) = part(&Observations { rules, ..*seen }) {
        let omission = Omission::inapplicable(describe_excused(&excused), USE_QUIETER_HOST);
        findings.add_omission(name, omission.in_part());
    }
}

fn describe_excused(result: &ExpectationResult) -> String {
    format!("a slow host can explain \"{} {}\"", result.what, result.got)
}

/// Fails if the lab cannot tell when the servers had to respond.
fn require_known_faults(facts: &RunFacts) -> Checked<()> {
    let starts = &facts.lab.starts;
    let links = facts.lab.links.first();
    let (reason, advice) = match facts.setup.place {
        LabPlace::Kubernetes { .. } => (
            "pods can have faults that the lab does not see",
            "use a local lab",
        ),
        LabPlace::Existing {
            had_faults: true, ..
        } => ("the lab had faults before the run", "heal it first"),
        _ if facts.setup.has_burst => ("the burst overloads the servers", "remove load.burst"),
        _ if starts.is_empty()
            || starts.iter().any(|start| start.config.is_none())
            || links.is_none_or(|state| state.t_us > facts.begin_us) =>
        {
            (
                "the settings of the servers or links are unknown",
                "use a new lab with valid settings",
            )
        }
        _ => return Ok(()),
    };
    Err(Omission::inapplicable(reason, advice))
}

/// Fails if something that the lab does not record could act on the servers.
fn require_exclusive_lab(facts: &RunFacts) -> Checked<()> {
    if facts.setup.place != LabPlace::Own {
        require_known_faults(facts)?;
        return Err(Omission::inapplicable(
            "others can use a running lab",
            "omit -L",
        ));
    }
    if facts.setup.runs_commands() {
        let reason = "your commands can act on the servers";
        return Err(Omission::due_to_programs(
            reason,
            "`zklab run` without commands checks that",
        ));
    }
    Ok(())
}

/// Fails if anything but a fault or a defect could end a session or a connection.
fn require_undisturbed_clients(seen: &Observations<'_>) -> Checked<()> {
    let facts = &seen.run.facts;
    require_known_faults(facts)?;
    require_exclusive_lab(facts)?;

    if let Some(key) = limiting_setting(facts) {
        Err(limited_by(key))
    } else if facts.configs().any(|config| config.has_local_sessions) {
        Err(Omission::inapplicable(
            "a local session cannot move",
            "unset localSessionsEnabled",
        ))
    } else if seen.has_violation {
        Err(Omission::inapplicable(
            "the violation can affect sessions too",
            "fix it first",
        ))
    } else {
        Ok(())
    }
}

fn limited_by(key: &str) -> Omission {
    Omission::inapplicable(format!("{key} can reject the lab's clients"), "unset it")
}

fn check_writes(seen: &Observations<'_>) -> Checked<Judgment> {
    let Observations { clients, rules, .. } = seen;
    let facts = &seen.run.facts;
    require_known_faults(facts)?;

    let pauses = clients.write_pauses.of_writers.iter();
    let long = pauses.filter(|pause| pause.end - pause.start > rules.allowed.failover_us);
    let common = Vec::from_iter(long.cloned().map(Silence::of_writers));
    let mut outages = Vec::from_iter(common.iter().flat_map(|pause| rules.outages_in(pause)));
    let undecided = outages
        .iter()
        .find(|outage| rules.is_undecided(outage))
        .cloned();

    let setting = limiting_setting(facts);
    if setting.is_none() {
        for silence in clients.client_silences(rules.allowed.outage_us) {
            outages.extend(rules.outages_in(&silence));
        }
    }
    if let Some(result) = find_unanswered(&outages, clients, rules) {
        return Ok(Judgment::Failed(result));
    }

    if let Some(outage) = undecided {
        let reason = format!(
            "they {}, and the faults changed before the servers had run for their limit of {}",
            outage.description,
            format_offset(outage.limit_us)
        );
        return Err(Omission::required(reason, "wait longer between the steps"));
    }
    if rules.periods.iter().all(|period| !period.health.must_serve) {
        let reason = "no majority ever had sound links and no fault";
        return Err(Omission::inapplicable(
            reason,
            "use milder links or longer timeouts",
        ));
    }

    let unchecked = common
        .iter()
        .find_map(|pause| rules.describe_unchecked(pause));
    let omission = (setting.map(limited_by))
        .or_else(|| facts.setup.writer_obstacle.as_ref().map(without_writers))
        .or_else(|| {
            Some(Omission::inapplicable(
                unchecked?,
                "set no_writes_max to limit that",
            ))
        });
    omission.map_or(Ok(Judgment::Held), |omission| Err(omission.in_part()))
}

fn without_writers(obstacle: &WriterObstacle) -> Omission {
    let (reason, advice) = match obstacle {
        WriterObstacle::ReadOnlyMix => ("the workload only reads", "add writes to load.mix"),
        WriterObstacle::LatencyLimit => (
            "the lab's writers would affect p99_max",
            "also set no_writes_max",
        ),
        WriterObstacle::SharedRelay => (
            "the lab's writers would use up the request faults",
            "start the lab with --relay",
        ),
        WriterObstacle::Setting(key) => return limited_by(key),
    };
    Omission::inapplicable(reason, advice)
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
    let limit = format_offset(outage.limit_us);
    let wanted = format!("a response within the {limit} that the configuration allows");
    missed("writes", outage.description.clone(), wanted)
}

fn describe_stuck_client(wait: &FinalClientWait) -> ExpectationResult {
    let got = format!(
        "stopped for client {}, which {} kept waiting for {} after the heal",
        wait.client,
        wait.node,
        format_offset(wait.during.end - wait.during.start)
    );
    missed(
        "writes",
        got,
        "a response or a closed connection".to_owned(),
    )
}

fn check_expiry(seen: &Observations<'_>) -> Checked<Judgment> {
    let facts = &seen.run.facts;
    let judged = check_sessions(seen);
    if matches!(judged, Ok(Judgment::Failed(_))) {
        return judged;
    }

    // A case cannot pass after the lab has given up a wait, whatever kept it from judging that.
    let reason = match facts.load_summary().and_then(|load| load.leftover.as_ref()) {
        Some(leftover) => format!("the ephemeral {} outlasted the workload", leftover.path),
        None if facts.has_release_timed_out => "an abandoned lock was still unreleased".to_owned(),
        None => return judged,
    };
    Err(Omission::required(reason, SEE_LOGS))
}

fn check_sessions(seen: &Observations<'_>) -> Checked<Judgment> {
    let RunEvidence { facts, events, .. } = seen.run;
    require_undisturbed_clients(seen)?;
    repairs::require_durable_writes(facts, events)?;

    let model = SessionModel::new(facts, events, seen.rules);
    let mut lives = model.lives(&facts.sessions);

    // The relay's faults end the workload's sessions on purpose.
    for (record, written_us) in seen
        .clients
        .expired
        .iter()
        .filter(|_| !facts.setup.has_relay)
    {
        lives.push(SessionLife::new(record, *written_us));
    }
    let violation = (model.first_violation(&lives))
        .or_else(|| first_missed_event(&facts.sessions))
        .or_else(|| model.find_late_ephemeral(facts, seen.lab_start_us));
    if let Some(violation) = violation {
        return Ok(Judgment::Failed(violation));
    }

    // The runner waits for a late write or release, but heals a server that still responds.
    let rules = seen.rules.without_lost_time();
    let strict = SessionModel::new(facts, events, &rules);
    if let Some(late) = lives.iter().find_map(|life| strict.is_answered_late(life)) {
        return Err(Omission::required(
            describe_excused(&late),
            USE_QUIETER_HOST,
        ));
    }

    if facts.setup.has_relay && !seen.clients.expired.is_empty() {
        let reason = "the relay can end the workload's sessions";
        return Err(Omission::inapplicable(reason, "run without it and its faults").in_part());
    }
    require_released_lock(seen.run, &lives).map_err(Omission::in_part)?;
    Ok(Judgment::Held)
}

/// Fails unless the run had the chance to show that locks are released, also after a failover.
fn require_released_lock(run: &RunEvidence, lives: &[SessionLife<'_>]) -> Checked<()> {
    let facts = &run.facts;
    if let Some(key) = &facts.setup.holder_obstacle {
        return Err(limited_by(key));
    } else if facts.sessions.listings.is_empty() {
        return Err(Omission::inapplicable(
            "the lab held no lock",
            "let it create /zklab-locks",
        ));
    }

    let steps = facts.begin_us..facts.convergence.reload_us.unwrap_or(u64::MAX);
    let first_failover = run.events.iter().find(|event| {
        matches!(event.kind, LabEventKind::EpochBumped { .. }) && steps.contains(&event.t_us)
    });
    let reason = match lives.iter().filter_map(|life| life.released_us).max() {
        None => "no lock was released",
        Some(us) if first_failover.is_some_and(|event| us < event.t_us) => {
            "no new leader released a lock"
        }
        Some(_) => return Ok(()),
    };
    Err(Omission::inapplicable(reason, "run longer"))
}

fn check_interruptions(seen: &Observations<'_>) -> Checked<Judgment> {
    let Observations {
        run,
        clients,
        rules,
        ..
    } = seen;
    require_undisturbed_clients(seen)?;

    let mut interruptions = clients.interruptions.clone();
    for (at_us, role, node) in &run.facts.sessions.disconnects {
        let client = describe_client(*role);
        interruptions.push((*at_us, format!("{client} lost its connection to {node}")));
    }
    interruptions.sort();

    let steps = run.schedule.iter().filter(|line| !line.do_.is_wait());
    let steps_us = Vec::from_iter(steps.map(|line| line.t_us));
    interruptions.retain(|(at_us, _)| {
        *at_us < clients.during.end
            && !rules.is_near_fault(*at_us, &steps_us)
            && !rules.is_near_stall(*at_us)
    });

    let Some((at_us, text)) = interruptions.first() else {
        return Ok(Judgment::Held);
    };
    let count = interruptions.len();
    let time = format_offset(*at_us);
    let got = format!("{count} without a fault (first at {time}: {text})");
    let result = missed("interruptions", got, "none".to_owned());
    Ok(Judgment::Failed(result))
}

fn check_requests(run: &RunEvidence) -> Checked<Judgment> {
    let facts = &run.facts;
    let excused = run.excused_nodes();
    let mut explained = None;
    for failure in &facts.failed_probes {
        let ProbeFailure {
            node,
            request,
            error,
            ..
        } = failure;
        match classify_probe(facts, failure) {
            ProbeClass::Explained(why) => {
                explained = Some(format!("{why} ended the check of {node} at {request}"))
            }
            ProbeClass::Unanswered if excused.contains(node) => {}
            ProbeClass::Unanswered | ProbeClass::Wrong => {
                let got = format!("failed on {node} after the heal ({request}: {error})");
                let wanted = "a correct response".to_owned();
                return Ok(Judgment::Failed(missed("requests", got, wanted)));
            }
        }
    }

    let omission = match (explained, facts.last_probe) {
        (Some(reason), _) => Omission::inapplicable(reason, "run the case without it"),
        _ if facts.has_probe_logged_in => Omission::inapplicable(
            "anonymous clients may not write, and ACLs do not apply to the lab's super user",
            "run without required authentication and an ACL on /",
        ),
        (None, Some(ProbeKind::Semantics)) => return Ok(Judgment::Held),
        _ if facts.cut_short_by.is_some() => cut_short(),
        _ if !facts.why_probes_are_unknown.is_empty() => {
            Omission::inapplicable(&facts.why_probes_are_unknown, "replay the case")
        }
        _ if facts.setup.has_exclusive_lab() && facts.setup.has_applications => {
            Omission::due_to_programs(
                "the final series of requests creates znodes, which the applications might see",
                "run without them",
            )
        }
        _ => require_exclusive_lab(facts).err().unwrap_or_else(|| {
            Omission::inapplicable(
                "the servers did not all recover intact",
                "end with `heal all`, or fix the failure",
            )
        }),
    };
    Err(if facts.last_probe.is_some() {
        omission.in_part()
    } else {
        omission
    })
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
    if require_known_faults(facts).is_err() {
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
    if require_known_faults(facts).is_err() {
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
