//! Draws a lane for each application, with its output, and one for each of its sessions, with the
//! connections, requests and faults.

use std::collections::{BTreeMap, HashSet};

use zklab_base::time_text::{format_duration, format_exact_offset};
use zklab_net::relay::{TraceKind, TraceRecord};
use zklab_net::traffic::incidents::describe_request;
use zklab_net::traffic::sessions::{SessionHistory, completes_handshake, is_expiry};
use zklab_net::traffic::{is_application_request, is_write, op};

use super::{RecordedApplications, title};
use crate::output::markup::{Markup, format_coordinate};

/// Width of the drawing, and of its column of names.
const WIDTH: f64 = 1120.0;
const NAMES_WIDTH: f64 = 190.0;
/// Height of the time axis, and of one lane.
const AXIS_HEIGHT: f64 = 20.0;
const LANE_HEIGHT: f64 = 26.0;
/// Maximum number of session lanes per application. Sessions that a fault hit take precedence.
const SESSIONS_MAX: usize = 24;
/// Maximum number of labels on the time axis.
const AXIS_LABELS_MAX: u64 = 10;

/// The classes of the legend's swatches, with their meanings.
const LEGEND: [(&str, &str); 6] = [
    ("connected", "connected"),
    ("write", "write"),
    ("read", "read"),
    ("event", "watch event"),
    ("incident", "fault"),
    ("printed", "line of output"),
];

/// The period that the drawing shows, in microseconds on the event timeline.
#[derive(Clone, Copy)]
struct TimeScale {
    from_us: u64,
    to_us: u64,
}

impl TimeScale {
    fn x(self, t_us: u64) -> f64 {
        let share = t_us.saturating_sub(self.from_us) as f64 / (self.to_us - self.from_us) as f64;
        NAMES_WIDTH + share * (WIDTH - NAMES_WIDTH - 24.0)
    }
}

/// Writes the legend and the lanes.
pub(super) fn draw(page: &mut Markup, apps: &RecordedApplications<'_>) {
    let printed = apps.command_output.iter().flatten().map(|line| line.t_us);
    let times = apps.trace.iter().map(|record| record.t_us).chain(printed);
    let from_us = times.clone().min().unwrap_or(0);
    let to_us = times.max().unwrap_or(0).max(from_us + 1000);
    let scale = TimeScale { from_us, to_us };

    let groups: Vec<_> = (apps.names.iter())
        .map(|app| (app, shown_sessions(apps, app)))
        .collect();
    let shown: usize = groups.iter().map(|(_, sessions)| sessions.len()).sum();
    let height = AXIS_HEIGHT + (groups.len() + shown) as f64 * LANE_HEIGHT;

    page.open("ul", &[("class", &"legend")]);
    for (class, meaning) in LEGEND {
        page.open("li", &[]);
        page.element("span", &[("class", &format!("swatch {class}"))], "");
        page.text(meaning).close("li");
    }
    page.close("ul").open("div", &[("class", &"wide")]);

    let view = format!("0 0 {WIDTH} {height}");
    let label = "Sessions of the applications over time";
    page.open(
        "svg",
        &[
            ("class", &"sessions"),
            ("viewBox", &view),
            ("role", &"img"),
            ("aria-label", &label),
        ],
    );
    axis(page, scale, height);

    let mut y = AXIS_HEIGHT;
    for (app, sessions) in groups {
        app_lane(page, apps, app, scale, y);
        y += LANE_HEIGHT;
        for session in sessions {
            session_lane(page, apps, session, scale, y);
            y += LANE_HEIGHT;
        }
    }
    page.close("svg").close("div");

    if let hidden @ 1.. = apps.sessions.len() - shown {
        let text = format!("{hidden} more sessions are only in traffic.ndjson.");
        page.element("p", &[("class", &"note")], text);
    }
}

/// Returns the sessions of an application that get a lane, in the order of their creation.
fn shown_sessions<'a>(
    apps: &'a RecordedApplications<'_>,
    app: &str,
) -> Vec<&'a SessionHistory<'a>> {
    let hit = apps
        .incidents
        .iter()
        .map(|one| apps.trace[one.index].session);
    let hit: HashSet<_> = hit.flatten().collect();
    let mut sessions: Vec<_> = apps.sessions.iter().filter(|one| one.app == app).collect();
    // The latest sessions are closest to a failure.
    sessions.reverse();
    sessions.sort_by_key(|session| !hit.contains(&session.id));
    sessions.truncate(SESSIONS_MAX);
    sessions.sort_by_key(|session| session.records[0].t_us);
    sessions
}

fn axis(page: &mut Markup, scale: TimeScale, height: f64) {
    let steps = (3..13).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_u64.pow(power)));
    let mut steps = steps.filter(|step| step * AXIS_LABELS_MAX >= scale.to_us - scale.from_us);
    let Some(step_us) = steps.next() else { return };
    page.open("g", &[("class", &"axis")]);
    for index in scale.from_us.div_ceil(step_us)..=scale.to_us / step_us {
        let x = format_coordinate(scale.x(index * step_us));
        page.self_closing(
            "line",
            &[("x1", &x), ("x2", &x), ("y1", &16), ("y2", &height)],
        );
        let seconds = format_coordinate((index * step_us) as f64 / 1e6);
        page.element("text", &[("x", &x), ("y", &11)], format!("{seconds} s"));
    }
    page.close("g");
}

