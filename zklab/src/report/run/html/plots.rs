//! The plots below the lanes: throughput, latency, follower lag and host stalls. Each has its own y
//! axis and a title at its left.

use serde_json::{Value, json};
use zklab_base::time_text::{format_duration, format_exact_offset};
use zklab_scenario::artifacts::load_series::{TimeBucket, WriteGap};
use zklab_scenario::artifacts::read::RunData;

use super::canvas::{AXIS_START_X, AXIS_WIDTH, Canvas, bar, text_width, tick};
use crate::output::markup::format_coordinate;
use crate::output::text::format_count;
use crate::report::analysis::timeline::{HostStall, LagSeries, RunTimeline};

/// Minimum duration of one column.
const COLUMN_MIN_US: u64 = 10_000;
/// Maximum number of columns.
const COLUMNS_MAX: u64 = 400;
/// Minimum time without an acknowledged write that is marked as a write pause.
const GAP_MIN_US: u64 = 50_000;
const GAPS_MAX: usize = 12;

/// Returns the write pauses that the chart marks. They stand in for waits that were not measured.
fn write_gaps(run_dir: &RunData) -> Vec<WriteGap> {
    match &run_dir.run.account {
        Some(account) if account.has_measured_clients() => Vec::new(),
        _ => run_dir.longest_write_gaps(GAP_MIN_US, GAPS_MAX),
    }
}
const OPS_HEIGHT: f64 = 72.0;
const LATENCY_HEIGHT: f64 = 84.0;
const LAG_HEIGHT: f64 = 46.0;
const STALLS_HEIGHT: f64 = 34.0;
const PLOT_SPACING: f64 = 16.0;

/// Data and vertical position of the plots.
#[derive(Debug)]
pub(super) struct Plots<'s> {
    columns: Vec<TimeBucket>,
    column_duration_us: u64,
    gaps: Vec<WriteGap>,
    lags: &'s [LagSeries],
    stalls: &'s [HostStall],
    has_latency: bool,
    top: f64,
}

/// Returns the duration of one column for a run that ends at `end_us`.
fn column_duration_us(end_us: u64) -> u64 {
    let rough = (end_us / COLUMNS_MAX).max(COLUMN_MIN_US) as f64;
    tick(rough, 1.0) as u64
}

impl<'s> Plots<'s> {
    /// Prepares every plot for which the run has data, for an axis of `length_us`.
    pub(super) fn new(
        run_dir: &RunData,
        timeline: &'s RunTimeline,
        length_us: u64,
        top: f64,
    ) -> Self {
        // Columns also cover the shortened time, so their number needs a bound.
        let length_us = length_us.max(run_dir.load.end_us() / 10);
        Self {
            lags: &timeline.lags,
            stalls: &timeline.stalls,
            has_latency: true,
            ..Self::throughput_only(run_dir, length_us, top)
        }
    }

    /// Prepares only the throughput plot, for an axis of `length_us`.
    pub(super) fn throughput_only(run_dir: &RunData, length_us: u64, top: f64) -> Self {
        let width_us = column_duration_us(length_us);
        let columns = if run_dir.load.is_empty() {
            Vec::new()
        } else {
            run_dir.load.buckets(width_us, run_dir.load.end_us())
        };
        Self {
            columns,
            column_duration_us: width_us,
            gaps: write_gaps(run_dir),
            lags: &[],
            stalls: &[],
            has_latency: false,
            top,
        }
    }

    /// Returns the y coordinate of the top of each plot, followed by the bottom of the last.
    fn plot_top_ys(&self) -> [f64; 5] {
        let load = !self.columns.is_empty();
        let mut at = self.top;
        let mut take = |height: f64, is_shown: bool| {
            let begin = at;
            if is_shown {
                at += height + PLOT_SPACING;
            }
            begin
        };
        let ops = take(OPS_HEIGHT, load);
        let latency = take(LATENCY_HEIGHT, load && self.has_latency);
        let lag = take(LAG_HEIGHT, !self.lags.is_empty());
        let stalls = take(STALLS_HEIGHT, !self.stalls.is_empty());
        [ops, latency, lag, stalls, at]
    }

    /// Returns the y coordinate below the last plot.
    pub(super) fn end(&self) -> f64 {
        self.plot_top_ys()[4]
    }

    pub(super) fn draw(&self, canvas: &mut Canvas) {
        let [ops, latency, lag, stalls, _] = self.plot_top_ys();
        if !self.columns.is_empty() {
            self.draw_ops(canvas, ops);
            if self.has_latency {
                self.draw_latency(canvas, latency);
            }
        }
        if !self.lags.is_empty() {
            self.draw_lags(canvas, lag);
        }
        if !self.stalls.is_empty() {
            self.draw_stalls(canvas, stalls);
        }
    }

