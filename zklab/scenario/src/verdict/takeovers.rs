//! Derives the figure of `takeover_max` from the recorded takeovers.

use zklab_base::clock::ms;
use zklab_ensemble::fault::takeover::{FaultImpact, Takeover, TakeoverOutcome};

use crate::spec::expect::render_measured;

/// Returns the longest time from a fault to its takeover, or why a takeover is missing. An owner
/// may survive a fault that does not disable it for longer than the limit, but at least one fault
/// must lead to a takeover.
pub(super) fn longest_takeover_us(records: &[&Takeover], limit_us: u64) -> Result<u64, String> {
    let mut longest_us = None;
    for record in records {
        let is_tolerable =
            record.fault.impact != FaultImpact::Disabling || record.observed_us <= limit_us;
        match record.outcome {
            TakeoverOutcome::TakenOver if !is_abandoned(record) => {
                longest_us = longest_us.max(Some(record.observed_us))
            }
            TakeoverOutcome::Kept if is_tolerable => {}
            _ => return Err(describe_missing_takeover(record)),
        }
    }
    longest_us.ok_or_else(|| match records.first() {
        Some(record) => describe_missing_takeover(record),
        None => "no takeover (no fault hit an owner of this path)".to_owned(),
    })
}

/// Returns true if the successor gave the path up during the fault. After the heal, it may hand the
/// path back to a preferred primary.
fn is_abandoned(record: &Takeover) -> bool {
    let healed_us = record.fault.healed_us.unwrap_or(u64::MAX);
    (record.released_ms)
        .is_some_and(|at_ms| at_ms < ms(healed_us.saturating_sub(record.fault.t_us)))
}

fn describe_missing_takeover(record: &Takeover) -> String {
    let victim = record.victim.name();
    let time = render_measured(record.observed_us);
    match record.outcome {
        TakeoverOutcome::Kept => {
            format!("no takeover ({victim} stayed the owner during a fault of {time})")
        }
        TakeoverOutcome::Regained => {
            format!("no takeover ({victim} was the owner again after {time})")
        }
        TakeoverOutcome::TakenOver => "no takeover (the successor gave the path up)".to_owned(),
        TakeoverOutcome::NoSuccessor => format!("no takeover within {time}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn record(outcome: &str, impact: &str, observed_us: u64) -> Takeover {
        let record = json!({
            "path": "/l", "outcome": outcome, "observed_us": observed_us,
            "session_timeout_ms": 0, "changes": [],
            "fault": {"id": "p1", "text": "", "what": "pause", "impact": impact, "t_us": 0},
            "victim": {"session": "0x1", "znode": "/l", "has_exited": false},
        });
        serde_json::from_value(record).unwrap()
    }

    #[test]
    fn successor_must_keep_the_path_until_the_heal() {
        for released_ms in 1..10 {
            let mut record = record("taken-over", "disabling", 3);
            (record.released_ms, record.fault.healed_us) =
                (Some(f64::from(released_ms)), Some(5000));
            assert_eq!(longest_takeover_us(&[&record], 5).is_ok(), released_ms >= 5);
        }
    }

    #[test]
    fn limit_needs_one_takeover_and_tolerates_only_harmless_faults_without_one() {
        let good = record("taken-over", "disabling", 3);
        assert!(longest_takeover_us(&[], 5).is_err());
        for us in 1..10 {
            for (outcome, impact, expected) in [
                ("taken-over", "indirect", Some(us.max(3))),
                ("kept", "disabling", (us <= 5).then_some(3)),
                ("kept", "partial", Some(3)),
                ("regained", "disabling", None),
                ("no-successor", "indirect", None),
            ] {
                let other = record(outcome, impact, us);
                assert_eq!(
                    longest_takeover_us(&[&good, &other], 5).ok(),
                    expected,
                    "{other:?}"
                );
                assert_eq!(
                    longest_takeover_us(&[&other], 5).is_ok(),
                    outcome == "taken-over"
                );
            }
        }
    }
}
