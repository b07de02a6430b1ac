//! Builds the scenarios of `zklab chaos`.
//!
//! Most rounds consist of two episodes, each of which interrupts a learner synchronization. The
//! others inject overlapping random faults. Nothing here depends on the kind of server.

mod cases;
mod damage;
mod episode;
mod script;

use std::collections::BTreeMap;

use zkd_proto::prng::Prng;
use zklab_base::error::{LabError, closest_match};
use zklab_base::event::fault_kind::FaultGroup;
use zklab_base::id::NodeId;
use zklab_ensemble::fault::amount::AmountDistribution;
use zklab_ensemble::load::ClientKind;

use self::cases::{CaseDeck, Episode, SyncEvidence};
use self::episode::EpisodeWriter;
use self::script::StepScript;
use super::{DEFAULT_MIX, FinalCondition, FinalHeal, FinalModel, Scenario, faults};

/// Parameters of a generated scenario with random faults.
#[derive(Clone, Debug, PartialEq)]
pub struct ChaosSpec {
    /// Number of voters.
    pub nodes: u8,
    /// Fault categories to use, from [`KINDS`].
    pub faults: Vec<String>,
    /// Fault frequency, from 0 (occasional) to 1 (back to back).
    pub intensity: f64,
    /// Duration of one round, in microseconds.
    pub round_us: u64,
}

/// The fault categories that `zklab chaos` accepts.
pub const KINDS: [&str; 4] = ["net", "proc", "disk", "clock"];

/// Returns the entries of a scenario's `fault` list for a group, if `zklab chaos` draws it.
fn random_faults(group: FaultGroup) -> Option<&'static str> {
    Some(match group {
        FaultGroup::Network => {
            r#"
            { kind = "partition", do = ["halves", "isolate leader", "isolate", "bridge", "ring", "one-way", "majority", "minority"], style = ["drop", "jam"], weight = 4 },
            { kind = "link", delay = "0..40ms", jitter = "0..10ms", loss = "0..5%", dup = "0..2%", reorder = "0..5%", weight = 2 },"#
        }
        FaultGroup::Process => {
            r#"{ kind = "process", do = ["kill", "pause"], weight = 3, max_down = "minority" },"#
        }
        // Only slow fsyncs: a failed one stops the server, and nothing would restart it.
        FaultGroup::Disk => {
            r#"{ kind = "disk", do = ["slow-fsync 20ms", "slow-fsync 80ms"], weight = 1 },"#
        }
        FaultGroup::Clock => {
            r#"{ kind = "clock", do = ["jump +1h", "jump -1h", "jump -1h rate 1.2", "rate 10", "freeze"], weight = 1 },"#
        }
        FaultGroup::Client => return None,
    })
}

impl ChaosSpec {
    /// Builds the scenario with only the random faults, which never stop a majority.
    ///
    /// # Errors
    /// Fails if a fault category is unknown, or the round is too short for a fault.
    pub fn scenario(&self) -> Result<Scenario, LabError> {
        let mut scenario = self.declared_faults()?;
        // The longest interval between two faults ranges from 1,500 ms down to 60 ms.
        let calm = 1.0 - self.intensity.clamp(0.0, 1.0);
        let slowest_ms = 60.0 + calm * 1_440.0;
        let [low_us, high_us] = [slowest_ms / 3.0, slowest_ms].map(|ms| ms as u64 * 1000);
        scenario.pace = AmountDistribution::Between(low_us, high_us);
        scenario.duration = AmountDistribution::fixed(self.round_us);
        if let Some((cause, _)) = faults::find_pace_problem(&scenario.duration, &scenario.pace) {
            return Err(LabError::usage(cause).hint("change --round or --intensity"));
        }
        scenario.lab.nodes = AmountDistribution::fixed(self.nodes.into());
        scenario.load.clients = AmountDistribution::One(vec![2, 8]);
        scenario.load.rate = AmountDistribution::One(vec![200, 1000]);
        scenario.finale = FinalModel {
            heal: FinalHeal::RandomCore,
            then: vec![
                FinalCondition::CoreServes(RECOVERY_LIMIT_US),
                FinalCondition::HealAll,
                FinalCondition::DigestEqual(RECOVERY_LIMIT_US),
            ],
        };
        Ok(scenario)
    }

