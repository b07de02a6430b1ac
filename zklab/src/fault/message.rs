//! The `drop` and `hold` faults: messages between servers are discarded, or delayed until the fault
//! is healed.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::heal::{self, HealReport, Scope};
use super::links::words::{self, Names};
use super::network::emulator;
use super::step::{Deed, Needs, Options, Row, Wrong, checked_nodes, millis};
use super::{Faults, Request};
use crate::clock::now_us;
use crate::ensemble::Ensemble;
use crate::ensemble::faults::Fault;
use crate::event::{FaultKind, HexZxid, MessageFate, WireNote};
use crate::failure::{Exit, Failure};
use crate::id::NodeId;
use crate::net::emulator::Emulator;
use crate::net::wire::{Name, Rule, Sighting};

/// Entry of `drop` and `hold` in the fault table.
pub(super) const ROW: Row = Row {
    verbs: &["drop", "hold"],
    how: &[],
    random: None,
    sort: Some("net"),
    chaos: "",
    step: |words, options, count| step(words[0], &words[1..], options, count),
};

/// Maximum number of senders or receivers listed in a fault's description.
const NAMED_MAX: usize = 3;

/// Keywords of a step that narrow down the matching messages.
const KEYS: [&str; 5] = ["from", "to", "nth", "count", "zxid"];

/// Selection of messages between servers, as the user specified it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageRequest {
    /// Message type: a packet of the quorum port (such as `ACKEPOCH`), or `VOTE`.
    pub message: String,
    /// Selectors of the senders; empty means all nodes.
    #[serde(default)]
    pub from: Vec<String>,
    /// Selectors of the receivers; empty means all nodes.
    #[serde(default)]
    pub to: Vec<String>,
    /// Match only messages with this zxid.
    #[serde(default)]
    pub zxid: Option<HexZxid>,
    /// Start at the n-th matching message on each link, counted from now. The first is 1.
    #[serde(default = "first")]
    pub nth: u32,
    /// Total number of messages to intercept.
    #[serde(default = "first")]
    pub count: u32,
}

fn first() -> u32 {
    1
}

/// Request to drop or hold messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WithholdRequest {
    /// The messages to intercept.
    #[serde(flatten)]
    pub message: MessageRequest,
    /// Deliver the messages when the fault is healed, instead of dropping them.
    pub hold: bool,
    /// Heal the fault after this many milliseconds.
    #[serde(default)]
    pub for_ms: Option<u64>,
    /// Respond only when all messages have been intercepted or, with `for_ms`, when the fault is
    /// healed and every running voter is serving.
    #[serde(default)]
    pub wait: bool,
    /// Maximum time to wait for the messages, in milliseconds.
    #[serde(default)]
    pub timeout_ms: u64,
}

/// A message that was dropped or held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catch {
    /// Time of interception, in microseconds since the lab was started.
    pub t_us: u64,
    /// The sender.
    pub from: NodeId,
    /// The intended receiver.
    pub to: NodeId,
    /// The zxid in the message, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zxid: Option<HexZxid>,
    /// The epoch in the message, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i64>,
}

/// Report of the `drop` or `hold` command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WithholdReport {
    /// Version of this format, 1.
    pub v: u32,
    /// `drop` or `hold`.
    pub cmd: String,
    /// Name of the lab.
    pub lab: String,
    /// The fault's id, which `zklab heal` accepts.
    pub id: String,
    /// Description of the fault, with selectors resolved to nodes.
    pub what: String,
    /// The affected links, such as `n1>n2`.
    pub links: Vec<String>,
    /// When the fault took effect, in microseconds since the lab was started.
    pub t_us: u64,
    /// Time from the request until the fault took effect, in microseconds.
    pub effective_us: u64,
    /// The messages intercepted so far.
    pub caught: Vec<Catch>,
    /// Result of the heal, if the command waited for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healed: Option<HealReport>,
    /// Exit status of the command.
    pub exit: Exit,
}

impl std::fmt::Display for Catch {
    /// Formats as `matched at +1.204 s (epoch 3, n2 → n4)`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        #[expect(
            clippy::cast_precision_loss,
            reason = "a lab is up for far less than 2^52 µs"
        )]
        let seconds = self.t_us as f64 / 1e6;
        write!(f, "matched at +{seconds:.3} s (")?;
        if let Some(epoch) = self.epoch {
            write!(f, "epoch {epoch}, ")?;
        }
        if let Some(zxid) = self.zxid {
            write!(f, "zxid {zxid}, ")?;
        }
        write!(f, "{} → {})", self.from, self.to)
    }
}

