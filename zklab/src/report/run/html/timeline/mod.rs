//! The timeline: faults, one lane per node, the quorum, epochs, elections and plots on a shared time axis.
//! Several runs are stacked and aligned at their first faults.

mod faults;
mod idle;
mod lanes;
mod marks;

use serde_json::json;
use zklab_account::views::lanes::NodeDisplayState;
use zklab_base::time_text::format_offset;
use zklab_scenario::artifacts::read::RunData;

use self::faults::FaultRows;
use super::canvas::{Canvas, IDLE_DRAWN_US, TimeScale};
use super::owners;
use super::plots::Plots;
use crate::output::markup::Markup;
use crate::report::analysis::owners::OwnerHistory;
use crate::report::analysis::timeline::RunTimeline;
use crate::report::analysis::witness::WitnessEntry;

/// Y coordinate below the labels of the time axis.
const TOP: f64 = 28.0;
/// Height reserved at the top for the labels of the witness operations.
const WITNESS_HEIGHT: f64 = 34.0;
/// Height reserved for a run's heading in a comparison.
const TITLE_HEIGHT: f64 = 26.0;
/// Height reserved for the election numbers.
const ELECTION_NUMBERS_HEIGHT: f64 = 26.0;

/// Vertical positions of the parts of one run's timeline.
struct Layout {
    faults: FaultRows,
    lanes: f64,
    quorum: f64,
    epochs: f64,
    /// Y coordinate below the epochs.
    end: f64,
}

impl Layout {
    fn of(timeline: &RunTimeline, scale: &TimeScale, top: f64) -> Self {
        let faults = FaultRows::of(&timeline.faults, scale, top);
        let lanes = faults.end();
        let quorum = lanes + timeline.lanes.len() as f64 * lanes::LANE_SPACING + 4.0;
        let epochs = quorum + 23.0;
        Self {
            faults,
            lanes,
            quorum,
            epochs,
            end: epochs + 24.0,
        }
    }
}

/// Draws the lanes, faults and epochs. Long host stalls are a gray background down to `end`.
fn draw_run(canvas: &mut Canvas, timeline: &RunTimeline, layout: &Layout, end: f64) {
    lanes::stalls(canvas, &timeline.stalls, (layout.lanes, end));
    for (index, lane) in timeline.lanes.iter().enumerate() {
        lanes::lane(
            canvas,
            lane,
            layout.lanes + index as f64 * lanes::LANE_SPACING,
        );
    }
    layout.faults.draw(canvas, timeline, layout.lanes);
    for (index, lane) in timeline.lanes.iter().enumerate() {
        let y = layout.lanes + index as f64 * lanes::LANE_SPACING;
        lanes::waits(canvas, timeline, lane, y);
    }
    lanes::quorum(canvas, timeline, layout.quorum);
    lanes::epochs(canvas, timeline, layout.epochs);
}

