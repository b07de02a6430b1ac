//! `zklab logs`: prints the logs of servers and of applications in the lab.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use zklab_base::error::{Exit, LabError};
use zklab_ensemble::cluster::select;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};

use super::args::observe::LogsArgs;
use crate::context::{Context, hangup};

/// Interval at which `--follow` checks for new lines.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Incremental reader of one log file.
#[derive(Debug)]
struct LogReader {
    name: String,
    file: PathBuf,
    offset: u64,
    /// Start of a line whose end has not been written yet.
    partial: String,
}

pub(crate) fn run(context: &Context, args: &LogsArgs) -> Result<Exit, LabError> {
    let info: LabInfo = context.request_supervisor(&Request::Info)?;
    let mut logs = select_logs(context, &info, &args.nodes)?;
    let wanted = |line: &str| args.grep.as_ref().is_none_or(|text| line.contains(text));

    let mut lines: Vec<(String, Vec<String>)> = Vec::new();
    for log in &mut logs {
        let mut new: Vec<String> = log.new_lines();
        new.retain(|line| wanted(line));
        if let Some(count) = args.lines {
            new.drain(..new.len().saturating_sub(count));
        }
        lines.push((log.name.clone(), new));
    }

    let is_single = logs.len() == 1;
    if args.merge {
        for (name, line) in merge_by_timestamp(lines) {
            show(context, &name, &line, is_single);
        }
    } else {
        for (name, lines) in &lines {
            for line in lines {
                show(context, name, line, is_single);
            }
        }
    }
    if !args.follow {
        return Ok(Exit::Ok);
    }

    hangup::exit_when_output_closes()?;
    let (sender, stopped) = mpsc::channel::<()>();
    hangup::when_lab_stops(&context.lab, || drop(sender))?;
    let mut is_running = true;
    while is_running {
        is_running = stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout);
        for log in &mut logs {
            for line in log.new_lines().iter().filter(|line| wanted(line)) {
                show(context, &log.name, line, is_single);
            }
        }
    }

    context.out.print_verbose("the lab has stopped");
    Ok(Exit::Ok)
}

/// Returns readers for the logs of the selected servers and applications.
fn select_logs(
    context: &Context,
    info: &LabInfo,
    selectors: &[String],
) -> Result<Vec<LogReader>, LabError> {
    let app = |word: &String| info.apps.iter().find(|app| app.name == *word);
    let (apps, others): (Vec<String>, Vec<String>) = select::split(selectors)
        .map(str::to_owned)
        .partition(|word| app(word).is_some());
    let log = |name: String, file: &PathBuf| LogReader {
        name,
        file: file.clone(),
        offset: 0,
        partial: String::new(),
    };
    let apps = apps.iter().filter_map(app);
    let mut logs: Vec<LogReader> = apps.map(|app| log(app.name.clone(), &app.log)).collect();
    // Without selectors, show the logs of all servers.
    if logs.is_empty() || !others.is_empty() {
        let nodes = context.select_nodes(info, &others)?.into_iter();
        logs.extend(nodes.map(|node| log(node.id.to_string(), &node.log)));
    }
    Ok(logs)
}

fn show(context: &Context, name: &str, line: &str, is_single: bool) {
    let out = &context.out;
    out.json(&serde_json::json!({ "v": 1, "node": name, "line": line }));
    if is_single {
        out.line(line);
    } else {
        out.line(&format!("{} {line}", out.paint.bold(&format!("{name:<3}"))));
    }
}

impl LogReader {
    /// Returns the complete lines written since the last call. A missing file has none.
    fn new_lines(&mut self) -> Vec<String> {
        let mut bytes = Vec::new();
        if let Ok(mut file) = File::open(&self.file)
            && file.seek(SeekFrom::Start(self.offset)).is_ok()
            && let Ok(count) = file.read_to_end(&mut bytes)
        {
            self.offset += count as u64;
        }
        self.partial.push_str(&String::from_utf8_lossy(&bytes));
        let Some(end) = self.partial.rfind('\n') else {
            return Vec::new();
        };
        let rest = self.partial.split_off(end + 1);
        let complete = std::mem::replace(&mut self.partial, rest);
        complete.lines().map(str::to_owned).collect()
    }
}

/// Line of a log, with its timestamp and the log's name.
struct TimedLine {
    time: String,
    name: String,
    line: String,
}

/// Merges logs by the timestamp at the start of each line. A line without one stays with the
/// previous line.
fn merge_by_timestamp(logs: Vec<(String, Vec<String>)>) -> Vec<(String, String)> {
    let mut timed: Vec<TimedLine> = Vec::new();
    for (name, lines) in logs {
        let mut time = String::new();
        for line in lines {
            let first = line.split_whitespace().next().unwrap_or_default();
            if first.starts_with(|c: char| c.is_ascii_digit()) {
                first.clone_into(&mut time);
            }
            timed.push(TimedLine {
                time: time.clone(),
                name: name.clone(),
                line,
            });
        }
    }
    timed.sort_by(|a, b| a.time.cmp(&b.time));
    let timed = timed.into_iter();
    timed.map(|entry| (entry.name, entry.line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_keeps_continuation_lines_together() {
        let lines = |text: &[&str]| text.iter().map(|line| (*line).to_owned()).collect();
        let merged = merge_by_timestamp(vec![
            (
                "n1".to_owned(),
                lines(&["2026-01-01T00:00:01 a", "  at b", "2026-01-01T00:00:03 c"]),
            ),
            ("n2".to_owned(), lines(&["2026-01-01T00:00:02 d"])),
        ]);
        let order: Vec<&str> = merged.iter().map(|(_, line)| line.as_str()).collect();
        assert_eq!(
            order,
            [
                "2026-01-01T00:00:01 a",
                "  at b",
                "2026-01-01T00:00:02 d",
                "2026-01-01T00:00:03 c"
            ]
        );
    }
}
