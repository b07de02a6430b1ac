//! `zklab cli`: runs `zkd cli` on the lab's servers.
//!
//! The forms in [`ClientCli`] have an output and JSON fields that differ from zkCli's, and
//! need no zkd. `short_forms` runs those on a session of the lab.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use clap::Parser;
use serde_json::json;
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_ensemble::cluster::select;
use zklab_ensemble::node::{ServerKind, private_files};
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_net::probe::login::Credentials;

use super::args::{CliArgs, ClientCli};
use super::short_forms;
use crate::args::guide;
use crate::context::Context;

/// The options of `zkd cli` that make it use TLS.
const TLS_OPTIONS: [&str; 3] = ["tls", "ca", "cert"];

pub(crate) fn run(context: &mut Context, args: CliArgs) -> Result<Exit, LabError> {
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
        // Only `zkd cli` reads the user's own JAAS file.
        Ok(_) if has_own_login() && shell_credentials(context).sasl.is_some() => {
            return forward(context, node, &arguments);
        }
        Ok(inner) => inner,
        Err(help) if !help.use_stderr() && arguments[0] != "help" => help.exit(),
        Err(_) => return forward(context, node, &arguments),
    };

    let (info, cluster) = find_servers(context, node)?;
    let credentials = shell_credentials(context);
    short_forms::run(context, &info, &cluster, &credentials, inner.command)?;
    Ok(Exit::Ok)
}

/// Applies the options of zklab that follow the client's command, and returns the other words.
fn take_global_options(context: &mut Context, words: Vec<String>) -> Vec<String> {
    let mut words = words.into_iter();
    let mut others = Vec::new();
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
        let identities = shell_credentials(context).identities.into_iter();
        let lines = Vec::from_iter(identities.map(|(scheme, auth)| format!("{scheme}:{auth}")));
        if !lines.is_empty() && std::env::var_os("ZKD_AUTH").is_none() {
            command.env("ZKD_AUTH", lines.join("\n"));
        }
    }
    Ok(command)
}

/// Returns the credentials that the user's commands run with.
fn shell_credentials(context: &Context) -> Credentials {
    let login = crate::context::lab_login(&context.lab).unwrap_or_default();
    login.credentials().for_shell()
}

/// Returns true if the user names a JAAS file, with `-jaas` or in the flags of the JVM.
fn has_own_login() -> bool {
    let flags = ["CLIENT_JVMFLAGS", "JVMFLAGS"]
        .into_iter()
        .flat_map(std::env::var);
    let is_own_login = |word: String| {
        let name = word.split('=').next().unwrap_or_default();
        word.contains("java.security.auth.login.config=")
            || name.starts_with('-') && name.trim_start_matches('-') == "jaas"
    };
    std::env::args().chain(flags).any(is_own_login)
}

/// Makes `zkd cli` log in as the lab's own clients do if the servers require SASL. The user's own
/// login takes precedence.
fn add_sasl_login(context: &Context, command: &mut Command) -> Result<(), LabError> {
    let Some((user, password)) = shell_credentials(context).sasl else {
        return Ok(());
    };
    if has_own_login() {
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
