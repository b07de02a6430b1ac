//! `zklab cli`: runs `zkd cli` on the lab's servers.
//!
//! The forms in [`ClientCli`] have an output and JSON fields that differ from zkCli's, and
//! need no zkd. This file runs those itself, with the third-party `zookeeper-client` crate.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use clap::Parser;
use serde_json::json;
use zkd_proto::ids::Zxid;
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_ensemble::cluster::select;
use zklab_ensemble::node::{ServerKind, private_files};
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_scenario::shell_path;
use zookeeper_client::{Acls, Client, CreateMode, CreateOptions, Error, Stat};

use super::{Context, delete_all};
use crate::cli::{CliArgs, ClientCli, ClientCommand, guide};

/// Timeout for opening the session, and separately for the command.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for closing the session. The command has its result by then.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The options of `zkd cli` that make it use TLS.
const TLS_OPTIONS: [&str; 3] = ["tls", "ca", "cert"];

pub(super) fn run(context: &mut Context, args: CliArgs) -> Result<Exit, LabError> {
    let mut arguments = take_global_options(context, args.words);
    if let Some(first) = arguments.first_mut() {
        *first = select::expand_numbers(first);
    }
    let has_node = (arguments.get(..1))
        .is_some_and(|first| select::split(first).all(select::is_node_selector));
    let node = has_node.then(|| arguments.remove(0));

    if arguments.is_empty() {
        let error = zkd_cli(context, &find_servers(context, node)?.1)?.exec();
        return Err(error).doing(|| "failed to run `zkd cli`".to_owned());
    }
    let inner = match ClientCli::try_parse_from(&arguments) {
        // The third-party client cannot authenticate with SASL.
        Ok(_) if sasl_user(context).is_some() => return forward(context, node, &arguments),
        Ok(inner) => inner,
        Err(help) if !help.use_stderr() && arguments[0] != "help" => help.exit(),
        Err(_) => return forward(context, node, &arguments),
    };

    let (info, cluster) = find_servers(context, node)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "cannot start a client".to_owned())?;
    runtime.block_on(async {
        // Makes the client send `create`, which every release has, instead of `create2`.
        let connector = Client::connector()
            .with_server_version(3, 4, 0)
            .with_session_timeout(Duration::from_secs(10))
            .with_connection_timeout(TIMEOUT)
            .with_fail_eagerly();
        let connector = (shell_identities(context).iter())
            .fold(connector, |connector, (scheme, auth)| {
                connector.with_auth(scheme, auth.as_bytes())
            });
        let client = match tokio::time::timeout(TIMEOUT, connector.connect(&cluster)).await {
            Ok(Ok(client)) => client,
            Ok(Err(error)) => return Err(no_session_error(&info, &cluster, &error.to_string())),
            Err(_) => return Err(no_session_error(&info, &cluster, "no response within 5 s")),
        };

        let done = tokio::time::timeout(TIMEOUT, execute(context, &client, inner.command)).await;
        let result = done.unwrap_or_else(|_| Err(no_response_error("timed out after 5 s")));
        // A session that is not closed expires later, which adds a transaction at a random time.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, close(client)).await;
        result.map(|()| Exit::Ok)
    })
}

/// Applies the options of zklab that follow the client's command, and returns the other words.
fn take_global_options(context: &mut Context, words: Vec<String>) -> Vec<String> {
    let (mut words, mut others) = (words.into_iter(), Vec::new());
    while let Some(word) = words.next() {
        match word.as_str() {
            "--json" => context.out.json = true,
            "-q" | "--quiet" => context.out.quiet = true,
            "-L" | "--lab" => match words.next() {
                Some(lab) => context.lab = lab,
                None => others.push(word),
            },
            "--" => others.extend([word].into_iter().chain(&mut words)),
            _ => others.push(word),
        }
    }
    others
}

/// Returns the lab, and the connection string of the selected nodes.
fn find_servers(context: &Context, node: Option<String>) -> Result<(LabInfo, String), LabError> {
    let info: LabInfo = context.request_supervisor(&Request::Info)?;
    let chosen = context.select_nodes(&info, &Vec::from_iter(node))?;
    let addresses: Vec<&str> = chosen.iter().map(|node| node.addr.as_str()).collect();
    let cluster = addresses.join(",");
    Ok((info, cluster))
}

