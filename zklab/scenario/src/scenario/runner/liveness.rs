//! Collects the evidence that the ensemble works, during a run and from its history.

use std::collections::HashMap;
use std::io::BufReader;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use tokio::time::sleep;

use super::executor::Executor;
use super::lab::Lab;
use crate::event::LabEventKind;
use crate::fault::LinkChange;
use crate::fault::PartitionStyle;
use crate::id::NodeId;
use crate::load::OpMix;
use crate::observe::stall::LostTime;
use crate::scenario::plan::Plan;
use crate::scenario::spec::action;
use crate::scenario::spec::expect::{ExpectationResult, Period, Timing};
use crate::scenario::verdict::client_experience::{ClientExperience, Silence};
use crate::scenario::verdict::health::{self, LinkImpact};
use crate::scenario::verdict::outages::{Outage, OutageRules, seconds};
use crate::scenario::verdict::server_config::{Allowance, ServerConfig};
use crate::supervisor::protocol::{Fault, NetworkRequest};

/// Interval between two checks of an outage.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Mean intervals between writes after which a client has sent one, except with the chance e^-20.
const IDLE_INTERVALS: f64 = 20.0;

/// The state of a lab before the steps.
#[derive(Debug, Default)]
pub(crate) struct Baseline {
    pub(super) config: ServerConfig,
    pub(super) allowed: Allowance,
    /// A setting with which the servers may turn away some clients.
    pub(super) limiting_setting: Option<&'static str>,
    /// The length of each server log of an existing lab.
    pub(super) log_lengths: HashMap<NodeId, usize>,
    /// The addresses at which the workload reaches the nodes.
    pub(super) addresses: Vec<(NodeId, SocketAddr)>,
}

/// What the clients experienced, compared with what the faults explain.
#[derive(Debug, Default)]
pub(super) struct LivenessResult {
    pub(super) missed: Vec<ExpectationResult>,
    /// An outage that the evidence does not decide.
    pub(super) undecided: Option<String>,
    /// What a passed case has left out.
    pub(super) notes: Vec<String>,
    pub(super) p99_us: u64,
    /// The periods in which the clients waited for any write to complete.
    pub(super) write_waits: Vec<Range<u64>>,
    /// The longest of these waits while there was a healthy majority.
    pub(super) quorum_wait_us: u64,
}

impl Baseline {
    pub(super) fn read(lab: &Lab, plan: &Plan) -> Self {
        let file = |id: &NodeId| std::fs::read_to_string(lab.node_dir(*id).join("zoo.cfg")).ok();
        let mut texts = Vec::from_iter(std::env::var(crate::node::SERVER_JVMFLAGS));
        texts.extend(plan.own.settings.env.iter().map(|(_, value)| value.clone()));
        texts.extend(plan.own.settings.jvm.clone());
        texts.extend(lab.nodes.iter().find_map(file));
        let config = ServerConfig::parse(&texts.join("\n"));
        let earlier = lab.nodes.iter().filter(|_| lab.existing.is_some());
        // A moving client, and each of the lab's probes, can briefly have two connections.
        let is_known =
            lab.existing.is_none() && plan.canaries.is_none() && plan.own.apps.is_empty();
        let connections = if is_known {
            2 * (u64::from(plan.clients) + 4)
        } else {
            u64::MAX
        };
        let mut allowed = config.allowance(plan.session_timeout_us, lab.nodes.len());
        for timeout_us in plan.canaries.iter().flat_map(|it| &it.session_timeouts_us) {
            let of_canary = config.allowance(*timeout_us, lab.nodes.len());
            allowed.shortest_timeout_us = allowed
                .shortest_timeout_us
                .min(of_canary.shortest_timeout_us);
        }
        Self {
            limiting_setting: config.limiting_setting(connections),
            allowed,
            config,
            log_lengths: earlier.map(|id| (*id, lab.server_log(*id).len())).collect(),
            addresses: Vec::new(),
        }
    }

