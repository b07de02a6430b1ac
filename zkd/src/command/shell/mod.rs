//! `zkd cli`: a shell for znodes, with the commands, options and output of Apache's `zkCli.sh`.
//!
//! Results go to stdout and everything else to stderr, so that scripts see only the results.
//! Connection state changes are shown only in interactive mode. Apache counterpart:
//! `ZooKeeperMain`.

mod editor;
mod error;
mod grammar;
mod output;
mod quota;
mod reconfig;
mod requests;
mod subtree;
mod znodes;

use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::{self, BufRead, IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory};
use zkd::client::ConnectString;
use zkd::error::ExitStatus;
use zkd_runtime::status::VERSION;

use self::editor::Terminal;
use self::error::ShellError;
use self::grammar::{CommandLine, OnOff, ShellCommand, is_blank, tokenize};
use self::output::Output;
use self::requests::TypedRequests;
use self::znodes::{ShellResult, resolve_path};
use super::connection::parse_session_timeout;
use super::connection::session::{EventCallback, Session, SessionOptions, WatchedEvent};
use super::format::escape_control;
use super::print_stderr;
use super::security::SecurityArgs;

/// Number of lines that `history` lists.
const HISTORY_LINES_SHOWN: usize = 11;

/// Text printed at the end of `zkd cli --help`.
const AFTER_HELP: &str = "\
Without COMMAND, commands are read from the terminal or from stdin.
`zkd cli help` lists the commands; `zkd cli help ls` describes one.

Exit codes (of the last command):
    0  success
    1  the server rejected the request, or the znode does not exist
    2  invalid arguments
    4  no server responded
  127  unknown command

Examples:
  zkd cli                                        open a shell on localhost:2181
  zkd cli -server a:2181,b:2181/app ls -R /      list all znodes under /app, using either server
  zkd cli get /config > file                     save the raw data, followed by a newline
  zkd cli create -s /queue/item- \"two words\"
  zkd cli -server a:2281 -ca ca.pem -cert me.pem ls /    connect with TLS
  echo 'set /a 1' | zkd cli";

/// Arguments of `cli`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP, disable_help_subcommand = true)]
pub(crate) struct ShellArgs {
    /// Connect string: the servers to try in order, and an optional chroot. As in zkCli, options
    /// also work with one dash (-server).
    #[arg(
        long,
        value_name = "HOST:PORT,…[/CHROOT]",
        default_value = "localhost:2181"
    )]
    server: String,

    /// Session timeout, and the limit for each response. A plain number means ms, as in zkCli.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_session_timeout)]
    timeout: Duration,

    /// Accept a server that has lost its quorum and is in read-only mode.
    #[arg(short, long)]
    read_only: bool,

    /// Keep trying to connect until the timeout, instead of trying each server once.
    #[arg(long = "waitforconnection")]
    is_patient: bool,

    /// Run `addauth` in each new session, as in digest:USER:PASSWORD. Repeatable; each line of a
    /// value is one identity.
    #[arg(
        long,
        value_name = "SCHEME:CREDENTIALS",
        env = "ZKD_AUTH",
        hide_env_values = true
    )]
    auth: Vec<String>,

    #[command(flatten)]
    access: SecurityArgs,

    /// A command to run, with its arguments.
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// Rewrites zkCli-style options of `zkd cli` (`-server`) to the form that clap expects
/// (`--server`).
pub(crate) fn normalize_options(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut args: Vec<OsString> = args.into_iter().collect();
    if args.get(1).is_none_or(|command| command != "cli") {
        return args;
    }

    let options = ShellArgs::augment_args(clap::Command::new("cli"));
    let mut is_value = false;
    for arg in args.iter_mut().skip(2) {
        if std::mem::take(&mut is_value) {
            continue;
        }
        let Some(word) = arg.to_str().filter(|word| word.starts_with('-')) else {
            break;
        };

        let name = word.trim_start_matches('-');
        let mut known = options.get_opts();
        let option = known.find(|option| option.get_long() == Some(name));
        is_value = option.is_some_and(|option| option.get_action().takes_values());
        if option.is_none() || word.starts_with("--") {
            continue;
        }

        let mut long = OsString::from("-");
        long.push(&*arg);
        *arg = long;
    }
    args
}

