//! Finds the reason for a failed start in the server logs.

use std::path::Path;

use zklab_base::error::LabError;

use crate::cluster::Ensemble;
use crate::node::tail;

/// Number of lines at the end of a server log that are searched.
const SEARCHED_LINES: usize = 300;

/// Number of lines that show why a server has exited.
const QUOTED_LINES: usize = 5;

/// Returns the last lines of a server log, without the frames of Java's stack traces, which would
/// displace the exception.
pub(super) fn last_lines(log: &Path) -> Vec<String> {
    let mut lines = tail(log, SEARCHED_LINES);
    lines.retain(|line| !line.starts_with('\t'));
    lines.split_off(lines.len().saturating_sub(QUOTED_LINES))
}

/// Adds the last complaint about a certificate in the server logs to the error of a start, if there
/// is one.
pub(super) fn explain_certificates(lab: &Ensemble, error: LabError) -> LabError {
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
