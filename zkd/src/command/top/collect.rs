//! Queries all servers in parallel and sums their reports.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use zkd::error::ExitStatus;
use zkd_state::metrics::activity::{ActivityReport, Member, ServerReport, SortKey};

use crate::command::admin_client::{AdminClient, AdminError, AdminRequest, AdminUrl, Endpoint};

/// Minimum number of rows requested from each of several servers, so that a client's load is found
/// on the servers where it is not among the busiest.
const MERGED_ROWS_MIN: usize = 200;
/// Maximum number of members that are queried. A session id has 8 bits for the server id.
const MEMBERS_MAX: usize = 255;

/// One server and the result of querying it.
pub(super) struct ServerResult {
    /// The server's id, if it has responded or is in the member list.
    pub(super) id: Option<i64>,
    pub(super) address: String,
    pub(super) report: Result<ServerReport, AdminError>,
}

/// The result of one round of queries.
pub(super) struct TopView {
    pub(super) servers: Vec<ServerResult>,
    /// The sum of the servers that responded.
    pub(super) activity: ActivityReport,
}

impl TopView {
    pub(super) fn has_data(&self) -> bool {
        self.servers.iter().any(|server| server.report.is_ok())
    }

    pub(super) fn exit_status(&self) -> ExitStatus {
        match self.servers.iter().find_map(|it| it.report.as_ref().err()) {
            None => ExitStatus::Success,
            Some(_) if self.has_data() => ExitStatus::Failure,
            Some(error) => error.exit_status(),
        }
    }

    /// Returns a message for each server that is missing from the sum.
    pub(super) fn problems(&self) -> Vec<String> {
        let describe = |server: &ServerResult| {
            let (address, error) = (&server.address, server.report.as_ref().err()?);
            Some(match server.id {
                Some(id) => format!("server {id} at {address}: {error}"),
                None => format!("{address}: {error}"),
            })
        };
        self.servers.iter().filter_map(describe).collect()
    }

    pub(super) fn json(&self) -> Value {
        let servers = self.servers.iter().map(|server| {
            let report = server.report.as_ref();
            json!({
                "id": server.id,
                "address": server.address,
                "mode": report.ok().map(|report| &report.mode),
                "error": report.err().map(ToString::to_string),
            })
        });
        let mut value = if self.has_data() {
            json!(self.activity)
        } else {
            json!({})
        };
        value["servers"] = servers.collect();
        value
    }
}

/// The servers to query.
pub(super) struct Collector {
    client: AdminClient,
    /// The servers on the command line.
    named: Vec<Endpoint>,
    /// With `--ensemble`, the latest member list. It outlasts the server that reported it.
    members: Option<Vec<Member>>,
    limit: usize,
}

impl Collector {
    pub(super) fn new(
        client: AdminClient,
        named: Vec<Endpoint>,
        is_ensemble: bool,
        limit: usize,
    ) -> Self {
        Self {
            client,
            named,
            members: is_ensemble.then(Vec::new),
            limit,
        }
    }

    pub(super) fn collect(&mut self, sort: SortKey) -> TopView {
        let named = self.named.iter().map(|endpoint| (None, endpoint.clone()));
        let mut servers = self.query_all(named.collect(), sort);

        if let Some(members) = &mut self.members {
            if let Some(report) = servers
                .iter()
                .find_map(|server| server.report.as_ref().ok())
            {
                members.clone_from(&report.members);
            }
            let is_missing =
                |member: &&Member| servers.iter().all(|server| server.id != Some(member.id));
            let missing = members.iter().filter(is_missing).take(MEMBERS_MAX);
            let others: Vec<_> = missing
                .map(|member| (Some(member.id), endpoint_of(member)))
                .collect();
            if !others.is_empty() {
                // A named server that failed is queried again as a member.
                servers.retain(|server| server.report.is_ok());
            }
            servers.extend(self.query_all(others, sort));
        }
        servers.sort_by_key(|server| server.id);

        // A server that was named twice must not count twice.
        let mut counted = BTreeSet::new();
        for server in &mut servers {
            if server.report.is_ok() && !counted.insert(server.id) {
                server.report = Err(AdminError::RepeatedId);
            }
        }

        let reports = servers
            .iter()
            .filter_map(|server| server.report.as_ref().ok());
        let reports: Vec<_> = reports.map(|report| &report.activity).collect();
        TopView {
            activity: ActivityReport::merge(&reports, sort, self.limit),
            servers,
        }
    }

    /// Queries each endpoint, which must have the given server id if there is one.
    fn query_all(
        &self,
        endpoints: Vec<(Option<i64>, Endpoint)>,
        sort: SortKey,
    ) -> Vec<ServerResult> {
        let is_merged = self.members.is_some() || self.named.len() > 1;
        let limit = self.limit.max(if is_merged { MERGED_ROWS_MIN } else { 1 });
        let command = format!("top?sort={}&limit={limit}", sort.name());
        let query = |id: Option<i64>, endpoint: Endpoint| {
            let report = self.query(&endpoint, &command, id);
            ServerResult {
                id: report.as_ref().ok().map(|report| report.server_id).or(id),
                address: endpoint.to_string(),
                report,
            }
        };

        thread::scope(|scope| {
            let query = &query;
            let spawn = |(id, endpoint)| scope.spawn(move || query(id, endpoint));
            let threads: Vec<_> = endpoints.into_iter().map(spawn).collect();
            let results = threads.into_iter().map(thread::ScopedJoinHandle::join);
            results
                .map(|result| result.expect("a query does not panic"))
                .collect()
        })
    }

    fn query(
        &self,
        to: &Endpoint,
        command: &str,
        id: Option<i64>,
    ) -> Result<ServerReport, AdminError> {
        let request = AdminRequest {
            method: "GET",
            command,
            duration: Duration::ZERO,
        };
        let report = serde_json::from_value::<ServerReport>(self.client.call(to, &request)?);
        let report = report.map_err(|error| AdminError::Invalid(error.to_string()))?;
        match id {
            Some(id) if id != report.server_id => Err(AdminError::OtherServer(report.server_id)),
            _ => Ok(report),
        }
    }
}

fn endpoint_of(member: &Member) -> Endpoint {
    Endpoint {
        local_socket_addresses: vec![(member.host.clone(), member.client_port)],
        url: AdminUrl::parse(&member.admin_url),
    }
}