fn zkd_cli(context: &Context, cluster: &str) -> Result<Command, LabError> {
    let Ok(ServerKind::Zkd(zkd)) = ServerKind::find(None) else {
        return Err(LabError::usage(
            "the shell and the commands of zkCli need zkd, next to zklab or on the PATH",
        )
        .hint("install zkd, or use a command that `zklab cli --help` lists"));
    };
    let mut command = Command::new(zkd);
    command.arg("cli");
    if !cluster.is_empty() {
        command.args(["-server", cluster]);
        add_sasl_login(context, &mut command)?;

        // Unlike an option, the variable does not appear in the process list.
        let identities = shell_identities(context).into_iter();
        let lines = Vec::from_iter(identities.map(|(scheme, auth)| format!("{scheme}:{auth}")));
        if !lines.is_empty() && std::env::var_os("ZKD_AUTH").is_none() {
            command.env("ZKD_AUTH", lines.join("\n"));
        }
    }
    Ok(command)
}

/// Returns the scheme and the credentials of each identity that the user's commands run with.
fn shell_identities(context: &Context) -> Vec<(String, String)> {
    let login = super::lab_login(&context.lab).unwrap_or_default();
    login.credentials().shell_identities
}

/// Returns the user name and password of the lab's own clients, if the servers require SASL.
fn sasl_user(context: &Context) -> Option<(String, String)> {
    super::lab_login(&context.lab).ok()?.credentials().sasl
}

/// Makes `zkd cli` log in as [`sasl_user`]. The user's own `-jaas` and flags take precedence.
fn add_sasl_login(context: &Context, command: &mut Command) -> Result<(), LabError> {
    let Some((user, password)) = sasl_user(context) else {
        return Ok(());
    };

    let flags = ["CLIENT_JVMFLAGS", "JVMFLAGS"]
        .into_iter()
        .flat_map(std::env::var);
    let is_own_login = |word: String| {
        let name = word.split('=').next().unwrap_or_default();
        word.contains("java.security.auth.login.config=")
            || name.starts_with('-') && name.trim_start_matches('-') == "jaas"
    };
    if std::env::args().chain(flags).any(is_own_login) {
        return Ok(());
    }

    let escape = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"");
    let text = format!(
        "Client {{ org.apache.zookeeper.server.auth.DigestLoginModule required \
         username=\"{}\" password=\"{}\"; }};\n",
        escape(&user),
        escape(&password)
    );

    // Another `zklab cli` may be reading the file.
    let socket = RuntimeDir::open()?.lab_dir(&context.lab)?.socket();
    let file = socket.with_file_name("cli.jaas");
    let tmp = file.with_extension(std::process::id().to_string());
    private_files::write(&tmp, text)
        .and_then(|()| std::fs::rename(&tmp, &file))
        .doing(|| format!("cannot write {}", file.display()))?;

    command.arg("-jaas").arg(file);
    Ok(())
}

/// Returns `zkd cli` for the TLS ports, with the lab's files unless `arguments` name others. Without
/// such ports, the plaintext ports may accept TLS too.
fn secure_zkd_cli(
    context: &Context,
    node: Option<String>,
    arguments: &[String],
) -> Result<Command, LabError> {
    let info: LabInfo = context.request_supervisor(&Request::Info)?;
    let chosen = context.select_nodes(&info, &Vec::from_iter(node))?;
    let addresses = chosen
        .iter()
        .map(|node| node.secure_addr.as_ref().unwrap_or(&node.addr));
    let mut command = zkd_cli(context, &Vec::from_iter(addresses.cloned()).join(","))?;

    let files = info.tls_files.iter();
    for (name, file) in files.flat_map(|files| [("ca", &files.ca), ("cert", &files.cert)]) {
        if arguments
            .iter()
            .all(|word| word.trim_start_matches('-') != name)
        {
            command.arg(format!("-{name}")).arg(file);
        }
    }
    Ok(command)
}

