//! Rate-limits log messages that a remote host can trigger.
//!
//! Only events with a `peer` field, the remote address, are limited. Messages count as repeats if
//! they have the same call site, the same text apart from numbers, and the same host. The first one
//! is logged, and a minute later the number of repeats.
//!
//! Memory and output are bounded: hosts and message variants beyond a limit are counted together.
//! Messages below the `info` level are for debugging and are never suppressed.

use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::{self, Write as _};
use std::hash::{Hash, Hasher};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tracing::field::{Field, Visit};
use tracing::{Event, Level};

/// How long repeats are suppressed after the first message.
const COUNTED_FOR: Duration = Duration::from_secs(60);
/// Maximum number of hosts per message group whose first message is logged. Further hosts are only
/// counted.
const HOSTS_MAX: usize = 20;
/// Maximum number of message groups per call site. Further variants share one group.
const KINDS_MAX: usize = 10;
/// Maximum number of characters of a message that a summary quotes.
const SAMPLE_MAX: usize = 200;

/// Recently logged messages, by call site and fingerprint.
#[derive(Debug, Default)]
pub(super) struct Repeats(BTreeMap<Place, HashMap<u64, Kind>>);

/// Source file and line of a log statement.
type Place = (&'static str, Option<u32>);

/// Messages of one call site that differ only in numbers.
#[derive(Debug)]
struct Kind {
    since: Instant,
    level: Level,
    hosts: HashSet<String>,
    held_back: u64,
    /// The most recently suppressed message.
    last: Line,
}

/// A log message triggered by a remote host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Line {
    host: String,
    text: String,
    /// Hash of the text without its numbers.
    kind: u64,
}

/// Log line that stands in for a group of suppressed messages.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Summary {
    /// Level of the suppressed messages.
    pub(super) level: Level,
    /// The count, the time span and the last suppressed message.
    pub(super) text: String,
}

impl Repeats {
    /// Returns true if the message should be logged. Otherwise counts it as suppressed.
    pub(super) fn tells(&mut self, place: Place, level: Level, line: Line, now: Instant) -> bool {
        let kinds = self.0.entry(place).or_default();
        // Beyond the limit, all new variants share group 0. Its summary quotes the last one.
        let crowded = kinds.len() >= KINDS_MAX && !kinds.contains_key(&line.kind);
        let key = if crowded { 0 } else { line.kind };
        let kind = kinds.entry(key).or_insert_with(|| Kind {
            since: now,
            level,
            hosts: HashSet::new(),
            held_back: 0,
            last: Line::default(),
        });
        if kind.hosts.len() < HOSTS_MAX && kind.hosts.insert(line.host.clone()) {
            return true;
        }
        kind.held_back += 1;
        kind.last = line;
        false
    }

    /// Removes the groups whose window has ended and returns summaries of their suppressed
    /// messages. With `all`, used at shutdown, removes every group.
    pub(super) fn due(&mut self, now: Instant, all: bool) -> Vec<Summary> {
        let mut told = Vec::new();
        for kinds in self.0.values_mut() {
            kinds.retain(|_, kind| {
                let since = now.saturating_duration_since(kind.since);
                let over = all || since >= COUNTED_FOR;
                if over && kind.held_back > 0 {
                    told.push(kind.summary(since));
                }
                !over
            });
        }
        self.0.retain(|_, kinds| !kinds.is_empty());
        told
    }
}

impl Kind {
    fn summary(&self, since: Duration) -> Summary {
        let time = if since >= COUNTED_FOR {
            "minute".to_owned()
        } else {
            format!("{} s", since.as_secs() + 1)
        };
        let Line { host, text, .. } = &self.last;
        Summary {
            level: self.level,
            text: format!(
                "suppressed {} similar messages in the last {time}, most recently from {host}: \
                 {text}",
                self.held_back
            ),
        }
    }
}