    /// Draws throughput as stacked areas: succeeded, rejected, and without a response.
    fn draw_ops(&self, canvas: &mut Canvas, y: f64) {
        let per_second = 1e6 / self.column_duration_us as f64;
        let total = |column: &TimeBucket| column.ok + column.refused + column.unknown;
        let most = self.columns.iter().map(total).max().unwrap_or(1).max(1) as f64 * per_second;
        let lines = [most, most / 2.0].map(|rate| (rate, format_count(rate as u64)));
        let keys = [
            ("ok", "ok"),
            ("refused", "rejected"),
            ("unknown", "no reply"),
        ];
        draw_plot_frame(
            canvas,
            ("ops / s", &keys),
            (y, OPS_HEIGHT),
            &lines,
            |value| value / most,
        );

        canvas.in_zoomable_group(|chart, scale| {
            type StackTopFn = fn(&TimeBucket) -> u64;
            let layers: [(&str, StackTopFn); 3] = [
                ("ops unknown", |column| {
                    column.ok + column.refused + column.unknown
                }),
                ("ops refused", |column| column.ok + column.refused),
                ("ops ok", |column| column.ok),
            ];
            for (class, upper) in layers {
                let mut path = format!("M{AXIS_START_X} {}", format_coordinate(y + OPS_HEIGHT));
                for (index, column) in self.columns.iter().enumerate() {
                    let height = upper(column) as f64 * per_second / most * OPS_HEIGHT;
                    let x = scale.x(index as u64 * self.column_duration_us);
                    path.push_str(&format!(
                        "H{}V{}",
                        format_coordinate(x),
                        format_coordinate(y + OPS_HEIGHT - height)
                    ));
                }
                let end = scale.x(self.columns.len() as u64 * self.column_duration_us);
                path.push_str(&format!(
                    "H{}V{}Z",
                    format_coordinate(end),
                    format_coordinate(y + OPS_HEIGHT)
                ));
                chart.self_closing("path", &[("class", &class), ("d", &path)]);
            }

            for gap in &self.gaps {
                let span = (gap.from_us, gap.to_us);
                let title = format_args!(
                    "no write was acknowledged for {}, from {} to {}",
                    format_duration(gap.length_us()),
                    format_exact_offset(gap.from_us),
                    format_exact_offset(gap.to_us)
                );
                bar(chart, scale, "gap", span, (y, OPS_HEIGHT), title);
            }
        });

        for gap in &self.gaps {
            let span = (gap.from_us, gap.to_us);
            let text = format_duration(gap.length_us());
            let long_text = format!("no write for {text}");
            let fits = canvas.scale.width(span) >= text_width(&long_text);
            let text = if fits { &long_text } else { &text };
            canvas.draw_interval_label(("ongap", text), span, y + 13.0);
        }
    }

    /// Draws latency on a logarithmic axis that starts at 100 µs.
    fn draw_latency(&self, canvas: &mut Canvas, y: f64) {
        let slowest = self.columns.iter().filter_map(|column| column.p99_us).max();
        let decades = (slowest.unwrap_or(1).max(10_000) as f64 / 100.0)
            .log10()
            .ceil();
        let share = |us: f64| ((us.max(100.0) / 100.0).log10() / decades).clamp(0.0, 1.0);
        let lines: Vec<(f64, String)> = (0..=decades as i32)
            .map(|power| 100.0 * 10_f64.powi(power))
            .map(|us| (us, tick_label(us)))
            .collect();
        let keys = [("p50", "median"), ("p99", "p99")];
        draw_plot_frame(
            canvas,
            ("latency", &keys),
            (y, LATENCY_HEIGHT),
            &lines,
            share,
        );

        type LatencyGetter = fn(&TimeBucket) -> Option<u64>;
        let quantiles: [(&str, LatencyGetter); 2] = [
            ("p99", |column| column.p99_us),
            ("p50", |column| column.p50_us),
        ];
        canvas.in_zoomable_group(|chart, scale| {
            for (class, of) in quantiles {
                let mut path = String::new();
                let mut drawn = false;
                for (index, column) in self.columns.iter().enumerate() {
                    let Some(us) = of(column) else {
                        drawn = false;
                        continue;
                    };
                    let middle =
                        index as u64 * self.column_duration_us + self.column_duration_us / 2;
                    let x = scale.x(middle);
                    let y = y + (1.0 - share(us as f64)) * LATENCY_HEIGHT;
                    let step = if drawn { "L" } else { "M" };
                    path.push_str(&format!(
                        "{step}{} {}",
                        format_coordinate(x),
                        format_coordinate(y)
                    ));
                    if !drawn {
                        path.push_str("h0.5");
                    }
                    drawn = true;
                }
                let class = format!("line {class}");
                chart.self_closing("path", &[("class", &class), ("d", &path)]);
            }
        });
    }

