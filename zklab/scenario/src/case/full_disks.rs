//! Makes a full disk take effect. A server reserves 64 MiB for its transaction log by default, and
//! needs no more space in a short run.

use zklab_ensemble::disk::InterceptMode;
use zklab_ensemble::supervisor::protocol::UpRequest;

use super::Case;
use crate::plan::{Plan, random_faults};

const KEY: &str = "preAllocSize";
/// The value that the lab chooses, in KiB.
const VALUE: &str = "4";

/// Returns true if a step fills a disk of the case's own lab, and the user has not chosen a value.
fn is_needed(case: &Case) -> bool {
    let settings = &case.plan.lab.setup.settings;
    let keys = settings.config.iter().map(|(key, _)| key);
    let variables = settings.env.iter().map(|(_, value)| value);
    let is_chosen = keys
        .chain(variables)
        .chain(&settings.jvm)
        .any(|text| text.contains(KEY));

    has_scripted_full_disk(&case.plan) && case.place.existing().is_none() && !is_chosen
}

/// Random faults do not count: they would stop one server after another, and restart none.
fn has_scripted_full_disk(plan: &Plan) -> bool {
    // Only a full disk needs the interception of writes.
    plan.parsed_steps().any(|(step, parsed)| {
        parsed.needs.disks == InterceptMode::Writes && !random_faults::is_random(step)
    })
}

/// Adds the setting to the request that starts the case's lab, if the case needs it.
pub(crate) fn configure(case: &Case, request: &mut UpRequest) {
    if is_needed(case) {
        request
            .lab
            .setup
            .settings
            .config
            .push((KEY.to_owned(), VALUE.to_owned()));
    }
}

/// Returns the note that the setting was added.
pub(crate) fn note(case: &Case) -> Option<String> {
    is_needed(case).then(|| {
        format!(
            "the servers ran with {KEY}={VALUE}, so that a full disk takes effect (lab.set \
             overrides that)"
        )
    })
}

#[cfg(test)]
mod tests {
    use zklab_ensemble::supervisor::protocol::HexSeed;

    use super::*;
    use crate::spec::Scenario;

    fn plan(text: &str, seed: u64) -> Plan {
        Plan::from_scenario(&Scenario::parse("x.toml", text).unwrap(), HexSeed(seed)).unwrap()
    }

    #[test]
    fn only_a_scripted_full_disk_changes_the_preallocation() {
        let random = "name = 'x'\nduration = '5s'\nfault = [{ kind = 'disk', do = 'full' }]";
        for (step, is_expected) in [
            ("do = 'disk n1 slow-fsync 1ms'", false),
            ("do = 'disk n1 full'", true),
            ("do = 'disk leader full', optional = true", true),
        ] {
            for seed in 0..20 {
                let original = plan(&format!("{random}\nstep = [{{ {step} }}]"), seed);
                let replayed = plan(&original.to_toml(), seed);

                assert_eq!(original.intercept_mode(), InterceptMode::Writes);
                assert_eq!(has_scripted_full_disk(&original), is_expected, "{step}");
                assert_eq!(has_scripted_full_disk(&replayed), is_expected, "{step}");
            }
        }
    }
}
