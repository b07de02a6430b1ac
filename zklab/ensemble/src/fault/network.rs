//! The `link` faults (delay, loss and so on), and helpers shared by all network faults.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};
use zklab_base::clock::now_us;
use zklab_base::error::{Exit, LabError};
use zklab_base::event::FaultKind;
use zklab_base::id::NodeId;
use zklab_net::links::ForwardState;
use zklab_net::links::emulator::{Emulator, LinkTraffic};
use zklab_net::links::link::LinkFaults;
use zklab_net::links::matrix::{FIRST_NON_NODE_ENDPOINT, HOST_CLIENTS_ENDPOINT, LinkMatrix};

use super::amount::Unit;
use super::description::describe;
use super::heal::{self, HealReport, HealScope};
use super::links::active::{FaultLayer, HealOutcome, LinkEffect};
use super::links::applications::check_coverage;
use super::links::change::{LINK_SETTING_NAMES, LINK_SETTINGS, SettingKind};
use super::links::partition::{self, LATER_NODE, LinkEnds};
use super::links::selector::{SelectorResolver, link_names};
use super::links::{
    ClientScope, LinkChange, LinkFaultSet, LinkProfile, LinkSettingsTrace, PartitionStyle, change,
};
use super::partition::PartitionRequest;
use super::step_parser::{
    FaultDescriptor, ParsedStep, RequiredLabFeatures, StepOptions, StepParseError, us_to_ms_ceil,
    validate_node,
};
use super::syntax::word_to_path;
use super::{FaultContext, Request};
use crate::cluster::Ensemble;
use crate::cluster::apps::{ALL_APPS_SELECTOR, HOST_CLIENTS_SELECTOR};
use crate::cluster::faults::Fault;

/// Entry of `link` in the fault table.
pub(super) const DESCRIPTOR: FaultDescriptor = FaultDescriptor {
    verbs: &["link", "throttle"],
    how: &[],
    random: Some("link"),
    sort: Some("net"),
    chaos: r#"  { kind = "link", delay = "0..40ms", jitter = "0..10ms", loss = "0..5%", dup = "0..2%", reorder = "0..5%", weight = 2 },
"#,
    step: |words, options, count| match words[0] {
        "throttle" => parse_throttle_step(&words[1..], options, count),
        _ => parse_step(&words[1..], options, count),
    },
};

/// Returns the names of the link settings that a step accepts.
fn link_keys() -> Vec<&'static str> {
    let mut keys = LINK_SETTING_NAMES.to_vec();
    keys.extend(["profile", "trace"]);
    keys
}

/// Returns the name and unit of each link setting that a random fault can draw.
#[must_use]
pub fn random_link_settings() -> Vec<(&'static str, Unit)> {
    LINK_SETTINGS
        .iter()
        .filter_map(|setting| match setting.kind {
            SettingKind::Time(_) => Some((setting.name, Unit::Time)),
            SettingKind::Probability(_) => Some((setting.name, Unit::Chance)),
            SettingKind::BurstLength(_) | SettingKind::Rate(_) | SettingKind::Size(_) => None,
        })
        .collect()
}

/// Request to change or show the state of the network.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case")]
pub enum NetworkRequest {
    /// Change the fault settings of individual links.
    LinkSet {
        /// Link selectors, such as `n1:n2`.
        links: Vec<String>,
        /// The settings to change.
        change: LinkChange,
        /// Profile that supplies the settings that `change` leaves unset.
        #[serde(default)]
        profile: Option<Box<LinkProfile>>,
        /// Trace that varies, over time, the settings that `change` leaves unset.
        #[serde(default)]
        trace: Option<LinkSettingsTrace>,
        /// Heal the fault after this many milliseconds.
        for_ms: Option<u64>,
        /// Respond only when the fault is healed and every running voter is serving.
        #[serde(default)]
        wait: bool,
    },
    /// Remove the fault settings of individual links.
    LinkReset {
        /// Link selectors, such as `n1:n2`.
        links: Vec<String>,
    },
    /// Show the settings and traffic counters of links.
    LinkShow {
        /// Link selectors, such as `n1:n2`; empty means all links.
        links: Vec<String>,
    },
    /// Inject a partition.
    Partition(PartitionRequest),
    /// Heal faults of any kind, not only network faults.
    Heal {
        /// `all`, `net`, `proc`, `disk`, `clock` or a fault id. `None` means all.
        what: Option<String>,
        /// Node selectors. If given, heal only the faults on these nodes and between them.
        core: Vec<String>,
        /// Respond only when every running voter is serving.
        wait: bool,
    },
}

