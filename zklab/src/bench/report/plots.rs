//! Benchmark charts: throughput over time, latency by percentile, individual samples and ratios.
//! Each is a standalone SVG with light and dark themes, which the HTML report embeds unchanged.

use std::collections::BTreeSet;

use zklab_bench::Measurement;

use super::metric::{MinMedianMax, Unit};
use super::{BenchReport, ComparedServer};
use crate::output::markup::{Markup, format_coordinate};

const STYLE: &str = include_str!("plot.css");
/// Color definitions for standalone SVG files. The HTML report defines the same ones.
const STANDALONE_COLORS_CSS: &str = include_str!("picture.css");
const WIDTH: f64 = 760.0;
const LEFT: f64 = 74.0;
const RIGHT: f64 = 18.0;
/// Margin above the frame, for the title and the legend.
const TOP: f64 = 46.0;
const HEIGHT: f64 = 230.0;
/// Margin below the frame, for the axis labels.
const BOTTOM: f64 = 30.0;
const ROW_HEIGHT: f64 = 26.0;
/// Minimum width of the bar area, however long the labels are, and minimum distance between ticks.
const BAR_AREA_WIDTH_MIN: f64 = 300.0;
const TICK_SPACING_MIN: f64 = 32.0;

/// A rendered chart with its name and caption.
#[derive(Clone, Debug)]
pub struct Chart {
    /// File stem: `rate`, `latency`, `samples` or `ratios`.
    pub name: &'static str,
    /// Explanation that the HTML report shows below the chart.
    pub caption: &'static str,
    /// The SVG document.
    pub svg: String,
}

/// Renders every chart for which the report has data.
#[must_use]
pub fn charts(report: &BenchReport) -> Vec<Chart> {
    let all = [
        ratios(report),
        throughput_chart(report),
        latency(report),
        samples(report),
    ];
    all.into_iter().flatten().collect()
}

/// Returns the CSS that a page needs to embed the charts.
pub(super) fn style() -> &'static str {
    STYLE
}

/// Builder of one SVG chart.
struct Canvas {
    svg: Markup,
}

impl Canvas {
    fn new(height: f64, title: &str) -> Self {
        Self::of_size((WIDTH, height), title)
    }

    fn of_size((width, height): (f64, f64), title: &str) -> Self {
        let mut svg = Markup::default();
        let view = format!(
            "0 0 {} {}",
            format_coordinate(width),
            format_coordinate(height)
        );
        svg.open(
            "svg",
            &[
                ("xmlns", &"http://www.w3.org/2000/svg"),
                ("viewBox", &view),
                ("class", &"plot"),
                ("role", &"img"),
                ("aria-label", &title),
            ],
        );
        svg.raw("<style>\n")
            .raw(STANDALONE_COLORS_CSS)
            .raw(STYLE)
            .raw("</style>\n");

        let mut canvas = Self { svg };
        canvas.rect("back", (0.0, 0.0), (width, height));
        canvas.text("head", (12.0, 20.0), title);
        canvas
    }

    fn finish(mut self) -> String {
        self.svg.close("svg");
        self.svg.finish().trim_end().to_owned()
    }

    fn text(&mut self, class: &str, at: (f64, f64), text: &str) {
        let (x, y) = (format_coordinate(at.0), format_coordinate(at.1));
        self.svg
            .element("text", &[("class", &class), ("x", &x), ("y", &y)], text);
    }

    fn line(&mut self, class: &str, from: (f64, f64), to: (f64, f64)) {
        self.svg.self_closing(
            "line",
            &[
                ("class", &class),
                ("x1", &format_coordinate(from.0)),
                ("y1", &format_coordinate(from.1)),
                ("x2", &format_coordinate(to.0)),
                ("y2", &format_coordinate(to.1)),
            ],
        );
    }

    fn rect(&mut self, class: &str, at: (f64, f64), size: (f64, f64)) {
        self.svg.self_closing(
            "rect",
            &[
                ("class", &class),
                ("x", &format_coordinate(at.0)),
                ("y", &format_coordinate(at.1)),
                ("width", &format_coordinate(size.0)),
                ("height", &format_coordinate(size.1)),
            ],
        );
    }

