//! Makes a full disk take effect. A server reserves 64 MiB for its transaction log by default, and
//! needs no more space in a short run.

use super::Case;
use crate::disk::InterceptMode;
use crate::supervisor::protocol::UpRequest;

const KEY: &str = "preAllocSize";
/// The value that the lab chooses, in KiB.
const VALUE: &str = "4";

/// Returns true if a step fills a disk of the case's own lab, and the user has not chosen a value.
fn is_needed(case: &Case) -> bool {
    let settings = &case.plan.own.settings;
    let keys = settings.config.iter().map(|(key, _)| key);
    let variables = settings.env.iter().map(|(_, value)| value);
    let is_chosen = keys
        .chain(variables)
        .chain(&settings.jvm)
        .any(|text| text.contains(KEY));

    // Only a full disk needs the interception of writes.
    case.plan.intercept_mode() == InterceptMode::Writes && case.on.is_none() && !is_chosen
}

/// Adds the setting to the request that starts the case's lab, if the case needs it.
pub(super) fn configure(case: &Case, request: &mut UpRequest) {
    if is_needed(case) {
        request
            .settings
            .config
            .push((KEY.to_owned(), VALUE.to_owned()));
    }
}

/// Returns the note that the setting was added.
pub(super) fn note(case: &Case) -> Option<String> {
    is_needed(case).then(|| {
        format!(
            "the servers ran with {KEY}={VALUE}, so that a full disk takes effect (lab.set \
             overrides that)"
        )
    })
}
