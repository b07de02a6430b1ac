//! The six commands that `zklab cli` runs itself: `ls`, `get`, `stat`, `set`, `create` and `delete`.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::timeout;
use zkd_proto::error::ErrorCode;
use zkd_proto::jute::{Reader, Record};
use zkd_proto::record::data::{Acl, Stat};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{CreateRequest, SetDataRequest};
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_ensemble::supervisor::protocol::LabInfo;
use zklab_net::probe::login::Credentials;
use zklab_net::probe::readiness::first_success;
use zklab_net::probe::session::{Session, SessionError};
use zklab_scenario::shell_path;

use super::args::ClientCommand;
use super::delete_all;
use crate::context::Context;

/// Timeout for opening the session, and separately for the command.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for closing the session. The command has its result by then.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Requested session timeout. It exceeds [`TIMEOUT`], because the session sends no pings.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
/// Time to wait for a server before also trying the next one.
const NEXT_SERVER_DELAY: Duration = Duration::from_secs(1);
/// Longest TTL, whose milliseconds fit into the 40 bits that a znode has for them.
const TTL_MAX: Duration = Duration::from_millis((1 << 40) - 1);

/// Runs `command` on the first server of the connection string `cluster` that accepts a session.
pub(crate) fn run(
    context: &Context,
    info: &LabInfo,
    cluster: &str,
    credentials: &Credentials,
    command: ClientCommand,
) -> Result<(), LabError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "cannot start a client".to_owned())?;
    runtime.block_on(async {
        let opened = timeout(TIMEOUT, open_session(cluster, credentials)).await;
        let opened = opened.unwrap_or_else(|_| Err("no response within 5 s".to_owned()));
        let mut session = opened.map_err(|why| no_session_error(info, cluster, &why))?;

        let done = timeout(TIMEOUT, execute(context, &mut session, command)).await;
        let result = done.unwrap_or_else(|_| Err(no_response_error("timed out after 5 s")));

        // A session that is not closed expires later, which adds a transaction at a random time.
        let _ = timeout(CLOSE_TIMEOUT, session.close()).await;
        result
    })
}

/// Returns an authenticated session, or else the reason of the last failure.
async fn open_session(cluster: &str, credentials: &Credentials) -> Result<Session, String> {
    let addresses = cluster.split(',').flat_map(str::parse::<SocketAddr>);
    let attempts = addresses.map(|address| {
        let credentials = credentials.clone();
        async move {
            // The caller's timeout ends each wait first.
            let mut session = Session::of_workload(SESSION_TIMEOUT, TIMEOUT * 2);
            session.connect(TcpStream::connect(address)).await?;
            credentials.authenticate(&mut session).await?;
            Ok::<_, SessionError>(session)
        }
    });

    let opened = first_success(attempts.collect(), NEXT_SERVER_DELAY).await;
    opened.map_err(|errors| match errors.last() {
        Some(SessionError::Broken(cause)) => cause.to_string(),
        Some(error) => error.to_string(),
        None => "no node is selected".to_owned(),
    })
}

fn no_session_error(info: &LabInfo, cluster: &str, why: &str) -> LabError {
    let running = info.nodes.iter().filter(|node| node.running).count();
    LabError::new(
        Exit::Missed,
        format!(
            "no server of {cluster} accepts a session ({why}); {running} of {} nodes are running",
            info.nodes.len()
        ),
    )
    .hint(
        "`zklab status` shows whether there is a quorum; `zklab start all` starts the nodes \
        that are down",
    )
}

fn no_response_error(why: &str) -> LabError {
    let cause = format!("the outcome is unknown: a write may or may not be applied ({why})");
    LabError::new(Exit::Missed, cause).hint("`zklab status` shows the quorum and the active faults")
}

