//! Finds the warning that the servers log most often while they have no quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use zklab_base::event::LabEventKind;
use zklab_base::id::NodeId;

/// Number of bytes that one call reads of one server log, at most.
const READ_BYTES_MAX: u64 = 1 << 20;
/// Number of different warnings that are counted during one outage. Later ones are ignored.
const WARNINGS_MAX: usize = 1000;
/// Number of characters to which a warning is shortened.
const WARNING_CHARS_MAX: usize = 300;

/// Warnings that differ only in their numbers.
#[derive(Debug)]
struct WarningGroup {
    first_text: String,
    nodes: BTreeSet<NodeId>,
    count: u64,
    /// Number of groups that were found earlier. Of two equally frequent warnings, the later one is
    /// less likely to be a remark of the start.
    position: usize,
}

/// Counter of the warnings and errors in the server logs since the last [`Self::clear`].
#[derive(Debug, Default)]
pub(crate) struct WarningCounter {
    /// How far each server log has been read.
    offsets: BTreeMap<NodeId, u64>,
    /// The groups by their text without numbers.
    groups: BTreeMap<String, WarningGroup>,
    /// The last event that [`Self::take_change`] has returned.
    reported: Option<LabEventKind>,
}

impl WarningCounter {
    /// Skips what a server has logged so far.
    pub(crate) fn skip_log(&mut self, node: NodeId, log: &Path) {
        let length = log.metadata().map_or(0, |metadata| metadata.len());
        self.offsets.insert(node, length);
    }

    /// Forgets all warnings.
    pub(crate) fn clear(&mut self) {
        self.groups.clear();
        self.reported = None;
    }

    /// Counts the warnings in the complete lines that a server has logged since the last call.
    pub(crate) fn read_log(&mut self, node: NodeId, log: &Path) -> io::Result<()> {
        let mut file = File::open(log)?;
        let offset = self.offsets.entry(node).or_default();
        if file.metadata()?.len() < *offset {
            *offset = 0;
        }

        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(*offset))?;
        file.take(READ_BYTES_MAX).read_to_end(&mut bytes)?;
        if (bytes.len() as u64) < READ_BYTES_MAX {
            let last_line_end = bytes.iter().rposition(|byte| *byte == b'\n');
            bytes.truncate(last_line_end.map_or(0, |index| index + 1));
        }
        *offset += bytes.len() as u64;

        for text in warnings_in(&String::from_utf8_lossy(&bytes)) {
            self.count(node, text);
        }
        Ok(())
    }

    fn count(&mut self, node: NodeId, text: String) {
        let words = text.split(|character: char| !character.is_alphanumeric());
        let words = words.filter(|word| !word.contains(|character: char| character.is_numeric()));
        let key = String::from_iter(words);

        let position = self.groups.len();
        if position < WARNINGS_MAX || self.groups.contains_key(&key) {
            let group = self.groups.entry(key).or_insert(WarningGroup {
                first_text: text,
                nodes: BTreeSet::new(),
                count: 0,
                position,
            });
            group.nodes.insert(node);
            group.count += 1;
        }
    }

    /// Returns the event for the most frequent warning, unless the last call has returned it.
    pub(crate) fn take_change(&mut self) -> Option<LabEventKind> {
        let groups = self.groups.values();
        let group = groups.max_by_key(|group| (group.count, group.position))?;
        let kind = LabEventKind::ServerWarning {
            nodes: group.nodes.iter().copied().collect(),
            text: group.first_text.clone(),
        };
        (self.reported.replace(kind.clone()).as_ref() != Some(&kind)).then_some(kind)
    }
}

/// Returns the messages of the warnings and errors in a log of zkd or Apache ZooKeeper.
fn warnings_in(log: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut lines = log.lines().peekable();
    while let Some(line) = lines.next() {
        let Some(("WARN" | "ERROR", message)) = parse_line(line) else {
            continue;
        };

        // Java names the cause in the first line of a stack trace.
        let is_exception = |line: &&str| parse_line(line).is_none() && line.contains("Exception");
        let text = match lines.next_if(is_exception) {
            Some(exception) => format!("{message}: {exception}"),
            None => message.to_owned(),
        };
        let characters = text.chars().filter(|character| !character.is_control());
        warnings.push(characters.take(WARNING_CHARS_MAX).collect());
    }
    warnings
}

/// Returns the level of a log line and its message, without the logger's name.
fn parse_line(line: &str) -> Option<(&str, &str)> {
    const LEVELS: [&str; 5] = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR"];
    let level = line.split(' ').find(|word| LEVELS.contains(word))?;
    let (_, rest) = line.split_once(&format!("{level} "))?;
    let (_logger, message) = rest.trim_start().split_once(' ')?;
    Some((level, message.trim_start_matches("- ")))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn messages_of_both_servers_are_found_without_their_prefixes() {
        let log = "T  WARN zkd::tls: handshake failed peer=n2\r\n\
                   T  INFO zkd::tree: a WARN in a message\n\
                   T [Listener thread] ERROR o.a.z.Learner - Unexpected exception\n\
                   javax.net.ssl.SSLException: Unsupported\n\tat o.a.z.Learner.run\n\
                   T [myid:1] - WARN  [main:Leader@12] - \x1b[0mCannot open channel\n\
                   T [main] INFO o.a.z.Leader - Exception\n";
        let expected = [
            "handshake failed peer=n2",
            "Unexpected exception: javax.net.ssl.SSLException: Unsupported",
            "[0mCannot open channel",
        ];
        assert_eq!(warnings_in(log), expected);
    }

    #[test]
    fn only_new_complete_lines_count_and_numbers_do_not_matter() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let mut counter = WarningCounter::default();
        write!(file, "{}", "T WARN a: old\n".repeat(9)).unwrap();
        counter.skip_log(NodeId(1), file.path());

        let mut append = |text: &str| {
            write!(file, "{text}").unwrap();
            counter.read_log(NodeId(1), file.path()).unwrap();
            match counter.take_change()? {
                LabEventKind::ServerWarning { text, .. } => Some(text),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(append("T WARN a: lost "), None);
        assert_eq!(append("0x1f\n").unwrap(), "lost 0x1f");
        assert_eq!(append("T WARN a: lost 0x2ab\nT WARN a: slow\n"), None);
        assert_eq!(append("T WARN a: slow\n").unwrap(), "slow");
    }
}
