//! Terminal output for network faults.

use zklab_base::error::Exit;
use zklab_base::time_text::{format_duration, format_ms, format_time_value};
use zklab_ensemble::fault::heal::HealReport;
use zklab_ensemble::fault::link_injection::FaultReport;
use zklab_ensemble::fault::link_settings::{LinkReport, LinksReport};
use zklab_ensemble::fault::links::change::{format_rate, percent};
use zklab_ensemble::fault::message::DropOrHoldReport;

use crate::output::Printer;
use crate::output::text::table;
use crate::report::account;

/// Prints the result of injecting a network fault or resetting links.
pub(crate) fn fault(out: &Printer, report: &FaultReport) {
    out.json(report);
    if report.id.is_none() && report.links.is_empty() {
        let what = &report.what;
        return out.line(&format!(
            "{what} blocks no link in this lab; no fault was injected"
        ));
    }

    let id = report
        .id
        .as_deref()
        .map_or(String::new(), |id| format!("fault id {id}: "));
    let done = match report.done.as_str() {
        _ if report.cmd == "link reset" => "reset",
        "set" => "affected",
        done => done,
    };
    out.line(&format!(
        "{id}{}; {} of {} one-way links {done}",
        report.what,
        report.links.len(),
        report.of
    ));
    let details = format!(
        "  {}; took effect in {}",
        report.links.join(" "),
        format_duration(report.effective_us)
    );
    out.detail(&out.wrap(&details, 2));

    for note in &report.notes {
        out.line(&format!("note: {note}"));
    }
    if let Some(healed) = &report.healed {
        heal_line(out, healed);
    }
}

/// Prints the result of `drop` or `hold`.
pub(crate) fn print_drop_or_hold_report(out: &Printer, report: &DropOrHoldReport, hold: bool) {
    out.json(report);
    let armed = format!("{} armed: {}", report.id, report.what);
    if report.caught.is_empty() {
        let wait = if report.exit == Exit::Ok {
            format!("; `zklab heal {}` removes it", report.id)
        } else {
            "; no message matched".to_owned()
        };
        out.line(&format!("{armed}{wait}"));
    }

    for (number, catch) in report.caught.iter().enumerate() {
        let lead = if number == 0 {
            format!("{armed}; ")
        } else {
            "  ".to_owned()
        };
        let end = match (&report.healed, hold) {
            (Some(_), _) => String::new(),
            (None, true) => format!(", held; `zklab heal {}` releases it", report.id),
            (None, false) => {
                format!(
                    ", dropped; `zklab heal {}` resets the connection",
                    report.id
                )
            }
        };
        out.line(&format!("{lead}{catch}{end}"));
    }

    if let Some(healed) = &report.healed {
        heal_line(out, healed);
    }
}

/// Prints the result of `heal`.
pub(crate) fn heal(out: &Printer, report: &HealReport) {
    out.json(report);
    heal_line(out, report);
}

fn heal_line(out: &Printer, report: &HealReport) {
    let mut line = match report.healed[..] {
        [] => "nothing to heal: no matching fault is active".to_owned(),
        _ => format!("healed {}", report.healed.join(" ")),
    };
    if let Some(first) = report.first_delivery_ms.filter(|_| out.verbose) {
        line += &format!("; first packet delivered after {}", format_ms(first));
    }

    line += &format!("; {}/{} voters serving", report.serving, report.voters);
    if let Some(after) = report.serving_ms {
        line += &format!(" and caught up after {}", format_ms(after));
    } else if report.exit == Exit::Missed {
        line += " when the wait timed out; see `zklab status`";
    }
    out.line(&out.wrap(&line, 2));

    if let Some(account) = &report.account {
        account::print_findings(out, account);
    }
    for lag in &report.lagging {
        out.line(&out.wrap(&format!("  {}", lag.why), 4));
    }
}

/// Prints the settings and counters of links. In JSON mode each link is one line.
pub(crate) fn links(out: &Printer, report: &LinksReport) {
    for link in &report.links {
        out.json(link);
    }
    let head = [
        "LINK", "STATE", "DELAY", "JITTER", "LOSS", "RATE", "SENT", "DROPPED", "HELD",
    ];
    let rows = report.links.iter().map(row).collect();
    let mut others = report.links.iter().map(extra_faults);
    for (number, line) in table(&head, rows, &[6, 7, 8]).lines().enumerate() {
        out.line(line.trim_end());
        if number > 0
            && let Some(Some(other)) = others.next()
        {
            out.line(&format!("{:EXTRA_FAULTS_COLUMN$}{other}", ""));
        }
    }
}

/// Start of the second column of the link table, where the rarer faults are aligned.
const EXTRA_FAULTS_COLUMN: usize = 9;

/// Formats the faults of a link that have no column of their own.
fn extra_faults(link: &LinkReport) -> Option<String> {
    let faults = &link.faults;
    let mut others = Vec::new();
    for (name, probability) in [
        ("dup", faults.duplicate),
        ("reorder", faults.reorder),
        ("corrupt", faults.corrupt),
    ] {
        if probability > 0.0 {
            others.push(format!("{name} {}", percent(probability)));
        }
    }
    if faults.burst > 1.0 {
        others.push(format!("burst {}", faults.burst));
    }
    (!others.is_empty()).then(|| others.join(", "))
}

fn row(link: &LinkReport) -> Vec<String> {
    let faults = &link.faults;
    let state = match () {
        () if faults.cut => "cut",
        () if faults.jam => "jam",
        () if faults.cut_servers => "cut servers",
        () if faults.jam_servers => "jam servers",
        () if faults.firewall => "firewall",
        () => "up",
    };
    vec![
        link.link.clone(),
        state.to_owned(),
        or_dash(faults.delay_us, format_time_value),
        or_dash(faults.jitter_us, format_time_value),
        if faults.loss > 0.0 {
            percent(faults.loss)
        } else {
            "–".to_owned()
        },
        or_dash(faults.rate_bps, format_rate),
        link.traffic.sent.to_string(),
        link.traffic.dropped.to_string(),
        link.traffic.held.to_string(),
    ]
}

fn or_dash(value: u64, shown: impl Fn(u64) -> String) -> String {
    if value == 0 {
        "–".to_owned()
    } else {
        shown(value)
    }
}

#[cfg(test)]
mod tests {
    use zklab_net::links::emulator::LinkTraffic;
    use zklab_net::links::link::LinkFaults;

    use super::*;

    #[test]
    fn link_settings_use_command_line_units() {
        let link = LinkReport {
            v: 1,
            link: "n1>n2".to_owned(),
            faults: LinkFaults {
                delay_us: 20_000,
                jitter_us: 1_500,
                loss: 0.01,
                rate_bps: 10_000_000,
                corrupt: 0.0025,
                ..LinkFaults::default()
            },
            traffic: LinkTraffic::default(),
        };
        let shown = row(&link).join(" ");
        assert_eq!(shown, "n1>n2 up 20ms 1500us 1% 10mbit 0 0 0");
        assert_eq!(extra_faults(&link).unwrap(), "corrupt 0.25%");
    }
}
