//! Extracts the history entries that give context to a violation: other operations, watch events
//! and connection changes.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use zkd_proto::ids::{SessionId, Zxid};

use crate::analysis::history_entry::{EntryKind, HistoryEntry};

/// The history entries that relate to a violation.
#[derive(Clone, Debug, Default)]
pub(crate) struct HistoryExcerpt {
    /// Watch events of any client for the path or for the change.
    pub(crate) events_for_path_or_change: Vec<HistoryEntry>,
    /// All events that the watch in question delivered on its connection.
    pub(crate) suspect_watch_events: Vec<HistoryEntry>,
    /// Entries for the involved sessions: connection opened, connection lost, session expired.
    pub(crate) connection_changes: Vec<HistoryEntry>,
    /// The final states of the path.
    pub(crate) finals: Vec<HistoryEntry>,
    /// Operations of any client on the path.
    pub(crate) ops: Vec<HistoryEntry>,
}

/// Maximum number of entries to keep of each kind.
const ENTRIES_PER_KIND_MAX: usize = 4_000;

/// Returns true if the watch that `watch_op` set covers `event`, on the same connection.
fn watch_covers_event(watch_op: &HistoryEntry, event: &HistoryEntry) -> bool {
    let rest = event.path.strip_prefix(&watch_op.path);
    let is_below = rest.is_some_and(|rest| rest.starts_with('/'));
    let is_covered = event.path == watch_op.path || (is_below && watch_op.op == "recursive");
    is_covered && (watch_op.session, watch_op.conn) == (event.session, event.conn)
}

impl HistoryExcerpt {
    /// Reads the entries about `path` and `sessions` from the history. For a watch violation,
    /// `watch` holds the operation that set the watch and the zxid of the missed change.
    pub(crate) fn read(
        dir: &Path,
        path: &str,
        sessions: &[SessionId],
        watch: Option<(&HistoryEntry, Zxid)>,
    ) -> Self {
        let mut trace = Self::default();
        let Ok(file) = File::open(dir.join("history.ndjson")) else {
            return trace;
        };
        let on_path = format!("\"path\":\"{path}\"");
        for line in BufReader::new(file).lines().map_while(Result::ok) {
            // Most lines are operations on other paths, and parsing them would take long.
            if line.starts_with(r#"{"k":"op""#) && !line.contains(&on_path) {
                continue;
            }
            let Ok(entry) = serde_json::from_str::<HistoryEntry>(&line) else {
                continue;
            };
            let is_event = entry.kind == EntryKind::Event;
            if is_event && watch.is_some_and(|(op, _)| watch_covers_event(op, &entry)) {
                trace.suspect_watch_events.push(entry.clone());
            }
            let list = match entry.kind {
                EntryKind::Event
                    if entry.path == path
                        || watch.is_some_and(|(_, zxid)| entry.zxid == Some(zxid)) =>
                {
                    &mut trace.events_for_path_or_change
                }
                EntryKind::Final if entry.path == path => &mut trace.finals,
                EntryKind::Op => &mut trace.ops,
                EntryKind::Open | EntryKind::Lost | EntryKind::Expired
                    if entry.session.is_some_and(|id| sessions.contains(&id)) =>
                {
                    &mut trace.connection_changes
                }
                _ => continue,
            };
            if list.len() < ENTRIES_PER_KIND_MAX {
                list.push(entry);
            }
        }
        trace
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_watch_events_and_session_entries() {
        let dir = tempfile::tempdir().unwrap();
        let lines = [
            r#"{"k":"history","servers":[]}"#,
            r#"{"k":"open","c":5,"s":"0x30","conn":3,"at":1,"node":"n2"}"#,
            r#"{"k":"open","c":6,"s":"0x31","conn":1,"at":1,"node":"n2"}"#,
            r#"{"k":"event","c":5,"s":"0x30","conn":3,"ev":"created","path":"/e/1","z":"0x5"}"#,
            r#"{"k":"event","c":5,"s":"0x30","conn":2,"ev":"created","path":"/e/1","z":"0x5"}"#,
            r#"{"k":"event","c":5,"s":"0x30","conn":3,"ev":"created","path":"/ee","z":"0x6"}"#,
            r#"{"k":"event","c":6,"s":"0x31","conn":1,"ev":"created","path":"/e/0","z":"0x7"}"#,
            r#"{"k":"op","id":9,"c":6,"s":"0x31","op":"create","path":"/e/0","z":"0x7"}"#,
            r#"{"k":"final","path":"/e/0"}"#,
        ];
        std::fs::write(dir.path().join("history.ndjson"), lines.join("\n")).unwrap();
        let watch_op = serde_json::json!({"op": "recursive", "path": "/e", "s": "0x30", "conn": 3});
        let trace = HistoryExcerpt::read(
            dir.path(),
            "/e/0",
            &[SessionId(0x30)],
            Some((&HistoryEntry::of(&watch_op), Zxid(5))),
        );
        let counts = (
            trace.suspect_watch_events.len(),
            trace.events_for_path_or_change.len(),
            trace.connection_changes.len(),
        );
        assert_eq!(
            (counts, trace.ops.len(), trace.finals.len()),
            ((1, 3, 1), 1, 1)
        );
        assert_eq!(
            (
                trace.suspect_watch_events[0].zxid,
                trace.events_for_path_or_change[0].client
            ),
            (Some(Zxid(5)), Some(5))
        );
    }
}
