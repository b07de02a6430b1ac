//! Link traces: a link's rate and delay as they change over time.
//!
//! Each line is `MS RATE` or `MS RATE DELAY`, and sets the rate limit and delay from that
//! millisecond on. A rate of `-` means unlimited. Times start at 0 and must increase. A final line
//! `MS again` repeats the trace; without it, the last settings stay in effect. `#` starts a
//! comment.
//!
//! ```text
//! 0     10mbit   20ms
//! 250   2mbit    60ms    # into the tunnel
//! 400   -
//! 1000  again
//! ```

use std::path::Path;

use serde::{Deserialize, Serialize};
use zklab_base::clock::duration;
use zklab_base::error::{ErrorContext, LabError};

use super::change::{self, LinkChange};

/// Timed sequence of link settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LinkSettingsTrace {
    /// Each step's start time in milliseconds, and its settings.
    pub steps: Vec<(u64, LinkChange)>,
    /// Time in milliseconds at which the trace repeats, if it does.
    pub again_ms: Option<u64>,
    /// Path of the file, as the user gave it.
    #[serde(default)]
    pub(crate) file: String,
}

impl LinkSettingsTrace {
    /// Loads a trace from a file.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid. The error names the file and line.
    pub fn open(path: &Path) -> Result<Self, LabError> {
        let text = std::fs::read_to_string(path)
            .doing(|| format!("cannot read {}", path.display()))
            .map_err(|failure| LabError::usage(failure.cause))?;
        let file = path.display().to_string();
        let trace = Self::parse(&text).map(|trace| Self { file, ..trace });
        trace.map_err(|(line, cause)| {
            LabError::usage(format!("{}:{line}: {cause}", path.display()))
                .hint("each line is MS RATE [DELAY], for example: 250 2mbit 60ms")
        })
    }

    fn parse(text: &str) -> Result<Self, (usize, String)> {
        let mut trace = Self::default();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.split('#').next().unwrap_or_default();
            let words: Vec<&str> = line.split_whitespace().collect();
            if !words.is_empty() {
                trace.parse_line(&words).map_err(|cause| (number, cause))?;
            }
        }
        if trace.steps.is_empty() {
            return Err((1, "the trace is empty".to_owned()));
        }
        Ok(trace)
    }

    fn parse_line(&mut self, fields: &[&str]) -> Result<(), String> {
        if self.again_ms.is_some() {
            return Err("`again` must be the last line".to_owned());
        }
        let ms: u64 = fields[0]
            .parse()
            .map_err(|_| format!("{:?} is not a time in milliseconds", fields[0]))?;
        match self.steps.last() {
            None if ms != 0 => return Err(format!("the first line must start at 0 ms, not {ms}")),
            Some((last, _)) if ms <= *last => {
                return Err(format!("{ms} ms must be later than {last} ms"));
            }
            _ => {}
        }
        match &fields[1..] {
            ["again"] if ms > 0 => self.again_ms = Some(ms),
            [rate] => self.steps.push((ms, parse_settings(rate, None)?)),
            [rate, delay] => self.steps.push((ms, parse_settings(rate, Some(delay))?)),
            _ => return Err(format!("{:?} is not MS RATE [DELAY]", fields.join(" "))),
        }
        Ok(())
    }
}

fn parse_settings(rate: &str, delay: Option<&&str>) -> Result<LinkChange, String> {
    let rate_bps = match rate {
        "-" => 0,
        rate => change::parse_rate(rate)?,
    };
    let delay = delay.map(|text| duration(text)).transpose()?;
    Ok(LinkChange {
        rate_bps: Some(rate_bps),
        delay_us: delay.map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX)),
        ..LinkChange::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_is_read_line_by_line() {
        let text = "# a train\n0 10mbit 20ms\n\n250 2mbit 60ms # tunnel\n400 -\n1000 again\n";
        let trace = LinkSettingsTrace::parse(text).unwrap();
        let times: Vec<u64> = trace.steps.iter().map(|(ms, _)| *ms).collect();
        assert_eq!(times, [0, 250, 400]);
        assert_eq!(trace.steps[1].1.rate_bps, Some(2_000_000));
        assert_eq!(trace.steps[1].1.delay_us, Some(60_000));
        assert_eq!(trace.steps[2].1.rate_bps, Some(0));
        assert_eq!(trace.again_ms, Some(1000));
    }

    #[test]
    fn errors_include_line_number() {
        for (text, line, cause) in [
            ("", 1, "the trace is empty"),
            ("5 1mbit", 1, "the first line must start at 0 ms, not 5"),
            ("0 1mbit\n0 2mbit", 2, "0 ms must be later than 0 ms"),
            ("0 1mbit\n9 again\n10 -", 3, "`again` must be the last line"),
            ("x 1mbit", 1, "\"x\" is not a time in milliseconds"),
            (
                "0 again",
                1,
                "\"again\" is not a rate such as 10mbit, 500kbit or 1gbit",
            ),
            ("0 - 5ms 7", 1, "\"0 - 5ms 7\" is not MS RATE [DELAY]"),
        ] {
            assert_eq!(
                LinkSettingsTrace::parse(text),
                Err((line, cause.to_owned())),
                "{text:?}"
            );
        }
    }
}