/// The active `drop` and `hold` rules of a lab.
#[derive(Debug, Default)]
pub struct Rules {
    rules: Mutex<Vec<Withheld>>,
    last_rule: AtomicU32,
    /// Counts intercepted messages, to wake waiting commands.
    news: watch::Sender<u64>,
}

/// Filter for messages between servers, with selectors resolved to network slots.
#[derive(Clone, Debug)]
pub struct Want {
    /// The message type.
    pub name: Name,
    /// Network slots of the senders.
    pub from: Vec<usize>,
    /// Network slots of the receivers.
    pub to: Vec<usize>,
    /// If set, only messages with this zxid match.
    pub zxid: Option<i64>,
}

/// An active `drop` or `hold` rule, with the messages that it has intercepted.
#[derive(Debug)]
struct Withheld {
    rule: u32,
    fault: String,
    text: String,
    hold: bool,
    caught: Vec<Catch>,
}

impl Rules {
    fn rules(&self) -> MutexGuard<'_, Vec<Withheld>> {
        self.rules
            .lock()
            .expect("the intercept rules mutex is not poisoned")
    }

    /// Returns whether a message was delivered, held or dropped, and the id of the matching rule.
    #[must_use]
    pub fn fate(&self, seen: &Sighting) -> (MessageFate, Option<u32>) {
        let rule = seen.caught_by.and_then(|rule| {
            let rules = self.rules();
            let found = rules.iter().find(|withheld| withheld.rule == rule);
            found.map(|withheld| (rule, withheld.hold))
        });
        match rule {
            None => (MessageFate::Delivered, None),
            Some((rule, true)) => (MessageFate::Held, Some(rule)),
            Some((rule, false)) => (MessageFate::Dropped, Some(rule)),
        }
    }

    fn caught(&self, rule: u32) -> Vec<Catch> {
        let rules = self.rules();
        let found = rules.iter().find(|withheld| withheld.rule == rule);
        found.map_or_else(Vec::new, |withheld| withheld.caught.clone())
    }
}

/// Records that a rule intercepted a message, and updates the fault's description.
pub fn on_catch(lab: &Ensemble, rules: &Rules, rule: u32, seen: &Sighting, note: &WireNote) {
    let told = {
        let mut all = rules.rules();
        let Some(withheld) = all.iter_mut().find(|withheld| withheld.rule == rule) else {
            return;
        };
        let catch = Catch {
            t_us: lab.journal.since_start(seen.at_us),
            from: note.from,
            to: note.to,
            zxid: note.zxid,
            epoch: note.epoch,
        };
        withheld.caught.push(catch.clone());
        (withheld.fault.clone(), withheld.text.clone(), catch)
    };
    let (fault, text, catch) = told;
    lab.fault_reworded(seen.at_us, &fault, &format!("{text}: {catch}"));
    rules.news.send_modify(|count| *count += 1);
}

/// Returns the network slots that the selectors match, or those of all nodes if there are none.
fn places(names: &Names<'_>, words: &[String]) -> Result<Vec<usize>, Failure> {
    let mut places = Vec::new();
    if words.is_empty() {
        return names.nodes("all");
    }
    for word in words {
        places.extend(names.nodes(word)?);
    }
    places.sort_unstable();
    places.dedup();
    Ok(places)
}

/// Validates a request and resolves it to a filter.
///
/// # Errors
/// Fails if the message type or a node is unknown, the only sender is the only receiver, or `nth`
/// or `count` is 0.
pub async fn want(lab: &Ensemble, asked: &MessageRequest) -> Result<Want, Failure> {
    let name = asked.message.parse().map_err(Failure::usage)?;
    let all: Vec<String> = [&asked.from[..], &asked.to[..]].concat();
    let names = Names::of(lab, &all).await;
    let (from, to) = (places(&names, &asked.from)?, places(&names, &asked.to)?);
    if from == to && from.len() == 1 {
        let node = NodeId::at(from[0]);
        return Err(
            Failure::usage(format!("{node} does not send messages to itself"))
                .hint("--from and --to must be different nodes"),
        );
    }
    if asked.nth == 0 || asked.count == 0 {
        return Err(Failure::usage("--nth and --count must be at least 1"));
    }
    Ok(Want {
        name,
        from,
        to,
        zxid: asked.zxid.map(|zxid| zxid.0),
    })
}

