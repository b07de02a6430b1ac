//! Converts what an earlier release has recorded to what the current one records, in memory.
//!
//! Invariant: only this module tells the releases apart. What cannot be converted, because it was
//! never recorded, is left to `verdict::older_run`.

use std::collections::BTreeMap;
use std::path::Path;

use regex::{Captures, Regex};
use serde_json::{Value, json};
use zklab_account::Account;
use zklab_base::event::fault_outcome::{DiskEffect, FaultOutcome};
use zklab_base::event::{EventSource, FaultKind, HexZxid, LabEvent, LabEventKind};
use zklab_base::id::NodeId;
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::fault::syntax::split_step;
use zklab_ensemble::node::Settings;
use zklab_ensemble::supervisor::description::LabSetup;

use super::availability::Availability;
use super::facts::{self, RunFacts};
use super::record::RunRecord;
use crate::spec::expect::{LimitNumbers, LimitUnit};

/// What a run directory contains, depending on the release that wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunFormat {
    /// Up to release 0.6: there is no `facts.json`.
    WithoutFacts,
    /// Release 0.7: `run.json` has no checksums.
    WithoutChecksums,
    Current,
}

impl RunFormat {
    /// Determines the format from the checksums and the versions in `run.json`, and from the files.
    pub(crate) fn of(dir: &Path, has_checksums: bool, versions: &BTreeMap<String, String>) -> Self {
        // A directory of release 0.7 may have lost its facts.
        let is_of_0_7 = versions.get("zklab").is_some_and(|name| name == "0.7.0");
        if has_checksums {
            Self::Current
        } else if is_of_0_7 || dir.join(facts::FILE).exists() {
            Self::WithoutChecksums
        } else {
            Self::WithoutFacts
        }
    }
}

/// Fills in the facts that a run's release did not record.
pub(super) fn facts(facts: &mut RunFacts, format: RunFormat, canaries: Option<&Availability>) {
    let convergence = &mut facts.convergence;
    convergence.unconverged_us = (convergence.unconverged_us).or(convergence.time_to_converge_us);

    if !facts.setup.has_writers {
        let workload = &mut facts.workload;
        let gap_us = canaries.map(|all| (all.longest_gap_ms * 1000.0).round() as u64);
        workload.canary_gap_us = gap_us.filter(|_| workload.canary_waits_us.is_none());

        // Release 0.7 measured the gaps between writes, as if a client had always been waiting.
        if format == RunFormat::WithoutChecksums {
            workload.assumed_wait_us = workload.stop_us.map(|stop_us| facts.begin_us..stop_us);
        }
    }

    if facts.scenario.is_empty() && facts.last_probe.is_none() {
        "release 0.7 recorded only failures".clone_into(&mut facts.why_probes_are_unknown);
    }
}

/// Converts the object in `run.json`.
pub(super) fn run(run: &mut Value) {
    // Release 0.7 and earlier recorded only the servers' names.
    let server = run["server"].as_str().unwrap_or_default();
    if run["has_apache"].is_null() && server.contains("Apache") {
        run["has_apache"] = true.into();
    }

    convert_message(run);
    elements_mut(run, "checks").for_each(convert_message);

    for expect in elements_mut(run, "expects").filter(|expect| expect["numbers"].is_null()) {
        let texts = expect["wanted"].as_str().zip(expect["got"].as_str());
        if let Some(numbers) = texts.and_then(|(wanted, got)| limit_numbers(wanted, got)) {
            expect["numbers"] = json!(numbers);
        }
    }
}

fn elements_mut<'a>(object: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> {
    let list = object.get_mut(key).and_then(Value::as_array_mut);
    list.into_iter().flatten()
}

/// Rewords the message of a run or a check.
fn convert_message(object: &mut Value) {
    if let Some(Value::String(message)) = object.get_mut("message") {
        *message = replace_data_dirs(message).replace(", wanted ", ", expected ");
    }
}