async fn execute(
    context: &Context,
    session: &mut Session,
    command: ClientCommand,
) -> Result<(), LabError> {
    validate(&command)?;
    match command {
        ClientCommand::Ls { path } => ls(context, session, &path).await,
        ClientCommand::Get { path } => get(context, session, &path).await,
        ClientCommand::Stat { path } => stat(context, session, &path).await,
        ClientCommand::Set {
            path,
            data,
            version,
        } => {
            let request = SetDataRequest {
                path,
                data: Some(data.into()),
                version: version.unwrap_or(-1),
            };
            set(context, session, &request).await
        }
        ClientCommand::Create {
            path,
            data,
            sequential,
            container,
            ttl,
        } => {
            let (op, flags) = create_mode(sequential, container, ttl.is_some());
            let request = CreateRequest {
                path,
                data: Some(data.into()),
                acl: Some(Acl::open()),
                flags,
            };
            create(context, session, op, &request, ttl).await
        }
        ClientCommand::Delete {
            path,
            version,
            recursive,
        } => delete(context, session, &path, version, recursive).await,
    }
}

/// Rejects the arguments for which a server would return a misleading error, or none.
fn validate(command: &ClientCommand) -> Result<(), LabError> {
    let (path, is_prefix, ttl) = match command {
        ClientCommand::Create {
            path,
            sequential,
            ttl,
            ..
        } => (path, *sequential, *ttl),
        ClientCommand::Ls { path }
        | ClientCommand::Get { path }
        | ClientCommand::Stat { path }
        | ClientCommand::Set { path, .. }
        | ClientCommand::Delete { path, .. } => (path, false, None),
    };

    // The server appends a number to the path of a sequential znode.
    let full_path = format!("{path}{}", if is_prefix { "0" } else { "" });
    let problem = if path.is_empty() {
        "path cannot be empty"
    } else if !path.starts_with('/') {
        "path must start with '/'"
    } else if full_path.len() > 1 && full_path.ends_with('/') {
        "path must not end with '/'"
    } else if full_path == "/" && matches!(command, ClientCommand::Create { .. }) {
        "the root cannot be created"
    } else if path.contains("//") {
        "empty node is not allowed in path"
    } else if !zkd_proto::path::is_valid(&full_path) {
        "path has a relative component or an unsupported character"
    } else if ttl.is_some_and(|ttl| ttl.is_zero()) {
        "ttl is zero"
    } else if ttl.is_some_and(|ttl| ttl > TTL_MAX) {
        "ttl is longer than the 12725 days that a server can store"
    } else {
        return Ok(());
    };
    Err(LabError::usage(format!("{path}: bad arguments: {problem}")))
}

/// Returns the opcode and the flags of a create. A plain znode uses `create`, which every release
/// has, instead of `create2`.
fn create_mode(is_sequential: bool, is_container: bool, has_ttl: bool) -> (OpCode, i32) {
    match (is_sequential, has_ttl) {
        _ if is_container => (OpCode::CreateContainer, 4),
        (false, false) => (OpCode::Create, 0),
        (true, false) => (OpCode::Create, 2),
        (false, true) => (OpCode::CreateTtl, 5),
        (true, true) => (OpCode::CreateTtl, 6),
    }
}

async fn set(
    context: &Context,
    session: &mut Session,
    request: &SetDataRequest,
) -> Result<(), LabError> {
    let path = &request.path;
    let changed = session
        .call(OpCode::SetData, |out| request.encode(out))
        .await;
    let changed = changed.and_then(|response| Ok(response.decode::<Stat>()?));
    let stat = changed.map_err(|error| request_error(path, &error))?;

    let text = format!("{path} version {}, zxid {}", stat.version, stat.mzxid);
    print_result(context, "set", path, Some(&stat), &text);
    Ok(())
}

async fn create(
    context: &Context,
    session: &mut Session,
    op: OpCode,
    request: &CreateRequest,
    ttl: Option<Duration>,
) -> Result<(), LabError> {
    let created = session.call(op, |out| {
        request.encode(out);
        if let Some(ttl) = ttl {
            out.long(i64::try_from(ttl.as_millis().max(1)).unwrap_or(i64::MAX));
        }
    });
    let created = created.await;
    let created = created.and_then(|response| Ok(Reader::new(&response.body).string("path")?));
    let path = created.map_err(|error| create_error(&request.path, &error))?;

    // The response to `create` has no stat. The znode was created even if this read fails.
    let stat = read_stat(session, &path).await.ok();
    let text = match &stat {
        Some(stat) => format!("{path} created, zxid {}", stat.czxid),
        None => format!("{path} created"),
    };
    print_result(context, "create", &path, stat.as_ref(), &text);
    Ok(())
}

