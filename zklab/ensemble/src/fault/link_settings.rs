//! The `link` and `throttle` faults, which change the delay, loss or bandwidth of links.

use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};
use zklab_base::clock::now_us;
use zklab_base::error::LabError;
use zklab_base::event::FaultKind;
use zklab_net::links::emulator::LinkTraffic;
use zklab_net::links::link::LinkFaults;

use super::amount::Unit;
use super::context::FaultContext;
use super::definition::{
    EffectCondition, FaultDefinition, FaultProperties, RequiredLabFeatures, describe,
};
use super::description::ActionText;
use super::link_injection::{FaultReport, fault_report, inject};
use super::links::active::{FaultLayer, LinkEffect};
use super::links::change::{LINK_SETTINGS, SettingKind};
use super::links::partition::{self, LinkEnds};
use super::links::selector::{SelectorResolver, link_names};
use super::links::{LinkChange, LinkProfile, LinkSettingsTrace, change, emulator};
use super::network::{endpoint_nodes, record_healed};
use super::options::{parse_micros, parse_millis, word_to_path};
use super::owner::{FindOwner, OwnerArg};
use super::shape::LabShape;
use super::timer::FaultDuration;

/// Subcommand of `zklab link`.
#[derive(Debug, Subcommand)]
pub enum LinkCommand {
    /// Change link settings; settings that you omit keep their values
    Set(Box<LinkSetArgs>),
    /// Show link settings and packet counts
    Show(LinkShowRequest),
    /// Remove all faults from links
    Reset(LinkResetRequest),
}

/// Arguments of `zklab link set`.
#[derive(Debug, Default, Args)]
#[command(after_help = "Examples:\n  \
    zklab link set n1:n2 --delay 20ms --jitter 5ms --loss 1%\n  \
    zklab link set clients:leader --delay 300ms")]
pub struct LinkSetArgs {
    /// Links to change: n1:n2 (both directions), 'n1>n2' (one direction), n1 (all links to other
    /// nodes), clients:n1 (all clients outside the lab) or web:n1 (an application in the lab);
    /// roles also work
    #[arg(required_unless_present = "owner", value_name = "LINK")]
    links: Vec<String>,
    #[command(flatten)]
    owner: OwnerArg,
    /// One-way delay of every packet
    #[arg(long, value_parser = parse_micros, value_name = "DURATION")]
    delay: Option<u64>,
    /// Vary the delay by up to this much, up or down; packets stay in order unless --reorder is set
    #[arg(long, value_parser = parse_micros, value_name = "DURATION")]
    jitter: Option<u64>,
    /// Loss probability, such as 1%; a plain 1 means 100%
    #[arg(long, value_parser = change::parse_probability, value_name = "PROBABILITY")]
    loss: Option<f64>,
    /// Mean length of a loss burst, in packets; at least one packet is delivered between two bursts
    #[arg(long, value_parser = change::parse_burst, value_name = "PACKETS")]
    burst: Option<f64>,
    /// Duplication probability
    #[arg(long, value_parser = change::parse_probability, value_name = "PROBABILITY")]
    dup: Option<f64>,
    /// Reordering probability; a reordered packet is held for half the delay (at least 1ms)
    #[arg(long, value_parser = change::parse_probability, value_name = "PROBABILITY")]
    reorder: Option<f64>,
    /// Probability that one bit of a packet is flipped
    #[arg(long, value_parser = change::parse_probability, value_name = "PROBABILITY")]
    corrupt: Option<f64>,
    /// Bandwidth limit, such as 10mbit
    #[arg(long, value_parser = change::parse_rate, value_name = "RATE")]
    rate: Option<u64>,
    /// Queue size of a link with a bandwidth limit, such as 64k
    #[arg(long, value_parser = change::parse_size, value_name = "BYTES")]
    queue: Option<u64>,
    /// Link profile: lan, wan3, lossy or a TOML file; the other options override it
    #[arg(long, value_name = "PROFILE")]
    profile: Option<String>,
    /// Vary bandwidth and delay over time, unless another option sets them. Each line of the file
    /// is `MS RATE [DELAY]` and applies from millisecond MS on. To repeat the trace, end the file
    /// with the line `MS again`
    #[arg(long, value_name = "FILE")]
    trace: Option<String>,
    /// Heal the fault after this time
    #[arg(long = "for", value_parser = parse_millis, value_name = "DURATION")]
    for_ms: Option<u64>,
    /// Wait until the fault is healed and every voter is serving
    #[arg(long, requires = "for_ms")]
    wait: bool,
}