/// Returns the link emulator, provided that it decodes messages between servers.
///
/// # Errors
/// Fails if the lab has no emulated links or was started with `--no-wire`.
pub fn reader(lab: &Ensemble) -> Result<&Emulator, Failure> {
    let emulator = emulator(lab)?;
    if emulator.listens() {
        return Ok(emulator);
    }
    Err(Failure::usage(format!(
        "lab {} was started with --no-wire, so messages between servers are not decoded",
        lab.spec.name
    ))
    .hint("start the lab again without --no-wire"))
}

/// Installs a rule that drops or holds messages. Calls `armed` with the fault's id once the rule is
/// in effect.
///
/// # Errors
/// Fails if the message type or a node is unknown, or the lab does not decode messages.
pub async fn withhold(
    lab: &Arc<Faults>,
    request: &WithholdRequest,
    armed: impl Fn(&str) + Send,
) -> Result<WithholdReport, Failure> {
    let ensemble = &lab.ensemble;
    let asked = &request.message;
    let want = want(ensemble, asked).await?;
    let emulator = reader(ensemble)?;
    let kind = if request.hold {
        FaultKind::Hold
    } else {
        FaultKind::Drop
    };
    let text = text(request, &want);
    let pairs = want
        .from
        .iter()
        .flat_map(|from| want.to.iter().map(|to| (*from, *to)));
    let links: Vec<String> = pairs
        .filter(|(from, to)| from != to)
        .map(words::name)
        .collect();
    let nodes = meant_nodes(asked, &want);
    let verb = if request.hold { "holds" } else { "drops" };
    let fault = ensemble
        .new_fault(kind, text.clone())
        .brief(format!("{verb} {}", want.name))
        .on_nodes(nodes)
        .on_links(links.clone());
    let rule = lab.withheld.last_rule.fetch_add(1, Ordering::Relaxed) + 1;
    lab.withheld.rules().push(Withheld {
        rule,
        fault: fault.id.clone(),
        text: text.clone(),
        hold: request.hold,
        caught: Vec::new(),
    });
    let begin = now_us();
    let armed_us = emulator
        .withhold(Rule {
            id: rule,
            name: want.name,
            from: want.from,
            to: want.to,
            zxid: want.zxid,
            nth: asked.nth,
            count: asked.count,
            hold: request.hold,
        })
        .await?;
    let id = fault.id.clone();
    ensemble.fault_on(armed_us, fault);
    armed(&id);
    let mut report = WithholdReport {
        v: 1,
        cmd: kind_word(request.hold).to_owned(),
        lab: ensemble.spec.name.clone(),
        id: id.clone(),
        what: text,
        links,
        t_us: ensemble.journal.since_start(armed_us),
        effective_us: armed_us.saturating_sub(begin),
        caught: Vec::new(),
        healed: None,
        exit: Exit::Ok,
    };
    await_end(lab, request, rule, &mut report).await?;
    Ok(report)
}

/// Returns the nodes for which the status lists the fault: the named senders, or else the named
/// receivers.
fn meant_nodes(asked: &MessageRequest, want: &Want) -> Vec<NodeId> {
    let places = match (&asked.from[..], &asked.to[..]) {
        ([], []) => return Vec::new(),
        ([], _) => &want.to,
        _ => &want.from,
    };
    places.iter().map(|place| NodeId::at(*place)).collect()
}

/// Schedules the heal if the fault has a duration, and waits if the request asks for it.
async fn await_end(
    lab: &Arc<Faults>,
    request: &WithholdRequest,
    rule: u32,
    report: &mut WithholdReport,
) -> Result<(), Failure> {
    let healer = request.for_ms.map(|for_ms| {
        let lab = Arc::clone(lab);
        let scope = Scope::One(report.id.clone());
        let wait = request.wait;
        tokio::spawn(async move {
            sleep(Duration::from_millis(for_ms)).await;
            let caught = lab.withheld.caught(rule);
            (caught, heal::scope(&lab, &scope, wait).await)
        })
    });
    if !request.wait {
        return Ok(());
    }
    match healer {
        None => {
            let mut news = lab.withheld.news.subscribe();
            let deadline = Instant::now() + Duration::from_millis(request.timeout_ms);
            let enough = request.message.count as usize;
            while lab.withheld.caught(rule).len() < enough {
                if timeout_at(deadline, news.changed()).await.is_err() {
                    report.exit = Exit::Missed;
                    break;
                }
            }
            report.caught = lab.withheld.caught(rule);
        }
        Some(healer) => {
            // The task cannot panic, and is cancelled only when the supervisor exits.
            if let Ok((caught, healed)) = healer.await {
                let healed = healed?;
                report.exit = healed.exit;
                report.healed = Some(healed);
                if caught.is_empty() {
                    report.exit = Exit::Missed;
                }
                report.caught = caught;
            }
        }
    }
    Ok(())
}