async fn delete(
    context: &Context,
    session: &mut Session,
    path: &str,
    version: Option<i32>,
    recursive: bool,
) -> Result<(), LabError> {
    if path == "/" || (recursive && path == "/zookeeper") {
        return Err(LabError::usage(format!(
            "{path} is reserved for the servers"
        )));
    }
    let deleted = if recursive {
        delete_all::delete_tree(session, path).await
    } else {
        session
            .delete(path, version.unwrap_or(-1))
            .await
            .map(|()| 1)
    };
    let text = match deleted.map_err(|error| request_error(path, &error))? {
        1 => format!("{path} deleted"),
        count => format!("{path} deleted, {count} znodes"),
    };
    print_result(context, "delete", path, None, &text);
    Ok(())
}

async fn ls(context: &Context, session: &mut Session, path: &str) -> Result<(), LabError> {
    let names = session.children(path).await;
    let (_, mut names) = names.map_err(|error| request_error(path, &error))?;
    names.sort();
    let value = json!({ "v": 1, "cmd": "ls", "path": path, "children": names });
    context.out.json(&value);
    for name in names {
        context.out.line(&name);
    }
    Ok(())
}

async fn get(context: &Context, session: &mut Session, path: &str) -> Result<(), LabError> {
    let got = session.get(path).await;
    let found = got.map_err(|error| request_error(path, &error))?;
    let data = found.data.unwrap_or_default();
    let text = String::from_utf8_lossy(&data);
    let stat = stat_json(&found.stat);
    let value = json!({ "v": 1, "cmd": "get", "path": path, "data": text, "stat": stat });
    context.out.json(&value);
    if !context.out.json {
        context.out.raw(&data);
        context.out.raw(b"\n");
    }
    Ok(())
}

async fn stat(context: &Context, session: &mut Session, path: &str) -> Result<(), LabError> {
    let found = read_stat(session, path).await;
    let stat = found.map_err(|error| request_error(path, &error))?;
    let value = json!({ "v": 1, "cmd": "stat", "path": path, "stat": stat_json(&stat) });
    context.out.json(&value);
    show_stat(context, &stat);
    Ok(())
}

async fn read_stat(session: &mut Session, path: &str) -> Result<Stat, SessionError> {
    Ok(session.read(OpCode::Exists, path).await?.decode()?)
}

fn print_result(context: &Context, cmd: &str, path: &str, stat: Option<&Stat>, text: &str) {
    let mut value = json!({ "v": 1, "cmd": cmd, "path": path });
    if let Some(stat) = stat {
        value["stat"] = stat_json(stat);
    }
    context.out.json(&value);
    context.out.line(text);
}

fn request_error(path: &str, error: &SessionError) -> LabError {
    let code = match error {
        SessionError::Refused(code) => ErrorCode::from_code(*code),
        SessionError::Expired => None,
        SessionError::Broken(_) | SessionError::Silent | SessionError::Garbled(_) => {
            return no_response_error(&error.to_string());
        }
    };

    let missed = |text: &str| LabError::new(Exit::Missed, format!("{path} {text}"));
    let quoted = shell_path(path);
    match code {
        Some(ErrorCode::NoNode) => missed("does not exist"),
        Some(ErrorCode::NodeExists) => missed("already exists"),
        Some(ErrorCode::BadVersion) => missed("has a different version").hint(format!(
            "`zklab cli stat {quoted}` shows the current version"
        )),
        Some(ErrorCode::NotEmpty) => {
            missed("has children").hint(format!("`zklab cli delete -r {quoted}` deletes them too"))
        }
        Some(ErrorCode::NoAuth) => missed("is protected by an ACL that denies this operation"),
        Some(ErrorCode::BadArguments) => LabError::usage(format!("{path}: {error}")),
        Some(ErrorCode::Unimplemented) => missed("could not be accessed: unimplemented operation"),
        _ => missed(&format!("could not be accessed: {error}")),
    }
}

