//! Injects the faults of one case into its lab.
//!
//! The relay applies each fault at its request. An expiry and an outage only start there, with a
//! disconnection, and continue here.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, LabError};
use zklab_ensemble::cluster::status::NodeState;
use zklab_ensemble::fault::client::{ClientRequest, RulesReport};
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::fault::step::StepOptions;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_net::relay::{self, HexSessionId, RuleStatus, TraceKind, TraceRecord};
use zklab_net::traffic;
use zklab_net::traffic::sessions::{completes_handshake, is_expiry, longest_timeout};

use super::injection::{Injection, RequestFault};
use crate::apptest::rotation::{call_step, expire_absent_session};
use crate::lab::Lab;

/// Interval at which the rules are checked for a fault that must be continued.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time within which the servers must serve again after an outage. It allows for a JVM's start.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);

/// How far an expiry or an outage got. Times are microseconds on the lab's timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FaultPeriod {
    pub(super) fault: RequestFault,
    pub(super) from_us: u64,
    /// When the session expired or the servers were started, unless the command ended before.
    pub(super) until_us: Option<u64>,
}

/// What the faults of a run did.
#[derive(Debug, Default)]
pub(super) struct FaultEffects {
    /// Whether each injection took effect.
    pub(super) fired: Vec<bool>,
    /// Whether the faults only changed the order of children, which is no reason to give up.
    pub(super) is_only_reordered: bool,
    /// The last expiry or outage.
    pub(super) period: Option<FaultPeriod>,
    /// When the command ended, in microseconds on the lab's timeline.
    pub(super) end_us: u64,
}

impl FaultEffects {
    /// Returns advice if the run ended during an expiry or an outage. It never changes a verdict.
    pub(super) fn deadline_hint(&self) -> Option<String> {
        let name = self
            .period
            .filter(|one| one.until_us.is_none())?
            .fault
            .name();
        Some(format!(
            "the client was still cut off; if only a deadline passed, raise it or waive `{name}`"
        ))
    }

    /// Returns for how long a client had been kept away if the command ended before its expiry.
    pub(super) fn unfinished_expiry(&self) -> Option<Duration> {
        let period = self.period?;
        (period.fault == RequestFault::Expire && period.until_us.is_none())
            .then(|| Duration::from_micros(self.end_us.saturating_sub(period.from_us)))
    }
}

/// The faults of one run, armed in a lab.
#[derive(Debug)]
pub(super) struct ArmedFaults<'l> {
    lab: &'l Lab,
    trace_file: PathBuf,
    /// Origin of the lab's timeline on the system clock, in microseconds.
    start_us: u64,
    /// Each injection with the id of its rule.
    rules: Vec<(Injection, String)>,
    period: Cell<Option<FaultPeriod>>,
    /// Time that the faults add to the run's limit, and that the run has not used yet.
    pub(super) extra_time: Cell<Duration>,
}

impl<'l> ArmedFaults<'l> {
    /// Adds a rule to the relay for each injection.
    pub(super) async fn arm(
        lab: &'l Lab,
        info: &LabInfo,
        injections: &[Injection],
    ) -> Result<Self, LabError> {
        let relay = (info.relay.as_ref())
            .ok_or_else(|| LabError::environment("the lab has no client relay"))?;

        let mut rules = Vec::new();
        for injection in injections {
            let inject = ClientRequest::Inject {
                fault: injection.to_relay_rule(),
                wait_ms: None,
            };
            let report: Value = lab
                .call(Request::Fault(FaultRequest::Client(inject)))
                .await?;
            let id = report["id"].as_str().unwrap_or_default();
            rules.push((injection.clone(), id.to_owned()));
        }

        Ok(Self {
            lab,
            trace_file: relay.trace.clone(),
            start_us: info.start_us,
            rules,
            period: Cell::default(),
            extra_time: Cell::default(),
        })
    }

    /// Continues each expiry and outage when its rule has fired. Returns only if that fails.
    pub(super) async fn run(&self) -> LabError {
        match self.continue_all().await {
            Ok(()) => std::future::pending().await,
            Err(error) => error,
        }
    }

    async fn continue_all(&self) -> Result<(), LabError> {
        let rules = self.rules.iter();
        let mut waiting = Vec::from_iter(rules.filter(|(one, _)| one.fault.is_continued()));
        while !waiting.is_empty() {
            sleep(POLL_INTERVAL).await;
            for rule in self.rule_statuses().await? {
                if let Some(at) = waiting.iter().position(|(_, id)| *id == rule.id)
                    && let Some(session) = rule.sessions.first()
                {
                    let (injection, id) = waiting.remove(at);
                    self.continue_fault(injection, id, *session).await?;
                }
            }
        }
        Ok(())
    }