/// Runs the command given as arguments or, without one, reads commands from stdin.
pub(crate) fn run(args: &ShellArgs) -> ExitStatus {
    let servers = match ConnectString::parse(&args.server) {
        Ok(servers) => servers,
        Err(error) => {
            print_stderr(&format!("error: --server: {error}"));
            return ExitStatus::InvalidInput;
        }
    };
    let access = match args.access.load() {
        Ok(access) => access,
        Err(error) => return error.report(),
    };

    let is_interactive =
        args.command.is_empty() && io::stdin().is_terminal() && io::stdout().is_terminal();
    let prints_watches = Arc::new(AtomicBool::new(true));
    let mut shell = Shell {
        options: SessionOptions {
            timeout: args.timeout,
            read_only: args.read_only,
            retry_until_timeout: args.is_patient,
            security: access,
        },
        on_event: Arc::new(|_| ()),
        session: None,
        identities: args.auth.clone(),
        is_authenticated: false,
        connect_string: args.server.clone(),
        servers,
        history: Vec::new(),
        prints_watches: Arc::clone(&prints_watches),
        exit_status: ExitStatus::Success,
        should_quit: false,
    };
    if is_interactive {
        return shell.run_interactive();
    }

    shell.on_event = Arc::new(move |notice| {
        // Omit connection state events, which would mix with the results on stdout.
        if notice.state == "Expired" {
            print_stderr("the session has expired; its ephemeral znodes and watches were removed");
        } else if notice.path.is_some() && prints_watches.load(Relaxed) {
            let _ = io::stdout().write_all(notice.text().as_bytes());
        }
    });

    if !args.command.is_empty() {
        shell.run(&args.command);
        return shell.finish();
    }

    shell.run_script(io::stdin().lock());
    shell.finish()
}

impl WatchedEvent {
    /// Formats the event as zkCli prints it.
    fn text(&self) -> String {
        let path = self
            .path
            .as_deref()
            .map_or_else(|| "null".to_owned(), escape_control);
        format!(
            "\nWATCHER::\n\nWatchedEvent state:{} type:{} path:{path} zxid: {}\n",
            self.state, self.event_type, self.zxid.0
        )
    }
}

struct Shell {
    options: SessionOptions,
    on_event: EventCallback,
    /// The session, opened by the first command that needs it.
    session: Option<Arc<Session>>,
    /// The values of `--auth`.
    identities: Vec<String>,
    /// Whether the session has these identities.
    is_authenticated: bool,
    /// The connect string as typed, for the prompt.
    connect_string: String,
    servers: ConnectString,
    /// All command lines entered so far.
    history: Vec<String>,
    prints_watches: Arc<AtomicBool>,
    /// Exit status of the last command.
    exit_status: ExitStatus,
    should_quit: bool,
}

impl Shell {
    /// Runs the interactive prompt loop.
    fn run_interactive(mut self) -> ExitStatus {
        let prints_watches = Arc::clone(&self.prints_watches);
        let show = move |notice: &WatchedEvent| prints_watches.load(Relaxed).then(|| notice.text());
        let mut terminal = match Terminal::open(show) {
            Ok((terminal, on_event)) => {
                self.on_event = on_event;
                terminal
            }
            Err(error) => {
                print_stderr(&format!(
                    "error: failed to initialize the terminal: {error}"
                ));
                return ExitStatus::Failure;
            }
        };

        print_stderr(&format!(
            "Connecting to {}; type help for a list of commands",
            escape_control(&self.connect_string)
        ));
        if let Err(error) = self.session_or_open().wait_connected() {
            print_stderr(&ShellError::from(error).message);
        }

        while !self.should_quit {
            let status = self
                .session
                .as_ref()
                .map_or("CLOSED", |session| session.status_name());
            let prompt = format!(
                "[zk: {}({status}) {}] ",
                self.connect_string,
                self.history.len()
            );
            match terminal.read(&prompt, self.session.as_ref()) {
                Ok(Some(line)) => self.run_line(&line),
                Ok(None) => break,
                Err(error) => {
                    print_stderr(&error);
                    break;
                }
            }
        }
        self.finish()
    }