/// Converts the error of a `create`. Here `NoNode` means that the parent is missing.
fn create_error(path: &str, error: &SessionError) -> LabError {
    let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
    let SessionError::Refused(code) = error else {
        return request_error(path, error);
    };

    match ErrorCode::from_code(*code) {
        Some(ErrorCode::NoNode) => LabError::new(
            Exit::Missed,
            format!("{path} cannot be created: {parent} does not exist"),
        )
        .hint(format!(
            "create the parent first: zklab cli create {}",
            shell_path(parent)
        )),
        Some(ErrorCode::NoChildrenForEphemerals) => LabError::new(
            Exit::Missed,
            format!("{path} cannot be created: {parent} is ephemeral"),
        ),
        Some(ErrorCode::Unimplemented) => request_error(path, error).hint(
            "--container needs ZooKeeper 3.5 or newer, and --ttl also needs extendedTypesEnabled",
        ),
        _ => request_error(path, error),
    }
}

fn stat_json(stat: &Stat) -> serde_json::Value {
    json!({
        "czxid": stat.czxid.to_string(),
        "mzxid": stat.mzxid.to_string(),
        "pzxid": stat.pzxid.to_string(),
        "ctime": stat.ctime,
        "mtime": stat.mtime,
        "version": stat.version,
        "cversion": stat.cversion,
        "aversion": stat.aversion,
        "ephemeral_owner": format!("0x{:x}", stat.ephemeral_owner.0),
        "data_length": stat.data_length,
        "num_children": stat.num_children,
    })
}

fn show_stat(context: &Context, stat: &Stat) {
    let rows = [
        ("cZxid", stat.czxid.to_string()),
        ("ctime", stat.ctime.to_string()),
        ("mZxid", stat.mzxid.to_string()),
        ("mtime", stat.mtime.to_string()),
        ("pZxid", stat.pzxid.to_string()),
        ("cversion", stat.cversion.to_string()),
        ("dataVersion", stat.version.to_string()),
        ("aclVersion", stat.aversion.to_string()),
        ("ephemeralOwner", format!("0x{:x}", stat.ephemeral_owner.0)),
        ("dataLength", stat.data_length.to_string()),
        ("numChildren", stat.num_children.to_string()),
    ];
    for (name, value) in rows {
        context.out.line(&format!("{name} = {value}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_parent_is_named() {
        let missing = SessionError::Refused(ErrorCode::NoNode.code());
        let failure = create_error("/a/b", &missing);
        assert_eq!(failure.cause, "/a/b cannot be created: /a does not exist");
        assert_eq!(
            failure.hint.unwrap(),
            "create the parent first: zklab cli create /a"
        );
        assert_eq!(request_error("/a", &missing).cause, "/a does not exist");
    }

    #[test]
    fn ttl_must_fit_into_a_znode() {
        let tick = Duration::from_millis(1);
        for (ttl, is_valid) in [
            (Duration::ZERO, false),
            (tick, true),
            (TTL_MAX, true),
            (TTL_MAX + tick, false),
        ] {
            let command = ClientCommand::Create {
                path: "/a".to_owned(),
                data: String::new(),
                sequential: false,
                container: false,
                ttl: Some(ttl),
            };
            assert_eq!(validate(&command).is_ok(), is_valid, "{ttl:?}");
        }
    }

    #[test]
    fn only_a_sequential_path_may_end_with_a_slash() {
        for (path, sequential, is_valid) in [
            ("/a", false, true),
            ("/", false, false),
            ("/", true, true),
            ("/a/", false, false),
            ("/a/", true, true),
            ("a", false, false),
            ("", true, false),
            ("/a//b", false, false),
            ("/a/../b", false, false),
        ] {
            let command = ClientCommand::Create {
                path: path.to_owned(),
                data: String::new(),
                sequential,
                container: false,
                ttl: None,
            };
            assert_eq!(validate(&command).is_ok(), is_valid, "{path}");
        }
    }
}
