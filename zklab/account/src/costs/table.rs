//! The table of costs as text: folds the rows of repeated commands, and keeps the worst of a long table.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use zklab_base::time_text::format_duration;

use super::row::{self, CostRemark, CostRow, EpochChange, RemarkKind, RowWait};
use crate::text::{format_count, so_far};

/// Titles of the columns.
pub const COLUMN_TITLES: [&str; 5] = ["at", "fault", "epoch", "no quorum", "client wait"];
/// Maximum number of faults that a row names.
const NAMED_FAULTS_MAX: usize = 3;
/// Cell for no election, no outage or no notable wait.
const DASH: &str = "–";
/// Cell for a wait that the lab could not measure.
const UNKNOWN: &str = "?";

/// The rows whose commands are equal apart from the selected servers, in time order.
#[derive(Clone, Debug)]
pub struct CostEntry<'a> {
    rows: Vec<&'a CostRow>,
}

/// The cells of one line of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CostLine {
    /// The time of the line.
    pub at_us: u64,
    /// The faults, each of which starts on a new line.
    pub faults: Vec<String>,
    /// The epochs, the time without quorum, and the longest wait.
    pub figures: [String; 3],
}

/// A time in a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Figure {
    us: u64,
    is_lower_bound: bool,
    is_open: bool,
}

impl Figure {
    fn of_outages(row: &CostRow) -> Option<Self> {
        Some(Self {
            us: row.no_quorum_us?,
            is_lower_bound: false,
            is_open: row.is_quorum_missing,
        })
    }

    fn of_wait(longest: &RowWait) -> Self {
        Self {
            us: longest.wait.length_us(),
            is_lower_bound: longest.wait.is_lower_bound,
            is_open: longest.is_pending,
        }
    }

    fn of_waits(row: &CostRow) -> Option<Self> {
        Some(Self {
            is_lower_bound: row.waits.iter().any(|each| each.wait.is_lower_bound),
            ..Self::of_wait(row.waits.first()?)
        })
    }

    fn text(self) -> String {
        let bound = if self.is_lower_bound { "at least " } else { "" };
        format!(
            "{bound}{}{}",
            format_duration(self.us),
            so_far(self.is_open)
        )
    }

    /// Formats the longest of several times.
    fn text_as_longest(self) -> String {
        let bound = if self.is_lower_bound { "of" } else { "up to" };
        format!("{bound} {}", self.text())
    }
}

fn cell(figure: Option<Figure>) -> String {
    figure.map_or(DASH.to_owned(), Figure::text)
}

impl<'a> CostEntry<'a> {
    /// Creates the entry of a single row.
    pub fn of(row: &'a CostRow) -> Self {
        Self { rows: vec![row] }
    }

    /// Folds rows into entries, in the order of their first rows.
    pub fn fold(rows: impl IntoIterator<Item = &'a CostRow>) -> Vec<Self> {
        let mut entries: Vec<Self> = Vec::new();
        let mut indexes = BTreeMap::new();
        for row in rows {
            let actions = Vec::from_iter(row.faults.iter().map(|fault| &fault.action));
            let index = *indexes.entry(actions).or_insert(entries.len());
            match entries.get_mut(index) {
                Some(entry) => entry.rows.push(row),
                None => entries.push(Self::of(row)),
            }
        }
        entries
    }