/// Report of a command that injected a network fault or reset links.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FaultReport {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the command.
    pub cmd: String,
    /// Name of the lab.
    pub lab: String,
    /// The id that `zklab heal` accepts, if a fault was injected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Description of the request, with selectors resolved to nodes.
    pub what: String,
    /// What was done to the links: `cut`, `jammed`, `slowed`, `set`.
    pub done: String,
    /// The affected links, such as `n1>n2`.
    pub links: Vec<String>,
    /// The servers and applications that a role selected, if the fault only cuts them off.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub isolated: Vec<String>,
    /// Total number of links, affected or not.
    pub of: usize,
    /// Time until the change took effect on all affected links, in microseconds.
    pub effective_us: u64,
    /// Descriptions of the traffic that the fault does not affect, although it may seem to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// Whether the applications can bypass all of the links, and have not used one so far.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_only_unused_links: bool,
    /// Result of the heal, if the command waited for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healed: Option<HealReport>,
    /// Exit status of the command.
    pub exit: Exit,
}

/// Report of the `link show` command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinksReport {
    /// One entry per directed link.
    pub links: Vec<LinkReport>,
}

/// Settings and traffic counters of one directed link.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkReport {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the link, such as `n1>n2`.
    pub link: String,
    /// The link's current fault settings.
    #[serde(flatten)]
    pub faults: LinkFaults,
    /// The link's traffic counters.
    #[serde(flatten)]
    pub traffic: LinkTraffic,
}

/// Duration of a fault, and whether the command waits for its end.
#[derive(Clone, Copy, Debug, Default)]
pub struct FaultDuration {
    /// Heal the fault after this many milliseconds.
    pub for_ms: Option<u64>,
    /// Respond only when the fault is healed and every running voter is serving.
    pub wait: bool,
}

/// Returns the lab's link emulator.
///
/// # Errors
/// Fails if the lab's network has no emulated links.
pub fn emulator(lab: &Ensemble) -> Result<&Emulator, LabError> {
    lab.net.links().ok_or_else(|| {
        LabError::usage(format!(
            "network faults are unavailable in lab {}: its network type is {}",
            lab.spec.name,
            lab.net.kind()
        ))
        .hint(
            "start the lab with `zklab up --net auto`; `zklab doctor` shows whether this host \
            supports it",
        )
    })
}

/// Requested settings for a set of links.
#[derive(Clone, Debug, Default)]
pub struct LinkSpec {
    /// Explicit settings for all the links. They override the profile and the trace.
    pub change: LinkChange,
    /// Profile that supplies further settings per link.
    pub profile: Option<Box<LinkProfile>>,
    /// Trace that supplies further settings over time.
    pub trace: Option<LinkSettingsTrace>,
}

impl LinkSpec {
    fn brief(&self) -> String {
        let explicit = Some(self.change.brief()).filter(|text| !text.is_empty());
        let profile = self.profile.as_ref().map(|profile| profile.name.clone());
        let trace = self.trace.as_ref().map(|_| "trace".to_owned());
        let parts: Vec<String> = profile.into_iter().chain(trace).chain(explicit).collect();
        parts.join(" ")
    }

    fn for_link(&self, (from, to): LinkEnds) -> LinkChange {
        let profile = self.profile.as_ref();
        let from_profile =
            profile.map_or_else(LinkChange::default, |known| known.link_settings(from, to));
        self.change.with_defaults(&from_profile)
    }
}