/// Runs a command in `zkd cli`, and converts its exit code to zklab's.
fn forward(
    context: &Context,
    node: Option<String>,
    arguments: &[String],
) -> Result<Exit, LabError> {
    let has_server = arguments
        .iter()
        .any(|word| word == "-server" || word == "--server");
    let is_help = arguments.first().is_some_and(|word| word == "help");
    let mut options = arguments.iter().map(|word| word.trim_start_matches('-'));
    let has_tls = arguments[0].starts_with('-') && options.any(|word| TLS_OPTIONS.contains(&word));
    let mut command = match node {
        None if has_server || is_help => zkd_cli(context, "")?,
        node if has_tls => secure_zkd_cli(context, node, arguments)?,
        node => zkd_cli(context, &find_servers(context, node)?.1)?,
    };

    let out = &context.out;
    command
        .args(arguments)
        .stdin(Stdio::inherit())
        .stderr(Stdio::inherit());
    if !out.json && !out.quiet {
        command.stdout(Stdio::inherit());
    }
    let output = command
        .output()
        .doing(|| "failed to run `zkd cli`".to_owned())?;

    let exit = match output.status.code() {
        Some(0) => Exit::Ok,
        Some(2 | 127) => Exit::Usage,
        // For zklab, exit code 1 would mean a bug in the server.
        _ => Exit::Missed,
    };
    let text = String::from_utf8_lossy(&output.stdout);
    out.json(&json!({ "v": 1, "cmd": "cli", "output": text, "exit": exit }));

    let needs_session = |word: &String| {
        ["-e", "--ephemeral", "-w", "--watch", "addWatch", "addauth"].contains(&word.as_str())
    };
    if exit == Exit::Usage {
        let verb = arguments[0].as_str();
        let has_examples = ["create", "set", "delete", "ruok", "srvr", "mntr"].contains(&verb);
        let topic = if has_examples { verb } else { "cli" };
        out.stderr_line(&guide::format_examples(topic));
    } else if has_server && output.status.code() == Some(4) {
        out.stderr_line("hint: -server takes an address; to use a node, run `zklab cli n2 ls /`");
    } else if exit == Exit::Ok && !is_help && arguments.iter().any(needs_session) {
        out.stderr_line(
            "note: the session has ended, with its ephemeral znodes, watches and credentials; \
             `zklab cli` without a command keeps one open",
        );
    }
    Ok(exit)
}

async fn close(client: Client) {
    let mut states = client.state_watcher();
    // Dropping the last handle sends the request.
    drop(client);
    while !states.state().is_terminated() {
        states.changed().await;
    }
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
    client: &Client,
    command: ClientCommand,
) -> Result<(), LabError> {
    match command {
        ClientCommand::Ls { path } => ls(context, client, &path).await,
        ClientCommand::Get { path } => get(context, client, &path).await,
        ClientCommand::Stat { path } => stat(context, client, &path).await,
        ClientCommand::Set {
            path,
            data,
            version,
        } => {
            let stat = client
                .set_data(&path, data.as_bytes(), version)
                .await
                .map_err(|error| request_error(&path, &error))?;
            let text = format!("{path} version {}, zxid {}", stat.version, Zxid(stat.mzxid));
            print_result(context, "set", &path, Some(&stat), &text);
            Ok(())
        }
        ClientCommand::Create {
            path,
            data,
            sequential,
            container,
            ttl,
        } => {
            let mode = match (sequential, container) {
                (true, _) => CreateMode::PersistentSequential,
                (_, true) => CreateMode::Container,
                _ => CreateMode::Persistent,
            };
            let mut options = mode.with_acls(Acls::anyone_all());
            if let Some(ttl) = ttl {
                options = options.with_ttl(ttl);
            }
            create(context, client, &path, &data, &options, sequential).await
        }
        ClientCommand::Delete {
            path,
            version,
            recursive,
        } => delete(context, client, &path, version, recursive).await,
    }
}

async fn create(
    context: &Context,
    client: &Client,
    path: &str,
    data: &str,
    options: &CreateOptions<'_>,
    is_sequential: bool,
) -> Result<(), LabError> {
    let created = client.create(path, data.as_bytes(), options).await;
    let (_, sequence) = created.map_err(|error| create_error(path, &error))?;
    let path = match is_sequential {
        true => format!("{path}{sequence}"),
        false => path.to_owned(),
    };
    // The response to `create` has no stat. The znode was created even if this read fails.
    let stat = client.check_stat(&path).await.ok().flatten();
    let text = match &stat {
        Some(stat) => format!("{path} created, zxid {}", Zxid(stat.czxid)),
        None => format!("{path} created"),
    };
    print_result(context, "create", &path, stat.as_ref(), &text);
    Ok(())
}

async fn delete(
    context: &Context,
    client: &Client,
    path: &str,
    version: Option<i32>,
    recursive: bool,
) -> Result<(), LabError> {
    if recursive && (path == "/" || path == "/zookeeper") {
        return Err(LabError::usage(format!(
            "{path} is reserved for the servers"
        )));
    }
    let deleted = if recursive {
        delete_all::delete_tree(client, path).await
    } else {
        client.delete(path, version).await.map(|()| 1)
    };
    let text = match deleted.map_err(|error| request_error(path, &error))? {
        1 => format!("{path} deleted"),
        count => format!("{path} deleted, {count} znodes"),
    };
    print_result(context, "delete", path, None, &text);
    Ok(())
}

async fn ls(context: &Context, client: &Client, path: &str) -> Result<(), LabError> {
    let names = client.list_children(path).await;
    let mut names = names.map_err(|error| request_error(path, &error))?;
    names.sort();
    let value = json!({ "v": 1, "cmd": "ls", "path": path, "children": names });
    context.out.json(&value);
    for name in names {
        context.out.line(&name);
    }
    Ok(())
}