    fn path(&mut self, class: &str, points: &[(f64, f64)]) {
        let steps: Vec<String> = points
            .iter()
            .map(|(x, y)| format!("{} {}", format_coordinate(*x), format_coordinate(*y)))
            .collect();
        if !steps.is_empty() {
            let path_data = format!("M{}", steps.join("L"));
            self.svg
                .self_closing("path", &[("class", &class), ("d", &path_data)]);
        }
    }

    /// Draws the legend: each server's name and color.
    fn legend(&mut self, legend: &[ComparedServer]) {
        let mut x = LEFT;
        for (number, side) in legend.iter().enumerate() {
            self.rect(&format!("f{number}"), (x, 30.0), (10.0, 10.0));
            self.text("", (x + 15.0, 39.0), &side.name);
            x += 40.0 + 7.2 * side.name.chars().count() as f64;
        }
    }

    /// Draws the frame and labeled horizontal grid lines.
    fn draw_frame_and_grid(&mut self, rows: &[(f64, String)]) {
        for (y, text) in rows {
            self.line("grid", (LEFT, *y), (WIDTH - RIGHT, *y));
            self.text("tick end", (LEFT - 6.0, y + 4.0), text);
        }
        self.rect("frame", (LEFT, TOP), (WIDTH - LEFT - RIGHT, HEIGHT));
    }

    /// Draws labeled vertical grid lines from `TOP` to `bottom`.
    fn draw_vertical_grid(&mut self, columns: &[(f64, String)], bottom: f64) {
        for (x, text) in columns {
            self.line("grid", (*x, TOP), (*x, bottom));
            self.text("tick middle", (*x, bottom + 16.0), text);
        }
    }
}

/// A logarithmic axis.
#[derive(Clone, Copy)]
struct LogAxis {
    /// The lowest value, and its coordinate `start_coordinate`.
    lowest_value: f64,
    start_coordinate: f64,
    /// Length of one decade; negative for an axis that points up.
    decade_length: f64,
    decades: i32,
}

impl LogAxis {
    /// Creates an axis of whole decades that covers the positive values.
    fn covering(values: impl Iterator<Item = f64>, from: f64, to: f64) -> Option<Self> {
        let spread = MinMedianMax::of(values.filter(|value| *value > 0.0))?;
        let low = spread.min.log10().floor();
        let decades = ((spread.max.log10() - low).ceil() as i32).max(1);
        Some(Self {
            lowest_value: 10_f64.powf(low),
            start_coordinate: from,
            decade_length: (to - from) / f64::from(decades),
            decades,
        })
    }

    fn coordinate_of(&self, value: f64) -> f64 {
        self.start_coordinate
            + (value.max(self.lowest_value) / self.lowest_value).log10() * self.decade_length
    }

    fn ticks(&self, unit: Unit) -> Vec<(f64, String)> {
        let values = (0..=self.decades).map(|power| self.lowest_value * 10_f64.powi(power));
        values
            .map(|value| (self.coordinate_of(value), format_tick_label(unit, value)))
            .collect()
    }
}

/// Formats a tick label without needless decimals, such as `10 µs` or `1 ms`.
fn format_tick_label(unit: Unit, value: f64) -> String {
    match unit {
        Unit::Micros if value < 1e3 => format!("{value} µs"),
        Unit::Micros if value < 1e6 => format!("{} ms", value / 1e3),
        Unit::Micros => format!("{} s", value / 1e6),
        _ => unit.format(value),
    }
}

/// Returns a tick interval of at least a quarter of `max`: 1, 2 or 5 times a power of ten.
fn tick_interval(max: f64) -> f64 {
    let rough = (max / 4.0).max(1e-9);
    let power = 10_f64.powf(rough.log10().floor());
    let steps = [1.0, 2.0, 5.0].into_iter().map(|times| times * power);
    steps
        .into_iter()
        .find(|step| *step >= rough)
        .unwrap_or(10.0 * power)
}

fn outcomes(side: &ComparedServer) -> impl Iterator<Item = &Measurement> {
    side.rounds
        .iter()
        .filter_map(|round| round.outcome.as_ref())
}

