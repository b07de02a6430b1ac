//! Clock faults: skewing the wall clock of a node.

use std::sync::Arc;

use clap::Args;
use serde::{Deserialize, Serialize};
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::event::FaultKind;
use zklab_base::id::NodeId;

use super::action::{ActionReport, NodeAction, build_action_report, select_nodes};
use super::definition::{
    EffectCondition, FaultDefinition, FaultProperties, RequiredLabFeatures, describe,
};
use super::description::ActionText;
use super::options::parse_millis;
use super::shape::LabShape;
use super::timer::HealTimer;
use crate::clock_skew::{self, RATE_MAX, Skew};
use crate::cluster::Ensemble;
use crate::cluster::faults::FaultEffect;
use crate::cluster::target::Target;

/// Arguments of `zklab clock`.
#[derive(Debug, Args)]
#[command(
    after_help = "Changes only the wall clock that the server process sees; this works for zkd \
        and for a JVM. The monotonic clock, which drives sessions and timeouts, is not affected. \
        The skew survives a restart of the node, until `zklab heal clock`.\n\n\
        Example: zklab clock leader --jump +1h --for 10s"
)]
pub struct ClockArgs {
    /// Nodes (n1 n2 …) or roles: leader, followers, observers, minority, majority, any,
    /// any-follower, not-leader, all
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    /// Move the clock forward or back: 1h, -30s
    #[arg(long, value_parser = clock_skew::parse_jump, value_name = "DURATION", allow_hyphen_values = true)]
    jump: Option<i64>,
    /// Run the clock at this multiple of real time
    #[arg(long, value_parser = parse_rate, value_name = "N")]
    rate: Option<f64>,
    /// Stop the clock
    #[arg(long, conflicts_with = "rate")]
    freeze: bool,
    /// Restore the correct time
    #[arg(long, conflicts_with_all = ["jump", "rate", "freeze", "for_ms"])]
    reset: bool,
    /// Heal the fault after this time
    #[arg(long = "for", value_parser = parse_millis, value_name = "DURATION")]
    for_ms: Option<u64>,
}

fn parse_rate(text: &str) -> Result<f64, String> {
    let rate = text
        .parse()
        .ok()
        .filter(|rate| (0.0..=RATE_MAX).contains(rate));
    rate.ok_or_else(|| format!("{text:?} is not a rate between 0 and {RATE_MAX}"))
}

impl ClockArgs {
    pub(super) fn into_request(self) -> Result<ClockRequest, LabError> {
        let jump_us = self.jump.unwrap_or(0);
        let rate = if self.freeze {
            0.0
        } else {
            self.rate.unwrap_or(1.0)
        };
        if jump_us == 0 && (rate - 1.0).abs() < f64::EPSILON && !self.reset {
            return Err(LabError::usage("no clock fault was specified").hint(
                "use --jump +1h, --jump -30s, --rate 1.05 or --freeze; use --reset alone to restore \
                 the clock",
            ));
        }

        Ok(ClockRequest {
            nodes: self.nodes,
            jump_us,
            rate,
            reset: self.reset,
            for_ms: self.for_ms,
        })
    }
}

/// Request to skew or restore the wall clocks of nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClockRequest {
    /// Node selectors, such as `n1` or `leader`.
    pub nodes: Vec<String>,
    /// Offset from the real time, in microseconds. Negative values set the clock back.
    #[serde(default)]
    pub jump_us: i64,
    /// Speed of the clock relative to real time; 0 freezes it.
    #[serde(default = "real_time_rate")]
    pub rate: f64,
    /// Restore the real time. Cannot be combined with a jump or a rate.
    #[serde(default)]
    pub reset: bool,
    /// Heal the fault after this many milliseconds.
    #[serde(default)]
    pub for_ms: Option<u64>,
}

fn real_time_rate() -> f64 {
    1.0
}

impl FaultDefinition for ClockRequest {
    fn action(&self) -> Option<ActionText> {
        let rate = self.rate.to_string();
        let text = ActionText::new("clock", &self.nodes)
            .option(
                "jump",
                (self.jump_us != 0).then(|| clock_skew::format_signed(self.jump_us)),
            )
            .option("rate", (rate != "0" && rate != "1").then_some(&rate))
            .flag("freeze", rate == "0")
            .flag("reset", self.reset);
        Some(text.millis("for", self.for_ms))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        self.nodes.iter_mut().collect()
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        lab.check_nodes(&self.nodes)
    }

    fn properties(&self) -> FaultProperties {
        let base = match self.reset {
            true => FaultProperties::of_undo(),
            false => FaultProperties::new(EffectCondition::ServerRuns),
        };
        let needs = RequiredLabFeatures {
            clocks: true,
            ..base.needs
        };
        FaultProperties {
            needs,
            lasts_ms: self.for_ms,
            ..base
        }
    }
}