    fn draw_lags(&self, canvas: &mut Canvas, y: f64) {
        let points = self.lags.iter().flat_map(|lag| &lag.points);
        let most = points.map(|(_, lag)| *lag).max().unwrap_or(1).max(1) as f64;
        let lines = [(most, format_count(most as u64))];
        draw_plot_frame(canvas, ("lag", &[]), (y, LAG_HEIGHT), &lines, |value| {
            value / most
        });
        canvas.draw_row_label("txns behind", y + 23.0);

        canvas.in_zoomable_group(|chart, scale| {
            for lag in self.lags {
                let steps: Vec<String> = lag
                    .points
                    .iter()
                    .map(|(at_us, lag)| {
                        let height = *lag as f64 / most * LAG_HEIGHT;
                        format!(
                            "{} {}",
                            format_coordinate(scale.x(*at_us)),
                            format_coordinate(y + LAG_HEIGHT - height)
                        )
                    })
                    .collect();
                let worst = lag.points.iter().map(|(_, lag)| *lag).max().unwrap_or(0);
                let path = format!("M{}", steps.join("L"));
                chart.shape_with_tooltip(
                    "path",
                    &[("class", &"line lag"), ("d", &path)],
                    format_args!(
                        "{} lagged behind the leader by up to {worst} txns",
                        lag.node
                    ),
                );
            }
        });
    }

    fn draw_stalls(&self, canvas: &mut Canvas, y: f64) {
        let took = |stall: &HostStall| stall.to_us - stall.from_us;
        let most = self.stalls.iter().map(took).max().unwrap_or(1).max(1) as f64;
        let lines = [(most, format_duration(most as u64))];
        draw_plot_frame(canvas, ("host", &[]), (y, STALLS_HEIGHT), &lines, |v| {
            v / most
        });
        canvas.draw_row_label("stalls", y + 23.0);
        canvas.in_zoomable_group(|chart, scale| {
            for stall in self.stalls {
                let height = took(stall) as f64 / most * STALLS_HEIGHT;
                let title = format_args!(
                    "the host stalled for {}, until {}",
                    format_duration(took(stall)),
                    format_exact_offset(stall.to_us)
                );
                let span = (stall.from_us, stall.to_us);
                let extent = (y + STALLS_HEIGHT - height, height);
                bar(chart, scale, "stall", span, extent, title);
            }
        });
    }

    /// Returns the per-column values that the script shows at the cursor.
    pub(super) fn cursor_data(&self) -> Value {
        let columns: Vec<Value> = self
            .columns
            .iter()
            .map(|c| json!([c.ok, c.refused, c.unknown, c.p50_us, c.p99_us]))
            .collect();
        json!({"width": self.column_duration_us as f64 / 1e3, "columns": columns})
    }
}

/// Formats a power of ten, such as `100 µs`, `1 ms` or `10 s`.
fn tick_label(us: f64) -> String {
    if us < 1e3 {
        format!("{us:.0} µs")
    } else if us < 1e6 {
        format!("{:.0} ms", us / 1e3)
    } else {
        format!("{:.0} s", us / 1e6)
    }
}

/// Draws an empty plot, with its title and legend at the left and the labels of its grid lines at
/// the right. `share` maps a value to a height from 0 to 1.
fn draw_plot_frame(
    canvas: &mut Canvas,
    (title, keys): (&str, &[(&str, &str)]),
    (y, height): (f64, f64),
    lines: &[(f64, String)],
    share: impl Fn(f64) -> f64,
) {
    canvas.title(title, y + 10.0);
    for (index, (class, text)) in keys.iter().enumerate() {
        canvas.draw_legend_entry(class, text, y + 25.0 + index as f64 * 13.0);
    }

    let top = format_coordinate(y);
    let height_px = format_coordinate(height);
    canvas.chart.self_closing(
        "rect",
        &[
            ("class", &"frame"),
            ("x", &AXIS_START_X),
            ("y", &top),
            ("width", &AXIS_WIDTH),
            ("height", &height_px),
        ],
    );

    for (value, text) in lines {
        let y = y + (1.0 - share(*value)) * height;
        let x = format_coordinate(AXIS_START_X + AXIS_WIDTH);
        let at = format_coordinate(y);
        canvas.chart.self_closing(
            "line",
            &[
                ("class", &"gridline"),
                ("x1", &AXIS_START_X),
                ("x2", &x),
                ("y1", &at),
                ("y2", &at),
            ],
        );
        canvas.chart.element(
            "text",
            &[
                ("class", &"value"),
                ("x", &format_coordinate(AXIS_START_X + AXIS_WIDTH + 5.0)),
                ("y", &format_coordinate(y + 3.5)),
            ],
            text,
        );
    }
}