/// Arguments of `zklab throttle`.
#[derive(Debug, Args)]
#[command(
    after_help = "Short for `zklab link set LINK --rate RATE`. Examples:\n  \
    zklab throttle leader 64kbit\n  \
    zklab throttle n1:n2 1mbit --for 10s"
)]
#[command(allow_missing_positional = true)]
pub struct ThrottleArgs {
    /// Links to throttle: n1 (all links to other nodes), n1:n2 (both directions), 'n1>n2' (one
    /// direction), clients:n1 or web:n1; roles also work
    #[arg(required_unless_present = "owner", value_name = "LINK")]
    links: Vec<String>,
    #[command(flatten)]
    owner: OwnerArg,
    /// Bandwidth limit, such as 64kbit or 10mbit
    #[arg(value_parser = change::parse_rate, value_name = "RATE")]
    rate: u64,
    /// Heal the fault after this time
    #[arg(long = "for", value_parser = parse_millis, value_name = "DURATION")]
    for_ms: Option<u64>,
    /// Wait until the fault is healed and every voter is serving
    #[arg(long, requires = "for_ms")]
    wait: bool,
}

impl LinkSetArgs {
    pub(super) fn into_request(
        self,
        find_owner: FindOwner<'_>,
    ) -> Result<LinkSetRequest, LabError> {
        let change = LinkChange {
            delay_us: self.delay,
            jitter_us: self.jitter,
            loss: self.loss,
            burst: self.burst,
            duplicate: self.dup,
            reorder: self.reorder,
            corrupt: self.corrupt,
            rate_bps: self.rate,
            queue_bytes: self.queue,
        };
        if change.is_empty() && self.profile.is_none() && self.trace.is_none() {
            return Err(LabError::usage("no link setting was given").hint(
                "for example: zklab link set n1:n2 --delay 20ms --loss 1%; to cut links, use `zklab \
                 partition`",
            ));
        }

        let profile = self
            .profile
            .map(|name| LinkProfile::open(&word_to_path(&name)));
        let trace = self
            .trace
            .map(|file| LinkSettingsTrace::open(word_to_path(&file).as_ref()));
        Ok(LinkSetRequest {
            change,
            profile: profile.transpose()?.map(Box::new),
            trace: trace.transpose()?,
            links: self.owner.add_to(self.links, find_owner)?,
            for_ms: self.for_ms,
            wait: self.wait,
        })
    }
}

impl From<ThrottleArgs> for LinkSetArgs {
    fn from(args: ThrottleArgs) -> Self {
        Self {
            links: args.links,
            owner: args.owner,
            rate: Some(args.rate),
            for_ms: args.for_ms,
            wait: args.wait,
            ..Self::default()
        }
    }
}

/// Request to change the fault settings of individual links.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LinkSetRequest {
    /// Link selectors, such as `n1:n2`.
    pub links: Vec<String>,
    /// The settings to change.
    pub change: LinkChange,
    /// Profile that supplies the settings that `change` leaves unset.
    pub profile: Option<Box<LinkProfile>>,
    /// Trace that varies, over time, the settings that `change` and `profile` leave unset.
    pub trace: Option<LinkSettingsTrace>,
    /// Heal the fault after this many milliseconds.
    pub for_ms: Option<u64>,
    /// Respond only when the fault is healed and every running voter is serving.
    #[serde(default)]
    pub wait: bool,
}

impl LinkSetRequest {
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

impl FaultDefinition for LinkSetRequest {
    fn action(&self) -> Option<ActionText> {
        let others = LinkChange {
            rate_bps: None,
            ..self.change
        };
        let text = match (self.change.rate_bps, &self.profile, &self.trace) {
            (Some(rate), None, None) if others.is_empty() => {
                ActionText::new("throttle", &self.links).word(&change::format_rate(rate))
            }
            (_, profile, trace) => {
                let text = ActionText::new("link", &self.links)
                    .option("profile", profile.as_ref().map(|profile| &profile.name))
                    .option("trace", trace.as_ref().map(|trace| &trace.file));
                with_link_settings(text, &self.change)
            }
        };
        Some(text.millis("for", self.for_ms))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        self.links.iter_mut().collect()
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        lab.check_links(&self.links)?;

        let mut link = LinkFaults::default();
        self.change.apply(&mut link);
        link.check().map_err(LabError::usage)
    }

    fn properties(&self) -> FaultProperties {
        FaultProperties {
            local_option: self.trace.as_ref().map(|_| "trace"),
            ..FaultProperties::of_link_fault(self.for_ms, self.wait)
        }
    }
}

fn with_link_settings(mut text: ActionText, change: &LinkChange) -> ActionText {
    for setting in LINK_SETTINGS {
        let value = match &setting.kind {
            SettingKind::Time(field) => field.get(change).map(|us| Unit::Time.render(us)),
            SettingKind::Probability(field) => field.get(change).map(exact_percent),
            other => other.format(change),
        };
        text = text.option(setting.name, value);
    }
    text
}

/// Returns the shortest percentage that parses to the probability, or else the plain number.
fn exact_percent(probability: f64) -> String {
    let texts =
        (0..f64::DIGITS as usize).map(|digits| format!("{:.digits$}%", probability * 100.0));
    let mut exact = texts.filter(|text| change::parse_probability(text) == Ok(probability));
    exact.next().unwrap_or_else(|| probability.to_string())
}

/// Arguments of `zklab link reset`, which are also its request.
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
pub struct LinkResetRequest {
    /// Links to reset: n1:n2 (both directions), 'n1>n2' (one direction), n1 (all links to other
    /// nodes), clients:n1 or web:n1; roles also work
    #[arg(value_name = "LINK", default_value = "all")]
    pub links: Vec<String>,
}

impl FaultDefinition for LinkResetRequest {
    fn action(&self) -> Option<ActionText> {
        Some(ActionText::new("link reset", &self.links))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        self.links.iter_mut().collect()
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        lab.check_links(&self.links)
    }

