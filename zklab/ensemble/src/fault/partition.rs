//! The `partition` fault: blocks the links between groups of nodes.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use zkd_proto::prng::Prng;
use zklab_base::error::{Exit, LabError, closest_match};
use zklab_base::event::{EventSource, FaultKind, LabEventKind};
use zklab_base::id::NodeId;
use zklab_net::links::matrix::{FIRST_NON_NODE_ENDPOINT, HOST_CLIENTS_ENDPOINT};

use super::amount::Unit;
use super::description::{action_of, describe};
use super::links::active::{FaultLayer, LinkEffect};
use super::links::applications::describe_remaining_links;
use super::links::partition::{self, LATER_NODE, LinkEnds};
// These items were released in this module.
#[doc(hidden)]
pub use super::links::partition::{
    PARTITION_KIND_NAMES, between, bridge_partition_links, draw_flap_delay_ms, one_way,
    random_half, ring_partition_links,
};
use super::links::selector::{SelectorResolver, link_names};
use super::links::{ClientScope, PartitionStyle};
use super::network::{
    FaultDuration, FaultReport, NetworkRequest, emulator, endpoint_nodes, fault_report, inject,
    validate_links,
};
use super::step_parser::{
    FaultDescriptor, ParsedStep, RequiredLabFeatures, StepOptions, StepParseError, us_to_ms_ceil,
    validate_nodes,
};
use super::{FaultContext, Request};
use crate::cluster::target::Target;
use crate::cluster::{Ensemble, select};

/// Entry of `partition` in the fault table. A step may omit `partition` before the kind.
pub(super) const DESCRIPTOR: FaultDescriptor = FaultDescriptor {
    verbs: &[
        "partition",
        "majority",
        "minority",
        "halves",
        "isolate",
        "leader",
        "bridge",
        "ring",
        "one-way",
        "cut",
        "flap",
        FIREWALL,
    ],
    how: &[],
    random: Some("partition"),
    sort: Some("net"),
    chaos: r#"  { kind = "partition", do = ["halves", "isolate leader", "isolate", "bridge", "ring", "one-way", "majority", "minority"], style = ["drop", "jam"], weight = 4 },
"#,
    step: |words, options, count| {
        parse_step(
            words.strip_prefix(&["partition"]).unwrap_or(words),
            options,
            count,
        )
    },
};

/// Name of the partition kind that is repeatedly switched on and off.
const FLAP: &str = "flap";
/// Name of the partition kind in which a node can connect to the others, but not the reverse.
pub const FIREWALL: &str = "firewall";

/// Default mean time from one cut of a flapping partition to the next, in milliseconds.
pub const FLAP_PERIOD_MS: u64 = 1000;

/// The partition kinds that are suggested for an unknown one.
const SUGGESTED_PARTITION_KINDS: [&str; 10] = [
    "majority", "minority", "halves", "isolate", "bridge", "ring", "one-way", "cut", "flap",
    FIREWALL,
];

/// Request to inject a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartitionRequest {
    /// The partition kind and its arguments, such as `isolate leader`.
    pub words: Vec<String>,
    /// How packets on the affected links are treated.
    pub style: PartitionStyle,
    /// Whether client traffic is affected too.
    #[serde(default)]
    pub clients: ClientScope,
    /// For `flap`: mean time from one cut to the next, in milliseconds.
    #[serde(default)]
    pub period_ms: Option<u64>,
    /// Heal the partition after this many milliseconds.
    pub for_ms: Option<u64>,
    /// Respond only when the partition is healed and every running voter is serving.
    pub wait: bool,
}

