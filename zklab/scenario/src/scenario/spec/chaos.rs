//! Builds the scenario for `zklab chaos`: random faults of chosen kinds and intensity.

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
    /// Builds the scenario.
    ///
    /// # Errors
    /// Fails if a fault category is unknown.
    pub fn scenario(&self) -> Result<Scenario, LabError> {
        Scenario::parse("chaos", &self.toml()?)
    }

    /// Renders the scenario as TOML.
    fn toml(&self) -> Result<String, LabError> {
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
             lab = {{ nodes = {} }}\nload = {{ clients = [2, 8], rate = [200, 1000] }}\n\
             fault = [\n{}]\n\
             final = {{ heal = \"random core quorum\", then = [\"core serves within 10s\", \"heal all\", \"digest equal within 10s\"] }}\n",
            Unit::Time.render(self.round_us),
            self.nodes,
            faults.concat(),
        ))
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
}