/// Replaces each path of a node's data directory, which no longer exists, with the node's name.
fn replace_data_dirs(text: &str) -> String {
    let node = |word: &str| {
        let (before, rest) = word.strip_prefix('/')?.rsplit_once("/data")?;
        let name = before.rsplit('/').next()?;
        let number = name.strip_prefix('n')?;
        let is_node = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
        (is_node && !rest.contains('/')).then(|| format!("{name}{rest}"))
    };
    let words = text.split(' ');
    let words: Vec<String> = words
        .map(|word| node(word).unwrap_or_else(|| word.to_owned()))
        .collect();
    words.join(" ")
}

/// Names the servers in the lab of a saved scenario. Up to release 0.7, only `run.json` had them.
pub fn add_servers(setup: &mut LabSetup, record: &RunRecord) {
    if setup.server.is_none() && setup.version_of.is_empty() {
        setup.server = Some(record.server_word.clone());
        setup.version_of = record.version_of.clone().into_iter().collect();
    }
}

/// Returns the first line of a saved scenario in its current form.
pub(super) fn scenario_header(line: &str) -> String {
    match line.strip_prefix("# What seed ") {
        Some(rest) => format!(
            "# Resolved with seed {}",
            rest.replacen(" makes of ", " from ", 1)
        ),
        None => line.to_owned(),
    }
}

/// Returns the numbers of a limit whose result has only texts, such as `1 to 3` or `at most 2s`.
fn limit_numbers(wanted: &str, got: &str) -> Option<LimitNumbers> {
    let (minimum, maximum) = match Vec::from_iter(wanted.split(' '))[..] {
        ["at", "most", bound] | ["within", bound] => (None, Some(bound)),
        ["at", "least", bound] => (Some(bound), None),
        [low, "to", high] => (Some(low), Some(high)),
        [bound] => (Some(bound), Some(bound)),
        _ => return None,
    };
    let bound = minimum.or(maximum)?;
    let mut units = [(LimitUnit::Count, Unit::Count), (LimitUnit::Us, Unit::Time)].into_iter();
    let (unit, syntax) = units.find(|(_, syntax)| syntax.parse(bound).is_ok())?;

    let parse = |text| syntax.parse(text).ok();
    Some(LimitNumbers {
        unit,
        minimum: minimum.and_then(parse),
        maximum: maximum.and_then(parse),
        measured: parse(got),
    })
}

/// Converts one object of `events.ndjson`. Returns `None` for what release 0.9 and earlier inferred
/// from heartbeats and proposals, whose results are in the run's own account.
pub fn event(mut value: Value) -> serde_json::Result<Option<LabEvent>> {
    let is_inferred = match value["kind"].as_str() {
        Some("link.contact" | "link.unobserved") => true,
        Some("link.silent") => !value["node"].is_null(),
        _ => false,
    };
    if is_inferred {
        return Ok(None);
    }

    complete_fault(&mut value);
    serde_json::from_value(value).map(Some)
}

/// Returns a run's own account if it has other definitions than the current ones. Its events do not
/// yield the same figures, so the run would not keep its verdict.
pub fn own_account(record: &RunRecord) -> Option<&Account> {
    (record.account.as_ref()).filter(|account| account.v == 0)
}

/// Adds the table of costs to an account that release 0.10 or an earlier one has saved.
pub(super) fn add_costs(record: &mut RunRecord) {
    if let Some(account) = record.account.as_mut().filter(|account| account.v < 2) {
        account.update_costs();
    }
}

/// Completes a run's own account. Release 0.8 did not save the time to converge there.
pub(crate) fn complete_account(own: &Account, computed: &Account) -> Account {
    Account {
        convergence_us: own.convergence_us.or(computed.convergence_us),
        ..own.clone()
    }
}

