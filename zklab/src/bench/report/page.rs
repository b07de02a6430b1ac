//! HTML report of a benchmark: a single file without scripts or external resources.

use super::metric::Metric;
use super::{BenchReport, Round, plots};
use crate::output::markup::Markup;
use crate::output::page;
use crate::output::page::Table;
use crate::output::text::capitalize;

/// Renders the HTML report.
#[must_use]
pub fn page(report: &BenchReport) -> String {
    let mut page = Markup::default();
    page::begin(
        &mut page,
        &format!("Benchmark: {}", report.what),
        plots::style(),
    );
    header(&mut page, report);

    let mut pictures = plots::charts(report);
    pictures.sort_by_key(|picture| picture.name != "ratios");
    for picture in pictures.iter().filter(|picture| picture.name == "ratios") {
        section(&mut page, "Comparison", picture);
    }
    results_table(&mut page, report);
    for picture in pictures.iter().filter(|picture| picture.name != "ratios") {
        let title = match picture.name {
            "rate" => "Throughput over time",
            "latency" => "Latency",
            _ => "Measurements",
        };
        section(&mut page, title, picture);
    }

    write_rounds_table(&mut page, report);
    page::end(&mut page);
    page.finish()
}

fn header(page: &mut Markup, report: &BenchReport) {
    page.element("h1", &[], &report.what);
    let names: Vec<&str> = report.sides.iter().map(|side| side.name.as_str()).collect();
    let rounds = report.sides.iter().map(|side| side.rounds.len()).max();
    let order = if names.len() > 1 { ", alternating" } else { "" };
    page.element(
        "p",
        &[("class", &"facts")],
        format!(
            "zklab bench · {} · {} · {} · {} rounds each{order}",
            names.join(" and "),
            report.machine,
            report.date,
            rounds.unwrap_or(0)
        ),
    );

    let complaints = report.problems();
    if !complaints.is_empty() {
        page.open("section", &[("class", &"card missed")]);
        page.element(
            "p",
            &[("class", &"message")],
            "This measurement is invalid.",
        );
        for complaint in complaints {
            page.element("p", &[("class", &"meaning")], complaint);
        }
        page.close("section");
    }

    let warm_ups = report.describe_warm_ups();
    for note in warm_ups
        .iter()
        .chain(&report.busy_host_warning())
        .chain(&report.notes)
    {
        page.element("p", &[("class", &"meaning")], note);
    }
}

fn section(page: &mut Markup, title: &str, picture: &plots::Chart) {
    page.open("section", &[("id", &picture.name)]);
    page.element("h2", &[], title);
    page.open("div", &[("class", &"wide")]);
    page.raw(&picture.svg);
    page.close("div");
    page.element("p", &[("class", &"note")], picture.caption);
    page.close("section");
}

/// Writes the results table: medians, ranges and ratios.
fn results_table(page: &mut Markup, report: &BenchReport) {
    page.open("section", &[("id", &"figures")]);
    page.element("h2", &[], "Results");

    let mut columns = vec!["median of the rounds (min – max)".to_owned()];
    columns.extend(report.servers_and_baseline().map(|side| side.name.clone()));
    let above = report.sides.iter().zip(&report.above_floor);
    columns.extend(above.map(|(side, _)| format!("{} vs baseline", side.name)));
    if let [a, _] = report.sides.as_slice() {
        columns.push(format!("{} is better by", a.name));
    }

    // Put each range on its own line. Otherwise two servers and the baseline overflow the page.
    let stacked = |text: String| text.replacen(" (", "\n(", 1);
    let mut table = Table::begin(page, "compare", columns);
    for kind in &report.kinds {
        table.row("").row_heading(capitalize(&kind.name));
        for side in report.servers_and_baseline() {
            let text = side
                .min_median_max(&kind.key)
                .map_or("–".to_owned(), |spread| format_spread(kind, &spread));
            table.cell("number spread", stacked(text));
        }
        for above in &report.above_floor {
            let text = above.get(&kind.key).map(super::MinMedianMax::format_ratio);
            table.cell("number spread", stacked(text.unwrap_or_default()));
        }
        if report.sides.len() == 2 {
            let text = match report.first_server_advantage(kind) {
                Some(advantage) if kind.compared => advantage.format_ratio(),
                _ => String::new(),
            };
            table.cell("number spread", stacked(text));
        }
    }
    table.end();

    page.element(
        "p",
        &[("class", &"note")],
        "Each ratio is the median of the per-round ratios, so a temporary slowdown of the host \
         affects both servers alike. A ratio above 1 means that the first server is better. p99 \
         is the 99th percentile.",
    );
    page.close("section");
}

fn format_spread(kind: &Metric, spread: &super::MinMedianMax) -> String {
    let text = |value| kind.unit.format(value);
    if spread.min == spread.max {
        return text(spread.median);
    }
    format!(
        "{} ({} – {})",
        text(spread.median),
        text(spread.min),
        text(spread.max)
    )
}

/// Writes the table of per-round results.
fn write_rounds_table(page: &mut Markup, report: &BenchReport) {
    page.open("section", &[("id", &"rounds")]);
    page.element("h2", &[], "Results per round");
    let mut columns = vec!["round".to_owned(), String::new()];
    columns.extend(report.kinds.iter().map(|kind| kind.head.clone()));
    let mut table = Table::begin(page, "", columns);
    let count = report.sides.iter().map(|side| side.rounds.len()).max();
    for number in 0..count.unwrap_or(0) {
        for side in report.servers_and_baseline() {
            let Some(round) = side.rounds.get(number) else {
                continue;
            };
            table.row("").cell("number", number + 1);
            table.cell("", &side.name);
            for kind in &report.kinds {
                table.cell("number", cell(kind, round));
            }
        }
    }
    table.end();
    page.close("section");
}

fn cell(kind: &Metric, round: &Round) -> String {
    let value = round.figures.get(&kind.key);
    value.map_or("–".to_owned(), |value| kind.unit.format(*value))
}
