//! The report that the admin command `top` returns and `zkd top` shows. Field names are JSON keys.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Measure by which the rows of a report are chosen and ordered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SortKey {
    /// Requests per second.
    #[default]
    Requests,
    /// Writes per second.
    Writes,
    /// Bytes per second in both directions.
    Bytes,
    /// Watches that are set.
    Watches,
    /// Watch events per second.
    Events,
    /// Connection attempts per second.
    Connects,
    /// Mean latency of queued requests.
    Latency,
}

impl SortKey {
    /// All keys with their names.
    pub const NAMES: [(Self, &str); 7] = [
        (Self::Requests, "requests"),
        (Self::Writes, "writes"),
        (Self::Bytes, "bytes"),
        (Self::Watches, "watches"),
        (Self::Events, "events"),
        (Self::Connects, "connects"),
        (Self::Latency, "latency"),
    ];

    /// Returns the key with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let found = Self::NAMES.iter().find(|(_, known)| *known == name);
        found.map(|(key, _)| *key)
    }

    /// Returns the key's name.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize].1
    }

    /// Returns the key that applies to paths, which have no connection attempts.
    #[must_use]
    pub fn for_paths(self) -> Self {
        match self {
            Self::Connects => Self::Requests,
            other => other,
        }
    }
}

/// Load that a client, a session or a path causes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Load {
    /// All requests, including pings and connection attempts.
    pub requests_per_s: f64,
    /// Writes, where a multi counts once.
    pub writes_per_s: f64,
    /// Bytes from clients.
    pub received_bytes_per_s: f64,
    /// Bytes to clients.
    pub sent_bytes_per_s: f64,
    /// Watches that are set now, counting one per connection and path.
    pub watches: f64,
    /// Watch events sent.
    pub events_per_s: f64,
    /// Connection attempts, including rejected ones.
    pub connects_per_s: f64,
    /// Requests that were queued: writes, `sync` requests and the reads after them.
    pub queued_per_s: f64,
    /// Mean latency of the queued requests.
    pub latency_mean_ms: f64,
    /// Maximum latency of the queued requests.
    pub latency_max_ms: f64,
}

impl Load {
    /// Returns the value that `key` sorts by.
    #[must_use]
    pub fn value(&self, key: SortKey) -> f64 {
        match key {
            SortKey::Requests => self.requests_per_s,
            SortKey::Writes => self.writes_per_s,
            SortKey::Bytes => self.received_bytes_per_s + self.sent_bytes_per_s,
            SortKey::Watches => self.watches,
            SortKey::Events => self.events_per_s,
            SortKey::Connects => self.connects_per_s,
            SortKey::Latency => self.latency_mean_ms,
        }
    }

    /// Returns a measure for `key` that can be summed. For latency it is the total waiting time.
    pub(super) fn amount(&self, key: SortKey) -> f64 {
        match key {
            SortKey::Latency => self.latency_mean_ms * self.queued_per_s,
            _ => self.value(key),
        }
    }

    pub(super) fn add(&mut self, other: &Self) {
        let waited = self.amount(SortKey::Latency) + other.amount(SortKey::Latency);
        self.requests_per_s += other.requests_per_s;
        self.writes_per_s += other.writes_per_s;
        self.received_bytes_per_s += other.received_bytes_per_s;
        self.sent_bytes_per_s += other.sent_bytes_per_s;
        self.watches += other.watches;
        self.events_per_s += other.events_per_s;
        self.connects_per_s += other.connects_per_s;
        self.queued_per_s += other.queued_per_s;
        if self.queued_per_s > 0.0 {
            self.latency_mean_ms = waited / self.queued_per_s;
        }
        self.latency_max_ms = self.latency_max_ms.max(other.latency_max_ms);
    }
}

/// One client address, session or path with its load.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// The address, the session id or the path. `/a/*` stands for the paths below `/a` that have no
    /// row of their own.
    pub name: String,
    /// For a session, the address of its client.
    pub client: Option<String>,
    /// Ids of the servers that have this row.
    pub servers: Vec<i64>,
    /// The load during the report's window.
    #[serde(flatten)]
    pub load: Load,
    /// Whether the load is estimated from a sample.
    pub is_estimate: bool,
    /// Half the width of the estimate's 95 % confidence interval for the sort key, in percent.
    pub margin_percent: f64,
    /// Whether a part of the load may be missing.
    pub is_lower_bound: bool,
    /// What causes more than half of the load, judged from the sample: an operation and a path for
    /// a client or a session, and an operation and a client for a path.
    pub mostly: Option<String>,
}

/// The busiest rows of one kind, busiest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Table {
    /// The rows, up to the requested limit.
    pub rows: Vec<Row>,
    /// Whether further rows were left out.
    pub is_truncated: bool,
}

impl Table {
    /// Sorts `rows` and keeps the first `limit`.
    pub(super) fn new(mut rows: Vec<Row>, sort: SortKey, limit: usize) -> Self {
        rows.sort_by(|one, other| compare(&one.load, &other.load, sort));
        let is_truncated = rows.len() > limit;
        rows.truncate(limit);
        Self { rows, is_truncated }
    }