/// Adds a fault's kind, and the result of a power cut, to an event that has them only as text.
fn complete_fault(event: &mut Value) {
    let is_of_fault = event["kind"] == "fault.on" || event["kind"] == "fault.off";
    let Some(text) = event["fault"].as_str().filter(|_| is_of_fault) else {
        return;
    };

    let kind = infer_fault_kind(text);
    let outcome = &event["outcome"];
    let is_of_disk = event["what"].as_str().or(kind) == Some("disk");
    let is_power_cut = outcome["disk"] == "power-cut"
        || outcome.is_null()
            && is_of_disk
            && DiskEffect::from_description(text) == DiskEffect::PowerCut;

    if is_power_cut {
        let has_lost_data = !text.ends_with("no un-synced data to drop");
        event["outcome"] = json!(FaultOutcome::PowerCut(has_lost_data));
    }
    if event["what"].is_null() && kind.is_some() {
        event["what"] = json!(kind);
    }
}

fn infer_fault_kind(text: &str) -> Option<&'static str> {
    let first = text.split_whitespace().next()?;
    let kinds = [
        "pause",
        "partition",
        "link",
        "drop",
        "hold",
        "disk",
        "clock",
        "restart",
    ];
    match first {
        "isolate" | "halves" | "bridge" | "ring" | "majority" | "minority" | "one-way" | "flap" => {
            Some("partition")
        }
        word if word.eq_ignore_ascii_case("kill") || word.starts_with("SIG") => Some("kill"),
        word => kinds.into_iter().find(|kind| *kind == word),
    }
}

/// Returns true if a lab of release 0.8 or later has recorded these events.
pub(super) fn are_recorded_for_account(events: &[LabEvent]) -> bool {
    (events.iter()).any(|event| matches!(event.kind, LabEventKind::LabStarted { .. }))
}

/// Returns the settings that a scenario changes, for a run whose events do not show them.
pub(super) fn settings(scenario: &str) -> Option<Vec<String>> {
    let scenario = scenario.parse::<toml::Table>().ok()?;
    let entries = scenario.get("lab")?.get("set")?.as_table()?;

    let entry = |(key, value): (&String, &toml::Value)| {
        let text = (value.as_str()).map_or_else(|| value.to_string(), str::to_owned);
        (key.clone(), text)
    };
    let settings = Settings {
        config: entries.iter().map(entry).collect(),
        ..Settings::default()
    };
    Some(settings.describe_changes(2000)).filter(|changes| !changes.is_empty())
}

/// Removes the options of a saved scenario's steps that a later option overrides. Up to release
/// 0.9, a step could repeat or contradict an option, and the last one applied.
pub(super) fn scenario(text: &str) -> String {
    let action = Regex::new(r#", do = "((?:[^"\\]|\\.)*)""#).expect("the pattern is valid");
    let upgraded = action.replace_all(text, |found: &Captures<'_>| {
        format!(", do = \"{}\"", without_overridden_options(&found[1]))
    });
    upgraded.into_owned()
}

fn without_overridden_options(action: &str) -> String {
    let setting_of = |name| match name {
        "freeze" => "rate",
        "no-watch" => "watch",
        "unversioned" => "versioned",
        name => name,
    };
    let (mut arguments, options) = split_step(action, &[]);
    // These two faults accepted `all` after their arguments, without an effect.
    let has_idle_all = matches!(
        (action.split(' ').next(), &arguments[..]),
        (Some("rewind"), ["all"]) | (Some("route"), [_, "all"])
    );
    if has_idle_all {
        arguments.pop();
    }

    let mut kept = Vec::new();
    for (index, &(name, value)) in options.iter().enumerate() {
        let is_repeatable = matches!(name, "set" | "unset");
        let is_set_again = options[index + 1..]
            .iter()
            .any(|(later, _)| setting_of(later) == setting_of(name));
        // These values of `every` were accepted without `fail-fsync`, and meant its default.
        let is_default = matches!((name, value), ("every", Some("0" | "1")));
        if (is_repeatable || !is_set_again) && !is_default {
            kept.push([Some(name), value]);
        }
    }
    if kept.len() == options.len() && !has_idle_all {
        return action.to_owned();
    }

    let words = action.split(' ').take(1).chain(arguments);
    Vec::from_iter(words.chain(kept.into_iter().flatten().flatten())).join(" ")
}

