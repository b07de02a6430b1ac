//! Clock faults: skewing the wall clock of a node.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::event::FaultKind;
use zklab_base::id::NodeId;

use super::action::{ActionReport, NodeAction, build_action_report, select_nodes};
use super::description::describe;
use super::step_parser::{
    FaultDescriptor, ParsedStep, RequiredLabFeatures, StepOptions, StepParseError, missing_value,
    split_nodes_and_settings, us_to_ms_ceil, validate_nodes,
};
use super::{HealTimer, Request};
use crate::clock_skew::{self, RATE_MAX, Skew};
use crate::cluster::Ensemble;
use crate::cluster::faults::FaultEffect;
use crate::cluster::target::Target;

/// Entry of the clock fault in the fault table.
pub(super) const DESCRIPTOR: FaultDescriptor = FaultDescriptor {
    verbs: &["clock"],
    how: &["jump", "rate", "freeze", "reset"],
    random: Some("clock"),
    sort: Some("clock"),
    chaos: r#"  { kind = "clock", do = ["jump +1h", "jump -1h", "jump -1h rate 1.2", "rate 10", "freeze"], weight = 1 },
"#,
    step: |words, options, count| parse_step(&words[1..], options, count),
};

/// Request to skew or restore the wall clocks of nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClockRequest {
    /// Node selectors, such as `n1` or `leader`.
    pub nodes: Vec<String>,
    /// Offset from the real time, in microseconds. Negative values set the clock back.
    #[serde(default)]
    pub jump_us: i64,
    /// Speed of the clock relative to real time; 0 freezes it.
    #[serde(default = "as_fast_as_time")]
    pub rate: f64,
    /// Restore the real time. Cannot be combined with a jump or a rate.
    #[serde(default)]
    pub reset: bool,
    /// Heal the fault after this many milliseconds.
    #[serde(default)]
    pub for_ms: Option<u64>,
}

fn as_fast_as_time() -> f64 {
    1.0
}

/// Skews or restores the wall clocks of nodes. For a node that is down, this applies from its next
/// start.
///
/// # Errors
/// Fails if this host does not support clock faults, a node is unknown, a process cannot be
/// patched, or the request specifies no change. No clock is changed in these cases.
pub async fn skew_or_restore_clocks(
    lab: &Arc<Ensemble>,
    request: &ClockRequest,
) -> Result<ActionReport, LabError> {
    clock_skew::check_host_support()?;
    let has_no_skew = request.jump_us == 0 && (request.rate - 1.0).abs() < f64::EPSILON;
    if has_no_skew != request.reset {
        return Err(LabError::usage("no clock fault was specified").hint(
            "use --jump +1h, --jump -30s, --rate 1.05 or --freeze; use --reset alone to restore \
             the clock",
        ));
    }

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
            let description = describe(&Request::Clock(request.clone()), &[id]);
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

/// Parses a step such as `clock n2 jump +1h`, `clock leader rate 1.2` or `clock n2 freeze`.
fn parse_step(
    rest: &[&str],
    options: &StepOptions,
    node_count: u8,
) -> Result<ParsedStep, StepParseError> {
    const STEP_KEYWORDS: [&str; 4] = ["jump", "rate", "freeze", "reset"];
    let hint = "clock n2 jump +1h, clock leader rate 1.2, clock n2 freeze";
    let (nodes, mut settings) = split_nodes_and_settings(rest, &STEP_KEYWORDS, node_count);

    let mut jump_us = 0;
    let mut rate = None;
    let mut reset = false;
    while let Some((key, after)) = settings.split_first() {
        settings = after.get(1..).unwrap_or_default();
        match (*key, after) {
            ("freeze", _) => (rate, settings) = (Some(0.0), after),
            ("reset", _) => (reset, settings) = (true, after),
            ("jump", [text, ..]) => {
                jump_us = clock_skew::parse_jump(text).map_err(StepParseError::new)?
            }
            ("rate", [text, ..]) => {
                let number = text
                    .parse()
                    .ok()
                    .filter(|rate| (0.0..=RATE_MAX).contains(rate));
                rate = Some(number.ok_or_else(|| {
                    StepParseError::new(format!("{text:?} is not a rate between 0 and {RATE_MAX}"))
                })?);
            }
            (key, []) if STEP_KEYWORDS.contains(&key) => return Err(missing_value(key)),
            (other, _) => {
                return Err(StepParseError::unknown_token(
                    "clock fault",
                    other,
                    &STEP_KEYWORDS,
                ));
            }
        }
    }

    if nodes.is_empty() || (jump_us != 0 || rate.is_some()) == reset {
        let cause = "a clock fault needs a node and either jump, rate or freeze, or reset alone";
        return Err(StepParseError::new(cause).hint(hint));
    }

    Ok(ParsedStep {
        request: Request::Clock(ClockRequest {
            nodes: validate_nodes(nodes, node_count)?,
            jump_us,
            rate: rate.unwrap_or(1.0),
            reset,
            for_ms: options.for_us.map(us_to_ms_ceil),
        }),
        needs: RequiredLabFeatures {
            clocks: true,
            ..RequiredLabFeatures::default()
        },
        lasts_us: options.for_us.unwrap_or(0),
    })
}