    async fn continue_fault(
        &self,
        injection: &Injection,
        rule: &str,
        session: HexSessionId,
    ) -> Result<(), LabError> {
        let mut period = FaultPeriod {
            fault: injection.fault,
            from_us: self.now_us(),
            until_us: None,
        };
        self.period.set(Some(period));

        let mut trace = self.trace()?;
        let is_expiry = injection.fault == RequestFault::Expire;
        trace.retain(|record| !is_expiry || record.session == Some(session));
        let duration = injection.duration(longest_timeout(&trace));
        // A client with an exponential back-off may take as long again to reconnect.
        self.extra_time.set(self.extra_time.get() + 2 * duration);

        if !is_expiry {
            self.step("kill all").await?;
            self.step(&format!("heal {rule}")).await?;
        }

        let elapsed = Duration::from_micros(self.now_us() - period.from_us);
        sleep(duration.saturating_sub(elapsed)).await;
        period.until_us = Some(self.now_us());
        self.period.set(Some(period));

        if is_expiry {
            return expire_absent_session(self.lab, session, rule).await;
        }
        self.step("start all").await
    }

    /// Returns what the faults have done. Call this as soon as the command has ended.
    pub(super) async fn effects(&self) -> Result<FaultEffects, LabError> {
        let end_us = self.now_us();
        let statuses = self.rule_statuses().await?;
        let has_fired = |id: &str| statuses.iter().any(|one| one.id == id && one.fired > 0);
        let fired = Vec::from_iter(self.rules.iter().map(|(_, id)| has_fired(id)));
        // The command may have ended before the next check of the rules.
        let mut rules = self.rules.iter();
        let unseen = rules.find(|(one, id)| one.fault.is_continued() && has_fired(id));
        let unseen = unseen.map(|(injection, _)| FaultPeriod {
            fault: injection.fault,
            from_us: end_us,
            until_us: None,
        });
        let mut injections = self.rules.iter().filter(|(_, id)| has_fired(id));
        let is_only_reordered = fired.contains(&true)
            && injections.all(|(injection, _)| injection.fault == RequestFault::ReorderChildren);
        Ok(FaultEffects {
            fired,
            is_only_reordered,
            period: self.period.get().or(unseen),
            end_us,
        })
    }

    /// Ends the faults, for a lab that remains in use.
    pub(super) async fn heal(&self) {
        // Ignore the errors: a rule may have ended, and the servers may be running.
        for (injection, id) in &self.rules {
            let _ = self.step(&format!("heal {id}")).await;
            if injection.fault == RequestFault::Outage {
                let _ = self.step("start all").await;
            }
        }
    }

    /// Ends the faults, waits for the servers, and expires the sessions that the exited command has
    /// left open. A verification would otherwise see ephemeral znodes that are about to disappear.
    pub(super) async fn heal_and_end_sessions(
        &self,
        trace: &[TraceRecord],
    ) -> Result<(), LabError> {
        let deadline = Instant::now() + RESTART_TIMEOUT;
        loop {
            // The supervisor may still be killing the servers for an outage, so this is repeated.
            self.heal().await;
            let nodes = self.lab.status().await?.nodes;
            if nodes.iter().all(|node| node.state == NodeState::Serving) {
                break;
            }
            if Instant::now() >= deadline {
                return Err(LabError::environment(
                    "the servers did not serve again after the faults, so --verify cannot run",
                ));
            }
            sleep(POLL_INTERVAL).await;
        }

        let mut open = BTreeSet::new();
        for record in trace {
            let is_closed =
                record.kind == TraceKind::Response && traffic::op(record) == "closeSession";
            if completes_handshake(record) {
                open.insert(record.session);
            } else if is_closed || is_expiry(record) {
                open.remove(&record.session);
            }
        }

        for session in open.into_iter().flatten() {
            // Ignore the error: the servers may have expired the session.
            let _ = self.step(&format!("expire session {session}")).await;
        }
        Ok(())
    }

    /// Reads the records of the command's own clients, up to the last call of [`Self::effects`].
    pub(super) fn trace(&self) -> Result<Vec<TraceRecord>, LabError> {
        let file = &self.trace_file;
        let mut trace =
            relay::read_trace(file).doing(|| format!("cannot read {}", file.display()))?;
        trace.retain(|record| record.app == relay::OTHER_CLIENTS_APP_NAME);
        Ok(trace)
    }

    /// Returns the current time on the lab's timeline, in microseconds.
    pub(super) fn now_us(&self) -> u64 {
        now_us().saturating_sub(self.start_us)
    }

    /// Returns the state of the relay's rules. The request also flushes the trace.
    async fn rule_statuses(&self) -> Result<Vec<RuleStatus>, LabError> {
        let request = Request::Fault(FaultRequest::Client(ClientRequest::Rules));
        Ok(self.lab.call::<RulesReport>(request).await?.rules)
    }

    async fn step(&self, action: &str) -> Result<(), LabError> {
        call_step(self.lab, action, &StepOptions::default()).await
    }
}
