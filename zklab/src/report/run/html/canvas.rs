//! SVG canvas that draws a run over a shared time axis. Coordinates are in pixels, so it needs no
//! script.
//!
//! It consists of two SVG elements side by side: the labels and the chart. On a narrow screen the
//! chart scrolls and the labels stay visible. Shapes on the time axis are in groups of the class
//! `zoom`, and every text tied to a time carries that time in milliseconds (`data-t`, and `data-u`
//! for its end). The script can thus stretch the shapes and move the texts.

use std::fmt::Display;

use crate::output::markup::{Markup, format_coordinate};

/// Total width of the drawing.
const WIDTH: f64 = 1120.0;
/// Width of the label column.
const LABELS_WIDTH: f64 = 78.0;
/// X coordinate at which the time axis starts.
pub(super) const AXIS_START_X: f64 = 92.0;
/// Width of the time axis.
pub(super) const AXIS_WIDTH: f64 = WIDTH - AXIS_START_X - 50.0;
/// Minimum width of a bar, so that short events stay visible.
const WIDTH_MIN: f64 = 1.5;
/// Approximate width of one character.
const CHAR_WIDTH: f64 = 6.3;
/// Maximum number of characters in a label.
const LABEL_CHARS_MAX: usize = 11;
/// Length on the axis of each shortened interval.
pub(super) const IDLE_DRAWN_US: u64 = 1_000_000;
/// Minimum distance between two labels of the axis.
const TICK_SPACING_MIN: f64 = 38.0;

/// Mapping from the times of a run to pixels.
#[derive(Clone, Debug, Default)]
pub(super) struct TimeScale {
    /// Time at the start of the axis, in microseconds since the start of the lab.
    pub(super) from_us: u64,
    /// Length of the axis, after the idle intervals have been shortened.
    pub(super) length_us: u64,
    /// Offset on the axis that is labeled 0.
    pub(super) zero_label_offset_us: u64,
    /// The intervals that are drawn as [`IDLE_DRAWN_US`], in time order.
    pub(super) idle: Vec<(u64, u64)>,
}

impl TimeScale {
    /// Creates the scale from the start of the lab to `end_us`.
    pub(super) fn shortened(end_us: u64, idle: Vec<(u64, u64)>) -> Self {
        let saved_us: u64 = idle
            .iter()
            .map(|(from, to)| to - from - IDLE_DRAWN_US)
            .sum();
        Self {
            length_us: end_us - saved_us,
            idle,
            ..Self::default()
        }
    }

    /// Returns the offset of a time from the start of the axis, clamped to the axis.
    fn clamped_offset_us(&self, us: u64) -> u64 {
        let saved = self.idle.iter().map(|&(from, to)| {
            let elapsed = us.clamp(from, to) - from;
            elapsed - elapsed * IDLE_DRAWN_US / (to - from)
        });
        us.saturating_sub(self.from_us + saved.sum::<u64>())
            .min(self.length_us)
    }

    pub(super) fn x(&self, us: u64) -> f64 {
        AXIS_START_X + self.clamped_offset_us(us) as f64 / self.length_us.max(1) as f64 * AXIS_WIDTH
    }

    pub(super) fn width(&self, (from_us, to_us): (u64, u64)) -> f64 {
        self.x(to_us) - self.x(from_us)
    }

    /// Returns the time at an offset from the start of the axis.
    fn time_at_us(&self, offset_us: u64) -> u64 {
        (self.idle.iter()).fold(self.from_us + offset_us, |us, &(from, to)| {
            let drawn = us.saturating_sub(from).min(IDLE_DRAWN_US);
            us - drawn + drawn * (to - from) / IDLE_DRAWN_US
        })
    }

    /// Returns the time that is drawn `width` to the right of `us`, or to its left if that is negative.
    pub(super) fn time_beside_us(&self, us: u64, width: f64) -> u64 {
        let length_us = (width / AXIS_WIDTH * self.length_us as f64) as i64;
        self.time_at_us(self.clamped_offset_us(us).saturating_add_signed(length_us))
    }