fn kind_word(hold: bool) -> &'static str {
    if hold { "hold" } else { "drop" }
}

/// Describes the fault, such as `hold ACKEPOCH from n2 to n4, starting at match 3`.
fn text(request: &WithholdRequest, want: &Want) -> String {
    let asked = &request.message;
    let mut text = format!("{} {}", kind_word(request.hold), want.name);
    let side = |word: &str, typed: &[String], places: &[usize]| {
        if typed.is_empty() {
            return String::new();
        }
        let names: Vec<String> = places
            .iter()
            .take(NAMED_MAX)
            .map(|place| NodeId::at(*place).to_string())
            .collect();
        let more = if places.len() > NAMED_MAX { " …" } else { "" };
        format!(" {word} {}{more}", names.join(" "))
    };
    text.push_str(&side("from", &asked.from, &want.from));
    text.push_str(&side("to", &asked.to, &want.to));
    if let Some(zxid) = asked.zxid {
        text.push_str(&format!(" with zxid {zxid}"));
    }
    if asked.nth > 1 {
        text.push_str(&format!(", starting at match {}", asked.nth));
    }
    if asked.count > 1 {
        text.push_str(&format!(", {} messages", asked.count));
    }
    text
}

/// Removes the fault's rule and releases held messages. Returns when this took effect.
pub(super) async fn let_go(lab: &Faults, fault: &Fault) -> Result<u64, Failure> {
    let rule = {
        let mut rules = lab.withheld.rules();
        let place = rules.iter().position(|one| one.fault == fault.id);
        place.map(|place| rules.remove(place).rule)
    };
    let at_us = match rule {
        Some(rule) => emulator(&lab.ensemble)?.let_go(rule).await?,
        None => now_us(),
    };
    lab.ensemble.fault_off(at_us, &fault.id);
    Ok(at_us)
}

/// Returns the canonical name of a message type.
///
/// # Errors
/// Fails if the type is unknown.
pub fn name(word: &str) -> Result<String, Wrong> {
    word.parse::<Name>()
        .map(|name| name.to_string())
        .map_err(Wrong::new)
}

/// Parses a step such as `drop PROPOSAL from leader to follower[0] nth 3`.
///
/// # Errors
/// Fails if the message type, a node or an option is invalid.
fn step(verb: &str, rest: &[&str], options: &Options, count: u8) -> Result<Deed, Wrong> {
    let Some((message, settings)) = rest.split_first() else {
        return Err(Wrong::new(format!("{verb:?} needs a message type"))
            .hint("drop PROPOSAL from leader to follower[0] nth 3"));
    };
    let mut asked = MessageRequest {
        message: name(message)?,
        from: Vec::new(),
        to: Vec::new(),
        zxid: None,
        nth: 1,
        count: 1,
    };
    for pair in settings.chunks(2) {
        let [key, value] = pair else {
            return Err(Wrong::new(format!("{:?} has no value", pair[0])));
        };
        let number = || {
            value
                .parse::<u32>()
                .ok()
                .filter(|number| *number > 0)
                .ok_or_else(|| Wrong::new(format!("{key} {value:?} is not a positive integer")))
        };
        match *key {
            "from" => asked.from = checked_nodes(&[value], count)?,
            "to" => asked.to = checked_nodes(&[value], count)?,
            "nth" => asked.nth = number()?,
            "count" => asked.count = number()?,
            "zxid" => {
                let zxid = HexZxid::parse(value);
                let no = || Wrong::new(format!("{value:?} is not a zxid such as 0x100000002"));
                asked.zxid = Some(zxid.ok_or_else(no)?);
            }
            other => return Err(Wrong::unknown("message option", other, &KEYS)),
        }
    }
    Ok(Deed {
        request: Request::Withhold(WithholdRequest {
            message: asked,
            hold: verb == "hold",
            for_ms: options.for_us.map(millis),
            wait: false,
            timeout_ms: 0,
        }),
        needs: Needs::links(),
        lasts_us: options.for_us.unwrap_or(0),
    })
}