/// Injects a fault on individual links.
///
/// # Errors
/// Fails if a selector matches no link, the settings are invalid, or the network has no emulated
/// links.
pub async fn inject_link_fault(
    lab: &Arc<FaultContext>,
    selectors: &[String],
    spec: LinkSpec,
    duration: FaultDuration,
) -> Result<FaultReport, LabError> {
    let ensemble = &lab.ensemble;
    emulator(ensemble)?;
    let resolver = SelectorResolver::new(ensemble, selectors).await;
    let links = resolver.all_links(selectors)?;
    let nodes = endpoint_nodes(ensemble, &links);

    let request = Request::Network(NetworkRequest::LinkSet {
        links: selectors.to_vec(),
        change: spec.change,
        profile: spec.profile.clone(),
        trace: spec.trace.clone(),
        for_ms: duration.for_ms,
        wait: duration.wait,
    });
    let what = describe(&request, &nodes);
    let fault = ensemble
        .new_fault(FaultKind::Link, what)
        .brief(spec.brief())
        .on_nodes(nodes)
        .on_links(link_names(ensemble, &links));

    let mut layer = FaultLayer::new(fault.id.clone(), &links, LinkEffect::Set(spec.change));
    let matrix = emulator(ensemble)?.matrix();
    for (pair, effect) in &mut layer.links {
        let change = spec.for_link(*pair);
        let mut link = *matrix.link(pair.0, pair.1);
        change.apply(&mut link);
        link.check().map_err(LabError::usage)?;
        ensemble.net.kind().check_faults(&link)?;
        *effect = LinkEffect::Set(change);
    }
    layer.is_passing = duration.for_ms.is_some();
    layer.later_links = resolver.later_links(selectors)?;
    layer.profile = spec.profile.clone().map(|profile| (spec.change, profile));

    if let Some(trace) = spec.trace.clone() {
        tokio::spawn(replay_trace(Arc::clone(lab), fault.id.clone(), trace, spec));
    }
    inject(lab, "link set", fault, layer, duration).await
}

/// Replays a trace on the links of fault `id` until it is healed. The settings in `base` take
/// precedence over the trace. The fault is injected before this task first runs.
async fn replay_trace(
    lab: Arc<FaultContext>,
    id: String,
    trace: LinkSettingsTrace,
    base: LinkSpec,
) {
    let mut begin = Instant::now();
    loop {
        for (ms, step) in &trace.steps {
            sleep_until(begin + Duration::from_millis(*ms)).await;
            let altered = lab.board.modify(&*lab.ensemble.net, &id, |layer| {
                for (pair, effect) in &mut layer.links {
                    *effect = LinkEffect::Set(base.for_link(*pair).with_defaults(step));
                }
            });
            if altered.is_none() {
                return;
            }
            lab.ensemble.record_cut_links(now_us());
        }

        let Some(again_ms) = trace.again_ms else {
            return;
        };
        begin += Duration::from_millis(again_ms);
        sleep_until(begin).await;
    }
}

/// Injects a link fault, records it, and schedules its heal if it has a duration.
pub(super) async fn inject(
    lab: &Arc<FaultContext>,
    cmd: &str,
    fault: Fault,
    layer: FaultLayer,
    duration: FaultDuration,
) -> Result<FaultReport, LabError> {
    let ensemble = &lab.ensemble;
    let links = Vec::from_iter(layer.links.iter().map(|(ends, _)| *ends));
    let coverage = check_coverage(ensemble, &links)?;

    let begin = now_us();
    let (replaced, applied_at) = lab.board.inject(&*ensemble.net, layer);
    let at_us = applied_at.await?;
    for id in replaced {
        ensemble.mark_fault_healed(at_us, &id);
    }

    let mut report = fault_report(ensemble, cmd, fault.fault.clone(), fault.links.clone());
    report.effective_us = at_us.saturating_sub(begin);
    report.id = Some(fault.id.clone());
    report.notes.extend(coverage.note);
    report.has_only_unused_links = coverage.has_only_unused_links;
    let id = fault.id.clone();
    ensemble.register_active_fault(at_us, fault);

    if let Some(for_ms) = duration.for_ms {
        let lab = Arc::clone(lab);
        let healer = tokio::spawn(async move {
            sleep(Duration::from_millis(for_ms)).await;
            // The fault may have been healed already.
            if !lab.board.contains(&id) {
                return None;
            }
            Some(heal::heal_scope(&lab, &HealScope::One(id), duration.wait).await)
        });
        if duration.wait {
            // The task cannot panic, and is cancelled only when the supervisor exits.
            report.healed = healer.await.ok().flatten().transpose()?;
            report.exit = report
                .healed
                .as_ref()
                .map_or(Exit::Ok, |healed| healed.exit);
        }
    }
    Ok(report)
}