    /// Formats the offset of a time on the axis in milliseconds, for the script.
    pub(super) fn format_offset_ms(&self, us: u64) -> String {
        format_coordinate(self.clamped_offset_us(us) as f64 / 1e3)
    }

    /// Returns true if the interval overlaps the axis.
    pub(super) fn is_visible(&self, (from_us, to_us): (u64, u64)) -> bool {
        to_us >= self.from_us && from_us <= self.time_at_us(self.length_us)
    }
}

/// Estimates the width of a text in pixels.
pub(super) fn text_width(text: &str) -> f64 {
    text.chars().count() as f64 * CHAR_WIDTH + 8.0
}

/// Returns a round tick interval that divides `span` into about `count` parts.
pub(super) fn tick(span: f64, count: f64) -> f64 {
    let rough = (span / count).max(f64::MIN_POSITIVE);
    let power = 10_f64.powf(rough.log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0];
    let step = steps.into_iter().find(|step| step * power >= rough);
    step.unwrap_or(10.0) * power
}

/// Timeline drawing under construction.
#[derive(Debug)]
pub(super) struct Canvas {
    labels_svg: Markup,
    pub(super) chart: Markup,
    pub(super) scale: TimeScale,
    height: f64,
}

impl Canvas {
    /// Creates a canvas that contains only the time axis.
    pub(super) fn new(scale: TimeScale, height: f64) -> Self {
        let mut canvas = Self {
            labels_svg: Markup::default(),
            chart: Markup::default(),
            scale,
            height,
        };
        canvas.definitions();
        canvas.axis();
        canvas
    }

    fn definitions(&mut self) {
        let chart = &mut self.chart;
        let height = format_coordinate(self.height);
        chart.open("defs", &[]);
        chart.open("clipPath", &[("id", &"plot")]);
        chart.self_closing(
            "rect",
            &[
                ("x", &AXIS_START_X),
                ("y", &0),
                ("width", &AXIS_WIDTH),
                ("height", &height),
            ],
        );
        chart.close("clipPath");

        chart.open(
            "pattern",
            &[
                ("id", &"hatch"),
                ("width", &7),
                ("height", &7),
                ("patternUnits", &"userSpaceOnUse"),
                ("patternTransform", &"rotate(45)"),
            ],
        );
        chart.self_closing(
            "line",
            &[
                ("x1", &0),
                ("y1", &0),
                ("x2", &0),
                ("y2", &7),
                ("class", &"hatch"),
            ],
        );
        chart.close("pattern").close("defs");
    }

    fn axis(&mut self) {
        let scale = &self.scale;
        let height = format_coordinate(self.height);
        let chart = &mut self.chart;
        chart.open("g", &[("id", &"axis"), ("class", &"axis")]);

        let zero_us = scale.from_us + scale.zero_label_offset_us;
        let step = tick(scale.length_us as f64 / 1e6, 10.0);
        let step_us = ((step * 1e6).round() as u64).max(1);
        let decimals = (-step.log10().floor()).max(0.0) as usize;

        // The ticks start again after each shortened interval.
        let first_us = scale.from_us + scale.zero_label_offset_us % step_us;
        let starts = [first_us]
            .into_iter()
            .chain(scale.idle.iter().map(|interval| interval.1));
        let ends = scale
            .idle
            .iter()
            .map(|interval| interval.0)
            .chain([scale.time_at_us(scale.length_us)]);

        let mut free_x = 0.0;
        for us in starts
            .zip(ends)
            .flat_map(|(from, to)| (from..=to).step_by(step_us as usize))
        {
            if scale.x(us) < free_x {
                continue;
            }
            free_x = scale.x(us) + TICK_SPACING_MIN;

            let at = (us as f64 - zero_us as f64) / 1e6;
            let x = format_coordinate(scale.x(us));
            chart.self_closing(
                "line",
                &[("x1", &x), ("x2", &x), ("y1", &20), ("y2", &height)],
            );
            let label = format!("{at:.decimals$} s").replace('-', "−");
            chart.element("text", &[("x", &x), ("y", &14)], label);
        }
        chart.close("g");
    }

