//! Prints the result of `zklab pcap`.

use std::io::Write as _;
use std::path::Path;

use zklab_base::time_text::format_ms;
use zklab_ensemble::supervisor::protocol::PcapReport;

use crate::output::{Printer, format_bytes};

/// Prints the summary of a capture, to stderr if the packets went to stdout.
pub(crate) fn captured(out: &Printer, report: &PcapReport, file: &Path) {
    out.json(report);
    let text = captured_line(report, file);
    if file != Path::new("-") {
        out.line(&text);
    } else if !out.quiet {
        // Ignore errors: the terminal may have been closed.
        let _ = writeln!(std::io::stderr().lock(), "{text}");
    }
}

fn captured_line(report: &PcapReport, file: &Path) -> String {
    let mut text = format!(
        "{} packets, {} in {}",
        report.packets,
        format_bytes(report.bytes),
        format_ms(report.ms as f64)
    );
    if file != Path::new("-") {
        text = format!("{}: {text}", file.display());
    }
    if report.marked > 0 {
        text.push_str(&format!(
            "; {} affected by faults (see the packet comments)",
            report.marked
        ));
    }
    if report.left_out > 0 {
        text.push_str(&format!(
            "; {} skipped because the file could not be written fast enough",
            report.left_out
        ));
    }
    text
}
