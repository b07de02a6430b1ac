//! Translates each lab fault to Chaos Mesh experiments.

use std::collections::{BTreeMap, BTreeSet};

use nix::errno::Errno;
use serde_json::{Value, json};
use zklab_base::event::fault_kind::FaultGroup;
use zklab_ensemble::fault::clock::ClockRequest;
use zklab_ensemble::fault::disk::DiskRequest;
use zklab_ensemble::fault::links::change::{format_rate, percent};
use zklab_ensemble::fault::links::partition::{self, LinkEnds};
use zklab_ensemble::fault::partition::{FLAP_PERIOD_MS, PartitionRequest};
use zklab_ensemble::fault::process::{KillRequest, RestartRequest, StartRequest, StopRequest};
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::fault::signal::FailureMode;
use zklab_ensemble::fault::{ClientScope, LinkChange, LinkProfile, PartitionStyle};

use super::WorkflowBuilder;

const POD_KIND_AND_CATEGORY: (&str, &str) = ("Pod", "proc");
/// Category of the link profile's base settings, which no `heal` ends.
const PROFILE_CATEGORY: &str = "distance";
/// Ticks between two pods of a rolling restart.
const ROLLING_RESTART_GAP_TICKS: u64 = 15;
/// Maximum number of cuts of a flapping partition, because a Workflow must fit in one Kubernetes
/// object.
const FLAPS_MAX: u64 = 50;

/// Reason and advice for a step that heals one fault.
pub(super) const NO_FAULT_IDS: &str =
    "fault ids exist only in a lab; set `for` on the fault instead";

