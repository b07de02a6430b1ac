//! Responses to the four-letter words, except for `mntr`. Apache counterpart: `FourLetterCommands`.

use std::fmt::{self, Display, Write};
use std::ops::Range;

use hashbrown::HashMap;
use zkd_config::{Config, FourLetterWord, LearnerType};
use zkd_proto::ids::SessionId;
use zkd_proto::record::opcode::OpCode;
use zkd_state::metrics::Metrics;

use super::java_format::JavaAddress;
use super::{
    BUILT_ON, ConnectionStatus, ServerMode, ServingStatus, SideEffect, Status, VERSION,
    java_format, monitor,
};

/// Apache's response while the server is not serving clients.
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";

pub(super) fn render_response(
    word: FourLetterWord,
    status: &Status,
    config: &Config,
    metrics: &Metrics,
) -> (String, SideEffect) {
    use FourLetterWord as W;
    match word {
        W::Ruok => return ("imok".to_owned(), SideEffect::None),
        // The driver has already applied the mask that follows `stmk`.
        W::Gtmk | W::Stmk => return (status.trace_mask.to_string(), SideEffect::None),
        W::Dsta => return (data_state(metrics), SideEffect::None),
        W::Envi => return (environment(status), SideEffect::None),
        _ => {}
    }

    let Some(serving) = &status.serving else {
        let text = if word == W::Isro { "null" } else { NOT_SERVING };
        return (text.to_owned(), SideEffect::None);
    };
    let text = match word {
        W::Isro if serving.mode == ServerMode::ReadOnly => "ro".to_owned(),
        W::Isro => "rw".to_owned(),
        W::Srvr => version_line() + &server_summary(serving),
        W::Stat => stat(serving, &status.connections),
        W::Cons => cons_response(&status.connections),
        W::Mntr => monitor::render_mntr(serving, status, metrics, config.admin.metrics),
        W::Conf => configuration(status, config),
        W::Dirs => format!(
            "datadir_size: {}\nlogdir_size: {}\n",
            status.data_dir_bytes, status.data_log_dir_bytes
        ),
        W::Wchs => {
            let watches = serving.watches;
            format!(
                "{} connections watching {} paths\nTotal watches:{}\n",
                watches.connections, watches.paths, watches.data_watches
            )
        }
        W::Wchp => watches_by_path(status),
        W::Wchc => watches_by_session(status),
        W::Dump => dump(status),
        W::Hash => hash(status),
        W::Crst => {
            return (
                "Connection stats reset.\n".into(),
                SideEffect::ResetConnections,
            );
        }
        W::Srst => return ("Server stats reset.\n".into(), SideEffect::ResetServer),
        W::Ruok | W::Gtmk | W::Stmk | W::Envi | W::Dsta => unreachable!("handled above"),
    };
    (text, SideEffect::None)
}

/// Appends one line to a `String`, which cannot fail.
macro_rules! line {
    ($out:expr, $($arg:tt)*) => {
        writeln!($out, $($arg)*).expect("writing to a String cannot fail")
    };
}
pub(super) use line;

/// Formats the data state and the cause of an outage as one JSON object, for `zkd status`. Any
/// client may ask, so the text has no path, address or zxid of a member.
fn data_state(metrics: &Metrics) -> String {
    let report = metrics.data.report();
    let mut object = serde_json::json!({
        "data_message": report.finding(),
        "data_reason": report.reason.name_and_description().0,
        "data_state": report.reason.state().name(),
        "ensemble_id": report.ensemble_id,
    });
    if let Some(outage) = metrics.data.outage() {
        let cause = outage.cause();
        object["outage_cause"] = cause.name().into();
        object["outage_message"] = outage.describe_cause().into();
        if !cause.is_transient() {
            object["waiting_message"] = object["outage_message"].clone();
        }
    }
    format!("{object}\n")
}

fn version_line() -> String {
    format!("Zookeeper version: {VERSION}, built on {BUILT_ON}\n")
}

/// Formats the part that `srvr` and `stat` share.
fn server_summary(serving: &ServingStatus) -> String {
    let mut out = String::new();
    if serving.mode == ServerMode::ReadOnly {
        line!(out, "READ-ONLY mode; serving only read-only clients");
    }

    let latency = serving.latency;
    line!(
        out,
        "Latency min/avg/max: {}/{}/{}",
        latency.min_ms,
        java_format::format_mean(latency.avg_ms),
        latency.max_ms
    );
    line!(out, "Received: {}", serving.packets_received);
    line!(out, "Sent: {}", serving.packets_sent);
    line!(out, "Connections: {}", serving.connection_count);
    line!(out, "Outstanding: {}", serving.outstanding_requests);
    line!(out, "Zxid: {}", serving.zxid);
    line!(out, "Mode: {}", serving.mode.text());
    line!(out, "Node count: {}", serving.node_count);

    if let Some(leader) = &serving.leader {
        let sizes = leader
            .proposal_sizes
            .map(|sizes| sizes.map(|size| size.to_string()));
        let [last, min, max] = sizes.unwrap_or_else(|| ["-1", "-1", "-1"].map(str::to_owned));
        line!(out, "Proposal sizes last/min/max: {last}/{min}/{max}");
    }
    out
}