    /// Returns the row that has done the most harm.
    pub fn worst_row(&self) -> &'a CostRow {
        let worst = self.rows.iter().rev().max_by_key(|row| row.harm());
        worst.expect("an entry has a row")
    }

    /// Returns the line of a single row, or the median and the worst figures of several.
    pub fn lines(&self) -> Vec<CostLine> {
        let sorted = |figure_of: fn(&CostRow) -> Option<Figure>| {
            let mut figures = Vec::from_iter(self.rows.iter().map(|row| figure_of(row)));
            figures.sort_unstable();
            figures
        };
        let outages = sorted(Figure::of_outages);
        let waits = sorted(Figure::of_waits);

        let first = self.rows[0];
        let wait_cell = |index: usize| match first.are_waits_unknown {
            true => UNKNOWN.to_owned(),
            false => cell(waits[index]),
        };

        let last_index = self.rows.len() - 1;
        let median_index = last_index / 2;
        let mut median = CostLine {
            at_us: first.at_us,
            faults: fault_names(first, last_index > 0),
            figures: [
                self.epochs(),
                cell(outages[median_index]),
                wait_cell(median_index),
            ],
        };
        if last_index == 0 {
            return vec![median];
        }

        let name = median.faults.last_mut().expect("a row has a name");
        *name += &format!(", {} times", self.rows.len());
        if outages[last_index].is_none() && waits[last_index].is_none() {
            return vec![median];
        }

        *name += ": median";
        let longest = self.rows.iter().rev().max_by_key(|row| row.longest_us());
        let worst = CostLine {
            at_us: longest.map_or(first.at_us, |row| row.at_us),
            faults: vec!["  worst".to_owned()],
            figures: [
                String::new(),
                cell(outages[last_index]),
                wait_cell(last_index),
            ],
        };
        vec![median, worst]
    }

    /// Describes the elections, such as `1 → 7, n5`. Those that are not consecutive are counted.
    fn epochs(&self) -> String {
        let elections = Vec::from_iter(self.rows.iter().flat_map(|row| &row.elections));
        let (Some(first), Some(last)) = (elections.first(), elections.last()) else {
            return DASH.to_owned();
        };

        let is_next = |[before, next]: &[&EpochChange; 2]| next.from == Some(before.to);
        if !elections.array_windows().all(is_next) {
            return format!("{} new", elections.len());
        }

        let from = first.from.map(|epoch| format!("{epoch} → "));
        let leader = last.leader.map(|leader| format!(", {leader}"));
        format!(
            "{}{}{}",
            from.unwrap_or_default(),
            last.to,
            leader.unwrap_or_default()
        )
    }

    /// Returns the sentences below the entry. Of several remarks of one kind, the worst stands for all.
    pub fn remarks(&self) -> Vec<String> {
        let mut by_kind: BTreeMap<RemarkKind, Vec<&CostRemark>> = BTreeMap::new();
        for remark in self.rows.iter().flat_map(|row| &row.remarks) {
            by_kind.entry(remark.kind).or_default().push(remark);
        }

        let lost_history = by_kind.remove(&RemarkKind::LostHistory);
        let mut sentences = Vec::from_iter(lost_history.as_deref().map(describe_remarks));
        sentences.extend(self.describe_lost_sessions());
        sentences.extend(by_kind.values().map(|remarks| describe_remarks(remarks)));
        sentences.extend(self.describe_waits());
        sentences
    }

    /// Describes the lost sessions by the clients' names, if there are any.
    pub fn describe_lost_sessions(&self) -> Option<String> {
        let mut counts = BTreeMap::new();
        for (name, count) in self.rows.iter().flat_map(|row| &row.lost_sessions) {
            *counts.entry(name.clone()).or_default() += count;
        }
        row::describe_lost_sessions(&counts)
    }

    /// Describes the longest wait of each name, if clients of several names have waited.
    pub fn describe_waits(&self) -> Option<String> {
        let mut waits = Vec::new();
        for wait in self.rows.iter().flat_map(|row| &row.waits) {
            row::add_longest(&mut waits, wait.clone());
        }

        let describe = |longest: &RowWait| {
            format!(
                "{} {}",
                longest.wait.client,
                Figure::of_wait(longest).text()
            )
        };
        let parts = Vec::from_iter(waits.iter().map(describe));
        (parts.len() > 1).then(|| format!("waits: {}", parts.join(", ")))
    }
}