/// Writes a rectangle with a tooltip. `bounds` are its left, top, width and height.
fn rectangle(page: &mut Markup, class: &str, bounds: [f64; 4], tooltip: &str) {
    let [x, y, width, height] = bounds.map(format_coordinate);
    page.shape_with_tooltip(
        "rect",
        &[
            ("class", &class),
            ("x", &x),
            ("y", &y),
            ("width", &width),
            ("height", &height),
        ],
        tooltip,
    );
}

/// Writes narrow marks. Those of one class that fall on the same spot become one.
fn marks<'m>(
    page: &mut Markup,
    scale: TimeScale,
    y: f64,
    marks: impl Iterator<Item = (&'m str, u64, String)>,
) {
    let mut spots: BTreeMap<(&str, u64), (u64, String, usize)> = BTreeMap::new();
    for (class, t_us, text) in marks {
        let spot = (class, (scale.x(t_us) / 2.0) as u64);
        spots.entry(spot).or_insert((t_us, text, 0)).2 += 1;
    }

    for ((class, _), (t_us, text, count)) in spots {
        let more = (count > 1).then(|| format!(" (and {} more)", count - 1));
        let tooltip = format!(
            "{}: {text}{}",
            format_exact_offset(t_us),
            more.unwrap_or_default()
        );

        // Reads and writes share a lane, so each has one half of it.
        let top = if class == "read" { 13.0 } else { 5.0 };
        let height = if matches!(class, "read" | "write") {
            8.0
        } else {
            16.0
        };
        rectangle(
            page,
            class,
            [scale.x(t_us) - 1.0, y + top, 2.0, height],
            &tooltip,
        );
    }
}

fn app_lane(
    page: &mut Markup,
    apps: &RecordedApplications<'_>,
    app: &str,
    scale: TimeScale,
    y: f64,
) {
    let bounds = [0.0, y + 2.0, WIDTH, LANE_HEIGHT - 4.0];
    rectangle(page, "application", bounds, title(app));
    let baseline = format_coordinate(y + 17.0);
    page.element(
        "text",
        &[("class", &"title"), ("x", &6), ("y", &baseline)],
        title(app),
    );
    let lines = apps.timed_output(app).iter();
    marks(
        page,
        scale,
        y,
        lines.map(|line| ("printed", line.t_us, line.text.clone())),
    );
}

fn session_lane(
    page: &mut Markup,
    apps: &RecordedApplications<'_>,
    session: &SessionHistory<'_>,
    scale: TimeScale,
    y: f64,
) {
    let name = format!("{} {}", apps.session_label(session.records[0]), session.id);
    page.element(
        "text",
        &[("x", &16), ("y", &format_coordinate(y + 17.0))],
        name,
    );

    let mut connects: BTreeMap<u64, &TraceRecord> = BTreeMap::new();
    let mut connection = |connect: &TraceRecord, end_us: u64| {
        let from = scale.x(connect.t_us);
        let to = scale.x(end_us);
        let length = format_duration(end_us.saturating_sub(connect.t_us));
        let tooltip = format!("connected to {} for {length}", connect.node);
        rectangle(
            page,
            "connected",
            [from, y + 5.0, (to - from).max(1.0), 16.0],
            &tooltip,
        );
    };
    for record in &session.records {
        if completes_handshake(record) {
            connects.insert(record.conn, record);
        } else if record.kind == TraceKind::Close
            && let Some(connect) = connects.remove(&record.conn)
        {
            connection(connect, record.t_us);
        }
    }
    for open in connects.values() {
        connection(open, scale.to_us);
    }

    marks(
        page,
        scale,
        y,
        session.records.iter().filter_map(|record| mark(record)),
    );

    for incident in &apps.incidents {
        let record = &apps.trace[incident.index];
        if record.session != Some(session.id) {
            continue;
        }
        let x = scale.x(record.t_us);
        let tooltip = format!("{}: {}", format_exact_offset(record.t_us), incident.text);
        rectangle(
            page,
            "incident",
            [x - 1.5, y + 1.0, 3.0, LANE_HEIGHT - 2.0],
            &tooltip,
        );
        if is_expiry(record) {
            // At the right edge, the label goes to the left of the mark.
            let offset = if x > WIDTH - 60.0 { -56.0 } else { 5.0 };
            let x = format_coordinate(x + offset);
            let y = format_coordinate(y + 17.0);
            page.element(
                "text",
                &[("class", &"label ongap"), ("x", &x), ("y", &y)],
                "expired",
            );
        }
    }
}

/// Returns the class, time and description of a request or watch event.
fn mark(record: &TraceRecord) -> Option<(&'static str, u64, String)> {
    if record.kind == TraceKind::Event {
        let text = format!("{} {}", record.event.as_deref()?, record.path.as_deref()?);
        return Some(("event", record.t_us, text));
    }
    let class = if is_write(op(record)) {
        "write"
    } else {
        "read"
    };
    is_application_request(record).then(|| (class, record.t_us, describe_request(record)))
}