fn throughput_chart(report: &BenchReport) -> Option<Chart> {
    let slices = || {
        report
            .sides
            .iter()
            .flat_map(outcomes)
            .flat_map(|outcome| &outcome.slices)
    };
    let most = MinMedianMax::of(slices().map(|slice| slice.rate))?
        .max
        .max(1.0);
    let end_ms = slices().map(|slice| slice.at_ms).max().unwrap_or(1).max(1) as f64;

    let mut canvas = Canvas::new(
        TOP + HEIGHT + BOTTOM,
        "Operations per second during each round",
    );
    canvas.legend(&report.sides);
    let y = |rate: f64| TOP + HEIGHT * (1.0 - rate / (most * 1.05));
    let x = |ms: f64| LEFT + (WIDTH - LEFT - RIGHT) * ms / end_ms;

    let by = tick_interval(most);
    let rows = (0..=(most / by) as u32).map(|n| f64::from(n) * by);
    let rows: Vec<(f64, String)> = rows
        .map(|rate| (y(rate), Unit::PerSecond.format(rate)))
        .collect();
    let by_ms = tick_interval(end_ms);
    let columns = (0..=(end_ms / by_ms) as u32).map(|n| f64::from(n) * by_ms);
    let columns: Vec<(f64, String)> = columns
        .map(|ms| (x(ms), format!("{} s", ms / 1e3)))
        .collect();
    canvas.draw_vertical_grid(&columns, TOP + HEIGHT);
    canvas.draw_frame_and_grid(&rows);

    for (number, side) in report.sides.iter().enumerate() {
        for outcome in outcomes(side) {
            let points = outcome.slices.iter();
            let points: Vec<(f64, f64)> = points
                .map(|slice| (x(slice.at_ms as f64), y(slice.rate)))
                .collect();
            canvas.path(&format!("all s{number}"), &points);
        }
    }

    Some(Chart {
        name: "rate",
        caption: "One line per round, with a point every 250 ms. A flat line means steady \
            throughput; a dip is a pause.",
        svg: canvas.finish(),
    })
}

/// Maps a quantile to an axis position on which 90 %, 99 % and 99.9 % are equally spaced.
fn quantile_axis_position(share: f64) -> f64 {
    -(1.0 - share).log10()
}

fn latency(report: &BenchReport) -> Option<Chart> {
    let percentiles = || {
        let outcomes = report.sides.iter().flat_map(outcomes);
        outcomes.flat_map(|outcome| &outcome.percentiles)
    };
    let axis = LogAxis::covering(
        percentiles().map(|percentile| percentile.us),
        TOP + HEIGHT,
        TOP,
    )?;
    let last = percentiles()
        .map(|percentile| percentile.share)
        .filter(|share| *share < 1.0);
    let last = quantile_axis_position(last.fold(0.9, f64::max));
    let scale = (WIDTH - LEFT - RIGHT - 24.0) / (last + 0.35);
    let x = |share: f64| match share {
        ..1.0 => LEFT + quantile_axis_position(share) * scale,
        _ => LEFT + (last + 0.35) * scale,
    };

    let mut canvas = Canvas::new(TOP + HEIGHT + BOTTOM, "Latency by percentile");
    canvas.legend(&report.sides);
    let shares = [0.5, 0.9, 0.99, 0.999, 0.9999, 0.99999];
    let shares = shares
        .into_iter()
        .filter(|share| quantile_axis_position(*share) <= last + 1e-9);
    let mut columns: Vec<(f64, String)> = shares
        .map(|share| {
            let percent = format!("{:.3}", share * 100.0);
            let percent = percent.trim_end_matches('0').trim_end_matches('.');
            (x(share), format!("{percent} %"))
        })
        .collect();
    columns.push((x(1.0), "all".to_owned()));
    canvas.draw_vertical_grid(&columns, TOP + HEIGHT);
    canvas.draw_frame_and_grid(&axis.ticks(Unit::Micros));

    for (number, side) in report.sides.iter().enumerate() {
        for outcome in outcomes(side) {
            let points = outcome.percentiles.iter();
            let points: Vec<(f64, f64)> = points
                .map(|percentile| (x(percentile.share), axis.coordinate_of(percentile.us)))
                .collect();
            canvas.path(&format!("round s{number}"), &points);
        }
        let points: Vec<(f64, f64)> = median_curve(side)
            .into_iter()
            .map(|(share, us)| (x(share), axis.coordinate_of(us)))
            .collect();
        canvas.path(&format!("all s{number}"), &points);
    }

    Some(Chart {
        name: "latency",
        caption: "Lower is better; both axes are logarithmic. Thin lines are single rounds, and \
            thick lines are their medians. The right end shows the maximum latency.",
        svg: canvas.finish(),
    })
}

