//! Terminal output for the applications that run in a lab.

use zklab_base::time_text::format_ms;
use zklab_ensemble::cluster::status::AppStatus;
use zklab_ensemble::fault::action::AppAction;
use zklab_ensemble::supervisor::protocol::UpReport;

use crate::output::text::table;
use crate::output::{Printer, format_uptime};

/// Prints a table of the applications' status, or nothing if there are none.
pub(crate) fn status(out: &Printer, apps: &[AppStatus]) {
    if apps.is_empty() {
        return;
    }
    let or_dash = |text: Option<String>| {
        text.filter(|text| !text.is_empty())
            .unwrap_or_else(|| "–".to_owned())
    };
    let rows = apps.iter().map(|app| {
        vec![
            app.name.clone(),
            app.state.clone(),
            or_dash(app.addr.clone()),
            or_dash(app.up_ms.map(format_uptime)),
            or_dash(app.pid.map(|pid| pid.to_string())),
            or_dash(Some(app.faults.join(", "))),
            app.note.clone().unwrap_or_default(),
        ]
    });
    let head = ["APP", "STATE", "ADDRESS", "UP", "PID", "FAULTS", ""];
    for line in table(&head, rows.collect(), &[]).lines() {
        out.line(out.paint.color_state_names(line).trim_end());
    }
}

/// Prints the applications of a lab that has just started.
pub(crate) fn up(out: &Printer, report: &UpReport) {
    for app in &report.apps {
        let name = out.paint.bold(&app.name);
        let address = app
            .addr
            .as_deref()
            .unwrap_or("on the host network (network faults need `--net auto`)");
        let logs = format!("`zklab logs {}` shows its output", app.name);
        let ended = app
            .note
            .as_ref()
            .map(|note| out.paint.red(&format!("exited: {note}")));
        out.line(&format!("  {name}  {address}; {}", ended.unwrap_or(logs)));
    }
}

/// Prints the result of an action on applications, one per line.
pub(crate) fn print_actions(out: &Printer, acts: &[AppAction]) {
    for act in acts {
        let name = out.paint.bold(&act.name);
        out.line(&format!("{name} {}, {}", act.text, format_ms(act.ms)));
    }
}
