//! The `partition` fault: blocks the links between groups of nodes.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use zkd::prng::Prng;

use super::amount::Unit;
use super::links::board::{Effect, Layer};
use super::links::partition::{self, KINDS, Pair};
use super::links::words::Names;
use super::links::words::names;
use super::links::{Clients, Style};
use super::network::{FaultReport, NetworkRequest, Span, checked_links, emulator, ends, put};
use super::step::{Deed, Needs, Options, Row, Wrong, checked_all, millis};
use super::{Faults, Request};
use crate::ensemble::Ensemble;
use crate::event::{FaultKind, LabEventKind, Source};
use crate::failure::{Failure, nearest};
use crate::id::NodeId;
use crate::net::matrix::GUESTS;

/// Entry of `partition` in the fault table. A step may omit `partition` before the kind.
pub(super) const ROW: Row = Row {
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
    ],
    how: &[],
    random: Some("partition"),
    sort: Some("net"),
    chaos: r#"  { kind = "partition", do = ["halves", "isolate leader", "isolate", "bridge", "ring", "one-way", "majority", "minority"], style = ["drop", "jam"], weight = 4 },
"#,
    step: |words, options, count| {
        step(
            words.strip_prefix(&["partition"]).unwrap_or(words),
            options,
            count,
        )
    },
};

/// Name of the partition kind that is repeatedly switched on and off.
const FLAP: &str = "flap";

/// Default mean time from one cut of a flapping partition to the next, in milliseconds.
pub const FLAP_PERIOD_MS: u64 = 1000;

/// The partition kinds that are suggested for an unknown one.
const PARTITIONS: [&str; 9] = [
    "majority", "minority", "halves", "isolate", "bridge", "ring", "one-way", "cut", "flap",
];

/// Request to inject a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartitionRequest {
    /// The partition kind and its arguments, such as `isolate leader`.
    pub words: Vec<String>,
    /// How packets on the affected links are treated.
    pub style: Style,
    /// Whether client traffic is affected too.
    #[serde(default)]
    pub clients: Clients,
    /// For `flap`: mean time from one cut to the next, in milliseconds.
    #[serde(default)]
    pub period_ms: Option<u64>,
    /// Heal the partition after this many milliseconds.
    pub for_ms: Option<u64>,
    /// Respond only when the partition is healed and every running voter is serving.
    pub wait: bool,
}

/// Injects a partition.
///
/// # Errors
/// Fails if the kind is unknown, a selector matches no node, or the network has no emulated links.
pub async fn partition(
    lab: &Arc<Faults>,
    request: &PartitionRequest,
) -> Result<FaultReport, Failure> {
    let ensemble = &lab.ensemble;
    emulator(ensemble)?;
    let plan = plan(lab, &request.words, request.clients).await?;
    check_clients(request, &plan)?;
    let is_flap = plan.brief == FLAP;
    if request.period_ms.is_some() && !is_flap {
        return Err(Failure::usage(format!(
            "a period applies only to flap, not to {:?}",
            request.words.join(" ")
        )));
    }
    let nodes: Vec<NodeId> = if plan.group.is_empty() {
        ends(ensemble, &plan.links)
    } else {
        plan.servers().collect()
    };
    let fault = ensemble
        .new_fault(FaultKind::Partition, plan.what.clone())
        .brief(plan.brief)
        .on_nodes(nodes)
        .on_links(names(ensemble, &plan.links));
    let effect = Effect::Block(request.style, request.clients);
    let mut layer = Layer::new(fault.id.clone(), &plan.links, effect);
    if request.clients == Clients::Include {
        layer.clients = plan
            .servers()
            .map(|id| (id, request.style.gate()))
            .collect();
    }
    if is_flap {
        let period_ms = request.period_ms.unwrap_or(FLAP_PERIOD_MS);
        let chances = lab.board.draw(Prng::fork);
        tokio::spawn(flap(Arc::clone(lab), fault.id.clone(), period_ms, chances));
    }
    let span = Span {
        for_ms: request.for_ms,
        wait: request.wait,
    };
    let mut report = put(lab, "partition", fault, layer, span).await?;
    report.done = request.style.done().to_owned();
    Ok(report)
}

/// Rejects a `--clients` option that the partition's kind or style does not support.
fn check_clients(request: &PartitionRequest, plan: &Plan) -> Result<(), Failure> {
    let word = match request.clients {
        Clients::Between => return Ok(()),
        Clients::Include => "include",
        Clients::Exclude => "exclude",
    };
    if request.style == Style::Slow {
        return Err(Failure::usage(format!(
            "--clients {word} cannot be combined with --style slow"
        ))
        .hint("use the style drop, jam or reset"));
    }
    if request.clients == Clients::Include && plan.group.is_empty() {
        return Err(Failure::usage(format!(
            "--clients include needs a partition that isolates nodes, which {:?} does not",
            request.words.join(" ")
        ))
        .hint("use majority, minority, halves, isolate NODE…, leader or flap NODE"));
    }
    Ok(())
}

