//! Summarizes all that the transaction logs hold about the sessions that made the listed changes.
//!
//! The logs do not contain client addresses or identities, so the report ends with where to find
//! them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::fmt::Write as _;
use std::io::Write;

use serde_json::{Value, json};
use zkd::ids::{SessionId, Zxid};
use zkd::record::txn::{Txn, TxnRecord};

use super::super::changes::{self, Change};
use super::super::progress::Progress;
use super::super::timeline::{self, Stamp, Timeline};
use super::super::znode_text::counted;
use super::super::{CommandError, format};
use super::HistoryArgs;
use super::deletions::{DeleteSeries, RestorePoint};
use super::output::Printer;

/// Maximum number of sessions that are summarized.
const SESSIONS_MAX: usize = 5;
/// Maximum number of subtrees whose changes are counted per session.
const SUBTREES_MAX: usize = 1000;
/// Number of the most changed subtrees that a summary names.
const SUBTREES_SHOWN: usize = 5;

/// Share of one session in the listed changes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Involvement {
    /// The first and the last listed delete that the session requested.
    pub(super) deletes: Option<(Zxid, Zxid)>,
    pub(super) last_change: Zxid,
    /// The most severe series with a listed delete.
    series: Option<DeleteSeries>,
}

/// What the logs hold about one session.
#[derive(Debug, Default)]
struct SessionSummary {
    /// The createSession transaction and the negotiated timeout in ms.
    created: Option<(Stamp, i32)>,
    /// The closeSession transaction, and whether the client requested it.
    ended: Option<(Stamp, bool)>,
    /// Whether the leader has begun to delete the session's ephemerals.
    is_closing: bool,
    counts_by_operation: BTreeMap<&'static str, u64>,
    rejected_count: u64,
    /// Number of changes below each top-level znode.
    counts_by_subtree: BTreeMap<String, u64>,
}

/// Orders the sessions by their interest to the operator.
fn rank(
    mut involved: HashMap<SessionId, Involvement>,
    all_series: &[DeleteSeries],
) -> Vec<(SessionId, Involvement)> {
    involved.remove(&SessionId::NONE);
    for series in all_series {
        // Of several deletes of PATH itself, the latest counts.
        if let Some(involvement) = involved.get_mut(&series.session)
            && let Some((first, last)) = involvement.deletes
            && series.first.zxid <= last
            && series.last.zxid >= first
            && let severity @ (deletes_root, _) = series.severity()
            && (deletes_root || involvement.series.is_none_or(|s| s.severity() <= severity))
        {
            involvement.series = Some(*series);
        }
    }
    let mut ranked: Vec<_> = involved.into_iter().collect();
    ranked.sort_unstable_by_key(|(_, involvement)| {
        let severity = involvement.series.map(|series| series.severity());
        Reverse((severity, involvement.last_change))
    });
    ranked
}

/// Prints the summaries of the most relevant of the `involved` sessions.
pub(super) fn report(
    timeline: &Timeline,
    args: &HistoryArgs,
    involved: HashMap<SessionId, Involvement>,
    all_series: &[DeleteSeries],
    printer: &mut Printer<impl Write>,
) -> Result<(), CommandError> {
    let ranked = rank(involved, all_series);
    let Some(&(first_id, _)) = ranked.first() else {
        return Ok(());
    };
    let ids = ranked.iter().take(SESSIONS_MAX);
    let mut summaries: Vec<_> = ids
        .map(|(id, _)| (*id, SessionSummary::default()))
        .collect();

    let total_count = timeline.txn_count(Zxid::ZERO, timeline.end());
    let progress = Progress::start("searching transactions", Some(total_count));
    for segment in timeline.segments() {
        timeline.read_txns(segment.start(), segment.end(), |record| {
            progress.add(1);
            let session = timeline::decode_header(record)?.client_id;
            match summaries.iter_mut().find(|(id, _)| *id == session) {
                Some((_, summary)) => summary.add(&timeline::decode(record)?),
                None => Ok(()),
            }
        })?;
    }
    drop(progress);

    for ((id, summary), (_, involvement)) in summaries.iter().zip(&ranked) {
        let point = (involvement.series).map(|series| RestorePoint::new(series, all_series));
        let mut text = summary.text(*id);
        let mut object = summary.json(*id);
        if let Some(point) = point {
            text = format!("{text}\n{}", restore_text(&point, args.root()));
            object["deleted"] = series_json(&point.series);
            object["restore"] = restore_json(&point);
        }
        printer.either(&text, &object)?;
    }

    let omitted_count = ranked.len() - summaries.len();
    let mut text = String::from("\n");
    if omitted_count > 0 {
        let omitted = counted(omitted_count, "other session");
        let _ = writeln!(
            text,
            "{omitted} made changes; --session ID describes any of them."
        );
    }
    let _ = write!(
        text,
        "The logs hold no client addresses. Search the servers' audit and server logs for the \
         session id,\nsuch as {first_id}. The four-letter word `cons` lists the connected sessions."
    );
    let object = json!({"type": "sessions", "count": ranked.len(), "omitted": omitted_count});
    Ok(printer.either(&text, &object)?)
}

impl SessionSummary {
    fn add(&mut self, txn: &TxnRecord) -> Result<(), CommandError> {
        let stamp = Stamp::from(&txn.header);
        match &txn.txn {
            // zkd sets the timeout to 0 before it deletes very many ephemerals in several multis.
            Txn::CreateSession(create) if create.timeout_ms == 0 => self.is_closing = true,
            Txn::CreateSession(create) => self.created = Some((stamp, create.timeout_ms)),
            // A request that a server created has the cxid 0.
            Txn::CloseSession(_) => self.ended = Some((stamp, txn.header.cxid.0 != 0)),
            _ if self.is_closing => {}
            body if changes::is_rejected(body) => self.rejected_count += 1,
            body => changes::for_each(body, stamp.zxid, |change| {
                self.count(&change);
                Ok(())
            })?,
        }
        Ok(())
    }