/// Injects a partition. If it would block no link, injects nothing and reports [`Exit::Missed`].
///
/// # Errors
/// Fails if the kind is unknown, a selector matches no node, or the network has no emulated links.
pub async fn partition(
    lab: &Arc<FaultContext>,
    request: &PartitionRequest,
) -> Result<FaultReport, LabError> {
    let ensemble = &lab.ensemble;
    emulator(ensemble)?;
    let mut plan = resolve_partition(lab, &request.words, request.clients).await?;
    check_options(request)?;
    if plan.brief == FIREWALL || request.clients == ClientScope::Exclude {
        // These block the quorum and election ports, which only servers use.
        (plan.links).retain(|(from, to)| *from.max(to) < FIRST_NON_NODE_ENDPOINT);
    }

    let nodes: Vec<NodeId> = if plan.isolated_slots.is_empty() {
        endpoint_nodes(ensemble, &plan.links)
    } else {
        plan.isolated_servers().collect()
    };
    let description = plan.describe(ensemble, request, &nodes);
    let blocks_clients =
        request.clients == ClientScope::Include && plan.isolated_servers().count() > 0;
    if plan.links.is_empty() && !blocks_clients {
        let mut report = fault_report(ensemble, "partition", description, Vec::new());
        report.done = request.style.past_tense().to_owned();
        report.exit = Exit::Missed;
        return Ok(report);
    }

    let fault = ensemble
        .new_fault(FaultKind::Partition, description)
        .brief(plan.brief)
        .on_nodes(nodes)
        .on_links(link_names(ensemble, &plan.links));

    let effect = match plan.brief {
        FIREWALL => LinkEffect::Firewall,
        _ => LinkEffect::Block(request.style, request.clients),
    };
    let mut layer = FaultLayer::new(fault.id.clone(), &plan.links, effect);
    layer.later_links.clone_from(&plan.later_links);
    if request.clients == ClientScope::Include {
        layer.clients = plan
            .isolated_servers()
            .map(|id| (id, request.style.forward_state()))
            .collect();
    }

    if plan.brief == FLAP {
        let period_ms = request.period_ms.unwrap_or(FLAP_PERIOD_MS);
        let prng = lab.board.with_prng(Prng::fork);
        tokio::spawn(toggle_until_healed(
            Arc::clone(lab),
            fault.id.clone(),
            period_ms,
            prng,
        ));
    }

    let duration = FaultDuration {
        for_ms: request.for_ms,
        wait: request.wait,
    };
    let mut report = inject(lab, "partition", fault, layer, duration).await?;
    report.done = request.style.past_tense().to_owned();
    report.isolated = plan.isolated_by_role(ensemble, &request.words);
    let remaining = describe_remaining_links(ensemble, &plan.isolated_slots, &plan.links);
    report.notes.extend(remaining.into_iter().chain(plan.note));
    Ok(report)
}

/// Rejects an option that the partition's kind or style does not support.
fn check_options(request: &PartitionRequest) -> Result<(), LabError> {
    let kind = request.words.first().map_or("", String::as_str);
    if request.period_ms.is_some() && kind != FLAP {
        return Err(LabError::usage(format!(
            "a period applies only to flap, not to {:?}",
            request.words.join(" ")
        )));
    }

    let has_options =
        request.style != PartitionStyle::Drop || request.clients != ClientScope::Between;
    if kind == FIREWALL && has_options {
        return Err(LabError::usage(
            "firewall accepts neither --style nor --clients",
        ));
    }

    let option = match request.clients {
        ClientScope::Between => return Ok(()),
        ClientScope::Include => "include",
        ClientScope::Exclude => "exclude",
    };
    if request.style == PartitionStyle::Slow {
        return Err(LabError::usage(format!(
            "--clients {option} cannot be combined with --style slow"
        ))
        .hint("use the style drop, jam or reset"));
    }

    let names_link = request.words.iter().any(|word| word.contains([':', '>']));
    if request.clients == ClientScope::Include && (names_link || matches!(kind, "bridge" | "ring"))
    {
        return Err(LabError::usage(format!(
            "--clients include needs a partition that isolates nodes, which {:?} does not",
            request.words.join(" ")
        ))
        .hint("use majority, minority, halves, isolate NODE…, leader or flap NODE"));
    }
    Ok(())
}

