//! Runs `kubectl` with a fixed context and namespace.

use std::ffi::OsString;
use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use zklab_base::error::{ErrorContext, LabError};

use crate::program::shell::shell_join;

/// Time after which a `kubectl` command is killed. It exceeds every `--timeout` that is passed.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// Launcher of `kubectl` commands for one namespace of one context.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Kubectl {
    pub(super) context: String,
    pub(super) namespace: String,
}

impl Kubectl {
    /// Selects `context`, or else the context that is current now.
    pub(super) async fn pin(context: Option<&str>, namespace: &str) -> Result<Self, LabError> {
        let context = match context {
            Some(context) => context.to_owned(),
            None => {
                let child = spawn(base_command().args(["config", "current-context"]))?;
                let current = finish(child, "config current-context").await;
                let hint =
                    "name a context with --context; `kubectl config get-contexts` lists them";
                current.map_err(|error| error.hint(hint))?.trim().to_owned()
            }
        };
        let namespace = namespace.to_owned();
        Ok(Self { context, namespace })
    }

    fn scope_args(&self) -> [String; 2] {
        [
            format!("--context={}", self.context),
            format!("--namespace={}", self.namespace),
        ]
    }

    /// Builds a command without input, whose output is captured.
    pub(super) fn command(&self, args: &[&str]) -> Command {
        let mut command = base_command();
        command.args(self.scope_args()).args(args);
        command
    }

    /// Formats a command for the user's shell.
    pub(super) fn shell_command(&self, args: &[&str]) -> String {
        let mut words = vec![OsString::from("kubectl")];
        words.extend(self.scope_args().map(OsString::from));
        words.extend(args.iter().map(OsString::from));
        shell_join(&words)
    }

    /// Starts a command whose standard input is a pipe.
    pub(super) fn spawn_with_input(&self, args: &[&str]) -> Result<Child, LabError> {
        spawn(self.command(args).stdin(Stdio::piped()))
    }

    /// Runs a command and returns its output.
    pub(super) async fn run(&self, args: &[&str]) -> Result<String, LabError> {
        let summary = args[..args.len().min(3)].join(" ");
        finish(spawn(&mut self.command(args))?, &summary).await
    }

    /// Runs a command that prints JSON.
    pub(super) async fn json(&self, args: &[&str]) -> Result<Value, LabError> {
        parse_output(&self.run(args).await?)
    }

    /// Creates an object, or a list of objects, and returns their UIDs without separators.
    pub(super) async fn create(&self, object: &Value) -> Result<String, LabError> {
        let args = [
            "create",
            "--filename=-",
            "--output=jsonpath={.metadata.uid}",
        ];
        send_and_finish(self.spawn_with_input(&args)?, &object.to_string(), "create").await
    }

    /// Returns whether the user may apply `verb` to `resource`, which may end in a subresource.
    pub(super) async fn is_allowed(&self, verb: &str, resource: &str) -> Result<bool, LabError> {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        let subresource = format!("--subresource={subresource}");
        let child = spawn(&mut self.command(&["auth", "can-i", verb, resource, &subresource]))?;
        let output = wait(child, "auth can-i").await?;
        if output.stdout.starts_with(b"no") {
            return Ok(false);
        }
        check_status(&output, "auth can-i").map(|_| true)
    }
}

/// Returns true if `kubectl` failed because an object does not exist.
pub(super) fn is_not_found(error: &LabError) -> bool {
    error.cause.contains("(NotFound)")
}

fn base_command() -> Command {
    let mut command = Command::new("kubectl");
    // Aliases and default flags from the user's preferences would change the commands.
    command.env("KUBERC", "off");
    command.stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    // Ctrl-C must reach only zklab, which needs its commands for the cleanup.
    command.process_group(0).kill_on_drop(true);
    command
}

/// Starts a command that [`Kubectl::command`] has built.
pub(super) fn spawn(command: &mut Command) -> Result<Child, LabError> {
    command.spawn().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => LabError::environment("kubectl was not found")
            .hint("install kubectl and put it on the PATH"),
        _ => LabError::environment(format!("failed to start kubectl: {error}")),
    })
}

/// Sends the whole input to a command, and returns its output.
pub(super) async fn send_and_finish(
    mut child: Child,
    input: &str,
    summary: &str,
) -> Result<String, LabError> {
    let stdin = child.stdin.take();
    let send = async move {
        if let Some(mut stdin) = stdin {
            // If the command has exited, its exit status explains why.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
    };
    tokio::join!(send, finish(child, summary)).1
}

/// Waits for a command and returns its output. `summary` names the command in errors.
pub(super) async fn finish(child: Child, summary: &str) -> Result<String, LabError> {
    check_status(&wait(child, summary).await?, summary)
}

async fn wait(child: Child, summary: &str) -> Result<Output, LabError> {
    let output = tokio::time::timeout(COMMAND_TIMEOUT, child.wait_with_output()).await;
    let output =
        output.map_err(|_| LabError::environment(format!("`kubectl {summary}` timed out")));
    output?.doing(|| format!("failed to wait for `kubectl {summary}`"))
}

fn check_status(output: &Output, summary: &str) -> Result<String, LabError> {
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let last = errors.lines().rfind(|line| !line.trim().is_empty());
    let reason = last.map_or_else(|| output.status.to_string(), str::to_owned);
    Err(LabError::environment(format!(
        "`kubectl {summary}` failed: {reason}"
    )))
}

/// Parses the output of a command. `--ignore-not-found` may leave the output empty.
fn parse_output(output: &str) -> Result<Value, LabError> {
    if output.trim().is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_str(output).doing(|| "kubectl printed invalid JSON".to_owned())
}