/// Writes the timeline of one run, with its legend.
pub(super) fn draw(
    page: &mut Markup,
    run_dir: &RunData,
    timeline: &RunTimeline,
    witness: &[WitnessEntry],
    histories: &[OwnerHistory],
) {
    let idle = match run_dir.run.is_live() {
        true => idle::intervals(run_dir, timeline),
        false => Vec::new(),
    };
    let idle_height = if idle.is_empty() {
        0.0
    } else {
        idle::ROW_HEIGHT
    };
    let scale = TimeScale::shortened(timeline.end_us, idle);

    let top = if witness.is_empty() {
        TOP
    } else {
        TOP + WITNESS_HEIGHT
    };
    let layout = Layout::of(timeline, &scale, top + idle_height);
    let marks = if timeline.elections.is_empty() {
        0.0
    } else {
        ELECTION_NUMBERS_HEIGHT
    };
    let owners_y = layout.end + marks;
    let plots_y = owners_y + owners::lanes_height(histories);
    let plots = Plots::new(run_dir, timeline, scale.length_us, plots_y);
    let height = plots.end() + 6.0;

    let is_cut_short = run_dir.run.is_live() && timeline.end_us < timeline.account.end_us;
    if timeline.begin_us > 0 || is_cut_short {
        let note = format!(
            "The chart and the elections show {} to {}. `zklab report --html` takes longer, and draws all that the lab has kept.",
            format_offset(timeline.begin_us),
            format_offset(timeline.end_us.min(timeline.account.end_us)),
        );
        page.element("p", &[("class", &"note")], note);
    }

    let mut canvas = Canvas::new(scale.clone(), height);
    draw_run(&mut canvas, timeline, &layout, height);
    owners::draw_lanes(&mut canvas, histories, timeline.end_us, owners_y);
    plots.draw(&mut canvas);
    idle::draw(&mut canvas, timeline.begin_us, top, height);
    marks::elections(&mut canvas, &timeline.elections, (layout.lanes, layout.end));
    marks::draw_witness_ops(&mut canvas, witness, height);
    canvas.finish(
        page,
        "Node states over time, with faults, elections and charts",
    );
    write_zoom_controls(page);
    legend(page, &[timeline], !timeline.elections.is_empty());
    embed_cursor_data(page, timeline, &scale, &plots, witness);
}

/// Returns the end of the compared period: the end of the workload or of the last fault. The rest
/// of a run is only waiting.
fn compared_end_us(run_dir: &RunData, timeline: &RunTimeline) -> u64 {
    let faults = timeline.faults.iter().filter(|fault| !fault.is_active);
    let last = faults.map(|fault| fault.to_us).max().unwrap_or_default();
    match last.max(run_dir.load.end_us()) {
        0 => timeline.end_us,
        end => timeline.end_us.min(end + end / 50),
    }
}

/// Writes the timelines of several runs, stacked and aligned at their first faults.
pub(super) fn draw_stacked(
    page: &mut Markup,
    titles: &[String],
    runs: &[RunData],
    timelines: &[RunTimeline],
) {
    let faults: Option<Vec<u64>> = timelines.iter().map(RunTimeline::first_fault_us).collect();
    // Cut off a slow server's extra startup time, which would compress the rest.
    let before_us = faults.iter().flatten().min().copied().unwrap_or(0);
    let begins: Vec<u64> = match &faults {
        Some(faults) => faults.iter().map(|fault| fault - before_us).collect(),
        None => vec![0; timelines.len()],
    };

    let ends = runs
        .iter()
        .zip(timelines)
        .map(|(data, timeline)| compared_end_us(data, timeline));
    let lengths = ends
        .zip(&begins)
        .map(|(end, begin)| end.saturating_sub(*begin));
    let length_us = lengths.max().unwrap_or(1).max(1);
    let scale = |from_us: u64| TimeScale {
        from_us,
        length_us,
        zero_label_offset_us: before_us,
        idle: Vec::new(),
    };

    let mut y = TOP;
    let mut all = Vec::new();
    for ((data, timeline), from_us) in runs.iter().zip(timelines).zip(&begins) {
        let layout = Layout::of(timeline, &scale(*from_us), y + TITLE_HEIGHT);
        let plots = Plots::throughput_only(data, length_us, layout.end + 4.0);
        let title_y = y + 12.0;
        y = plots.end() + 14.0;
        all.push((title_y, layout, plots, *from_us));
    }

    let shown: Vec<&RunTimeline> = timelines.iter().collect();
    legend(page, &shown, false);
    write_zoom_controls(page);
    if faults.is_some() {
        page.element(
            "p",
            &[("class", &"meaning")],
            "The runs are aligned so that each one's first fault is at 0 s.",
        );
    }

    let mut canvas = Canvas::new(scale(0), y);
    for ((title, timeline), (title_y, layout, plots, from_us)) in
        titles.iter().zip(timelines).zip(&all)
    {
        canvas.scale = scale(*from_us);
        canvas.heading(title, *title_y);
        draw_run(&mut canvas, timeline, layout, plots.end());
        plots.draw(&mut canvas);
    }
    canvas.finish(page, "Node states over time, for each run");
}

