//! Lays out the table of costs as plain text, for the terminal and JUnit.

use std::collections::BTreeSet;

use textwrap::core::display_width;
use zklab_account::costs::table::{COLUMN_TITLES, CostEntry, CostLine, CostTable};
use zklab_account::{Account, LineKind, TimelineLine};

use super::account::RowStyle;
use crate::output::color::Colorizer;
use crate::output::text::{printable, wrap};

/// Maximum number of lines of a table, unless all rows are asked for.
pub(crate) const TABLE_LINES_MAX: usize = 20;
/// Minimum width of the faults' column. A table with very long figures exceeds the line instead.
const FAULT_WIDTH_MIN: usize = 24;
/// Space between two columns.
const GAP: &str = "  ";

/// How a table is printed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TableFormat {
    /// Maximum line width in columns.
    pub(crate) width: usize,
    pub(crate) style: RowStyle,
    pub(crate) paint: Colorizer,
}

/// The widths of a table's columns.
struct Layout {
    format: TableFormat,
    widths: [usize; 5],
}

impl TableFormat {
    /// Formats a table whose worst entry is bold. Returns nothing if it has no rows.
    pub(crate) fn lines(self, table: CostTable<'_>) -> Vec<String> {
        if table.entries.is_empty() {
            return Vec::new();
        }

        let layout = Layout::new(self, &table.entries, 0);
        let table = match self.style.is_complete {
            true => table,
            false => table.shortened(TABLE_LINES_MAX, |entry| layout.entry(entry, false).len()),
        };

        let worst_index = table.worst_index().filter(|_| table.entries.len() > 1);
        let mut lines = vec![layout.titles()];
        for (index, entry) in table.entries.iter().enumerate() {
            lines.extend(layout.entry(entry, Some(index) == worst_index));
        }
        if let Some(text) = table.describe_omitted() {
            lines.extend(layout.sentence("…", &text));
        }
        lines
    }

    /// Formats every row unfolded, among the lines of the timeline. A row replaces the line of its fault.
    pub(crate) fn lines_with_timeline(self, account: &Account) -> Vec<String> {
        let last_faults = account.costs.iter().filter_map(|row| row.faults.last());
        let named = BTreeSet::from_iter(last_faults.map(|fault| (fault.from_us, &fault.what)));
        let is_named = |line: &TimelineLine| {
            let text = line.text.trim_end_matches(", not healed").to_owned();
            line.kind == LineKind::Step && named.contains(&(line.at_us(), &text))
        };
        let mut timeline = account.timeline();
        timeline.retain(|line| !is_named(line));

        let entries = Vec::from_iter(account.costs.iter().map(CostEntry::of));
        let layout = Layout::new(self, &entries, account.end_us);
        let mut blocks = Vec::new();
        for (row, entry) in account.costs.iter().zip(&entries) {
            let mut block =
                Vec::from_iter(entry.lines().iter().flat_map(|line| layout.cells(line)));
            block.extend(
                entry
                    .describe_waits()
                    .iter()
                    .flat_map(|text| layout.remark(text)),
            );
            blocks.push((row.at_us, block));
        }
        for line in &timeline {
            let time = self.style.time(line.at_us());
            blocks.push((line.at_us(), layout.sentence(&time, &line.text)));
        }

        blocks.sort_by_key(|(at_us, _)| *at_us);
        let titles = (!entries.is_empty()).then(|| layout.titles());
        let lines = blocks.into_iter().flat_map(|(_, block)| block);
        titles.into_iter().chain(lines).collect()
    }
}

impl Layout {
    /// Fits the columns to the entries, and to times up to `end_us`.
    fn new(format: TableFormat, entries: &[CostEntry<'_>], end_us: u64) -> Self {
        let mut widths = COLUMN_TITLES.map(display_width);
        widths[0] = display_width(&format.style.time(end_us));
        for line in entries.iter().flat_map(CostEntry::lines) {
            let time = format.style.time(line.at_us);
            let faults = line.faults.iter().map(|name| (1, name));
            for (column, text) in faults.chain([(0, &time)]).chain((2..).zip(&line.figures)) {
                widths[column] = widths[column].max(display_width(text));
            }
        }

        let others = widths.iter().sum::<usize>() - widths[1] + 4 * GAP.len();
        widths[1] = widths[1].min(format.width.saturating_sub(others).max(FAULT_WIDTH_MIN));
        Self { format, widths }
    }

    fn titles(&self) -> String {
        let titles = COLUMN_TITLES.map(str::to_uppercase);
        self.join(titles.each_ref().map(String::as_str))
    }

    /// Joins the cells of one line. Times are right-aligned.
    fn join(&self, cells: [&str; 5]) -> String {
        let padded = cells
            .iter()
            .zip(self.widths)
            .enumerate()
            .map(|(column, (text, width))| {
                let padding = " ".repeat(width.saturating_sub(display_width(text)));
                match column {
                    1 | 2 => format!("{text}{padding}"),
                    _ => format!("{padding}{text}"),
                }
            });
        Vec::from_iter(padded).join(GAP).trim_end().to_owned()
    }

    fn entry(&self, entry: &CostEntry<'_>, is_bold: bool) -> Vec<String> {
        let mut lines = Vec::from_iter(entry.lines().iter().flat_map(|line| self.cells(line)));
        if is_bold {
            lines = Vec::from_iter(lines.iter().map(|line| self.format.paint.bold(line)));
        }
        lines.extend(entry.remarks().iter().flat_map(|text| self.remark(text)));
        lines
    }

    /// Formats the figures beside the first line of the faults.
    fn cells(&self, line: &CostLine) -> Vec<String> {
        let names = line
            .faults
            .iter()
            .map(|name| wrap(&printable(name), self.widths[1], 2));
        let names = Vec::from_iter(names).join("\n");
        let time = self.format.style.time(line.at_us);
        let [epoch, no_quorum, wait] = &line.figures;

        let joined = names.lines().enumerate().map(|(index, name)| match index {
            0 => self.join([&time, name, epoch, no_quorum, wait]),
            _ => self.join(["", name, "", "", ""]),
        });
        joined.collect()
    }

    fn remark(&self, text: &str) -> Vec<String> {
        self.sentence("", &format!("  {text}"))
    }

    /// Formats a text that spans all columns after the time.
    fn sentence(&self, time: &str, text: &str) -> Vec<String> {
        let time_width = self.widths[0];
        let line = format!("{time:>time_width$}{GAP}{}", printable(text));
        let wrapped = wrap(&line, self.format.width, time_width + GAP.len() + 4);
        wrapped.lines().map(str::to_owned).collect()
    }
}