/// Toggles a partition at random intervals until it is healed.
async fn flap(lab: Arc<Faults>, id: String, period_ms: u64, mut chances: Prng) {
    let mut is_on = true;
    loop {
        sleep(Duration::from_millis(partition::flap_ms(
            period_ms,
            &mut chances,
        )))
        .await;
        is_on = !is_on;
        let net = &*lab.ensemble.net;
        let Some(in_force) = lab.board.alter(net, &id, |layer| layer.is_on = is_on) else {
            return;
        };
        let Ok(at_us) = in_force.await else {
            return;
        };
        let kind = LabEventKind::FaultFlipped {
            id: id.clone(),
            on: is_on,
        };
        lab.ensemble.journal.push(at_us, None, Source::Fault, kind);
    }
}

/// A partition whose nodes and links have been resolved, before it is injected.
#[derive(Debug)]
struct Plan {
    /// Human-readable description, with the chosen nodes.
    what: String,
    /// Short label for the affected nodes, such as `isolated`.
    brief: &'static str,
    /// Network slots of the isolated side; empty if the partition has no two sides.
    group: Vec<usize>,
    /// The links to block.
    links: Vec<Pair>,
}

impl Plan {
    /// Returns the servers on the isolated side.
    fn servers(&self) -> impl Iterator<Item = NodeId> {
        let places = self.group.iter().filter(|place| **place < GUESTS);
        places.map(|place| NodeId::at(*place))
    }
}

/// Resolves a partition kind and its arguments to a description, an isolated group and links.
async fn plan(lab: &Faults, words: &[String], clients: Clients) -> Result<Plan, Failure> {
    let ensemble = &lab.ensemble;
    let kind = words.first().map_or("", String::as_str);
    let places = ensemble.places();
    let count = places.len();
    let asked: Vec<String> = match kind {
        "isolate" | "one-way" | "cut" | FLAP => words[1..].to_vec(),
        "majority" => vec!["minority".to_owned()],
        "minority" | "leader" => vec!["leader".to_owned()],
        _ => Vec::new(),
    };
    let names = Names::of(ensemble, &asked).await;
    let what = words.join(" ");
    let without_sides = |brief, links| Plan {
        what: what.clone(),
        brief,
        group: Vec::new(),
        links,
    };
    let (brief, group) = match (kind, &words[1.min(words.len())..]) {
        ("halves", []) => (
            "cut off",
            lab.board.draw(|chances| {
                let half = partition::half(count, chances);
                half.into_iter().map(|n| places[n]).collect()
            }),
        ),
        ("bridge", []) => {
            let links = lab.board.draw(|chances| partition::bridge(count, chances));
            let links = partition::among(&places, links);
            return Ok(without_sides("bridge", links));
        }
        ("ring", []) => {
            let links = lab.board.draw(|chances| partition::ring(count, chances));
            let links = partition::among(&places, links);
            return Ok(without_sides("ring", links));
        }
        ("one-way", [link]) if link.contains('>') => {
            return Ok(without_sides("one-way", names.links(link)?));
        }
        (FLAP | "cut", [link]) if link.contains(['>', ':']) => {
            let brief = if kind == FLAP { FLAP } else { "cut" };
            return Ok(without_sides(brief, names.links(link)?));
        }
        (FLAP, [node]) => (FLAP, names.nodes(node)?),
        // The leader stays with the majority.
        ("majority", []) => ("cut off", names.nodes("minority")?),
        // The leader is isolated with the largest group that is not a quorum.
        ("minority", []) => ("cut off", with_the_leader(ensemble, &names)?),
        ("leader", []) => ("isolated", names.nodes("leader")?),
        ("isolate", [first, more @ ..]) => {
            let mut group = names.nodes(first)?;
            for word in more {
                group.extend(names.nodes(word)?);
            }
            ("isolated", group)
        }
        _ => return Err(unknown_kind(words)),
    };
    let links = partition::between(&group, &others(ensemble, &group, clients));
    let sides: Vec<String> = group.iter().map(|n| ensemble.name_at(*n)).collect();
    Ok(Plan {
        what: format!("{what} ({})", sides.join(" ")),
        brief,
        group,
        links,
    })
}