    /// Returns the effect of a step's network fault, unless it only degrades its links.
    pub(super) fn impact_of(&self, fault: &Fault) -> Option<LinkImpact> {
        match fault {
            Fault::Network(NetworkRequest::Partition(request)) => {
                let is_partial = matches!(request.words.first()?.as_str(), "flap" | "firewall");
                (!is_partial && request.style != PartitionStyle::Slow).then_some(LinkImpact::Cut)
            }
            Fault::Network(NetworkRequest::LinkSet {
                change,
                profile: None,
                trace: None,
                ..
            }) => {
                // A round trip must fit into the third of a timeout that a ping has.
                let is_short = change.delay_us? + change.jitter_us.unwrap_or(0)
                    < self.allowed.shortest_timeout_us / 6;
                let others = LinkChange {
                    delay_us: None,
                    jitter_us: None,
                    ..*change
                };
                (is_short && others.is_empty()).then_some(LinkImpact::ShortDelay)
            }
            _ => None,
        }
    }
}

/// Returns an unmet expectation in which the host's lost time has already been allowed for.
pub(super) fn missed(what: &str, got: String, wanted: String) -> ExpectationResult {
    let timing = Timing::Duration {
        during: Period::Workload,
        limit_us: 0,
        got_us: None,
    };
    ExpectationResult {
        what: what.to_owned(),
        wanted,
        got,
        ok: false,
        timing,
    }
}

