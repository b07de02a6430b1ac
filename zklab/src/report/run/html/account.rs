//! The account at the start of a report: the timeline in words.

use zklab_account::Account;

use crate::output::markup::Markup;
use crate::output::text::capitalize;
use crate::report::account::{AccountRow, FailureAccount, RowStyle, all_rows};

/// Number of rows up to which the whole account is shown without a click.
const UNFOLDED_ROWS_MAX: usize = 60;

/// Writes the summary, the settings and the timeline.
pub(super) fn write(page: &mut Markup, account: &Account) {
    let parts = [Some(account.summary()), account.describe_settings()];
    let sentences = parts.iter().flatten().map(|text| capitalize(text) + ".");
    page.element("p", &[], Vec::from_iter(sentences).join(" "));

    let rows = all_rows(account, RowStyle::COMPLETE);
    if rows.len() > UNFOLDED_ROWS_MAX {
        page.open("details", &[]);
        page.element("summary", &[], "The whole timeline");
        write_rows(page, &rows);
        page.close("details");
    } else {
        write_rows(page, &rows);
    }

    for note in &account.notes {
        page.element("p", &[("class", &"note")], capitalize(note) + ".");
    }
}

/// Writes the timeline around a failure, and the settings.
pub(super) fn write_failure(page: &mut Markup, failure: &FailureAccount) {
    let end = if failure.rows.is_empty() { "." } else { ":" };
    page.element("p", &[], capitalize(&failure.intro) + end);
    write_rows(page, &failure.rows);
    if let Some(settings) = &failure.settings {
        page.element("p", &[], capitalize(settings) + ".");
    }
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