/// Toggles a partition at random intervals until it is healed.
async fn toggle_until_healed(lab: Arc<FaultContext>, id: String, period_ms: u64, mut prng: Prng) {
    let mut is_on = true;
    loop {
        sleep(Duration::from_millis(draw_flap_delay_ms(
            period_ms, &mut prng,
        )))
        .await;
        is_on = !is_on;
        let net = &*lab.ensemble.net;
        let Some(applied_at) = lab.board.modify(net, &id, |layer| layer.is_on = is_on) else {
            return;
        };
        let Ok(at_us) = applied_at.await else {
            return;
        };
        let kind = LabEventKind::FaultFlipped {
            id: id.clone(),
            on: is_on,
        };
        lab.ensemble
            .journal
            .push(at_us, None, EventSource::Fault, kind);
        lab.ensemble.record_cut_links(at_us);
    }
}

/// A partition whose nodes and links have been resolved, before it is injected.
#[derive(Debug)]
struct PartitionPlan {
    /// Short label for the affected nodes, such as `isolated`.
    brief: &'static str,
    /// Network slots of the isolated side; empty if the partition has no two sides.
    isolated_slots: Vec<usize>,
    /// The links to block.
    links: Vec<LinkEnds>,
    /// The links to block for a node that is added later.
    later_links: Vec<LinkEnds>,
    /// Explanation of how the arguments were read.
    note: Option<String>,
}

impl PartitionPlan {
    /// Returns the fault's description, with the isolated side or else with `nodes`.
    fn describe(&self, lab: &Ensemble, request: &PartitionRequest, nodes: &[NodeId]) -> String {
        let isolated = Vec::from_iter(self.isolated_slots.iter().map(|slot| lab.slot_name(*slot)));
        let lists_nodes = select::split(&request.words).all(|name| name.parse::<NodeId>().is_ok());
        let request = Request::Network(NetworkRequest::Partition(request.clone()));
        match isolated[..] {
            _ if lists_nodes => action_of(&request).unwrap_or_default(),
            [] => describe(&request, nodes),
            _ => describe(&request, &isolated),
        }
    }

    /// Returns the names on the isolated side, if the plan only isolates them and `words` do not
    /// list them.
    fn isolated_by_role(&self, lab: &Ensemble, words: &[String]) -> Vec<String> {
        let mut names = Vec::from_iter(self.isolated_slots.iter().map(|slot| lab.slot_name(*slot)));
        let kind = words.first().map_or("", String::as_str);
        let is_isolation = ["isolate", "leader", "majority", "minority", "halves"].contains(&kind);
        if !is_isolation || names.iter().all(|name| words.contains(name)) {
            names.clear();
        }
        names
    }

    /// Returns the servers on the isolated side.
    fn isolated_servers(&self) -> impl Iterator<Item = NodeId> {
        let targets = self.isolated_slots.iter().copied().map(Target::from_slot);
        targets.filter_map(Target::node)
    }
}