/// Returns the median latency over the rounds, at each quantile that all rounds have.
fn median_curve(side: &ComparedServer) -> Vec<(f64, f64)> {
    let rounds: Vec<&Measurement> = outcomes(side).collect();
    let first = rounds
        .first()
        .map_or(&[][..], |outcome| &outcome.percentiles);
    let medians = first.iter().filter_map(|point| {
        let same = |outcome: &&Measurement| {
            let found = outcome
                .percentiles
                .iter()
                .find(|other| (other.share - point.share).abs() < 1e-9);
            found.map(|other| other.us)
        };
        let values: Option<Vec<f64>> = rounds.iter().map(same).collect();
        Some((point.share, MinMedianMax::of(values?)?.median))
    });
    medians.collect()
}

/// Renders the individual samples as dots.
fn samples(report: &BenchReport) -> Option<Chart> {
    let rounds = || report.sides.iter().flat_map(|side| &side.rounds);
    let names: BTreeSet<&String> = rounds().flat_map(|round| round.samples.keys()).collect();
    let values = rounds().flat_map(|round| round.samples.values().flatten().copied());
    let labels = report.sides.iter().flat_map(|side| {
        let labels = names.iter().map(|name| format!("{}, {name}", side.name));
        labels.collect::<Vec<_>>()
    });
    let labels: Vec<String> = labels.collect();
    let left = names_width(labels.iter().map(String::as_str));
    let axis = LogAxis::covering(values, left, WIDTH - RIGHT - 20.0)?;

    let rows = names.len() * report.sides.len();
    let bottom = TOP + ROW_HEIGHT * rows as f64;
    let mut canvas = Canvas::new(bottom + BOTTOM, "Individual measurements");
    canvas.draw_vertical_grid(&axis.ticks(Unit::Micros), bottom);

    let mut y = TOP + ROW_HEIGHT / 2.0;
    for name in names {
        for (number, side) in report.sides.iter().enumerate() {
            let of = |round: &super::Round| round.samples.get(name).cloned().unwrap_or_default();
            let values: Vec<f64> = side.rounds.iter().flat_map(of).collect();
            let label = format!("{}, {name}", side.name);
            canvas.text("end", (left - 12.0, y + 4.0), &label);
            for value in &values {
                let x = format_coordinate(axis.coordinate_of(*value));
                let y = format_coordinate(y);
                let class = format!("dot f{number}");
                canvas.svg.self_closing(
                    "circle",
                    &[("class", &class), ("cx", &x), ("cy", &y), ("r", &4)],
                );
            }
            if let Some(spread) = MinMedianMax::of(values) {
                let x = axis.coordinate_of(spread.median);
                canvas.line("whisker", (x, y - 9.0), (x, y + 9.0));
            }
            y += ROW_HEIGHT;
        }
    }

    Some(Chart {
        name: "samples",
        caption: "Each dot is one measurement, and the vertical line is the median. The axis is \
            logarithmic; further left is better.",
        svg: canvas.finish(),
    })
}

/// Renders the factor by which the first server is better in each metric.
fn ratios(report: &BenchReport) -> Option<Chart> {
    let [a, b] = report.sides.as_slice() else {
        return None;
    };
    let kinds = report.kinds.iter().filter(|kind| kind.compared);
    let bars: Vec<(String, MinMedianMax)> = kinds
        .filter_map(|kind| Some((kind.name.clone(), report.first_server_advantage(kind)?)))
        .collect();
    let title = format!("Improvement factor of {} over {}", a.name, b.name);
    Some(Chart {
        name: "ratios",
        caption: "A bar to the right of the dashed line means that the first server is better by \
            that factor; to the left, that it is worse. The thin line shows the range over the \
            rounds. The axis is logarithmic.",
        svg: ratio_bar_chart(&title, &bars)?,
    })
}