/// Skews or restores the wall clocks of nodes. For a node that is down, this applies from its next
/// start.
///
/// # Errors
/// Fails if this host does not support clock faults, a node is unknown, or a process cannot be
/// patched. No clock is changed in these cases.
pub(crate) async fn skew_or_restore_clocks(
    lab: &Arc<Ensemble>,
    request: &ClockRequest,
) -> Result<ActionReport, LabError> {
    clock_skew::check_host_support()?;

    let skew = Skew::from_now(request.jump_us, request.rate)?;
    let (nodes, _) = select_nodes(lab, &request.nodes).await?;
    let took_us = set_clocks_all_or_none(lab, &nodes, (!request.reset).then_some(skew)).await?;

    let is_timed = request.for_ms.is_some();
    let mut actions = Vec::new();
    let mut ids = Vec::new();
    for (id, took_us) in nodes.into_iter().zip(took_us) {
        for (earlier, effect) in faults_of(lab, id) {
            if request.reset || !is_timed && !effect.heals_on_timer {
                lab.mark_fault_healed(now_us(), &earlier);
            }
        }

        let mut text = "wall clock restored".to_owned();
        if !request.reset {
            let description = describe(request, &[id]);
            let fault = lab.new_fault(FaultKind::Clock, description);
            let effect = FaultEffect {
                skew: Some(skew),
                ..FaultEffect::new(Target::Node(id), is_timed)
            };
            let name = lab.register_fault_on_target(
                now_us(),
                fault.brief(format!("clock {skew}")),
                effect,
            );
            text = format!("{name} wall clock {skew}, monotonic clock unchanged");
            ids.push(name);
        }

        let process = lab.reported_state(id).process;
        actions.push(NodeAction {
            id,
            text,
            ms: process.map(|_| ms(took_us)),
            leader: false,
            pid: process.map(|process| process.pid()),
        });
    }

    if let Some(for_ms) = request.for_ms {
        HealTimer::start_with_non_async_heal(lab, for_ms, ids, end_fault);
    }
    Ok(build_action_report(lab, "clock", actions))
}

/// Sets the clocks of all these nodes or of none. Returns the time that each took, in microseconds.
async fn set_clocks_all_or_none(
    lab: &Arc<Ensemble>,
    nodes: &[NodeId],
    skew: Option<Skew>,
) -> Result<Vec<u64>, LabError> {
    let mut took_us = Vec::new();
    for (index, id) in nodes.iter().enumerate() {
        let start_us = now_us();
        let is_changed = skew.is_some() || !faults_of(lab, *id).is_empty();
        if is_changed && let Err(failure) = set_clock_on_blocking_thread(lab, *id, skew).await {
            for done in &nodes[..index] {
                // Report the first error, which is the cause.
                let _ =
                    set_clock_on_blocking_thread(lab, *done, newest_skew(lab, *done, None)).await;
            }
            return Err(failure);
        }
        took_us.push(now_us() - start_us);
    }
    Ok(took_us)
}

/// Sets a node's clock on a blocking thread, because it has to wait for the process to stop.
async fn set_clock_on_blocking_thread(
    lab: &Arc<Ensemble>,
    id: NodeId,
    skew: Option<Skew>,
) -> Result<(), LabError> {
    let lab = Arc::clone(lab);
    let work = tokio::task::spawn_blocking(move || lab.set_wall_clock(id, skew));
    work.await
        .doing(|| "setting the clock was aborted".to_owned())?
}

fn faults_of(lab: &Ensemble, id: NodeId) -> Vec<(String, FaultEffect)> {
    lab.effects_on(Target::Node(id), |what| what == FaultKind::Clock)
}

/// Returns the skew of a node's newest clock fault other than `excluded`.
fn newest_skew(lab: &Ensemble, id: NodeId, excluded: Option<&str>) -> Option<Skew> {
    let mut newest_first = faults_of(lab, id).into_iter().rev();
    let (_, effect) = newest_first.find(|(fault_id, _)| Some(fault_id.as_str()) != excluded)?;
    effect.skew
}

/// Heals one clock fault, if it is still active. The newest remaining one then applies.
///
/// # Errors
/// Fails if the process cannot be patched.
pub(super) fn end_fault(lab: &Ensemble, fault_id: &str) -> Result<(), LabError> {
    let Some(id) = lab.effect_of(fault_id).and_then(|one| one.target.node()) else {
        return Ok(());
    };
    lab.set_wall_clock(id, newest_skew(lab, id, Some(fault_id)))?;
    lab.mark_fault_healed(now_us(), fault_id);
    Ok(())
}