/// A server's zxid at one time.
pub(super) type ZxidSample = (u64, NodeId, HexZxid);

/// Adds the events for the cut links and for the servers' zxids after a heal, if a run has none.
/// A run on a cluster has none either. Its partitions and its samples take their place.
pub(super) fn add_account_events(events: &mut Vec<LabEvent>, mut samples: Vec<ZxidSample>) {
    if are_recorded_for_account(events) {
        return;
    }

    samples.sort_unstable();
    let derived = [cut_link_events(events), zxid_events(events, &samples)];
    events.extend(derived.concat());
}

fn cut_link_events(events: &[LabEvent]) -> Vec<LabEvent> {
    // The links of each active partition, and whether it is switched on.
    let mut partitions: BTreeMap<&str, (&[String], bool)> = BTreeMap::new();
    let mut derived = Vec::new();
    for event in events {
        match &event.kind {
            // A firewall lets the existing connections continue.
            LabEventKind::FaultOn(fault)
                if fault.what == FaultKind::Partition && !fault.fault.contains("firewall") =>
            {
                partitions.insert(&fault.id, (&fault.links, true));
            }
            LabEventKind::FaultOff(fault) if fault.what == FaultKind::Partition => {
                partitions.remove(fault.id.as_str());
            }
            LabEventKind::FaultFlipped { id, on } => {
                partitions.entry(id).and_modify(|(_, is_on)| *is_on = *on);
            }
            _ => continue,
        }

        let active = partitions.values().filter(|(_, is_on)| *is_on);
        let links = active.flat_map(|(links, _)| links.to_vec()).collect();
        derived.push(LabEvent {
            kind: LabEventKind::LinksCut { links },
            ..event.clone()
        });
    }
    derived
}

fn zxid_events(events: &[LabEvent], samples: &[ZxidSample]) -> Vec<LabEvent> {
    let event = |t_us, node, kind| LabEvent {
        v: 1,
        seq: 0,
        t_us,
        lab: String::new(),
        node,
        src: EventSource::Probe,
        kind,
    };

    let mut derived = Vec::new();
    let mut newest = Vec::new();
    for &(t_us, node, zxid) in samples {
        derived.push(event(t_us, Some(node), LabEventKind::NodeZxid { zxid }));
        newest.push(
            newest
                .last()
                .map_or(zxid, |known: &HexZxid| zxid.max(*known)),
        );
    }

    for heal in events {
        if matches!(heal.kind, LabEventKind::FaultOff(_)) {
            let earlier = samples.partition_point(|(t_us, ..)| *t_us <= heal.t_us);
            let zxid = newest[..earlier].last().copied().unwrap_or_default();
            derived.push(event(heal.t_us, None, LabEventKind::CatchUpGoal { zxid }));
        }
    }
    derived
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_directories_become_node_names() {
        let text = "at 0x1000000a0: /dev/shm/lab-1/n1/data has it and /x/n12/data, not /etc/data";
        assert_eq!(
            replace_data_dirs(text),
            "at 0x1000000a0: n1 has it and n12, not /etc/data"
        );
    }

    #[test]
    fn saved_step_keeps_the_option_that_applied() {
        for (saved, upgraded) in [
            ("clock n1 rate 2 freeze", "clock n1 freeze"),
            (
                "link n1:n2 delay 10ms delay 500ms loss 1%",
                "link n1:n2 delay 500ms loss 1%",
            ),
            (
                "drop-response getData /a watch no-watch",
                "drop-response getData /a no-watch",
            ),
            ("disk n1 every 1 full", "disk n1 full"),
            ("route n1 all times 2", "route n1 times 2"),
            (
                "restart n1 set a=1 set b=\u{2423}",
                "restart n1 set a=1 set b=\u{2423}",
            ),
            ("throttle owner /l 64kbit", "throttle owner /l 64kbit"),
        ] {
            let step = |action| format!("{{ id = \"s1\", do = \"{action}\", for = \"1s\" }}");
            assert_eq!(scenario(&step(saved)), step(upgraded));
        }
    }
}
