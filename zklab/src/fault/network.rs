//! `link`: links that are slow, lose packets and the like; and what every fault of the network needs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use super::amount::Unit;
use super::heal::{self, HealReport, Scope};
use super::links::board::{Effect, Healed, Layer};
use super::links::partition::{self, Pair};
use super::links::words::{Names, names};
use super::links::{Board, Clients, LinkChange, Profile, Style, Trace, change};
use super::partition::PartitionRequest;
use super::step::{Deed, Needs, Options, Row, Wrong, checked_node, millis};
use super::{Faults, Request};
use crate::clock::now_us;
use crate::ensemble::Ensemble;
use crate::ensemble::apps::CLIENTS_WORD;
use crate::ensemble::faults::Fault;
use crate::event::FaultKind;
use crate::failure::{Exit, Failure};
use crate::id::NodeId;
use crate::net::Gate;
use crate::net::emulator::{Emulator, Traffic};
use crate::net::link::LinkFaults;
use crate::net::matrix::{CLIENTS, GUESTS, Matrix};

/// Its row in the table of faults.
pub(super) const ROW: Row = Row {
    verbs: &["link"],
    how: &[],
    random: Some("link"),
    sort: Some("net"),
    chaos: r#"  { kind = "link", delay = "0..40ms", jitter = "0..10ms", loss = "0..5%", dup = "0..2%", reorder = "0..5%", weight = 2 },
"#,
    step: |words, options, count| step(&words[1..], options, count),
};

/// What can be set on a link.
const LINK_KEYS: [&str; 10] = [
    "delay", "jitter", "loss", "burst", "dup", "reorder", "corrupt", "rate", "queue", "profile",
];

/// What is to become of the network.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case")]
pub enum NetworkRequest {
    /// Change the faults of single links.
    LinkSet {
        /// Which, as typed.
        links: Vec<String>,
        /// What changes.
        change: LinkChange,
        /// What changes besides, where `change` says nothing of it.
        #[serde(default)]
        profile: Option<Box<Profile>>,
        /// How it changes over time, where `change` says nothing of it.
        #[serde(default)]
        trace: Option<Trace>,
        /// Undo it after this time.
        for_ms: Option<u64>,
        /// Answer when it is undone and every voter that runs serves.
        #[serde(default)]
        wait: bool,
    },
    /// Make single links clean.
    LinkReset {
        /// Which, as typed.
        links: Vec<String>,
    },
    /// The links and what they carried.
    LinkShow {
        /// Which, as typed; none is all.
        links: Vec<String>,
    },
    /// Put a partition in.
    Partition(PartitionRequest),
    /// Take faults out, those of processes too.
    Heal {
        /// `all`, `net`, `proc`, or one fault by its id; none is everything.
        what: Option<String>,
        /// Only what is on these nodes and between them, as typed.
        core: Vec<String>,
        /// Answer when every voter that runs serves.
        wait: bool,
    },
}

/// Links were made bad, or clean.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FaultReport {
    /// Version of this format, 1.
    pub v: u32,
    /// The command.
    pub cmd: String,
    /// The lab.
    pub lab: String,
    /// The name under which it can be healed, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// What was asked for, with the nodes that were chosen.
    pub what: String,
    /// What was done to the links: `cut`, `jammed`, `slowed`, `set`.
    pub done: String,
    /// The links: `n1>n2`.
    pub links: Vec<String>,
    /// Of so many.
    pub of: usize,
    /// How long it took until it was in force on all of them, in microseconds.
    pub effective_us: u64,
    /// What came of the heal, if that was waited for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healed: Option<HealReport>,
    /// How the command ends.
    pub exit: Exit,
}

/// Links as they are.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinksReport {
    /// One for each.
    pub links: Vec<LinkReport>,
}

/// One directed link.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkReport {
    /// Version of this format, 1.
    pub v: u32,
    /// `n1>n2`.
    pub link: String,
    /// What is wrong with it.
    #[serde(flatten)]
    pub faults: LinkFaults,
    /// What it has carried.
    #[serde(flatten)]
    pub traffic: Traffic,
}

/// How long a fault lasts, and whether its end is awaited.
#[derive(Clone, Copy, Debug, Default)]
pub struct Span {
    /// Heal it after this time.
    pub for_ms: Option<u64>,
    /// Answer when it is healed and every voter that runs serves.
    pub wait: bool,
}