    /// Draws a label at the left. A label that is too long is truncated and gets a tooltip.
    pub(super) fn draw_row_label(&mut self, text: &str, y: f64) {
        self.draw_label_with_class("name", text, y);
    }

    /// Draws the heading of one run in a comparison.
    pub(super) fn heading(&mut self, text: &str, y: f64) {
        self.chart.element(
            "text",
            &[
                ("class", &"runname"),
                ("x", &AXIS_START_X),
                ("y", &format_coordinate(y)),
            ],
            text,
        );
    }

    /// Draws the title of a plot.
    pub(super) fn title(&mut self, text: &str, y: f64) {
        self.draw_label_with_class("name title", text, y);
    }

    fn draw_label_with_class(&mut self, class: &str, text: &str, y: f64) {
        let mut shown = text.to_owned();
        if text.chars().count() > LABEL_CHARS_MAX {
            shown = text
                .chars()
                .take(LABEL_CHARS_MAX - 1)
                .chain(['…'])
                .collect();
        }
        let (x, y) = (format_coordinate(LABELS_WIDTH - 4.0), format_coordinate(y));
        self.labels_svg
            .open("text", &[("class", &class), ("x", &x), ("y", &y)])
            .text(&shown);
        if shown != text {
            self.labels_svg.element("title", &[], text);
        }
        self.labels_svg.close("text");
    }

    /// Draws a legend entry below the title of a plot.
    pub(super) fn draw_legend_entry(&mut self, class: &str, text: &str, y: f64) {
        let class = format!("key {class}");
        self.labels_svg.self_closing(
            "rect",
            &[
                ("class", &class),
                ("x", &4),
                ("y", &format_coordinate(y - 8.0)),
                ("width", &8),
                ("height", &8),
            ],
        );
        self.labels_svg.element(
            "text",
            &[
                ("class", &"keyname"),
                ("x", &16),
                ("y", &format_coordinate(y)),
            ],
            text,
        );
    }

    /// Draws a text tied to a time interval. The text is hidden while the interval is too narrow
    /// for it.
    pub(super) fn draw_interval_label(
        &mut self,
        (tone, text): (&str, &str),
        span: (u64, u64),
        y: f64,
    ) {
        let scale = &self.scale;
        if !scale.is_visible(span) {
            return;
        }

        let wanted = text_width(text);
        let off = if scale.width(span) < wanted {
            " off"
        } else {
            ""
        };
        let class = format!("label {tone}{off}");
        self.chart.element(
            "text",
            &[
                ("class", &class),
                ("x", &format_coordinate(scale.x(span.0) + 4.0)),
                ("y", &format_coordinate(y)),
                ("data-t", &scale.format_offset_ms(span.0)),
                ("data-u", &scale.format_offset_ms(span.1)),
                ("data-w", &format_coordinate(wanted)),
            ],
            text,
        );
    }

    /// Calls `draw` inside a group that is stretched along the time axis when zooming.
    pub(super) fn in_zoomable_group(&mut self, draw: impl FnOnce(&mut Markup, &TimeScale)) {
        self.chart
            .raw("<g clip-path=\"url(#plot)\"><g class=\"zoom\">\n");
        draw(&mut self.chart, &self.scale);
        self.chart.raw("</g></g>\n");
    }

