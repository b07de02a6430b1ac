//! Rate-limits log messages that a remote host can trigger.
//!
//! Only events with a `peer` field, the remote address, are limited. Messages count as repeats if
//! they have the same call site, the same text apart from numbers, and the same host. The first one
//! is logged, and a minute later the number of repeats. If a message has a `session` field, a few
//! sessions of each host are logged, because one host often runs several applications.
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
const SUPPRESSION_WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of hosts per message group whose first message is logged. Further hosts are only
/// counted.
const LOGGED_HOSTS_PER_GROUP_MAX: usize = 20;
/// Maximum number of sessions per host and message group whose first message is logged.
const LOGGED_SESSIONS_PER_HOST_MAX: usize = 5;
/// Maximum number of message groups per call site. Further variants share one group.
const GROUPS_PER_CALLSITE_MAX: usize = 10;
/// Maximum number of characters of a message that a summary quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// Recently logged messages, by call site and fingerprint.
#[derive(Debug, Default)]
pub(super) struct RateLimiter(BTreeMap<Callsite, HashMap<u64, MessageGroup>>);

/// Source file and line of a log statement.
type Callsite = (&'static str, Option<u32>);

/// Messages of one call site that differ only in numbers.
#[derive(Debug)]
struct MessageGroup {
    since: Instant,
    level: Level,
    /// The hosts whose message was logged, each with its logged sessions.
    hosts: HashMap<String, HashSet<Option<String>>>,
    suppressed: u64,
    /// The most recently suppressed message.
    last_suppressed: HostTriggeredMessage,
}

/// A log message triggered by a remote host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HostTriggeredMessage {
    host: String,
    session: Option<String>,
    text: String,
    /// Hash of the text without its numbers.
    fingerprint: u64,
}

/// Log line that stands in for a group of suppressed messages.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SuppressionSummary {
    /// Level of the suppressed messages.
    pub(super) level: Level,
    /// The count, the time span and the last suppressed message.
    pub(super) text: String,
}

impl RateLimiter {
    /// Returns true if the message should be logged. Otherwise counts it as suppressed.
    pub(super) fn admit_or_count_suppressed(
        &mut self,
        callsite: Callsite,
        level: Level,
        line: HostTriggeredMessage,
        now: Instant,
    ) -> bool {
        let groups = self.0.entry(callsite).or_default();
        // Beyond the limit, all new variants share group 0. Its summary quotes the last one.
        let is_full =
            groups.len() >= GROUPS_PER_CALLSITE_MAX && !groups.contains_key(&line.fingerprint);
        let key = if is_full { 0 } else { line.fingerprint };
        let group = groups.entry(key).or_insert_with(|| MessageGroup {
            since: now,
            level,
            hosts: HashMap::new(),
            suppressed: 0,
            last_suppressed: HostTriggeredMessage::default(),
        });

        if group.hosts.len() < LOGGED_HOSTS_PER_GROUP_MAX || group.hosts.contains_key(&line.host) {
            let sessions = group.hosts.entry(line.host.clone()).or_default();
            if sessions.len() < LOGGED_SESSIONS_PER_HOST_MAX
                && sessions.insert(line.session.clone())
            {
                return true;
            }
        }

        group.suppressed += 1;
        group.last_suppressed = line;
        false
    }

    /// Removes the groups whose window has ended and returns summaries of their suppressed
    /// messages. With `all`, used at shutdown, removes every group.
    pub(super) fn take_summaries(&mut self, now: Instant, all: bool) -> Vec<SuppressionSummary> {
        let mut summaries = Vec::new();
        for kinds in self.0.values_mut() {
            kinds.retain(|_, kind| {
                let since = now.saturating_duration_since(kind.since);
                let expired = all || since >= SUPPRESSION_WINDOW;
                if expired && kind.suppressed > 0 {
                    summaries.push(kind.summary(since));
                }
                !expired
            });
        }
        self.0.retain(|_, kinds| !kinds.is_empty());
        summaries
    }
}

impl MessageGroup {
    fn summary(&self, since: Duration) -> SuppressionSummary {
        let time = if since >= SUPPRESSION_WINDOW {
            "minute".to_owned()
        } else {
            format!("{} s", since.as_secs() + 1)
        };
        let HostTriggeredMessage { host, text, .. } = &self.last_suppressed;
        SuppressionSummary {
            level: self.level,
            text: format!(
                "suppressed {} similar messages in the last {time}, most recently from {host}: \
                 {text}",
                self.suppressed
            ),
        }
    }
}

impl HostTriggeredMessage {
    /// Extracts the message from `event`. Returns `None` if the event has no `peer` field.
    pub(super) fn from_event(event: &Event<'_>) -> Option<Self> {
        event.metadata().fields().field("peer")?;
        let mut line = Self::default();
        event.record(&mut line);
        line.fingerprint = fingerprint(&line.text);
        Some(line)
    }