fn stat(serving: &ServingStatus, connections: &[ConnectionStatus]) -> String {
    let mut out = version_line();
    line!(out, "Clients:");
    for connection in connections {
        line!(out, " {})", brief_connection(connection));
    }
    line!(out, "");
    out + &server_summary(serving)
}

fn cons_response(connections: &[ConnectionStatus]) -> String {
    let mut out = String::new();
    for connection in connections {
        write!(out, " {}", brief_connection(connection)).expect("writing to a String cannot fail");
        if let Some(session) = &connection.session {
            write!(
                out,
                ",sid={},lop={},est={},to={}",
                session.id,
                session.last_op.map_or("NA", op_abbreviation),
                session.established_wall_ms,
                session.timeout_ms
            )
            .expect("writing to a String cannot fail");
            if session.last_cxid.0 >= 0 {
                write!(out, ",lcxid=0x{:x}", session.last_cxid.0)
                    .expect("writing to a String cannot fail");
            }
            write!(
                out,
                ",lzxid={},lresp={},llat={},minlat={},avglat={},maxlat={}",
                session.last_zxid,
                session.last_response_ms,
                session.last_latency_ms,
                session.latency.min_ms,
                truncate_mean(session.latency.avg_ms),
                session.latency.max_ms
            )
            .expect("writing to a String cannot fail");
        }
        line!(out, ")");
    }
    line!(out, "");
    out
}

/// Returns the connection's `interestOps` bits, as in Java NIO: 1 for reading and 4 for writing.
pub(super) fn interest_ops(connection: &ConnectionStatus) -> u8 {
    u8::from(connection.reading) + 4 * u8::from(connection.writing)
}

/// Formats the brief description of a connection, without the closing parenthesis.
fn brief_connection(connection: &ConnectionStatus) -> impl Display {
    fmt::from_fn(|out| {
        write!(
            out,
            "/{}[{}](queued={},recved={},sent={}",
            JavaAddress(connection.peer),
            interest_ops(connection),
            connection.queued,
            connection.received,
            connection.sent
        )
    })
}

/// Truncates a mean to an integer, like Java's integer division.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "truncation is intended, and a mean of durations is not negative"
)]
pub(super) fn truncate_mean(mean: f64) -> u64 {
    mean as u64
}

/// Returns the abbreviation that Apache's `FinalRequestProcessor` uses for an operation.
pub(super) fn op_abbreviation(op: OpCode) -> &'static str {
    match op {
        OpCode::Create | OpCode::Create2 | OpCode::CreateTtl | OpCode::CreateContainer => "CREA",
        OpCode::Delete | OpCode::DeleteContainer => "DELE",
        OpCode::Exists => "EXIS",
        OpCode::GetData => "GETD",
        OpCode::SetData => "SETD",
        OpCode::GetAcl => "GETA",
        OpCode::SetAcl => "SETA",
        OpCode::GetChildren | OpCode::GetChildren2 => "GETC",
        OpCode::Sync => "SYNC",
        OpCode::Ping => "PING",
        OpCode::Check => "CHEC",
        OpCode::Multi => "MULT",
        OpCode::MultiRead => "MLTR",
        OpCode::Reconfig => "RECO",
        OpCode::CheckWatches => "CHKW",
        OpCode::RemoveWatches => "REMW",
        OpCode::SetWatches => "SETW",
        OpCode::SetWatches2 => "STW2",
        OpCode::AddWatch => "ADDW",
        OpCode::GetEphemerals => "GETE",
        OpCode::GetAllChildrenNumber => "GETACN",
        OpCode::WhoAmI => "HOMI",
        OpCode::CreateSession => "SESS",
        OpCode::CloseSession => "CLOS",
        OpCode::Auth | OpCode::Sasl | OpCode::Error => "NA",
    }
}

fn environment(status: &Status) -> String {
    let mut out = String::new();
    line!(out, "Environment:");
    line!(out, "zookeeper.version={VERSION}, built on {BUILT_ON}");
    for (key, value) in &status.environment {
        line!(out, "{key}={value}");
    }
    out
}

