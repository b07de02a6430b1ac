//! Compares several runs in a terminal table.

use ratatui::crossterm::terminal;
use tabled::builder::Builder;
use tabled::settings::peaker::Priority;
use tabled::settings::{Padding, Style, Width};
use zklab_scenario::artifacts::read::RunData;

use super::markdown::comparison;

/// Table width if the terminal's width is unknown.
const WIDTH: usize = 100;
/// Minimum table width. Below it, words would be split.
const WIDTH_MIN: usize = 60;

/// Formats the comparison of several runs to fit the terminal.
#[must_use]
pub(crate) fn table(runs: &[RunData]) -> String {
    let width = terminal::size().map_or(WIDTH, |(columns, _)| usize::from(columns));
    render(runs, width.max(WIDTH_MIN))
}

fn render(runs: &[RunData], width: usize) -> String {
    let (titles, rows) = comparison(runs);
    let mut table = Builder::default();
    table.push_record(std::iter::once(String::new()).chain(titles));
    for row in rows.into_iter().filter(|row| row.is_shown) {
        table.push_record(std::iter::once(row.title).chain(row.cells));
    }
    let mut table = table.build();
    table.with(Style::blank());
    table.with(Padding::new(0, 1, 0, 0));
    table.with(
        Width::wrap(width)
            .priority(Priority::max(true))
            .keep_words(true),
    );
    let text = table.to_string();
    let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_comparison_fits_into_80_columns_and_is_no_markdown() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/report/failing");
        let one = RunData::read(&dir).unwrap();
        let mut other = one.clone();
        other.run.server = "apache 3.8.0".to_owned();
        let text = render(&[one, other], 80);
        assert!(
            text.lines().all(|line| line.chars().count() <= 80),
            "{text}"
        );
        assert!(!text.contains('|'), "{text}");
        let verdict = text.lines().find(|line| line.starts_with("verdict"));
        assert!(verdict.unwrap().contains("Server bug"), "{text}");
    }
}