/// Returns the other side of the partition: the remaining servers, and the applications if clients
/// are included.
fn others(lab: &Ensemble, group: &[usize], clients: Clients) -> Vec<usize> {
    let mut others = partition::rest(&lab.places(), group);
    if clients == Clients::Include {
        let apps = lab.apps.iter().map(|app| app.place);
        others.extend(apps.filter(|place| !group.contains(place)));
    }
    others
}

/// Returns a minority of the voters that includes the leader.
fn with_the_leader(lab: &Ensemble, names: &Names<'_>) -> Result<Vec<usize>, Failure> {
    let mut group = names.nodes("leader")?;
    let voters = lab.voters().into_iter().map(NodeId::place);
    let others: Vec<usize> = voters.filter(|n| !group.contains(n)).collect();
    let total = others.len() + group.len();
    let minority = total - lab.quorum_size();
    group.extend(others.into_iter().take(minority.saturating_sub(1)));
    Ok(group)
}

fn unknown_kind(words: &[String]) -> Failure {
    let kind = words.first().map_or("", String::as_str);
    let all = KINDS.iter().copied().chain(["one-way", "cut", FLAP]);
    let guess = nearest(kind, all)
        .filter(|word| *word != kind)
        .map(|word| format!("; did you mean {word}?"))
        .unwrap_or_default();
    Failure::usage(format!("unknown partition {:?}{guess}", words.join(" ")))
        .hint("majority, minority, halves, isolate NODE…, leader, bridge, ring, one-way A>B, cut A:B, or flap NODE|A:B")
}

/// Parses a partition style.
///
/// # Errors
/// Fails if the style is unknown.
pub fn style(word: &str) -> Result<Style, String> {
    match word {
        "drop" => Ok(Style::Drop),
        "jam" => Ok(Style::Jam),
        "slow" => Ok(Style::Slow),
        "reset" => Ok(Style::Reset),
        _ => Err(format!("expected drop, jam, slow or reset, got {word:?}")),
    }
}

fn wanted_style(options: &Options) -> Result<Style, Wrong> {
    options
        .style
        .as_deref()
        .map_or(Ok(Style::Drop), style)
        .map_err(Wrong::new)
}

fn step(words: &[&str], options: &Options, count: u8) -> Result<Deed, Wrong> {
    let (words, clients) = match words {
        [words @ .., "clients", "include"] => (words, Clients::Include),
        [words @ .., "clients", "exclude"] => (words, Clients::Exclude),
        [.., "clients", word] => {
            let known = ["include", "exclude"];
            return Err(Wrong::unknown("value for clients", word, &known));
        }
        words => (words, Clients::Between),
    };
    let (words, period_ms) = match words {
        [words @ .., "period", time] if words.first() == Some(&"flap") => {
            let us = Unit::Time.parse(time).map_err(Wrong::new)?;
            (words, Some(millis(us)))
        }
        words => (words, None),
    };
    let Some((kind, rest)) = words.split_first() else {
        return Err(Wrong::new("\"partition\" needs a kind").hint(
            "majority, minority, halves, isolate NODE, leader, bridge, ring, one-way A>B, flap NODE",
        ));
    };
    match (*kind, rest) {
        ("isolate", [_, ..]) => drop(checked_all(rest, options, count)?),
        ("one-way", [link]) if link.contains('>') => drop(checked_links(rest, options, count)?),
        ("cut", [link]) if link.contains(':') => drop(checked_links(rest, options, count)?),
        ("flap", [link]) => drop(checked_links(&[*link], options, count)?),
        ("flap", _) => {
            return Err(Wrong::new("\"flap\" needs a node or a link").hint("flap n1 period 1s"));
        }
        ("isolate", []) => return Err(Wrong::new("\"isolate\" needs a node")),
        ("cut", _) => {
            return Err(Wrong::new("\"cut\" needs a link").hint("cut n1:n2"));
        }
        ("one-way", _) => {
            return Err(Wrong::new("\"one-way\" needs a direction").hint("one-way leader>n2"));
        }
        ("majority" | "minority" | "halves" | "leader" | "bridge" | "ring", []) => {}
        ("majority" | "minority" | "halves" | "leader" | "bridge" | "ring", [word, ..]) => {
            return Err(Wrong::new(format!("{kind:?} does not accept {word:?}")));
        }
        _ => return Err(Wrong::unknown("partition", kind, &PARTITIONS)),
    }
    let request = PartitionRequest {
        words: words.iter().map(|word| (*word).to_owned()).collect(),
        style: wanted_style(options)?,
        clients,
        period_ms,
        for_ms: options.for_us.map(millis),
        wait: false,
    };
    Ok(Deed {
        request: Request::Network(NetworkRequest::Partition(request)),
        needs: Needs::links(),
        lasts_us: options.for_us.unwrap_or(0),
    })
}
