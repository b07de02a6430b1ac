//! The `partition` fault: blocks the links between groups of nodes.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use zkd_proto::prng::Prng;
use zklab_base::error::{Exit, LabError, closest_match};
use zklab_base::event::{EventSource, FaultKind, LabEventKind};
use zklab_base::id::NodeId;
use zklab_net::links::matrix::{FIRST_NON_NODE_ENDPOINT, HOST_CLIENTS_ENDPOINT};

use super::context::FaultContext;
use super::definition::{FaultDefinition, FaultProperties, describe};
use super::description::ActionText;
use super::link_injection::{FaultReport, fault_report, inject};
use super::links::active::{FaultLayer, LinkEffect};
use super::links::applications::describe_remaining_links;
use super::links::partition::{
    self, LATER_NODE, LinkEnds, PARTITION_KIND_NAMES, between, bridge_partition_links,
    draw_flap_delay_ms, one_way, random_half, ring_partition_links,
};
use super::links::selector::{SelectorResolver, link_names};
use super::links::{ClientScope, PartitionStyle, emulator};
use super::network::endpoint_nodes;
use super::options::parse_millis;
use super::owner::{FindOwner, OwnerArg};
use super::shape::{LabShape, unknown_name};
use super::timer::FaultDuration;
use crate::cluster::target::Target;
use crate::cluster::{Ensemble, select};

/// The kinds of partition that are also commands. The others are nouns, and a command such as
/// `zklab leader` must not cut a link.
pub const PARTITION_VERBS: [&str; 5] = ["isolate", "cut", "one-way", "flap", "firewall"];

/// The kinds of partition that only a step may use without the word `partition`.
pub(super) const PARTITION_NOUNS: [&str; 6] =
    ["majority", "minority", "halves", "leader", "bridge", "ring"];

/// Name of the partition kind that is repeatedly switched on and off.
const FLAP: &str = "flap";
/// Name of the partition kind in which a node can connect to the others, but not the reverse.
pub const FIREWALL: &str = "firewall";

/// Default mean time from one cut of a flapping partition to the next, in milliseconds.
pub const FLAP_PERIOD_MS: u64 = 1000;

/// Arguments of `zklab partition`.
#[derive(Debug, Args)]
#[command(after_help = "Kinds:\
    \n  majority        cut off a minority; the leader stays with the majority\n  \
    minority        cut off a minority that includes the leader\
    \n  halves          split the nodes into two random halves\
    \n  isolate NODE…   cut these nodes or applications off from the (other) servers\
    \n  A,B C,D,E       split the nodes into these groups; any others form one more\
    \n  leader          cut the leader off from the others\
    \n  bridge          split into two halves, with one node connected to both\n  \
    ring            leave each node connected to a different majority\
    \n  one-way 'A>B'   block traffic from A to B\
    \n  cut A:B         block traffic between A and B; `cut web:apps` cuts web off from its peers\
    \n  firewall NODE   block new quorum and election connections to this node\
    \n  flap NODE|A:B   cut and restore a node or link repeatedly, at random times\
    \n\nisolate, cut, one-way, firewall and flap also work without the word `partition`.")]
pub struct PartitionArgs {
    /// The kind of partition, followed by its nodes or roles
    #[arg(required = true, value_name = "KIND")]
    kind: Vec<String>,
    #[command(flatten)]
    owner: OwnerArg,
    /// What happens to packets: drop (discard them), jam (delay them until healed), slow (delay
    /// them by 500 ms) or reset (reset TCP connections, then drop)
    #[arg(long, default_value = "drop", value_parser = parse_style, value_name = "STYLE")]
    style: PartitionStyle,
    /// By default, all traffic between the separated nodes is blocked. Clients still reach every
    /// node, unless they run as a part of a node (`zklab exec`).
    /// include: also cut the isolated nodes or applications off from all clients and applications.
    /// exclude: block only the quorum and election ports, so that clients started with `zklab exec`
    /// reach every node too
    #[arg(long, value_parser = parse_clients, value_name = "include|exclude")]
    clients: Option<ClientScope>,
    /// For flap: mean time between two cuts (default: 1s)
    #[arg(long, value_parser = parse_millis, value_name = "DURATION")]
    period: Option<u64>,
    /// Heal the fault after this time
    #[arg(long = "for", value_parser = parse_millis, value_name = "DURATION")]
    for_ms: Option<u64>,
    /// Wait until the fault is healed and every voter is serving
    #[arg(long, requires = "for_ms")]
    wait: bool,
}

impl PartitionArgs {
    pub(super) fn into_request(
        self,
        find_owner: FindOwner<'_>,
    ) -> Result<PartitionRequest, LabError> {
        Ok(PartitionRequest {
            words: self.owner.add_to(self.kind, find_owner)?,
            style: self.style,
            clients: self.clients.unwrap_or_default(),
            period_ms: self.period,
            for_ms: self.for_ms,
            wait: self.wait,
        })
    }
}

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

