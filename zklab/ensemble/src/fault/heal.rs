//! The `heal` command: removes faults of any kind and observes the recovery.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use serde::{Deserialize, Serialize};
use strum::VariantArray;
use tokio::time::{Instant, sleep};
use zklab_account::Account;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{Exit, LabError, closest_match};
use zklab_base::event::FaultKind;
use zklab_base::event::fault_kind::{FaultGroup, FaultImpact};
use zklab_base::id::NodeId;

use super::context::FaultContext;
use super::definition::{FaultDefinition, FaultProperties, RequiredLabFeatures};
use super::description::ActionText;
use super::links::emulator;
use super::links::partition::LinkEnds;
use super::links::selector::SelectorResolver;
use super::network::record_healed;
use super::shape::LabShape;
use super::{clock, disk, intercept, signal};
use crate::cluster::Ensemble;
use crate::cluster::catch_up::{LaggingNode, ZxidPoller};
use crate::cluster::faults::Fault;
use crate::cluster::target::Target;

/// Maximum time to wait for the first packet on a reopened link.
const FIRST_PACKET_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for which `--wait` waits for the servers to catch up, unless their settings allow more.
const CATCH_UP_TIMEOUT_MIN: Duration = Duration::from_secs(60);

/// Arguments of `zklab heal`, which are also its request. In a request, `what` is `None` for all.
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
pub struct HealRequest {
    /// A fault id such as f1, or a group: all, net, proc, disk, clock, client (default: all)
    #[arg(value_name = "FAULT", conflicts_with = "core")]
    pub what: Option<String>,
    /// Heal only these nodes and the links between them
    #[arg(long, value_delimiter = ',', num_args = 1.., value_name = "NODES")]
    pub core: Vec<String>,
    /// Wait until every voter is serving and has caught up
    #[arg(long)]
    pub wait: bool,
}

impl FaultDefinition for HealRequest {
    fn action(&self) -> Option<ActionText> {
        Some(ActionText::new("heal", self.what.as_slice()).list("core", &self.core))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        self.core.iter_mut().collect()
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        if self.wait
            && self
                .what
                .as_ref()
                .is_some_and(|what| what.starts_with("step "))
        {
            return Err(LabError::usage("\"heal step\" does not accept \"wait\""));
        }
        lab.check_nodes(&self.core)
    }

    fn properties(&self) -> FaultProperties {
        let needs = RequiredLabFeatures {
            links: self.what.as_deref() == Some(FaultGroup::Network.name()),
            ..RequiredLabFeatures::default()
        };
        FaultProperties {
            needs,
            waits: self.wait,
            ..FaultProperties::of_undo()
        }
    }
}

/// Report of the `heal` command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HealReport {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the command; always `heal`.
    pub cmd: String,
    /// Name of the lab.
    pub lab: String,
    /// Ids of the healed faults, including those healed on only some of their links.
    pub healed: Vec<String>,
    /// Time until the heal took effect on all links, in microseconds.
    pub effective_us: u64,
    /// Milliseconds from the heal to the first packet on a previously blocked link.
    pub first_delivery_ms: Option<f64>,
    /// Milliseconds from the heal until every reachable server (with `--core`: every core node) had
    /// caught up. Set only with `--wait`.
    pub serving_ms: Option<f64>,
    /// With `--wait`: the servers that lag, or that a remaining fault keeps away.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lagging: Vec<LaggingNode>,
    /// With `--wait`: what has happened since the heal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<Box<Account>>,
    /// Number of voters that are serving.
    pub serving: usize,
    /// Total number of voters.
    pub voters: usize,
    /// Exit status of the command.
    pub exit: Exit,
}

/// Selection of the faults to heal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealScope {
    /// All faults.
    All,
    /// The faults of one group.
    Group(FaultGroup),
    /// The fault with this id.
    One(String),
    /// Faults on the nodes in these network slots and on the links between them (`--core`).
    Core(Vec<usize>),
}

impl HealScope {
    fn includes(&self, lab: &Ensemble, fault: &Fault) -> bool {
        match self {
            Self::All => true,
            Self::Group(group) => fault.what.group() == *group,
            Self::One(id) => fault.id == *id,
            Self::Core(nodes) => {
                let is_inside = |id: &NodeId| nodes.contains(&id.index());
                if fault.what.impact() == FaultImpact::MessagesWithheld {
                    return fault.links.iter().any(|link| {
                        let mut ends = link.split('>').filter_map(|id| id.parse().ok());
                        ends.all(|id| is_inside(&id))
                    });
                }
                let target = lab.effect_of(&fault.id).map(|effect| effect.target);
                !fault.what.is_of_network()
                    && fault.nodes.iter().all(is_inside)
                    && target.is_none_or(|target| nodes.contains(&target.slot()))
            }
        }
    }
}