/// Resolves a partition kind and its arguments to an isolated group and links.
async fn resolve_partition(
    lab: &FaultContext,
    words: &[String],
    clients: ClientScope,
) -> Result<PartitionPlan, LabError> {
    let ensemble = &lab.ensemble;
    let kind = words.first().map_or("", String::as_str);
    let slots = ensemble.slots();
    let count = slots.len();
    let selectors: Vec<String> = match kind {
        "isolate" | "one-way" | "cut" | FLAP | FIREWALL => words[1..].to_vec(),
        "majority" => vec!["minority".to_owned()],
        "minority" | "leader" => vec!["leader".to_owned()],
        _ if is_list_of_groups(words) => return groups_plan(ensemble, words, clients).await,
        _ => Vec::new(),
    };
    let names = SelectorResolver::new(ensemble, &selectors).await;

    let without_sides = |brief, later_links, links| PartitionPlan {
        brief,
        isolated_slots: Vec::new(),
        later_links,
        note: None,
        links,
    };
    let on_links = |brief, link| {
        let links = names.links(link)?;
        Ok(without_sides(brief, names.later_links(&selectors)?, links))
    };

    let (brief, group) = match (kind, &words[1.min(words.len())..]) {
        ("halves", []) => (
            "cut off",
            lab.board.with_prng(|prng| {
                let half = random_half(count, prng);
                half.into_iter().map(|n| slots[n]).collect()
            }),
        ),
        ("bridge" | "ring", []) => {
            let (brief, links) = lab.board.with_prng(|prng| match kind {
                "ring" => ("ring", ring_partition_links(count, prng)),
                _ => ("bridge", bridge_partition_links(count, prng)),
            });
            let links = partition::map_to_slots(&slots, links);
            // A new node must reach the leader.
            let model = ensemble
                .serving_leader()
                .map_or(slots[0], |(id, _)| id.index());
            return Ok(without_sides(
                brief,
                partition::later_links_like(model, &links),
                links,
            ));
        }
        ("one-way", [link]) if link.contains('>') => return on_links("one-way", link),
        ("cut", [link]) if link.contains(['>', ':']) => return on_links("cut", link),
        (FLAP, [link]) if link.contains(['>', ':']) => return on_links(FLAP, link),
        (FIREWALL, [node]) => return Ok(firewall_plan(ensemble, names.slots_matching(node)?)),
        (FLAP, [node]) => (FLAP, names.slots_matching(node)?),
        // The leader stays with the majority.
        ("majority", []) => ("cut off", names.slots_matching("minority")?),
        // The leader is isolated with the largest group that is not a quorum.
        ("minority", []) => ("cut off", minority_with_leader(ensemble, &names)?),
        ("leader", []) => ("isolated", names.slots_matching("leader")?),
        ("isolate", [_, ..]) => {
            let targets = names.targets(&selectors)?;
            ("isolated", targets.into_iter().map(Target::slot).collect())
        }
        _ => return Err(unknown_kind(words)),
    };
    Ok(isolation_plan(ensemble, brief, &[group], clients))
}

/// Returns the plan that cuts each group off from all other nodes, including those added later.
fn isolation_plan(
    lab: &Ensemble,
    brief: &'static str,
    groups: &[Vec<usize>],
    clients: ClientScope,
) -> PartitionPlan {
    let isolated_slots = groups.concat();
    let mut links = Vec::new();
    let mut others = other_side(lab, &isolated_slots, clients);
    for group in groups {
        links.extend(between(group, &others));
        others.extend(group);
    }

    // Only with namespaces do the outside clients reach an application over a link.
    if clients == ClientScope::Include
        && lab.net.kind().has_namespaces()
        && !isolated_slots.contains(&HOST_CLIENTS_ENDPOINT)
    {
        let apps = lab.apps.iter().map(|app| app.place);
        let apps = Vec::from_iter(apps.filter(|app| isolated_slots.contains(app)));
        links.extend(between(&apps, &[HOST_CLIENTS_ENDPOINT]));
    }

    PartitionPlan {
        brief,
        links,
        later_links: between(&isolated_slots, &[LATER_NODE]),
        isolated_slots,
        note: None,
    }
}

/// Returns true if the words are groups of nodes, such as `n1,n2 n3`, and not a kind of partition.
pub fn is_list_of_groups(words: &[impl AsRef<str>]) -> bool {
    words
        .first()
        .map(AsRef::as_ref)
        .is_some_and(|first| first.contains(',') || first.parse::<NodeId>().is_ok())
}

