//! Builds the scenarios of `zklab chaos`.
//!
//! Most rounds consist of two episodes, each of which interrupts a learner synchronization. The
//! others inject overlapping random faults. Nothing here depends on the kind of server.

mod cases;
mod episode;
mod script;

use zkd_proto::prng::Prng;

use self::cases::{CaseDeck, Episode};
use self::episode::EpisodeWriter;
use self::script::StepScript;
use super::Scenario;
use crate::error::{LabError, closest_match};
use crate::fault::amount::Unit;
use crate::fault::registry::TABLE;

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

impl ChaosSpec {
    /// Builds the scenario with only the random faults, which never stop a majority.
    ///
    /// # Errors
    /// Fails if a fault category is unknown.
    pub fn scenario(&self) -> Result<Scenario, LabError> {
        Scenario::parse("chaos", &self.toml("")?)
    }

    fn allows(&self, kind: &str) -> bool {
        self.faults.iter().any(|allowed| allowed == kind)
    }

    /// Renders the scenario as TOML. `lab` holds further entries of the `lab` table.
    fn toml(&self, lab: &str) -> Result<String, LabError> {
        let mut faults = Vec::new();
        for kind in &self.faults {
            let mut rows = TABLE.iter().filter(|row| row.sort == Some(kind)).peekable();
            if rows.peek().is_none() {
                let guess = closest_match(kind, KINDS)
                    .map(|near| format!("; did you mean {near}?"))
                    .unwrap_or_default();
                let cause = format!("unknown fault type {kind:?}{guess}");
                return Err(LabError::usage(cause).hint(format!("one of {}", KINDS.join(", "))));
            }
            faults.extend(rows.map(|row| row.chaos));
        }
        // The longest interval between two faults ranges from 1,500 ms down to 60 ms.
        let calm = 1.0 - self.intensity.clamp(0.0, 1.0);
        let slowest = 60.0 + calm * 1_440.0;
        let pace = format!("{}ms..{}ms", (slowest / 3.0) as u64, slowest as u64);
        Ok(format!(
            "name = \"chaos\"\nduration = \"{}\"\npace = \"{pace}\"\n\
             lab = {{ nodes = {}{lab} }}\nload = {{ clients = [2, 8], rate = [200, 1000] }}\n\
             fault = [\n{}]\n\
             final = {{ heal = \"random core quorum\", then = [\"core serves within 10s\", \"heal all\", \"digest equal within 10s\"] }}\n",
            Unit::Time.render(self.round_us),
            self.nodes,
            faults.concat(),
        ))
    }
}

/// Source of the rounds of one `zklab chaos` command.
#[derive(Debug)]
pub struct ChaosRounds {
    spec: ChaosSpec,
    prng: Prng,
    /// The cases of the first and of the second episode.
    decks: [CaseDeck; 2],
    drawn_rounds: u64,
}

/// One round in this many injects random faults.
const RANDOM_ROUND_INTERVAL: u64 = 4;

impl ChaosRounds {
    /// Creates the rounds that `seed` determines.
    pub fn new(spec: ChaosSpec, seed: u64) -> Self {
        let deck = |episode| CaseDeck::new(episode, |kind| spec.allows(kind));
        Self {
            decks: [Episode::First, Episode::Second].map(deck),
            prng: Prng::new(seed),
            drawn_rounds: 0,
            spec,
        }
    }

    /// Returns the scenario of the next round.
    ///
    /// # Errors
    /// Fails if a fault category is unknown.
    pub fn next_scenario(&mut self) -> Result<Scenario, LabError> {
        self.drawn_rounds += 1;
        let settings = cases::draw_settings(&mut self.prng);
        let random = self.random_round(&settings)?;
        // An episode needs a quorum without the learner.
        let has_episodes = self.spec.nodes >= 3 && !self.decks[1].is_empty();
        if !has_episodes || self.drawn_rounds.is_multiple_of(RANDOM_ROUND_INTERVAL) {
            return Ok(random);
        }
        let mut writer = EpisodeWriter::new(&self.spec, self.prng.fork());
        for deck in &mut self.decks {
            if let Some(case) = deck.draw(&mut self.prng) {
                writer.write(case);
            }
        }
        Scenario::parse("chaos", &writer.finish(&settings))
    }

    /// Returns a round of overlapping random faults and slow links. With process faults, all
    /// servers crash afterwards while clients write.
    fn random_round(&mut self, settings: &str) -> Result<Scenario, LabError> {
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
        let text = spec.toml(&format!(", set = {{ {settings} }}"))? + &script.into_toml();
        let mut scenario = Scenario::parse("chaos", &text)?;
        // A session's move matters on slow links, which the episodes do not have.
        scenario.load.mix = scenario.load.mix.replace("move=1", "move=6");
        scenario.finale.then.push(super::FinalCondition::Reload);
        Ok(scenario)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Plan;
    use crate::supervisor::protocol::HexSeed;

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
        let mut rounds = ChaosRounds::new(spec, seed);
        let scenarios = (0..40).map(|_| rounds.next_scenario().unwrap());
        let steps = scenarios.flat_map(|scenario| {
            assert_eq!(
                scenario.finale.then.last(),
                Some(&super::super::FinalCondition::Reload)
            );
            scenario.steps
        });
        steps.flat_map(|step| step.do_).collect()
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

    #[test]
    fn seed_determines_the_rounds() {
        let all = ["net", "proc", "disk"];
        assert_eq!(actions(&all, 3, 1), actions(&all, 3, 1));
        assert_ne!(actions(&all, 3, 1), actions(&all, 3, 2));
    }
}
