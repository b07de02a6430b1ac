//! `zkd cli`: a shell for znodes, with the commands, options and output of Apache's `zkCli.sh`.
//!
//! Results go to stdout and everything else to stderr, so that scripts see only the results.
//! Connection state changes are shown only in interactive mode. Apache counterpart:
//! `ZooKeeperMain`.

mod access;
mod asker;
mod editor;
mod grammar;
mod link;
mod members;
mod quota;
mod refusal;
mod show;
mod wire;
mod znodes;

use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::{self, BufRead, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory};
use zkd::client::ConnectString;
use zkd::status::VERSION;

use self::access::AccessArgs;
use self::asker::Asker;
use self::editor::Terminal;
use self::grammar::{Line, Switch, Verb, words};
use self::link::{Link, Notice, Tell, Wishes};
use self::refusal::{EXIT_UNKNOWN, Refusal};
use self::show::Out;
use self::znodes::{Done, real};
use super::say;
use super::words::readable;

/// Number of lines that `history` lists.
const HISTORY: usize = 11;

/// Text printed at the end of `zkd cli --help`.
const AFTER_HELP: &str = "Without COMMAND, commands are read from the terminal or from stdin.\n`zkd cli help` lists \
     the commands; `zkd cli help ls` describes one.\n\nExit codes (of the last command):\n    0  \
     success\n    1  the server rejected the request, or the znode does not exist\n    2  invalid \
     arguments\n    4  no server responded\n  127  unknown command\n\nExamples:\n  zkd \
     cli                                        open a shell on localhost:2181\n  zkd cli -server \
     a:2181,b:2181/app ls -R /      list all znodes under /app, using either server\n  zkd cli \
     get /config > file                     save the raw data, followed by a newline\n  zkd cli \
     create -s /queue/item- \"two words\"\n  zkd cli -server a:2281 -ca ca.pem -cert me.pem ls \
     /    connect with TLS\n  echo 'set /a 1' | zkd cli";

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

    /// Session timeout in ms. Also limits the wait for each response.
    #[arg(long, value_name = "MS", default_value_t = 30_000, value_parser = clap::value_parser!(i32).range(1..))]
    timeout: i32,

    /// Accept a server that has lost its quorum and is in read-only mode.
    #[arg(short, long)]
    read_only: bool,

    /// Keep trying to connect until the timeout, instead of trying each server once.
    #[arg(long = "waitforconnection")]
    is_patient: bool,

    #[command(flatten)]
    access: AccessArgs,

    /// A command to run, with its arguments.
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// Rewrites zkCli-style options of `zkd cli` (`-server`) to the form that clap expects
/// (`--server`).
pub(crate) fn two_dashes(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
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
pub(crate) fn run(args: &ShellArgs) -> ExitCode {
    let servers = match ConnectString::parse(&args.server) {
        Ok(servers) => servers,
        Err(error) => {
            say(&format!("error: --server: {error}"));
            return ExitCode::from(refusal::EXIT_USAGE);
        }
    };
    let access = match args.access.open() {
        Ok(access) => access,
        Err(problems) => {
            for problem in problems.lines() {
                say(&format!("error: {problem}"));
            }
            return ExitCode::from(refusal::EXIT_USAGE);
        }
    };
    let is_talking =
        args.command.is_empty() && io::stdin().is_terminal() && io::stdout().is_terminal();
    let prints_watches = Arc::new(AtomicBool::new(true));
    let mut shell = Shell {
        wishes: Wishes {
            timeout: Duration::from_millis(args.timeout.unsigned_abs().into()),
            read_only: args.read_only,
            is_patient: args.is_patient,
            access,
        },
        tell: Arc::new(|_| ()),
        link: None,
        host: args.server.clone(),
        servers,
        lines: Vec::new(),
        prints_watches: Arc::clone(&prints_watches),
        code: 0,
        is_over: false,
    };
    if is_talking {
        return shell.talk();
    }
    shell.tell = Arc::new(move |notice| {
        // Omit connection state events, which would mix with the results on stdout.
        if notice.state == "Expired" {
            say("the session has expired; its ephemeral znodes and watches were removed");
        } else if notice.path.is_some() && prints_watches.load(Relaxed) {
            let _ = io::stdout().write_all(notice.text().as_bytes());
        }
    });
    if !args.command.is_empty() {
        shell.run(&args.command);
        return shell.leave();
    }
    for line in io::stdin().lock().lines() {
        match line {
            Ok(line) => shell.line(&line),
            Err(error) => {
                say(&format!("stdin: {error}"));
                shell.code = refusal::EXIT_USAGE;
                break;
            }
        }
        if shell.is_over {
            break;
        }
    }
    shell.leave()
}

impl Notice {
    /// Formats the event as zkCli prints it.
    fn text(&self) -> String {
        let path = self
            .path
            .as_deref()
            .map_or_else(|| "null".to_owned(), readable);
        format!(
            "\nWATCHER::\n\nWatchedEvent state:{} type:{} path:{path} zxid: {}\n",
            self.state, self.kind, self.zxid.0
        )
    }
}

struct Shell {
    wishes: Wishes,
    tell: Tell,
    /// The session, opened by the first command that needs it.
    link: Option<Arc<Link>>,
    /// The connect string as typed, for the prompt.
    host: String,
    servers: ConnectString,
    /// All command lines entered so far.
    lines: Vec<String>,
    prints_watches: Arc<AtomicBool>,
    /// Exit code of the last command.
    code: u8,
    is_over: bool,
}

impl Shell {
    /// Runs the interactive prompt loop.
    fn talk(mut self) -> ExitCode {
        let prints_watches = Arc::clone(&self.prints_watches);
        let show = move |notice: &Notice| prints_watches.load(Relaxed).then(|| notice.text());
        let mut terminal = match Terminal::open(show) {
            Ok((terminal, tell)) => {
                self.tell = tell;
                terminal
            }
            Err(error) => {
                say(&format!("error: failed to initialize the terminal: {error}"));
                return ExitCode::from(refusal::EXIT_REFUSED);
            }
        };
        say(&format!(
            "Connecting to {}; type help for a list of commands",
            readable(&self.host)
        ));
        if let Err(trouble) = self.link().wait() {
            say(&Refusal::from(trouble).message);
        }
        while !self.is_over {
            let standing = self.link.as_ref().map_or("CLOSED", |link| link.standing());
            let prompt = format!("[zk: {}({standing}) {}] ", self.host, self.lines.len());
            match terminal.read(&prompt, self.link.as_ref()) {
                Ok(Some(line)) => self.line(&line),
                Ok(None) => break,
                Err(error) => {
                    say(&error);
                    break;
                }
            }
        }
        self.leave()
    }

    fn leave(self) -> ExitCode {
        if let Some(link) = &self.link {
            link.close();
        }
        ExitCode::from(self.code)
    }

    fn link(&mut self) -> Arc<Link> {
        let open = || Link::open(self.servers.clone(), &self.wishes, Arc::clone(&self.tell));
        Arc::clone(self.link.get_or_insert_with(|| Arc::new(open())))
    }

    /// Runs a command line and adds it to the history.
    fn line(&mut self, line: &str) {
        if line.trim().is_empty() {
            return;
        }
        match words(line) {
            Ok(words) => self.run(&words),
            Err(error) => self.refuse(&Refusal::usage(error)),
        }
        self.lines.push(line.to_owned());
    }

    fn refuse(&mut self, refusal: &Refusal) {
        self.code = refusal.code;
        if !refusal.message.is_empty() {
            let lines: Vec<String> = refusal.message.lines().map(readable).collect();
            say(&lines.join("\n"));
        }
    }

    fn run(&mut self, words: &[String]) {
        let verb = match Line::read(words) {
            Ok(line) => line.verb,
            Err(error) => return self.explain(words, &error),
        };
        // Like zkCli, `quit` exits with the status of the command before it.
        if !matches!(verb, Verb::Quit) {
            self.code = 0;
        }
        let mut out = Out::new();
        let done = self.act(&verb, &mut out);
        let flushed = out.flush().map_err(Refusal::from);
        if let Err(refusal) = done.and(flushed) {
            self.refuse(&refusal);
        }
    }

    /// Prints the requested help, or reports invalid arguments.
    fn explain(&mut self, words: &[String], error: &clap::Error) {
        let word = words.first().map_or("", String::as_str);
        match error.kind() {
            ErrorKind::DisplayHelp if matches!(words, [help] if help == "help") => {
                self.code = u8::from(io::stdout().write_all(overview().as_bytes()).is_err());
            }
            ErrorKind::DisplayHelp => self.code = u8::from(error.print().is_err()),
            ErrorKind::InvalidSubcommand if word != "help" => self.refuse(&Refusal {
                code: EXIT_UNKNOWN,
                message: format!(
                    "Command not found: {word}{}; type help for a list of commands",
                    meant(word)
                ),
            }),
            _ => self.refuse(&usage_error(words, error)),
        }
    }

    fn act(&mut self, verb: &Verb, out: &mut Out) -> Done {
        match verb {
            Verb::Version => Ok(out.line(&format!("ZooKeeper CLI version: {VERSION}"))?),
            Verb::History => self.history(out),
            Verb::Redo { number } => self.redo(*number),
            Verb::PrintWatches { switch: None } => {
                let is_on = self.prints_watches.load(Relaxed);
                let word = if is_on { "on" } else { "off" };
                Ok(out.line(&format!("printwatches is {word}"))?)
            }
            Verb::PrintWatches {
                switch: Some(switch),
            } => {
                self.prints_watches.store(*switch == Switch::On, Relaxed);
                Ok(())
            }
            Verb::Connect { servers } => self.connect(servers.as_deref()),
            Verb::Quit => {
                self.is_over = true;
                Ok(())
            }
            Verb::Close => {
                self.link().close();
                Ok(())
            }
            verb => ask(verb, Asker { link: &self.link() }, out),
        }
    }

    fn connect(&mut self, servers: Option<&str>) -> Done {
        if let Some(servers) = servers {
            self.servers = ConnectString::parse(servers).map_err(Refusal::usage)?;
            servers.clone_into(&mut self.host);
        }
        if let Some(link) = self.link.take() {
            link.close();
        }
        Ok(self.link().wait()?)
    }

    fn history(&self, out: &mut Out) -> Done {
        let first = self.lines.len().saturating_sub(HISTORY - 1);
        for (number, line) in self.lines.iter().enumerate().skip(first) {
            out.line(&format!("{number} - {}", without_secret(line)))?;
        }
        Ok(out.line(&format!("{} - history", self.lines.len()))?)
    }

    fn redo(&mut self, number: usize) -> Done {
        let line = self.lines.get(number).cloned();
        let line = line.ok_or_else(|| Refusal::usage("Command index out of range"))?;
        let words = words(&line).map_err(Refusal::usage)?;
        let line = Line::read(&words).map_err(|error| usage_error(&words, &error))?;
        if matches!(line.verb, Verb::Redo { .. }) {
            return Err(Refusal::usage("No redoing redos"));
        }
        let mut out = Out::new();
        let done = self.act(&line.verb, &mut out);
        out.flush()?;
        done
    }
}

/// Runs a command that needs only the server and no shell state.
fn ask(verb: &Verb, ask: Asker<'_>, out: &mut Out) -> Done {
    match verb {
        Verb::Ls(args) => znodes::ls(ask, out, args),
        Verb::Get(args) => znodes::get(ask, out, args),
        Verb::Create(args) => znodes::create(ask, out, args),
        Verb::Set(args) => znodes::set(ask, out, args),
        Verb::Stat(args) => {
            let watch = args.watch || args.old.word.is_some();
            Ok(out.stat(&ask.exists(&real(ask, &args.path)?, watch)?)?)
        }
        Verb::Delete(args) => ask.delete(&real(ask, &args.path)?, args.version),
        Verb::DeleteAll(args) => znodes::delete_all(ask, args),
        Verb::GetAcl(args) => {
            let answer = ask.acl(&real(ask, &args.path)?)?;
            out.acl(&answer.acl)?;
            if args.stat {
                out.stat(&answer.stat)?;
            }
            Ok(())
        }
        Verb::SetAcl(args) => znodes::set_acl(ask, out, args),
        Verb::AddAuth { scheme, auth } => znodes::add_auth(ask, scheme, auth.as_deref()),
        Verb::SetQuota(args) => quota::set(ask, args),
        Verb::ListQuota { path } => quota::list(ask, out, path),
        Verb::DelQuota(args) => quota::delete(ask, args),
        Verb::Sync { path } => znodes::sync(ask, out, path),
        Verb::GetEphemerals { prefix } => znodes::ephemerals(ask, out, prefix.as_deref()),
        Verb::GetAllChildrenNumber { path } => znodes::count(ask, out, path),
        Verb::AddWatch(args) => znodes::add_watch(ask, args),
        Verb::RemoveWatches(args) => znodes::remove_watches(ask, args),
        Verb::WhoAmI => znodes::who_am_i(ask, out),
        Verb::Config(args) => members::show(ask, out, args),
        Verb::Reconfig(args) => members::change(ask, out, args),
        Verb::History
        | Verb::Redo { .. }
        | Verb::PrintWatches { .. }
        | Verb::Connect { .. }
        | Verb::Close
        | Verb::Version
        | Verb::Quit => Ok(()),
    }
}

/// Describes invalid arguments. Those of `addauth` are not quoted: they contain a password.
fn usage_error(words: &[String], error: &clap::Error) -> Refusal {
    if words.len() > 2 && words[0] == "addauth" {
        return Refusal::usage(
            "invalid arguments; usage: addauth SCHEME AUTH (quote AUTH if it contains spaces)",
        );
    }
    Refusal::usage(error.to_string().trim_end())
}

/// Returns `line` with the credentials of `addauth` hidden.
fn without_secret(line: &str) -> String {
    let mut words = line.split_whitespace();
    match (words.next(), words.next(), words.next()) {
        (Some("addauth"), Some(scheme), Some(_)) => format!("addauth {scheme} …"),
        _ => line.to_owned(),
    }
}

/// Returns a hint if `word` matches a command except for case. zkCli's capitalization is irregular.
fn meant(word: &str) -> String {
    let line = Line::command();
    let mut names = line.get_subcommands().map(clap::Command::get_name);
    let same = names.find(|name| name.eq_ignore_ascii_case(word));
    same.map_or_else(String::new, |name| format!(" (did you mean {name}?)"))
}

/// Returns the list of commands, one per line.
fn overview() -> String {
    let mut text = String::new();
    for command in Line::command().get_subcommands() {
        let about = command
            .get_about()
            .map(ToString::to_string)
            .unwrap_or_default();
        writeln!(text, "  {:<21} {about}", command.get_name()).expect("writing to a String cannot fail");
    }
    text + "\nType help COMMAND for its options.\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_dash_will_do_before_the_command() {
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
            let args = two_dashes(typed.split(' ').map(OsString::from));
            let args: Vec<_> = args.iter().map(|arg| arg.to_string_lossy()).collect();
            assert_eq!(args.join(" "), expected);
        }
    }

    #[test]
    fn secrets_are_not_listed() {
        assert_eq!(
            without_secret("addauth digest joe:secret"),
            "addauth digest …"
        );
        assert_eq!(without_secret("get /a"), "get /a");
    }
}