/// Returns the plan that separates the listed groups, and the nodes that are in none. The largest
/// group gets the nodes that are added later, and the others count as cut off.
async fn groups_plan(
    lab: &Ensemble,
    words: &[String],
    clients: ClientScope,
) -> Result<PartitionPlan, LabError> {
    let names = SelectorResolver::new(lab, words).await;
    let mut groups: Vec<Vec<usize>> = Vec::new();
    for word in words {
        let group = names.slots_matching(word)?;
        if let Some(slot) = groups.iter().flatten().find(|slot| group.contains(slot)) {
            let cause = format!("{} is in two groups of the partition", lab.slot_name(*slot));
            return Err(LabError::usage(cause).hint("list each node once: n1,n2 n3,n4,n5"));
        }
        groups.push(group);
    }

    let rest = partition::complement(&lab.slots(), &groups.concat());
    let note = (groups.len() > 1 && !rest.is_empty()).then(|| {
        let names = Vec::from_iter(rest.iter().map(|slot| lab.slot_name(*slot))).join(",");
        format!("each argument is one side, and {names} is another; `cut A:B` cuts a single link")
    });

    groups.push(rest);
    groups.sort_by_key(Vec::len);
    let largest = groups.pop().unwrap_or_default();
    let mut plan = isolation_plan(lab, "cut off", &groups, clients);

    // Applications and `clients` may be listed in the largest group too.
    let mut others = between(&plan.isolated_slots, &largest);
    others.retain(|link| !plan.links.contains(link));
    plan.links.extend(others);
    Ok(PartitionPlan { note, ..plan })
}

/// Returns the plan that blocks new connections from all other servers to `group`.
fn firewall_plan(lab: &Ensemble, group: Vec<usize>) -> PartitionPlan {
    PartitionPlan {
        brief: FIREWALL,
        links: one_way(&lab.slots(), &group),
        later_links: one_way(&[LATER_NODE], &group),
        isolated_slots: group,
        note: None,
    }
}

/// Returns the other side of the partition: the remaining servers, and the applications if clients
/// are included.
fn other_side(lab: &Ensemble, group: &[usize], clients: ClientScope) -> Vec<usize> {
    let mut others = partition::complement(&lab.slots(), group);
    if clients == ClientScope::Include {
        let apps = lab.apps.iter().map(|app| app.place);
        others.extend(apps.filter(|place| !group.contains(place)));
    }
    others
}

/// Returns a minority of the voters that includes the leader.
fn minority_with_leader(
    lab: &Ensemble,
    names: &SelectorResolver<'_>,
) -> Result<Vec<usize>, LabError> {
    let mut group = names.slots_matching("leader")?;
    let voters = lab.voters().into_iter().map(NodeId::index);
    let others: Vec<usize> = voters.filter(|n| !group.contains(n)).collect();
    let total = others.len() + group.len();
    let minority = total - lab.quorum_size();
    group.extend(others.into_iter().take(minority.saturating_sub(1)));
    Ok(group)
}

fn unknown_kind(words: &[String]) -> LabError {
    let kind = words.first().map_or("", String::as_str);
    let all = PARTITION_KIND_NAMES
        .iter()
        .copied()
        .chain(["one-way", "cut", FLAP, FIREWALL]);
    let guess = closest_match(kind, all)
        .map(|word| match word == kind {
            true => format!("; {kind} takes other arguments"),
            false => format!("; did you mean {word}?"),
        })
        .unwrap_or_default();
    LabError::usage(format!("unknown partition {:?}{guess}", words.join(" "))).hint(
        "majority, minority, halves, isolate NODE…, leader, bridge, ring, one-way A>B, cut A:B, \
         firewall NODE, flap NODE|A:B, or groups such as n1,n2 n3,n4,n5",
    )
}

/// Parses a partition style.
///
/// # Errors
/// Fails if the style is unknown.
pub fn parse_style(word: &str) -> Result<PartitionStyle, String> {
    match word {
        "drop" => Ok(PartitionStyle::Drop),
        "jam" => Ok(PartitionStyle::Jam),
        "slow" => Ok(PartitionStyle::Slow),
        "reset" => Ok(PartitionStyle::Reset),
        _ => Err(format!("expected drop, jam, slow or reset, got {word:?}")),
    }
}