    fn allows(&self, kind: &str) -> bool {
        self.faults.iter().any(|allowed| allowed == kind)
    }

    /// Returns a scenario with the default settings, and the random faults of the allowed groups.
    fn declared_faults(&self) -> Result<Scenario, LabError> {
        let mut declared = String::new();
        for kind in &self.faults {
            let Some(lines) = FaultGroup::from_name(kind).and_then(random_faults) else {
                let guess = closest_match(kind, KINDS)
                    .map(|near| format!("; did you mean {near}?"))
                    .unwrap_or_default();
                let cause = format!("unknown fault type {kind:?}{guess}");
                return Err(LabError::usage(cause).hint(format!("one of {}", KINDS.join(", "))));
            };
            declared += lines;
        }
        Scenario::parse(
            "chaos",
            &format!("name = \"chaos\"\nfault = [\n{declared}]"),
        )
    }
}

/// Source of the rounds of one `zklab chaos` command.
#[derive(Debug)]
pub struct ChaosRounds {
    spec: ChaosSpec,
    observers: u8,
    /// The user's `zoo.cfg` entries, which take precedence over those that a round draws.
    settings: BTreeMap<String, String>,
    evidence: SyncEvidence,
    /// The scenario with only the random faults, from which every round is derived.
    base: Scenario,
    prng: Prng,
    /// The cases of each episode of a round, in order.
    decks: Vec<CaseDeck>,
    drawn_rounds: u64,
    /// Source of the damage to files, or `None` if the rounds have none. It is separate from
    /// `prng`, so that a seed keeps its other faults.
    damage_prng: Option<Prng>,
    /// The user's `tickTime`, in microseconds.
    tick_us: Option<u64>,
}

/// Default `tickTime` of a round with episodes, in microseconds.
const EPISODE_TICK_US: u64 = 500_000;
/// One round in this many injects random faults.
const RANDOM_ROUND_INTERVAL: u64 = 4;
/// Time for the lock holders to return to their servers after a heal, in ticks.
const HOLDER_RETURN_TICKS: u64 = 5;
/// Length of the long isolation, in ticks. A failover, the expiry of a lock holder and the time for
/// which its server may still answer it take about 7 ticks each.
const ISOLATION_TICKS: u64 = 30;
/// Time for the servers to recover from random faults, in microseconds.
const RECOVERY_LIMIT_US: u64 = 10_000_000;

impl ChaosRounds {
    /// Creates the rounds that `seed` determines, for a lab with these additional observers and
    /// `zoo.cfg` entries. `have_feeds` is true if all servers report their own events.
    ///
    /// # Errors
    /// Fails like [`ChaosSpec::scenario`].
    pub fn new(
        spec: ChaosSpec,
        observers: u8,
        settings: &[(String, String)],
        have_feeds: bool,
        seed: u64,
    ) -> Result<Self, LabError> {
        let mut base = spec.scenario()?;
        base.lab.observers = AmountDistribution::fixed(observers.into());

        let settings = BTreeMap::from_iter(settings.iter().cloned());
        let tls = settings.get("sslQuorum");
        let evidence = match tls.is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            false => SyncEvidence::Messages,
            true if have_feeds => SyncEvidence::Events,
            true => SyncEvidence::States,
        };

        let episodes = (observers > 0).then_some(Episode::Observers).into_iter();
        let episodes = episodes.chain([Episode::First, Episode::Second]);
        let deck = |episode| CaseDeck::new(episode, |kind| spec.allows(kind), evidence);