    fn count(&mut self, change: &Change<'_>) {
        let operation = change.kind.name();
        *self.counts_by_operation.entry(operation).or_default() += 1;
        let second_slash = change.path.match_indices('/').nth(1);
        let subtree = second_slash.map_or(change.path, |(at, _)| &change.path[..at]);
        if let Some(count) = self.counts_by_subtree.get_mut(subtree) {
            *count += 1;
        } else if self.counts_by_subtree.len() < SUBTREES_MAX {
            self.counts_by_subtree.insert(subtree.to_owned(), 1);
        }
    }

    fn busiest_subtrees(&self) -> Vec<(&String, &u64)> {
        let mut subtrees: Vec<_> = self.counts_by_subtree.iter().collect();
        subtrees.sort_by_key(|(_, count)| Reverse(**count));
        subtrees.truncate(SUBTREES_SHOWN);
        subtrees
    }

    fn text(&self, id: SessionId) -> String {
        let mut lines = vec![format!("\nsession {id}")];
        let server = server_id(id);
        lines.push(match self.created {
            Some((stamp, timeout_ms)) => {
                format!("  created:  {stamp} on server {server}, timeout {timeout_ms} ms")
            }
            None => format!("  created:  on server {server}; not in these logs"),
        });
        lines.push(match self.ended {
            Some((stamp, true)) => format!("  ended:    {stamp}, closed by the client"),
            Some((stamp, false)) => format!("  ended:    {stamp}, expired or ended by a server"),
            None => "  ended:    not in these logs".to_owned(),
        });

        let counts = self.counts_by_operation.iter();
        let mut writes: Vec<_> = counts.map(|(name, n)| format!("{n} {name}")).collect();
        writes.push(format!("{} rejected", self.rejected_count));
        lines.push(format!("  writes:   {}", writes.join(", ")));

        let subtrees: Vec<_> = (self.busiest_subtrees().iter())
            .map(|(path, count)| format!("{} ({count})", format::escape_control(path)))
            .collect();
        if !subtrees.is_empty() {
            lines.push(format!("  subtrees: {}", subtrees.join(", ")));
        }
        lines.join("\n")
    }

    fn json(&self, id: SessionId) -> Value {
        let subtrees: BTreeMap<_, _> = self.busiest_subtrees().into_iter().collect();
        json!({
            "type": "session",
            "session": id.to_string(),
            "server": server_id(id),
            "created": self.created.map(|(created, _)| stamp_json(created)),
            "timeout": self.created.map(|(_, timeout_ms)| timeout_ms),
            "ended": self.ended.map(|(ended, _)| stamp_json(ended)),
            "closedByClient": self.ended.map(|(_, is_by_client)| is_by_client),
            "writes": self.counts_by_operation,
            "rejected": self.rejected_count,
            "subtrees": subtrees,
            "deleted": null,
            "restore": null,
        })
    }
}

/// Describes a series, the point that undoes it, and what the tree at that point lacks.
fn restore_text(point: &RestorePoint, root: &str) -> String {
    let DeleteSeries { first, last, .. } = point.series;
    let count = counted(point.series.count, "znode");
    let before = point.before;
    let root = format::escape_control(root);
    let indented = |text: String| format!("            {text}");

    let mut lines = vec![format!(
        "  deleted:  {count} in {root}, from {first} to {last}"
    )];
    let attempts = point.attempts.iter();
    lines.extend(attempts.map(|series| indented(format!("shortly before: {series}"))));
    lines.push(indented(format!(
        "to get them back, use `zkd tree restore` with --before {before}"
    )));

    if point.earlier_delete_count > 0 {
        let znodes = counted(point.earlier_delete_count, "znode");
        lines.push(format!(
            "  note:     that point does not undo earlier deletes of {znodes} in {root}, such as:"
        ));
        lines.extend(point.earlier.iter().map(|s| indented(s.to_string())));
    }
    if point.later_write_count > 0 {
        let writes = counted(point.later_write_count, "later write");
        lines.push(format!(
            "  note:     that point lacks {writes} in {root}; see -R --since {before} --until {}",
            last.zxid
        ));
    }
    if let Some(zxid) = point.unknown_before {
        lines.push(format!(
            "  note:     the deletes may have started before {zxid}, where these logs start"
        ));
    }
    lines.join("\n")
}

fn restore_json(point: &RestorePoint) -> Value {
    let list = |all: &[DeleteSeries]| all.iter().map(series_json).collect::<Value>();
    json!({
        "before": point.before.to_string(),
        "attempts": list(&point.attempts),
        "earlierDeletes": point.earlier_delete_count,
        "earlier": list(&point.earlier),
        "laterWrites": point.later_write_count,
        "unknownBefore": point.unknown_before.map(|zxid| zxid.to_string()),
    })
}

fn series_json(series: &DeleteSeries) -> Value {
    json!({
        "session": series.session.to_string(),
        "count": series.count,
        "first": stamp_json(series.first),
        "last": stamp_json(series.last),
    })
}

fn stamp_json(stamp: Stamp) -> Value {
    json!({"zxid": stamp.zxid.to_string(), "time": stamp.time})
}

/// Returns the id of the server that created the session, which is the session id's high byte.
fn server_id(session: SessionId) -> u8 {
    session.0.to_be_bytes()[0]
}