/// The links, if this lab's network has any that can be made bad.
///
/// # Errors
/// If it has none.
pub fn emulator(lab: &Ensemble) -> Result<&Emulator, Failure> {
    lab.net.links().ok_or_else(|| {
        Failure::usage(format!(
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

/// What links are to be like.
#[derive(Clone, Debug, Default)]
pub struct Wish {
    /// What was said of all of them.
    pub change: LinkChange,
    /// What else each of them is like.
    pub profile: Option<Box<Profile>>,
    /// What else they are like at what time.
    pub trace: Option<Trace>,
}

impl Wish {
    fn brief(&self) -> String {
        let own = Some(self.change.brief()).filter(|text| !text.is_empty());
        let profile = self.profile.as_ref().map(|profile| profile.name.clone());
        let trace = self.trace.as_ref().map(|_| "trace".to_owned());
        let words: Vec<String> = profile.into_iter().chain(trace).chain(own).collect();
        words.join(" ")
    }

    fn of(&self, (from, to): Pair) -> LinkChange {
        let profile = self.profile.as_ref();
        let others = profile.map_or_else(LinkChange::default, |known| known.change(from, to));
        self.change.over(&others)
    }
}

/// Sets faults on single links.
///
/// # Errors
/// If a word names no link, or the network has none.
pub async fn set(
    lab: &Arc<Faults>,
    words: &[String],
    wish: Wish,
    span: Span,
) -> Result<FaultReport, Failure> {
    let ensemble = &lab.ensemble;
    emulator(ensemble)?;
    let links = Names::of(ensemble, words).await.all_links(words)?;
    let what = match (&wish.profile, &wish.trace) {
        (None, None) => format!("link set {}", words.join(" ")),
        _ => format!("link set {} ({})", words.join(" "), wish.brief()),
    };
    let fault = ensemble
        .new_fault(FaultKind::Link, what)
        .brief(wish.brief())
        .on_nodes(ends(ensemble, &links))
        .on_links(names(ensemble, &links));
    let mut layer = Layer::new(fault.id.clone(), &links, Effect::Set(wish.change));
    let matrix = emulator(ensemble)?.matrix();
    for (pair, effect) in &mut layer.links {
        let change = wish.of(*pair);
        let mut link = *matrix.link(pair.0, pair.1);
        change.apply(&mut link);
        link.check().map_err(Failure::usage)?;
        *effect = Effect::Set(change);
    }
    layer.is_passing = span.for_ms.is_some();
    if let Some(trace) = wish.trace {
        tokio::spawn(play(
            Arc::clone(lab),
            fault.id.clone(),
            trace,
            layer.links.clone(),
        ));
    }
    put(lab, "link set", fault, layer, span).await
}

/// Plays a trace on links (put in before this task has its first turn), on top of what else they are, until the fault is healed.
async fn play(lab: Arc<Faults>, id: String, trace: Trace, own: Vec<(Pair, Effect)>) {
    let mut begin = Instant::now();
    loop {
        for (ms, now) in &trace.steps {
            sleep_until(begin + Duration::from_millis(*ms)).await;
            let altered = lab.board.alter(&*lab.ensemble.net, &id, |layer| {
                for (pair, effect) in &mut layer.links {
                    let known = own.iter().find(|(other, _)| other == pair);
                    if let Some((_, Effect::Set(change))) = known {
                        *effect = Effect::Set(change.over(now));
                    }
                }
            });
            if altered.is_none() {
                return;
            }
        }
        let Some(again_ms) = trace.again_ms else {
            return;
        };
        begin += Duration::from_millis(again_ms);
        sleep_until(begin).await;
    }
}

/// Puts a fault in, tells of it, and heals it later if that is asked.
pub(super) async fn put(
    lab: &Arc<Faults>,
    cmd: &str,
    fault: Fault,
    layer: Layer,
    span: Span,
) -> Result<FaultReport, Failure> {
    let ensemble = &lab.ensemble;
    let begin = now_us();
    let (replaced, in_force) = lab.board.put(&*ensemble.net, layer);
    let at_us = in_force.await?;
    for id in replaced {
        ensemble.fault_off(at_us, &id);
    }
    let mut report = fault_report(ensemble, cmd, fault.fault.clone(), fault.links.clone());
    report.effective_us = at_us.saturating_sub(begin);
    report.id = Some(fault.id.clone());
    let id = fault.id.clone();
    ensemble.fault_on(at_us, fault);
    if let Some(for_ms) = span.for_ms {
        let lab = Arc::clone(lab);
        let healer = tokio::spawn(async move {
            sleep(Duration::from_millis(for_ms)).await;
            // Somebody may have healed it already: then there is nothing to tell.
            lab.board.has(&id).then_some(())?;
            heal::scope(&lab, &Scope::One(id), span.wait).await.ok()
        });
        if span.wait {
            // The task cannot panic; if it was cancelled the process is ending.
            report.healed = healer.await.ok().flatten();
            report.exit = report
                .healed
                .as_ref()
                .map_or(Exit::Ok, |healed| healed.exit);
        }
    }
    Ok(report)
}

/// Makes links clean again.
///
/// # Errors
/// If a word names no link, or the network has none.
pub async fn reset(lab: &Faults, words: &[String]) -> Result<FaultReport, Failure> {
    let ensemble = &lab.ensemble;
    emulator(ensemble)?;
    let links = Names::of(ensemble, words).await.all_links(words)?;
    let begin = now_us();
    let healed = lab.board.reset(&*ensemble.net, &links);
    let (at_us, _, _) = tell_healed(ensemble, healed).await?;
    let what = format!("link reset {}", words.join(" "));
    let mut report = fault_report(ensemble, "link reset", what, names(ensemble, &links));
    report.effective_us = at_us.saturating_sub(begin);
    Ok(report)
}

/// Waits until something is healed and tells of it; when that was, the ids of the faults that are gone or
/// smaller, and the links that are open again.
///
/// # Errors
/// If the emulator has ended.
pub async fn tell_healed(
    lab: &Ensemble,
    healed: Healed,
) -> Result<(u64, Vec<String>, Vec<Pair>), Failure> {
    let at_us = healed.in_force.await?;
    let mut ids = healed.gone;
    for id in &ids {
        lab.fault_off(at_us, id);
    }
    for (id, links) in healed.smaller {
        lab.fault_shrunk(at_us, &id, names(lab, &links));
        ids.push(id);
    }
    // Nobody knows when an application or a client has something to say; servers always have.
    let between_servers = |(from, to): &Pair| (*from).max(*to) < GUESTS;
    let opened = healed.opened.into_iter().filter(between_servers);
    Ok((at_us, ids, opened.collect()))
}

/// The links as they are.
///
/// # Errors
/// If a word names no link, or the network has none.
pub async fn show(lab: &Faults, words: &[String]) -> Result<LinksReport, Failure> {
    let ensemble = &lab.ensemble;
    let emulator = emulator(ensemble)?;
    let matrix = emulator.matrix();
    let links = if words.is_empty() {
        let places = ensemble.places();
        let apps: Vec<usize> = ensemble.apps.iter().map(|app| app.place).collect();
        let mut links = partition::between_all(&places);
        links.extend(partition::between(&apps, &places));
        links
    } else {
        Names::of(ensemble, words).await.all_links(words)?
    };
    Ok(LinksReport {
        links: links
            .into_iter()
            .map(|(from, to)| LinkReport {
                v: 1,
                link: format!("{}>{}", ensemble.name_at(from), ensemble.name_at(to)),
                faults: *matrix.link(from, to),
                traffic: emulator.traffic(from, to),
            })
            .collect(),
    })
}

/// The nodes at the ends of these links, in order.
pub(super) fn ends(lab: &Ensemble, links: &[Pair]) -> Vec<NodeId> {
    let is_end = |node: usize| links.iter().any(|(a, b)| *a == node || *b == node);
    let nodes = lab.ids().into_iter();
    nodes.filter(|id| is_end(id.place())).collect()
}

fn fault_report(lab: &Ensemble, cmd: &str, what: String, links: Vec<String>) -> FaultReport {
    // Of those that could be meant: between nodes, and to whoever else is named.
    let ends = links.iter().flat_map(|link| link.split('>'));
    let others: BTreeSet<usize> = ends.filter_map(|name| lab.guest(name)).collect();
    let count = lab.ids().len() + others.len();
    FaultReport {
        v: 1,
        cmd: cmd.to_owned(),
        lab: lab.spec.name.clone(),
        id: None,
        what,
        done: "set".to_owned(),
        links,
        of: count * (count - 1),
        effective_us: 0,
        healed: None,
        exit: Exit::Ok,
    }
}

/// The faults of a lab that is being made, whose links are as `profile` says without any.
///
/// # Errors
/// If there is a profile, and the network has no links.
pub fn board(lab: &Ensemble, seed: u64, profile: Option<&Profile>) -> Result<Board, Failure> {
    let links = lab.net.links().map(|links| Matrix::clone(&links.matrix()));
    let mut base = links.unwrap_or_else(|| Matrix::clean(lab.ids().len()));
    let Some(profile) = profile else {
        // Another stream than that of any link.
        return Ok(Board::new(base, !seed));
    };
    profile.apply(&mut base, |_, _| true);
    let first = base.clone();
    // The servers start later than that is in force.
    drop(emulator(lab)?.change(move |matrix| *matrix = first));
    Ok(Board::new(base, !seed))
}

/// Cuts a node off from all others and from its clients, as if its host were gone.
///
/// # Errors
/// If the network has no links.
pub(super) async fn cut_host(lab: &Faults, id: NodeId, fault: &mut Fault) -> Result<(), Failure> {
    let ensemble = &lab.ensemble;
    let mut others = ensemble.places();
    others.extend(ensemble.apps.iter().map(|app| app.place));
    fault.links = names(ensemble, &partition::between(&[id.place()], &others));
    others.push(CLIENTS);
    let links = partition::between(&[id.place()], &others);
    let effect = Effect::Block(Style::Drop, Clients::Include);
    let mut layer = Layer::new(fault.id.clone(), &links, effect);
    layer.clients = vec![(id, Gate::Gone)];
    let (_, in_force) = lab.board.put(&*ensemble.net, layer);
    in_force.await?;
    Ok(())
}

/// Words that name links, also those of applications and of all clients together.
pub(super) fn checked_links(
    words: &[&str],
    options: &Options,
    count: u8,
) -> Result<Vec<String>, Wrong> {
    for word in words {
        for end in word.split([':', '>', ',']).map(str::trim) {
            if end != CLIENTS_WORD && !options.has_app(end) {
                checked_node(end, count)?;
            }
        }
    }
    Ok(words.iter().map(|word| (*word).to_owned()).collect())
}

fn step(words: &[&str], options: &Options, count: u8) -> Result<Deed, Wrong> {
    let words = words.strip_prefix(&["set"]).unwrap_or(words);
    if let Some(links) = words.strip_prefix(&["reset"]) {
        let links = if links.is_empty() { &["all"] } else { links };
        let links = checked_links(links, options, count)?;
        return Ok(Deed {
            request: Request::Network(NetworkRequest::LinkReset { links }),
            needs: Needs::links(),
            lasts_us: 0,
        });
    }
    let first = words.iter().position(|word| LINK_KEYS.contains(word));
    let (links, settings) = words.split_at(first.unwrap_or(words.len()));
    let links = checked_links(links, options, count)?;
    if links.is_empty() {
        return Err(Wrong::new("\"link\" needs a link").hint("link n1:n2 delay 20ms loss 1%"));
    }
    let (profile, settings) = match settings {
        ["profile", name, rest @ ..] => {
            let found = Profile::open(name).map_err(|failure| Wrong::new(failure.cause))?;
            (Some(Box::new(found)), rest)
        }
        settings => (None, settings),
    };
    let change = link_change(settings)?;
    if change.is_empty() && profile.is_none() {
        return Err(
            Wrong::new("\"link\" needs at least one setting").hint("link n1:n2 delay 20ms loss 1%")
        );
    }
    Ok(Deed {
        request: Request::Network(NetworkRequest::LinkSet {
            links,
            change,
            profile,
            trace: None,
            for_ms: options.for_us.map(millis),
            wait: false,
        }),
        needs: Needs::links(),
        lasts_us: options.for_us.unwrap_or(0),
    })
}

/// `delay 20ms loss 1%`.
fn link_change(words: &[&str]) -> Result<LinkChange, Wrong> {
    let mut change = LinkChange::default();
    for pair in words.chunks(2) {
        let [key, value] = pair else {
            return Err(Wrong::new(format!("{:?} has no value", pair[0])));
        };
        let time = || Unit::Time.parse(value).map(Some).map_err(Wrong::new);
        let chance = || change::chance(value).map(Some).map_err(Wrong::new);
        match *key {
            "delay" => change.delay_us = time()?,
            "jitter" => change.jitter_us = time()?,
            "loss" => change.loss = chance()?,
            "dup" => change.duplicate = chance()?,
            "reorder" => change.reorder = chance()?,
            "corrupt" => change.corrupt = chance()?,
            "burst" => change.burst = Some(change::burst(value).map_err(Wrong::new)?),
            "rate" => change.rate_bps = Some(change::rate(value).map_err(Wrong::new)?),
            "queue" => change.queue_bytes = Some(change::size(value).map_err(Wrong::new)?),
            other => return Err(Wrong::unknown("link setting", other, &LINK_KEYS)),
        }
    }
    let mut link = LinkFaults::default();
    change.apply(&mut link);
    link.check().map_err(Wrong::new)?;
    Ok(change)
}
