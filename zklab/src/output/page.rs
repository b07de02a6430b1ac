//! Template shared by all HTML reports: a single file, one style sheet with light and dark themes,
//! and tables that are readable on a phone.

use std::fmt::Display;

use super::markup::Markup;

/// The style sheet.
const STYLE: &str = include_str!("style.css");

/// Writes the start of a page. `style` is additional CSS for this kind of page.
pub(crate) fn begin(page: &mut Markup, title: &str, style: &str) {
    page.raw("<!DOCTYPE html>\n");
    page.open("html", &[("lang", &"en")]);
    page.open("head", &[]);
    page.self_closing("meta", &[("charset", &"utf-8")]);
    page.self_closing(
        "meta",
        &[
            ("name", &"viewport"),
            ("content", &"width=device-width, initial-scale=1"),
        ],
    );
    page.self_closing(
        "meta",
        &[("name", &"color-scheme"), ("content", &"light dark")],
    );
    page.element("title", &[], title);
    page.raw("<style>\n").raw(STYLE).raw(style);
    page.raw("</style>\n");
    page.close("head");
    page.open("body", &[]);
    page.open("main", &[]);
}

/// Writes the end of a page.
pub(crate) fn end(page: &mut Markup) {
    page.close("main");
    page.close("body");
    page.close("html");
}

/// Builder of an HTML table. On a narrow screen, each row becomes a card whose cells show their
/// column titles.
#[derive(Debug)]
pub(crate) struct Table<'p> {
    page: &'p mut Markup,
    titles: Vec<String>,
    /// Index of the next column, or `None` outside a row.
    column: Option<usize>,
}

impl<'p> Table<'p> {
    /// Starts a table with these column titles.
    pub(crate) fn begin<T: Display>(
        page: &'p mut Markup,
        class: &str,
        titles: impl IntoIterator<Item = T>,
    ) -> Self {
        let titles: Vec<String> = titles.into_iter().map(|title| title.to_string()).collect();
        page.open("div", &[("class", &"wide")]);
        page.open("table", &[("class", &class)]);
        page.open("thead", &[]).open("tr", &[]);
        for title in &titles {
            page.element("th", &[("scope", &"col")], title);
        }
        page.close("tr").close("thead").open("tbody", &[]);
        Self {
            page,
            titles,
            column: None,
        }
    }

    /// Starts the next row.
    pub(crate) fn row(&mut self, class: &str) -> &mut Self {
        self.end_row();
        self.open("tr", class, "");
        self.column = Some(0);
        self
    }

    fn end_row(&mut self) {
        if self.column.take().is_some() {
            self.page.close("tr");
        }
    }

    fn open(&mut self, tag: &str, class: &str, title: &str) {
        let mut attributes: Vec<(&str, &dyn Display)> = Vec::new();
        if !class.is_empty() {
            attributes.push(("class", &class));
        }
        if !title.is_empty() {
            attributes.push(("data-title", &title));
        }
        self.page.open(tag, &attributes);
    }

    /// Appends a row heading.
    pub(crate) fn row_heading(&mut self, text: impl Display) -> &mut Self {
        self.page.element("th", &[("scope", &"row")], text);
        self.column = self.column.map(|column| column + 1);
        self
    }

    /// Appends a text cell.
    pub(crate) fn cell(&mut self, class: &str, text: impl Display) -> &mut Self {
        self.markup_cell(class, |page| {
            page.text(text);
        })
    }

    /// Appends a text cell that spans the remaining columns.
    pub(crate) fn cell_to_end(&mut self, text: impl Display) -> &mut Self {
        let count = self.titles.len() - self.column.unwrap_or_default();
        self.page.element("td", &[("colspan", &count)], text);
        self
    }

    /// Appends a cell whose markup `fill` writes.
    pub(crate) fn markup_cell(&mut self, class: &str, fill: impl FnOnce(&mut Markup)) -> &mut Self {
        let column = self.column.unwrap_or_default();
        let title = self.titles.get(column).cloned().unwrap_or_default();
        self.open("td", class, &title);
        fill(self.page);
        self.page.close("td");
        self.column = Some(column + 1);
        self
    }

    /// Closes the table.
    pub(crate) fn end(mut self) {
        self.end_row();
        self.page.close("tbody").close("table").close("div");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cell_carries_its_column_title() {
        let mut page = Markup::default();
        let mut table = Table::begin(&mut page, "x", ["", "<who>"]);
        table.row("").cell("mark ok", "ok").cell("", "n1");
        table.row("bad").row_heading("n2").cell("", "n3");
        table.end();
        let text = page.finish().replace('\n', "");
        assert!(text.ends_with(
            "<tbody><tr><td class=\"mark ok\">ok</td><td data-title=\"&lt;who&gt;\">n1</td></tr>\
             <tr class=\"bad\"><th scope=\"row\">n2</th><td data-title=\"&lt;who&gt;\">n3</td></tr></tbody></table></div>"
        ), "{text}");
    }
}
