//! Self-contained HTML reports: they load no external script, font or image, and all content is
//! readable without JavaScript.
//!
//! The sections follow the order of a reader's questions: the verdict and its evidence, the
//! timeline, the elections, the steps, the metrics and the environment.

mod broken;
mod canvas;
mod diagram;
mod fate;
mod index;
mod plots;
mod side_by_side;
mod tables;
mod timeline;
mod verdict;

pub use self::index::{Index, write_index, write_index_as};
pub use self::side_by_side::{Compared, compare};
pub(super) use self::side_by_side::{rows, titles};

use super::fate::Fate;
use super::sheet;
use super::story::Story;
use super::witness;
use super::words::{length, moment};
use crate::report::markup::Markup;
use crate::scenario::folder::read::Folder;

/// Script for zooming the timeline. The page is complete without it.
const SCRIPT: &str = include_str!("script.js");

/// Renders the HTML report of one run.
#[must_use]
pub fn page(folder: &Folder) -> String {
    let story = Story::of(folder);
    let proofs = witness::of_run(&folder.run, &folder.load);
    let run = &folder.run;
    let mut page = Markup::default();
    sheet::begin(
        &mut page,
        &format!("{}: {} ({})", run.title(), run.name, run.seed),
        "",
    );
    verdict::header(&mut page, folder);
    let fate = Fate::of(folder, &story);
    verdict::what_went_wrong(&mut page, folder, &story, &proofs, &fate);
    // A run that was interrupted early may have no data to draw.
    if !story.lanes.is_empty() || !folder.load.is_empty() {
        page.open("section", &[("id", &"timeline")]);
        page.element("h2", &[], "Timeline");
        timeline::draw(&mut page, folder, &story, &proofs);
        page.close("section");
    }
    diagram::all(&mut page, &story);
    tables::deeds(&mut page, folder);
    tables::expectations(&mut page, folder);
    tables::checks(&mut page, folder);
    tables::load(&mut page, folder);
    tables::environment(&mut page, folder);
    end(&mut page);
    page.finish()
}

/// Writes the script and the end of the page.
fn end(page: &mut Markup) {
    page.raw("<script>\n").raw(SCRIPT).raw("</script>\n");
    sheet::end(page);
}