impl Executor {
    /// Returns why the lab cannot tell when the writes had to succeed, if it cannot.
    fn why_outages_are_unknown(&self) -> Option<&'static str> {
        if self.lab.cluster.is_some() {
            Some("the pods can have faults that the lab does not see")
        } else if self
            .lab
            .existing
            .as_ref()
            .is_some_and(|lab| lab.had_faults())
        {
            Some("the lab had faults before the run")
        } else if self
            .plan
            .canaries
            .as_ref()
            .is_some_and(|it| it.burst.is_some())
        {
            Some("the burst overloads the servers")
        } else {
            self.idle_us()
                .is_none()
                .then_some("the workload has no writes")
        }
    }

    fn request_interval_us(&self) -> u64 {
        u64::from(self.plan.clients) * 1_000_000 / u64::from(self.plan.rate.max(1))
    }

    /// Returns the longest time for which a client may not send a write, if it sends any.
    fn idle_us(&self) -> Option<u64> {
        let share = OpMix::parse(&self.plan.mix).ok()?.write_share();
        (share > 0.0).then(|| (self.request_interval_us() as f64 / share * IDLE_INTERVALS) as u64)
    }

    fn outage_rules(&self) -> OutageRules {
        let roles = self
            .lab
            .nodes
            .iter()
            .map(|id| (*id, self.baseline.config.role_of(*id)));
        let impacts = self.records().link_impacts.clone();
        let mut lost = Vec::from(self.lost_time());
        let (mut allowed, idle_us) = (self.baseline.allowed, self.idle_us().unwrap_or(0));
        allowed.failover_us += idle_us;
        allowed.outage_us += idle_us;
        self.lab.events.with(|events| {
            lost.push(LostTime::new(events.iter().filter_map(
                |event| match event.kind {
                    LabEventKind::HostStall { ms } => Some((event.t_us, ms * 1000)),
                    _ => None,
                },
            )));
            let periods = health::periods(&roles.collect(), events, &impacts, self.begin_us);
            OutageRules {
                periods,
                allowed,
                lost,
            }
        })
    }

    /// Returns true if a healthy majority has not written for longer than a failover, and may still
    /// do so in time. A wait must not end then, because the next step could hide the outage.
    pub(super) fn is_outage_undecided(&self) -> bool {
        let Some(since_us) = self.load.last_write_response_us() else {
            return false;
        };
        let during = self.lab.to_timeline_us(since_us)..self.lab.timeline_now_us();
        let is_checked = self.plan.check.availability && self.why_outages_are_unknown().is_none();
        if !is_checked || self.load.is_stopped() || self.records().outage.is_some() {
            return false;
        }
        let silence = Silence {
            client: None,
            during,
            servers: None,
        };
        let outage = self.outage_rules().outages_in(&silence).pop();
        let Some(outage) = outage.filter(|it| !it.is_truncated) else {
            return false;
        };
        if outage.is_too_long() {
            self.records().outage = Some(outage);
            return false;
        }
        !self.has_timed_out(
            outage.during.start,
            Duration::from_micros(2 * outage.limit_us),
        )
    }

    /// Waits until the writes resume, or until it is certain that they should have.
    pub(super) async fn decide_outage(&self) {
        while self.is_outage_undecided() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Evaluates the history. Lost connections and sessions count only with `checks_sessions`.
    pub(super) fn evaluate_liveness(
        &self,
        history: &Path,
        lab_start_us: u64,
        checks_sessions: bool,
    ) -> LivenessResult {
        let mut result = LivenessResult {
            missed: Vec::from_iter(self.records().failed_probe.clone()),
            ..LivenessResult::default()
        };
        result.notes.extend(self.records().probe_note.clone());
        let (Ok(file), Some(stop_us), true) = (
            std::fs::File::open(history),
            self.load.stopped_us(),
            self.load.is_setup_done(),
        ) else {
            return result;
        };
        let during = self.begin_us..self.lab.to_timeline_us(stop_us);
        let mut clients = ClientExperience::read(
            BufReader::new(file),
            &self.lab.nodes,
            lab_start_us,
            during.clone(),
        );
        clients.interruptions.extend(self.canary_disconnects());
        clients
            .interruptions
            .retain(|(at_us, _)| during.contains(at_us));
        let rules = self.outage_rules();
        result.p99_us = clients.p99_us(self.request_interval_us());
        if let Some(why) = self.why_outages_are_unknown() {
            if self.plan.check.availability {
                result.notes.push(format!("outages not checked: {why}"));
            }
            return result;
        }
        result.write_waits = clients.write_waits().collect();
        let waits = result
            .write_waits
            .iter()
            .map(|wait| rules.longest_with_majority_us(wait));
        result.quorum_wait_us = waits.max().unwrap_or(0);
        if self.plan.check.availability {
            self.evaluate_silences(&clients, &rules, &mut result);
            if let Some(key) = self.baseline.limiting_setting {
                result.notes.push(format!(
                    "single clients not checked: {key} can turn them away"
                ));
            } else if self.baseline.config.is_on("localSessionsEnabled") {
                result
                    .notes
                    .push("lost sessions not checked: a local session cannot move".to_owned());
            } else if checks_sessions {
                self.evaluate_interruptions(&clients, &rules, &mut result);
            }
        }
        result
    }

    fn evaluate_silences(
        &self,
        clients: &ClientExperience,
        rules: &OutageRules,
        result: &mut LivenessResult,
    ) {
        let mut outages = Vec::from_iter(
            clients
                .common_silences()
                .flat_map(|it| rules.outages_in(&it)),
        );

        result.undecided = outages.iter().find(|it| rules.is_undecided(it)).map(|it| {
            format!(
                "writes {}, and the faults changed before the servers had run for their limit of {}",
                it.description,
                seconds(it.limit_us)
            )
        });
        outages.extend(self.records().outage.clone());
        result.notes.extend(
            clients
                .common_silences()
                .find_map(|it| rules.describe_unchecked(&it)),
        );
        if self.baseline.limiting_setting.is_none() {
            let silences = clients.client_silences(rules.allowed.outage_us);
            outages.extend(silences.iter().flat_map(|it| rules.outages_in(it)));
        }
        let too_long = outages.into_iter().find(Outage::is_too_long).map(|it| {
            let wanted = format!(
                "a response within the {} that the configuration allows",
                seconds(it.limit_us)
            );
            missed("writes", it.description, wanted)
        });
        let stuck = clients
            .final_waits()
            .find(|(_, node, wait)| rules.is_client_stuck(*node, wait));
        result
            .missed
            .extend(too_long.or(stuck.map(|(client, node, wait)| {
            let length = seconds(wait.end - wait.start);
            let got = format!(
                "stopped for client {client}, which {node} kept waiting for {length} after the heal"
            );
            missed(
                "writes",
                got,
                "a response or a closed connection".to_owned(),
            )
        })));
    }

    fn canary_disconnects(&self) -> Vec<(u64, String)> {
        let records = self.records();
        let all = records.canary_logs.iter().flat_map(|log| &log.disconnects);
        Vec::from_iter(all.map(|lost| {
            let text = format!("a canary lost its connection to {}", lost.node);
            (self.lab.to_timeline_us(lost.at_us), text)
        }))
    }

    /// Returns the last silence of a canary whose session expired early. A server responds to pings
    /// by itself, so they count only if it could pass them on to whichever server led.
    fn find_early_canary_expiry(&self, rules: &OutageRules) -> Option<Range<u64>> {
        let leaders = self.lab.events.with(|events| {
            Vec::from_iter(events.iter().filter_map(|event| match &event.kind {
                LabEventKind::NodeServing { role, .. } if role.leads() => event.node,
                _ => None,
            }))
        });
        let records = self.records();
        let mut all = records.canary_logs.iter().flat_map(|log| &log.expiries);
        all.find_map(|expiry| {
            let Range { start, end } = expiry.silence_us;
            let silence = self.lab.to_timeline_us(start)..self.lab.to_timeline_us(end);
            let timeout_us = expiry.timeout.as_micros() as u64;
            let allowed = self
                .baseline
                .config
                .allowance(timeout_us, self.lab.nodes.len());
            let before = silence.start.saturating_sub(allowed.outage_us)..silence.end;
            let mut needed = leaders.iter().chain([&expiry.node]);
            let is_early = end - start < allowed.session_grace_us
                && needed.all(|node| rules.was_healthy(*node, &before))
                && !rules.is_near_stall(silence.end);
            is_early.then_some(silence)
        })
    }

    fn evaluate_interruptions(
        &self,
        clients: &ClientExperience,
        rules: &OutageRules,
        result: &mut LivenessResult,
    ) {
        // The relay can end any session.
        let may_end_early = super::relay::is_needed(&self.plan);
        let early = clients.expiries.iter().find(|it| rules.is_expiry_early(it));
        let early = early
            .cloned()
            .or_else(|| self.find_early_canary_expiry(rules));
        if let Some(lived) = early.filter(|_| !may_end_early) {
            let got = format!(
                "of a session {} after a successful request (at {})",
                seconds(lived.end - lived.start),
                seconds(lived.end)
            );
            result
                .missed
                .push(missed("expiry", got, "none before its timeout".to_owned()));
        }
        let schedule = self.records().schedule.clone();
        let steps = schedule
            .iter()
            .filter(|line| !line.do_.starts_with(action::WAIT));
        let steps_us = Vec::from_iter(steps.map(|line| line.t_us));
        let open = clients
            .interruptions
            .iter()
            .filter(|it| !rules.is_near_fault(it.0, &steps_us));
        let (stalled, unexplained): (Vec<_>, Vec<_>) =
            open.partition(|it| rules.is_near_stall(it.0));
        let note = stalled
            .first()
            .map(|it| format!("{} after a host stall", it.1));
        result.notes.extend(note);
        result
            .missed
            .extend(unexplained.first().map(|(at_us, text)| {
                let got = format!(
                    "{} without a fault (first at {}: {text})",
                    unexplained.len(),
                    seconds(*at_us)
                );
                missed("interruptions", got, "none".to_owned())
            }));
    }
}