/// Returns the width needed for the longest label.
fn names_width<'n>(names: impl Iterator<Item = &'n str>) -> f64 {
    let longest = names.map(|name| name.chars().count()).max().unwrap_or(0);
    (longest as f64 * 6.6 + 26.0).max(120.0)
}

/// Renders ratios as bars that start at 1 on a logarithmic axis.
pub(super) fn ratio_bar_chart(title: &str, bars: &[(String, MinMedianMax)]) -> Option<String> {
    let ends = bars.iter().flat_map(|(_, bar)| [bar.min, bar.max]);
    let extent = MinMedianMax::of(ends.chain([1.0]).filter(|ratio| *ratio > 0.0))?;
    if bars.is_empty() {
        return None;
    }

    let low = extent.min.min(0.8) * 0.9;
    let high = extent.max.max(2.0) * 1.1;
    let names = names_width(bars.iter().map(|(name, _)| name.as_str()));
    let width = WIDTH.max(names + BAR_AREA_WIDTH_MIN + 130.0 + RIGHT);
    let bars_width = width - RIGHT - 130.0 - names;
    let x = |value: f64| names + (value / low).ln() / (high / low).ln() * bars_width;
    let bottom = TOP + ROW_HEIGHT * bars.len() as f64;
    let mut canvas = Canvas::of_size((width, bottom + BOTTOM), title);

    let ticks = [
        0.01, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 1000.0,
    ];
    let mut columns: Vec<(f64, String)> = Vec::new();
    for value in ticks
        .into_iter()
        .filter(|ratio| (low..=high).contains(ratio))
    {
        let is_free = |(before, _): &(f64, String)| x(value) - before >= TICK_SPACING_MIN;
        if columns.last().is_none_or(is_free) {
            columns.push((x(value), format!("{value}×")));
        }
    }
    canvas.draw_vertical_grid(&columns, bottom);

    for (number, (name, bar)) in bars.iter().enumerate() {
        let y = TOP + ROW_HEIGHT * number as f64;
        let class = if bar.median < 1.0 { "worse" } else { "f0" };
        canvas.text("end", (names - 12.0, y + 17.0), name);
        let from = x(bar.median.min(1.0));
        let to = x(bar.median.max(1.0));
        canvas.rect(
            class,
            (from, y + 5.0),
            ((to - from).max(1.5), ROW_HEIGHT - 10.0),
        );
        let middle = y + ROW_HEIGHT / 2.0;
        canvas.line("whisker", (x(bar.min), middle), (x(bar.max), middle));
        let right = x(bar.max.max(1.0)) + 8.0;
        canvas.text("", (right, y + 17.0), &bar.format_ratio());
    }
    canvas.line("one", (x(1.0), TOP), (x(1.0), bottom));
    Some(canvas.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_labels_and_ticks_do_not_overlap() {
        let name = "w".repeat(120);
        let spread = MinMedianMax::of([40.0, 90.0]).unwrap();
        let svg = ratio_bar_chart("t", &[(name, spread)]).unwrap();
        let view = svg.split("viewBox=\"0 0 ").nth(1).unwrap();
        let width: f64 = view.split(' ').next().unwrap().parse().unwrap();
        assert!(width > 120.0 * 6.6 + BAR_AREA_WIDTH_MIN, "{width}");
        // The ticks 1, 2, 5 and so on up to 50 do not all fit.
        assert!(svg.matches("×</text>").count() < 7, "{svg}");
    }

    #[test]
    fn steps_are_round() {
        assert!((tick_interval(100.0) - 50.0).abs() < 1e-9);
        assert!((tick_interval(7.0) - 2.0).abs() < 1e-9);
        assert!((tick_interval(121_763.0) - 50_000.0).abs() < 1e-6);
    }

    #[test]
    fn an_axis_has_whole_decades() {
        let axis = LogAxis::covering([30.0, 2_000.0].into_iter(), 0.0, 300.0).unwrap();
        assert_eq!(axis.decades, 3);
        assert!(
            (axis.coordinate_of(10.0)).abs() < 1e-9
                && (axis.coordinate_of(10_000.0) - 300.0).abs() < 1e-6
        );
        let ticks: Vec<String> = axis.ticks(Unit::Micros).into_iter().map(|t| t.1).collect();
        assert_eq!(ticks, ["10 µs", "100 µs", "1 ms", "10 ms"]);
    }
}