        // Apache ZooKeeper does not claim to survive damaged files.
        let has_damage =
            have_feeds && spec.nodes >= 3 && spec.allows("disk") && spec.allows("proc");
        Ok(Self {
            damage_prng: has_damage.then(|| Prng::new(!seed)),
            decks: episodes.map(deck).collect(),
            spec,
            observers,
            settings,
            evidence,
            base,
            prng: Prng::new(seed),
            drawn_rounds: 0,
            tick_us: None,
        })
    }

    /// Sets the `tickTime` of all rounds, and scales the time that they have to recover.
    pub fn set_tick(&mut self, tick_us: u64) {
        let limit_us =
            RECOVERY_LIMIT_US.max(RECOVERY_LIMIT_US / self.base.lab.tick.largest() * tick_us);
        for condition in &mut self.base.finale.then {
            if let FinalCondition::CoreServes(us) | FinalCondition::DigestEqual(us) = condition {
                *us = limit_us;
            }
        }
        self.tick_us = Some(tick_us);
    }

    /// Returns the values of `tickTime` that the rounds can have, in milliseconds.
    pub fn ticks_ms(&self) -> Vec<u64> {
        match self.tick_us {
            Some(tick_us) => vec![tick_us / 1000],
            None => vec![self.base.lab.tick.largest() / 1000, EPISODE_TICK_US / 1000],
        }
    }

    /// Says which interruptions remain, if the settings hide the messages between servers.
    pub fn describe_limits(&self) -> Option<&'static str> {
        match self.evidence {
            SyncEvidence::Messages => None,
            SyncEvidence::Events => Some(
                "sslQuorum hides the messages, so a learner is interrupted only at the steps that \
                 it reports itself",
            ),
            SyncEvidence::States => Some(
                "sslQuorum hides the messages, and Apache ZooKeeper reports no steps, so a learner \
                 is interrupted only when it has started to serve",
            ),
        }
    }

    /// Returns the scenario of the next round.
    pub fn next_scenario(&mut self) -> Scenario {
        self.drawn_rounds += 1;
        let mut settings = cases::draw_settings(&mut self.prng);
        // Every round draws the random faults' values, so that a seed keeps its rounds.
        let mut scenario = self.random_round();
        // An episode needs a quorum without the learner.
        let has_episodes =
            self.spec.nodes >= 3 && self.decks.last().is_some_and(|deck| !deck.is_empty());
        if has_episodes && !self.drawn_rounds.is_multiple_of(RANDOM_ROUND_INTERVAL) {
            scenario = self.episode_round();
            // The leader then chooses between DIFF and SNAP by the number of transactions alone.
            settings.insert("snapshotSizeFactor".to_owned(), "-1".to_owned());
        }
        for key in self.settings.keys() {
            settings.remove(key.strip_prefix("zookeeper.").unwrap_or(key));
        }
        settings.extend(self.settings.clone());
        scenario.lab.setup.settings.config = settings.into_iter().collect();
        scenario.finale.then.push(FinalCondition::Reload);
        if let Some(tick_us) = self.tick_us {
            scenario.lab.tick = AmountDistribution::fixed(tick_us);
        }
        scenario
    }

    /// Returns a round with one episode from each deck.
    fn episode_round(&mut self) -> Scenario {
        let mut writer =
            EpisodeWriter::new(&self.spec, self.observers, self.evidence, self.prng.fork());
        for deck in &mut self.decks {
            if let Some(case) = deck.draw(&mut self.prng) {
                writer.write(case);
            }
        }

        let mut scenario = Scenario {
            duration: AmountDistribution::fixed(0),
            steps: writer.into_steps(),
            faults: Vec::new(),
            finale: FinalModel {
                heal: FinalHeal::All,
                then: Vec::new(),
            },
            ..self.base.clone()
        };
        scenario.lab.tick = AmountDistribution::fixed(EPISODE_TICK_US);
        scenario.lab.setup.leader = Some(NodeId(self.spec.nodes));

        let load = &mut scenario.load;
        load.clients = AmountDistribution::fixed(u64::from(self.spec.nodes + self.observers) * 3);
        load.rate = AmountDistribution::fixed(600);
        load.via = vec![ClientKind::Own];
        load.session_timeout = AmountDistribution::fixed(10_000_000);
        scenario
    }

    /// Cuts off the leader or, in every other such round, a follower, together with its lock holders.
    fn isolate_lock_holders(&self, script: &mut StepScript) {
        let tick_us = self.tick_us.unwrap_or(0).max(self.base.lab.tick.largest());
        let is_second = (self.drawn_rounds / RANDOM_ROUND_INTERVAL).is_multiple_of(2);
        let target = if is_second { "follower[0]" } else { "leader" };

        script.sleep(HOLDER_RETURN_TICKS * tick_us);
        let step = script.run(&format!("isolate {target}"));
        script.sleep(ISOLATION_TICKS * tick_us);
        script.run(&format!("heal step {step}"));
    }

    /// Returns a round of overlapping random faults and slow links. With process faults, all
    /// servers crash afterwards while clients write.
    fn random_round(&mut self) -> Scenario {
        let spec = &self.spec;
        let mut script = StepScript::default();

        if spec.allows("net") && spec.nodes > 1 {
            script.begin_group("throttle");
            for _ in 0..2 {
                let node = self.prng.between(1, spec.nodes.into());
                let rate = self.prng.pick(&["64kbit", "256kbit", "1mbit"]);
                script.sleep(self.prng.below(spec.round_us / 2 + 1));
                script.run(&format!("throttle n{node} {rate} for 800ms"));
            }
        }

        if spec.allows("proc") && spec.nodes > 1 {
            script.begin_group("crash");
            script.sleep_until(spec.round_us);
            script.run("heal");
            script.await_writes(20);
            if spec.allows("net") {
                // Writes through this server now arrive after later ones through the others.
                script.run("link follower[0] delay 100ms for 3s");
                script.sleep(3_000_000);
            }

            let mut kill = "kill all";
            if spec.allows("disk") {
                script.run("disk all write-back");
                script.run("disk all slow-fsync 20ms");
                script.await_writes(20);
                kill = "kill all lose-unsynced torn";
            }
            script.run(kill);
            script.run("start all");
        }

        // The next groups come last, so that the steps of a seed keep their ids and times.
        if spec.allows("net") && spec.nodes >= 3 {
            script.begin_group("locks");
            script.sleep_until(spec.round_us);
            script.run("heal");
            script.await_writes(20);
            self.isolate_lock_holders(&mut script);
        }

        if let Some(prng) = &mut self.damage_prng {
            script.begin_group("damage");
            damage::write_worst_start_order(&mut script, spec.nodes, prng);
        }

        let mut scenario = Scenario {
            steps: script.into_steps(),
            ..self.base.clone()
        };
        // A session's move matters on slow links, which the episodes do not have.
        let others = DEFAULT_MIX.split(',').filter(|op| !op.starts_with("move="));
        scenario.load.mix = Vec::from_iter(others.chain(["move=6"])).join(",");
        scenario
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use zklab_ensemble::disk::damage::DamageKind;
    use zklab_ensemble::fault::request::FaultRequest;
    use zklab_ensemble::fault::step;
    use zklab_ensemble::supervisor::protocol::HexSeed;

    use super::*;
    use crate::Plan;
    use crate::plan::PlannedStep;
    use crate::spec::condition::WhenCondition;

    fn chaos(faults: &[&str], intensity: f64) -> ChaosSpec {
        ChaosSpec {
            nodes: 5,
            faults: faults.iter().map(|kind| (*kind).to_owned()).collect(),
            intensity,
            round_us: 4_000_000,
        }
    }

    #[test]
    fn intensity_and_kinds_control_generated_faults() {
        let count = |intensity| {
            let scenario = chaos(&KINDS, intensity).scenario().unwrap();
            (0..20)
                .map(|seed| {
                    Plan::from_scenario(&scenario, HexSeed(seed))
                        .unwrap()
                        .steps
                        .len()
                })
                .sum::<usize>()
        };
        assert!(count(0.0) < count(0.5) && count(0.5) < count(1.0));
        let calm = chaos(&["proc"], 0.5).scenario().unwrap();
        assert!(
            Plan::from_scenario(&calm, HexSeed(1))
                .unwrap()
                .first_step_needing_links()
                .is_none()
        );
        let wrong = chaos(&["nett"], 0.5).scenario().unwrap_err();
        assert!(wrong.cause.contains("did you mean net?"), "{wrong}");
    }

    /// Returns the actions of the first 40 rounds.
    fn actions(faults: &[&str], nodes: u8, seed: u64) -> Vec<String> {
        let spec = ChaosSpec {
            nodes,
            ..chaos(faults, 0.5)
        };
        let mut rounds = ChaosRounds::new(spec, 0, &[], true, seed).unwrap();
        let scenarios = (0..40).map(|_| rounds.next_scenario());
        let steps = scenarios.flat_map(|scenario| {
            assert_eq!(scenario.finale.then.last(), Some(&FinalCondition::Reload));
            scenario.steps
        });
        steps
            .flat_map(|step| step.do_)
            .map(|action| action.to_string())
            .collect()
    }

    #[test]
    fn rounds_use_only_the_allowed_kinds_of_faults() {
        let verbs = [
            ("net", &["isolate", "drop", "hold", "link", "throttle"][..]),
            ("proc", &["kill"]),
            ("disk", &["disk"]),
        ];
        for (nodes, mask) in (1..=6).flat_map(|nodes| (1..8).map(move |mask| (nodes, mask))) {
            let allowed = verbs
                .iter()
                .enumerate()
                .filter(|(at, _)| mask >> at & 1 == 1);
            let allowed = Vec::from_iter(allowed.map(|(_, (kind, _))| *kind));
            let actions = actions(&allowed, nodes, mask);
            for (kind, verbs) in verbs {
                let is_of_kind = |text: &&String| verbs.iter().any(|verb| text.starts_with(verb));
                let found = actions.iter().find(is_of_kind);
                assert!(
                    allowed.contains(&kind) || found.is_none(),
                    "{allowed:?}: {found:?}"
                );
                assert!(allowed.len() < 3 || nodes < 3 || found.is_some(), "{kind}");
            }
        }
    }

    /// Returns the plans of the first 40 rounds with every category of fault.
    fn plans(nodes: u8, observers: u8, settings: &[(&str, &str)], seed: u64) -> Vec<Plan> {
        let spec = ChaosSpec {
            nodes,
            ..chaos(&KINDS, 0.5)
        };
        let settings = settings.iter();
        let settings = Vec::from_iter(settings.map(|&(key, value)| (key.into(), value.into())));
        let mut rounds = ChaosRounds::new(spec, observers, &settings, true, seed).unwrap();
        let plan = |number| Plan::from_scenario(&rounds.next_scenario(), HexSeed(seed + number));
        (0..40).map(plan).map(Result::unwrap).collect()
    }

    #[test]
    fn seed_gives_the_rounds_that_it_gave_when_it_was_released() {
        let checksum = |nodes, seed| {
            let mut text = String::new();
            for plan in plans(nodes, 0, &[], seed) {
                // A later release has added `tree` to the mix, which changes no fault.
                let load = (plan.clients, plan.rate, plan.mix.replace(",tree=18", ""));
                text += &format!("{:?}", (load, &plan.heal, &plan.lab.setup.settings.config));
                for step in &plan.steps {
                    // These steps run after all others.
                    if step.id.starts_with("locks-") || step.id.starts_with("damage-") {
                        continue;
                    }
                    text += &format!("{:?}", (step.text(), step.at_us, &step.after, &step.when));
                }
            }

            // A later release ends a wait for a message sooner, which changes no fault either.
            for node in (1..=nodes).map(NodeId) {
                text = text.replace(&format!(", unless_serving: {:?}", Some(node)), "");
            }
            (text.bytes()).fold(0_u32, |sum, byte| {
                sum.wrapping_mul(31).wrapping_add(byte.into())
            })
        };
        assert_eq!(
            [checksum(3, 1), checksum(3, 2), checksum(5, 1)],
            [3_026_759_945, 2_090_104_913, 556_314_114]
        );
    }

    #[test]
    fn damage_and_wipes_hit_one_minority_of_a_round() {
        let (mut kinds, mut has_wipe) = (BTreeSet::new(), false);
        for nodes in 1..=7 {
            for plan in plans(nodes, 0, &[], nodes.into()) {
                let mut hit = Vec::new();
                for step in &plan.steps {
                    let parsed = step::parse(&step.written.to_string(), &step.options, nodes);
                    if let Ok(FaultRequest::Disk(disk)) = parsed.map(|parsed| parsed.request) {
                        has_wipe |= disk.wipe;
                        kinds.extend(disk.damage.map(|damage| damage.kind.name()));
                        if disk.wipe || disk.damage.is_some() {
                            hit.extend(disk.nodes);
                        }
                    }
                }
                assert!(hit.len() * 2 < nodes.into(), "{hit:?}");
                assert!(hit.iter().all(|name| name.parse::<NodeId>().is_ok()));
            }
        }
        assert_eq!(kinds.len(), DamageKind::ALL.len());
        assert!(has_wipe);
    }

    #[test]
    fn saved_round_is_the_generated_one() {
        for plan in plans(3, 2, &[("a", "1"), ("a", "\"2\"")], 1) {
            let saved = Scenario::parse("chaos", &plan.to_toml()).unwrap();
            assert_eq!(Plan::from_scenario(&saved, plan.seed).unwrap(), plan);
        }
    }

    #[test]
    fn settings_of_the_user_replace_the_drawn_ones() {
        for key in ["snapCount", "zookeeper.snapCount", "snapshotSizeFactor"] {
            for plan in plans(3, 0, &[(key, "6"), (key, "7")], 1) {
                let mut settings = plan.lab.setup.settings.config;
                settings.retain(|(other, _)| key.ends_with(other));
                assert_eq!(settings, [(key.to_owned(), "7".to_owned())]);
            }
        }
    }

    #[test]
    fn observers_and_followers_are_both_interrupted() {
        let steps = plans(3, 2, &[], 1).into_iter().flat_map(|plan| plan.steps);
        let actions = Vec::from_iter(steps.map(|step| step.written.to_string()));
        for action in [
            "drop SNAP to n4,n5 count 2",
            "drop TRUNC to n3 count 1",
            "cut clients:n5",
        ] {
            assert!(actions.iter().any(|other| other == action), "{action}");
        }
        assert!(!actions.iter().any(|action| action.contains("TRUNC to n4")));
    }

    #[test]
    fn episodes_wait_for_no_encrypted_message() {
        for (value, is_encrypted) in [("true", true), ("TRUE", true), ("false", false)] {
            let plans = plans(3, 1, &[("sslQuorum", value)], 1);
            let steps = Vec::from_iter(plans.iter().flat_map(|plan| &plan.steps));
            assert!(steps.iter().any(|step| step.id.starts_with("second")));
            let needs_message = |step: &&PlannedStep| {
                matches!(step.when, Some(WhenCondition::Wire(_)))
                    || step.written.to_string().starts_with("drop")
            };
            assert_eq!(steps.iter().any(needs_message), !is_encrypted);
            let needs_event =
                |step: &&PlannedStep| matches!(step.when, Some(WhenCondition::Event { .. }));
            assert_eq!(steps.iter().any(needs_event), is_encrypted);
        }
    }
}