/// Removes the fault settings of links. Partitions stay.
///
/// # Errors
/// Fails if a selector matches no link, or the network has no emulated links.
pub async fn reset(lab: &FaultContext, selectors: &[String]) -> Result<FaultReport, LabError> {
    let ensemble = &lab.ensemble;
    emulator(ensemble)?;
    let links = SelectorResolver::new(ensemble, selectors)
        .await
        .all_links(selectors)?;
    let begin = now_us();
    let healed = lab.board.remove_link_settings(&*ensemble.net, &links);
    let (at_us, _, _) = record_healed(ensemble, healed).await?;
    let what = format!("link reset {}", selectors.join(" "));
    let mut report = fault_report(ensemble, "link reset", what, link_names(ensemble, &links));
    for fault in ensemble.active_faults() {
        if fault.links.iter().any(|link| report.links.contains(link)) {
            let (id, text) = (&fault.id, &fault.fault);
            "reset".clone_into(&mut report.done);
            report.notes.push(format!(
                "{text} is still active; `zklab heal {id}` removes it"
            ));
        }
    }
    report.effective_us = at_us.saturating_sub(begin);
    Ok(report)
}

/// Waits until a heal takes effect and records it. Returns its time, the ids of the removed or
/// reduced faults, and the reopened links between servers.
///
/// # Errors
/// Fails if the emulator has stopped.
pub async fn record_healed(
    lab: &Ensemble,
    healed: HealOutcome,
) -> Result<(u64, Vec<String>, Vec<LinkEnds>), LabError> {
    let at_us = healed.in_force.await?;
    let mut ids = healed.gone;
    for id in &ids {
        lab.mark_fault_healed(at_us, id);
    }
    for (id, links) in healed.smaller {
        lab.set_fault_links(at_us, &id, link_names(lab, &links));
        ids.push(id);
    }
    // Only servers send packets regularly, so only their links are watched for the first one.
    let between_servers = |(from, to): &LinkEnds| (*from).max(*to) < FIRST_NON_NODE_ENDPOINT;
    let opened = healed.opened.into_iter().filter(between_servers);
    Ok((at_us, ids, opened.collect()))
}

/// Returns the current settings and traffic counters of links.
///
/// # Errors
/// Fails if a selector matches no link, or the network has no emulated links.
pub async fn link_status_report(
    lab: &FaultContext,
    selectors: &[String],
) -> Result<LinksReport, LabError> {
    let ensemble = &lab.ensemble;
    let emulator = emulator(ensemble)?;
    let matrix = emulator.matrix();
    let links = if selectors.is_empty() {
        let slots = ensemble.slots();
        let apps: Vec<usize> = ensemble.apps.iter().map(|app| app.place).collect();
        let mut links = partition::between_all(&slots);
        links.extend(partition::between(&apps, &slots));
        links
    } else {
        SelectorResolver::new(ensemble, selectors)
            .await
            .all_links(selectors)?
    };

    Ok(LinksReport {
        links: links
            .into_iter()
            .map(|(from, to)| LinkReport {
                v: 1,
                link: format!("{}>{}", ensemble.slot_name(from), ensemble.slot_name(to)),
                faults: *matrix.link(from, to),
                traffic: emulator.traffic(from, to),
            })
            .collect(),
    })
}

/// Returns the nodes that a fault on these links is attributed to, sorted by id.
pub(super) fn endpoint_nodes(lab: &Ensemble, links: &[LinkEnds]) -> Vec<NodeId> {
    targeted_nodes(&lab.ids(), links)
}

/// Returns the nodes whose links to all other nodes are affected, if that accounts for every link.
/// Otherwise returns the nodes at either end of a link.
fn targeted_nodes(nodes: &[NodeId], links: &[LinkEnds]) -> Vec<NodeId> {
    let is_end = |id: &NodeId, (from, to): &LinkEnds| [*from, *to].contains(&id.index());
    let are_linked =
        |a: &NodeId, b: &NodeId| links.iter().any(|link| is_end(a, link) && is_end(b, link));
    let all = || nodes.iter().copied();
    let targets: Vec<_> = all()
        .filter(|id| nodes.iter().all(|other| are_linked(id, other)))
        .collect();
    if links
        .iter()
        .all(|link| targets.iter().any(|id| is_end(id, link)))
    {
        return targets;
    }
    all()
        .filter(|id| links.iter().any(|link| is_end(id, link)))
        .collect()
}