/// Returns the names of a row's last faults. Those of a folded row lack the selected servers.
fn fault_names(row: &CostRow, is_folded: bool) -> Vec<String> {
    let Some(last) = row.faults.last() else {
        return vec!["no fault".to_owned()];
    };

    let (earlier, named) = row
        .faults
        .split_at(row.faults.len().saturating_sub(NAMED_FAULTS_MAX));
    let earlier =
        (!earlier.is_empty()).then(|| format_count(earlier.len() as u64, "earlier fault"));
    let mut names = Vec::from_iter(earlier);
    for fault in named {
        let plus = if names.is_empty() { "" } else { "+ " };
        let name = if is_folded {
            &fault.action
        } else {
            &fault.what
        };
        names.push(format!("{plus}{name}"));
    }

    if let Some(name) = names.last_mut().filter(|_| last.is_active && !is_folded) {
        *name += ", not healed";
    }
    names
}

fn describe_remarks(remarks: &[&CostRemark]) -> String {
    let worst = remarks.iter().rev().max_by_key(|remark| remark.length_us);
    let worst = worst.expect("a kind has a remark");
    match (remarks.len(), worst.length_us) {
        (1, _) => worst.text.clone(),
        (count, 0) => format!("{} (the first of {count})", worst.text),
        (count, _) => format!("{} (the longest of {count})", worst.text),
    }
}

/// The entries that a view shows, and the rows that it leaves out.
#[derive(Clone, Debug, Default)]
pub struct CostTable<'a> {
    /// The entries, in the order of their first rows.
    pub entries: Vec<CostEntry<'a>>,
    omitted: Vec<&'a CostRow>,
}

impl<'a> CostTable<'a> {
    /// Creates the table of the rows that are selected.
    pub fn new(rows: &'a [CostRow], is_selected: impl Fn(&CostRow) -> bool) -> Self {
        let (selected, omitted): (Vec<_>, _) = rows.iter().partition(|row| is_selected(row));
        Self {
            entries: CostEntry::fold(selected),
            omitted,
        }
    }

    /// Returns the index of the entry that has done the most harm, unless none has done any.
    pub fn worst_index(&self) -> Option<usize> {
        let harms = self.entries.iter().map(|entry| entry.worst_row().harm());
        let (index, harm) = harms.enumerate().rev().max_by_key(|(_, harm)| *harm)?;
        (harm > CostRow::default().harm()).then_some(index)
    }

    /// Keeps the entries that have done the most harm, as long as they fit, and at least one.
    #[must_use]
    pub fn shortened(mut self, lines_max: usize, height: impl Fn(&CostEntry<'_>) -> usize) -> Self {
        self.entries
            .sort_by_cached_key(|entry| Reverse(entry.worst_row().harm()));
        let mut line_count = 0;
        let fitting = self.entries.iter().take_while(|entry| {
            line_count += height(entry);
            line_count <= lines_max
        });
        let kept_count = fitting.count().max(1).min(self.entries.len());

        let rest = self.entries.split_off(kept_count);
        self.omitted
            .extend(rest.into_iter().flat_map(|entry| entry.rows));
        self.entries
            .sort_by_key(|entry| (entry.rows[0].at_us, entry.rows[0].faults.len()));
        self
    }

    /// Sums up the rows that are left out, if there are any.
    pub fn describe_omitted(&self) -> Option<String> {
        let rows = || self.omitted.iter().copied();
        let outage = rows().filter_map(Figure::of_outages).max();
        let wait = rows().filter_map(Figure::of_waits).max();
        let lost_count: usize = rows().flat_map(|row| row.lost_sessions.values()).sum();

        let mut parts = Vec::new();
        if rows().any(|row| row.harm().0) {
            parts.push("more crashes or lost history".to_owned());
        }
        parts.extend(outage.map(|longest| format!("no quorum {}", longest.text_as_longest())));
        parts.extend(wait.map(|longest| format!("waits {}", longest.text_as_longest())));
        if lost_count > 0 {
            parts.push(format!(
                "{} lost",
                format_count(lost_count as u64, "session")
            ));
        }

        let count = format_count(self.omitted.len() as u64, "more row");
        match (self.omitted.is_empty(), parts.is_empty()) {
            (true, _) => None,
            (false, true) => Some(format!("{count} without an outage or a wait")),
            (false, false) => Some(format!("{count}: {}", parts.join(", "))),
        }
    }
}