/// Heals all faults, those of one kind, a single fault, or those within the `core` group of nodes.
///
/// # Errors
/// Fails if the fault or a node is unknown.
pub async fn heal(
    lab: &Arc<FaultContext>,
    target: Option<&str>,
    core: &[String],
    wait: bool,
) -> Result<HealReport, LabError> {
    let ensemble = &lab.ensemble;
    if !core.is_empty() {
        let names = SelectorResolver::new(ensemble, core).await;
        let mut nodes = Vec::new();
        for word in core {
            nodes.extend(names.slots_matching(word)?);
        }
        return heal_scope(lab, &HealScope::Core(nodes), wait).await;
    }

    let chosen = match target {
        None | Some("all") => HealScope::All,
        Some(name) if let Some(group) = FaultGroup::from_name(name) => HealScope::Group(group),
        Some(id) if ensemble.active_faults().iter().any(|fault| fault.id == id) => {
            HealScope::One(id.to_owned())
        }
        Some(id) => return Err(no_such_fault(ensemble, id)),
    };
    if chosen == HealScope::Group(FaultGroup::Network) {
        emulator(ensemble)?;
    }
    heal_scope(lab, &chosen, wait).await
}

/// Returns true if the word is a group of faults, such as `net`, or has the form of a fault id.
#[must_use]
pub fn is_heal_target(word: &str) -> bool {
    let is_prefix = |letter| {
        FaultKind::VARIANTS
            .iter()
            .any(|kind| kind.id_prefix_letter() == letter)
    };
    let number = word.strip_prefix(is_prefix);
    word == "all"
        || FaultGroup::from_name(word).is_some()
        || number.is_some_and(|number| number.parse::<u64>().is_ok())
}

/// Returns the test for the kinds of faults that `heal` selects, or `None` if it names one fault.
pub fn heal_kind_filter(what: Option<&str>) -> Option<impl Fn(FaultKind) -> bool> {
    let group = match what {
        None | Some("all") => None,
        Some(name) => Some(FaultGroup::from_name(name)?),
    };
    Some(move |kind: FaultKind| group.is_none_or(|group| kind.group() == group))
}

fn no_such_fault(lab: &Ensemble, id: &str) -> LabError {
    let active: Vec<String> = lab
        .active_faults()
        .into_iter()
        .map(|fault| fault.id)
        .collect();
    let known = active
        .iter()
        .map(String::as_str)
        .chain(["all"])
        .chain(FaultGroup::ALL.map(FaultGroup::name));
    let guess = closest_match(id, known)
        .filter(|_| id.len() > 2)
        .map(|word| format!("; did you mean {word}?"))
        .unwrap_or_default();
    LabError::usage(format!("unknown fault {id:?}{guess}")).hint(if active.is_empty() {
        "this lab has no active faults".to_owned()
    } else {
        format!("active faults: {}", active.join(" "))
    })
}

/// Heals the faults in `scope` and reports the recovery.
///
/// # Errors
/// Fails if a node or application cannot be restarted. The other faults are healed regardless.
pub(crate) async fn heal_scope(
    lab: &Arc<FaultContext>,
    scope: &HealScope,
    wait: bool,
) -> Result<HealReport, LabError> {
    let ensemble = &lab.ensemble;
    let begin = now_us();
    let chosen: Vec<Fault> = ensemble
        .active_faults()
        .into_iter()
        .filter(|fault| scope.includes(ensemble, fault))
        .collect();

    // The links of a failed host are restored when its node is started.
    let is_of_network = |fault: &Fault, id: &str| fault.id == id && fault.what.is_of_network();
    let healed = match scope {
        HealScope::Core(nodes) => {
            let active = ensemble.active_faults();
            lab.link_faults
                .heal_links_within_group(&*ensemble.net, nodes, |id| {
                    active.iter().any(|fault| is_of_network(fault, id))
                })
        }
        _ => lab.link_faults.heal(&*ensemble.net, |id| {
            chosen.iter().any(|fault| is_of_network(fault, id))
        }),
    };
    let (mut at_us, mut ids, opened) = record_healed(ensemble, healed).await?;

    let mut result = Ok(());
    for fault in &chosen {
        if !ids.contains(&fault.id) {
            let undone = undo_non_link_effects(lab, fault).await;
            result = result.and(undone.map(|undone_us| at_us = at_us.max(undone_us)));
            ids.push(fault.id.clone());
        }
    }
    result?;

    let first_us = wait_for_first_packet(ensemble, &opened).await;
    let mut report = HealReport {
        v: 1,
        cmd: "heal".to_owned(),
        lab: ensemble.spec.name.clone(),
        healed: ids,
        effective_us: at_us.saturating_sub(begin),
        first_delivery_ms: first_us.map(|first| ms(first.saturating_sub(at_us))),
        serving_ms: None,
        lagging: Vec::new(),
        account: None,
        serving: 0,
        voters: ensemble.voters().len(),
        exit: Exit::Ok,
    };

    if wait {
        let has_links = chosen.iter().any(|fault| fault.what.is_of_network());
        let links_healed_us = has_links.then_some(begin + report.effective_us);
        let has_caught_up;
        (has_caught_up, report.lagging) =
            wait_until_caught_up(ensemble, scope, begin, links_healed_us).await?;
        let waited_us = now_us().saturating_sub(at_us);

        let account = ensemble.account_since(begin).await;
        let recovery = account.healed_us.zip(account.caught_up_us);
        let took_us = recovery.map_or(waited_us, |(from_us, to_us)| to_us - from_us);
        report.account = Some(Box::new(account));
        if has_caught_up {
            report.serving_ms = Some(ms(took_us));
        } else {
            report.exit = Exit::Missed;
        }
    }

    let mut serving = ensemble.nodes_in_current_epoch();
    let reachable = ensemble.reachable_nodes();
    serving.retain(|id| ensemble.node(*id).is_voter() && reachable.contains(id));
    report.serving = serving.len();
    Ok(report)
}

