//! Reports of scenario runs: the HTML report of one run, the index and comparison of several, JUnit
//! XML and Markdown.
//!
//! Reports are computed only from the run directory, so they can be regenerated at any time and on
//! any host, for example from a CI artifact. Invariant: data that is missing from the directory is
//! omitted from the report, and the report notes the omission.

mod elections;
mod fate;
mod html;
mod junit;
mod markdown;
pub(in crate::report) mod sheet;
mod story;
mod table;
#[cfg(test)]
mod tests;
mod witness;
mod words;

use std::path::{Path, PathBuf};

pub use self::elections::{Election, End, Row, Tone};
pub use self::html::{Compared, Index, compare, page, write_index, write_index_as};
pub use self::junit::{Case, Doubt, junit};
pub use self::markdown::{compared, comparison, markdown};
pub use self::story::{Epoch, Fault, Lag, Lane, LaneState, Span, Stall, Story};
pub use self::table::table;
pub use self::witness::Proof;
use crate::failure::{Context, Failure};
pub use crate::scenario::folder::load::{Column, Gap, Load};
pub use crate::scenario::folder::read::{
    Deed, Event, Folder, Gone, Outcome, RunJson, Sample, find, gone, read_run,
};

/// Writes `report.html` into a run directory and returns its path.
///
/// # Errors
/// Fails if the directory has no `run.json` or is not writable.
pub fn write_html(dir: &Path) -> Result<PathBuf, Failure> {
    let folder = Folder::read(dir)?;
    let name = dir.join("report.html");
    write(&name, &page(&folder))?;
    Ok(name)
}

/// Returns the root cause of a failed run in one sentence, if the run directory shows it.
#[must_use]
pub fn cause(dir: &Path) -> Option<String> {
    cause_of(&Folder::read(dir).ok()?)
}

/// Like [`cause`], for a run directory that has already been read.
#[must_use]
pub fn cause_of(folder: &Folder) -> Option<String> {
    let fate = fate::Fate::of(folder, &Story::of(folder));
    fate.cause().map(ToOwned::to_owned)
}

/// Writes `text` to a file.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write(name: &Path, text: &str) -> Result<(), Failure> {
    std::fs::write(name, text).doing(|| format!("cannot write {}", name.display()))
}