    /// Runs the lines of a script. An unreadable line ends it, because later lines may depend on it.
    fn run_script(&mut self, script: impl BufRead) {
        for (line, number) in script.lines().zip(1u64..) {
            let line = match line {
                Ok(line) => line,
                Err(error) => {
                    let cause =
                        format!("error: stdin, line {number}: {error}; the script stops here");
                    return self.report_error(&ShellError::usage(cause));
                }
            };

            // Concatenated scripts can each have a byte order mark. As in zkCli, a carriage return
            // ends a command too.
            for command in line.trim_start_matches('\u{feff}').split('\r') {
                self.run_line(command);
                if self.should_quit {
                    return;
                }
            }
        }
    }

    fn finish(self) -> ExitStatus {
        if let Some(link) = &self.session {
            link.close();
        }
        self.exit_status
    }

    fn session_or_open(&mut self) -> Arc<Session> {
        let open = || {
            Session::open(
                self.servers.clone(),
                &self.options,
                Arc::clone(&self.on_event),
            )
        };
        Arc::clone(self.session.get_or_insert_with(|| Arc::new(open())))
    }

    /// Runs a command line and adds it to the history.
    fn run_line(&mut self, line: &str) {
        if line.chars().all(is_blank) {
            return;
        }
        match tokenize(line) {
            Ok(words) => self.run(&words),
            Err(error) => self.report_error(&ShellError::usage(error)),
        }
        self.history.push(line.to_owned());
    }

    fn report_error(&mut self, error: &ShellError) {
        self.exit_status = error.status;
        if !error.message.is_empty() {
            let lines: Vec<String> = error.message.lines().map(escape_control).collect();
            print_stderr(&lines.join("\n"));
        }
    }

    fn run(&mut self, words: &[String]) {
        let verb = match CommandLine::from_tokens(words) {
            Ok(line) => line.verb,
            Err(error) => return self.handle_parse_error(words, &error),
        };
        // Like zkCli, `quit` exits with the status of the command before it.
        if !matches!(verb, ShellCommand::Quit) {
            self.exit_status = ExitStatus::Success;
        }
        let mut out = Output::new();
        let done = self.execute(&verb, &mut out);
        let flushed = out.flush().map_err(ShellError::from);
        if let Err(error) = done.and(flushed) {
            self.report_error(&error);
        }
    }

    /// Prints the requested help, or reports invalid arguments.
    fn handle_parse_error(&mut self, words: &[String], error: &clap::Error) {
        let word = words.first().map_or("", String::as_str);
        let status_of =
            |printed: io::Result<()>| printed.map_or(ExitStatus::Failure, |()| ExitStatus::Success);
        match error.kind() {
            ErrorKind::DisplayHelp if matches!(words, [help] if help == "help") => {
                self.exit_status = status_of(io::stdout().write_all(command_list().as_bytes()));
            }
            ErrorKind::DisplayHelp => self.exit_status = status_of(error.print()),
            ErrorKind::InvalidSubcommand if word != "help" => self.report_error(&ShellError {
                status: ExitStatus::UnknownCommand,
                message: format!(
                    "Command not found: {word}{}; type help for a list of commands",
                    case_hint(word)
                ),
            }),
            _ => self.report_error(&usage_error(words, error)),
        }
    }