    fn properties(&self) -> FaultProperties {
        FaultProperties {
            needs: RequiredLabFeatures::emulated_links_only(),
            ..FaultProperties::of_undo()
        }
    }
}

/// Arguments of `zklab link show`, which are also its request.
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
pub struct LinkShowRequest {
    /// Links to show: n1:n2 (both directions), 'n1>n2' (one direction), n1 (all links to other
    /// nodes), clients:n1 (external clients) or web:n1 (an application); roles also work
    /// (default: all except client links)
    #[arg(value_name = "LINK")]
    pub links: Vec<String>,
}

impl FaultDefinition for LinkShowRequest {
    fn action(&self) -> Option<ActionText> {
        None
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        self.links.iter_mut().collect()
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        lab.check_links(&self.links)
    }

    fn properties(&self) -> FaultProperties {
        FaultProperties::new(EffectCondition::Always)
    }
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

/// Injects a fault on individual links.
///
/// # Errors
/// Fails if a selector matches no link, the settings are invalid, or the network has no emulated
/// links.
pub(crate) async fn inject_link_fault(
    lab: &Arc<FaultContext>,
    request: &LinkSetRequest,
) -> Result<FaultReport, LabError> {
    let ensemble = &lab.ensemble;
    emulator(ensemble)?;
    let selectors = &request.links;
    let resolver = SelectorResolver::new(ensemble, selectors).await;
    let links = resolver.all_links(selectors)?;
    let nodes = endpoint_nodes(ensemble, &links);

    let what = describe(request, &nodes);
    let fault = ensemble
        .new_fault(FaultKind::Link, what)
        .brief(request.brief())
        .on_nodes(nodes)
        .on_links(link_names(ensemble, &links));

    let mut layer = FaultLayer::new(fault.id.clone(), &links, LinkEffect::Set(request.change));
    let matrix = emulator(ensemble)?.matrix();
    for (pair, effect) in &mut layer.links {
        let change = request.for_link(*pair);
        let mut link = *matrix.link(pair.0, pair.1);
        change.apply(&mut link);
        link.check().map_err(LabError::usage)?;
        ensemble.net.kind().check_faults(&link)?;
        *effect = LinkEffect::Set(change);
    }
    layer.is_passing = request.for_ms.is_some();
    layer.is_varying = request.trace.is_some();
    layer.later_links = resolver.later_links(selectors)?;
    layer.profile = request
        .profile
        .clone()
        .map(|profile| (request.change, profile));

    if let Some(trace) = request.trace.clone() {
        tokio::spawn(replay_trace(
            Arc::clone(lab),
            fault.id.clone(),
            trace,
            request.clone(),
        ));
    }

    let duration = FaultDuration {
        for_ms: request.for_ms,
        wait: request.wait,
    };
    inject(lab, "link set", fault, layer, duration).await
}

/// Replays a trace on the links of fault `id` until it is healed. The settings in `base` take
/// precedence over the trace. The fault is injected before this task first runs.
async fn replay_trace(
    lab: Arc<FaultContext>,
    id: String,
    trace: LinkSettingsTrace,
    base: LinkSetRequest,
) {
    let mut begin = Instant::now();
    loop {
        for (ms, step) in &trace.steps {
            sleep_until(begin + Duration::from_millis(*ms)).await;
            let altered = lab.link_faults.modify(&*lab.ensemble.net, &id, |layer| {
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
    let healed = lab.link_faults.remove_link_settings(&*ensemble.net, &links);
    let (at_us, _, _) = record_healed(ensemble, healed).await?;
    let what = format!("link reset {}", selectors.join(" "));
    let mut report = fault_report(ensemble, "link reset", what, link_names(ensemble, &links));
    for fault in ensemble.active_faults() {
        if fault.links.iter().any(|link| report.links.contains(link)) {
            let id = &fault.id;
            let text = &fault.fault;
            "reset".clone_into(&mut report.done);
            report.notes.push(format!(
                "{text} is still active; `zklab heal {id}` removes it"
            ));
        }
    }
    report.effective_us = at_us.saturating_sub(begin);
    Ok(report)
}

/// Returns the current settings and traffic counters of links.
///
/// # Errors
/// Fails if a selector matches no link, or the network has no emulated links.
pub(crate) async fn link_status_report(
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
