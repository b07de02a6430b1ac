//! The report's section on the user's applications: what they experienced, a lane for each
//! application and session, the requests around each fault, and their output.

mod lanes;
mod requests;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use zklab_account::fault_periods::FaultPeriods;
use zklab_base::time_text::format_exact_offset;
use zklab_net::relay::{OTHER_CLIENTS_APP_NAME, TraceRecord};
use zklab_net::traffic;
use zklab_net::traffic::experience::apps_with_process_faults;
use zklab_net::traffic::incidents::{self, Incident};
use zklab_net::traffic::sessions::{SessionHistory, histories};
use zklab_net::traffic::summary::TrafficSummary;
use zklab_scenario::artifacts::output::{self, OutputLine};
use zklab_scenario::artifacts::read::RunData;

use crate::output::markup::Markup;
use crate::output::text::capitalize;

/// Number of output lines shown for each application.
const OUTPUT_LINES_MAX: usize = 200;

/// The recorded behavior of a run's applications.
struct RecordedApplications<'t> {
    trace: &'t [TraceRecord],
    sessions: Vec<SessionHistory<'t>>,
    incidents: Vec<Incident>,
    /// The applications that have a session or recorded output.
    names: BTreeSet<String>,
    /// The output of the user's test command, if it was recorded.
    command_output: Option<Vec<OutputLine>>,
}

impl RecordedApplications<'_> {
    /// Returns the short name of a record's session, such as `s2`.
    fn session_label(&self, record: &TraceRecord) -> String {
        let mut sessions = self.sessions.iter();
        let index = sessions.position(|session| Some(session.id) == record.session);
        index.map_or_else(String::new, |index| format!("s{}", index + 1))
    }

    /// Returns the timed output lines of an application. Only the test command has them.
    fn timed_output(&self, app: &str) -> &[OutputLine] {
        let lines = self.command_output.as_deref();
        lines
            .filter(|_| app == OTHER_CLIENTS_APP_NAME)
            .unwrap_or_default()
    }
}

/// Returns an application's name as the report shows it.
fn title(app: &str) -> &str {
    if app == OTHER_CLIENTS_APP_NAME {
        "your command"
    } else {
        app
    }
}

/// Returns the applications that have a log in the run directory.
fn logged_apps(dir: &Path) -> impl Iterator<Item = String> {
    let files = fs::read_dir(dir.join("apps"))
        .into_iter()
        .flatten()
        .flatten();
    files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".log")?.to_owned()))
}

/// Writes the section, unless the run had no application.
pub(super) fn section(page: &mut Markup, run_dir: &RunData) {
    let recorded = traffic::read_run_dir(&run_dir.dir);
    let trace = recorded.as_deref().unwrap_or_default();
    let sessions = histories(trace);
    let command_output = output::read(&run_dir.dir);
    let connected = sessions.iter().map(|session| session.app.to_owned());
    let command = command_output
        .as_ref()
        .map(|_| OTHER_CLIENTS_APP_NAME.to_owned());
    let apps = RecordedApplications {
        names: connected
            .chain(logged_apps(&run_dir.dir))
            .chain(command)
            .collect(),
        incidents: incidents::incidents_of(trace),
        trace,
        sessions,
        command_output,
    };
    if apps.names.is_empty() {
        return;
    }

    page.open("section", &[("id", &"applications")]);
    page.element("h2", &[], "What the application experienced");
    for note in &run_dir.run.applications.notes {
        page.element("p", &[("class", &"note")], format!("Note: {note}."));
    }

    let faults = FaultPeriods::of(&run_dir.events);
    match TrafficSummary::read(&run_dir.dir, &faults) {
        Some(traffic) => summary(page, traffic, &faults, run_dir),
        None => {
            let text = "The lab had no client relay, so the requests were not recorded.";
            page.element("p", &[("class", &"note")], text);
        }
    }

    if !apps.sessions.is_empty() {
        lanes::draw(page, &apps);
        requests::write_incident_tables(page, &apps);
    }
    for app in &apps.names {
        app_output(page, run_dir, &apps, app);
    }
    page.close("section");
}

/// Writes the counts of the faults that reached the applications, and the warnings.
fn summary(page: &mut Markup, traffic: TrafficSummary, faults: &FaultPeriods, run_dir: &RunData) {
    let experience = traffic.total();
    page.element("p", &[("class", &"meaning")], format!("{experience}."));

    let signalled = apps_with_process_faults(faults, traffic.by_app.keys());
    let mut alerts = traffic.notices;
    let has_lost_path = run_dir
        .run
        .applications
        .takeovers
        .iter()
        .any(|takeover| !takeover.changes.is_empty());
    if !experience.has_fault() && signalled.is_empty() && !has_lost_path {
        alerts.insert(0, "no fault reached the application".to_owned());
    }
    let warnings = traffic.warnings.into_iter();
    alerts.extend(warnings.map(|warning| {
        format!(
            "at {}, {}",
            format_exact_offset(warning.t_us),
            warning.message
        )
    }));

    for alert in alerts {
        page.element(
            "p",
            &[("class", &"alert")],
            format!("{}.", capitalize(&alert)),
        );
    }
}

/// Writes the end of an application's output.
fn app_output(page: &mut Markup, run_dir: &RunData, apps: &RecordedApplications<'_>, app: &str) {
    let file = match app {
        OTHER_CLIENTS_APP_NAME => output::COMMAND_LOG_FILE.to_owned(),
        _ => format!("apps/{app}.log"),
    };
    page.element("h3", &[], format!("Output of {}", title(app)));
    let Ok(bytes) = fs::read(run_dir.dir.join(&file)) else {
        let text = "Not recorded. The output of zklab test's command is recorded unless it goes \
                    to a terminal.";
        page.element("p", &[("class", &"note")], text);
        return;
    };

    let lines: Vec<String> = match apps.timed_output(app) {
        [] => (String::from_utf8_lossy(&bytes).lines().map(str::to_owned)).collect(),
        timed => (timed.iter())
            .map(|line| format!("{:>9}  {}", format_exact_offset(line.t_us), line.text))
            .collect(),
    };

    let skipped = lines.len().saturating_sub(OUTPUT_LINES_MAX);
    if lines.is_empty() {
        page.element("p", &[("class", &"note")], "No output.");
        return;
    } else if skipped > 0 {
        let text = format!("The last {OUTPUT_LINES_MAX} lines of {file}:");
        page.element("p", &[("class", &"note")], text);
    }
    page.element("pre", &[("class", &"output")], lines[skipped..].join("\n"));
}