impl FaultDefinition for PartitionRequest {
    fn action(&self) -> Option<ActionText> {
        let text = match &self.words[..] {
            [kind, rest @ ..] if PARTITION_VERBS.contains(&kind.as_str()) => {
                ActionText::new(kind, rest)
            }
            words => ActionText::new("partition", words),
        };
        let clients = match self.clients {
            ClientScope::Between => None,
            ClientScope::Include => Some("include"),
            ClientScope::Exclude => Some("exclude"),
        };
        let style = match self.style {
            PartitionStyle::Drop => None,
            PartitionStyle::Jam => Some("jam"),
            PartitionStyle::Slow => Some("slow"),
            PartitionStyle::Reset => Some("reset"),
        };
        let text = text
            .millis("period", self.period_ms)
            .option("clients", clients)
            .option("style", style);
        Some(text.millis("for", self.for_ms))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        let has_kind = !is_list_of_groups(&self.words);
        self.words.iter_mut().skip(usize::from(has_kind)).collect()
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        check_arguments(&self.words, lab)?;
        check_options(self)
    }

    fn properties(&self) -> FaultProperties {
        FaultProperties::of_link_fault(self.for_ms, self.wait)
    }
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
    layer.is_varying = plan.brief == FLAP;
    layer.later_links.clone_from(&plan.later_links);
    if request.clients == ClientScope::Include {
        layer.clients = plan
            .isolated_servers()
            .map(|id| (id, request.style.forward_state()))
            .collect();
    }

    if plan.brief == FLAP {
        let period_ms = request.period_ms.unwrap_or(FLAP_PERIOD_MS);
        let prng = lab.link_faults.with_prng(Prng::fork);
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
        let Some(applied_at) = lab
            .link_faults
            .modify(net, &id, |layer| layer.is_on = is_on)
        else {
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
            .event_log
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
        match isolated[..] {
            _ if lists_nodes => request.action().map(String::from).unwrap_or_default(),
            [] => describe(request, nodes),
            _ => describe(request, &isolated),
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
            lab.link_faults.with_prng(|prng| {
                let half = random_half(count, prng);
                half.into_iter().map(|n| slots[n]).collect()
            }),
        ),
        ("bridge" | "ring", []) => {
            let (brief, links) = lab.link_faults.with_prng(|prng| match kind {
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
        .is_some_and(|first| first.contains([',', '@']) || first.parse::<NodeId>().is_ok())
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

/// Parses `include` or `exclude`.
fn parse_clients(text: &str) -> Result<ClientScope, String> {
    match text {
        "include" => Ok(ClientScope::Include),
        "exclude" => Ok(ClientScope::Exclude),
        _ => Err(format!("expected include or exclude, got {text:?}")),
    }
}

fn parse_style(word: &str) -> Result<PartitionStyle, String> {
    match word {
        "drop" => Ok(PartitionStyle::Drop),
        "jam" => Ok(PartitionStyle::Jam),
        "slow" => Ok(PartitionStyle::Slow),
        "reset" => Ok(PartitionStyle::Reset),
        _ => Err(format!("expected drop, jam, slow or reset, got {word:?}")),
    }
}

/// Checks the kind of a partition in a step, and the nodes or links that follow it.
fn check_arguments(words: &[String], lab: &LabShape<'_>) -> Result<(), LabError> {
    let (kind, rest) = words
        .split_first()
        .expect("the kind is a required argument");
    let needs = |what: &str, example: &str| {
        Err(LabError::usage(format!("{kind:?} needs {what}")).hint(example))
    };

    match (kind.as_str(), rest) {
        (FIREWALL, [_]) => lab.check_nodes(rest),
        (FIREWALL, _) => needs("one node", "firewall n3"),
        ("isolate", [_, ..]) if !rest.concat().contains([':', '>']) => lab.check_links(rest),
        ("isolate", _) => needs("a node", "isolate n2"),
        ("one-way", [link]) if link.contains('>') => lab.check_links(rest),
        ("one-way", _) => needs("a direction", "one-way leader>n2"),
        ("cut", [link]) if link.contains([':', '>']) => lab.check_links(rest),
        ("cut", _) => needs("a link", "cut n1:n2"),
        (FLAP, [_]) => lab.check_links(rest),
        (FLAP, _) => needs("a node or a link", "flap n1 period 1s"),
        (noun, []) if PARTITION_NOUNS.contains(&noun) => Ok(()),
        (noun, [word, ..]) if PARTITION_NOUNS.contains(&noun) => Err(LabError::usage(format!(
            "{kind:?} does not accept {word:?}"
        ))),
        _ if is_list_of_groups(&[kind]) => lab.check_links(words),
        _ => Err(unknown_name(
            "partition",
            kind,
            &[&PARTITION_NOUNS[..], &PARTITION_VERBS].concat(),
        )),
    }
}
