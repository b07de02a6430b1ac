//! Describes a takeover record in the same words for the terminal, HTML and Markdown.

use zklab_base::clock::ms;
use zklab_base::event::FaultKind;
use zklab_base::event::owner::ZnodeOwner;
use zklab_base::time_text::format_ms;
use zklab_ensemble::fault::takeover::{Takeover, TakeoverOutcome};
use zklab_net::traffic::count_noun;
use zklab_scenario::artifacts::applications::ApplicationRecord;

/// Maximum number of records of one run in the terminal.
const RECORDS_SHOWN_MAX: usize = 5;
const DAY_MS: i64 = 24 * 3_600_000;

/// Describes the outcome, such as `pg1 took over 31.2 s after the kill`.
pub(crate) fn describe_outcome(record: &Takeover) -> String {
    let victim = record.victim.name();
    let observed_ms = ms(record.observed_us);
    let time = format_ms(observed_ms);
    let fault = match record.fault.what {
        FaultKind::Kill => "the kill",
        FaultKind::Pause => "the pause began",
        _ => "the fault began",
    };

    match record.outcome {
        TakeoverOutcome::TakenOver => {
            let owner = record.new_owner.as_ref().map(ZnodeOwner::name);
            let release = record.released_ms.map_or_else(String::new, |released_ms| {
                format!(
                    ", and gave the path up {} later",
                    format_ms(released_ms - observed_ms)
                )
            });
            let ended_ms = (record.session_ended_ms).filter(|ended_ms| *ended_ms < observed_ms);
            let expiry = ended_ms.map_or_else(String::new, |ended_ms| {
                format!(
                    ", {} after the session ended",
                    format_ms(observed_ms - ended_ms)
                )
            });
            format!(
                "{} took over {time} after {fault}{expiry}{release}",
                owner.unwrap_or_default()
            )
        }
        TakeoverOutcome::Regained => format!(
            "no other application took over; {victim} was the owner again {time} after {fault}"
        ),
        TakeoverOutcome::Kept => format!(
            "{victim} stayed the owner during {time} of `{}`",
            record.fault.text
        ),
        TakeoverOutcome::NoSuccessor => format!("no application took over within {time}"),
    }
}

/// Returns a line for the fault and for each change of the owner, unless the owner did not change.
pub(crate) fn timeline_lines(record: &Takeover) -> Vec<String> {
    let line = |at: &str, ms: f64, text: &str| format!("  {at} UTC {:>8.3} s  {text}", ms / 1e3);
    let fault_at =
        (record.changes.first()).and_then(|first| time_of_day_before(&first.change.at, first.ms));
    let fault = fault_at.map(|at| line(&at, 0.0, &record.fault.text));
    let changes = record.changes.iter();
    let changes = changes.map(|one| line(&one.change.at, one.ms, &one.change.describe()));
    fault.into_iter().chain(changes).collect()
}

/// Returns the terminal's lines for a run's takeovers and notes.
pub(crate) fn terminal_lines(applications: &ApplicationRecord) -> Vec<String> {
    let mut lines = Vec::new();
    for record in applications.takeovers.iter().take(RECORDS_SHOWN_MAX) {
        lines.push(format!("{}: {}", record.path, describe_outcome(record)));
        lines.extend(timeline_lines(record));
    }
    if let more @ 1.. = applications
        .takeovers
        .len()
        .saturating_sub(RECORDS_SHOWN_MAX)
    {
        lines.push(format!(
            "the report and --json have {}",
            count_noun(more, "more takeover record")
        ));
    }
    lines.extend(
        applications
            .notes
            .iter()
            .map(|note| format!("note: {note}")),
    );
    lines
}

/// Subtracts milliseconds from a time of day such as `12:00:04.118`.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the value is rounded, and the cast saturates"
)]
fn time_of_day_before(at: &str, before_ms: f64) -> Option<String> {
    let mut parts = at.split(':');
    let seconds = parts.try_fold(0.0, |sum, part| {
        Some(sum * 60.0 + part.parse::<f64>().ok()?)
    })?;
    let ms = ((seconds * 1e3 - before_ms).round() as i64).rem_euclid(DAY_MS);
    let (hours, minutes, seconds) = (ms / 3_600_000, ms / 60_000 % 60, ms / 1000 % 60);
    Some(format!(
        "{hours:02}:{minutes:02}:{seconds:02}.{:03}",
        ms % 1000
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_day_wraps_at_midnight() {
        assert_eq!(
            time_of_day_before("12:00:04.118", 118.2).unwrap(),
            "12:00:04.000"
        );
        assert_eq!(
            time_of_day_before("00:00:01.000", 1001.0).unwrap(),
            "23:59:59.999"
        );
        assert_eq!(time_of_day_before("", 1.0), None);
    }
}