fn configuration(status: &Status, config: &Config) -> String {
    let mut out = String::new();
    let backlog = config.client_port_listen_backlog.map_or(-1, i64::from);
    line!(
        out,
        "clientPort={}",
        config.client_port.map_or(-1, i32::from)
    );
    let secure = config.tls.client_port.map_or(-1, i32::from);
    line!(out, "secureClientPort={secure}");
    line!(
        out,
        "dataDir={}",
        config.data_dir.join("version-2").display()
    );
    line!(out, "dataDirSize={}", status.data_dir_bytes);
    line!(
        out,
        "dataLogDir={}",
        config.data_log_dir.join("version-2").display()
    );
    line!(out, "dataLogSize={}", status.data_log_dir_bytes);
    line!(out, "tickTime={}", config.tick_time_ms);
    line!(out, "maxClientCnxns={}", config.max_client_cnxns);
    line!(out, "minSessionTimeout={}", config.min_session_timeout_ms);
    line!(out, "maxSessionTimeout={}", config.max_session_timeout_ms);
    line!(out, "clientPortListenBacklog={backlog}");
    line!(out, "serverId={}", config.my_id.map_or(0, |id| id.0));

    if config.is_distributed() {
        line!(out, "initLimit={}", config.init_limit);
        line!(out, "syncLimit={}", config.sync_limit);
        line!(out, "electionAlg=3");
        // A server that has been removed or has not joined yet is not in the member list.
        if let Some(me) = config.my_spec() {
            line!(out, "electionPort={}", me.first_address().election_port);
            line!(out, "quorumPort={}", me.first_address().quorum_port);
            line!(
                out,
                "peerType={}",
                u8::from(me.role == LearnerType::Observer)
            );
        }
        line!(out, "membership: ");
        out.push_str(&config.servers.canonical_text());
    }
    out
}

fn watches_by_path(status: &Status) -> String {
    let mut watched = Vec::from_iter(status.watched.by_path());
    watched.sort_by_key(|(path, _)| *path);

    let mut out = String::new();
    // A session usually watches many paths, and copying its line is faster than formatting it.
    let mut session_lines: HashMap<SessionId, Range<usize>> = HashMap::new();
    for (path, sessions) in watched {
        out.extend([path, "\n"]);
        for session in sessions {
            if let Some(line) = session_lines.get(&session) {
                out.extend_from_within(line.clone());
            } else {
                let start = out.len();
                line!(out, "\t{session}");
                session_lines.insert(session, start..out.len());
            }
        }
    }
    line!(out, "");
    out
}

fn watches_by_session(status: &Status) -> String {
    let mut watched = status.watched.by_session();
    watched.sort();

    let mut out = String::new();
    write_paths_by_session(&mut out, &watched, "");
    line!(out, "");
    out
}

/// Writes each session and `suffix` on a line, followed by the session's paths.
fn write_paths_by_session(out: &mut String, pairs: &[(SessionId, &str)], suffix: &str) {
    for group in pairs.chunk_by(is_same_session) {
        line!(out, "{}{suffix}", group[0].0);
        for (_, path) in group {
            out.extend(["\t", path, "\n"]);
        }
    }
}

fn is_same_session(left: &(SessionId, &str), right: &(SessionId, &str)) -> bool {
    left.0 == right.0
}

fn dump(status: &Status) -> String {
    let mut out = String::new();
    line!(out, "SessionTracker dump:");
    let expiries: Option<Vec<(i64, SessionId)>> = status
        .sessions
        .iter()
        .map(|session| Some((session.expires_wall_ms?, session.id)))
        .collect();
    match expiries {
        Some(expiries) => write_expiry_groups(&mut out, "Session", expiries),
        None => {
            line!(out, "Global Sessions({}):", status.sessions.len());
            for session in &status.sessions {
                line!(out, "{}\t{}ms", session.id, session.timeout_ms);
            }
        }
    }

    line!(out, "ephemeral nodes dump:");
    let ephemerals = status.ephemerals.by_session();
    let owner_count = ephemerals.chunk_by(is_same_session).count();
    line!(out, "Sessions with Ephemerals ({owner_count}):");
    write_paths_by_session(&mut out, &ephemerals, ":");

    line!(out, "Connections dump:");
    let connections = status.connections.iter().map(|connection| {
        let session = connection
            .session
            .as_ref()
            .map_or(SessionId::NONE, |session| session.id);
        let address = JavaAddress(connection.peer);
        let text = fmt::from_fn(move |out| write!(out, "ip: /{address} sessionId: {session}"));
        (connection.expires_wall_ms, text)
    });
    write_expiry_groups(&mut out, "Connections", connections.collect());
    out
}

/// Writes sessions or connections, grouped by expiry time.
fn write_expiry_groups(out: &mut String, title: &str, mut entries: Vec<(i64, impl Display)>) {
    entries.sort_by_key(|(wall_ms, _)| *wall_ms);
    let groups = Vec::from_iter(entries.chunk_by(|left, right| left.0 == right.0));
    line!(out, "{title} Sets ({})/({}):", groups.len(), entries.len());
    for group in groups {
        let date = java_format::format_date(group[0].0);
        line!(out, "{} expire at {date}:", group.len());
        for (_, text) in group {
            line!(out, "\t{text}");
        }
    }
}

fn hash(status: &Status) -> String {
    let mut out = String::new();
    for (zxid, digest) in &status.digests {
        line!(out, "{:x}: {digest}", zxid.0);
    }
    out
}
