//! Formats a report as lines of text. Columns that do not fit are left out.
//!
//! Invariant: a number that is not exact is marked, with `~` if it is an estimate and with `+` if
//! it is a lower bound.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};
use zkd_state::metrics::activity::{Row, SortKey, Table};

use super::collect::TopView;

/// Spaces between two columns.
const GAP: usize = 2;
/// The columns of numbers, in the order in which they are shown.
const MEASURES: [(SortKey, &str); 7] = [
    (SortKey::Requests, "REQ/S"),
    (SortKey::Writes, "WRITE/S"),
    (SortKey::Bytes, "BYTES/S"),
    (SortKey::Watches, "WATCHES"),
    (SortKey::Events, "EVENT/S"),
    (SortKey::Connects, "CONN/S"),
    (SortKey::Latency, "AVG/MAX MS"),
];

/// One line of output.
pub(super) struct Line {
    pub(super) text: String,
    pub(super) is_header: bool,
}

impl From<String> for Line {
    fn from(text: String) -> Self {
        Self {
            text,
            is_header: false,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TableKind {
    Clients,
    Sessions,
    Paths,
}

/// One column of a table.
struct Column {
    /// The header, followed by one cell per row.
    cells: Vec<String>,
    is_numeric: bool,
    /// Whether the column is shown even if it does not fit.
    is_required: bool,
}

impl Column {
    fn new(header: &str, rows: &[Row], cell: impl Fn(&Row) -> String) -> Self {
        let cells = std::iter::once(header.to_owned()).chain(rows.iter().map(cell));
        Self {
            cells: cells.collect(),
            is_numeric: false,
            is_required: true,
        }
    }

    fn width(&self) -> usize {
        let widths = self.cells.iter().map(|cell| cell.width());
        widths.max().unwrap_or(0)
    }
}

/// Returns the summary, the three tables and the legend. With a `height`, the tables share that
/// many lines with the rest, and long paths are shortened.
pub(super) fn lines(view: &TopView, width: usize, height: Option<usize>) -> Vec<Line> {
    let report = &view.activity;
    let tables = [
        (TableKind::Clients, &report.clients),
        (TableKind::Sessions, &report.sessions),
        (TableKind::Paths, &report.paths),
    ];
    let summary = summary(view)
        .into_iter()
        .flat_map(|text| wrap(&text, width));
    let mut lines: Vec<Line> = summary.map(Line::from).collect();
    let legend = wrap(&legend(&tables.map(|(_, table)| table)), width);

    // Each table also has an empty line and a header.
    let free = height.map(|all| all.saturating_sub(lines.len() + legend.len() + 2 * tables.len()));
    let counts = share_rows(
        tables.map(|(_, table)| table.rows.len()),
        free.unwrap_or(usize::MAX),
    );
    for ((kind, table), count) in tables.into_iter().zip(counts) {
        let mut columns = columns(view, kind, &table.rows[..count]);
        if height.is_some() {
            let shorten = |cell: &mut String| *cell = shortened(cell, (width * 2 / 5).max(20));
            columns[0].cells.iter_mut().for_each(shorten);
        }
        lines.push(String::new().into());
        lines.extend(lay_out(columns, width));
    }

    lines.extend(legend.into_iter().map(Line::from));
    lines
}

fn summary(view: &TopView) -> [String; 2] {
    let servers = view.servers.iter().filter_map(|server| {
        let report = server.report.as_ref().ok()?;
        Some(match (view.servers.len(), report.server_id) {
            (1, _) | (_, 0) => format!("{} ({})", server.address, report.mode),
            (_, id) => format!("server {id} ({})", report.mode),
        })
    });
    let servers: Vec<String> = servers.collect();
    let missing = match view.servers.len() - servers.len() {
        0 => String::new(),
        count => format!("; {count} of {} servers missing", view.servers.len()),
    };

    let report = &view.activity;
    let total = &view.activity.total;
    [
        format!(
            "{}{missing}: {} connections, last {:.1} s, by {}",
            servers.join(", "),
            report.connections,
            report.window_ms as f64 / 1000.0,
            report.sort.name()
        ),
        format!(
            "Per second: {} requests, {} writes, {} bytes, {} events, {} connects. {} watches.",
            number(total.requests_per_s),
            number(total.writes_per_s),
            number(total.value(SortKey::Bytes)),
            number(total.events_per_s),
            number(total.connects_per_s),
            number(total.watches)
        ),
    ]
}

/// Explains the marks that occur in `tables`.
fn legend(tables: &[&Table]) -> String {
    let has = |test: fn(&Row) -> bool| tables.iter().flat_map(|table| &table.rows).any(test);
    let entries = [
        (
            has(|row| row.is_estimate),
            "~ estimated from a sample (95 % MARGIN).",
        ),
        (has(|row| row.is_lower_bound), "+ at least."),
        (
            has(|row| row.name.ends_with("/*")),
            "/a/* other paths below /a.",
        ),
        (
            has(|row| row.mostly.is_some()),
            "MOSTLY: over half, by the sample.",
        ),
    ];
    let present = entries.iter().filter(|(is_used, _)| *is_used);
    present.map(|(_, text)| *text).collect::<Vec<_>>().join(" ")
}

/// Divides `free` lines evenly among tables with `wanted` rows. A short table leaves its share to
/// the others.
fn share_rows(wanted: [usize; 3], mut free: usize) -> [usize; 3] {
    let mut counts = [0; 3];
    while free > 0 && counts != wanted {
        for (count, wanted) in counts.iter_mut().zip(wanted) {
            if *count < wanted && free > 0 {
                *count += 1;
                free -= 1;
            }
        }
    }
    counts
}

fn columns(view: &TopView, kind: TableKind, rows: &[Row]) -> Vec<Column> {
    let (header, sort) = match kind {
        TableKind::Clients => ("CLIENT", view.activity.sort),
        TableKind::Sessions => ("SESSION", view.activity.sort),
        TableKind::Paths => ("PATH", view.activity.sort.for_paths()),
    };

    let mut columns = vec![Column::new(header, rows, |row| row.name.clone())];
    if kind == TableKind::Sessions {
        columns.push(Column::new("CLIENT", rows, |row| {
            row.client.clone().unwrap_or_default()
        }));
    }
    if view.servers.len() > 1 {
        let ids = |row: &Row| {
            row.servers
                .iter()
                .map(i64::to_string)
                .collect::<Vec<_>>()
                .join(",")
        };
        columns.push(Column {
            is_required: false,
            ..Column::new("SERVER", rows, ids)
        });
    }

    for (key, header) in MEASURES {
        if kind == TableKind::Paths && key == SortKey::Connects {
            continue;
        }
        columns.push(Column {
            is_numeric: true,
            is_required: key == sort,
            ..Column::new(header, rows, |row| measure(row, key))
        });
        if key == sort && rows.iter().any(|row| row.is_estimate) {
            columns.push(Column {
                is_numeric: true,
                ..Column::new("MARGIN", rows, |row| {
                    format!("{} %", row.margin_percent.ceil())
                })
            });
        }
    }

    columns.push(Column::new("MOSTLY", rows, |row| {
        row.mostly.clone().unwrap_or_default()
    }));
    columns
}

fn measure(row: &Row, key: SortKey) -> String {
    let value = number(row.load.value(key));
    let estimate = if row.is_estimate { "~" } else { "" };
    match key {
        SortKey::Latency if row.load.queued_per_s == 0.0 => "-".to_owned(),
        // The mean of a part of the requests is not a lower bound.
        SortKey::Latency if row.is_estimate || row.is_lower_bound => {
            format!("~{value}/{}", number(row.load.latency_max_ms))
        }
        SortKey::Latency => format!("{value}/{}", number(row.load.latency_max_ms)),
        _ if row.is_lower_bound => format!("{estimate}{value}+"),
        _ => format!("{estimate}{value}"),
    }
}

/// Aligns the required columns, and from the left as many others as fit in `width`.
fn lay_out(mut columns: Vec<Column>, width: usize) -> Vec<Line> {
    let required = columns.iter().filter(|column| column.is_required);
    let used: usize = required.map(|column| column.width() + GAP).sum();
    let mut free = width.saturating_sub(used - GAP);
    columns.retain(|column| {
        let needed = if column.is_required {
            0
        } else {
            column.width() + GAP
        };
        let fits = needed <= free;
        free = free.saturating_sub(needed);
        fits
    });

    let widths: Vec<usize> = columns.iter().map(Column::width).collect();
    let line = |index: usize| {
        let cells = columns.iter().zip(&widths).map(|(column, &width)| {
            let cell = &column.cells[index];
            let padding = " ".repeat(width - cell.width());
            if column.is_numeric {
                padding + cell
            } else {
                format!("{cell}{padding}")
            }
        });
        let text = cells.collect::<Vec<_>>().join(&" ".repeat(GAP));
        Line {
            text: text.trim_end().to_owned(),
            is_header: index == 0,
        }
    };
    (0..columns[0].cells.len()).map(line).collect()
}

/// Formats a number with at most 3 significant digits and a decimal prefix, such as `12.3k`.
fn number(mut value: f64) -> String {
    let mut prefixes = ["k", "M", "G", "T"].into_iter();
    let mut prefix = "";
    while value >= 999.5
        && let Some(next) = prefixes.next()
    {
        (value, prefix) = (value / 1000.0, next);
    }
    let decimals = usize::from(value < if prefix.is_empty() { 9.95 } else { 99.95 });
    let text = format!("{value:.decimals$}");
    format!("{}{prefix}", text.strip_suffix(".0").unwrap_or(&text))
}

/// Replaces the middle of a text that is wider than `max` columns with `...`.
fn shortened(text: &str, max: usize) -> String {
    if text.width() <= max {
        return text.to_owned();
    }
    let kept = (max - 3) / 2;
    let end = fitting(text.chars().rev(), kept);
    fitting(text.chars(), kept) + "..." + &String::from_iter(end.chars().rev())
}

/// Returns the first of `chars` that fit into `width` terminal columns.
pub(super) fn fitting(chars: impl Iterator<Item = char>, width: usize) -> String {
    let mut used = 0;
    let fits = |c: &char| {
        used += c.width().unwrap_or(0);
        used <= width
    };
    chars.take_while(fits).collect()
}

/// Breaks `text` into lines at spaces.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < width => *line += &format!(" {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use zkd_state::metrics::activity::ActivityReport;

    use super::*;

    #[test]
    fn numbers_are_short() {
        let values = [0.0, 0.26, 9.96, 999.4, 999.5, 12_340.0, 123_400.0, 5e9];
        let texts = ["0", "0.3", "10", "999", "1k", "12.3k", "123k", "5G"];
        assert_eq!(values.map(number), texts);
    }

    #[test]
    fn wide_characters_take_two_columns() {
        let rows = ["/設定/値", "/a"].map(|name| Row {
            name: name.to_owned(),
            ..Row::default()
        });
        assert_eq!(
            Column::new("PATH", &rows, |row| row.name.clone()).width(),
            8
        );
        assert_eq!(shortened("/設定/値/設定", 9), "/設...定");
    }

    #[test]
    fn a_small_terminal_keeps_the_cause_and_the_marks() {
        let mut row = Row {
            name: format!("/{}/*", "x".repeat(200)),
            mostly: Some("getData from 10.0.0.7".to_owned()),
            is_estimate: true,
            is_lower_bound: true,
            margin_percent: 4.2,
            ..Row::default()
        };
        row.load.requests_per_s = 5000.0;
        let mut activity = ActivityReport::default();
        activity.paths.rows = vec![row; 50];
        let view = TopView {
            servers: Vec::new(),
            activity,
        };
        let lines = lines(&view, 80, Some(23));
        assert_eq!(lines.len(), 23);
        assert!(lines.iter().all(|line| line.text.len() <= 80));
        let shown = &lines[15].text;
        assert!(
            shown.contains("x/*  ~5k+") || shown.contains("x/*   ~5k+"),
            "{shown}"
        );
        assert!(
            shown.contains(" 5 % ") && shown.ends_with("10.0.0.7"),
            "{shown}"
        );
        for (width, height) in [(0, 0), (1, 1), (30, 9)] {
            assert!(!super::lines(&view, width, Some(height)).is_empty());
        }
    }
}
