//! Explains a failed start of servers that use their own certificates with each other.

use crate::ensemble::Ensemble;
use crate::error::LabError;
use crate::node::tail;

/// Number of lines at the end of a server log that are searched.
const SEARCHED_LINES: usize = 300;

/// Adds the last complaint about a certificate in the server logs to the error of a start, if there
/// is one.
pub(super) fn explain(lab: &Ensemble, error: LabError) -> LabError {
    let is_complaint = |line: &String| {
        let line = line.to_lowercase();
        let mut levels = ["warn", "error", "exception"].into_iter();
        line.contains("certificate") && levels.any(|level| line.contains(level))
    };
    let complaint = lab.nodes().iter().find_map(|node| {
        let lines = tail(&node.log_file(), SEARCHED_LINES);
        Some((node.id, lines.into_iter().rfind(is_complaint)?))
    });
    let Some((node, line)) = complaint else {
        return error;
    };

    let addresses = lab
        .ids()
        .into_iter()
        .map(|id| lab.net.address(id).to_string());
    let cause = format!("{}; {node} logged:\n  {line}", error.cause);
    LabError { cause, ..error }.hint(format!(
        "a certificate must name this lab's addresses, {}; without ssl.quorum.keyStore.location, \
         the lab issues such certificates",
        Vec::from_iter(addresses).join(" ")
    ))
}
