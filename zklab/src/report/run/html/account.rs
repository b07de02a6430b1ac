//! The account in a report: its summary, the table of costs, and the timeline in words.

use zklab_account::Account;
use zklab_account::costs::CostRow;
use zklab_account::costs::table::{COLUMN_TITLES, CostEntry, CostTable};
use zklab_base::time_text::format_offset;

use crate::output::markup::Markup;
use crate::output::page::Table;
use crate::output::text::capitalize;
use crate::report::account::{self, AccountRow, RowStyle};
use crate::report::case_account::CaseAccount;
use crate::report::costs::TABLE_LINES_MAX;

/// Writes the summary, and names the costliest of several faults.
pub(super) fn write_summary(page: &mut Markup, case: &CaseAccount<'_>) {
    page.open("ul", &[("class", &"summary")]);
    for line in case.summary() {
        page.element("li", &[], capitalize(&line) + ".");
    }

    let table = CostTable::new(&case.account.costs, |_| true);
    if let Some(index) = table.worst_index().filter(|_| case.account.costs.len() > 1) {
        write_costliest(page, table.entries[index].worst_row());
    }

    for line in case.checks() {
        page.element("li", &[], capitalize(&line) + ".");
    }
    page.close("ul");
}

/// Writes a list item with the faults and the figures of a row.
fn write_costliest(page: &mut Markup, row: &CostRow) {
    let entry = CostEntry::of(row);
    let line = entry.lines().swap_remove(0);
    let [_, no_quorum, wait] = &line.figures;

    let mut costs = Vec::from_iter(row.no_quorum_us.map(|_| format!("no quorum {no_quorum}")));
    costs.extend(row.waits.first().map(|_| format!("client wait {wait}")));
    costs.extend(entry.describe_lost_sessions());

    page.open("li", &[]);
    page.element("a", &[("href", &"#costs")], "Costliest:");
    page.text(" ").element("b", &[], line.faults.join(" "));
    page.text(format!(" at {}", format_offset(row.at_us)));
    if !costs.is_empty() {
        page.text(format!(" ({})", costs.join("; ")));
    }
    page.close("li");
}

/// Writes the rows of a failure, and the timeline around a violation.
pub(super) fn write_failure(page: &mut Markup, case: &CaseAccount<'_>) {
    if let Some(table) = case.failure_table() {
        let height = |entry: &CostEntry<'_>| entry.lines().len() + entry.remarks().len();
        page.element("h3", &[], "Faults that were active");
        write_table(page, &table.shortened(TABLE_LINES_MAX, height));
    }

    let excerpt = case.excerpt();
    if !excerpt.is_empty() {
        page.element("h3", &[], "Around the violation");
        write_rows(page, &excerpt);
    }
}

/// Writes the section with all rows, and the folded timeline.
pub(super) fn section(page: &mut Markup, account: &Account) {
    page.open("section", &[("id", &"costs")]);
    page.element("h2", &[], "What each fault cost");
    if account.costs.is_empty() {
        page.element("p", &[], "There was no fault.");
    } else {
        write_table(page, &CostTable::new(&account.costs, |_| true));
        let legend = "A row has what happened while exactly its faults were active, or the servers \
                      recovered from them. A dash means no election, no outage, or no wait of 50 ms.";
        page.element("p", &[("class", &"note")], legend);
    }
    for note in account::notes(account) {
        page.element("p", &[("class", &"note")], capitalize(note) + ".");
    }

    page.open("details", &[]);
    page.element("summary", &[], "The whole timeline");
    write_rows(page, &account::all_rows(account, RowStyle::COMPLETE));
    page.close("details").close("section");
}

fn write_table(page: &mut Markup, costs: &CostTable<'_>) {
    let worst_index = costs.worst_index().filter(|_| costs.entries.len() > 1);
    let mut table = Table::begin(page, "costs", COLUMN_TITLES);
    for (index, entry) in costs.entries.iter().enumerate() {
        let worst = if Some(index) == worst_index {
            " worst"
        } else {
            ""
        };
        for (position, line) in entry.lines().iter().enumerate() {
            let class = if position == 0 { "first" } else { "more" };
            table.row(&format!("{class}{worst}"));
            table.cell("number", format_offset(line.at_us));
            table.markup_cell("", |page| {
                for name in &line.faults {
                    page.element("div", &[], name.trim_start());
                }
            });
            for figure in &line.figures {
                table.cell("figure", figure);
            }
        }

        for remark in entry.remarks() {
            table
                .row(&format!("remark{worst}"))
                .cell("", "")
                .cell_to_end(remark);
        }
    }

    if let Some(text) = costs.describe_omitted() {
        table.row("first remark").cell("", "…").cell_to_end(text);
    }
    table.end();
}

fn write_rows(page: &mut Markup, rows: &[AccountRow]) {
    page.open("ol", &[("class", &"account")]);
    for row in rows {
        page.open("li", &[]);
        page.element("time", &[], &row.time);
        let tag = if row.is_step { "b" } else { "span" };
        page.text(" ").element(tag, &[], &row.text);
        page.close("li");
    }
    page.close("ol");
}