    /// Returns true if the load of `name` may be missing from this table or be part of another row.
    fn may_hide(&self, name: &str) -> bool {
        let covers = |row: &Row| {
            let prefix = row.name.strip_suffix('*');
            row.is_lower_bound || prefix.is_some_and(|prefix| name.starts_with(prefix))
        };
        self.is_truncated || self.rows.iter().any(covers)
    }

    /// Sums the rows of the same name in the tables of several servers.
    fn merge(tables: &[&Self], sort: SortKey, limit: usize) -> Self {
        let mut by_name: BTreeMap<&str, Vec<&Row>> = BTreeMap::new();
        for row in tables.iter().flat_map(|table| &table.rows) {
            by_name.entry(&row.name).or_default().push(row);
        }
        let rows = by_name.into_iter().map(|(name, parts)| {
            let mut row = merge_rows(&parts, sort);
            let lacks_row = |table: &&&Self| table.rows.iter().all(|other| other.name != name);
            // A session is connected to one server at a time.
            row.is_lower_bound |= row.client.is_none()
                && (tables.iter().filter(lacks_row)).any(|table| table.may_hide(name));
            row
        });
        let mut merged = Self::new(rows.collect(), sort, limit);
        merged.is_truncated |= tables.iter().any(|table| table.is_truncated);
        merged
    }
}

/// Orders by descending load. The request rate breaks ties.
pub(super) fn compare(one: &Load, other: &Load, sort: SortKey) -> Ordering {
    let by = |key| other.value(key).total_cmp(&one.value(key));
    by(sort).then_with(|| by(SortKey::Requests))
}

fn merge_rows(parts: &[&Row], sort: SortKey) -> Row {
    let mut sum = Row::default();
    let mut squared_margins = 0.0;
    for part in parts {
        sum.name.clone_from(&part.name);
        sum.client.clone_from(&part.client);
        sum.servers.extend(&part.servers);
        sum.load.add(&part.load);
        sum.is_estimate |= part.is_estimate;
        sum.is_lower_bound |= part.is_lower_bound;
        squared_margins += (part.margin_percent * part.load.amount(sort)).powi(2);
    }
    let total = sum.load.amount(sort);
    if total > 0.0 {
        sum.margin_percent = squared_margins.sqrt() / total;
    }
    // A cause is kept if the servers that name it have nearly all of the load.
    let has_most = |part: &&&Row| {
        let others = parts.iter().filter(|other| other.mostly != part.mostly);
        others.map(|other| other.load.amount(sort)).sum::<f64>() <= total / 10.0
    };
    sum.mostly = parts.iter().find(has_most).and_then(|it| it.mostly.clone());
    sum
}

/// The busiest clients, sessions and paths of one or more servers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ActivityReport {
    /// Length of the period that the rates cover. It ends when the report is made.
    pub window_ms: u64,
    /// The measure by which rows were chosen.
    pub sort: SortKey,
    /// Number of open client connections.
    pub connections: u64,
    /// The exact load of all clients together.
    pub total: Load,
    /// Load by client address.
    pub clients: Table,
    /// Load by session.
    pub sessions: Table,
    /// Load by path or path prefix.
    pub paths: Table,
}

impl ActivityReport {
    /// Combines the reports of several servers, which must all be sorted by `sort`.
    #[must_use]
    pub fn merge(reports: &[&Self], sort: SortKey, limit: usize) -> Self {
        let merge = |table: fn(&Self) -> &Table, sort| {
            let tables: Vec<&Table> = reports.iter().map(|report| table(report)).collect();
            Table::merge(&tables, sort, limit)
        };
        let mut merged = Self {
            sort,
            clients: merge(|report| &report.clients, sort),
            sessions: merge(|report| &report.sessions, sort),
            paths: merge(|report| &report.paths, sort.for_paths()),
            ..Self::default()
        };
        for report in reports {
            merged.window_ms = merged.window_ms.max(report.window_ms);
            merged.connections = merged.connections.saturating_add(report.connections);
            merged.total.add(&report.total);
        }
        merged
    }
}

/// Member of the ensemble, with the addresses at which it probably responds to `top`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The server id.
    pub id: i64,
    /// Host of the member's client port.
    pub host: String,
    /// The member's client port. If the member list has none, it is the reporting server's.
    pub client_port: u16,
    /// URL of the member's admin commands, if it is configured like the reporting server.
    pub admin_url: String,
}

/// Response to the admin command `top`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ServerReport {
    /// The server's id; 0 if it is standalone.
    pub server_id: i64,
    /// The server's role, such as `leader`, or `not serving`.
    pub mode: String,
    /// All members of the ensemble; empty for a standalone server.
    pub members: Vec<Member>,
    /// The activity of this server's clients.
    #[serde(flatten)]
    pub activity: ActivityReport,
}