async fn get(context: &Context, client: &Client, path: &str) -> Result<(), LabError> {
    let got = client.get_data(path).await;
    let (data, stat) = got.map_err(|error| request_error(path, &error))?;
    let text = String::from_utf8_lossy(&data);
    let stat = stat_json(&stat);
    let value = json!({ "v": 1, "cmd": "get", "path": path, "data": text, "stat": stat });
    context.out.json(&value);
    if !context.out.json {
        context.out.raw(&data);
        context.out.raw(b"\n");
    }
    Ok(())
}

async fn stat(context: &Context, client: &Client, path: &str) -> Result<(), LabError> {
    let found = client.check_stat(path).await;
    let found = found.map_err(|error| request_error(path, &error))?;
    let stat = found.ok_or_else(|| request_error(path, &Error::NoNode))?;
    let value = json!({ "v": 1, "cmd": "stat", "path": path, "stat": stat_json(&stat) });
    context.out.json(&value);
    show_stat(context, &stat);
    Ok(())
}

fn print_result(context: &Context, cmd: &str, path: &str, stat: Option<&Stat>, text: &str) {
    let mut value = json!({ "v": 1, "cmd": cmd, "path": path });
    if let Some(stat) = stat {
        value["stat"] = stat_json(stat);
    }
    context.out.json(&value);
    context.out.line(text);
}

fn request_error(path: &str, error: &Error) -> LabError {
    let missed = |text: &str| LabError::new(Exit::Missed, format!("{path} {text}"));
    let quoted = shell_path(path);
    match error {
        Error::NoNode => missed("does not exist"),
        Error::NodeExists => missed("already exists"),
        Error::BadVersion => missed("has a different version").hint(format!(
            "`zklab cli stat {quoted}` shows the current version"
        )),
        Error::NotEmpty => {
            missed("has children").hint(format!("`zklab cli delete -r {quoted}` deletes them too"))
        }
        Error::NoAuth => missed("is protected by an ACL that denies this operation"),
        // `Custom` is a timeout or an error of the connection.
        Error::ConnectionLoss | Error::Custom(_) => no_response_error(&error.to_string()),
        Error::BadArguments(_) => LabError::usage(format!("{path}: {error}")),
        _ => missed(&format!("could not be accessed: {error}")),
    }
}

/// Converts the error of a `create`. Here `NoNode` means that the parent is missing.
fn create_error(path: &str, error: &Error) -> LabError {
    let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
    match error {
        Error::NoNode => LabError::new(
            Exit::Missed,
            format!("{path} cannot be created: {parent} does not exist"),
        )
        .hint(format!(
            "create the parent first: zklab cli create {}",
            shell_path(parent)
        )),
        Error::NoChildrenForEphemerals => LabError::new(
            Exit::Missed,
            format!("{path} cannot be created: {parent} is ephemeral"),
        ),
        Error::Unimplemented => request_error(path, error).hint(
            "--container needs ZooKeeper 3.5 or newer, and --ttl also needs extendedTypesEnabled",
        ),
        _ => request_error(path, error),
    }
}

fn stat_json(stat: &Stat) -> serde_json::Value {
    json!({
        "czxid": Zxid(stat.czxid).to_string(),
        "mzxid": Zxid(stat.mzxid).to_string(),
        "pzxid": Zxid(stat.pzxid).to_string(),
        "ctime": stat.ctime,
        "mtime": stat.mtime,
        "version": stat.version,
        "cversion": stat.cversion,
        "aversion": stat.aversion,
        "ephemeral_owner": format!("0x{:x}", stat.ephemeral_owner),
        "data_length": stat.data_length,
        "num_children": stat.num_children,
    })
}

fn show_stat(context: &Context, stat: &Stat) {
    let rows = [
        ("cZxid", Zxid(stat.czxid).to_string()),
        ("ctime", stat.ctime.to_string()),
        ("mZxid", Zxid(stat.mzxid).to_string()),
        ("mtime", stat.mtime.to_string()),
        ("pZxid", Zxid(stat.pzxid).to_string()),
        ("cversion", stat.cversion.to_string()),
        ("dataVersion", stat.version.to_string()),
        ("aclVersion", stat.aversion.to_string()),
        ("ephemeralOwner", format!("0x{:x}", stat.ephemeral_owner)),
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
        let failure = create_error("/a/b", &Error::NoNode);
        assert_eq!(failure.cause, "/a/b cannot be created: /a does not exist");
        assert_eq!(
            failure.hint.unwrap(),
            "create the parent first: zklab cli create /a"
        );
        assert_eq!(
            request_error("/a", &Error::NoNode).cause,
            "/a does not exist"
        );
    }
}