    fn execute(&mut self, verb: &ShellCommand, out: &mut Output) -> ShellResult {
        match verb {
            ShellCommand::Version => {
                Ok(out.write_escaped_line(&format!("ZooKeeper CLI version: {VERSION}"))?)
            }
            ShellCommand::History => self.print_history(out),
            ShellCommand::Redo { number } => self.redo(*number),
            ShellCommand::PrintWatches { switch: None } => {
                let is_on = self.prints_watches.load(Relaxed);
                let word = if is_on { "on" } else { "off" };
                Ok(out.write_escaped_line(&format!("printwatches is {word}"))?)
            }
            ShellCommand::PrintWatches {
                switch: Some(switch),
            } => {
                self.prints_watches.store(*switch == OnOff::On, Relaxed);
                Ok(())
            }
            ShellCommand::Connect { servers } => self.connect(servers.as_deref()),
            ShellCommand::Quit => {
                self.should_quit = true;
                Ok(())
            }
            ShellCommand::Close => {
                self.session_or_open().close();
                Ok(())
            }
            verb => {
                let session = &self.session_or_open();
                self.authenticate(session)?;
                run_server_command(verb, TypedRequests { session }, out)
            }
        }
    }

    /// Gives a new session the identities of `--auth`.
    fn authenticate(&mut self, session: &Session) -> ShellResult {
        if self.is_authenticated {
            return Ok(());
        }
        for identity in self.identities.iter().flat_map(|value| value.lines()) {
            let parts = identity.split_once(':');
            let expected = || ShellError::usage("--auth: expected SCHEME:CREDENTIALS");
            let (scheme, credentials) = parts.ok_or_else(expected)?;
            znodes::add_auth(TypedRequests { session }, scheme, Some(credentials))?;
        }
        self.is_authenticated = true;
        Ok(())
    }

    fn connect(&mut self, servers: Option<&str>) -> ShellResult {
        if let Some(servers) = servers {
            self.servers = ConnectString::parse(servers).map_err(ShellError::usage)?;
            servers.clone_into(&mut self.connect_string);
        }
        if let Some(link) = self.session.take() {
            link.close();
        }
        self.is_authenticated = false;
        Ok(self.session_or_open().wait_connected()?)
    }

    fn print_history(&self, out: &mut Output) -> ShellResult {
        let first = self.history.len().saturating_sub(HISTORY_LINES_SHOWN - 1);
        for (number, line) in self.history.iter().enumerate().skip(first) {
            out.write_escaped_line(&format!("{number} - {}", redact_credentials(line)))?;
        }
        Ok(out.write_escaped_line(&format!("{} - history", self.history.len()))?)
    }

    fn redo(&mut self, number: usize) -> ShellResult {
        let line = self.history.get(number).cloned();
        let line = line.ok_or_else(|| ShellError::usage("Command index out of range"))?;
        let words = tokenize(&line).map_err(ShellError::usage)?;
        let line = CommandLine::from_tokens(&words).map_err(|error| usage_error(&words, &error))?;
        if matches!(line.verb, ShellCommand::Redo { .. }) {
            return Err(ShellError::usage("No redoing redos"));
        }
        let mut out = Output::new();
        let done = self.execute(&line.verb, &mut out);
        out.flush()?;
        done
    }
}