impl WorkflowBuilder<'_> {
    /// Adds the experiments for a fault, or returns why it cannot be expressed.
    pub(super) fn add_fault(&mut self, request: &FaultRequest) -> Result<(), String> {
        match request {
            FaultRequest::Kill(KillRequest {
                nodes,
                lose_unsynced,
                failure_mode,
                ..
            }) => {
                self.note_difference("the pod is stopped gracefully instead of killed");
                if *lose_unsynced || *failure_mode == FailureMode::Host {
                    self.note_difference("power loss is not simulated");
                }
                self.stop(nodes)
            }
            FaultRequest::Stop(StopRequest { nodes, .. }) => self.stop(nodes),
            FaultRequest::Start(StartRequest { nodes }) => {
                self.end_healed_experiments(FaultGroup::Process.name(), nodes)
            }
            FaultRequest::Restart(RestartRequest {
                nodes,
                rolling,
                hard,
                ..
            }) => self.restart(nodes, *rolling, *hard),
            FaultRequest::Partition(request) => self.partition(request),
            FaultRequest::LinkSet(request) => {
                let links = self.links(&request.links)?;
                self.add_netem("link", &links, &request.change, request.profile.as_deref());
                Ok(())
            }
            FaultRequest::LinkReset(request) if request.links == ["all"] => {
                self.end_matching(|chaos| chaos.category == "link");
                Ok(())
            }
            FaultRequest::Heal(request) if request.core.is_empty() => {
                self.heal(request.what.as_deref())
            }
            FaultRequest::LinkReset(_) | FaultRequest::LinkShow(_) | FaultRequest::Heal(_) => Err(
                "an experiment cannot be healed partially; set `for` on the fault instead".into(),
            ),
            FaultRequest::Disk(request) => self.disk(request),
            FaultRequest::Clock(request) => self.clock(request),
            FaultRequest::Pause(_) | FaultRequest::Resume(_) => {
                Err("Chaos Mesh cannot freeze a pod".into())
            }
            FaultRequest::Withhold(_) => Err("Chaos Mesh cannot match ZooKeeper messages".into()),
            FaultRequest::Client(_) => Err("Chaos Mesh cannot match client requests".into()),
            FaultRequest::Add(_) | FaultRequest::Rm(_) => {
                Err("Chaos Mesh cannot reconfigure an ensemble".into())
            }
        }
    }

    fn stop(&mut self, nodes: &[String]) -> Result<(), String> {
        let pods = self.pods(&nodes.join(","))?;
        self.add(
            POD_KIND_AND_CATEGORY,
            &pods,
            &json!({"action": "pod-failure"}),
        );
        Ok(())
    }

    fn end_healed_experiments(&mut self, category: &str, nodes: &[String]) -> Result<(), String> {
        let pods = self.pods(&nodes.join(","))?;
        self.end_matching(|chaos| chaos.category == category && pods.contains(&chaos.pod));
        Ok(())
    }

    fn restart(&mut self, nodes: &[String], rolling: bool, hard: bool) -> Result<(), String> {
        let spec = json!({"action": "pod-kill", "gracePeriod": if hard { 0 } else { 30 }});
        self.note_difference("the Workflow does not wait for the pod to serve again");
        for pod in self.pods(&nodes.join(","))? {
            let next = self
                .step_start_us
                .saturating_add(ROLLING_RESTART_GAP_TICKS * self.plan.lab.tick_us);
            self.step_end_us = Some(next);
            self.add((POD_KIND_AND_CATEGORY.0, "restart"), &[pod], &spec);
            if rolling {
                self.step_start_us = next;
            }
        }
        Ok(())
    }

    fn heal(&mut self, what: Option<&str>) -> Result<(), String> {
        match what.map(FaultGroup::from_name) {
            None => {
                self.end_matching(|chaos| ![PROFILE_CATEGORY, "restart"].contains(&chaos.category))
            }
            Some(Some(FaultGroup::Network)) => {
                self.end_matching(|chaos| ["link", "cut"].contains(&chaos.category))
            }
            Some(Some(FaultGroup::Client) | None) => {
                return Err(NO_FAULT_IDS.into());
            }
            Some(Some(group)) => self.end_matching(|chaos| chaos.category == group.name()),
        }
        Ok(())
    }

    fn partition(&mut self, request: &PartitionRequest) -> Result<(), String> {
        let (kind, rest) = request
            .words
            .split_first()
            .ok_or("the partition has no kind")?;
        if kind == zklab_ensemble::fault::partition::FIREWALL {
            return Err("Chaos Mesh cannot block only new connections".into());
        }

        let links = self.partition_links(kind, rest)?;
        if request.style != PartitionStyle::Drop {
            self.note_difference("packets are dropped regardless of the style");
        }
        if request.clients == ClientScope::Include {
            self.note_difference("clients are not cut off");
        }

        let spec = |_| json!({"action": "partition"});
        if kind != "flap" {
            self.add_link_experiments("cut", &links, spec);
            return Ok(());
        }

        let end = self.step_end_us.ok_or("a flap needs `for`")?;
        let period_ms = request.period_ms.unwrap_or(FLAP_PERIOD_MS).max(1);
        if (end - self.step_start_us) / 1000 / period_ms > FLAPS_MAX {
            return Err(format!("it flaps more than {FLAPS_MAX} times"));
        }

        while self.step_start_us < end {
            let [on, off] =
                [(); 2].map(|()| partition::draw_flap_delay_ms(period_ms, &mut self.prng) * 1000);
            self.step_end_us = Some(end.min(self.step_start_us + on));
            self.add_link_experiments("cut", &links, spec);
            self.step_start_us += on + off;
        }
        Ok(())
    }

    /// Adds the link profile's base settings, which apply from the start.
    pub(super) fn add_profile(&mut self, profile: &LinkProfile) -> Result<(), String> {
        let links = self.links(&["all".to_owned()])?;
        self.add_netem(
            PROFILE_CATEGORY,
            &links,
            &LinkChange::default(),
            Some(profile),
        );
        Ok(())
    }

    fn add_netem(
        &mut self,
        category: &'static str,
        links: &[LinkEnds],
        change: &LinkChange,
        profile: Option<&LinkProfile>,
    ) {
        let settings_for = |(from, to): LinkEnds| {
            profile.map_or(*change, |known| {
                change.with_defaults(&known.link_settings(from, to))
            })
        };
        let mut changes = links.iter().copied().map(settings_for);
        if changes.any(|change| change.burst.is_some() || change.queue_bytes.is_some()) {
            self.note_difference("burst and queue are ignored");
        }
        self.add_link_experiments(category, links, |link| netem(&settings_for(link)));
    }

    /// Adds one experiment for each group of links with the same source pod and the same spec.
    fn add_link_experiments(
        &mut self,
        category: &'static str,
        links: &[LinkEnds],
        spec: impl Fn(LinkEnds) -> Value,
    ) {
        let mut groups: BTreeMap<_, (Value, BTreeSet<usize>)> = BTreeMap::new();
        for &(from, to) in links {
            let spec = spec((from, to));
            let entry = groups.entry((from, spec.to_string()));
            entry.or_insert((spec, BTreeSet::new())).1.insert(to);
        }
        for ((from, _), (mut spec, to)) in groups {
            spec["direction"] = "to".into();
            spec["target"] =
                json!({"mode": "all", "selector": self.cluster.selector(&Vec::from_iter(to))});
            self.add(("Network", category), &[from], &spec);
        }
    }

    fn disk(&mut self, request: &DiskRequest) -> Result<(), String> {
        let mut specs = Vec::new();
        if request.slow_fsync_ms > 0 {
            let delay = format!("{}ms", request.slow_fsync_ms);
            specs.push(
                json!({"action": "latency", "methods": ["fsync"], "percent": 100, "delay": delay}),
            );
        }
        if let Some(percent) = 100_u64.checked_div(request.fail_every) {
            let errno = Errno::EIO as i32;
            let percent = percent.max(1);
            specs.push(json!({"action": "fault", "methods": ["fsync"], "percent": percent, "errno": errno}));
        }
        if request.full {
            self.note_difference("every write fails, even into preallocated space");
            let errno = Errno::ENOSPC as i32;
            specs.push(
                json!({"action": "fault", "methods": ["write"], "percent": 100, "errno": errno}),
            );
        }
        if specs.is_empty() {
            return Err("Chaos Mesh cannot modify files on disk".into());
        }

        self.end_healed_experiments("disk", &request.nodes)?;
        for mut spec in specs {
            spec["volumePath"] = self.cluster.volume.as_str().into();
            self.add_in_container(("IO", "disk"), &request.nodes, spec)?;
        }
        Ok(())
    }

    fn clock(&mut self, request: &ClockRequest) -> Result<(), String> {
        if (request.rate - 1.0).abs() > f64::EPSILON {
            return Err("Chaos Mesh can offset a clock but cannot change its rate".into());
        }
        self.end_healed_experiments(FaultGroup::Clock.name(), &request.nodes)?;
        if request.reset {
            return Ok(());
        }
        let spec =
            json!({"timeOffset": format!("{}us", request.jump_us), "clockIds": ["CLOCK_REALTIME"]});
        self.add_in_container(("Time", FaultGroup::Clock.name()), &request.nodes, spec)
    }

    fn add_in_container(
        &mut self,
        kind: (&'static str, &'static str),
        nodes: &[String],
        mut spec: Value,
    ) -> Result<(), String> {
        let pods = self.pods(&nodes.join(","))?;
        spec["containerNames"] = json!([self.cluster.container]);
        self.add(kind, &pods, &spec);
        Ok(())
    }
}

fn netem(change: &LinkChange) -> Value {
    let time = |us: Option<u64>| format!("{}us", us.unwrap_or(0));
    let share = |chance| percent(chance).replace('%', "");
    let delay = json!({"latency": time(change.delay_us), "jitter": time(change.jitter_us)});
    let mut spec = json!({"action": "netem", "delay": delay});
    if let Some(chance) = change.reorder {
        spec["delay"]["reorder"] = json!({"reorder": share(chance), "gap": 1});
    }
    for (key, chance) in [
        ("loss", change.loss),
        ("duplicate", change.duplicate),
        ("corrupt", change.corrupt),
    ] {
        if let Some(chance) = chance {
            spec[key] = json!({key: share(chance)});
        }
    }
    if let Some(bps) = change.rate_bps {
        spec["rate"] = json!({"rate": format_rate(bps)});
    }
    spec
}