/// Heals the effects of a fault other than link settings. Returns the time on the system clock.
async fn undo_non_link_effects(lab: &FaultContext, fault: &Fault) -> Result<u64, LabError> {
    match fault.what {
        FaultKind::Pause => signal::end_pause(&lab.ensemble, &fault.id),
        FaultKind::Kill | FaultKind::Stop | FaultKind::Restart => {
            signal::heal_kill_or_stop(lab, &fault.id).await?;
        }
        // The links have already been restored.
        FaultKind::Partition | FaultKind::Link => {}
        FaultKind::Drop | FaultKind::Hold => {
            return intercept::remove_rule(&lab.ensemble, &lab.intercept_rules, fault).await;
        }
        FaultKind::Disk => disk::end_fault(&lab.ensemble, &fault.id)?,
        FaultKind::Clock => clock::end_fault(&lab.ensemble, &fault.id)?,
        FaultKind::Client => lab.ensemble.relay().heal(&fault.id).await,
    }
    Ok(now_us())
}

/// Waits until there is a quorum, and every server (or core node) that can reach the leader has
/// caught up. Returns whether that happened in time, and the servers that have not caught up.
///
/// # Errors
/// Fails if a node has exited unexpectedly since `begin_us`, such as one that the heal restarted.
/// A heal of all process faults also fails if a node is still down after an earlier such exit.
async fn wait_until_caught_up(
    lab: &Ensemble,
    scope: &HealScope,
    begin_us: u64,
    links_healed_us: Option<u64>,
) -> Result<(bool, Vec<LaggingNode>), LabError> {
    let nodes: Vec<NodeId> = match scope {
        HealScope::Core(slots) => {
            let targets = slots.iter().copied().map(Target::from_slot);
            targets.filter_map(Target::node).collect()
        }
        _ => lab.ids(),
    };

    let timeout = CATCH_UP_TIMEOUT_MIN.max(lab.rejoin_timeout());
    let mut poller = ZxidPoller::new();
    lab.await_accounted().await;
    loop {
        check_no_crash(lab, scope, begin_us)?;
        poller.poll(lab, &nodes).await;

        let lagging = poller.lagging(lab, &nodes);
        let reachable = lab.reachable_nodes();
        let has_caught_up = {
            let live = lab.live_account();
            // After the heal of a link, TCP can wait for long before it sends again.
            let contact_us = lab.last_majority_contact_us(&live.state);
            live.state.has_quorum()
                && contact_us.is_none_or(|us| Some(us) >= links_healed_us)
                && !lagging.iter().any(|lag| reachable.contains(&lag.node))
                && !nodes.iter().any(|node| live.builder.is_catching_up(*node))
        };
        if has_caught_up || lab.has_stalled(begin_us, timeout) {
            return Ok((has_caught_up, lagging));
        }
        poller.pause(lab).await;
    }
}

fn check_no_crash(lab: &Ensemble, scope: &HealScope, begin_us: u64) -> Result<(), LabError> {
    let expects_all_nodes = matches!(
        scope,
        HealScope::All | HealScope::Group(FaultGroup::Process)
    );
    for (id, view) in lab.reported_states() {
        let Some(end) = view
            .end
            .filter(|end| !end.expected && !lab.is_stopped_by_disk(id))
        else {
            continue;
        };
        if expects_all_nodes && view.process.is_none() || end.at_us >= begin_us {
            let how = end.how;
            let cause = format!("{id} exited unexpectedly ({how}), which a heal does not undo");
            return Err(LabError::new(Exit::NodeDied, cause).hint(format!(
                "`zklab start {id}` starts it; see also `zklab logs {id}`"
            )));
        }
    }
    Ok(())
}

/// Returns when the first packet crossed one of these links, or `None` on timeout.
async fn wait_for_first_packet(lab: &Ensemble, opened: &[LinkEnds]) -> Option<u64> {
    let emulator = lab.net.links()?;
    let deadline = Instant::now() + FIRST_PACKET_TIMEOUT;
    while !opened.is_empty() && Instant::now() < deadline {
        let firsts = opened
            .iter()
            .map(|(a, b)| emulator.traffic(*a, *b).first_us);
        if let Some(first) = firsts.filter(|first| *first > 0).min() {
            return Some(first);
        }
        sleep(Duration::from_millis(1)).await;
    }
    None
}