/// Runs a command that needs only the server and no shell state.
fn run_server_command(
    verb: &ShellCommand,
    requests: TypedRequests<'_>,
    out: &mut Output,
) -> ShellResult {
    match verb {
        ShellCommand::Ls(args) => znodes::ls(requests, out, args),
        ShellCommand::Get(args) => znodes::get(requests, out, args),
        ShellCommand::Create(args) => znodes::create(requests, out, args),
        ShellCommand::Set(args) => znodes::set(requests, out, args),
        ShellCommand::Stat(args) => {
            let watch = args.watch || args.old.word.is_some();
            Ok(out.stat(&requests.exists(&resolve_path(requests, &args.path)?, watch)?)?)
        }
        ShellCommand::Delete(args) => {
            requests.delete(&resolve_path(requests, &args.path)?, args.version)
        }
        ShellCommand::DeleteAll(args) => znodes::delete_all(requests, args),
        ShellCommand::GetAcl(args) => {
            let answer = requests.acl(&resolve_path(requests, &args.path)?)?;
            out.acl(&answer.acl)?;
            if args.stat {
                out.stat(&answer.stat)?;
            }
            Ok(())
        }
        ShellCommand::SetAcl(args) => znodes::set_acl(requests, out, args),
        ShellCommand::AddAuth { scheme, auth } => {
            znodes::add_auth(requests, scheme, auth.as_deref())
        }
        ShellCommand::SetQuota(args) => quota::set(requests, args),
        ShellCommand::ListQuota { path } => quota::list(requests, out, path),
        ShellCommand::DelQuota(args) => quota::delete(requests, args),
        ShellCommand::Sync { path } => znodes::sync(requests, out, path),
        ShellCommand::GetEphemerals { prefix } => {
            znodes::print_ephemerals(requests, out, prefix.as_deref())
        }
        ShellCommand::GetAllChildrenNumber { path } => {
            znodes::print_descendant_count(requests, out, path)
        }
        ShellCommand::AddWatch(args) => znodes::add_watch(requests, args),
        ShellCommand::RemoveWatches(args) => znodes::remove_watches(requests, args),
        ShellCommand::WhoAmI => znodes::who_am_i(requests, out),
        ShellCommand::Config(args) => reconfig::show(requests, out, args),
        ShellCommand::Reconfig(args) => reconfig::change(requests, out, args),
        ShellCommand::History
        | ShellCommand::Redo { .. }
        | ShellCommand::PrintWatches { .. }
        | ShellCommand::Connect { .. }
        | ShellCommand::Close
        | ShellCommand::Version
        | ShellCommand::Quit => Ok(()),
    }
}

/// Describes invalid arguments. Those of `addauth` are not quoted: they contain a password.
fn usage_error(words: &[String], error: &clap::Error) -> ShellError {
    if words.len() > 2 && words[0] == "addauth" {
        return ShellError::usage(
            "invalid arguments; usage: addauth SCHEME AUTH (quote AUTH if it contains spaces)",
        );
    }
    ShellError::usage(error.to_string().trim_end())
}

/// Returns `line` with the credentials of `addauth` hidden.
fn redact_credentials(line: &str) -> String {
    let mut words = line.split_whitespace();
    match (words.next(), words.next(), words.next()) {
        (Some("addauth"), Some(scheme), Some(_)) => format!("addauth {scheme} …"),
        _ => line.to_owned(),
    }
}

/// Returns a hint if `word` matches a command except for case. zkCli's capitalization is irregular.
fn case_hint(word: &str) -> String {
    let line = CommandLine::command();
    let mut names = line.get_subcommands().map(clap::Command::get_name);
    let same = names.find(|name| name.eq_ignore_ascii_case(word));
    same.map_or_else(String::new, |name| format!(" (did you mean {name}?)"))
}

/// Returns the list of commands, one per line.
fn command_list() -> String {
    let mut text = String::new();
    for command in CommandLine::command().get_subcommands() {
        let about = command
            .get_about()
            .map(ToString::to_string)
            .unwrap_or_default();
        writeln!(text, "  {:<21} {about}", command.get_name())
            .expect("writing to a String cannot fail");
    }
    text + "\nType help COMMAND for its options.\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_single_dash_options_before_the_command() {
        for (typed, expected) in [
            (
                "zkd cli -server a:1 -timeout 5 -r get -s /a",
                "zkd cli --server a:1 --timeout 5 -r get -s /a",
            ),
            (
                "zkd cli --timeout 5 -server -server",
                "zkd cli --timeout 5 --server -server",
            ),
            ("zkd cli get -server", "zkd cli get -server"),
            ("zkd serve -server", "zkd serve -server"),
        ] {
            let args = normalize_options(typed.split(' ').map(OsString::from));
            let args: Vec<_> = args.iter().map(|arg| arg.to_string_lossy()).collect();
            assert_eq!(args.join(" "), expected);
        }
    }

    #[test]
    fn history_hides_credentials() {
        assert_eq!(
            redact_credentials("addauth digest joe:secret"),
            "addauth digest …"
        );
        assert_eq!(redact_credentials("get /a"), "get /a");
    }
}