fn legend(page: &mut Markup, timelines: &[&RunTimeline], has_marks: bool) {
    let seen = |state: NodeDisplayState| {
        let lanes = timelines.iter().flat_map(|timeline| &timeline.lanes);
        let mut spans = lanes.flat_map(|lane| &lane.spans);
        spans.any(|span| span.state == state)
    };
    let states = NodeDisplayState::ALL
        .into_iter()
        .filter(|state| seen(*state));
    let mut entries: Vec<_> = states
        .map(|state| (state.as_str(), state.as_str(), state.description()))
        .collect();
    if timelines.iter().any(|timeline| !timeline.faults.is_empty()) {
        entries.push(("struck", "fault", "injected; affected nodes are hatched"));
    }
    if timelines
        .iter()
        .any(|timeline| timeline.outages().next().is_some())
    {
        entries.push((
            "outage",
            "no quorum",
            "no leader has a running, connected quorum",
        ));
    }
    if timelines.iter().any(|timeline| !timeline.waits.is_empty()) {
        entries.push((
            "wait",
            "wait",
            "a client of this server waited 50 ms or more",
        ));
    }
    if timelines.iter().any(|timeline| !timeline.stalls.is_empty()) {
        entries.push(("stalled", "stall", "the host stalled"));
    }
    if has_marks {
        entries.push(("election", "election", "click a number for details"));
    }

    page.open("ul", &[("class", &"legend")]);
    for (class, word, meaning) in entries {
        let class = format!("swatch {class}");
        page.open("li", &[]);
        page.element("i", &[("class", &class)], "");
        page.element("b", &[], word);
        page.text(" ").text(meaning).close("li");
    }
    page.close("ul");
}

/// Writes the zoom controls, which the script enables.
fn write_zoom_controls(page: &mut Markup) {
    page.raw(
        "<p class=\"hint\" id=\"hint\" hidden><span class=\"mouse\">Drag across the timeline to zoom in.</span> \
         <button type=\"button\" id=\"failure\" hidden>Show the failure</button> \
         <button type=\"button\" id=\"whole\" hidden>Reset zoom</button></p>\n",
    );
}

/// Embeds the data that the script needs to show the state at the cursor.
fn embed_cursor_data(
    page: &mut Markup,
    timeline: &RunTimeline,
    scale: &TimeScale,
    plots: &Plots<'_>,
    witness: &[WitnessEntry],
) {
    let lanes: Vec<_> = timeline
        .lanes
        .iter()
        .map(|lane| {
            let spans = lane
                .spans
                .iter()
                .map(|span| json!([span.from_us / 1000, span.to_us / 1000, span.state.as_str()]));
            json!({"n": lane.node, "s": spans.collect::<Vec<_>>()})
        })
        .collect();

    let times = || witness.iter().filter_map(|proof| proof.from_us);
    let ends = witness.iter().filter_map(|proof| proof.to_us);
    let failure = times().min().map(|from| {
        let to = ends.chain(times()).max().unwrap_or(from);
        let around = (to - from).max(50_000);
        json!([
            from.saturating_sub(around) as f64 / 1e3,
            (to + around).min(timeline.end_us) as f64 / 1e3
        ])
    });

    let in_ms = |&(from, to): &(u64, u64)| [from, to, IDLE_DRAWN_US].map(|us| us as f64 / 1e3);
    let idle = Vec::from_iter(scale.idle.iter().map(in_ms));
    let value =
        json!({"lanes": lanes, "load": plots.cursor_data(), "failure": failure, "idle": idle});

    // Escape `<`, so that the data cannot close the script element.
    let text = value.to_string().replace('<', "\\u003c");
    page.raw("<script type=\"application/json\" id=\"data\">");
    page.raw(&text).raw("</script>\n");
}