impl Line {
    /// Extracts the message from `event`. Returns `None` if the event has no `peer` field.
    pub(super) fn of(event: &Event<'_>) -> Option<Self> {
        event.metadata().fields().field("peer")?;
        let mut line = Self::default();
        event.record(&mut line);
        line.kind = kind(&line.text);
        Some(line)
    }

    fn add(&mut self, field: &Field, value: &str) {
        if field.name() == "peer" {
            let host = value
                .parse::<SocketAddr>()
                .map(|peer| peer.ip().to_string());
            self.host = host.unwrap_or_else(|_| value.to_owned());
            return;
        }
        let before = if self.text.is_empty() { "" } else { ", " };
        match field.name() {
            "message" => write!(self.text, "{before}{value}"),
            name => write!(self.text, "{before}{name}={value}"),
        }
        .expect("writing to a String cannot fail");
        if let Some((end, _)) = self.text.char_indices().nth(SAMPLE_MAX) {
            self.text.truncate(end);
        }
    }
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, &format!("{value:?}"));
    }
}

/// Hashes `text` without its numbers, because lengths, ports and zxids vary between repeats.
fn kind(text: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    let words = text.split(|c: char| !c.is_ascii_alphanumeric());
    for word in words.filter(|word| !word.starts_with(|c: char| c.is_ascii_digit())) {
        word.hash(&mut hasher);
    }
    // 0 is reserved for the overflow group.
    hasher.finish().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: Place = ("here.rs", Some(7));

    fn line(host: &str, text: &str) -> Line {
        Line {
            host: host.to_owned(),
            text: text.to_owned(),
            kind: kind(text),
        }
    }

    #[test]
    fn the_first_is_told_and_the_rest_is_counted() {
        let mut repeats = Repeats::default();
        let start = Instant::now();
        let mut tells = |place, host, text| {
            let line = line(host, text);
            repeats.tells(place, Level::WARN, line, start)
        };
        assert!(tells(HERE, "10.0.0.1", "a frame of 17 bytes"));
        assert!(!tells(HERE, "10.0.0.1", "a frame of 0x12 bytes"));
        assert!(!tells(HERE, "10.0.0.1", "a frame of 19 bytes"));
        assert!(
            tells(HERE, "10.0.0.2", "a frame of 19 bytes"),
            "another host"
        );
        assert!(tells(HERE, "10.0.0.1", "no frame"), "another reason");
        assert!(
            tells(("there.rs", Some(7)), "10.0.0.1", "no frame"),
            "another call site"
        );
        assert_eq!(repeats.due(start + COUNTED_FOR / 2, false), []);
        let told = repeats.due(start + COUNTED_FOR, false);
        let text =
            "suppressed 2 similar messages in the last minute, most recently from 10.0.0.1: a \
             frame of 19 bytes";
        let level = Level::WARN;
        assert_eq!(
            told,
            [Summary {
                level,
                text: text.to_owned()
            }]
        );
        let again = line("10.0.0.1", "a frame of 17 bytes");
        assert!(
            repeats.tells(HERE, level, again, start + COUNTED_FOR),
            "a new minute"
        );
    }

    #[test]
    fn neither_a_crowd_nor_a_chameleon_fills_the_log() {
        let mut repeats = Repeats::default();
        let now = Instant::now();
        let mut told = 0;
        for host in 0..3000 {
            let host = format!("10.0.{}.{}", host / 250, host % 250);
            told += usize::from(repeats.tells(HERE, Level::INFO, line(&host, "x"), now));
        }
        assert_eq!(told, HOSTS_MAX);
        for n in 0..3000 {
            let text: String = format!("{n:o}")
                .chars()
                .map(|c| (c as u8 + 50) as char)
                .collect();
            told += usize::from(repeats.tells(HERE, Level::INFO, line("10.0.0.1", &text), now));
        }
        assert_eq!(told, HOSTS_MAX + KINDS_MAX);
        let more: Vec<String> = repeats.due(now, true).into_iter().map(|s| s.text).collect();
        assert_eq!(more.len(), 2, "{more:?}");
    }
}