    fn record_field(&mut self, field: &Field, value: &str) {
        if field.name() == "peer" {
            let host = value
                .parse::<SocketAddr>()
                .map(|peer| peer.ip().to_string());
            self.host = host.unwrap_or_else(|_| value.to_owned());
            return;
        }
        if field.name() == "session" {
            self.session = Some(value.to_owned());
        }
        let separator = if self.text.is_empty() { "" } else { ", " };
        match field.name() {
            "message" => write!(self.text, "{separator}{value}"),
            name => write!(self.text, "{separator}{name}={value}"),
        }
        .expect("writing to a String cannot fail");
        if let Some((end, _)) = self.text.char_indices().nth(QUOTED_CHARS_MAX) {
            self.text.truncate(end);
        }
    }
}

impl Visit for HostTriggeredMessage {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_field(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_field(field, &format!("{value:?}"));
    }
}

/// Hashes `text` without its numbers, because lengths, ports and zxids vary between repeats.
fn fingerprint(text: &str) -> u64 {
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

    const CALLSITE: Callsite = ("here.rs", Some(7));

    fn line(host: &str, text: &str) -> HostTriggeredMessage {
        HostTriggeredMessage {
            host: host.to_owned(),
            session: None,
            text: text.to_owned(),
            fingerprint: fingerprint(text),
        }
    }

    #[test]
    fn logs_first_message_and_counts_repeats() {
        let mut repeats = RateLimiter::default();
        let start = Instant::now();
        let mut admit = |place, host, text| {
            let line = line(host, text);
            repeats.admit_or_count_suppressed(place, Level::WARN, line, start)
        };
        assert!(admit(CALLSITE, "10.0.0.1", "a frame of 17 bytes"));
        assert!(!admit(CALLSITE, "10.0.0.1", "a frame of 0x12 bytes"));
        assert!(!admit(CALLSITE, "10.0.0.1", "a frame of 19 bytes"));
        assert!(
            admit(CALLSITE, "10.0.0.2", "a frame of 19 bytes"),
            "another host"
        );
        assert!(admit(CALLSITE, "10.0.0.1", "no frame"), "another reason");
        assert!(
            admit(("there.rs", Some(7)), "10.0.0.1", "no frame"),
            "another call site"
        );
        assert_eq!(
            repeats.take_summaries(start + SUPPRESSION_WINDOW / 2, false),
            []
        );
        let summaries = repeats.take_summaries(start + SUPPRESSION_WINDOW, false);
        let text = "suppressed 2 similar messages in the last minute, most recently from 10.0.0.1: a \
             frame of 19 bytes";
        let level = Level::WARN;
        assert_eq!(
            summaries,
            [SuppressionSummary {
                level,
                text: text.to_owned()
            }]
        );
        let again = line("10.0.0.1", "a frame of 17 bytes");
        assert!(
            repeats.admit_or_count_suppressed(CALLSITE, level, again, start + SUPPRESSION_WINDOW),
            "a new minute"
        );
    }

    #[test]
    fn busy_session_hides_neither_its_neighbors_nor_other_hosts() {
        let (mut repeats, now) = (RateLimiter::default(), Instant::now());
        let mut admit = |host, session: usize| {
            let mut line = line(host, "slow request");
            line.session = Some(session.to_string());
            repeats.admit_or_count_suppressed(CALLSITE, Level::WARN, line, now)
        };
        assert_eq!((0..100).filter(|_| admit("10.0.0.1", 0)).count(), 1);
        let neighbors = (1..100).filter(|session| admit("10.0.0.1", *session));
        assert_eq!(neighbors.count(), LOGGED_SESSIONS_PER_HOST_MAX - 1);
        assert!(admit("10.0.0.2", 100));
    }

    #[test]
    fn output_is_bounded_for_many_hosts_and_variants() {
        let mut repeats = RateLimiter::default();
        let now = Instant::now();
        let mut logged = 0;
        for host in 0..3000 {
            let host = format!("10.0.{}.{}", host / 250, host % 250);
            logged += usize::from(repeats.admit_or_count_suppressed(
                CALLSITE,
                Level::INFO,
                line(&host, "x"),
                now,
            ));
        }
        assert_eq!(logged, LOGGED_HOSTS_PER_GROUP_MAX);
        for n in 0..3000 {
            let text: String = format!("{n:o}")
                .chars()
                .map(|c| (c as u8 + 50) as char)
                .collect();
            logged += usize::from(repeats.admit_or_count_suppressed(
                CALLSITE,
                Level::INFO,
                line("10.0.0.1", &text),
                now,
            ));
        }
        assert_eq!(logged, LOGGED_HOSTS_PER_GROUP_MAX + GROUPS_PER_CALLSITE_MAX);
        let more: Vec<String> = repeats
            .take_summaries(now, true)
            .into_iter()
            .map(|s| s.text)
            .collect();
        assert_eq!(more.len(), 2, "{more:?}");
    }
}