fn style_option(options: &StepOptions) -> Result<PartitionStyle, StepParseError> {
    options
        .style
        .as_deref()
        .map_or(Ok(PartitionStyle::Drop), parse_style)
        .map_err(StepParseError::new)
}

fn parse_step(
    words: &[&str],
    options: &StepOptions,
    node_count: u8,
) -> Result<ParsedStep, StepParseError> {
    let (words, clients) = match words {
        [words @ .., "clients", "include"] => (words, ClientScope::Include),
        [words @ .., "clients", "exclude"] => (words, ClientScope::Exclude),
        [.., "clients", word] => {
            let known = ["include", "exclude"];
            return Err(StepParseError::unknown_token(
                "value for clients",
                word,
                &known,
            ));
        }
        words => (words, ClientScope::Between),
    };
    let (words, period_ms) = match words {
        [words @ .., "period", time] if words.first() == Some(&"flap") => {
            let us = Unit::Time.parse(time).map_err(StepParseError::new)?;
            (words, Some(us_to_ms_ceil(us)))
        }
        words => (words, None),
    };

    let Some((kind, rest)) = words.split_first() else {
        return Err(StepParseError::new("\"partition\" needs a kind").hint(
            "majority, minority, halves, isolate NODE, leader, bridge, ring, one-way A>B, flap \
             NODE",
        ));
    };
    validate_arguments(kind, rest, options, node_count)?;

    let request = PartitionRequest {
        words: words.iter().map(|word| (*word).to_owned()).collect(),
        style: style_option(options)?,
        clients,
        period_ms,
        for_ms: options.for_us.map(us_to_ms_ceil),
        wait: false,
    };
    check_options(&request).map_err(StepParseError::from_lab_error)?;
    Ok(ParsedStep {
        request: Request::Network(NetworkRequest::Partition(request)),
        needs: RequiredLabFeatures::emulated_links_only(),
        lasts_us: options.for_us.unwrap_or(0),
    })
}

/// Validates the nodes or links that follow the kind of a partition in a step.
fn validate_arguments(
    kind: &str,
    rest: &[&str],
    options: &StepOptions,
    node_count: u8,
) -> Result<(), StepParseError> {
    match (kind, rest) {
        (FIREWALL, [_]) => drop(validate_nodes(rest, node_count)?),
        (FIREWALL, _) => {
            return Err(StepParseError::new("\"firewall\" needs one node").hint("firewall n3"));
        }
        ("isolate", [_, ..]) if !rest.concat().contains([':', '>']) => {
            drop(validate_links(rest, options, node_count)?)
        }
        ("one-way", [link]) if link.contains('>') => {
            drop(validate_links(rest, options, node_count)?)
        }
        ("cut", [link]) if link.contains([':', '>']) => {
            drop(validate_links(rest, options, node_count)?)
        }
        ("flap", [link]) => drop(validate_links(&[*link], options, node_count)?),
        ("flap", _) => {
            return Err(
                StepParseError::new("\"flap\" needs a node or a link").hint("flap n1 period 1s")
            );
        }
        ("isolate", _) => return Err(StepParseError::new("\"isolate\" needs a node")),
        ("cut", _) => {
            return Err(StepParseError::new("\"cut\" needs a link").hint("cut n1:n2"));
        }
        ("one-way", _) => {
            return Err(
                StepParseError::new("\"one-way\" needs a direction").hint("one-way leader>n2")
            );
        }
        ("majority" | "minority" | "halves" | "leader" | "bridge" | "ring", []) => {}
        ("majority" | "minority" | "halves" | "leader" | "bridge" | "ring", [word, ..]) => {
            return Err(StepParseError::new(format!(
                "{kind:?} does not accept {word:?}"
            )));
        }
        _ if is_list_of_groups(&[kind]) => drop(validate_links(
            &[&[kind], rest].concat(),
            options,
            node_count,
        )?),
        _ => {
            let known = &SUGGESTED_PARTITION_KINDS;
            return Err(StepParseError::unknown_token("partition", kind, known));
        }
    }
    Ok(())
}
