//! The commands of Apache's AdminServer and their JSON responses.
//!
//! Keys and structure match Apache's; the test transcripts were compared with its responses. Every
//! response has `command` and `error`. An error has HTTP status 200 wherever it does in Apache.

use serde::Serialize;
use serde_json::{Map, Value, json};
use zkd_config::{Config, LearnerType, ServerAddress, bracket_host};
use zkd_state::metrics::Metrics;

use super::listings::{Connections, Detail, Dump, Watches};
use super::monitor::{self, Number};
use super::{
    BUILT_ON, ServerMode, ServingStatus, SideEffect, Status, StatusQuery, VERSION, java_format,
};

/// Apache's error text while the server is not serving clients.
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests";

macro_rules! commands {
    ($($(#[doc = $doc:literal])+ $name:ident = [$($text:literal),+],)+) => {
        /// An admin server command. Responses use its first name.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Command {
            $($(#[doc = $doc])+ $name,)+
        }

        impl Command {
            /// All commands.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// Returns the command's primary name, followed by its aliases.
            #[must_use]
            pub fn names(self) -> &'static [&'static str] {
                match self {
                    $(Self::$name => &[$($text),+],)+
                }
            }
        }
    };
}

commands! {
    /// Returns the part of the effective configuration that Apache reports.
    Configuration = ["configuration", "conf", "config"],
    /// Resets the connection statistics.
    ConnectionStatReset = ["connection_stat_reset", "crst"],
    /// Lists the client connections with full details.
    Connections = ["connections", "cons"],
    /// Returns the sizes of the data directories.
    Dirs = ["dirs"],
    /// Lists the sessions by expiry time, and their ephemeral znodes.
    Dump = ["dump"],
    /// Returns details of the server's environment.
    Environment = ["environment", "env", "envi"],
    /// Returns the trace mask.
    GetTraceMask = ["get_trace_mask", "gtmk"],
    /// Returns the recent digests of the data tree.
    Hash = ["hash"],
    /// Returns the text of the configuration that the server was started with.
    InitialConfiguration = ["initial_configuration", "icfg"],
    /// Reports whether the server is in read-only mode.
    IsReadOnly = ["is_read_only", "isro"],
    /// Returns the zxid and time of the newest snapshot.
    LastSnapshot = ["last_snapshot", "lsnp"],
    /// Returns the id and address of the leader.
    Leader = ["leader", "lead"],
    /// Returns all metrics.
    Monitor = ["monitor", "mntr"],
    /// Resets the statistics of observer connections.
    ObserverConnectionStatReset = ["observer_connection_stat_reset", "orst"],
    /// Lists the observers that are connected to this server.
    Observers = ["observers", "obsr"],
    /// Replaces the database with an uploaded snapshot.
    Restore = ["restore", "rest"],
    /// Checks that the server is running.
    Ruok = ["ruok"],
    /// Returns the server statistics.
    ServerStats = ["server_stats", "srvr"],
    /// Sets the trace mask.
    SetTraceMask = ["set_trace_mask", "stmk"],
    /// Closes a percentage of the client connections.
    ShedConnections = ["shed_connections", "shed"],
    /// Writes a snapshot and returns it.
    Snapshot = ["snapshot", "snap"],
    /// Resets the server statistics.
    StatReset = ["stat_reset", "srst"],
    /// Returns the server statistics and the connections.
    Stats = ["stats", "stat"],
    /// Returns the effective settings under their Java system property names.
    SystemProperties = ["system_properties", "sysp"],
    /// Lists the voters.
    VotingView = ["voting_view"],
    /// Returns the number of watches.
    WatchSummary = ["watch_summary", "wchs"],
    /// Lists the watches by session.
    Watches = ["watches", "wchc"],
    /// Lists the watches by path.
    WatchesByPath = ["watches_by_path", "wchp"],
    /// Returns this server's Zab phase, epoch and addresses.
    Zabstate = ["zabstate"],
}

impl Command {
    /// Returns the command with this name or alias.
    #[must_use]
    pub fn find(name: &str) -> Option<Self> {
        let mut all = Self::ALL.iter();
        all.find(|command| command.names().contains(&name)).copied()
    }

    /// Returns true if the command bypasses ACLs, and therefore requires a super user.
    #[must_use]
    pub fn requires_auth(self) -> bool {
        let lists_paths = matches!(self, Self::Dump | Self::Watches | Self::WatchesByPath);
        lists_paths || matches!(self, Self::Restore | Self::ShedConnections | Self::Snapshot)
    }

    /// Returns true if the command uses POST. All others use GET.
    #[must_use]
    pub(crate) fn is_post(self) -> bool {
        matches!(self, Self::Restore | Self::ShedConnections)
    }

    /// Returns true if the command works only while the server is serving clients.
    #[must_use]
    pub(crate) fn requires_serving(self) -> bool {
        !matches!(
            self,
            Self::Environment | Self::GetTraceMask | Self::SetTraceMask | Self::SystemProperties
        )
    }

    /// Returns the parts of the status that the command requires.
    #[must_use]
    pub(crate) fn status_query(self) -> StatusQuery {
        StatusQuery {
            connections: matches!(self, Self::Connections | Self::Stats),
            sessions: self == Self::Dump,
            watched: matches!(self, Self::Watches | Self::WatchesByPath),
            digests: self == Self::Hash,
            dir_sizes: matches!(self, Self::Dirs | Self::ServerStats | Self::Stats),
            open_files: self == Self::Monitor,
            environment: self == Self::Environment,
            last_snapshot: self == Self::LastSnapshot,
        }
    }

    /// Returns the command's side effect.
    #[must_use]
    pub fn effect(self) -> SideEffect {
        match self {
            Self::ConnectionStatReset => SideEffect::ResetConnections,
            Self::StatReset => SideEffect::ResetServer,
            _ => SideEffect::None,
        }
    }
}

/// Returns a response that has only the fields `command` and `error`.
#[must_use]
pub(crate) fn bare_response(command: &str, error: Option<&str>) -> Value {
    json!({"command": command, "error": error})
}

/// A response: the fields of `body` and `listing`, and those that every response has.
#[derive(Serialize)]
struct Response<'a, L> {
    #[serde(flatten)]
    body: Value,
    #[serde(flatten)]
    listing: L,
    command: &'a str,
    error: Value,
}

fn render(command: Command, mut body: Value, listing: impl Serialize) -> String {
    let error = body.as_object_mut().and_then(|body| body.remove("error"));
    let response = Response {
        body,
        listing,
        command: command.names()[0],
        error: error.unwrap_or_default(),
    };
    serde_json::to_string_pretty(&response).expect("the keys are strings or numbers")
}

/// Returns the response to a command that reports status. `initial` is the configuration text that
/// the server was started with.
#[must_use]
pub fn respond(
    command: Command,
    status: &Status,
    config: &Config,
    metrics: &Metrics,
    initial: Option<&str>,
) -> String {
    let serving = match &status.serving {
        None if command.requires_serving() => {
            return render(command, json!({"error": NOT_SERVING}), ());
        }
        serving => serving.as_ref(),
    };

    let body = match (command, serving) {
        (Command::Environment, _) => environment(status),
        (Command::SystemProperties, _) => properties(config),
        (Command::GetTraceMask | Command::SetTraceMask, _) => {
            json!({"tracemask": status.trace_mask})
        }
        (Command::InitialConfiguration, _) => json!({"initial_configuration": initial}),
        (_, Some(serving)) => serving_response(command, serving, status, config, metrics),
        (_, None) => json!({}),
    };

    match command {
        Command::Connections => render(command, body, Connections::new(status, Detail::Full)),
        Command::Stats => render(command, body, Connections::new(status, Detail::Brief)),
        Command::Dump => render(command, body, Dump::new(status)),
        Command::Watches => render(command, body, Watches::by_session(status)),
        Command::WatchesByPath => render(command, body, Watches::by_path(status)),
        _ => render(command, body, ()),
    }
}

fn serving_response(
    command: Command,
    serving: &ServingStatus,
    status: &Status,
    config: &Config,
    metrics: &Metrics,
) -> Value {
    match command {
        Command::Configuration => configuration(config),
        Command::Dirs => json!({
            "datadir_size": status.data_dir_bytes,
            "logdir_size": status.data_log_dir_bytes,
        }),
        Command::Hash => {
            let digests = status.digests.iter();
            let digests = digests.map(|(zxid, digest)| {
                json!({
                    "zxid": zxid.0,
                    "digest": digest,
                    "digest_version": zkd_state::tree::digest::VERSION,
                })
            });
            json!({"digests": digests.collect::<Vec<_>>()})
        }
        Command::IsReadOnly => json!({"read_only": serving.mode == ServerMode::ReadOnly}),
        Command::LastSnapshot => {
            let (zxid, wall_ms) = status
                .last_snapshot
                .unwrap_or((zkd_proto::ids::Zxid(-1), -1000));
            json!({"zxid": format!("{:x}", zxid.0), "timestamp": wall_ms / 1000})
        }
        Command::Leader => leader(serving, config),
        Command::Monitor => monitor(serving, status, config, metrics),
        Command::Observers => observers(serving),
        Command::ServerStats | Command::Stats => stats(serving, status, metrics),
        Command::VotingView => voting_view(config),
        Command::WatchSummary => json!({
            "num_connections": serving.watches.connections,
            "num_paths": serving.watches.paths,
            "num_total_watches": serving.watches.data_watches,
        }),
        Command::Zabstate => zabstate(serving, config),
        _ => json!({}),
    }
}

fn configuration(config: &Config) -> Value {
    json!({
        "client_port": config.client_port.map_or(-1, i32::from),
        "data_dir": config.data_dir.join("version-2"),
        "data_log_dir": config.data_log_dir.join("version-2"),
        "tick_time": config.tick_time_ms,
        "max_client_cnxns": config.max_client_cnxns,
        "min_session_timeout": config.min_session_timeout_ms,
        "max_session_timeout": config.max_session_timeout_ms,
        "server_id": config.my_id.map_or(0, |id| id.0),
        "client_port_listen_backlog": config.client_port_listen_backlog.map_or(-1, i64::from),
    })
}

fn environment(status: &Status) -> Value {
    let version = ("zookeeper.version".to_owned(), version());
    let known = status.environment.iter().cloned();
    let all = std::iter::once(version).chain(known);
    Value::Object(all.map(|(key, value)| (key, value.into())).collect())
}

fn version() -> String {
    format!("{VERSION}, built on {BUILT_ON}")
}

/// Returns every effective setting under its system property name. Secrets are omitted.
fn properties(config: &Config) -> Value {
    let text = config.effective_text();
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let pairs = lines.filter_map(|line| line.split_once('='));
    let entries = pairs.map(|(key, value)| (format!("zookeeper.{key}"), value.into()));
    Value::Object(entries.collect())
}

fn leader(serving: &ServingStatus, config: &Config) -> Value {
    let Some(peer) = &serving.peer else {
        return json!({"error": "server is not initialized"});
    };
    let spec = peer.leader.and_then(|id| config.servers.server(id));
    json!({
        "is_leader": serving.mode == ServerMode::Leader,
        "leader_id": peer.leader.map_or(-1, |id| id.0),
        "leader_ip": spec.map_or("", |spec| spec.first_address().host.as_str()),
    })
}

fn monitor(serving: &ServingStatus, status: &Status, config: &Config, metrics: &Metrics) -> Value {
    let text_values = monitor::text_values(serving).into_iter();
    let mut body: Map<String, Value> = text_values
        .map(|(name, text)| (name.to_owned(), text.into()))
        .collect();
    monitor::visit_numbers(
        serving,
        status,
        metrics,
        config.admin.metrics,
        &mut |name, number| {
            let value = match number {
                Number::Integer(whole) => match i64::try_from(whole) {
                    Ok(whole) => whole.into(),
                    Err(_) => u64::try_from(whole).unwrap_or(u64::MAX).into(),
                },
                Number::Float(mean) => java_format::round_to_four_decimals(mean).into(),
            };
            body.insert(name.to_owned(), value);
        },
    );
    Value::Object(body)
}

fn observers(serving: &ServingStatus) -> Value {
    let observers = serving.leader.as_ref().map(|leader| &leader.observers);
    let observers = observers.into_iter().flatten();
    let observers: Vec<Value> = observers
        .map(|observer| json!({"sid": observer.id.0, "last_zxid": observer.last_zxid.0}))
        .collect();
    json!({"synced_observers": observers.len(), "observers": observers})
}

fn last_min_max_json(sizes: Option<[u64; 3]>) -> Value {
    let [last, min, max] = sizes.map_or([json!(-1), json!(-1), json!(-1)], |sizes| {
        sizes.map(|size| json!(size))
    });
    json!({"last_buffer_size": last, "min_buffer_size": min, "max_buffer_size": max})
}

fn stats(serving: &ServingStatus, status: &Status, metrics: &Metrics) -> Value {
    let responses = last_min_max_json(metrics.client_response_size.sizes());
    let mut body = json!({
        "version": version(),
        "read_only": serving.mode == ServerMode::ReadOnly,
        "server_stats": {
            "packets_sent": serving.packets_sent,
            "packets_received": serving.packets_received,
            "fsync_threshold_exceed_count": metrics.fsync_threshold_exceed_count.count(),
            "client_response_stats": responses,
            "provider_null": false,
            "server_state": serving.mode.text(),
            "outstanding_requests": serving.outstanding_requests,
            "min_latency": serving.latency.min_ms,
            "avg_latency": java_format::round_to_four_decimals(serving.latency.avg_ms),
            "max_latency": serving.latency.max_ms,
            "data_dir_size": status.data_dir_bytes,
            "log_dir_size": status.data_log_dir_bytes,
            "last_processed_zxid": serving.zxid.0,
            "num_alive_client_connections": serving.connection_count,
            "auth_failed_count": metrics.auth_failed_count.count(),
            "non_mtlsremote_conn_count": metrics.non_mtls_remote_conn_count.level(),
            "non_mtlslocal_conn_count": metrics.non_mtls_local_conn_count.level(),
            "uptime": serving.uptime_ms,
        },
        "client_response": responses,
        "node_count": serving.node_count,
    });
    if let Some(leader) = &serving.leader {
        body["proposal_stats"] = last_min_max_json(leader.proposal_sizes);
    }
    body
}

fn host_port(host: &str, port: u16) -> String {
    format!("{}:{port}", bracket_host(host))
}

fn voting_view(config: &Config) -> Value {
    if !config.is_distributed() {
        return json!({"current_config": {}});
    }
    let voters = config.servers.servers.values();
    let voters = voters.filter(|server| server.role == LearnerType::Participant);
    let view = voters.map(|server| {
        let endpoints = |port: fn(&ServerAddress) -> u16| -> Vec<String> {
            let addresses = server.addresses.iter();
            addresses.map(|at| host_port(&at.host, port(at))).collect()
        };
        let entry = json!({
            "server_addresses": endpoints(|at| at.quorum_port),
            "election_addresses": endpoints(|at| at.election_port),
            "client_address": client_address(server.client.as_ref()),
            "learner_type": "participant",
        });
        (server.id.0.to_string(), entry)
    });
    json!({"current_config": Value::Object(view.collect())})
}

fn client_address(client: Option<&(String, u16)>) -> String {
    client.map_or_else(String::new, |(host, port)| host_port(host, *port))
}

fn zabstate(serving: &ServingStatus, config: &Config) -> Value {
    let (Some(peer), Some(me)) = (&serving.peer, config.my_spec()) else {
        return json!({"voting": false, "zabstate": ""});
    };
    let client = config.client_address();
    let client = client.map(|(host, port)| (host.unwrap_or("0.0.0.0").to_owned(), port));
    json!({
        "myid": me.id.0,
        "is_leader": serving.mode == ServerMode::Leader,
        "quorum_address": multiple_addresses_json(&me.addresses, |at| at.quorum_port),
        "election_address": multiple_addresses_json(&me.addresses, |at| at.election_port),
        "client_address": client_address(client.as_ref()),
        "voting": me.role == LearnerType::Participant,
        "last_zxid": format!("0x{:x}", serving.zxid.0),
        "zab_epoch": serving.zxid.epoch().0,
        "zab_counter": serving.zxid.counter(),
        "zabstate": peer.phase.text(),
    })
}

/// Returns the JSON that Jackson produces for Apache's `MultipleAddresses`. All addresses are
/// reported as reachable.
fn multiple_addresses_json(addresses: &[ServerAddress], port: fn(&ServerAddress) -> u16) -> Value {
    let all: Vec<String> = addresses
        .iter()
        .map(|at| host_port(&at.host, port(at)))
        .collect();
    let wildcard: Vec<String> = addresses
        .iter()
        .map(|at| host_port("0.0.0.0", port(at)))
        .collect();
    let ports: Vec<u16> = addresses.iter().map(port).collect();
    let hosts: Vec<&str> = addresses.iter().map(|at| at.host.as_str()).collect();
    let first = all.first();

    json!({
        "empty": all.is_empty(),
        "all_addresses": all,
        "wildcard_addresses": wildcard,
        "all_ports": ports,
        "all_host_strings": hosts,
        "reachable_address": first,
        "all_reachable_addresses": all,
        "all_reachable_addresses_or_all": all,
        "reachable_or_one": first,
        "one": first,
    })
}