pub(super) fn fault_report(
    lab: &Ensemble,
    cmd: &str,
    what: String,
    links: Vec<String>,
) -> FaultReport {
    // The total counts the links among all nodes and any applications or clients that are named.
    let ends = links.iter().flat_map(|link| link.split('>'));
    let others: BTreeSet<usize> = ends.filter_map(|name| lab.client_slot(name)).collect();
    let count = lab.ids().len() + others.len();
    FaultReport {
        v: 1,
        cmd: cmd.to_owned(),
        lab: lab.spec.name.clone(),
        id: None,
        what,
        done: "set".to_owned(),
        links,
        isolated: Vec::new(),
        of: count * (count - 1),
        effective_us: 0,
        notes: Vec::new(),
        has_only_unused_links: false,
        healed: None,
        exit: Exit::Ok,
    }
}

/// Creates the link fault set of a new lab, and applies `profile` as the links' base settings.
///
/// # Errors
/// Fails if a profile is given but the network has no emulated links.
pub fn new_link_fault_set(
    lab: &Ensemble,
    seed: u64,
    profile: Option<&LinkProfile>,
) -> Result<LinkFaultSet, LabError> {
    let links = lab
        .net
        .links()
        .map(|links| LinkMatrix::clone(&links.matrix()));
    let mut base = links.unwrap_or_else(|| LinkMatrix::fault_free(lab.ids().len()));
    let Some(profile) = profile else {
        // Invert the seed to get a random stream that differs from those of the links.
        return Ok(LinkFaultSet::new(base, !seed));
    };
    profile.apply(&mut base, |_, _| true);
    for (from, to) in base.pairs() {
        lab.net.kind().check_faults(base.link(from, to))?;
    }
    let first = base.clone();
    // No need to wait: this takes effect before the servers start.
    drop(emulator(lab)?.change_links(move |matrix| *matrix = first));
    Ok(LinkFaultSet::new(base, !seed))
}

/// Applies the active faults to the links of a node that was just added, and records that.
pub(crate) fn extend_active_faults(lab: &FaultContext, node: NodeId) {
    let ensemble = &lab.ensemble;
    for (id, links) in lab.board.extend_faults_to(&*ensemble.net, node) {
        ensemble.set_fault_links(now_us(), &id, link_names(ensemble, &links));
    }
}

/// Blocks all links of a node, including those to clients, to simulate a host failure.
///
/// # Errors
/// Fails if the emulator has stopped.
pub(super) async fn cut_links_for_host_failure(
    lab: &FaultContext,
    id: NodeId,
    fault: &mut Fault,
) -> Result<(), LabError> {
    let ensemble = &lab.ensemble;
    let mut others = ensemble.slots();
    others.extend(ensemble.apps.iter().map(|app| app.place));
    fault.links = link_names(ensemble, &partition::between(&[id.index()], &others));
    others.push(HOST_CLIENTS_ENDPOINT);
    let links = partition::between(&[id.index()], &others);
    let effect = LinkEffect::Block(PartitionStyle::Drop, ClientScope::Include);
    let mut layer = FaultLayer::new(fault.id.clone(), &links, effect);
    layer.later_links = partition::between(&[id.index()], &[LATER_NODE]);
    layer.clients = vec![(id, ForwardState::Gone)];
    let (_, applied_at) = lab.board.inject(&*ensemble.net, layer);
    applied_at.await?;
    Ok(())
}

/// Validates link selectors. Endpoints may also be applications, `apps` or `clients`.
pub(super) fn validate_links(
    selectors: &[&str],
    options: &StepOptions,
    node_count: u8,
) -> Result<Vec<String>, StepParseError> {
    for word in selectors {
        for end in word.split([':', '>', ',']).map(str::trim) {
            let is_all_apps = end == ALL_APPS_SELECTOR && !options.apps.is_empty();
            if end != HOST_CLIENTS_SELECTOR && !options.has_app(end) && !is_all_apps {
                validate_node(end, node_count)?;
            }
        }
    }
    Ok(selectors.iter().map(|word| (*word).to_owned()).collect())
}

/// Parses `LINKS RATE`, which is short for the step `link LINKS rate RATE`.
fn parse_throttle_step(
    words: &[&str],
    options: &StepOptions,
    node_count: u8,
) -> Result<ParsedStep, StepParseError> {
    const EXAMPLE: &str = "throttle leader 64kbit";
    let Some((rate, links @ [_, ..])) = words.split_last() else {
        return Err(StepParseError::new("\"throttle\" needs a link and a rate").hint(EXAMPLE));
    };
    change::parse_rate(rate).map_err(|cause| StepParseError::new(cause).hint(EXAMPLE))?;
    validate_links(links, options, node_count)?;
    parse_step(&[links, &["rate", *rate]].concat(), options, node_count)
}