    /// Writes both SVG elements to the page.
    pub(super) fn finish(self, page: &mut Markup, label: &str) {
        let scale = &self.scale;
        let height = format_coordinate(self.height);
        page.open("div", &[("class", &"wide timeline")]);
        page.open("div", &[("class", &"drawing")]);
        page.open(
            "svg",
            &[
                ("class", &"names"),
                ("viewBox", &format!("0 0 {LABELS_WIDTH} {height}")),
                ("aria-hidden", &"true"),
            ],
        );
        page.raw(&self.labels_svg.finish()).close("svg");

        page.open(
            "svg",
            &[
                ("id", &"tl"),
                (
                    "viewBox",
                    &format!("{LABELS_WIDTH} 0 {} {height}", WIDTH - LABELS_WIDTH),
                ),
                ("role", &"img"),
                ("aria-label", &label),
                ("data-end", &format_coordinate(scale.length_us as f64 / 1e3)),
                (
                    "data-zero",
                    &format_coordinate(scale.zero_label_offset_us as f64 / 1e3),
                ),
                ("data-left", &AXIS_START_X),
                ("data-span", &AXIS_WIDTH),
                ("data-height", &height),
            ],
        );

        page.raw(&self.chart.finish());
        page.raw("<line id=\"cursor\" class=\"cursor\" y1=\"20\" y2=\"");
        page.text(&height).raw("\" x1=\"-9\" x2=\"-9\"/>");
        page.raw("<rect id=\"band\" class=\"band\" y=\"20\" x=\"-9\" width=\"0\" height=\"");
        page.text(&height).raw("\"/>\n");
        page.close("svg").close("div").close("div");
        page.raw("<p id=\"now\" class=\"now\" hidden></p>\n");
    }
}

/// Draws a bar for a time interval, with `title` as its tooltip. For use inside a zoomed group.
pub(super) fn bar(
    chart: &mut Markup,
    scale: &TimeScale,
    class: &str,
    span: (u64, u64),
    (y, height): (f64, f64),
    title: impl Display,
) {
    if !scale.is_visible(span) {
        return;
    }

    chart.shape_with_tooltip(
        "rect",
        &[
            ("class", &class),
            ("x", &format_coordinate(scale.x(span.0))),
            ("y", &format_coordinate(y)),
            (
                "width",
                &format_coordinate(scale.width(span).max(WIDTH_MIN)),
            ),
            ("height", &format_coordinate(height)),
        ],
        title,
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_supports_offset_start_and_zero() {
        let scale = TimeScale {
            from_us: 2_000_000,
            length_us: 4_000_000,
            zero_label_offset_us: 1_000_000,
            idle: Vec::new(),
        };
        assert!((scale.x(0) - AXIS_START_X).abs() < 1e-9);
        assert!((scale.x(4_000_000) - AXIS_START_X - AXIS_WIDTH / 2.0).abs() < 1e-9);
        assert!(!scale.is_visible((0, 1_999_999)) && scale.is_visible((0, 2_500_000)));
        let drawn = Canvas::new(scale, 50.0).chart.finish();
        let ticks: Vec<&str> = drawn
            .split("y=\"14\">")
            .skip(1)
            .filter_map(|rest| rest.split('<').next())
            .collect();
        assert_eq!(ticks[0], "−1.0 s");
        assert!(ticks.contains(&"0.0 s") && ticks.contains(&"3.0 s"));
    }

    #[test]
    fn shortened_axis_keeps_real_times() {
        let idle = vec![(2_000_000, 302_000_000), (304_000_000, 904_000_000)];
        let scale = TimeScale::shortened(908_000_000, idle);
        assert_eq!(scale.length_us, 10_000_000);
        for offset_us in (0..=scale.length_us).step_by(125_000) {
            assert_eq!(
                scale.clamped_offset_us(scale.time_at_us(offset_us)),
                offset_us
            );
        }
        assert!((scale.width((302_000_000, 304_000_000)) - AXIS_WIDTH / 5.0).abs() < 1e-9);
        let drawn = Canvas::new(scale, 50.0).chart.finish();
        assert!(drawn.contains(">303 s<") && drawn.contains(">908 s<") && !drawn.contains(">3 s<"));
    }

    #[test]
    fn long_label_is_truncated_with_tooltip() {
        let scale = TimeScale::shortened(1, Vec::new());
        let mut canvas = Canvas::new(scale, 50.0);
        canvas.draw_row_label("billing-service", 9.0);
        let names = canvas.labels_svg.finish();
        assert!(names.contains(">billing-se…<title>billing-service</title>"));
    }
}