fn parse_step(
    words: &[&str],
    options: &StepOptions,
    node_count: u8,
) -> Result<ParsedStep, StepParseError> {
    let words = words.strip_prefix(&["set"]).unwrap_or(words);
    if let Some(links) = words.strip_prefix(&["reset"]) {
        let links = if links.is_empty() { &["all"] } else { links };
        let links = validate_links(links, options, node_count)?;
        return Ok(ParsedStep {
            request: Request::Network(NetworkRequest::LinkReset { links }),
            needs: RequiredLabFeatures::emulated_links_only(),
            lasts_us: 0,
        });
    }

    let keys = link_keys();
    let first = words
        .iter()
        .position(|word| keys.contains(word) && !(*word == "trace" && options.has_app(word)));
    let (links, settings) = words.split_at(first.unwrap_or(words.len()));
    let links = validate_links(links, options, node_count)?;
    if links.is_empty() {
        return Err(
            StepParseError::new("\"link\" needs a link").hint("link n1:n2 delay 20ms loss 1%")
        );
    }

    let (profile, settings) = match settings {
        ["profile", name, rest @ ..] => {
            let found = LinkProfile::open(&word_to_path(name))
                .map_err(|failure| StepParseError::new(failure.cause))?;
            (Some(Box::new(found)), rest)
        }
        settings => (None, settings),
    };
    let (trace, settings) = match settings {
        ["trace", file, rest @ ..] => {
            let found = LinkSettingsTrace::open(word_to_path(file).as_ref());
            (Some(found.map_err(StepParseError::from_lab_error)?), rest)
        }
        settings => (None, settings),
    };
    let change = parse_link_change(settings)?;
    if change.is_empty() && profile.is_none() && trace.is_none() {
        return Err(StepParseError::new("\"link\" needs at least one setting")
            .hint("link n1:n2 delay 20ms loss 1%"));
    }

    Ok(ParsedStep {
        request: Request::Network(NetworkRequest::LinkSet {
            links,
            change,
            profile,
            trace,
            for_ms: options.for_us.map(us_to_ms_ceil),
            wait: false,
        }),
        needs: RequiredLabFeatures::emulated_links_only(),
        lasts_us: options.for_us.unwrap_or(0),
    })
}

/// Parses link settings such as `delay 20ms loss 1%`.
fn parse_link_change(words: &[&str]) -> Result<LinkChange, StepParseError> {
    let mut change = LinkChange::default();
    for pair in words.chunks(2) {
        let [key, value] = pair else {
            return Err(StepParseError::new(format!("{:?} has no value", pair[0])));
        };
        let Some(setting) = LINK_SETTINGS.iter().find(|setting| setting.name == *key) else {
            return Err(StepParseError::unknown_token(
                "link setting",
                key,
                &link_keys(),
            ));
        };
        setting
            .kind
            .parse_into(&mut change, value, |text| Unit::Time.parse(text))
            .map_err(StepParseError::new)?;
    }

    let mut link = LinkFaults::default();
    change.apply(&mut link);
    link.check().map_err(StepParseError::new)?;
    Ok(change)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_on_the_links_of_some_nodes_targets_only_those() {
        let all = [0, 1, 2, 3, 4];
        let targets = |links: Vec<LinkEnds>| -> Vec<usize> {
            let nodes = targeted_nodes(&all.map(NodeId::from_index), &links);
            nodes.iter().map(|id| id.index()).collect()
        };
        for node in all {
            assert_eq!(targets(partition::between(&[node], &all)), [node]);
            assert_eq!(targets(partition::one_way(&all, &[node])), [node]);
            assert_eq!(targets(vec![(HOST_CLIENTS_ENDPOINT, node)]), [node]);
        }
        assert_eq!(targets(partition::between(&[1, 3], &all)), [1, 3]);
        assert_eq!(targets(partition::between(&[0], &[2])), [0, 2]);
        assert_eq!(targets(partition::between(&[0, 1], &[2, 3, 4])), all);
        assert_eq!(targets(partition::between_all(&all)), all);
    }
}
